//! Lets appends skip the work that only needs doing every few milliseconds.
//!
//! A turn that has had only appends, their replication and journal writes is *short*: it writes and sends, and
//! runs no other component. That delays their work by a bounded time. Those inputs and heartbeats also leave a
//! sleeping group asleep.

use super::input::Input;
use super::{Shard, Shutdown};
use crate::frame::{Kind, extension};
use crate::id::{Lsn, Nanos};
use crate::limits::SECTOR_SIZE;

/// A full turn follows a short one within this time.
const INTERVAL: Nanos = Nanos::from_millis(4);

/// A full turn is also due when the journal has grown by this part of a file, or by a few writes.
const FILE_PART: u64 = 64;
const GROWTH_MIN: u64 = 4 * SECTOR_SIZE as u64;

#[derive(Debug, Default)]
pub(super) struct Upkeep {
    pub(super) is_deferred: bool,
    /// Turns may be short until then. Any other input ends that.
    pub(super) short_until: Nanos,
    /// Turns may be short until the journal is durable up to here.
    short_below: Lsn,
}

/// How much of a turn an input needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Need {
    ShortTurn,
    /// A full turn, in which the input's groups may sleep on.
    FullTurn,
    /// A full turn that visits the input's groups.
    Visit,
}

impl Need {
    pub(super) fn of(input: &Input<'_>) -> Self {
        match input {
            Input::Stored(_)
            | Input::Message(_, extension::Message::FollowerTimes(_))
            | Input::ReadCacheSize(_)
            | Input::Slab(_)
            | Input::CannotShare
            | Input::SlowFrame
            | Input::Time(..)
            | Input::LinkRoom(..)
            | Input::SharedUsage(_)
            | Input::Expanded(..)
            | Input::OutsiderAlarms(_)
            | Input::CertificateAlarm(_)
            | Input::ArchiveAlarms(_) => Self::ShortTurn,
            Input::Frame { frame, .. } => match frame.kind() {
                Kind::Append | Kind::AppendEntries | Kind::AppendEntriesAck => Self::ShortTurn,
                Kind::Heartbeat | Kind::HeartbeatAck => Self::FullTurn,
                _ => Self::Visit,
            },
            _ => Self::Visit,
        }
    }
}

impl Shard {
    /// Whether the turn would be short, if it ended now.
    #[must_use]
    pub fn is_turn_short(&self, now: Nanos) -> bool {
        now < self.upkeep.short_until
            && self.replicas.groups.are_all_asleep()
            && self.replicas.journal.durable() < self.upkeep.short_below
    }

    /// With a full disk, admission needs exact totals.
    pub(super) fn may_defer(&self) -> bool {
        self.upkeep.is_deferred && self.replicas.full_nodes.is_empty()
    }

    /// Ends a full turn, after which the components have work at `deadline`.
    pub(super) fn plan_upkeep(&mut self, deadline: Nanos) {
        let now = self.cx.now;
        let growth = GROWTH_MIN.max(self.cx.shape.ring.file_size / FILE_PART);
        self.upkeep.short_below = Lsn(self.replicas.journal.durable().0 + growth);
        self.cx.deadline = deadline.max(now);
        // Catch-up advances with each acknowledgement and write.
        let is_calm = self.may_defer()
            && self.shutdown == Shutdown::Running
            && self.transfer.is_idle()
            && self.replication.is_idle();
        self.upkeep.short_until = match is_calm {
            true => deadline.min(now.after(INTERVAL)),
            false => now,
        };
    }
}
