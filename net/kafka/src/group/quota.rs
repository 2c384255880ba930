//! Divides the memory for groups among users.

use std::collections::BTreeMap;

/// The groups' share of the listener's memory. Stored groups are loaded even if they exceed it.
pub(super) const GROUP_STATE_MAX: usize = 96 << 20;

/// The user whose quota a group counts against. `None` stands for clients without a user, and for
/// the groups that release 0.1.1 stored.
pub(super) type Owner = Option<String>;

#[derive(Debug, Default)]
pub(super) struct Usage {
    total: usize,
    by_owner: BTreeMap<Owner, usize>,
}

impl Usage {
    pub(super) fn total(&self) -> usize {
        self.total
    }

    fn of(&self, owner: &Owner) -> usize {
        self.by_owner.get(owner).copied().unwrap_or(0)
    }

    /// Replaces `before` bytes of an owner with `after`.
    pub(super) fn adjust(&mut self, owner: &Owner, before: usize, after: usize) {
        self.total = self.total - before + after;
        match self.of(owner) - before + after {
            0 => self.by_owner.remove(owner),
            size => self.by_owner.insert(owner.clone(), size),
        };
    }

    /// Whether `owner` may have `growth` more bytes, after it takes over `adopted` bytes of others.
    ///
    /// A user gets three quarters of what the others leave, so some memory always remains for them.
    /// New groups stop earlier, so that the existing ones can still replace their members.
    pub(super) fn allows(
        &self,
        owner: &Owner,
        adopted: usize,
        growth: usize,
        is_new: bool,
    ) -> bool {
        let own = self.of(owner) + adopted;
        let mut limit = GROUP_STATE_MAX.saturating_sub(self.total - own);
        if owner.is_some() {
            limit -= limit / 4;
        }
        if is_new {
            limit -= limit / 8;
        }
        own + growth <= limit
    }
}
