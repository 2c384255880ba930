//! The history of configurations in one replica's log.

use super::BlockId;
use crate::bugs::{self, Bug};
use crate::id::{Index, Term};
use crate::log::Tail;
pub(super) use crate::log::state::configuration::MEMBER_COUNT_MAX;
pub use crate::log::state::configuration::{Configuration, InvalidConfiguration};

/// A configuration and the block that holds it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ConfigurationEntry {
    /// The block's id. Index 0 and term 0 for the group's initial configuration.
    pub block: BlockId,
    /// The members, which take effect as soon as the block is appended.
    pub configuration: Configuration,
}

impl ConfigurationEntry {
    /// The configuration of an empty log.
    #[must_use]
    pub fn founding(configuration: Configuration) -> Self {
        let block = BlockId { index: Index(0), term: Term(0) };
        Self { block, configuration }
    }

    pub(super) fn is_newer_than(&self, other: &Self) -> bool {
        (self.block.term, self.block.index) > (other.block.term, other.block.index)
    }
}

/// The configuration at the tail's base, and every one in the tail.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct History {
    /// Oldest first.
    earlier: Vec<ConfigurationEntry>,
    /// Inline, because every commit reads it.
    latest: ConfigurationEntry,
}

impl History {
    pub(super) fn new(base: ConfigurationEntry) -> Self {
        Self { earlier: Vec::new(), latest: base }
    }

    pub(super) fn latest(&self) -> &ConfigurationEntry {
        &self.latest
    }

    /// The configuration in effect at `index`; `None` if it has been compacted away.
    pub(super) fn at(&self, index: Index) -> Option<&ConfigurationEntry> {
        self.earlier.iter().chain([&self.latest]).rfind(|entry| entry.block.index <= index)
    }

    /// The newest configuration known to be committed. A leader appends a configuration only after
    /// the previous one has committed, so only the latest depends on `commit`.
    pub(super) fn committed(&self, commit: Index) -> &ConfigurationEntry {
        let previous = self.earlier.last().filter(|_| self.latest.block.index > commit);
        previous.unwrap_or(&self.latest)
    }

    /// Records the configuration of a block that is already in `tail`.
    pub(super) fn push(&mut self, entry: ConfigurationEntry, tail: &Tail) {
        let BlockId { index, term } = entry.block;
        assert!(index > self.latest.block.index, "configurations arrive in log order");
        assert!(tail.term_at(index) == Some(term), "a configuration's block is in the log");
        self.earlier.push(std::mem::replace(&mut self.latest, entry));
    }

    pub(super) fn truncate_from(&mut self, index: Index) {
        while self.latest.block.index >= index && !bugs::is_on(Bug::TruncatedConfigurationKept) {
            self.latest = self.earlier.pop().expect("the base is never truncated");
        }
    }

    /// Drops the configurations that were replaced at or below `base`.
    pub(super) fn release_through(&mut self, base: Index) {
        let kept = self.at(base).expect("the base only advances").block.index;
        self.earlier.retain(|entry| entry.block.index >= kept);
    }
}
