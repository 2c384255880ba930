//! What Kafka consumers and native readers see of transactions. The tests take the coordinator's part.

use std::io::BufReader;
use std::process::Stdio;

use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{FetchRequest, ListOffsetsRequest};
use kafka_protocol::records::Record;
use ringwood_core::log::block::batch::Batch as KafkaBatch;
use ringwood_net::client::TransactionStep::{self, Abort, Begin, Commit};
use ringwood_net::client::{Batch, Client, Ticket};
use ringwood_testing::http::scrape;
use ringwood_testing::kafka::{Raw, encode, fetch, record, records, text};
use ringwood_testing::{HANG_TIMEOUT, Served, eventually, feed, next_line, stderr, unused_address};
use tokio::runtime::Runtime;

use super::Brokers;
use super::compaction::consume;

/// Writes transactions to partition 0 of topic `t`.
struct Writer {
    runtime: Runtime,
    client: Client,
    counter: u64,
    /// By producer.
    sequences: [u64; 3],
}

impl Writer {
    fn new(brokers: &Brokers, replicas: i16) -> Self {
        brokers.connect("n1").create("t", 1, replicas, &[]);
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().build().unwrap();
        Self {
            client: runtime.block_on(brokers.fleet.client()),
            runtime,
            counter: 0,
            sequences: [0; 3],
        }
    }

    fn step(&mut self, step: TransactionStep, producer: u64) {
        let log = self.client.log_id("t-0").unwrap();
        eventually("the step is taken", || {
            self.counter += 1;
            let (token, counter) = (1, self.counter);
            let call = self.client.transact(log, step, producer, 3, Ticket { token, counter });
            self.runtime.block_on(call).is_ok()
        });
    }

    /// The offsets that a log handle reads.
    fn read(&self, from: u64) -> Vec<u64> {
        let read = async { self.client.log("t-0").read(from..).await?.collect().await };
        let records = self.runtime.block_on(read).unwrap();
        records.iter().map(|it| it.offset).collect()
    }

    fn write(&mut self, producer: u64, value: &str) {
        let sequence = self.sequences[producer as usize];
        self.sequences[producer as usize] += 1;
        let batch = KafkaBatch::parse(encode(&[Record {
            transactional: true,
            producer_id: producer as i64,
            producer_epoch: 3,
            sequence: sequence as i32,
            timestamp: 2000,
            key: Some(value[..1].to_owned().into()),
            ..record(value.to_owned())
        }]));
        let batch = batch.unwrap();
        let batch = Batch::encoded(batch.to_payload(batch.attributes(), 2000), 1);
        let batch = batch.sequenced(producer, 3, sequence).transactional();
        self.runtime.block_on(self.client.append_batch("t-0", batch)).unwrap();
    }
}

fn committed(from: i64, size_max: i32) -> FetchRequest {
    fetch("t", &[from], size_max).with_isolation_level(1)
}

/// The offsets, the aborted transactions, and the records.
fn describe(data: &PartitionData) -> String {
    let aborted = data.aborted_transactions.iter().flatten();
    let aborted = Vec::from_iter(aborted.map(|it| (it.producer_id.0, it.first_offset)));
    let records = Vec::from_iter(records(data).into_iter().map(|it| match it.control {
        true => {
            assert!(it.transactional && it.producer_epoch == 3, "{it:?}");
            let outcome = ["abort", "commit"][usize::from(it.key.unwrap()[3])];
            format!("{}:{outcome}{}", it.offset, it.producer_id)
        }
        false => format!("{}:{}", it.offset, it.value.unwrap().escape_ascii()),
    }));
    let (stable, end) = (data.last_stable_offset, data.high_watermark);
    format!("{stable}/{end} {aborted:?} {}", records.join(" "))
}

fn list_offset(raw: &mut Raw, isolation_level: i8, time: i64) -> i64 {
    let partition = ListOffsetsPartition::default().with_timestamp(time);
    let topic = ListOffsetsTopic::default().with_name(text("t"));
    let request = ListOffsetsRequest::default()
        .with_isolation_level(isolation_level)
        .with_topics(vec![topic.with_partitions(vec![partition])]);
    raw.call(7, &request).topics[0].partitions[0].offset
}

#[test]
fn the_last_records_are_counted_without_markers_and_aborted_or_open_transactions() {
    let brokers = Brokers::start(1, "");
    let mut writer = Writer::new(&brokers, 1);
    for (values, end) in
        [("a b c", Commit), ("x x x x x x x", Abort), ("d", Commit), ("x", Abort), ("y", Begin)]
    {
        writer.step(Begin, 1);
        values.split(' ').for_each(|value| writer.write(1, value));
        writer.step(end, 1);
    }
    let run = |args: &str| brokers.fleet.run(args).replace('\n', "");
    for (count, expected) in (1..).zip(["d", "cd", "bcd", "abcd", "abcd"]) {
        assert_eq!(run(&format!("read t-0 --last {count}")), expected);
    }
    assert_eq!(run("tail t-0 --last 2 --count 2"), "cd");
    assert_eq!(run("topic consume t --last 3 -e"), "bcd");
    assert_eq!(run("read t-0 --last 1 --uncommitted"), "y");
}

#[test]
fn consumers_stop_at_the_stable_end_and_learn_which_transactions_aborted() {
    let mut brokers = Brokers::start(3, "");
    let (mut writer, mut raw) = (Writer::new(&brokers, 3), brokers.connect("n1"));
    let call = |raw: &mut Raw, request: FetchRequest| {
        describe(&raw.call(12, &request).responses[0].partitions[0])
    };
    raw.produce("t", 0, record("plain"));
    for (producer, value) in [(1, "a"), (2, "b")] {
        writer.step(Begin, producer);
        writer.write(producer, value);
    }
    writer.step(Abort, 1);
    assert_eq!(call(&mut raw, committed(0, 1 << 20)), "2/4 [(1, 1)] 0:plain 1:a");
    assert_eq!(call(&mut raw, fetch("t", &[2], 1 << 20)), "2/4 [] 2:b 3:abort1");
    for from in [2, 3] {
        assert_eq!(call(&mut raw, committed(from, 1).with_max_wait_ms(50)), "2/4 [] ");
    }
    assert_eq!([0, 1].map(|level| list_offset(&mut raw, level, -1)), [4, 2]);

    brokers.restart_all();
    brokers.fleet.await_health();
    let mut raw = brokers.connect("n2");
    raw.send(12, &committed(2, 1 << 20).with_min_bytes(200));
    writer.step(Commit, 2);
    let response = raw.receive::<FetchRequest>(12).unwrap();
    let expected = "5/5 [(1, 1)] 2:b 3:abort1 4:commit2";
    assert_eq!(describe(&response.responses[0].partitions[0]), expected);

    // Each fetch gets one batch, so the markers have to be looked up.
    for _ in 0..20 {
        writer.step(Begin, 1);
        writer.write(1, "c");
        writer.step(Abort, 1);
    }
    for (from, expected) in [(0, "[] 0:plain"), (4, "[] 4:commit2"), (9, "[(1, 9)] 9:c")] {
        assert_eq!(call(&mut raw, committed(from, 1)), format!("45/45 {expected}"));
    }

    // A trim can pass an open transaction, whose other records stay hidden.
    writer.step(Begin, 2);
    (0..2).for_each(|_| writer.write(2, "d"));
    brokers.fleet.run("log trim t-0 --before 46 --yes");
    assert_eq!(call(&mut raw, committed(46, 1).with_max_wait_ms(50)), "46/47 [] ");
    assert_eq!([0, 1].map(|level| list_offset(&mut raw, level, 2000)), [46, -1]);
    writer.step(Abort, 2);
    assert_eq!(call(&mut raw, committed(46, 1)), "48/48 [(2, 45)] 46:d");
}

#[test]
fn a_committed_read_does_not_visit_the_aborts_that_a_long_transaction_spans() {
    const ABORT_COUNT: u64 = 2000;
    let http = unused_address();
    let brokers = Brokers::start(1, &format!("--http {http}"));
    let (mut writer, mut raw) = (Writer::new(&brokers, 1), brokers.connect("n1"));
    writer.step(Begin, 1);
    writer.write(1, "long");
    raw.produce("t", 0, record("plain"));
    writer.step(Begin, 2);
    writer.write(2, "short");
    let log = writer.client.log_id("t-0").unwrap();
    for _ in 0..ABORT_COUNT / 100 {
        for step in [Begin, Abort] {
            let calls = (2..102).map(|producer| {
                writer.counter += 1;
                let (token, counter) = (1, writer.counter);
                writer.client.transact(log, step, producer, 3, Ticket { token, counter })
            });
            writer.runtime.block_on(futures_util::future::try_join_all(calls)).unwrap();
        }
    }
    writer.step(Commit, 1);
    let end = ABORT_COUNT + 4;
    for (from, expected) in (0..).zip(["[] 0:long", "[] 1:plain", "[(2, 2)] 2:short"]) {
        let data = &raw.call(12, &committed(from, 1)).responses[0].partitions[0];
        assert_eq!(describe(data), format!("{end}/{end} {expected}"));
    }
    // The metrics are sampled, so wait until they include a large read of another log.
    brokers.fleet.feed("append a", &"x".repeat(1_000_000));
    brokers.fleet.run("read a");
    let mut size = 0.0;
    eventually("the reads are counted", || {
        let metrics = scrape(&http).into_iter();
        size = metrics.filter(|it| it.0.starts_with("read_bytes_total")).map(|it| it.1).sum();
        size >= 1e6
    });
    // A marker takes more than 200 bytes.
    assert!(size - 1e6 < (ABORT_COUNT * 50) as f64, "{size} bytes");
}

#[test]
fn native_readers_get_committed_records_unless_they_ask_for_all() {
    let mut brokers = Brokers::start(1, "");
    let (mut writer, fleet) = (Writer::new(&brokers, 1), &brokers.fleet);
    let mut tail = fleet.command("tail t-0 --from 0");
    let mut tail = Served(tail.stdout(Stdio::piped()).spawn().unwrap());
    let mut followed = BufReader::new(tail.0.stdout.take().unwrap());
    fleet.feed("append t-0", "first\n");
    for (producer, value) in [(1, "aborted"), (2, "committed")] {
        writer.step(Begin, producer);
        writer.write(producer, value);
    }
    fleet.feed("append t-0", "last\n");
    writer.step(Abort, 1);
    let output = feed(&mut fleet.command("read t-0"), b"");
    assert!(output.status.success() && output.stdout == b"first\n", "{output:?}");
    assert!(stderr(&output).contains("a transaction is open from offset 2"));
    assert_eq!(fleet.run("read t-0 --from 3"), "");
    assert_eq!((writer.read(0), writer.read(3)), (vec![0], vec![]));

    writer.step(Commit, 2);
    for line in ["first", "committed", "last"] {
        assert_eq!(next_line(&mut followed), line);
    }
    assert_eq!(fleet.run("read t-0"), "first\ncommitted\nlast\n");
    assert_eq!(fleet.run("read t-0 --count 2"), "first\ncommitted\n");
    assert_eq!(fleet.json("read t-0 --from 1 --count 1")["text"], "committed");
    assert_eq!(writer.read(1), [2, 3]);
    let mut tail = writer.client.log("t-0").tail(1);
    assert_eq!(writer.runtime.block_on(tail.next()).unwrap().offset, 2);
    // A read barrier passes the markers of an abort and a commit.
    let mut tail = writer.client.log("t-0").tail_local(4);
    let batch = async { tokio::time::timeout(HANG_TIMEOUT, tail.next_batch()).await };
    assert_eq!(writer.runtime.block_on(batch), Ok(Ok(vec![])));
    assert_eq!(tail.offset(), 6);

    let all = "first\naborted\ncommitted\nlast\n\n\n";
    assert_eq!(fleet.run("read t-0 --uncommitted"), all);
    let marker = fleet.run("read t-0 --uncommitted --from 5 -o json");
    assert!(marker.contains("ringwood.transaction"), "{marker}");

    brokers.fleet.kill("n1");
    brokers.fleet.run("verify n1");
    let dump = |shard: &str| format!("dump {shard}/journal-0 --records");
    let dump = brokers.fleet.run(&dump("n1")) + &brokers.fleet.run(&dump("n1/shard-1"));
    let line = "marker offset 4 outcome abort producer 1 epoch 3 first-offset 1";
    assert!(dump.contains(line), "{dump}");
}

#[test]
fn compaction_drops_aborted_records_and_waits_for_open_transactions() {
    let brokers = Brokers::start(1, "");
    let (mut writer, mut raw) = (Writer::new(&brokers, 1), brokers.connect("n1"));
    let steps = [("a1 b1", Commit), ("a2 c2", Abort), ("b3", Commit)];
    for (values, outcome) in steps {
        writer.step(Begin, 1);
        values.split(' ').for_each(|it| writer.write(1, it));
        writer.step(outcome, 1);
    }
    writer.step(Begin, 2);
    writer.write(2, "a4");
    let fleet = &brokers.fleet;
    fleet.run("topic alter t -c cleanup.policy=compact,delete -c max.compaction.lag.ms=1 --yes");
    // The last marker and the open transaction are still in the main log.
    eventually("it is cleaned", || consume(&mut raw, 0, 1) == [0, 6, 7, 8]);
    assert_eq!(fleet.run("read t-0"), "a1\nb3\n");
    let data = &raw.call(11, &committed(0, 1 << 20)).responses[0].partitions[0];
    assert_eq!((data.last_stable_offset, data.high_watermark), (8, 9));

    writer.step(Abort, 2);
    eventually("it is cleaned", || consume(&mut raw, 0, 1) == [0, 6, 9]);
    assert_eq!(fleet.run("read t-0"), "a1\nb3\n");
    let data = &raw.call(11, &committed(7, 1 << 20)).responses[0].partitions[0];
    assert_eq!(records(data)[0].offset, 9);
}
