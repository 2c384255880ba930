//! Kafka consumers with `read_committed`: two that assign themselves partitions, and a member of a group
//! that changes between the two group protocols.

use std::time::{Duration, Instant};

use fastrand::Rng;
use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    ConsumerGroupHeartbeatRequest, ConsumerProtocolSubscription, FetchResponse, JoinGroupRequest,
    ListOffsetsRequest, OffsetCommitRequest, SyncGroupRequest,
};
use kafka_protocol::protocol::{Encodable as _, StrBytes};
use ringwood_testing::kafka::{commits, fetch, text};

use super::coverage::{Count, Reader};
use super::data::pick;
use super::kafka::{Connection, check_fetched, partition_of};
use super::{Era, LOGS, TIMEOUT, TOPICS, World, lock};

const GROUP: &str = "group";

/// Fetches once, and checks the result. Returns the offsets that need no further reading. After
/// `OFFSET_OUT_OF_RANGE`, they end at the log's start, and after a restore where that has cut the log.
///
/// The group's member gives no `epoch` of its last batch. The other consumer does, and reads in the broker's rack.
fn advance(
    world: &World,
    broker: &mut Connection<'_>,
    log: &str,
    from: u64,
    size: i32,
    epoch: Option<&mut i32>,
) -> Result<std::ops::Range<u64>, String> {
    let ((topic, partition), began) = (partition_of(log), Instant::now());
    let reader = epoch.as_ref().map_or(Reader::Member, |_| Reader::Consumer);
    let mut request = fetch(topic, &[from as i64], size).with_isolation_level(1);
    request.topics[0].partitions[0].partition = partition;
    if let Some(epoch) = &epoch {
        request.topics[0].partitions[0].last_fetched_epoch = **epoch;
        request.rack_id = text(&broker.rack());
    }
    match broker.fetch(request.with_max_wait_ms(100))? {
        Ok(data) => {
            if let Ok(end) = u64::try_from(data.diverging_epoch.end_offset) {
                let is_cut = end == 0 || end == world.reference().log(log).restored_end;
                assert!(is_cut, "{log}: the consumer is sent from {from} to {end}");
                return Ok(0..end);
            }
            assert!(data.high_watermark >= from as i64, "{log}: the end is below {from}");
            if let Some((epoch, bytes)) =
                epoch.zip(data.records.as_ref().and_then(|it| it.get(12..16)))
            {
                *epoch = i32::from_be_bytes(bytes.try_into().unwrap());
            }
            return Ok(from..check_fetched(world, reader, log, from, &data, began));
        }
        Err(code) => assert_eq!(code, Code::OffsetOutOfRange, "a fetch of {log}"),
    }
    let earliest =
        ListOffsetsPartition::default().with_partition_index(partition).with_timestamp(-2);
    let topic = ListOffsetsTopic::default().with_name(text(topic)).with_partitions(vec![earliest]);
    let request =
        ListOffsetsRequest::default().with_replica_id((-1).into()).with_topics(vec![topic]);
    let response = broker.call(7, &request, |it| it.topics[0].partitions[0].error_code)?;
    let start = response.unwrap().topics[0].partitions[0].offset as u64;
    world.reference().check_start(log, start);
    Ok(0..start)
}

/// Reads each log in turn, and now and then again from its start. Only epochs tell it of a restore or a
/// recreated topic.
pub(super) fn consume(world: &World, mut rng: Rng) {
    let mut broker = Connection::new(world, rng.usize(..3));
    let (mut positions, mut known_era) = ([0; LOGS.len()], Era::default());
    let mut epochs = [-1; LOGS.len()];
    let mut step = |at: usize, size, rewinds: bool| {
        world.persist("a fetch", |era| {
            if std::mem::replace(&mut known_era, era).recreations != era.recreations {
                // A consumer without an epoch cannot notice, and below level 4 none can.
                let lost = positions.iter_mut().zip(epochs);
                for (position, _) in lost.filter(|it| it.1 < 0 || world.mix.upgrade.is_some()) {
                    *position = 0;
                }
            }
            let (log, from) = (LOGS[at], if rewinds { 0 } else { positions[at] });
            if from == 0 {
                epochs[at] = -1;
            }
            let epoch = epochs[at];
            let read = advance(world, &mut broker, log, from, size, Some(&mut epochs[at]))?;
            assert!(
                epoch < 0 || epoch == epochs[at] || from <= world.reference().log(log).restored_end,
                "{log}: the consumer has passed the restore, and continues at {from}"
            );
            if read.start < from {
                epochs[at] = -1;
            }
            positions[at] = read.end;
            Ok(positions[at])
        })
    };
    while world.reads() {
        step(rng.usize(..LOGS.len()), pick(&mut rng, &[1000, 1 << 20]), rng.u8(..40) == 0);
        std::thread::sleep(Duration::from_millis(30));
    }
    for (at, log) in LOGS.into_iter().enumerate() {
        world.read_to_end(log, || step(at, 1 << 20, false));
    }
    // Small fetches also begin within transactions.
    world.read_whole_logs(Reader::Consumer, |log, from| {
        let at = LOGS.iter().position(|it| *it == log).unwrap();
        step(at, pick(&mut rng, &[1, 1000, 100_000]), from == 0)
    });
}

/// Waits on all logs at once and has no fetch session, so the listener opens an implicit one. Now and then it stalls.
pub(super) fn consume_widely(world: &World, mut rng: Rng) {
    let [mut broker, mut other] = [(); 2].map(|()| Connection::new(world, rng.usize(..3)));
    let (mut positions, mut known_era) = ([0_u64; LOGS.len()], Era::default());
    let mut step = |stalls: bool| {
        // It goes back for a reply that is large enough to be released, and to be read again.
        if stalls {
            positions.iter_mut().for_each(|position| *position = position.saturating_sub(500));
            broker.stall = Some(Duration::from_millis(900));
        }
        world.persist("a wide fetch", |era| {
            if std::mem::replace(&mut known_era, era) != era {
                positions.fill(0);
            }
            let (mut request, began) = (fetch("", &[], 0), Instant::now());
            request.topics = Vec::from_iter(LOGS.iter().zip(positions).map(|(log, from)| {
                let (topic, partition) = partition_of(log);
                let mut it = fetch(topic, &[from as i64], 1 << 20).topics.remove(0);
                it.partitions[0].partition = partition;
                it
            }));
            let request = request.with_isolation_level(1).with_max_wait_ms(100);
            let error_code = |it: &FetchResponse| {
                let mut codes =
                    it.responses.iter().flat_map(|it| &it.partitions).map(|it| it.error_code);
                codes.find(|it| *it != 0 && *it != Code::OffsetOutOfRange.code()).unwrap_or(0)
            };
            let topics = broker.call(12, &request, error_code)?.unwrap().responses;
            // As in Kafka, neighbouring partitions of one topic share its entry.
            let partitions =
                topics.iter().flat_map(|it| it.partitions.iter().map(move |data| (it, data)));
            assert_eq!(partitions.clone().count(), LOGS.len());
            for ((log, from), (topic, data)) in LOGS.into_iter().zip(&mut positions).zip(partitions)
            {
                assert_eq!((&**topic.topic, data.partition_index), partition_of(log));
                *from = if data.error_code == 0 {
                    assert!(data.high_watermark >= *from as i64, "{log}: the end is below {from}");
                    check_fetched(world, Reader::Wide, log, *from, data, began)
                } else {
                    advance(world, &mut other, log, *from, 1, Some(&mut -1))?.end
                };
            }
            Ok(positions)
        })
    };
    while world.reads() {
        step(rng.u8(..20) == 0);
        std::thread::sleep(Duration::from_millis(30));
    }
    for (at, log) in LOGS.into_iter().enumerate() {
        world.read_to_end(log, || step(false)[at]);
    }
}

/// Version 0 of the consumer protocol's subscription, without user data.
fn subscription(topics: &[(&str, &[&str])]) -> Vec<u8> {
    let names = topics.iter().map(|it| text(it.0)).collect();
    let mut bytes = vec![0, 0];
    ConsumerProtocolSubscription::default().with_topics(names).encode(&mut bytes, 0).unwrap();
    bytes
}

struct Member<'a> {
    coordinator: Connection<'a>,
    id: StrBytes,
    /// `None` while it must join.
    generation: Option<i32>,
    /// With the classic protocol, it subscribes to the first so many of [`TOPICS`].
    topic_count: usize,
    /// Its id while it uses the `consumer` protocol.
    consumer_id: Option<String>,
    /// The commits without an answer, which may take effect at any time.
    unanswered: Vec<(&'static str, u64)>,
}

impl Member<'_> {
    /// Joins if it must.
    fn stay(&mut self, rng: &mut Rng) -> Result<(), String> {
        match (self.generation, self.consumer_id.clone()) {
            (None, None) => self.join(),
            (None, Some(id)) => self.join_as_consumer(&id).inspect_err(|_| {
                // An earlier process may still hold the instance id, and only a classic join takes it.
                if rng.u8(..4) == 0 {
                    let _ = self.join();
                }
            }),
            (Some(epoch), Some(_)) => self.heartbeat(epoch),
            (Some(_), None) => Ok(()),
        }
    }

    fn join(&mut self) -> Result<(), String> {
        let protocol = JoinGroupRequestProtocol::default()
            .with_name(text("range"))
            .with_metadata(subscription(&TOPICS[..self.topic_count]).into());
        // As a static member, it need not wait for its earlier self to expire.
        let request = JoinGroupRequest::default()
            .with_group_id(text(GROUP))
            .with_group_instance_id(Some(text("member")))
            .with_session_timeout_ms(30_000)
            .with_rebalance_timeout_ms(1000)
            .with_protocol_type(text("consumer"))
            .with_protocols(vec![protocol]);
        let joined = self.coordinator.call(5, &request, |it| it.error_code)?;
        let joined = joined.map_err(|it| it.to_string())?;
        let assignment =
            SyncGroupRequestAssignment::default().with_member_id(joined.member_id.clone());
        let request = SyncGroupRequest::default()
            .with_group_id(text(GROUP))
            .with_group_instance_id(request.group_instance_id)
            .with_generation_id(joined.generation_id)
            .with_member_id(joined.member_id.clone())
            .with_assignments(vec![assignment]);
        let synced = self.coordinator.call(3, &request, |it| it.error_code)?;
        synced.map_err(|it| it.to_string())?;
        (self.id, self.generation) = (joined.member_id, Some(joined.generation_id));
        Ok(())
    }

    /// Replaces the classic member under the same instance id, which changes the group's protocol.
    fn join_as_consumer(&mut self, id: &str) -> Result<(), String> {
        self.id = text(id);
        self.heartbeat(0)
    }

    /// With the `consumer` protocol. As the only member, it must always have the partition.
    fn heartbeat(&mut self, epoch: i32) -> Result<(), String> {
        let request = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(text(GROUP))
            .with_member_id(self.id.clone())
            .with_member_epoch(epoch)
            .with_instance_id(Some(text("member")))
            .with_rebalance_timeout_ms(1000)
            .with_subscribed_topic_names(Some(vec![text("a")]))
            .with_topic_partitions((epoch == 0).then(Vec::new));
        let reply = self.coordinator.call(1, &request, |it| it.error_code)?;
        self.generation = None;
        let reply = reply.map_err(|it| it.to_string())?;
        let topics = reply.assignment.map(|it| it.topic_partitions);
        if topics.is_some_and(|it| it.first().is_none_or(|it| !it.partitions.contains(&0))) {
            assert_eq!(epoch, 0, "the only member has lost its partition");
            return Err("the member has no partition yet".into());
        }
        self.generation = Some(reply.member_epoch);
        Ok(())
    }

    fn commit(&mut self, log: &'static str, offset: u64) -> Result<(), String> {
        let (topic, index) = partition_of(log);
        let partition = OffsetCommitRequestPartition::default()
            .with_partition_index(index)
            .with_committed_offset(offset as i64);
        let topic = OffsetCommitRequestTopic::default()
            .with_name(text(topic))
            .with_partitions(vec![partition]);
        let request = OffsetCommitRequest::default()
            .with_group_id(text(GROUP))
            .with_generation_id_or_member_epoch(self.generation.unwrap())
            .with_member_id(self.id.clone())
            .with_topics(vec![topic]);
        let result = self.coordinator.call(7, &request, |it| it.topics[0].partitions[0].error_code);
        let result = result.inspect_err(|_| self.unanswered.push((log, offset)))?;
        result.map(drop).map_err(|code| {
            self.generation = None;
            code.to_string()
        })
    }

    /// Reads back the commit that was just acknowledged.
    fn check_commit(&mut self, world: &World, log: &str, offset: u64) -> Result<(), String> {
        let stored = self.coordinator.committed(GROUP, log)?;
        let is_sent = |it| it == offset || self.unanswered.contains(&(log, it));
        assert!(
            stored.try_into().is_ok_and(is_sent),
            "{log}: the group is at {stored} after a commit of {offset}"
        );
        world.count(Count::Commits);
        Ok(())
    }
}

/// A reader of `__consumer_offsets`.
#[derive(Default)]
struct Monitor {
    restores: u32,
    position: i64,
    /// The group's offset in the last record that it has read.
    offset: i64,
}

impl Monitor {
    /// Reads until it has seen the commit of this offset. No later one has been sent.
    fn follow(&mut self, broker: &mut Connection<'_>, era: Era, offset: i64) -> Result<(), String> {
        if self.restores != era.restores {
            (self.restores, self.position, self.offset) = (era.restores, 0, 0);
        }
        while self.offset != offset {
            let request =
                fetch("__consumer_offsets", &[self.position], 1 << 20).with_max_wait_ms(100);
            let response =
                broker.call(12, &request, |it| it.responses[0].partitions[0].error_code)?;
            let (found, next) =
                commits(&response.unwrap().responses[0].partitions[0], self.position);
            if std::mem::replace(&mut self.position, next) == next {
                return Err(format!("__consumer_offsets ends with {}, not {offset}", self.offset));
            }
            self.offset = found.iter().rfind(|it| it.0 == GROUP).map_or(self.offset, |it| it.1);
        }
        Ok(())
    }
}

/// Reads `a-0`, in the end also the other logs, and commits its position. It does not know of restores, so the cluster must tell it.
pub(super) fn consume_in_group(world: &World, mut rng: Rng) {
    let mut member = Member {
        coordinator: Connection::new(world, 0),
        id: text(""),
        generation: None,
        topic_count: 1,
        consumer_id: None,
        unanswered: Vec::new(),
    };
    let (log, mut broker) = (LOGS[0], Connection::new(world, rng.usize(..3)));
    // The last commit that was acknowledged, with the number of restores before it.
    let (mut position, mut committed, mut restores) = (None, (0, 0), 0);
    let mut monitor = Monitor::default();
    let mut step = || {
        world.persist("the group", |era| {
            // Writers often return first, and may pass its position.
            if std::mem::replace(&mut restores, era.restores) < era.restores {
                let began = Instant::now();
                while Some(world.reference().log(log).end()) < position && began.elapsed() < TIMEOUT
                {
                    std::thread::sleep(Duration::from_millis(50));
                }
            }
            // It changes between the two protocols. Each join replaces its earlier self.
            if rng.u8(..20) == 0 {
                member.consumer_id =
                    member.consumer_id.take().xor(Some(format!("member-{}", rng.u64(..))));
                member.generation = None;
            }
            position = position.filter(|_| member.generation.is_some());
            member.stay(&mut rng)?;
            let from = match position {
                Some(position) => position,
                None => {
                    let stored = member.coordinator.committed(GROUP, log)?.max(0) as u64;
                    assert!(
                        (era.restores, stored) >= committed,
                        "the group went back from {} to {stored}",
                        committed.1
                    );
                    stored
                }
            };
            let read = advance(world, &mut broker, log, from, 1 << 20, None)?;
            let mut end = lock(&world.group_end);
            if read.start <= *end {
                *end = read.end.max(*end);
            }
            position = Some(read.end);
            member.commit(log, read.end)?;
            assert!(
                read.end <= *end,
                "the group has committed {}, but has read only up to {end}",
                read.end
            );
            committed = (era.restores, read.end);
            member.check_commit(world, log, read.end)?;
            monitor.follow(&mut broker, era, read.end as i64)?;
            Ok(read.end)
        })
    };
    while world.reads() {
        step();
        std::thread::sleep(Duration::from_millis(50));
    }
    world.read_to_end(log, step);
    // Without a rebalance since a topic was recreated, a commit for that topic would count as outdated.
    (member.topic_count, member.generation) = (TOPICS.len(), None);
    world.read_whole_logs(Reader::Member, |log, from| {
        world.persist("the group", |_| {
            member.stay(&mut rng)?;
            let next = advance(world, &mut broker, log, from, 1 << 20, None)?.end;
            member.commit(log, next)?;
            member.check_commit(world, log, next)?;
            Ok(next)
        })
    });
}
