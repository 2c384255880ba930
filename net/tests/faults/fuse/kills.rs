//! Sends SIGKILL during a chosen disk request, which may or may not take effect.

use std::time::Instant;

use ringwood_core::frame::code::{FetchOutcome, ReadMode};
use ringwood_testing::wire::Wire;
use ringwood_testing::{HANG_TIMEOUT, setting};
use rustix::process::Pid;

use super::{FAULTY, FIRST, GROUP, Nodes, append_until, large_record};
use crate::faults::{Effect, Failure, Request};
use crate::processes::random_below;

/// Default number of kill cycles. `KILL_CYCLES` overrides it.
const KILL_COUNT: usize = 8;

impl Nodes {
    /// Restarts the node with its disk stalled, so that it writes nothing before the next
    /// `kill_at`.
    fn restart_stalled(&mut self) {
        self.disk.faults.stall(true);
        self.processes.restart(FAULTY);
    }

    /// Keeps appending, and kills the node at the matching disk request after `skip_count`
    /// successful ones.
    fn kill_at(
        &mut self,
        (request, prefix): (Request, &'static str),
        skip_count: u32,
        next: &mut u64,
    ) {
        println!("{request:?} of {prefix} after {next}");
        let pid = Pid::from_child(&self.processes.children[FAULTY]);
        self.disk.faults.fail(Failure { request, prefix, skip_count, effect: Effect::Kills(pid) });
        self.disk.faults.stall(false);
        append_until(self, next, |_| self.disk.faults.failed().is_some());
        let code = self.processes.wait_for_exit(FAULTY);
        let stderr = self.processes.stderr(FAULTY);
        assert_eq!(code, None, "{request:?} of {prefix}: {stderr}");
    }

    /// Checks that every node returns all records that `append_until` appended.
    fn expect_all(&self, end: u64) {
        for endpoint in &self.endpoints {
            let mut wire = Wire::greet(endpoint);
            let mut next = 0;
            let started = Instant::now();
            while next < end {
                assert!(started.elapsed() < HANG_TIMEOUT, "{endpoint} lacks {next}");
                wire.fetch(GROUP, next, ReadMode::AnyReplica);
                let (reply, found) = wire.fetched();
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
    let creation = [
        (Request::Make, "log-1", 0),
        (Request::Make, FIRST, 0),
        (Request::Sync, FIRST, 0),
        (Request::Sync, "log-1", 1),
    ];
    let segment = nodes.disk.home().join("log-1").join(FIRST);
    for (request, prefix, skip_count) in creation {
        nodes.kill_at((request, prefix), skip_count, &mut next);
        if segment.exists() {
            std::fs::remove_file(&segment).unwrap();
        }
        nodes.restart_stalled();
    }
    nodes.disk.faults.stall(false);
    nodes.wait_until_it_has(|| next);

    let running = [
        (Request::Write, "segment-"),
        (Request::Sync, "journal-"),
        (Request::Sync, "segment-"),
        (Request::Write, "journal-"),
    ];
    let starting = [
        (Request::Sync, "journal-"),
        (Request::Write, "pins"),
        (Request::Write, "journal-"),
        (Request::Sync, "pins"),
        (Request::Write, "journal.persist"),
    ];
    let mut draw = random_below();
    let cycle_count = setting("KILL_CYCLES", KILL_COUNT);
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
    println!(
        "killed {cycle_count} times while running, and as often during startup; {next} records"
    );
}
