//! Writes to the catalog log, and reads it linearizably.

use ringwood_core::catalog::call::{CallError, NO_QUORUM};
use ringwood_core::catalog::{Action, Outcome, Refusal};
use ringwood_core::frame::code::NotCommittedReason;
use ringwood_core::limits::RECORD_SIZE_MAX;
use ringwood_core::topology::{AWAITS_LEVEL, CATALOG_NAME};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::{Control, TIMEOUT};
use crate::client::{self, channel};

impl Control {
    /// Commits an entry, and waits until this node has applied it.
    pub(super) async fn propose(&self, id: u64, action: Action) -> Result<Outcome, CallError> {
        Ok(self.commit(None, id, action).await??)
    }

    /// Like [`propose`](Self::propose), with an author for the history. The inner result is that of
    /// the first entry with this id.
    pub(super) async fn commit(
        &self,
        by: Option<String>,
        id: u64,
        action: Action,
    ) -> Result<Result<Outcome, Refusal>, CallError> {
        // Kafka's epochs follow this date, so one wrong clock must not set it.
        let mut entry = self.catalog().entry(id, self.setup.security.clocks().date(), action);
        entry.by = by;
        let record = entry.encode();
        if record.len() > RECORD_SIZE_MAX {
            return Err(channel::too_large().into());
        }
        let client = self.within(self.client()).await?;
        // After a recovery, entries may follow only a position that is on disk.
        self.within(self.until(|| self.is_attached())).await?;
        let (waiter, applied) = oneshot::channel();
        self.waiters.borrow_mut().entry(id).or_default().push(waiter);
        let append = async {
            match client.append(CATALOG_NAME, record).await {
                client::Outcome::NotCommitted(NotCommittedReason::DiskFull) => {
                    self.unavailable_because("the disk of the catalog's leader is full")
                }
                client::Outcome::NotCommitted(NotCommittedReason::Overloaded) => {
                    self.unavailable_because("the catalog's leader is overloaded")
                }
                client::Outcome::NotCommitted(_) => self.unavailable(),
                _ => {
                    sleep(TIMEOUT).await;
                    CallError::Unknown
                }
            }
        };
        let error = tokio::select! {
            result = applied => return result.map_err(|_| CallError::Unknown),
            error = append => error,
        };
        self.waiters.borrow_mut().retain(|_, waiters| waiters.iter().any(|it| !it.is_closed()));
        Err(error)
    }

    pub(super) fn is_attached(&self) -> bool {
        self.stuck.get().is_none() && self.published().revision >= self.first_usable_revision
    }

    /// Waits until the catalog has started.
    pub(super) async fn started(&self) -> Result<(), CallError> {
        self.within(self.until(|| self.catalog().topology().is_founded() && self.is_attached()))
            .await
    }

    /// Waits until the cluster takes writes.
    pub(super) async fn writable(&self) -> Result<(), CallError> {
        self.within(self.until(|| self.catalog().topology().takes_writes() && self.is_attached()))
            .await
    }

    /// Waits until this node has applied every entry that was committed before the call.
    pub(super) async fn catch_up(&self) -> Result<(), CallError> {
        let mut is_behind = false;
        let wait = async {
            self.started().await?;
            let end = self.client().await.end_offset(CATALOG_NAME).await;
            let end = end.map_err(|_| self.unavailable())?;
            is_behind = true;
            self.until(|| self.catalog().offset() >= end).await;
            Ok(())
        };
        match timeout(TIMEOUT, wait).await {
            Ok(result) => result,
            Err(_) if is_behind => {
                Err(self.unavailable_because("the node is catching up with the catalog"))
            }
            Err(_) => Err(self.unavailable()),
        }
    }

    pub(super) async fn within<T>(&self, future: impl Future<Output = T>) -> Result<T, CallError> {
        timeout(TIMEOUT, future).await.map_err(|_| self.unavailable())
    }

    /// Why this node cannot follow or store the catalog, if it cannot.
    pub(super) fn own_problem(&self) -> Option<String> {
        let stuck = self.stuck.get().map(|it| it.to_string());
        let problem = stuck.or_else(|| self.publish_error.borrow().clone())?;
        Some(format!("{}: {problem}", self.setup.identity.node_name))
    }

    fn unavailable_because(&self, reason: &str) -> CallError {
        CallError::Unavailable(self.own_problem().unwrap_or_else(|| reason.into()))
    }

    fn unavailable(&self) -> CallError {
        let catalog = self.catalog();
        let awaits_level = catalog.topology().is_founded() && !catalog.topology().takes_writes();
        self.unavailable_because(if awaits_level { AWAITS_LEVEL } else { NO_QUORUM })
    }
}
