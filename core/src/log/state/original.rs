//! The producer table of release 0.1.0, which sealed segments and old checkpoints still hold. It has no log state, and does not
//! record evictions. Only the table of an empty log is still written in this form.

use bytes::{BufMut, BytesMut};

use super::producer_table::{
    CachedSum, PRODUCER_SIZE, Producer, ProducerTable, WINDOW_ENTRY_SIZE, WindowEntry,
};
use crate::id::{Epoch, Index, Offset, ProducerId, Sequence, Term};
use crate::limits::{APPEND_RECORD_COUNT_MAX, PRODUCER_COUNT_MAX, PRODUCER_WINDOW};
use crate::log::block::fields::{u32_at, u64_at};
use crate::log::block::item::ItemError;

pub(super) fn encode(table: &ProducerTable, index: Index, term: Term, out: &mut BytesMut) {
    for (id, producer) in &table.producers {
        out.put_u64_le(id.0);
        out.put_u64_le(producer.next.0);
        out.put_u32_le(producer.epoch.0);
        out.put_u32_le(producer.window.len() as u32);
        for entry in &producer.window {
            assert!(entry.index <= index && entry.term <= term, "a table as of its index");
            out.put_u64_le(entry.first_offset.0);
            out.put_u32_le(entry.record_count);
            out.put_u32_le(back(index.0, entry.index.0));
            out.put_u32_le(back(term.0, entry.term.0));
        }
    }
}

/// Decodes `count` producers as of (`index`, `term`). Also returns the bytes consumed.
pub(super) fn decode(
    bytes: &[u8],
    count: usize,
    index: Index,
    term: Term,
) -> Result<(ProducerTable, usize), ItemError> {
    if count > PRODUCER_COUNT_MAX {
        return Err(ItemError::Contradiction);
    }
    let mut table = ProducerTable::default();
    let mut at = 0;
    for _ in 0..count {
        let Some(head) = bytes.get(at..at + PRODUCER_SIZE) else {
            return Err(ItemError::Truncated);
        };
        let id = ProducerId(u64_at(head, 0));
        let window_count = u32_at(head, 20) as usize;
        if !(1..=PRODUCER_WINDOW).contains(&window_count) {
            return Err(ItemError::Contradiction);
        }
        at += PRODUCER_SIZE;
        let Some(window) = bytes.get(at..at + window_count * WINDOW_ENTRY_SIZE) else {
            return Err(ItemError::Truncated);
        };
        at += window.len();
        let mut producer = Producer {
            epoch: Epoch(u32_at(head, 16)),
            next: Sequence(u64_at(head, 8)),
            window: vec![WindowEntry::default(); window_count],
        };
        decode_window(window, &mut producer, index, term)?;
        let ascending = table.producers.last_key_value().is_none_or(|(last, _)| *last < id);
        if !ascending {
            return Err(ItemError::Contradiction);
        }
        table.producers.insert(id, producer);
    }
    Ok((table, at))
}

/// Decodes a window, newest first. Sequences are not stored, but derived from the record counts.
fn decode_window(
    bytes: &[u8],
    producer: &mut Producer,
    index: Index,
    term: Term,
) -> Result<(), ItemError> {
    let mut next = producer.next.0;
    for (position, bytes) in bytes.as_chunks::<WINDOW_ENTRY_SIZE>().0.iter().enumerate().rev() {
        let record_count = u32_at(bytes, 8);
        if record_count == 0 || record_count as usize > APPEND_RECORD_COUNT_MAX {
            return Err(ItemError::Contradiction);
        }
        let sequence = next.checked_sub(u64::from(record_count));
        let index = index.0.checked_sub(u64::from(u32_at(bytes, 12)));
        let term = term.0.checked_sub(u64::from(u32_at(bytes, 16)));
        let (Some(sequence), Some(index), Some(term)) = (sequence, index, term) else {
            return Err(ItemError::Contradiction);
        };
        producer.window[position] = WindowEntry {
            sequence: Sequence(sequence),
            record_count,
            index: Index(index),
            term: Term(term),
            first_offset: Offset(u64_at(bytes, 0)),
            payload_sum: CachedSum(None),
        };
        next = sequence;
    }
    Ok(())
}

fn back(from: u64, to: u64) -> u32 {
    u32::try_from(from - to).unwrap_or(u32::MAX)
}
