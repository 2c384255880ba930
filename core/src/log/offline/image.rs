//! Builds the files of a new replica from records that were fetched from another cluster.
//!
//! Records keep their offsets and terms. A fetch omits blocks without records, so the blocks get new
//! indexes and a new checksum chain. Every replica that is given the same blocks builds the same chain.

use bytes::{Bytes, BytesMut};

use super::rebuild::{base_of, entry_of};
use crate::id::{Epoch, GroupId, Index, NodeId, Offset, ProducerId, Term};
use crate::limits::{CATCH_UP_SIZE, SECTOR_SIZE};
use crate::log::block::builder::{BlockBuilder, BlockStart, block_size};
use crate::log::block::message::Message;
use crate::log::block::{AppendHeader, Block, BlockKind, opaque_append, trim_append};
use crate::log::journal::checkpoint::Checkpoint;
use crate::log::recovery::{Identity, recover};
use crate::log::segment::footer::FooterBuilder;
use crate::log::segment::{SegmentHeader, SegmentState};
use crate::log::state::log_state::Change;
use crate::log::state::producers::Producers;
use crate::log::state::transactions::{OpenTransaction, Step, Ticket};
use crate::log::time_index::TimeIndexWriter;
use crate::log::{Base, Entry, HardState, Journal, Store};

/// Producers in all checkpoints of a shard. With 200 bytes each, they take under 24 MiB.
const PRODUCER_COUNT_MAX: usize = 120_000;

/// Bytes for the end of a segment's file.
#[derive(Debug)]
pub struct SegmentPart {
    /// The segment's number.
    pub segment: u32,
    /// The file's size so far.
    pub position: u64,
    /// What follows.
    pub bytes: Vec<u8>,
}

/// The segments of one log.
#[derive(Debug)]
pub struct LogImage {
    /// Of the active segment, or of the first before it has begun.
    header: SegmentHeader,
    /// Of the active segment.
    footer: Option<FooterBuilder>,
    segment_size_max: u64,
    first_segment: u32,
    voters: Vec<NodeId>,
    producers: Producers,
    last: Base,
    time_index: TimeIndexWriter,
    /// The last one is of the active segment.
    parts: Vec<SegmentPart>,
}

impl LogImage {
    /// `header` has the log's identity, the time, and the offset of the first block. `log_count` is that of
    /// the cluster.
    #[must_use]
    pub fn new(
        header: SegmentHeader,
        voters: Vec<NodeId>,
        segment_size_max: u64,
        log_count: usize,
    ) -> Self {
        // Index 1 and segment 0 start at offset 0. Other logs continue after a block that no replica has.
        let skipped = u32::from(header.first_offset.0 > 0);
        let last = Base {
            index: Index(skipped.into()),
            term: Term(skipped.into()),
            sum: skipped,
            next_offset: header.first_offset,
        };
        let mut producers = Producers::new(<_>::default(), last.index);
        producers.extend(PRODUCER_COUNT_MAX / log_count.max(1));
        Self {
            header: SegmentHeader { segment: skipped, previous_size: 0, ..header },
            footer: None,
            segment_size_max,
            first_segment: skipped,
            voters,
            producers,
            last,
            time_index: TimeIndexWriter::default(),
            parts: Vec::new(),
        }
    }

    /// Adds the block that starts at the log's end.
    pub fn push(&mut self, block: &Block<'_>) {
        assert_eq!(block.header().first_offset, self.last.next_offset);
        self.index_times(block);
        let size = u64::from(block.header().size);
        if self.footer.is_some() && self.size() + size > self.segment_size_max {
            self.seal_segment();
        }
        if self.footer.is_none() {
            self.begin_segment();
        }
        let (position, index) = (self.size(), self.last.index.next());
        let out = &mut self.parts.last_mut().expect("a segment has begun").bytes;
        let block = block.write_chained(out, index, self.last.sum);
        self.producers.note_block(&block);
        self.producers.settle_through(index);
        let footer = self.footer.as_mut().expect("a segment has begun");
        footer.push(&entry_of(block.header()), index, position, self.last.term);
        self.last = base_of(block.header());
    }

    /// Adds an index block before this block, if a leader would.
    fn index_times(&mut self, block: &Block<'_>) {
        // All blocks are committed, so their terms do not matter.
        let entry = Entry { term: Term(1), ..entry_of(block.header()) };
        if entry.record_count > 0
            && block.stub().is_none()
            && self.time_index.is_due(CATCH_UP_SIZE, entry.term, entry.first_offset.0)
            && let Some(payload) = self.time_index.close_interval(self.producers.state().time)
        {
            self.push_append(BlockKind::Configuration, &opaque_append(&payload), &payload);
        }
        self.time_index.on_block(&entry, block.own_time_mark());
    }

    /// Adds one append of these records.
    pub fn push_messages(&mut self, messages: &[Message]) {
        let (header, payload) = append_of(messages, self.last.next_offset);
        self.push_append(BlockKind::Records, &header, &payload);
    }

    /// Removes the bytes that are ready to be written.
    pub fn take_parts(&mut self) -> Vec<SegmentPart> {
        let next = self.parts.last().map(|part| SegmentPart {
            position: self.size(),
            bytes: Vec::new(),
            ..*part
        });
        std::mem::replace(&mut self.parts, Vec::from_iter(next))
    }

    /// Ends the `open` transactions, of which those of the `committed` producers commit. Sets the fencing
    /// token and the log's start. Returns the remaining bytes, and the checkpoint unless the log has no block.
    #[must_use]
    pub fn finish(
        mut self,
        start: Offset,
        fence: u64,
        open: &[OpenTransaction],
        committed: &[u64],
    ) -> (Vec<SegmentPart>, Option<Checkpoint>) {
        let mut transactions = self.producers.state().transactions.clone();
        let mut open = open.to_vec();
        open.sort_by_key(|it| it.first_offset);
        transactions.open = open.clone();
        let ticket = transactions.ticket.max(Ticket::LEAST);
        for transaction in open {
            let commits = committed.contains(&transaction.producer);
            let marker = transactions.marker(transaction, commits, ticket, self.last.next_offset);
            transactions.apply(&Step::End(marker));
            let (header, payload) = marker.append();
            self.push_append(BlockKind::Records, &header, &payload);
        }
        if fence > 0 {
            let payload = Change::Fence(fence).payload();
            self.push_append(BlockKind::Configuration, &opaque_append(&payload), &payload);
        }
        if start.0 > 0 {
            let (header, payload) = trim_append(start);
            self.push_append(BlockKind::Trim, &header, &payload);
        }
        let checkpoint = self.footer.take().map(|footer| Checkpoint {
            group: self.header.group,
            index: self.last.index,
            term: self.last.term,
            block_sum: self.last.sum,
            next_offset: self.last.next_offset,
            segment: self.header.segment,
            segment_size: self.pad(),
            blocks_sum: footer.blocks_sum(),
            start,
            first_segment: self.first_segment,
            restores: false,
            producers: self.producers.snapshot_at(self.last.index),
        });
        (self.parts, checkpoint)
    }

    fn push_append(&mut self, kind: BlockKind, header: &AppendHeader, payload: &[u8]) {
        let (group, time) = (self.header.group, self.producers.state().time);
        let bytes = unchained_block(group, kind, self.last, time, (header, payload));
        self.push(&Block::check(&bytes).expect("the block is valid"));
    }

    /// The size of the active segment.
    fn size(&self) -> u64 {
        let part = self.parts.last().expect("a segment has begun");
        part.position + part.bytes.len() as u64
    }

    /// Fills the active segment's last sector, and returns the segment's size.
    fn pad(&mut self) -> u64 {
        let size = self.size().next_multiple_of(SECTOR_SIZE as u64);
        let part = self.parts.last_mut().expect("a segment has begun");
        part.bytes.resize((size - part.position) as usize, 0);
        size
    }

    fn begin_segment(&mut self) {
        let last = self.last;
        let state = SegmentState::new(&self.voters, self.producers.snapshot_at(last.index));
        let (place, state) = state.encode(last.index, last.term);
        self.header = SegmentHeader {
            first_index: last.index.next(),
            first_offset: last.next_offset,
            previous_term: last.term,
            previous_sum: last.sum,
            state: place,
            ..self.header
        };
        self.footer = Some(FooterBuilder::new(place.head_size.into()));
        self.parts.push(SegmentPart {
            segment: self.header.segment,
            position: 0,
            bytes: [&self.header.encode()[..], &state].concat().repeat(2),
        });
    }

    fn seal_segment(&mut self) {
        let (size, header) = (self.pad(), self.header);
        let footer = self.footer.take().expect("a segment has begun");
        let footer = footer.footer(header, self.last, size, header.made_at);
        let part = self.parts.last_mut().expect("a segment has begun");
        part.bytes.extend(footer.encode());
        (self.header.segment, self.header.previous_size) = (header.segment + 1, size);
    }
}

/// The append of these records at a log's `end`.
pub(crate) fn append_of(messages: &[Message], end: Offset) -> (AppendHeader, Vec<u8>) {
    let mut payload = Vec::new();
    for message in messages {
        message.encode_prefix(&mut payload);
        payload.extend_from_slice(message.value.as_deref().unwrap_or_default());
    }
    let header = AppendHeader {
        // An earlier restore has used another id.
        producer: ProducerId(end.0 + 1),
        epoch: Epoch(1),
        record_count: messages.len() as u32,
        ..opaque_append(&payload)
    };
    (header, payload)
}

/// A block of one append that follows `last`, but has no position in the chain of checksums.
pub(crate) fn unchained_block(
    group: GroupId,
    kind: BlockKind,
    last: Base,
    time_mark: u32,
    (header, payload): (&AppendHeader, &[u8]),
) -> BytesMut {
    let start = BlockStart {
        group,
        kind,
        index: Index(1),
        term: last.term.max(Term(1)),
        first_offset: last.next_offset,
        previous_sum: 0,
        commit: Index(0),
    };
    let mut bytes = BytesMut::with_capacity(block_size(payload.len()));
    let mut builder = BlockBuilder::begin(&mut bytes, start);
    if kind == BlockKind::Records {
        (builder.allows_attributes, builder.time_mark) = (true, time_mark);
    }
    let pushed = builder.push(&mut bytes, header, std::iter::once(payload));
    pushed.expect("the append is valid");
    builder.finish(&mut bytes).expect("the block has an append");
    bytes
}

/// Passes to `write` what turns a journal of zeros into one with these checkpoints.
pub fn write_journal<E>(
    identity: &Identity,
    checkpoints: &[Checkpoint],
    mut write: impl FnMut(&Store) -> Result<(), E>,
) -> Result<(), E> {
    let mut zeros = |_, _, size| Ok(Bytes::from(vec![0; size]));
    let recovered = recover(identity, &mut zeros).expect("zeros are an empty journal");
    let mut journal = Journal::open(recovered.journal);
    let mut drain = |journal: &mut Journal| {
        while let Some(store) = journal.next_store() {
            write(&store)?;
            journal.stored(store.write);
        }
        Ok(())
    };
    for checkpoint in checkpoints {
        drain(&mut journal)?;
        let (group, term) = (checkpoint.group, checkpoint.term);
        journal.open_lsn().expect("the state of all logs fits");
        journal.put_hard_state(group, HardState { term, vote: None });
        let added = journal.put_checkpoint(checkpoint);
        added.expect("the state of all logs fits");
    }
    journal.seal();
    drain(&mut journal)
}
