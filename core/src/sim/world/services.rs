//! What a node's other threads do to its shard: they archive tiered logs, restore a backup, and announce
//! revocations. Their messages arrive late and twice during a burst.
//!
//! The archiver is the shipped one. Its store is a map that fails at times, and from which nothing is deleted.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;

use super::network::Party;
use super::node::Arrival;
use super::{Event, World};
use crate::archive::{
    Archiver, Builder, Chain, Confirmation, Host, Import, ImportError, Imported, Link, Objects,
    Offer, Tier,
};
use crate::catalog::access::{Grant, Right};
use crate::catalog::{Change, LogOptions};
use crate::frame::extension::ClusterState;
use crate::id::{GroupId, Index, Nanos, NodeId};
use crate::log::block::{Block, blocks};
use crate::shard::{ColdRead, ColdResult};
use crate::sim::check::archive::{Backup, check_expiry, checked};
use crate::sim::report::marks::Marks;
use crate::sim::report::trace::Lane;
use crate::sim::rng::Rng;

const OBJECT_SIZE: usize = 16 << 10;
const RESTORED_LOG: &str = "restored";
/// Names the backup.
const SOURCE: u64 = 7;
/// The backup is taken when the first log has this many blocks of records.
const BACKUP_BLOCK_COUNT: usize = 12;

#[derive(Debug)]
pub(crate) struct Services {
    rng: Rng,
    store: Store,
    restore: Option<Restore>,
    /// By a block's log, index and checksum: the access revision that its leader knew when it wrote it.
    revisions: BTreeMap<(GroupId, Index, u32), u64>,
    /// The result of [`breach_count`] before this pass.
    breach_count: u64,
}

/// The part that ends with a process.
#[derive(Debug, Default)]
pub(crate) struct NodeServices {
    archivers: BTreeMap<GroupId, Archiver>,
    /// The imports that the shard has not answered, oldest first.
    pub(super) imports: VecDeque<Import>,
}

#[derive(Debug)]
struct Restore {
    import: Import,
    backup: Backup,
    /// The highest end that a leader has called settled.
    settled_end: Option<u64>,
    is_done: bool,
}

#[derive(Debug, Default)]
struct Store(RefCell<BTreeMap<(GroupId, String), Bytes>>);

/// One log's folder in the store, for one step of an archiver or one read.
struct Folder<'a> {
    store: &'a Store,
    group: GroupId,
    /// The log's committed blocks of records.
    blocks: &'a [Bytes],
    now: Nanos,
    rng: RefCell<&'a mut Rng>,
    has_faults: bool,
    /// For an archiver: its log, its node, and the nodes that do not answer.
    replicas: Option<(&'a Tier, NodeId, Vec<NodeId>)>,
    offers: RefCell<Vec<Offer>>,
}

impl Folder<'_> {
    fn reach(&self) -> Result<(), ()> {
        match self.has_faults && self.rng.borrow_mut().one_in(10) {
            true => Err(()),
            false => Ok(()),
        }
    }
}

impl Objects for Folder<'_> {
    type Cause = ();

    async fn read(&self, object: &Link, range: Range<u64>) -> Result<Bytes, ()> {
        self.reach()?;
        let objects = self.store.0.borrow();
        let bytes = objects.get(&(self.group, object.name()));
        let bytes = bytes.expect("a log names only objects that are in the store");
        Ok(bytes.slice(range.start as usize..range.end as usize))
    }
}

impl Host for Folder<'_> {
    fn now(&self) -> u64 {
        self.now.0 / 1_000_000_000
    }

    fn random(&self) -> u64 {
        self.rng.borrow_mut().next()
    }

    async fn fill(&self, builder: &mut Builder, end: u64) -> Result<bool, ()> {
        let is_before = |it: &Bytes| checked(it).header().next_offset().0 <= builder.end();
        for block in self.blocks[self.blocks.partition_point(is_before)..].iter().map(checked) {
            if builder.end() >= end || !builder.reserve(&block) {
                break;
            }
            builder.push(&block);
        }
        Ok(true)
    }

    async fn put(&self, name: &str, bytes: Vec<u8>) -> Result<(), ()> {
        self.reach()?;
        self.store.0.borrow_mut().insert((self.group, name.into()), bytes.into());
        self.reach()
    }

    async fn confirm(&self, object: &Link, _: bool) -> Result<bool, ()> {
        self.read(object, 0..1).await?;
        let (tier, me, silent) = self.replicas.as_ref().expect("an archiver asks");
        let mut search = Confirmation::new(tier, object, *me, &BTreeSet::new());
        while let Some(node) = search.next_node() {
            match silent.contains(&node) {
                true => search.on_doubt(),
                false => search.on_found(node),
            }
        }
        search.has_majority().then_some(true).ok_or(())
    }

    async fn list(&self) -> Result<BTreeMap<String, u64>, ()> {
        unreachable!("only the sweeper lists objects")
    }

    async fn delete(&self, _: &[String]) -> Result<(), ()> {
        unreachable!("only the sweeper deletes objects")
    }

    async fn check_claim(&self) -> Result<(), ()> {
        self.reach()
    }

    fn offer(&self, offer: Offer) {
        self.offers.borrow_mut().push(offer);
    }
}

/// Counts the faults that break TCP's order or may damage the pins file. Revocations rely on both.
fn breach_count(marks: &Marks) -> u64 {
    let disorders = marks.dropped + marks.reordered + marks.queue_full;
    disorders + marks.damages + marks.writes_lost + marks.starts_misread
}

fn at_once<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => unreachable!("the store never waits"),
    }
}

/// The first blocks, as far as their indexes have no gap. Objects lack the blocks without records, and the
/// model readers demand consecutive ones.
fn consecutive(bytes: &Bytes) -> Bytes {
    let all = Vec::from_iter(blocks(bytes).map(|it| it.expect("the archive is intact")));
    let follows = |a: &Block<'_>, b: &Block<'_>| a.header().index.next() == b.header().index;
    let first = all.chunk_by(follows).next().unwrap_or_default();
    bytes.slice(..first.iter().map(|it| it.bytes().len()).sum::<usize>())
}

impl World<'_> {
    /// Makes the founding logs tiered. Call it after `add_operator`, and before any node starts.
    pub(crate) fn add_services(&mut self) {
        let mut rng = Rng::new(self.swarm.seed ^ 0x5345_5256_4943_4553);
        let options = LogOptions::default()
            .tier(true)
            .retain_for(None)
            .retain_local_size(Some(rng.pick(&[1, 1, 40_000])))
            .retain_size(Some(self.swarm.retained_size).filter(|it| *it > 0));
        let logs = &self.operator().topology().logs.clone();
        let names = self.groups.iter().map(|it| logs[it].name.clone()).collect();
        for change in [Change::SetArchive("/archive".into(), 1), Change::AlterLogs(names, options)]
        {
            assert!(self.try_change(&change), "tiering is refused");
        }
        for group in &self.groups {
            self.oracle.keep_blocks(*group, None);
        }
        self.services = Some(Services {
            rng,
            store: Store::default(),
            restore: None,
            revisions: BTreeMap::new(),
            breach_count: breach_count(&self.marks),
        });
        self.schedule(self.now, Event::Serve);
    }

    fn services(&mut self) -> &mut Services {
        self.services.as_mut().expect("the pass has services")
    }

    /// Whether a restore has begun, and not ended.
    pub(crate) fn is_restoring(&self) -> bool {
        let mut restores = self.services.iter().flat_map(|it| &it.restore);
        restores.any(|it| !it.is_done)
    }

    /// The oracle checks this log against its backup. No producer has sent its records.
    pub(crate) fn restored_log(&self) -> Option<GroupId> {
        Some(self.services.as_ref()?.restore.as_ref()?.import.group)
    }

    pub(super) fn serve(&mut self) {
        (0..self.nodes.len()).for_each(|node| self.run_archivers(node));
        self.advance_restore();
        if self.in_burst && self.services().rng.one_in(10) {
            self.revoke();
        }
        let mean = Nanos(self.swarm.election_timeout().0 / 2);
        let pause = self.services().rng.about(mean);
        self.schedule(self.now.after(pause), Event::Serve);
    }

    /// During a burst, some messages outlast an election.
    fn send_late(&mut self, node: Party, arrival: Arrival) {
        let (timeout, in_burst) = (self.swarm.election_timeout().0, self.in_burst);
        let rng = &mut self.services().rng;
        let delay = match in_burst && rng.one_in(5) {
            true => rng.below(20 * timeout),
            false => rng.below(timeout / 10),
        };
        let event = Event::Arrive(node, self.nodes[node].generation, Box::new(arrival));
        self.schedule(self.now.after(Nanos(delay)), event);
    }

    fn note(&mut self, node: Party, what: &str) {
        self.trace.emit(Lane::Node(node), "service", format_args!("{what}"));
    }

    fn run_archivers(&mut self, node: Party) {
        let process = self.nodes[node].process.as_ref();
        for tier in process.map_or_else(Vec::new, |it| it.shard.query().tiers()) {
            let down = self.nodes.iter().filter(|it| self.in_burst && it.process.is_none());
            let silent = down.map(|it| it.id).collect();
            let Services { rng, store, .. } = self.services.as_mut().expect("there are services");
            let folder = Folder {
                store,
                group: tier.group,
                blocks: self.oracle.record_blocks(tier.group),
                now: self.now,
                rng: RefCell::new(rng),
                has_faults: self.in_burst,
                replicas: Some((&tier, self.nodes[node].id, silent)),
                offers: RefCell::default(),
            };
            let process = self.nodes[node].process.as_mut().expect("checked above");
            let archiver = process
                .services
                .archivers
                .entry(tier.group)
                .or_insert_with(|| Archiver::new(OBJECT_SIZE));
            if archiver.is_due(&tier, folder.now()) {
                let result = at_once(archiver.step(&folder, &tier));
                assert!(result.is_ok() || self.in_burst, "an archiver fails");
            }
            for offer in folder.offers.into_inner() {
                match offer {
                    Offer::Object(..) => self.note(node, "offers an object"),
                    Offer::Expired { start, .. } if start > tier.start() => {
                        let blocks = self.oracle.record_blocks(tier.group);
                        check_expiry(blocks, start, self.burst_swarm.retained_size);
                        self.note(node, "offers an expiry")
                    }
                    Offer::Expired { .. } | Offer::Found(..) => {}
                }
                self.send_late(node, Arrival::Offer(tier.group, Box::new(offer)));
            }
        }
    }

    pub(super) fn read_archive(&mut self, node: Party, read: Box<ColdRead>) {
        let Services { rng, store, .. } = self.services.as_mut().expect("the log is tiered");
        let folder = Folder {
            store,
            group: read.group,
            blocks: &[],
            now: self.now,
            rng: RefCell::new(rng),
            has_faults: self.in_burst,
            replicas: None,
            offers: RefCell::default(),
        };
        let chain = Chain::new(&folder, read.archived.head, read.archived.start);
        let result = match at_once(chain.read(read.want, read.size_max)) {
            Ok(bytes) => ColdResult::Blocks(consecutive(&bytes)),
            Err(crate::archive::Error::Request(())) => ColdResult::Unavailable,
            Err(crate::archive::Error::Damaged(link)) => panic!("an object is damaged: {link:?}"),
        };
        self.note(node, "reads the archive");
        self.send_late(node, Arrival::ColdRead(read, result));
    }

    /// Creates a log for a backup of the first one. The backup starts inside its first block, and after offset 0.
    fn begin_restore(&mut self) -> Option<Restore> {
        let blocks = self.oracle.record_blocks(self.groups[0]);
        let backup = Backup::new(blocks.get(2..BACKUP_BLOCK_COUNT)?.to_vec());
        let options = LogOptions::default().replicas(3).restoring(Some(SOURCE));
        let group = self.operator().topology().next_group;
        let change = Change::CreateLogs(vec![RESTORED_LOG.into()], options);
        self.try_change(&change).then(|| {
            self.oracle.keep_blocks(group, Some(backup.clone()));
            Restore {
                import: Import {
                    group,
                    source: SOURCE,
                    first: backup.first(),
                    start: backup.start(),
                    fence: 0,
                },
                backup,
                settled_end: None,
                is_done: false,
            }
        })
    }

    fn advance_restore(&mut self) {
        let Some(restore) = &self.services().restore else {
            self.services().restore = self.in_burst.then(|| self.begin_restore()).flatten();
            return;
        };
        let (mut import, mut blocks) = (restore.import, Bytes::new());
        if restore.is_done {
            // No log accepts this any more, or ever did. It would trim all records.
            let groups = [import.group, self.groups[0]];
            (import.group, import.start) = (self.services().rng.pick(&groups), u64::MAX);
            import.source += u64::from(import.group == groups[0]);
        } else if restore.settled_end == Some(restore.backup.end()) {
            let options = LogOptions::default().restoring(None);
            if self.try_change(&Change::AlterLogs(vec![RESTORED_LOG.into()], options)) {
                self.note(0, "has restored a log");
                // The operator delivers topologies, and may have stopped with the burst.
                self.schedule_operator();
                self.services().restore.as_mut().expect("checked above").is_done = true;
            }
            return;
        } else if let Some(end) = restore.settled_end {
            let next = restore.backup.from(end);
            // Only a request without blocks trims.
            blocks = if self.services().rng.one_in(3) { blocks } else { next };
        }
        for node in 0..self.nodes.len() {
            if self.nodes[node].process.as_ref().is_some_and(|it| it.shard.is_open()) {
                self.send_late(node, Arrival::Import(Box::new(import), blocks.clone()));
            }
        }
    }

    pub(super) fn on_imported(&mut self, node: Party, result: Result<Imported, ImportError>) {
        let import = self.process(node).services.imports.pop_front();
        let import = import.expect("each import has one result");
        let restore = self.services().restore.as_mut().expect("a restore has begun");
        match result {
            Ok(it) => {
                assert!(
                    (import.group, import.source) == (restore.import.group, SOURCE),
                    "a log takes an import that is not meant for it"
                );
                restore.settled_end = restore.settled_end.max(it.settled_end);
            }
            Err(ImportError::NotLeader) => {}
            Err(error) => panic!("an import fails: {error:?}"),
        }
    }

    /// Deletes a user. One node's control thread hears of that before its shard has the topology.
    fn revoke(&mut self) {
        let (user, grants) = (String::from("user"), vec![Grant::cluster(Right::Read)]);
        let grant = Change::Grant { user: user.clone(), grants };
        for change in [grant, Change::DeleteUser(user)] {
            assert!(self.try_change(&change), "a change of users is refused");
        }
        let topology = self.operator().topology();
        let state = ClusterState {
            identity: topology.identity,
            access_revision: topology.restriction_revision,
        };
        let count = self.nodes.len() as u64;
        let node = self.services().rng.below(count) as usize;
        if self.nodes[node].process.as_ref().is_some_and(|it| it.shard.is_open()) {
            self.note(node, "learns of a revocation");
            self.arrive(node, self.nodes[node].generation, Arrival::Learn(state));
        }
    }

    /// Asserts that a node with a block knows of every revocation that the block's leader knew of. It would
    /// otherwise give the records to a user who had lost the right before they were written.
    pub(super) fn check_revocations(&mut self, node: Party) {
        let (Some(services), Some(process)) = (&mut self.services, &self.nodes[node].process)
        else {
            return;
        };
        if breach_count(&self.marks) > services.breach_count {
            return;
        }
        let known = process.shard.query().cluster_state().access_revision;
        for raft in process.shard.rafts() {
            let block = (raft.group(), raft.last(), raft.tail().last_sum());
            if raft.is_leader() && raft.tail().last_term() == raft.term() {
                services.revisions.entry(block).or_insert(known);
            }
            assert!(
                services.revisions.get(&block).is_none_or(|it| *it <= known),
                "a node has a block, and lacks an earlier revocation"
            );
        }
    }
}
