//! Tells the leaders how fast this node takes blocks, and notices when they go on without it.
//!
//! Leaders wait only for a majority, so their blocks can fill the journal of a slower node. That would stop the
//! logs which the slower node leads, so it hands them over.

use super::Replication;
use crate::frame::Lane;
use crate::frame::extension::{self, IntakeLimit};
use crate::id::{Nanos, NodeId};
use crate::shard::storage::is_cache_short;

const REPORT_INTERVAL: Nanos = Nanos::from_millis(20);
/// The interval while much waits for segments and there is no limit yet. Until the first one, producers run at
/// full speed, and can push the waiting blocks out of the write cache.
const ONSET_INTERVAL: Nanos = Nanos::from_millis(4);

/// A node is overrun once blocks have arrived at twice its limit for this long.
const SLOW_AFTER: Nanos = Nanos::from_millis(1_000);
/// It then takes no log for this long.
const REST: Nanos = Nanos::from_millis(30_000);

#[derive(Debug, Default)]
pub(crate) struct Overload {
    report_at: Nanos,
    slow_since: Option<Nanos>,
    pub(crate) rests_until: Nanos,
}

impl Replication<'_> {
    /// Needs no timer: the limit matters only while blocks arrive or acknowledgements wait.
    pub(crate) fn report_intake(&mut self) {
        let (now, me) = (self.cx.now, self.cx.config.me);
        if now < self.replication.overload.report_at {
            return;
        }
        let whole = self.storage().intake_limit();
        let is_near = whole.is_none() && is_cache_short(self.replicas, &self.cx.shape);
        let interval = if is_near { ONSET_INTERVAL } else { REPORT_INTERVAL };
        self.replication.overload.report_at = now.after(interval);
        self.cx.pace.is_behind = whole.is_some_and(|it| {
            it < 2 * self.cx.pace.journal_rate().max(self.cx.shape.ring.file_size / 16)
        });
        let intake = &mut self.replicas.intake;
        let least = self.cx.shape.ring.file_size / 64;
        let limit = whole.map(|it| intake.share_of(it).max(least));
        if limit.or(intake.limit_of(me)).is_some() {
            let bytes_per_second = limit.unwrap_or(0);
            let frame =
                self.cx.encoder.extension_frame(&extension::Message::IntakeLimit(IntakeLimit {
                    bytes_per_second,
                }));
            for peer in self.peers.nodes() {
                self.cx.send(*peer, Lane::Control, frame.clone());
            }
        }
        intake.set_limit(now, me, limit);
        intake.age(now);
        self.watch_overrun(whole);
    }

    fn watch_overrun(&mut self, whole_limit: Option<u64>) {
        let (now, overload) = (self.cx.now, &mut self.replication.overload);
        let is_full = self.replicas.shared_room() == 0;
        let (intake, me) = (&self.replicas.intake, self.cx.config.me);
        let is_faster = |it: &NodeId| {
            self.peers.liveness.is_heard(now, *it)
                && intake.outpaces(intake.limit_of(*it).unwrap_or(u64::MAX), me)
        };
        if whole_limit.is_none_or(|it| !is_full && it >= self.cx.pace.journal_rate() / 2)
            || !self.peers.nodes().iter().any(is_faster)
        {
            overload.slow_since = None;
        } else if now.since(*overload.slow_since.get_or_insert(now)) >= SLOW_AFTER {
            let is_new = std::mem::replace(&mut overload.rests_until, now.after(REST)) <= now;
            if is_new {
                let text = "segment writes cannot keep up; leadership goes to faster nodes, if they form a majority";
                self.cx.notice(text.into());
            }
        }
    }

    /// Whether blocks have lately arrived much faster than this node's limit.
    pub(super) fn is_overrun(&self) -> bool {
        self.cx.now < self.replication.overload.rests_until
    }
}
