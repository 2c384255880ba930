//! Checks each bound and each byte of a response against the logs.

use std::collections::BTreeSet;

use bytes::Bytes;
use kafka_protocol::records::{Record, RecordBatchDecoder};
use ringwood_core::client::Isolation;

use super::log::Log;
use super::world::{Asked, BATCH_SIZE_MAX, Sending, World, isolation_of};
use crate::cluster::found::Offsets;
use crate::wire::Code;
use crate::wire::fetch::{Partition, Response};

fn contains(offsets: &Offsets, offset: i64) -> bool {
    u64::try_from(offset).is_ok_and(|it| offsets.first <= Some(it) && it <= offsets.end)
}

/// Call it when the response is finished.
pub(super) fn bounds(world: &mut World, at: usize, response: &Response) {
    let consumer = &world.consumers[at];
    let asked = consumer.asked.as_ref().unwrap();
    let request = &asked.request;
    let isolation = isolation_of(request);
    let listed = Vec::from_iter(response.partitions.iter().map(|partition| partition.index));
    if request.session_epoch <= 0 {
        let named = request.topics.iter().flat_map(|(_, positions)| positions).map(|it| it.0);
        assert_eq!(listed, Vec::from_iter(named), "a full response lists the request's partitions");
    }
    for partition in &response.partitions {
        let (position, oldest) = asked.positions[&partition.index];
        let states = &world.logs[partition.index as usize].history[oldest..];
        match (partition.error, partition.bounds) {
            (Some(Code::OffsetOutOfRange), None) => {
                world.counts.out_of_range += 1;
                let is_true = states.iter().any(|state| !contains(state, position.offset));
                assert!(is_true, "the offset was never out of range");
            }
            (Some(Code::NotLeaderOrFollower), None) => assert!(asked.is_hindered, "no read failed"),
            (None, Some(bounds)) => {
                let is_true = states.iter().any(|state| state.end == bounds.end)
                    && states.iter().any(|state| state.stable_end == bounds.stable_end)
                    && states.iter().any(|state| state.first == bounds.start || asked.is_hindered);
                assert!(is_true, "{bounds:?} is none of {states:?}");
                let is_valid = states.iter().any(|state| contains(state, position.offset));
                assert!(is_valid || asked.is_hindered, "the offset was never in range");
            }
            other => panic!("{other:?}"),
        }
    }
    if asked.is_hindered {
        return;
    }
    let size: usize = response.partitions.iter().map(|partition| partition.size).sum();
    let has_error = response.partitions.iter().any(|partition| partition.error.is_some());
    assert!(
        size > 0 || has_error || request.size_min == 0 || world.now >= asked.at + request.wait,
        "it has not waited"
    );
    let available = |index: &i32| {
        let offset = asked.positions[index].0.offset.cast_unsigned();
        world.logs[*index as usize].size_from(offset, isolation)
    };
    // An encoded batch can be several times as large as its records.
    let is_roomy = 4 * asked.positions.keys().map(available).sum::<usize>() < request.size_max;
    for (index, (position, oldest)) in &asked.positions {
        let log = &world.logs[*index as usize];
        let is_due = |state: &Offsets| {
            contains(state, position.offset)
                && position.offset.cast_unsigned() < state.readable_end(isolation)
        };
        let partition = response.partitions.iter().find(|partition| partition.index == *index);
        if log.history[*oldest..].iter().all(|state| !contains(state, position.offset)) {
            assert!(
                partition.is_some_and(|it| it.error.is_some()),
                "a wrong offset is not reported"
            );
        }
        if log.history[*oldest..].iter().all(is_due) {
            assert!(size > 0, "partition {index} has records, and the response has none");
            if is_roomy && 4 * available(index) < position.size_max {
                assert!(
                    partition.is_some_and(|it| it.size > 0),
                    "partition {index} is left out of {response:?} for {request:?}"
                );
                world.counts.complete += 1;
            }
        }
    }
}

/// Returns each listed partition with the offsets of its records and markers. Call it once the reply has arrived.
pub(super) fn records(world: &mut World, at: usize, sending: &Sending) -> Vec<(i32, Vec<u64>)> {
    let asked = world.consumers[at].asked.as_ref().unwrap();
    let frame = Bytes::copy_from_slice(&sending.received);
    let frame_size = u32::from_be_bytes(*frame.first_chunk().unwrap());
    assert_eq!(frame.len(), 4 + frame_size as usize);
    let mut positions = sending.positions.iter();
    let mut size = 0;
    let mut oversized_count = 0;
    let mut batch_count = 0;
    let mut all = Vec::new();
    for partition in &sending.response.partitions {
        let mut batches = Vec::new();
        if partition.size > 0 {
            let start = positions.next().unwrap() + size;
            batches = split(frame.slice(start..start + partition.size));
        }
        size += partition.size;
        batch_count += batches.len();
        if partition.size > asked.positions[&partition.index].0.size_max {
            assert_eq!(batches.len(), 1, "only one batch may exceed a partition's limit");
            oversized_count += 1;
        }
        let log = &world.logs[partition.index as usize];
        world.counts.aborted += partition.aborted.len() as u32;
        all.push((partition.index, check_batches(log, asked, partition, &batches)));
    }
    assert!(oversized_count <= 1, "only the first batch may exceed a partition's limit");
    assert!(size <= asked.request.size_max || batch_count == 1, "the response exceeds its limit");
    all
}

fn split(mut bytes: Bytes) -> Vec<Bytes> {
    let mut batches = Vec::new();
    while !bytes.is_empty() {
        let size = u32::from_be_bytes(*bytes[8..].first_chunk().unwrap());
        batches.push(bytes.split_to(12 + size as usize));
    }
    batches
}

/// How Kafka's clients apply a response's list of aborted transactions.
struct AbortFilter {
    /// The first offsets and producers that the batches have not reached.
    listed: BTreeSet<(u64, u64)>,
    aborting: BTreeSet<u64>,
}

impl AbortFilter {
    /// Takes the next batch, and returns whether the consumer drops its records.
    fn drops(&mut self, batch: &[Record]) -> bool {
        let last = batch.last().unwrap();
        let reached = self.listed.extract_if(.., |it| it.0 <= last.offset.cast_unsigned());
        self.aborting.extend(reached.map(|(_, producer)| producer));
        let producer = last.producer_id.cast_unsigned();
        if last.control && last.key.as_deref() == Some(&[0; 4]) {
            self.aborting.remove(&producer);
        }
        last.transactional && self.aborting.contains(&producer)
    }
}

fn check_batches(log: &Log, asked: &Asked, partition: &Partition, batches: &[Bytes]) -> Vec<u64> {
    let from = asked.positions[&partition.index].0.offset.cast_unsigned();
    let isolation = isolation_of(&asked.request);
    let mut offsets = Vec::new();
    let listed = partition.aborted.iter().copied().collect();
    let mut filter = AbortFilter { listed, aborting: BTreeSet::new() };
    for batch in batches {
        let records = RecordBatchDecoder::decode(&mut batch.clone()).unwrap().records;
        let is_dropped = filter.drops(&records);
        let is_formed = records[0].producer_id < 0;
        let is_too_large = batch.len() > BATCH_SIZE_MAX && records.len() > 1;
        assert!(!(is_formed && is_too_large), "a batch exceeds the topic's limit");
        assert!(
            !is_formed || records[0].offset.cast_unsigned() >= from,
            "a record precedes the offset"
        );
        for record in records {
            let offset = record.offset.cast_unsigned();
            assert!(offsets.last() < Some(&offset), "the offsets go back");
            let value = record.value.filter(|_| !record.control);
            assert_eq!(value, log.values[offset as usize], "the value at {offset}");
            if isolation == Isolation::Committed && !record.control {
                assert_eq!(is_dropped, log.is_aborted(offset), "the consumer drops {offset}");
            }
            offsets.push(offset);
        }
    }
    offsets.retain(|offset| *offset >= from);
    let Some(&last) = offsets.last() else {
        assert!(batches.is_empty() && partition.aborted.is_empty(), "a batch has no wanted record");
        return offsets;
    };
    let bounds = partition.bounds.unwrap();
    let end = if isolation == Isolation::Committed { bounds.stable_end } else { bounds.end };
    assert!(last < end, "a record is beyond the reported end");
    let is_lost =
        |offset: &u64| offsets.binary_search(offset).is_err() && !log.removed.contains(offset);
    assert_eq!((from..last).find(is_lost), None, "a record is missing");
    for marker in &log.aborted {
        let transaction = marker.transaction;
        let is_listed =
            partition.aborted.contains(&(transaction.first_offset, transaction.producer));
        let overlaps = marker.offset >= from && transaction.first_offset <= last;
        assert!(!is_listed || overlaps, "an abort is listed without a reason");
    }
    offsets
}
