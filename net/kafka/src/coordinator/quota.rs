//! Divides the memory for groups, and that for transactional ids, among users.

use std::collections::BTreeMap;

/// The default for each of the two. What is stored is loaded even if it exceeds the limit.
pub(crate) const GROUP_STATE_MAX: usize = 96 << 20;

/// The user whose quota a group counts against. `None` stands for clients without a user, and for
/// the groups that release 0.1.1 stored.
pub(super) type Owner = Option<String>;

#[derive(Debug)]
pub(super) struct Usage {
    pub(super) limit: usize,
    total: usize,
    by_owner: BTreeMap<Owner, usize>,
}

impl Default for Usage {
    fn default() -> Self {
        Self { limit: GROUP_STATE_MAX, total: 0, by_owner: BTreeMap::new() }
    }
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
    pub(super) fn allows(
        &self,
        owner: &Owner,
        adopted: usize,
        growth: usize,
        is_new: bool,
    ) -> bool {
        let own = self.of(owner) + adopted;
        own + growth <= self.share(owner, own, is_new)
    }

    /// Whether `owner` has used more than so many eighths of the memory in which it can create something.
    pub(super) fn exceeds(&self, owner: &Owner, eighths: usize) -> bool {
        let own = self.of(owner);
        own > self.share(owner, own, true) / 8 * eighths
    }

    /// A user gets three quarters of what the others leave, so some memory always remains for them.
    /// New groups and ids stop earlier, so that the existing ones can still grow.
    fn share(&self, owner: &Owner, own: usize, is_new: bool) -> usize {
        let mut limit = self.limit.saturating_sub(self.total - own);
        if owner.is_some() {
            limit -= limit / 4;
        }
        if is_new {
            limit -= limit / 8;
        }
        limit
    }
}
