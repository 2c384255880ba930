//! The bytes of the kept log. See "Kept logs" in docs/FORMAT.md.

use bytes::{Buf, BufMut, Bytes};

use super::manifest::{Manifest, Span};
use super::marks::Marks;
use crate::client::{Message, StoredMessage};

/// An entry is split into two records, because a chunk with a largest record exceeds the record limit.
pub(super) const RECORD_COUNT: u64 = 2;
const CHUNK: u8 = 1;
const MANIFEST: u8 = 2;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Entry {
    /// The position of the manifest that was current when it was written, and at least one record.
    Chunk(Option<u64>, Vec<StoredMessage>),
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
        Self {
            bytes,
            last_offset: 0,
            span: Span {
                first_offset,
                time_max: None,
            },
        }
    }

    pub(super) fn size(&self) -> usize {
        self.bytes.len()
    }

    pub(super) fn push(&mut self, record: &StoredMessage) {
        let (out, message) = (&mut self.bytes, &record.message);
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

    pub(super) fn finish(self) -> [Bytes; 2] {
        split(self.bytes)
    }
}

impl Manifest {
    pub(super) fn encode(&self) -> [Bytes; 2] {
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
        split(out)
    }
}

impl Entry {
    pub(super) fn decode(records: &[Bytes]) -> Option<Self> {
        let [_, _] = records else { return None };
        let mut input = Input(records.concat().into());
        let entry = match input.0.try_get_u8().ok()? {
            CHUNK => input.chunk()?,
            MANIFEST => Self::Manifest(input.manifest()?),
            _ => return None,
        };
        input.0.is_empty().then_some(entry)
    }
}

fn split(bytes: Vec<u8>) -> [Bytes; 2] {
    let mut first = Bytes::from(bytes);
    let second = first.split_off(first.len() / 2);
    [first, second]
}

fn put_number(out: &mut Vec<u8>, mut number: u64) {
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
struct Input(Bytes);

impl Input {
    fn number(&mut self) -> Option<u64> {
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
    fn bounded(&mut self) -> Option<u64> {
        self.number().filter(|it| *it < 1 << 60)
    }

    fn optional(&mut self) -> Option<Option<u64>> {
        Some(self.bounded()?.checked_sub(1))
    }

    fn time(&mut self) -> Option<Option<i64>> {
        match self.0.try_get_u8().ok()? {
            0 => Some(None),
            1 => self.0.try_get_i64_le().ok().map(Some),
            _ => None,
        }
    }

    fn field(&mut self) -> Option<Option<Bytes>> {
        match self.optional()? {
            None => Some(None),
            Some(size) => {
                (size <= self.0.len() as u64).then(|| Some(self.0.split_to(size as usize)))
            }
        }
    }

    fn chunk(&mut self) -> Option<Entry> {
        let (manifest_at, mut offset, mut records) = (self.optional()?, 0_u64, Vec::new());
        while records.is_empty() || !self.0.is_empty() {
            offset = Some(offset + self.bounded()?).filter(|it| *it < 1 << 60)?;
            let term = self.number()?;
            let message = Message {
                timestamp: self.time()?,
                key: self.field()?,
                value: self.field()?,
                headers: (0..self.number()?)
                    .map(|_| Some((self.field()??, self.field()?)))
                    .collect::<Option<_>>()?,
            };
            records.push(StoredMessage {
                offset,
                term,
                message,
            });
        }
        Some(Entry::Chunk(manifest_at, records))
    }

    fn manifest(&mut self) -> Option<Manifest> {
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
            it.index.push(Span {
                first_offset: self.bounded()?,
                time_max: self.time()?,
            });
        }
        for marks in [&mut it.appended, &mut it.cleaned] {
            for _ in 0..self.number()? {
                marks.add(self.bounded()?, self.number()?);
            }
        }
        Some(it)
    }
}
