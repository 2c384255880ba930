//! Raises the election timeout when short outages keep causing elections.

use super::Liveness;
use crate::id::Nanos;

/// An election after a longer silence was worth its cost.
pub(super) const OUTAGE_MAX: Nanos = Nanos::from_millis(600);
/// A returning leader learns of the new term within this time.
const REVIEW_DELAY: Nanos = Nanos::from_millis(100);
/// Needless elections are forgotten after this long without an outage.
const MEMORY: Nanos = Nanos::from_millis(60_000);

/// A silence of a connected peer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Outage {
    pub(super) from: Nanos,
    pub(super) until: Nanos,
}

#[derive(Debug, Default)]
pub(super) struct BackOff {
    /// Needless elections, and the longest outage that caused one.
    count: u32,
    longest: Nanos,
    /// The end of the latest relevant outage.
    latest: Nanos,
}

impl BackOff {
    /// The lowest timeout for groups with a peer whose last outage ended at `outage_at`. One needless
    /// election may be chance.
    pub(super) fn floor(&self, now: Nanos, outage_at: Option<Nanos>) -> Nanos {
        let applies = self.count >= 2 && outage_at.is_some_and(|at| now.since(at) < MEMORY);
        Nanos(if applies { self.longest.0 * 3 / 2 } else { 0 })
    }
}

impl Liveness {
    /// Matches finished outages with the latest change of any group's term.
    pub(crate) fn review_outages(&mut self, now: Nanos, term_changed_at: Nanos) {
        let back_off = &mut self.back_off;
        if now.since(back_off.latest) > MEMORY {
            *back_off = BackOff::default();
        }
        for link in self.links.values_mut() {
            let Some(Outage { from, until }) =
                link.outage.take_if(|it| now.since(it.until) >= REVIEW_DELAY)
            else {
                continue;
            };
            if term_changed_at > from {
                // A node that was cut off sees the same outage on each link.
                back_off.count += u32::from(from >= back_off.latest);
                back_off.longest = back_off.longest.max(until.since(from));
            } else if back_off.count < 2 {
                continue;
            }
            (back_off.latest, link.outage_at) = (back_off.latest.max(until), Some(until));
        }
    }
}
