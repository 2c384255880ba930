//! A planned stop. A producer sends every unanswered batch again, so a connection first answers what it has accepted.
//!
//! 1. The ports close, and the connections accept no further request.
//! 2. A connection ends once it owes no reply. A fetch or a rebalance that only waits is not owed one.
//! 3. A producer gets time to read its last replies, because a reset could otherwise destroy them.
//!
//! Each wait lasts while bytes move, between the nodes or to the client.

use std::cell::Cell;
use std::pin::pin;
use std::time::Duration;

use ringwood_core::id::Nanos;
use ringwood_net::clock;
use ringwood_net::ring::{TcpProgress, tcp_progress, unsent_size};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

use crate::cluster::Cluster;

/// How long a stop waits for all connections, however slow they are. Service managers kill a node after 30 s.
pub(super) const DRAIN_TIME_MAX: Duration = Duration::from_secs(20);
/// How long a connection waits while nothing moves, plus the distance. A partition without a quorum fails sooner.
const STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a client gets to read its last reply.
const LINGER_TIME: Duration = Duration::from_millis(500);
/// The kernel reports no acknowledgement, so the socket is examined this often.
const DELIVERY_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// Whether the listener has been asked to stop.
#[derive(Clone, Debug)]
pub(super) struct Stopping(pub(super) watch::Receiver<bool>);

impl Stopping {
    pub(super) fn has_begun(&self) -> bool {
        *self.0.borrow()
    }

    pub(super) async fn begun(&self) {
        // An error means that the listener is gone.
        let _ = self.0.clone().wait_for(|has_begun| *has_begun).await;
    }
}

/// The replies that one connection owes.
#[derive(Default)]
pub(super) struct OwedReplies {
    count: Cell<usize>,
    none_left: Notify,
}

/// One of them. Drop it once the reply is written.
pub(super) struct OwedReply<'a>(&'a OwedReplies);

impl OwedReplies {
    pub(super) fn add(&self) -> OwedReply<'_> {
        self.count.update(|count| count + 1);
        OwedReply(self)
    }

    pub(super) async fn until_none(&self) {
        while self.count.get() > 0 {
            self.none_left.notified().await;
        }
    }
}

impl Drop for OwedReply<'_> {
    fn drop(&mut self) {
        self.0.count.update(|count| count - 1);
        if self.0.count.get() == 0 {
            self.0.none_left.notify_one();
        }
    }
}

/// Waits for `work`, unless the links between the nodes and the link to the client all stand still.
pub(super) async fn unless_stalled(
    cluster: &Cluster,
    progress: impl Fn() -> Option<TcpProgress>,
    work: impl Future<Output = ()>,
) {
    let acknowledged_size = || progress().map(|progress| progress.acknowledged_size);
    let mut work = pin!(work);
    loop {
        let size_before = acknowledged_size();
        let is_done = cluster.within(STALL_TIMEOUT, &mut work).await.is_some();
        if is_done || acknowledged_size() == size_before {
            return;
        }
    }
}

/// Ends the stream of replies, and discards requests until the client closes too, or has had time to read the reply
/// that was written last, at `answered_at`.
pub(super) async fn linger(cluster: &Cluster, stream: &mut TcpStream, answered_at: Nanos) {
    let quiet_time = Duration::from_nanos(clock::now().since(answered_at).0);
    let mut linger_time = cluster.client().with_distance(LINGER_TIME);
    if unsent_size(&*stream) == Some(0) {
        linger_time = linger_time.saturating_sub(quiet_time);
    }
    if linger_time.is_zero() || stream.shutdown().await.is_err() {
        return;
    }
    let (mut reader, writer) = stream.split();
    let socket: &TcpStream = writer.as_ref();
    let discard = async {
        let mut buffer = vec![0; 16 << 10];
        while reader.read(&mut buffer).await.is_ok_and(|size| size > 0) {}
    };
    let delivered = async {
        while unsent_size(socket) > Some(0) {
            sleep(DELIVERY_CHECK_INTERVAL).await;
        }
        sleep(linger_time).await;
    };
    tokio::select! {
        () = discard => {}
        () = unless_stalled(cluster, || tcp_progress(socket), delivered) => {}
    }
}
