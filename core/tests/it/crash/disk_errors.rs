//! Injects an I/O error or a full disk at successive writes of one workload.
//!
//! The test uses the node of `workload.rs` and completes its writes in order. After an I/O
//! error at write k the process exits, with any subset of the writes in flight on disk, and the
//! next process must recover everything acknowledged. With a full disk, segment writes fail from
//! write k on: nothing acknowledged may be lost, and the shard must resume without a restart when
//! space returns.
//!
//! A completed write is durable, so each write also stands for a sync.

use ringwood_core::frame::code::NotCommittedReason;
use ringwood_core::id::Nanos;
use ringwood_core::shard::{Effect, Shortage};

use super::check::{check, recovered};
use super::workload::{GROUPS, Workload};
use crate::environment::number;

/// Length of the workload in writes. By default, about `SAMPLE_COUNT` of them get a fault.
const WRITE_COUNT: u64 = 5_000;
const SAMPLE_COUNT: u64 = 24;

/// Number of turns for which the disk stays full.
const FULL_TURN_COUNT: u64 = 40;

/// Writes to complete after the fault, to show that the log still makes progress.
const AFTER_COUNT: u64 = 60;

/// A segment write that failed for lack of space is retried within this time.
const RETRY_TIME: Nanos = Nanos::from_millis(600);

/// The fault to inject at a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Error,
    Full { turn_count: u64 },
}

struct Run {
    workload: Workload,
    /// Writes finished so far, including refused ones.
    count: u64,
    turn_count: u64,

    /// Segment writes that failed for lack of space.
    refused_count: u64,
}

/// The result of injecting one fault.
struct Outcome {
    /// Whether the fault hit a segment write.
    is_segment: bool,
    /// Segment writes that failed for lack of space.
    refused_count: u64,
    /// Whether an append was refused with `DiskFull`.
    has_reported_full: bool,
}

impl Run {
    fn new() -> Self {
        Self { workload: Workload::new(3), count: 0, turn_count: 0, refused_count: 0 }
    }

    /// Appends records and completes writes, stopping before write number `until`.
    fn run_until(&mut self, until: u64) {
        while self.count < until {
            let before = self.turn_count;
            while self.workload.node.pending.is_empty() {
                assert!(self.turn_count < before + 100, "the node has stopped writing");
                self.turn();
            }
            while !self.workload.node.pending.is_empty() && self.count < until {
                self.complete_first();
            }
        }
    }

    fn turn(&mut self) {
        self.turn_count += 1;
        for group in 1..=GROUPS {
            self.workload.append(group);
        }
        if self.workload.rng.chance(60) {
            self.workload.trim(1);
        }
        self.workload.turn();
    }

    fn complete_first(&mut self) {
        let is_segment = matches!(self.workload.node.pending[0], Effect::SegmentWrite { .. });
        self.refused_count += u64::from(is_segment && self.workload.node.disk.shortage.is_some());
        self.workload.complete(0);
        self.count += 1;
    }

    fn complete_all(&mut self) {
        while !self.workload.node.pending.is_empty() {
            self.complete_first();
        }
    }

    /// Checks that nothing acknowledged is missing and that the segments form one chain.
    fn check(&self) {
        let disk = &self.workload.node.disk;
        let found = recovered(disk);
        check(&self.workload, disk, &found, &found);
    }

    fn acknowledged(&self) -> u64 {
        self.workload.acknowledged.values().sum()
    }

    /// Whether an append was refused because the disk is full.
    fn has_reported_full(&self) -> bool {
        let reason = NotCommittedReason::DiskFull.code();
        self.workload.refusals.contains(&reason)
    }

    fn assert_progress(&mut self) {
        let before = self.acknowledged();
        self.run_until(self.count + AFTER_COUNT);
        assert!(self.acknowledged() > before, "the node has stopped acknowledging");
        self.complete_all();
        self.check();
    }
}

fn play(at: u64, fault: Fault) -> Outcome {
    let mut run = Run::new();
    run.run_until(at);
    while run.workload.node.pending.is_empty() {
        run.turn();
    }
    let is_segment = matches!(run.workload.node.pending[0], Effect::SegmentWrite { .. });
    match fault {
        Fault::Error => {
            run.workload.crash();
            run.check();
        }
        Fault::Full { turn_count } => {
            run.workload.node.disk.shortage = Some(Shortage::Space);
            for _ in 0..turn_count {
                run.turn();
                run.complete_all();
                if run.has_reported_full() {
                    break;
                }
            }
            run.check();
            run.workload.node.disk.shortage = None;
            for _ in 0..8 {
                run.workload.node.now = run.workload.node.now.after(RETRY_TIME);
                run.workload.turn();
                run.complete_all();
            }
        }
    }
    run.assert_progress();
    Outcome {
        is_segment,
        refused_count: run.refused_count,
        has_reported_full: run.has_reported_full(),
    }
}

fn fault_points() -> impl Iterator<Item = u64> {
    let step = WRITE_COUNT / number("DISK_ERRORS").unwrap_or(SAMPLE_COUNT);
    // An odd step hits all kinds of writes.
    (0..WRITE_COUNT).step_by((step | 1) as usize)
}

#[test]
fn an_io_error_at_any_write_loses_nothing_acknowledged() {
    let outcome: Vec<_> = fault_points().map(|at| play(at, Fault::Error)).collect();
    let segment_count = outcome.iter().filter(|outcome| outcome.is_segment).count();
    println!("{} writes failed, of which {segment_count} were segment writes", outcome.len());
    assert!(segment_count > 0, "no segment write failed");
}

#[test]
fn appends_resume_after_a_full_disk_at_any_write() {
    let turn_count = FULL_TURN_COUNT;
    let outcome: Vec<_> = fault_points().map(|at| play(at, Fault::Full { turn_count })).collect();
    let refused_count: u64 = outcome.iter().map(|outcome| outcome.refused_count).sum();
    println!("{} times full, {refused_count} writes refused", outcome.len());
    assert!(
        outcome.iter().all(|outcome| outcome.refused_count > 0),
        "a run never hit the full disk"
    );
}

#[test]
fn a_disk_that_is_full_for_long_refuses_appends() {
    let outcome = play(WRITE_COUNT / 10, Fault::Full { turn_count: 4_000 });
    assert!(outcome.has_reported_full, "no append was refused with `DiskFull`");
}
