//! The two clocks of a lease: the holder's, and that of the node that proposes its expiry.

use std::collections::BTreeMap;

use super::{BATCH_COUNT_MAX, Command, Leases};
use crate::id::Nanos;

/// Holders never overlap while no clock runs this much faster than another.
pub const DRIFT_PERCENT_MAX: u64 = 10;

/// When a holder must renew, and when it must stop. Use a clock that counts through a suspend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tenure {
    ttl: Nanos,
    /// When the latest successful request was first sent.
    sent_at: Nanos,
}

impl Tenure {
    /// The tenure that a request gave. `sent_at` is the time of its first attempt.
    #[must_use]
    pub fn new(sent_at: Nanos, ttl: Nanos) -> Self {
        Self { ttl, sent_at }
    }

    /// A renewal succeeded. One that is confirmed after the end does not revive the tenure, because
    /// the loss may have been reported.
    pub fn renewed(&mut self, now: Nanos, sent_at: Nanos) {
        if now < self.ends_at() {
            self.sent_at = self.sent_at.max(sent_at);
        }
    }

    /// A third of the TTL after the last renewal.
    #[must_use]
    pub fn renew_at(&self) -> Nanos {
        self.sent_at.after(Nanos(self.ttl.0 / 3))
    }

    /// The drift margin before the expiry.
    #[must_use]
    pub fn ends_at(&self) -> Nanos {
        self.sent_at.after(Nanos(self.ttl.0 / 100 * (100 - DRIFT_PERCENT_MAX)))
    }
}

/// When a node first saw each renewal. A new leader starts afresh, which gives every holder a full TTL.
#[derive(Debug, Default)]
pub struct Expiries {
    /// For values of the command sequence, a time at which it had been reached.
    seen: BTreeMap<u64, Nanos>,
}

impl Expiries {
    /// The expiries that are due. A lease is noticed, and so ends, up to two polls late.
    pub fn poll(&mut self, now: Nanos, leases: &Leases) -> Option<Command> {
        self.seen.entry(leases.sequence).or_insert(now);
        let (mut due, mut used) = (Vec::new(), BTreeMap::new());
        for (name, lease) in &leases.leases {
            // Candidates come first, so that an expired one is not given the lease.
            for claim in lease.claims.iter().rev() {
                let (sequence, seen_at) = self.seen.range(claim.renewed..).next()?;
                used.insert(*sequence, *seen_at);
                if now.since(*seen_at) >= Nanos::from_millis(claim.ttl_ms)
                    && due.len() < BATCH_COUNT_MAX
                {
                    due.push((name.clone(), claim.id, claim.renewed));
                }
            }
        }
        self.seen = used;
        (!due.is_empty()).then_some(Command::Expire(due))
    }
}
