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
//! | `connection` | framing, and the order of replies |
//! | `login`, `scram`, `access` | TLS, SASL and grants |
//! | `metadata` | brokers, topics and leaders |
//! | `produce`, `fetch` | records |
//! | `topics`, `configs` | administration |
//! | `group` | consumer groups and their offsets |

mod access;
mod configs;
mod connection;
mod fetch;
mod group;
mod login;
mod metadata;
mod produce;
mod scram;
mod topics;
mod wire;

use std::cell::Cell;
use std::collections::VecDeque;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::rc::Rc;
use std::thread::JoinHandle;
use std::time::Duration;

use ringwood_core::id::NodeId;
use ringwood_net::Node;
use ringwood_net::client::{Client, ClientBuilder};
use ringwood_net::security::Security;
use tokio::sync::{Semaphore, oneshot};
use tokio::task::{AbortHandle, JoinSet, LocalSet, yield_now};
use tokio::time::{sleep, timeout};

pub use self::group::report::{ConsumerGroup, PartitionOffset, consumer_groups};
pub use self::metadata::brokers;
pub use self::scram::set_password;
#[doc(hidden)]
pub use self::wire::decode_for_fuzzing;

/// A panic in this thread ends one connection, so a panic hook need not abort for it.
#[doc(hidden)]
pub const THREAD_NAME: &str = "kafka";

const CONNECTION_COUNT_MAX: usize = 16_384;
/// Connections that have not authenticated. Beyond this, the oldest is closed.
const PENDING_COUNT_MAX: usize = 512;
/// Bytes of all requests that are being received or answered, beyond a small allowance for each.
const REQUEST_MEMORY_MAX: usize = 256 << 20;
/// Bytes of records that wait for their commit.
const QUEUE_SIZE: usize = 64 << 20;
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
    settings: Settings,
    client: Client,
    security: Security,
    /// Makes the SCRAM salt of an unknown user look like a real one.
    decoy_secret: [u8; 32],
    request_memory: Semaphore,
    metadata: metadata::Cache,
    coordinator: group::Coordinator,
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
        if metadata::split_address(&advertised).is_none() {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                format!("Kafka clients cannot connect to {advertised}"),
            ));
        }
        let (id, client, security) = (node.id(), node.client_builder(), node.security());
        let ((stop, stopped), (report, started)) = (oneshot::channel(), std::sync::mpsc::channel());
        let run = move || -> io::Result<_> {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?;
            let socket = runtime.block_on(async { tokio::net::TcpListener::from_std(socket) })?;
            Ok(move || {
                LocalSet::new().block_on(
                    &runtime,
                    serve(socket, id, client, security, settings, stopped),
                );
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
    node: NodeId,
    builder: ClientBuilder,
    security: Security,
    settings: Settings,
    mut stopped: oneshot::Receiver<()>,
) {
    let builder = builder
        .queue_bytes(QUEUE_SIZE)
        .append_timeout(APPEND_TIMEOUT);
    let client = loop {
        tokio::select! {
            _ = &mut stopped => return,
            connected = builder.clone().connect() => match connected {
                Ok(client) => break client,
                Err(_) => sleep(RETRY_PAUSE).await,
            },
        }
    };
    let broker = Rc::new(Broker {
        node,
        settings,
        client: client.clone(),
        security,
        decoy_secret: scram::random(),
        request_memory: Semaphore::new(REQUEST_MEMORY_MAX),
        metadata: metadata::Cache::default(),
        coordinator: group::Coordinator::default(),
    });
    tokio::select! {
        _ = stopped => {}
        () = accept(&broker, socket) => {}
        () = broker.register() => {}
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
