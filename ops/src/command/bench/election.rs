//! Detects when a new leader is elected.
//!
//! Polls each remaining node from its own thread. The client's status request is unsuitable,
//! because it also waits for the frozen node.

use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use ringwood_core::frame::client::Fetch;
use ringwood_core::frame::code::{FetchOutcome, ReadMode};
use ringwood_core::frame::message::Message;
use ringwood_core::id::Nanos;
use ringwood_net::client::ClusterInfo;
use ringwood_net::clock;
use tokio::task::{JoinHandle, spawn_blocking};

use crate::remote::wire::{Wire, describe_reply};

/// Short enough to time an election, and long enough to add little load.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(crate) struct ElectionWatch {
    pollers: Vec<JoinHandle<Result<(), String>>>,
    elected_at: Arc<OnceLock<Nanos>>,
}

impl ElectionWatch {
    /// Starts polling the followers of `log` at `addresses`.
    pub(crate) async fn watch(
        cluster: &ClusterInfo,
        log: &str,
        addresses: Vec<String>,
    ) -> Result<Self, String> {
        let known = cluster.logs.iter().find(|known| known.name == log);
        let group = known
            .ok_or_else(|| format!("log {log} does not exist"))?
            .group;
        let id = cluster.id;
        let connect =
            |address: String| spawn_blocking(move || Wire::connect(id, &address, TIMEOUT));
        let connecting: Vec<_> = addresses.into_iter().map(connect).collect();
        let mut wires = Vec::new();
        for wire in connecting {
            wires.push(wire.await.expect("connecting does not panic")?.0);
        }
        // A leader rejects this offset immediately; other nodes reply `NotLeader`.
        let request = Fetch {
            from: u64::MAX,
            group: group.0,
            mode: ReadMode::Committed.code(),
            ..Fetch::default()
        };
        let elected_at = Arc::new(OnceLock::new());
        let poll = |wire: Wire| {
            let elected_at = Arc::clone(&elected_at);
            spawn_blocking(move || poll(wire, &request, &elected_at))
        };
        let pollers = wires.into_iter().map(poll).collect();
        Ok(Self {
            pollers,
            elected_at,
        })
    }

    /// Waits for a new leader and returns when it was first seen, or `None` on timeout.
    pub(crate) async fn end(self) -> Option<Nanos> {
        for poller in self.pollers {
            // If polling one node fails, another may still become leader.
            let _ = poller.await.expect("polling does not panic");
        }
        self.elected_at.get().copied()
    }
}

/// Polls one node until any node leads.
fn poll(mut wire: Wire, request: &Fetch, elected_at: &OnceLock<Nanos>) -> Result<(), String> {
    let started = Instant::now();
    while elected_at.get().is_none() && started.elapsed() < TIMEOUT {
        wire.send(request)?;
        let leads = wire.receive(|frame| match frame.message() {
            Ok(Message::FetchReply(reply)) => Ok(reply.outcome != FetchOutcome::NotLeader.code()),
            other => Err(describe_reply(other)),
        })?;
        if leads {
            elected_at.get_or_init(clock::now);
            break;
        }
        thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}
