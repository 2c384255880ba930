//! Commits the changes of a tiered log: a new object, a new start, and the trims that free the disks.
//!
//! Like trims they may use the journal's reserve, so that an upload can free a full disk. They therefore go
//! one at a time, and the others wait here.

use std::ops::Range;
use std::sync::Arc;

use super::expiry::Expiry;
use super::{Requests, RequestsState};
use crate::archive::{Archived, Head, Link, Offer};
use crate::frame::code::TrimOutcome;
use crate::id::{GroupId, Index, Nanos, Offset};
use crate::log::state::log_state::Change;
use crate::shard::common::Slot;
use crate::shard::replicas::Group;
use crate::topology::Retention;

#[derive(Debug, Default)]
pub(super) struct TierWork {
    /// The starts that the last check of the total and of the local limits has asked for.
    pub(super) start: Offset,
    pub(super) local_start: Offset,
    pub(super) local_expiry: Expiry,
    object: Option<(Head, Nanos)>,
    /// The fields of each recent [`Offer::Found`], in the order of the offsets.
    found: Vec<(Link, Nanos)>,
    /// The fields of [`Offer::Expired`].
    expired: Option<(u64, Retention, u64, u64)>,
}

impl TierWork {
    fn add_evidence(&mut self, link: Link, until: Nanos, now: Nanos) {
        self.found.retain(|it| now < it.1 && it.0 != link);
        let at = self.found.partition_point(|it| it.0.first < link.first);
        self.found.insert(at, (link, until));
    }

    /// From the start on the disks that current evidence allows, to the start that the limits ask for.
    fn unconfirmed(&self, group: &Group, it: &Archived, now: Nanos) -> Range<u64> {
        let mut start = it.start.max(group.trims().start().0);
        // Restored records are new to an age limit, and would fill the disks.
        let wanted = match group.log().restoring.is_some() && group.log().tiering.is_on() {
            true => it.end(),
            false => self.local_start.0.min(it.end()),
        };
        for (link, until) in &self.found {
            if now < *until && link.first <= start && link.generation() == it.head.last.generation()
            {
                start = start.max(link.end.min(wanted));
            }
        }
        start..wanted
    }
}

impl RequestsState {
    pub(crate) fn unconfirmed(&self, slot: Slot, group: &Group, now: Nanos) -> Range<u64> {
        let both = self.logs[slot].tier.as_ref().zip(group.archived());
        both.map_or(0..0, |(work, it)| work.unconfirmed(group, it, now))
    }

    pub(crate) fn wanted_local_start(&self, slot: Slot) -> Offset {
        self.logs[slot].tier.as_ref().map_or(Offset(0), |it| it.local_start)
    }
}

impl Requests<'_> {
    pub(crate) fn on_offer(&mut self, group: GroupId, offer: Offer) {
        let Some(slot) = self.replicas.active_slot(group) else {
            return;
        };
        let work = self.requests.logs[slot].tier.get_or_insert_default();
        match offer {
            Offer::Object(head, until) => work.object = Some((head, until)),
            Offer::Found(link, until) => work.add_evidence(link, until, self.cx.now),
            Offer::Expired { origin, limits, start, position } => {
                work.expired = Some((origin, limits, start, position))
            }
        }
        self.advance_tier(slot);
    }

    /// Proposes the next change, unless it has to wait.
    pub(super) fn advance_tier(&mut self, slot: Slot) {
        if self.requests.logs[slot].tier.is_none()
            || self.check_trim(slot).is_err()
            || self.is_storing_upload(slot)
        {
            return;
        }
        let group = &self.replicas.groups[slot];
        let work = self.requests.logs[slot].tier.as_mut().expect("checked above");
        work.start = work.start.min(group.end_offset());
        let (old, start) = (group.archived().copied(), group.start().0);
        let topology = &self.cx.topology;
        let (origin, generation) = (topology.archive_origin(), topology.archive_generation());
        let found = old.map_or(generation, |it| it.head.last.generation());
        if found > generation {
            // This node does not know the log's archive yet.
            return;
        }
        // Only committed objects let records go. The trim comes first, so that new objects cannot starve it.
        let local_start = match old {
            Some(it) if found < generation => it.start,
            Some(it) => work.unconfirmed(group, &it, self.cx.now).start,
            None => work.start.0,
        };
        if local_start > group.trims().start().0 {
            _ = self.put_trim(slot, Offset(local_start));
            return;
        }
        if found < generation {
            _ = self.put_archived(slot, None);
            return;
        }
        let continues = |(it, _): &(Head, Nanos)| {
            it.last.origin == origin
                && it.previous == old.map(|old| old.head.last)
                && (it.last.first..it.last.end).contains(&old.map_or(start, |old| old.end()))
        };
        let object = work.object.take().filter(continues);
        if let Some((head, until)) = object {
            work.add_evidence(head.last, until, self.cx.now);
        }
        let Some(head) = object.map(|it| it.0).or(old.map(|it| it.head)) else {
            return;
        };
        let is_current = |it: &(u64, Retention, u64, u64)| {
            it.0 == origin
                && self.requests.outdated.is_none()
                && [Some(<_>::default()), group.log().retention].contains(&Some(it.1))
        };
        let (_, _, expired, position) = work.expired.take().filter(is_current).unwrap_or_default();
        let new = Archived {
            start: start.max(work.start.0).max(expired),
            position: position.max(old.map_or(0, |it| it.position)),
            head,
        };
        if Some(new) != old {
            // If the journal is full, the archiver repeats its offers.
            _ = self.put_archived(slot, Some(new));
        }
    }

    pub(super) fn put_archived(
        &mut self,
        slot: Slot,
        it: Option<Archived>,
    ) -> Result<Index, TrimOutcome> {
        self.replicas().close_block();
        let entry = self.replicas().put_change(slot, Change::Archived(it.map(Arc::new)));
        Ok(self.replicas.groups[slot].propose(entry.ok_or(TrimOutcome::Busy)?))
    }
}
