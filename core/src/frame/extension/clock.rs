//! What a shard's clocks say.

use rkyv::{Archive, Deserialize, Serialize};

use crate::limits::GROUP_COUNT_MAX;

/// A log has at most two age limits: the total one and the local one.
pub(crate) const AGED_COUNT_MAX: usize = 2 * GROUP_COUNT_MAX;

/// Goes to each peer once a second.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct ClockReport {
    /// The sender's wall clock, in milliseconds since 1970; 0 if unknown.
    pub time: u64,
    /// Its monotonic clock.
    pub sent_at: u64,
    /// The latest `sent_at` that it has received from this peer; 0 if none.
    pub echo: u64,
    /// The records that it would let go, in logs that the receiver leads.
    pub aged: Vec<Aged>,
}

/// An element of [`ClockReport`].
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct Aged {
    /// The records below this offset are committed, and have reached the age.
    pub end: u64,
    /// The age.
    pub seconds: u64,
    /// The log's group.
    pub group: u32,
}
