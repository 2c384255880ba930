//! One pass along the chain of flushes. Classifies each break with `verdict` and feeds `replay`.
//! The caller chooses the first file and may start again elsewhere.

use bytes::Bytes;

use super::disk::Disk;
use super::finding::{Finding, RecoveryError};
use super::generations::Generations;
use super::lost_ranges::LostRange;
use super::recovered::JournalRecovered;
use super::replay::Replay;
use super::salvage::{Salvage, Salvaged};
use super::scan::{Evidence, Scan, needed_file};
use super::verdict::{Observation, Verdict, verdict};
use super::{Identity, Recovered, damaged};
use crate::bugs::{self, Bug};
use crate::id::Lsn;
use crate::limits::SECTOR_SIZE;
use crate::log::journal::flush::{Flush, FlushHeader, Item};
use crate::log::journal::summary::Summary;
use crate::log::journal::votes::{has_valid_copy, patch_flush};
use crate::log::meta::persist::PersistRecord;

/// Why a walk stopped.
pub(super) enum Stop {
    /// At an obsolete file.
    Skip { at: Lsn, needed_file: u64 },
    /// At the first flush of its first file, which is lost.
    LostStart,
    /// At the journal's end.
    End,
}

/// Why the chain breaks.
enum Break {
    /// An invalid or absent flush.
    Observation(Observation),
    /// A previously recorded loss that ends at this LSN.
    Lost(Lsn),
}

/// One walk along the chain.
pub(super) struct Walk<'r> {
    identity: Identity,
    start: u64,
    /// The first file that is needed. The walk may begin before it.
    pub(super) needed: u64,
    recorded: &'r PersistRecord,
    scan: &'r Scan,
    generations: &'r Generations,
    last: Option<FlushHeader>,
    /// Summary of the flush that ends at the current position.
    summary: Summary,
    /// Where to resume after a gap, instead of at the end of `last`.
    resume: Option<Lsn>,
    /// The generation of `last` has not yet written the state of all groups.
    is_opening: bool,
    /// There is no earlier file to begin with.
    may_lose_start: bool,
    /// The last corrupt flush examined, patched from its votes' backup copy.
    patched: Option<Vec<u8>>,
    durable: Lsn,
    /// Start of the latest generation.
    opened: Lsn,
    replay: Replay,
    pub(super) findings: Vec<Finding>,
}

impl<'r> Walk<'r> {
    pub(super) fn new(
        identity: Identity,
        start: u64,
        may_lose_start: bool,
        recorded: &'r PersistRecord,
        scan: &'r Scan,
        generations: &'r Generations,
    ) -> Self {
        let replay = Replay::default();
        Self {
            identity,
            start,
            needed: start,
            recorded,
            scan,
            generations,
            last: None,
            summary: Summary::default(),
            resume: None,
            is_opening: false,
            may_lose_start,
            patched: None,
            durable: Lsn(0),
            opened: Lsn(0),
            replay,
            findings: Vec::new(),
        }
    }

    fn head(&self) -> Lsn {
        let start = self.identity.ring.start_of(self.start);
        self.resume.unwrap_or_else(|| self.last.map_or(start, |last| last.end()))
    }

    /// Follows the chain, across gaps, until it must stop.
    pub(super) fn run(&mut self, disk: &mut Disk<'_, '_>) -> Result<Stop, RecoveryError> {
        let (ring, scan, generations) = (self.identity.ring, self.scan, self.generations);
        let recorded = self.recorded.durable_through;
        loop {
            let (at, cause) = self.advance(disk)?;
            let is_start = self.last.is_none() && self.resume.is_none();
            let observed = match cause {
                Break::Lost(_) if is_start && !self.may_lose_start => return Ok(Stop::LostStart),
                Break::Lost(to) => {
                    self.skip_gap(at, to);
                    continue;
                }
                Break::Observation(observed) => observed,
            };
            let evidence = scan.evidence(at);
            // A header that the scan found at the resume point may now be unreadable. Search past
            // it.
            let beyond = match self.resume == Some(at) {
                true => Lsn(at.0 + SECTOR_SIZE as u64),
                false => at,
            };
            let next = scan.next(beyond, self.last.as_ref()).map(|next| next.lsn);
            let observed = Observation {
                obsolete: evidence.needed_file > ring.file_of(at).max(self.needed),
                // A later header marked the first file as needed, so its start was durable.
                durable: evidence.durable_through.max(recorded) > at
                    || is_start && at != Lsn(0)
                    || disk.is_unreadable(at)
                    || generations.lost_range(at).is_some(),
                followed: next.is_some(),
                ..observed
            };
            let verdict = match verdict(&observed) {
                Verdict::Salvage | Verdict::Gap | Verdict::Unsure
                    if bugs::is_on(Bug::CorruptionTakenForTail) =>
                {
                    Verdict::End
                }
                verdict => verdict,
            };
            match verdict {
                Verdict::Accept => unreachable!("advance consumes valid flushes"),
                Verdict::Skip => {
                    return Ok(Stop::Skip { at, needed_file: evidence.needed_file });
                }
                Verdict::Salvage | Verdict::Gap if is_start && !self.may_lose_start => {
                    return Ok(Stop::LostStart);
                }
                Verdict::Salvage => self.salvage(disk, at, generations.lost_range(at))?,
                Verdict::Gap => self.skip_gap(at, next.expect("a later header exists")),
                Verdict::Unsure => {
                    // Skip the range instead of overwriting it, so that later recoveries find the
                    // loss too.
                    let next_file = ring.start_of(ring.file_of(at) + 1);
                    let to = Lsn(at.0 + SECTOR_SIZE as u64).max(recorded.min(next_file));
                    let wraps = ring.file_of(to) >= self.start + u64::from(ring.file_count);
                    // With no flush and no marker, nothing shows that the journal is this node's.
                    if self.last.is_none() && recorded <= at || wraps {
                        return Err(disk.error().unwrap_or_else(|| damaged(&ring, at)));
                    }
                    self.skip_gap(at, to);
                }
                Verdict::End if bugs::is_on(Bug::TornTailBlocksStart) && observed.header => {
                    return Err(damaged(&ring, at));
                }
                Verdict::End if bugs::is_on(Bug::ReorderedTailBlocksStart) && next.is_some() => {
                    return Err(damaged(&ring, at));
                }
                Verdict::End => {
                    // A flush that found too little room here went to the next file.
                    let next = ring.start_of(ring.file_of(at) + 1);
                    let may_hide_flush = observed.chained
                        && disk.is_unreadable_in(at, ring.run_size)
                        || !ring.takes_run(at) && disk.is_unreadable_in(next, ring.run_size);
                    // Unreadable sectors may hide later headers, unless the marker confirms this
                    // end.
                    let is_confirmed = self.replay.has_gap() || recorded == at;
                    if may_hide_flush || !disk.unreadable.is_empty() && !is_confirmed {
                        self.replay.lose(at, at);
                    }
                    if observed.header || evidence.has_header {
                        self.findings.push(Finding::Dropped { lsn: at });
                    }
                    return Ok(Stop::End);
                }
            }
            let Evidence { durable_through, .. } = evidence;
            self.durable = self.durable.max(durable_through);
        }
    }

    /// Accepts valid flushes, and returns where and why the chain breaks.
    fn advance(&mut self, disk: &mut Disk<'_, '_>) -> Result<(Lsn, Break), RecoveryError> {
        let generations = self.generations;
        // Partly salvaged ranges are not skipped, but salvaged again.
        let lost_at = |at| generations.lost_range(at).filter(|lost_range| lost_range.taken == 0);
        loop {
            let ring = self.identity.ring;
            let at = self.head();
            if let Some(lost_range) = lost_at(at) {
                return Ok((at, Break::Lost(lost_range.to)));
            }
            let observed = self.examine(disk, at)?;
            if observed.items {
                continue;
            }
            // A write batch that did not fit went to the next file. An empty flush can still use
            // the end of this file, so that was checked first.
            let at_start = ring.left_in_file(at) == ring.file_size;
            if !at_start && !ring.takes_run(at) {
                let next = ring.start_of(ring.file_of(at) + 1);
                if let Some(lost_range) = lost_at(next) {
                    return Ok((at, Break::Lost(lost_range.to)));
                }
                let patched = self.patched.take();
                let in_next = self.examine(disk, next)?;
                if in_next.items {
                    continue;
                }
                if in_next.chained {
                    return Ok((next, Break::Observation(in_next)));
                }
                self.patched = patched;
            }
            return Ok((at, Break::Observation(observed)));
        }
    }

    /// Salvages the chained flush at `at`, which is corrupt or was recorded as such.
    fn salvage(
        &mut self,
        disk: &mut Disk<'_, '_>,
        at: Lsn,
        earlier: Option<LostRange>,
    ) -> Result<(), RecoveryError> {
        let bytes = match self.patched.take() {
            Some(patched) => Bytes::from(patched),
            None => {
                let (slot, position) = self.identity.ring.locate(at);
                let left = self.identity.ring.left_in_file(at);
                let size = self.identity.ring.run_size.min(left as usize);
                disk.bytes(slot, position, size)?
            }
        };
        // A repeated read may return different bytes.
        let header = FlushHeader::read(&bytes).ok();
        let is_match = |header: &FlushHeader| {
            header.lsn == at && header.size as usize <= bytes.len() && self.follows(header)
        };
        let Some(header) = header.filter(is_match) else {
            let ring = &self.identity.ring;
            return Err(disk.error().unwrap_or_else(|| damaged(ring, at)));
        };
        self.findings.push(Finding::Salvaged { lsn: at });
        self.note_opening(&header, false);
        let left = Salvage::of(&header, &bytes);
        if let Some((_, Salvaged::Whole(Item::Summary(summary)))) = left.items.first() {
            self.apply_summary(&header, summary);
        }
        self.replay.salvage(&header, &left, earlier);
        self.apply_marker_summary(at, header.end());
        self.durable = self.durable.max(header.end());
        (self.last, self.resume) = (Some(header), None);
        Ok(())
    }

    /// Records a gap and resumes at `to`.
    fn skip_gap(&mut self, from: Lsn, to: Lsn) {
        let ring = self.identity.ring;
        let next_file = ring.start_of(ring.file_of(from) + 1);
        let at_start = ring.left_in_file(from) == ring.file_size;
        // The reserved end of a file holds only empty flushes, so exclude it.
        let is_in_next = !at_start && !ring.takes_run(from) && next_file < to;
        let from = if is_in_next { next_file } else { from };
        self.findings.push(Finding::Gap { from, to });
        self.replay.lose(from, to);
        self.apply_marker_summary(from, to);
        self.durable = self.durable.max(to);
        self.resume = Some(to);
    }

    /// Applies a flush's summary of its possibly lost predecessor. The flush must be known durable,
    /// because a stale one describes data that was since overwritten.
    fn apply_summary(&mut self, header: &FlushHeader, summary: &Summary) {
        let PersistRecord { durable_through, generation, .. } = *self.recorded;
        let is_recorded = durable_through > header.lsn && generation <= header.generation;
        let was_durable = || is_recorded || self.scan.was_durable(header);
        if self.replay.has_gap() && self.trusts_summary(summary, was_durable) {
            self.replay.apply_summary(summary);
        }
    }

    /// Applies the marker's summary if it describes exactly this damaged range, unless a newer
    /// generation started before the range.
    fn apply_marker_summary(&mut self, from: Lsn, to: Lsn) {
        let PersistRecord { durable_through, generation, last } = self.recorded;
        let is_current = || self.last.is_none_or(|before| before.generation <= *generation);
        let is_last = last.lsn == from && *durable_through == to;
        let is_known = is_last && self.trusts_summary(last, is_current);
        self.summary = if is_known { last.clone() } else { Summary::default() };
        self.replay.apply_summary(&self.summary);
    }

    /// Whether to trust a summary. An earlier recovery's decision on the same loss takes
    /// precedence.
    fn trusts_summary(&self, summary: &Summary, is_credible: impl FnOnce() -> bool) -> bool {
        match self.generations.lost_range(summary.lsn) {
            Some(lost_range) => lost_range.has_summary,
            None => is_credible(),
        }
    }

    /// Examines a position, and accepts the flush there if it is valid and chained.
    fn examine(&mut self, disk: &mut Disk<'_, '_>, at: Lsn) -> Result<Observation, RecoveryError> {
        let (ring, generations) = (self.identity.ring, self.generations);
        let (slot, position) = ring.locate(at);
        let left = usize::try_from(ring.left_in_file(at)).unwrap_or(usize::MAX);
        let here = |header: &FlushHeader| {
            header.lsn == at
                && header.node_tag == self.identity.node_tag
                && header.size as usize <= left.min(ring.run_size)
                && !generations.is_stale(header)
        };
        let was_whole = generations.lost_range(at).is_none();
        let next = |header: &FlushHeader| here(header) && self.follows(header);
        let header = FlushHeader::read(&disk.bytes(slot, position, SECTOR_SIZE)?);
        let header = header.ok().filter(here);
        let mut observed = Observation {
            header: header.is_some(),
            chained: header.as_ref().is_some_and(next),
            items: false,
            obsolete: false,
            durable: false,
            followed: false,
        };
        if let Some(header) = header.filter(|_| observed.chained) {
            let bytes = disk.bytes(slot, position, header.size as usize)?;
            if let Ok(flush) = Flush::check(&bytes)
                && was_whole
            {
                if flush.has_votes() && !has_valid_copy(&header, &bytes) {
                    self.findings.push(Finding::VoteCopyLost { lsn: at });
                }
                self.accept(&flush)?;
                observed.items = true;
                return Ok(observed);
            }
        }
        let bytes = disk.bytes(slot, position, left.min(ring.run_size))?;
        // A later generation's header shows that a recovery has dropped the older flush here.
        let is_current =
            |copy: &FlushHeader| header.is_none_or(|it| it.generation <= copy.generation);
        self.patched = patch_flush(&bytes, |copy| next(copy) && is_current(copy), &self.summary);
        if let Some(patched) = self.patched.take() {
            (observed.header, observed.chained) = (true, true);
            match Flush::check(&patched) {
                Ok(flush) if was_whole => {
                    self.findings.push(Finding::Mended { lsn: at });
                    self.accept(&flush)?;
                    observed.items = true;
                }
                Ok(_) | Err(_) => self.patched = Some(patched),
            }
        }
        Ok(observed)
    }

    /// Whether a valid header continues the chain.
    fn follows(&self, header: &FlushHeader) -> bool {
        if let Some(resume) = self.resume {
            // After a gap there is no predecessor to compare with.
            let is_later = |last: FlushHeader| {
                (header.generation, header.sequence) > (last.generation, last.sequence)
            };
            let ring = self.identity.ring;
            let next_file = ring.start_of(ring.file_of(resume) + 1);
            let is_here =
                header.lsn == resume || !ring.takes_run(resume) && header.lsn == next_file;
            return is_here && self.last.is_none_or(is_later);
        }
        let Some(last) = &self.last else {
            // The journal's first flush has no predecessor. Another file's first flush is trusted,
            // because a flush of this chain marked the file as needed.
            let first = header.sequence == 1 && header.previous_sum == 0 && header.opens;
            return header.lsn != Lsn(0) || first;
        };
        let same_generation = header.generation == last.generation && !header.opens;
        let opens_next = header.generation > last.generation && header.opens;
        bugs::is_on(Bug::JournalGapIgnored)
            || header.sequence == last.sequence + 1
                && header.previous_sum == last.sum
                && (same_generation || opens_next)
    }

    /// Detects damage to a generation's opening state, which may have held loss flags.
    fn note_opening(&mut self, header: &FlushHeader, is_whole: bool) {
        let begins = self.last.is_some_and(|last| last.generation < header.generation);
        let is_gap = self.resume.is_some() || begins && !header.opens;
        self.is_opening |= begins;
        if self.is_opening && !(header.opens && is_whole) && (is_gap || !is_whole) {
            self.replay.lose_opening(header.generation);
        }
        self.is_opening &= !(header.complete && is_whole);
    }

    fn accept(&mut self, flush: &Flush<'_>) -> Result<(), RecoveryError> {
        let header = flush.header;
        self.note_opening(&header, true);
        if let Some((_, Item::Summary(summary))) = flush.items.first() {
            self.apply_summary(&header, summary);
        }
        for (offset, item) in &flush.items {
            // This generation could not read the newer checkpoint, rewrote an older one, and
            // crashed before recording the loss.
            let is_older = |checkpoint| self.replay.is_superseded(checkpoint);
            if self.is_opening && matches!(item, Item::Checkpoint(known) if is_older(known)) {
                continue;
            }
            let applied = self.replay.apply(&header, *offset, item);
            applied.map_err(|(group, index)| RecoveryError::Contradiction { group, index })?;
        }
        self.summary = Summary::of(flush);
        self.durable = self.durable.max(header.durable_through);
        if header.opens {
            self.opened = header.lsn;
        }
        (self.last, self.resume) = (Some(header), None);
        Ok(())
    }

    /// The first file that the next generation needs. After a checkpoint is lost, the blocks it
    /// covered may survive in released files. Keep those files if space allows; otherwise declare
    /// the blocks lost now, before they are overwritten.
    fn oldest_file(&mut self) -> u64 {
        let ring = self.identity.ring;
        let claimed = self.last.map_or(0, |last| needed_file(&ring, &last));
        if !self.replay.has_gap() {
            return claimed;
        }
        let lowest = self.replay.lowest();
        let lowest = lowest.map_or(claimed, |lowest| ring.file_of(lowest).min(claimed));
        let head = self.head();
        let has_room = |file: &u64| ring.has_room_kept_from(*file, head);
        let oldest = (lowest..claimed).find(has_room).unwrap_or(claimed);
        if oldest > lowest {
            self.replay.forget_below(ring.start_of(oldest));
        }
        oldest
    }

    pub(super) fn finish(
        mut self,
        disk: &Disk<'_, '_>,
        mut findings: Vec<Finding>,
    ) -> Result<Recovered, RecoveryError> {
        let Identity { ring, node_tag } = self.identity;
        let (head, has_gap) = (self.head(), self.replay.has_gap());
        if let Some(error) = disk.error()
            && (self.last.is_none() || disk.lacks_file())
        {
            return Err(error);
        }
        if let Some((slot, position)) = disk.unreadable.first().copied() {
            findings.push(Finding::Unreadable { slot, position, count: disk.unreadable.len() });
        }
        if self.last.is_none() && has_gap && self.recorded.durable_through == Lsn(0) {
            return Err(damaged(&ring, ring.start_of(self.start)));
        }
        let oldest_file = self.oldest_file();
        let lost_ranges = self.replay.lost_ranges();
        let replayed = self
            .replay
            .finish()
            .map_err(|(group, index)| RecoveryError::Contradiction { group, index })?;
        let mut journal = JournalRecovered::fresh(ring, node_tag);
        journal.head = head;
        if let Some(last) = self.last {
            journal.last_sum = last.sum;
            journal.sequence = last.sequence;
            journal.generation = last.generation;
            journal.oldest_file = oldest_file;
            // After a gap, rewrite all group state: it may be lost, and the loss flags must be
            // stored.
            journal.complete = last.complete && !has_gap;
        }
        journal.generation = journal.generation.max(self.scan.generation());
        journal.promised = self.durable;
        journal.groups = replayed.states;
        journal.lost_ranges = lost_ranges;
        journal.last = self.summary;
        if journal.opening_place().is_none() {
            return Err(RecoveryError::Full);
        }
        Ok(Recovered {
            journal,
            groups: replayed.groups,
            possible_loss: replayed.possible_loss,
            findings,
            opened: self.opened,
        })
    }
}
