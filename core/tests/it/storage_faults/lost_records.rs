//! Records that are lost on all replicas. Every node must refuse to read them, also after a
//! restart, and `status` must name their blocks and segment. All other records stay readable, and
//! appends continue.
//!
//! The other storage-fault tests always leave one intact copy; this one destroys the last.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ringwood_core::limits::SECTOR_SIZE;
use ringwood_core::log::offline::{ItemSeen, JournalPieces, SegmentPieces, What};
use ringwood_core::shard::Shape;

use super::cluster::{Base, CheckedCluster, NODE_COUNT};
use super::damage::Damage;
use super::eventually;
use crate::log::disk::Rng;
use crate::support::{Disk, File, node_tag};

/// The kinds of damage that destroy one sector and leave the rest of the file intact.
const DAMAGES: [Damage; 3] = [Damage::Zero, Damage::Garbage, Damage::Unreadable];

/// The first this many records vary in size. Each later one fills several sectors.
const SMALL_COUNT: u64 = 80;

/// A block's record offsets, and the locations of its copies on one disk.
#[derive(Clone, Debug)]
struct Copies {
    offsets: Range<u64>,
    places: Vec<(File, Range<usize>)>,
}

/// All blocks with records that a disk has, by index.
fn blocks(disk: &Disk, node: usize) -> BTreeMap<u64, Copies> {
    let mut blocks: BTreeMap<u64, Copies> = BTreeMap::new();
    for (name, file) in &disk.files {
        let (name, size) = (*name, file.len() as u64);
        let read = Box::new(move |position: u64, size: usize| disk.read(name, position, size));
        let mut found = Vec::new();
        match name {
            File::Segment(..) => {
                for piece in SegmentPieces::new(size, read) {
                    if let What::Block(block) = piece.what {
                        found.push((block.header, piece.position));
                    }
                }
            }
            File::Journal(_) => {
                let ring = Shape::SMALL.ring;
                for piece in JournalPieces::new(ring, size, Some(node_tag(node)), read) {
                    let What::Flush(flush) = piece.what else {
                        continue;
                    };
                    for item in flush.items {
                        if let Ok(ItemSeen::Block(header)) = item.item {
                            found.push((header, piece.position + u64::from(item.offset)));
                        }
                    }
                }
            }
            File::Pins | File::Marker => {}
        }
        for (header, position) in found {
            let offsets = header.first_offset.0..header.next_offset().0;
            if offsets.is_empty() {
                continue;
            }
            let begin = position as usize;
            let place = (name, begin..begin + header.size as usize);
            let block = blocks
                .entry(header.index.0)
                .or_insert_with(|| Copies { offsets, places: Vec::new() });
            block.places.push(place);
        }
    }
    blocks
}

/// Builds three disks on which the first blocks have left the journal and exist only in segments.
fn make_base(seed: u64) -> Base {
    let mut rng = Rng::new(seed);
    let mut cluster = CheckedCluster::new();
    for number in 0..300 {
        let size = match number {
            0..SMALL_COUNT => *rng.pick(&[20, 700, 4_000, 9_000]),
            _ => 9_000,
        };
        let record = vec![rng.below(256) as u8; size];
        assert!(cluster.append(&record), "an append failed before any fault");
    }
    cluster.run(400);
    cluster.base()
}

/// Chooses the blocks that each disk loses. All lose `index`. One also loses nearby or adjacent
/// blocks, which the others still have.
fn hits(number: usize, index: u64) -> [Vec<u64>; NODE_COUNT] {
    let mut hits = match number % 2 {
        // Small blocks share sectors, so damaging an earlier block could also destroy its
        // neighbours.
        _ if index < SMALL_COUNT + 10 => [vec![index, index + 6], vec![index], vec![index]],
        0 => [vec![index - 2, index, index + 2], vec![index], vec![index]],
        _ => [vec![index - 2, index - 1, index, index + 1], vec![index], vec![index]],
    };
    hits.rotate_left(number / 2 % NODE_COUNT);
    hits
}

/// Damages every copy of the blocks in `hits`. Returns the offsets that each disk has lost.
fn corrupt(
    cluster: &mut CheckedCluster,
    hits: &[Vec<u64>; NODE_COUNT],
    damage: Damage,
) -> [BTreeSet<u64>; NODE_COUNT] {
    std::array::from_fn(|node| {
        let was = cluster.disk(node).clone();
        let before = blocks(&was, node);
        for block in hits[node].iter().filter_map(|index| before.get(index)) {
            for (name, range) in &block.places {
                let sector = (range.start + range.len() / 2) / SECTOR_SIZE;
                damage.apply(cluster.disk(node), &was, *name, sector);
            }
        }
        let disk = &*cluster.disk(node);
        let is_corrupt = |(name, range): &(File, Range<usize>)| {
            let sectors = range.start / SECTOR_SIZE..range.end.div_ceil(SECTOR_SIZE);
            let mut bad = disk.unreadable.range((*name, sectors.start)..(*name, sectors.end));
            bad.next().is_some()
                || was.files[name][range.clone()] != disk.files[name][range.clone()]
        };
        let damaged = before.values().filter(|block| block.places.iter().all(is_corrupt));
        damaged.flat_map(|block| block.offsets.clone()).collect()
    })
}

/// Checks that appends continue, and that every node refuses and reports the records lost on all
/// replicas, while serving all others.
fn check(cluster: &mut CheckedCluster, index: u64, damaged: &[BTreeSet<u64>; NODE_COUNT]) {
    assert!(cluster.append(b"after"), "appends do not continue");
    let lost = damaged[1..].iter().fold(damaged[0].clone(), |lost, damaged| &lost & damaged);
    assert!(!lost.is_empty(), "no record was lost on all replicas");
    // Scrub several times: a node may need a repair itself before it can serve a peer's repair.
    for _ in 0..4 {
        (0..NODE_COUNT).for_each(|node| assert!(cluster.scrub(node).is_some(), "the node runs"));
    }
    for node in 0..NODE_COUNT {
        let is_right = |cluster: &mut CheckedCluster| cluster.read(node).as_ref() == Some(&lost);
        assert!(
            eventually(cluster, is_right),
            "node {node} refuses {:?}; damaged: {damaged:?}, lost on all: {lost:?}; {:?}",
            cluster.read(node),
            cluster.alarms(node)
        );
        cluster.scrub(node).expect("the node runs");
        let is_reported = |cluster: &mut CheckedCluster| {
            let alarms = cluster.alarms(node);
            alarms.iter().any(|alarm| reports(alarm, index))
        };
        assert!(
            eventually(cluster, is_reported),
            "node {node} does not report block {index}: {:?}",
            cluster.alarms(node)
        );
        let (found, healed) = cluster.scrub(node).expect("the node runs");
        assert!(found > healed, "node {node}: {healed} healed of {found}");
    }
}

/// Whether `alarm` reports block `index` as lost and names its segment.
fn reports(alarm: &str, index: u64) -> bool {
    let Some((_, rest)) = alarm.split_once("blocks ") else {
        return false;
    };
    let Some((which, _)) = rest.split_once(" are lost in segment ") else {
        return false;
    };
    let (first, last) = which.split_once("to ").expect("a range");
    let first = first.trim().parse().unwrap_or(0);
    (first..=last.parse().expect("an index")).contains(&index)
}

#[test]
fn records_lost_on_all_replicas_are_refused_and_the_rest_is_readable() {
    let base = make_base(0);
    let known: Vec<_> = (0..NODE_COUNT).map(|node| blocks(&base.disks[node], node)).collect();
    // Use blocks that are only in segments. Journal damage can also lose votes; other tests cover
    // that.
    let is_in_segments = |index: &&u64| {
        let has = |blocks: &BTreeMap<u64, Copies>| {
            let is_segment = |place: &(File, _)| matches!(place, (File::Segment(..), _));
            let block = blocks.get(index);
            block.is_some_and(|block| block.places.iter().all(is_segment))
        };
        known.iter().all(has)
    };
    let indexes: Vec<u64> = known[0].keys().filter(is_in_segments).copied().collect();
    assert!(indexes.len() > 30, "only {} blocks have left the journal", indexes.len());
    for (number, index) in indexes[6..].iter().step_by(5).enumerate() {
        let damage = DAMAGES[number % DAMAGES.len()];
        let is_in_use = number / DAMAGES.len() % 2 == 1;
        let mut cluster = CheckedCluster::on(&base);
        if is_in_use {
            cluster.start_all();
        }
        let damaged = corrupt(&mut cluster, &hits(number, *index), damage);
        println!("block {index}, {damage:?}, in use: {is_in_use}: {damaged:?}");
        if !is_in_use {
            cluster.start_all();
        }
        check(&mut cluster, *index, &damaged);
        let mut again = CheckedCluster::on(&cluster.base());
        again.start_all();
        check(&mut again, *index, &damaged);
    }
}
