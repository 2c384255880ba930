//! Tells a node's ports which certificates are revoked or have lost their CA, and its operator which are in use.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use ringwood_core::catalog::access::{Certificate, CertificateId, USER_COUNT_MAX};
use ringwood_core::shard::observe::INFO_LABEL;
use rustls::pki_types::CertificateDer;

use super::{Principal, Security, Tls, certificate, explain};
use crate::threading::lock;

/// Beyond this many, certificates are logged again.
const SEEN_COUNT_MAX: usize = 4 * USER_COUNT_MAX;

#[derive(Debug, Default)]
pub(super) struct Certificates {
    seen: Mutex<BTreeSet<CertificateId>>,
    generation: AtomicU64,
}

#[doc(hidden)]
impl Security {
    /// Identifies a client's verified certificate, which may be revoked. Its first use is logged, so that an
    /// operator can find its id without its file.
    #[must_use]
    pub fn holder(&self, chain: &[CertificateDer<'_>]) -> Option<(Principal, Certificate)> {
        let (principal, mut certificate) = certificate::holder(chain.first()?).ok()?;
        // The handshake may have begun before a CA was removed. Expiry has a rule of its own.
        let authority =
            self.0.tls.as_ref().and_then(|tls| tls.authority(chain, certificate.expires_at));
        certificate.authority = authority.unwrap_or(0);
        let (id, mut seen) = (certificate.id, lock(&self.0.certificates.seen));
        if seen.len() == SEEN_COUNT_MAX {
            seen.clear();
        }
        if self.0.notices.has_room() && seen.insert(id) {
            let end = explain::date(certificate.expires_at);
            let text = format!(
                "{INFO_LABEL}{principal} connects with certificate {id}, valid until {end}"
            );
            self.0.notices.report(text);
        }
        Some((principal, certificate))
    }

    /// Whether the CA of a certificate from [`Self::holder`] has been removed from the CA file.
    #[must_use]
    pub fn has_lost_ca(&self, certificate: &Certificate) -> bool {
        let tls = self.0.tls.as_ref();
        tls.is_some_and(|it| it.removal_count() > 0 && !it.trusts(certificate.authority))
    }

    /// Changes after a CA has been removed from the CA file.
    pub(crate) fn ca_removal_count(&self) -> u64 {
        self.0.tls.as_ref().map_or(0, Tls::removal_count)
    }

    /// Changes after the revoked certificates of [`Self::policy`] have changed.
    #[inline]
    pub(crate) fn revocation_generation(&self) -> u64 {
        self.0.certificates.generation.load(Ordering::Acquire)
    }

    /// Call it whenever the policy is replaced.
    pub(super) fn follow_revocations(&self) {
        let policy = self.policy();
        if let Some(tls) = &self.0.tls
            && tls.set_revoked(policy.revoked_certificates())
        {
            self.0.certificates.generation.fetch_add(1, Ordering::Release);
            if let Some(own) = tls.expiries().own.id.filter(|it| policy.is_revoked(*it)) {
                self.0.notices.report(format!("warning: this node's {}", own.refusal()));
            }
        }
    }
}
