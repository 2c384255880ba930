//! `Target`: the system under load, either a real cluster or a fake with known delays.

use std::future::Future;
use std::io;
use std::pin::Pin;

use bytes::Bytes;
use ringwood_net::Log;
use ringwood_net::client::{Client, NodeReport, Pending};

use crate::control::Control;
pub use crate::offer::Target;
use crate::stamp;
use crate::workload::{Measured, Plan};

/// A real cluster. The clients' tasks run on the generator's thread, so handing over a record needs
/// no cross-thread wake-up.
#[derive(Clone, Debug)]
pub struct ClusterTarget {
    clients: Vec<Client>,
    lanes: Vec<Log>,
}

impl ClusterTarget {
    /// Log `n` of a plan is `logs[n]`, and producer `n` is `clients[n]`.
    #[must_use]
    pub fn new(clients: Vec<Client>, logs: Vec<String>) -> Self {
        let lanes = (clients.iter()).flat_map(|client| logs.iter().map(|log| client.log(log)));
        let lanes = lanes.collect();
        Self { clients, lanes }
    }

    /// Runs [`workload::run`](crate::workload::run) on this cluster. With `stamps`, records carry their send time.
    ///
    /// The future is boxed so that this crate compiles the load loop. The binary is not optimised.
    #[doc(hidden)]
    #[must_use]
    pub fn run<'a>(
        &'a self,
        plan: &'a Plan,
        stamps: bool,
    ) -> Pin<Box<dyn Future<Output = io::Result<Measured>> + 'a>> {
        Box::pin(async move { self.run_under(plan, stamps, &Control::default()).await })
    }

    /// As `run`, until `control` stops it.
    #[doc(hidden)]
    #[must_use]
    pub fn run_under<'a>(
        &'a self,
        plan: &'a Plan,
        stamps: bool,
        control: &'a Control,
    ) -> Pin<Box<dyn Future<Output = io::Result<Measured>> + 'a>> {
        Box::pin(async move {
            // The clients share the thread, so their polls overlap.
            let polled = || self.clients.iter().map(Client::polled_time).min();
            let before = polled().unwrap_or_default();
            let mut measured = stamp::run(self, plan, stamps, control).await?;
            let polled = polled().unwrap_or_default() - before;
            measured.looked = (measured.looked + polled).min(measured.cpu);
            Ok(measured)
        })
    }

    /// Fetches every node's status through the first client.
    pub async fn status(&self) -> Vec<NodeReport> {
        self.clients[0].status().await
    }
}

impl Target for ClusterTarget {
    type Pending = Pending;

    async fn offer(&self, lane: usize, record: Bytes) -> Pending {
        self.lanes[lane].enqueue_message(record.into()).await
    }
}
