//! The flags and environment variables that name a client's TLS files.

use std::path::{Path, PathBuf};

use ringwood_net::security::{Tls, pem};

use super::exit::{Exit, Failure};
use super::refusal;

/// The clap ids of the three flags, and the corresponding environment variables.
pub const IDS: [&str; 3] = ["tls_cert", "tls_key", "tls_ca"];
pub(crate) const VARIABLES: [&str; 3] =
    ["RINGWOOD_TLS_CERT", "RINGWOOD_TLS_KEY", "RINGWOOD_TLS_CA"];

/// The files that `cert init` writes, and that other flags default to.
pub const CA_FILE: &str = "ca.crt";
pub const GOSSIP_KEY_FILE: &str = "gossip.key";

// Clap does not read the variables: they must not reach `serve` or a benchmark's own cluster.
#[derive(Clone, Debug, Default, clap::Args)]
#[group(id = "tls_files")]
pub struct Files {
    /// Connect with TLS, using this certificate [env: RINGWOOD_TLS_CERT]
    #[arg(long, global = true, value_name = "FILE")]
    pub tls_cert: Option<PathBuf>,
    /// Its private key [default: the .key file beside it, or else the same file] [env: RINGWOOD_TLS_KEY]
    #[arg(long, global = true, value_name = "FILE")]
    pub tls_key: Option<PathBuf>,
    /// CA certificates to trust [default: ca.crt beside it] [env: RINGWOOD_TLS_CA]
    #[arg(long, global = true, value_name = "FILE")]
    pub tls_ca: Option<PathBuf>,
}

impl Files {
    pub fn complete_from_environment(&mut self) {
        self.complete(
            VARIABLES
                .map(|name| std::env::var_os(name).filter(|it| !it.is_empty()).map(PathBuf::from)),
        );
    }

    /// Fills in the files that are unset. If the certificate is set, the given key is ignored too,
    /// because it belongs to the other certificate.
    pub(super) fn complete(&mut self, [certificate, key, ca]: [Option<PathBuf>; 3]) {
        if self.tls_cert.is_none() {
            (self.tls_cert, self.tls_key) = (certificate, self.tls_key.take().or(key));
        }
        self.tls_ca = self.tls_ca.take().or(ca);
    }

    /// The variables with which a child process connects in the same way. An empty one counts as unset.
    pub fn environment(&self) -> impl Iterator<Item = (&str, PathBuf)> {
        let paths = [&self.tls_cert, &self.tls_key, &self.tls_ca].map(|it| {
            it.as_ref().and_then(|path| std::path::absolute(path).ok()).unwrap_or_default()
        });
        VARIABLES.into_iter().zip(paths).filter(|_| self.tls_cert.is_some())
    }

    /// `None` for plaintext.
    pub fn load(&self) -> Result<Option<Tls>, Failure> {
        match &self.tls_cert {
            Some(certificate) => {
                load(certificate, self.tls_key.as_deref(), self.tls_ca.as_deref()).map(Some)
            }
            None if self.tls_key.is_none() && self.tls_ca.is_none() => Ok(None),
            None => {
                Err(Failure::new(Exit::Usage, "a TLS key or CA was given without a certificate")
                    .fix("add --tls-cert"))
            }
        }
    }
}

/// Loads a certificate. The other files default to those beside it, and the key then to its own file.
pub fn load(certificate: &Path, key: Option<&Path>, ca: Option<&Path>) -> Result<Tls, Failure> {
    let key = key.map_or_else(|| key_of(certificate), Path::to_owned);
    let ca = ca.map_or_else(|| certificate.with_file_name(CA_FILE), Path::to_owned);
    Tls::load(ca, certificate, key).map_err(refusal::refused)
}

/// Where a certificate's key is by default.
pub fn key_of(certificate: &Path) -> PathBuf {
    let beside = certificate.with_extension("key");
    match !beside.exists() && pem::has_private_key(certificate) {
        true => certificate.to_owned(),
        false => beside,
    }
}
