//! Reads the state of the simulated nodes for the interactive simulator, without disturbing them.

use super::Cluster;
use crate::id::Index;
use crate::raft::{self, Raft};
use crate::sim::report::tap::{Content, Sent};
use crate::sim::scenario::live::{Entry, NodeView, Role, Status, Timer, Watched};
use crate::sim::world::network::Party;
use crate::sim::world::node::party_of;

impl Cluster<'_> {
    fn entries(&self, raft: &Raft) -> Vec<Entry> {
        let tap = self.world.tap.as_ref().expect("the cluster is watched");
        // Blocks before the tail are committed, so the oracle knows them.
        let older = &self.world.oracle.committed(0)[..raft.tail().base().index.0 as usize];
        let older = (1..).map(Index).zip(older.iter().map(|block| block.sum));
        let newer = raft.tail().entries().map(|(index, it)| (index, it.sum));
        let mut entries = Vec::new();
        // A block shows once its journal write has begun.
        for (index, block) in
            older.chain(newer).filter_map(|key| Some((key.0, tap.blocks.get(&key)?)))
        {
            let entry = |record| Entry {
                record,
                term: Some(self.script_term(block.term).0),
                is_committed: index <= raft.commit(),
            };
            entries.extend(block.records.iter().cloned().map(Some).map(entry));
            if block.records.is_empty() && self.script_term(block.term).0 > 0 {
                entries.push(entry(None));
            }
        }
        entries
    }
}

impl Watched for Cluster<'_> {
    fn node_view(&self, node: Party) -> Option<NodeView> {
        let (process, raft) = (self.world.nodes[node].process.as_ref()?, self.raft(node)?);
        let is_paused = self.paused_until[node] > self.world.now;
        let timer = |deadline| Timer {
            left_us: process.clock.true_time(deadline).since(self.world.now).0 / 1_000,
            span_us: raft.timeouts().election.after(raft.timeouts().spread).0 / 1_000,
        };
        let has_timer = !raft.is_leader() && !is_paused;
        Some(NodeView {
            status: if is_paused { Status::Paused } else { Status::Up },
            role: match raft.role() {
                raft::Role::Follower => Role::Follower,
                raft::Role::PreCandidate => Role::PreCandidate,
                raft::Role::Candidate => Role::Candidate,
                raft::Role::Leader => Role::Leader,
            },
            term: Some(self.script_term(raft.term()).0),
            leader: raft.leader().map(|leader| party_of(leader) + 1),
            timer: process.shard.election_deadline().filter(|_| has_timer).map(timer),
            log: self.entries(raft),
        })
    }

    fn is_cut(&self, a: Party, b: Party) -> bool {
        self.world.network.is_blocked(a, b) || self.world.network.is_blocked(b, a)
    }

    fn take_sent(&mut self) -> Vec<Sent> {
        let tap = self.world.tap.as_mut().expect("the cluster is watched");
        let mut sent = std::mem::take(&mut tap.sent);
        for message in &mut sent {
            if let Content::Append { term }
            | Content::AppendReply { term, .. }
            | Content::Vote { term, .. } = &mut message.content
            {
                *term = self.script_term(*term);
            }
        }
        sent
    }
}
