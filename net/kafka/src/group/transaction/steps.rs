//! Sends the coordinator's steps to the partitions, all at once.

use std::time::Instant;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use ringwood_net::client::{AppendError, Ticket, TransactionStep};
use tokio::time::sleep;

use super::table::Step;
use crate::group::Coordinator;
use crate::{Broker, RETRY_PAUSE};

impl Broker {
    /// Runs for as long as this listener coordinates under `token`.
    pub(in crate::group) async fn send_steps(&self, token: u64) {
        let Coordinator {
            groups, stepping, ..
        } = &self.coordinator;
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
        let (id, epoch) = step.producer.in_log();
        let counter = step.ticket;
        let ticket = Ticket { token, counter };
        let is_done = match (self.client.transact(step.log, step.kind, id, epoch, ticket)).await {
            Ok(()) => true,
            // The step of another transaction has overtaken it.
            Err(AppendError::StaleTicket { token: newest }) if newest == token => false,
            // Another epoch is open, so this one is not.
            Err(AppendError::StaleEpoch { .. }) if step.kind != TransactionStep::Begin => true,
            Err(_) if self.topology().is_deleted(step.log) => true,
            Err(_) => {
                sleep(RETRY_PAUSE).await;
                false
            }
        };
        (step, is_done)
    }
}
