//! Executes one step of a node as a minimal shard would: it handles one input, flushes Raft,
//! submits a write batch and sends the messages that are ready.
//!
//! Raft's invariants are checked after every call, and each vote or acknowledgement is checked
//! against the disk when it is sent.

use ringwood_core::id::{Index, Lsn, NodeId, Term};
use ringwood_core::log::{Entry, HardState};
use ringwood_core::raft::essence::{self, NOW};
use ringwood_core::raft::invariants::{Seen, check};
use ringwood_core::raft::{
    After, AppendRequest, BlockId, Configuration, Faults, Message, Outbox, Output, Raft,
};

use super::disk::{Item, Loss};
use super::mark::Mark;
use super::node::{Did, Input, Node, raft};
use super::payload;
use super::violation::Violation;
use super::wire::{Block, Body};

/// Options for the simulated host.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Host {
    /// Whether writes become durable within the step that issues them.
    pub(crate) prompt_disk: bool,
    /// Whether `Output::BeatNow` sends a heartbeat in the same step. If not, only `Input::Beat` sends one.
    pub(crate) prompt_beat: bool,
}

/// A step in progress.
pub(super) struct Turn {
    pub(super) node: Node,
    open: Vec<Item>,
    pub(super) did: Did,
    host: Host,
    beat_now: bool,
}

impl Turn {
    pub(super) fn new(node: Node, host: Host) -> Self {
        Self { node, open: Vec::new(), did: Did::default(), host, beat_now: false }
    }

    pub(super) fn play(&mut self, input: &Input) {
        match input {
            Input::Receive { from, body, room } => self.receive(*from, body, *room),
            Input::Store => self.store(),
            Input::Election => self.call(|raft, out| raft.tick(essence::ELECTION_DUE, out)),
            Input::Silence => self.call(|raft, out| raft.tick(essence::SILENCE, out)),
            Input::QuorumSilent => {
                self.call(|raft, out| raft.tick(essence::SILENCE, out));
                let is_alone = self.node.raft.voters() == [self.node.me];
                assert!(
                    is_alone || !self.node.raft.is_leader(),
                    "a leader without a quorum steps down"
                );
            }
            Input::Resend => self.call(|raft, out| raft.tick(essence::RESEND_DUE, out)),
            Input::HandoverOver => {
                let was_handing = self.node.raft.can_propose().is_err();
                self.call(|raft, out| raft.tick(essence::HANDOVER_DUE, out));
                if was_handing && self.node.raft.can_propose().is_ok() {
                    self.did.marks.push(Mark::TransferGivenUp);
                }
            }
            Input::Beat => self.beat_now = true,
            Input::Propose => self.propose(true),
            // The read's id is the lowest index that it may return, so the model needs no other state for it.
            Input::Read { known } => self.call(|raft, out| raft.read(NOW, *known, out)),
            Input::Transfer { to } => {
                // A refusal, such as during another transfer, changes nothing.
                let _ = self.call(|raft, out| raft.transfer(NOW, *to, out));
            }
            Input::Crash { reached_count } => self.crash(*reached_count),
            Input::Damage { loss } => self.damage(*loss),
            Input::Change { voters, learners } => {
                let planned = self
                    .node
                    .raft
                    .plan_change(&payload::nodes(*voters), &payload::nodes(*learners));
                if let Ok(configuration) = planned {
                    self.propose_configuration(configuration);
                }
            }
            Input::AcceptLoss => {
                self.call(Raft::accept_loss);
            }
            Input::Ask => self.call(|raft, out| raft.tick(essence::REPORT_DUE, out)),
        }
        self.end_turn();
        while self.host.prompt_disk && !self.node.runs.is_empty() {
            self.store();
            self.end_turn();
        }
        let raft = &self.node.raft;
        if raft.is_leader() && raft.commit() > raft.durable() {
            self.did.marks.push(Mark::CommittedBeforeOwnDisk);
        }
        let faults = *raft.faults();
        if faults != Faults::default() {
            self.did.violation.get_or_insert(Violation::Fault(faults));
        }
        self.node.raft.forget_time();
    }

    fn open_lsn(&self) -> Lsn {
        Lsn(self.node.runs.len() as u64 + 1)
    }

    fn call<R>(&mut self, act: impl FnOnce(&mut Raft, &mut Outbox) -> R) -> R {
        let mut out = Outbox { lsn: self.open_lsn(), list: Vec::new() };
        let before = Seen::of(&self.node.raft);
        let result = act(&mut self.node.raft, &mut out);
        check(&before, &self.node.raft);
        out.list.into_iter().for_each(|output| self.perform(output));
        result
    }

    fn perform(&mut self, output: Output) {
        match output {
            Output::Persist(hard) => self.open.push(Item::Hard(hard)),
            Output::Send { to, message, after } => match after {
                After::Stored(lsn) => {
                    assert!(
                        lsn <= self.open_lsn(),
                        "a message waits for a write that does not exist"
                    );
                    self.node.held.push((lsn, to, self.body(message)));
                }
                After::Now => self.send(to, self.body(message)),
            },
            Output::Replicate { to, term, prev_index, prev_term, first, last, commit } => {
                if first > last {
                    self.did.marks.push(Mark::Reminded);
                }
                let tail = self.node.raft.tail();
                let block = |index| Block::of(tail.entry(Index(index)).expect("in memory"));
                let blocks = (first.0..=last.0).map(block).collect();
                let prev = (prev_index, prev_term);
                let body = Body::Append { term, prev, commit, blocks };
                self.send(to, body);
            }
            Output::CatchUp { .. } => panic!("no block was compacted"),
            Output::BecameLeader { term } => {
                self.did.leads = Some(term);
                self.did.marks.push(Mark::Elected);
                if !self.node.raft.configuration().is_voter(self.node.me) {
                    self.did.marks.push(Mark::LearnerElected);
                }
                self.propose(false);
            }
            Output::Committed { .. } => self.did.marks.push(Mark::Committed),
            // Ignoring this only delays the heartbeat: `Input::Beat` sends the same one.
            Output::BeatNow => self.beat_now |= self.host.prompt_beat,
            Output::SteppedDown { .. } => self.did.marks.push(Mark::SteppedDown),
            Output::Truncated { .. } => self.did.marks.push(Mark::Truncated),
            Output::ReadReady { id: known, index } => {
                self.did.marks.push(Mark::ReadServed);
                if index < Index(known) {
                    self.did.violation.get_or_insert(Violation::StaleRead(index));
                }
            }
            Output::ReadFailed { .. } => self.did.marks.push(Mark::ReadFailed),
            Output::PossibleLoss(possible_loss) => {
                let mark = match self.node.disk.possible_loss.vote && !possible_loss.vote {
                    true => Mark::VoteSettled,
                    false => Mark::LogSettled,
                };
                self.did.marks.push(mark);
                self.open.push(Item::PossibleLoss(possible_loss));
            }
        }
    }

    fn body(&self, message: Message) -> Body {
        match message {
            Message::StateReport(report) => {
                Body::Report(report, Box::new(self.node.raft.configuration_report()))
            }
            _ => Body::Message(message),
        }
    }

    fn propose_configuration(&mut self, configuration: Configuration) {
        let block =
            Block { term: self.node.raft.term(), record_count: payload::encode(&configuration) };
        let entry = block.entry(self.open_lsn(), self.node.raft.tail().next_offset());
        let index = self.call(|raft, out| raft.propose_configuration(entry, configuration, out));
        self.open.push(Item::Block(index, block));
    }

    fn propose(&mut self, has_record: bool) {
        let (term, lsn) = (self.node.raft.term(), self.open_lsn());
        let block = Block { term, record_count: u32::from(has_record) };
        let entry = block.entry(lsn, self.node.raft.tail().next_offset());
        let before = Seen::of(&self.node.raft);
        let index = self.node.raft.propose(entry);
        check(&before, &self.node.raft);
        self.open.push(Item::Block(index, block));
    }

    fn receive(&mut self, from: NodeId, body: &Body, room: Option<usize>) {
        match body {
            Body::Message(message) => self.call(|raft, out| raft.step(NOW, from, *message, out)),
            Body::Report(report, configurations) => {
                let configurations = (**configurations).clone();
                self.call(|raft, out| raft.step_report(NOW, from, *report, configurations, out));
            }
            Body::Beat(beat) => {
                let ack = self.call(|raft, out| raft.on_beat(NOW, from, beat, out));
                self.send(from, Body::BeatAck(ack));
            }
            Body::BeatAck(ack) => self.call(|raft, out| raft.on_beat_ack(NOW, from, ack, out)),
            Body::Append { term, prev, commit, blocks } => {
                let index_of = |i: usize| Index(prev.0.0 + 1 + i as u64);
                let id =
                    |(i, block): (usize, &Block)| BlockId { index: index_of(i), term: block.term };
                let ids: Vec<_> = blocks.iter().enumerate().map(id).collect();
                let request = AppendRequest {
                    term: *term,
                    prev_index: prev.0,
                    prev_term: prev.1,
                    commit: *commit,
                    blocks: &ids,
                };
                let accepted = self.call(|raft, out| raft.append_entries(NOW, from, &request, out));
                let Some(accepted) = accepted else {
                    return;
                };
                let lsn = self.open_lsn();
                let mut offset = self.node.raft.tail().next_offset();
                let mut copied: Vec<Entry> = Vec::new();
                let wanted = blocks.iter().enumerate().skip(accepted.skip);
                let count = room.unwrap_or(blocks.len());
                if wanted.len() > count {
                    self.did.marks.push(Mark::CutShort);
                }
                for (i, block) in wanted.take(count) {
                    let entry = block.entry(lsn, offset);
                    offset = entry.next_offset();
                    copied.push(entry);
                    self.open.push(Item::Block(index_of(i), *block));
                }
                let configurations = payload::configurations_after(self.node.raft.last(), &copied);
                self.call(|raft, out| raft.appended_with(NOW, &copied, &configurations, out));
            }
        }
    }

    fn end_turn(&mut self) {
        if let Some(configuration) = self.call(|raft, out| raft.advance_change(NOW, out)) {
            self.did.marks.push(Mark::LeftJoint);
            self.propose_configuration(configuration);
        }
        self.call(|raft, out| raft.flush(NOW, out));
        if !self.open.is_empty() {
            self.node.runs.push(std::mem::take(&mut self.open));
        }
        if std::mem::take(&mut self.beat_now)
            && let Some(beat) = self.node.raft.beat()
        {
            let members = self.node.raft.configuration().members().to_vec();
            for to in members {
                if to != self.node.me {
                    self.send(to, Body::Beat(beat));
                }
            }
        }
        self.release_held();
    }

    /// Makes the oldest write batch durable. Raft is told before the messages that waited for it are sent.
    fn store(&mut self) {
        let run = self.node.runs.remove(0);
        run.into_iter().for_each(|item| self.node.disk.take(item));
        // LSNs count from the batch just stored, which is 1, until `lower_places` renumbers them.
        let mut out = Outbox { lsn: Lsn(self.node.runs.len() as u64 + 2), list: Vec::new() };
        let before = Seen::of(&self.node.raft);
        self.node.raft.stored(NOW, Lsn(2), &mut out);
        self.node.raft.lower_places(1);
        check(&before, &self.node.raft);
        for (lsn, ..) in &mut self.node.held {
            lsn.0 = lsn.0.saturating_sub(1);
        }
        for output in out.list {
            assert!(
                !matches!(
                    output,
                    Output::Persist(_) | Output::Send { after: After::Stored(_), .. }
                ),
                "a completed write causes no further write"
            );
            self.perform(output);
        }
    }

    fn release_held(&mut self) {
        for (lsn, to, message) in std::mem::take(&mut self.node.held) {
            if lsn == Lsn(0) {
                self.send(to, message);
            } else {
                self.node.held.push((lsn, to, message));
            }
        }
    }

    fn crash(&mut self, reached_count: usize) {
        let runs = std::mem::take(&mut self.node.runs);
        if reached_count < runs.len() {
            self.did.marks.push(Mark::RunLost);
        }
        for item in runs.into_iter().take(reached_count).flatten() {
            self.node.disk.take(item);
        }
        self.restart();
    }

    fn damage(&mut self, loss: Loss) {
        for item in std::mem::take(&mut self.node.runs).into_iter().flatten() {
            self.node.disk.take(item);
        }
        let disk = &mut self.node.disk;
        match loss {
            Loss::Block => {
                self.node.had.push(disk.log.clone());
                disk.log.pop();
                disk.possible_loss.log = true;
            }
            Loss::Vote => {
                let term = disk.log.last().map_or(Term(0), |last| last.term);
                disk.hard = HardState { term, vote: None };
                disk.possible_loss.vote = true;
                // The node's vote for itself no longer matters: had it won, a quorum would know the
                // term. Its earlier vote for another candidate may still be in flight.
                if self.node.promised.vote == Some(self.node.me) {
                    self.node.promised = std::mem::take(&mut self.node.promised_before);
                }
            }
        }
        self.restart();
    }

    fn restart(&mut self) {
        self.node.held.clear();
        let disk = &mut self.node.disk;
        disk.start_count += u64::from(disk.possible_loss.is_any());
        self.node.raft = raft(self.node.me, disk);
    }

    fn send(&mut self, to: NodeId, body: Body) {
        if let Some(violation) = self.broken_by(to, &body) {
            self.did.violation.get_or_insert(violation);
        }
        self.did.sent.push((to, body));
    }

    /// Checks that the term, vote or blocks that a message vouches for are durable when it is sent.
    fn broken_by(&mut self, to: NodeId, body: &Body) -> Option<Violation> {
        let Node { me, raft, disk, promised, promised_before, .. } = &mut self.node;
        let me = *me;
        let has_durably = |index: Index| {
            let entry = raft.tail().entry(index).map(Block::of);
            index == Index(0) || disk.log.get(index.0 as usize - 1).copied() == entry
        };
        let mut promise = |term: Term, candidate: NodeId| {
            let vote = HardState { term, vote: Some(candidate) };
            let kept = disk.hard.term > term || disk.hard == vote;
            let first = promised.term < term || *promised == vote;
            if promised.term <= term {
                *promised_before = match (candidate == me, promised.vote == Some(me)) {
                    (true, true) => *promised_before,
                    (true, false) => *promised,
                    (false, _) => HardState::default(),
                };
                *promised = vote;
            }
            let broken = if first { Violation::VoteNotDurable } else { Violation::TwoVotes };
            (!kept || !first).then_some(broken)
        };
        match *body {
            Body::Message(Message::VoteReply { pre, granted: false, .. }) => {
                let mark = if pre { Mark::PreVoteRefused } else { Mark::VoteRefused };
                self.did.marks.push(mark);
                None
            }
            Body::Message(Message::VoteReply { pre: false, term, .. }) => promise(term, to),
            Body::Message(Message::VoteRequest { pre: false, term, transfer, .. }) => {
                if transfer {
                    self.did.marks.push(Mark::Handed);
                }
                promise(term, me)
            }
            Body::Message(Message::AppendAck { term, matched, index, .. }) => {
                if !matched {
                    self.did.marks.push(Mark::Refused);
                }
                // While the acknowledgement was held, a later term's leader may have truncated the block.
                let kept = disk.hard.term >= term
                    && (!matched || term != raft.term() || has_durably(index));
                (!kept).then_some(Violation::AckNotDurable)
            }
            Body::BeatAck(ack) => {
                let kept = ack.durable == Index(0)
                    || disk.hard.term >= ack.term && has_durably(ack.durable);
                (!kept).then_some(Violation::AckNotDurable)
            }
            Body::Append { term, .. } => {
                let vote = HardState { term, vote: Some(me) };
                (disk.hard != vote).then_some(Violation::VoteNotDurable)
            }
            Body::Message(_) | Body::Report(..) | Body::Beat(_) => None,
        }
    }
}
