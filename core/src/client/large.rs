//! Cuts the body of a [large append](crate::log::block::large) into fragments, and joins them again.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::{BadBlocks, FetchedBlocks, Message, Records, RecordsBuilder};
use crate::frame::sum::Sum;
use crate::frame::writer::PayloadClaim;
use crate::id::{GroupId, Offset};
use crate::log::block::batch::Batch;
use crate::log::block::large::{FragmentsSum, INLINE_SIZE_MAX, Stub, TAG_FRAGMENT};
use crate::log::block::message::time_mark;
use crate::log::block::{Block, BlockError};

/// The payload of a fragment.
#[derive(Debug)]
pub(super) struct Fragment {
    pub(super) claim: PayloadClaim,
    pub(super) chunks: Vec<Bytes>,
}

impl Fragment {
    fn new(chunks: Vec<Bytes>) -> Self {
        let mut sum = Sum::new();
        chunks.iter().for_each(|chunk| sum.update(chunk));
        let claim = PayloadClaim {
            size: chunks.iter().map(Bytes::len).sum::<usize>() as u32,
            sum: sum.value(),
        };
        Self { claim, chunks }
    }
}

impl Records {
    /// A large append of native records. Simulations use small fragments.
    #[must_use]
    pub fn large(messages: Vec<Message>, fragment_size: usize) -> Self {
        let time = messages.iter().filter_map(|it| it.timestamp).max();
        let mut builder = RecordsBuilder::new();
        messages.into_iter().for_each(|it| builder.push_message(it));
        builder.finish().into_large(time.unwrap_or(0), false, fragment_size)
    }

    /// A large append of a payload from [`Batch::to_payload`].
    #[must_use]
    pub fn large_batch(payload: Bytes, record_count: u32, fragment_size: usize) -> Self {
        let time = Batch::of_payload(&payload).map_or(0, |it| it.max_timestamp());
        let mut builder = RecordsBuilder::new();
        builder.push_batch(payload, record_count);
        builder.finish().into_large(time, true, fragment_size)
    }

    fn into_large(self, time: i64, is_batch: bool, fragment_size: usize) -> Self {
        // A stub has room for a little more than a fragment.
        let is_inline = self.size() <= INLINE_SIZE_MAX.min(fragment_size + fragment_size / 256);
        let (inline, fragments) = match is_inline {
            true => (self.chunks(), Vec::new()),
            false => (&[][..], cut(self.chunks(), fragment_size)),
        };
        let mut sum = FragmentsSum::default();
        for it in &fragments {
            sum.add(it.claim.size, it.claim.sum);
        }
        let stub = Stub {
            body_size: self.size() as u32,
            fragment_count: sum.count,
            fragments_sum: sum.sum,
            time_mark: time_mark(time),
            is_batch,
        };
        let chunks = [&[stub.encode()], inline].concat();
        Self::of_stub(chunks, self.record_count(), Arc::from(fragments))
    }
}

fn cut(body: &[Bytes], size: usize) -> Vec<Fragment> {
    let (mut fragments, mut room) = (Vec::new(), 0);
    for mut chunk in body.iter().cloned() {
        while !chunk.is_empty() {
            if room == 0 {
                fragments.push(vec![Bytes::from_static(&[TAG_FRAGMENT])]);
                room = size;
            }
            let part = chunk.split_to(room.min(chunk.len()));
            room -= part.len();
            fragments.last_mut().expect("one was added").push(part);
        }
    }
    fragments.into_iter().map(Fragment::new).collect()
}

/// The fragments that a fetched stub needs. Fetch each with `Isolation::Fragment`, and check them in order.
#[derive(Clone, Debug)]
pub struct Fragments {
    /// The indexes of their blocks.
    pub indexes: Range<u64>,
    /// The stub's first offset.
    pub offset: Offset,
    /// The offset after its last record.
    pub end: Offset,
    group: GroupId,
    stub: Stub,
    checked: FragmentsSum,
}

impl Fragments {
    /// `None` unless the block is a stub with fragments.
    #[must_use]
    pub fn of(block: &Block<'_>) -> Option<Self> {
        let (stub, header) = (block.stub()?, block.header());
        let first = header.index.0.saturating_sub(stub.fragment_count.into());
        (stub.fragment_count > 0).then_some(Self {
            indexes: first..header.index.0,
            group: header.group,
            offset: header.first_offset,
            end: header.next_offset(),
            stub,
            checked: FragmentsSum::default(),
        })
    }

    /// Whether one of its records may have this timestamp or a later one.
    #[must_use]
    pub fn reaches(&self, timestamp: i64) -> bool {
        self.stub.time_mark >= time_mark(timestamp)
    }

    #[must_use]
    pub fn body_size(&self) -> usize {
        self.stub.body_size as usize
    }

    /// The block of the next fragment. None may be used unless the last is accepted, too.
    pub fn check<'a>(&mut self, fetched: &'a FetchedBlocks) -> Result<Block<'a>, BadBlocks> {
        let block = fetched.first_block()?;
        let (header, append) = (block.header(), block.appends().next());
        if header.group != self.group {
            let group = header.group;
            return Err(BadBlocks::Foreign { group });
        }
        let append =
            append.filter(|_| block.fragment().is_some() && header.first_offset == self.offset);
        let append = append.ok_or(BadBlocks::Unsound(BlockError::Kind))?.header;
        self.checked.add(append.payload_size, append.payload_sum);
        match self.checked.count < self.stub.fragment_count || self.stub.has(self.checked) {
            true => Ok(block),
            false => Err(BadBlocks::Unsound(BlockError::PayloadSum)),
        }
    }
}
