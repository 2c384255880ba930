//! Membership changes by joint consensus (thesis 4.3; paper 6).
//!
//! A configuration takes effect when it is appended and reverts if it is truncated. Replacing C
//! with D takes three blocks, each appended after the previous one has committed:
//!
//! ```text
//! voters A B C, learner D     plan_change
//! voters A B C and A B D      plan_change, once D has caught up
//! voters A B D                advance_change
//! ```
//!
//! Recovery from disk faults (`scope.rs`) must know every possible candidate, so two rules are
//! stricter than in the thesis:
//!
//! - Only a learner can become a voter.
//! - A departing voter never holds the block that removes it: a departing leader transfers
//!   leadership during the joint phase, and voters are not demoted to learners. Otherwise that node
//!   could have the newest log and would have to campaign from outside the group (thesis 4.2.2).
//!
//! Raft therefore never tells a node that it was removed. The members ignore it until its host
//! deletes the replica.

use super::configuration::History;
use super::{
    BlockId, Config, Configuration, ConfigurationEntry, InvalidConfiguration, Outbox, Progress,
    ProposeRefusal, Raft, RoleState,
};
use crate::bugs::{self, Bug};
use crate::id::{Index, Nanos, NodeId};
use crate::log::{Entry, HardState, PossibleLoss, Tail};

/// The durable state of a replica whose group can change members.
#[derive(Clone, Debug)]
pub struct StoredReplica {
    /// Term and vote. They must survive when a replica is deleted and created again.
    pub hard: HardState,
    /// The log.
    pub tail: Tail,
    /// The highest index known to be committed.
    pub commit: Index,
    /// The configuration at the tail's base, then those in the tail. A new replica starts with the
    /// group's founding configuration.
    pub configurations: Vec<ConfigurationEntry>,
    /// If this node has deleted a replica of the group: the committed configuration block that
    /// removed it, or a later one without it. The deleted replica acknowledged blocks, so this one
    /// helps elect no log that is older.
    pub removed_at: Option<BlockId>,
    /// What the disk may have lost.
    pub possible_loss: PossibleLoss,
    /// It must grow with every start and every loss.
    pub recovery_number: u64,
}

/// Why a membership change cannot start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ChangeRefusal {
    /// No block can be proposed now.
    Propose(ProposeRefusal),
    /// The leader has not yet committed a block of its term.
    NewLeader,
    /// The previous change has not finished.
    InProgress,
    /// The lists do not form a configuration.
    Invalid(InvalidConfiguration),
    /// The group already has these members.
    Unchanged,
    /// The node must be added as a learner first.
    NotLearner(NodeId),
    /// The learner is unreachable or has not caught up.
    Lagging(NodeId),
    /// A voter cannot become a learner: remove it, then add it.
    Demotion(NodeId),
    /// The leader has not recently heard from a majority of the new voters.
    NoLiveQuorum,
}

impl Raft {
    /// Starts a follower. The recovered state counts as durable. `config.voters` is ignored.
    #[must_use]
    pub fn open(now: Nanos, config: &Config, stored: StoredReplica) -> Self {
        let mut entries = stored.configurations.into_iter();
        let base = entries.next().filter(|entry| entry.block.index <= stored.tail.base().index);
        let mut history = History::new(base.expect("the base has a configuration"));
        for mut entry in entries {
            if bugs::is_on(Bug::ReplayLeavesOneVoter) {
                entry.configuration = Configuration::new(&[config.me], &[], &[]).expect("valid");
            }
            history.push(entry, &stored.tail);
        }
        let mut raft = Self::start(now, config, history, stored.hard, stored.tail, stored.commit);
        raft.removed_at = stored.removed_at.filter(|_| !bugs::is_on(Bug::RecreatedReplicaVotes));
        if stored.possible_loss.is_any() {
            raft.become_unsure(stored.possible_loss, stored.recovery_number);
        }
        raft
    }

    /// The configuration in effect, committed or not.
    #[must_use]
    pub fn configuration(&self) -> &Configuration {
        &self.history.latest().configuration
    }

    /// The configuration in effect at `index`, for a checkpoint or snapshot. May be `None` below
    /// the tail's base.
    #[must_use]
    pub fn configuration_at(&self, index: Index) -> Option<&ConfigurationEntry> {
        self.history.at(index)
    }

    /// Whether the configuration is joint, or not known to be committed.
    #[must_use]
    pub fn is_changing(&self) -> bool {
        self.configuration().is_joint() || self.history.latest().block.index > self.commit
    }

    /// Checks a change to the given members, and returns the configuration to pass to
    /// [`Raft::propose_configuration`]. It is joint if the voters change.
    pub fn plan_change(
        &self,
        voters: &[NodeId],
        learners: &[NodeId],
    ) -> Result<Configuration, ChangeRefusal> {
        let target = Configuration::new(voters, &[], learners).map_err(ChangeRefusal::Invalid)?;
        self.can_propose().map_err(ChangeRefusal::Propose)?;
        if !self.has_committed_own_term() && !bugs::is_on(Bug::ChangeBeforeOwnCommit) {
            return Err(ChangeRefusal::NewLeader);
        }
        if self.is_changing() || self.must_hand_over() {
            return Err(ChangeRefusal::InProgress);
        }
        let current = self.configuration();
        if target == *current {
            return Err(ChangeRefusal::Unchanged);
        }
        if let Some(node) = learners.iter().find(|node| current.is_voter(**node)) {
            return Err(ChangeRefusal::Demotion(*node));
        }
        if target.voters() == current.voters() {
            return Ok(target);
        }
        for &node in voters.iter().filter(|node| !current.is_voter(**node)) {
            let progress = self.progress(node).ok_or(ChangeRefusal::NotLearner(node))?;
            // Under load a healthy learner trails the commit index by what is in flight.
            let has_caught_up = progress.matched() >= self.history.latest().block.index
                && progress.next() > self.commit;
            if !has_caught_up || !self.is_live(node) {
                return Err(ChangeRefusal::Lagging(node));
            }
        }
        if !target.membership(self.config.me).is_quorum_with_me(|node| self.is_live(node)) {
            return Err(ChangeRefusal::NoLiveQuorum);
        }
        Configuration::new(voters, current.voters(), learners).map_err(ChangeRefusal::Invalid)
    }

    /// Continues a change whose joint configuration has committed. Returns the configuration to
    /// propose, or starts a transfer if this leader is departing. Call it before [`Raft::flush`].
    #[must_use]
    pub fn advance_change(&mut self, now: Nanos, out: &mut Outbox) -> Option<Configuration> {
        self.pass(now);
        if self.must_hand_over() {
            let live = self.voters().iter().copied().filter(|node| self.is_live(*node));
            let best = live.max_by_key(|node| self.progress(*node).map(Progress::matched))?;
            // Refused only if a transfer is already running.
            let _ = self.transfer(now, best, out);
        }
        self.final_configuration()
    }

    /// Like [`Raft::propose`], for a block holding what [`Raft::plan_change`] or
    /// [`Raft::advance_change`] has just returned.
    pub fn propose_configuration(
        &mut self,
        entry: Entry,
        configuration: Configuration,
        out: &mut Outbox,
    ) -> Index {
        let learners: Vec<_> = configuration.learners().collect();
        let planned = match self.plan_change(configuration.voters(), &learners) {
            // The host may repeat the configuration, to commit data of its own with it.
            Err(ChangeRefusal::Unchanged) => Some(self.configuration().clone()),
            planned => planned.ok(),
        };
        let allowed = planned.or_else(|| self.final_configuration());
        assert!(
            allowed.as_ref() == Some(&configuration),
            "only a planned configuration is proposed"
        );
        let index = self.propose(entry);
        let block = BlockId { index, term: entry.term };
        self.history.push(ConfigurationEntry { block, configuration }, &self.tail);
        let peers = self.membership().others().map(|peer| {
            let known = self.progress(peer).cloned();
            (peer, known.unwrap_or_else(|| Progress::new(self.now, index)))
        });
        let peers = peers.collect();
        if let RoleState::Leader(leader) = &mut self.role {
            leader.peers = peers;
        }
        // The quorum may have shrunk to this node, and then no reply will arrive.
        self.serve_reads(out);
        index
    }
}

impl Raft {
    /// The configuration that ends the joint phase, if this node may propose it now.
    fn final_configuration(&self) -> Option<Configuration> {
        let is_due = if bugs::is_on(Bug::JointLeftRepeatedly) {
            self.history.committed(self.commit).configuration.is_joint()
                && self.has_committed_own_term()
        } else {
            self.configuration().is_joint() && self.has_committed_configuration()
        };
        (is_due && self.can_propose().is_ok() && !self.must_hand_over())
            .then(|| self.configuration().without_outgoing())
    }

    /// The block that holds the configuration in effect.
    pub(crate) fn configuration_block(&self) -> BlockId {
        self.history.latest().block
    }

    /// Whether this node leads although the committed configuration wants other voters.
    pub(crate) fn must_hand_over(&self) -> bool {
        self.is_leader()
            && !self.voters().contains(&self.config.me)
            && self.has_committed_configuration()
    }

    fn has_committed_configuration(&self) -> bool {
        self.history.latest().block.index <= self.commit && self.has_committed_own_term()
    }

    pub(super) fn has_committed_own_term(&self) -> bool {
        self.tail.term_at(self.commit) == Some(self.hard.term)
    }

    pub(crate) fn is_live(&self, peer: NodeId) -> bool {
        // A new leader counts every peer as heard, so require an acknowledgement too.
        self.progress(peer).is_some_and(|progress| {
            progress.matched() > Index(0)
                && progress.heard_at().after(self.timeouts.election) > self.now
        })
    }

    /// Whether the log has yet to reach the block that removed an earlier replica on this node.
    pub(super) fn is_rejoining(&self) -> bool {
        self.removed_at.is_some_and(|block| self.log_end() < (block.term, block.index))
    }

    pub(super) fn may_campaign(&self) -> bool {
        self.recovery.is_none()
            && self.configuration().is_voter(self.config.me)
            && !self.is_rejoining()
    }
}
