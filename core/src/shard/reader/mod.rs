//! Reads blocks from the tail cache, the journal or segments.
//!
//! A read that memory can serve returns its result at once. Any other ends with a [`ReadEvent`].

mod found;
mod load;
mod locate;
mod purpose;
mod read_ahead;

pub(super) use found::{Found, cached, same_run};
pub(super) use load::ReadResult;
pub(super) use locate::{Corruption, Job, Want};
pub(super) use purpose::{
    BlockQuery, ChecksumReport, FetchRequest, HeadLoad, Origin, Purpose, RawPurpose, Recipient,
};

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::LoadId;
use super::common::{Context, Slot};
use super::replicas::ReplicasState;
use crate::limits::LOAD_COUNT_MAX;
use load::Pending;
use read_ahead::ReadAhead;

#[derive(Debug)]
pub(super) enum ReadEvent {
    /// A read met a corrupt block. Its result is reported as well.
    Corrupt(Corruption),
    Blocks(Purpose, ReadResult),
    Bytes(RawPurpose, Bytes),
}

#[derive(Debug, Default)]
pub(super) struct ReaderState {
    last_id: u64,
    in_flight: BTreeMap<LoadId, (Slot, Pending)>,
    ahead: ReadAhead,
    events: VecDeque<(Slot, ReadEvent)>,
}

impl ReaderState {
    pub(super) fn event_count(&self) -> usize {
        self.events.len()
    }

    pub(super) fn next_event(&mut self) -> Option<(Slot, ReadEvent)> {
        self.events.pop_front()
    }

    pub(super) fn is_reading(&self) -> bool {
        !self.in_flight.is_empty()
    }

    pub(super) fn is_reading_group(&self, slot: Slot) -> bool {
        self.in_flight.values().any(|(of, _)| *of == slot) || self.ahead.is_serving(slot)
    }

    pub(super) fn remove_group(&mut self, slot: Slot) {
        self.ahead.remove_group(slot);
    }

    /// Whether client reads must wait, so that peers and segment writes keep their share.
    pub(super) fn is_busy(&self) -> bool {
        self.in_flight.len() >= LOAD_COUNT_MAX
    }

    /// `replica_count` is the number of replicas, on all nodes, of this shard's logs.
    #[cfg(feature = "sim")]
    pub(super) fn assert_invariants(&self, shape: &super::Shape, replica_count: usize) {
        // Beyond the clients' limit: one read per replica, scrub, rebuild and read-ahead stream.
        let internal = replica_count + 2 + crate::limits::AHEAD_STREAM_COUNT_MAX;
        assert!(
            self.in_flight.len() <= LOAD_COUNT_MAX + internal,
            "reads exceed their limit"
        );
        assert!(
            self.ahead.size() <= ReadAhead::size_max(shape),
            "read-ahead exceeds its limit"
        );
    }
}

/// This component and its dependencies, borrowed for a call.
pub(super) struct Reader<'a> {
    pub(super) cx: &'a mut Context,
    pub(super) reader: &'a mut ReaderState,
    pub(super) replicas: &'a mut ReplicasState,
}
