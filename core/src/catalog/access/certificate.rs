//! Identifies certificates, and lists those that are revoked.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Policy;
use crate::id::UnixSeconds;

/// The first half of the SHA-256 hash of a certificate's public key. A hash of the whole certificate
/// would not do, because its holder can turn an ECDSA signature into another valid one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct CertificateId(pub u128);

/// What a connection keeps of the certificate at its other end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Certificate {
    pub id: CertificateId,
    /// In seconds since 1970.
    pub expires_at: i64,
    pub is_node: bool,
    /// A hash of the trusted CA that vouches for it; 0 if none is known.
    pub authority: u128,
}

impl Certificate {
    /// Whether its open connections must end. Those of nodes continue, so that neither a missed renewal
    /// nor one wrong clock stops replication.
    #[must_use]
    pub fn has_lapsed(&self, date: UnixSeconds) -> bool {
        !self.is_node && date.0.cast_signed() > self.expires_at
    }
}

impl CertificateId {
    /// Why its holder is refused, once it is revoked.
    #[must_use]
    pub fn refusal(self) -> String {
        format!("certificate {self} was revoked; replace it with 'ringwood cert issue --force'")
    }
}

impl Policy {
    #[must_use]
    pub fn revoked_certificates(&self) -> &Arc<BTreeSet<CertificateId>> {
        &self.revoked_certificates
    }

    #[must_use]
    pub fn is_revoked(&self, id: CertificateId) -> bool {
        self.revoked_certificates.contains(&id)
    }
}

impl fmt::Display for CertificateId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl FromStr for CertificateId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let number = u128::from_str_radix(text, 16).ok();
        let number = number.filter(|_| text.len() == 32 && !text.starts_with('+'));
        number.map(Self).ok_or("a certificate's id has 32 hexadecimal digits")
    }
}

impl From<CertificateId> for String {
    fn from(id: CertificateId) -> Self {
        id.to_string()
    }
}

impl TryFrom<String> for CertificateId {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}
