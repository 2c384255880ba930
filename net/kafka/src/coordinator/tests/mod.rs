//! The groups and their log, without I/O and on a simulated clock.

mod consumer;
mod limits;
mod ownership;
mod protocol;
mod recovery;
mod view;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ringwood_core::clocks::TimeBounds;
use ringwood_core::id::{GroupId, UnixSeconds};
use ringwood_core::limits::RECORD_SIZE_MAX;

use super::classic::member::{Joined, Profile, Reply, Synced};
use super::classic::membership::{Join, Membership, State};
use super::offsets::{Committed, Partition};
use super::quota::Owner;
use super::record::Replay;
use super::store::Writer;
use super::table::{Groups, Sweep};
use crate::wire::Code;
use crate::wire::group::{Caller, Identity, Protocol, SyncRequest};

const SESSION_SECONDS: u64 = 10;
const REBALANCE_SECONDS: u64 = 30;

/// A coordinator. Requests go to `group`, as `user`.
struct Rig {
    groups: Groups,
    writer: Writer,
    log: Vec<Vec<u8>>,
    first_offset: u64,
    now: Instant,
    date: UnixSeconds,
    /// The seconds by which one of two clocks is ahead.
    clock_lead: u64,
    group: String,
    user: Owner,
    initial_delay: Duration,
    retention: Option<Duration>,
    deleted_log: Option<GroupId>,
}

/// An id such as `a-1` belongs to the static member `a`. One without a dash is dynamic.
fn instance(member: &str) -> Option<String> {
    member.split_once('-').map(|(name, _)| name.into())
}

/// The first join of a member that offers these protocols.
fn offering(member: &str, protocols: &[&str]) -> Join {
    let protocols = protocols.iter().map(|name| Protocol {
        name: (*name).into(),
        metadata: Bytes::from_static(b"\0\0\0\0\0\x01\0\x01t"),
    });
    Join {
        member: member.into(),
        is_new: true,
        confirms_id: false,
        can_skip_assignment: true,
        protocol_type: "consumer".into(),
        profile: Profile {
            instance: instance(member),
            client: "client".into(),
            host: "/127.0.0.1".into(),
            protocols: protocols.collect(),
            session_timeout: Duration::from_secs(SESSION_SECONDS),
            rebalance_timeout: Duration::from_secs(REBALANCE_SECONDS),
        },
    }
}

/// The first join of a member that subscribes to the topic `t`.
fn first(member: &str) -> Join {
    offering(member, &["range"])
}

fn again(member: &str) -> Join {
    Join { is_new: false, ..first(member) }
}

fn with_metadata(mut join: Join, metadata: &Bytes) -> Join {
    join.profile.protocols[0].metadata = metadata.clone();
    join
}

fn committed(offset: i64, metadata_size: usize) -> Committed {
    Committed {
        log: GroupId(1),
        offset,
        metadata: "m".repeat(metadata_size),
        leader_epoch: Some(3),
        order: 0,
        time: 0,
        restore_epoch: 0,
    }
}

#[track_caller]
fn answer<T>(reply: Result<Reply<T>, Code>) -> T {
    reply.unwrap().try_recv().expect("an answer").unwrap()
}

impl Rig {
    fn new() -> Self {
        Self {
            groups: Groups::default(),
            writer: Writer::new(0, 0),
            log: Vec::new(),
            first_offset: 0,
            now: Instant::now(),
            date: UnixSeconds(1_000_000),
            clock_lead: 0,
            group: "g".into(),
            user: None,
            initial_delay: Duration::ZERO,
            retention: None,
            deleted_log: None,
        }
    }

    /// A stable group in generation 1, led by the first member.
    fn with_members(members: &[&str]) -> Self {
        let mut rig = Self::new();
        rig.form(members.iter().map(|it| first(it)).collect());
        rig
    }

    fn form(&mut self, joins: Vec<Join>) {
        let ids: Vec<String> = joins.iter().map(|it| it.member.clone()).collect();
        self.initial_delay = Duration::from_secs(1);
        joins.into_iter().for_each(|it| drop(self.join(it).unwrap()));
        self.initial_delay = Duration::ZERO;
        self.pass(2);
        ids.iter().for_each(|id| drop(answer(self.sync(id))));
    }

    fn membership(&self) -> &Membership {
        &self.groups.by_name[&self.group].membership
    }

    fn members(&self) -> Vec<&str> {
        Vec::from_iter(self.membership().members.keys().map(String::as_str))
    }

    /// In the group's present generation.
    fn caller(&self, member: &str) -> Caller {
        let group = self.groups.by_name.get(&self.group);
        let group = group.filter(|_| !member.is_empty());
        Caller {
            group: self.group.clone(),
            generation: group.map_or(-1, |it| it.membership.generation),
            member: member.into(),
            instance: instance(member),
        }
    }

    fn join(&mut self, join: Join) -> Result<Reply<Joined>, Code> {
        self.groups.join(&self.group, &self.user, join, self.initial_delay, self.now)
    }

    /// A leader gives each member its own id as its assignment.
    fn sync(&mut self, member: &str) -> Result<Reply<Synced>, Code> {
        let group = self.groups.by_name.get(&self.group).map(|it| &it.membership);
        let led = group.filter(|it| it.leader == member);
        let ids = led.iter().flat_map(|it| it.members.keys());
        let request = SyncRequest {
            caller: self.caller(member),
            protocol_type: None,
            protocol: None,
            assignments: ids.map(|id| (id.clone(), id.clone().into())).collect(),
        };
        self.groups.sync(&self.user, request, self.now)
    }

    fn heartbeat(&mut self, member: &str) -> Result<(), Code> {
        self.groups.heartbeat(&self.caller(member), self.now)
    }

    fn leave(&mut self, member: &str, instance: Option<&str>) -> Result<(), Code> {
        let (member, instance) = (member.into(), instance.map(String::from));
        self.groups.leave(&self.group, &[Identity { member, instance }], self.now)?[0]
    }

    /// Commits to the first partitions of `topic`. The empty id is that of a tool.
    fn commit(
        &mut self,
        member: &str,
        topic: &str,
        count: i32,
        value: &Committed,
    ) -> Result<(), Code> {
        let commits = (0..count).map(|index| (Partition::new(topic, index), value.clone()));
        self.groups.commit(&self.user, &self.caller(member), commits.collect(), self.now)
    }

    fn offset(&self, topic: &str) -> Option<i64> {
        let offsets = self.groups.offsets(&self.group)?;
        Some(offsets.all().get(&Partition::new(topic, 0))?.offset)
    }

    fn pass(&mut self, seconds: u64) {
        self.groups.expire_members(self.now);
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            self.date.0 += 1;
            self.groups.expire_members(self.now);
            self.groups.sweep(&Sweep {
                now: self.now,
                dates: TimeBounds::confirmed(
                    self.date.0 * 1000,
                    (self.date.0 + self.clock_lead) * 1000,
                ),
                retention: self.retention,
                is_deleted: &|log| Some(log) == self.deleted_log,
            });
        }
    }

    fn write_batch(&mut self) {
        let batch = self.writer.next_batch(&mut self.groups);
        assert!(batch.iter().all(|it| it.len() <= RECORD_SIZE_MAX));
        self.log.extend(batch);
        if let Some(offset) = self.writer.take_trim_offset(&self.groups) {
            self.log.drain(..(offset - self.first_offset) as usize);
            self.first_offset = offset;
        }
    }

    fn write_all(&mut self) {
        while !self.writer.is_idle(&self.groups) {
            self.write_batch();
        }
    }

    /// Replaces the coordinator with one that has only the log.
    fn reload(&mut self) {
        let mut replay = Replay::new(self.now);
        self.log.iter().for_each(|record| replay.apply(record));
        self.groups = replay.groups;
        let end_offset = self.first_offset + self.log.len() as u64;
        self.writer = Writer::new(self.log.iter().map(Vec::len).sum(), end_offset);
    }

    fn fail_over(&mut self) {
        self.write_all();
        self.reload();
    }

    /// What the next coordinator must know of each group. That excludes an unfinished join phase.
    fn durable_state(&self) -> BTreeMap<String, Durable> {
        let groups = self.groups.by_name.iter().map(|(name, group)| {
            let it = &group.membership;
            let members = it.members.iter();
            let members =
                members.map(|(id, it)| (id.clone(), it.profile.clone(), it.assignment.clone()));
            let is_settled = matches!(it.state, State::CompletingRebalance | State::Stable);
            let durable = Durable {
                generation: it.generation,
                offsets: group.offsets.all().clone(),
                owner: group.owner.clone(),
                roles: is_settled.then(|| (it.state, it.leader.clone(), it.protocol.clone())),
                members: members.filter(|_| is_settled).collect(),
            };
            (name.clone(), durable)
        });
        groups.filter(|(_, it)| it.generation > 0 || !it.offsets.is_empty()).collect()
    }
}

#[derive(Debug, PartialEq, Eq)]
struct Durable {
    generation: i32,
    offsets: BTreeMap<Partition, Committed>,
    owner: Owner,
    /// The state, the leader and the protocol.
    roles: Option<(State, String, String)>,
    members: Vec<(String, Profile, Bytes)>,
}
