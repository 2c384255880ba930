//! The state of one node between steps: the production Raft, a disk, the writes in flight and the
//! messages that wait for them. `turn` executes a step.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use ringwood_core::id::{GroupId, Index, Lsn, NodeId, Term};
use ringwood_core::log::HardState;
use ringwood_core::raft::essence::NOW;
use ringwood_core::raft::{Bounds, Config, Configuration, Outbox, Raft, StoredReplica};

use super::disk::{Disk, Item, Loss};
use super::mark::Mark;
use super::payload;
use super::turn::{Host, Turn};
use super::violation::Violation;
use super::wire::{Block, Body, NODE_COUNT};

/// An event at one node.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Input {
    /// A message arrives. `room`, if set, limits how many of its blocks the node can store.
    Receive { from: NodeId, body: Arc<Body>, room: Option<usize> },
    /// The oldest write batch in flight becomes durable.
    Store,
    /// The election timer fires.
    Election,
    /// A follower's contact with its leader expires, so it may grant votes. It does not campaign yet.
    Silence,
    /// A leader's retransmission timer fires.
    Resend,
    /// A leader has not heard from a quorum for an election timeout.
    QuorumSilent,
    /// A leadership transfer times out.
    HandoverOver,
    /// A leader's heartbeat is due.
    Beat,
    /// A client appends.
    Propose,
    /// A client starts a linearizable read. `known` is the highest index committed anywhere at that time.
    Read { known: u64 },
    /// An operator moves leadership.
    Transfer { to: NodeId },
    /// The node loses power and restarts. The oldest `reached_count` write batches in flight survive.
    Crash { reached_count: usize },
    /// The node completes its writes and restarts, and its disk has lost data.
    Damage { loss: Loss },
    /// A replica that lost data requests state reports from its peers.
    Ask,
    /// An operator asks for these members, as bit sets.
    Change { voters: u32, learners: u32 },
    /// An operator accepts data loss.
    AcceptLoss,
}

#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct Node {
    pub(crate) me: NodeId,
    pub(crate) raft: Raft,
    pub(crate) disk: Disk,
    /// The write batches in flight, oldest first. Batch `i` has LSN `i + 1`; LSN 0 is durable.
    pub(super) runs: Vec<Vec<Item>>,
    /// Messages that are held until the write batch at their LSN is durable.
    pub(super) held: Vec<(Lsn, NodeId, Body)>,
    /// The latest vote that this node has sent, which others may rely on. Only the checker uses it,
    /// so it survives crashes.
    pub(crate) promised: HardState,
    /// While `promised` is a vote for this node itself: its last vote for another candidate.
    pub(super) promised_before: HardState,
    /// The disk's log before each loss of a block. These copies still count towards past quorums.
    pub(crate) had: Vec<Vec<Block>>,
}

/// The effects of a step, apart from the node's new state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Did {
    /// The messages sent, in order.
    pub(crate) sent: Vec<(NodeId, Body)>,
    /// The term in which the node became leader, if it did.
    pub(crate) leads: Option<Term>,
    pub(crate) marks: Vec<Mark>,
    pub(crate) violation: Option<Violation>,
}

impl Node {
    /// A new node with an empty disk.
    pub(crate) fn new(id: NodeId, can_change: bool) -> Self {
        let disk = Disk { can_change, ..Disk::default() };
        let mut node = Self {
            me: id,
            raft: raft(id, &disk),
            disk,
            runs: Vec::new(),
            held: Vec::new(),
            promised: HardState::default(),
            promised_before: HardState::default(),
            had: Vec::new(),
        };
        node.raft.forget_time();
        node
    }

    /// The node's next state and effects; `None` if `input` does not apply or changes nothing.
    pub(crate) fn step(&self, input: &Input, host: Host) -> Option<(Self, Did)> {
        if !self.takes(input) {
            return None;
        }
        let mut turn = Turn::new(self.clone(), host);
        let played = catch_unwind(AssertUnwindSafe(|| turn.play(input)));
        if let Err(panic) = played {
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).into()));
            let violation = Violation::Invariant(text.unwrap_or_default().into());
            turn.node = self.clone();
            turn.did.violation.get_or_insert(violation);
        }
        let Turn { node, did, .. } = turn;
        let quiet = node == *self && did.sent.is_empty() && did.violation.is_none();
        (!quiet).then_some((node, did))
    }

    fn takes(&self, input: &Input) -> bool {
        let leads = self.raft.is_leader();
        match input {
            Input::Receive { .. } => true,
            Input::Store => !self.runs.is_empty(),
            Input::Crash { reached_count } => *reached_count <= self.runs.len(),
            Input::Damage { loss: Loss::Block } => !self.disk.log.is_empty(),
            Input::Damage { loss: Loss::Vote } => true,
            Input::Change { .. } => leads,
            Input::Ask | Input::AcceptLoss => self.raft.possible_loss().is_any(),
            Input::Election | Input::Silence => !leads,
            Input::Resend | Input::QuorumSilent | Input::HandoverOver | Input::Beat => leads,
            Input::Propose => self.raft.can_propose().is_ok(),
            Input::Read { .. } => leads,
            Input::Transfer { to } => leads && *to != self.me,
        }
    }

    pub(crate) fn run_count(&self) -> usize {
        self.runs.len()
    }

    /// The blocks of the in-memory log.
    pub(crate) fn log(&self) -> impl ExactSizeIterator<Item = Block> {
        let tail = self.raft.tail();
        (1..tail.last_index().0 as usize + 1).map(|index| {
            Block::of(tail.entry(Index(index as u64)).expect("no block was compacted"))
        })
    }

    /// A copy with the node ids permuted by `name`.
    pub(crate) fn renamed(&self, name: impl Fn(NodeId) -> NodeId + Copy) -> Self {
        let hard = |hard: HardState| HardState { vote: hard.vote.map(name), ..hard };
        let item = |item: &Item| match *item {
            Item::Hard(state) => Item::Hard(hard(state)),
            other @ (Item::Block(..) | Item::PossibleLoss(_)) => other,
        };
        let runs = self.runs.iter();
        let held = self.held.iter();
        Self {
            me: name(self.me),
            raft: self.raft.renamed(name),
            disk: Disk { hard: hard(self.disk.hard), ..self.disk.clone() },
            runs: runs.map(|run| run.iter().map(item).collect()).collect(),
            held: held.map(|(lsn, to, message)| (*lsn, name(*to), message.clone())).collect(),
            promised: hard(self.promised),
            promised_before: hard(self.promised_before),
            had: self.had.clone(),
        }
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let raft = &self.raft;
        write!(
            f,
            "{:?} term {} vote {:?} log {:?} commit {} | disk: term {} vote {:?} log {:?}, {} runs, {} held, unsure of [{}]",
            raft.role(),
            raft.term(),
            raft.hard_state().vote.map(|node| node.0),
            self.log().collect::<Vec<_>>(),
            raft.commit(),
            self.disk.hard.term,
            self.disk.hard.vote.map(|node| node.0),
            self.disk.log,
            self.runs.len(),
            self.held.len(),
            raft.possible_loss(),
        )
    }
}

/// Starts Raft from `disk`, with the recovered state marked durable.
pub(super) fn raft(id: NodeId, disk: &Disk) -> Raft {
    let config = Config {
        group: GroupId(0),
        me: id,
        voters: (1..=NODE_COUNT as u64).map(NodeId).collect(),
        seed: 0,
        bounds: Bounds::STANDARD,
    };
    let (hard, tail) = (disk.hard, disk.tail());
    let commit = tail.base().index;
    let mut configurations = vec![payload::founding(&config.voters)];
    configurations.extend(tail.entries().filter_map(payload::configuration_of));
    let stored = StoredReplica {
        hard,
        tail,
        commit,
        configurations,
        removed_at: None,
        possible_loss: disk.possible_loss,
        recovery_number: disk.start_count,
    };
    let mut raft = Raft::open(NOW, &config, stored);
    let mut out = Outbox::default();
    raft.stored(NOW, Lsn(1), &mut out);
    assert!(out.list.is_empty(), "a start sends nothing");
    raft
}

/// The last configuration in a log.
pub(crate) fn configuration_in(log: impl Iterator<Item = Block>) -> Configuration {
    let found = log.filter_map(|block| payload::decode(block.record_count)).last();
    found.unwrap_or_else(|| payload::founding(&[1, 2, 3].map(NodeId)).configuration)
}
