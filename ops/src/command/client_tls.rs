//! The TLS flags of a client, for ports other than the nodes' own.

use std::path::Path;

use ringwood_net::security::pem;
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::tls;
use rustls::{ClientConfig, RootCertStore};

pub(super) fn bad_file(path: &Path, cause: impl std::fmt::Display) -> Failure {
    Failure::new(Exit::Refused, format!("{}: {cause}", path.display()))
}

/// `None` for plaintext. A CA without a certificate is enough.
pub(super) fn client_config(files: &tls::Files) -> Result<Option<ClientConfig>, Failure> {
    let beside = files.tls_cert.as_ref().map(|it| it.with_file_name(tls::CA_FILE));
    let Some(ca) = files.tls_ca.clone().or(beside) else {
        return Ok(None);
    };
    let read = |path: &Path| pem::read(path).map_err(|cause| bad_file(path, cause));
    let chain =
        |path: &Path| pem::certificates(&read(path)?).map_err(|cause| bad_file(path, cause));
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(chain(&ca)?);
    #[expect(deprecated, reason = "the nodes use the same provider")]
    let provider = rustls::crypto::ring::default_provider();
    let builder = ClientConfig::builder_with_provider(provider.into())
        .with_safe_default_protocol_versions()
        .expect("the provider supports them")
        .with_root_certificates(roots);
    let Some(certificate) = &files.tls_cert else {
        return Ok(Some(builder.with_no_client_auth()));
    };
    let path = files.tls_key.clone().unwrap_or_else(|| tls::key_of(certificate));
    let key = pem::private_key(&read(&path)?).map_err(|cause| bad_file(&path, cause))?;
    let config = builder.with_client_auth_cert(chain(certificate)?, key);
    Ok(Some(config.map_err(|cause| bad_file(&path, cause))?))
}
