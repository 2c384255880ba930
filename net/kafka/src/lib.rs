//! A Kafka listener for a Ringwood node. Partition `N` of topic `T` is the log `T-N`.
//!
//! It is an ordinary client of the cluster, and runs on a thread of its own. It uses the node's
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
//! | `wire` | bounded decoding of requests and record batches |
//! | `connection`, `dispatch` | framing, the order of replies, and the handler of each request |
//! | `memory` | the memory budget |
//! | `login`, `scram`, `access` | TLS, SASL and grants |
//! | `names`, `survey`, `metadata` | topics as logs; brokers and leaders |
//! | `produce`, `fetch`, `tails`, `offsets` | records |
//! | `topics`, `settings`, `configs`, `replicas` | administration |
//! | `group` | consumer groups and their offsets |

mod access;
mod configs;
mod connection;
mod dispatch;
mod fetch;
mod group;
mod login;
mod memory;
mod metadata;
mod names;
mod offsets;
mod produce;
mod replicas;
mod scram;
mod settings;
mod survey;
mod tails;
mod topics;
mod wire;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener};
use std::rc::Rc;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use ringwood_core::id::{ClusterId, NodeId};
use ringwood_core::topology::Topology;
use ringwood_net::Node;
use ringwood_net::client::{Client, ClientBuilder};
use ringwood_net::node::Notifier;
use ringwood_net::security::Security;
use tokio::sync::{oneshot, watch};
use tokio::task::{AbortHandle, JoinSet, LocalSet, yield_now};
use tokio::time::{sleep, timeout};

pub use self::group::report::{ConsumerGroup, PartitionOffset, consumer_groups};
pub use self::scram::set_password;
pub use self::survey::brokers;
#[doc(hidden)]
pub use self::wire::decode_for_fuzzing;

/// A panic in this thread ends one connection, so a panic hook need not abort for it.
#[doc(hidden)]
pub const THREAD_NAME: &str = "kafka";

const CONNECTION_COUNT_MAX: usize = 16_384;
/// Connections that have not authenticated. Beyond this, the oldest is closed.
const PENDING_COUNT_MAX: usize = 512;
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
/// How long a stop waits to hand over the coordination of groups.
const STOP_TIMEOUT: Duration = Duration::from_millis(500);

/// A bound port and its settings.
#[derive(Debug)]
#[must_use]
pub struct ListenerBuilder {
    socket: TcpListener,
    settings: Settings,
}

#[derive(Debug)]
struct Settings {
    advertised: String,
    auto_create: bool,
    partitions: u16,
    initial_rebalance_delay: Duration,
    offset_retention: Option<Duration>,
}

/// A running listener. Dropping it closes its connections; drop it before its node.
#[derive(Debug)]
pub struct Listener {
    advertised: String,
    running: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

/// What all connections share.
struct Broker {
    node: NodeId,
    cluster: ClusterId,
    directory: String,
    settings: Settings,
    client: Client,
    security: Security,
    topology: watch::Receiver<Arc<Topology>>,
    notifier: Notifier,
    /// The causes that were logged recently, and when.
    reported: RefCell<BTreeMap<String, Instant>>,
    memory: memory::Budget,
    /// One user may have half of the connections.
    connections: Rc<memory::Pool>,
    survey: survey::Survey,
    refresh_failed_at: Cell<Option<Instant>>,
    tails: tails::Tails,
    starts: offsets::Starts,
    coordinator: group::Coordinator,
}

impl Broker {
    /// Adds a line to the server log.
    fn log(&self, line: impl std::fmt::Display) {
        self.notifier.notify(format!("kafka: {line}"));
    }

    /// Logs what a client did not get, unless that was logged recently.
    fn report(&self, peer: IpAddr, cause: &str) {
        let mut reported = self.reported.borrow_mut();
        reported.retain(|_, at| at.elapsed() < REPORT_INTERVAL);
        if reported.len() < REPORT_COUNT_MAX && !reported.contains_key(cause) {
            reported.insert(cause.into(), Instant::now());
            self.log(format_args!("client {peer}: {cause}"));
        }
    }
}

impl Listener {
    /// Binds the port, so that a conflict shows before the node starts.
    pub fn bind(address: SocketAddr) -> io::Result<ListenerBuilder> {
        let socket = TcpListener::bind(address)?;
        socket.set_nonblocking(true)?;
        let settings = Settings {
            advertised: socket.local_addr()?.to_string(),
            auto_create: false,
            partitions: 1,
            initial_rebalance_delay: Duration::from_secs(3),
            offset_retention: None,
        };
        Ok(ListenerBuilder { socket, settings })
    }

    /// The `HOST:PORT` that clients are told.
    #[must_use]
    pub fn advertised(&self) -> &str {
        &self.advertised
    }
}

impl ListenerBuilder {
    /// The `HOST:PORT` at which clients reach this listener. The default is the bound address.
    pub fn advertise(mut self, address: impl Into<String>) -> Self {
        self.settings.advertised = address.into();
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

    /// How long the offsets of a group without members are kept. The default, `None`, keeps them for good.
    pub fn offset_retention(mut self, retention: Option<Duration>) -> Self {
        self.settings.offset_retention = retention;
        self
    }

    /// Starts serving. Fails if clients could not connect to the advertised address.
    pub fn start(self, node: &Node) -> io::Result<Listener> {
        let Self { socket, settings } = self;
        let advertised = settings.advertised.clone();
        if survey::split_address(&advertised).is_none() {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                format!("Kafka clients cannot connect to {advertised}"),
            ));
        }
        let client = node
            .client_builder()
            .queue_bytes(QUEUE_SIZE)
            .append_timeout(APPEND_TIMEOUT);
        let (id, directory) = (node.id(), node.dir().display().to_string());
        let (security, topology, notifier) =
            (node.security(), node.watch_topology(), node.notifier());
        let broker = move |client: Client| Broker {
            node: id,
            cluster: client.cluster().id,
            directory,
            settings,
            security,
            topology,
            notifier,
            reported: RefCell::default(),
            memory: memory::Budget::default(),
            connections: memory::Pool::new(CONNECTION_COUNT_MAX, CONNECTION_COUNT_MAX / 2),
            survey: survey::Survey::default(),
            refresh_failed_at: Cell::new(None),
            tails: tails::Tails::new(&client),
            starts: offsets::Starts::default(),
            coordinator: group::Coordinator::default(),
            client,
        };
        let ((stop, stopped), (report, started)) = (oneshot::channel(), std::sync::mpsc::channel());
        let run = move || -> io::Result<_> {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?;
            let socket = runtime.block_on(async { tokio::net::TcpListener::from_std(socket) })?;
            Ok(move || {
                LocalSet::new().block_on(&runtime, serve(socket, client, broker, stopped));
                runtime.shutdown_background();
            })
        };
        let thread =
            std::thread::Builder::new()
                .name(THREAD_NAME.into())
                .spawn(move || match run() {
                    Ok(serve) => {
                        drop(report);
                        serve();
                    }
                    Err(error) => drop(report.send(error)),
                })?;
        started.recv().map_or(
            Ok(Listener {
                advertised,
                running: Some((stop, thread)),
            }),
            Err,
        )
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            drop(stop);
            let _ = thread.join();
        }
    }
}

async fn serve(
    socket: tokio::net::TcpListener,
    builder: ClientBuilder,
    broker: impl FnOnce(Client) -> Broker,
    mut stopped: oneshot::Receiver<()>,
) {
    let client = loop {
        tokio::select! {
            _ = &mut stopped => return,
            connected = builder.clone().connect() => match connected {
                Ok(client) => break client,
                Err(_) => sleep(RETRY_PAUSE).await,
            },
        }
    };
    let broker = Rc::new(broker(client.clone()));
    tokio::select! {
        _ = stopped => {}
        () = accept(&broker, socket) => {}
        () = broker.register() => {}
        () = broker.run_surveys() => {}
        () = broker.coordinate() => {}
    }
    let _ = timeout(STOP_TIMEOUT, client.close()).await;
}

async fn accept(broker: &Rc<Broker>, socket: tokio::net::TcpListener) {
    let mut connections = JoinSet::new();
    let mut pending: VecDeque<(AbortHandle, Rc<Cell<bool>>)> = VecDeque::new();
    loop {
        tokio::select! {
            accepted = socket.accept() => match accepted {
                Ok((stream, peer)) if connections.len() < CONNECTION_COUNT_MAX => {
                    pending.retain(|(task, is_pending)| is_pending.get() && !task.is_finished());
                    if pending.len() == PENDING_COUNT_MAX {
                        pending.pop_front().inspect(|(task, _)| task.abort());
                    }
                    let is_pending = Rc::new(Cell::new(true));
                    let serve = login::serve(Rc::clone(broker), stream, peer.ip(), Rc::clone(&is_pending));
                    pending.push_back((connections.spawn_local(serve), is_pending));
                    yield_now().await;
                }
                Ok(_) => {}
                // Such as a lack of file descriptors.
                Err(_) => sleep(RETRY_PAUSE).await,
            },
            Some(_) = connections.join_next() => {}
        }
    }
}
