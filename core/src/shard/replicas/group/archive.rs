//! The two starts of a log with [archived](crate::archive) records. Its trims give the start on the disks.

use super::Group;
use crate::archive::Archived;
use crate::id::{Index, Offset};

impl Group {
    /// The committed state of its objects.
    pub(crate) fn archived(&self) -> Option<&Archived> {
        self.producers.archived(self.raft.commit())
    }

    /// Whether this node leads, and knows everything that is committed.
    pub(crate) fn is_established(&self) -> bool {
        let raft = &self.raft;
        raft.is_leader() && self.tail().term_at(raft.commit()) == Some(raft.term())
    }

    /// The first offset that can be read. A replica that lags may give a lower one, but never a higher.
    pub(crate) fn start(&self) -> Offset {
        match self.archived() {
            Some(archived) => Offset(archived.start),
            // A snapshot can raise its trims before it has the block that archived those records.
            None if self.log.tiering.has_been_on() && !self.is_established() => Offset(0),
            None => self.trims.start(),
        }
    }

    /// About the bytes of the records that are only on the disks.
    pub(crate) fn unarchived_size(&self) -> u64 {
        match self.archived() {
            Some(it) if it.end() >= self.end_offset().0 => 0,
            Some(it) => self.untrimmed_size().min(self.size_after(Index(it.head.last.index))),
            None => self.untrimmed_size(),
        }
    }
}
