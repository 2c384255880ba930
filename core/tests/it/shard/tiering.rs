//! Simulates tiered storage: real shards, clients and archivers, and a store that fails and acts late.
//!
//! After every turn, no replica has dropped a record that the archive lacks, and the store has every object
//! that is needed. Readers of any replica get each record, or a start that a trim or a limit justifies. In the
//! end, the disks and the store hold nothing else.

use std::cell::{RefCell, RefMut};
use std::collections::BTreeMap;
use std::ops::Range;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use ringwood_core::archive::{
    Archived, Archiver, Builder, Chain, Error, Head, Host, Link, Objects, Offer, Sweeper, Tier,
};
use ringwood_core::client::{AskError, FetchRequest, FetchedBlocks, Isolation, Options};
use ringwood_core::frame::code::ReadMode;
use ringwood_core::id::{GroupId, Nanos, Offset};
use ringwood_core::shard::{ColdResult, Input, Shape, Shortage};
use ringwood_core::topology::{Archive, ArchiveUse, Retention};

use super::clocks::MONTH;
use super::large::{records, value};
use crate::support::{Cluster, id};

use crate::support::remote::Remote;

const GROUP: GroupId = GroupId(1);
const FAULTY_TURN_COUNT: u32 = 12_000;

struct State {
    cluster: Cluster,
    client: Remote,
    token: u64,
    /// The size of the record at each offset, and when it was sent.
    sent: Vec<(usize, Nanos)>,
    acked: u64,
    trimmed: u64,
    limits: Retention,
    objects: BTreeMap<String, Bytes>,
    /// Writes and deletions whose senders have given up.
    late: Vec<(String, Option<Bytes>)>,
    has_faults: bool,
    is_down: bool,
    /// The node whose wall clock jumps.
    wrong_clock: usize,
    /// The latest state that a leader has committed.
    archived: Option<Archived>,
    cold_count: usize,
}

struct World(RefCell<State>);
/// The store as a node sees it.
struct Node<'a>(&'a World, usize);
/// `None` during a step.
type SharedSweeper = Rc<RefCell<Option<Sweeper>>>;
type Task<'a> = Pin<Box<dyn Future<Output = ()> + 'a>>;

fn poll<T>(future: Pin<&mut (impl Future<Output = T> + ?Sized)>) -> Poll<T> {
    future.poll(&mut Context::from_waker(Waker::noop()))
}

impl Objects for State {
    type Cause = ();

    async fn read(&self, object: &Link, range: Range<u64>) -> Result<Bytes, ()> {
        Ok(self.get(object, range))
    }
}

impl State {
    fn get(&self, object: &Link, range: Range<u64>) -> Bytes {
        let object = self.objects.get(&object.name());
        object.map_or_else(Bytes::new, |it| it.slice(range.start as usize..range.end as usize))
    }

    fn apply(&mut self, (name, bytes): (String, Option<Bytes>)) {
        match bytes {
            Some(bytes) => self.objects.insert(name, bytes),
            None => self.objects.remove(&name),
        };
    }

    fn tier(&self, node: usize) -> Option<Tier> {
        self.cluster.nodes[node].shard.as_ref()?.query().tiers().pop()
    }

    fn check_start(&self, start: u64) {
        // Blocks without records count too.
        let later: usize = self.sent[start as usize..].iter().map(|it| it.0 + 3000).sum();
        let age = || self.cluster.now.since(self.sent[start as usize - 1].1).0 / 1_000_000_000;
        let is_justified = start <= self.trimmed
            || self.limits.bytes.is_some_and(|min| later as u64 + 200_000 >= min)
            || self.limits.seconds.is_some_and(|max| age() >= max);
        assert!(is_justified, "nothing justifies the start {start}");
    }

    /// Returns the names of the objects that are needed.
    fn check(&mut self) -> Vec<String> {
        for node in 0..4 {
            let Some(tier) = self.tier(node) else {
                continue;
            };
            let all = self.archived.into_iter().chain(tier.archived);
            self.archived = all.max_by_key(|it| (it.head.last.number, it.start));
            self.check_start(tier.archived.map_or(tier.pending.start, |it| it.start));
            let local_start = self.cluster.nodes[node].observe().log_sizes[0]
                .archived
                .map_or(0, |it| it.local_start);
            assert!(
                local_start <= tier.pending.start,
                "the disks have dropped records that are not archived"
            );
        }
        let Some(it) = self.archived else {
            return Vec::new();
        };
        let chain = Chain::new(self, it.head, it.start);
        let Poll::Ready(Ok(links)) = poll(pin!(chain.all())) else { panic!("the links are lost") };
        assert!(links.windows(2).all(|it| it[0].end == it[1].first));
        let names = Vec::from_iter(links.iter().map(Link::name));
        assert!(names.iter().all(|it| self.objects.contains_key(it)), "an object is lost");
        names
    }

    /// Returns a node that has restarted.
    fn cause_fault(&mut self) -> Option<usize> {
        let cluster = &mut self.cluster;
        let node = cluster.below(4);
        match cluster.below(4000) {
            0..4 => {
                cluster.restart(node);
                self.client.disconnect(cluster.now);
                return Some(node);
            }
            4 => cluster.control_only = Some(node),
            5..8 => cluster.control_only = None,
            8..10 => cluster.retarget(GROUP, &Vec::from_iter((0..4).filter(|it| *it != node))),
            10 => {
                let before = cluster.below(self.acked as usize + 1) as u64;
                self.trimmed = self.trimmed.max(before);
                cluster.nodes[node].send_trim(GROUP.0, before);
            }
            11 => self.is_down = true,
            12..15 => self.is_down = false,
            15 => cluster.nodes[node].disk.shortage = Some(Shortage::Space),
            16..24 => cluster.nodes[node].disk.shortage = None,
            24..28 => cluster.alter(GROUP, |log, _| log.tiering.on = Some(node > 0)),
            28..32 if !self.late.is_empty() => {
                let change = self.late.swap_remove(cluster.below(self.late.len()));
                self.apply(change);
            }
            32..36 => {
                cluster.nodes[self.wrong_clock].clock_error = Some([-MONTH, 0, MONTH, MONTH][node])
            }
            _ => {}
        }
        None
    }
}

impl World {
    fn state(&self) -> RefMut<'_, State> {
        self.0.borrow_mut()
    }

    fn below(&self, bound: usize) -> usize {
        self.state().cluster.below(bound)
    }

    async fn until<T>(&self, mut take: impl FnMut(&mut State) -> Option<T>) -> T {
        std::future::poll_fn(|_| take(&mut self.state()).map_or(Poll::Pending, Poll::Ready)).await
    }

    async fn sleep(&self, millis_max: usize) {
        let millis = 1 + self.below(millis_max) as u64;
        let end = self.state().cluster.now.after(Nanos::from_millis(millis));
        self.until(|it| (it.cluster.now >= end).then_some(())).await;
    }

    /// Some requests outlast an election.
    async fn reach_store(&self) -> Result<(), ()> {
        let has_faults = self.state().has_faults;
        self.sleep(if has_faults && self.below(40) == 0 { 1500 } else { 8 }).await;
        (!(has_faults && self.below(20) == 0 || self.state().is_down)).then_some(()).ok_or(())
    }

    async fn change(&self, name: &str, bytes: Option<Bytes>) -> Result<(), ()> {
        let (result, change) = (self.reach_store().await, (name.to_owned(), bytes));
        if self.state().has_faults {
            self.state().late.push(change.clone());
        }
        result?;
        self.state().apply(change);
        self.reach_store().await
    }

    async fn fetch(
        &self,
        from: u64,
        mode: ReadMode,
        isolation: Isolation,
    ) -> Result<FetchedBlocks, AskError> {
        let token = {
            let it = &mut *self.state();
            let size_max = [1, 30_000][it.cluster.below(2)];
            let request = FetchRequest { from: Offset(from), size_max, wait: Nanos(0), mode };
            it.token += 1;
            it.client.fetch(it.cluster.now, GROUP, it.token, request, isolation);
            it.token
        };
        let result = self.until(|it| it.client.fetches.remove(&token)).await;
        match &result {
            Ok(it) => self.state().check_start(it.first_offset.0),
            Err(AskError::Trimmed { first_offset }) => {
                assert!(first_offset.0 > from || isolation == Isolation::Fragment);
                self.state().check_start(first_offset.0);
            }
            Err(error) => assert_ne!(*error, AskError::Damaged),
        }
        result
    }

    /// Checks the next records, and adds their blocks to the object. Returns false if that is full or reaches `end`.
    async fn copy(&self, object: &mut Builder, end: u64, mode: ReadMode) -> Result<bool, AskError> {
        let from = Offset(object.end());
        let mut fetched = self.fetch(from.0, mode, Isolation::None).await?;
        let mut body = Vec::new();
        for block in fetched.checked(GROUP, from).unwrap() {
            if object.end() >= end || !object.reserve(&block) {
                return Ok(false);
            }
            if let Some(mut fragments) = fetched.fragments() {
                for index in fragments.indexes.clone() {
                    let reply = self.fetch(index, mode, Isolation::Fragment).await;
                    assert!(
                        !matches!(reply, Err(AskError::Trimmed { first_offset }) if first_offset <= from)
                    );
                    let reply = reply?;
                    let fragment = fragments.check(&reply).unwrap();
                    body.extend(fragment.fragment().unwrap());
                    object.push(&fragment);
                }
            }
            object.push(&block);
        }
        fetched.body = Some(body.into());
        for it in fetched.records(GROUP, from).unwrap() {
            assert!(it.bytes == value(it.offset.0, self.state().sent[it.offset.0 as usize].0));
        }
        Ok(true)
    }

    async fn write(&self) {
        while self.state().has_faults {
            let size = 8 + self.below([900, 900, 9_000, 70_000][self.below(4)]);
            let offset = self.state().acked;
            {
                let it = &mut *self.state();
                it.sent.push((size, it.cluster.now));
                it.client.submit(
                    it.cluster.now,
                    GROUP,
                    offset,
                    records(offset, size),
                    Options::default(),
                );
            }
            assert_eq!(self.until(|it| it.client.results.remove(&offset)).await, Ok(offset));
            self.state().acked += 1;
            self.sleep(80).await;
        }
    }

    async fn read(&self, mode: ReadMode) {
        while self.state().has_faults {
            let end = self.state().acked as usize;
            _ = self
                .copy(&mut Builder::new(self.below(end + 1) as u64, usize::MAX), u64::MAX, mode)
                .await;
            self.sleep(60).await;
        }
    }

    async fn read_all(&self) {
        let mut from = 0;
        while from < self.state().acked {
            let mut object = Builder::new(from, usize::MAX);
            from = match self.copy(&mut object, u64::MAX, ReadMode::Linearizable).await {
                Err(AskError::Trimmed { first_offset }) => first_offset.0,
                result => result.map(|_| object.end()).unwrap(),
            };
        }
    }

    /// The archiver and the sweeper outlast their leadership, which makes them more stale than real ones.
    async fn archive(&self, node: usize, sweeper: SharedSweeper) {
        let (mut archiver, host) = (Archiver::new(100_000), Node(self, node));
        loop {
            self.sleep(30).await;
            let tier = self.until(|it| it.tier(node)).await;
            let is_due = archiver.is_due(&tier, host.now());
            if let Some(sweeper) = &mut *sweeper.borrow_mut() {
                sweeper.follow(&mut archiver, host.now());
            }
            if is_due {
                _ = archiver.step(&host, &tier).await;
            }
        }
    }

    async fn sweep(&self, node: usize, shared: SharedSweeper) {
        let host = Node(self, node);
        loop {
            self.sleep(30).await;
            let tier = self.until(|it| it.tier(node)).await;
            let mut sweeper = shared.take().unwrap_or_default();
            if sweeper.is_due(&tier, host.now()) {
                _ = sweeper.step(&host, &tier).await;
            }
            shared.replace(Some(sweeper));
        }
    }

    async fn serve(&self, node: usize) {
        loop {
            let read = self.until(|it| it.cluster.nodes[node].cold_reads.pop_front()).await;
            let host = Node(self, node);
            let result = match Chain::new(&host, read.archived.head, read.archived.start)
                .read(read.want, read.size_max)
                .await
            {
                Ok(blocks) => ColdResult::Blocks(blocks),
                Err(Error::Damaged(_)) => ColdResult::Damaged,
                Err(Error::Request(())) => ColdResult::Unavailable,
            };
            self.state().cold_count += usize::from(matches!(result, ColdResult::Blocks(_)));
            self.state().cluster.nodes[node].step(Input::ColdRead(&read, result));
        }
    }
}

impl Objects for Node<'_> {
    type Cause = ();

    async fn read(&self, object: &Link, range: Range<u64>) -> Result<Bytes, ()> {
        self.0.reach_store().await?;
        Ok(self.0.state().get(object, range))
    }
}

impl Host for Node<'_> {
    fn now(&self) -> u64 {
        self.0.state().cluster.now.0 / 1_000_000_000
    }

    fn random(&self) -> u64 {
        self.0.below(1 << 31) as u64
    }

    async fn fill(&self, object: &mut Builder, end: u64) -> Result<bool, ()> {
        while object.end() < end
            && self.0.copy(object, end, ReadMode::Linearizable).await.map_err(drop)?
        {}
        Ok(true)
    }

    async fn put(&self, name: &str, bytes: Vec<u8>) -> Result<(), ()> {
        if self.0.state().has_faults && self.0.below(10) == 0 {
            // It goes to a copy of the store.
            return Ok(());
        }
        self.0.change(name, Some(bytes.into())).await
    }

    async fn confirm(&self, object: &Link, _: bool) -> Result<bool, ()> {
        Ok(!self.read(object, 0..1).await?.is_empty())
    }

    async fn list(&self) -> Result<BTreeMap<String, u64>, ()> {
        self.0.reach_store().await?;
        let state = self.0.state();
        let sizes = state.objects.iter().map(|it| (it.0.clone(), it.1.len() as u64));
        Ok(sizes.collect())
    }

    async fn delete(&self, names: &[String]) -> Result<(), ()> {
        for name in names {
            self.0.change(name, None).await?;
        }
        Ok(())
    }

    async fn check_claim(&self) -> Result<(), ()> {
        self.0.reach_store().await
    }

    fn offer(&self, offer: Offer) {
        self.0.state().cluster.nodes[self.1].step(Input::Offer(GROUP, offer.into()));
    }
}

/// Returns the number of reads from the archive.
fn run(seed: u64) -> usize {
    let mut cluster = Cluster::seeded(4, Shape::SMALL, seed);
    cluster.nodes.iter_mut().for_each(|it| it.clock_error = Some(0));
    cluster.publish(|it| it.archive = Some(Archive::default()));
    assert_eq!(cluster.create(&[0, 1, 2]), GROUP);
    let limits = Retention {
        bytes: (seed % 3 == 1).then_some(700_000),
        seconds: (seed % 3 == 2).then_some(6),
    };
    cluster.alter(GROUP, |log, _| {
        (log.retention, log.record_size_max) = (Some(limits), Some(100_000));
        log.tiering.on = Some(true);
        log.tiering.local_bytes = Some([0, 60_000][seed as usize % 2]);
    });
    cluster.settle();
    let world = &World(RefCell::new(State {
        cluster,
        client: Remote::new(1, Nanos::from_millis(100_000)),
        token: 1 << 32,
        sent: Vec::new(),
        acked: 0,
        trimmed: 0,
        limits,
        objects: BTreeMap::new(),
        late: Vec::new(),
        has_faults: true,
        is_down: false,
        wrong_clock: seed as usize / 3 % 4,
        archived: None,
        cold_count: 0,
    }));
    let start = |node| -> [Task<'_>; 4] {
        let sweeper = SharedSweeper::default();
        [
            Box::pin(world.archive(node, sweeper.clone())),
            Box::pin(world.sweep(node, sweeper)),
            Box::pin(world.serve(node)),
            Box::pin(world.serve(node)),
        ]
    };
    let mut nodes = [0, 1, 2, 3].map(start);
    let mut clients: Vec<Task<'_>> = vec![
        Box::pin(async { (world.write().await, world.read_all().await).1 }),
        Box::pin(world.read(ReadMode::AnyReplica)),
        Box::pin(world.read(ReadMode::Committed)),
    ];
    for turn in 0..FAULTY_TURN_COUNT + 200_000 {
        nodes.iter_mut().flatten().for_each(|it| _ = poll(it.as_mut()));
        clients.retain_mut(|it| poll(it.as_mut()).is_pending());
        let it = &mut *world.state();
        if turn == FAULTY_TURN_COUNT {
            (it.has_faults, it.is_down, it.cluster.control_only) = (false, false, None);
            it.cluster.nodes.iter_mut().for_each(|it| it.disk.shortage = None);
            it.cluster.alter(GROUP, |log, _| {
                (log.tiering.on, log.tiering.local_seconds) = (Some(true), Some(0))
            });
            std::mem::take(&mut it.late).into_iter().for_each(|change| it.apply(change));
            // A new sweeper lists its folder at once.
            nodes = [0, 1, 2, 3].map(start);
        } else if let Some(node) = it.has_faults.then(|| it.cause_fault()).flatten() {
            nodes[node] = start(node);
        }
        it.client.turn(&mut it.cluster);
        it.cluster.run(1);
        let needed = it.check();
        if clients.is_empty()
            && it.objects.keys().eq(&needed)
            && it.cluster.nodes.iter().all(|it| it.disk.used_size() < 200_000)
        {
            let is_expired = limits.seconds.is_none() || needed.is_empty();
            let size: usize = it.objects.values().map(Bytes::len).sum();
            if is_expired && limits.bytes.is_none_or(|min| size as u64 <= min + 200_000) {
                return it.cold_count;
            }
        }
    }
    let it = world.state();
    panic!(
        "garbage stays, or a client waits: {:?} {:?} {}",
        it.archived,
        it.objects.keys(),
        clients.len()
    );
}

#[test]
fn under_faults_records_are_on_the_disks_or_in_the_archive_and_no_garbage_stays() {
    let seeds = crate::environment::seeds(4);
    let count = seeds.end - seeds.start;
    let seeds = seeds.inspect(|seed| println!("seed {seed}"));
    assert!(seeds.map(run).sum::<usize>() > 20 * count as usize);
}

/// A cluster whose tiered log has 20 records.
fn tiered() -> Cluster {
    let mut cluster = Cluster::new(3);
    cluster.publish(|it| it.archive = Some(Archive::default()));
    assert_eq!(cluster.create(&[0, 1, 2]), GROUP);
    cluster.alter(GROUP, |log, _| log.tiering.on = Some(true));
    cluster.settle();
    cluster.fill(GROUP, 0..20);
    cluster
}

/// Offers an object with these offsets. Returns the log's start, its start on the disks, and its head afterwards.
fn offer(
    cluster: &mut Cluster,
    origin: u64,
    offsets: Range<u64>,
    previous: Option<Link>,
) -> (u64, u64, Option<Link>) {
    let last = Link {
        number: previous.map_or(0, |it| it.number + 1),
        origin,
        first: offsets.start,
        end: offsets.end,
        size: 1,
        ..Link::default()
    };
    let (leader, offer) = (
        cluster.leader(GROUP),
        Offer::Object(Head { last, previous }, cluster.now.after(Nanos::from_millis(2400))),
    );
    cluster.nodes[leader].step(Input::Offer(GROUP, offer.into()));
    cluster.run(2500);
    let leader = cluster.leader(GROUP);
    let tier = cluster.nodes[leader].query().tiers().remove(0);
    let part = cluster.nodes[leader].observe().log_sizes[0].archived;
    let local_start = part.map_or(tier.start(), |it| it.local_start);
    (tier.start(), local_start, tier.archived.map(|it| it.head.last))
}

#[test]
fn a_log_whose_archive_is_abandoned_keeps_all_its_local_records() {
    let cluster = &mut tiered();
    cluster.alter(GROUP, |log, _| log.tiering.local_bytes = Some(0));
    cluster.alter(GROUP, |log, _| log.tiering.local_seconds = Some(0));
    let (_, local_start, first) = offer(cluster, 0, 0..5, None);
    assert_eq!(local_start, 5);
    cluster.alter(GROUP, |log, _| log.tiering.on = Some(false));
    cluster.run(1500);
    let (_, _, second) = offer(cluster, 0, 5..15, first);
    assert_eq!(second.map(|it| it.end), Some(15));
    // The local limits apply again, and an upload to the old archive is late.
    cluster.publish(|it| it.archive.as_mut().unwrap().generation = 1);
    cluster.alter(GROUP, |log, _| log.tiering.on = Some(true));
    cluster.run(1500);
    assert_eq!(offer(cluster, 0, 15..20, second), (5, 5, None));
    assert_eq!(offer(cluster, 0, 5..20, None), (5, 5, None));
    for node in 0..3 {
        cluster.restart(node);
        cluster.assert_holds(node, GROUP, 5..20);
    }
    let (start, local_start, _) = offer(cluster, 1 << 32, 5..20, None);
    assert_eq!((start, local_start), (5, 20));
}

#[test]
fn records_leave_the_disks_only_on_current_evidence_without_a_gap() {
    let cluster = &mut tiered();
    let first = offer(cluster, 0, 0..5, None).2;
    cluster.alter(GROUP, |log, _| log.tiering.local_seconds = Some(0));
    let (_, local_start, second) = offer(cluster, 0, 5..15, first);
    assert_eq!(local_start, 0);
    for (link, millis, start) in [(first, 0, 0), (first, 900, 5), (second, 900, 15)] {
        let found = Offer::Found(link.unwrap(), cluster.now.after(Nanos::from_millis(millis)));
        let leader = cluster.leader(GROUP);
        cluster.nodes[leader].step(Input::Offer(GROUP, found.into()));
        assert_eq!(offer(cluster, 0, 0..1, None).1, start);
    }
}

#[test]
fn a_log_that_is_being_restored_keeps_no_archived_record_on_the_disks() {
    let cluster = &mut tiered();
    cluster.alter(GROUP, |log, _| {
        (log.tiering.local_seconds, log.restoring) = (Some(86_400), Some(1));
    });
    assert_eq!(offer(cluster, 0, 0..15, None).1, 15);
}

#[test]
fn a_node_that_is_cut_off_from_the_archive_hands_over_its_tiered_logs() {
    let cluster = &mut tiered();
    let node = cluster.leader(GROUP);
    let report = ArchiveUse { home: 0, is_confirmed: true, is_cut_off: true };
    // The balancer would give the log back to its preferred leader.
    cluster.alter(GROUP, |log, _| log.assigned = [0, 1, 2].map(|it| id((node + it) % 3)).into());
    cluster.publish(|it| it.archive.as_mut().unwrap().nodes = [(id(node), report)].into());
    cluster.run(2000);
    for _ in 0..100 {
        cluster.run(100);
        assert_ne!(cluster.leader(GROUP), node);
    }
}
