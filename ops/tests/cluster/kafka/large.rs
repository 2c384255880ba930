//! Records above the default limits, with the commands, compaction, backups and released clients.

use bytes::Bytes;
use kafka_protocol::ResponseError as Code;
use kafka_protocol::records::Record;
use ringwood_net::client::{ReadRequest, StoredMessage};
use ringwood_testing::http::{get_json, scrape};
use ringwood_testing::kafka::{Raw, batches, encode, fetch, record, records};
use ringwood_testing::{Fleet, eventually, feed, runtime, unused_address};
use serde_json::json;

use super::Brokers;
use super::topics::settings;
use crate::model::data::compress;

/// Text that compresses by only a quarter.
fn noise(seed: u64, size: usize) -> String {
    let mut bytes = vec![0; size];
    fastrand::Rng::with_seed(seed).fill(&mut bytes);
    bytes.iter_mut().for_each(|it| *it = b'?' + (*it & 63));
    String::from_utf8(bytes).unwrap()
}

fn keyed(key: &str, value: &str) -> Record {
    Record { key: Some(Bytes::copy_from_slice(key.as_bytes())), ..record(value.to_owned()) }
}

/// Returns the error code and the offset.
fn send(raw: &mut Raw, topic: &str, record: Record, codec: u8) -> (i16, i64) {
    batches::send(raw, topic, &compress(&encode(&[record]), codec))
}

/// The values of each partition, from one fetch.
fn values(raw: &mut Raw, topic: &str, offsets: &[i64]) -> Vec<Vec<Bytes>> {
    let response = raw.call(11, &fetch(topic, offsets, 1 << 20));
    let partitions = response.responses[0].partitions.iter();
    let values = |it| records(it).into_iter().filter_map(|it| it.value).collect();
    partitions.map(values).collect()
}

#[test]
fn large_records_pass_through_every_feature() {
    let http = unused_address();
    let mut brokers = Brokers::start(1, &format!("--http {http} --http-records local"));
    let (raw, fleet) = (&mut brokers.connect("n1"), &mut brokers.fleet);

    // The default limit counts after compression.
    raw.create("usual", 1, 1, &[]);
    let (repeated, row) = ("x".repeat(9 << 20), noise(1, 3 << 20));
    assert_eq!(send(raw, "usual", record("small"), 0), (0, 0));
    assert_eq!(send(raw, "usual", keyed(&row[..70_000], "wide"), 0), (0, 1));
    assert_eq!(send(raw, "usual", record(repeated.clone()), 4), (0, 2));
    let too_large = (Code::MessageTooLarge.code(), -1);
    assert_eq!(send(raw, "usual", record(row.clone()), 0), too_large);
    let usual = format!("small\nwide\n{repeated}\n");
    assert!(fleet.run("read usual-0") == usual);
    raw.create("copy", 1, 1, &[]);
    let lines = fleet.run("topic consume usual -c 2 -o json");
    fleet.feed("topic produce copy --input json", &lines.repeat(2));
    let copies = records(&raw.call(11, &fetch("copy", &[1], 1 << 20)).responses[0].partitions[0]);
    let wide = copies.iter().find(|it| it.offset == 1).unwrap();
    assert!(wide.key.as_deref() == Some(&row.as_bytes()[..70_000]));
    assert_eq!(fleet.run("read copy-0"), "small\nwide\n".repeat(2));

    // The native setting is the topic's.
    fleet.fails(5, "log create t-0 --max-record-size 25MiB", "1 MiB to 24 MiB");
    fleet.run("log create t-0 t-1 --max-record-size 24MiB");
    assert_eq!(settings(raw, "t")["max.message.bytes"], "25165824");
    let largest = noise(2, 24 << 20);
    fleet.feed("append t-0", &format!("small\n{largest}\n"));
    fleet.feed("topic produce t --partition 1", &row);
    // Only the first partition with records may exceed the consumer's limit.
    assert!(values(raw, "t", &[1, 0]) == [vec![Bytes::from(largest.clone())], vec![]]);
    assert!(values(raw, "t", &[2, 0]) == [vec![], vec![Bytes::from(row.clone())]]);
    let sequenced = Record {
        producer_id: 7,
        producer_epoch: 0,
        sequence: 0,
        timestamp: 5_000,
        ..record(row.clone())
    };
    let fragments = || {
        let all = scrape(&http).into_iter();
        all.filter(|it| it.0.starts_with("large_append_fragments_total"))
            .map(|it| it.1 as u64)
            .sum::<u64>()
    };
    assert_eq!(send(raw, "t", sequenced.clone(), 0), (0, 2));
    eventually("the fragments are counted", || fragments() == 25 + 4 + 4);
    assert_eq!(send(raw, "t", sequenced, 0), (0, 2));
    assert_eq!(super::compaction::offset_at(raw, 5_000), 2);
    let page = get_json(&http, "/api/records?log=t-0");
    assert_eq!(page["records"][1]["value"]["size"], 24 << 20);
    fleet.run("log trim t-0 --before 2 --yes");

    // The kept log takes large records whether or not they compress.
    let compact = "-c cleanup.policy=compact -c max.compaction.lag.ms=1";
    fleet.run(&format!("topic create c {compact} -c max.message.bytes=4000000"));
    assert_eq!(send(raw, "c", keyed("a", &row), 0), (0, 0));
    assert_eq!(send(raw, "c", keyed("b", &repeated), 3), (0, 1));
    let mut random = vec![0; 2 << 20];
    fastrand::Rng::with_seed(3).fill(&mut random);
    let incompressible = Record { value: Some(random.into()), ..keyed("c", "") };
    assert_eq!(send(raw, "c", incompressible.clone(), 0), (0, 2));
    // This reader has the stub of the last record, which is then moved to the kept log.
    let runtime = runtime();
    let client = runtime.block_on(fleet.client());
    let id = client.log_id("c-0").unwrap();
    let stub = runtime.block_on(client.read_confirmed("c-0", id, ReadRequest::new(2, 1))).unwrap();
    assert!(stub.fragments().is_some());
    let line = json!({ "key": "a", "text": row[1..] });
    fleet.feed("append c-0 --input json", &format!("{line}\n{{\"key\":\"z\",\"text\":\"last\"}}"));
    eventually("the log is cleaned", || {
        values(raw, "c", &[0]) == [[Bytes::from(repeated.clone())]]
    });
    eventually("the stub is trimmed", || {
        runtime.block_on(client.read_stored(id, ReadRequest::new(2, 1))).is_err()
    });
    let page = runtime.block_on(client.complete(stub)).unwrap();
    assert!(page.decode::<StoredMessage>().unwrap().0[0].message.value == incompressible.value);
    assert!(values(raw, "c", &[2]) == [vec![incompressible.value.unwrap()]]);
    let cleaned = fleet.output("read c-0").stdout;
    assert!(
        cleaned.starts_with(repeated.as_bytes())
            && cleaned.ends_with(format!("{}\nlast\n", &row[1..]).as_bytes())
    );

    let backup = fleet.dir("backup").display().to_string();
    fleet.run(&format!("backup create {backup}"));
    fleet.feed("append t-0", &row[2..]);
    fleet.run(&format!("backup create {backup}"));
    fleet.kill("n1");
    let mut restored = Fleet::restore(&backup, &[unused_address()], "");
    restored.run(&format!("backup verify {backup}"));
    restored.serve("n1", "");
    restored.feed("append t-0", &row[3..]);
    assert!(restored.run("read t-0") == format!("{row}\n{}\n{}\n", &row[2..], &row[3..]));
    assert!(restored.run("read usual-0") == usual);
    assert!(feed(&mut restored.command("read c-0"), b"").stdout == cleaned);
}

#[test]
fn the_size_of_a_log_includes_a_large_first_record() {
    let fleet = Fleet::start(1, "--shards 1");
    fleet.run("log create big --max-record-size 8MiB");
    let has_about = |mib: u64| {
        eventually("the size is that of the untrimmed records", || {
            let size = &fleet.json("log describe big")["size_bytes"];
            let size: u64 = size.as_str().unwrap().parse().unwrap();
            size.abs_diff(mib << 20) < 1 << 20
        });
    };
    fleet.run("append big --count 1 --size 5MiB");
    has_about(5);
    fleet.run("append big --count 2 --size 3MiB");
    has_about(11);
    fleet.run("log trim big --before 1 --yes");
    has_about(6);
}
