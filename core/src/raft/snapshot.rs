//! InstallSnapshot (thesis 5.1; paper 7), for a follower that needs blocks which the leader has trimmed.
//!
//! The snapshot is the head of the leader's first segment, and the follower stores it as a checkpoint. Raft
//! sees only the snapshot's last block, which becomes the log's base, and the checkpoint's LSN. The snapshot
//! is not acknowledged until the checkpoint is durable, because a crash would restore the old log.

use super::configuration::History;
use super::{ConfigurationEntry, Outbox, Raft, RoleState, conflict, message};
use crate::bugs::{self, Bug};
use crate::id::{Index, Lsn, Nanos, NodeId, Term};
use crate::log::{Base, Tail};

/// A snapshot whose checkpoint is not yet durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Installing {
    /// The write batch that holds the checkpoint.
    pub(super) lsn: Lsn,
    /// The durable index to report meanwhile: the end of the old log's durable, committed prefix.
    pub(super) durable: Index,
}

impl Raft {
    /// Handles a snapshot through the committed block `base`, from the leader of `term`. Returns
    /// true if this log needs it; the caller then writes a checkpoint and calls [`Raft::install`].
    /// If the log already has `base`, the leader gets an acknowledgement instead.
    pub fn offer(
        &mut self,
        now: Nanos,
        from: NodeId,
        term: Term,
        base: &Base,
        out: &mut Outbox,
    ) -> bool {
        self.pass(now);
        let is_plausible = message::is_plausible(term, base.index) && base.term <= term;
        if !self.admits_any(from, out)
            || !self.is_well_formed(is_plausible)
            || self.possible_loss().vote
        {
            return false;
        }
        if term < self.hard.term {
            let hint = conflict::Hint { index: Index(0), term: Term(0) };
            self.refuse_append(from, Index(0), hint, out);
            return false;
        }
        if !self.maybe_follow(from, term, out) {
            return false;
        }
        // Committed blocks match the leader's log, so their terms need no check.
        let known = if base.index <= self.commit {
            Some(self.commit)
        } else {
            let term = self.tail.term_at(base.index);
            let is_here = term == Some(base.term)
                || term.is_some() && bugs::is_on(Bug::ConflictingSnapshotIgnored);
            is_here.then_some(base.index)
        };
        if let Some(index) = known {
            self.verified = self.verified.max(index);
            self.ack_append(from, index, base.index, out);
        }
        known.is_none()
    }

    /// Replaces the log with a snapshot through `base`, whose checkpoint is in the write batch at `lsn`. All blocks are
    /// discarded; the snapshot covers the committed ones. `entry` is the configuration in effect at `base`.
    ///
    /// Without a leader, this log has a gap up to `base`, and all other replicas have trimmed those blocks. The blocks
    /// after `base` then count as missing until [`Raft::restored`] supplies them.
    pub fn install(
        &mut self,
        from: Option<NodeId>,
        base: Base,
        mut entry: ConfigurationEntry,
        lsn: Lsn,
        out: &mut Outbox,
    ) {
        assert!(self.leader == from, "a snapshot comes from the leader, if there is one");
        assert!(
            from.is_some() || self.possible_loss().holes,
            "without a leader, a snapshot only fills a gap"
        );
        assert!(entry.block.index <= base.index, "the snapshot covers its configuration");
        if bugs::is_on(Bug::SnapshotDropsJoint) {
            entry.configuration = entry.configuration.without_outgoing();
        }
        self.history = History::new(entry);
        self.restart_after(base, lsn, out);
        if let Some(leader) = from {
            self.ack_append(leader, base.index, base.index, out);
        }
    }

    fn restart_after(&mut self, base: Base, lsn: Lsn, out: &mut Outbox) {
        // Forget any accepted blocks that were not copied because the journal was full.
        let is_follower = matches!(self.role, RoleState::Follower { .. });
        assert!(is_follower, "only a follower installs a snapshot");
        self.role = RoleState::Follower { appending: None };
        assert!(base.index > self.commit, "a snapshot is not below the commit index");
        assert!(lsn >= self.durable, "the checkpoint is not durable yet");
        self.installing = Some(Installing { lsn, durable: self.durable().min(self.commit) });
        self.tail = Tail::new(base);
        self.verified = base.index;
        self.advance_commit(base.index, out);
    }

    /// Reports that a peer was sent a snapshot through `base`. Its reply shows where replication resumes.
    pub fn restore_sent(&mut self, now: Nanos, peer: NodeId, base: Index) {
        self.pass(now);
        // If the snapshot is lost, the next probe detects that. A probe needs a block to send, and
        // a fully trimmed log has none after `base`.
        let base = base.min(Index(self.tail.last_index().0.saturating_sub(1)));
        let now = self.now;
        if let RoleState::Leader(leader) = &mut self.role
            && let Some(progress) = leader.progress_mut(peer)
        {
            progress.restore_sent(now, base);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{After, AppendRequest, Beat, BlockId, Bounds, Config, Message, Output};
    use super::*;
    use crate::id::{GroupId, Offset};
    use crate::log::{Entry, HardState, Place};

    const NOW: Nanos = Nanos(1);
    const LEADER: NodeId = NodeId(2);

    fn follower(terms: &[u64]) -> Raft {
        let config = Config {
            group: GroupId(1),
            me: NodeId(1),
            voters: vec![NodeId(1), LEADER, NodeId(3)],
            seed: 1,
            bounds: Bounds::STANDARD,
        };
        let mut tail = Tail::new(Base::default());
        for term in terms {
            tail.push(Entry {
                term: Term(*term),
                size: 64,
                sum: 0,
                place: Place::default(),
                first_offset: Offset(0),
                record_count: 0,
            });
        }
        let hard = HardState { term: Term(5), vote: None };
        Raft::new(NOW, config, hard, tail, Index(0))
    }

    fn base(index: u64, term: u64) -> Base {
        Base { index: Index(index), term: Term(term), sum: 9, next_offset: Offset(70) }
    }

    fn matches(message: &Message, wanted: Index) -> bool {
        matches!(message, Message::AppendAck { matched: true, index, .. } if *index == wanted)
    }

    fn outbox() -> Outbox {
        Outbox { lsn: Lsn(8192), list: Vec::new() }
    }

    #[test]
    fn a_snapshot_does_not_replace_a_matching_log() {
        let mut raft = follower(&[1, 1, 4]);
        let mut out = outbox();
        assert!(!raft.offer(NOW, LEADER, Term(5), &base(3, 4), &mut out));
        let is_told = |output: &Output| match output {
            Output::Send { message, .. } => matches(message, Index(3)),
            _ => false,
        };
        assert!(out.list.iter().any(is_told));
        assert_eq!(raft.last(), Index(3));
        // A snapshot from an older term is rejected.
        assert!(!raft.offer(NOW, LEADER, Term(4), &base(9, 4), &mut out));
        // A snapshot from a second leader in the same term is rejected.
        assert!(!raft.offer(NOW, NodeId(3), Term(5), &base(9, 5), &mut out));
        assert_eq!(raft.faults().disagreement_count, 1);
    }

    #[test]
    fn a_snapshot_discards_accepted_blocks_that_were_not_copied() {
        let mut raft = follower(&[1, 1]);
        let mut out = outbox();
        let block = BlockId { index: Index(3), term: Term(5) };
        let request = AppendRequest {
            term: Term(5),
            prev_index: Index(2),
            prev_term: Term(1),
            commit: Index(2),
            blocks: &[block],
        };
        let accepted = raft.append_entries(NOW, LEADER, &request, &mut out);
        assert!(accepted.is_some());
        // The journal is full, so the block is not copied. Meanwhile the leader trims past it.
        assert!(raft.offer(NOW, LEADER, Term(5), &base(9, 5), &mut out));
        raft.install(
            Some(LEADER),
            base(9, 5),
            raft.configuration_report().latest,
            Lsn(8192),
            &mut out,
        );
        assert_eq!((raft.last(), raft.commit()), (Index(9), Index(9)));
    }

    #[test]
    fn a_snapshot_replaces_the_log_and_is_acknowledged_once_durable() {
        // Block 3 conflicts with the snapshot, so the whole log is discarded.
        let mut raft = follower(&[1, 1, 3, 3]);
        let mut out = outbox();
        assert!(raft.offer(NOW, LEADER, Term(5), &base(3, 4), &mut out));
        assert_eq!(raft.last(), Index(4), "an offer alone changes nothing");
        out.list.clear();
        raft.install(
            Some(LEADER),
            base(3, 4),
            raft.configuration_report().latest,
            Lsn(8192),
            &mut out,
        );
        assert_eq!((raft.last(), raft.commit()), (Index(3), Index(3)));
        // Four old blocks are on disk, but none is known to match the leader's log.
        assert_eq!(raft.durable(), Index(0));
        let waits = |output: &Output| match output {
            Output::Send { message, after, .. } => {
                matches(message, Index(3)) && *after == After::Stored(Lsn(8192))
            }
            _ => false,
        };
        assert!(out.list.iter().any(waits), "{:?}", out.list);
        let beat = Beat { term: Term(5), commit: Index(3), durable: Index(3), round: 0 };
        let ack = raft.on_beat(NOW, LEADER, &beat, &mut out);
        assert_eq!(ack.durable, Index(0));
        raft.stored(NOW, Lsn(12_288), &mut out);
        assert_eq!(raft.durable(), Index(3));
        assert_eq!(raft.on_beat(NOW, LEADER, &beat, &mut out).durable, Index(3));
        // A late duplicate of the snapshot is not installed again.
        assert!(!raft.offer(NOW, LEADER, Term(5), &base(3, 4), &mut out));
    }
}
