//! Fair sharing of a follower's journal between two logs, one of which arrives faster than its
//! segments can be written.

use ringwood_core::frame::peer::{Beat, Heartbeat};
use ringwood_core::id::Index;
use ringwood_core::log::block::{BlockHeader, BlockKind};

use crate::support::Bench;
use crate::support::block::{build_block, header_of, start_after};
use crate::support::peer::{BULK, PEER, TIMEOUT, append_entries};
use crate::support::wire::record;

const BUSY: u32 = 1;
const QUIET: u32 = 2;
const TERM: u64 = 1_000;

/// Maximum number of blocks that the busy log's leader has in flight.
const WINDOW: u64 = 8;
/// Turns until a leader resends a rejected block.
const RESEND_TURNS: usize = 20;

/// A leader's log: `base` is the last block that the follower already has, and `blocks` follow it.
struct Log {
    group: u32,
    base: BlockHeader,
    last: BlockHeader,
    blocks: Vec<Vec<u8>>,
}

impl Log {
    fn of(bench: &Bench, group: u32) -> Self {
        let base = bench.sent_header(group, bench.last_sent(group));
        Self { group, base, last: base, blocks: Vec::new() }
    }

    fn append(&mut self) {
        let payload = record(40_000, self.blocks.len() as u8);
        let start = start_after(&self.last, BlockKind::Records, TERM, self.base.index.0);
        let block = build_block(start, self.blocks.len() as u64, &payload);
        self.last = header_of(&block);
        self.blocks.push(block);
    }

    /// The last index that the follower has acknowledged.
    fn acked(&self, bench: &Bench) -> Index {
        self.base.index.max(Index(bench.acked(self.group)))
    }

    /// Sends `count` blocks after the acknowledged index, which is also the commit index.
    fn send(&mut self, bench: &mut Bench, count: u64) {
        let acked = self.acked(bench);
        for prev in acked.0..acked.0 + count {
            while self.last.index.0 <= prev {
                self.append();
            }
            let is_first = prev == self.base.index.0;
            let prev_term = if is_first { self.base.term.0 } else { TERM };
            let request = append_entries(self.group, TERM, (prev, prev_term), acked.0, 1);
            let block = self.blocks[(prev - self.base.index.0) as usize].clone();
            bench.send(BULK, &request, &block);
        }
    }
}

/// Runs a turn with a heartbeat for both logs, and a full window of the busy log's blocks.
fn turn(bench: &mut Bench, busy: &mut Log, quiet: &Log) {
    let beat = |log: &Log| Beat {
        term: TERM,
        commit: log.acked(bench).0,
        durable: 0,
        round: 1,
        group: log.group,
    };
    let heartbeat = Heartbeat {
        sent_at: bench.now.0,
        timeout: TIMEOUT.0,
        beats: vec![beat(busy), beat(quiet)],
        ..Heartbeat::default()
    };
    bench.send(PEER, &heartbeat, &[]);
    busy.send(bench, WINDOW);
    bench.turn();
}

/// Without priority, the busy log would take all free space before the other log's leader retries.
#[test]
fn a_log_that_was_refused_journal_space_gets_priority() {
    let mut bench = Bench::new();
    let (mut busy, mut quiet) = (Log::of(&bench, BUSY), Log::of(&bench, QUIET));
    for _ in 0..600 {
        turn(&mut bench, &mut busy, &quiet);
    }
    assert!(bench.disk.journal_file_count > 6, "the ring did not wrap");
    // Repeat, so that a lucky success cannot pass the test.
    for round in 0..30 {
        let before = quiet.acked(&bench);
        let mut tries = 0;
        while quiet.acked(&bench) == before {
            tries += 1;
            assert!(tries <= 6, "the quiet log is starved in round {round}");
            busy.send(&mut bench, WINDOW);
            quiet.send(&mut bench, 1);
            for _ in 0..RESEND_TURNS {
                turn(&mut bench, &mut busy, &quiet);
            }
        }
    }
    let before = busy.acked(&bench);
    for _ in 0..600 {
        turn(&mut bench, &mut busy, &quiet);
    }
    assert!(busy.acked(&bench).0 > before.0 + 100, "the busy log is starved");
}
