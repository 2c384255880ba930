//! Transactions across nodes. The Java scenarios cover the replies of a single broker.

mod backup;
mod epochs;
mod metrics;
mod recovery;
mod retries;
mod tiering;

use std::collections::BTreeMap;

use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use kafka_protocol::messages::write_txn_markers_request::{
    WritableTxnMarker, WritableTxnMarkerTopic,
};
use kafka_protocol::messages::{
    AddPartitionsToTxnRequest, EndTxnRequest, InitProducerIdRequest, OffsetFetchRequest,
    TxnOffsetCommitRequest, WriteTxnMarkersRequest,
};
use kafka_protocol::protocol::Request;
use kafka_protocol::records::Record;
use ringwood_testing::http::scrape;
use ringwood_testing::kafka::{Raw, fetch, produce, record, records, text};
use ringwood_testing::{Fleet, eventually, runtime, tempdir, unused_address, wait_for};

use super::Brokers;

const PARTITIONS: [i32; 3] = [0, 1, 2];
const LONG_TIMEOUT_MS: i32 = 900_000;

/// Three nodes with the topic `t`.
fn start() -> Brokers {
    let brokers = Brokers::start(3, "");
    brokers.connect("n1").create("t", 3, 3, &[]);
    brokers
}

impl Brokers {
    /// Sends a request to each running node in turn, until one gives a final answer. Returns that node.
    #[track_caller]
    fn ask<R: Request>(
        &self,
        version: i16,
        request: &R,
        error_code: impl Fn(&R::Response) -> i16,
    ) -> Result<(String, R::Response), Code> {
        wait_for("a node gives a final answer", || {
            self.fleet.running.keys().find_map(|name| {
                let response = self.connect(name).call(version, request);
                match Code::try_from_code(error_code(&response)) {
                    None => Some(Ok((name.clone(), response))),
                    Some(Code::ConcurrentTransactions) => None,
                    Some(code) => (!code.is_retriable()).then_some(Err(code)),
                }
            })
        })
    }

    /// Waits until no transaction may change the offset of the group `g`.
    fn stable_offset(&self) -> i64 {
        let topic =
            OffsetFetchRequestTopic::default().with_name(text("t")).with_partition_indexes(vec![0]);
        let request = OffsetFetchRequest::default()
            .with_group_id(text("g"))
            .with_require_stable(true)
            .with_topics(Some(vec![topic]));
        let answer = self.ask(7, &request, |it| match it.error_code {
            0 => it.topics[0].partitions[0].error_code,
            code => code,
        });
        answer.unwrap().1.topics[0].partitions[0].committed_offset
    }

    /// Waits until no transaction is open, and checks what a `read_committed` consumer gets.
    #[track_caller]
    fn assert_committed(&self, expected: &str) {
        let mut partitions = vec![(Vec::<Record>::new(), Vec::new()); 3];
        // After a restart, one reply may hold only some of the records.
        eventually("all records are read, and stable", || {
            let end = |read: &[Record]| read.last().map_or(0, |it| it.offset + 1);
            let offsets = Vec::from_iter(partitions.iter().map(|it| end(&it.0)));
            let request = fetch("t", &offsets, 1 << 20).with_isolation_level(1);
            let answer = self.ask(12, &request.with_max_wait_ms(0), |it| {
                let mut codes = it.responses[0].partitions.iter().map(|it| it.error_code);
                codes.find(|it| *it != 0).unwrap_or(0)
            });
            let mut is_whole = true;
            let replies = answer.unwrap().1.responses.remove(0).partitions;
            for ((read, aborted), reply) in partitions.iter_mut().zip(replies) {
                read.extend(records(&reply));
                is_whole &= end(read) == reply.high_watermark;
                aborted.extend(reply.aborted_transactions.into_iter().flatten());
            }
            is_whole
        });
        for (index, (read, aborted)) in partitions.into_iter().enumerate() {
            let (mut starts, mut values) = (BTreeMap::new(), Vec::new());
            for it in read {
                let start = *starts.entry(it.producer_id).or_insert(0);
                let is_aborted = aborted.iter().any(|aborted| {
                    aborted.producer_id == it.producer_id
                        && (start..=it.offset).contains(&aborted.first_offset)
                });
                if it.control {
                    starts.insert(it.producer_id, it.offset + 1);
                } else if !is_aborted {
                    values.push(String::from_utf8(it.value.unwrap().into()).unwrap());
                }
            }
            assert_eq!(values.join(" "), expected, "{index}");
        }
    }
}

struct Producer {
    id: &'static str,
    producer: i64,
    epoch: i16,
    sequence: i32,
    /// The node that last answered as the coordinator.
    coordinator: String,
}

fn init_request(id: &str, timeout_ms: i32) -> InitProducerIdRequest {
    InitProducerIdRequest::default()
        .with_transactional_id(Some(text(id)))
        .with_transaction_timeout_ms(timeout_ms)
}

impl Producer {
    fn new(brokers: &Brokers, id: &'static str, timeout_ms: i32) -> Self {
        let answer = brokers.ask(4, &init_request(id, timeout_ms), |it| it.error_code);
        let (coordinator, response) = answer.unwrap();
        Self {
            id,
            producer: response.producer_id.0,
            epoch: response.producer_epoch,
            sequence: 0,
            coordinator,
        }
    }

    fn add(&mut self, brokers: &Brokers) {
        let topic = AddPartitionsToTxnTopic::default()
            .with_name(text("t"))
            .with_partitions(PARTITIONS.into());
        let request = AddPartitionsToTxnRequest::default()
            .with_v3_and_below_transactional_id(text(self.id))
            .with_v3_and_below_producer_id(self.producer.into())
            .with_v3_and_below_producer_epoch(self.epoch)
            .with_v3_and_below_topics(vec![topic]);
        let answer = brokers.ask(3, &request, |it| {
            it.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
        });
        self.coordinator = answer.unwrap().0;
    }

    /// Writes a record to every partition.
    fn send(&mut self, brokers: &Brokers, value: &'static str) -> Result<(), Code> {
        for partition in PARTITIONS {
            let record = Record {
                transactional: true,
                producer_id: self.producer,
                producer_epoch: self.epoch,
                sequence: self.sequence,
                ..record(value)
            };
            let request =
                produce("t", partition, record).with_transactional_id(Some(text(self.id)));
            brokers.ask(9, &request, |it| it.responses[0].partition_responses[0].error_code)?;
        }
        self.sequence += 1;
        Ok(())
    }

    /// Opens a transaction with a record in every partition, and an offset for the group `g`.
    fn begin(&mut self, brokers: &Brokers, value: &'static str, offset: i64) {
        self.add(brokers);
        self.send(brokers, value).unwrap();
        self.commit_offset(brokers, 3, offset).unwrap();
    }

    fn commit_offset(&self, brokers: &Brokers, version: i16, offset: i64) -> Result<(), Code> {
        let partition = TxnOffsetCommitRequestPartition::default().with_committed_offset(offset);
        let topic = TxnOffsetCommitRequestTopic::default()
            .with_name(text("t"))
            .with_partitions(vec![partition]);
        let request = TxnOffsetCommitRequest::default()
            .with_transactional_id(text(self.id))
            .with_producer_id(self.producer.into())
            .with_producer_epoch(self.epoch)
            .with_group_id(text("g"))
            .with_topics(vec![topic]);
        brokers.ask(version, &request, |it| it.topics[0].partitions[0].error_code).map(drop)
    }

    fn end_request(&self, commits: bool) -> EndTxnRequest {
        EndTxnRequest::default()
            .with_transactional_id(text(self.id))
            .with_producer_id(self.producer.into())
            .with_producer_epoch(self.epoch)
            .with_committed(commits)
    }

    fn end(&self, brokers: &Brokers, commits: bool) -> Result<(), Code> {
        brokers.ask(3, &self.end_request(commits), |it| it.error_code).map(drop)
    }

    /// What Kafka's `transactions` tool sends, to a node that does not coordinate.
    fn abort_as_operator(&self, brokers: &Brokers, partition: i32) {
        let topic = WritableTxnMarkerTopic::default()
            .with_name(text("t"))
            .with_partition_indexes(vec![partition]);
        let marker = WritableTxnMarker::default()
            .with_producer_id(self.producer.into())
            .with_producer_epoch(self.epoch)
            .with_topics(vec![topic]);
        let request = WriteTxnMarkersRequest::default().with_markers(vec![marker]);
        let mut names = brokers.fleet.running.keys();
        let mut raw = brokers.connect(names.find(|it| **it != self.coordinator).unwrap());
        eventually("the abort succeeds", || {
            raw.call(1, &request).markers[0].topics[0].partitions[0].error_code == 0
        });
    }
}

#[test]
fn transactions_survive_the_loss_of_the_coordinator_and_of_a_leader() {
    let mut brokers = start();
    let [mut ending, mut open, mut replaced] =
        ["ending", "open", "replaced"].map(|id| Producer::new(&brokers, id, LONG_TIMEOUT_MS));
    replaced.begin(&brokers, "replaced", 9);
    open.begin(&brokers, "open", 2);
    let seek = "consumer seek g --topic t --to start --yes";
    brokers.fleet.fails(5, seek, "offsets in an open transaction");
    ending.begin(&brokers, "ending", 1);
    Producer::new(&brokers, "abandoned", 5000).add(&brokers);

    // The coordinator dies at some point of a commit.
    let mut raw = brokers.connect(&ending.coordinator);
    raw.send(3, &ending.end_request(true));
    brokers.fleet.kill(&ending.coordinator);
    assert_eq!(ending.end(&brokers, true), Ok(()));
    open.send(&brokers, "continued").unwrap();
    assert_eq!(open.end(&brokers, true), Ok(()));
    let mut next = Producer::new(&brokers, "replaced", LONG_TIMEOUT_MS);
    let late = replaced.send(&brokers, "late");
    assert_eq!(late, Err(Code::InvalidProducerEpoch));
    assert_eq!(replaced.end(&brokers, true), Err(Code::ProducerFenced));
    brokers.assert_committed("open ending continued");
    assert_eq!(brokers.stable_offset(), 1, "it was sent last");

    // A leader dies with one transaction that will commit, and one that will abort.
    brokers.serve(&ending.coordinator);
    brokers.fleet.await_health();
    next.begin(&brokers, "next", 3);
    open.begin(&brokers, "aborted", 9);
    let leader = &ending.coordinator;
    brokers.fleet.run(&format!("leader transfer t-0 {leader} --yes"));
    brokers.fleet.kill(leader);
    assert_eq!(next.end(&brokers, true), Ok(()));
    assert_eq!(open.end(&brokers, false), Ok(()));
    brokers.assert_committed("open ending continued next");
    assert_eq!(brokers.stable_offset(), 3);
}

#[test]
fn an_operator_aborts_a_whole_transaction_and_cannot_leave_one_without_an_end() {
    let mut brokers = start();
    let mut producer = Producer::new(&brokers, "a", LONG_TIMEOUT_MS);
    producer.begin(&brokers, "stuck", 1);
    producer.abort_as_operator(&brokers, 1);
    brokers.assert_committed("");
    assert_eq!(producer.end(&brokers, true), Err(Code::ProducerFenced));
    assert_eq!(brokers.stable_offset(), -1);

    let mut producer = Producer::new(&brokers, "a", LONG_TIMEOUT_MS);
    producer.begin(&brokers, "orphaned", 1);
    let delete = "log delete __kafka_groups --yes";
    for command in [delete, "log trim __kafka_groups --before 1 --yes"] {
        brokers.fleet.fails(5, command, "open transactions in t-0");
    }
    // A program can still trim the log, and so can retention.
    runtime().block_on(async {
        let client = brokers.fleet.client().await;
        let end = client.end_offset("__kafka_groups").await.unwrap();
        client.trim("__kafka_groups", end).await.unwrap();
    });
    brokers.restart_all();
    brokers.assert_committed("");
    brokers.fleet.run(delete);
}

#[test]
fn a_transaction_ends_without_its_deleted_partitions_and_never_reaches_their_successors() {
    let brokers = start();
    let mut producer = Producer::new(&brokers, "a", LONG_TIMEOUT_MS);
    producer.begin(&brokers, "deleted", 1);
    brokers.fleet.run("log delete t-0 t-1 t-2 --yes");
    brokers.fleet.run("log create t-0 t-1 t-2");
    let outside = producer.send(&brokers, "outside");
    assert_eq!(outside, Err(Code::InvalidProducerEpoch));
    assert_eq!(producer.end(&brokers, true), Ok(()));
    producer.begin(&brokers, "new", 2);
    assert_eq!(producer.end(&brokers, true), Ok(()));
    brokers.assert_committed("new");
}

#[test]
fn ids_that_fill_their_memory_leave_room_for_groups_and_an_operator_can_raise_it() {
    let http = unused_address();
    let limits = format!("--http {http} --kafka-group-memory 2MiB --kafka-transaction-memory");
    let mut brokers = Brokers::start(1, &format!("{limits} 1MiB"));
    brokers.connect("n1").create("t", 3, 1, &[]);
    let mut producer = Producer::new(&brokers, "steady", LONG_TIMEOUT_MS);
    let init = |number: usize| init_request(&format!("{number:01000}"), 1000);
    let mut raw = brokers.connect("n1");
    let count = (0..2000).position(|number| raw.call(4, &init(number)).error_code != 0);
    let refusal = raw.call(4, &init(2000)).error_code;
    assert_eq!((count, refusal), (Some(813), Code::PolicyViolation.code()));
    eventually("the metrics show it", || {
        let metrics = scrape(&http);
        let memory = |what| metrics[&format!("kafka_coordinator_memory_{what}")];
        metrics["kafka_transactional_ids"] == 814.0
            && memory("bytes{for=\"transactions\"}") > 900_000.0
            && memory("bytes{for=\"groups\"}") == 0.0
            && memory("limit_bytes{for=\"groups\"}") == 2_097_152.0
    });
    producer.begin(&brokers, "steady", 7);
    producer.end(&brokers, true).unwrap();
    assert_eq!(brokers.stable_offset(), 7);

    brokers.serve_args = format!("{limits} 2MiB");
    brokers.restart_all();
    assert!(brokers.ask(4, &init(2000), |it| it.error_code).is_ok());
}

#[test]
fn a_restore_keeps_outcomes_and_offsets_and_aborts_open_transactions() {
    let mut brokers = start();
    let [mut ended, mut open] =
        ["ended", "open"].map(|id| Producer::new(&brokers, id, LONG_TIMEOUT_MS));
    for (value, offset, commits) in [("aborted", 9, false), ("committed", 1, true)] {
        ended.begin(&brokers, value, offset);
        ended.end(&brokers, commits).unwrap();
    }
    open.begin(&brokers, "open", 9);
    let location = tempdir();
    let location = location.path().to_str().unwrap();
    brokers.fleet.run(&format!("backup create {location}"));
    brokers.fleet = Fleet::restore(location, &[unused_address()], "");
    brokers.serve("n1");
    brokers.assert_committed("committed");
    assert_eq!(open.end(&brokers, true), Err(Code::ProducerFenced));
    assert_eq!(brokers.stable_offset(), 1);
    // The logs may know later epochs of the old producer id, and would take new records for retries.
    let mut next = Producer::new(&brokers, "ended", LONG_TIMEOUT_MS);
    assert_ne!(next.producer, ended.producer);
    for (value, offset, commits) in [("aborted", 9, false), ("next", 2, true)] {
        next.begin(&brokers, value, offset);
        next.end(&brokers, commits).unwrap();
    }
    assert_eq!(brokers.stable_offset(), 2);
    assert_eq!(brokers.fleet.run("read t-0"), "committed\nnext\n");
}
