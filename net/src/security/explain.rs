//! Turns TLS errors into sentences that name the cause.

use std::io;

use ringwood_core::client::LinkFault;
use rustls::{AlertDescription as Alert, CertificateError, Error, InvalidMessage};
use x509_parser::time::ASN1Time;

const SIGNATURES: &str = "sign with ECDSA P-256 or P-384 and SHA-256 or SHA-384, with Ed25519, or with RSA of at least 2048 bits and SHA-256 to SHA-512";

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
#[must_use]
pub fn certificate_problem(error: &CertificateError) -> String {
    match error {
        CertificateError::ExpiredContext { not_after, .. } => {
            let date = date(not_after.as_secs().cast_signed());
            format!("expired on {date}, or its intermediate did; renew it")
        }
        CertificateError::Expired => "has expired; renew it".into(),
        CertificateError::NotValidYetContext { not_before, .. } => {
            format!("is not valid before {}; check the clocks", date(not_before.as_secs().cast_signed()))
        }
        // A CA with the same name and another key gives a bad signature.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "was not issued by a trusted CA; use the cluster's CA file, and certificates from that CA with their intermediates".into()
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
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            format!("has a signature or key of a kind that is not supported; {SIGNATURES}")
        }
        CertificateError::BadEncoding => "is damaged, or not valid DER; issue it again".into(),
        CertificateError::Other(other) => match other.0.downcast_ref() {
            Some(error) => path_problem(error),
            None => format!("is invalid: {other}"),
        },
        other => format!("is invalid: {other}"),
    }
}

/// Like [`certificate_problem`], for the errors that rustls has no name for.
fn path_problem(error: &webpki::Error) -> String {
    use webpki::Error as Path;
    let text = match error {
        Path::UnsupportedCertVersion => {
            "is X.509 version 1, or its intermediate is, and only version 3 is accepted; sign it with an extension, such as extendedKeyUsage in 'openssl x509 -extfile'"
        }
        Path::CaUsedAsEndEntity => {
            "is a CA's, or self-signed with CA:TRUE; use one that the CA has issued, with CA:FALSE"
        }
        Path::EndEntityUsedAsCa => {
            "was signed by a certificate that is not a CA's; give the intermediate CA:TRUE"
        }
        Path::PathLenConstraintViolated | Path::MaximumPathDepthExceeded => {
            "has more intermediates than are allowed; issue it from a CA that is nearer to the root"
        }
        Path::NameConstraintViolation => {
            "has a name that its CA's name constraints forbid; issue it without that name"
        }
        Path::UnsupportedCriticalExtension => {
            "has a critical extension that is not supported; issue it without that extension"
        }
        Path::EmptyEkuExtension => {
            "has an empty extendedKeyUsage; a user needs clientAuth, and a node also serverAuth"
        }
        Path::MaximumSignatureChecksExceeded
        | Path::MaximumPathBuildCallsExceeded
        | Path::MaximumNameConstraintComparisonsExceeded => {
            "takes too much work to verify; remove the intermediates and names that it does not need"
        }
        Path::MalformedDnsIdentifier | Path::UnsupportedNameType => {
            "has a name that is malformed or not supported; issue it without that name"
        }
        Path::MalformedNameConstraint | Path::InvalidNetworkMaskConstraint => {
            "is from a CA with malformed name constraints; issue the CA's certificate again"
        }
        Path::ExtensionValueInvalid | Path::MalformedExtensions => {
            "has a malformed or repeated extension; issue it again"
        }
        other => return format!("is malformed ({other}); issue it again"),
    };
    text.to_owned()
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
        Error::AlertReceived(Alert::UnknownCA) => {
            refused("it was not issued by a trusted CA; use certificates from the cluster's CA")
        }
        Error::AlertReceived(Alert::DecryptError) => refused(
            "it was not issued by a trusted CA, or its signature is not supported; use certificates from the cluster's CA",
        ),
        Error::AlertReceived(Alert::UnsupportedCertificate) => {
            refused("it has the wrong extendedKeyUsage")
        }
        Error::AlertReceived(Alert::BadCertificate | Alert::CertificateUnknown) => {
            refused("it is invalid, or has the wrong name; the other end's log names the cause")
        }
        Error::NoCertificatesPresented => {
            "the caller sent no certificate; give it one from the cluster's CA".into()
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
