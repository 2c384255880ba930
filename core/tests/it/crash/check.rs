//! The invariants that a node's files must satisfy in every crash state.

use ringwood_core::id::{GroupId, Index};
use ringwood_core::limits::SECTOR_SIZE;
use ringwood_core::log::checkpoint::Checkpoint;
use ringwood_core::log::offline::{Audit, End, SegmentPieces};
use ringwood_core::log::recovery::{GroupRecovered, Recovered};
use ringwood_core::log::segment::SegmentHeader;

use super::workload::Workload;
use crate::support::{CLUSTER, Disk, File, node_tag};

pub(crate) fn recovered(disk: &Disk) -> Recovered {
    disk.recover(0).expect("a crash leaves a valid journal")
}

/// Checks that each log in `found` is one valid chain, is a prefix of `truth`, and includes
/// everything acknowledged. `truth` is the recovery with all writes in flight applied.
pub(crate) fn check(workload: &Workload, disk: &Disk, truth: &Recovered, found: &Recovered) {
    for (id, group) in &found.groups {
        let truth = &truth.groups[id];
        audit(disk, *id, group.checkpoint.as_ref());
        let (last, base) = (group.tail.last_index(), group.tail.base());
        assert!(last <= truth.tail.last_index());
        // Blocks are chained by checksum, so comparing the last one covers all of them.
        if let Some(sum) = sum_at(truth, last) {
            let ours = sum_at(group, last).expect("the last block exists");
            assert_eq!(ours, sum, "group {id} block {last} above {}", base.index);
        }
        let acknowledged = workload.acknowledged.get(&id.0).copied().unwrap_or_default();
        let end = group.tail.next_offset().0;
        assert!(
            end >= acknowledged,
            "group {id}: acknowledged through {acknowledged}, found {end}"
        );
        // A committed trim that is only in the journal is not known as committed until there is a
        // leader, so check the latest trim instead of the start.
        let trimmed = workload.trimmed.get(&id.0).copied().unwrap_or_default();
        let (start, latest) = (group.trims.start().0, group.trims.latest().0);
        assert!(latest >= trimmed, "group {id}: trimmed to {trimmed}, found {latest}");
        assert!(start <= end && latest <= truth.trims.latest().0);
    }
    for (id, acknowledged) in &workload.acknowledged {
        assert!(*acknowledged == 0 || found.groups.contains_key(&GroupId(*id)));
    }
}

fn sum_at(group: &GroupRecovered, index: Index) -> Option<u32> {
    if index == group.tail.base().index {
        return Some(group.tail.base().sum);
    }
    group.tail.entry(index).map(|entry| entry.sum)
}

fn audit(disk: &Disk, group: GroupId, checkpoint: Option<&Checkpoint>) {
    let Some(checkpoint) = checkpoint else { return };
    let mut audit = Audit::new(CLUSTER, node_tag(0), group);
    // A fully trimmed log has no segment.
    let end = checkpoint.segment + u32::from(checkpoint.segment_size > 0);
    for number in checkpoint.first_segment..end {
        let file = File::Segment(group, number);
        let end = if number == checkpoint.segment {
            End::Grows(checkpoint.segment_size)
        } else {
            let next = &disk.files[&File::Segment(group, number + 1)];
            let header = SegmentHeader::check(&next[..SECTOR_SIZE]).expect("a valid header");
            End::Sealed(header.previous_size)
        };
        let size = disk.files[&file].len() as u64;
        let read = Box::new(move |position, size| disk.read(file, position, size));
        audit.segment(number, end, SegmentPieces::new(size, read));
    }
    let found = audit.finish(Some(checkpoint.base()));
    assert!(found.faults.is_empty(), "group {group}: {:#?}", found.faults);
}
