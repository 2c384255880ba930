//! The steps of a transaction in one log. Only nodes may take them. Logs are given by id, so that a step
//! cannot reach a later log of the same name.

use std::time::Duration;

use ringwood_core::client::{Isolation, Options, Sequencing};
use ringwood_core::frame::v2::append::Operation;
use ringwood_core::id::GroupId;
use ringwood_core::log::transactions::{OpenTransaction, Ticket};

use super::{AppendError, Client, FetchError, PendingBatch, ReadMode};

/// What a coordinator does to a transaction in one log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransactionStep {
    /// Opens it at the log's end, unless it is open.
    Begin,
    /// Writes a commit marker, if it is open.
    Commit,
    /// Writes an abort marker, if it is open.
    Abort,
}

/// The result of [`Client::transactions`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transactions {
    /// The open transactions.
    pub open: Vec<OpenTransaction>,
    /// The lowest first offset among them, or else the log's end. Never below the log's start.
    pub stable_end: u64,
    /// Offset after the last record.
    pub end_offset: u64,
}

#[doc(hidden)]
impl Client {
    /// Takes a step, which is durable on success. A commit or abort also ends a transaction of a lower
    /// epoch. After any error, repeat it with a new ticket.
    pub async fn transact(
        &self,
        log: GroupId,
        step: TransactionStep,
        producer: u64,
        epoch: u32,
        ticket: Ticket,
    ) -> Result<(), AppendError> {
        let operation = match step {
            TransactionStep::Begin => Operation::Begin,
            TransactionStep::Commit => Operation::Commit,
            TransactionStep::Abort => Operation::Abort,
        };
        let sequencing = Sequencing {
            producer,
            epoch,
            sequence: ticket.counter,
        };
        self.send_step(log, operation, ticket.token, sequencing)
            .await
    }

    /// Aborts a transaction without its coordinator. Does nothing unless exactly this one is open.
    pub async fn abort_transaction(
        &self,
        log: GroupId,
        open: OpenTransaction,
    ) -> Result<(), AppendError> {
        let sequencing = Sequencing {
            producer: open.producer,
            epoch: open.epoch,
            sequence: open.first_offset,
        };
        self.send_step(log, Operation::ForceAbort, 0, sequencing)
            .await
    }

    async fn send_step(
        &self,
        log: GroupId,
        operation: Operation,
        token: u64,
        sequencing: Sequencing,
    ) -> Result<(), AppendError> {
        let mut options = Options {
            sequencing,
            ..Options::default()
        };
        (options.conditions.operation, options.conditions.token) = (operation, token);
        let (shared, cluster) = (self.shared(), self.shared().cluster());
        let at = cluster.logs.binary_search_by_key(&log, |it| it.group);
        let queue = at.ok().and_then(|at| shared.log(&cluster.logs[at].name));
        let queue = queue.filter(|it| it.group == log);
        let first = shared.enqueue(queue, &mut [], options).await;
        PendingBatch { first, count: 0 }.await.map(drop)
    }

    /// A log's open transactions. Includes every step acknowledged before this call.
    pub async fn transactions(&self, log: GroupId) -> Result<Transactions, FetchError> {
        let (mode, isolation) = (ReadMode::Linearizable, Isolation::Uncommitted);
        let mut asked =
            self.start_isolated(Some(log), u64::MAX, 0, Duration::ZERO, mode, isolation)?;
        let (stable_end, end_offset) = match asked.blocks().await {
            Ok(blocks) => (asked.stable_end(&blocks), blocks.end_offset.0),
            Err(FetchError::BeyondEnd { end_offset }) => (end_offset, end_offset),
            Err(error) => return Err(error),
        };
        Ok(Transactions {
            open: asked.stability.unwrap_or_default().open,
            stable_end,
            end_offset,
        })
    }
}
