//! Where each kind of group resumes after each event that puts other records under a topic's name.

use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::{ApiVersionsRequest, OffsetCommitRequest};
use ringwood_testing::kafka::member::{Member, coordinates, join};
use ringwood_testing::kafka::{fetch, records, text};
use ringwood_testing::{Fleet, eventually};

use crate::corruption::places;
use crate::kafka::Brokers;
use crate::rebuild::{SECTOR_SIZE, fill};
use crate::unsure::is_marked_durable;

/// The records that survive, the offset that the groups have reached, and the end once new records have come.
const KEPT: i64 = 2;
const READ: i64 = 4;
const END: i64 = 6;

/// Each event, and the offsets of the running and of the stopped groups after it.
const EVENTS: [(&str, i64, Option<i64>); 6] = [
    ("creation", 0, None),
    ("restore", KEPT, None),
    ("restore_as", 0, None),
    ("archive", 0, None),
    ("loss", KEPT, Some(KEPT)),
    ("recovery", KEPT, Some(KEPT)),
];

struct Group {
    member: Member,
    topic: String,
    /// `classic`, `consumer`, `manual` without a membership, or `stopped`.
    kind: &'static str,
}

impl Group {
    /// Gives up its partition, and gets it again.
    fn join(&mut self) {
        let it = &mut self.member;
        match self.kind {
            "classic" => _ = it.join_and_sync("all"),
            "consumer" => eventually("the member has the partition", || {
                let request = join("m").with_group_id(text(it.group));
                let request = request.with_subscribed_topic_names(Some(vec![text(&self.topic)]));
                let reply = it.raw.call(1, &request.with_member_epoch(it.generation.max(0)));
                assert_eq!(reply.error_code, 0);
                (it.id, it.generation) = (text("m"), reply.member_epoch);
                reply.assignment.is_some_and(|it| !it.topic_partitions.is_empty())
            }),
            _ => {}
        }
    }

    fn commit(&mut self, offset: i64) -> Result<(), Code> {
        self.member.commit(8, &self.topic, offset)
    }

    fn offset(&mut self) -> Option<i64> {
        let mut offsets = Vec::new();
        eventually("the end of a recovered log is known", || {
            offsets = self.member.offsets();
            offsets != [format!("{}=-1", self.topic)]
        });
        offsets.pop()?.split_once('=')?.1.parse().ok()
    }
}

fn produce(fleet: &Fleet, topic: &str, count: i64) {
    fleet.feed(&format!("topic produce {topic}"), &"x\n".repeat(count as usize));
}

fn cause(event: &str, brokers: &mut Brokers, topics: &[String]) {
    let (fleet, list) = (&mut brokers.fleet, topics.join(" "));
    if event == "recovery" {
        // The log of groups stays intact, and so keeps its members.
        fleet.change("log alter __kafka_groups --replicas 1");
        fleet.running.clear();
        fleet.run("recover n1 --confirm c");
        return brokers.serve("n1");
    } else if event == "loss" {
        let dirs = ["n1", "n2"].map(|it| fleet.dir(it));
        let journals = dirs.each_ref().map(|it| it.join("journal-0"));
        let counts = journals.each_ref().map(|it| places(it, "flush").len());
        (0..3).for_each(|_| _ = fleet.feed("append a", "lost\n"));
        dirs.iter().for_each(|it| eventually("the journal is marked", || is_marked_durable(it)));
        fleet.running.clear();
        for (journal, count) in journals.iter().zip(counts) {
            let lost = places(journal, "flush").into_iter().skip(count);
            lost.for_each(|it| fill(journal, it, SECTOR_SIZE as usize));
        }
        fleet.serve("n2", "");
        brokers.serve("n1");
        return drop(brokers.fleet.run("log accept-loss --all --yes"));
    }
    if event == "archive" {
        let other = Fleet::start(1, "--logs a --shards 1");
        other.set_archive(fleet.dir("archive").display());
        other.run(&format!(
            "topic create {list} -c remote.storage.enable=true -c local.retention.ms=2"
        ));
        topics.iter().for_each(|it| produce(&other, it, KEPT));
        topics.iter().for_each(|it| other.await_eviction(&format!("{it}-0")));
    } else {
        fleet.run("backup create ./backups");
    }
    fleet.run(&format!("topic delete {list} --yes"));
    for topic in topics {
        fleet.run(&match event {
            "creation" => format!("topic create {topic}"),
            "restore" => format!("backup restore-log ./backups {topic}"),
            "restore_as" => format!("backup restore-log ./backups restore --as {topic}"),
            _ => format!("backup restore-log ./archive {topic} --from-archive"),
        });
    }
}

#[test]
fn every_kind_of_group_skips_nothing_after_every_event() {
    let mut brokers = Brokers::start(2, "--kafka-initial-rebalance-delay 0");
    brokers.fleet.kill("n2");
    brokers.fleet.serve("n2", "");
    brokers.fleet.change("node drain n2");
    // The records of the first topic of each pair have epoch 0. The second has the name of a deleted one.
    let pairs = EVENTS.map(|it| [it.0.to_owned(), format!("{}_again", it.0)]);
    let reused = pairs.each_ref().map(|it| &*it[1]).join(" ");
    brokers.fleet.run(&format!("topic create {reused}"));
    brokers.fleet.run(&format!("topic delete {reused} --yes"));
    brokers.fleet.run(&format!("topic create {}", pairs.concat().join(" ")));
    let mut wrong = Vec::new();
    for ((event, running, stopped), topics) in EVENTS.into_iter().zip(&pairs) {
        let mut groups = Vec::new();
        for topic in topics {
            produce(&brokers.fleet, topic, KEPT);
            let reply = brokers.connect("n1").call(12, &fetch(topic, &[0], 1 << 20));
            let epoch = records(&reply.responses[0].partitions[0])[0].partition_leader_epoch;
            for kind in ["classic", "consumer", "manual", "stopped"] {
                // Without a membership, only an epoch above 0 shows that a commit is late.
                for epoch in [epoch, -1].into_iter().filter(|it| kind != "manual" || *it > 0) {
                    let name = format!("{topic} {kind} {epoch}").leak();
                    let (member, topic) =
                        (Member::new(brokers.connect("n1"), name, None), topic.clone());
                    let mut group = Group { member, topic, kind };
                    group.member.leader_epoch = epoch;
                    group.join();
                    group.commit(if kind == "stopped" { READ } else { KEPT }).unwrap();
                    groups.push(group);
                }
            }
        }
        cause(event, &mut brokers, topics);
        topics.iter().for_each(|it| produce(&brokers.fleet, it, END));
        eventually("it coordinates", || coordinates(&mut brokers.connect("n1"), "g"));
        for mut group in groups {
            group.member.raw = brokers.connect("n1");
            let is_running = group.kind != "stopped";
            // A program may commit each record of its last batch.
            let mut late = (READ - 1..=READ).filter(|_| is_running);
            let result = late.try_for_each(|it| group.commit(it));
            let (name, found) = (group.member.group, group.offset());
            if let Err(code) = result {
                // A loss in the log of groups removes all members.
                assert_eq!(
                    (event, code, found),
                    ("loss", Code::UnknownMemberId, Some(KEPT)),
                    "{name}"
                );
            } else if found != is_running.then_some(running).or(stopped) {
                wrong.push(format!("{name} is at {found:?}"));
            } else if is_running && group.member.leader_epoch <= 0 {
                let is_told = group.member.heartbeat() == Err(Code::RebalanceInProgress);
                assert_eq!(is_told, group.kind == "classic", "{name}");
                group.join();
                group.commit(END).unwrap();
                assert_eq!(group.offset(), Some(END), "{name}");
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn epoch_0_without_a_member_counts_only_from_a_library_that_never_sends_it_for_none() {
    let mut brokers = Brokers::start(1, "");
    brokers.fleet.run("topic create restore created replaced continued untouched");
    for topic in ["restore", "continued"] {
        produce(&brokers.fleet, topic, KEPT);
    }
    let topics = ["created", "replaced", "continued", "untouched"].map(String::from);
    for (event, topic) in ["creation", "restore_as", "restore"].into_iter().zip(&topics) {
        cause(event, &mut brokers, std::slice::from_ref(topic));
    }
    topics.iter().for_each(|it| produce(&brokers.fleet, it, END));
    for (library, expected) in [("librdkafka", [0, 0, KEPT, READ]), ("sarama", [READ; 4])] {
        let found = topics.each_ref().map(|topic| {
            let name = format!("{library} {topic}").leak();
            let mut member = Member::new(brokers.connect("n1"), name, None);
            let hello = ApiVersionsRequest::default().with_client_software_name(text(library));
            member.raw.call(3, &hello.with_client_software_version(text("1")));
            member.leader_epoch = 0;
            let mut group = Group { member, topic: topic.clone(), kind: "manual" };
            group.commit(READ).unwrap();
            group.offset()
        });
        assert_eq!(found, expected.map(Some), "{library}");
    }
}

fn group_of(brokers: &Brokers, assignor: &'static str, kind: &'static str) -> Group {
    let (mut member, topic) = (Member::new(brokers.connect("n1"), assignor, None), "t".into());
    member.assignor = assignor;
    let mut group = Group { member, topic, kind };
    group.join();
    group
}

#[test]
fn a_member_that_seeks_past_unread_records_goes_back_to_them() {
    let mut brokers = Brokers::start(1, "--kafka-initial-rebalance-delay 0");
    let topics = ["t", "u"].map(String::from);
    brokers.fleet.run("topic create t u");
    produce(&brokers.fleet, "t", READ);
    let kinds =
        [("range", Code::RebalanceInProgress), ("cooperative-sticky", Code::UnknownMemberId)];
    let mut groups = kinds.map(|(assignor, code)| {
        let mut group = group_of(&brokers, assignor, "classic");
        group.commit(1).unwrap();
        (group, code)
    });
    cause("restore", &mut brokers, &topics);
    produce(&brokers.fleet, "t", END);
    let reply = brokers.connect("n1").call(12, &fetch("t", &[READ], 1 << 20));
    let epoch = records(&reply.responses[0].partitions[0])[0].partition_leader_epoch;
    for (group, code) in &mut groups {
        group.member.leader_epoch = epoch;
        group.commit(END).unwrap();
        assert_eq!(group.offset(), Some(1));
        assert_eq!(group.member.heartbeat(), Err(*code));
        if *code == Code::UnknownMemberId {
            group.member.id = text("");
        }
        group.join();
        group.commit(END).unwrap();
        assert_eq!(group.offset(), Some(END));
    }
}

#[test]
fn a_commit_for_an_added_partition_is_not_outdated() {
    let brokers = Brokers::start(1, "");
    for args in ["create t", "delete t --yes", "create t"] {
        brokers.fleet.run(&format!("topic {args}"));
    }
    let mut group = group_of(&brokers, "range", "consumer");
    brokers.fleet.run("topic alter t -p 2 --yes");
    let (epoch, it) = (group.member.generation, &mut group.member);
    eventually("it has both partitions", || {
        let request = join("m").with_group_id(text(it.group)).with_subscribed_topic_names(None);
        it.generation = it.raw.call(1, &request.with_member_epoch(it.generation)).member_epoch;
        it.generation > epoch
    });
    let partition =
        OffsetCommitRequestPartition::default().with_partition_index(1).with_committed_offset(END);
    let topic =
        OffsetCommitRequestTopic::default().with_name(text("t")).with_partitions(vec![partition]);
    let request = OffsetCommitRequest::default()
        .with_group_id(text(it.group))
        .with_member_id(text("m"))
        .with_generation_id_or_member_epoch(it.generation)
        .with_topics(vec![topic]);
    assert_eq!(it.raw.call(9, &request).topics[0].partitions[0].error_code, 0);
    assert_eq!(group.offset(), Some(END));
}
