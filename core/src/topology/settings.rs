//! When a node may delete records by a log's retention or compaction.

/// Which topology has the current limits. They may have been lifted in a revision that the node lacks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Settings {
    /// Any from this revision on.
    Needs(u64),
    /// The node has not read the catalog to its end since it started.
    #[default]
    Unconfirmed,
}

impl Settings {
    /// The same after a peer has announced this [`restriction_revision`](super::Topology::restriction_revision).
    #[must_use]
    pub fn with_announced(self, revision: u64) -> Self {
        self.max(Self::Needs(revision))
    }

    /// Whether the limits in the topology of this revision apply.
    #[must_use]
    pub fn may_delete(self, revision: u64) -> bool {
        self <= Self::Needs(revision)
    }
}

#[cfg(test)]
mod tests {
    use super::Settings::{Needs, Unconfirmed};

    #[test]
    fn deletion_waits_for_the_catalog_and_for_what_peers_announce() {
        assert!(!Unconfirmed.with_announced(0).may_delete(u64::MAX));
        for (read, announced) in [(5, 3), (3, 5)] {
            let settings = Needs(read).with_announced(announced);
            assert_eq!([4, 5].map(|it| settings.may_delete(it)), [false, true]);
        }
    }
}
