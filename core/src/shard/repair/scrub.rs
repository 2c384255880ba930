//! Periodically verifies every segment and all journal blocks that are not in one.
//!
//! Corruption that nobody reads would otherwise stay unnoticed until the last valid copy is gone.
//! The scrub does one read at a time, is rate-limited, and yields to other I/O.

use bytes::Bytes;

use super::Repair;
use super::files::Occasion;
use super::scan::{Scanned, Scanner};
use crate::id::{Index, Nanos};
use crate::limits::{SCRUB_DELAY, SCRUB_PERIOD, SCRUB_RATE_MAX, SECTOR_SIZE};
use crate::log::footer::{SEGMENT_FOOTER_SIZE, SegmentFooter};
use crate::log::segment::{SEGMENT_HEADER_SIZE, SegmentHeader, SegmentState};
use crate::shard::common::Slot;
use crate::shard::reader::{Job, Purpose, RawPurpose, ReadResult, Want};
use crate::shard::replicas::Extent;

/// How often a yielding scrub checks again.
const YIELD_PAUSE: Nanos = Nanos::from_millis(5);

/// Bounds the yielding, so that a busy disk is scrubbed too.
const YIELD_MAX: Nanos = Nanos::from_millis(200);

/// What the scrub reads next.
#[derive(Debug)]
enum Target {
    Head {
        slot: Slot,
        number: u32,
    },
    Blocks {
        slot: Slot,
        extent: Extent,
        scanner: Scanner,
    },
    Footer {
        slot: Slot,
        extent: Extent,
    },
    Journal {
        slot: Slot,
        next: Index,
    },
    /// All blocks are read.
    Files,
    /// The pass is complete.
    End,
}

impl Target {
    fn segment(&self) -> Option<(Slot, u32)> {
        match self {
            Self::Head { slot, number } => Some((*slot, *number)),
            Self::Blocks { slot, extent, .. } | Self::Footer { slot, extent } => {
                Some((*slot, extent.file.header.segment))
            }
            Self::Journal { .. } | Self::Files | Self::End => None,
        }
    }

    fn start_of(slot: Option<Slot>) -> Self {
        slot.map_or(Self::Files, |slot| Self::Head { slot, number: 0 })
    }
}

#[derive(Debug)]
struct Pass {
    place: Target,
    begun_at: Nanos,
    /// Bytes per second.
    rate: u64,
}

#[derive(Debug)]
pub(super) struct Scrub {
    pass: Option<Pass>,
    /// A pass was requested during this one, so another follows before it counts as complete.
    is_requested: bool,
    is_reading: bool,
    /// The layout of the segment being read.
    layout: u32,
    next_at: Nanos,
    yields_since: Option<Nanos>,
    pub(super) done_size: u64,
    /// The size of the data when the pass began.
    pub(super) total_size: u64,
    pub(super) pass_count: u64,
}

impl Scrub {
    pub(super) fn new(now: Nanos) -> Self {
        Self {
            pass: None,
            is_requested: false,
            is_reading: false,
            layout: 0,
            next_at: now.after(SCRUB_DELAY),
            yields_since: None,
            done_size: 0,
            total_size: 0,
            pass_count: 0,
        }
    }

    fn pass(&mut self) -> &mut Pass {
        self.pass.as_mut().expect("a pass runs")
    }

    pub(super) fn remove_group(&mut self, removed: Slot, next: Option<Slot>) {
        if let Some(pass) = &mut self.pass
            && let Target::Head { slot, .. }
            | Target::Blocks { slot, .. }
            | Target::Footer { slot, .. }
            | Target::Journal { slot, .. } = pass.place
            && slot == removed
        {
            pass.place = Target::start_of(next);
        }
    }

    pub(super) fn deadline(&self) -> Option<Nanos> {
        (!self.is_reading).then_some(self.next_at)
    }

    /// Accounts for a read, and schedules the next within the rate.
    fn pace(&mut self, now: Nanos, size: u64) {
        self.is_reading = false;
        self.done_size += size;
        let rate = self.pass.as_ref().map_or(SCRUB_RATE_MAX, |pass| pass.rate);
        self.next_at = now.after(Nanos(size.saturating_mul(1_000_000_000) / rate));
    }
}

impl Repair<'_> {
    /// Starts a pass at full rate, or speeds up the running one and queues another.
    pub(crate) fn request_scrub(&mut self) {
        self.repair.rebuilds.expedite();
        match &mut self.repair.scrub.pass {
            Some(pass) => {
                pass.rate = SCRUB_RATE_MAX;
                self.repair.scrub.is_requested = true;
            }
            None => self.begin_pass(SCRUB_RATE_MAX),
        }
        self.repair.scrub.next_at = self.cx.now;
    }

    /// A segment is damaged. If a shared file is the cause, the segments of many other logs are too.
    pub(super) fn hasten_scrub(&mut self) {
        let pass = self.repair.scrub.pass.as_ref();
        if pass.is_none_or(|it| it.rate < SCRUB_RATE_MAX) {
            self.request_scrub();
        }
    }

    fn begin_pass(&mut self, rate: u64) {
        self.repair.scrub.done_size = 0;
        self.repair.scrub.total_size = self.scrubbed_size();
        self.repair.scrub.pass = Some(Pass {
            place: Target::start_of(self.replicas.groups.after(None)),
            begun_at: self.cx.now,
            rate,
        });
        self.check_files(Occasion::BeforeScrub);
    }

    fn scrubbed_size(&self) -> u64 {
        let sizes = self.replicas.groups.iter().map(|group| {
            let tail = group.tail();
            let journal = tail.size_between(group.segmented(), group.raft().durable());
            group.segments().size() + journal
        });
        sizes.sum()
    }

    pub(crate) fn advance_scrub(&mut self) {
        let now = self.cx.now;
        self.advance_file_check();
        if self.repair.scrub.is_reading || now < self.repair.scrub.next_at {
            return;
        }
        if self.repair.scrub.pass.is_none() {
            // A periodic pass reads as slowly as its period allows.
            let rate = self.scrubbed_size() / (SCRUB_PERIOD.0 / 1_000_000_000);
            self.begin_pass(rate.clamp(SCRUB_RATE_MAX / 64, SCRUB_RATE_MAX));
        }
        if self.repair.rebuilds.is_backed_up() {
            self.repair.scrub.next_at = now.after(YIELD_MAX);
            return;
        }
        if self.reader.is_reading() || self.replicas.journal.is_writing() {
            let since = *self.repair.scrub.yields_since.get_or_insert(now);
            if now < since.after(YIELD_MAX) {
                self.repair.scrub.next_at = now.after(YIELD_PAUSE);
                return;
            }
        }
        self.repair.scrub.yields_since = None;
        self.scrub_on();
    }

    /// Issues the next read.
    fn scrub_on(&mut self) {
        while !self.repair.files.is_checking() {
            let pass = self.repair.scrub.pass();
            match &mut pass.place {
                Target::Files => {
                    pass.place = Target::End;
                    self.on_blocks_scrubbed();
                }
                Target::End => {
                    let begun_at = pass.begun_at;
                    if std::mem::take(&mut self.repair.scrub.is_requested) {
                        self.begin_pass(SCRUB_RATE_MAX);
                        continue;
                    }
                    self.repair.scrub.pass = None;
                    self.repair.scrub.pass_count += 1;
                    self.repair.scrub.next_at = begun_at.after(SCRUB_PERIOD).max(self.cx.now);
                    return;
                }
                Target::Head { slot, number } => {
                    let (slot, number) = (*slot, *number);
                    let group = &self.replicas.groups[slot];
                    let first = group.segments().first_number();
                    let number = number.max(first);
                    let Some(extent) = group.segment_extent(number) else {
                        let next = group.segmented().next();
                        pass.place = Target::Journal { slot, next };
                        continue;
                    };
                    // Already known to be corrupt.
                    if self.repair.rebuilds.is_known(slot, number) {
                        pass.place = Target::Head { slot, number: number + 1 };
                        continue;
                    }
                    pass.place = Target::Head { slot, number };
                    let size = extent.file.header.state.head_size as usize;
                    self.read_scrubbed(slot, number, 0, size);
                    return;
                }
                Target::Blocks { slot, extent, scanner } => {
                    let (begin, rest) = scanner.rest();
                    let size = rest.min(self.cx.shape.segment_read_size as u64);
                    let (slot, number) = (*slot, extent.file.header.segment);
                    let size = usize::try_from(size).expect("bounded");
                    self.read_scrubbed(slot, number, begin, size);
                    return;
                }
                Target::Footer { slot, extent } => {
                    let (slot, number) = (*slot, extent.file.header.segment);
                    let at = extent.file.size;
                    self.read_scrubbed(slot, number, at, SEGMENT_FOOTER_SIZE);
                    return;
                }
                Target::Journal { slot, next } => {
                    let (slot, next) = (*slot, *next);
                    let group = &self.replicas.groups[slot];
                    let next = next.max(group.segmented().next());
                    let durable = group.raft().durable();
                    if next > durable {
                        pass.place = Target::start_of(self.replicas.groups.after(Some(slot)));
                        continue;
                    }
                    pass.place = Target::Journal { slot, next };
                    self.repair.scrub.is_reading = true;
                    let want = Want::Index(next);
                    let size_max = self.cx.shape.ring.run_size;
                    let job = Job::cold(&self.cx.shape, want, durable, size_max);
                    if let Some(result) = self.reader().read_blocks(slot, Purpose::Scrub, job) {
                        self.on_scrub_read(slot, &result);
                    }
                    return;
                }
            }
        }
    }

    fn read_scrubbed(&mut self, slot: Slot, number: u32, begin: u64, size: usize) {
        self.repair.scrub.is_reading = true;
        let group = &self.replicas.groups[slot];
        let file = group.segments().file(number);
        self.repair.scrub.layout = file.map_or(0, |file| file.layout);
        self.reader().read_raw(slot, RawPurpose::Scrub, number, begin, size);
    }

    pub(crate) fn on_scrub_loaded(&mut self, bytes: &Bytes) {
        self.repair.scrub.pace(self.cx.now, bytes.len() as u64);
        let layout = self.repair.scrub.layout;
        let pass = self.repair.scrub.pass();
        // The segment was rebuilt during the read: start it again.
        if let Some((slot, number)) = pass.place.segment()
            && self.replicas.groups[slot].segments().is_replaced(number, layout)
        {
            pass.place = Target::Head { slot, number };
            return;
        }
        match &mut pass.place {
            Target::Head { slot, number } => {
                let (slot, number) = (*slot, *number);
                self.check_head(slot, number, bytes);
            }
            Target::Blocks { slot, extent, scanner } => {
                let (slot, extent) = (*slot, *extent);
                let (begin, rest) = scanner.rest();
                let wanted = rest.min(self.cx.shape.segment_read_size as u64);
                if (bytes.len() as u64) < wanted {
                    scanner.cut(begin + bytes.len() as u64);
                }
                let bad = loop {
                    match scanner.next(bytes, begin) {
                        Scanned::Block(_) => {}
                        Scanned::More => return,
                        Scanned::End if scanner.is_whole() => break false,
                        Scanned::Gap | Scanned::End => break true,
                        Scanned::Candidate(_) | Scanned::Yield => {
                            unreachable!("it ends at the first gap")
                        }
                    }
                };
                if bad {
                    let at = scanner.position;
                    self.leave_segment(slot, &extent, Some(at));
                } else {
                    self.leave_blocks(slot, extent);
                }
            }
            Target::Footer { slot, extent } => {
                let (slot, extent) = (*slot, *extent);
                let bad = !is_footer(&extent, bytes);
                let at = bad.then_some(extent.file.size);
                self.leave_segment(slot, &extent, at);
            }
            Target::Journal { .. } | Target::Files | Target::End => {
                unreachable!("jobs read the journal")
            }
        }
    }

    fn check_head(&mut self, slot: Slot, number: u32, bytes: &Bytes) {
        // The segment was deleted during the read.
        let Some(extent) = self.replicas.groups[slot].segment_extent(number) else {
            return;
        };
        let header = extent.file.header;
        if let Some(at) = find_head_corruption(&header, bytes) {
            self.leave_segment(slot, &extent, Some(at as u64));
            return;
        }
        let begin = u64::from(header.state.head_size);
        let group = self.replicas.groups[slot].id();
        let scanner = Scanner::new(group, extent.end(), extent.before, begin, extent.file.size);
        let pass = self.repair.scrub.pass();
        if extent.file.size > begin {
            pass.place = Target::Blocks { slot, extent, scanner };
        } else {
            // Empty, because its blocks went into a rebuild of the previous segment.
            self.leave_blocks(slot, extent);
        }
    }

    fn leave_blocks(&mut self, slot: Slot, extent: Extent) {
        let pass = self.repair.scrub.pass();
        if extent.is_sealed {
            pass.place = Target::Footer { slot, extent };
        } else {
            self.leave_segment(slot, &extent, None);
        }
    }

    /// Moves to the next segment, and queues this one if it is corrupt.
    fn leave_segment(&mut self, slot: Slot, extent: &Extent, corruption: Option<u64>) {
        let number = extent.file.header.segment;
        let pass = self.repair.scrub.pass();
        pass.place = Target::Head { slot, number: number + 1 };
        if let Some(byte) = corruption {
            self.on_corrupt_segment(slot, number, byte);
        }
    }

    /// The reader reports corrupt journal blocks itself.
    pub(crate) fn on_scrub_read(&mut self, slot: Slot, result: &ReadResult) {
        let (through, size) = match result {
            ReadResult::Found(found) => (found.last, found.size()),
            ReadResult::Corrupt(corruption) => (corruption.index, SECTOR_SIZE),
            // Truncated, or moved to a segment.
            ReadResult::Absent => (self.replicas.groups[slot].raft().durable(), 0),
        };
        self.repair.scrub.pace(self.cx.now, size as u64);
        let pass = self.repair.scrub.pass();
        pass.place = Target::Journal { slot, next: through.next() };
    }
}

/// The first byte position at which a copy of the header or state is invalid.
fn find_head_corruption(header: &SegmentHeader, head: &[u8]) -> Option<usize> {
    let size = header.state.copy_size();
    let copies = [0, size].map(|at| (at, head.get(at..at + size).unwrap_or_default()));
    copies.into_iter().find_map(|(at, copy)| {
        if copy.get(..SEGMENT_HEADER_SIZE) != Some(&header.encode()[..]) {
            return Some(at);
        }
        let state = at + SEGMENT_HEADER_SIZE;
        SegmentState::check(header, &copy[SEGMENT_HEADER_SIZE..]).is_err().then_some(state)
    })
}

fn is_footer(extent: &Extent, bytes: &[u8]) -> bool {
    let Ok(footer) = SegmentFooter::check(bytes) else {
        return false;
    };
    let header = extent.file.header;
    footer.header == Some(header)
        && footer.node_tag == header.node_tag
        && (footer.group, footer.segment) == (header.group, header.segment)
        && footer.data_size == extent.file.size
        && (footer.last_index, footer.last_sum) == (extent.last, extent.sum)
}
