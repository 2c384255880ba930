//! Retries of appends that are stored but not committed. They are answered on commit.

use super::readmission::Sender;
use crate::id::{ConnectionId, Index, Offset, RequestId};
use crate::limits::{PRODUCER_COUNT_MAX, RETRY_COUNT_MAX};
use crate::shard::common::Arrival;

/// A client that waits for its append to be committed.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Ack {
    pub(super) index: Index,
    pub(super) connection: ConnectionId,
    pub(super) request: RequestId,
    /// The offset of the append's first record.
    pub(super) offset: Offset,
    /// About the bytes that it added to the journal; 0 for a retry or a request without records.
    pub(super) size: u32,
    /// The request has arrived in a batch frame.
    pub(super) is_batched: bool,
    pub(super) arrival: Arrival,
}

#[derive(Debug, Default)]
pub(super) struct Retries {
    list: Vec<Ack>,
    /// Senders of an apparent retry that held different records. The appends they pipelined behind
    /// it must be refused too, even if one happens to have the next sequence.
    conflicts: Vec<Sender>,
}

impl Retries {
    pub(super) fn add_conflict(&mut self, sender: Sender) {
        if self.has_conflict(sender) {
            return;
        }
        if self.conflicts.len() == PRODUCER_COUNT_MAX {
            self.conflicts.remove(0);
        }
        self.conflicts.push(sender);
    }

    pub(super) fn has_conflict(&self, sender: Sender) -> bool {
        self.conflicts.contains(&sender)
    }

    /// Returns false at the limit, since a client can retry without bound.
    pub(super) fn push(&mut self, ack: Ack) -> bool {
        let has_space = self.list.len() < RETRY_COUNT_MAX;
        if has_space {
            self.list.push(ack);
        }
        has_space
    }

    pub(super) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    pub(super) fn take_through(&mut self, index: Index) -> Vec<Ack> {
        self.list.extract_if(.., |ack| ack.index <= index).collect()
    }

    pub(super) fn take_all(&mut self) -> Vec<Ack> {
        std::mem::take(&mut self.list)
    }

    pub(super) fn forget_connection(&mut self, connection: ConnectionId) {
        self.list.retain(|ack| ack.connection != connection);
        self.conflicts.retain(|sender| sender.connection != connection);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ack(index: u64, connection: u64) -> Ack {
        Ack { index: Index(index), connection: ConnectionId(connection), ..Ack::default() }
    }

    #[test]
    fn waiting_retries_are_bounded() {
        let mut retries = Retries::default();
        for number in 0..RETRY_COUNT_MAX as u64 {
            assert!(retries.push(ack(number % 8, number % 2)));
        }
        assert!(!retries.push(ack(1, 1)));
        retries.forget_connection(ConnectionId(1));
        assert!(retries.push(ack(9, 3)));
        let taken = retries.take_through(Index(8));
        assert_eq!(taken.len(), RETRY_COUNT_MAX / 2);
        assert!(taken.iter().all(|ack| ack.connection == ConnectionId(0)));
        assert_eq!(retries.take_all().len(), 1);
        assert!(retries.is_empty());
    }
}
