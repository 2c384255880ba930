//! A planned stop. A producer sends every unanswered batch again, so a connection first answers what it has accepted.
//!
//! 1. The ports close, and the connections accept no further request.
//! 2. A connection ends once it owes no reply. A fetch or a rebalance that only waits is not owed one.
//! 3. A producer gets time to read its last replies, because a reset could otherwise destroy them.

use std::cell::Cell;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

/// How long a stop waits for the connections, plus the distance. A partition without a quorum fails sooner.
pub(super) const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long after its last reply a connection stays half open, plus the distance.
pub(super) const LINGER_TIME: Duration = Duration::from_millis(500);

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

/// Ends the stream of replies, and discards requests until the client closes too, for at most `time`.
pub(super) async fn linger(stream: &mut TcpStream, time: Duration) {
    let discard = async {
        stream.shutdown().await.ok()?;
        let mut buffer = vec![0; 16 << 10];
        while stream.read(&mut buffer).await.ok()? > 0 {}
        Some(())
    };
    let _ = timeout(time, discard).await;
}
