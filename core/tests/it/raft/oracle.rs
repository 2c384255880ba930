//! Checks Raft's safety properties across nodes after every event. It inspects the hosts' disks
//! rather than trusting Raft's view of what is durable.

use std::collections::BTreeMap;

use ringwood_core::id::{Index, NodeId, Term};
use ringwood_core::log::Entry;
use ringwood_core::raft::{ConfigurationEntry, Message, Output};

use super::host::{Did, Durable, Host, Wire};
use super::payload;

#[derive(Default)]
pub(crate) struct Oracle {
    leaders: BTreeMap<Term, NodeId>,
    /// Checksums by index and term. They are chained, so one checksum per key implies Log Matching.
    blocks: BTreeMap<(Index, Term), u32>,
    /// The term and checksum of every block that any node has committed, from index 1.
    pub(crate) committed: Vec<(Term, u32)>,
    /// The highest index that each term has committed first.
    commits: BTreeMap<Term, usize>,
    /// Every configuration ever proposed.
    pub(crate) configurations: BTreeMap<(Term, Index), ConfigurationEntry>,
    votes: BTreeMap<(NodeId, Term), NodeId>,
    /// For each pending read, the commit index when it began, which its result must reach.
    reads: BTreeMap<u64, usize>,
    pub(crate) read_ready_count: usize,
}

fn identity(entry: &Entry) -> (Term, u32) {
    (entry.term, entry.sum)
}

/// Whether the hosts with a selected disk, current or lost, form a quorum; and how many they are.
fn count_disks(
    hosts: &[Host],
    entry: &ConfigurationEntry,
    selects: impl Fn(&Durable) -> bool,
) -> (bool, usize) {
    let has = |host: &Host| selects(&host.durable) || host.lost_disks.iter().any(&selects);
    let is_quorum =
        payload::is_quorum(&entry.configuration, |node| has(&hosts[node.0 as usize - 1]));
    (is_quorum, hosts.iter().filter(|host| has(host)).count())
}

impl Oracle {
    /// A node that lost its vote may vote again if the first candidate can no longer win.
    pub(crate) fn forget_votes(&mut self, node: NodeId) {
        self.votes.retain(|(voter, _), _| *voter != node);
    }

    /// A recovery has kept only this many committed blocks.
    pub(crate) fn forget_commits(&mut self, kept: usize) {
        self.committed.truncate(kept);
        self.commits.values_mut().for_each(|it| *it = kept.min(*it));
    }

    pub(crate) fn begin_read(&mut self, id: u64) {
        assert!(self.reads.insert(id, self.committed.len()).is_none());
    }

    pub(crate) fn observe(&mut self, hosts: &[Host], who: usize, did: &[Did]) {
        let host = &hosts[who];
        if host.can_change
            && did.iter().any(|deed| matches!(deed, Did::Output(_)))
            && let Some(raft) = &host.raft
        {
            for index in [raft.tail().base().index, Index(u64::MAX)] {
                let expected = host.configuration_at(index.min(raft.last()));
                assert_eq!(
                    raft.configuration_at(index),
                    Some(&expected),
                    "the configuration follows the log"
                );
            }
        }
        for (position, deed) in did.iter().enumerate() {
            match deed {
                Did::Output(output) => {
                    // Use the configuration at the time of this output: ignore blocks appended
                    // later in the same event.
                    let last = did[position..].iter().find_map(|later| match later {
                        Did::Pushed { index, .. } => Some(Index(index.0 - 1)),
                        _ => None,
                    });
                    self.observe_output(hosts, host, last.unwrap_or(host.raft().last()), output);
                }
                Did::Send { to, wire } => self.observe_send(host, *to, wire),
                Did::Pushed { index, entry } => {
                    if let Some(found) = payload::configuration_of((*index, entry)) {
                        self.configurations.insert((entry.term, *index), found);
                    }
                    let sum = *self.blocks.entry((*index, entry.term)).or_insert(entry.sum);
                    assert_eq!(sum, entry.sum, "log matching at {index} of term {}", entry.term);
                }
            }
        }
    }

    fn observe_output(&mut self, hosts: &[Host], host: &Host, last: Index, output: &Output) {
        match output {
            Output::BecameLeader { term } => {
                let leader = *self.leaders.entry(*term).or_insert(host.me());
                assert_eq!(leader, host.me(), "one leader in term {term}");
                let voted = |disk: &Durable| {
                    let hard = disk.hard;
                    hard.term > *term || (hard.term, hard.vote) == (*term, Some(host.me()))
                };
                let (is_quorum, count) = count_disks(hosts, &host.configuration_at(last), voted);
                assert!(is_quorum, "elected in term {term}, the votes of {count} are durable");
                self.assert_complete(host, *term);
            }
            Output::Committed { index } => self.observe_commit(hosts, host, last, *index),
            Output::ReadReady { id, index } => {
                let least = self.reads.remove(id).expect("a read ends once");
                assert!(index.0 as usize >= least, "read {id} misses acknowledged writes");
                self.read_ready_count += 1;
            }
            Output::ReadFailed { id } => {
                self.reads.remove(id).expect("a read ends once");
            }
            _ => {}
        }
    }

    /// Checks Leader Completeness: a new leader has every block that an earlier term committed. Late votes can
    /// elect it after a later term has committed more.
    fn assert_complete(&self, host: &Host, term: Term) {
        let raft = host.raft();
        let count = self.commits.range(..=term).map(|it| *it.1).max();
        let committed = &self.committed[..count.unwrap_or(0)];
        assert!(raft.last().0 as usize >= committed.len(), "leader completeness");
        for (i, expected) in committed.iter().enumerate() {
            let index = Index(i as u64 + 1);
            assert_eq!(identity(&host.entry(index)), *expected, "leader completeness at {index}");
        }
    }

    fn observe_commit(&mut self, hosts: &[Host], host: &Host, last: Index, index: Index) {
        let raft = host.raft();
        let is_own = raft.tail().term_at(index) == Some(raft.term());
        assert!(
            is_own || !raft.is_leader(),
            "a leader commits by counting a block of an older term"
        );
        for i in 0..index.0 as usize {
            let entry = identity(&host.committed[i]);
            if i < self.committed.len() {
                assert_eq!(entry, self.committed[i], "one block is committed at {}", i + 1);
                continue;
            }
            let durable = |disk: &Durable| disk.log.get(i).map(identity) == Some(entry);
            let (is_quorum, count) = count_disks(hosts, &host.configuration_at(last), durable);
            assert!(is_quorum, "{} is committed, durable on {count}", i + 1);
            self.committed.push(entry);
            let term = host.committed[index.0 as usize - 1].term;
            self.commits.insert(term, i + 1);
        }
    }

    /// Checks that the term, vote or blocks that a message vouches for are durable when it is sent.
    fn observe_send(&mut self, host: &Host, to: NodeId, wire: &Wire) {
        let hard = host.durable.hard;
        let (me, raft) = (host.me(), host.raft());
        let has_durably = |index: Index| {
            index == Index(0)
                || host.durable.log.get(index.0 as usize - 1).map(identity)
                    == Some(identity(&host.entry(index)))
        };
        match *wire {
            Wire::Message(Message::VoteReply { pre: false, granted: true, term, .. }) => {
                let voted = *self.votes.entry((me, term)).or_insert(to);
                assert_eq!(voted, to, "{me} votes once in term {term}");
                let kept = hard.term > term || (hard.term, hard.vote) == (term, Some(to));
                assert!(kept, "a vote is durable before it is sent");
            }
            Wire::Message(Message::VoteRequest { pre: false, term, .. }) => {
                let voted = *self.votes.entry((me, term)).or_insert(me);
                assert_eq!(voted, me, "{me} votes once in term {term}");
                let kept = hard.term > term || (hard.term, hard.vote) == (term, Some(me));
                assert!(kept, "a candidate's own vote is durable before it requests others");
            }
            Wire::Message(Message::AppendAck { term, matched: true, index, .. }) => {
                assert!(hard.term >= term, "a term is durable before its acks are sent");
                // While the acknowledgement was held, a later term's leader may have truncated the block.
                assert!(term != raft.term() || has_durably(index), "{index} acked, not durable");
            }
            Wire::BeatAck(ack) if ack.durable > Index(0) => {
                assert!(hard.term >= ack.term, "a term is durable before its acks are sent");
                assert!(has_durably(ack.durable), "{} acked, not durable", ack.durable);
            }
            Wire::Append { term, .. } => {
                assert_eq!((hard.term, hard.vote), (term, Some(me)), "a leader's term is durable");
            }
            _ => {}
        }
    }
}
