//! When a node's certificates expire, and how early that is reported.

use serde::{Deserialize, Serialize};

use super::access::CertificateId;

const DAY: i64 = 86_400;
const NOTICE_SECONDS: i64 = 30 * DAY;
/// Longer, because a new CA needs new certificates for every node and user.
const CA_NOTICE_SECONDS: i64 = 90 * DAY;

/// The end of a certificate's validity. Times are seconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expiry {
    /// The certificate is invalid after this time.
    pub at: i64,
    /// Warnings start at this time.
    pub warn_at: i64,
    /// Which node's or user's certificate it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<CertificateId>,
}

impl Expiry {
    /// The notice is at most a fifth of the lifetime, so that a short-lived certificate that is renewed
    /// in time causes no warning.
    fn new((start, end): (i64, i64), notice: i64) -> Self {
        Self { at: end, warn_at: end - notice.min((end - start) / 5), id: None }
    }

    /// Whether the certificate expires soon, or has expired.
    #[must_use]
    pub fn is_near(self, now: i64) -> bool {
        now > self.warn_at
    }
}

/// The expiry of a certificate, and of the CA that it depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Expiries {
    /// Of the node's or user's certificate.
    pub own: Expiry,
    /// The earliest of its root and its intermediates; `None` if none is known.
    pub ca: Option<Expiry>,
    /// The earliest of the certificates that a node's Kafka listeners show in place of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listener: Option<Expiry>,
}

impl Expiries {
    /// Takes the start and end of each certificate's validity.
    #[must_use]
    pub fn new(own: (i64, i64), authorities: impl IntoIterator<Item = (i64, i64)>) -> Self {
        let earliest = authorities.into_iter().min_by_key(|(_, end)| *end);
        Self {
            own: Expiry::new(own, NOTICE_SECONDS),
            ca: earliest.map(|it| Expiry::new(it, CA_NOTICE_SECONDS)),
            listener: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_notice_depends_on_the_kind_and_the_lifetime() {
        let long = Expiries::new((0, 365 * DAY), [(0, 3650 * DAY), (0, 1000 * DAY)]);
        assert_eq!(long.own.warn_at, 335 * DAY);
        assert_eq!(long.ca.map(|it| it.warn_at), Some(910 * DAY));
        let short = Expiries::new((0, 100), []).own;
        assert!(!short.is_near(80) && short.is_near(81) && short.is_near(200));
    }
}
