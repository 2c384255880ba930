//! A queued rebuild, and why its last attempt failed.

use crate::id::{Index, Nanos, NodeId};
use crate::shard::Shortage;
use crate::shard::common::{Backoff, BlockRange, FetchFailure, Slot, describe_failures};
use crate::shard::replicas::Group;
use crate::topology::Topology;

/// Each attempt reads the whole file.
const RETRY_DELAY_MAX: Nanos = Nanos::from_millis(320_000);

#[derive(Clone, Debug)]
pub(crate) struct RebuildTask {
    pub(crate) slot: Slot,
    pub(crate) number: u32,
    /// Where the corruption was found.
    pub(super) byte: u64,
    pub(super) backoff: Backoff,
    /// It waits for a segment write to finish, and blocks the next one.
    pub(super) is_held: bool,
    /// The head's state does not fit in the file.
    pub(super) omits_state: bool,
    refused: Option<RebuildError>,
}

#[derive(Clone, Debug)]
pub(super) enum RebuildError {
    Unavailable(BlockRange, Vec<(NodeId, FetchFailure)>),
    Short(Shortage),
    /// The new file exceeds the old size.
    Large,
    /// Two reads of the file differed.
    Changed,
}

impl RebuildTask {
    pub(super) fn new(slot: Slot, number: u32, byte: u64) -> Self {
        Self {
            slot,
            number,
            byte,
            backoff: Backoff::default(),
            is_held: false,
            omits_state: false,
            refused: None,
        }
    }

    pub(super) fn postpone(&mut self, now: Nanos, why: RebuildError) {
        self.is_held = false;
        self.backoff.fail(now, RETRY_DELAY_MAX);
        self.refused = Some(why);
    }

    /// Whether the last attempt failed for blocks that no peer supplied.
    pub(crate) fn lacks_blocks(&self) -> bool {
        matches!(self.refused, Some(RebuildError::Unavailable(..)))
    }

    /// `None` before the first failed attempt.
    pub(super) fn alarm(&self, topology: &Topology, group: &Group) -> Option<String> {
        let log = group.name();
        let (number, byte) = (self.number, self.byte);
        let text = match self.refused.as_ref()? {
            RebuildError::Unavailable(range, failures) => {
                let last = range.last;
                let which = match range.first {
                    Index(0) => format!("up to {last}"),
                    first => format!("{first} to {last}"),
                };
                let mut text = format!(
                    "log {log}: blocks {which} are lost in segment {number}, damaged at byte {byte}"
                );
                if let Some(offset) = group.segments().offset_after(last) {
                    text += &group.describe_loss(offset);
                }
                text + &describe_failures(topology, failures)
            }
            RebuildError::Short(shortage) => {
                let why = match shortage {
                    Shortage::Space => "the disk is full",
                    Shortage::Descriptors => "no file descriptor is left",
                    Shortage::Memory => "the kernel is short of memory",
                };
                format!(
                    "log {log}: segment {number}, damaged at byte {byte}, cannot be rebuilt: {why}"
                )
            }
            RebuildError::Large => format!(
                "log {log}: segment {number}, damaged at byte {byte}, will be rebuilt \
                 without its snapshot, which does not fit"
            ),
            RebuildError::Changed => format!(
                "log {log}: segment {number}, damaged at byte {byte}, returned different \
                 data on a second read"
            ),
        };
        Some(text)
    }
}
