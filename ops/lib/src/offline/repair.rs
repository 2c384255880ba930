//! Rebuilds a stopped node's damaged segments from their valid blocks, set-aside copies and running peers.
//!
//! The new file is synced and then renamed over the old one, so an interrupted repair can be
//! repeated. The node repairs its journal itself.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use futures_util::future::LocalBoxFuture;
use ringwood_core::id::{GroupId, Index, Term, UnixSeconds};
use ringwood_core::limits::{JOURNAL_FILE_SIZE, SEGMENT_SIZE_MAX};
use ringwood_core::log::Base;
use ringwood_core::log::footer::{SEGMENT_FOOTER_SIZE, SegmentFooter};
use ringwood_core::log::offline::{Rebuild, SegmentEnd, SegmentPieces, What};
use ringwood_core::log::producers::ProducerTable;
use ringwood_core::log::segment::{SEGMENT_HEADER_SIZE, SegmentHeader, SegmentState, StatePlace};
use ringwood_core::pack::Segment;
use ringwood_core::shared;
use ringwood_net::config::Identity;
use ringwood_net::disk;
use serde::Serialize;

use super::donor::Donors;
use super::file::SegmentParts;
use super::log::Log;
use super::{Directory, segment_file};
use crate::cli::output::{self, Wide};

/// The free space that a repair keeps: for the next segment, and then for the live blocks of one shared file.
const ROOM: u64 = SEGMENT_SIZE_MAX + JOURNAL_FILE_SIZE;

const HEAD_UNKNOWN: &str = "its header is lost and cannot be derived from this disk or the reachable nodes; start the \
     node, which repairs it once its peers are up";

const STATE_UNKNOWN: &str =
    "its state snapshot is lost and no reachable node has it; the node can still start";

/// A rebuilt segment.
#[derive(Clone, Debug, Serialize)]
pub struct Repaired {
    pub log: String,
    pub file: String,
    /// Blocks fetched from other nodes.
    pub blocks: Wide,
}

/// A segment that could not be rebuilt, and is unchanged.
#[derive(Clone, Debug, Serialize)]
pub struct NotRepaired {
    pub log: String,
    pub file: String,
    pub why: String,
}

#[derive(Clone, Copy, Debug)]
pub struct DamagedSegment {
    pub(super) number: u32,
    /// Only the state snapshot is damaged; the header and blocks are valid.
    pub(super) is_state_only: bool,
}

/// Repairs one shard's directory while holding its write lock.
pub struct Repairer<'a> {
    pub directory: &'a Directory,
    pub writer: &'a disk::Directory,
    pub identity: &'a Identity,
    pub tag: u32,
}

/// A log's valid segment headers and footers, by segment number.
struct Metadata {
    heads: BTreeMap<u32, SegmentHeader>,
    footers: BTreeMap<u32, SegmentFooter>,
}

impl Repairer<'_> {
    pub fn repair<'a>(
        &'a self,
        log: &'a Log,
        damaged: DamagedSegment,
        donors: &'a mut Donors,
    ) -> LocalBoxFuture<'a, Result<Repaired, NotRepaired>> {
        Box::pin(async move {
            let file = segment_file(log.group, damaged.number);
            let count = self.rewrite(log, damaged, donors).await;
            match count {
                Ok(count) => Ok(Repaired { log: log.name.clone(), file, blocks: Wide(count) }),
                Err(why) => Err(NotRepaired { log: log.name.clone(), file, why }),
            }
        })
    }

    /// Call it between repairs. A rebuilt segment has its blocks in its own file, so their space in the
    /// shared files must return. `logs` are all of the shard's.
    pub fn make_room(&self, logs: &[Log]) {
        // Without the journal, nothing shows which logs exist.
        if logs.iter().all(|log| log.known.is_none()) {
            return;
        }
        let first_segment = |log: &Log| {
            let checkpoint = log.known.as_ref().and_then(|known| known.checkpoint.as_ref());
            checkpoint.map_or(log.origin, |checkpoint| checkpoint.first_segment)
        };
        let first_segments = logs.iter().map(|log| (log.group, first_segment(log))).collect();
        match self.writer.reclaim(&first_segments, ROOM) {
            // The next rebuild reports a full disk.
            Err(error) if !error.is_full() => {
                output::message(format!(
                    "warning: the space of shared files cannot be freed: {error}"
                ));
            }
            _ => {}
        }
        self.directory.forget_parts();
    }

    /// Returns the number of blocks fetched from other nodes.
    async fn rewrite(
        &self,
        log: &Log,
        damaged: DamagedSegment,
        donors: &mut Donors,
    ) -> Result<u64, String> {
        let number = damaged.number;
        let metadata = self.metadata(log);
        let end = end_of(log, &metadata, number)
            .ok_or("neither the journal nor the next segment records where it ends")?;
        let known = match metadata.heads.get(&number) {
            Some(header) => Some((*header, self.first_state(header))),
            None => self.derived_head(log, &metadata, number),
        };
        let built = async {
            let (header, fresh_state) = known.ok_or(HEAD_UNKNOWN.to_owned())?;
            let rebuild = self.collect_blocks(log, header, end, donors).await?;
            let state = fresh_state.unwrap_or_else(|| self.state_bytes(log, number, &header));
            let is_known = header.state.is_known() && SegmentState::check(&header, &state).is_ok();
            Ok::<_, String>((rebuild, state, is_known))
        };
        let (rebuild, state) = match built.await {
            Ok((rebuild, state, true)) => (rebuild, state),
            Ok((rebuild, state, false)) => {
                match self.rebuild_from_snapshot(log, number, end, donors).await {
                    Some(rebuilt) => rebuilt,
                    None if damaged.is_state_only => return Err(STATE_UNKNOWN.to_owned()),
                    // The blocks are worth restoring even without the snapshot.
                    None => (rebuild, state),
                }
            }
            Err(why) => self.rebuild_from_snapshot(log, number, end, donors).await.ok_or(why)?,
        };
        let count = rebuild.given_count();
        let bytes = rebuild.finish(&state).map_err(|error| error.to_string())?;
        let install = || {
            let shared = disk::SharedReader(self.writer.path().into()).open()?;
            self.writer.finish_replacements(&shared)?;
            if let Err(error) = self.writer.mend_segment(log.group, number, 0, &bytes) {
                // The partial file may have filled the disk.
                return self.writer.discard_mended(log.group, number).and(Err(error));
            }
            let packs = disk::Packs::open(self.writer)?;
            self.writer.install_replacement((&packs, &shared), (log.group, number), false)
        };
        install().map_err(|error| error.to_string())?;
        self.directory.forget_parts();
        Ok(count)
    }

    /// Collects a segment's valid local blocks, and fetches the rest.
    async fn collect_blocks(
        &self,
        log: &Log,
        header: SegmentHeader,
        end: SegmentEnd,
        donors: &mut Donors,
    ) -> Result<Rebuild, String> {
        let mut rebuild = Rebuild::new(header, end);
        let (group, number) = (log.group, header.segment);
        let entries = disk::set_aside_segments(&self.directory.path, (group, number));
        let entries = entries.map_err(|error| error.to_string())?;
        let copies = entries.iter().rev().filter_map(|entry| {
            let path = entry.join(segment_file(group, number));
            SegmentParts::load(entry).and_then(|it| it.open(&path, (group, number))).ok()
        });
        for file in self.directory.segment(group, number).into_iter().chain(copies) {
            for piece in SegmentPieces::new(file.size, file.reader()) {
                if let What::Block(block) = &piece.what {
                    rebuild.take(block);
                }
            }
        }
        for shard in entries.iter().chain([&self.directory.path]) {
            if rebuild.missing().is_some() {
                take_listed_blocks(&mut rebuild, shard, (group, number))
                    .map_err(|error| error.to_string())?;
            }
        }
        while let Some(missing) = rebuild.missing() {
            let taken = donors.fetch(log.group, missing, |bytes| rebuild.give(missing, bytes));
            taken.await.map_err(|errors| {
                format!("blocks {} to {}: {errors}", missing.first, missing.last)
            })?;
        }
        Ok(rebuild)
    }

    /// Rebuilds the first segment of a trimmed log from a peer's state snapshot at or before the
    /// trim point, so it may start at a later block. Returns the blocks and the encoded snapshot.
    async fn rebuild_from_snapshot(
        &self,
        log: &Log,
        number: u32,
        end: SegmentEnd,
        donors: &mut Donors,
    ) -> Option<(Rebuild, Vec<u8>)> {
        let checkpoint = log.trimmed_at(number)?;
        // The journal's checksum over the active segment's blocks must remain valid.
        let blocks_sum = (checkpoint.segment == number).then_some(checkpoint.blocks_sum);
        let heads = donors.heads(log.group, end.last, end.sum).await;
        let snapshots = heads
            .iter()
            .filter_map(|head| SegmentState::told(self.identity.cluster, log.group, head));
        let mut snapshots: Vec<(SegmentHeader, SegmentState)> = snapshots
            .filter(|(header, _)| header.first_offset <= checkpoint.start)
            .filter(|(header, _)| header.first_index <= end.last)
            .collect();
        snapshots.sort_by_key(|(header, _)| Reverse(header.first_index));
        for (header, state) in snapshots {
            let header = SegmentHeader {
                node_tag: self.tag,
                segment: number,
                previous_size: 0,
                made_at: UnixSeconds(0),
                ..header
            };
            if let Ok(mut rebuild) = self.collect_blocks(log, header, end, donors).await
                && let Ok(state) = rebuild.begin_anew(state, checkpoint.start, blocks_sum)
            {
                return Some((rebuild, state.to_vec()));
            }
        }
        None
    }

    /// Reads headers and footers. A damaged header is replaced by the copy in its footer.
    fn metadata(&self, log: &Log) -> Metadata {
        let mut metadata = Metadata { heads: BTreeMap::new(), footers: BTreeMap::new() };
        for segment in &log.segments {
            let number = segment.number;
            let is_ours = |header: &SegmentHeader| {
                header.cluster == self.identity.cluster
                    && header.node_tag == self.tag
                    && (header.group, header.segment) == (log.group, number)
            };
            let footer = self.footer(log, number, segment.size);
            let copy = footer.as_ref().and_then(|footer| footer.header);
            let header = segment.header.filter(is_ours).or(copy.filter(is_ours));
            metadata.heads.extend(header.map(|header| (number, header)));
            metadata.footers.extend(footer.map(|footer| (number, footer)));
        }
        metadata
    }

    /// The segment's footer, if it is valid and belongs to this file.
    fn footer(&self, log: &Log, number: u32, size: u64) -> Option<SegmentFooter> {
        let at = size.checked_sub(SEGMENT_FOOTER_SIZE as u64)?;
        let file = self.directory.segment(log.group, number)?;
        let bytes = file.read(at, SEGMENT_FOOTER_SIZE).ok()?;
        let footer = SegmentFooter::check(&bytes).ok()?;
        let is_ours = footer.cluster == self.identity.cluster
            && footer.node_tag == self.tag
            && (footer.group, footer.segment) == (log.group, number)
            && footer.data_size == at;
        is_ours.then_some(footer)
    }

    /// Derives a header from the previous segment's footer, or from the start of the log. Only the
    /// latter has a known state snapshot; otherwise the header marks it as absent.
    fn derived_head(
        &self,
        log: &Log,
        metadata: &Metadata,
        number: u32,
    ) -> Option<(SegmentHeader, Option<Vec<u8>>)> {
        let (before, previous_size) = match (number > log.origin).then(|| number - 1) {
            None => (Base::default(), 0),
            Some(previous) => {
                let footer = metadata.footers.get(&previous)?;
                let before = Base {
                    index: footer.last_index,
                    term: footer.last_term,
                    sum: footer.last_sum,
                    next_offset: footer.next_offset,
                };
                (before, footer.data_size)
            }
        };
        let is_first = before.index == Index(0);
        let (state, bytes) = self.initial_state(log.group);
        let header = SegmentHeader {
            cluster: self.identity.cluster,
            node_tag: self.tag,
            group: log.group,
            segment: number,
            first_index: before.index.next(),
            first_offset: before.next_offset,
            previous_term: before.term,
            previous_sum: before.sum,
            previous_size,
            // Unknown. Retention by age keeps undated data.
            made_at: UnixSeconds(0),
            state: if is_first { state } else { StatePlace::NONE },
        };
        Some((header, is_first.then_some(bytes)))
    }

    /// The state snapshot of an empty log.
    fn initial_state(&self, group: GroupId) -> (StatePlace, Vec<u8>) {
        let voters = self.directory.founders(group);
        let state = SegmentState { voters, producers: ProducerTable::default() };
        let (place, bytes) = state.encode(Index(0), Term(0));
        (place, bytes.to_vec())
    }

    /// The snapshot for a header at the start of the log, which needs no disk read.
    fn first_state(&self, header: &SegmentHeader) -> Option<Vec<u8>> {
        let (place, bytes) = self.initial_state(header.group);
        (header.first_index == Index(1) && header.state == place).then_some(bytes)
    }

    /// The snapshot from the old file, preferring a valid copy.
    fn state_bytes(&self, log: &Log, number: u32, header: &SegmentHeader) -> Vec<u8> {
        let size = header.state.head_size as usize;
        let file = self.directory.segment(log.group, number);
        let read = file.and_then(|file| file.read(0, size).ok());
        let head = read.unwrap_or_default();
        let copy = SegmentState::sound_copy(header, &head);
        let copy = copy.unwrap_or_else(|| head[..head.len().min(header.state.copy_size())].into());
        copy.get(SEGMENT_HEADER_SIZE..).unwrap_or_default().to_vec()
    }

    /// The segments to rebuild. A damaged snapshot counts only if it can be reconstructed.
    pub fn damaged_segments(&self, log: &Log) -> Vec<DamagedSegment> {
        let metadata = self.metadata(log);
        let is_repairable = |number: &u32| {
            let header = metadata.heads.get(number);
            let is_first = header.is_some_and(|header| self.first_state(header).is_some());
            is_first || log.trimmed_at(*number).is_some()
        };
        let audited = log.audit(self.directory, self.tag);
        let states = audited.lost_states.into_iter().filter(is_repairable);
        let numbers: BTreeSet<u32> =
            audited.damaged_segments.iter().copied().chain(states).collect();
        let damaged_segments = numbers.into_iter().map(|number| DamagedSegment {
            number,
            is_state_only: !audited.damaged_segments.contains(&number),
        });
        damaged_segments.collect()
    }
}

/// Offers the blocks of each span that a table lists for the segment. Its map may lack some of them, and the rebuild
/// takes only blocks that its checksums prove.
fn take_listed_blocks(
    rebuild: &mut Rebuild,
    shard: &Path,
    segment: Segment,
) -> Result<(), disk::DiskError> {
    let reader = disk::SharedReader(shard.to_owned());
    for span in shared::listed_spans(&reader, segment)? {
        let range = span.range();
        let mut bytes = Vec::new();
        let size = (range.end - range.start) as usize;
        shared::fill(&reader, &[span], (range.start, size), &mut bytes)?;
        rebuild.take_all(&bytes.into());
    }
    Ok(())
}

/// A segment's end, according to the journal, the next segment or its own footer.
fn end_of(log: &Log, metadata: &Metadata, number: u32) -> Option<SegmentEnd> {
    let checkpoint = log.known.as_ref()?.checkpoint.as_ref()?;
    let footer = metadata.footers.get(&number);
    if checkpoint.segment == number {
        return Some(SegmentEnd {
            last: checkpoint.index,
            sum: checkpoint.block_sum,
            data_size: checkpoint.segment_size,
            sealed_at: None,
        });
    }
    let sealed_at = Some(footer.map_or_else(unix_now, |footer| footer.sealed_at));
    if let Some(next) = metadata.heads.get(&(number + 1)) {
        return Some(SegmentEnd {
            last: Index(next.first_index.0 - 1),
            sum: next.previous_sum,
            data_size: next.previous_size,
            sealed_at,
        });
    }
    footer.map(|footer| SegmentEnd {
        last: footer.last_index,
        sum: footer.last_sum,
        data_size: footer.data_size,
        sealed_at,
    })
}

fn unix_now() -> UnixSeconds {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    UnixSeconds(now.map_or(0, |now| now.as_secs()))
}
