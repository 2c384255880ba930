//! Lets appends skip the work that only needs doing every few milliseconds.
//!
//! A turn that has had only appends, their replication and journal writes is *short*: it writes and sends, and
//! runs no other component. Those inputs and heartbeats also leave a sleeping group asleep. Such groups are
//! reviewed together, so a busy log pays for that once in many appends. Both only delay work, by a bounded time.

use super::common::Cursor;
use super::input::Input;
use super::{Shard, Shutdown};
use crate::frame::Kind;
use crate::id::{Lsn, Nanos};
use crate::limits::SECTOR_SIZE;

/// A full turn follows a short one within this time.
const INTERVAL: Nanos = Nanos::from_millis(4);

/// A review waits this much longer for each changed group, up to a limit.
const DELAY_PER_GROUP: Nanos = Nanos::from_micros(32);
const DELAY_MAX: Nanos = Nanos::from_millis(32);

/// A review is also due when the journal has grown by this part of a file, or by a few writes.
const FILE_PART: u64 = 64;
const GROWTH_MIN: u64 = 4 * SECTOR_SIZE as u64;

/// With many changed groups, the delay and the growth are multiplied. Each group would otherwise be reviewed
/// after each of its appends.
const GROUPS_PER_FACTOR: u64 = 128;
const FACTOR_MAX: u64 = 4;

#[derive(Debug, Default)]
pub(super) struct Upkeep {
    pub(super) is_deferred: bool,
    /// Turns may be short until then. Any other input ends that.
    pub(super) short_until: Nanos,
    /// The first full turn since the last review that has left a group unreviewed.
    waits_since: Option<Nanos>,
    review_lsn: Lsn,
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
            Input::Stored(_) => Self::ShortTurn,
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
    #[doc(hidden)]
    #[must_use]
    pub fn is_turn_short(&self, now: Nanos) -> bool {
        now < self.upkeep.short_until
            && self.replicas.groups.are_all_asleep()
            && self.replicas.journal.durable() < self.upkeep.review_lsn
    }

    /// With a full disk, admission needs exact totals.
    pub(super) fn may_defer(&self) -> bool {
        self.upkeep.is_deferred && self.replicas.full_nodes.is_empty()
    }

    fn review_at(&self, since: Nanos) -> Nanos {
        let delay = DELAY_PER_GROUP.0 * self.replicas.groups.unreviewed_count();
        since.after(Nanos(delay.clamp(INTERVAL.0, DELAY_MAX.0) * self.review_factor()))
    }

    fn review_factor(&self) -> u64 {
        (self.replicas.groups.unreviewed_count() / GROUPS_PER_FACTOR).clamp(1, FACTOR_MAX)
    }

    /// Plans the sleep of the changed groups again, or wakes them, if that is due.
    pub(super) fn review_groups(&mut self) {
        let (now, durable) = (self.cx.now, self.replicas.journal.durable());
        let is_due = self.upkeep.waits_since.is_some_and(|it| self.review_at(it) <= now);
        if is_due || durable >= self.upkeep.review_lsn || !self.may_defer() {
            self.upkeep.waits_since = None;
            self.upkeep.review_lsn = Lsn(durable.0
                + GROWTH_MIN.max(self.cx.shape.ring.file_size / FILE_PART) * self.review_factor());
            let mut cursor = Cursor::default();
            while let Some(slot) = self.replicas.groups.take_unreviewed(&mut cursor) {
                self.recheck(slot);
            }
        }
    }

    /// Ends a full turn, after which the components have work at `deadline`.
    pub(super) fn plan_upkeep(&mut self, mut deadline: Nanos) {
        let now = self.cx.now;
        if self.replicas.groups.unreviewed_count() > 0 {
            let since = *self.upkeep.waits_since.get_or_insert(now);
            deadline = deadline.min(self.review_at(since));
        }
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
