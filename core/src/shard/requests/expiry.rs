//! Tracks the age of a log's records for retention by age.
//!
//! Records carry no timestamp, so each replica samples the committed end offset on its monotonic
//! clock. A sample is never earlier than the commit, so no record expires early. Samples are lost in a
//! restart; the dates in segment headers cover that case.
//!
//! Either can be wrong on one node. So followers tell the leader which records are old for them, and it
//! trims those that are old for a majority.

use std::collections::{BTreeMap, VecDeque};

use crate::clocks::REPORT_TTL;
use crate::frame::extension::Aged;
use crate::id::{GroupId, Nanos, NodeId, Offset};

/// Samples kept per retention period, unless the log asks for a finer granularity.
pub(super) const SAMPLE_COUNT: u64 = 64;

/// When a log reached which offset.
#[derive(Debug, Default)]
pub(super) struct Expiry {
    /// Every record below the offset was committed by that time. Both ascend.
    samples: VecDeque<(Nanos, Offset)>,
    expired: Offset,
}

impl Expiry {
    /// Notes the committed `end`, and returns the offset below which all records have reached `age`.
    /// One sample is kept per `step`, so a record expires at most that late.
    pub(super) fn advance(&mut self, now: Nanos, end: Offset, age: Nanos, step: Nanos) -> Offset {
        while let Some((_, offset)) = self.samples.pop_front_if(|(at, _)| now.since(*at) >= age) {
            self.expired = offset;
        }
        if end > self.samples.back().map_or(self.expired, |(_, offset)| *offset) {
            let step = step.0.max(1);
            self.samples.pop_back_if(|(at, _)| at.0 / step == now.0 / step);
            self.samples.push_back((now, end));
        }
        self.expired
    }
}

/// Which records are old for which replica.
#[derive(Debug, Default)]
pub(crate) struct Votes {
    /// Each peer's latest report, sorted by group, and when it arrived.
    received: BTreeMap<NodeId, (Nanos, Vec<Aged>)>,
    /// What this shard will tell each leader.
    own: BTreeMap<NodeId, Vec<Aged>>,
}

impl Votes {
    pub(crate) fn on_report(&mut self, now: Nanos, from: NodeId, aged: &[Aged]) {
        let mut aged = aged.to_vec();
        aged.sort_unstable_by_key(|it| it.group);
        self.received.insert(from, (now, aged));
    }

    pub(super) fn drop_stale(&mut self, now: Nanos) {
        self.received.retain(|_, (at, _)| now.since(*at) <= REPORT_TTL);
    }

    /// The offset below which records have reached this age for a peer; `None` if it is silent.
    pub(super) fn of(&self, peer: NodeId, group: GroupId, seconds: u64) -> Option<Offset> {
        let (_, aged) = self.received.get(&peer)?;
        let rest = &aged[aged.partition_point(|it| it.group < group.0)..];
        let of_log = rest.iter().take_while(|it| it.group == group.0);
        let ends = of_log.filter(|it| it.seconds >= seconds).map(|it| it.end);
        Some(Offset(ends.max().unwrap_or(0)))
    }

    pub(super) fn add_own(&mut self, leader: NodeId, aged: Aged) {
        self.own.entry(leader).or_default().push(aged);
    }

    pub(super) fn take_own(&mut self) -> BTreeMap<NodeId, Vec<Aged>> {
        std::mem::take(&mut self.own)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_never_expire_early_and_samples_are_bounded() {
        for age in [1, 2, 63, 640, 1_000, u64::MAX] {
            let mut expiry = Expiry::default();
            // One record per second, then none.
            for second in 0..5_000_u64 {
                let now = Nanos::from_millis(second * 1_000);
                let period = Nanos(age.saturating_mul(1_000_000_000));
                let step = Nanos(period.0 / SAMPLE_COUNT);
                let expired = expiry.advance(now, Offset(second.min(3_000)), period, step).0;
                let older_than = |age: u64| second.saturating_sub(age).min(3_000);
                assert!(expired <= older_than(age), "{age} s at {second}");
                assert!(expired >= older_than(age.saturating_add(age / SAMPLE_COUNT)));
                assert!(expiry.samples.len() as u64 <= SAMPLE_COUNT + 1);
            }
        }
    }
}
