//! The records of a chunk, as they are stored. A reader can visit them without a copy or an allocation.

use std::ops::Range;

use bytes::Bytes;

use super::entry::Input;
use crate::client::{Message, StoredMessage};

/// At least one record. The bytes are known to be well formed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Records {
    bytes: Bytes,
    /// The offset from which the first record's is counted.
    base: u64,
    offsets: Range<u64>,
}

#[derive(Clone, Debug)]
pub struct Record<'a> {
    pub offset: u64,
    pub term: u64,
    pub timestamp: Option<i64>,
    pub key: Option<&'a [u8]>,
    pub value: Option<&'a [u8]>,
    pub headers: Headers<'a>,
}

/// A record's names and values.
#[derive(Clone, Debug)]
pub struct Headers<'a> {
    count: u64,
    input: Input<'a>,
}

impl<'a> Iterator for Headers<'a> {
    type Item = (&'a [u8], Option<&'a [u8]>);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        self.count = self.count.checked_sub(1)?;
        Some((self.input.field()??, self.input.field()?))
    }
}

/// Reads the record after the one at `offset`.
#[inline]
fn read<'a>(input: &mut Input<'a>, offset: u64) -> Option<Record<'a>> {
    let record = Record {
        offset: Some(offset + input.bounded()?).filter(|it| *it < 1 << 60)?,
        term: input.number()?,
        timestamp: input.time()?,
        key: input.field()?,
        value: input.field()?,
        headers: Headers { count: input.number()?, input: *input },
    };
    for _ in 0..record.headers.count {
        input.field()??;
        input.field()?;
    }
    Some(record)
}

impl Records {
    /// `None` if the bytes are malformed. If the cleaner has stated their `end`, the block's checksum vouches
    /// for them, and they are not scanned.
    pub(super) fn parse(bytes: Bytes, end: Option<u64>) -> Option<Self> {
        let mut input = Input(&bytes);
        let first = read(&mut input, 0)?.offset;
        let mut last = first;
        while end.is_none() && !input.0.is_empty() {
            last = read(&mut input, last)?.offset;
        }
        Some(Self { bytes, base: 0, offsets: first..end.unwrap_or(0).max(last + 1) })
    }

    /// From the first record's offset to that after the last.
    #[must_use]
    pub fn offsets(&self) -> Range<u64> {
        self.offsets.clone()
    }

    /// The bytes that they take as stored, without compression.
    #[must_use]
    pub fn size(&self) -> usize {
        self.bytes.len()
    }

    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = Record<'_>> {
        let (mut input, mut offset) = (Input(&self.bytes), self.base);
        std::iter::from_fn(move || read(&mut input, offset).inspect(|it| offset = it.offset))
    }

    /// The messages share the chunk's buffer.
    pub fn messages(&self) -> impl Iterator<Item = StoredMessage> {
        let share = |field: &[u8]| self.bytes.slice_ref(field);
        self.iter().map(move |it| StoredMessage {
            offset: it.offset,
            term: it.term,
            message: Message {
                timestamp: it.timestamp,
                key: it.key.map(share),
                value: it.value.map(share),
                headers: it.headers.map(|it| (share(it.0), it.1.map(share))).collect(),
            },
        })
    }

    /// The records with these offsets, if there are any.
    pub(super) fn within(self, offsets: Range<u64>) -> Option<Self> {
        if offsets.start <= self.offsets.start && self.offsets.end <= offsets.end {
            return Some(self);
        }
        let (mut input, mut last) = (Input(&self.bytes), self.base);
        let (mut rest, mut base, mut first, mut size) = (input.0, last, None, 0);
        while let Some(it) = read(&mut input, last).filter(|it| it.offset < offsets.end) {
            last = it.offset;
            if last < offsets.start {
                (rest, base) = (input.0, last);
            } else {
                (first, size) = (first.or(Some(last)), rest.len() - input.0.len());
            }
        }
        Some(Self { offsets: first?..last + 1, bytes: self.bytes.slice_ref(&rest[..size]), base })
    }
}

#[cfg(test)]
mod tests {
    use super::super::entry::{Chunk, Entry};
    use super::super::run::Attempt;
    use super::*;

    #[test]
    fn every_range_of_a_chunk_has_exactly_its_messages() {
        let all = [3, 4, 9, 200].map(|offset| {
            let mut message = Message::new(vec![7; offset as usize - 3]).with_key("k");
            message.headers = vec![("name".into(), None); offset as usize % 3];
            message.timestamp = (offset > 3).then_some(-5);
            StoredMessage { offset, term: 2, message }
        });
        let mut chunk = Chunk::new(None, 3);
        all.iter().for_each(|it| chunk.push(it));
        let stored = chunk.finish(&Attempt::default());
        let Some(Entry::Chunk { records, .. }) = Entry::decode(&stored) else {
            panic!("it is a chunk");
        };
        let whole = stored[0].value.as_ref().unwrap();
        assert_eq!(records.bytes.as_ptr(), whole[2..].as_ptr(), "it is copied");
        // Older releases split every chunk, and do not state its end.
        let older = Entry::decode(&[whole.slice(..9), whole.slice(9..)].map(Message::new));
        assert!(matches!(older, Some(Entry::Chunk { records: it, .. }) if it == records));
        let bounds = [0, 3, 4, 5, 9, 10, 200, 201];
        for range in bounds.into_iter().flat_map(|start| bounds.map(|end| start..end)) {
            let expected =
                Vec::from_iter(all.iter().filter(|it| range.contains(&it.offset)).cloned());
            let offsets = expected.first().zip(expected.last());
            let offsets = offsets.map(|(first, last)| first.offset..last.offset + 1);
            let found = records.clone().within(range.clone());
            assert_eq!(found.as_ref().map(Records::offsets), offsets, "{range:?}");
            assert_eq!(Vec::from_iter(found.iter().flat_map(Records::messages)), expected);
        }
    }
}
