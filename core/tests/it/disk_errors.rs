//! Injects an I/O error or a full disk at successive writes of one workload.
//!
//! The test uses the shard of `crash_segments` and completes its writes in order. After an I/O
//! error at write k the process exits, with any subset of the writes in flight on disk, and the
//! next process must recover everything acknowledged. With a full disk, segment writes fail from
//! write k on: nothing acknowledged may be lost, and the shard must resume without a restart when
//! space returns.
//!
//! A completed write is durable, so each write also stands for a sync.

use ringwood_core::frame::code::NotCommittedReason;
use ringwood_core::id::Nanos;
use ringwood_core::shard::{Effect, Shortage};

use crate::crash_segments::GROUPS;
use crate::crash_segments::judge::{judge, recovered};
use crate::crash_segments::workload::Workload;
use crate::environment::number;

/// Length of the workload in writes. By default, about `SAMPLE_COUNT` of them get a fault.
const WRITE_COUNT: u64 = 5_000;
const SAMPLE_COUNT: u64 = 24;

/// Number of turns for which the disk stays full.
const FULL_TURN_COUNT: u64 = 40;

/// Writes to complete after the fault, to show that the log still makes progress.
const AFTER_COUNT: u64 = 60;

/// A segment write that failed for lack of space is retried within this time.
const PATIENCE: Nanos = Nanos::from_millis(600);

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
struct Ended {
    /// Whether the fault hit a segment write.
    is_segment: bool,
    /// Segment writes that failed for lack of space.
    refused_count: u64,
    /// Whether an append was refused with `DiskFull`.
    has_said_so: bool,
}

impl Run {
    fn new() -> Self {
        Self {
            workload: Workload::new(3),
            count: 0,
            turn_count: 0,

            refused_count: 0,
        }
    }

    /// Appends records and completes writes, stopping before write number `until`.
    fn go(&mut self, until: u64) {
        while self.count < until {
            let before = self.turn_count;
            while self.workload.node.pending.is_empty() {
                assert!(
                    self.turn_count < before + 100,
                    "nothing is written any more"
                );
                self.turn();
            }
            while !self.workload.node.pending.is_empty() && self.count < until {
                self.do_first();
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

    fn do_first(&mut self) {
        let is_segment = matches!(self.workload.node.pending[0], Effect::SegmentWrite { .. });
        self.refused_count += u64::from(is_segment && self.workload.node.disk.shortage.is_some());
        self.workload.complete(0);
        self.count += 1;
    }

    fn do_all(&mut self) {
        while !self.workload.node.pending.is_empty() {
            self.do_first();
        }
    }

    /// Checks that nothing acknowledged is missing and that the segments form one chain.
    fn judge(&self) {
        let disk = &self.workload.node.disk;
        let found = recovered(disk);
        judge(&self.workload, disk, &found, &found);
    }

    fn acknowledged(&self) -> u64 {
        self.workload.acknowledged.values().sum()
    }

    /// Whether an append was refused because the disk is full.
    fn has_said_so(&self) -> bool {
        let reason = NotCommittedReason::DiskFull.code();
        self.workload.refusals.contains(&reason)
    }

    fn must_go_on(&mut self) {
        let before = self.acknowledged();
        self.go(self.count + AFTER_COUNT);
        assert!(
            self.acknowledged() > before,
            "nothing is acknowledged any more"
        );
        self.do_all();
        self.judge();
    }
}

fn play(at: u64, fault: Fault) -> Ended {
    let mut run = Run::new();
    run.go(at);
    while run.workload.node.pending.is_empty() {
        run.turn();
    }
    let is_segment = matches!(run.workload.node.pending[0], Effect::SegmentWrite { .. });
    match fault {
        Fault::Error => {
            run.workload.crash();
            run.judge();
        }
        Fault::Full { turn_count } => {
            run.workload.node.disk.shortage = Some(Shortage::Space);
            for _ in 0..turn_count {
                run.turn();
                run.do_all();
                if run.has_said_so() {
                    break;
                }
            }
            run.judge();
            run.workload.node.disk.shortage = None;
            for _ in 0..8 {
                run.workload.node.now = run.workload.node.now.after(PATIENCE);
                run.workload.turn();
                run.do_all();
            }
        }
    }
    run.must_go_on();
    Ended {
        is_segment,
        refused_count: run.refused_count,
        has_said_so: run.has_said_so(),
    }
}

fn ks() -> impl Iterator<Item = u64> {
    let step = WRITE_COUNT / number("DISK_ERRORS").unwrap_or(SAMPLE_COUNT);
    // An odd step hits all kinds of writes.
    (0..WRITE_COUNT).step_by((step | 1) as usize)
}

#[test]
fn an_io_error_at_any_write_loses_nothing_acknowledged() {
    let ended: Vec<_> = ks().map(|at| play(at, Fault::Error)).collect();
    let segment_count = ended.iter().filter(|ended| ended.is_segment).count();
    println!(
        "{} writes failed, {segment_count} of them segments'",
        ended.len()
    );
    assert!(segment_count > 0, "segments' writes failed, too");
}

#[test]
fn appends_resume_after_a_full_disk_at_any_write() {
    let turn_count = FULL_TURN_COUNT;
    let ended: Vec<_> = ks()
        .map(|at| play(at, Fault::Full { turn_count }))
        .collect();
    let refused_count: u64 = ended.iter().map(|ended| ended.refused_count).sum();
    println!("{} times full, {refused_count} writes refused", ended.len());
    assert!(
        ended.iter().all(|ended| ended.refused_count > 0),
        "each was met"
    );
}

#[test]
fn a_disk_that_is_full_for_long_refuses_appends() {
    let ended = play(WRITE_COUNT / 10, Fault::Full { turn_count: 4_000 });
    assert!(
        ended.has_said_so,
        "there is no room at all, and nobody is told"
    );
}
