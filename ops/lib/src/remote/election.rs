//! Detects when a new leader is elected.
//!
//! Polls each remaining node from its own thread. The client's status request is unsuitable,
//! because it also waits for the frozen node.

use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use futures_util::future::LocalBoxFuture;
use ringwood_core::frame::client::Fetch;
use ringwood_core::frame::code::{FetchOutcome, ReadMode};
use ringwood_core::frame::message::Message;
use ringwood_core::id::Nanos;
use ringwood_net::client::{ClusterInfo, Connection, ConnectionError};
use ringwood_net::clock;
use tokio::runtime::Builder;
use tokio::sync::oneshot;
use tokio::task::{JoinHandle, spawn_blocking};

/// Short enough to time an election, and long enough to add little load.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub struct ElectionWatch {
    pollers: Vec<JoinHandle<()>>,
    elected_at: Arc<OnceLock<Nanos>>,
}

impl ElectionWatch {
    /// Starts polling the followers of `log` at `addresses`.
    pub fn watch<'a>(
        cluster: &'a ClusterInfo,
        log: &'a str,
        addresses: Vec<String>,
    ) -> LocalBoxFuture<'a, Result<Self, String>> {
        Box::pin(async move {
            let known = cluster.logs.iter().find(|known| known.name == log);
            let group = known.ok_or_else(|| format!("log {log} does not exist"))?.group;
            // A leader rejects this offset immediately; other nodes reply `NotLeader`.
            let request = Fetch {
                from: u64::MAX,
                group: group.0,
                mode: ReadMode::Committed.code(),
                ..Fetch::default()
            };
            let elected_at = Arc::new(OnceLock::new());
            let mut pollers = Vec::new();
            for address in addresses {
                let (id, elected_at) = (cluster.id, Arc::clone(&elected_at));
                let (report, connected) = oneshot::channel();
                let watch = async move {
                    let opened = Connection::open(&address, id, None, TIMEOUT).await;
                    let _ = report.send(opened.as_ref().map(drop).map_err(|it| it.at(&address)));
                    poll(opened?.0, &request, &elected_at).await
                };
                // A runtime of its own, so that the load on the caller's does not delay it.
                let runtime = Builder::new_current_thread().enable_all().build();
                let runtime = runtime.map_err(|error| error.to_string())?;
                // If polling one node fails, another may still become leader.
                pollers.push(spawn_blocking(move || drop(runtime.block_on(watch))));
                connected.await.expect("connecting does not panic")?;
            }
            Ok(Self { pollers, elected_at })
        })
    }

    /// Waits for a new leader and returns when it was first seen, or `None` on timeout.
    pub async fn end(self) -> Option<Nanos> {
        for poller in self.pollers {
            poller.await.expect("polling does not panic");
        }
        self.elected_at.get().copied()
    }
}

/// Polls one node until any node leads.
async fn poll(
    mut connection: Connection,
    request: &Fetch,
    elected_at: &OnceLock<Nanos>,
) -> Result<(), ConnectionError> {
    let started = Instant::now();
    while elected_at.get().is_none() && started.elapsed() < TIMEOUT {
        let leads = connection.call(request, |message, _| match message {
            Message::FetchReply(reply) => Some(reply.outcome != FetchOutcome::NotLeader.code()),
            _ => None,
        });
        if leads.await? {
            elected_at.get_or_init(clock::now);
            break;
        }
        // Tokio's timer would round the pause up to the next millisecond.
        thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}
