//! Large appends: each is whole or absent and stored once, and a trim leaves the fragments that it needs.

use std::collections::BTreeMap;

use ringwood_core::client::{
    AppendError, AskError, FetchRequest, FetchedBlocks, Isolation, Message, Options, Records,
    Sequencing,
};
use ringwood_core::frame::client::ScrubRequest;
use ringwood_core::frame::code::{NotCommittedReason, ReadMode};
use ringwood_core::frame::extension::append::Operation;
use ringwood_core::id::{GroupId, Nanos, Offset};
use ringwood_core::shard::Shape;
use ringwood_core::topology::Retention;

use crate::support::remote::Remote;
use crate::support::{Cluster, File};

const LONG: Nanos = Nanos::from_millis(20_000);
/// Four make a segment.
const FRAGMENT_SIZE: usize = 20_000;
const SIZE_MAX: usize = 200_000;

/// Every fragment differs, and shows the record's id.
pub(super) fn value(id: u64, size: usize) -> Vec<u8> {
    let words = (0..size.div_ceil(8) as u64).flat_map(|at| (id | at << 32).to_le_bytes());
    words.take(size).collect()
}

pub(super) fn records(id: u64, size: usize) -> Records {
    match size {
        ..1000 => Records::one(value(id, size).into()).unwrap(),
        _ => Records::large(vec![Message::new(value(id, size))], FRAGMENT_SIZE),
    }
}

struct Log {
    cluster: Cluster,
    group: GroupId,
    reader: Remote,
    token: u64,
}

impl Log {
    /// It is on the first three of four nodes.
    fn new(seed: u64) -> Self {
        Self::with_shape(seed, Shape::SMALL)
    }

    fn with_shape(seed: u64, shape: Shape) -> Self {
        let mut cluster = Cluster::seeded(4, shape, seed);
        let group = cluster.create(&[0, 1, 2]);
        cluster.alter(group, |log, _| log.record_size_max = Some(SIZE_MAX as u64));
        Self { cluster, group, reader: Remote::new(99, LONG), token: 0 }
    }

    fn append(&mut self, id: u64, size: usize) -> Result<u64, AppendError> {
        self.submit(id, records(id, size))
    }

    fn submit(&mut self, id: u64, records: Records) -> Result<u64, AppendError> {
        let (mut remote, now) = (Remote::new(100 + id, LONG), self.cluster.now);
        remote.submit(now, self.group, 0, records, Options::default());
        self.cluster.until("the result", |cluster| {
            remote.turn(cluster);
            !remote.results.is_empty()
        });
        remote.results[&0]
    }

    fn fetch(&mut self, from: u64, isolation: Isolation) -> Result<FetchedBlocks, AskError> {
        let request = FetchRequest {
            from: Offset(from),
            size_max: 1 << 20,
            wait: Nanos(0),
            mode: ReadMode::Linearizable,
        };
        self.token += 1;
        let (reader, token) = (&mut self.reader, self.token);
        reader.fetch(self.cluster.now, self.group, token, request, isolation);
        self.cluster.until("the blocks", |cluster| {
            reader.turn(cluster);
            reader.fetches.contains_key(&token)
        });
        reader.fetches.remove(&token).unwrap()
    }

    /// The id and size of each record from `from` on, by offset. Each must be whole.
    fn read(&mut self, mut from: u64) -> Result<BTreeMap<u64, (u64, usize)>, AskError> {
        let mut found = BTreeMap::new();
        // A node that has restarted does not close the test's connections.
        self.reader.disconnect(self.cluster.now);
        loop {
            let mut fetched = self.fetch(from, Isolation::None)?;
            if let Some(mut fragments) = fetched.fragments() {
                assert!(fetched.records(self.group, Offset(from)).is_err());
                let mut body = Vec::new();
                for index in fragments.indexes.clone() {
                    let reply = self.fetch(index, Isolation::Fragment)?;
                    body.extend(fragments.check(&reply).unwrap().fragment().unwrap());
                }
                fetched.body = Some(body.into());
            }
            for it in fetched.records(self.group, Offset(from)).unwrap() {
                let id = u64::from_le_bytes(*it.bytes.first_chunk().unwrap());
                assert!(it.bytes == value(id, it.bytes.len()), "offset {from}");
                found.insert(it.offset.0, (id, it.bytes.len()));
                from = it.offset.0 + 1;
            }
            if from == fetched.end_offset.0 {
                return Ok(found);
            }
        }
    }

    fn start(&mut self) -> u64 {
        match self.read(0) {
            Err(AskError::Trimmed { first_offset }) => first_offset.0,
            result => result.map(|_| 0).unwrap(),
        }
    }

    fn move_to(&mut self, nodes: &[usize]) {
        self.cluster.retarget(self.group, nodes);
        self.cluster.settle();
    }

    fn segment_count(&self, node: usize) -> usize {
        self.cluster.nodes[node].disk.segments(self.group).len()
    }
}

#[test]
fn a_record_above_the_logs_limit_is_refused_before_any_fragment_is_stored() {
    let mut log = Log::new(1);
    let too_large = Err(AppendError::NotCommitted(NotCommittedReason::RecordTooLarge));
    assert_eq!(log.append(0, SIZE_MAX + 1), too_large);
    let leader = log.cluster.leader(log.group);
    assert_eq!(log.cluster.nodes[leader].observe().counters.fragments, 0);
    assert_eq!(log.append(1, SIZE_MAX), Ok(0));
    log.cluster.alter(log.group, |log, _| log.record_size_max = None);
    log.cluster.settle();
    assert_eq!(log.append(2, SIZE_MAX), too_large);
    assert_eq!(log.read(0), Ok([(0, (1, SIZE_MAX))].into()));
}

#[test]
fn the_first_record_after_a_trim_survives_restarts_repairs_and_moves() {
    let mut log = Log::new(2);
    // A shared journal file would be one segment for all records.
    for node in 0..4 {
        log.cluster.nodes[node].setup.shared_percent_min = None;
        log.cluster.restart(node);
    }
    let sizes = [150_000, 100, 90_000, 200_000, 5_000, 130_000, 130_000, 100];
    for (id, size) in (0..).zip(sizes) {
        assert_eq!(log.append(id, size), Ok(id));
    }
    let mut expected = log.read(0).unwrap();
    assert_eq!(expected.len(), sizes.len());
    log.move_to(&[0]);
    let segment_count = log.segment_count(0);
    for start in 1..sizes.len() as u64 {
        let node = start as usize % 2;
        log.move_to(&[0, 1]);
        log.cluster.trim(log.group, start);
        log.cluster.run(200);
        // The rebuilt segment starts at the first block that the log needs.
        let first = log.cluster.nodes[node].disk.segments(log.group)[0];
        let file = log.cluster.nodes[node].disk.file_mut(File::Segment(log.group, first));
        // Both copies of its head, and its first blocks.
        file[..20_000].fill(0xAA);
        let rebuild_count = log.cluster.nodes[node].disk.rebuild_count;
        log.cluster.restart(node);
        log.cluster.until("the rebuild", |it| {
            it.nodes[node].request(|request| ScrubRequest { request }, &[]);
            it.run(200);
            it.nodes[node].disk.rebuild_count > rebuild_count
        });
        log.move_to(&[node]);
        expected.remove(&(start - 1));
        assert_eq!(log.read(start).as_ref(), Ok(&expected), "from {start}");
    }
    assert!(log.segment_count(1) <= 2 && segment_count > 6);
}

#[test]
fn a_trim_within_a_large_append_leaves_its_later_records() {
    let mut log = Log::new(3);
    assert_eq!(log.append(0, 100), Ok(0));
    for first in [1, 5] {
        let messages = (first..first + 4).map(|id| Message::new(value(id, 45_000)));
        let records = Records::large(messages.collect(), FRAGMENT_SIZE);
        assert_eq!(log.submit(first, records), Ok(first));
    }
    for (start, nodes) in [(3, [3]), (4, [0]), (7, [1]), (8, [2])] {
        let expected = BTreeMap::from_iter((start..9).map(|id| (id, (id, 45_000))));
        log.cluster.trim(log.group, start);
        log.cluster.run(200);
        assert_eq!(log.read(start).as_ref(), Ok(&expected), "from {start}");
        log.move_to(&nodes);
        log.cluster.restart(nodes[0]);
        log.cluster.run(200);
        assert_eq!(log.read(start), Ok(expected), "from {start}, moved");
    }
}

#[test]
fn the_fragments_of_a_trimmed_record_cannot_be_fetched() {
    let mut log = Log::new(4);
    let indexes = [0, 1].map(|id| {
        assert_eq!(log.append(id, 30_000), Ok(id));
        let stub = log.fetch(id, Isolation::None).unwrap();
        stub.fragments().unwrap().indexes.start
    });
    for (start, expected) in [(1, [true, false]), (2, [true, true])] {
        log.cluster.trim(log.group, start);
        log.cluster.run(200);
        let is_trimmed =
            |it| matches!(log.fetch(it, Isolation::Fragment), Err(AskError::Trimmed { .. }));
        assert_eq!(indexes.map(is_trimmed), expected);
    }
}

fn fragment_count(cluster: &mut Cluster, node: usize) -> u64 {
    cluster.nodes[node].observe().counters.fragments
}

/// Takes turns until the leader has stored this many fragments in all.
fn upload_until(log: &mut Log, writer: &mut Remote, count: u64) {
    let leader = log.cluster.leader(log.group);
    log.cluster.until("the fragments", |cluster| {
        writer.turn(cluster);
        fragment_count(cluster, leader) >= count
    });
}

/// Lets the writer send about this many fragments.
fn send_fragments(log: &mut Log, writer: &mut Remote, count: usize) {
    for _ in 0..count {
        writer.turn(&mut log.cluster);
        log.cluster.run(20);
    }
}

#[test]
fn a_slow_upload_outlasts_retention_and_is_stored_once() {
    let mut log = Log::new(3);
    for id in 0..20 {
        assert_eq!(log.append(id, 100), Ok(id));
        log.cluster.run(500);
    }
    let retention = Retention { bytes: None, seconds: Some(8) };
    log.cluster.alter(log.group, |log, _| log.retention = Some(retention));
    for id in 20..36 {
        assert_eq!(log.append(id, 100), Ok(id));
        log.cluster.run(500);
    }
    // Records now expire every second, and the upload takes several.
    let (mut slow, start) = (Remote::new(1, LONG), log.start());
    let leader = log.cluster.leader(log.group);
    slow.submit(log.cluster.now, log.group, 36, records(36, SIZE_MAX), Options::default());
    while slow.results.is_empty() {
        slow.turn(&mut log.cluster);
        log.cluster.run(300);
    }
    assert_eq!(slow.results[&36], Ok(36));
    assert_eq!(fragment_count(&mut log.cluster, leader), 11);
    assert!(log.start() >= start + 4);
}

#[test]
fn a_silent_client_delays_others_only_once_its_fragments_are_stored_and_only_briefly() {
    let mut log = Log::new(3);
    let mut silent = Remote::new(1, LONG);
    let delay_of_append = |log: &mut Log, id| {
        let before = log.cluster.now;
        assert_eq!(log.append(id, 100), Ok(id));
        log.cluster.now.since(before)
    };
    silent.submit(log.cluster.now, log.group, 0, records(9, SIZE_MAX), Options::default());
    send_fragments(&mut log, &mut silent, 8);
    assert!(delay_of_append(&mut log, 0) < Nanos::from_millis(100));

    upload_until(&mut log, &mut silent, 1);
    let delay = delay_of_append(&mut log, 1);
    assert!((Nanos::from_millis(500)..Nanos::from_millis(1_200)).contains(&delay));
}

#[test]
fn uploads_that_break_off_store_nothing_and_push_out_no_record() {
    let mut log = Log::new(5);
    log.cluster.alter(log.group, |log, _| {
        log.retention = Some(Retention { bytes: Some(5 * SIZE_MAX as u64 / 4), seconds: None });
        log.granularity.bytes = Some(FRAGMENT_SIZE as u64);
    });
    let leader = log.cluster.leader(log.group);
    for id in 0..10 {
        assert_eq!(log.append(id, 100), Ok(id));
        let mut writer = Remote::new(1 + id, LONG);
        writer.submit(log.cluster.now, log.group, 0, records(99, SIZE_MAX), Options::default());
        send_fragments(&mut log, &mut writer, 10);
        log.cluster.run(1_100);
    }
    assert_eq!(fragment_count(&mut log.cluster, leader), 0);
    assert_eq!(log.append(10, SIZE_MAX), Ok(10));
    log.cluster.run(3_000);
    assert_eq!(log.start(), 0);
}

#[test]
fn a_move_makes_the_client_send_again_only_if_fragments_were_stored() {
    for stored_count in [0, 3] {
        let mut log = Log::new(5);
        let (mut writer, leader) = (Remote::new(1, LONG), log.cluster.leader(log.group));
        writer.submit(log.cluster.now, log.group, 0, records(0, SIZE_MAX), Options::default());
        send_fragments(&mut log, &mut writer, 8);
        upload_until(&mut log, &mut writer, stored_count);
        log.move_to(&[leader, 3]);
        log.cluster.until("the result", |cluster| {
            writer.turn(cluster);
            !writer.results.is_empty()
        });
        assert_eq!(fragment_count(&mut log.cluster, leader), stored_count + 11);
        assert_eq!(log.read(0), Ok([(0, (0, SIZE_MAX))].into()));
    }
}

#[test]
fn an_upload_without_room_is_stored_on_arrival_until_a_holder_has_fallen_silent() {
    let mut cluster = Cluster::seeded(1, Shape::SMALL, 6);
    let mut writers = Vec::new();
    // Two bodies have room. The last upload starts when both their clients have been silent for long.
    for (number, (pause_ms, is_held)) in
        (1..).zip([(0, true), (0, true), (0, false), (10_000, true)])
    {
        let group = cluster.create(&[0]);
        cluster.alter(group, |log, _| log.record_size_max = Some(SIZE_MAX as u64));
        cluster.settle();
        cluster.run(pause_ms);
        let count_before = fragment_count(&mut cluster, 0);
        let writer = writers.push_mut(Remote::new(number, Nanos::from_millis(60_000)));
        writer.submit(cluster.now, group, 0, records(number, SIZE_MAX), Options::default());
        for _ in 0..8 {
            writer.turn(&mut cluster);
            cluster.run(20);
        }
        assert_eq!(fragment_count(&mut cluster, 0) == count_before, is_held, "upload {number}");
    }
}

#[test]
fn under_faults_each_record_is_whole_or_absent_and_stored_once() {
    let (mut large_count, mut unknown_count) = (0, 0);
    for seed in crate::environment::seeds(3) {
        println!("seed {seed}");
        // Only the smaller bodies are held.
        let shape = Shape { held_size_max: SIZE_MAX as u64 / 2, ..Shape::SMALL };
        let mut log = Log::with_shape(seed, shape);
        let group = log.group;
        // The first writer gives up early. The last numbers its own batches, as a Kafka listener does.
        let timeouts = [Nanos::from_millis(150), LONG, LONG];
        let mut writers = [0, 1, 2].map(|at| Remote::new(1 + at as u64, timeouts[at]));
        let (mut sent, mut counts) = (Vec::new(), [0; 3]);
        for turn in 0.. {
            let cluster = &mut log.cluster;
            let (at, node) = (cluster.below(3), cluster.below(4));
            let is_idle = |at: usize| writers[at].results.len() == counts[at];
            match cluster.below(1000) {
                _ if turn >= 4_000 && (0..3).all(is_idle) => break,
                _ if turn >= 4_000 => cluster.control_only = None,
                0..3 => {
                    cluster.restart(node);
                    writers.iter_mut().for_each(|it| it.disconnect(cluster.now));
                }
                3 => cluster.control_only = Some(node),
                4..9 => cluster.control_only = None,
                9 => cluster.retarget(group, &Vec::from_iter((0..4).filter(|it| *it != node))),
                10..18 => {
                    let acked = writers[1].results.values().flatten().max();
                    cluster.nodes[node].send_trim(group.0, acked.map_or(0, |it| it / 2));
                }
                18 => writers[at].disconnect(cluster.now),
                19..30 => writers[at].deliver_late(cluster),
                30..200 if counts[at] < writers[at].results.len() + 3 => {
                    let size_max = [900, 30_000, SIZE_MAX - 8][cluster.below(3)];
                    let (id, size) = (sent.len() as u64, 8 + cluster.below(size_max));
                    let mut options = Options::default();
                    if at == 2 {
                        options.conditions.operation = Operation::Sequenced;
                        options.sequencing =
                            Sequencing { producer: 7, epoch: 0, sequence: counts[at] as u64 };
                    }
                    writers[at].submit(cluster.now, group, id, records(id, size), options);
                    sent.push((at, size));
                    counts[at] += 1;
                }
                _ => {}
            }
            writers.iter_mut().for_each(|it| it.turn(cluster));
            cluster.run(1);
        }
        log.cluster.control_only = None;
        writers.iter_mut().for_each(|it| it.deliver_late(&mut log.cluster));
        log.cluster.run(500);
        log.move_to(&[seed as usize % 4]);
        let start = log.start();
        let stored = log.read(start).unwrap();
        let mut last_ids = [None; 3];
        for (offset, (id, size)) in &stored {
            let (at, sent_size) = sent[*id as usize];
            assert_eq!(*size, sent_size);
            assert!(last_ids[at].replace(id) < Some(id), "{id} is out of order");
            match writers[at].results[id] {
                Ok(acked) => assert_eq!(acked, *offset),
                Err(error) => assert!(error.may_be_stored(), "{id}: {error}"),
            }
            large_count += usize::from(*size > FRAGMENT_SIZE);
        }
        for (at, writer) in writers.iter().enumerate() {
            for (id, result) in &writer.results {
                assert!(result.is_ok() || at == 0, "{id}: {result:?}");
                unknown_count += usize::from(result.is_err());
                if let Ok(offset) = result
                    && *offset >= start
                {
                    assert_eq!(stored[offset].0, *id);
                }
            }
        }
    }
    assert!(large_count > 30 && unknown_count > 0, "{large_count} {unknown_count}");
}
