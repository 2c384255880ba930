//! The bytes of the kept log. See "Kept logs" in docs/reference/disk-format.md.

use bytes::{Buf, BufMut, Bytes};

use super::manifest::{History, Manifest, Span, Witness};
use super::marks::Marks;
use super::records::Records;
use super::run::{Attempt, Goal, RECORD_OVERHEAD_MAX};
use crate::client::{Message, StoredMessage};
use crate::limits::RECORD_SIZE_MAX;

/// An entry is split into two records, because a chunk with a largest record exceeds the record limit.
pub(super) const RECORD_COUNT: u64 = 2;
const CHUNK: u8 = 1;
const MANIFEST: u8 = 2;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Entry {
    Chunk {
        /// The position of the manifest that was current when it was written.
        manifest_at: Option<u64>,
        /// The run that wrote it. Release 0.1.2 does not store that.
        attempt: Option<Attempt>,
        records: Records,
    },
    Manifest(Manifest),
}

/// A chunk in the making.
pub(super) struct Chunk {
    bytes: Vec<u8>,
    last_offset: u64,
    pub(super) span: Span,
}

impl Chunk {
    pub(super) fn new(manifest_at: Option<u64>, first_offset: u64) -> Self {
        let mut bytes = vec![CHUNK];
        put_optional(&mut bytes, manifest_at);
        Self { bytes, last_offset: 0, span: Span { first_offset, time_max: None, size: 0 } }
    }

    pub(super) fn size(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn push(&mut self, record: &StoredMessage) {
        let (out, message) = (&mut self.bytes, &record.message);
        // Otherwise the fields after a large value would double the buffer.
        out.reserve(message.size() + RECORD_OVERHEAD_MAX as usize);
        put_number(out, record.offset - self.last_offset);
        put_number(out, record.term);
        put_time(out, message.timestamp);
        put_field(out, message.key.as_deref());
        put_field(out, message.value.as_deref());
        put_number(out, message.headers.len() as u64);
        for (name, value) in &message.headers {
            put_field(out, Some(name));
            put_field(out, value.as_deref());
        }
        self.last_offset = record.offset;
        self.span.time_max = self.span.time_max.max(message.timestamp);
    }

    /// The offset after its last record.
    pub(super) fn end(&self) -> u64 {
        self.last_offset + 1
    }

    pub(super) fn finish(self, attempt: &Attempt) -> [Message; 2] {
        let (mut key, goal) = (Vec::new(), &attempt.goal);
        put_witness(&mut key, attempt.witness);
        let offsets = [goal.replacing_end, goal.end, goal.tombstone_end];
        for number in [attempt.base, goal.lag_min_ms, goal.tombstone_ms]
            .into_iter()
            .chain(offsets)
            .chain([self.end(), self.size() as u64])
        {
            put_number(&mut key, number);
        }
        split(Some(key), self.bytes)
    }
}

impl Manifest {
    pub(super) fn encode(&self) -> [Message; 2] {
        let mut out = vec![MANIFEST];
        for number in [self.start, self.end, self.base, self.chunk_count, self.size] {
            put_number(&mut out, number);
        }
        put_optional(&mut out, self.first_tombstone);
        put_number(&mut out, self.stride);
        for span in &self.index {
            put_number(&mut out, span.first_offset);
            put_time(&mut out, span.time_max);
        }
        for Marks(marks) in [&self.appended, &self.cleaned] {
            put_number(&mut out, marks.len() as u64);
            for (offset, time) in marks {
                put_number(&mut out, *offset);
                put_number(&mut out, *time);
            }
        }
        split(self.encode_key(), out)
    }

    /// The fields that release 0.1.2 lacks. It ignores keys, and drops them when it rewrites a manifest.
    fn encode_key(&self) -> Option<Vec<u8>> {
        let (History::Known(witness), mut key) = (self.history, Vec::new()) else {
            return None;
        };
        put_witness(&mut key, witness);
        if self.is_measured {
            put_number(&mut key, self.waste);
            self.index.iter().for_each(|span| put_number(&mut key, span.size));
            if self.era > 0 {
                put_number(&mut key, self.era);
            }
        }
        Some(key)
    }
}

impl Entry {
    pub(super) fn decode([first, second]: &[Message; 2]) -> Option<Self> {
        let bytes = match (first.value.as_ref()?, second.value.as_deref()?) {
            (whole, []) => whole.clone(),
            (first, second) => [first, second].concat().into(),
        };
        let (mut input, mut key) = (Input(&bytes), first.key.as_deref().map(Input));
        match input.0.try_get_u8().ok()? {
            CHUNK => Some(Self::Chunk {
                manifest_at: input.optional()?,
                attempt: key.as_mut().and_then(Input::attempt),
                records: Records::parse(
                    bytes.slice_ref(input.0),
                    key.and_then(|mut it| it.chunk_end(bytes.len())),
                )?,
            }),
            MANIFEST => input.manifest(key).filter(|_| input.0.is_empty()).map(Self::Manifest),
            _ => None,
        }
    }
}

/// Whether an entry that starts with these bytes is a manifest.
pub(super) fn is_manifest(first: &[u8]) -> bool {
    first.first() == Some(&MANIFEST)
}

fn split(key: Option<Vec<u8>>, bytes: Vec<u8>) -> [Message; 2] {
    let mut first = Bytes::from(bytes);
    // A reader has to join two parts, which copies them.
    let at = (first.len() / 2).max(RECORD_SIZE_MAX / 2);
    let second = first.split_off(at.min(first.len()));
    let mut first = Message::new(first);
    first.key = key.map(Bytes::from);
    [first, Message::new(second)]
}

fn put_witness(out: &mut Vec<u8>, witness: Witness) {
    put_number(out, witness.end);
    out.put_u32_le(witness.sum);
}

pub(super) fn put_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

fn put_optional(out: &mut Vec<u8>, number: Option<u64>) {
    put_number(out, number.map_or(0, |it| it + 1));
}

fn put_time(out: &mut Vec<u8>, time: Option<i64>) {
    out.push(time.is_some().into());
    time.into_iter().for_each(|time| out.put_i64_le(time));
}

fn put_field(out: &mut Vec<u8>, field: Option<&[u8]>) {
    put_optional(out, field.map(|it| it.len() as u64));
    out.extend_from_slice(field.unwrap_or_default());
}

/// The outer `None` of each result means that the bytes are malformed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Input<'a>(pub(super) &'a [u8]);

impl<'a> Input<'a> {
    #[inline]
    pub(super) fn number(&mut self) -> Option<u64> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let byte = self.0.try_get_u8().ok()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(number);
            }
        }
        None
    }

    /// A number that is small enough for sums and products with small factors.
    #[inline]
    pub(super) fn bounded(&mut self) -> Option<u64> {
        self.number().filter(|it| *it < 1 << 60)
    }

    #[inline]
    fn optional(&mut self) -> Option<Option<u64>> {
        Some(self.bounded()?.checked_sub(1))
    }

    #[inline]
    pub(super) fn time(&mut self) -> Option<Option<i64>> {
        match self.0.try_get_u8().ok()? {
            0 => Some(None),
            1 => self.0.try_get_i64_le().ok().map(Some),
            _ => None,
        }
    }

    #[inline]
    pub(super) fn field(&mut self) -> Option<Option<&'a [u8]>> {
        match self.optional()? {
            None => Some(None),
            Some(size) => self.0.split_off(..usize::try_from(size).ok()?).map(Some),
        }
    }

    fn witness(&mut self) -> Option<Witness> {
        Some(Witness { end: self.bounded()?, sum: self.0.try_get_u32_le().ok()? })
    }

    fn attempt(&mut self) -> Option<Attempt> {
        Some(Attempt {
            witness: self.witness()?,
            base: self.bounded()?,
            goal: Goal {
                lag_min_ms: self.number()?,
                tombstone_ms: self.number()?,
                replacing_end: self.bounded()?,
                end: self.bounded()?,
                tombstone_end: self.bounded()?,
            },
        })
    }

    /// The offset after a chunk's last record, if the key is for a chunk of this size.
    fn chunk_end(&mut self, size: usize) -> Option<u64> {
        self.bounded().filter(|_| self.number() == Some(size as u64))
    }

    fn manifest(&mut self, key: Option<Self>) -> Option<Manifest> {
        let mut it = Manifest {
            start: self.bounded()?,
            end: self.bounded()?,
            base: self.bounded()?,
            chunk_count: self.bounded()?,
            size: self.bounded()?,
            first_tombstone: self.optional()?,
            stride: self.bounded().filter(|it| *it > 0)?,
            ..Manifest::default()
        };
        for _ in 0..it.chunk_count.div_ceil(it.stride) {
            it.index.push(Span { first_offset: self.bounded()?, time_max: self.time()?, size: 0 });
        }
        for marks in [&mut it.appended, &mut it.cleaned] {
            for _ in 0..self.number()? {
                marks.add(self.bounded()?, self.number()?);
            }
        }
        (it.history, it.is_measured) = (History::Unknown, it.chunk_count == 0);
        if let Some(mut key) = key {
            it.history = History::Known(key.witness()?);
            if !key.0.is_empty() {
                (it.is_measured, it.waste) = (true, key.bounded()?);
                for span in &mut it.index {
                    span.size = key.bounded()?;
                }
                it.era = key.number().unwrap_or(0);
                let sum = it.index.iter().try_fold(0_u64, |sum, it| sum.checked_add(it.size));
                (sum == Some(it.size)).then_some(())?;
            }
        }
        Some(it)
    }
}
