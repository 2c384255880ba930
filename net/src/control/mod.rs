//! The control thread: this node's copy of the catalog, and the requests about it.
//!
//! It reads and writes the catalog log as an ordinary client, so the shards know nothing of its
//! contents. They keep serving while this thread waits for a quorum.
//!
//! | file | job |
//! | --- | --- |
//! | `follow` | applies the log, and compares with other nodes when there is no leader |
//! | `lineage` | refuses outsiders, and pauses this node if another history of the cluster continues |
//! | `set_aside` | keeps the node's state before a recovery or an accepted loss |
//! | `publish` | stores each new topology, passes it to the shards, and reports their progress |
//! | `access` | passes users and rights to the ports, and fetches revocations that peers announce |
//! | `propose` | commits an entry and waits for its result |
//! | `writes` | executes clients' changes and lease commands |
//! | `level` | raises an older cluster to the lowest level that takes writes, and executes upgrades |
//! | `lead` | what only the catalog's leader does: snapshots, lease expiry, replacing dead nodes |
//! | `archive` | starts the thread of tiered storage, and reports its state |
//! | `archive_checks` | checks a store before the archive is changed |
//! | `clean` | starts the thread that compacts logs |
//! | `clocks` | the peers' clocks, for threads that let something expire |
//! | `self_check` | compares the flaws of the nodes' certificates, and refuses the stop of a node that would not start |
//! | `requests`, `survey`, `disks` | answers clients, and asks other nodes how they are |

mod access;
mod archive;
mod archive_checks;
mod clean;
mod clocks;
mod disks;
mod follow;
mod lead;
pub(crate) mod leadership;
mod level;
mod lineage;
mod propose;
mod publish;
mod requests;
mod self_check;
mod set_aside;
mod sizes;
mod survey;
mod writes;

use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;

use ringwood_core::catalog::{Catalog, FollowError, Follower, Outcome, Refusal};
use ringwood_core::id::{GroupId, NodeId, ShardId};
use ringwood_core::shard::{ColdRead, ColdResult};
use ringwood_core::topology::{CATALOG, Report, Settled, Topology};
use serde_json::Value;
use tokio::sync::{Notify, OnceCell, mpsc, oneshot, watch};
use tokio::task::{LocalSet, spawn_local};
use tokio::time::Instant;

pub use self::clean::Compaction;
use self::leadership::Leaderships;
pub(crate) use self::lineage::ask_before_start;
use crate::client::progress::Links;
use crate::client::{Client, loopback};
use crate::config::{Addresses, Identity};
use crate::event_loop::{Command, ShardEvent};
use crate::gossip::MemberState;
use crate::notices::Notices;
use crate::security::Security;
use crate::shards::Shards;
use crate::threading::AbortOnPanic;

/// Its holder is the time of the last backup, in seconds since 1970. The catalog's leader renews it.
pub const LAST_BACKUP_LEASE: &str = "kafka/last-backup";

/// How long the catalog or another node may take to answer.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The pause before something that failed is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// What the thread is given.
#[derive(Debug)]
pub(crate) struct Setup {
    pub(crate) dir: PathBuf,
    pub(crate) identity: Identity,
    pub(crate) addresses: Addresses,
    pub(crate) listening: SocketAddr,
    pub(crate) security: Security,
    pub(crate) rack: String,
    pub(crate) shards: Shards,
    pub(crate) notices: Notices,
}

/// A request for the node's Kafka listener, and where its answer goes.
pub(crate) type ListenerCall = (Value, oneshot::Sender<Value>);

/// What the thread shares with its node.
#[derive(Debug)]
pub(crate) struct Shared {
    /// The latest topology that the shards were given.
    pub(crate) published: watch::Sender<Arc<Topology>>,
    /// The same, or a newer one that the node is slow or unable to store.
    pub(crate) latest: watch::Sender<Arc<Topology>>,
    pub(crate) racks: watch::Sender<BTreeMap<NodeId, String>>,
    /// See [`Catalog::rack_risks`].
    pub(crate) rack_risks: Mutex<Arc<Vec<(String, String)>>>,
    /// The changes that this node has made by itself, as the catalog's leader.
    pub(crate) repair_count: AtomicU64,
    /// What healing waits for, while this node leads the catalog.
    pub(crate) healing: Mutex<Vec<String>>,
    pub(crate) leaderships: Leaderships,
    /// The shards bound the calls that are unanswered.
    pub(crate) listener: Mutex<Option<mpsc::UnboundedSender<ListenerCall>>>,
    pub(crate) archive_metrics: Arc<Mutex<crate::archive::Metrics>>,
    pub(crate) cleaning: clean::State,
    /// See [`LAST_BACKUP_LEASE`].
    pub(crate) last_backup: AtomicU64,
    /// The bytes that deleting the set-aside data would free.
    pub(crate) set_aside_size: AtomicU64,
    /// The refused outsiders that were in contact recently.
    pub(crate) outsider_count: AtomicUsize,
    /// Why the thread has stopped the node.
    pub(crate) exclusion: OnceLock<String>,
}

/// The running thread. Dropping it stops it.
#[derive(Debug)]
pub(crate) struct ControlThread {
    pub(crate) shared: Arc<Shared>,
    running: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

type Waiters = BTreeMap<u64, Vec<oneshot::Sender<Result<Outcome, Refusal>>>>;

/// The state that the thread's tasks share. No borrow is held across an await.
struct Control {
    setup: Setup,
    shared: Arc<Shared>,
    follower: RefCell<Follower>,
    /// After a recovery, the revision that records the position in the log; otherwise 0.
    first_usable_revision: u64,
    archive: archive::State,
    lineage: lineage::State,
    set_aside: set_aside::State,
    client: OnceCell<Client>,
    /// Leads to the thread of tiered storage, once that runs.
    cold_reads: OnceCell<mpsc::UnboundedSender<(ShardId, ColdRead)>>,
    /// Signalled after the catalog or a field below has changed.
    changed: watch::Sender<()>,
    /// Signalled when a lease has changed hands.
    handovers: watch::Sender<(u64, usize)>,
    /// Signalled when a snapshot from another node has moved the follower's position.
    moved: Notify,
    /// The revision that each shard has durably applied.
    applied: RefCell<BTreeMap<ShardId, u64>>,
    settled: RefCell<BTreeMap<GroupId, Settled>>,
    /// The term in which this node leads the catalog.
    leading: Cell<Option<u64>>,
    /// Whether the last read of the log succeeded.
    is_following: Cell<bool>,
    /// When a read last succeeded, or when the node started.
    followed_at: Cell<Instant>,
    stuck: Cell<Option<FollowError>>,
    /// Why the latest topology is not in use.
    publish_error: RefCell<Option<String>>,
    /// Since when the node has been trying to store a topology.
    storing_since: Cell<Option<Instant>>,
    /// Requests that wait for the result of their entry.
    waiters: RefCell<Waiters>,
    disks: disks::Disks,
    links: Links,
    /// Held while a snapshot is fetched.
    pulling: tokio::sync::Mutex<()>,
    /// Held from planning a change until it commits, so that each plan sees the one before.
    planning: tokio::sync::Mutex<()>,
}

fn last_backup(catalog: &Catalog) -> u64 {
    let lease = catalog.leases().get(LAST_BACKUP_LEASE);
    lease.and_then(|it| it.holder.parse().ok()).unwrap_or(0)
}

impl ControlThread {
    pub(crate) fn start(
        setup: Setup,
        catalog: Catalog,
        events: mpsc::UnboundedReceiver<ShardEvent>,
    ) -> std::io::Result<Self> {
        let name = format!("control {}", setup.identity.node_name);
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .thread_name(&name)
            .build()?;
        let (stop, stopped) = oneshot::channel();
        let topology = Arc::new(setup.addresses.apply(&catalog));
        let shared = Arc::new(Shared {
            published: watch::Sender::new(Arc::clone(&topology)),
            latest: watch::Sender::new(topology),
            racks: watch::Sender::new(catalog.racks()),
            rack_risks: Mutex::new(catalog.rack_risks().into()),
            repair_count: AtomicU64::new(0),
            healing: Mutex::default(),
            leaderships: Leaderships::default(),
            listener: Mutex::default(),
            archive_metrics: Arc::default(),
            cleaning: <_>::default(),
            last_backup: last_backup(&catalog).into(),
            set_aside_size: AtomicU64::new(0),
            outsider_count: AtomicUsize::new(0),
            exclusion: OnceLock::new(),
        });
        let control = Control::new(setup, Arc::clone(&shared), catalog);
        let thread = std::thread::Builder::new().name(name).spawn(move || {
            let _abort = AbortOnPanic;
            let control = Rc::new(control);
            LocalSet::new().block_on(&runtime, async {
                tokio::select! {
                    _ = stopped => {}
                    () = control.receive(events) => {}
                    () = control.maintain() => {}
                }
            });
            control.shared.leaderships.close();
            // A write in progress holds the directory's lock, and the node's stop waits for that.
            runtime.shutdown_background();
        })?;
        Ok(Self { shared, running: Some((stop, thread)) })
    }
}

impl Drop for ControlThread {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            drop(stop);
            let _ = thread.join();
        }
    }
}

impl Control {
    fn new(setup: Setup, shared: Arc<Shared>, catalog: Catalog) -> Self {
        Self {
            first_usable_revision: if catalog.is_detached() {
                catalog.topology().revision + 1
            } else {
                0
            },
            follower: RefCell::new(Follower::new(catalog)),
            setup,
            shared,
            client: OnceCell::new(),
            archive: <_>::default(),
            lineage: <_>::default(),
            set_aside: <_>::default(),
            cold_reads: OnceCell::new(),
            changed: watch::Sender::default(),
            handovers: watch::Sender::default(),
            moved: Notify::new(),
            applied: RefCell::default(),
            settled: RefCell::default(),
            leading: Cell::default(),
            is_following: Cell::default(),
            followed_at: Cell::new(Instant::now()),
            stuck: Cell::default(),
            publish_error: RefCell::default(),
            storing_since: Cell::default(),
            waiters: RefCell::default(),
            disks: Default::default(),
            links: Links::default(),
            pulling: Default::default(),
            planning: Default::default(),
        }
    }

    /// Ends when the shards have stopped.
    async fn receive(self: &Rc<Self>, mut events: mpsc::UnboundedReceiver<ShardEvent>) {
        while let Some(event) = events.recv().await {
            match event {
                ShardEvent::Call(caller, principal, call) => {
                    spawn_local(Rc::clone(self).answer(caller, principal, call));
                    continue;
                }
                ShardEvent::ColdRead(shard, read) => {
                    match self.cold_reads.get() {
                        Some(reads) => _ = reads.send((shard, *read)),
                        None => self
                            .setup
                            .shards
                            .command(shard, Command::ColdRead(read, ColdResult::Unavailable)),
                    }
                    continue;
                }
                ShardEvent::Clocks(clocks) => {
                    self.setup.security.clocks().merge(clocks);
                    continue;
                }
                ShardEvent::Excluded(reason) => {
                    self.exclude(reason).await;
                    continue;
                }
                ShardEvent::Refused(peer) => {
                    self.on_refused(peer);
                    continue;
                }
                ShardEvent::RemovedCaller(name, address) => {
                    self.on_removed_caller(&name, address);
                    continue;
                }
                ShardEvent::SetAside => {
                    self.set_aside_for_loss().await;
                    continue;
                }
                ShardEvent::AskElections(nodes, reply) => {
                    let control = Rc::clone(self);
                    spawn_local(async move { reply.send(control.elections(nodes).await) });
                    continue;
                }
                ShardEvent::Leadership { group: CATALOG, term, is_leader } => {
                    self.leading.set(is_leader.then_some(term.0))
                }
                ShardEvent::Leadership { group, term, is_leader } => {
                    let name = self
                        .catalog()
                        .topology()
                        .logs
                        .get(&group)
                        .filter(|log| !log.is_kept())
                        .map(|log| log.name.clone());
                    self.shared.leaderships.publish(group, name, term, is_leader);
                    continue;
                }
                ShardEvent::Report(shard, Report::Applied(revision)) => {
                    self.applied.borrow_mut().insert(shard, revision);
                }
                ShardEvent::Report(_, Report::Settled(group, settled)) => {
                    self.settled.borrow_mut().insert(group, settled);
                }
            }
            self.notify();
        }
    }

    /// Never ends. Each task is boxed, because a debug build copies a future several times on the stack.
    async fn maintain(self: &Rc<Self>) {
        let write = async {
            Box::pin(self.raise_level()).await;
            tokio::join!(
                Box::pin(self.confirm_settings()),
                Box::pin(self.record_copies()),
                Box::pin(self.archive()),
                Box::pin(self.clean())
            );
        };
        tokio::join!(
            Box::pin(self.admit_users()),
            Box::pin(self.publish()),
            Box::pin(self.warn_of_settings()),
            Box::pin(self.watch_lineage()),
            Box::pin(self.report_outsiders()),
            Box::pin(self.compare_certificates()),
            Box::pin(self.measure_set_aside()),
            Box::pin(self.follow()),
            Box::pin(self.compare()),
            Box::pin(self.ask_for_time()),
            Box::pin(self.fetch_revocations()),
            Box::pin(self.report()),
            Box::pin(self.share_unstored()),
            Box::pin(self.announce()),
            Box::pin(self.lead()),
            write
        );
    }

    fn me(&self) -> NodeId {
        self.setup.identity.node
    }

    fn catalog(&self) -> Ref<'_, Catalog> {
        Ref::map(self.follower.borrow(), Follower::catalog)
    }

    fn revision(&self) -> u64 {
        self.catalog().topology().revision
    }

    fn published(&self) -> Arc<Topology> {
        Arc::clone(&self.shared.published.borrow())
    }

    fn gossip_states(&self) -> BTreeMap<NodeId, MemberState> {
        self.setup.shards.members().iter().map(|member| (member.id, member.state)).collect()
    }

    fn notify(&self) {
        self.publish_access();
        self.shared.cleaning.follow(&self.catalog());
        self.shared.last_backup.store(last_backup(&self.catalog()), Ordering::Relaxed);
        let handovers = self.catalog().leases().handovers();
        self.handovers.send_if_modified(|known| std::mem::replace(known, handovers) != handovers);
        self.changed.send_replace(());
    }

    async fn until(&self, condition: impl Fn() -> bool) {
        let _ = self.changed.subscribe().wait_for(|()| condition()).await;
    }

    /// Where this process reaches its own node.
    fn own_address(&self) -> String {
        loopback::own_address(self.setup.listening)
    }

    /// The client of the catalog log. It learns of the other nodes from this one.
    async fn client(&self) -> &Client {
        let connect = || async {
            let builder =
                loopback::own_client(self.setup.listening, &self.setup.security).with_catalog();
            loop {
                match builder
                    .clone()
                    .request_timeout(TIMEOUT)
                    .append_timeout(TIMEOUT)
                    .connect()
                    .await
                {
                    Ok(client) => return client,
                    Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
                }
            }
        };
        self.client.get_or_init(connect).await
    }
}
