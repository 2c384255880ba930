//! The extended encoding of a producer table, with the [`LogState`] and payload checksums.
//!
//! It follows a producer count of 0, where the original encoding has only zero padding. Numbers are
//! LEB128, so that ten thousand producers fit in one flush. `docs/FORMAT.md` has the layout.

use std::num::NonZeroU32;

use bytes::{Buf, BufMut, BytesMut};

use super::log_state::{LogState, Members};
use super::producer_table::{CachedSum, Producer, ProducerTable, WindowEntry};
use crate::id::{Epoch, Index, Offset, ProducerId, Sequence, Term};
use crate::limits::{APPEND_RECORD_COUNT_MAX, LOG_PRODUCER_COUNT_MAX, PRODUCER_WINDOW};

pub(super) const VERSION: u8 = 2;

pub(super) fn encode(table: &ProducerTable, out: &mut BytesMut) {
    out.put_u8(VERSION);
    put_number(out, table.state.fence);
    put_number(out, table.state.time.into());
    match &table.state.members {
        None => put_number(out, 0),
        Some(members) => {
            put_number(out, members.index.0);
            put_number(out, members.term.0);
            members.encode(out);
        }
    }
    put_number(out, table.evicted_below.unwrap_or_default().0);
    put_number(out, table.len() as u64);
    for (id, producer) in &table.producers {
        out.put_u64_le(id.0);
        put_number(out, producer.epoch.0.into());
        put_number(out, producer.window[0].sequence.0);
        out.put_u8(producer.window.len() as u8);
        let mut previous = 0;
        for entry in &producer.window {
            put_number(out, entry.first_offset.0.wrapping_sub(previous));
            put_number(out, entry.record_count.into());
            out.put_u32_le(entry.payload_sum.0.map_or(0, NonZeroU32::get));
            previous = entry.first_offset.0;
        }
    }
}

/// Decodes what follows the version byte. All appends are committed, so they are attributed to the
/// table's own `index` and `term`.
pub(super) fn decode(bytes: &mut &[u8], index: Index, term: Term) -> Option<ProducerTable> {
    let (fence, time) = (number(bytes)?, number(bytes)?);
    let members = match Index(number(bytes)?) {
        Index(0) => None,
        at => {
            let term = Term(number(bytes)?);
            Some(Members::decode(bytes, at, term)?)
        }
    };
    let mut table = ProducerTable {
        state: LogState {
            members,
            fence,
            time,
        },
        evicted_below: Some(Offset(number(bytes)?)),
        count_max: LOG_PRODUCER_COUNT_MAX,
        ..ProducerTable::default()
    };
    for _ in 0..number::<usize>(bytes).filter(|count| *count <= LOG_PRODUCER_COUNT_MAX)? {
        let id = ProducerId(bytes.try_get_u64_le().ok()?);
        if table
            .producers
            .last_key_value()
            .is_some_and(|(last, _)| *last >= id)
        {
            return None;
        }
        table
            .producers
            .insert(id, decode_producer(bytes, index, term)?);
    }
    table.is_as_of(index, term).then_some(table)
}

fn decode_producer(bytes: &mut &[u8], index: Index, term: Term) -> Option<Producer> {
    let (epoch, next) = (Epoch(number(bytes)?), Sequence(number(bytes)?));
    let count = number(bytes).filter(|count| (1..=PRODUCER_WINDOW).contains(count))?;
    let mut producer = Producer {
        epoch,
        next,
        window: Vec::new(),
    };
    let mut offset = 0_u64;
    for _ in 0..count {
        offset = offset.wrapping_add(number(bytes)?);
        let record_count =
            number(bytes).filter(|count| (1..=APPEND_RECORD_COUNT_MAX as u32).contains(count))?;
        producer.push(WindowEntry {
            sequence: producer.next,
            record_count,
            index,
            term,
            first_offset: Offset(offset),
            payload_sum: CachedSum(NonZeroU32::new(bytes.try_get_u32_le().ok()?)),
        });
    }
    Some(producer)
}

fn put_number(out: &mut BytesMut, mut value: u64) {
    while value >= 0x80 {
        out.put_u8(value as u8 | 0x80);
        value >>= 7;
    }
    out.put_u8(value as u8);
}

fn number<T: TryFrom<u128>>(bytes: &mut &[u8]) -> Option<T> {
    let mut value = 0;
    for shift in (0..u64::BITS).step_by(7) {
        let byte = bytes.try_get_u8().ok()?;
        value |= u128::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return value.try_into().ok();
        }
    }
    None
}
