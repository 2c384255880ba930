//! The extended encoding of a producer table, with the [`LogState`] and payload checksums.
//!
//! It follows a producer count of 0, where the original encoding has only zero padding. Numbers are
//! LEB128, so that ten thousand producers fit in one flush. `docs/reference/disk-format.md` has the
//! layout.

use std::num::NonZeroU32;

use bytes::{Buf, BufMut, BytesMut};

use super::archived::Archived;
use super::log_state::{LogState, Members};
use super::producer_table::{CachedSum, Producer, ProducerTable, WindowEntry};
use super::transactions::{OpenTransaction, Ticket, Transactions};
use crate::id::{Epoch, Index, Offset, ProducerId, Sequence, Term};
use crate::limits::{
    APPEND_RECORD_COUNT_MAX, LOG_PRODUCER_COUNT_MAX, LOG_TRANSACTION_COUNT_MAX, PRODUCER_WINDOW,
};

const VERSION: u8 = 2;
/// The same, with transactions after the time.
const VERSION_TRANSACTIONS: u8 = 3;
/// The end of large appends, and then all of one of the other versions.
const VERSION_LARGE: u8 = 4;
/// The archived objects, and then all of one of the other versions.
const VERSION_ARCHIVED: u8 = 5;
pub(super) const VERSIONS: [u8; 4] =
    [VERSION, VERSION_TRANSACTIONS, VERSION_LARGE, VERSION_ARCHIVED];

pub(super) fn encode(table: &ProducerTable, out: &mut BytesMut) {
    if let Some(archived) = &table.state.archived {
        out.put_u8(VERSION_ARCHIVED);
        archived.encode(out);
    }
    if table.state.large_end > Offset(0) {
        out.put_u8(VERSION_LARGE);
        put_number(out, table.state.large_end.0);
    }
    let transactions = Some(&table.state.transactions).filter(|it| !it.is_unused());
    out.put_u8(transactions.map_or(VERSION, |_| VERSION_TRANSACTIONS));
    put_number(out, table.state.fence);
    put_number(out, table.state.time.into());
    if let Some(transactions) = transactions {
        encode_transactions(transactions, out);
    }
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

fn encode_transactions(transactions: &Transactions, out: &mut BytesMut) {
    transactions.ticket.encode(out);
    put_number(out, transactions.abort_count);
    for offset in &transactions.aborts {
        put_number(out, *offset);
    }
    put_number(out, transactions.open.len() as u64);
    transactions.open.iter().for_each(|it| it.encode(out));
}

fn decode_transactions(bytes: &mut &[u8]) -> Option<Transactions> {
    let ticket = Ticket::decode(bytes).filter(|it| *it != Ticket::default())?;
    let abort_count = number(bytes).filter(|count| *count < u64::MAX)?;
    let aborts = (0..u64::count_ones(abort_count)).map(|_| number(bytes));
    let aborts = aborts.collect::<Option<_>>()?;
    let count: usize = number(bytes).filter(|count| *count <= LOG_TRANSACTION_COUNT_MAX)?;
    let open = (0..count).map(|_| OpenTransaction::decode(bytes));
    Some(Transactions { ticket, open: open.collect::<Option<_>>()?, abort_count, aborts })
}

/// All appends are committed, so they are attributed to the table's own `index` and `term`.
pub(super) fn decode(bytes: &mut &[u8], index: Index, term: Term) -> Option<ProducerTable> {
    let (mut version, mut large_end) = (bytes.try_get_u8().ok()?, Offset(0));
    let mut archived = None;
    if version == VERSION_ARCHIVED {
        archived = Some(Archived::decode(bytes)?.into());
        version = bytes.try_get_u8().ok()?;
    }
    if version == VERSION_LARGE {
        large_end = Offset(number(bytes).filter(|it| *it > 0)?);
        version = bytes.try_get_u8().ok()?;
    }
    let (fence, time) = (number(bytes)?, number(bytes)?);
    let transactions = match version {
        VERSION => Transactions::default(),
        VERSION_TRANSACTIONS => decode_transactions(bytes)?,
        _ => return None,
    };
    let members = match Index(number(bytes)?) {
        Index(0) => None,
        at => {
            let term = Term(number(bytes)?);
            Some(Members::decode(bytes, at, term)?)
        }
    };
    let mut table = ProducerTable {
        state: LogState { members, fence, time, transactions, large_end, archived },
        evicted_below: Some(Offset(number(bytes)?)),
        count_max: LOG_PRODUCER_COUNT_MAX,
        ..ProducerTable::default()
    };
    for _ in 0..number::<usize>(bytes).filter(|count| *count <= LOG_PRODUCER_COUNT_MAX)? {
        let id = ProducerId(bytes.try_get_u64_le().ok()?);
        if table.producers.last_key_value().is_some_and(|(last, _)| *last >= id) {
            return None;
        }
        table.producers.insert(id, decode_producer(bytes, index, term)?);
    }
    table.is_as_of(index, term).then_some(table)
}

fn decode_producer(bytes: &mut &[u8], index: Index, term: Term) -> Option<Producer> {
    let (epoch, next) = (Epoch(number(bytes)?), Sequence(number(bytes)?));
    let count = number(bytes).filter(|count| (1..=PRODUCER_WINDOW).contains(count))?;
    let mut producer = Producer { epoch, next, window: Vec::new() };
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::id::NodeId;
    use crate::limits::LOG_STATE_SIZE_MAX;
    use crate::log::block::AppendHeader;
    use crate::log::producers::{ProducerRefusal, Producers, Verdict};
    use crate::log::state::configuration::Configuration;
    use crate::log::state::log_state::Change;
    use crate::log::state::transactions::{Stability, Step};

    const AT: (Index, Term) = (Index(9), Term(4));

    fn note(producers: &mut Producers, id: u64, sequence: u64, record_count: u32, offset: u64) {
        let header = AppendHeader {
            payload_sum: 0x0403_0201,
            payload_size: 0,
            producer: ProducerId(id),
            sequence: Sequence(sequence),
            epoch: Epoch(u32::MAX),
            record_count,
        };
        producers.note(AT.0, AT.1, &header, Offset(offset));
    }

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    #[test]
    fn the_layouts_are_stable_and_damage_is_refused_or_harmless() {
        let configuration = Configuration::new(&[NodeId(1)], &[NodeId(2)], &[]).unwrap();
        let members = Change::Members(Arc::new(Members {
            index: Index(8),
            term: Term(3),
            epoch: 7,
            configuration,
        }));
        let lists = "0700000000000000 010100000000000000 010200000000000000 00".replace(' ', "");
        assert_eq!(hex(&members.payload()), format!("01{lists}"));
        assert_eq!(hex(&Change::Fence(35).payload()), "022300000000000000");
        let end = Change::EndEpoch {
            producer: ProducerId(5),
            epoch: Epoch(6),
            term: AT.1,
            end: Offset(0),
        };
        assert_eq!(hex(&end.payload()), "03050000000000000006000000");
        let mut producers = Producers::default();
        for change in [members, Change::Fence(35), Change::Time(300)] {
            producers.note_change(Index(8), change);
        }
        note(&mut producers, 5, 0, 2, 10);
        note(&mut producers, 5, 2, 1, 13);
        producers.extend(LOG_PRODUCER_COUNT_MAX);
        let (bytes, count) = producers.latest().encode(AT.0, AT.1);
        let golden = format!(
            "02 23 ac02 08 03 {lists} 00 01 0500000000000000 ffffffff0f 00 02 0a0201020304 030101020304"
        );
        assert_eq!((hex(&bytes), count), (golden.replace(' ', ""), 0));
        assert_damage_is_refused_or_harmless(&producers);
    }

    #[test]
    fn the_layout_of_archived_objects_is_stable_and_damage_is_refused_or_harmless() {
        let longs = |numbers: std::ops::Range<u64>| numbers.flat_map(u64::to_le_bytes);
        let link = longs(3..11).chain((11..14).flat_map(u32::to_le_bytes));
        let golden = Vec::from_iter(longs(1..3).chain(link.clone()).chain([1]).chain(link));
        let archived = Archived::decode(&mut &golden[..]).unwrap();
        let it = archived.head.last;
        assert_eq!((archived.start, it.number, it.end, it.size), (1, 3, 7, 11));
        let change = Change::Archived(Some(archived.into()));
        assert_eq!(change.payload(), [&[6], &golden[..]].concat());
        let mut producers = Producers::default();
        producers.note_change(Index(8), change);
        producers.extend(LOG_PRODUCER_COUNT_MAX);
        let (bytes, _) = producers.latest().encode(AT.0, AT.1);
        assert_eq!(hex(&bytes), format!("05{}020000000000", hex(&golden)));
        assert_damage_is_refused_or_harmless(&producers);
    }

    #[test]
    fn the_layouts_of_transactions_are_stable_and_damage_is_refused_or_harmless() {
        let ticket = Ticket { token: 1, counter: 2 };
        let begin = |producer, first_offset| {
            let transaction = OpenTransaction { producer, epoch: 6, first_offset };
            (transaction, Change::from(Step::Begin(ticket, transaction)))
        };
        let mut producers = Producers::default();
        producers.extend(LOG_PRODUCER_COUNT_MAX);
        producers.note_change(AT.0, begin(5, 7).1);
        let mut payload = Vec::new();
        for offset in 10..13 {
            let (transaction, change) = begin(4, offset);
            producers.note_change(AT.0, change);
            let state = &producers.state().transactions;
            let marker = state.marker(transaction, false, ticket, Offset(offset));
            producers.note_change(AT.0, Step::End(marker).into());
            payload = marker.append().1;
        }
        let (ticket, open) =
            ("0100000000000000 0200000000000000", "0500000000000000 06000000 0700000000000000");
        let name = hex(b"ringwood.transaction");
        let golden = [
            format!("05 {ticket} {open}"),
            format!("03 00 01 {ticket} 03 0b 0c 01 {open} 00 00 00"),
            format!(
                "5c000080 0a 0100 14000000 {name} 3d000000 00 0400000000000000 06000000 0c00000000000000 \
                 {ticket} 0700000000000000 0b00000000000000 0b00000000000000"
            ),
        ];
        let table = producers.latest().encode(AT.0, AT.1).0;
        let encoded = [&begin(5, 7).1.payload()[..], &table, &payload];
        assert_eq!(encoded.map(hex), golden.map(|it| it.replace(' ', "")));
        assert_damage_is_refused_or_harmless(&producers);

        let stability = producers.stability(AT.0, Offset(13), true);
        let bytes = stability.encode();
        assert_eq!(Stability::decode(&bytes), Some((stability, 64)));
        assert!((0..64).all(|size| Stability::decode(&bytes[..size]).is_none()));
    }

    fn assert_damage_is_refused_or_harmless(producers: &Producers) {
        let bytes = producers.latest().encode(AT.0, AT.1).0;
        let read = |bytes: &[u8]| decode(&mut &bytes[..], AT.0, AT.1);
        assert_eq!(read(&bytes).as_ref(), Some(producers.latest()));
        for (at, byte) in
            (1..bytes.len()).flat_map(|at| [0, 1, 9, 0x80, 0xff].map(|byte| (at, byte)))
        {
            assert_eq!(read(&bytes[..at]), None);
            let mut changed = bytes.clone();
            changed[at] = byte;
            if let Some(table) = read(&changed) {
                assert_eq!(read(&table.encode(AT.0, AT.1).0), Some(table));
            }
        }
    }

    #[test]
    fn the_largest_table_fits_a_flush() {
        let mut producers = Producers::default();
        producers.extend(LOG_PRODUCER_COUNT_MAX);
        for id in 0..LOG_PRODUCER_COUNT_MAX as u64 {
            for at in 0..PRODUCER_WINDOW as u64 {
                note(&mut producers, id, (1 << 63) + (at << 16), 1 << 16, u64::MAX - at);
            }
        }
        let transaction = OpenTransaction { producer: 0, epoch: 0, first_offset: 0 };
        let mut table = producers.latest().clone();
        table.state.transactions = Transactions {
            ticket: Ticket { token: 1, counter: 1 },
            open: vec![transaction; LOG_TRANSACTION_COUNT_MAX],
            abort_count: u64::MAX - 1,
            aborts: vec![u64::MAX; 63],
        };
        let size = table.encode(AT.0, AT.1).0.len();
        assert!((LOG_STATE_SIZE_MAX - 4096..LOG_STATE_SIZE_MAX - 512).contains(&size));
    }

    #[test]
    fn an_evicted_producer_is_not_taken_for_a_new_one_in_a_larger_table() {
        for is_extended in [false, true] {
            let mut producers = Producers::default();
            if is_extended {
                producers.extend(30)
            } else {
                producers.limit(30)
            }
            (0..40).for_each(|id| note(&mut producers, id, 0, 1, id));
            let (bytes, count) = producers.latest().encode(AT.0, AT.1);
            let (mut table, _) = ProducerTable::decode(&bytes, count as usize, AT.0, AT.1).unwrap();
            table.extend(LOG_PRODUCER_COUNT_MAX);
            let verdicts = [9, 10].map(|min| {
                table.judge(ProducerId(9), Epoch(u32::MAX), Sequence(0), 1, Offset(min))
            });
            assert_eq!(verdicts, [Verdict::Refuse(ProducerRefusal::Forgotten), Verdict::Accept]);
        }
    }
}
