//! Writes to the catalog log, and reads it linearizably.

use ringwood_core::catalog::call::CallError;
use ringwood_core::catalog::{Action, Outcome, Refusal};
use ringwood_core::limits::RECORD_SIZE_MAX;
use ringwood_core::topology::CATALOG_NAME;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::{Control, TIMEOUT};
use crate::client::{self, channel};
use crate::clock;

impl Control {
    /// Commits an entry, and waits until this node has applied it.
    pub(super) async fn propose(&self, id: u64, action: Action) -> Result<Outcome, CallError> {
        self.propose_as(None, id, action).await
    }

    /// Like [`propose`](Self::propose), with an author for the history.
    pub(super) async fn propose_as(
        &self,
        by: Option<String>,
        id: u64,
        action: Action,
    ) -> Result<Outcome, CallError> {
        let mut entry = self.catalog().entry(id, clock::date(), action);
        entry.by = by;
        let record = entry.encode();
        if record.len() > RECORD_SIZE_MAX {
            return Err(channel::too_large().into());
        }
        let client = self.within(self.client()).await?;
        // After a recovery, entries may follow only a position that is on disk.
        self.within(self.until(|| self.is_attached())).await?;
        let (waiter, mut applied) = oneshot::channel();
        self.waiters
            .borrow_mut()
            .entry(id)
            .or_default()
            .push(waiter);
        let outcome = tokio::select! {
            Ok(result) = &mut applied => return Ok(result?),
            outcome = client.append(CATALOG_NAME, record) => outcome,
        };
        let error = match outcome {
            client::Outcome::NotCommitted(_) => self.unavailable(),
            _ => match timeout(TIMEOUT, &mut applied).await {
                Ok(Ok(result)) => return Ok(result?),
                _ => CallError::Unknown,
            },
        };
        drop(applied);
        self.waiters
            .borrow_mut()
            .retain(|_, waiters| waiters.iter().any(|it| !it.is_closed()));
        Err(error)
    }

    pub(super) fn is_attached(&self) -> bool {
        self.stuck.get().is_none() && self.published().revision >= self.first_usable_revision
    }

    /// Waits until the catalog has started.
    pub(super) async fn started(&self) -> Result<(), CallError> {
        if !self.catalog().is_enabled() {
            return Err(Refusal::not_upgraded().into());
        }
        self.within(self.until(|| self.catalog().topology().has_catalog() && self.is_attached()))
            .await
    }

    /// Waits until this node has applied every entry that was committed before the call.
    pub(super) async fn catch_up(&self) -> Result<(), CallError> {
        if !self.catalog().is_enabled() {
            return Ok(());
        }
        let wait = async {
            self.started().await?;
            let end = self
                .client()
                .await
                .end_offset(CATALOG_NAME)
                .await
                .map_err(|_| self.unavailable())?;
            self.until(|| self.catalog().offset() >= end).await;
            Ok(())
        };
        self.within(wait).await?
    }

    pub(super) async fn within<T>(&self, future: impl Future<Output = T>) -> Result<T, CallError> {
        timeout(TIMEOUT, future)
            .await
            .map_err(|_| self.unavailable())
    }

    pub(super) fn unavailable(&self) -> CallError {
        let own = self
            .stuck
            .get()
            .map(|it| it.to_string())
            .or_else(|| self.publish_error.borrow().clone());
        CallError::Unavailable(match own {
            Some(problem) => format!("{}: {problem}", self.setup.identity.node_name),
            None if self.is_following.get() && !self.catalog().topology().has_catalog() => {
                "the catalog has not started; upgrade every node, then run 'ringwood cluster upgrade'".into()
            }
            None => "the catalog has no quorum".into(),
        })
    }
}
