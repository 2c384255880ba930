//! The TLS flags of `serve`.

use std::path::{Path, PathBuf};

use ringwood_kafka::port::{Method, Port};
use ringwood_net::security::{Tls, TlsMode};
use ringwood_net::{Node, NodeBuilder};
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::output;
use ringwood_ops::cli::tls::{self, GOSSIP_KEY_FILE};

// These replace the global flags of the same names.
#[derive(Debug, clap::Args)]
#[group(id = "tls_flags")]
#[command(next_help_heading = "TLS")]
pub(crate) struct Flags {
    /// Use TLS and enforce grants, with this node's certificate; replaced files are reloaded
    #[arg(long, value_name = "FILE")]
    tls_cert: Option<PathBuf>,
    /// Its private key [default: the .key file beside it, or else the same file]
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// CA certificates to trust [default: ca.crt beside it]
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_ca: Option<PathBuf>,
    /// To move a running cluster to TLS, restart every node with each mode in turn [default: require]
    #[arg(long, value_name = "MODE", requires = "tls_cert", ignore_case = true)]
    tls_mode: Option<Mode>,
    /// Without --tls-cert, let the node and its Kafka ports listen beyond loopback; anyone who reaches them has all rights
    #[arg(long)]
    allow_plaintext: bool,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Mode {
    /// Accept TLS and plaintext; connect to peers in plaintext
    Allow,
    /// Accept TLS and plaintext; connect to peers with TLS
    Prefer,
    /// Use only TLS
    Require,
}

impl Flags {
    pub(super) fn is_on(&self) -> bool {
        self.tls_cert.is_some()
    }

    /// Whether the node has TLS and also accepts plaintext.
    pub(super) fn is_optional(&self) -> bool {
        matches!(self.tls_mode, Some(Mode::Allow | Mode::Prefer))
    }

    /// The node's credentials.
    pub(super) fn load(&self) -> Result<Option<Tls>, Failure> {
        let Some(path) = &self.tls_cert else {
            return Ok(None);
        };
        tls::load(path, self.tls_key.as_deref(), self.tls_ca.as_deref()).map(Some)
    }

    /// The files that the flags name.
    pub(super) fn files(&self) -> Vec<PathBuf> {
        [&self.tls_cert, &self.tls_key, &self.tls_ca].into_iter().flatten().cloned().collect()
    }

    pub(super) fn default_gossip_key(&self) -> Option<PathBuf> {
        self.tls_cert.as_ref().map(|it| it.with_file_name(GOSSIP_KEY_FILE))
    }

    /// Without `--gossip-key-file`, the gossip key is the one beside the certificate.
    pub(super) fn apply(
        &self,
        mut builder: NodeBuilder,
        gossip_key: Option<&Path>,
    ) -> Result<NodeBuilder, Failure> {
        let Some(tls) = self.load()? else {
            return Ok(builder.allow_plaintext(self.allow_plaintext));
        };
        builder = builder.tls(tls);
        if gossip_key.is_none()
            && let Some(path) = self.default_gossip_key()
        {
            if !path.exists() {
                let cause = format!(
                    "a node with TLS needs a gossip key, and {} does not exist",
                    path.display()
                );
                return Err(Failure::new(Exit::Refused, cause)
                    .fix("copy it from 'ringwood cert init', or give --gossip-key-file"));
            }
            builder = builder.gossip_key_file(path);
        }
        Ok(builder.tls_mode(match self.tls_mode {
            Some(Mode::Allow) => TlsMode::Allow,
            Some(Mode::Prefer) => TlsMode::Prefer,
            Some(Mode::Require) | None => TlsMode::Require,
        }))
    }
}

/// Warns if unauthenticated clients could use one of the node's ports, or if it ignores the cluster's grants.
pub(super) fn warn_of_plaintext(node: &Node, kafka: &[Port]) {
    let security = node.security();
    let own = security.accepts_plaintext().then(|| node.address());
    let kafka = kafka.iter().filter(|it| it.accepts(Method::Plaintext, &security));
    let open = Vec::from_iter(own.into_iter().chain(kafka.map(|it| it.address)));
    let exposed = open.iter().find(|it| !it.ip().to_canonical().is_loopback());
    let cause = match exposed {
        _ if open.is_empty() => return,
        Some(address) => format!(
            "{address} accepts plaintext, so anyone who can reach it may read, change and delete all data"
        ),
        None if security.policy().has_changed_users() => {
            "this node accepts plaintext, and grants do not apply to plaintext clients".into()
        }
        None => return,
    };
    let fix = match security.server_config() {
        Some(_) if own.is_none() => {
            "remove 'plaintext' from --kafka-listener-logins, unless its network is trusted"
        }
        Some(_) => "finish the move to TLS with --tls-mode require",
        None => "use TLS; see 'ringwood cert --help'",
    };
    output::message(format!("warning: {cause}\n  fix: {fix}"));
}
