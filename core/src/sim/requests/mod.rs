//! Simulates the catalog's request path: clients create and delete a log, and acquire and release a lease,
//! through nodes that pause for minutes, over a network that loses, delays and duplicates.
//!
//! The client's decisions, the node's and the state machine are the shipped ones. The catalog's log is
//! a list, because the rest of the simulator tests Raft.

mod history;

use std::collections::BTreeMap;

use self::history::{Ending, Operation, Verb, is_linearizable};
use crate::catalog::call::CallError;
use crate::catalog::caller::{Caller, Failure, Fault, Next};
use crate::catalog::request::{Guard, Intent, Prepared, Stamp, verdict};
use crate::catalog::{Action, Catalog, Change, Check, Entry, Health, LogOptions, Outcome, Refusal};
use crate::id::{Nanos, UnixSeconds};
use crate::lease::{Answer, Command, NAMED_CLAIM, Owner};
use crate::placement::Placement;
use crate::sim::rng::Rng;
use crate::sim::world::node;
use crate::topology::Topology;

const NODE_COUNT: usize = 3;
const CLIENT_COUNT: usize = 3;
const REQUEST_COUNT: usize = 60;
const NAME: &str = "x";
const SECOND: Nanos = Nanos::from_millis(1_000);

/// One attempt of a request that changes the catalog.
#[derive(Clone, Copy, Debug)]
struct Write {
    client: usize,
    id: u64,
    verb: Verb,
    guard: Guard,
    /// When its caller stops waiting.
    deadline: Nanos,
}

#[derive(Debug)]
enum Message {
    StampRequest(usize, u64),
    Write(Write),
    /// The log has grown.
    Follow,
    /// The node stops waiting for the entry of this waiter.
    TimeOut(u64),
}

#[derive(Debug)]
enum Event {
    Wake(usize),
    AtNode(usize, Message),
    /// The client, the request's id and the node.
    Stamp(usize, u64, usize, Stamp),
    Reply(usize, u64, usize, Result<Outcome, CallError>),
    Commit(Box<Entry>),
}

#[derive(Debug)]
struct Node {
    catalog: Catalog,
    applied_count: usize,
    /// Its clock is ahead by this much.
    clock_offset: Nanos,
    paused_until: Nanos,
    waiters: BTreeMap<u64, Write>,
}

#[derive(Debug)]
struct Request {
    id: u64,
    verb: Verb,
    started_at: Nanos,
    deadline: Nanos,
    caller: Caller,
    sent: Vec<(usize, Write)>,
}

#[derive(Debug, Default)]
struct Client {
    request: Option<Request>,
    idle_until: Nanos,
}

struct World {
    rng: Rng,
    now: Nanos,
    events: BTreeMap<(Nanos, u64), Event>,
    last_id: u64,
    log: Vec<Entry>,
    /// The state at the end of the log.
    head: Catalog,
    nodes: Vec<Node>,
    clients: Vec<Client>,
    started_count: usize,
    /// The operations on the log name, and those on the lease.
    histories: [Vec<Operation>; 2],
}

/// Runs one seed, and returns how many requests were accepted.
///
/// # Panics
/// If a guarantee is violated.
pub(super) fn run(seed: u64) -> usize {
    let mut world = World::new(seed);
    (0..CLIENT_COUNT).for_each(|client| world.schedule(Nanos(0), Event::Wake(client)));
    while let Some(((at, _), event)) = world.events.pop_first() {
        world.now = at;
        match event {
            Event::Wake(client) => world.wake(client),
            Event::AtNode(node, message) => world.at_node(node, message),
            Event::Stamp(client, id, node, stamp) => world.on_stamp(client, id, node, stamp),
            Event::Reply(client, id, node, result) => world.on_reply(client, id, node, result),
            Event::Commit(entry) => world.commit(*entry),
        }
    }
    world.now = world.now.after(SECOND);
    (0..2).for_each(|register| world.read(register));
    for history in &world.histories {
        assert!(is_linearizable(history), "catalog requests are linearizable\n{history:?}");
    }
    let operations = world.histories.iter().flatten();
    operations
        .filter(|it| it.ending == Ending::Accepted && !matches!(it.verb, Verb::Saw(_)))
        .count()
}

impl World {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed ^ 0x5245_5155_4553_5453);
        let voters: Vec<_> = (0..NODE_COUNT).map(node::voter).collect();
        let mut head = Catalog::founding(Topology::founding(&voters, &[], &Placement::SINGLE));
        head.enable();
        let first = head.entry(0, UnixSeconds(0), head.found(head.topology()));
        head.apply(first).expect("the first entry applies");
        let node = |_| Node {
            catalog: head.clone(),
            applied_count: 0,
            clock_offset: rng.about(Nanos(1_000 * SECOND.0)),
            paused_until: Nanos(0),
            waiters: BTreeMap::new(),
        };
        let nodes: Vec<Node> = (0..NODE_COUNT).map(node).collect();
        Self {
            clients: (0..CLIENT_COUNT).map(|_| Client::default()).collect(),
            rng,
            now: Nanos(0),
            events: BTreeMap::new(),
            last_id: 0,
            log: Vec::new(),
            head,
            nodes,
            started_count: 0,
            histories: Default::default(),
        }
    }

    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn schedule(&mut self, at: Nanos, event: Event) {
        let key = (at, self.next_id());
        self.events.insert(key, event);
    }

    /// Most messages take about a millisecond. Some take seconds or minutes, and some are lost.
    fn send(&mut self, event: Event) {
        let mean_ms = match self.rng.below(40) {
            0 => return,
            1 => 120_000,
            2 | 3 => 4_000,
            _ => 1,
        };
        let delay = self.rng.about(Nanos::from_millis(mean_ms));
        self.schedule(self.now.after(delay), event);
    }

    fn read(&mut self, register: usize) {
        let owner = match register {
            0 => self.head.topology().logs.values().any(|it| it.name == NAME).then_some(0),
            _ => {
                self.head.leases().get(NAME).map(|it| it.holder.parse().expect("a client's number"))
            }
        };
        self.histories[register].push(Operation {
            verb: Verb::Saw(owner),
            started_at: self.now,
            ended_at: self.now,
            ending: Ending::Accepted,
        });
    }

    fn commit(&mut self, entry: Entry) {
        let _ = self.head.apply(entry.clone());
        self.log.push(entry);
        for node in 0..NODE_COUNT {
            let at = self.now.after(self.rng.about(Nanos::from_millis(2)));
            self.schedule(at, Event::AtNode(node, Message::Follow));
        }
    }

    /// Pushes all decisions out of the catalog's window, as heavy traffic would.
    fn flood(&mut self) {
        let action = Action::Request {
            seen: self.head.stamp(self.now).seen,
            subjects: vec![0; 50_000],
            action: Box::new(Action::Refuse(Refusal::new(Check::Invalid, "a flood", ""))),
        };
        let id = self.next_id();
        self.commit(self.head.entry(id, UnixSeconds(0), action));
    }
}

/// The clients.
impl World {
    fn start_request(&mut self, client: usize) {
        self.started_count += 1;
        let verbs =
            [Verb::CreateLog, Verb::DeleteLog, Verb::Acquire(client), Verb::Release(client)];
        let (timeout, hedge) = (Nanos(5 * SECOND.0), self.rng.pick(&[Nanos(SECOND.0 / 8), SECOND]));
        self.clients[client].request = Some(Request {
            id: self.next_id(),
            verb: self.rng.pick(&verbs),
            started_at: self.now,
            deadline: self.now.after(timeout).after(hedge),
            caller: Caller::new(self.now, NODE_COUNT, timeout, hedge),
            sent: Vec::new(),
        });
    }

    fn wake(&mut self, client: usize) {
        let it = &self.clients[client];
        if it.request.is_none() && self.now >= it.idle_until && self.started_count < REQUEST_COUNT {
            self.start_request(client);
        }
        let new_id = self.next_id();
        while let Some(request) = &mut self.clients[client].request {
            match request.caller.poll(self.now) {
                Next::Wait(until) => return self.schedule(until, Event::Wake(client)),
                Next::Restart => request.id = new_id,
                Next::Ask(node) => {
                    let id = request.id;
                    self.send(Event::AtNode(node, Message::StampRequest(client, id)));
                }
                Next::Fail(failure) => {
                    let ending = match failure {
                        Failure::Refused(it) if it.check == Check::NoMajority => {
                            Some(Ending::Declined)
                        }
                        Failure::Refused(_) => Some(Ending::Refused),
                        Failure::Unknown => Some(Ending::Unknown),
                        Failure::Unavailable(_) | Failure::Unreachable(_) => None,
                    };
                    self.end_request(client, ending);
                }
            }
        }
    }

    fn send_write(&mut self, client: usize, node: usize, stamp: Stamp) {
        let it = &mut self.clients[client];
        let request = it.request.as_mut().expect("a request is in progress");
        let write = Write {
            client,
            id: request.id,
            verb: request.verb,
            guard: request.caller.on_stamp(self.now, stamp),
            deadline: request.deadline,
        };
        request.sent.push((node, write));
        self.send(Event::AtNode(node, Message::Write(write)));
    }

    fn on_stamp(&mut self, client: usize, id: u64, node: usize, stamp: Stamp) {
        if self.clients[client].request.as_ref().is_some_and(|it| it.id == id) {
            self.send_write(client, node, stamp);
        }
    }

    fn on_reply(
        &mut self,
        client: usize,
        id: u64,
        node: usize,
        result: Result<Outcome, CallError>,
    ) {
        let Some(request) = self.clients[client].request.as_mut().filter(|it| it.id == id) else {
            return;
        };
        match result {
            Ok(Outcome::Lease(Answer::Refused(_))) => {
                self.end_request(client, Some(Ending::Refused))
            }
            Ok(_) => self.end_request(client, Some(Ending::Accepted)),
            Err(error) => {
                request.caller.on_fault(self.now, node, true, Fault::Reply(error));
                self.wake(client);
            }
        }
    }

    /// A request without an ending has had no effect.
    fn end_request(&mut self, client: usize, ending: Option<Ending>) {
        let request = self.clients[client].request.take().expect("a request is in progress");
        let register = usize::from(matches!(request.verb, Verb::Acquire(_) | Verb::Release(_)));
        self.histories[register].extend(ending.map(|ending| Operation {
            verb: request.verb,
            started_at: request.started_at,
            ended_at: self.now,
            ending,
        }));
        self.read(register);
        for (node, write) in request.sent {
            if ending.is_some() && self.rng.one_in(4) {
                self.send(Event::AtNode(node, Message::Write(write)));
            }
        }
        if self.rng.one_in(8) {
            self.flood();
        }
        let mean = self.rng.pick(&[Nanos(1_000), SECOND, Nanos(20 * SECOND.0)]);
        let at = self.now.after(Nanos(1)).after(self.rng.about(mean));
        self.clients[client].idle_until = at;
        self.schedule(at, Event::Wake(client));
    }
}

/// The nodes.
impl World {
    fn clock(&self, node: usize) -> Nanos {
        self.now.after(self.nodes[node].clock_offset)
    }

    fn at_node(&mut self, node: usize, message: Message) {
        if matches!(message, Message::Write(_))
            && self.now > self.nodes[node].paused_until
            && self.rng.one_in(20)
        {
            let mean = self.rng.pick(&[SECOND, Nanos(60 * SECOND.0)]);
            self.nodes[node].paused_until = self.now.after(self.rng.about(mean));
        }
        if self.now < self.nodes[node].paused_until {
            let at = self.rng.spread(self.nodes[node].paused_until, Nanos(1_000));
            return self.schedule(at, Event::AtNode(node, message));
        }
        match message {
            Message::StampRequest(client, id) => {
                let stamp = self.nodes[node].catalog.stamp(self.clock(node));
                self.send(Event::Stamp(client, id, node, stamp));
            }
            Message::Write(write) => {
                if matches!(write.verb, Verb::CreateLog | Verb::DeleteLog) {
                    self.follow(node);
                }
                self.execute(node, write);
            }
            Message::Follow => self.follow(node),
            Message::TimeOut(waiter) => {
                if let Some(write) = self.nodes[node].waiters.remove(&waiter) {
                    self.reply(node, write, Err(CallError::Unknown));
                }
            }
        }
    }

    fn execute(&mut self, node: usize, write: Write) {
        let (now, name) = (self.clock(node), NAME.to_owned());
        let catalog = &self.nodes[node].catalog;
        let guard = write.guard;
        // A node that sees no other refuses to create a log, which another node may accept.
        let mut health = Health::default();
        if self.rng.one_in(4) {
            health.down.extend(catalog.topology().nodes.keys());
        }
        let change =
            |change| catalog.prepare(now, write.id, guard, Intent::Change(&change, &health, None));
        let lease = |command| catalog.prepare(now, write.id, guard, Intent::Lease(&command));
        let prepared = match write.verb {
            Verb::CreateLog => change(Change::CreateLogs(vec![name], LogOptions::default())),
            Verb::DeleteLog => change(Change::DeleteLogs(vec![name])),
            Verb::Acquire(holder) => lease(Command::Acquire {
                name,
                claim: NAMED_CLAIM,
                holder: holder.to_string(),
                ttl_ms: 1_000,
                queue: false,
            }),
            Verb::Release(holder) => {
                lease(Command::Release { name, owner: Owner::Holder(holder.to_string()) })
            }
            Verb::Saw(_) => unreachable!("reads are not sent"),
        };
        match prepared {
            Ok(Prepared::Propose(_, action)) => {
                let is_late = self.now > write.deadline;
                assert!(!is_late, "no request is proposed after its caller's timeout\n{write:?}");
                let entry = catalog.entry(write.id, UnixSeconds(0), *action);
                self.send(Event::Commit(Box::new(entry)));
                let waiter = self.next_id();
                self.nodes[node].waiters.insert(waiter, write);
                self.schedule(
                    self.now.after(Nanos(4 * SECOND.0)),
                    Event::AtNode(node, Message::TimeOut(waiter)),
                );
            }
            Ok(Prepared::Decided(outcome)) => self.reply(node, write, Ok(outcome)),
            Err(error) => self.reply(node, write, Err(error)),
        }
    }

    fn follow(&mut self, node: usize) {
        while let Some(entry) = self.log.get(self.nodes[node].applied_count).cloned() {
            let id = entry.id;
            let replica = &mut self.nodes[node];
            let result = verdict(replica.catalog.apply(entry));
            replica.applied_count += 1;
            let waiters: Vec<_> =
                replica.waiters.extract_if(.., |_, write| write.id == id).collect();
            for (_, write) in waiters {
                match result.clone() {
                    Some(result) => self.reply(node, write, result),
                    None => self.execute(node, write),
                }
            }
        }
    }

    fn reply(&mut self, node: usize, write: Write, result: Result<Outcome, CallError>) {
        self.send(Event::Reply(write.client, write.id, node, result));
    }
}

#[cfg(test)]
mod tests {
    use super::run;
    use crate::bugs::{Bug, inject};
    use crate::sim::report::failure::caught;

    #[test]
    fn requests_are_linearizable_and_make_progress() {
        let count = std::env::var("REQUEST_SEEDS").map_or(300, |it| it.parse().unwrap());
        let accepted = |seed| {
            caught(|| run(seed)).unwrap_or_else(|it| panic!("seed {seed}: {}", it.invariant))
        };
        assert!((0..count).map(accepted).sum::<usize>() > 15 * count as usize);
    }

    #[test]
    fn each_safeguard_is_needed() {
        for bug in [
            Bug::SupersededRequestApplied,
            Bug::ExpiredRequestApplied,
            Bug::RefusalNotCommitted,
            Bug::RequestDeadlineIgnored,
        ] {
            inject(Some(bug));
            assert!((0..500).any(|seed| caught(|| run(seed)).is_err()), "{bug:?}");
        }
    }
}
