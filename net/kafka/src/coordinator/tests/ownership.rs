//! Members of both protocols come and go, while messages are lost, repeated and late and the
//! coordinator fails. No partition may ever have two readers, and in the end each must have one. No member
//! may be assigned a topic that it has left.
//!
//! A deposed coordinator cannot confirm its replies, so it is like one whose replies are lost.

use std::collections::BTreeSet;

use fastrand::Rng;

use super::consumer::{assignment, joining, keeping, topic_name, topics};
use super::*;
use crate::coordinator::consumer::{Answer, Topics};
use crate::wire::consumer::{
    Heartbeat, JOIN, LEAVE, Named, PARK, Part, decode_assignment, subscription,
};

const STEP: Duration = Duration::from_millis(100);
/// In steps.
const SESSION: u64 = SESSION_SECONDS * 10;
const REQUEST_TIMEOUT: u64 = 10;
const FAULTY_STEPS: u64 = 600;

type Parts = BTreeSet<Part>;

#[derive(Clone, Copy, Default, PartialEq)]
enum Kind {
    #[default]
    Consumer,
    Eager,
    Cooperative,
}

/// What a classic member waits for, or does next.
#[derive(Default)]
enum Phase {
    #[default]
    MustJoin,
    Joining(Reply<Joined>),
    Syncing(Reply<Synced>),
    Stable,
}

/// One process.
#[derive(Default)]
struct Client {
    kind: Kind,
    id: String,
    names: BTreeSet<String>,
    /// Those of its last JoinGroup.
    joined_names: BTreeSet<String>,
    epoch: i32,
    /// The generation of its last classic assignment.
    synced_in: i32,
    reading: Parts,
    /// It gives up the others of `reading` at some later step.
    assigned: Parts,
    /// It stops reading then, because its session may have ended.
    reads_until: u64,
    sends_at: u64,
    /// The step of the request that it waits for.
    sent_at: Option<u64>,
    /// What it has last said that it owns; `None` after an error.
    reported: Option<Parts>,
    phase: Phase,
}

enum Message {
    Request(Heartbeat),
    Reply(Result<Answer, Code>),
}

/// A message from or to a process, and the step at which the request was sent.
type Letter = (String, u64, Message);

struct World {
    rig: Rig,
    rng: Rng,
    step: u64,
    counts: [i32; 3],
    topics: Topics,
    clients: Vec<Client>,
    /// With the steps of their arrival.
    network: Vec<(u64, Letter)>,
    /// The replies that wait for the log.
    held: Vec<Letter>,
    /// Members as they were when they read a partition.
    former: Vec<(Caller, Part)>,
    /// The share of new processes that are classic.
    classic_percent: u8,
}

fn parts_of(named: Named) -> Parts {
    let topics = named.into_iter();
    let id = |name: &str| GroupId(u32::from(name.as_bytes()[0] - b's'));
    topics.flat_map(|(name, all)| all.into_iter().map(move |it| (id(&name), it))).collect()
}

fn assert_subscribed<'a>(
    id: &str,
    names: &BTreeSet<String>,
    parts: impl IntoIterator<Item = &'a Part>,
) {
    let left = parts.into_iter().find(|it| !names.contains(&topic_name(it.0)));
    assert_eq!(left, None, "{id} subscribes to {names:?}");
}

impl Client {
    fn caller(&self) -> Caller {
        Caller {
            group: "g".into(),
            generation: self.epoch,
            member: self.id.clone(),
            instance: instance(&self.id),
        }
    }

    fn lose_all(&mut self) {
        (self.reading, self.assigned, self.reported) = Default::default();
        (self.epoch, self.sent_at, self.phase) = (JOIN, None, Phase::MustJoin);
    }

    fn accept(&mut self, assigned: Parts) {
        self.reading.extend(&assigned);
        self.assigned = assigned;
    }
}

impl World {
    fn is_faulty(&mut self, per_mille: u32) -> bool {
        self.step < FAULTY_STEPS && self.rng.u32(..1000) < per_mille
    }

    fn random_names(&mut self) -> BTreeSet<String> {
        let names = ["t", "u", "v"].into_iter().filter(|_| self.rng.u8(..4) > 0);
        names.map(String::from).collect()
    }

    /// Every other position has a static member.
    fn new_id(&mut self, at: usize) -> String {
        format!("m{at}{}{}", ["-", "."][at % 2], self.rng.u32(..))
    }

    fn restart(&mut self, at: usize) {
        let kind = match self.rng.u8(..100) < self.classic_percent {
            true => [Kind::Eager, Kind::Cooperative][self.rng.usize(..2)],
            false => Kind::Consumer,
        };
        let new =
            Client { kind, id: self.new_id(at), names: self.random_names(), ..Client::default() };
        let old = std::mem::replace(&mut self.clients[at], new);
        if self.rng.u8(..3) > 0 && old.kind == Kind::Consumer {
            let epoch = instance(&old.id).map_or(LEAVE, |_| PARK);
            let request = Heartbeat { epoch, ..joining(&old.id) };
            self.post((old.id, self.step, Message::Request(request)));
        } else if self.rng.bool() && instance(&old.id).is_none() {
            let _ = self.rig.leave(&old.id, None);
        }
        // Any join replaces a classic static member, in Kafka too.
        if let Some(name) = instance(&self.clients[at].id).filter(|_| kind != Kind::Consumer) {
            self.network.retain(|(_, it)| instance(&it.0).as_ref() != Some(&name));
        }
    }

    fn post(&mut self, letter: Letter) {
        if let Message::Request(request) = &letter.2
            && self.is_faulty(150)
        {
            let copy = (letter.0.clone(), letter.1, Message::Request(request.clone()));
            self.network.push((self.step + self.rng.u64(..60), copy));
        }
        let delay = if self.is_faulty(100) { self.rng.u64(..30) } else { 0 };
        if !self.is_faulty(80) {
            self.network.push((self.step + delay, letter));
        }
    }

    fn deliver(&mut self, (id, sent_at, message): Letter) {
        let result = match message {
            Message::Request(request) => {
                let result = self.rig.beat_in(&self.topics, &request);
                if let Some(parts) = result.as_ref().ok().and_then(|it| it.assignment.as_ref()) {
                    let group = self.rig.membership().consumers.as_ref().unwrap();
                    assert_subscribed(&id, &group.members[&id].details.names, parts);
                }
                return self.held.push((id, sent_at, Message::Reply(result)));
            }
            Message::Reply(result) => result,
        };
        let mut clients = self.clients.iter_mut();
        let Some(client) = clients.find(|it| it.id == id && it.sent_at == Some(sent_at)) else {
            return;
        };
        let Ok(answer) = result else {
            return client.lose_all();
        };
        (client.epoch, client.sent_at) = (answer.epoch, None);
        client.reads_until = sent_at + SESSION - 1;
        client.sends_at = self.step + answer.interval.div_duration_f32(STEP) as u64;
        if let Some(parts) = answer.assignment {
            client.accept(Parts::from_iter(parts));
        }
    }

    fn run_consumer(&mut self, at: usize) {
        let (client, step) = (&mut self.clients[at], self.step);
        if client.sent_at.take_if(|at| step >= *at + REQUEST_TIMEOUT).is_some() {
            client.reported = None;
        }
        let has_news = client.reported.as_ref() != Some(&client.reading);
        if client.sent_at.is_some() || step < client.sends_at && !has_news {
            return;
        }
        let is_full = client.reported.replace(client.reading.clone()).is_none();
        let full = joining(&client.id);
        let request = Heartbeat {
            epoch: client.epoch,
            owned: has_news.then(|| client.reading.clone()),
            names: is_full.then(|| client.names.clone()),
            rebalance_timeout: full.rebalance_timeout.filter(|_| is_full),
            assignor: (is_full && at < 2).then(|| ["range", "uniform"][at].into()),
            ..full
        };
        client.sent_at = Some(step);
        self.post((request.member.clone(), step, Message::Request(request)));
    }

    /// A leader leaves out the partitions that another member still has. Like the Java client before 3.4,
    /// it believes only the members of the highest generation.
    fn lead(&self, joined: &Joined) -> BTreeMap<String, Bytes> {
        let generation = |it: &Bytes| i32::from_be_bytes(*it.last_chunk().unwrap());
        let highest = joined.members.iter().map(|it| generation(&it.metadata)).max();
        let members = Vec::from_iter(joined.members.iter().map(|it| {
            let (names, mut kept) = subscription(&it.metadata).unwrap();
            kept.retain(|_| Some(generation(&it.metadata)) == highest);
            (names, parts_of(kept))
        }));
        let mut given = vec![Parts::new(); members.len()];
        for part in self.all_parts() {
            let mut readers = Vec::from_iter(0..members.len());
            readers.retain(|at| members[*at].0.contains(&topic_name(part.0)));
            let keeper = members.iter().position(|it| it.1.contains(&part));
            let chosen = readers.get(part.1 as usize % readers.len().max(1));
            if let Some(at) = chosen.filter(|at| keeper.is_none_or(|it| it == **at)) {
                given[*at].insert(part);
            }
        }
        let ids = joined.members.iter().map(|it| it.member.clone());
        ids.zip(given.iter().map(assignment)).collect()
    }

    /// Its requests can be lost but not late, because a JoinGroup does not name a generation.
    fn run_classic(&mut self, at: usize) {
        let (is_lost, step, now) = (self.is_faulty(50), self.step, self.rig.now);
        let (new_id, is_durable) = (self.new_id(at), self.rig.groups.backlog.is_empty());
        let mut client = std::mem::take(&mut self.clients[at]);
        let next = match &mut client.phase {
            _ if !is_durable => None,
            Phase::MustJoin => {
                if client.kind == Kind::Eager {
                    (client.reading, client.assigned) = Default::default();
                }
                let is_new = client.epoch == JOIN;
                client.id = if is_new { new_id } else { client.id };
                let join = Join { is_new, ..offering(&client.id, &["cooperative-sticky"]) };
                let kept = keeping(&client.names, &client.reading);
                let metadata = [&kept[..], &client.synced_in.to_be_bytes()].concat();
                let join = with_metadata(join, &metadata.into());
                client.joined_names.clone_from(&client.names);
                Some(self.rig.join(join).map(Phase::Joining))
            }
            Phase::Joining(_) | Phase::Syncing(_) if is_lost => Some(Ok(Phase::MustJoin)),
            Phase::Joining(reply) => poll(reply).map(|joined| {
                let joined = joined?;
                client.epoch = joined.generation;
                let request = SyncRequest {
                    caller: client.caller(),
                    protocol_type: None,
                    protocol: None,
                    assignments: self.lead(&joined),
                };
                let reply = self.rig.groups.sync(&None, request, now)?;
                client.reads_until = step + SESSION - 1;
                Ok(Phase::Syncing(reply))
            }),
            Phase::Syncing(reply) => poll(reply).map(|synced| {
                let parts = parts_of(decode_assignment(&synced?.assignment).unwrap().0);
                assert_subscribed(&client.id, &client.joined_names, &parts);
                client.synced_in = client.epoch;
                client.accept(parts);
                Ok(Phase::Stable)
            }),
            Phase::Stable if is_lost || step % 5 != 0 => None,
            Phase::Stable => {
                let result = self.rig.groups.heartbeat(&client.caller(), now);
                Some(
                    result
                        .map(|()| Phase::Stable)
                        .inspect(|_| client.reads_until = step + SESSION - 1),
                )
            }
        };
        match next {
            None => {}
            Some(Ok(phase)) => client.phase = phase,
            Some(Err(Code::RebalanceInProgress)) => client.phase = Phase::MustJoin,
            Some(Err(_)) => client.lose_all(),
        }
        self.clients[at] = client;
    }

    fn all_parts(&self) -> impl Iterator<Item = Part> + use<> {
        let topics = (1..).map(GroupId).zip(self.counts);
        topics.flat_map(|(id, count)| (0..count).map(move |index| (id, index)))
    }

    /// The next coordinator gets some of the unwritten records.
    fn crash(&mut self) {
        let batch = self.rig.writer.next_batch(&mut self.rig.groups);
        let count = self.rng.usize(..=batch.len());
        self.rig.log.extend(batch.into_iter().take(count));
        self.rig.reload();
        self.held.clear();
        for client in &mut self.clients {
            if matches!(client.phase, Phase::Joining(_) | Phase::Syncing(_)) {
                client.phase = Phase::MustJoin;
            }
        }
        if self.rng.bool() {
            // This starts a snapshot.
            self.rig.writer = Writer::new(1 << 20, self.rig.writer.end_offset);
        }
    }

    fn disturb(&mut self) {
        let (at, topic) = (self.rng.usize(..self.clients.len()), self.rng.usize(..3));
        if self.is_faulty(30) {
            self.restart(at);
        }
        if self.is_faulty(20) || self.step == FAULTY_STEPS + 100 {
            self.clients[at].names = self.random_names();
            self.clients[at].phase = Phase::MustJoin;
            // This also repairs the subscriptions that late requests have overwritten.
            self.clients.iter_mut().for_each(|it| it.reported = None);
            self.clients.iter_mut().for_each(|it| it.sent_at = None);
        }
        if self.is_faulty(8) {
            self.counts[topic] += 1;
            self.topics = topics(self.step, &self.counts);
            // Classic members see it in their metadata.
            self.clients.iter_mut().for_each(|it| it.phase = Phase::MustJoin);
        }
        if self.is_faulty(5) {
            self.classic_percent = [0, 0, 50, 100][self.rng.usize(..4)];
        }
        if self.is_faulty(3) {
            self.clients[at].lose_all();
        }
        if self.is_faulty(20) {
            self.crash();
        }
    }

    fn advance(&mut self) {
        (self.step, self.rig.now) = (self.step + 1, self.rig.now + STEP);
        self.disturb();
        for at in 0..self.clients.len() {
            let (client, step) = (&mut self.clients[at], self.step);
            if step >= client.reads_until && !client.reading.is_empty() {
                client.lose_all();
            }
            if client.reading != client.assigned && self.rng.u8(..4) == 0 {
                client.reading.clone_from(&client.assigned);
                client.phase = Phase::MustJoin;
            }
            if client.kind == Kind::Consumer {
                self.run_consumer(at);
            } else {
                self.run_classic(at);
                self.write();
            }
        }
        let step = self.step;
        let mut due = Vec::from_iter(self.network.extract_if(.., |it| it.0 <= step));
        self.rng.shuffle(&mut due);
        due.into_iter().for_each(|it| self.deliver(it.1));
        self.rig.groups.expire_members(self.rig.now);
        self.write();
        self.check();
    }

    fn write(&mut self) {
        if !self.is_faulty(300) {
            self.rig.write_all();
            for letter in std::mem::take(&mut self.held) {
                self.post(letter);
            }
        }
    }

    fn check(&mut self) {
        let mut readers = BTreeMap::new();
        for client in &self.clients {
            for part in &client.reading {
                let other = readers.insert(*part, &client.id);
                assert_eq!(other, None, "step {}: {} reads {part:?} too", self.step, client.id);
            }
        }
        let Some(group) = self.rig.groups.by_name.get("g") else {
            return;
        };
        let members = group.membership.consumers.iter().flat_map(|it| it.members.values());
        let mut owned = Parts::new();
        assert!(members.flat_map(|it| it.owned()).all(|it| owned.insert(*it)));
        let has_moved =
            |it: &mut (Caller, Part)| readers.get(&it.1).is_some_and(|id| **id != it.0.member);
        for (caller, part) in self.former.extract_if(.., has_moved) {
            let partition = Partition::new(&topic_name(part.0), part.1);
            let result =
                group.membership.check_transactional_commit(&caller, [&partition].into_iter());
            assert!(
                result.is_err(),
                "step {}: {caller:?} can commit {part:?} in {group:#?}",
                self.step
            );
        }
        let client = &self.clients[self.step as usize % self.clients.len()];
        self.former.extend(client.reading.last().map(|it| (client.caller(), *it)));
    }

    fn is_settled(&self) -> bool {
        let is_wanted =
            |part: &Part| self.clients.iter().any(|it| it.names.contains(&topic_name(part.0)));
        let read = self.clients.iter().flat_map(|it| {
            it.reading.iter().copied().filter(|part| it.names.contains(&topic_name(part.0)))
        });
        let is_classic = self.clients.iter().all(|it| it.kind != Kind::Consumer);
        let protocol = if is_classic { "classic" } else { "consumer" };
        self.rig.membership().status() == (protocol, "Stable".into())
            && Parts::from_iter(read) == self.all_parts().filter(is_wanted).collect()
    }
}

/// A reply that was dropped counts as a lost connection.
fn poll<T>(reply: &mut Reply<T>) -> Option<Result<T, Code>> {
    match reply.try_recv() {
        Err(tokio::sync::oneshot::error::TryRecvError::Empty) => None,
        result => Some(result.unwrap_or(Err(Code::RebalanceInProgress))),
    }
}

/// `KAFKA_GROUP_SEEDS` sets the number of runs, and `RINGWOOD_SEED` the first seed.
#[test]
fn no_partition_has_two_readers_under_faults() {
    let count = std::env::var("KAFKA_GROUP_SEEDS").map_or(40, |it| it.parse().unwrap());
    let first: u64 = std::env::var("RINGWOOD_SEED").map_or(0, |it| it.parse().unwrap());
    let mut migrations = [0, 0];
    // In the further seed, a member releases a partition before an upgrade, and commits it after a downgrade.
    for seed in (first..first + count).chain([17_331]) {
        println!("seed {seed}");
        let (mut rng, counts) = (Rng::with_seed(seed), [5, 2, 0]);
        let mut world = World {
            rig: Rig::new(),
            step: 0,
            counts,
            topics: topics(0, &counts),
            clients: (0..rng.usize(2..6)).map(|_| Client::default()).collect(),
            network: Vec::new(),
            held: Vec::new(),
            former: Vec::new(),
            classic_percent: [0, 50, 100][rng.usize(..3)],
            rng,
        };
        (0..world.clients.len()).for_each(|at| world.restart(at));
        let mut was_upgraded = None;
        while world.step <= FAULTY_STEPS + 2 * SESSION || !world.is_settled() {
            world.advance();
            assert!(world.step < FAULTY_STEPS + 10 * SESSION, "{:#?}", world.rig.membership());
            let group = world.rig.groups.by_name.get("g").map(|it| &it.membership);
            let is_upgraded = group.filter(|it| it.has_members()).map(|it| it.consumers.is_some());
            if let Some((was, is)) = was_upgraded.zip(is_upgraded) {
                migrations[usize::from(is)] += u64::from(was != is);
            }
            was_upgraded = is_upgraded;
        }
    }
    assert!(migrations.iter().all(|it| *it > count / 4), "{migrations:?}");
}
