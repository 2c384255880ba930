//! An embeddable node. It installs no signal handler or logger and needs no async runtime.
//!
//! A panic on a shard thread aborts the process, because a partly failed node cannot keep its
//! guarantees.

#[doc(hidden)]
pub mod backend;
mod check;
pub mod cluster;
mod entrances;
pub(super) mod memory;
mod names;
#[doc(hidden)]
pub mod observe;
mod plaintext;
#[doc(hidden)]
pub mod recover;
#[doc(hidden)]
pub mod restore;
#[doc(hidden)]
pub mod resume;
mod secure;
mod start;
pub(super) mod unpin;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crossbeam::channel::Receiver;
use ringwood_core::id::NodeId;
use ringwood_core::shard::Shape;

use self::entrances::Entrances;
use self::memory::MemoryLock;
pub use self::observe::NodeMetrics;
pub(crate) use self::start::listen_on;
#[doc(hidden)]
pub use self::{
    check::Rehearsal,
    plaintext::{PLAINTEXT_OPT_IN_FILE, TLS_REQUIRED_FILE},
    start::{loopback_warning, raise_descriptor_limit},
};
use crate::config::{Layout, VoterAddress};
use crate::control::ControlThread;
use crate::control::leadership::LeadershipWatch;
use crate::disk::{Access, SetAsidePlace};
use crate::failure::NodeFailure;
use crate::gossip::board::Board;
use crate::gossip::service::Service;
use crate::gossip::{Member, MemberWatch};
use crate::ring::{IoBackend, RingOptions, Socket};
use crate::security::{Security, Tls, TlsMode};
use crate::shards::threads::Threads;
use crate::shards::timing;
use crate::threading::lock;
pub use crate::{config, failure};
#[doc(hidden)]
pub use crate::{
    notices::Notifier,
    shards::cores::{core_count, cores_for},
};

/// Configures and starts a [`Node`].
#[derive(Clone, Debug)]
pub struct NodeBuilder {
    dir: PathBuf,
    listener: Option<Socket>,
    listen: Option<SocketAddr>,
    listen_fallback: Option<SocketAddr>,
    other_ports: Vec<SocketAddr>,
    voters: Option<Vec<VoterAddress>>,
    dialled: Vec<VoterAddress>,
    expected_name: Option<String>,
    layout: Option<Layout>,
    access: Access,
    locks_memory: bool,
    ring: RingOptions,
    io_backend: IoBackend,
    is_polled: bool,
    shape: Shape,
    timing: timing::Timing,
    cpus: Option<Vec<usize>>,
    balances_leaders: bool,
    memory: memory::Settings,
    rack: String,
    set_aside_place: SetAsidePlace,
    gossip_key_file: Option<PathBuf>,
    tls: Option<Tls>,
    tls_mode: TlsMode,
    allows_plaintext: bool,
    awaits_founders: bool,
}

/// A running node. Dropping it stops it and waits. Tasks can share it in an `Arc`.
///
/// ```no_run
/// # async fn run(dir: &std::path::Path) -> Result<(), Box<dyn std::error::Error>> {
/// use ringwood_net::{Layout, Node, VoterAddress};
///
/// let voters = (1..=3).map(|n| VoterAddress {
///     name: format!("node-{n}"),
///     address: format!("10.0.0.{n}:7401"),
/// });
/// let layout = Layout {
///     cluster: "orders".into(),
///     node: "node-1".into(),
///     voters: voters.collect(),
///     logs: vec!["orders".into()],
/// };
/// let node = Node::builder(dir).create_if_missing(layout).allow_plaintext(true).start()?;
/// node.stopped().await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
#[must_use = "dropping a node stops it, and discards its failure"]
pub struct Node {
    id: NodeId,
    address: SocketAddr,
    dir: PathBuf,
    name: String,
    storage: String,
    memory: Option<MemoryLock>,
    listener_memory: Option<usize>,
    io_backend: IoBackend,
    notices: Receiver<String>,
    notifier: Notifier,
    board: Arc<Board>,
    control: ControlThread,
    /// Dropped before `threads`, so that the others see a leave and not a failure.
    gossip: Mutex<Option<Service>>,
    threads: Threads,
    security: Security,
    reach: plaintext::Reach,
    _entrances: Entrances,
}

impl Node {
    /// A builder for the data directory that [`init`](crate::init) created at `dir`.
    #[must_use]
    pub fn builder(dir: impl Into<PathBuf>) -> NodeBuilder {
        NodeBuilder {
            dir: dir.into(),
            listener: None,
            listen: None,
            listen_fallback: None,
            other_ports: Vec::new(),
            voters: None,
            dialled: Vec::new(),
            expected_name: None,
            layout: None,
            access: Access::Direct,
            locks_memory: false,
            ring: RingOptions::default(),
            io_backend: IoBackend::Auto,
            is_polled: false,
            shape: Shape::STANDARD,
            timing: timing::Timing::DEFAULT,
            cpus: None,
            balances_leaders: true,
            memory: memory::Settings::default(),
            rack: String::new(),
            set_aside_place: SetAsidePlace::DataDirectory,
            gossip_key_file: None,
            tls: None,
            tls_mode: TlsMode::default(),
            allows_plaintext: false,
            awaits_founders: true,
        }
    }

    /// The bound address, including the assigned port if port 0 was requested.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The node's id.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.id
    }

    /// The node's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Describes the write mode and disk latency measured at startup.
    #[must_use]
    pub fn storage(&self) -> &str {
        &self.storage
    }

    /// The result of [`NodeBuilder::lock_memory`], if that was requested.
    #[must_use]
    pub fn memory(&self) -> Option<MemoryLock> {
        self.memory
    }

    /// Describes the io_uring features in use.
    #[must_use]
    pub fn uring(&self) -> &str {
        &self.threads.uring
    }

    /// The I/O backend in use; never `Auto`.
    #[must_use]
    pub fn io_backend(&self) -> IoBackend {
        self.io_backend
    }

    /// Takes the operator notices queued since the last call.
    #[must_use]
    pub fn take_notices(&self) -> Vec<String> {
        self.notices.try_iter().collect()
    }

    /// A handle that adds to the [notices](Self::take_notices).
    #[doc(hidden)]
    #[must_use]
    pub fn notifier(&self) -> Notifier {
        self.notifier.clone()
    }

    /// The members that this node has heard of by gossip, including itself, sorted by name.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        self.board.members()
    }

    /// Subscribes to changes in [`members`](Self::members).
    #[must_use]
    pub fn watch_members(&self) -> MemberWatch {
        MemberWatch::new(self.board.clone())
    }

    /// Subscribes to the logs that this node starts and stops leading.
    #[must_use]
    pub fn watch_leadership(&self) -> LeadershipWatch {
        self.control.shared.leaderships.watch()
    }

    /// If the node stopped because it was removed, because the cluster was recovered without it, or because a peer knows an earlier
    /// directory under its name: the explanation. Its failure is then [`NodeFailure::Vanished`].
    #[must_use]
    pub fn exclusion(&self) -> Option<&str> {
        self.control.shared.exclusion.get().map(String::as_str)
    }

    /// Its number of shards. Each is one thread.
    #[must_use]
    pub fn shard_count(&self) -> usize {
        self.threads.count()
    }

    /// Whether all its threads still run.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.threads.are_running()
    }

    /// Completes in-flight writes, closes sockets and unlocks the directory. Usually takes up to a
    /// second, or ten if the disk stalls.
    ///
    /// # Errors
    /// An earlier fatal error, or [`NodeFailure::Stuck`] on timeout.
    pub fn stop(mut self) -> Result<(), NodeFailure> {
        drop(self.control);
        drop(self.gossip);
        self.threads.stop()
    }

    /// Hands the logs that this node leads to other nodes, and takes none back. Call it before you stop a Kafka listener
    /// and then the node, so that no partition waits for the listener's last clients. It takes at most four seconds, and
    /// needs tokio's timers.
    pub async fn hand_over(&self) {
        // It exceeds the longest election timeout, 3 s. With the listener's 20 s, it stays below the 30 s after which
        // service managers kill a node. A slower transfer continues while the listener stops.
        const TIMEOUT: Duration = Duration::from_secs(4);
        let _ = tokio::time::timeout(TIMEOUT, self.threads.shards.hand_over_logs()).await;
    }

    /// Starts to [stop](Self::stop) the node, from any task or thread. It does not wait for the shards.
    pub fn begin_stop(&self) {
        drop(lock(&self.gossip).take());
        self.threads.begin_stop();
    }

    /// Waits until the node has failed, is removed from its cluster, or has stopped after [`begin_stop`](Self::begin_stop). Drop the
    /// node before you start it again. Cancel safe. It needs tokio's timers.
    ///
    /// # Errors
    /// The failure. Only the first caller gets its cause, and others get [`NodeFailure::Vanished`]. For that
    /// error, also see [`exclusion`](Self::exclusion).
    pub async fn stopped(&self) -> Result<(), NodeFailure> {
        let mut topology = self.watch_topology();
        let removed =
            async { topology.wait_for(|it| !it.nodes.contains_key(&self.id)).await.is_ok() };
        tokio::select! {
            ended = self.threads.ended() => ended,
            true = removed => {
                let _ = self.control.shared.exclusion.set("this node was removed from the cluster".into());
                Err(NodeFailure::Vanished)
            }
        }
    }

    /// Like [`stopped`](Self::stopped), but blocks the thread.
    ///
    /// # Errors
    /// The node's failure.
    pub fn wait(&self) -> Result<(), NodeFailure> {
        self.threads.wait()
    }
}

impl NodeBuilder {
    /// Makes [`start`](Self::start) [initialise](crate::init) the directory if that is missing or empty. Use
    /// it at every start, on every node. An existing directory must belong to `layout.node`.
    ///
    /// A new cluster serves only once **all** its voters have met. So nodes that have lost their disks cannot
    /// found it again while any voter keeps its own: they wait for that voter, and then stop with an
    /// [exclusion](Node::exclusion). The loss of all the voters' disks looks like a first start.
    #[must_use]
    pub fn create_if_missing(mut self, layout: Layout) -> Self {
        self.expected_name = Some(layout.node.clone());
        self.layout = Some(layout);
        self
    }

    /// Overrides the listen address from the voter list. Port 0 picks a free port.
    #[must_use]
    pub fn listen(mut self, address: SocketAddr) -> Self {
        self.listen = Some(address);
        self
    }

    /// Overrides the stored addresses of these voters, matched by name.
    #[must_use]
    pub fn voters(mut self, voters: Vec<VoterAddress>) -> Self {
        self.voters = Some(voters);
        self
    }

    /// Overrides the addresses used to dial these voters, for example to go through a proxy.
    /// Clients still get the addresses in the voter list.
    /// This node never dials their gossiped addresses.
    #[must_use]
    pub fn dial(mut self, voters: Vec<VoterAddress>) -> Self {
        self.dialled = voters;
        self
    }

    /// Fails to start unless the directory belongs to this node.
    #[must_use]
    pub fn expect_name(mut self, name: impl Into<String>) -> Self {
        self.expected_name = Some(name.into());
        self
    }

    /// Uses the page cache instead of direct I/O. For development only: the on-disk state is
    /// unknown after a failed sync.
    #[must_use]
    pub fn buffered_io(mut self, buffered: bool) -> Self {
        self.access = if buffered { Access::BufferedForDevelopmentOnly } else { Access::Direct };
        self
    }

    /// Locks the whole process's memory against swapping, if permitted.
    #[must_use]
    pub fn lock_memory(mut self) -> Self {
        self.locks_memory = true;
        self
    }

    /// Chooses the I/O backend. By default a node uses io_uring where it can, and otherwise epoll
    /// with a notice.
    #[must_use]
    pub fn io_backend(mut self, backend: IoBackend) -> Self {
        self.io_backend = backend;
        self
    }

    /// Enables polled mode: a shard under steady load makes no system call, and occupies two cores,
    /// one of them for a kernel thread. Parts that the kernel refuses are left out, with a notice.
    ///
    /// The shard sleeps 10 ms after its last load.
    #[must_use]
    pub fn poll(mut self, enabled: bool) -> Self {
        self.is_polled = enabled;
        self
    }

    /// Allows only one journal write in flight. For benchmarks.
    #[must_use]
    pub fn one_write(mut self) -> Self {
        self.shape.journal_writes_max = 1;
        self
    }

    /// Replicates blocks only after they are durable locally. For benchmarks.
    #[must_use]
    pub fn send_late(mut self) -> Self {
        self.shape.sends_early = false;
        self
    }

    /// Pins shard k to `cpus[k]`. An empty list disables pinning. By default, a node with several
    /// shards pins them to CPUs of its affinity mask, physical cores first, if it has enough.
    ///
    /// In [polled mode](Self::poll), shard k gets `cpus[2 * k]` and its kernel thread the next one.
    #[must_use]
    pub fn cpus(mut self, cpus: Vec<usize>) -> Self {
        self.cpus = Some(cpus);
        self
    }

    /// Whether this node hands logs to nodes that lead fewer. The default is true.
    #[must_use]
    pub fn balance_leaders(mut self, enabled: bool) -> Self {
        self.balances_leaders = enabled;
        self
    }

    /// Sets the rack or zone, over which replicas are spread: up to 64 ASCII characters, without spaces.
    #[must_use]
    pub fn rack(mut self, rack: impl Into<String>) -> Self {
        self.rack = rack.into();
        self
    }

    /// Encrypts and authenticates gossip with the key in this file: 64 hexadecimal digits, the same
    /// on every node. TCP connections are not affected.
    #[must_use]
    pub fn gossip_key_file(mut self, path: impl Into<PathBuf>) -> Self {
        self.gossip_key_file = Some(path.into());
        self
    }

    /// The shortest election timeout, whatever is measured: from 30 ms, the default, to 3 s.
    #[must_use]
    pub fn election_timeout_min(mut self, timeout: Duration) -> Self {
        self.timing.election_min = timeout;
        self
    }

    /// The longest election timeout, whatever is measured: from 30 ms to 3 s, the default. No leader is
    /// stable if it is less than a few round trips.
    #[must_use]
    pub fn election_timeout_max(mut self, timeout: Duration) -> Self {
        self.timing.election_max = timeout;
        self
    }

    /// Enables [lease reads](crate::client::ClientBuilder::lease_reads), with leases of 10 ms to 10 s.
    /// Set it on every node. Zero, the default, disables them.
    ///
    /// After a linearizable read, and after a start, this node helps elect no leader for that long.
    #[must_use]
    pub fn read_lease(mut self, lease: Duration) -> Self {
        self.timing.read_lease = lease;
        self
    }
}

#[doc(hidden)]
impl NodeBuilder {
    /// The address to listen on if this machine lacks the node's own, or its name leads to loopback.
    #[must_use]
    pub fn listen_fallback(mut self, address: SocketAddr) -> Self {
        self.listen_fallback = Some(address);
        self
    }

    /// Uses an already bound listener, so that its port can be shared before startup.
    #[must_use]
    pub fn listener(mut self, listener: Socket) -> Self {
        self.listener = Some(listener);
        self
    }

    /// Sets the io_uring options.
    #[must_use]
    pub fn ring(mut self, options: RingOptions) -> Self {
        self.ring = options;
        self
    }

    /// Where the node keeps its state before it enters a recovery or accepts a loss.
    #[must_use]
    pub fn set_aside_in(mut self, place: SetAsidePlace) -> Self {
        self.set_aside_place = place;
        self
    }
}
