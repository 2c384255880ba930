//! State normalisation for the model checker (feature `sim`); production code does not use it.
//!
//! States that behave alike should compare equal, so these methods normalise times, random state, journal
//! positions and node ids. The checker fires a timer by passing one of the constants below as the time, and
//! then calls [`Raft::forget_time`]. It thus chooses the order in which timers fire.
//!
//! The model therefore does not cover exponential backoff, jitter, or the immediate retry of a
//! probe after a long silence. Each is just a timer that may fire at any point.

use std::collections::BTreeMap;

use super::timer::{Random, Timeouts, Timer};
use super::{Raft, RoleState};
use crate::id::{Lsn, Nanos, NodeId};
use crate::log::{Entry, Place, Tail};

/// The time of every input other than a timeout.
pub const NOW: Nanos = Nanos(3_600_000_000_000);

/// The time at which only a leader's retransmission timeout is due.
pub const RESEND_DUE: Nanos = Nanos(NOW.0 + 1);

/// The time at which a leadership transfer times out.
pub const HANDOVER_DUE: Nanos = Nanos(NOW.0 + 2);

/// The time at which an unsure replica requests reports.
pub const REPORT_DUE: Nanos = Nanos(NOW.0 + 3);

/// One election timeout after [`NOW`]. A leader fails check-quorum. A follower stops refusing votes
/// on its leader's behalf, but does not campaign yet.
pub const SILENCE: Nanos = Nanos(NOW.0 + Timeouts::DEFAULT.election.0);

/// The time at which the election timer fires.
pub const ELECTION_DUE: Nanos = Nanos(SILENCE.0 + 1);

impl Raft {
    /// Resets all timestamps and deadlines to fixed values around [`NOW`], and clears jitter and backoff.
    ///
    /// # Panics
    /// If the timeouts are not the defaults, or accepted blocks have yet to be copied.
    pub fn forget_time(&mut self) {
        assert!(
            self.timeouts == Timeouts::DEFAULT,
            "the model's times assume the default timeouts"
        );
        let fresh = |heard_at: Nanos| heard_at.after(Timeouts::DEFAULT.election) > self.now;
        let heard_long_ago = Nanos(NOW.0 - Timeouts::DEFAULT.election.0);
        self.heard_at = self.heard_at.map(|at| if fresh(at) { NOW } else { heard_long_ago });
        for (timer, due) in [
            (Timer::Election, ELECTION_DUE),
            (Timer::Transfer, HANDOVER_DUE),
            (Timer::Report, REPORT_DUE),
        ] {
            if self.timers.deadline(timer).is_some() {
                self.timers.set(timer, due);
            }
        }
        match &mut self.role {
            RoleState::Leader(leader) => {
                for (_, progress) in &mut leader.peers {
                    progress.heard_at = NOW;
                    progress.progress_at = Nanos(RESEND_DUE.0 - Timeouts::DEFAULT.resend().0);
                    progress.timeout_count = 0;
                }
            }
            RoleState::Follower { appending } => {
                assert!(appending.is_none(), "accepted blocks are not copied yet");
            }
            RoleState::PreCandidate(votes) | RoleState::Candidate(votes) => {
                (votes.begun_at, votes.own_sync_time) = (Nanos(0), Nanos(0));
            }
        }
        self.now = NOW;
        self.random = Random::new(0);
        self.jitter = 0;
        self.attempt_count = 0;
        self.candidacy_count = 0;
        self.loss = None;
    }

    /// Subtracts `span` from every LSN, stopping at 0. Everything up to `span` must be durable,
    /// because only then is its order irrelevant.
    pub fn lower_places(&mut self, span: u64) {
        assert!(span < self.durable.0, "only durable LSNs may be merged");
        let lower = |lsn: Lsn| Lsn(lsn.0.saturating_sub(span));
        let mut tail = Tail::new(self.tail.base());
        for (_, entry) in self.tail.entries() {
            let place = Place { lsn: lower(entry.place.lsn), ..entry.place };
            tail.push(Entry { place, ..*entry });
        }
        self.tail = tail;
        self.durable = lower(self.durable);
        self.hard_pending = self.hard_pending.map(lower);
    }

    /// A copy with the node ids permuted by `name`, which must map the voters onto themselves. It
    /// behaves the same, because only [`Raft::on_peer_refused`] depends on the order of ids.
    #[must_use]
    pub fn renamed(&self, name: impl Fn(NodeId) -> NodeId) -> Self {
        assert!(self.configuration_block().index.0 == 0, "configurations are not renamed");
        let mut renamed = self.clone();
        let mut voters: Vec<_> = self.voters().iter().copied().map(&name).collect();
        voters.sort_unstable();
        assert!(voters == self.voters(), "the renaming is a permutation of the voters");
        renamed.config.me = name(self.config.me);
        renamed.hard.vote = self.hard.vote.map(&name);
        renamed.leader = self.leader.map(&name);
        if let Some(recovery) = &mut renamed.recovery {
            rename_keys(&mut recovery.answered, &name);
            rename_keys(&mut recovery.reports, &name);
            rename_keys(&mut recovery.scope.latest, &name);
        }
        match &mut renamed.role {
            RoleState::Follower { appending } => {
                assert!(appending.is_none(), "accepted blocks are not copied yet");
            }
            RoleState::PreCandidate(votes) | RoleState::Candidate(votes) => {
                rename_keys(&mut votes.list, &name);
            }
            RoleState::Leader(leader) => {
                for (peer, _) in &mut leader.peers {
                    *peer = name(*peer);
                }
                leader.peers.sort_unstable_by_key(|(peer, _)| *peer);
                if let Some(handover) = &mut leader.handover {
                    handover.to = name(handover.to);
                }
            }
        }
        renamed
    }
}

fn rename_keys<T: Clone>(map: &mut BTreeMap<NodeId, T>, name: impl Fn(NodeId) -> NodeId) {
    *map = map.iter().map(|(node, value)| (name(*node), value.clone())).collect();
}
