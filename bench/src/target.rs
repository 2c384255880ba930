//! `Target`: the system under load, either a real cluster or a fake with known delays.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use ringwood_net::Log;
use ringwood_net::client::{Client, NodeReport, Pending};

use crate::control::Control;
use crate::ledger::Ledger;
pub use crate::offer::Target;
use crate::workload::{self, Measured, Plan};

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
        let lanes = clients.iter().flat_map(|client| logs.iter().map(|log| client.log(log)));
        let lanes = lanes.collect();
        Self { clients, lanes }
    }

    /// Runs [`workload::run`] on this cluster.
    ///
    /// The future is boxed so that this crate compiles the load loop. The binary is not optimised.
    pub fn run<'a>(
        &'a self,
        plan: &'a Plan,
    ) -> Pin<Box<dyn Future<Output = io::Result<Measured>> + 'a>> {
        Box::pin(async move { self.run_under(plan, &[], &Control::default()).await })
    }

    /// As `run`, until `control` stops it. The records are owed to the readers of `ledgers`.
    pub fn run_under<'a>(
        &'a self,
        plan: &'a Plan,
        ledgers: &'a [Arc<Ledger>],
        control: &'a Control,
    ) -> Pin<Box<dyn Future<Output = io::Result<Measured>> + 'a>> {
        Box::pin(async move {
            // The clients share the thread, so their polls overlap.
            let polled = || self.clients.iter().map(Client::polled_time).min();
            let before = polled().unwrap_or_default();
            let mut measured = workload::run_under(self, plan, ledgers, control).await?;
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
