//! Read-ahead for clients that read segments sequentially.
//!
//! A fetch that starts where another ended opens a stream, which stays one to two megabytes ahead.
//! While the journal is busy, streams take turns with small reads and leave it half of the disk's
//! time. Streams hold unparsed bytes. If those are invalid or missing, the job reads for itself.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use super::Reader;
use super::found::ReadBuffer;
use super::load::Pending;
use super::locate::{Job, ReadRequest, Step};
use super::purpose::Purpose;
use crate::id::Nanos;
use crate::limits::{AHEAD_STREAM_COUNT_MAX, SECTOR_SIZE};
use crate::shard::Source;
use crate::shard::common::Slot;

/// Small reads to stay ahead by; a little more than one fetch reply.
const PIECE_COUNT: u64 = 5;

/// An unused stream is dropped after this.
const IDLE_AFTER: Nanos = Nanos::from_millis(1_000);

/// While the journal is busy, each read is followed by a pause of the same length, up to this.
const PAUSE_MAX: Nanos = Nanos::from_millis(20);

/// A job that waits for its stream's next read.
#[derive(Debug)]
struct Waiting {
    purpose: Purpose,
    job: Job,
    wanted: ReadRequest,
}

/// One reader's progress through one segment.
#[derive(Debug)]
struct Stream {
    id: u64,
    slot: Slot,
    number: u32,
    layout: u32,
    /// Byte position of the first buffered piece.
    begin: u64,
    pieces: VecDeque<Bytes>,
    /// Size and start time of the read in flight.
    in_flight: Option<(usize, Nanos)>,
    waiting: Option<Waiting>,
    /// The end of the last requested range.
    wanted: u64,
    used_at: Nanos,
}

impl Stream {
    fn size(&self) -> usize {
        self.pieces.iter().map(Bytes::len).sum()
    }

    fn end(&self) -> u64 {
        self.begin + self.size() as u64
    }

    fn serves(&self, slot: Slot, purpose: Purpose, job: &Job, place: u64) -> bool {
        let Purpose::Fetch(_) = purpose else {
            return false;
        };
        let file = job
            .segment_place()
            .map(|(point, layout)| (point.number, layout));
        self.slot == slot
            && file == Some((self.number, self.layout))
            && (self.begin..=self.end()).contains(&place)
    }

    /// Drops the pieces that end at or before `position`.
    fn release(&mut self, position: u64) {
        while let Some(first) = self.pieces.front()
            && self.begin + first.len() as u64 <= position
        {
            self.begin += first.len() as u64;
            self.pieces.pop_front();
        }
    }

    fn is_free(&self) -> bool {
        self.in_flight.is_none() && self.waiting.is_none()
    }

    /// The requested bytes, if enough are buffered. Copies only if they span two pieces.
    fn take(&self, wanted: &ReadRequest) -> Option<ReadBuffer> {
        let mut at =
            usize::try_from(wanted.position - self.begin).expect("the buffered pieces are few");
        if at + wanted.size_min > self.size() {
            return None;
        }
        let mut joined = BytesMut::new();
        for piece in &self.pieces {
            let here = piece.get(at..).unwrap_or_default();
            at = at.saturating_sub(piece.len());
            if joined.is_empty() && here.len() >= wanted.size_min {
                return Some(ReadBuffer {
                    bytes: piece.slice_ref(&here[..here.len().min(wanted.size)]),
                    memory_size: piece.len(),
                });
            }
            let left = wanted.size_min - joined.len();
            joined.reserve(left);
            joined.extend_from_slice(&here[..here.len().min(left)]);
        }
        Some(ReadBuffer {
            memory_size: joined.capacity(),
            bytes: joined.freeze(),
        })
    }
}

#[derive(Debug, Default)]
pub(super) struct ReadAhead {
    next: u64,
    /// The stream that has waited longest is last.
    streams: Vec<Stream>,
    paused_until: Nanos,
}

impl ReadAhead {
    /// Bytes buffered or in flight.
    #[cfg(feature = "sim")]
    pub(super) fn size(&self) -> usize {
        let size = |stream: &Stream| stream.size() + stream.in_flight.map_or(0, |(size, _)| size);
        self.streams.iter().map(size).sum()
    }

    /// Per stream: the largest block, the read-ahead, and a partial piece at each end.
    #[cfg(feature = "sim")]
    pub(super) fn size_max(shape: &crate::shard::Shape) -> usize {
        let ahead = PIECE_COUNT as usize * shape.piece_size();
        AHEAD_STREAM_COUNT_MAX * (3 * shape.segment_read_size + ahead)
    }

    fn is_reading(&self) -> bool {
        self.streams.iter().any(|stream| stream.in_flight.is_some())
    }

    pub(super) fn is_serving(&self, slot: Slot) -> bool {
        self.streams
            .iter()
            .any(|stream| stream.slot == slot && !stream.is_free())
    }

    pub(super) fn remove_group(&mut self, slot: Slot) {
        self.streams.retain(|stream| stream.slot != slot);
    }

    fn expire(&mut self, now: Nanos) {
        self.streams
            .retain(|stream| !stream.is_free() || now.since(stream.used_at) < IDLE_AFTER);
    }
}

impl Reader<'_> {
    /// Serves a read from its stream if possible, and advances the stream.
    pub(super) fn take_ahead(
        &mut self,
        slot: Slot,
        purpose: Purpose,
        job: &Job,
        wanted: &ReadRequest,
    ) -> Option<ReadBuffer> {
        let at = self.stream_for(slot, purpose, job, wanted.position)?;
        let stream = &mut self.reader.ahead.streams[at];
        stream.used_at = self.cx.now;
        stream.wanted = wanted.position + wanted.size_min as u64;
        // The next fetch may start in the padding of the previous sector.
        stream.release(wanted.position.saturating_sub(SECTOR_SIZE as u64));
        self.advance_if_idle(at);
        self.reader.ahead.streams[at].take(wanted)
    }

    /// Parks a job on its stream, or gives it a read of its own.
    pub(super) fn wait_for(&mut self, slot: Slot, purpose: Purpose, job: Job, wanted: ReadRequest) {
        let mut streams = self.reader.ahead.streams.iter_mut();
        let stream = streams.find(|stream| stream.serves(slot, purpose, &job, wanted.position));
        match stream {
            Some(stream) if stream.waiting.is_none() => {
                stream.waiting = Some(Waiting {
                    purpose,
                    job,
                    wanted,
                });
            }
            _ => self.load_for_job(slot, purpose, job, wanted),
        }
    }

    /// The stream of a read; a new one if the read continues an earlier one.
    fn stream_for(&mut self, slot: Slot, purpose: Purpose, job: &Job, place: u64) -> Option<usize> {
        let now = self.cx.now;
        let Purpose::Fetch(_) = purpose else {
            return None;
        };
        let (point, layout) = job.segment_place()?;
        let streams = &mut self.reader.ahead.streams;
        let serves = |stream: &Stream| stream.serves(slot, purpose, job, place);
        if let Some(at) = streams.iter().position(serves) {
            return Some(at);
        }
        let map = self.replicas.groups[slot].segments();
        let is_begin = map.first_point(point.number) == Some(point);
        let is_before = |stream: &Stream| {
            let is_next = stream.slot == slot && stream.number + 1 == point.number;
            is_begin && is_next && stream.is_free()
        };
        if let Some(at) = streams.iter().position(is_before) {
            streams.remove(at);
        } else if !map.is_cursor(&point) {
            return None;
        }
        self.reader.ahead.expire(now);
        if self.reader.ahead.streams.len() == AHEAD_STREAM_COUNT_MAX {
            return None;
        }
        self.reader.ahead.next += 1;
        let stream = Stream {
            id: self.reader.ahead.next,
            slot,
            number: point.number,
            layout,
            begin: place,
            pieces: VecDeque::new(),
            in_flight: None,
            waiting: None,
            wanted: place,
            used_at: now,
        };
        self.reader.ahead.streams.insert(0, stream);
        Some(0)
    }

    /// The bytes left in a stream's file, if the stream should read now.
    fn wanted_size(&self, stream: &Stream) -> Option<u64> {
        let file = self.replicas.groups[stream.slot]
            .segments()
            .file(stream.number)?;
        let ahead = PIECE_COUNT * self.cx.shape.piece_size() as u64;
        let end = stream.end();
        let is_far = end >= stream.wanted + ahead;
        let is_wanted = !is_far && stream.in_flight.is_none() && file.layout == stream.layout;
        (is_wanted && end < file.size).then(|| file.size - end)
    }

    fn advance_stream(&mut self, at: usize) {
        let now = self.cx.now;
        let Some(rest) = self.wanted_size(&self.reader.ahead.streams[at]) else {
            return;
        };
        let size = match self.replicas.is_journal_idle(now) {
            true => self.cx.shape.segment_read_size,
            false => self.cx.shape.piece_size(),
        };
        let size = usize::try_from(rest).map_or(size, |rest| rest.min(size));
        let stream = &mut self.reader.ahead.streams[at];
        stream.in_flight = Some((size, now));
        let (id, number, end) = (stream.id, stream.number, stream.end());
        let (slot, group) = (stream.slot, self.replicas.groups[stream.slot].id());
        let source = Source::Segment { group, number };
        self.push_load(slot, Pending::ReadAhead(id), source, end, size);
    }

    fn advance_if_idle(&mut self, at: usize) {
        if self.replicas.is_journal_idle(self.cx.now) {
            self.advance_stream(at);
        }
    }

    /// Advances all streams, or only one while the journal is busy.
    pub(crate) fn advance_read_ahead(&mut self) {
        let now = self.cx.now;
        self.reader.ahead.expire(now);
        let is_idle = self.replicas.is_journal_idle(now);
        for at in (0..self.reader.ahead.streams.len()).rev() {
            if is_idle || now >= self.reader.ahead.paused_until && !self.reader.ahead.is_reading() {
                self.advance_stream(at);
            }
            let stream = &self.reader.ahead.streams[at];
            let is_over = stream.in_flight.is_none() && self.wanted_size(stream).is_none();
            if is_over && stream.waiting.is_some() {
                // The segment was rebuilt or deleted.
                let stream = self.reader.ahead.streams.remove(at);
                self.load_waiting(stream);
            }
        }
    }

    pub(crate) fn read_ahead_deadline(&self) -> Option<Nanos> {
        let mut streams = self.reader.ahead.streams.iter();
        let is_wanted = streams.any(|stream| self.wanted_size(stream).is_some());
        let due = self
            .reader
            .ahead
            .paused_until
            .min(self.replicas.journal_idle_at());
        (is_wanted && !self.reader.ahead.is_reading()).then_some(due)
    }

    /// Gives the job of a dropped stream a read of its own.
    fn load_waiting(&mut self, stream: Stream) {
        if let Some(waiting) = stream.waiting {
            self.load_for_job(stream.slot, waiting.purpose, waiting.job, waiting.wanted);
        }
    }

    pub(super) fn on_ahead_loaded(&mut self, id: u64, bytes: &Bytes) {
        let now = self.cx.now;
        let mut streams = self.reader.ahead.streams.iter();
        let at = streams.position(|stream| stream.id == id);
        let at = at.expect("a stream outlives its read");
        let mut stream = self.reader.ahead.streams.remove(at);
        let (size, started_at) = stream.in_flight.take().expect("a read was in flight");
        let rest = now.since(started_at).min(PAUSE_MAX);
        self.reader.ahead.paused_until = now.after(rest);
        if bytes.len() < size {
            self.load_waiting(stream);
            return;
        }
        stream.pieces.push_back(bytes.clone());
        let (slot, waiting) = (stream.slot, stream.waiting.take());
        self.reader.ahead.streams.insert(0, stream);
        self.advance_if_idle(0);
        if let Some(waiting) = waiting {
            let step = Step::Read(waiting.wanted);
            self.resume_job(slot, waiting.purpose, waiting.job, step);
        }
    }
}
