//! The running rebuild: scans the old file, checks that peers have what is missing, then writes.
//!
//! Nothing is written until every block is proven to be available. If all members report some
//! blocks lost, the rest is rebuilt once without them, and the segment stays queued. The new file
//! keeps the old size, which the next header and the checkpoint record; all padding moves to its
//! end.
//!
//! The first segment of a trimmed log may get a later start, if peers have trimmed the missing
//! blocks or its head is lost. That waits until the older segments are deleted: a crash could
//! revive them.

use bytes::Bytes;

use super::chain::{Chain, LostRange, Piece, Proof, Span};
use super::narrow::{Narrowed, Narrowing};
use super::output::NewFile;
use super::task::{RebuildError, RebuildTask};
use crate::id::{Index, Offset};
use crate::limits::SECTOR_SIZE;
use crate::log::block::BlockHeader;
use crate::log::segment::SegmentState;
use crate::shard::common::{BlockRange, BlockRef, FetchFailure, have_all_failed, valid_blocks};
use crate::shard::reader::RawPurpose;
use crate::shard::repair::Repair;
use crate::shard::repair::scan::{Scanned, Scanner};
use crate::shard::replicas::{Extent, Group};
use crate::shard::transfer::{Fetched, Requester, Snapshot};
use crate::shard::{Effect, SegmentWriteId};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Waiting {
    /// Yields until the next turn.
    Turn,
    Read,
    Head,
    Peers,
    Snapshots,
    Written(SegmentWriteId),
    Replaced(SegmentWriteId),
}

#[derive(Debug)]
pub(super) enum Stage {
    /// Scanning the old file, with the span in progress.
    Search(Option<Span>),
    /// Checking that peers have a range. The blocks are not kept: they may be a whole segment.
    Probe(Probe),
    /// No peer has all of a range; asking for parts.
    Narrow(Narrowing),
    /// Writing the new file. The next piece is last in `left`.
    Write {
        left: Vec<Piece>,
        /// The scanner is inside that piece.
        is_entered: bool,
    },
}

/// A missing range, and how much of it peers have supplied.
#[derive(Clone, Copy, Debug)]
pub(super) struct Probe {
    pub(super) first: Index,
    last: BlockRef,
    previous_sum: Option<u32>,
    first_offset: Offset,
    given: Option<BlockRef>,
}

#[derive(Debug)]
pub(super) struct Rebuild {
    pub(super) task: RebuildTask,
    pub(super) extent: Extent,
    pub(super) chain: Chain,
    pub(super) stage: Stage,
    pub(super) scanner: Scanner,
    /// The byte position and content of the last read.
    window: (u64, Bytes),
    read_size: u64,
    pub(super) waiting: Waiting,
    /// The old head, read sector by sector, since each copy may have different bad sectors.
    head: Vec<u8>,
    pub(super) file: NewFile,
    /// Set if the new file will lack blocks that no replica has.
    pub(super) lost: Option<RebuildError>,
    /// A read was short, so blocks may still be on disk and none is declared lost.
    pub(super) may_have_more: bool,
    /// Whether an incomplete new file would still improve on the old one.
    pub(super) is_better: bool,
}

impl Rebuild {
    /// Rebuilds the whole segment, or the part after a snapshot.
    pub(super) fn new(
        group: &Group,
        task: RebuildTask,
        extent: Extent,
        from: Option<Snapshot>,
    ) -> Self {
        let file = extent.file;
        let (mut walked, mut begin) = (extent.before, u64::from(file.header.state.head_size));
        if let Some(from) = from.as_ref().filter(|_| group.is_front_lost()) {
            // The position of the first block is unknown.
            (walked, begin) = (from.before, 0);
        }
        let before = from.as_ref().map_or(extent.before, |from| from.before);
        let end = match file.size {
            0 => u64::MAX,
            size => size,
        };
        let start = group.trims().start();
        // The corruption is in the head or the footer.
        let is_outside_blocks = task.byte < begin || task.byte >= end;
        let file = match from {
            Some(from) => NewFile::from_snapshot(extent, from, start, task.omits_state),
            None => NewFile::new(extent),
        };
        Self {
            chain: Chain::new(before.link(), extent.end()),
            stage: Stage::Search(None),
            scanner: Scanner::new(group.id(), extent.end(), walked, begin, end),
            file,
            extent,
            window: (begin, Bytes::new()),
            read_size: 0,
            waiting: Waiting::Read,
            head: Vec::new(),
            lost: None,
            may_have_more: false,
            is_better: is_outside_blocks,
            task,
        }
    }
}

impl Repair<'_> {
    /// Runs the rebuild until it must wait.
    pub(super) fn drive_rebuild(&mut self) {
        let Some(job) = &self.repair.rebuilds.current else {
            return;
        };
        let (slot, number) = (job.task.slot, job.task.number);
        let group = &self.replicas.groups[slot];
        if group.segment_extent(number).is_none() || group.is_retired() {
            // The segment was trimmed, or the replica is being deleted.
            let job = self.repair.rebuilds.current.take().expect("checked above");
            self.repair.repaired_count += 1;
            self.discard(&job);
            return;
        }
        match job.stage {
            Stage::Search(_) => self.continue_scan(),
            Stage::Probe(_) => self.continue_probe(),
            Stage::Narrow(_) => self.continue_narrowing(),
            Stage::Write { .. } => self.continue_write(),
        }
    }

    fn continue_scan(&mut self) {
        let job = self.repair.rebuilds.job_mut();
        let Stage::Search(open) = &mut job.stage else { unreachable!("not scanning") };
        let (begin, bytes) = &job.window;
        loop {
            match job.scanner.next(bytes, *begin) {
                Scanned::Block(block) => {
                    let header = block.header();
                    let at = job.scanner.position - u64::from(header.size);
                    if job.chain.is_first(header.index)
                        && let Some(met) = open.take()
                    {
                        job.chain.push(met);
                    }
                    let met = open.get_or_insert_with(|| Span::of(at, header));
                    met.last = Span::of(at, header).last;
                }
                Scanned::Gap => {
                    if let Some(met) = open.take() {
                        job.chain.push(met);
                    }
                }
                Scanned::Candidate(header) => {
                    let before = Span::of(job.scanner.position, &header).base();
                    job.scanner.enter(job.scanner.position, before);
                }
                Scanned::Yield => {
                    job.waiting = Waiting::Turn;
                    return;
                }
                Scanned::More => {
                    self.read_old_file();
                    return;
                }
                Scanned::End => {
                    if let Some(met) = open.take() {
                        job.chain.push(met);
                    }
                    self.plan_rebuild();
                    return;
                }
            }
        }
    }

    /// After the scan: probes the next missing range, or starts writing.
    pub(super) fn plan_rebuild(&mut self) {
        let job = self.repair.rebuilds.job_mut();
        match job.chain.prove() {
            Proof::Missing { first, last, previous_sum } => {
                job.stage = Stage::Probe(Probe {
                    first,
                    last,
                    previous_sum,
                    first_offset: Offset(0),
                    given: None,
                });
                self.continue_probe();
            }
            Proof::Whole if job.lost.is_some() && !job.is_better => {
                let why = job.lost.take().expect("checked above");
                self.postpone_rebuild(why);
            }
            Proof::Whole => {
                job.stage = Stage::Write { left: job.chain.proven().to_vec(), is_entered: false };
                if job.file.has_new_start() {
                    self.drive_rebuild();
                } else {
                    self.read_head();
                }
            }
        }
    }

    fn read_head(&mut self) {
        let job = self.repair.rebuilds.job_mut();
        job.waiting = Waiting::Head;
        let position = job.head.len() as u64;
        let RebuildTask { slot, number, .. } = job.task;
        self.reader().read_raw(slot, RawPurpose::Rebuild, number, position, SECTOR_SIZE);
    }

    fn continue_probe(&mut self) {
        let job = self.repair.rebuilds.job();
        let Stage::Probe(probe) = job.stage else { unreachable!("not probing") };
        let (first, previous_sum) = match probe.given {
            Some(given) => (given.index.next(), Some(given.sum)),
            None => (probe.first, probe.previous_sum),
        };
        let range = BlockRange::through(probe.last, first, previous_sum);
        self.fetch_for_rebuild(Waiting::Peers, range);
    }

    /// Copies local blocks and fetches the others.
    fn continue_write(&mut self) {
        let job = self.repair.rebuilds.job_mut();
        let Stage::Write { left, is_entered } = &mut job.stage else { unreachable!("not writing") };
        loop {
            if job.file.is_too_large() {
                job.task.omits_state = true;
                self.postpone_rebuild(RebuildError::Large);
                return;
            }
            if job.file.is_due() {
                self.write_new_file();
                return;
            }
            let placed = job.file.placed();
            let next = left.last().copied();
            if !*is_entered {
                let due = next.map_or(job.extent.end(), |next| next.before());
                if placed.index < due.index {
                    let range = BlockRange::through(due, placed.index.next(), Some(placed.sum));
                    self.fetch_for_rebuild(Waiting::Peers, range);
                    return;
                }
                assert_eq!(placed, due, "proven");
                let next = match next {
                    Some(Piece::Own(next)) => next,
                    Some(Piece::LostRange(lost)) => {
                        job.file.put_lost_marker(&lost);
                        left.pop();
                        continue;
                    }
                    None => {
                        self.finish_rebuild();
                        return;
                    }
                };
                *is_entered = true;
                job.scanner.enter(next.position, next.base());
                if next.position < job.window.0 {
                    job.window = (next.position, Bytes::new());
                }
            }
            let (begin, bytes) = &job.window;
            match job.scanner.next(bytes, *begin) {
                Scanned::Block(block) => {
                    job.file.put(&block);
                    let placed = job.file.placed();
                    if matches!(next, Some(Piece::Own(next)) if next.last == placed) {
                        left.pop();
                        *is_entered = false;
                    }
                }
                Scanned::More => {
                    self.read_old_file();
                    return;
                }
                // The file reads differently from the scan.
                Scanned::Gap | Scanned::Candidate(_) | Scanned::Yield | Scanned::End => {
                    self.postpone_rebuild(RebuildError::Changed);
                    return;
                }
            }
        }
    }

    fn read_old_file(&mut self) {
        let read_size = self.cx.shape.segment_read_size as u64;
        let job = self.repair.rebuilds.job_mut();
        let (position, rest) = job.scanner.rest();
        // While searching, twice the largest block guarantees progress of at least one block.
        let read_size = read_size * if job.scanner.is_searching() { 2 } else { 1 };
        job.waiting = Waiting::Read;
        job.window = (position, Bytes::new());
        job.read_size = rest.min(read_size);
        let size = usize::try_from(job.read_size).expect("bounded");
        let RebuildTask { slot, number, .. } = job.task;
        self.reader().read_raw(slot, RawPurpose::Rebuild, number, position, size);
    }

    pub(crate) fn on_rebuild_loaded(&mut self, bytes: Bytes) {
        let job = self.repair.rebuilds.job_mut();
        if job.waiting == Waiting::Head {
            let state = job.extent.file.header.state;
            let end = job.head.len() + SECTOR_SIZE;
            job.head.extend_from_slice(&bytes);
            job.head.resize(end, 0);
            if end < state.head_size as usize {
                self.read_head();
                return;
            }
            let header = &job.extent.file.header;
            let is_known = header.state.is_known();
            let copy = SegmentState::sound_copy(header, &job.head).filter(|_| is_known);
            let group = &self.replicas.groups[job.task.slot];
            if copy.is_none() && group.may_move_start(job.task.number) {
                self.fetch_snapshots();
                return;
            }
            self.put_rebuilt_head();
            return;
        }
        assert_eq!(job.waiting, Waiting::Read);
        let begin = job.window.0;
        let is_short = (bytes.len() as u64) < job.read_size;
        job.may_have_more |= is_short;
        job.window.1 = match is_short {
            // The rest was unreadable, or the file ends; the next read shows which.
            true if !bytes.is_empty() => {
                let mut whole = bytes.to_vec();
                whole.resize(job.read_size as usize, 0);
                whole.into()
            }
            true => {
                job.scanner.cut(begin);
                bytes
            }
            false => bytes,
        };
        self.drive_rebuild();
    }

    fn put_rebuilt_head(&mut self) {
        let job = self.repair.rebuilds.job_mut();
        let group = &self.replicas.groups[job.task.slot];
        job.file.put_head(&job.head, &group.log().founders);
        self.drive_rebuild();
    }

    pub(super) fn fetch_snapshots(&mut self) {
        let job = self.repair.rebuilds.job();
        let range = BlockRange::through(job.extent.end(), Index(0), None);
        self.fetch_for_rebuild(Waiting::Snapshots, range);
    }

    pub(super) fn fetch_for_rebuild(&mut self, waiting: Waiting, range: BlockRange) {
        let job = self.repair.rebuilds.job_mut();
        job.waiting = waiting;
        let slot = job.task.slot;
        self.transfer().fetch(slot, Requester::Rebuild, range);
    }

    pub(crate) fn on_rebuild_fetched(&mut self, fetched: &Fetched) {
        let job = self.repair.rebuilds.job_mut();
        if fetched.blocks.is_empty() {
            self.on_rebuild_unavailable(fetched);
            return;
        }
        assert_eq!(job.waiting, Waiting::Peers);
        if let Stage::Narrow(narrowing) = &mut job.stage {
            narrowing.take(&fetched.blocks);
            self.drive_rebuild();
            return;
        }
        for block in valid_blocks(&fetched.blocks) {
            match &mut job.stage {
                Stage::Probe(probe) => probe.take(block.header()),
                _ => job.file.put_fetched(&block),
            }
        }
        match job.stage {
            Stage::Probe(probe) if probe.given == Some(probe.last) => {
                job.is_better = true;
                job.chain.on_fetched(probe.before(), Some(probe.first_offset));
                self.plan_rebuild();
            }
            _ => self.drive_rebuild(),
        }
    }

    /// No peer supplied anything. A later start may make the blocks unnecessary.
    fn on_rebuild_unavailable(&mut self, fetched: &Fetched) {
        let job = self.repair.rebuilds.job();
        if matches!(job.stage, Stage::Narrow(_)) {
            self.narrow_down(fetched);
            return;
        }
        let is_written = matches!(job.stage, Stage::Write { .. });
        if let Some(from) = self.choose_snapshot(job, fetched) {
            let job = *self.repair.rebuilds.current.take().expect("checked above");
            self.discard(&job);
            let group = &self.replicas.groups[job.task.slot];
            let job = Rebuild::new(group, job.task, job.extent, Some(from));
            self.repair.rebuilds.current = Some(Box::new(job));
            self.drive_rebuild();
        } else if is_written && job.waiting == Waiting::Snapshots {
            // The blocks are worth rebuilding even without the head's state.
            self.put_rebuilt_head();
        } else if let Some(narrowing) = self.narrow_gap(job, fetched) {
            let job = self.repair.rebuilds.job_mut();
            job.stage = Stage::Narrow(narrowing);
            self.continue_narrowing();
        } else {
            let why = RebuildError::Unavailable(fetched.range, fetched.failures.clone());
            self.postpone_rebuild(why);
        }
    }

    /// The latest of the peers' snapshots that is not after this log's start.
    fn choose_snapshot(&self, job: &Rebuild, fetched: &Fetched) -> Option<Snapshot> {
        let group = &self.replicas.groups[job.task.slot];
        if !group.may_move_start(job.task.number) {
            return None;
        }
        let (start, last) = (group.trims().start(), job.extent.last);
        let is_any = job.waiting == Waiting::Snapshots;
        let heads = fetched.heads.iter();
        let heads = heads.filter_map(|head| Snapshot::check(&self.cx.config, group.id(), head));
        let fitting = heads.filter(|from| {
            let is_ahead = is_any || from.before.index > job.chain.begin().index;
            is_ahead && from.is_below(start, last)
        });
        fitting.max_by_key(|from| from.before.index)
    }

    fn write_new_file(&mut self) {
        let write = self.storage.next_write_id();
        let job = self.repair.rebuilds.job_mut();
        let (position, buffer) = job.file.cut();
        job.waiting = Waiting::Written(write);
        self.cx.effects.push(Effect::SegmentRebuild {
            write,
            group: self.replicas.groups[job.task.slot].id(),
            number: job.task.number,
            position,
            buffer,
        });
    }

    /// Writes the padding and the footer, then replaces the old file.
    fn finish_rebuild(&mut self) {
        let date = self.cx.date;
        let job = self.repair.rebuilds.job_mut();
        if job.file.end(date) {
            self.write_new_file();
            return;
        }
        let write = self.storage.next_write_id();
        let job = self.repair.rebuilds.job_mut();
        job.waiting = Waiting::Replaced(write);
        self.cx.effects.push(Effect::SegmentReplace {
            write,
            group: self.replicas.groups[job.task.slot].id(),
            number: job.task.number,
            keeps_old: job.lost.is_some(),
        });
    }

    /// Starts asking for parts of a range, if all members denied it and both its ends are known.
    pub(super) fn narrow_gap(&self, job: &Rebuild, fetched: &Fetched) -> Option<Narrowing> {
        let Stage::Probe(probe) = &job.stage else {
            return None;
        };
        // The new file must leave space for blocks that may be found later.
        let is_sized = job.extent.file.size > 0;
        let may_be_here = job.may_have_more || job.chain.has_forgotten;
        if may_be_here || !is_sized || job.file.has_new_start() || !self.is_denied_by_all(fetched) {
            return None;
        }
        let (before, is_sure) = job.chain.below(probe.first, job.scanner.last_trusted)?;
        let group = &self.replicas.groups[job.task.slot];
        let end = group.last_of_segment(job.task.number);
        let end = end.filter(|end| job.chain.is_due(end.link()));
        let last = job.chain.due().or(end)?;
        Some(Narrowing::new(LostRange { before, last }, is_sure))
    }

    /// Whether every other member has answered that it lacks the blocks.
    fn is_denied_by_all(&self, fetched: &Fetched) -> bool {
        let is_final =
            |failure: &FetchFailure| matches!(failure, FetchFailure::Absent | FetchFailure::Lost);
        let job = self.repair.rebuilds.job();
        let sources = self.replicas.groups[job.task.slot].sources(self.cx.config.me);
        have_all_failed(sources, &fetched.failures, is_final)
    }

    pub(super) fn continue_narrowing(&mut self) {
        let job = self.repair.rebuilds.job_mut();
        let Stage::Narrow(narrowing) = &job.stage else { unreachable!("not narrowing") };
        match narrowing.range() {
            Some(range) => self.fetch_for_rebuild(Waiting::Peers, range),
            None if narrowing.is_closed() => {
                job.is_better = true;
                job.chain.on_fetched(narrowing.original.before, None);
                self.plan_rebuild();
            }
            None => {
                let why = RebuildError::Unavailable(narrowing.original.range(), Vec::new());
                self.postpone_rebuild(why);
            }
        }
    }

    /// No peer supplied a part. Once both ends are exhausted, the remainder is lost.
    pub(super) fn narrow_down(&mut self, fetched: &Fetched) {
        let is_denied = self.is_denied_by_all(fetched);
        let job = self.repair.rebuilds.job_mut();
        let Stage::Narrow(narrowing) = &mut job.stage else { unreachable!("not narrowing") };
        let why = RebuildError::Unavailable(fetched.range, fetched.failures.clone());
        if !is_denied {
            self.postpone_rebuild(why);
            return;
        }
        match narrowing.refuse() {
            Narrowed::Open => self.continue_narrowing(),
            Narrowed::LostRange(lost) => {
                job.chain.on_lost(lost);
                let before = narrowing.original.before;
                if lost.before != before {
                    // These came from several peers, so a single request for them may fail.
                    job.chain.on_fetched(before, None);
                }
                job.is_better |= narrowing.is_narrower;
                job.lost = Some(RebuildError::Unavailable(lost.range(), fetched.failures.clone()));
                self.plan_rebuild();
            }
            Narrowed::Unknown => self.postpone_rebuild(why),
        }
    }
}

impl Probe {
    fn take(&mut self, header: &BlockHeader) {
        let given = Span::of(0, header);
        self.previous_sum.get_or_insert(given.before.sum);
        if header.index == self.first {
            self.first_offset = header.first_offset;
        }
        self.given = Some(given.last);
    }

    fn before(&self) -> BlockRef {
        BlockRef {
            index: Index(self.first.0 - 1),
            sum: self.previous_sum.expect("the first block arrived"),
        }
    }
}
