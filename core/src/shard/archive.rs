//! What the [archive](crate::archive) and a restore ask of a shard.

use super::{ColdRead, ColdResult, Effects, Shard};
use crate::archive::{Import, ImportError, Imported, Offer, Tier};
use crate::id::{GroupId, Nanos};

#[doc(hidden)]
impl Shard {
    /// The tiered logs that this shard leads, except those with objects in another archive than its own.
    #[must_use]
    pub fn tiers(&self) -> Vec<Tier> {
        let (groups, topology) = (&self.replicas.groups, &self.cx.topology);
        let tiers = groups.slots().into_iter().filter_map(|slot| {
            let group = &groups[slot];
            let archived = group.archived().copied();
            let is_current = archived
                .is_none_or(|it| it.head.last.generation() == topology.archive_generation());
            (group.log().tiering.has_been_on() && group.is_established() && is_current).then(|| {
                let from = archived.map_or(group.start().0, |it| it.end());
                let (cx, members) = (&self.cx, group.raft().membership());
                Tier {
                    group: group.id(),
                    log: group.log().clone(),
                    archive: topology.archive.as_ref().map_or(0, |it| it.id),
                    origin: topology.archive_origin(),
                    archived,
                    dates: cx
                        .time()
                        .and_then(|own| cx.clocks.dates_in(cx.now, cx.config.me, own, members)),
                    pending: from..group.end_offset().0,
                    pending_size: group.unarchived_size(),
                    is_urgent: self.requests.wanted_local_start(slot).0 > from,
                }
            })
        });
        tiers.collect()
    }

    /// Commits a result of the archiver, if it still applies.
    pub fn offer(&mut self, now: Nanos, group: GroupId, offer: Offer, effects: &mut Effects) {
        self.enter(now, effects, |it| it.requests().on_offer(group, offer));
    }

    /// A fetch that waits for [`finish_cold_read`](Self::finish_cold_read). Take them all after each turn.
    pub fn take_cold_read(&mut self) -> Option<ColdRead> {
        self.requests.cold_reads.pop_front()
    }

    pub fn finish_cold_read(
        &mut self,
        now: Nanos,
        read: &ColdRead,
        result: ColdResult,
        effects: &mut Effects,
    ) {
        self.enter(now, effects, |it| it.requests().on_cold_read(read, result));
    }

    /// Replaces the alarms about the archive in this shard's status.
    pub fn set_archive_alarms(&mut self, alarms: Vec<String>) {
        self.requests.archive_alarms = alarms;
    }

    /// Appends as many of a backup's blocks as there is room for.
    pub fn import(
        &mut self,
        now: Nanos,
        request: &Import,
        blocks: &[u8],
        effects: &mut Effects,
    ) -> Result<Imported, ImportError> {
        self.enter(now, effects, |it| it.requests().import(request, blocks))
    }
}
