//! Kafka producers: an idempotent one, and pools of transactional ones in both protocols.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use fastrand::Rng;
use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::{
    AddOffsetsToTxnRequest, AddPartitionsToTxnRequest, EndTxnRequest, InitProducerIdRequest,
    ProduceRequest, TxnOffsetCommitRequest,
};
use kafka_protocol::protocol::Request;
use ringwood_testing::kafka::{self, text};

use super::coverage::Count;
use super::data::{Record, Shape, compress, pick};
use super::kafka::{Connection, partition_of};
use super::reference::{Batch, Transaction};
use super::{DURATION, Era, LOGS, WHOLE_LOG, World};

/// The group whose offsets are sent in transactions.
const GROUP: &str = "in-transactions";

/// A restore or a deleted topic has made a request fail, so the producer must start again.
struct Restart;

struct Producer<'a> {
    world: &'a World,
    coordinator: Connection<'a>,
    broker: Connection<'a>,
    transactional_id: Option<String>,
    /// When it got its id and epoch.
    era: Era,
    id: i64,
    epoch: i16,
    sequences: BTreeMap<&'static str, i32>,
    /// Whether it uses KIP-890 once the cluster is upgraded, and whether its present transaction does.
    knows_890: bool,
    uses_890: bool,
    /// The last batch of an earlier transaction, as if the network had held a copy up.
    late: Option<ProduceRequest>,
    /// The open transaction, and its logs.
    open: Option<(usize, Vec<&'static str>)>,
}

/// Keeps a writer to about 1 MB and 3,000 records a second. Once the seed takes longer than planned, the writer
/// slows down, so that a slow machine does not get ever more to back up and to read.
pub(super) fn rest_after(world: &World, batch: &Batch) {
    let micros = 20_000 + batch.size() + 300 * batch.records.len();
    let lateness = world.began.elapsed().div_duration_f64(DURATION).max(1.0);
    let until = Instant::now() + Duration::from_micros(micros as u64).mul_f64(lateness.powi(3));
    while world.writes() && Instant::now() < until {
        std::thread::sleep(Duration::from_millis(100).min(until - Instant::now()));
    }
}

impl<'a> Producer<'a> {
    fn new(world: &'a World, rng: &mut Rng, transactional_id: Option<String>) -> Self {
        let mut it = Self {
            world,
            coordinator: Connection::new(world, 0),
            broker: Connection::new(world, rng.usize(..3)),
            transactional_id,
            era: Era::default(),
            id: -1,
            epoch: -1,
            sequences: BTreeMap::new(),
            knows_890: rng.u8(..3) > 0,
            uses_890: false,
            late: None,
            open: None,
        };
        it.restart();
        it
    }

    /// Takes a new epoch, which aborts the open transaction.
    fn restart(&mut self) {
        if let Some((number, _)) = self.open.take() {
            self.world.reference().transactions[number].may_abort = true;
        }
        let request = InitProducerIdRequest::default()
            .with_transactional_id(self.transactional_id.as_deref().map(text))
            .with_transaction_timeout_ms(900_000);
        let response = self.world.persist("InitProducerId", |era| {
            self.era = era;
            self.coordinator.call(4, &request, |it| it.error_code)
        });
        let response = response.unwrap();
        (self.id, self.epoch) = (response.producer_id.0, response.producer_epoch);
        self.sequences.clear();
    }

    /// Repeats a request until it has a final answer, and passes a success to `then` within the same era.
    fn ask<R: Request>(
        &mut self,
        (what, version): (&str, i16),
        request: &R,
        error_code: impl Fn(&R::Response) -> i16,
        then: impl Fn(R::Response),
    ) -> Result<(), Restart> {
        let connection = match what {
            "Produce" => &mut self.broker,
            _ => &mut self.coordinator,
        };
        let result: Result<(), (Code, Era)> = self.world.persist(what, |era| {
            let response = connection.call(version, request, &error_code)?;
            Ok(response.map(&then).map_err(|code| (code, era)))
        });
        result.map_err(|(code, era)| {
            assert_ne!(era, self.era, "{what} fails with {code}");
            Restart
        })
    }

    fn transactional_id<T: From<kafka_protocol::protocol::StrBytes>>(&self) -> T {
        text(self.transactional_id.as_ref().unwrap())
    }

    /// Of TxnOffsetCommit and EndTxn.
    fn version(&self) -> i16 {
        if self.uses_890 { 5 } else { 3 }
    }

    fn begin(&mut self) -> usize {
        let open = self.open.get_or_insert_with(|| {
            self.uses_890 = self.knows_890;
            let all = &mut self.world.reference().transactions;
            all.push(Transaction::default());
            (all.len() - 1, Vec::new())
        });
        open.0
    }

    fn add(&mut self, log: &'static str) -> Result<(), Restart> {
        self.begin();
        let logs = &mut self.open.as_mut().unwrap().1;
        if self.uses_890 || logs.contains(&log) {
            return Ok(());
        }
        logs.push(log);
        let (topic, partition) = partition_of(log);
        let topic = AddPartitionsToTxnTopic::default()
            .with_name(text(topic))
            .with_partitions(vec![partition]);
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(self.transactional_id())
            .with_v3_and_below_producer_id(self.id.into())
            .with_v3_and_below_producer_epoch(self.epoch)
            .with_v3_and_below_topics(vec![topic]);
        self.ask(
            ("AddPartitionsToTxn", 3),
            &request,
            |it| it.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code,
            |_| {},
        )
    }

    fn send(
        &mut self,
        log: &'static str,
        records: Vec<Record>,
        codec: u8,
    ) -> Result<std::sync::Arc<Batch>, Restart> {
        if self.transactional_id.is_some() {
            self.add(log)?;
        }
        let (world, transaction) = (self.world, self.open.as_ref().map(|it| it.0));
        let batch = world.reference().send(log, records, transaction);
        let sequence = self.sequences.entry(log).or_default();
        let first_sequence = *sequence;
        let records =
            batch.records.iter().enumerate().map(|(at, it)| kafka_protocol::records::Record {
                transactional: transaction.is_some(),
                producer_id: self.id,
                producer_epoch: self.epoch,
                sequence: *sequence + at as i32,
                offset: at as i64,
                timestamp: batch.timestamp(at),
                key: Some(it.key()),
                value: it.value(),
                ..kafka::record("")
            });
        let encoded = compress(&kafka::encode(&Vec::from_iter(records)), codec);
        *sequence += batch.records.len() as i32;
        if codec > 0 {
            world.reference().set_compressed_size(&batch, encoded.len());
        }
        let (topic, partition) = partition_of(log);
        let mut request = kafka::produce(topic, partition, kafka::record(""))
            .with_transactional_id(self.transactional_id.as_deref().map(text));
        request.topic_data[0].partition_data[0].records = Some(encoded);
        let version = if self.uses_890 { 12 } else { 9 };
        self.ask(
            ("Produce", version),
            &request,
            |it| it.responses[0].partition_responses[0].error_code,
            |it| {
                let base = it.responses[0].partition_responses[0].base_offset;
                world.reference().acknowledge(&batch, base.try_into().unwrap());
            },
        )?;
        // After a restore or a deletion, the log would not know the sequence.
        let mix = &world.mix;
        let knows_sequence = !mix.disaster && !mix.recreations && mix.upgrade.is_none();
        if knows_sequence && transaction.is_some() && first_sequence % 16 == 0 {
            self.retry_changed(request.clone(), version, first_sequence, batch.records.len());
        }
        if self.uses_890 {
            self.late = Some(request);
        }
        Ok(batch)
    }

    /// Sends an acknowledged request of the open transaction again with other bytes, as a proxy that encrypts does.
    /// The readers fail if those are stored.
    fn retry_changed(&self, mut request: ProduceRequest, version: i16, first: i32, count: usize) {
        let records = (0..count as i32).map(|at| kafka_protocol::records::Record {
            transactional: true,
            producer_id: self.id,
            producer_epoch: self.epoch,
            sequence: first + at,
            offset: at.into(),
            key: Some("reused".into()),
            ..kafka::record("reused")
        });
        let records = kafka::encode(&Vec::from_iter(records));
        request.topic_data[0].partition_data[0].records = Some(records);
        let mut other = Connection::new(self.world, count);
        let reply =
            other.call(version, &request, |it| it.responses[0].partition_responses[0].error_code);
        let is_refused = matches!(reply, Ok(Err(Code::UnknownProducerId)));
        assert!(!is_refused, "a retry is refused because of its bytes");
    }

    fn send_offset(&mut self, offset: i64) -> Result<(), Restart> {
        self.begin();
        let request = AddOffsetsToTxnRequest::default()
            .with_transactional_id(self.transactional_id())
            .with_producer_id(self.id.into())
            .with_producer_epoch(self.epoch)
            .with_group_id(text(GROUP));
        if !self.uses_890 {
            self.ask(("AddOffsetsToTxn", 3), &request, |it| it.error_code, |_| {})?;
        }
        let partition = TxnOffsetCommitRequestPartition::default().with_committed_offset(offset);
        let topic = TxnOffsetCommitRequestTopic::default()
            .with_name(text("a"))
            .with_partitions(vec![partition]);
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(self.transactional_id())
            .with_producer_id(self.id.into())
            .with_producer_epoch(self.epoch)
            .with_group_id(text(GROUP))
            .with_topics(vec![topic]);
        self.ask(
            ("TxnOffsetCommit", self.version()),
            &request,
            |it| it.topics[0].partitions[0].error_code,
            |_| {},
        )
    }

    fn end(&mut self, commits: bool) -> Result<(), Restart> {
        let (world, Some((number, _))) = (self.world, self.open.clone()) else {
            return Ok(());
        };
        {
            let it = &mut world.reference().transactions[number];
            (it.may_commit, it.may_abort) = (commits, it.may_abort || !commits);
        }
        let request = EndTxnRequest::default()
            .with_transactional_id(self.transactional_id())
            .with_producer_id(self.id.into())
            .with_producer_epoch(self.epoch)
            .with_committed(commits);
        let next = Cell::new((-1, -1));
        self.ask(
            ("EndTxn", self.version()),
            &request,
            |it| it.error_code,
            |response| {
                next.set((response.producer_id.0, response.producer_epoch));
                let it = &mut world.reference().transactions[number];
                // Whatever has happened meanwhile, an acknowledged commit holds.
                (it.committed_at, it.may_abort) = (commits.then(Instant::now), !commits);
            },
        )?;
        self.open = None;
        if next.get().0 >= 0 {
            (self.id, self.epoch) = next.get();
            self.sequences.clear();
        }
        if let Some(late) = self.late.take().filter(|_| next.get().0 >= 0 && number % 4 == 0) {
            let mut other = Connection::new(world, number);
            let reply =
                other.call(12, &late, |it| it.responses[0].partition_responses[0].error_code);
            assert!(!matches!(reply, Ok(Ok(_))), "a late batch has begun a transaction");
        }
        Ok(())
    }
}

pub(super) fn produce(world: &World, mut rng: Rng) {
    let mut producer = Producer::new(world, &mut rng, None);
    let (mut shape, mut log) = (Shape::draw(&mut rng), LOGS[0]);
    while world.writes() {
        // Logs get bursts, and are quiet in between.
        if rng.u8(..12) == 0 {
            log = pick(&mut rng, &LOGS);
        }
        match producer.send(log, shape.batch(&mut rng, world.mix.large), shape.codec) {
            Ok(batch) => rest_after(world, &batch),
            Err(Restart) => producer.restart(),
        }
    }
}

/// Commits small transactions over two logs, one after another.
pub(super) fn transact_briefly(world: &World, mut rng: Rng) {
    let mut producer = Producer::new(world, &mut rng, Some("brief".into()));
    while world.writes() {
        let sent = [LOGS[0], pick(&mut rng, &LOGS[1..])].into_iter().try_for_each(|log| {
            let record = Record::small(rng.u32(2_000_000..3_000_000));
            producer.send(log, vec![record], 0).map(drop)
        });
        if sent.and_then(|()| producer.end(true)).is_err() {
            producer.restart();
        }
    }
}

/// Three producers take turns. The transactions of the last stay open for seconds.
pub(super) fn transact(world: &World, mut rng: Rng) {
    let mut producers =
        [0, 1, 2].map(|it| Producer::new(world, &mut rng, Some(format!("pool-{it}"))));
    let (mut shape, mut coordinator) = (Shape::draw(&mut rng), Connection::new(world, 0));
    // Offsets rise in the order in which they are sent. The last of those that were committed stands.
    let (mut last_sent, mut open_offsets, mut expected) = (0, [None; 3], None);
    while world.writes() {
        let at = rng.usize(..3);
        let (producer, commits) = (&mut producers[at], rng.u8(..4) > 0);
        let result = match rng.u8(..if at == 2 { 40 } else { 4 }) {
            0 => producer.end(commits).map(|()| {
                let offset = open_offsets[at].take().filter(|_| commits);
                expected = expected.max(offset.map(|it| (producer.era.restores, it)));
            }),
            1 if at < 2 && world.mix.offsets => {
                last_sent += 1;
                open_offsets[at] = Some(last_sent);
                producer.send_offset(last_sent)
            }
            2.. if at == 2 && rng.bool() => Ok(()),
            _ => {
                let log = pick(&mut rng, &LOGS);
                let sent = producer.send(log, shape.batch(&mut rng, world.mix.large), shape.codec);
                sent.map(|it| rest_after(world, &it))
            }
        };
        if result.is_err() {
            open_offsets[at] = None;
            producer.restart();
        }
        if let (Some((restores, offset)), [None, None, None]) = (expected, open_offsets)
            && rng.bool()
        {
            check_offset(world, &mut coordinator, restores, offset);
        }
    }
    for producer in &mut producers {
        if producer.end(rng.bool()).is_err() {
            producer.restart();
        }
    }
    // Whatever the seed has drawn, the readers get to check a transaction of each outcome.
    let producer = &mut producers[0];
    for (commits, offset) in [(true, last_sent + 1), (false, last_sent + 2)] {
        let transact = |it: &mut Producer<'_>| {
            for key in 0..2 {
                it.send(WHOLE_LOG, vec![Record::small(key)], 0)?;
            }
            if world.mix.offsets {
                it.send_offset(offset)?;
            }
            it.end(commits)
        };
        while transact(producer).is_err() {
            producer.restart();
        }
    }
    if world.mix.offsets {
        check_offset(world, &mut coordinator, producer.era.restores, last_sent + 1);
    }
}

/// `offset` is the last that was sent in a committed transaction, after this many restores.
fn check_offset(world: &World, coordinator: &mut Connection<'_>, restores: u32, offset: i64) {
    let (found, era) =
        world.persist("OffsetFetch", |era| Ok((coordinator.committed(GROUP, LOGS[0])?, era)));
    if era.restores == restores {
        assert!(
            found == offset,
            "the group is at {found}, but {offset} was the last offset sent in a committed transaction"
        );
        world.count(Count::TransactionalCommits);
    }
}
