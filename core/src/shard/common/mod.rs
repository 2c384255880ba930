//! Types that all components share. Nothing here depends on a component.

mod backoff;
mod backpressure;
mod batches;
mod blocks;
mod context;
mod counters;
mod elections;
mod encoder;
mod pace;
mod samples;
mod slot;
mod stages;
mod timings;

pub(super) use backoff::Backoff;
pub use backpressure::{Backpressure, Cause};
pub(super) use blocks::{
    BlockRange, BlockRef, FetchFailure, are_linked, check_blocks, describe_failures,
    have_all_failed, trusted_blocks, valid_blocks,
};
pub(super) use context::{Context, earliest};
pub use counters::{Counters, Histogram, ReadCacheUsage};
pub use elections::{Election, ElectionCause};
pub(super) use encoder::Encoder;
pub(super) use pace::{PIECES_PER_SECOND, Pace, rate_of, scale, time_for};
pub(super) use samples::Samples;
pub(super) use slot::{Cursor, Slot, SlotMap, SlotQueue, SlotSet};
pub(super) use stages::{Arrival, Commit};
pub use timings::{Part, Row, Timings};

/// Borrows a component's state together with the state of its dependencies.
///
/// This is the dependency table: a component can borrow another only if it holds all of that row.
macro_rules! borrow {
    ($from:ident, Replicas) => { borrow!($from, Replicas: replicas) };
    ($from:ident, Peers) => { borrow!($from, Peers: peers replicas) };
    ($from:ident, Reader) => { borrow!($from, Reader: reader replicas) };
    ($from:ident, Storage) => { borrow!($from, Storage: storage reader replicas) };
    ($from:ident, Requests) => { borrow!($from, Requests: requests storage reader replicas) };
    ($from:ident, Transfer) => { borrow!($from, Transfer: transfer storage reader peers replicas) };
    ($from:ident, Repair) => { borrow!($from, Repair: repair transfer storage reader peers replicas) };
    ($from:ident, Replication) => {
        borrow!($from, Replication: replication repair transfer storage reader peers replicas)
    };
    ($from:ident, $component:ident: $($state:ident)+) => {
        $component { cx: &mut $from.cx, $($state: &mut $from.$state),+ }
    };
}

/// Defines one method for each component that a type calls.
macro_rules! calls {
    ($($method:ident: $component:ident),+) => {
        $(fn $method(&mut self) -> $component<'_> { borrow!(self, $component) })+
    };
}
