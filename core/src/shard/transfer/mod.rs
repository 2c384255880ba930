//! Bulk transfer of stored blocks and snapshots between replicas, for catch-up and repair.
//!
//! Fetched blocks are validated against their checksum chain before they are reported.

mod allowance;
mod chunks;
mod fetch;
mod fragments;
mod room;
mod serve;
mod snapshot;
mod timeout;

pub(super) use fetch::{Fetched, Requester};
pub(super) use fragments::Incoming;
pub(super) use snapshot::Snapshot;
pub(super) use timeout::FETCH_TIMEOUT;

use std::collections::VecDeque;

use super::common::{Context, Slot, earliest};
use super::peers::PeersState;
use super::reader::{Reader, ReaderState};
use super::replicas::{Replicas, ReplicasState};
use super::storage::{Storage, StorageState};
use crate::frame::peer::ArchivedFragment;
use crate::id::{Nanos, NodeId};
use chunks::Chunks;
use fetch::Fetches;
use fragments::Fragments;
use room::Rooms;

#[derive(Debug)]
pub(super) struct TransferState {
    pub(super) fragments: Fragments,
    pub(super) rooms: Rooms,
    fetches: Fetches,
    chunks: Chunks,
    /// Fetches that have ended.
    events: VecDeque<(Slot, Requester, Fetched)>,
}

impl TransferState {
    pub(super) fn new(now: Nanos, generation: u64) -> Self {
        Self {
            fragments: Fragments::default(),
            rooms: Rooms::default(),
            fetches: Fetches::new(generation),
            chunks: Chunks::new(now),
            events: VecDeque::new(),
        }
    }

    pub(super) fn event_count(&self) -> usize {
        self.events.len()
    }

    pub(super) fn next_event(&mut self) -> Option<(Slot, Requester, Fetched)> {
        self.events.pop_front()
    }

    pub(super) fn on_connected(&mut self, now: Nanos, peer: NodeId, round_trip: Nanos) {
        self.chunks.on_connected(now, peer, round_trip);
    }

    /// A peer has reported the partial blocks that it holds.
    pub(super) fn on_fragments(&mut self, from: NodeId, fragments: &[ArchivedFragment]) {
        self.fragments.on_report(from, fragments);
        self.chunks.on_fragment_report(from);
    }

    /// Whether no blocks are being fetched or sent.
    pub(super) fn is_idle(&self) -> bool {
        self.fetches.list.is_empty() && self.chunks.is_idle()
    }

    pub(super) fn deadline(&self) -> Option<Nanos> {
        earliest([self.fetches.deadline(), self.chunks.deadline(&self.rooms)])
    }

    #[cfg(feature = "sim")]
    pub(super) fn assert_invariants(&self) {
        let is_full = self.fetches.list.len() >= crate::limits::ASK_COUNT_MAX;
        assert!(is_full || self.fetches.waiting.is_empty(), "a fetch that could start is queued");
    }
}

/// This component and its dependencies, borrowed for a call.
pub(super) struct Transfer<'a> {
    pub(super) cx: &'a mut Context,
    pub(super) transfer: &'a mut TransferState,
    pub(super) storage: &'a mut StorageState,
    pub(super) reader: &'a mut ReaderState,
    pub(super) peers: &'a mut PeersState,
    pub(super) replicas: &'a mut ReplicasState,
}

impl Transfer<'_> {
    calls! { replicas: Replicas, reader: Reader, storage: Storage }

    /// Whether the log is moving under the operator's rate limit. Only its leader may then send old
    /// blocks: a pull would time out while it waits.
    pub(super) fn is_move_limited(&self, slot: Slot) -> bool {
        let log = self.replicas.groups[slot].log();
        self.cx.topology.move_rate_limit.is_some() && log.epoch != log.settled.epoch
    }

    pub(super) fn remove_group(&mut self, slot: Slot) {
        self.transfer.chunks.remove_group(slot);
        self.transfer.rooms.remove_group(slot);
        self.cancel_fetches(slot);
    }
}
