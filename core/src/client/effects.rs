//! The output of the client state machine: I/O for the caller to perform, and results to deliver.

use std::collections::VecDeque;

use bytes::Bytes;

use super::AppendError;
use super::fetched::FetchedBlocks;
use super::outcome::Outcome;
use super::requests::AskError;
use super::survey::NodeReport;
use crate::id::{ConnectionId, Offset};

/// An action for the caller to perform, or a result to deliver.
#[derive(Debug)]
pub enum Effect {
    /// Open a connection, then report `Input::Connected` or `Input::Closed`.
    Connect {
        /// The id of the new connection.
        connection: ConnectionId,
        /// `host:port`.
        address: String,
    },
    /// Send a frame, whole or not at all, after the earlier frames on the connection.
    Send {
        /// The connection to send on.
        connection: ConnectionId,
        /// The frame up to its payload.
        head: Bytes,
        /// The payload and its padding, in slices that are not copied.
        payload: Vec<Bytes>,
    },
    /// Close the connection, at any time. The client no longer sends on it and ignores its input.
    Close {
        /// The connection to close.
        connection: ConnectionId,
    },
    /// The result of `Client::cluster`, or the set of usable addresses, has changed.
    Welcomed,
    /// An append has finished.
    Appended {
        /// The token from `Client::submit`.
        token: u64,
        /// The outcome of the first record. The others have consecutive offsets.
        outcome: Outcome,
        /// The details of a failure, if there are any.
        error: Option<Box<AppendError>>,
    },
    /// A fetch has finished.
    Fetched {
        /// The token from `Client::fetch`.
        token: u64,
        /// The blocks, or the error.
        result: Result<FetchedBlocks, AskError>,
    },
    /// A trim has finished.
    Trimmed {
        /// The token from `Client::trim`.
        token: u64,
        /// The offset of the oldest retained record, or the error.
        result: Result<Offset, AskError>,
    },
    /// A leadership transfer has finished.
    Transferred {
        /// The token from `Input::Transfer`.
        token: u64,
        /// Whether the target became leader.
        result: Result<(), AskError>,
    },
    /// Every node has reported its status, failed or timed out.
    Surveyed {
        /// The token from `Input::Survey`.
        token: u64,
        /// One for each node.
        reports: Vec<NodeReport>,
    },
}

/// A FIFO queue of effects.
#[derive(Debug, Default)]
pub struct Effects {
    list: VecDeque<Effect>,
    /// Empty lists for the payloads of `Effect::Send`.
    pub(super) spare_payloads: Vec<Vec<Bytes>>,
}

impl Effects {
    /// No effects yet.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Removes and returns the oldest effect.
    #[inline]
    pub fn take_next(&mut self) -> Option<Effect> {
        self.list.pop_front()
    }

    /// Takes back the emptied payload of an `Effect::Send`, for a later one.
    #[inline]
    pub fn recycle(&mut self, payload: Vec<Bytes>) {
        if payload.is_empty() && payload.capacity() > 0 {
            self.spare_payloads.push(payload);
        }
    }

    /// Whether the queue is empty.
    #[must_use]
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    pub(super) fn count(&self) -> usize {
        self.list.len()
    }

    pub(super) fn push(&mut self, effect: Effect) {
        self.list.push_back(effect);
    }
}

impl Effect {
    pub(super) fn appended(token: u64, outcome: Outcome, error: Option<AppendError>) -> Self {
        Self::Appended { token, outcome, error: error.map(Box::new) }
    }
}
