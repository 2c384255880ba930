//! A tiered topic with transactions, through an outage of its archive, damage there, and restores.

use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::ListOffsetsRequest;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use ringwood_testing::kafka::{create_topic, fetch, record, records, text};
use ringwood_testing::{Fleet, eventually};

use super::{Brokers, LONG_TIMEOUT_MS, Producer};
use crate::backup::stores::Location;
use crate::tiering::Outage;

#[test]
fn committed_reads_cross_the_archive_and_an_outage_resets_no_consumer() {
    let mut brokers = Brokers::start(1, "");
    let archive = brokers.fleet.dir("archive");
    brokers.fleet.set_archive(archive.display());
    let tiered = [("remote.storage.enable", "true"), ("local.retention.ms", "2")];
    let mut raw = brokers.connect("n1");
    for conflict in [("cleanup.policy", "compact"), ("retention.ms", "1")] {
        let reply = raw.call(7, &create_topic("t", 3, 1, &[tiered[0], tiered[1], conflict]));
        assert_eq!(reply.topics[0].error_code, Code::InvalidConfig.code());
    }
    raw.create("t", 3, 1, &tiered);
    let evict =
        |brokers: &Brokers| (0..3).for_each(|it| brokers.fleet.await_eviction(&format!("t-{it}")));
    let mut producer = Producer::new(&brokers, "a", LONG_TIMEOUT_MS);
    producer.begin(&brokers, "first", 1);
    producer.end(&brokers, true).unwrap();
    producer.begin(&brokers, "aborted", 2);
    evict(&brokers);
    assert_eq!(brokers.fleet.run("read t-0"), "first\n");
    producer.end(&brokers, false).unwrap();
    brokers.assert_committed("first");
    producer.begin(&brokers, "open", 3);
    brokers.fleet.run("backup create backup");
    producer.end(&brokers, true).unwrap();
    evict(&brokers);

    let outage = Outage::of(&archive);
    brokers.restart_all();
    let mut raw = brokers.connect("n1");
    eventually("it appends", || raw.produce("t", 1, record("local")).error_code == 0);
    eventually("the other partition is served", || {
        let reply = raw.call(12, &fetch("t", &[0, 6], 1 << 20)).responses.remove(0).partitions;
        assert_ne!(reply[0].error_code, Code::OffsetOutOfRange.code());
        (reply[0].error_code, reply[0].high_watermark, records(&reply[0]).len()) == (0, 6, 0)
            && !records(&reply[1]).is_empty()
    });
    // The earliest offset, the earliest local one, the latest tiered one, and a time after all records.
    for (time, offset) in [(-2, 0), (-4, 6), (-5, 5), (9000, -1)] {
        let partition =
            ListOffsetsPartition::default().with_partition_index(1).with_timestamp(time);
        let topic =
            ListOffsetsTopic::default().with_name(text("t")).with_partitions(vec![partition]);
        let found = &raw.call(9, &ListOffsetsRequest::default().with_topics(vec![topic])).topics[0]
            .partitions[0];
        assert_eq!((found.error_code, found.offset), (0, offset), "{time}");
    }
    drop(outage);
    assert_eq!(brokers.fleet.run("read t-0"), "first\nopen\n");

    // The producer keeps running, and uses sequences again that the backup has.
    producer.begin(&brokers, "lost", 4);
    producer.end(&brokers, true).unwrap();
    let settings = brokers.fleet.json("topic describe t")["settings"].clone();
    brokers.fleet.run("topic delete t --yes");
    brokers.fleet.run("backup restore-log backup t");
    assert_eq!(brokers.fleet.json("topic describe t")["settings"], settings);
    producer.sequence = 0;
    producer.begin(&brokers, "later", 5);
    producer.end(&brokers, true).unwrap();
    evict(&brokers);
    brokers.assert_committed("first later");
}

#[test]
fn a_topic_is_read_around_lost_objects_and_restored_from_its_archive_alone() {
    let brokers = Brokers::start(1, "");
    let (fleet, archive) = (&brokers.fleet, brokers.fleet.dir("archive"));
    fleet.set_archive(archive.display());
    let tiered = [("remote.storage.enable", "true"), ("local.retention.ms", "2")];
    brokers.connect("n1").create("t", 3, 1, &tiered);
    let evict = || (0..3).for_each(|it| fleet.await_eviction(&format!("t-{it}")));
    let mut producer = Producer::new(&brokers, "a", LONG_TIMEOUT_MS);
    producer.begin(&brokers, "first", 1);
    evict();
    producer.end(&brokers, true).unwrap();
    evict();
    producer.begin(&brokers, "aborted", 2);
    evict();
    producer.end(&brokers, false).unwrap();
    evict();
    producer.begin(&brokers, "undecided", 3);
    evict();

    let other = Fleet::start(1, "--logs a");
    let restore = format!("backup restore-log {} t --from-archive", archive.display());
    other.run(&restore);
    for log in ["t-0", "t-1", "t-2"] {
        other.feed(&format!("append {log}"), "later\n");
        assert_eq!(other.run(&format!("read {log}")), "first\nlater\n");
        assert_eq!(other.run(&format!("read {log} --from 6")), "later\n");
    }
    assert_eq!(other.json("topic describe t")["settings"]["local.retention.ms"], "2");

    // The aborted transaction is lost. The search for aborts would begin at its marker.
    for name in archive.list(".") {
        if name.contains("/0000000002-3-") || name.contains("/0000000003-4-") {
            std::fs::remove_file(archive.join(name)).unwrap();
        }
    }
    assert_eq!(fleet.run("read t-0 --count 1"), "first\n");
    other.fails(4, &format!("{restore} --as u"), "has a gap before offset 4");
    assert!(!other.succeeds("topic describe u"));
    for name in archive.list(".") {
        if name.contains("/0000000000-") || name.contains("/0000000001-") {
            std::fs::remove_file(archive.join(name)).unwrap();
        }
    }
    other.run(&format!("{restore} --as u"));
    assert_eq!(other.json("log describe u-0")["first_offset"], "4");

    // Without its name, the last partition would be left out.
    let names = archive.list(".").into_iter().filter(|it| it.contains("/names/"));
    std::fs::remove_file(archive.join(names.max().unwrap())).unwrap();
    other.fails(4, &format!("{restore} --as v"), "may be a partition");
}
