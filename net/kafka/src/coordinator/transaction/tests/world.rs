//! Producers, coordinators and partitions under seeded faults.
//!
//! Each transactional id copies numbered inputs to some partitions, and commits its position in the
//! same transaction. Messages are lost, repeated and delayed without bound. A coordinator may be
//! replaced after any event, also within a batch of records, and runs on until its next append.
//! Producers are replaced too, and run on until they are fenced. Half of them speak KIP-890, and may abort
//! while a request is still on its way.

use fastrand::Rng;

use ringwood_core::clocks::TimeBounds;

use super::*;

pub(super) const IDS: [&str; 2] = ["a", "b"];
const LOG_COUNT: usize = 4;

/// The transaction half of a log.
#[derive(Default)]
pub(super) struct Log {
    ticket: (u64, u64),
    /// The epoch and the records of each producer's open transaction. A record is an index into
    /// [`World::attempts`].
    pub(super) open: BTreeMap<i64, (i16, BTreeSet<usize>)>,
    pub(super) committed: Vec<usize>,
    pub(super) is_deleted: bool,
}

/// A transaction as its producer has seen it.
#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) id: &'static str,
    pub(super) input: i64,
    pub(super) logs: BTreeSet<GroupId>,
    /// Whether it has committed, if the producer has been told, or has never asked for that.
    pub(super) outcome: Option<bool>,
}

#[derive(Clone, Debug)]
enum Request {
    Init(Option<Producer>),
    FetchOffset,
    Add(BTreeSet<GroupId>),
    Produce(GroupId),
    /// Produce 12, which continues as a `Produce` once the coordinator has added the log.
    AddAndProduce(GroupId),
    CommitOffset(i64),
    End(bool),
}

struct Client {
    sender: Sender,
    speaks_890: bool,
    /// The requests that it still has to make. It has stopped if there are none.
    plan: Vec<Request>,
    attempt: usize,
    coordinator: u64,
    connection: u64,
    /// The call for whose reply it waits.
    awaited: Option<u64>,
}

#[derive(Clone)]
struct Call {
    number: u64,
    client: usize,
    sender: Sender,
    attempt: usize,
    coordinator: u64,
    connection: u64,
    request: Request,
}

/// A producer and an offset, of which each request needs at most one.
type Reply = Result<(Producer, i64), Code>;

#[derive(Clone)]
enum Message {
    Call(Call),
    /// It waits at its coordinator until so many entries are durable.
    Held(Call, u64, Reply),
    Reply(Call, Reply),
    /// Each with the token of its coordinator.
    Step(u64, Step),
    StepReply(u64, Step, bool),
}

struct Coordinator {
    groups: Groups,
    writer: Writer,
    /// The rest of the batch that is being appended, last record first.
    appending: Option<Vec<Vec<u8>>>,
    durable_count: u64,
}

pub(super) struct World {
    random: Rng,
    now: Millis,
    began: Instant,
    /// The chance of a fault, in thousandths.
    pub(super) fault_rate: u32,
    /// The coordinators' log, and the token that fences it.
    pub(super) records: Vec<Vec<u8>>,
    pub(super) first_offset: u64,
    pub(super) token: u64,
    coordinators: BTreeMap<u64, Coordinator>,
    pub(super) logs: [Log; LOG_COUNT],
    clients: Vec<Client>,
    pub(super) attempts: Vec<Attempt>,
    messages: Vec<Message>,
    /// Messages that have been held up, and may arrive at any time.
    delayed: Vec<Message>,
    /// Numbers calls, connections and producers.
    count: u64,
}

impl Log {
    fn apply(&mut self, token: u64, step: &Step) -> bool {
        if self.is_deleted || (token, step.ticket) <= self.ticket {
            return self.is_deleted;
        }
        self.ticket = (token, step.ticket);
        let Producer { id, epoch } = step.producer;
        let (open_epoch, _) = self.open.entry(id).or_insert((epoch, BTreeSet::new()));
        assert_eq!(*open_epoch, epoch, "another epoch is open");
        match step.kind {
            TransactionStep::Begin => {}
            TransactionStep::Commit => self.committed.extend(self.open.remove(&id).unwrap().1),
            TransactionStep::Abort => drop(self.open.remove(&id)),
        }
        true
    }

    fn produce(&mut self, producer: Producer, record: usize) -> Result<(), Code> {
        match self.open.get_mut(&producer.id) {
            Some((epoch, records)) if *epoch == producer.epoch => drop(records.insert(record)),
            _ if self.is_deleted => {}
            _ => return Err(Code::InvalidProducerEpoch),
        }
        Ok(())
    }
}

impl World {
    pub(super) fn new(seed: u64) -> Self {
        let mut random = Rng::with_seed(seed);
        let mut world = Self {
            fault_rate: random.u32(1..60),
            random,
            now: 1_000_000,
            began: Instant::now(),
            records: Vec::new(),
            first_offset: 0,
            token: 0,
            coordinators: BTreeMap::new(),
            logs: <_>::default(),
            clients: Vec::new(),
            attempts: Vec::new(),
            messages: Vec::new(),
            delayed: Vec::new(),
            count: 0,
        };
        world.elect();
        IDS.into_iter().for_each(|id| world.start_client(id));
        world
    }

    pub(super) fn groups(&self) -> &Groups {
        &self.coordinators[&self.token].groups
    }

    fn next_number(&mut self) -> u64 {
        self.count += 1;
        self.count
    }

    /// True at `1 / rarity` of the fault rate.
    fn fails(&mut self, rarity: u32) -> bool {
        self.random.u32(..1000 * rarity) < self.fault_rate
    }

    fn elect(&mut self) {
        self.token += 1;
        // Half of the coordinators start with a snapshot.
        let log_size = self.random.usize(..2 << 20);
        let coordinator = Coordinator {
            groups: load(&self.records),
            writer: Writer::new(log_size, self.first_offset + self.records.len() as u64),
            appending: None,
            durable_count: 0,
        };
        self.coordinators.insert(self.token, coordinator);
    }

    fn start_client(&mut self, id: &str) {
        let (id, producer) = (id.into(), Producer::NONE);
        let connection = self.next_number();
        self.clients.push(Client {
            sender: Sender { id, producer },
            speaks_890: self.random.bool(),
            plan: vec![Request::Init(None)],
            attempt: usize::MAX,
            coordinator: self.token,
            connection,
            awaited: None,
        });
    }

    /// Runs one event, and perhaps a fault.
    pub(super) fn step(&mut self) {
        self.inject_fault();
        let tokens = Vec::from_iter(self.coordinators.keys().copied());
        let token = self.random.choice(tokens).unwrap();
        match self.random.u8(..10) {
            // A replaced coordinator is slow to notice.
            0..3 if token == self.token || self.random.u8(..20) == 0 => self.write(token),
            0..3 => self.write(self.token),
            3..5 => self.run_client(),
            _ if self.messages.is_empty() => {}
            _ => {
                let message = self.messages.swap_remove(self.random.usize(..self.messages.len()));
                self.deliver(message);
            }
        }
        let all = self.coordinators.iter_mut().flat_map(|(token, it)| {
            let steps = it.groups.transactions.steps.drain(..);
            steps.map(|step| Message::Step(*token, step))
        });
        for message in Vec::from_iter(all) {
            self.send(message);
        }
    }

    fn inject_fault(&mut self) {
        if self.fails(10) {
            self.elect();
        }
        if self.fails(40) {
            let id = self.random.choice(IDS).unwrap();
            self.start_client(id);
        }
        if self.fails(40) {
            self.pass(Millis::from(TIMEOUT));
        }
        if self.fails(400) {
            self.logs[0].is_deleted = true;
        }
        if !self.delayed.is_empty() && self.random.u8(..40) == 0 {
            let message = self.delayed.swap_remove(self.random.usize(..self.delayed.len()));
            self.deliver(message);
        }
    }

    pub(super) fn pass(&mut self, time: Millis) {
        self.now += time;
        for coordinator in self.coordinators.values_mut() {
            coordinator
                .groups
                .expire_transactions(TimeBounds::of_one_clock(self.now as u64), self.began);
        }
    }

    /// Stops all producers wherever they are.
    pub(super) fn stop_clients(&mut self) {
        self.clients.iter_mut().for_each(|it| it.plan.clear());
        self.clients.iter_mut().for_each(|it| it.awaited = None);
    }

    pub(super) fn is_quiet(&self) -> bool {
        let coordinator = &self.coordinators[&self.token];
        self.messages.is_empty()
            && self.delayed.is_empty()
            && coordinator.appending.is_none()
            && coordinator.writer.is_idle(&coordinator.groups)
    }

    /// Starts a batch, commits one of its records, or learns that all are committed.
    fn write(&mut self, token: u64) {
        let it = self.coordinators.get_mut(&token).unwrap();
        let Some(batch) = &mut it.appending else {
            if !it.writer.is_idle(&it.groups) {
                let batch = it.writer.next_batch(&mut it.groups);
                // An empty batch only checks the token.
                if batch.is_empty() && token != self.token {
                    return drop(self.coordinators.remove(&token));
                }
                it.appending = Some(batch.into_iter().rev().collect());
            }
            return;
        };
        match batch.pop() {
            Some(record) if token == self.token => self.records.push(record),
            Some(_) => drop(self.coordinators.remove(&token)),
            None => {
                (it.appending, it.durable_count) = (None, it.groups.backlog.taken_count());
                it.groups.on_durable(it.durable_count, Instant::now());
                let offset = it.writer.take_trim_offset(&it.groups);
                if let Some(offset) = offset.filter(|_| token == self.token) {
                    self.records.drain(..(offset - self.first_offset) as usize);
                    self.first_offset = offset;
                }
            }
        }
    }

    /// If a message is lost or delayed, its sender times out.
    fn send(&mut self, message: Message) {
        if !self.fails(1) {
            return self.messages.push(message);
        }
        self.messages.push(match message.clone() {
            Message::Call(call) | Message::Held(call, ..) | Message::Reply(call, _) => {
                Message::Reply(call, Err(Code::RequestTimedOut))
            }
            Message::Step(token, step) | Message::StepReply(token, step, _) => {
                Message::StepReply(token, step, false)
            }
        });
        let copies = match message {
            Message::Step(..) => self.random.usize(..3),
            _ => self.random.usize(..2),
        };
        self.delayed.extend(vec![message; copies]);
    }

    fn deliver(&mut self, message: Message) {
        match message {
            Message::Call(call) => self.answer(call),
            Message::Held(call, count, reply) => match self.coordinators.get(&call.coordinator) {
                Some(it) if it.durable_count >= count => self.send(Message::Reply(call, reply)),
                Some(_) => self.messages.push(Message::Held(call, count, reply)),
                None => self.send(Message::Reply(call, Err(Code::NotCoordinator))),
            },
            Message::Reply(call, reply) => self.on_reply(&call, reply),
            Message::Step(token, step) => {
                let is_done = self.logs[step.log.0 as usize].apply(token, &step);
                // A replaced coordinator would try for ever.
                if is_done || token == self.token {
                    self.send(Message::StepReply(token, step, is_done));
                }
            }
            Message::StepReply(token, step, is_done) => {
                if let Some(it) = self.coordinators.get_mut(&token) {
                    it.groups.on_step(&step, is_done, Instant::now());
                }
            }
        }
    }

    fn answer(&mut self, call: Call) {
        let (sender, connection, now) = (&call.sender, call.connection, self.now);
        let done = |result: Result<(), Code>| result.map(|()| (sender.producer, 0));
        let client = &self.clients[call.client];
        // Nothing stops these from joining a later transaction of the same epoch; see docs/use/kafka.md.
        let speaks_890 = client.speaks_890;
        if matches!(call.request, Request::Produce(_) | Request::CommitOffset(_))
            && !speaks_890
            && client.sender.producer == sender.producer
            && client.attempt != call.attempt
        {
            return;
        }
        if let Request::Produce(log) = call.request {
            let reply = done(self.logs[log.0 as usize].produce(sender.producer, call.attempt));
            return self.send(Message::Reply(call, reply));
        }
        let new_id = self.next_number().cast_signed();
        let Some(Coordinator { groups, .. }) = self.coordinators.get_mut(&call.coordinator) else {
            return self.send(Message::Reply(call, Err(Code::NotCoordinator)));
        };
        let reply =
            match &call.request {
                Request::Init(expected) => groups
                    .init_producer(&sender.id, &init(*expected, new_id), now)
                    .map(|it| (it, 0)),
                Request::FetchOffset => {
                    stable_offset(groups, &sender.id).map(|it| (sender.producer, it))
                }
                Request::Add(logs) => {
                    done(groups.add_to_transaction(sender, Some(connection), logs, now))
                }
                Request::AddAndProduce(log) => {
                    let added = groups.add_to_transaction(sender, None, &[*log].into(), now);
                    if added.is_ok() {
                        let request = Request::Produce(*log);
                        return self.send(Message::Call(Call { request, ..call }));
                    }
                    done(added)
                }
                Request::CommitOffset(offset) => {
                    let (caller, commits) = (outsider(&sender.id), commits(*offset));
                    let begun = match speaks_890 {
                        true => groups.add_to_transaction(sender, None, &BTreeSet::new(), now),
                        false => Ok(()),
                    };
                    done(begun.and_then(|()| {
                        groups.add_transaction_offsets(sender, &caller, &commits, now)
                    }))
                }
                Request::End(commits) if speaks_890 => {
                    groups.end_and_renew(sender, *commits, renewal(new_id), now).map(|it| (it, 0))
                }
                Request::End(commits) => {
                    done(groups.end_transaction(sender, connection, *commits, now))
                }
                Request::Produce(_) => unreachable!(),
            };
        match (&call.request, reply) {
            (_, Err(WAIT)) if self.random.u8(..16) > 0 => self.messages.push(Message::Call(call)),
            (_, Err(WAIT)) | (Request::Add(_), Ok(_)) => self.send(Message::Reply(call, reply)),
            _ => {
                groups.backlog.add_probe();
                let count = groups.backlog.added_count();
                self.messages.push(Message::Held(call, count, reply));
            }
        }
    }

    fn run_client(&mut self) {
        let is_ready = |(_, it): &(usize, &Client)| it.awaited.is_none() && !it.plan.is_empty();
        let ready = self.clients.iter().enumerate().filter(is_ready);
        let Some(index) = self.random.choice(Vec::from_iter(ready.map(|it| it.0))) else {
            return;
        };
        let number = self.next_number();
        let client = &mut self.clients[index];
        client.awaited = Some(number);
        let call = Call {
            number,
            client: index,
            sender: client.sender.clone(),
            attempt: client.attempt,
            coordinator: client.coordinator,
            connection: client.connection,
            request: client.plan[0].clone(),
        };
        if let Request::End(true) = call.request {
            self.attempts[call.attempt].outcome = None;
        }
        self.send(Message::Call(call));
    }

    fn on_reply(&mut self, call: &Call, reply: Reply) {
        let number = self.next_number();
        let (id, producer) = (&call.sender.id, call.sender.producer);
        let latest = self.groups().transactions.get(id).map(|it| it.producer);
        let client = &mut self.clients[call.client];
        if client.awaited.take_if(|it| *it == call.number).is_none() {
            return;
        }
        match (&call.request, reply) {
            (_, Err(WAIT | Code::UnstableOffsetCommit)) => {}
            (_, Err(Code::RequestTimedOut | Code::NotCoordinator)) => {
                // It may be sent back to a coordinator that has been replaced.
                let tokens = Vec::from_iter(self.coordinators.keys().copied());
                client.coordinator = self.random.choice(tokens).unwrap();
                client.connection = number;
                let is_in_transaction = matches!(
                    call.request,
                    Request::AddAndProduce(_) | Request::Produce(_) | Request::CommitOffset(_)
                );
                if client.speaks_890 && is_in_transaction && self.random.bool() {
                    client.plan = vec![Request::End(false)];
                }
            }
            (Request::Init(_), Ok((producer, _))) => {
                (client.sender.producer, client.plan) = (producer, vec![Request::FetchOffset]);
            }
            (Request::FetchOffset, Ok((_, input))) => self.begin(call.client, input),
            (Request::End(commits), Ok((next, _))) => {
                client.sender.producer = next;
                let attempt = &mut self.attempts[call.attempt];
                attempt.outcome = Some(*commits);
                let input = attempt.input + i64::from(*commits);
                self.begin(call.client, input);
            }
            (_, Ok(_)) => drop(client.plan.remove(0)),
            (Request::Init(_), Err(_)) => {
                client.plan.clear();
                let is_running = |it: &Client| it.sender.id == *id && !it.plan.is_empty();
                if !self.clients.iter().any(is_running) {
                    self.start_client(id);
                }
            }
            (request, Err(_)) => {
                // The coordinator remembers the outcome for at least one further epoch.
                let is_recent = latest.is_some_and(|it| it.epoch - producer.epoch < 2);
                if matches!(request, Request::End(_)) && is_recent {
                    self.attempts[call.attempt].outcome = Some(false);
                }
                client.plan = vec![Request::Init(Some(producer))];
            }
        }
    }

    /// Plans a client's next transaction.
    fn begin(&mut self, client: usize, input: i64) {
        let (client, random) = (&mut self.clients[client], &mut self.random);
        let mut logs = BTreeSet::new();
        client.plan.clear();
        for _ in 0..random.u8(1..3) {
            let added = (0..random.u8(..3)).map(|_| GroupId(random.u32(..LOG_COUNT as u32)));
            let added = &BTreeSet::from_iter(added) - &logs;
            if client.speaks_890 {
                client.plan.extend(added.iter().copied().map(Request::AddAndProduce));
            } else {
                client.plan.push(Request::Add(added.clone()));
                client.plan.extend(added.iter().copied().map(Request::Produce));
            }
            logs.extend(added);
        }
        client.plan.push(Request::CommitOffset(input + 1));
        client.plan.push(match random.u8(..10) {
            0 => Request::Init(Some(client.sender.producer)),
            number => Request::End(number > 2),
        });
        client.attempt = self.attempts.len();
        self.attempts.push(Attempt {
            id: IDS.into_iter().find(|id| *id == client.sender.id).unwrap(),
            input,
            logs,
            outcome: Some(false),
        });
    }
}
