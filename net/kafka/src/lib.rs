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
//! Each module owns its state, and uses only those below it. `docs/internals/architecture.md` has their table.

mod api;
mod budget;
mod cluster;
mod coordinator;
mod metrics;
mod options;
#[doc(hidden)]
pub mod port;
mod security;
mod server;
mod server_log;
#[doc(hidden)]
pub mod topic;
mod wire;

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ringwood_net::Node;

pub use self::cluster::survey::brokers;
use self::cluster::survey::split_address;
pub use self::coordinator::report::{ConsumerGroup, GroupMember, PartitionOffset, consumer_groups};
use self::options::Options;
use self::port::Port;
pub use self::security::scram::set_password;
use self::server::{Common, Threads};
#[doc(hidden)]
pub use self::{
    cluster::survey::broker_number,
    coordinator::edit::{EditError, GroupEdit, Seek, edit_group},
    coordinator::transaction::decided::{Decided, Decision, decided},
    metrics::Counters,
    security::login::{Refusal, Tokens},
    wire::decode_for_fuzzing,
};

/// A panic in such a thread ends one connection, so a panic hook need not abort for it.
#[doc(hidden)]
pub const THREAD_NAME: &str = "kafka";

const CONNECTION_COUNT_MAX: usize = 16_384;
/// Beyond the budget's share for appends, so that the client's queue never makes a producer wait.
const QUEUE_SIZE: usize = 256 << 20;
/// Without a catalog quorum, the last known state is used after this time.
const CATALOG_TIMEOUT: Duration = Duration::from_secs(1);
/// The least time for an append. A Produce request can ask for more.
const APPEND_TIMEOUT: Duration = Duration::from_secs(25);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// A bound port and its settings.
#[derive(Debug)]
#[must_use]
pub struct ListenerBuilder {
    /// The default port is the first.
    ports: Vec<(TcpListener, Port)>,
    options: Options,
    tokens: Option<Arc<dyn Tokens>>,
}

// Released versions have these traits. The builder only stores its trait objects, which lack them.
impl std::panic::UnwindSafe for ListenerBuilder {}
impl std::panic::RefUnwindSafe for ListenerBuilder {}

/// A running listener. Dropping it answers the requests that it has accepted, which can block for five seconds,
/// and closes its connections. To stop its node, call [`Node::hand_over`], drop the listener, and then stop the node.
#[derive(Debug)]
pub struct Listener {
    advertised: String,
    counters: Arc<Counters>,
    _threads: Threads,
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

/// A panic ends only its connection, so the others ignore the poisoning.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Listener {
    /// Binds the port, so that a conflict shows before the node starts.
    pub fn bind(address: SocketAddr) -> io::Result<ListenerBuilder> {
        Self::bind_port(Port::new(port::DEFAULT, address))
    }

    /// The `HOST:PORT` that clients are told.
    #[must_use]
    pub fn advertised(&self) -> &str {
        &self.advertised
    }
}

#[doc(hidden)]
impl Listener {
    /// Like [`bind`](Self::bind), with the settings of the default port.
    pub fn bind_port(port: Port) -> io::Result<ListenerBuilder> {
        let options = Options {
            auto_create: false,
            partitions: 1,
            initial_rebalance_delay: Duration::from_secs(3),
            session_timeout: Duration::from_secs(45),
            offset_retention: None,
            transaction_timeout_max: Duration::from_secs(15 * 60),
            group_memory: coordinator::GROUP_STATE_MAX,
            transaction_memory: coordinator::GROUP_STATE_MAX,
        };
        let (ports, tokens) = (Vec::new(), None);
        ListenerBuilder { ports, options, tokens }.add_port(port)
    }

    #[must_use]
    pub fn counters(&self) -> Arc<Counters> {
        Arc::clone(&self.counters)
    }
}

/// The least and the most memory of a listener with these settings for groups and transactional ids.
#[doc(hidden)]
#[must_use]
pub fn memory_bounds(groups: Option<usize>, transactions: Option<usize>) -> (usize, usize) {
    let states = [groups, transactions].map(|it| it.unwrap_or(coordinator::GROUP_STATE_MAX));
    let most =
        states.into_iter().fold(budget::POOLS_SIZE + budget::READS_SIZE, usize::saturating_add);
    (most - budget::POOLS_SIZE / 2, most)
}

impl ListenerBuilder {
    /// The `HOST:PORT` at which clients reach this listener. The default is the bound address.
    pub fn advertise(mut self, address: impl Into<String>) -> Self {
        self.ports[0].1.advertised = Some(address.into());
        self
    }

    /// Whether a topic is created when a client first asks for it. The default is false.
    pub fn auto_create(mut self, enabled: bool) -> Self {
        self.options.auto_create = enabled;
        self
    }

    /// The partitions of a topic whose creator gives no count, unless the cluster has a default. The default is 1.
    pub fn partitions(mut self, count: u16) -> Self {
        self.options.partitions = count.max(1);
        self
    }

    /// How long a new consumer group waits for more members before it assigns partitions. The default
    /// is 3 s, as in Kafka.
    pub fn initial_rebalance_delay(mut self, delay: Duration) -> Self {
        self.options.initial_rebalance_delay = delay;
        self
    }

    /// How long a consumer with `group.protocol=consumer` keeps its partitions without a heartbeat, from
    /// 1 s to 30 minutes. The default is 45 s, as in Kafka. Give all listeners the same value.
    pub fn session_timeout(mut self, timeout: Duration) -> Self {
        let (min, max) = coordinator::SESSION_TIMEOUTS.into_inner();
        self.options.session_timeout = timeout.clamp(min, max);
        self
    }

    /// How long the offsets of a group without members are kept. The default, `None`, keeps them for good.
    pub fn offset_retention(mut self, retention: Option<Duration>) -> Self {
        self.options.offset_retention = retention;
        self
    }

    /// The longest `transaction.timeout.ms` that a producer may ask for. The default is 15 minutes, as
    /// in Kafka. Any listener can be the coordinator, so give all of them the same value.
    pub fn transaction_max_timeout(mut self, timeout: Duration) -> Self {
        self.options.transaction_timeout_max = timeout.min(Duration::from_millis(i32::MAX as u64));
        self
    }

    /// The bytes of memory for consumer groups and their offsets. The default is 96 MiB. Give all listeners
    /// the same value.
    pub fn group_memory(mut self, size: usize) -> Self {
        self.options.group_memory = size;
        self
    }

    /// The same for transactional ids and their open transactions. The default is 96 MiB.
    pub fn transaction_memory(mut self, size: usize) -> Self {
        self.options.transaction_memory = size;
        self
    }

    /// Starts serving, with one thread for each of the node's shards. Fails if clients could not connect to the advertised address,
    /// or if the port is beyond loopback and the node has neither TLS nor `allow_plaintext`.
    pub fn start(self, node: &Node) -> io::Result<Listener> {
        let Self { ports, options, tokens } = self;
        let (sockets, ports): (_, Vec<_>) =
            ports.into_iter().map(|(socket, port)| (socket, Arc::new(port))).unzip();
        let mut addresses = ports.iter().map(|it| it.advertised());
        if let Some(advertised) = addresses.find(|it| split_address(it).is_none()) {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                format!("Kafka clients cannot connect to {advertised}"),
            ));
        }
        // A port with logins of its own accepts plaintext only if they name it.
        for port in ports.iter().filter(|it| it.methods.is_none()) {
            node.check_port(port.address).map_err(io::Error::other)?;
        }
        let client = node
            .client_builder()
            .spins(false)
            .prefer_node(node.id())
            .queue_bytes(QUEUE_SIZE)
            .append_timeout(APPEND_TIMEOUT);
        let (_, most) = memory_bounds(Some(options.group_memory), Some(options.transaction_memory));
        let cut = most.saturating_sub(node.listener_memory().unwrap_or(most));
        let advertised = ports[0].advertised();
        let common = Common::new(node, ports, options, tokens, budget::Budget::new(cut))?;
        let client = client.relay(Arc::clone(&common.counters().abandoned_batches));
        Ok(Listener {
            advertised,
            counters: common.counters(),
            _threads: Threads::start(node, sockets, common, &client)?,
        })
    }
}

#[doc(hidden)]
impl ListenerBuilder {
    /// Binds a further port.
    pub fn add_port(mut self, mut port: Port) -> io::Result<Self> {
        let socket = TcpListener::bind(port.address)?;
        socket.set_nonblocking(true)?;
        port.address = socket.local_addr()?;
        self.ports.push((socket, port));
        Ok(self)
    }

    /// The ports, with their bound addresses.
    pub fn ports(&self) -> impl Iterator<Item = &Port> {
        self.ports.iter().map(|it| &it.1)
    }

    /// Enables SASL/OAUTHBEARER.
    pub fn tokens(mut self, tokens: Arc<dyn Tokens>) -> Self {
        self.tokens = Some(tokens);
        self
    }
}
