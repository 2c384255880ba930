//! Crash states of a whole shard: its journal and its logs' segments.
//!
//! The shard is the only voter of its logs, so acknowledged data exists only on its disk. At
//! sampled points, the test checks every state that the writes in flight could leave: each subset
//! of their parts, as in `journal.rs`, with and without the new size of a growing segment. In
//! each state:
//!
//! - the journal recovers everything that was stored or acknowledged;
//! - the segments that a checkpoint covers form one valid chain up to that checkpoint;
//! - the journal's later blocks continue that chain.
//!
//! Occasionally the shard restarts from one of these states.

use std::collections::BTreeMap;

use bytes::Bytes;
use ringwood_core::bugs::{Bug, inject};
use ringwood_core::log::Store;
use ringwood_core::log::block::BlockKind;
use ringwood_core::log::footer::SegmentFooter;
use ringwood_core::log::offline::ItemSeen;
use ringwood_core::shard::Effect;

use super::check::{check, recovered};
use super::journal::flush_of;
use super::workload::{GROUPS, Workload};
use crate::environment::number;
use crate::support::crash::Piece;
use crate::support::{File, Node};

/// Whether a journal write contains a trim block.
fn holds_trim(store: &Store) -> bool {
    let is_trim =
        |item: ItemSeen| matches!(item, ItemSeen::Block(header) if header.kind == BlockKind::Trim);
    let items = store.runs.iter().flat_map(|run| flush_of(run).items);
    items.map(|item| item.item.expect("valid")).any(is_trim)
}

/// Whether a journal write contains relocated blocks.
fn holds_copies(store: &Store) -> bool {
    store.runs.iter().any(|run| flush_of(run).header.copies)
}

/// Whether one table is being written for two logs.
fn is_linking_shared_file(node: &Node) -> bool {
    let mut shares = node.pending.iter().filter_map(|it| node.share_of(it));
    shares.any(|share| share.spans.len() > 1)
}

#[derive(Debug, Default)]
struct Coverage {
    crash_points: u64,
    states: u64,
    writes_max: usize,
    in_flight: BTreeMap<&'static str, u64>,
}

impl Coverage {
    fn note(&mut self, node: &Node) {
        let kind = |operation: &Effect| match operation {
            _ if node.share_of(operation).is_some() => "link",
            Effect::Store(_) => "journal",
            Effect::SegmentRemove { .. } => "removal",
            Effect::SegmentWrite { buffer, .. } if SegmentFooter::check(buffer).is_ok() => "seal",
            Effect::SegmentWrite { position: 1.., .. } => "segment grown",
            Effect::SegmentWrite { number: 0, .. } => "first segment",
            _ => "segment rolled",
        };
        let mut kinds: Vec<_> = node.pending.iter().map(kind).collect();
        let stores = || node.pending_stores();
        kinds.extend(stores().any(holds_trim).then_some("trim"));
        kinds.extend(stores().any(holds_copies).then_some("copies"));
        kinds.extend(is_linking_shared_file(node).then_some("shared link"));
        if kinds.contains(&"journal") && kinds.len() > 1 {
            kinds.push("both");
        }
        kinds.sort_unstable();
        kinds.dedup();
        for kind in kinds {
            *self.in_flight.entry(kind).or_default() += 1;
        }
        self.crash_points += 1;
        self.writes_max = self.writes_max.max(node.pending.len());
    }
}

fn explore(workload: &Workload, coverage: &mut Coverage) {
    let node = &workload.node;
    let pieces = node.pieces();
    let complete = node.disk.with(&pieces);
    let truth = recovered(&complete);
    // An empty write at the new end extends a segment without its data.
    let new_size = |piece: &Piece| match *piece {
        Piece::Write(file @ File::Segment(..), ..) => {
            Some(Piece::Write(file, complete.files[&file].len() as u64, Bytes::new()))
        }
        _ => None,
    };
    let new_sizes: Vec<Piece> = pieces.iter().filter_map(new_size).collect();
    let grown = (!new_sizes.is_empty()).then(|| node.disk.with(&new_sizes));
    coverage.note(node);
    let mut image = node.disk.clone();
    for subset in 0..1_u32 << pieces.len() {
        for base in [&node.disk].into_iter().chain(&grown) {
            let kept = (0..pieces.len()).filter(|at| subset & 1 << at != 0);
            image.reset(base, kept.map(|at| &pieces[at]));
            check(workload, &image, &truth, &recovered(&image));
            // Sometimes open a whole shard, which also validates the segment headers.
            if coverage.states.is_multiple_of(37) {
                node.open(&image).expect("a crash leaves a valid disk");
            }
            coverage.states += 1;
        }
    }
}

/// A search for fewer states than this skips crash points with many pieces, so that it visits more
/// points.
const SAMPLE_COUNT_MAX: u64 = 100_000;

fn search(wanted: u64) -> Coverage {
    let piece_count_max = if wanted < SAMPLE_COUNT_MAX { 6 } else { 11 };
    let mut coverage = Coverage::default();
    let mut seed = 0;
    while coverage.states < wanted {
        let mut workload = Workload::prepared(seed, |node| node.setup.shared_percent_min = None);
        for turn in 0..600 {
            for _ in 0..workload.rng.below(3) {
                let group = 1 + workload.rng.below(u64::from(GROUPS)) as u32;
                workload.append(group);
            }
            if workload.rng.chance(40) {
                let group = 1 + workload.rng.below(u64::from(GROUPS)) as u32;
                workload.trim(group);
            }
            workload.turn();
            let is_common = |it: &Effect| matches!(it, Effect::Store(store) if !holds_trim(store));
            let is_rare = !workload.node.pending.iter().all(is_common);
            let is_due = if is_rare { turn % 3 == 0 } else { turn % 41 == 0 };
            if is_due && (1..=piece_count_max).contains(&workload.node.pieces().len()) {
                explore(&workload, &mut coverage);
            }
            if coverage.states >= wanted {
                break;
            }
            while !workload.node.pending.is_empty() && workload.rng.chance(2) {
                let at = workload.rng.below(workload.node.pending.len() as u64) as usize;
                workload.complete(at);
            }
            if workload.rng.chance(150) {
                workload.crash();
            }
        }
        assert!(workload.acknowledged.values().sum::<u64>() > 0, "no append was acknowledged");
        seed += 1;
    }
    coverage
}

#[test]
fn journal_and_segments_form_one_chain_in_every_crash_state() {
    let wanted = number("CRASH_STATES").unwrap_or(2_000);
    let coverage = search(wanted);
    println!("{coverage:#?}");
    assert!(coverage.states >= wanted);
    for kind in ["journal", "segment grown", "both", "removal"] {
        assert!(coverage.in_flight.contains_key(kind), "{kind} was never in flight");
    }
    if wanted >= SAMPLE_COUNT_MAX {
        for kind in ["seal", "segment rolled", "trim"] {
            assert!(coverage.in_flight.contains_key(kind), "{kind} was never in flight");
        }
        assert!(coverage.writes_max >= 3);
    }
}

/// Runs two equally hot logs, neither of which has enough of a journal file to share it alone. Calls `visit`
/// after each turn.
fn run_hot_logs(seed: u64, mut visit: impl FnMut(&mut Workload)) {
    let mut workload = Workload::prepared(seed, |node| node.setup.shared_percent_min = Some(60));
    for _ in 0..300 {
        for group in (1..=GROUPS).cycle().take(4) {
            workload.append(group);
        }
        workload.turn();
        visit(&mut workload);
        while !workload.node.pending.is_empty() && !workload.rng.chance(4) {
            let at = workload.rng.below(workload.node.pending.len() as u64) as usize;
            // A table takes several syncs, so journal writes overtake it.
            let is_table = workload.node.share_of(&workload.node.pending[at]).is_some();
            if !is_table || workload.rng.chance(8) {
                workload.complete(at);
            }
        }
    }
}

#[test]
fn logs_that_share_a_journal_file_survive_every_crash_state() {
    let wanted = number("CRASH_STATES").unwrap_or(2_000);
    let (mut coverage, mut seed) = (Coverage::default(), 0);
    while coverage.states < wanted || !coverage.in_flight.contains_key("shared link") {
        assert!(seed < 10 + wanted / 10, "too few links: {coverage:#?}");
        // Crash points follow a link for a few turns, to include its checkpoint and the file's release.
        let mut turns_left = 0_u32;
        run_hot_logs(seed, |workload| {
            let node = &workload.node;
            let is_linking = node.pending.iter().any(|it| node.share_of(it).is_some());
            turns_left = if is_linking { 4 } else { turns_left.saturating_sub(1) };
            if turns_left == 0 {
                return;
            }
            let is_wanted = match coverage.in_flight.contains_key("shared link") {
                true => coverage.states < wanted && node.pieces().len() <= 6,
                false => is_linking_shared_file(node),
            };
            if is_wanted && (1..=9).contains(&node.pieces().len()) {
                explore(workload, &mut coverage);
            }
            match workload.rng.below(12) {
                0 => workload.crash(),
                1 => workload.trim(1),
                _ => {}
            }
        });
        seed += 1;
    }
    println!("{coverage:#?}");
}

#[test]
fn a_checkpoint_must_wait_for_the_table() {
    inject(Some(Bug::CheckpointBeforeTableSync));
    assert!(
        std::panic::catch_unwind(logs_that_share_a_journal_file_survive_every_crash_state).is_err()
    );
}
