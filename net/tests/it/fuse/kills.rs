//! Sends SIGKILL during a chosen disk request, which may or may not take effect.

use std::time::Instant;

use ringwood_core::frame::code::{FetchOutcome, ReadMode};
use rustix::process::Pid;

use super::{FAULTY, FIRST, GROUP, Nodes, PATIENCE, append_until, large_record};
use crate::cycles::cycle_count;
use crate::faults::{Asked, Failure, Fate};
use crate::processes::dice;
use crate::wire::{Answer, Wire};

/// Default number of kill cycles. `KILL_CYCLES` overrides it.
const KILL_COUNT: usize = 8;

impl Nodes {
    /// Restarts the node with its disk stalled, so that it writes nothing before the next
    /// `kill_at`.
    fn restart_stalled(&mut self) {
        self.disk.faults.stall(true);
        self.processes.restart(FAULTY);
    }

    /// Keeps appending, and kills the node at the matching disk request after `good_count`
    /// successful ones.
    fn kill_at(&mut self, (asked, of): (Asked, &'static str), good_count: u32, next: &mut u64) {
        println!("{asked:?} of {of} after {next}");
        let pid = Pid::from_child(&self.processes.children[FAULTY]);
        self.disk.faults.fail(Failure {
            asked,
            of,
            good_count,
            fate: Fate::Kills(pid),
        });
        self.disk.faults.stall(false);
        append_until(self, next, |_| self.disk.faults.failed().is_some());
        let (code, _) = self.processes.wait_for_end(FAULTY);
        let said = self.processes.said(FAULTY);
        assert_eq!(code, None, "{asked:?} of {of}: {said}");
    }

    /// Checks that every node returns all records that `append_until` appended.
    fn expect_all(&self, end: u64) {
        for endpoint in &self.endpoints {
            let mut wire = Wire::greet(endpoint);
            let mut next = 0;
            let begun = Instant::now();
            while next < end {
                assert!(begun.elapsed() < PATIENCE, "{endpoint} lacks {next}");
                wire.fetch(GROUP, next, ReadMode::AnyReplica);
                let Answer::Fetch(reply, found) = wire.receive() else {
                    panic!("a fetch has an answer");
                };
                assert_eq!(reply.outcome, FetchOutcome::Ok as u8, "{endpoint} {next}");
                // The returned block may start before the requested offset.
                let begin = next;
                for (offset, record) in found.records.iter().filter(|(at, _)| *at >= begin) {
                    assert!(*offset == next && *record == large_record(next), "{offset}");
                    next += 1;
                }
            }
        }
    }
}

/// A node loses nothing when it is killed during a disk request, and again during the following
/// startup.
#[test]
fn a_node_killed_during_any_disk_request_loses_nothing() {
    let Some(mut nodes) = Nodes::start() else {
        return;
    };
    let mut next = 0;
    // The first segment is created again in each step. Startup also syncs the directory, so skip
    // one sync.
    let beginning = [
        (Asked::Make, "log-1", 0),
        (Asked::Make, FIRST, 0),
        (Asked::Sync, FIRST, 0),
        (Asked::Sync, "log-1", 1),
    ];
    let segment = nodes.disk.home().join("log-1").join(FIRST);
    for (asked, of, good_count) in beginning {
        nodes.kill_at((asked, of), good_count, &mut next);
        if segment.exists() {
            std::fs::remove_file(&segment).expect("no fault");
        }
        nodes.restart_stalled();
    }
    nodes.disk.faults.stall(false);
    nodes.wait_until_it_has(|| next);

    let running = [
        (Asked::Write, "segment-"),
        (Asked::Sync, "journal-"),
        (Asked::Sync, "segment-"),
        (Asked::Write, "journal-"),
    ];
    let starting = [
        (Asked::Sync, "journal-"),
        (Asked::Write, "pins"),
        (Asked::Write, "journal-"),
        (Asked::Sync, "pins"),
        (Asked::Write, "journal.persist"),
    ];
    let mut draw = dice();
    let cycle_count = cycle_count("KILL_CYCLES", KILL_COUNT);
    for cycle in 0..cycle_count {
        if (cycle / running.len()).is_multiple_of(2) {
            nodes.move_leader(FAULTY);
        }
        nodes.kill_at(running[cycle % running.len()], draw(4), &mut next);
        nodes.restart_stalled();
        nodes.kill_at(starting[cycle % starting.len()], 0, &mut next);
        nodes.processes.restart(FAULTY);
        nodes.wait_until_it_has(|| next);
    }
    nodes.expect_all(next);
    println!("killed {cycle_count} times, and as often at its start; {next} records");
}
