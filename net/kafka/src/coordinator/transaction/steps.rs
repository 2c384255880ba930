//! Sends the coordinator's steps to the partitions, all at once.

use std::time::Instant;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use ringwood_net::client::Ticket;
use tokio::time::sleep;

use super::table::Step;
use crate::RETRY_PAUSE;
use crate::cluster::partition;
use crate::coordinator::Coordinator;

impl Coordinator {
    /// Runs for as long as this listener coordinates under `token`.
    pub(in crate::coordinator) async fn send_steps(&self, token: u64) {
        let Coordinator { groups, stepping, .. } = self;
        let mut running = FuturesUnordered::new();
        loop {
            let steps = std::mem::take(&mut groups.borrow_mut().transactions.steps);
            running.extend(steps.into_iter().map(|step| self.send_step(step, token)));
            tokio::select! {
                () = stepping.notified() => {}
                Some((step, is_done)) = running.next() => {
                    groups.borrow_mut().on_step(&step, is_done, Instant::now());
                }
            }
        }
    }

    /// Returns whether it is done.
    async fn send_step(&self, step: Step, token: u64) -> (Step, bool) {
        let producer = step.producer.in_log();
        let counter = step.ticket;
        let ticket = Ticket { token, counter };
        let taken =
            partition::transact(self.cluster.client(), step.log, step.kind, producer, ticket);
        let is_done = match taken.await {
            Ok(is_done) => is_done,
            Err(_) if self.cluster.topology().is_deleted(step.log) => true,
            Err(_) => {
                sleep(RETRY_PAUSE).await;
                false
            }
        };
        (step, is_done)
    }
}
