//! Verifies a chain that a node serves, as a client would. It does no I/O.
//!
//! `serve --check`, a start, a join, a reload and a running node all call [`verify`].

use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, Error, RootCertStore};
use x509_parser::prelude::{X509Certificate, parse_x509_certificate};

use super::explain;

/// Why a client refuses a chain. Each text has a cause, a semicolon and a fix.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Flaw {
    /// Every client that verifies the chain refuses it.
    #[error("{0}")]
    Chain(String),
    /// Clients that connect to the advertised host refuse it. Those that use another name may not.
    #[error("{0}")]
    Host(String),
    /// Some kinds of clients accept it. Only a listener's own chain can have this flaw.
    #[error("{0}")]
    Disputed(String),
}

/// A path starts with the leaf and its issuer. Clients that trust the issuer's own issuer ignore the rest, such as an
/// expired cross-signature of a root.
const NEEDED_COUNT: usize = 2;

/// The CAs that the clients of a port trust.
#[derive(Clone, Copy, Debug)]
pub struct Trust<'a> {
    pub(super) roots: &'a RootCertStore,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

/// Verifies a chain for the clients that connect to `address`, which is `HOST:PORT`.
///
/// Only a Kafka listener's clients know their CAs. Without `trust`, everything but the signatures is checked.
///
/// # Errors
/// The most serious flaw.
///
/// # Panics
/// If the chain is empty.
pub fn verify(
    chain: &[CertificateDer<'_>],
    trust: Option<Trust<'_>>,
    address: Option<&str>,
    now: UnixTime,
) -> Result<(), Flaw> {
    let (leaf, intermediates) = chain.split_first().expect("a chain has a certificate");
    let leaf = ParsedCertificate::try_from(leaf).map_err(|error| chain_flaw(&error))?;
    match trust {
        Some(Trust { roots, algorithms }) => {
            let verified = verify_server_cert_signed_by_trust_anchor(
                &leaf,
                roots,
                intermediates,
                now,
                algorithms.all,
            );
            if let Err(error) = verified {
                if is_about_dates(&error) {
                    // The error does not say which certificate it means.
                    check_dates(&path(chain, now), now)?;
                }
                return Err(chain_flaw(&error));
            }
        }
        None => {
            let path = path(chain, now);
            check_dates(&path[..path.len().min(NEEDED_COUNT)], now)?;
            check_usage(&path)?;
            if let Some(address) = address {
                check_host(&leaf, address).map_err(|flaw| by_common_name(&path, address, flaw))?;
            }
            return check_dates(&path, now).map_err(|flaw| Flaw::Disputed(flaw.to_string()));
        }
    }
    match address {
        Some(address) => check_host(&leaf, address),
        None => Ok(()),
    }
}

/// Takes the verdicts on the chain in use and on a new one. The new one is refused if it is worse, so a chain
/// that has always lacked a host can be renewed, and an expired one can be replaced by anything.
///
/// # Errors
/// The flaw of the new chain.
pub fn check_renewal(old: &Result<(), Flaw>, new: Result<(), Flaw>) -> Result<(), Flaw> {
    match (old, &new) {
        (_, Err(Flaw::Disputed(_))) => Ok(()),
        (Ok(()) | Err(Flaw::Disputed(_)), _) | (Err(Flaw::Host(_)), Err(Flaw::Chain(_))) => new,
        (Err(_), _) => Ok(()),
    }
}

/// Without the clients' CAs, only the chain in use shows that a new leaf needs an intermediate.
///
/// # Errors
/// If the new chain lacks its issuer, which the old one has as an intermediate.
pub fn check_intermediate_kept(
    old: &[CertificateDer<'_>],
    new: &[CertificateDer<'_>],
    now: UnixTime,
) -> Result<(), Flaw> {
    if let [leaf] = &path(new, now)[..]
        && let [_, issuer, ..] = &path(old, now)[..]
        && leaf.issuer() == issuer.subject()
    {
        return Err(Flaw::Chain(format!(
            "the intermediate certificate {} is missing; use the file with the full chain",
            issuer.subject()
        )));
    }
    Ok(())
}

/// The start and end of the validity of whichever certificate ends first, in seconds since 1970.
#[must_use]
pub fn first_to_expire(chain: &[CertificateDer<'_>], now: UnixTime) -> Option<(i64, i64)> {
    let mut all = Vec::from_iter(path(chain, now).iter().map(dates));
    let mut optional = all.split_off(all.len().min(NEEDED_COUNT));
    optional.retain(|(_, end)| *end >= now.as_secs().cast_signed());
    all.into_iter().chain(optional).min_by_key(|(_, end)| *end)
}

/// The host of `HOST:PORT`, without the brackets of an IPv6 address.
pub(crate) fn host_of(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_matches(['[', ']'])
}

fn is_about_dates(error: &Error) -> bool {
    use CertificateError::{ExpiredContext, NotValidYetContext};
    matches!(error, Error::InvalidCertificate(ExpiredContext { .. } | NotValidYetContext { .. }))
}

fn chain_flaw(error: &Error) -> Flaw {
    match error {
        Error::InvalidCertificate(error) => {
            Flaw::Chain(format!("the certificate {}", explain::certificate_problem(error)))
        }
        other => Flaw::Chain(other.to_string()),
    }
}

fn dates(certificate: &X509Certificate<'_>) -> (i64, i64) {
    let validity = certificate.validity();
    (validity.not_before.timestamp(), validity.not_after.timestamp())
}

/// The leaf and the intermediates that it needs. A file may also hold a root, or an intermediate's predecessor.
fn path<'a>(chain: &'a [CertificateDer<'_>], now: UnixTime) -> Vec<X509Certificate<'a>> {
    let now = now.as_secs().cast_signed();
    let parsed = chain.iter().filter_map(|it| parse_x509_certificate(it).ok());
    let mut unused = Vec::from_iter(parsed.map(|(_, certificate)| certificate));
    if unused.is_empty() {
        return Vec::new();
    }
    let mut path = vec![unused.remove(0)];
    loop {
        let issuer = path[path.len() - 1].issuer();
        let candidates = unused.iter().enumerate().filter(|(_, it)| it.subject() == issuer);
        let best = candidates.max_by_key(|(_, it)| {
            let (start, end) = dates(it);
            ((start..=end).contains(&now), end)
        });
        match best {
            Some((at, it)) if it.subject() != it.issuer() => path.push(unused.swap_remove(at)),
            _ => return path,
        }
    }
}

fn check_dates(path: &[X509Certificate<'_>], now: UnixTime) -> Result<(), Flaw> {
    let now = now.as_secs().cast_signed();
    for (at, certificate) in path.iter().enumerate() {
        let (start, end) = dates(certificate);
        let problem = if now > end {
            format!("expired on {}; renew it", explain::date(end))
        } else if now < start {
            format!("is not valid before {}; check the clocks", explain::date(start))
        } else {
            continue;
        };
        if at == 0 {
            return Err(Flaw::Chain(format!("the certificate {problem}")));
        }
        let subject = certificate.subject();
        return Err(Flaw::Chain(format!("the intermediate certificate {subject} {problem}")));
    }
    Ok(())
}

fn check_usage(path: &[X509Certificate<'_>]) -> Result<(), Flaw> {
    for certificate in path {
        if let Ok(Some(usage)) = certificate.extended_key_usage()
            && !usage.value.server_auth
            && !usage.value.any
        {
            return Err(Flaw::Chain(format!(
                "the extendedKeyUsage of {} lacks serverAuth; use a server's certificate",
                certificate.subject()
            )));
        }
    }
    Ok(())
}

/// OpenSSL and Java take the common name as the host if the certificate has no alternative names. Go and rustls do not.
fn by_common_name(path: &[X509Certificate<'_>], address: &str, flaw: Flaw) -> Flaw {
    let Some(leaf) = path.first().filter(|it| matches!(it.subject_alternative_name(), Ok(None)))
    else {
        return flaw;
    };
    let mut names = leaf.subject().iter_common_name().filter_map(|it| it.as_str().ok());
    if !names.any(|it| it.eq_ignore_ascii_case(host_of(address))) {
        return flaw;
    }
    Flaw::Disputed(format!(
        "the certificate has the host of {address} only as its common name, which some clients refuse; add it to subjectAltName"
    ))
}

fn check_host(leaf: &ParsedCertificate<'_>, address: &str) -> Result<(), Flaw> {
    let host = ServerName::try_from(host_of(address));
    if host.is_ok_and(|host| verify_server_name(leaf, &host).is_ok()) {
        return Ok(());
    }
    Err(Flaw::Host(format!(
        "the certificate does not name the host of {address}; add the host to it, as with 'ringwood cert issue --host'"
    )))
}
