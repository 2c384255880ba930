//! Turns TLS errors into sentences that name the cause.

use std::io;

use ringwood_core::client::LinkFault;
use rustls::{AlertDescription as Alert, CertificateError, Error, InvalidMessage};
use x509_parser::time::ASN1Time;

/// Such as `2030-01-31 12:00 UTC`.
pub(super) fn date(seconds: i64) -> String {
    ASN1Time::from_timestamp(seconds).map_or_else(
        |_| seconds.to_string(),
        |it| {
            let it = it.to_datetime();
            format!("{} {:02}:{:02} UTC", it.date(), it.hour(), it.minute())
        },
    )
}

/// Completes a sentence whose subject is a certificate.
pub(super) fn certificate_problem(error: &CertificateError) -> String {
    match error {
        CertificateError::ExpiredContext { not_after, .. } => {
            format!("expired on {}; renew it", date(not_after.as_secs().cast_signed()))
        }
        CertificateError::Expired => "has expired; renew it".into(),
        CertificateError::NotValidYetContext { not_before, .. } => {
            format!("is not valid before {}; check the clocks", date(not_before.as_secs().cast_signed()))
        }
        // A CA with the same name and another key gives a bad signature.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "was not issued by a trusted CA; use the cluster's CA file, and certificates from that CA".into()
        }
        CertificateError::NotValidForNameContext { expected, presented } => {
            let names = presented.iter().map(|it| it.split_once('(').map_or(&**it, |(_, name)| name.trim_matches([')', '"'])));
            let names = names.take(8).collect::<Vec<_>>().join(", ");
            let names = if names.is_empty() { "no host" } else { &names };
            format!("is not valid for the name {} (it names {names}); connect by one of its names, or issue it with that host", expected.to_str())
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "has the wrong extendedKeyUsage; a user needs clientAuth, and a node also serverAuth".into()
        }
        CertificateError::ApplicationVerificationFailure => "is not a node's; a node's subject has OU=ringwood-node".into(),
        other => format!("is invalid: {other}"),
    }
}

/// `own` and `remote` describe the two certificates, such as "the node's".
pub(super) fn failure(error: &Error, own: &str, remote: &str) -> String {
    let refused = |why: &str| format!("{own} certificate was refused: {why}");
    let cause = match error {
        Error::InvalidCertificate(error) => {
            format!("{remote} certificate {}", certificate_problem(error))
        }
        Error::AlertReceived(Alert::CertificateExpired) => {
            refused("it has expired, or is not valid yet; renew it, or check the clocks")
        }
        Error::AlertReceived(Alert::UnknownCA | Alert::DecryptError) => {
            refused("it was not issued by a trusted CA; use certificates from the cluster's CA")
        }
        Error::AlertReceived(Alert::UnsupportedCertificate) => {
            refused("it has the wrong extendedKeyUsage")
        }
        Error::AlertReceived(Alert::BadCertificate | Alert::CertificateUnknown) => {
            refused("it is invalid, or has the wrong name")
        }
        Error::InvalidMessage(
            InvalidMessage::InvalidContentType | InvalidMessage::UnknownProtocolVersion,
        ) => "the other end does not use TLS; give both ends a certificate, or neither".into(),
        other => other.to_string(),
    };
    format!("{}{cause}", LinkFault::TLS_PREFIX)
}

/// Why a server's handshake failed; `None` if the client merely left.
#[must_use]
pub fn handshake_failure(error: &io::Error) -> Option<String> {
    Some(failure(error.get_ref()?.downcast_ref()?, "this node's", "the caller's"))
}
