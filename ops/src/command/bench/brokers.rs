//! Reaches the brokers of `--kafka`, with the TLS flags and a SASL login.

use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;

use ringwood_bench::kafka::{Cluster, Login, Mechanism, Security};
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::Global;

use crate::command::client_tls::{bad_file, client_config};

const PASSWORD_VARIABLE: &str = "RINGWOOD_SASL_PASSWORD";

#[derive(Debug, clap::Args)]
pub(super) struct Sasl {
    /// Log in to the Kafka brokers: scram-sha-256, scram-sha-512, plain or oauthbearer
    ///
    /// --tls-ca turns TLS on, and --tls-cert also shows a certificate. plain and oauthbearer need TLS.
    #[arg(long = "sasl", value_name = "MECHANISM", requires = "kafka")]
    mechanism: Option<Mechanism>,

    /// The user for --sasl
    #[arg(long = "sasl-user", value_name = "NAME", requires = "mechanism")]
    user: Option<String>,

    /// File with the password or token for --sasl [default: the value of RINGWOOD_SASL_PASSWORD]
    #[arg(long = "sasl-password-file", value_name = "FILE", requires = "mechanism")]
    password_file: Option<PathBuf>,
}

impl Sasl {
    fn login(&self, has_tls: bool) -> Result<Option<Login>, Failure> {
        let Some(mechanism) = self.mechanism else {
            return Ok(None);
        };
        let usage = |cause, fix| Failure::new(Exit::Usage, cause).fix(fix);
        if !has_tls && [Mechanism::Plain, Mechanism::OauthBearer].contains(&mechanism) {
            let cause = "without TLS, this mechanism would show the password to the network";
            return Err(usage(cause, "add --tls-ca FILE"));
        }
        if self.user.is_none() && mechanism != Mechanism::OauthBearer {
            return Err(usage("--sasl needs a user", "add --sasl-user NAME"));
        }
        let password = match &self.password_file {
            Some(path) => ringwood_net::text::read(path).map_err(|error| bad_file(path, error))?,
            None => std::env::var(PASSWORD_VARIABLE).unwrap_or_default(),
        };
        let password = password.trim_end_matches(['\r', '\n']).to_owned();
        if password.is_empty() {
            let fix = "give --sasl-password-file FILE, or set RINGWOOD_SASL_PASSWORD";
            return Err(usage("--sasl needs a password or token", fix));
        }
        let user = self.user.clone().unwrap_or_default();
        Ok(Some(Login { mechanism, user, password }))
    }
}

/// Checks that a broker answers and admits the user.
pub(super) async fn open(
    brokers: &[String],
    sasl: &Sasl,
    global: &Global,
) -> Result<Cluster, Failure> {
    let tls = client_config(&global.tls)?.map(Arc::new);
    let login = sasl.login(tls.is_some())?;
    let cluster = Cluster::new(brokers, Security { tls, login }, global.timeout());
    cluster.prepare(false).await.map_err(failure)?;
    Ok(cluster)
}

pub(super) fn failure(error: io::Error) -> Failure {
    let (exit, fix) = match error.kind() {
        ErrorKind::NotFound => (Exit::Refused, "create it, or omit --log"),
        ErrorKind::Unsupported => (
            Exit::Auth,
            "use a listener with TLS; to measure plaintext, use no TLS flags, RINGWOOD_TLS_ variables or profile",
        ),
        ErrorKind::PermissionDenied => (
            Exit::Auth,
            "check the TLS and SASL flags, and that the user may write to the topic of --log",
        ),
        _ => (
            Exit::Unreachable,
            "check --kafka; a broker with TLS needs --tls-ca, and also --tls-cert or --sasl",
        ),
    };
    Failure::new(exit, error).fix(fix)
}
