//! Transactions in a log: steps, tickets, admitted appends, and the stable end.

mod careless;
mod faults;
mod subscriptions;

use ringwood_core::client::{
    AppendError, FetchRequest, FetchedBlocks, Isolation, Message, Options, Records, RecordsBuilder,
    Sequencing,
};
use ringwood_core::frame::code::ReadMode;
use ringwood_core::frame::extension::append::Operation::{self, Abort, Begin, Commit, ForceAbort};
use ringwood_core::id::{GroupId, Nanos, Offset};
use ringwood_core::limits::LOG_TRANSACTION_COUNT_MAX;
use ringwood_core::log::transactions::{OpenTransaction, Stability};
use ringwood_core::shard::Shape;

use crate::support::Cluster;
use crate::support::remote::Remote;

const LONG: Nanos = Nanos::from_millis(20_000);

type Request = (Records, Options);

fn options(operation: Operation, (producer, epoch): (u64, u32), sequence: u64) -> Options {
    let mut options = Options::default();
    options.conditions.operation = operation;
    options.sequencing = Sequencing { producer, epoch, sequence };
    options
}

fn step(operation: Operation, producer: (u64, u32), (token, counter): (u64, u64)) -> Request {
    let mut options = options(operation, producer, counter);
    options.conditions.token = token;
    (Records::NONE, options)
}

/// One record that starts with `id`.
fn append(producer: (u64, u32), sequence: u64, id: u64, is_transactional: bool) -> Request {
    let mut builder = RecordsBuilder::new();
    builder.push_message(Message::new(id.to_le_bytes().repeat(200)));
    let mut options = options(Operation::Sequenced, producer, sequence);
    options.conditions.is_transactional = is_transactional;
    (builder.finish(), options)
}

fn request(from: u64, wait_millis: u64, mode: ReadMode) -> FetchRequest {
    FetchRequest {
        from: Offset(from),
        size_max: 8 << 10,
        wait: Nanos::from_millis(wait_millis),
        mode,
    }
}

/// A cluster with one log.
struct Log {
    cluster: Cluster,
    group: GroupId,
}

impl Log {
    fn new(mut cluster: Cluster, nodes: &[usize]) -> Self {
        let group = cluster.create(nodes);
        Self { cluster, group }
    }

    fn call_all(&mut self, requests: Vec<Request>) -> Vec<Result<u64, AppendError>> {
        let (mut remote, count) = (Remote::new(1, LONG), requests.len());
        for (id, (records, options)) in (0..).zip(requests) {
            remote.submit(self.cluster.now, self.group, id, records, options);
        }
        self.cluster.until("the results", |cluster| {
            remote.turn(cluster);
            remote.results.len() == count
        });
        remote.results.into_values().collect()
    }

    fn call(&mut self, request: Request) -> Result<u64, AppendError> {
        self.call_all(vec![request])[0]
    }

    fn stability(&mut self) -> Stability {
        let mut remote = Remote::new(1, LONG);
        let request = request(u64::MAX, 0, ReadMode::Linearizable);
        remote.fetch(self.cluster.now, self.group, 0, request, Isolation::Committed);
        let mut fetched = self.fetched(&mut remote);
        fetched.take_stability(Isolation::Committed).unwrap()
    }

    fn fetched(&mut self, remote: &mut Remote) -> FetchedBlocks {
        self.cluster.until("the blocks", |cluster| {
            remote.turn(cluster);
            !remote.fetches.is_empty()
        });
        remote.fetches.remove(&0).unwrap().unwrap()
    }
}

#[test]
fn steps_and_appends_are_refused_with_their_cause() {
    let mut log = Log::new(Cluster::seeded(3, Shape::SMALL, 1), &[0, 1, 2]);
    let (none, stale) =
        (Err(AppendError::NoTransaction), Err(AppendError::StaleTicket { token: 5 }));
    let other_epoch = Err(AppendError::StaleEpoch { newest: 1 });
    let script = [
        (append((7, 1), 0, 0, true), none),
        (step(Begin, (7, 1), (5, 2)), Ok(0)),
        (step(Commit, (7, 1), (5, 1)), stale),
        (step(Commit, (7, 1), (4, 9)), stale),
        (step(Begin, (7, 2), (5, 3)), other_epoch),
        (step(Abort, (7, 0), (5, 3)), other_epoch),
        (append((7, 2), 0, 0, true), none),
        (append((7, 1), 0, 0, false), Err(AppendError::InTransaction)),
        (append((7, 1), 0, 0, true), Ok(0)),
        // An operator's abort of another transaction does nothing.
        (step(ForceAbort, (7, 1), (0, 1)), Ok(1)),
        (step(Commit, (7, 1), (5, 3)), Ok(1)),
        (step(Commit, (7, 1), (5, 3)), Ok(2)),
        (step(Begin, (7, 1), (5, 2)), stale),
        // A retry is recognised after the end, and the marker has used no sequence.
        (append((7, 1), 0, 0, true), Ok(0)),
        (append((7, 1), 1, 0, true), none),
        (step(Begin, (7, 1), (6, 1)), Ok(2)),
        (append((7, 1), 1, 0, true), Ok(2)),
        (step(ForceAbort, (7, 1), (0, 2)), Ok(3)),
        (append((7, 1), 2, 0, false), Ok(4)),
    ];
    for (line, (request, expected)) in script.into_iter().enumerate() {
        assert_eq!(log.call(request), expected, "line {line}");
    }
    let stability = log.stability();
    assert_eq!((stability.stable_end, stability.last_abort), (5, Some(3)));
}

#[test]
fn the_most_open_transactions_survive_a_trim_and_new_replicas() {
    let mut log = Log::new(Cluster::seeded(4, Shape::SMALL, 1), &[0, 1]);
    let count = LOG_TRANSACTION_COUNT_MAX as u64;
    let aborted = [(Begin, 1), (Abort, 2)].map(|(it, counter)| step(it, (9, 0), (1, counter)));
    assert_eq!(log.call_all(aborted.into()), [Ok(0), Ok(0)]);
    let begins = (1..=count + 1).map(|id| step(Begin, (id, 0), (2, id)));
    let mut results = log.call_all(begins.collect());
    assert_eq!(results.pop(), Some(Err(AppendError::TooManyTransactions)));
    assert!(results.iter().all(|it| *it == Ok(1)), "{results:?}");
    log.call_all((0..80).map(|at| append((1, 0), at, at, true)).collect());

    log.cluster.trim(log.group, 81);
    log.cluster.run(100);
    log.cluster.retarget(log.group, &[2, 3]);
    log.cluster.settle();
    (2..4).for_each(|node| log.cluster.restart(node));
    let open = (1..=count).map(|producer| OpenTransaction { producer, epoch: 0, first_offset: 1 });
    let expected = Stability { stable_end: 1, last_abort: Some(0), open: open.collect() };
    assert_eq!(log.stability(), expected);
    let stale = log.call(step(Commit, (1, 0), (2, 1)));
    assert_eq!(stale, Err(AppendError::StaleTicket { token: 2 }));
}

#[test]
fn a_fetch_waits_at_the_stable_end_until_the_marker_is_committed() {
    let mut log = Log::new(Cluster::seeded(2, Shape::SMALL, 1), &[0, 1]);
    log.call(step(Begin, (7, 0), (1, 1))).unwrap();
    log.call(append((7, 0), 0, 0, true)).unwrap();
    let (mut remote, now) = (Remote::new(1, LONG), log.cluster.now);
    let request = request(0, 10_000, ReadMode::Committed);
    remote.fetch(now, log.group, 0, request, Isolation::Committed);
    log.cluster.control_only = Some(1 - log.cluster.leader(log.group));
    let (records, options) = step(Commit, (7, 0), (1, 2));
    remote.submit(now, log.group, 1, records, options);
    for _ in 0..1_200 {
        remote.turn(&mut log.cluster);
        log.cluster.run(1);
    }
    assert!(remote.fetches.is_empty() && remote.results.is_empty());
    log.cluster.control_only = None;
    let mut fetched = log.fetched(&mut remote);
    assert!(log.cluster.now < now.after(request.wait));
    let stability = fetched.take_stability(Isolation::Committed).unwrap();
    let records = fetched.records(log.group, Offset(0)).unwrap();
    assert_eq!((stability.stable_end, records.len()), (2, 2));
}
