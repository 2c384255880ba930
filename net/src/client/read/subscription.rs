//! Follows a log that the client's own node leads, without a request for each page.

use ringwood_core::client::{FetchedBlocks, Isolation};
use ringwood_core::id::{GroupId, Offset};
use tokio::sync::mpsc;

use super::{Page, ReadRequest};
use crate::client::queue::Command;
use crate::client::{Client, ReadMode};

/// One reply to a subscription, or its end.
#[doc(hidden)]
#[derive(Debug)]
pub struct Update {
    pub log: GroupId,
    pub isolation: Isolation,
    pub(in crate::client) token: u64,
    /// `None` at the end.
    pub(in crate::client) blocks: Option<FetchedBlocks>,
}

/// Dropping it ends the subscription.
#[doc(hidden)]
#[derive(Debug)]
pub struct Subscription {
    client: Client,
    log: GroupId,
    token: u64,
    /// Where the next page starts.
    from: u64,
}

impl Client {
    /// Sends `updates` the log's bounds at once, and then each change of them with the new blocks. Those refer to the
    /// node's cache. The subscription ends unless this client's own node leads the log.
    #[doc(hidden)]
    #[must_use]
    pub fn subscribe(
        &self,
        log: GroupId,
        from: u64,
        isolation: Isolation,
        updates: mpsc::UnboundedSender<Update>,
    ) -> Subscription {
        let command = Command::Subscribe { group: log, from: Offset(from), isolation, updates };
        Subscription { client: self.clone(), log, token: self.shared().command(command), from }
    }
}

impl Subscription {
    /// False for an update of an earlier subscription to the same log.
    #[must_use]
    pub fn owns(&self, update: &Update) -> bool {
        update.token == self.token
    }

    /// The request that the next page answers.
    #[must_use]
    pub fn request(&self, isolation: Isolation) -> ReadRequest {
        let request = ReadRequest::new(self.from, 0);
        ReadRequest { mode: ReadMode::Committed, isolation, fails_fast: true, ..request }
    }

    /// The page of an update, which may stop before the log's end. `None` if the subscription has ended.
    pub fn take_page(&mut self, update: Update) -> Option<Page> {
        assert!(self.owns(&update), "the update is of this subscription");
        let page = Page::stored(self.log, self.request(update.isolation), update.blocks?);
        self.from = match update.isolation {
            Isolation::Committed => page.bounds.stable_end,
            _ => page.bounds.end,
        };
        Some(page)
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.client.shared().command(Command::Cancel { group: Some(self.log), token: self.token });
    }
}
