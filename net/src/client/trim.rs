//! Trims, with or without a fencing token.

use ringwood_core::id::{GroupId, Offset};

use super::queue::Command;
use super::{AppendError, Client, FetchError};

impl Client {
    /// Discards the records before offset `before`. They are no longer served, and every replica
    /// deletes the segments that become empty. Idempotent. Returns the log's start offset, which is
    /// higher if it was already trimmed further.
    ///
    /// If the handle has a [fencing token](Self::with_token), the trim cannot take effect after a higher one.
    /// In a compacted log, that must be set with [`fence`](Self::fence), by a user who may trim.
    ///
    /// # Errors
    /// [`FetchError::BeyondEnd`] if `before` is past the committed end, or [`FetchError::StaleToken`]. Retries until
    /// the request timeout; after a timeout or connection error, the trim may still have been applied.
    pub async fn trim(&self, log: &str, before: u64) -> Result<u64, FetchError> {
        let group = self.known_id(log)?;
        // A trim of the kept part does not pass through the log that has the token.
        if self.has_kept_log(log) {
            Box::pin(self.check_token(log)).await?;
        }
        if let Some(compacted) = self.compacted(log, group) {
            return Box::pin(compacted.trim_both(before)).await;
        }
        let first = self.trim_group(group, before).await?;
        match self.compacted_below(log, group, first).await? {
            Some(compacted) => Box::pin(compacted.trim_both(before)).await,
            None => Ok(first),
        }
    }

    /// Fails if this handle has a token, and the log a higher one.
    pub(super) async fn check_token(&self, log: &str) -> Result<(), FetchError> {
        if self.token == 0 {
            return Ok(());
        }
        let read = tokio::time::timeout(self.shared().calls.timeout, self.raise_token(log, 0));
        match read.await.map_err(|_| FetchError::TimedOut)? {
            Err(AppendError::StaleToken { current }) if current > self.token => {
                Err(FetchError::StaleToken)
            }
            Ok(()) | Err(AppendError::StaleToken { .. }) => Ok(()),
            Err(AppendError::Denied) => Err(FetchError::Denied),
            // A read names the cause.
            Err(_) => self.end_offset(log).await.and(Err(FetchError::TimedOut)),
        }
    }

    pub(super) async fn trim_group(&self, group: GroupId, before: u64) -> Result<u64, FetchError> {
        let asked = self.shared().ask(Some(group), |answer| Command::Trim {
            group,
            before: Offset(before),
            fence: self.token,
            answer,
        });
        Ok(asked.await.ok_or(FetchError::Closed)??.0)
    }
}
