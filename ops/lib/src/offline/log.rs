//! One log of an offline directory: its journal state and its segments.

use std::collections::BTreeSet;

use ringwood_core::id::{GroupId, Index, Offset, Term};
use ringwood_core::log::HardState;
use ringwood_core::log::checkpoint::Checkpoint;
use ringwood_core::log::offline::{Audit, End, FaultKind, Piece, SegmentPieces};
use ringwood_core::log::recovery::Recovered;
use ringwood_core::log::segment::{SEGMENT_HEADER_SIZE, SegmentHeader};
use ringwood_net::disk::segment_name;

use super::damage::Damage;
use super::{Directory, segment_file};
use crate::cli::exit::Failure;

pub struct Log {
    pub group: GroupId,
    pub name: String,
    /// `None` if there is no journal, or it has no entry for this log.
    pub known: Option<Known>,
    /// The existing segments, in order.
    pub segments: Vec<Segment>,
    /// The number of the first segment that this replica wrote.
    pub origin: u32,
}

/// A log's state as recovered from the journal.
pub struct Known {
    pub hard: HardState,
    pub checkpoint: Option<Checkpoint>,
    pub last_index: Index,
    pub last_term: Term,
    pub end_offset: Offset,
}

/// A segment's file.
pub struct Segment {
    pub number: u32,
    pub size: u64,
    /// `None` if it is damaged.
    pub header: Option<SegmentHeader>,
    /// According to the next segment's header or the checkpoint.
    pub end: End,
}

/// The result of checking a log's segments.
pub struct Audited {
    pub bad: Vec<Damage>,
    pub notes: Vec<String>,
    pub block_count: u64,
    pub block_size: u64,
    /// Segments with damage that affects reads or startup.
    pub damaged_segments: BTreeSet<u32>,
    /// Segments with a damaged state snapshot.
    pub(crate) lost_states: BTreeSet<u32>,
}

impl Log {
    /// All logs that appear in the identity, in the journal or as a directory, ordered by group id.
    pub fn all(directory: &Directory, recovered: Option<&Recovered>) -> Result<Vec<Self>, Failure> {
        let mut groups = directory.groups()?;
        if let Ok(identity) = &directory.identity {
            groups.extend(identity.logs.iter().map(|log| log.group));
        }
        if let Some(recovered) = recovered {
            groups.extend(recovered.groups.keys());
        }
        groups.sort_unstable();
        groups.dedup();
        // Skip deleted logs: the next start removes their remaining files.
        groups.retain(|group| {
            !directory.topology.as_ref().is_some_and(|it| it.is_founded() && it.is_deleted(*group))
        });
        groups.into_iter().map(|group| Self::read(directory, recovered, group)).collect()
    }

    fn read(
        directory: &Directory,
        recovered: Option<&Recovered>,
        group: GroupId,
    ) -> Result<Self, Failure> {
        let found = recovered.and_then(|recovered| recovered.groups.get(&group));
        let known = found.map(|found| Known {
            hard: found.hard,
            checkpoint: found.checkpoint.clone(),
            last_index: found.tail.last_index(),
            last_term: found.tail.last_term(),
            end_offset: found.tail.next_offset(),
        });
        let checkpoint = known.as_ref().and_then(|known| known.checkpoint.as_ref());
        let mut segments: Vec<Segment> = Vec::new();
        let origin = recovered.map_or(0, |it| it.journal.first_segment(group));
        for number in directory.segments(group)?.into_iter().filter(|number| *number >= origin) {
            let Some(file) = directory.segment(group, number) else {
                continue;
            };
            let first = file.read(0, SEGMENT_HEADER_SIZE);
            let header = first.ok().and_then(|bytes| SegmentHeader::check(&bytes).ok());
            let active = checkpoint.filter(|checkpoint| checkpoint.segment == number);
            segments.push(Segment {
                number,
                size: file.size,
                header,
                end: active.map_or(End::Unknown, |checkpoint| End::Grows(checkpoint.segment_size)),
            });
        }
        for at in 1..segments.len() {
            let next = &segments[at];
            let follows = segments[at - 1].number.checked_add(1) == Some(next.number);
            if let (End::Unknown, Some(header), true) = (segments[at - 1].end, next.header, follows)
            {
                segments[at - 1].end = End::Sealed(header.previous_size);
            }
        }
        Ok(Self { group, name: directory.log_name(group), known, segments, origin })
    }

    /// The segment numbers that the checkpoint requires. Without one: the existing segments, and
    /// only one per gap, since a stray file name could make a gap huge.
    pub fn expected(&self) -> Vec<u32> {
        let numbers = self.segments.iter().map(|segment| segment.number);
        match &self.known {
            Some(known) => {
                let kept = known.checkpoint.as_ref().map(|checkpoint| {
                    // A log that was reset has no segment before its first write.
                    let is_begun = checkpoint.segment_size > 0;
                    let end = checkpoint.segment.saturating_add(is_begun.into());
                    checkpoint.first_segment..end
                });
                kept.into_iter().flatten().collect()
            }
            None => {
                let before = |number: u32| (number > self.origin).then(|| number - 1);
                let mut numbers: Vec<u32> =
                    numbers.flat_map(|number| before(number).into_iter().chain([number])).collect();
                numbers.dedup();
                numbers
            }
        }
    }

    /// The checkpoint, if `number` is the first segment of a trimmed log.
    pub(crate) fn trimmed_at(&self, number: u32) -> Option<&Checkpoint> {
        let checkpoint = self.known.as_ref()?.checkpoint.as_ref()?;
        let is_first = number == checkpoint.first_segment && checkpoint.start > Offset(0);
        is_first.then_some(checkpoint)
    }

    /// Verifies the checksums and the block chain of all segments.
    pub fn audit(&self, directory: &Directory, tag: u32) -> Audited {
        let cluster = directory.identity.as_ref().map(|identity| identity.cluster);
        let cluster = cluster.expect("a tag is known only with the identity");
        let mut audit = Audit::new(cluster, tag, self.group);
        let checkpoint = self.known.as_ref().and_then(|known| known.checkpoint.as_ref());
        let mut notes = Vec::new();
        if self.known.is_none() && !self.segments.is_empty() {
            notes.push(format!(
                "{}: the journal has no end position for its segments; the newest is checked up \
                 to its last block",
                self.name
            ));
        }
        let expected = self.expected();
        for number in expected.iter().copied() {
            let found = self.segments.iter().find(|segment| segment.number == number);
            let file = found.and_then(|_| directory.segment(self.group, number));
            match (found, file) {
                (Some(segment), Some(file)) => {
                    let pieces = SegmentPieces::new(file.size, file.reader());
                    audit.segment(number, segment.end, pieces);
                }
                // The segment is missing or unreadable. A nonzero size makes the audit report it.
                _ => audit.segment(number, End::Grows(1), std::iter::empty::<Piece>()),
            }
        }
        let beyond = |segment: &&Segment| !expected.contains(&segment.number);
        notes.extend(self.segments.iter().filter(beyond).map(|segment| {
            let file = segment_file(self.group, segment.number);
            let first = checkpoint.map_or(0, |checkpoint| checkpoint.first_segment);
            if segment.number < first {
                format!("{file}: trimmed; the node will delete it at startup")
            } else {
                format!("{file}: created before a crash, and not covered by a checkpoint")
            }
        }));
        let findings = audit.finish(checkpoint.map(Checkpoint::base));
        let bad = findings.faults.iter().map(|fault| {
            let file = segment_file(self.group, fault.number);
            let mut bad = Damage::in_segment(&self.name, file, fault);
            let segment = directory.segment(self.group, fault.number);
            // A hole reads as padding, so its blocks are missing.
            if matches!(fault.kind, FaultKind::Unknown | FaultKind::Missing)
                && let Some(lost) =
                    segment.and_then(|it| it.describe_lost_file(segment_name(fault.number)))
            {
                bad.what = lost;
            }
            bad
        });
        let numbers = |is_state: bool| {
            let faults = findings.faults.iter();
            let faults =
                faults.filter(move |fault| matches!(fault.kind, FaultKind::State(_)) == is_state);
            faults.map(|fault| fault.number).collect()
        };
        Audited {
            damaged_segments: numbers(false),
            lost_states: numbers(true),
            bad: bad.collect(),
            notes,
            block_count: findings.block_count,
            block_size: findings.block_size,
        }
    }
}
