//! The certificates of `dev --secure`, which are in `certs` below the cluster's directory.

use std::path::{Path, PathBuf};

use ringwood_core::catalog::access::FIRST_ADMIN;
use ringwood_net::security::Tls;

use super::authority::{Authority, Subject, YEAR};
use super::home::Home;
use crate::cli::exit::Failure;
use crate::cli::tls::{self, CA_FILE, GOSSIP_KEY_FILE, VARIABLES};

pub(super) const DIRECTORY: &str = "certs";

/// The credentials of a local cluster.
pub struct Secure {
    dir: PathBuf,
    /// Each node's certificate and gossip key file.
    pub nodes: Vec<(Tls, PathBuf)>,
}

impl Secure {
    /// Creates the files that are missing. A cluster that has a CA stays secure without the flag.
    pub fn prepare(home: &Home, is_requested: bool) -> Result<Option<Self>, Failure> {
        let dir = home.path.join(DIRECTORY);
        let authority = Authority(&dir);
        match (authority.exists(), is_requested) {
            (false, false) => return Ok(None),
            (false, true) => authority.create(10 * YEAR)?,
            (true, _) => {}
        }
        let ensure = |name: &str, subject| match authority.certificate(name) {
            path if path.exists() => Ok(path),
            _ => authority.issue(subject, 10 * YEAR),
        };
        ensure(FIRST_ADMIN, Subject::User(FIRST_ADMIN))?;
        let names: Vec<_> = (1..=home.node_count).map(|number| format!("node-{number}")).collect();
        let mut nodes = Vec::new();
        for name in &names {
            let path =
                ensure(name, Subject::Node(name, vec!["localhost".into(), "127.0.0.1".into()]))?;
            nodes.push((tls::load(&path, None, None)?, dir.join(GOSSIP_KEY_FILE)));
        }
        Ok(Some(Self { dir, nodes }))
    }

    /// The `--tls-cert` flag for the node with this zero-based index.
    pub fn serve_arg(&self, position: usize) -> String {
        format!("--tls-cert={}/node-{}.crt", self.dir.display(), position + 1)
    }

    /// The administrator's certificate and key, and the CA, quoted for a shell.
    fn admin_files(&self) -> [String; 3] {
        [&*format!("{FIRST_ADMIN}.crt"), &format!("{FIRST_ADMIN}.key"), CA_FILE]
            .map(|name| quoted(&self.dir.join(name)))
    }

    /// Shell lines that make clients connect as the administrator.
    pub fn exports(&self) -> String {
        let pairs = VARIABLES.iter().zip(self.admin_files());
        pairs.map(|(name, path)| format!("  export {name}={path}\n")).collect()
    }

    /// The kcat arguments that connect as the administrator.
    pub fn kcat_args(&self) -> String {
        let [certificate, key, ca] = self.admin_files();
        format!(
            " -X security.protocol=ssl -X ssl.ca.location={ca} -X ssl.certificate.location={certificate} -X ssl.key.location={key}"
        )
    }
}

fn quoted(path: &Path) -> String {
    let text = path.to_string_lossy();
    if text.chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c)) {
        return text.into_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}
