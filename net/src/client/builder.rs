//! Client settings and their defaults.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

use ringwood_core::client::{ADDRESS_COUNT_MAX, Client as Core, Config, Identity};
use ringwood_core::id::{Epoch, NodeId, ProducerId};
use tokio::sync::{Semaphore, oneshot};

use super::calls::Calls;
use super::dial::check_address;
use super::driver::{Driver, unknown_cluster};
use super::polling::Polling;
use super::queue::Shared;
use super::{Client, ConnectError, LinkFault, nanos};
use crate::clock;
use crate::security::Tls;
use crate::security::freshness::Freshness;

/// Low bits of the epoch, which the client increments itself. The caller's `life` fills the high
/// bits, so a higher `life` always fences a lower one.
const EPOCH_BITS: u32 = 16;

/// Configures and connects a [`Client`].
#[derive(Clone, Debug)]
#[must_use]
pub struct ClientBuilder {
    endpoints: Vec<String>,
    cluster: Option<String>,
    append_timeout: Duration,
    request_timeout: Duration,
    queue_bytes: usize,
    read_ahead_bytes: usize,
    producer: Option<(u64, u16)>,
    stops_on_failure: bool,
    reaches_catalog: bool,
    uses_leases: bool,
    polling: Polling,
    preferred: Option<NodeId>,
    abandoned_count: Option<Arc<AtomicU64>>,
    tls: Option<Tls>,
    /// Set for a node's own client.
    pub(super) node: Option<Arc<Freshness>>,
}

impl Default for ClientBuilder {
    fn default() -> Self {
        Self {
            endpoints: Vec::new(),
            cluster: None,
            append_timeout: Duration::from_secs(30),
            request_timeout: Duration::from_secs(5),
            queue_bytes: 8 << 20,
            read_ahead_bytes: 16 << 20,
            producer: None,
            stops_on_failure: false,
            reaches_catalog: false,
            uses_leases: false,
            polling: Polling::default(),
            preferred: None,
            abandoned_count: None,
            tls: None,
            node: None,
        }
    }
}

impl ClientBuilder {
    /// Bootstrap addresses, as `host:port`. One reachable node is enough to discover the others.
    /// Surrounding spaces and empty entries are ignored.
    pub fn endpoints<I>(mut self, endpoints: I) -> Self
    where
        I: IntoIterator<Item: Into<String>>,
    {
        let trimmed = endpoints.into_iter().map(|e| e.into().trim().to_owned());
        self.endpoints.extend(trimmed.filter(|e| !e.is_empty()));
        self
    }

    /// Uses only nodes of the cluster with this name.
    ///
    /// Without it, the client uses the cluster that its endpoints lead to. If they lead to several, it needs
    /// a majority of the endpoints for one. Only the name protects a client whose reachable endpoints all
    /// belong to another cluster.
    pub fn cluster(mut self, name: impl Into<String>) -> Self {
        self.cluster = Some(name.into());
        self
    }

    /// Connects with TLS, as the user in the certificate. Each node's certificate must name the host in
    /// its address.
    pub fn tls(mut self, tls: Tls) -> Self {
        self.tls = Some(tls);
        self
    }

    /// How long an append is retried. The default is 30 s.
    pub fn append_timeout(mut self, timeout: Duration) -> Self {
        self.append_timeout = timeout;
        self
    }

    /// How long other requests are retried. The default is 5 s.
    pub fn request_timeout(mut self, timeout: Duration) -> Self {
        self.request_timeout = timeout;
        self
    }

    /// Limit on the bytes of records without an outcome; further appends wait. The default is 8
    /// MiB. One record is always admitted.
    ///
    /// While some logs fill the queue, the others share a reserve of the same size.
    pub fn queue_bytes(mut self, size: usize) -> Self {
        self.queue_bytes = size.clamp(1, Semaphore::MAX_PERMITS);
        self
    }

    /// Limit on the bytes that each reader or tail fetches ahead of its caller. The default is 16 MiB.
    ///
    /// A reader uses more than one fetch of 1 MiB only while the round trip limits its rate, and then gets up to
    /// about 40 % of this size per round trip. Below 4 MiB it makes one fetch at a time, and below 1 MiB none ahead.
    pub fn read_ahead_bytes(mut self, size: usize) -> Self {
        self.read_ahead_bytes = size;
        self
    }

    /// Makes each log store a prefix of the records submitted to it, without holes.
    ///
    /// After a record ends other than `Committed`, the client sends no new record to that log: they
    /// end as `NotCommitted`, with the cause of the first failure. Of the records that end as
    /// `Unknown`, a prefix is stored. Other logs are not affected. To resume, connect a new client.
    ///
    /// By default records fail independently, and later ones are still appended.
    pub fn stop_on_failure(mut self) -> Self {
        self.stops_on_failure = true;
        self
    }

    /// Lets a leader answer linearizable reads without a quorum round trip while it holds a lease. This
    /// has an effect only on nodes with [`read_lease`](crate::NodeBuilder::read_lease).
    ///
    /// Such a read can be stale if the nodes' clock rates differ by more than 10 %, or if the leader's
    /// clock stops, as in some paused virtual machines.
    pub fn lease_reads(mut self, enabled: bool) -> Self {
        self.uses_leases = enabled;
        self
    }

    /// Names the producer, for programs that take over from each other; the default is a random id.
    ///
    /// Give each new client a higher `life`. Its appends end as `Fenced` in a log where a higher
    /// life has written, or where another client has written with the same life. Checking this
    /// costs one round trip before the first append to each log.
    ///
    /// A log can forget idle producers; see `docs/use/appends.md`. An evicted producer's appends end as
    /// `Forgotten`, and it no longer fences clients that have not written yet.
    pub fn producer(mut self, id: u64, life: u16) -> Self {
        self.producer = Some((id, life));
        self
    }

    /// Polls for an append's reply for up to 1 ms, instead of sleeping at once. It is off by default.
    ///
    /// This saves a wake-up per append, and uses up to one core while appends are in flight. Other tasks and
    /// threads run between the polls. Use a current-thread runtime: in another, a sleeping worker may be
    /// the one that watches the sockets.
    pub fn busy_poll(mut self, enabled: bool) -> Self {
        self.polling.is_enabled = enabled;
        self
    }

    /// Makes the catalog log available under its reserved name.
    pub(crate) fn with_catalog(mut self) -> Self {
        self.reaches_catalog = true;
        self
    }

    fn identity(&self) -> Identity {
        let (id, epoch, epoch_max) = match self.producer {
            Some((id, life)) => {
                let first = u32::from(life) << EPOCH_BITS;
                (id, first, first | ((1 << EPOCH_BITS) - 1))
            }
            None => (clock::random_u64(), 0, u32::MAX),
        };
        Identity {
            producer: ProducerId(id),
            epoch: Epoch(epoch),
            epoch_max: Epoch(epoch_max),
            is_named: self.producer.is_some(),
        }
    }

    /// Connects to the endpoints and discovers the cluster. After the first answer, it waits at most half
    /// a second for the others, unless the answers disagree. The client [runs](super#runtime) on the current runtime.
    ///
    /// # Errors
    /// See [`ConnectError`]. Returns as soon as each endpoint has failed once, unless one is only slow: that
    /// is tried again until the request timeout.
    ///
    /// # Panics
    /// Outside a tokio runtime with I/O and time enabled.
    pub async fn connect(self) -> Result<Client, ConnectError> {
        let (start, mut result) = (Instant::now(), self.clone().connect_once().await);
        while let Err(ConnectError::Unreachable { faults }) = &result
            && faults.iter().any(|it| it.1 == LinkFault::Silent)
            && !faults.iter().any(|it| it.1.is_denied())
            && let Some(left) = self.request_timeout.checked_sub(start.elapsed())
            && let Ok(next) = tokio::time::timeout(left, self.clone().connect_once()).await
        {
            result = next;
        }
        result
    }

    async fn connect_once(self) -> Result<Client, ConnectError> {
        if self.endpoints.is_empty() {
            return Err(ConnectError::NoEndpoint);
        }
        let (count, count_max) = (self.endpoints.len(), ADDRESS_COUNT_MAX);
        if count > count_max {
            return Err(ConnectError::TooManyEndpoints { count, count_max });
        }
        for endpoint in &self.endpoints {
            check_address(endpoint).map_err(|reason| ConnectError::InvalidEndpoint {
                endpoint: endpoint.clone(),
                reason,
            })?;
        }
        if self.append_timeout.is_zero() || self.request_timeout.is_zero() {
            return Err(ConnectError::ZeroTimeout);
        }
        let mut core = Core::new(Config {
            identity: self.identity(),
            addresses: self.endpoints,
            append_timeout: nanos(self.append_timeout),
            request_timeout: nanos(self.request_timeout),
            seed: clock::random_u64(),
        });
        if let Some(name) = self.cluster {
            core.require_cluster(name);
        }
        if let Some(node) = self.preferred {
            core.prefer_node(node);
        }
        if self.uses_leases {
            core.use_lease_reads();
        }
        if self.stops_on_failure {
            core.stop_on_failure();
        }
        let mut shared = Shared::new(
            self.queue_bytes,
            self.stops_on_failure,
            unknown_cluster(),
            Calls::new(self.request_timeout, self.tls),
        );
        if let Some(count) = self.abandoned_count {
            shared.abandoned_count = count;
            core.watch_pauses(clock::now());
        }
        if self.reaches_catalog {
            shared.add_catalog();
        }
        let shared = Arc::new(shared);
        let (ready, reached) = oneshot::channel();
        let client = Client::new(Arc::clone(&shared), self.read_ahead_bytes);
        tokio::spawn(Driver::new(core, shared, ready, self.polling, self.node));
        match tokio::time::timeout(self.request_timeout, reached).await {
            Ok(Ok(result)) => result.map(|()| client),
            // The driver ended with its runtime, or the request timeout expired.
            Ok(Err(_)) | Err(_) => Err(ConnectError::TimedOut),
        }
    }
}

#[doc(hidden)]
impl ClientBuilder {
    /// Prepares the client for [relayed](super::Batch::relayed) batches. It counts those that it abandons.
    pub fn relay(mut self, abandoned_count: Arc<AtomicU64>) -> Self {
        self.abandoned_count = Some(abandoned_count);
        self
    }

    /// Whether the client's task polls for the replies of a polled node in this process. By default it does.
    pub fn spins(mut self, enabled: bool) -> Self {
        self.polling.ignores_shard = !enabled;
        self
    }

    /// Sends the reads that any replica may serve to this node.
    pub fn prefer_node(mut self, node: NodeId) -> Self {
        self.preferred = Some(node);
        self
    }
}
