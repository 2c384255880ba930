//! What a host may read from a shard. Nothing here changes the shard.

use super::LoadId;
use super::common::ReadCacheUsage;
use super::observe::{Election, Timings};
use super::{Shard, storage};
use crate::archive::Tier;
use crate::frame::extension::ClusterState;
use crate::id::{GroupId, Nanos, NodeId};
use crate::log::arena::Region;
use crate::topology::{ReplicaEnd, ReplicaSummary};

#[derive(Clone, Copy, Debug)]
pub struct Query<'a>(&'a Shard);

impl Shard {
    pub fn query(&self) -> Query<'_> {
        Query(self)
    }
}

impl<'a> Query<'a> {
    /// Whether a transfer of leadership from this shard is under way.
    #[must_use]
    pub fn is_handing_over(self) -> bool {
        self.0.replicas.groups.iter().any(|group| group.is_transferring())
    }

    /// Whether this shard keeps a replica of the log.
    pub fn has_replica(self, group: GroupId) -> bool {
        self.0.replicas.groups.find(group).is_some()
    }

    /// The cache's memory.
    pub fn cache_usage(self) -> ReadCacheUsage {
        let journal = &self.0.replicas.journal;
        let sizes = journal.cache.sizes();
        ReadCacheUsage {
            bytes: sizes.used as u64,
            free_bytes: sizes.free as u64,
            held_bytes: (sizes.pinned + journal.window.pinned_size()) as u64,
            limit_bytes: sizes.limit as u64,
            evicted_bytes: sizes.evicted as u64,
            refused_allocations: journal.cache.refused_count(),
        }
    }

    /// The [allocation](super::Slab::allocation) around one of the regions of [`Shard::memory`], if it is a slab.
    pub fn allocation_of(self, region: Region) -> Option<Region> {
        let mut all = self.0.replicas.journal.window.allocations().iter();
        all.find(|it| (it.address..it.address + it.size).contains(&region.address)).copied()
    }

    /// If a read is for a fetch, and so belongs in the cache: the cache's room for such reads.
    pub fn read_capacity(self, load: LoadId) -> Option<usize> {
        let is_cached = self.0.reader.is_cached(load, &self.0.replicas);
        is_cached.then(|| self.0.replicas.journal.cache.read_capacity())
    }

    /// The number of logs on this shard.
    pub fn log_count(self) -> usize {
        self.0.replicas.groups.len()
    }

    /// The slot that the journal enters next, once it is clear that the open file will not be shared. If
    /// that slot gets a new file, the caller should fill it with zeros beforehand.
    pub fn slot_to_fill(self) -> Option<u32> {
        storage::slot_after_copied_file(&self.0.replicas)
    }

    /// Whether a journal write or a majority's reply is due, so that the host should poll for it.
    #[inline]
    pub fn is_answer_due(self) -> bool {
        self.0.replicas.journal.is_writing() || self.0.requests.awaits_commit()
    }

    /// The nodes that share a log with this shard, in ascending order. The caller links to these.
    pub fn linked_nodes(self) -> &'a [NodeId] {
        self.0.peers.nodes()
    }

    /// What the shard knows from its topology, its peers and [`Input::Learn`](super::Input::Learn).
    #[inline]
    pub fn cluster_state(self) -> ClusterState {
        self.0.peers.cluster_state()
    }

    /// The latest elections that this shard has won, oldest first.
    pub fn recent_elections(self, now: Nanos) -> Vec<Election> {
        self.0.cx.elections.recent(now)
    }

    /// Where the time of this leader's appends has gone.
    pub fn timings(self) -> Timings {
        self.0.cx.stages.timings.clone()
    }

    /// The tiered logs that this shard leads, except those with objects in another archive than its own.
    pub fn tiers(self) -> Vec<Tier> {
        let (groups, topology) = (&self.0.replicas.groups, &self.0.cx.topology);
        let tiers = groups.slots().into_iter().filter_map(|slot| {
            let group = &groups[slot];
            let archived = group.archived().copied();
            let is_current = archived
                .is_none_or(|it| it.head.last.generation() == topology.archive_generation());
            (group.log().tiering.has_been_on() && group.is_established() && is_current).then(|| {
                let from = archived.map_or(group.start().0, |it| it.end());
                let (cx, members) = (&self.0.cx, group.raft().membership());
                let voters = group.raft().configuration();
                let dates = cx.time().and_then(|own| {
                    cx.clocks.log_bounds(cx.now, own, cx.config.me, members, cx.node_time())
                });
                Tier {
                    group: group.id(),
                    log: group.log().clone(),
                    archive: topology.archive.as_ref().map_or(0, |it| it.id),
                    origin: topology.archive_origin(),
                    archived,
                    dates,
                    pending: from..group.end_offset().0,
                    pending_size: group.unarchived_size(),
                    is_urgent: self.0.requests.wanted_local_start(slot).0 > from,
                    unconfirmed: self.0.requests.unconfirmed(slot, group, cx.now),
                    voters: [voters.voters(), voters.outgoing()].map(Vec::from),
                    permit: topology.permit(group.id()),
                    now: cx.now,
                }
            })
        });
        tiers.collect()
    }

    /// The state of every replica on this shard.
    pub fn replica_summaries(self) -> Vec<ReplicaSummary> {
        let stalls = self.0.replication.has_stalled_disk(self.0.cx.now);
        let groups = &self.0.replicas.groups;
        let lost = Vec::from_iter(self.0.repair.with_lost_blocks().map(|it| groups[it].id()));
        groups
            .slots()
            .into_iter()
            .map(|slot| (slot, &groups[slot]))
            .map(|(slot, group)| ReplicaSummary {
                group: group.id(),
                size: group.segments().size()
                    + group.tail().size_between(group.segmented(), group.raft().last()),
                commit: group.raft().commit(),
                is_leader: group.raft().is_leader(),
                is_healthy: !group.is_stopped() && !group.raft().possible_loss().is_any(),
                stalls,
                end: group.raft().leader().is_none().then(|| ReplicaEnd {
                    term: group.tail().last_term(),
                    index: group.tail().last_index(),
                    offset: group.tail().next_offset().0,
                }),
                has_open_transaction: !group.producers().state().transactions.open.is_empty(),
                term: group.raft().term().0,
                has_lost_blocks: lost.contains(&group.id()),
                is_damaged: self.0.repair.is_damaged(slot),
            })
            .collect()
    }
}
