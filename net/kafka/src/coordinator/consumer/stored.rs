//! What the log holds of a group with the `consumer` protocol.
//!
//! One record has all members that have changed. If it had only some, a failover could leave a
//! partition with its old owner and its new one.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Consumer, Consumers, Topic};
use crate::coordinator::classic::membership::Membership;

#[derive(Serialize, Deserialize)]
pub(crate) struct Stored {
    epoch: i32,
    needs_targets: bool,
    topics: BTreeMap<String, Topic>,
    /// `None` removes a member.
    members: BTreeMap<String, Option<Box<Consumer>>>,
}

impl Membership {
    /// Changes that precede the group's record in a snapshot are part of that, and are skipped.
    pub(in crate::coordinator) fn restore_consumers(&mut self, stored: Stored) {
        if let Some(group) = &mut self.consumers {
            group.restore(stored);
        }
        self.follow_consumers();
    }
}

impl Consumers {
    pub(in crate::coordinator) fn has_changes(&self) -> bool {
        self.unsaved.borrow().is_some()
    }

    fn stored<'a>(&self, ids: impl Iterator<Item = &'a String>) -> Stored {
        let members = ids.map(|id| (id.clone(), self.members.get(id).cloned()));
        Stored {
            epoch: self.epoch,
            needs_targets: self.needs_targets,
            topics: self.topics.clone(),
            members: members.collect(),
        }
    }

    /// The caller must write it to the log.
    pub(in crate::coordinator) fn take_all(&self) -> Stored {
        self.unsaved.take();
        self.stored(self.members.keys())
    }

    /// Likewise. `None` if most members have changed, so that the whole group should be written. That
    /// includes every group that is new, has become empty or has ceased to be.
    pub(in crate::coordinator) fn take_changes(&self) -> Option<Stored> {
        let ids = self.unsaved.take().unwrap_or_default();
        (2 * ids.len() < self.members.len()).then(|| self.stored(ids.iter()))
    }

    fn restore(&mut self, stored: Stored) {
        (self.epoch, self.needs_targets) = (stored.epoch, stored.needs_targets);
        self.topics = stored.topics;
        for id in stored.members.keys() {
            if let Some(old) = self.members.remove(id) {
                self.release(&old.assigned);
                self.release(&old.revoking);
            }
        }
        for (id, member) in stored.members {
            if let Some(mut member) = member {
                member.size = member.details.size(&id);
                self.owned.extend(member.owned());
                self.members.insert(id, member);
            }
        }
    }
}
