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
#[doc(hidden)]
pub mod recover;
#[doc(hidden)]
pub mod restore;
mod secure;
pub(super) mod unpin;

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crossbeam::channel::Receiver;
use ringwood_core::frame::header::ClusterTag;
use ringwood_core::gossip::is_label;
use ringwood_core::id::{NodeId, ShardId};
use ringwood_core::shard::{Config, Retention, Shape};
use rustix::process::Resource;

use self::check::Checked;
use self::entrances::Entrances;
use self::memory::MemoryLock;
pub use self::observe::NodeMetrics;
use crate::config::{Founding, Identity, Layout, VoterAddress, catalog_file};
use crate::control::leadership::LeadershipWatch;
use crate::control::{ControlThread, Setup};
use crate::disk::{Access, Directory};
use crate::failure::{NodeFailure, StartError};
use crate::gossip::board::Board;
use crate::gossip::service::{self, Service};
use crate::gossip::{Member, MemberWatch};
use crate::notices::Notices;
#[doc(hidden)]
pub use crate::notices::Notifier;
use crate::ring::{IoBackend, IoError, RingOptions, Socket};
use crate::security::{Security, Tls, TlsMode};
#[doc(hidden)]
pub use crate::shards::cores::{core_count, cores_for};
use crate::shards::threads::Threads;
use crate::shards::{cores, launch, timing};
use crate::threading::lock;
use crate::transport::conn::Budget;
pub use crate::{config, failure};

/// How long to wait for a killed process's port to be released.
const BIND_TIMEOUT: Duration = Duration::from_secs(1);

/// Configures and starts a [`Node`].
#[derive(Clone, Debug)]
pub struct NodeBuilder {
    dir: PathBuf,
    listener: Option<Socket>,
    listen: Option<SocketAddr>,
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
    retention: BTreeMap<String, Retention>,
    cpus: Option<Vec<usize>>,
    balances_leaders: bool,
    memory: memory::Settings,
    rack: String,
    gossip_key_file: Option<PathBuf>,
    tls: Option<Tls>,
    tls_mode: TlsMode,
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
/// let node = Node::builder(dir).create_if_missing(layout).start()?;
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
            retention: BTreeMap::new(),
            cpus: None,
            balances_leaders: true,
            memory: memory::Settings::default(),
            rack: String::new(),
            gossip_key_file: None,
            tls: None,
            tls_mode: TlsMode::default(),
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
        let removed = async {
            topology
                .wait_for(|it| !it.nodes.contains_key(&self.id))
                .await
                .is_ok()
        };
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

    /// Uses an already bound listener, so that its port can be shared before startup.
    #[cfg_attr(not(api_check), doc(hidden))]
    #[must_use]
    pub fn listener(mut self, listener: Socket) -> Self {
        self.listener = Some(listener);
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
        self.access = if buffered {
            Access::BufferedForDevelopmentOnly
        } else {
            Access::Direct
        };
        self
    }

    /// Locks the whole process's memory against swapping, if permitted.
    #[must_use]
    pub fn lock_memory(mut self) -> Self {
        self.locks_memory = true;
        self
    }

    /// Sets the io_uring options.
    #[cfg_attr(not(api_check), doc(hidden))]
    #[must_use]
    pub fn ring(mut self, options: RingOptions) -> Self {
        self.ring = options;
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

    /// Sets a log's retention policy, applied while this node leads it. By default everything is
    /// kept. A log that does not exist at the start only gets a notice, unless the catalog has never changed.
    #[must_use]
    pub fn retain(mut self, log: impl Into<String>, retention: Retention) -> Self {
        self.retention.insert(log.into(), retention);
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

    /// Recovers the journal, starts listening and connects to the peers. It blocks meanwhile, and raises the
    /// process's soft limit of open files to the hard limit.
    ///
    /// # Errors
    /// If startup fails. The logs are then unchanged.
    pub fn start(self) -> Result<Node, StartError> {
        raise_descriptor_limit();
        if let Some(layout) = &self.layout
            && (!self.dir.exists() || config::is_unused(&self.dir).unwrap_or(false))
        {
            config::init(&self.dir, layout)?;
        }
        let founding = Founding::read(&self.dir)?;
        // Lock first, so that a second process changes nothing.
        let directory = Directory::open(&self.dir, self.access)?;
        let Checked {
            catalog,
            addresses,
            relayed,
            topology,
            identity,
            key,
            retention,
            warnings,
        } = self.check_against(&founding)?;
        let shard_count = usize::from(topology.shard_count);
        let shares = self.memory.divide_or_least(shard_count);
        let cpus = self.cpus.unwrap_or_else(|| match shard_count {
            1 => Vec::new(),
            _ => cores_for(0, 1, shard_count * cores::per_shard(self.is_polled)),
        });
        let restored = config::restore(&self.dir)?;
        let absolute_dir = std::path::absolute(&self.dir).unwrap_or_else(|_| self.dir.clone());
        if catalog.is_enabled() {
            // Repairs a damaged copy, and completes a write or an upgrade that a crash interrupted.
            catalog_file::write(&self.dir, &catalog)?;
            config::raise_format(&self.dir, topology.level)?;
        }
        let listener = match self.listener {
            Some(listener) => listener,
            None => listen(self.listen, &identity)?,
        };
        let address = listener
            .local_address()
            .map_err(|error| StartError::Listen {
                address: ([0, 0, 0, 0], 0).into(),
                error,
            })?;
        let (io_backend, probe) = backend::choose(self.io_backend, &self.ring)?;
        let calibration = directory.calibrate_on(io_backend)?;
        let memory = self.locks_memory.then(memory::lock);
        let (notices, notices_received) = Notices::new();
        (restored.into_iter().chain(warnings)).for_each(|text| notices.report(text));
        if let Some(cause) = probe.fallback_cause() {
            notices.report(format!("using epoll, because {cause}"));
        }

        let tls_listener = self.tls.is_some().then(|| listener.clone());
        let listener = self.tls.is_none().then_some(listener);
        let security = Security::new(
            self.tls,
            self.tls_mode,
            catalog.policy().clone(),
            key.as_ref(),
            notices.clone(),
        );
        let board = Board::new(ClusterTag::of(identity.cluster));
        let has_joined = founding.identity.logs.is_empty();
        let plan = launch::Plan {
            config: Config {
                cluster: identity.cluster,
                cluster_name: identity.cluster_name.clone(),
                me: identity.node,
                incarnation: identity.incarnation,
                start: 0,
                shard: ShardId(0),
                voters: if has_joined {
                    Vec::new()
                } else {
                    founding.identity.voters
                },
                retention,
                logs: founding.identity.logs,
                seed: 0,
                version: env!("CARGO_PKG_VERSION").to_owned(),
                storage: match memory {
                    None => calibration.to_string(),
                    Some(memory) => format!("{calibration}; {memory}"),
                } + &backend::status_suffix(&probe),
            },
            founding: founding.placement,
            shape: Shape {
                arena_count: shares.arena_count,
                ..self.shape
            },
            timing: self.timing,
            balances_leaders: self.balances_leaders,
            awaits_founders: self.layout.is_some(),
            root: directory,
            calibration: calibration.clone(),
            ring: self.ring,
            io_backend,
            is_polled: self.is_polled,
            cpus,
            relayed,
            board: board.clone(),
            security: security.clone(),
            budget: Budget::new(shares.clients, shard_count),
            read_cache: shares.read_cache,
            notices: notices.clone(),
        };
        let (threads, events) = Threads::start(&identity.node_name, plan, &topology, listener)?;
        let entrances = Entrances::open(address, tls_listener, &security, &threads, shares.clients);
        let entrances = entrances.map_err(StartError::Thread)?;
        let rack = if self.rack.is_empty() {
            catalog.rack_of(identity.node).to_owned()
        } else {
            self.rack
        };
        let setup = Setup {
            dir: self.dir,
            identity: Identity {
                logs: Vec::new(),
                ..identity.clone()
            },
            addresses,
            listening: address,
            security: security.clone(),
            rack: rack.clone(),
            shards: threads.shards.clone(),
            notices: notices.clone(),
        };
        let control = ControlThread::start(setup, catalog, events).map_err(StartError::Thread)?;
        let gossip = Service::start(service::Plan {
            identity: identity.clone(),
            dir: absolute_dir.clone(),
            address,
            rack,
            key,
            board: board.clone(),
            notices: notices.clone(),
            shards_stopping: threads.stopping.clone(),
        });
        Ok(Node {
            id: identity.node,
            control,
            threads,
            security,
            _entrances: entrances,
            gossip: Mutex::new(Some(gossip)),
            board,
            address,
            dir: absolute_dir,
            name: identity.node_name,
            storage: calibration.to_string(),
            memory,
            listener_memory: shares.listener,
            io_backend: probe.backend(),
            notices: notices_received,
            notifier: notices.notifier(),
        })
    }

    /// Validates the settings that do not name a voter or a log.
    fn check(&self, shard_count: usize) -> Result<(), String> {
        self.timing.check()?;
        if !is_label(&self.rack) {
            return Err(format!(
                "rack {:?} is invalid; use up to 64 ASCII characters, without spaces",
                self.rack
            ));
        }
        self.memory.divide(shard_count)?;
        let cpus = self.cpus.as_deref().unwrap_or_default();
        let allowed = cores::allowed();
        if let Some(cpu) = cpus.iter().find(|cpu| !allowed.contains(cpu)) {
            return Err(format!(
                "this process may not run on CPU {cpu}; choose from {allowed:?}"
            ));
        }
        let has_duplicate = cpus
            .iter()
            .enumerate()
            .any(|(at, cpu)| cpus[..at].contains(cpu));
        if self.is_polled && (has_duplicate || (1..2 * shard_count).contains(&cpus.len())) {
            return Err(format!(
                "polled mode needs {} different CPUs, two for each shard, and the CPUs are {cpus:?}",
                2 * shard_count
            ));
        }
        if has_duplicate || (1..shard_count).contains(&cpus.len()) {
            return Err(format!(
                "the node has {shard_count} shards, and the CPUs are {cpus:?}; give each shard its own CPU"
            ));
        }
        Ok(())
    }
}

/// Raises the soft descriptor limit to the hard limit. Each connection and segment needs one.
#[doc(hidden)]
pub fn raise_descriptor_limit() {
    let mut limit = rustix::process::getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    // On failure the old limit applies, and accepting pauses when it is reached.
    let _ = rustix::process::setrlimit(Resource::Nofile, limit);
}

/// Listens on the first of the node's own addresses that this machine has.
fn listen(requested: Option<SocketAddr>, identity: &Identity) -> Result<Socket, StartError> {
    if let Some(address) = requested {
        return listen_on(address);
    }
    let unresolved = |error| StartError::Resolve {
        node: identity.node_name.clone(),
        address: identity.address().into(),
        error,
    };
    let mut result = Err(unresolved(std::io::Error::other(
        "the host name resolves to no address",
    )));
    for address in identity.address().to_socket_addrs().map_err(unresolved)? {
        result = listen_on(address);
        if !matches!(result, Err(StartError::Listen { .. })) {
            break;
        }
    }
    result
}

/// Binds with retries. The kernel releases a killed process's listener only after tearing down its
/// io_uring, shortly after the process exits.
pub(crate) fn listen_on(address: SocketAddr) -> Result<Socket, StartError> {
    let begun = std::time::Instant::now();
    loop {
        match Socket::listen(address) {
            Ok(socket) => return Ok(socket),
            Err(IoError::AddressInUse) if begun.elapsed() < BIND_TIMEOUT => {
                std::thread::sleep(Duration::from_millis(20));
            }
            Err(IoError::AddressInUse) => return Err(StartError::PortInUse { address }),
            Err(error) => return Err(StartError::Listen { address, error }),
        }
    }
}
