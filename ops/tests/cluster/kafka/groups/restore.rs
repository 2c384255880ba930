//! Clients that outlive a restore, a recovery or their topic.

use std::time::{Duration, SystemTime};

use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use kafka_protocol::messages::{
    DeleteTopicsRequest, MetadataRequest, OffsetFetchRequest, OffsetForLeaderEpochRequest,
    TxnOffsetCommitRequest,
};
use kafka_protocol::records::Record;
use ringwood_testing::kafka::member::{Member, join, result};
use ringwood_testing::kafka::transaction::begin;
use ringwood_testing::kafka::{Raw, create_topic, fetch, record, records, text};
use ringwood_testing::{Fleet, eventually, tempdir, unused_address};
use rustix::process::Signal;

use crate::kafka::Brokers;

/// The epochs of the first two records in `t`, for a consumer that knows this one.
fn read(raw: &mut Raw, epoch: i32) -> Result<Vec<i32>, Code> {
    let mut request = fetch("t", &[0], 1 << 20);
    request.topics[0].partitions[0].current_leader_epoch = epoch;
    let partition = &raw.call(12, &request).responses[0].partitions[0];
    result(partition.error_code)?;
    let epochs = records(partition).into_iter();
    Ok(epochs.map(|it| it.partition_leader_epoch).take(2).collect())
}

fn numbered(sequence: i32) -> Record {
    Record { producer_id: 7, producer_epoch: 0, sequence, ..record("old") }
}

fn leader_epoch(brokers: &Brokers) -> i32 {
    let (mut raw, mut epoch) = (brokers.connect("n1"), -1);
    eventually("the partition has a leader", || {
        let metadata = raw.call(9, &MetadataRequest::default().with_topics(None));
        let topic = metadata.topics.iter().find(|it| it.name == Some(text("t")));
        epoch = topic.unwrap().partitions[0].leader_epoch;
        epoch >= 0
    });
    epoch
}

fn end_of(raw: &mut Raw, version: i16, epoch: i32) -> (i32, i64) {
    let partition = OffsetForLeaderPartition::default().with_leader_epoch(epoch);
    let topic = OffsetForLeaderTopic::default().with_topic(text("t"));
    let topics = vec![topic.with_partitions(vec![partition])];
    let request = OffsetForLeaderEpochRequest::default().with_topics(topics);
    let it = &raw.call(version, &request).topics[0].partitions[0];
    (it.leader_epoch, it.end_offset)
}

#[track_caller]
fn assert_rewound(member: &mut Member, version: i16, offset: i64, stored: i64) {
    member.commit(version, "t", offset).unwrap();
    assert_eq!(member.offsets(), [format!("t={stored}")]);
}

/// The epoch must not be returned, because it ended before the offset.
fn assert_commit_with_epoch_0_counts(member: &mut Member, offset: i64) {
    member.leader_epoch = 0;
    assert_rewound(member, 8, 99, offset - 1);
    member.commit(8, "t", offset).unwrap();
    let all = OffsetFetchRequest::default().with_group_id(text(member.group));
    let it = &member.raw.call(7, &all.with_topics(None)).topics[0].partitions[0];
    assert_eq!(it.committed_offset, offset);
    assert_eq!(it.committed_leader_epoch, -1);
}

#[test]
fn members_join_again_and_other_consumers_are_told_where_the_backup_ended() {
    let mut brokers = Brokers::start(1, "--kafka-initial-rebalance-delay 0");
    let mut raw = brokers.connect("n1");
    raw.create("t", 1, 1, &[]);
    (0..2).for_each(|it| _ = raw.produce("t", 0, numbered(it)));
    let mut member = Member::new(brokers.connect("n1"), "g", None);
    member.join_and_sync("all");
    member.commit(8, "t", 1).unwrap();
    let location = tempdir();
    let location = location.path().to_str().unwrap();
    brokers.fleet.run(&format!("backup create {location}"));
    let old_epochs = read(&mut raw, leader_epoch(&brokers));

    // The restore of one topic starts an epoch too. It limits only commits that name an earlier one.
    brokers.fleet.run("topic delete t --yes");
    brokers.fleet.run(&format!("backup restore-log {location} t"));
    brokers.fleet.feed("topic produce t", "new\n");
    leader_epoch(&brokers);
    assert_eq!(read(&mut raw, 0), Err(Code::FencedLeaderEpoch));
    assert_eq!(end_of(&mut raw, 4, 0), (0, 2));
    // This epoch may be that of another topic with the same name.
    assert_rewound(&mut member, 8, 2, 0);
    member.join_and_sync("all");
    assert_commit_with_epoch_0_counts(&mut member, 3);

    let address = unused_address();
    brokers.fleet = Fleet::restore(location, std::slice::from_ref(&address), "--shards 1");
    brokers.serve("n1");
    brokers.fleet.feed("topic produce t", "new\n");
    member.raw = Member::new(brokers.connect("n1"), "g", None).raw;
    assert_eq!(member.commit(8, "t", 3), Err(Code::UnknownMemberId));
    assert_eq!(member.offsets(), ["t=1"]);

    let mut raw = brokers.connect("n1");
    let current = leader_epoch(&brokers);
    let epoch = read(&mut raw, -1).unwrap()[0];
    assert_eq!(old_epochs, Ok(vec![0; 2]));
    assert_eq!(read(&mut raw, 0), Err(Code::FencedLeaderEpoch));
    assert_eq!(read(&mut raw, current), Ok(vec![epoch; 2]));
    assert_eq!(read(&mut raw, current + 1), Err(Code::UnknownLeaderEpoch));
    for version in 2..=4 {
        let ends = [-1, 0, epoch].map(|it| end_of(&mut raw, version, it));
        assert_eq!(ends, [(-1, -1), (0, 2), (epoch, 3)]);
    }
    // A consumer from another restore cannot be placed, so it reads everything again.
    assert_eq!(end_of(&mut raw, 4, epoch - 1), (0, 0));

    // A consumer may fetch before it asks. The lost cluster may also have had a topic that is new here.
    raw.create("new", 1, 1, &[]);
    (0..3).for_each(|_| _ = raw.produce("new", 0, record("new")));
    for (topic, end) in [("t", 2), ("new", 0)] {
        let mut request = fetch(topic, &[3], 1 << 20).with_max_wait_ms(0);
        request.topics[0].partitions[0].last_fetched_epoch = 0;
        let found = &raw.call(12, &request).responses[0].partitions[0].diverging_epoch;
        assert_eq!((found.epoch, found.end_offset), (0, end));
    }

    // A producer skips the batches that the backup lacks, but no later ones.
    let [skipping, retry, later] = [3, 3, 5].map(|it| raw.produce("t", 0, numbered(it)));
    assert_eq!((skipping.base_offset, retry.base_offset), (3, 3));
    assert_eq!(result(later.error_code), Err(Code::UnknownProducerId));
    assert_eq!(later.log_start_offset, 0);

    // Those that joined after the restore stay members.
    member.id = text("");
    member.join_and_sync("all");
    brokers.restart_all();
    member.raw = Member::new(brokers.connect("n1"), "g", None).raw;
    assert_eq!(member.heartbeat(), Ok(()));

    // Another restore of the same backup has other records again. Epochs count seconds.
    let old_epoch = leader_epoch(&brokers);
    brokers.fleet.running.clear();
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
    let ahead = (old_epoch as u64 + 1_577_836_801).saturating_sub(now);
    std::thread::sleep(Duration::from_secs(ahead));
    brokers.fleet = Fleet::restore(location, &[address], "--shards 1");
    brokers.serve("n1");
    assert!(leader_epoch(&brokers) > old_epoch);
    let mut raw = brokers.connect("n1");
    assert_eq!(read(&mut raw, old_epoch), Err(Code::FencedLeaderEpoch));
    assert_eq!(end_of(&mut raw, 4, epoch), (0, 0));
}

#[test]
fn a_producer_skips_the_batches_that_a_recovery_has_lost() {
    let mut brokers = Brokers::start(3, "--no-balance");
    let produce = |brokers: &Brokers, node, sequence| {
        let (mut raw, mut outcome) = (brokers.connect(node), Ok(0));
        eventually("the batch is stored or refused", || {
            let reply = raw.produce("t", 0, numbered(sequence));
            outcome = result(reply.error_code).map(|()| reply.base_offset);
            !outcome.is_err_and(|code| code.is_retriable())
        });
        outcome
    };
    brokers.connect("n1").create("t", 1, 3, &[]);
    assert_eq!(produce(&brokers, "n1", 0), Ok(0));
    brokers.fleet.run("leader transfer t-0 n1 --yes");
    brokers.fleet.kill("n1");
    assert_eq!(produce(&brokers, "n2", 1), Ok(1));
    brokers.fleet.running.clear();
    brokers.fleet.run("recover n1 --confirm c");
    brokers.serve("n1");
    let outcomes = [2, 2, 4, 3].map(|it| produce(&brokers, "n1", it));
    let gap = Err(Code::UnknownProducerId);
    assert_eq!(outcomes, [Ok(1), Ok(1), gap, Ok(2)]);
}

#[test]
fn a_recreated_topic_gets_a_higher_epoch_of_its_own_while_a_node_is_silent() {
    let brokers = Brokers::start(3, "--no-balance");
    let mut raw = brokers.connect("n1");
    raw.create("t", 1, 3, &[]);
    let recreate = |raw: &mut Raw| {
        let delete = DeleteTopicsRequest::default().with_topic_names(vec![text("t")]);
        assert_eq!(raw.call(5, &delete).responses[0].error_code, 0);
        raw.create("t", 1, 3, &[]);
    };
    // This takes the epoch ahead of the clock.
    (0..3).for_each(|_| recreate(&mut raw));
    for node in ["n2", "n1"].repeat(9) {
        brokers.fleet.change(&format!("leader transfer t-0 {node}"));
    }
    brokers.fleet.signal("n3", Signal::STOP);
    eventually("the catalog works, and a slow survey has ended", || {
        let created = raw.call(7, &create_topic("u", 1, 3, &[])).topics[0].error_code;
        result(created) == Err(Code::TopicAlreadyExists)
            && raw.call(9, &MetadataRequest::default()).brokers.len() == 2
    });
    let old = leader_epoch(&brokers);
    recreate(&mut raw);
    let first = leader_epoch(&brokers);
    assert!(first > old, "{first} {old}");
    brokers.fleet.signal("n3", Signal::CONT);
    brokers.fleet.await_health();
    eventually("the epoch is reached", || leader_epoch(&brokers) >= first);
}

#[test]
fn consumers_of_a_deleted_topic_start_again_and_their_commits_skip_nothing() {
    let brokers = Brokers::start(1, "");
    let mut raw = brokers.connect("n1");
    raw.create("t", 1, 1, &[]);
    let [mut member, mut alone] = ["g", "h"].map(|it| Member::new(brokers.connect("n1"), it, None));
    (member.id, member.generation) = (text("m"), member.raw.call(1, &join("m")).member_epoch);
    for _ in 0..2 {
        let old = leader_epoch(&brokers);
        brokers.fleet.run("topic delete t --yes");
        raw.create("t", 1, 1, &[]);
        raw.produce("t", 0, record("new"));
        assert_eq!(read(&mut raw, old), Err(Code::FencedLeaderEpoch));
        assert_eq!(end_of(&mut raw, 4, old), (0, 0));
    }
    assert_rewound(&mut alone, 8, 1, 0);
    assert_commit_with_epoch_0_counts(&mut alone, 1);
    // Version 5 has no epoch.
    assert_rewound(&mut member, 5, 1, 0);

    let end = begin(&brokers.addresses["n1"], "id");
    let mut commit = TxnOffsetCommitRequest::default().with_group_id(text("h"));
    (commit.producer_id, commit.producer_epoch) = (end.producer_id, end.producer_epoch);
    (commit.transactional_id, commit.topics) = (end.transactional_id, vec![<_>::default()]);
    (commit.topics[0].name, commit.topics[0].partitions) = (text("t"), vec![<_>::default()]);
    for (epoch, expected) in [(5, Err(Code::IllegalGeneration)), (0, Ok(()))] {
        let it = &mut commit.topics[0].partitions[0];
        (it.committed_offset, it.committed_leader_epoch) = (1, epoch);
        let code = raw.call(3, &commit).topics[0].partitions[0].error_code;
        assert_eq!(result(code), expected);
    }
}
