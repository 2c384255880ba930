//! The rules that depend on the feature level.
//!
//! A node replays the catalog's entries since its stored copy, and each entry must have the effect that it had under the
//! release that wrote it. Recoveries and restores also start from states of older levels. No other code asks for a level
//! below [`Level::OLDEST`].

use super::{Action, Catalog, Check, Edit, Refusal};
use crate::topology::Level;

/// Level 2.
impl Catalog {
    /// Whether [requests](super::request) take effect at most once.
    pub(super) fn keeps_decisions(&self) -> bool {
        self.topology.level >= Level::V2
    }

    /// Whether Kafka's listeners have room for their leases and their log, when others have reached the limits.
    pub(super) fn reserves_for_listeners(&self) -> bool {
        self.topology.level >= Level::V2
    }

    pub(super) fn revokes_removed_nodes(&self) -> bool {
        self.topology.level >= Level::V2
    }

    pub(super) fn stores_wanted_counts(&self) -> bool {
        self.topology.level >= Level::V2
    }

    pub(super) fn moves_catalog_last(&self) -> bool {
        self.topology.level >= Level::V2
    }

    /// Refuses long log names or topic settings, named in the plural, in an entry of level 1.
    pub(super) fn require_level_2(&self, feature: &str) -> Result<(), Refusal> {
        if self.topology.level >= Level::V2 {
            return Ok(());
        }
        let reason = format!("{feature} need feature level 2");
        Err(Refusal::new(Check::NotUpgraded, reason, "try again"))
    }
}

/// Levels 3 to 6.
impl Catalog {
    /// Whether a recovery starts a new leader epoch in the logs that it forces.
    pub(super) fn has_leader_epochs(&self) -> bool {
        self.topology.level >= Level::V3
    }

    pub(super) fn has_identity(&self) -> bool {
        self.topology.level >= Level::V4
    }

    /// Whether a change of users and rights raises the restriction revision.
    pub(super) fn announces_revocations(&self) -> bool {
        self.topology.level >= Level::V4
    }

    /// Whether a new epoch is above those of a deleted log, and above those of another restore of the same backup.
    pub(super) fn avoids_earlier_epochs(&self) -> bool {
        self.topology.level >= Level::V4
    }

    /// Whether a change of retention or compaction raises the restriction revision.
    pub(super) fn announces_limits(&self) -> bool {
        self.topology.level >= Level::V5
    }

    /// Whether the epoch after an accepted loss is above those of the log's elections.
    pub(super) fn counts_terms_in_epochs(&self) -> bool {
        self.topology.level >= Level::V5
    }

    pub(super) fn records_topics(&self) -> bool {
        self.topology.level >= Level::V6
    }

    pub(super) fn records_copies(&self) -> bool {
        self.topology.level >= Level::V6
    }
}

impl Catalog {
    /// The entry that brings a founded catalog to [`Level::OLDEST`], if it is below that level. Any node may propose it.
    /// It never names a higher level, because that would end the rollback to the last release.
    #[must_use]
    pub fn raise(&self) -> Option<Action> {
        let level = Level::OLDEST;
        let is_due = self.topology.is_founded() && !self.topology.takes_writes();
        is_due.then(|| Action::Edit {
            version: self.version,
            summary: format!(
                "raise the feature level from {} to {}",
                self.topology.level.0, level.0
            ),
            edit: Edit::SetLevel { level },
        })
    }

    /// Applies a new level.
    pub(super) fn set_level(&mut self, level: Level) {
        let kept_decisions = self.keeps_decisions();
        let recorded_topics = self.records_topics();
        self.topology.level = self.topology.level.max(level);
        if self.keeps_decisions() && !kept_decisions {
            self.decisions = super::Decisions::starting(self.era());
        }
        if self.records_topics() && !recorded_topics {
            self.record_earlier_topics();
        }
    }
}
