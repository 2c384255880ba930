//! Per-stage append latency for `status` and metrics, sampled by tracing one block at a time.
//!
//! A block is received at its turn's time, and submitted at `Input::Performed`. A leader then times
//! its own disk, the quorum and the acknowledgement; a follower its disk and its reply.

use super::counters::Histogram;
use super::samples::Samples;
use super::slot::Slot;
use crate::frame::client::StageStatus;
use crate::frame::code::Stage;
use crate::id::{Index, Lsn, Nanos};

/// Quantiles cover the last one to two windows.
const WINDOW: Nanos = Nanos::from_millis(10_000);

const STAGES: [Stage; 7] = [
    Stage::LeaderTurn,
    Stage::LeaderDisk,
    Stage::Quorum,
    Stage::Acknowledge,
    Stage::FollowerTurn,
    Stage::FollowerDisk,
    Stage::FollowerAnswer,
];

#[derive(Debug)]
struct Durations {
    histogram: Histogram,
    samples: Samples,
}

#[derive(Debug)]
struct Traced {
    lsn: Lsn,
    received: Option<Nanos>,
    submitted: Option<Nanos>,
    durable: Option<Nanos>,
}

#[derive(Debug)]
struct LeaderTrace {
    slot: Slot,
    index: Index,
    block: Traced,
    committed: Option<Nanos>,
    acknowledged: Option<Nanos>,
}

#[derive(Debug)]
pub(crate) struct Stages {
    led: Option<LeaderTrace>,
    followed: Option<Traced>,
    durations: [Durations; STAGES.len()],
    /// From receipt to acknowledgement.
    total: Histogram,
    rotate_at: Nanos,
}

impl Traced {
    fn new(lsn: Lsn) -> Self {
        Self {
            lsn,
            received: None,
            submitted: None,
            durable: None,
        }
    }

    fn on_durable(&mut self, now: Nanos, durable: Lsn) {
        if self.lsn < durable {
            self.durable.get_or_insert(now);
        }
    }

    fn times(&self) -> Option<[Nanos; 3]> {
        Some([self.received?, self.submitted?, self.durable?])
    }
}

impl Stages {
    pub(crate) fn new(now: Nanos) -> Self {
        Self {
            led: None,
            followed: None,
            durations: STAGES.map(|_| Durations {
                histogram: Histogram::default(),
                samples: Samples::new(),
            }),
            total: Histogram::default(),
            rotate_at: now.after(WINDOW),
        }
    }

    /// This node has proposed a block of records.
    pub(crate) fn on_proposed(&mut self, slot: Slot, index: Index, lsn: Lsn) {
        self.led.get_or_insert_with(|| LeaderTrace {
            slot,
            index,
            block: Traced::new(lsn),
            committed: None,
            acknowledged: None,
        });
    }

    /// This node has copied a leader's blocks into the flush at `lsn`.
    pub(crate) fn on_copied(&mut self, lsn: Lsn) {
        self.followed.get_or_insert_with(|| Traced::new(lsn));
    }

    pub(crate) fn on_durable(&mut self, now: Nanos, durable: Lsn) {
        if let Some(led) = &mut self.led {
            led.block.on_durable(now, durable);
        }
        if let Some(followed) = &mut self.followed {
            followed.on_durable(now, durable);
        }
    }

    pub(crate) fn on_committed(&mut self, now: Nanos, slot: Slot, index: Index) {
        if let Some(led) = &mut self.led
            && led.slot == slot
            && led.index <= index
        {
            led.committed.get_or_insert(now);
        }
    }

    /// This node no longer leads the group.
    pub(crate) fn on_abandoned(&mut self, slot: Slot) {
        self.led.take_if(|led| led.slot == slot);
    }

    pub(crate) fn on_turn_end(&mut self, now: Nanos) {
        let led = self.led.as_mut().map(|led| &mut led.block);
        for block in led.into_iter().chain(&mut self.followed) {
            block.received.get_or_insert(now);
        }
    }

    pub(crate) fn on_performed(&mut self, now: Nanos) {
        if self.rotate_at <= now {
            self.rotate_at = now.after(WINDOW);
            let durations = self.durations.iter_mut();
            durations.for_each(|durations| durations.samples.rotate());
        }
        if let Some(led) = &mut self.led {
            led.block.submitted.get_or_insert(now);
            if led.committed.is_some() {
                led.acknowledged.get_or_insert(now);
            }
            // Waits for the local disk too, or slow writes would never be sampled.
            if let Some([received, submitted, durable]) = led.block.times()
                && let (Some(committed), Some(acknowledged)) = (led.committed, led.acknowledged)
            {
                self.led = None;
                self.total.record(acknowledged.since(received));
                self.note(Stage::LeaderTurn, received, submitted);
                self.note(Stage::LeaderDisk, submitted, durable);
                self.note(Stage::Quorum, submitted, committed);
                self.note(Stage::Acknowledge, committed, acknowledged);
            }
        }
        if let Some(block) = &mut self.followed {
            block.submitted.get_or_insert(now);
            if let Some([received, submitted, durable]) = block.times() {
                self.followed = None;
                self.note(Stage::FollowerTurn, received, submitted);
                self.note(Stage::FollowerDisk, submitted, durable);
                self.note(Stage::FollowerAnswer, durable, now);
            }
        }
    }

    fn note(&mut self, stage: Stage, from: Nanos, to: Nanos) {
        let at = STAGES.iter().position(|other| *other == stage);
        let durations = &mut self.durations[at.expect("all stages are listed")];
        let duration = to.since(from);
        durations.histogram.record(duration);
        durations.samples.record(duration);
    }

    pub(crate) fn total(&self) -> Histogram {
        self.total
    }

    pub(crate) fn histograms(&self) -> Vec<(Stage, Histogram)> {
        let histograms = self.durations.iter().map(|durations| durations.histogram);
        STAGES.into_iter().zip(histograms).collect()
    }

    pub(crate) fn summary(&self) -> Vec<StageStatus> {
        let stages = STAGES.iter().zip(&self.durations);
        let seen = stages.filter(|(_, durations)| durations.histogram.count() > 0);
        seen.map(|(stage, durations)| StageStatus {
            count: durations.histogram.count(),
            sum_ns: durations.histogram.sum.0,
            p50_ns: durations.samples.quantile(500).0,
            p99_ns: durations.samples.quantile(990).0,
            stage: stage.code(),
        })
        .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn summary(stages: &Stages, stage: Stage) -> Option<(u64, u64)> {
        let mut summary = stages.summary().into_iter();
        let summary = summary.find(|summary| summary.stage == stage.code())?;
        Some((summary.count, summary.sum_ns))
    }

    #[test]
    fn a_leader_traces_a_block_until_it_is_durable_and_acknowledged() {
        let mut stages = Stages::new(Nanos(0));
        stages.on_proposed(Slot::at(3), Index(7), Lsn(100));
        // A second block is not traced while the first is.
        stages.on_proposed(Slot::at(3), Index(8), Lsn(200));
        stages.on_turn_end(Nanos(1_000));
        stages.on_performed(Nanos(1_010));
        // Another group's commit and a lower index do not count.
        stages.on_committed(Nanos(1_100), Slot::at(2), Index(9));
        stages.on_committed(Nanos(1_100), Slot::at(3), Index(6));
        stages.on_performed(Nanos(1_110));
        stages.on_committed(Nanos(1_210), Slot::at(3), Index(7));
        stages.on_turn_end(Nanos(1_210));
        stages.on_performed(Nanos(1_215));
        assert_eq!(summary(&stages, Stage::Quorum), None);
        stages.on_durable(Nanos(1_310), Lsn(100));
        stages.on_performed(Nanos(1_320));
        assert_eq!(summary(&stages, Stage::Quorum), None, "durable below it");
        stages.on_durable(Nanos(1_410), Lsn(101));
        stages.on_performed(Nanos(1_420));
        assert_eq!(summary(&stages, Stage::LeaderTurn), Some((1, 10)));
        assert_eq!(summary(&stages, Stage::LeaderDisk), Some((1, 400)));
        assert_eq!(summary(&stages, Stage::Quorum), Some((1, 200)));
        assert_eq!(summary(&stages, Stage::Acknowledge), Some((1, 5)));
        assert_eq!(summary(&stages, Stage::FollowerDisk), None);
    }

    #[test]
    fn an_abandoned_trace_is_not_counted() {
        let mut stages = Stages::new(Nanos(0));
        stages.on_proposed(Slot::at(3), Index(7), Lsn(100));
        stages.on_turn_end(Nanos(10));
        stages.on_performed(Nanos(20));
        stages.on_abandoned(Slot::at(2));
        stages.on_abandoned(Slot::at(3));
        stages.on_committed(Nanos(30), Slot::at(3), Index(7));
        stages.on_durable(Nanos(30), Lsn(101));
        stages.on_turn_end(Nanos(30));
        stages.on_performed(Nanos(40));
        assert_eq!(stages.summary(), []);
    }

    #[test]
    fn a_follower_traces_a_block_until_its_reply() {
        let mut stages = Stages::new(Nanos(0));
        for round in 0..3 {
            let begin = round * 1_000;
            stages.on_copied(Lsn(round));
            stages.on_turn_end(Nanos(begin + 100));
            stages.on_performed(Nanos(begin + 110));
            stages.on_durable(Nanos(begin + 300), Lsn(round + 1));
            stages.on_turn_end(Nanos(begin + 300));
            stages.on_performed(Nanos(begin + 304));
        }
        assert_eq!(summary(&stages, Stage::FollowerTurn), Some((3, 30)));
        assert_eq!(summary(&stages, Stage::FollowerDisk), Some((3, 570)));
        assert_eq!(summary(&stages, Stage::FollowerAnswer), Some((3, 12)));
        // Old windows drop out of the quantiles.
        let disk = |stages: &Stages| stages.summary()[1];
        assert!((190..=214).contains(&disk(&stages).p99_ns));
        stages.on_performed(Nanos(WINDOW.0));
        stages.on_performed(Nanos(2 * WINDOW.0));
        assert_eq!((disk(&stages).p99_ns, disk(&stages).count), (0, 3));
    }
}
