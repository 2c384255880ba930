//! Collects the shard's status from its components.

use super::Shard;
use super::common::Slot;
use super::effects::Effects;
use super::input::Shortage;
use super::replicas::Group;
use crate::frame::client::{GroupStatus, PeerStatus, ReplicaStatus, StageStatus, Status};
use crate::frame::code::ReplicaState;
use crate::frame::status_request::Wish;
use crate::id::{Index, Nanos, NodeId};
use crate::raft::{ProgressState, Role};
use crate::topology::{AWAITS_LEVEL, CATALOG};

/// The status must fit in one frame, and a failed disk can raise an alarm for every log.
const ALARM_COUNT_MAX: usize = 256;

/// A node reports a slow frame for this long.
const RECEIVING_SPAN: Nanos = Nanos::from_millis(2_000);

/// Replaces the alarms beyond the limit with their count.
pub(crate) fn limit_alarms(alarms: &mut Vec<Vec<u8>>) {
    if alarms.len() > ALARM_COUNT_MAX {
        let count = alarms.len() - ALARM_COUNT_MAX;
        alarms.truncate(ALARM_COUNT_MAX);
        alarms.push(format!("and {count} more").into_bytes());
    }
}

impl Shard {
    /// Carries out a request that is answered with the status.
    pub(crate) fn survey(
        &mut self,
        now: Nanos,
        request: u64,
        wish: Wish,
        effects: &mut Effects,
    ) -> Status {
        self.enter(now, effects, |shard| shard.status_after(request, wish))
    }

    pub(super) fn status_after(&mut self, request: u64, wish: Wish) -> Status {
        match wish {
            Wish::Status => {}
            Wish::Scrub => self.repair().request_scrub(),
            Wish::AcceptLoss(group) => self.repair().accept_loss(group),
        }
        self.route_events();
        self.status(request)
    }

    fn status(&mut self, request: u64) -> Status {
        let mut peers = Vec::new();
        for &peer in self.peers.nodes() {
            peers.push(PeerStatus {
                node: peer.0,
                rtt_ns: self.peers.liveness.round_trip(peer).0,
                // Only an answered heartbeat proves that the link works in both directions.
                connected: u8::from(
                    self.peers.liveness.stable_since(self.cx.now, peer).is_some()
                        || self.peers.waits_with(peer),
                ),
            });
        }
        let mut alarms = self.alarms().into_iter().map(String::into_bytes).collect();
        limit_alarms(&mut alarms);
        let groups = &self.replicas.groups;
        let mut slots = groups.slots();
        slots.retain(|slot| groups[*slot].id() != CATALOG);
        slots.sort_unstable_by_key(|slot| groups[*slot].id());
        let slow_frame_at = self.peers.liveness.slow_frame_at;
        let is_receiving = slow_frame_at.is_some_and(|at| self.cx.now.since(at) < RECEIVING_SPAN);
        Status {
            request,
            node: self.cx.config.me.0,
            incarnation: self.cx.config.incarnation.0,
            timeout_ns: self.peers.liveness.timeouts().election.0,
            version: self.cx.config.version.clone().into_bytes(),
            peers,
            alarms,
            storage: self.cx.config.storage.clone().into_bytes(),
            groups: slots.iter().map(|slot| group_status(&groups[*slot])).collect(),
            progress: slots.iter().flat_map(|slot| self.progress(*slot)).collect(),
            stages: self
                .cx
                .stages
                .summary()
                .into_iter()
                .chain(self.cx.backpressure.summary(self.cx.now))
                .chain(
                    is_receiving.then(|| StageStatus {
                        stage: Status::RECEIVING,
                        ..StageStatus::default()
                    }),
                )
                .collect(),
            timeout_reason: self.peers.liveness.reason().code(),
            ..self.repair.counters()
        }
    }

    pub(super) fn alarms(&mut self) -> Vec<String> {
        let mut alarms = Vec::new();
        if self.replicas.journal.pressure().size_free == 0 {
            let count = self.requests.refused_full_count();
            alarms.push(format!("journal full: {count} appends refused since start"));
        }
        let shortage = self.storage.shortage().map(|shortage| match shortage {
            Shortage::Space => "disk full: segments cannot grow; free disk space or trim a log",
            Shortage::Descriptors => {
                "no file descriptor left: segments cannot grow; close connections or raise \
                 the open-file limit"
            }
            Shortage::Memory => "the kernel is short of memory: segments cannot grow",
        });
        alarms.extend(shortage.map(str::to_owned));
        alarms.extend_from_slice(&self.requests.archive_alarms);
        alarms.extend_from_slice(&self.requests.outsider_alarms);
        alarms.extend(self.requests.certificate_alarm.clone());
        alarms.extend(self.requests.outdated_alarm(self.cx.now));
        self.repair().corruption_alarms(&mut alarms);
        self.replication().disk_alarms(&mut alarms);
        self.peers().peer_alarms(&mut alarms);
        // The alarm about missing founders says more.
        if !self.cx.topology.takes_writes()
            && self.cx.config.shard.0 == 0
            && self.peers.awaited_founders.is_empty()
        {
            alarms.push(AWAITS_LEVEL.to_owned());
        }
        alarms.extend(self.peers().clock_alarm());
        alarms
    }

    /// The progress of a group's replicas; empty unless this node leads.
    fn progress(&self, slot: Slot) -> impl Iterator<Item = ReplicaStatus> {
        let group = &self.replicas.groups[slot];
        let is_leader = group.raft().is_leader();
        let mut members = group.raft().configuration().members().to_vec();
        members.retain(|_| is_leader);
        let founders = &self.cx.config.voters;
        members.sort_by_key(|node| founders.iter().take_while(|it| it.id != *node).count());
        members.into_iter().map(move |node| self.replica_status(slot, node))
    }

    /// A member of a group that this node leads.
    pub(super) fn replica_status(&self, slot: Slot, node: NodeId) -> ReplicaStatus {
        let group = &self.replicas.groups[slot];
        let (durable, state) = if node == self.cx.config.me {
            (group.raft().durable(), ReplicaState::Leader)
        } else {
            self.follower_state(slot, node)
        };
        // Released clients print the figure even if the lag is unknown.
        let is_silent = durable == Index(0) && state == ReplicaState::Absent;
        ReplicaStatus {
            node: node.0,
            durable: durable.0,
            lag_bytes: if is_silent { 0 } else { group.size_after(durable) },
            group: group.id().0,
            state: state.code(),
        }
    }

    /// A follower's durable index and state, in a group that this node leads.
    fn follower_state(&self, slot: Slot, node: NodeId) -> (Index, ReplicaState) {
        let group = &self.replicas.groups[slot];
        let progress = group.raft().progress(node).expect("a leader follows every member");
        let state = if !self.peers.liveness.is_heard(self.cx.now, node) {
            ReplicaState::Absent
        } else if self.repair.agreement(slot).differs(node) {
            ReplicaState::Diverged
        } else if matches!(
            progress.state(),
            ProgressState::CatchUp { .. } | ProgressState::Referred { .. }
        ) {
            ReplicaState::CatchUp
        } else {
            ReplicaState::Follower
        };
        (progress.matched(), state)
    }
}

pub(super) fn replica_state(group: &Group) -> ReplicaState {
    match group.raft().role() {
        _ if group.is_stopped() => ReplicaState::Diverged,
        Role::Leader => ReplicaState::Leader,
        Role::Candidate | Role::PreCandidate => ReplicaState::Candidate,
        Role::Follower if group.raft().possible_loss().is_any() => ReplicaState::Unsure,
        Role::Follower => ReplicaState::Follower,
    }
}

fn group_status(group: &Group) -> GroupStatus {
    GroupStatus {
        term: group.raft().term().0,
        leader: group.raft().leader().unwrap_or_default().0,
        commit: group.raft().commit().0,
        durable: group.raft().durable().0,
        last: group.tail().last_index().0,
        end_offset: group.end_offset().0,
        first_offset: group.start().0,
        group: group.id().0,
        state: replica_state(group).code(),
    }
}
