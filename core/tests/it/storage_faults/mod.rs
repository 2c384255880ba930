//! A matrix of storage faults: each kind of damage at each sector of each file, on stopped and
//! running nodes. It hits one, two or all three nodes, at different places so that an intact copy
//! remains.
//!
//! The cases of one seed start from the same three disks, and [`expected`] lists their allowed
//! outcomes. In every case, no read returns wrong data, nothing acknowledged is missing while a
//! majority runs, and no damage goes unreported.

mod cluster;
mod damage;
mod lost_records;
mod rollback;

use std::collections::BTreeMap;

use ringwood_core::limits::SECTOR_SIZE;
use ringwood_core::log::offline::{Audit, End, SegmentPieces};
use ringwood_core::log::segment::SegmentHeader;

use crate::environment::number;
use crate::log::disk::Rng;
use crate::support::{CLUSTER, Disk, File, node_tag};
use cluster::{Base, CheckedCluster, GROUP, NODE_COUNT, is_damaged};
use damage::{Damage, next};

/// Alarm texts for unrecoverable loss. They must not appear, because a peer always has an intact
/// copy.
const LOST: [&str; 2] = ["the snapshot in segment", "are lost in segment"];

/// Default number of cases.
const SAMPLE_COUNT: usize = 250;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Journal,
    Segment,
    Pins,
    Marker,
}

impl Kind {
    fn of(name: File) -> Self {
        match name {
            File::Journal(_) => Self::Journal,
            File::Segment(..) => Self::Segment,
            File::Pins => Self::Pins,
            File::Marker => Self::Marker,
        }
    }
}

/// The nodes whose disks are damaged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Target {
    Leader,
    Follower,
    Two,
    All,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Timing {
    /// Before the processes start.
    Stopped,
    /// While the processes run. They are restarted afterwards.
    Running,
}

/// A place to damage: node, file and sector.
type Hit = (usize, File, usize);

#[derive(Clone, Debug)]
struct Case {
    kind: Kind,
    damage: Damage,
    target: Target,
    timing: Timing,
    hits: Vec<Hit>,
    /// Whether a majority of the nodes loses the log's end before starting.
    loses_ends: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    /// The damaged data was not needed, or was overwritten.
    Harmless,
    /// The damage was found and fully repaired.
    Repaired,
    /// A node fails to start, is rejected by its peers or needs an operator, and reports why.
    Refused,
}

/// The allowed outcomes of a case.
fn expected(case: &Case) -> &'static [Outcome] {
    use Outcome::{Harmless, Refused, Repaired};
    let is_stopped = case.timing == Timing::Stopped;
    match (case.kind, case.damage) {
        // A damaged durable-LSN marker can only understate what is durable.
        (Kind::Marker, _) => &[Harmless],
        // A node that lost the record of its last start may be mistaken for another directory.
        (Kind::Pins, _) => &[Harmless, Refused],
        // A running node's writes may extend the file to its original size again.
        (Kind::Journal, Damage::Truncated | Damage::Deleted) if is_stopped => &[Refused],
        (Kind::Journal, Damage::Truncated | Damage::Deleted) => &[Repaired, Refused],
        // The log is unavailable until an operator accepts the loss.
        (Kind::Journal, _) if case.loses_ends => &[Refused],
        (Kind::Journal, _) => &[Harmless, Repaired],
        (Kind::Segment, _) => &[Harmless, Repaired],
    }
}

/// Builds three disks with about a hundred blocks. Also returns copies taken halfway through.
fn make_base(seed: u64) -> (Base, Vec<Disk>) {
    let mut rng = Rng::new(seed);
    let mut cluster = CheckedCluster::new();
    let count = 70 + rng.below(60);
    let mut old = Vec::new();
    for number in 0..count {
        let size = *rng.pick(&[20, 700, 4_000, 9_000]);
        let record = vec![rng.below(256) as u8; size];
        assert!(cluster.append(&record), "an append failed before any fault");
        if number == count / 2 {
            old = cluster.base().disks;
        }
    }
    cluster.run(400);
    // Trim the log for every other seed.
    if seed % 2 == 1 {
        cluster.trim(count / 2);
        cluster.run(400);
    }
    (cluster.base(), old)
}

/// Every sector of every file of `kind`, except trailing all-zero sectors.
fn places(disk: &Disk, kind: Kind) -> Vec<(File, usize)> {
    let files = disk.files.iter().filter(|(name, _)| Kind::of(**name) == kind);
    let sectors = files.flat_map(|(name, file)| {
        let used =
            file.iter().rposition(|byte| *byte != 0).map_or(0, |last| last / SECTOR_SIZE + 1);
        (0..used).map(|sector| (*name, sector))
    });
    sectors.collect()
}

/// Generates all cases for the disks in `base`.
fn cases(base: &Base, old: &[Disk]) -> Vec<Case> {
    let mut cases = Vec::new();
    for kind in [Kind::Segment, Kind::Journal, Kind::Pins, Kind::Marker] {
        let places: Vec<_> = base.disks.iter().map(|disk| places(disk, kind)).collect();
        let nodes = [0, 1, 2].map(|step| (base.leader + step) % NODE_COUNT);
        for at in 0..places[nodes[0]].len() {
            for damage in Damage::ALL {
                for target in [Target::Leader, Target::Follower, Target::Two, Target::All] {
                    let (hit, part) = match target {
                        Target::Leader => (&nodes[..1], 1),
                        Target::Follower => (&nodes[1..2], 1),
                        Target::Two => (&nodes[..2], 2),
                        Target::All => (&nodes[..], 3),
                    };
                    let place = |(step, node): (usize, &usize)| {
                        let all = &places[*node];
                        let (name, sector) = all[(at + step * all.len() / part) % all.len()];
                        (*node, name, sector)
                    };
                    // `DeletedAll` ignores the position, so one case is enough.
                    if damage == Damage::DeletedAll && at > 0 {
                        continue;
                    }
                    let hits: Vec<Hit> = hit.iter().enumerate().map(place).collect();
                    if !is_disjoint(kind, damage, &hits) || !targets_exist(base, damage, &hits) {
                        continue;
                    }
                    let loses_ends = (kind, damage) == (Kind::Journal, Damage::Stale)
                        && lose_ends(base, old, &hits);
                    for timing in [Timing::Stopped, Timing::Running] {
                        cases.push(Case {
                            kind,
                            damage,
                            target,
                            timing,
                            hits: hits.clone(),
                            loses_ends: loses_ends && timing == Timing::Stopped,
                        });
                    }
                }
            }
        }
    }
    cases
}

/// Whether the segments that `damage` would delete exist.
fn targets_exist(base: &Base, damage: Damage, hits: &[Hit]) -> bool {
    let is_pair = |(node, name, _): &Hit| {
        let behind = next(*name);
        behind != *name && base.disks[*node].files.contains_key(&behind)
    };
    match damage {
        Damage::DeletedPair => hits.iter().all(is_pair),
        Damage::DeletedAll => hits.iter().all(|(_, name, _)| Kind::of(*name) == Kind::Segment),
        _ => true,
    }
}

/// Whether an intact copy of all damaged data remains. Also skips duplicate cases of whole-file
/// damage.
fn is_disjoint(kind: Kind, damage: Damage, hits: &[Hit]) -> bool {
    let takes_rest = damage.is_whole_file() || damage == Damage::Truncated;
    if damage.is_whole_file() && hits[0].2 > 0 {
        return false;
    }
    let is_pair = damage == Damage::DeletedPair;
    let touches = |one: File, other: File| {
        one == other || is_pair && (next(one) == other || next(other) == one)
    };
    let is_other =
        |(at, hit): (usize, &Hit)| hits[..at].iter().all(|before| !touches(before.1, hit.1));
    match hits.len() {
        1 => true,
        _ if damage == Damage::DeletedAll => false,
        // These files are local to each node, so they have no replicas to preserve.
        _ if matches!(kind, Kind::Pins | Kind::Marker) => true,
        // One file holds nearly all of a small journal, so losing it on all nodes would leave no
        // copy.
        3 if takes_rest && kind == Kind::Journal => false,
        _ => !takes_rest || hits.iter().enumerate().all(is_other),
    }
}

/// Whether stale journal files make a majority lose the log's end. Then no node can know what else
/// was committed.
fn lose_ends(base: &Base, old: &[Disk], hits: &[Hit]) -> bool {
    let is_lost = |(node, name, sector): &&Hit| {
        let last = |disk: &Disk| {
            let found = disk.recover(*node).ok()?;
            Some(found.groups.get(&GROUP)?.tail.last_index())
        };
        let was = &base.disks[*node];
        let mut disk = was.clone();
        Damage::Stale.apply(&mut disk, &old[*node], *name, *sector);
        last(&disk) < last(was)
    };
    hits.iter().filter(is_lost).count() > NODE_COUNT / 2
}

/// Runs one case. Returns its outcome, and the nodes' startup errors and closed connections.
fn play(base: &Base, old: &[Disk], case: &Case) -> (Outcome, Vec<String>) {
    let mut cluster = CheckedCluster::on(base);
    if case.timing == Timing::Running {
        cluster.start_all();
        assert!(cluster.append(b"before"), "an append failed before any fault");
    }
    let mut is_hit = false;
    for (node, name, sector) in &case.hits {
        is_hit |= case.damage.apply(cluster.disk(*node), &old[*node], *name, *sector);
    }
    if !is_hit {
        return (Outcome::Harmless, Vec::new());
    }
    if case.timing == Timing::Stopped {
        for (node, ..) in &case.hits {
            check_recovery(&base.disks[*node], cluster.disk(*node), *node);
        }
        cluster.start_all();
    }
    let mut outcome = await_repair(&mut cluster, case.loses_ends);
    if case.timing == Timing::Running {
        let left = cluster.base();
        cluster = CheckedCluster::on(&left);
        cluster.start_all();
        outcome = outcome.max(await_repair(&mut cluster, case.loses_ends));
    }
    (outcome, cluster.refusals())
}

/// Checks that recovery either reports the damage or returns the same hard state and blocks as
/// before.
fn check_recovery(was: &Disk, disk: &Disk, node: usize) {
    let was = was.recover(node).expect("the undamaged disk is intact");
    assert!(!is_damaged(&was), "the undamaged disk is intact");
    let Ok(found) = disk.recover(node) else {
        return;
    };
    if !is_damaged(&found) {
        let (was, found) = (&was.groups[&GROUP], &found.groups[&GROUP]);
        assert_eq!(found.hard, was.hard, "the term or vote was lost");
        assert_eq!(found.tail, was.tail, "blocks are missing");
    }
}

/// Waits for repairs, and checks that every running node has all records and valid segments. If a
/// majority lost the log's end, this first accepts the loss; one disk still has every record.
fn await_repair(cluster: &mut CheckedCluster, loses_ends: bool) -> Outcome {
    let up: Vec<usize> = (0..NODE_COUNT).filter(|node| cluster.nodes[*node].is_running()).collect();
    let has_refused = |cluster: &CheckedCluster| !cluster.refusals().is_empty();
    assert!(up.len() == NODE_COUNT || has_refused(cluster), "a node stopped without an error");
    if up.len() < 2 {
        return Outcome::Refused;
    }
    let mut is_accepted = false;
    if !cluster.append(b"after") {
        check_refusal(cluster, &up, loses_ends);
        if !loses_ends {
            return Outcome::Refused;
        }
        cluster.accept_loss();
        assert!(cluster.append(b"after"), "an append fails after accepting the loss");
        is_accepted = true;
    }
    let mut found = cluster.damaged_start_count;
    for node in up {
        // A node that its peers reject receives neither blocks nor state reports.
        let is_whole = eventually(cluster, |cluster| cluster.serves_all(node));
        assert!(is_whole || has_refused(cluster), "node {node} lacks records");
        let is_sure = eventually(cluster, |cluster| !has_alarm(cluster, node, "is unsure"));
        assert!(
            is_sure || has_refused(cluster),
            "node {node} stays unsure: {:?}",
            cluster.alarms(node)
        );
        eventually(cluster, |cluster| {
            let (found, healed) = cluster.scrub(node).expect("the node runs");
            found == healed
        });
        // Scrub again: an incomplete repair only shows when the rebuilt file is read.
        let (found_count, healed_count) = cluster.scrub(node).expect("the node runs");
        let alarms = cluster.alarms(node);
        assert_eq!(found_count, healed_count, "node {node} has unrepaired damage: {alarms:?}");
        let is_lost = |alarm: &String| LOST.iter().any(|text| alarm.contains(text));
        assert!(!alarms.iter().any(is_lost), "node {node}: {alarms:?}");
        found += found_count;
        audit(cluster.disk(node), node);
    }
    if has_refused(cluster) || is_accepted {
        Outcome::Refused
    } else if found > 0 {
        Outcome::Repaired
    } else {
        Outcome::Harmless
    }
}

/// Runs the cluster until `holds` holds. Returns false after 40 attempts.
fn eventually(
    cluster: &mut CheckedCluster,
    mut holds: impl FnMut(&mut CheckedCluster) -> bool,
) -> bool {
    (0..40).any(|_| {
        let holds = holds(cluster);
        if !holds {
            cluster.run(100);
        }
        holds
    })
}

fn has_alarm(cluster: &mut CheckedCluster, node: usize, text: &str) -> bool {
    let alarms = cluster.alarms(node);
    alarms.iter().any(|alarm| alarm.contains(text))
}

/// Checks that there is a reason why appends fail: a node was refused or the log's end was lost,
/// and a running node reports that it is unsure or rejected. Reads must still return correct data.
fn check_refusal(cluster: &mut CheckedCluster, up: &[usize], loses_ends: bool) {
    for node in up {
        cluster.read(*node);
    }
    let has_refused = !cluster.refusals().is_empty();
    let mut up = up.iter();
    let is_explained = up
        .any(|node| has_alarm(cluster, *node, "is unsure") || has_alarm(cluster, *node, "refuses"));
    assert!((has_refused || loses_ends) && is_explained, "appends fail without a reported reason");
}

/// Checks that all segments covered by the journal's checkpoint are valid.
fn audit(disk: &Disk, node: usize) {
    // Recovery fails if a journal file was lost while the node ran. The next start reports that.
    let Ok(found) = disk.recover(node) else {
        return;
    };
    let Some(checkpoint) = found.groups.get(&GROUP).and_then(|group| group.checkpoint.as_ref())
    else {
        return;
    };
    // A node reads an unreadable sector as zeros. If it held only zeros, there is nothing to repair.
    let mut readable = disk.clone();
    readable.unreadable.retain(|(name, sector)| {
        let bytes = disk.files[name].chunks(SECTOR_SIZE).nth(*sector);
        bytes.is_some_and(|it| it.iter().any(|byte| *byte != 0))
    });
    let disk = &readable;
    let mut audit = Audit::new(CLUSTER, node_tag(node), GROUP);
    // If the journal was damaged while the node ran, its checkpoint may be outdated and name
    // segments that were since deleted. Start at the first segment that exists.
    let first = match disk.segments(GROUP).first() {
        Some(&first) if is_damaged(&found) => first,
        _ => checkpoint.first_segment,
    };
    for number in checkpoint.first_segment.max(first)..=checkpoint.segment {
        let next = disk.read(File::Segment(GROUP, number + 1), 0, SECTOR_SIZE);
        let end = match next.map(|bytes| SegmentHeader::check(&bytes)) {
            _ if number == checkpoint.segment => End::Grows(checkpoint.segment_size),
            Ok(Ok(header)) => End::Sealed(header.previous_size),
            _ => End::Unknown,
        };
        let size = disk.files.get(&File::Segment(GROUP, number)).map_or(0, |file| file.len());
        let read = Box::new(move |position: u64, size: usize| {
            disk.read(File::Segment(GROUP, number), position, size)
        });
        audit.segment(number, end, SegmentPieces::new(size as u64, read));
    }
    let faults = audit.finish(Some(checkpoint.base())).faults;
    assert!(faults.is_empty(), "node {node}: {faults:#?}");
}

#[test]
fn an_unreadable_sector_of_zeros_is_harmless() {
    let (base, old) = make_base(0);
    let case = Case {
        kind: Kind::Segment,
        damage: Damage::Unreadable,
        target: Target::Follower,
        timing: Timing::Running,
        hits: vec![(2, File::Segment(GROUP, 0), 14)],
        loses_ends: false,
    };
    assert_eq!(play(&base, &old, &case).0, Outcome::Harmless);
}

#[test]
fn every_storage_fault_is_harmless_repaired_or_refused() {
    let wanted = number("STORAGE_FAULTS").map_or(SAMPLE_COUNT, |count| count as usize);
    let first = number("STORAGE_FIRST").unwrap_or(0);
    let mut table: BTreeMap<(Kind, Damage, Target, Timing), [usize; 3]> = BTreeMap::new();
    let (mut count, mut wrong, mut end) = (0, Vec::new(), first);
    while count < wanted || end % 2 == 1 {
        let seed = end;
        end += 1;
        let (base, old) = make_base(seed);
        let all = cases(&base, &old);
        // Sample two seeds, one with a trimmed log and one without. The step is odd so that it does
        // not align with the even-sized inner loops of `cases`.
        let step = (all.len() * 2 / wanted.max(1)).max(1) | 1;
        for case in all.iter().step_by(step) {
            let ended = std::panic::catch_unwind(|| play(&base, &old, case));
            // Print failures at once, because the full matrix takes most of an hour.
            let mut report = |what: String| {
                println!("{what}");
                wrong.push(what);
            };
            match ended {
                Ok((outcome, _)) if expected(case).contains(&outcome) => {
                    let key = (case.kind, case.damage, case.target, case.timing);
                    table.entry(key).or_default()[outcome as usize] += 1;
                }
                Ok((outcome, why)) => {
                    report(format!("seed {seed}: {outcome:?} {why:?} {case:?}"));
                }
                Err(why) => {
                    // The panic hook has already printed the message, so a missing one here loses
                    // nothing.
                    let why = why.downcast_ref::<String>().cloned();
                    report(format!("seed {seed}: {} {case:?}", why.unwrap_or_default()));
                }
            }
            count += 1;
        }
    }
    println!("harmless, repaired, refused");
    for ((kind, damage, target, timing), counts) in &table {
        println!("{kind:?} {damage:?} {target:?} {timing:?}: {counts:?}");
    }
    let sum =
        |outcome: Outcome| -> usize { table.values().map(|counts| counts[outcome as usize]).sum() };
    let (repaired, refused) = (sum(Outcome::Repaired), sum(Outcome::Refused));
    println!(
        "{count} cases of seeds {first}..{end}: {} harmless, {repaired} repaired, {refused} refused",
        sum(Outcome::Harmless)
    );
    assert!(wrong.is_empty(), "{} wrong:\n{}", wrong.len(), wrong.join("\n"));
    assert!(repaired > 0 && refused > 0, "the matrix lacks repaired or refused cases");
}

#[test]
fn a_stale_journal_that_names_only_trimmed_segments_is_repaired() {
    let (base, old) = make_base(5);
    let case = Case {
        kind: Kind::Journal,
        damage: Damage::Stale,
        target: Target::Two,
        timing: Timing::Stopped,
        hits: vec![(1, File::Journal(1), 0), (2, File::Journal(0), 4)],
        loses_ends: false,
    };
    assert_eq!(play(&base, &old, &case).0, Outcome::Repaired);
}
