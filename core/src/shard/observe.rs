//! A summary of the shard for metrics and health checks.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

pub use super::common::{
    Backpressure, Cause, Counters, Election, ElectionCause, Histogram, Part, ReadCacheUsage, Row,
    Timings,
};
use super::input::Shortage;
use super::status::replica_state;
use super::{Effects, Shard};
use crate::archive::ArchivedPart;
use crate::fitness::Obstacle;
use crate::frame::code::{ReplicaState, Stage, TimeoutReason};
use crate::id::{GroupId, Nanos, NodeId};
use crate::topology::{CATALOG, Topology};

/// Starts a notice of a planned event. Other notices report a fault, or the recovery from one.
pub const INFO_LABEL: &str = "info: ";

/// What a shard reports about itself.
#[derive(Clone, Debug)]
pub struct Observation {
    /// The topology in use.
    pub topology: Arc<Topology>,
    /// Traffic since the start.
    pub counters: Counters,
    /// The read cache's memory.
    pub read_cache: ReadCacheUsage,
    /// Records as leader, from their submission in the client to the acknowledgement.
    pub append_latency: Histogram,
    /// The time in which any append had waited here for over 100 ms.
    pub slow_append_time: Nanos,
    /// The stages of all records.
    pub stages: Vec<(Stage, Histogram)>,
    /// Elections won, in the order of [`ElectionCause::ALL`].
    pub election_counts: [u64; ElectionCause::ALL.len()],
    /// The election timeout, and what determines it. `None` without a replica.
    pub timeout: Option<(Nanos, TimeoutReason)>,
    /// The nodes that share a log with this shard.
    pub peers: BTreeMap<NodeId, PeerObservation>,
    /// The replicas, without the catalog's.
    pub replicas: ReplicaCounts,
    /// The size of each user's log that has a replica here.
    pub log_sizes: Vec<LogSize>,
    /// Whether the catalog has a leader, if this shard holds a replica of it.
    pub catalog_has_leader: Option<bool>,
    /// Bytes that the journal can still take.
    pub journal_free_bytes: u64,
    /// Committed bytes that are not in segments yet.
    pub unsegmented_bytes: u64,
    /// How producers were slowed.
    pub backpressure: Backpressure,
    /// Segments cannot grow for lack of space.
    pub is_disk_full: bool,
    /// Scrub passes completed.
    pub scrub_passes: u64,
    /// Corrupt ranges found.
    pub corruptions_found: u64,
    /// Corrupt ranges repaired.
    pub corruptions_repaired: u64,
    /// How far this node's clock is ahead of most peers'; negative if it is behind.
    pub clock_offset_ms: i64,
    /// Problems that need an operator.
    pub alarms: Vec<String>,
    /// What is wrong with this node, and the peers that do not answer it.
    pub obstacles: Vec<Obstacle>,
}

/// A link to a peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerObservation {
    /// It answers heartbeats.
    pub is_connected: bool,
    /// The median round trip; zero if it is not measured.
    pub rtt: Nanos,
    /// Bytes that it is known to lack of the logs that this shard leads.
    pub lag_bytes: u64,
    /// It has been absent since this shard was elected for one of these logs.
    pub has_unknown_lag: bool,
}

/// The size of one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogSize {
    /// The log.
    pub group: GroupId,
    /// Approximate bytes of its untrimmed records as stored, with those in its kept log.
    pub bytes: u64,
    /// The replica leads.
    pub is_leader: bool,
    /// Set once it has had an object in the archive.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archived: Option<ArchivedPart>,
}

/// Totals over a shard's replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaCounts {
    /// Replicas by their own state.
    pub by_state: BTreeMap<ReplicaState, u64>,
    /// Voters that know of no leader.
    pub leaderless: u64,
    /// Voters that have not yet reached the commit index that they first heard from a leader.
    pub catching_up: u64,
    /// Logs led here that have a voter which is not a current follower.
    pub under_replicated: u64,
    /// Approximate bytes in segments and in the journal.
    pub stored_bytes: u64,
}

impl Shard {
    /// Takes one pass over the replicas.
    pub fn observe(&mut self, now: Nanos, effects: &mut Effects) -> Observation {
        self.enter(now, effects, Self::observation)
    }

    fn observation(&mut self) -> Observation {
        let (alarms, me) = (self.alarms(), self.cx.config.me);
        let obstacles = self.replication().obstacles(me);
        let (liveness, groups) = (&self.peers.liveness, &self.replicas.groups);
        let link = |peer: &NodeId| {
            let link = PeerObservation {
                is_connected: liveness.stable_since(self.cx.now, *peer).is_some(),
                rtt: liveness.round_trip(*peer),
                ..PeerObservation::default()
            };
            (*peer, link)
        };
        let mut peers = self.peers.nodes().iter().map(link).collect();
        let repair = self.repair.counters();
        let links = liveness.bad_links(self.cx.now);
        let links = links.filter(|it| !it.peer().is_some_and(|it| self.peers.waits_with(it)));
        Observation {
            topology: Arc::clone(&self.cx.topology),
            counters: Counters { link_waits: self.transfer.rooms.wait_count, ..self.cx.counters },
            read_cache: self.query().cache_usage(),
            append_latency: self.cx.stages.total,
            slow_append_time: self.cx.stages.slow_time,
            stages: self.cx.stages.histograms(),
            election_counts: self.cx.elections.counts,
            timeout: groups
                .iter()
                .next()
                .map(|_| (liveness.timeouts().election, liveness.reason())),
            replicas: self.count_replicas(&mut peers),
            peers,
            log_sizes: self.log_sizes(),
            catalog_has_leader: groups.find(CATALOG).map(|it| groups[it].raft().leader().is_some()),
            journal_free_bytes: self.replicas.journal.pressure().size_free,
            unsegmented_bytes: self.replicas.sizes.unsegmented,
            backpressure: self.cx.backpressure,
            is_disk_full: self.storage.shortage() == Some(Shortage::Space),
            scrub_passes: repair.scrub_passes,
            corruptions_found: repair.damage_found,
            corruptions_repaired: repair.damage_healed,
            clock_offset_ms: self.cx.clock_offset,
            alarms,
            obstacles: obstacles.chain(links).collect(),
        }
    }

    fn log_sizes(&self) -> Vec<LogSize> {
        let groups = &self.replicas.groups;
        let of_users = groups.iter().filter(|it| it.id() != CATALOG && !it.log().is_kept());
        let sizes = of_users.map(|group| {
            let kept = group.log().kept.and_then(|id| groups.find(id));
            LogSize {
                group: group.id(),
                bytes: group.untrimmed_size() + kept.map_or(0, |it| groups[it].untrimmed_size()),
                is_leader: group.raft().is_leader(),
                archived: group.archived().map(|it| ArchivedPart {
                    bytes: if it.start < it.head.last.end { it.size() } else { 0 },
                    end: it.end(),
                    local_start: it.start.max(group.trims().start().0),
                }),
            }
        });
        sizes.collect()
    }

    /// Also adds up the lag of each peer.
    fn count_replicas(&self, peers: &mut BTreeMap<NodeId, PeerObservation>) -> ReplicaCounts {
        let mut counts = ReplicaCounts::default();
        for slot in self.replicas.groups.slots() {
            let group = &self.replicas.groups[slot];
            let raft = group.raft();
            if group.id() == CATALOG {
                continue;
            }
            counts.stored_bytes +=
                group.segments().size() + group.tail().size_between(group.segmented(), raft.last());
            if group.log().is_kept() {
                continue;
            }
            *counts.by_state.entry(replica_state(group)).or_default() += 1;
            if raft.is_leader() {
                let mut is_complete = true;
                for node in raft.membership().others() {
                    let replica = self.replica_status(slot, node);
                    let is = |state: ReplicaState| replica.state == state.code();
                    is_complete &= is(ReplicaState::Follower) || !raft.voters().contains(&node);
                    if let Some(peer) = peers.get_mut(&node) {
                        let lag = replica.known_lag();
                        peer.lag_bytes += lag.unwrap_or(0);
                        peer.has_unknown_lag |= lag.is_none() && is(ReplicaState::Absent);
                    }
                }
                counts.under_replicated += u64::from(!is_complete);
            } else if !raft.voters().contains(&self.cx.config.me) {
                // A learner counts toward no quorum, so its state does not affect availability.
            } else if raft.leader().is_none() {
                counts.leaderless += 1;
            } else if group.first_commit_heard().is_none_or(|it| raft.commit() < it) {
                counts.catching_up += 1;
            }
        }
        counts
    }
}
