//! The steps of a transaction in one log. Only nodes may take them. Logs are given by id, so that a step
//! cannot reach a later log of the same name.

use ringwood_core::client::{Options, Sequencing};
use ringwood_core::frame::extension::append::Operation;
use ringwood_core::id::GroupId;
use ringwood_core::log::transactions::{OpenTransaction, Ticket};

use super::queue::Content;
use super::{AppendError, Client, PendingBatch};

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
        let sequencing = Sequencing { producer, epoch, sequence: ticket.counter };
        self.send_step(log, operation, ticket.token, sequencing).await
    }

    /// Aborts a transaction without its coordinator. Does nothing unless exactly this one is open.
    pub async fn abort_transaction(
        &self,
        log: GroupId,
        open: OpenTransaction,
    ) -> Result<(), AppendError> {
        let sequencing =
            Sequencing { producer: open.producer, epoch: open.epoch, sequence: open.first_offset };
        self.send_step(log, Operation::ForceAbort, 0, sequencing).await
    }

    async fn send_step(
        &self,
        log: GroupId,
        operation: Operation,
        token: u64,
        sequencing: Sequencing,
    ) -> Result<(), AppendError> {
        let mut options = Options { sequencing, ..Options::default() };
        (options.conditions.operation, options.conditions.token) = (operation, token);
        let (shared, cluster) = (self.shared(), self.shared().cluster());
        let at = cluster.logs.binary_search_by_key(&log, |it| it.group);
        let queue = at.ok().and_then(|at| shared.log(&cluster.logs[at].name));
        let queue = queue.filter(|it| it.group == log);
        let first = shared.submit(queue, Content::Messages(&mut []), options).await;
        PendingBatch { first, count: 0 }.await.map(drop)
    }
}
