//! Finds the cause of a failed request. `object_store` has the status and the body only as text.

use object_store::Error;
use object_store::client::{HttpError, HttpErrorKind};

use crate::cli::exit::Exit;

/// The innermost error's text.
struct Cause(String);

fn chain(error: &Error) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    std::iter::successors(Some(error as &dyn std::error::Error), |it| it.source())
}

impl Cause {
    fn of(error: &Error) -> Self {
        Self(chain(error).last().map_or(String::new(), |it| it.to_string()))
    }

    fn status(&self) -> Option<u16> {
        self.0.split_once("status code: ")?.1.get(..3)?.parse().ok()
    }

    /// S3 explains a refusal in XML.
    fn element(&self, name: &str) -> Option<&str> {
        let (_, rest) = self.0.split_once(&format!("<{name}>"))?;
        Some(rest.split_once('<')?.0)
    }

    fn is_certificate(&self) -> bool {
        self.0.contains("invalid peer certificate")
    }

    /// The endpoint does not speak TLS.
    fn is_plaintext(&self) -> bool {
        self.0.contains("received corrupt message")
    }
}

/// An error that is not repeated.
pub(super) fn generic(cause: impl ToString) -> Error {
    let (store, source) = ("S3", cause.to_string().into());
    Error::Generic { store, source }
}

/// Whether the request could not be built or signed.
pub(super) fn is_invalid_request(error: &Error) -> bool {
    let mut errors = chain(error).filter_map(|it| it.downcast_ref::<HttpError>());
    errors.any(|it| it.kind() == HttpErrorKind::InvalidRequest)
}

/// Whether the same request may succeed later.
pub(super) fn is_transient(error: &Error) -> bool {
    let cause = Cause::of(error);
    match (cause.status(), cause.element("Code")) {
        (_, Some("RequestTimeout" | "ConditionalRequestConflict" | "OperationAborted")) => true,
        (Some(status), _) => matches!(status, 408 | 429 | 500 | 502..=504 | 520..),
        (None, _) if cause.is_certificate() || cause.is_plaintext() => false,
        (None, _) => chain(error).any(|it| it.is::<HttpError>()),
    }
}

/// Whether the store lacks a feature that the request uses.
pub(in crate::backup) fn is_unsupported(error: &Error) -> bool {
    let cause = Cause::of(error);
    matches!(error, Error::NotImplemented { .. })
        || cause.status() == Some(501)
        || cause.element("Code") == Some("NotImplemented")
}

/// The exit code, the cause in one line, and the fix.
pub(in crate::backup) fn explain(error: &Error) -> (Exit, String, &'static str) {
    let cause = Cause::of(error);
    let detail = cause.element("Message").unwrap_or(&cause.0);
    let detail = detail.lines().next().unwrap_or_default().trim_end_matches([' ', ':']);
    let (exit, fix) = match (cause.element("Code").unwrap_or_default(), cause.status()) {
        ("InvalidAccessKeyId", _) => {
            (Exit::Auth, "check AWS_ACCESS_KEY_ID; a temporary key also needs AWS_SESSION_TOKEN")
        }
        ("SignatureDoesNotMatch", _) => (Exit::Auth, "check AWS_SECRET_ACCESS_KEY"),
        ("ExpiredToken" | "InvalidToken" | "TokenRefreshRequired", _) => {
            (Exit::Auth, "renew the temporary credentials, including AWS_SESSION_TOKEN")
        }
        ("RequestTimeTooSkewed", _) => (Exit::Refused, "set this host's clock"),
        ("NoSuchBucket", _) => (Exit::Refused, "check the bucket's name, or create it"),
        ("AuthorizationHeaderMalformed" | "IllegalLocationConstraintException", _) => {
            (Exit::Refused, "set AWS_REGION to the bucket's region")
        }
        ("InvalidObjectState", _) => {
            (Exit::Refused, "restore the location's objects from their archive storage class first")
        }
        ("AccessDenied", _) | ("", Some(401 | 403)) => (
            Exit::Auth,
            "check that the credentials may list the bucket, and get and put its objects",
        ),
        (_, Some(_)) if is_transient(error) => (
            Exit::Unreachable,
            "the store is busy or failing; try again, or use a longer --timeout",
        ),
        (_, Some(_)) if detail.to_lowercase().contains("checksum") => (
            Exit::Refused,
            "AWS_REQUEST_CHECKSUM_CALCULATION=when_required omits checksums, which Object Lock needs",
        ),
        ("", Some(_)) => (Exit::Refused, "check that AWS_ENDPOINT_URL is the address of S3"),
        (_, Some(_)) => (Exit::Refused, "check the bucket's settings and quota"),
        _ if cause.0.contains("redirect") => {
            (Exit::Refused, "set AWS_REGION to the bucket's region")
        }
        _ if cause.is_certificate() => {
            (Exit::Unreachable, "check AWS_ENDPOINT_URL, and name the store's CA in AWS_CA_BUNDLE")
        }
        _ if cause.is_plaintext() => {
            (Exit::Unreachable, "the store does not use TLS; start AWS_ENDPOINT_URL with http://")
        }
        _ => (
            Exit::Unreachable,
            "check the network, AWS_ENDPOINT_URL and AWS_REGION, or use a longer --timeout",
        ),
    };
    (exit, detail.into(), fix)
}
