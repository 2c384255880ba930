//! A Kafka listener for a Ringwood node. Partition `N` of topic `T` is the log `T-N`.
//!
//! It is a client of the cluster, and runs on threads of its own. It uses the node's
//! certificate, and enforces the cluster's grants.
//!
//! ```no_run
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let node = ringwood_net::Node::builder("/var/lib/ringwood").start()?;
//! let _listener = ringwood_kafka::Listener::bind("10.0.0.1:9092".parse()?)?.start(&node)?;
//! node.wait()?;
//! # Ok(())
//! # }
//! ```
//!
//! | module | job |
//! | --- | --- |
//! | `wire` | bounded decoding of requests and record batches; Fetch responses as slices |
//! | `port` | the addresses and the security of each port |
//! | `threads`, `route` | which thread serves a connection or request |
//! | `connection`, `dispatch` | framing, the order of replies, and the handler of each request |
//! | `stalls` | wakes a producer that waits for a former coordinator |
//! | `memory`, `throttle` | the memory budget, and quotas |
//! | `requests` | metrics by kind of request |
//! | `login`, `scram`, `access` | TLS, SASL and grants |
//! | `names`, `survey`, `metadata` | topics as logs; brokers and leaders |
//! | `partition` | the bounds, reads, appends and transaction steps of a partition's log |
//! | `produce`, `fetch`, `tails`, `offsets` | records |
//! | `offsets_topic` | `__consumer_offsets`, for monitors |
//! | `epochs`, `leaders` | how clients learn of lost records, and of a new leader |
//! | `racks`, `follower` | which replica a consumer reads, and reads from this node's |
//! | `topic` | the rules for topics that the command line shares |
//! | `topics`, `settings`, `configs`, `replicas`, `catalog` | administration |
//! | `group` | consumer groups, their offsets, and transactions |

mod access;
mod catalog;
mod configs;
mod connection;
mod dispatch;
mod epochs;
mod fetch;
mod follower;
mod group;
mod leaders;
mod login;
mod memory;
mod metadata;
mod names;
mod offsets;
mod offsets_topic;
mod partition;
#[doc(hidden)]
pub mod port;
mod produce;
mod racks;
mod replicas;
mod requests;
mod route;
mod scram;
mod settings;
mod stalls;
mod survey;
mod tails;
mod threads;
mod throttle;
#[doc(hidden)]
pub mod topic;
mod topics;
mod users;
mod wire;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use ringwood_core::id::{ClusterId, NodeId};
use ringwood_core::shard::observe::INFO_LABEL;
use ringwood_core::topology::Topology;
use ringwood_net::client::Client;
use ringwood_net::node::Notifier;
use ringwood_net::node::observe::NodeClocks;
use ringwood_net::security::Security;
use ringwood_net::{LeadershipWatch, Node};
use tokio::sync::{mpsc, watch};

#[doc(hidden)]
pub use self::group::edit::{EditError, GroupEdit, Seek, edit_group};
pub use self::group::report::{ConsumerGroup, GroupMember, PartitionOffset, consumer_groups};
#[doc(hidden)]
pub use self::group::transaction::decided::{Decided, Decision, decided};
#[doc(hidden)]
pub use self::login::{Refusal, Tokens};
use self::port::{Method, Port};
pub use self::scram::set_password;
#[doc(hidden)]
pub use self::survey::broker_number;
pub use self::survey::brokers;
#[doc(hidden)]
pub use self::wire::decode_for_fuzzing;

/// A panic in such a thread ends one connection, so a panic hook need not abort for it.
#[doc(hidden)]
pub const THREAD_NAME: &str = "kafka";

const CONNECTION_COUNT_MAX: usize = 16_384;
/// Beyond the budget's share for appends, so that the client's queue never makes a producer wait.
const QUEUE_SIZE: usize = 256 << 20;
/// Without a catalog quorum, the last known state is used after this time.
const CATALOG_TIMEOUT: Duration = Duration::from_secs(1);
/// Each cause is logged once in this time, and only so many causes are.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);
const REPORT_COUNT_MAX: usize = 32;
/// Below the 30 s after which Kafka clients give up on a request.
const APPEND_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A bound port and its settings.
#[derive(Debug)]
#[must_use]
pub struct ListenerBuilder {
    /// The default port is the first.
    ports: Vec<(TcpListener, Port)>,
    settings: Settings,
}

// Released versions have these traits. The builder only stores its trait objects, which lack them.
impl std::panic::UnwindSafe for ListenerBuilder {}
impl std::panic::RefUnwindSafe for ListenerBuilder {}

#[derive(Debug)]
struct Settings {
    tokens: Option<Arc<dyn Tokens>>,
    auto_create: bool,
    partitions: u16,
    initial_rebalance_delay: Duration,
    session_timeout: Duration,
    offset_retention: Option<Duration>,
    transaction_timeout_max: Duration,
    group_memory: usize,
    transaction_memory: usize,
}

/// A running listener. Dropping it closes its connections; drop it before its node.
#[derive(Debug)]
pub struct Listener {
    advertised: String,
    counters: Arc<Counters>,
    _threads: threads::Threads,
}

/// The listener's metrics.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct Counters {
    pub requests: requests::Requests,
    /// The shares of the memory budget.
    pub memory: memory::Gauges,
    /// The bytes of records in Fetch responses that the listener has copied or encoded.
    pub copied: AtomicU64,
    /// Those that it has passed on as slices of what it had read.
    pub shared: AtomicU64,
    /// Those of `__consumer_offsets`.
    pub viewed: AtomicU64,
    /// The bytes that it has read from this node's followers.
    pub follower_bytes: AtomicU64,
    /// The heartbeats of the `consumer` protocol, by result. Those of share and streams groups are refused.
    pub heartbeats: AtomicU64,
    pub fenced_heartbeats: AtomicU64,
    pub refused_heartbeats: AtomicU64,
    /// The partitions for which it has sent a client to the leader, and to a replica in its rack.
    pub leader_hints: AtomicU64,
    pub rack_hints: AtomicU64,
    /// How often it has told a consumer where a restore or recovery has cut a partition.
    pub rewinds: AtomicU64,
    /// The connections that it has closed to wake a transactional producer.
    pub stalled_offsets: AtomicU64,
    /// The partitions that it has added to transactions for Produce requests.
    pub added_partitions: AtomicU64,
    /// 1 while it coordinates, and how often it has begun to.
    pub is_coordinator: AtomicU64,
    pub takeovers: AtomicU64,
    /// The bytes of the log of groups that it has read to be ready for a takeover, and during one.
    pub standby_bytes: AtomicU64,
    pub takeover_bytes: AtomicU64,
    /// The bytes that the coordinator uses for groups and for transactional ids, and their limits.
    pub group_memory: AtomicU64,
    pub group_memory_max: AtomicU64,
    pub id_memory: AtomicU64,
    pub id_memory_max: AtomicU64,
    /// The transactional ids that it knows, and those that it has forgotten.
    pub ids: AtomicU64,
    pub forgotten_ids: AtomicU64,
    /// The transactions that it has yet to finish, and the age of the oldest in seconds.
    pub open_transactions: AtomicU64,
    pub oldest_transaction_age: AtomicU64,
    /// The connections that were closed at once, because the node had its most.
    pub refused_connections: AtomicU64,
    /// The Produce and the Fetch responses that have a throttle time, and its sums.
    pub throttled: [AtomicU64; 2],
    pub throttle_millis: [AtomicU64; 2],
    /// The connections whose next request waits for its quota.
    pub throttled_connections: AtomicU64,
    /// The open connections of each port.
    pub connections: BTreeMap<String, AtomicU64>,
    /// SASL logins, by the number of their [`Method`].
    pub logins: [AtomicU64; Method::ALL.len()],
    pub failed_logins: [AtomicU64; Method::ALL.len()],
    /// The logins whose password or token has yet to be checked.
    pub waiting_logins: AtomicU64,
    /// The connections that have logged in again with a token, and those that were closed because they had not.
    pub renewed_sessions: AtomicU64,
    pub expired_sessions: AtomicU64,
    /// When the keys for tokens were last read, in seconds since 1970, and how often that has failed.
    pub keys_read_at: AtomicU64,
    pub failed_key_reads: AtomicU64,
}

/// Adds one to a gauge while it lives.
struct Counted<'a>(&'a AtomicU64);

impl<'a> Counted<'a> {
    fn new(gauge: &'a AtomicU64) -> Self {
        gauge.fetch_add(1, Ordering::Relaxed);
        Self(gauge)
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// What all threads share.
struct Common {
    node: NodeId,
    directory: String,
    settings: Settings,
    /// The default port is the first.
    ports: Vec<Arc<Port>>,
    security: Security,
    turns: login::turns::Turns,
    topology: watch::Receiver<Arc<Topology>>,
    racks: watch::Receiver<BTreeMap<NodeId, String>>,
    leadership: LeadershipWatch,
    clocks: NodeClocks,
    notifier: Notifier,
    /// The causes that were logged recently, and when.
    reported: Mutex<BTreeMap<String, Instant>>,
    memory: memory::Budget,
    throttle: throttle::Throttle,
    /// One user may have half of the connections.
    connections: Arc<memory::Pool>,
    /// Counts DeleteTopics requests. After one, a thread's client may know a name's former log.
    deletions: AtomicU64,
    starts: Mutex<offsets::Starts>,
    gaps: Mutex<produce::gaps::Gaps>,
    /// The producers whose offsets are awaited; at most one for each connection.
    announced: Mutex<BTreeSet<i64>>,
    counters: Arc<Counters>,
}

/// What the connections of one thread share.
struct Broker {
    common: Arc<Common>,
    cluster: ClusterId,
    client: Client,
    /// `None` on that thread itself.
    first_thread: Option<mpsc::UnboundedSender<route::Job>>,
    survey: survey::Survey,
    refresh_failed_at: Cell<Option<Instant>>,
    deletions_seen: Cell<u64>,
    topics: RefCell<group::Topics>,
    tails: tails::Tails,
    coordinator: group::Coordinator,
}

impl std::ops::Deref for Broker {
    type Target = Common;

    fn deref(&self) -> &Common {
        &self.common
    }
}

impl Broker {
    fn new(
        common: Arc<Common>,
        client: Client,
        first_thread: Option<mpsc::UnboundedSender<route::Job>>,
    ) -> Self {
        Self {
            tails: tails::Tails::new(&client, &common.counters),
            common,
            cluster: client.cluster().id,
            first_thread,
            survey: survey::Survey::default(),
            refresh_failed_at: Cell::new(None),
            deletions_seen: Cell::new(0),
            topics: RefCell::default(),
            coordinator: group::Coordinator::default(),
            client,
        }
    }

    /// Adds a line to the server log.
    fn log(&self, line: impl std::fmt::Display) {
        self.notifier.notify(format!("kafka: {line}"));
    }

    /// Adds a line that reports a planned event, and so is not a warning.
    fn inform(&self, line: impl std::fmt::Display) {
        self.notifier.notify(format!("{INFO_LABEL}kafka: {line}"));
    }

    /// Logs what a client did not get, unless that was logged recently.
    fn report(&self, peer: IpAddr, cause: &str) {
        let mut reported = lock(&self.reported);
        reported.retain(|_, at| at.elapsed() < REPORT_INTERVAL);
        if reported.len() < REPORT_COUNT_MAX && !reported.contains_key(cause) {
            reported.insert(cause.into(), Instant::now());
            self.log(format_args!("client {peer}: {cause}"));
        }
    }
}

/// A panic ends only its connection, so the others ignore the poisoning.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Listener {
    /// Binds the port, so that a conflict shows before the node starts.
    pub fn bind(address: SocketAddr) -> io::Result<ListenerBuilder> {
        Self::bind_port(Port::new(port::DEFAULT, address))
    }

    /// Like [`bind`](Self::bind), with the settings of the default port.
    #[doc(hidden)]
    pub fn bind_port(port: Port) -> io::Result<ListenerBuilder> {
        let settings = Settings {
            tokens: None,
            auto_create: false,
            partitions: 1,
            initial_rebalance_delay: Duration::from_secs(3),
            session_timeout: Duration::from_secs(45),
            offset_retention: None,
            transaction_timeout_max: Duration::from_secs(15 * 60),
            group_memory: group::GROUP_STATE_MAX,
            transaction_memory: group::GROUP_STATE_MAX,
        };
        let ports = Vec::new();
        ListenerBuilder { ports, settings }.add_port(port)
    }

    /// The `HOST:PORT` that clients are told.
    #[must_use]
    pub fn advertised(&self) -> &str {
        &self.advertised
    }

    #[doc(hidden)]
    #[must_use]
    pub fn counters(&self) -> Arc<Counters> {
        Arc::clone(&self.counters)
    }
}

/// The least and the most memory of a listener with these settings for groups and transactional ids.
#[doc(hidden)]
#[must_use]
pub fn memory_bounds(groups: Option<usize>, transactions: Option<usize>) -> (usize, usize) {
    let states = [groups, transactions].map(|it| it.unwrap_or(group::GROUP_STATE_MAX));
    let most = states.into_iter().fold(
        memory::POOLS_SIZE + memory::READS_SIZE,
        usize::saturating_add,
    );
    (most - memory::POOLS_SIZE / 2, most)
}

impl ListenerBuilder {
    /// Binds a further port.
    #[doc(hidden)]
    pub fn add_port(mut self, mut port: Port) -> io::Result<Self> {
        let socket = TcpListener::bind(port.address)?;
        socket.set_nonblocking(true)?;
        port.address = socket.local_addr()?;
        self.ports.push((socket, port));
        Ok(self)
    }

    /// The ports, with their bound addresses.
    #[doc(hidden)]
    pub fn ports(&self) -> impl Iterator<Item = &Port> {
        self.ports.iter().map(|it| &it.1)
    }

    /// Enables SASL/OAUTHBEARER.
    #[doc(hidden)]
    pub fn tokens(mut self, tokens: Arc<dyn Tokens>) -> Self {
        self.settings.tokens = Some(tokens);
        self
    }

    /// The `HOST:PORT` at which clients reach this listener. The default is the bound address.
    pub fn advertise(mut self, address: impl Into<String>) -> Self {
        self.ports[0].1.advertised = Some(address.into());
        self
    }

    /// Whether a topic is created when a client first asks for it. The default is false.
    pub fn auto_create(mut self, enabled: bool) -> Self {
        self.settings.auto_create = enabled;
        self
    }

    /// The partitions of a topic whose creator gives no count. The default is 1.
    pub fn partitions(mut self, count: u16) -> Self {
        self.settings.partitions = count.max(1);
        self
    }

    /// How long a new consumer group waits for more members before it assigns partitions. The default
    /// is 3 s, as in Kafka.
    pub fn initial_rebalance_delay(mut self, delay: Duration) -> Self {
        self.settings.initial_rebalance_delay = delay;
        self
    }

    /// How long a consumer with `group.protocol=consumer` keeps its partitions without a heartbeat, from
    /// 1 s to 30 minutes. The default is 45 s, as in Kafka. Give all listeners the same value.
    pub fn session_timeout(mut self, timeout: Duration) -> Self {
        let (min, max) = group::SESSION_TIMEOUTS.into_inner();
        self.settings.session_timeout = timeout.clamp(min, max);
        self
    }

    /// How long the offsets of a group without members are kept. The default, `None`, keeps them for good.
    pub fn offset_retention(mut self, retention: Option<Duration>) -> Self {
        self.settings.offset_retention = retention;
        self
    }

    /// The longest `transaction.timeout.ms` that a producer may ask for. The default is 15 minutes, as
    /// in Kafka. Any listener can be the coordinator, so give all of them the same value.
    pub fn transaction_max_timeout(mut self, timeout: Duration) -> Self {
        self.settings.transaction_timeout_max = timeout.min(Duration::from_millis(i32::MAX as u64));
        self
    }

    /// The bytes of memory for consumer groups and their offsets. The default is 96 MiB. Give all listeners
    /// the same value.
    pub fn group_memory(mut self, size: usize) -> Self {
        self.settings.group_memory = size;
        self
    }

    /// The same for transactional ids and their open transactions. The default is 96 MiB.
    pub fn transaction_memory(mut self, size: usize) -> Self {
        self.settings.transaction_memory = size;
        self
    }

    /// Starts serving, with one thread for each of the node's shards. Fails if clients could not connect to the advertised address.
    pub fn start(self, node: &Node) -> io::Result<Listener> {
        let Self { ports, settings } = self;
        let (sockets, ports): (_, Vec<_>) = (ports.into_iter())
            .map(|(socket, port)| (socket, Arc::new(port)))
            .unzip();
        let mut addresses = ports.iter().map(|it| it.advertised());
        if let Some(advertised) = addresses.find(|it| survey::split_address(it).is_none()) {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                format!("Kafka clients cannot connect to {advertised}"),
            ));
        }
        let client = node
            .client_builder()
            .spins(false)
            .prefer_node(node.id())
            .queue_bytes(QUEUE_SIZE)
            .append_timeout(APPEND_TIMEOUT);
        let (_, most) = memory_bounds(
            Some(settings.group_memory),
            Some(settings.transaction_memory),
        );
        let memory =
            memory::Budget::new(most.saturating_sub(node.listener_memory().unwrap_or(most)));
        let counters = Counters {
            memory: memory.gauges(),
            connections: (ports.iter().map(|it| (it.name.clone(), 0.into()))).collect(),
            ..Counters::default()
        };
        let common = Common {
            node: node.id(),
            directory: std::path::absolute(node.dir())?.display().to_string(),
            settings,
            ports,
            security: node.security(),
            turns: login::turns::Turns::default(),
            topology: node.watch_topology(),
            racks: node.watch_racks(),
            leadership: node.watch_leadership(),
            clocks: node.clocks(),
            notifier: node.notifier(),
            reported: Mutex::default(),
            memory,
            throttle: throttle::Throttle::default(),
            connections: memory::Pool::new(CONNECTION_COUNT_MAX, CONNECTION_COUNT_MAX / 2),
            deletions: AtomicU64::new(0),
            starts: Mutex::default(),
            gaps: Mutex::default(),
            announced: Mutex::default(),
            counters: Arc::new(counters),
        };
        Ok(Listener {
            advertised: common.ports[0].advertised(),
            counters: Arc::clone(&common.counters),
            _threads: threads::Threads::start(node, sockets, common, &client)?,
        })
    }
}
