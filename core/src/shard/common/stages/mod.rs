//! Times every appended record, for `status`, metrics and benchmarks. The times decide nothing.
//!
//! A stalled shard receives few appends, because its clients' windows are full. Clients therefore report how
//! long their records have waited, and that wait is charged to the stage that held up the earlier appends.
//!
//! The shard's time advances at the start of a turn, and at `Input::Performed` after its end.

use std::collections::{BTreeMap, VecDeque};

use super::counters::Histogram;
use super::samples::Samples;
use super::timings::{Part, Parts, Timings};
use crate::frame::client::StageStatus;
use crate::frame::code::Stage;
use crate::frame::extension::FollowerTimes;
use crate::frame::extension::append::Waited;
use crate::id::{Lsn, Nanos, NodeId};

/// Quantiles cover the last one to two windows.
const WINDOW: Nanos = Nanos::from_millis(10_000);

/// A longer turn, or a later wake-up, is a stall of the thread.
const STALL_MIN: Nanos = Nanos::from_millis(1);

/// An append that waits this long is slow. The shipped alert has the same limit.
const SLOW_AFTER: Nanos = Nanos::from_millis(100);

/// The records of an append that have waited for different times are counted in up to this many groups.
const GROUP_COUNT_MAX: u64 = 16;

/// A follower repeats its usual times this often.
const REPORT_INTERVAL: Nanos = Nanos::from_millis(100);

/// When and how an append arrived.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Arrival {
    at: Nanos,
    /// The value of `Stages::stalled`.
    stalled: u64,
    /// The time that the append is taken to have spent in the socket, during a stall.
    unread_us: u32,
    record_count: u32,
    waited: Waited,
}

/// An append's times until its commit.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Commit {
    at: Nanos,
    arrival: Arrival,
    /// The node whose write completed the majority.
    node: NodeId,
    parts: Parts,
}

/// The longest recent delay, for which the records behind it have waited too.
#[derive(Clone, Copy, Debug, Default)]
struct Delay {
    part: Part,
    node: NodeId,
    span: Nanos,
    end: Nanos,
}

/// The records that one turn has added to the journal.
#[derive(Clone, Copy, Debug, Default)]
struct Write {
    lsn: Lsn,
    led_count: u64,
    followed_count: u64,
    /// The length of that turn, and of a stall before it.
    turn: Nanos,
    submitted_at: Nanos,
    stalled: u64,
}

#[derive(Debug)]
pub(crate) struct Stages {
    me: NodeId,
    /// The latest time seen, and whether a turn has ended since.
    seen_at: Nanos,
    has_turn_ended: bool,
    /// The length of the last turn that was no stall.
    usual_turn: Nanos,
    /// The length of all stalls, and of those since the last turn.
    stalled: u64,
    late: Nanos,
    /// Spreads the arrivals over a stall, as a fraction of 2^32.
    phase: u32,
    /// The node whose message or write is being handled.
    pub(crate) source: NodeId,
    /// What this turn has journaled, and how many records it has acknowledged to clients and to leaders.
    open: Write,
    acknowledged_count: u64,
    answered_count: u64,
    writes: VecDeque<Write>,
    delay: Delay,
    /// When this node last became the leader of a log.
    pub(crate) elected_at: Nanos,
    /// The times that followers last reported.
    followers: BTreeMap<NodeId, FollowerTimes>,
    /// This follower's moving average.
    usual: FollowerTimes,
    /// The leaders whose blocks this follower has copied since its last report.
    leaders: Vec<NodeId>,
    /// When the usual times are reported next.
    report_at: Nanos,
    /// In the order of [`Stage::ALL`].
    durations: [(Histogram, Samples); Stage::ALL.len()],
    rotate_at: Nanos,
    /// From the submission in the client to the acknowledgement.
    pub(crate) total: Histogram,
    pub(crate) timings: Timings,
    /// The time in which any append was slow, and when that last ended.
    pub(crate) slow_time: Nanos,
    slow_until: Nanos,
}

impl Stages {
    pub(crate) fn new(now: Nanos, me: NodeId) -> Self {
        Self {
            me,
            seen_at: now,
            has_turn_ended: false,
            usual_turn: Nanos(0),
            stalled: 0,
            late: Nanos(0),
            phase: 0,
            source: me,
            open: Write::default(),
            acknowledged_count: 0,
            answered_count: 0,
            writes: VecDeque::new(),
            delay: Delay::default(),
            elected_at: Nanos(0),
            followers: BTreeMap::new(),
            usual: FollowerTimes::default(),
            leaders: Vec::new(),
            report_at: now,
            durations: std::array::from_fn(|_| (Histogram::default(), Samples::new())),
            rotate_at: now.after(WINDOW),
            total: Histogram::default(),
            timings: Timings::default(),
            slow_time: Nanos(0),
            slow_until: now,
        }
    }

    /// The thread runs again. It wanted to at `deadline`, at the latest.
    pub(crate) fn on_wake(&mut self, now: Nanos, deadline: Nanos) {
        let due = deadline.max(std::mem::replace(&mut self.seen_at, now));
        self.note_stall(now, now.since(due));
    }

    /// Returns false if `span` is too short for a stall.
    fn note_stall(&mut self, now: Nanos, span: Nanos) -> bool {
        if span >= STALL_MIN {
            self.stalled += span.0;
            self.late = self.late.after(span);
            self.note_delay(Part::LeaderTurn, self.me, span, now);
        }
        span >= STALL_MIN
    }

    /// A delay is kept for as long again as it has lasted, while the records behind it arrive.
    fn note_delay(&mut self, part: Part, node: NodeId, span: Nanos, end: Nanos) {
        if span >= self.delay.span || end > self.delay.end.after(self.delay.span) {
            self.delay = Delay { part, node, span, end };
        }
    }

    fn note_slow(&mut self, since: Nanos, now: Nanos) {
        let from = since.after(SLOW_AFTER).max(self.slow_until);
        if from < now {
            (self.slow_time, self.slow_until) = (self.slow_time.after(now.since(from)), now);
        }
    }

    fn note(&mut self, stage: Stage, span: Nanos, count: u64) {
        if count > 0 {
            let (histogram, samples) = &mut self.durations[usize::from(stage.code()) - 1];
            histogram.record(span, count);
            samples.record_many(span, count as u32);
        }
    }

    // ---- a leader's appends

    pub(crate) fn on_append(&mut self, now: Nanos, record_count: u32, waited: Waited) -> Arrival {
        // Steps of the golden ratio cover the range evenly.
        self.phase = self.phase.wrapping_add(0x9e37_79b9);
        let late_us = (self.late.0 / 1_000).min(u32::MAX.into());
        Arrival {
            at: now,
            stalled: self.stalled,
            unread_us: ((late_us * u64::from(self.phase)) >> 32) as u32,
            record_count,
            waited,
        }
    }

    /// Backpressure has refused an append, which may be sent again at `retry_at`.
    pub(crate) fn on_refused(&mut self, now: Nanos, retry_at: Nanos) {
        let Delay { span, end, .. } = self.delay;
        let continues =
            self.delay.part == Part::Backpressure && now.since(end) <= retry_at.since(now);
        let since = if continues { end.since(span) } else { now };
        self.note_delay(Part::Backpressure, self.me, retry_at.since(since), retry_at);
        self.note_slow(since, now);
    }

    /// This node no longer leads the append's log. Its client reports the wait to the next leader.
    pub(crate) fn on_abandoned(&mut self, now: Nanos, arrival: &Arrival) {
        self.note_slow(arrival.at, now);
    }

    /// This node has proposed a block in the flush at `lsn`.
    pub(crate) fn on_proposed(&mut self, lsn: Lsn, record_count: u32) {
        self.open.lsn = lsn;
        self.open.led_count += u64::from(record_count);
    }

    pub(crate) fn on_follower_times(&mut self, from: NodeId, times: FollowerTimes) {
        self.followers.insert(from, times);
    }

    /// Divides the time since an append's arrival. What a follower has measured comes first, because this
    /// thread's stalls may overlap it.
    pub(crate) fn on_committed(&mut self, now: Nanos, arrival: Arrival) -> Commit {
        let (mut parts, mut rest) = (Parts::default(), now.since(arrival.at).0);
        let mut take = |part: Part, most: u64| {
            let span = most.min(rest);
            (parts[part as usize], rest) = (parts[part as usize] + span, rest - span);
        };
        take(Part::LeaderTurn, self.usual_turn.0);
        let last = match self.followers.get(&self.source) {
            Some(times) => {
                take(Part::FollowerTurn, times.turn_ns);
                take(Part::FollowerDisk, times.disk_ns);
                Part::PeerAndWire
            }
            None if self.source == self.me => Part::LeaderDisk,
            None => Part::Quorum,
        };
        take(Part::LeaderTurn, self.stalled - arrival.stalled);
        take(last, u64::MAX);
        let quorum = now.since(arrival.at.after(self.usual_turn));
        self.note(Stage::Quorum, quorum, arrival.record_count.into());
        // The acknowledgement takes another turn.
        parts[Part::LeaderTurn as usize] +=
            u64::from(arrival.unread_us) * 1_000 + self.usual_turn.0;
        Commit { at: now, arrival, node: self.source, parts }
    }

    pub(crate) fn on_acknowledged(&mut self, now: Nanos, commit: &Commit) {
        let (arrival, mut parts) = (&commit.arrival, commit.parts);
        let count = u64::from(arrival.record_count);
        if count == 0 {
            return;
        }
        parts[Part::Backpressure as usize] = now.since(commit.at).0;
        let own = Nanos(parts.iter().sum());
        let oldest = u64::from(arrival.waited.oldest_us) * 1_000;
        if oldest > 0 && arrival.at.since(Nanos(oldest)) < self.elected_at {
            self.note_delay(Part::Election, self.me, Nanos(oldest), arrival.at);
        }
        let range = oldest.saturating_sub(u64::from(arrival.waited.newest_us) * 1_000);
        let group_count = match range > own.0 / 4 {
            true => count.min(GROUP_COUNT_MAX),
            false => 1,
        };
        for group in 0..group_count {
            let wait = Nanos(oldest - range * (2 * group + 1) / (2 * group_count));
            let count = (count + group) / group_count;
            self.total.record(own.after(wait), count);
            let add = |sum: &mut u64, span: u64| *sum = sum.wrapping_add(span.wrapping_mul(count));
            let explained = match wait.0 > 0 && arrival.at.since(wait) <= self.delay.end {
                true => wait.min(self.delay.span),
                false => Nanos(0),
            };
            if explained.0 > 0 {
                let (_, sums) = self.timings.row(self.delay.node, own.after(wait));
                add(&mut sums[self.delay.part as usize], explained.0);
            }
            parts[Part::Queued as usize] = wait.since(explained).0;
            let (total, sums) = self.timings.row(commit.node, own.after(wait));
            *total += count;
            sums.iter_mut().zip(parts).for_each(|it| add(it.0, it.1));
        }
        self.acknowledged_count += count;
        self.note_slow(now.since(own), now);
        if own >= self.delay.span || now > self.delay.end.after(self.delay.span) {
            let longest = Part::ALL[1..].iter().max_by_key(|it| parts[**it as usize]);
            self.note_delay(*longest.expect("there are parts"), commit.node, own, now);
        }
    }

    // ---- a follower's blocks

    /// This node has copied a leader's block into the flush at `lsn`.
    pub(crate) fn on_copied(&mut self, leader: NodeId, lsn: Lsn, record_count: u32) {
        self.open.lsn = lsn;
        self.open.followed_count += u64::from(record_count);
        if !self.leaders.contains(&leader) {
            self.leaders.push(leader);
        }
    }

    /// Returns the times and the leaders to tell, ahead of the acknowledgements. A leader uses the last times
    /// that it was told, so only a slow write and the next usual one need a report.
    pub(crate) fn on_durable(
        &mut self,
        now: Nanos,
        durable: Lsn,
    ) -> Option<(FollowerTimes, Vec<NodeId>)> {
        self.source = self.me;
        let mut oldest = None;
        while let Some(write) = self.writes.pop_front_if(|it| it.lsn < durable) {
            let stalled = Nanos(self.stalled - write.stalled);
            let disk = now.since(write.submitted_at.after(stalled));
            self.note(Stage::LeaderDisk, disk, write.led_count);
            if write.followed_count > 0 {
                let turn = write.turn.after(stalled);
                self.note(Stage::FollowerTurn, turn, write.followed_count);
                self.note(Stage::FollowerDisk, disk, write.followed_count);
                self.answered_count += write.followed_count;
                oldest.get_or_insert(FollowerTimes {
                    turn_ns: turn.0 + self.usual_turn.0,
                    disk_ns: disk.0,
                });
            }
        }
        let (times, usual) = (oldest?, &mut self.usual);
        let is_slow = times.turn_ns + times.disk_ns > 2 * (usual.turn_ns + usual.disk_ns);
        // One stall moves the average little.
        let blend = |usual: u64, new: u64| match usual {
            0 => new.min(STALL_MIN.0),
            _ => (7 * usual + new.min(2 * usual + 8)) / 8,
        };
        (usual.turn_ns, usual.disk_ns) =
            (blend(usual.turn_ns, times.turn_ns), blend(usual.disk_ns, times.disk_ns));
        if !is_slow && now < self.report_at {
            return None;
        }
        self.report_at = if is_slow { now } else { now.after(REPORT_INTERVAL) };
        let leaders = match self.writes.is_empty() && !is_slow {
            true => std::mem::take(&mut self.leaders),
            false => self.leaders.clone(),
        };
        Some((if is_slow { times } else { *usual }, leaders))
    }

    // ---- turns

    pub(crate) fn on_turn_end(&mut self) {
        self.has_turn_ended = true;
        self.open.turn = std::mem::take(&mut self.late);
    }

    pub(crate) fn on_performed(&mut self, now: Nanos) {
        if !std::mem::take(&mut self.has_turn_ended) {
            return;
        }
        let turn = now.since(std::mem::replace(&mut self.seen_at, now));
        if !self.note_stall(now, turn) {
            self.usual_turn = turn;
        }
        let mut write = std::mem::take(&mut self.open);
        if write.led_count + write.followed_count > 0 {
            (write.turn, write.submitted_at, write.stalled) =
                (write.turn.after(turn), now, self.stalled);
            self.note(Stage::LeaderTurn, write.turn, write.led_count);
            self.writes.push_back(write);
        }
        let count = std::mem::take(&mut self.acknowledged_count);
        self.note(Stage::Acknowledge, turn, count);
        let count = std::mem::take(&mut self.answered_count);
        self.note(Stage::FollowerAnswer, turn, count);
        if self.rotate_at <= now {
            self.rotate_at = now.after(WINDOW);
            self.durations.iter_mut().for_each(|it| it.1.rotate());
        }
    }

    pub(crate) fn histograms(&self) -> Vec<(Stage, Histogram)> {
        let histograms = self.durations.iter().map(|it| it.0);
        Stage::ALL.iter().copied().zip(histograms).collect()
    }

    pub(crate) fn summary(&self) -> Vec<StageStatus> {
        let stages = Stage::ALL.iter().zip(&self.durations);
        let seen = stages.filter(|(_, (histogram, _))| histogram.count() > 0);
        seen.map(|(stage, (histogram, samples))| StageStatus {
            count: histogram.count(),
            sum_ns: histogram.sum_ns as u64,
            p50_ns: samples.quantile(500).0,
            p99_ns: samples.quantile(990).0,
            stage: stage.code(),
        })
        .collect()
    }
}

#[cfg(test)]
mod tests;
