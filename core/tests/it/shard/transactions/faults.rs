//! Transactions over two logs under seeded faults, checked as committed-only readers see them.

use std::collections::{BTreeMap, BTreeSet};

use ringwood_core::client::{
    AbortCache, AbortSearch, AppendError, FetchedBlocks, Isolation, Outline,
};
use ringwood_core::frame::code::ReadMode;
use ringwood_core::frame::extension::append::Operation::{self, Abort, Begin, Commit};
use ringwood_core::id::{GroupId, Nanos, Offset};

use super::{LONG, Request, append, request, step};
use crate::support::Cluster;
use crate::support::remote::Remote;
use ringwood_core::shard::Shape;

const TIMEOUT: Nanos = Nanos::from_millis(30);
const PRODUCER_COUNT: u64 = 4;
/// Appends without a transaction.
const PLAIN_PRODUCER: u64 = PRODUCER_COUNT;

/// What the coordinator has stored, and what the writers were told.
#[derive(Default)]
struct History {
    /// Whether each transaction commits, once that is decided.
    outcomes: Vec<Option<bool>>,
    /// By record id: its transaction, its log, and its offset once acknowledged.
    records: Vec<(usize, usize, Option<u64>)>,
}

#[derive(Clone, Copy)]
enum Task {
    Step(Operation, usize),
    Append(usize, u64),
    /// Decides to commit.
    Decide,
}

#[derive(Default)]
struct Producer {
    epoch: u32,
    sequences: [u64; 2],
    transaction: usize,
    /// What is left of the transaction, last first.
    tasks: Vec<Task>,
    /// The outstanding request of the next task.
    request: Option<u64>,
}

/// Follows one log.
struct Reader {
    remote: Remote,
    log: usize,
    from: u64,
    is_waiting: bool,
    /// The token of the last fetch.
    token: u64,
    /// Blocks whose aborted transactions are being looked up.
    batch: Option<(FetchedBlocks, Outline, AbortSearch)>,
    /// The offset that the search reads.
    wanted: Option<u64>,
    cache: AbortCache,
    /// The ids of the records that it has delivered.
    seen: BTreeSet<u64>,
}

struct World {
    cluster: Cluster,
    groups: [GroupId; 2],
    /// The last is the coordinator's and the writers'. Deposed ones still send what they had started.
    remotes: Vec<Remote>,
    request_count: u64,
    /// The last ticket's counter. Its token is the number of remotes.
    counter: u64,
    producers: Vec<Producer>,
    readers: [Reader; 2],
    history: History,
    /// Every step so far, to be repeated at any later time.
    steps: Vec<(usize, Request)>,
}

impl Reader {
    fn new(log: usize, from: u64) -> Self {
        Self {
            remote: Remote::new(1, Nanos::from_millis(100)),
            log,
            from,
            is_waiting: false,
            token: 0,
            batch: None,
            wanted: None,
            cache: AbortCache::default(),
            seen: BTreeSet::new(),
        }
    }

    fn turn(&mut self, cluster: &mut Cluster, group: GroupId, history: &History) {
        self.remote.turn(cluster);
        if let Some(result) = self.remote.fetches.remove(&self.token) {
            self.is_waiting = false;
            if let Ok(fetched) = result {
                self.on_fetched(fetched, group, history);
            }
        }
        if !self.is_waiting {
            let wanted = self.batch.as_mut().and_then(|it| it.2.wanted(&self.cache));
            self.wanted = wanted.map(|it| it.0);
        }
        if let Some(batch) = self.batch.take_if(|_| self.wanted.is_none()) {
            self.deliver(batch, group, history);
        }
        if !std::mem::replace(&mut self.is_waiting, true) {
            let mode = [ReadMode::Committed, ReadMode::AnyReplica][cluster.below(2)];
            let (from, isolation) = match self.wanted {
                Some(offset) => (offset, Isolation::None),
                None => (self.from, Isolation::Committed),
            };
            let request = request(from, cluster.below(5) as u64, mode);
            self.token += 1;
            self.remote.fetch(cluster.now, group, self.token, request, isolation);
        }
    }

    fn on_fetched(&mut self, mut fetched: FetchedBlocks, group: GroupId, history: &History) {
        if let Some((_, _, search)) = &mut self.batch {
            let outline = fetched.outline(group, Offset(self.wanted.unwrap()));
            search.on_read(&outline.unwrap(), &mut self.cache);
            return;
        }
        let stability = fetched.take_stability(Isolation::Committed);
        let stable_end = stability.as_ref().map_or(fetched.end_offset.0, |it| it.stable_end);
        for &(transaction, log, offset) in &history.records {
            let is_open = log == self.log && history.outcomes[transaction].is_none();
            let is_stable = offset.is_some_and(|it| it < stable_end);
            assert!(!(is_open && is_stable), "{offset:?} is not stable");
        }
        let outline = fetched.outline(group, Offset(self.from)).unwrap();
        let search = AbortSearch::new(group, &outline, &stability.unwrap_or_default());
        self.batch = Some((fetched, outline, search));
    }

    fn deliver(
        &mut self,
        batch: (FetchedBlocks, Outline, AbortSearch),
        group: GroupId,
        all: &History,
    ) {
        let hidden = batch.1.hidden(&batch.2.finish());
        for record in batch.0.records(group, Offset(self.from)).unwrap() {
            self.from = record.offset.0 + 1;
            if !hidden.contains(record.offset.0) {
                let id = u64::from_le_bytes(*record.bytes.first_chunk().expect("not a marker"));
                let outcome = all.outcomes[all.records[id as usize].0];
                assert_eq!(outcome, Some(true), "offset {} was read", record.offset);
                assert!(self.seen.insert(id), "record {id} was read twice");
            }
        }
    }
}

impl World {
    fn new(seed: u64) -> Self {
        let mut cluster = Cluster::seeded(4, Shape::SMALL, seed);
        Self {
            groups: [[0, 1, 2], [1, 2, 3]].map(|nodes| cluster.create(&nodes)),
            cluster,
            remotes: vec![Remote::new(1, TIMEOUT)],
            request_count: 0,
            counter: 0,
            producers: (0..=PRODUCER_COUNT).map(|_| Producer::default()).collect(),
            readers: [0, 1].map(|log| Reader::new(log, 0)),
            history: History::default(),
            steps: Vec::new(),
        }
    }

    fn submit(&mut self, log: usize, (records, options): Request) -> u64 {
        self.request_count += 1;
        let (remote, id) = (self.remotes.last_mut().unwrap(), self.request_count);
        remote.submit(self.cluster.now, self.groups[log], id, records, options);
        id
    }

    fn start_transaction(&mut self, id: u64) {
        let (history, producer) = (&mut self.history, &mut self.producers[id as usize]);
        producer.transaction = history.outcomes.len();
        history.outcomes.push((id == PLAIN_PRODUCER).then_some(true));
        for log in 0..2 {
            for _ in 0..self.cluster.below(4) {
                let record = history.records.len() as u64;
                history.records.push((producer.transaction, log, None));
                producer.tasks.push(Task::Append(log, record));
            }
            if id != PLAIN_PRODUCER {
                producer.tasks.push(Task::Step(Begin, log));
            }
        }
        if id != PLAIN_PRODUCER {
            producer.tasks.insert(0, Task::Decide);
        }
    }

    /// An abort leaves requests in flight. It raises the epoch, so that they cannot join the next
    /// transaction.
    fn decide(&mut self, id: u64, is_commit: bool) {
        let producer = &mut self.producers[id as usize];
        if producer.tasks.is_empty() || self.history.outcomes[producer.transaction].is_some() {
            return;
        }
        self.history.outcomes[producer.transaction] = Some(is_commit);
        let operation = if is_commit { Commit } else { Abort };
        producer.tasks = vec![Task::Step(operation, 0), Task::Step(operation, 1)];
        producer.request = None;
        if !is_commit {
            (producer.epoch, producer.sequences) = (producer.epoch + 1, [0; 2]);
        }
    }

    /// Repeats a producer's next task until it succeeds.
    fn advance(&mut self, id: u64) {
        let producer = &mut self.producers[id as usize];
        let Some(&task) = producer.tasks.last() else {
            return;
        };
        if let Some(request) = producer.request {
            let Some(result) = self.remotes.last_mut().unwrap().results.remove(&request) else {
                return;
            };
            producer.request = None;
            match (result, task) {
                (Ok(offset), Task::Append(log, record)) => {
                    self.history.records[record as usize].2 = Some(offset);
                    producer.sequences[log] += 1;
                }
                (Ok(_), _) => {}
                (Err(AppendError::Unknown(_) | AppendError::NotCommitted(_)), _)
                | (Err(AppendError::StaleTicket { .. }), Task::Step(..)) => return,
                // A deposed leader may not know the producer's latest steps and appends.
                (Err(AppendError::StaleEpoch { .. }), Task::Step(..))
                | (Err(AppendError::SequenceGap { .. } | AppendError::UnknownProducer), _) => {
                    return;
                }
                (Err(error), _) => panic!("producer {id} was refused: {error}"),
            }
            producer.tasks.pop();
            return;
        }
        let writer = (id, producer.epoch);
        let (log, request) = match task {
            Task::Decide => return self.decide(id, true),
            Task::Append(log, record) => {
                let sequence = producer.sequences[log];
                (log, append(writer, sequence, record, id != PLAIN_PRODUCER))
            }
            Task::Step(operation, log) => {
                self.counter += 1;
                let request = step(operation, writer, (self.remotes.len() as u64, self.counter));
                self.steps.push((log, request.clone()));
                (log, request)
            }
        };
        self.producers[id as usize].request = Some(self.submit(log, request));
    }

    fn disturb(&mut self) {
        let cluster = &mut self.cluster;
        let (node, log, now) = (cluster.below(4), cluster.below(2), cluster.now);
        let (group, remote) = (self.groups[log], cluster.below(self.remotes.len()));
        let producer = cluster.below(PRODUCER_COUNT as usize + 1) as u64;
        match cluster.below(600) {
            0..2 => {
                cluster.restart(node);
                let readers = self.readers.iter_mut().map(|it| &mut it.remote);
                readers.chain(&mut self.remotes).for_each(|it| it.disconnect(cluster.now));
            }
            2 => cluster.retarget(group, &Vec::from_iter((0..4).filter(|it| *it != node))),
            3 => cluster.control_only = Some(node),
            4..8 => cluster.control_only = None,
            8..14 => _ = cluster.nodes[node].send_trim(group.0, self.readers[log].from / 4 * 3),
            14 => {
                self.remotes.push(Remote::new(1, TIMEOUT));
                self.producers.iter_mut().for_each(|it| it.request = None);
                self.counter = 0;
            }
            15..25 => self.remotes.last_mut().unwrap().disconnect(now),
            25..35 => self.remotes[remote].deliver_late(cluster),
            35..55 => self.decide(producer, false),
            55..100 if !self.steps.is_empty() => {
                let age = cluster.below(self.steps.len().min(30));
                let (log, request) = self.steps[self.steps.len() - 1 - age].clone();
                self.submit(log, request);
            }
            100..300 if self.producers[producer as usize].tasks.is_empty() => {
                self.start_transaction(producer);
            }
            _ => {}
        }
    }

    fn turn(&mut self) {
        (0..=PRODUCER_COUNT).for_each(|id| self.advance(id));
        for remote in &mut self.remotes {
            remote.turn(&mut self.cluster);
        }
        for (reader, group) in self.readers.iter_mut().zip(self.groups) {
            reader.turn(&mut self.cluster, group, &self.history);
        }
        self.cluster.run(1);
    }

    fn until(&mut self, what: &str, is_done: impl Fn(&Self) -> bool) {
        let end = self.cluster.now.after(LONG);
        while !is_done(self) {
            assert!(self.cluster.now < end, "timed out waiting for {what}");
            self.turn();
        }
    }

    /// The readers must reach the logs' ends, and deliver all committed records from `starts` on.
    fn assert_read(&mut self, starts: [u64; 2], ends: [u64; 2]) {
        self.until("the readers", |it| it.readers.each_ref().map(|it| it.from) == ends);
        for reader in &self.readers {
            let records = (0..).zip(&self.history.records);
            let expected = records.filter(|(_, (transaction, log, offset))| {
                self.history.outcomes[*transaction] == Some(true)
                    && *log == reader.log
                    && offset.unwrap() >= starts[*log]
            });
            assert_eq!(reader.seen, expected.map(|(id, _)| id).collect());
        }
    }
}

#[test]
fn readers_see_every_committed_transaction_whole_and_once_and_nothing_else() {
    let mut outcomes = BTreeMap::<_, u32>::new();
    for seed in crate::environment::seeds(4) {
        println!("seed {seed}");
        let mut world = World::new(seed);
        for _ in 0..3_000 {
            world.disturb();
            world.turn();
        }
        world.cluster.control_only = None;
        world.until("the producers", |it| it.producers.iter().all(|it| it.tasks.is_empty()));
        world.remotes.iter_mut().for_each(|it| it.deliver_late(&mut world.cluster));
        world.cluster.settle();
        (0..200).for_each(|_| world.turn());
        let replies = world.groups.map(|group| {
            let leader = world.cluster.leader(group);
            world.cluster.send_fetch(leader, group, u64::MAX, 0);
            world.cluster.fetch_reply().0
        });
        let (starts, ends) = (replies.map(|it| it.first_offset), replies.map(|it| it.end_offset));
        world.assert_read([0; 2], ends);
        world.readers = [0, 1].map(|log| Reader::new(log, starts[log]));
        world.assert_read(starts, ends);
        for outcome in world.history.outcomes {
            *outcomes.entry(outcome).or_default() += 1;
        }
    }
    assert!(outcomes.len() == 2 && outcomes.values().all(|it| *it > 20), "{outcomes:?}");
}
