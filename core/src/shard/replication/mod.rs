//! Raft's traffic and leadership: messages, heartbeats, AppendEntries, catch-up and handovers.

mod balance;
mod follower;
mod full;
mod heartbeat;
mod leadership;
mod links;
mod messages;
mod overload;
mod pull;
mod refer;
mod send;
mod space_queue;
mod stall;
mod successor;
mod takeover;

pub(super) use balance::Balancer;

use super::common::{Context, Slot};
use super::peers::PeersState;
use super::reader::ReaderState;
use super::repair::{Repair, RepairState};
use super::replicas::{Replicas, ReplicasState};
use super::storage::Storage;
use super::storage::StorageState;
use super::transfer::{Transfer, TransferState};
use crate::id::{Nanos, NodeId};
use crate::raft::{self, Loss, Progress};
use pull::Pulls;
use refer::Referrals;
use space_queue::SpaceQueue;
use stall::{Stall, Writes};
use takeover::Takeovers;

#[derive(Debug)]
pub(super) struct ReplicationState {
    pub(super) balancer: Balancer,
    space_queue: SpaceQueue,
    /// See [`Input::HandOver`](crate::shard::Input::HandOver).
    pub(super) declines_leadership: bool,
    stall: Stall,
    links: links::LinkWatch,
    full: full::FullWatch,
    pub(super) overload: overload::Overload,
    takeovers: Takeovers,
    pulls: Pulls,
    referrals: Referrals,
    /// Vote requests that a late turn answers at its end.
    vote_requests: Vec<(NodeId, Slot, raft::Message)>,
}

impl ReplicationState {
    pub(super) fn new(now: Nanos, balancer: Balancer) -> Self {
        Self {
            balancer,
            space_queue: SpaceQueue::default(),
            declines_leadership: false,
            stall: Stall::new(now),
            links: links::LinkWatch::default(),
            full: full::FullWatch::default(),
            overload: overload::Overload::default(),
            takeovers: Takeovers::default(),
            pulls: Pulls::default(),
            referrals: Referrals::default(),
            vote_requests: Vec::new(),
        }
    }

    pub(super) fn remove_group(&mut self, slot: Slot) {
        self.space_queue.on_served(slot);
        self.takeovers.remove_group(slot);
        self.pulls.remove_group(slot);
        self.referrals.remove_group(slot);
    }

    /// Whether no blocks are being pulled from another follower.
    pub(super) fn is_idle(&self) -> bool {
        self.pulls.list.is_empty()
    }

    pub(super) fn deadline(&self) -> Option<Nanos> {
        self.pulls.deadline()
    }

    pub(super) fn has_stalled_disk(&self, now: Nanos) -> bool {
        self.stall.obstacle(now).is_some()
    }

    /// The timings of journal writes.
    pub(super) fn writes(&mut self) -> &mut Writes {
        &mut self.stall.writes
    }

    pub(super) fn on_took_over(&mut self, now: Nanos, slot: Slot, loss: Loss) {
        self.takeovers.note(now, slot, loss);
    }

    #[cfg(feature = "sim")]
    pub(super) fn pulled_count(&self) -> u64 {
        self.pulls.taken_count
    }

    #[cfg(feature = "sim")]
    pub(super) fn assert_invariants(&self) {
        assert!(self.pulls.list.len() <= crate::limits::PULL_COUNT_MAX, "pulls exceed their limit");
    }
}

/// This component and its dependencies, borrowed for a call.
pub(super) struct Replication<'a> {
    pub(super) cx: &'a mut Context,
    pub(super) replication: &'a mut ReplicationState,
    pub(super) repair: &'a mut RepairState,
    pub(super) transfer: &'a mut TransferState,
    pub(super) storage: &'a mut StorageState,
    pub(super) reader: &'a mut ReaderState,
    pub(super) peers: &'a mut PeersState,
    pub(super) replicas: &'a mut ReplicasState,
}

impl Replication<'_> {
    calls! { storage: Storage, replicas: Replicas, transfer: Transfer, repair: Repair }

    pub(super) fn disk_alarms(&self, alarms: &mut Vec<String>) {
        alarms.extend(self.replication.stall.alarm(self.cx.now));
        for group in self.replicas.groups.iter() {
            for peer in group.raft().membership().others() {
                let progress = group.raft().progress(peer);
                if progress.is_some_and(Progress::has_broken_promise) {
                    let (log, name) = (group.name(), self.cx.topology.name_of(peer));
                    alarms.push(format!(
                        "log {log}: {name} has lost blocks that it acknowledged; check its disk"
                    ));
                }
            }
        }
    }
}
