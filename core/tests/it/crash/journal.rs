//! Exhaustive crash states of the journal, in the manner of ALICE (Pillai et al., OSDI 2014).
//!
//! `log/model.rs` draws one random disk state per crash. This test pauses the same workload while
//! writes are in flight, and recovers every state that the disk could be left in: each subset of
//! the parts of those writes, and torn writes within one part. For some of those states, it also
//! recovers each subset of the next generation's opening flush.
//!
//! ```text
//!  in flight:   | run | run      | run |          two writes, holding several runs (write batches)
//!  parts:       |h|   |h|b| b |v| |h|b|           headers, bodies, second copies of votes
//!  a state:      x     -  x  x  -  x  -           any subset; or one part torn within a sector
//! ```
//! Recovery must return a prefix of what was written that ends on a run boundary, at or after the
//! durable LSN. A partly written opening flush must not change that result.

use std::collections::BTreeMap;

use ringwood_core::id::{GroupId, Lsn};
use ringwood_core::log::Journal;
use ringwood_core::log::offline::{FlushPiece, ItemSeen, JournalPieces, What};
use ringwood_core::log::recovery::{GroupRecovered, Recovered};

use crate::environment::number;
use crate::log::disk::recover_image;
use crate::log::model::{RING, World};
use crate::support::crash::{Part, parts};

/// Maximum number of runs in flight at an explored crash point: the reordering depth of ALICE.
const RUN_COUNT_MAX: usize = 6;
const SECTOR: usize = 4096;
const UNIT: usize = 512;

/// Coverage statistics of a search.
#[derive(Debug, Default)]
struct Coverage {
    crash_points: u64,
    states: u64,
    runs_max: usize,
    /// Number of crash points at which each kind of write was in flight.
    in_flight: BTreeMap<&'static str, u64>,
}

type Image = Vec<Vec<u8>>;
type Groups = BTreeMap<GroupId, GroupRecovered>;

/// Writes at most the first `size` bytes of `part` into `image`.
fn put(image: &mut Image, part: &Part, size: usize) {
    let size = size.min(part.bytes.len());
    image[part.slot][part.position..part.position + size].copy_from_slice(&part.bytes[..size]);
}

/// A scratch disk image, to which parts are applied and then reverted.
struct Scratch<'w> {
    world: &'w World,
    base: Image,
    image: Image,
    /// Recovery results that were already checked against the model, by journal head.
    known: BTreeMap<Lsn, Groups>,
}

impl<'w> Scratch<'w> {
    fn new(world: &'w World, base: &Image) -> Self {
        Self { world, base: base.clone(), image: base.clone(), known: BTreeMap::new() }
    }

    fn revert(&mut self, parts: &[Part]) {
        for part in parts {
            let range = part.position..part.position + part.bytes.len();
            self.image[part.slot][range.clone()].copy_from_slice(&self.base[part.slot][range]);
        }
    }

    /// Recovers the image and checks that it is a prefix of what was written, ending on a run
    /// boundary.
    fn recover(&mut self) -> Recovered {
        let durable = self.world.journal.durable();
        let recovered = match recover_image(&self.world.disk.identity, &self.image) {
            Ok(recovered) => recovered,
            Err(error) => panic!("{error}: durable {durable}"),
        };
        let head = recovered.journal.head();
        // Recovered data only counts as durable once the new generation's opening flush is stored.
        let promised =
            if self.world.journal.is_open() { durable } else { recovered.journal.promised() };
        assert!(head >= promised, "durable through {promised}, found up to {head}");
        match self.known.get(&head) {
            Some(known) => assert_same(known, &recovered.groups),
            None => {
                self.world.check(&recovered, &self.image);
                self.known.insert(head, recovered.groups.clone());
            }
        }
        recovered
    }

    /// Reopens the recovered journal, and checks that no subset of its opening flush changes what a
    /// second recovery finds.
    fn reopen(&mut self, found: Recovered, coverage: &mut Coverage) {
        let (head, groups) = (found.journal.head(), found.groups);
        let mut journal = Journal::open(found.journal);
        let opening = journal.next_store().expect("the opening flush");
        assert!(opening.opens_generation && journal.next_store().is_none());
        let parts = parts(&[opening]);
        let before = std::mem::replace(&mut self.base, self.image.clone());
        for state in 0..1_u32 << parts.len() {
            for (number, part) in parts.iter().enumerate() {
                if state & 1 << number != 0 {
                    put(&mut self.image, part, usize::MAX);
                }
            }
            let again = recover_image(&self.world.disk.identity, &self.image);
            let again = again.expect("a second recovery succeeds");
            assert!(again.journal.head() >= head);
            assert_same(&groups, &again.groups);
            self.revert(&parts);
            coverage.states += 1;
        }
        self.base = before;
    }
}

fn assert_same(one: &Groups, other: &Groups) {
    assert!(one.keys().eq(other.keys()));
    for (id, one) in one {
        let other = &other[id];
        assert_eq!(one.hard, other.hard, "{id}");
        assert_eq!(one.checkpoint, other.checkpoint, "{id}");
        assert_eq!(one.tail, other.tail, "{id}");
        assert_eq!(one.producers, other.producers, "{id}");
    }
}

/// Builds and recovers every crash state of the writes that `world` has in flight.
fn explore(world: &World, coverage: &mut Coverage) {
    let parts = parts(world.disk.flying());
    note_what_is_in_flight(world, coverage);
    // Data that survived a crash may be only in the drive's cache until the opening flush is
    // stored.
    let mut bases = vec![&world.disk.visible];
    if world.disk.stable() != &world.disk.visible {
        bases.push(world.disk.stable());
    }
    for base in bases {
        let mut scratch = Scratch::new(world, base);
        for state in 0..1_u32 << parts.len() {
            for (number, part) in parts.iter().enumerate() {
                if state & 1 << number != 0 {
                    put(&mut scratch.image, part, usize::MAX);
                }
            }
            let found = scratch.recover();
            coverage.states += 1;
            // Also crash during reopening: for every prefix of the parts, and a few other subsets.
            if state.count_ones() == state.trailing_ones() || state % 61 == 0 {
                scratch.reopen(found, coverage);
            }
            scratch.revert(&parts);
        }
        for torn in 0..parts.len() {
            tear(&mut scratch, &parts, torn, coverage);
        }
    }
}

/// Tears one part within a sector. Of the other parts, none, all or only the earlier ones are
/// written.
fn tear(scratch: &mut Scratch<'_>, parts: &[Part], torn: usize, coverage: &mut Coverage) {
    let size = parts[torn].bytes.len();
    // Tear at every 512-byte boundary of the first and the last sector.
    let first = (UNIT..SECTOR.min(size)).step_by(UNIT);
    let last = (size.saturating_sub(SECTOR).max(SECTOR)..size).step_by(UNIT);
    for cut in first.chain(last) {
        for others in [0, u32::MAX, (1 << torn) - 1] {
            for (number, part) in parts.iter().enumerate() {
                if number != torn && others & 1 << number != 0 {
                    put(&mut scratch.image, part, usize::MAX);
                }
            }
            put(&mut scratch.image, &parts[torn], cut);
            scratch.recover();
            coverage.states += 1;
            scratch.revert(parts);
        }
    }
}

/// Counts this crash point once for each kind of write in flight.
fn note_what_is_in_flight(world: &World, coverage: &mut Coverage) {
    let mut kinds = Vec::new();
    let mut runs = 0;
    for store in world.disk.flying() {
        runs += store.runs.len();
        for run in &store.runs {
            kinds.extend(kinds_of(world, run));
        }
    }
    kinds.push(if runs > 1 { "several runs" } else { "one run" });
    if world.disk.flying().len() > 1 {
        kinds.push("two writes");
    }
    kinds.sort_unstable();
    kinds.dedup();
    for kind in kinds {
        *coverage.in_flight.entry(kind).or_default() += 1;
    }
    coverage.crash_points += 1;
    coverage.runs_max = coverage.runs_max.max(runs);
}

/// Parses the bytes of a sealed run.
pub(crate) fn flush_of(run: &bytes::Bytes) -> FlushPiece {
    let lsn = u64::from_le_bytes(run[16..24].try_into().expect("eight bytes"));
    let (_, position) = RING.locate(Lsn(lsn));
    // The parser accepts a flush only at the file position that matches its LSN.
    let file = bytes::Bytes::from([&vec![0; position as usize][..], run].concat());
    let size = file.len() as u64;
    let read = move |at: u64, size: usize| {
        let from = at as usize;
        Ok(file.slice(from..(from + size).min(file.len())))
    };
    let mut pieces = JournalPieces::new(RING, size, None, Box::new(read));
    let flush = pieces.find_map(|piece| match piece.what {
        What::Flush(flush) => Some(flush),
        _ => None,
    });
    let flush = flush.expect("a sealed run is a flush");
    assert_eq!((flush.error, flush.header.lsn), (None, Lsn(lsn)));
    flush
}

/// Classifies a run's contents for the coverage statistics.
fn kinds_of(world: &World, run: &bytes::Bytes) -> Vec<&'static str> {
    let flush = flush_of(run);
    let lsn = flush.header.lsn;
    let (_, position) = RING.locate(lsn);
    let mut kinds = vec!["flush"];
    if flush.header.opens {
        kinds.push("opening");
    }
    if position == 0 && lsn > Lsn(0) {
        kinds.push("roll");
        if RING.file_of(lsn) >= u64::from(RING.file_count) {
            kinds.push("recycle");
        }
    }
    for item in flush.items {
        match item.item.expect("valid") {
            ItemSeen::Block(_) if flush.header.copies => kinds.push("copy"),
            ItemSeen::Block(header) => {
                kinds.push("append");
                if world.truncates(header.group, header.index, lsn) {
                    kinds.push("truncate");
                }
            }
            ItemSeen::HardState { .. } => kinds.push("vote"),
            ItemSeen::Checkpoint(_) => kinds.push("checkpoint"),
            ItemSeen::Scars(_) => panic!("an intact journal reports a loss"),
            ItemSeen::Summary { .. } => {}
        }
    }
    kinds
}

fn advance(world: &mut World) {
    if world.rng.chance(25) {
        world.crash();
    }
    world.turn();
}

fn search(wanted: u64) -> Coverage {
    let mut coverage = Coverage::default();
    let mut seed = 0;
    while coverage.states < wanted {
        let mut world = World::new(1_000 + seed);
        for turn in 0..500 {
            advance(&mut world);
            let in_flight = world.disk.flying();
            let runs: usize = in_flight.iter().map(|store| store.runs.len()).sum();
            // Sample every 23rd turn, so that late crash points, after the ring has wrapped, are
            // included.
            if runs == 0 || runs > RUN_COUNT_MAX || (turn + seed) % 23 != 0 {
                continue;
            }
            explore(&world, &mut coverage);
            if coverage.states >= wanted {
                break;
            }
        }
        seed += 1;
    }
    coverage
}

#[test]
fn every_crash_state_recovers_to_a_prefix_of_the_writes() {
    let wanted = number("CRASH_STATES").unwrap_or(6_000);
    let coverage = search(wanted);
    println!("{coverage:#?}");
    assert!(coverage.states >= wanted && coverage.crash_points > 0);
    let kinds = [
        "flush",
        "append",
        "truncate",
        "vote",
        "checkpoint",
        "copy",
        "roll",
        "recycle",
        "opening",
        "two writes",
    ];
    if wanted >= 100_000 {
        for kind in kinds {
            assert!(coverage.in_flight.contains_key(kind), "{kind} was never in flight");
        }
        assert_eq!(coverage.runs_max, RUN_COUNT_MAX);
    }
}

/// In this state, the first 512 bytes of an opening flush supply what a dropped vote's flush lacked.
#[test]
fn a_torn_opening_flush_does_not_bring_back_a_dropped_vote() {
    let mut world = World::new(1_042);
    (0..258).for_each(|_| advance(&mut world));
    let mut coverage = Coverage::default();
    explore(&world, &mut coverage);
    assert!(coverage.in_flight.contains_key("opening"));
}
