//! The oracle's own record of every configuration, from which it derives quorums.

use super::{Ledger, Oracle, Party, Replica, sum_at};
use crate::id::{GroupId, Index, Nanos, NodeId};
use crate::log::ring::Ring;
use crate::raft::{Configuration, Raft};
use crate::sim::world::node::party_of;

/// Whether the selected nodes are a majority of each voter set.
fn is_quorum(members: &Configuration, selects: impl Fn(NodeId) -> bool) -> bool {
    let is_majority = |set: &[NodeId]| {
        set.is_empty() || 2 * set.iter().filter(|node| selects(**node)).count() > set.len()
    };
    is_majority(members.voters()) && is_majority(members.outgoing())
}

/// The disks of all nodes, including those that were wiped.
pub(super) struct Disks<'a> {
    pub(super) ids: &'a [NodeId],
    pub(super) current: &'a [Ledger],
    pub(super) wiped: &'a [(NodeId, Ledger)],
}

impl Disks<'_> {
    /// `Err` has the number of selected voters, if they are no quorum.
    pub(super) fn quorum(
        &self,
        members: &Configuration,
        selects: impl Fn(&Ledger) -> bool,
    ) -> Result<(), usize> {
        let selects = |node: NodeId| match self.ids[party_of(node)] == node {
            true => selects(&self.current[party_of(node)]),
            false => self.wiped.iter().any(|(id, disk)| *id == node && selects(disk)),
        };
        is_quorum(members, selects).then_some(()).ok_or_else(|| {
            members
                .members()
                .iter()
                .filter(|node| members.is_voter(**node) && selects(**node))
                .count()
        })
    }
}

impl Oracle {
    /// Sets a log's founders, and returns its position.
    pub(crate) fn add_log(&mut self, group: GroupId, founders: &[NodeId]) -> usize {
        let position = self.group(group.0);
        let founders = Configuration::new(founders, &[], &[]).expect("valid founders");
        self.records[position].configurations.insert((Index(0), 0), founders);
        position
    }

    pub(crate) fn on_wiped(&mut self, node: Party, id: NodeId, ring: Ring) {
        let disk = std::mem::replace(&mut self.ledgers[node], Ledger::new(&self.groups, ring));
        self.wiped.push((std::mem::replace(&mut self.ids[node], id), disk));
        self.replicas[node].fill_with(Replica::default);
    }

    /// The index and checksum of the last known configuration block in a replica's log.
    pub(super) fn configuration_key(&self, group: usize, raft: &Raft) -> (Index, u32) {
        let record = &self.records[group];
        let is_in_log = |(index, sum): &(Index, u32)| match *index {
            Index(0) => true,
            index if index <= raft.tail().base().index => {
                record.committed[index.0 as usize - 1].sum == *sum
            }
            index => sum_at(raft, index) == *sum,
        };
        record.configurations.keys().copied().rfind(is_in_log).expect("the log has founders")
    }

    /// Records a leader's new configuration, and checks the one that any replica uses.
    pub(super) fn check_members(&mut self, node: Party, group: usize, raft: &Raft) {
        let (mut key, block) = (self.configuration_key(group, raft), raft.configuration_block());
        // A leader can propose a change and step down within one turn.
        let is_proposer = self.records[group].leaders.get(&block.term) == Some(&node)
            && raft.tail().term_at(block.index) == Some(block.term);
        let known = &mut self.records[group].configurations;
        if is_proposer && block.index > key.0 {
            assert!(
                raft.tail().term_at(raft.commit()) == Some(block.term),
                "members change before the leader has committed in its term"
            );
            assert!(
                key.0 <= raft.commit(),
                "members change before the previous change has committed"
            );
            key = (block.index, sum_at(raft, block.index));
            known.insert(key, raft.configuration().clone());
            // A member that is added again starts without progress.
            self.replicas[node][group].seen = None;
        }
        let members = &known[&key];
        assert!(
            members == raft.configuration(),
            "a replica's members are not those of its log: {:?}, not {members:?}",
            raft.configuration()
        );
        let silent_at = |node| {
            raft.progress(node)
                .map_or(Nanos(u64::MAX), |it| it.heard_at().after(raft.timeouts().election))
        };
        assert!(
            !raft.is_leader() || is_quorum(members, |node| silent_at(node) >= raft.deadline()),
            "a leader would not step down after losing its quorum"
        );
    }
}
