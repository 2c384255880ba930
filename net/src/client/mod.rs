//! An async client for tokio: append, read and administer logs.
//!
//! A [`Client`] is a handle to a background task that finds each log's leader and retries without
//! duplicating records. Records submitted while earlier appends are in flight form the next batch,
//! so there is no linger time to tune.
//!
//! Most programs need only a [`Log`](log::Log), [leases](lease) and [administration](admin). The appends and
//! reads of [`Client`] itself are the lower level, with their own types: [`Message`], [`StoredMessage`],
//! [`Outcome`], [`Record`] and [`Tail`].
//!
//! # Runtime
//!
//! A client's connections, lease renewals and observers run on the runtime that called
//! [`connect`](ClientBuilder::connect), so keep that one running. Its end closes the client. The handles work
//! on any tokio runtime that has timers.
//!
//! # Cancellation
//!
//! Every future may be dropped at any time. A node ends an abandoned wait by itself, within two seconds.
//!
//! | dropped call | what may have happened |
//! | --- | --- |
//! | `connect`, `flush`, and every call that only reads or waits | Nothing. A reader or an observer keeps its position and its request until it is dropped itself. |
//! | `enqueue` and its variants | Nothing is queued. |
//! | `append` and its variants, `fence`, `next_sequence`, `resolve` | If it was queued, it is completed in its order. `resolve` may thus end the producer's epoch. |
//! | `acquire_lease`, `campaign`, `Lease::release` | The claim is released in the background. If the catalog does not answer or the runtime ends first, it expires. |
//! | `close` | The client closes all the same. |
//! | any other change, such as a trim, a new log or an unmanaged lease | It is not sent again, but may have taken effect, or still may. Repeat it to be sure. |

pub mod admin;
mod archive;
mod batch;
mod builder;
mod calls;
pub(crate) mod channel;
mod cluster_status;
pub(crate) mod connection;
mod dial;
mod driver;
mod error;
pub mod lease;
mod link;
pub(crate) mod local;
pub mod log;
pub(crate) mod loopback;
mod open_batch;
mod pending;
mod polling;
pub(crate) mod progress;
mod queue;
mod read;
pub(crate) mod reply;
mod room;
mod stream;
#[cfg(test)]
mod tests;
mod transaction;
mod trim;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use ringwood_core::client::{AbortCache, Wish};
use ringwood_core::frame::code::RefusedReason;
use ringwood_core::frame::extension::Settings;
use ringwood_core::frame::refusal::Refusal;
use ringwood_core::id::{GroupId, Nanos, NodeId};
use ringwood_core::topology::{CATALOG, CATALOG_NAME, kept_name, main_name};
use tokio::sync::oneshot;

#[doc(hidden)]
pub use self::{
    cluster_status::{LogReports, ReplicaReports},
    connection::{Connection, ConnectionError},
    dial::check_address,
    read::{Bounds, Cursor, Decode, Ends, Page, Pages, ReadRequest, Scan, Subscription, Update},
    transaction::TransactionStep,
};
pub use batch::{Batch, Committed, PendingBatch};
pub use builder::ClientBuilder;
pub use calls::CatalogError;
pub use cluster_status::{ClusterStatus, LogStatus, NodeStatus};
pub use error::{ConnectError, FetchError, TransferError};
pub use pending::Pending;
pub(crate) use read::Cause;
pub use read::{FetchSet, Fetched, Messages, Record, ResolveError, Start, Tail};
#[doc(inline)]
pub use ringwood_core::client::{
    AppendError, InvalidReceipt, Message, Receipt, Resolution, StoredMessage,
};
pub use ringwood_core::client::{Cluster as ClusterInfo, LinkFault, LogInfo, NodeInfo, Outcome};
// Inlined, its page would link to the hidden `Status`.
#[doc(no_inline)]
pub use ringwood_core::client::NodeReport;
#[doc(inline)]
pub use ringwood_core::frame::code::{Durability, NotCommittedReason, ReadMode, ReplicaState};
#[doc(hidden)]
pub use ringwood_core::{
    frame::client::Status,
    log::transactions::{OpenTransaction, Ticket},
};

use queue::{Command, Shared};

/// How long `status` waits for a node.
const STATUS_TIMEOUT: Nanos = Nanos::from_millis(1_000);
/// How long an accepted loss waits for the catalog, which the same fault may have stopped.
const EPOCH_TIMEOUT: Duration = Duration::from_secs(2);

/// A handle to a cluster connection, cheap to clone. After the last clone is dropped, the
/// background task finishes the queued appends and exits. Logs, readers and leases count as clones.
///
/// See the module for its [runtime](self#runtime), and for [dropping its futures](self#cancellation).
#[derive(Clone, Debug)]
pub struct Client {
    handle: Arc<Handle>,
    /// The fencing token of appends through this handle; 0 for none.
    token: u64,
    /// The user for whom this handle makes changes.
    on_behalf_of: Option<Arc<str>>,
    /// The name and address under which the audit trail records them.
    kafka_client: Option<Arc<(String, String)>>,
}

#[derive(Debug)]
struct Handle {
    aborts: Mutex<AbortCache>,
    joining: read::Joining,
    manifests: read::Manifests,
    next_reader: AtomicU16,
    read_ahead_size: usize,
    shared: Arc<Shared>,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.shared.close();
        self.shared.command(Command::Close { ended: None });
    }
}

impl Client {
    /// Starts configuring a client.
    pub fn builder() -> ClientBuilder {
        ClientBuilder::default()
    }

    fn new(shared: Arc<Shared>, read_ahead_size: usize) -> Self {
        Self {
            handle: Arc::new(Handle {
                aborts: <_>::default(),
                joining: <_>::default(),
                manifests: <_>::default(),
                next_reader: <_>::default(),
                read_ahead_size,
                shared,
            }),
            token: 0,
            on_behalf_of: None,
            kafka_client: None,
        }
    }

    fn shared(&self) -> &Arc<Shared> {
        &self.handle.shared
    }

    pub(crate) fn revision(&self) -> u64 {
        *self.shared().revision.borrow()
    }

    fn group(&self, log: &str) -> Option<GroupId> {
        self.shared().log(log).map(|queue| queue.group)
    }

    fn known_id(&self, log: &str) -> Result<GroupId, FetchError> {
        self.group(log).ok_or(FetchError::UnknownLog)
    }

    /// The cluster's nodes and logs, as last reported by a node.
    #[must_use]
    pub fn cluster(&self) -> ClusterInfo {
        let mut cluster = ClusterInfo::clone(&self.shared().cluster());
        cluster.logs.retain(|it| main_name(&it.name).is_none());
        cluster
    }

    // ---- writing

    /// Appends one record and waits for its outcome. If the future is dropped, the record may or
    /// may not be appended.
    ///
    /// A client's records are stored in each log in submission order, though one can fail while
    /// later ones succeed. [`ClientBuilder::stop_on_failure`] prevents that.
    ///
    /// [`Log::append`](log::Log::append) returns a `Result` instead. Ignoring the outcome is a warning:
    ///
    /// ```compile_fail
    /// #![deny(unused_must_use)]
    /// async fn run(client: ringwood_net::Client) {
    ///     client.append("orders", "paid").await;
    /// }
    /// ```
    pub async fn append(&self, log: &str, record: impl Into<Bytes>) -> Outcome {
        self.enqueue(log, record).await.await
    }

    /// Queues a record, waiting only for queue space. Await the returned [`Pending`] for the
    /// outcome, or drop it. Cancel safe: nothing is appended if this future is dropped.
    pub async fn enqueue(&self, log: &str, record: impl Into<Bytes>) -> Pending {
        self.enqueue_message(log, Message::new(record)).await
    }

    // ---- operating

    /// Gets every node's status. Waits about a second for a node that does not respond.
    /// [`cluster_status`](Self::cluster_status) gives the same as typed values.
    pub async fn status(&self) -> Vec<NodeReport> {
        self.survey(Wish::Status).await
    }

    /// Starts a scrub on every node and returns their statuses. Each node verifies its stored data
    /// and repairs corruption from its peers. [`status`](Self::status) shows the progress.
    #[must_use = "a node that does not answer may not start its scrub"]
    pub async fn scrub(&self) -> Vec<NodeReport> {
        self.survey(Wish::Scrub).await
    }

    /// Lets a log resume without the records that only its unsure replicas may have held.
    /// **Acknowledged records may be lost.** Has no effect if a majority of replicas is intact.
    ///
    /// A leader is elected only after all nodes have compared their logs. A restarted node forgets
    /// the request, so repeat it until [`status`](Self::status) shows a leader.
    ///
    /// If the catalog is available, the log first gets a new leader epoch, by which Kafka consumers notice the loss.
    ///
    /// # Errors
    /// [`FetchError::UnknownLog`]; no request is sent.
    pub async fn accept_loss(&self, log: &str) -> Result<Vec<NodeReport>, FetchError> {
        if self.group(log).is_some() {
            let change = admin::Change::StartEpochs(vec![log.into()]);
            let _ = self.unless_silent(EPOCH_TIMEOUT, self.apply(&change)).await;
        }
        self.confirm_loss(log).await
    }

    async fn survey(&self, wish: Wish) -> Vec<NodeReport> {
        let asked = self.shared().ask(None, |answer| Command::Survey {
            wish,
            timeout: STATUS_TIMEOUT,
            answer,
        });
        if let Some(reports) = asked.await {
            self.note_round_trips(reports.iter().filter_map(|it| it.result.as_deref().ok()));
            return reports;
        }
        let cluster = self.shared().cluster();
        let reports = cluster.nodes.iter().map(|node| NodeReport {
            node: Some(node.id),
            name: node.name.clone(),
            address: node.address.clone(),
            result: Err(LinkFault::Stopped),
        });
        reports.collect()
    }

    /// Transfers a log's leadership to the named node.
    ///
    /// # Errors
    /// See [`TransferError`]. Retries until the request timeout.
    pub async fn transfer_leadership(
        &self,
        log: &str,
        to_node_name: &str,
    ) -> Result<(), TransferError> {
        let group = self.group(log).ok_or(TransferError::UnknownLog)?;
        let cluster = self.shared().cluster();
        let named = cluster.nodes.iter().find(|node| node.name == to_node_name);
        let to = named.ok_or(TransferError::UnknownNode)?.id;
        let command = |answer| Command::Transfer { group, to, answer };
        let asked = self.shared().ask(Some(group), command);
        Ok(asked.await.ok_or(TransferError::Closed)??)
    }

    /// Closes the client and all its clones, and waits for outstanding requests. Appends are waited
    /// for even if their futures were dropped; other abandoned requests are not.
    ///
    /// Campaigns are withdrawn, and they, observers, readers and waiting fetches end with an error. The release of a
    /// dropped lease is completed. A held lease reports its loss at once.
    /// It passes on when it is dropped or expires, because its holder may still be at work.
    pub async fn close(self) {
        self.shared().close();
        let (ended, result) = oneshot::channel();
        self.shared().command(Command::Close { ended: Some(ended) });
        // The sender is never used: it is dropped when the task ends.
        let _ = result.await;
        self.shared().keeper.releasing.closed().await;
        self.shared().calls.disconnect();
    }
}

#[doc(hidden)]
impl Client {
    /// The credentials with which it connects.
    #[must_use]
    pub fn tls(&self) -> Option<crate::security::Tls> {
        self.shared().calls.tls.clone()
    }

    /// How long the client has [polled](ClientBuilder::busy_poll) without finding work.
    #[must_use]
    pub fn polled_time(&self) -> Duration {
        Duration::from_nanos(self.shared().polled_ns.load(Ordering::Relaxed))
    }

    /// The shards and retention limits of each node, as of the last [`status`](Self::status).
    #[must_use]
    pub fn settings(&self) -> BTreeMap<NodeId, Settings> {
        let (mut all, cluster) = (self.shared().settings().clone(), self.shared().cluster());
        for settings in all.values_mut() {
            let mut is_listed = cluster.logs.iter().map(|it| main_name(&it.name).is_none());
            settings.log_shards.retain(|_| is_listed.next().unwrap_or(true));
        }
        all
    }

    /// Like [`accept_loss`](Self::accept_loss), for a caller that has started the epoch.
    pub async fn confirm_loss(&self, log: &str) -> Result<Vec<NodeReport>, FetchError> {
        let catalog = (log == CATALOG_NAME).then_some(CATALOG);
        let group = catalog.or(self.group(log)).ok_or(FetchError::UnknownLog)?;
        if let Some(kept) = self.group(&kept_name(log)) {
            self.survey(Wish::AcceptLoss(kept)).await;
        }
        Ok(self.survey(Wish::AcceptLoss(group)).await)
    }

    /// To a request, a node that refuses the connection only looks unreachable.
    pub async fn why_unreachable(&self) -> FetchError {
        let faults = self.status().await.into_iter().map(|it| it.result.err());
        let faults = faults.collect::<Option<Vec<_>>>().unwrap_or_default();
        let is_other = |fault: &LinkFault| match fault {
            LinkFault::Refused { reason, .. } => *reason == Some(RefusedReason::WrongCluster),
            LinkFault::Garbled(refusal) => matches!(refusal, Refusal::WrongCluster { .. }),
            fault => matches!(fault, LinkFault::OtherCluster { .. }),
        };
        if faults.iter().any(LinkFault::is_denied) {
            FetchError::Denied
        } else if faults.iter().any(is_other) {
            FetchError::OtherCluster
        } else {
            FetchError::Unreachable
        }
    }
}

fn nanos(span: Duration) -> Nanos {
    Nanos(u64::try_from(span.as_nanos()).unwrap_or(u64::MAX))
}
