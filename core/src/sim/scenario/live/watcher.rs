//! Follows one cluster as it runs, and turns its changes into messages, events and a view.

use std::collections::{BTreeSet, VecDeque};

use super::view::{Append, ClusterView, Event, Message, NodeView, Outcome, Role, Side, Status};
use super::words;
use crate::id::{Nanos, Term};
use crate::sim::clients::caller::{Answer, Operation};
use crate::sim::report::tap::{Content, Sent};
use crate::sim::scenario::backend::{Backend, Observation};
use crate::sim::scenario::command::Command;
use crate::sim::scenario::runner::Runner;
use crate::sim::world::network::Party;

const EVENT_COUNT_MAX: usize = 60;
const MESSAGE_COUNT_MAX: usize = 200;
/// Appends and log entries in a view.
const SHOWN_COUNT_MAX: usize = 12;

/// A cluster whose state can be read at any moment.
pub(in crate::sim::scenario) trait Watched: Backend {
    /// `None` if the node is down.
    fn node_view(&self, node: Party) -> Option<NodeView>;

    /// Whether the link between two nodes is cut in either direction.
    fn is_cut(&self, a: Party, b: Party) -> bool;

    /// The messages since the last call.
    fn take_sent(&mut self) -> Vec<Sent> {
        Vec::new()
    }
}

pub(super) struct Watcher {
    pub(super) runner: Runner<dyn Watched>,
    origin: Nanos,
    pub(super) nodes: Vec<NodeView>,
    messages: VecDeque<Message>,
    pub(super) message_count: u64,
    appends: Vec<Append>,
    events: VecDeque<Event>,
    pub(super) event_count: u64,
    /// Counts events whose text was new in their chapter. They pause the skipping of quiet periods.
    pub(super) novel_count: u64,
    seen: BTreeSet<String>,
    /// The term of each node's latest append message.
    append_terms: Vec<Term>,
    /// Whether a refusal of each node's current pre-vote was reported.
    is_refused: Vec<bool>,
}

impl Watcher {
    pub(super) fn new(mut backend: Box<dyn Watched>) -> Self {
        let count = backend.node_count();
        backend.take_sent();
        let view = |node| backend.node_view(node).expect("all nodes have started");
        Self {
            origin: backend.now(),
            nodes: (0..count).map(view).collect(),
            runner: Runner::new(backend),
            messages: VecDeque::new(),
            message_count: 0,
            appends: Vec::new(),
            events: VecDeque::new(),
            event_count: 0,
            novel_count: 0,
            seen: BTreeSet::new(),
            append_terms: vec![Term(0); count],
            is_refused: vec![false; count],
        }
    }

    pub(super) fn elapsed(&self) -> Nanos {
        self.runner.backend.now().since(self.origin)
    }

    pub(super) fn run_until(&mut self, elapsed: Nanos) {
        self.runner.run_for(elapsed.since(self.elapsed()));
    }

    pub(super) fn play(&mut self, command: &Command) -> Result<(), String> {
        self.runner.play(command)?;
        match command {
            Command::Append { client, texts } => {
                let token = self.runner.election.token_of(self.runner.client(client)?);
                self.appends.extend(texts.iter().map(|text| Append {
                    client: client.clone(),
                    record: text.clone(),
                    token,
                    outcome: Outcome::Pending,
                    offset: None,
                }));
            }
            Command::Retry { text, .. } => self.set_outcome(text, Outcome::Pending, None),
            _ => {}
        }
        if let Some((kind, text)) = words::command(command) {
            self.report(kind, text);
        }
        self.update();
        Ok(())
    }

    pub(super) fn end_chapter(&mut self) {
        self.runner.end_block();
        self.seen.clear();
    }

    /// Forgets the messages that left before this time.
    pub(super) fn drop_messages(&mut self, before: Nanos) {
        self.messages.retain(|it| it.sent_us >= before.0 / 1_000);
    }

    fn report(&mut self, kind: &'static str, text: String) {
        if self.seen.len() == 10 * EVENT_COUNT_MAX {
            self.seen.clear();
        }
        self.novel_count += u64::from(self.seen.insert(text.clone()));
        self.event_count += 1;
        if self.events.len() == EVENT_COUNT_MAX {
            self.events.pop_front();
        }
        self.events.push_back(Event {
            id: self.event_count,
            at_us: self.elapsed().0 / 1_000,
            kind,
            text,
        });
    }

    /// Reports the changes since the last call, ordered by kind and not by time.
    pub(super) fn update(&mut self) {
        for node in 0..self.nodes.len() {
            self.update_node(node);
        }
        for sent in self.runner.backend.take_sent() {
            self.on_sent(sent);
        }
        for observation in self.runner.take_observations() {
            let names = self.runner.client_names();
            match observation {
                Observation::Completed { client, operation, answer } => {
                    self.on_answer(client, &operation, &answer)
                }
                Observation::LeaseGranted { client, token } => {
                    let text =
                        format!("Client {} gets the lease, with token {token}", names[client]);
                    self.report("lease", text);
                }
                Observation::LeaseExpired { client } => {
                    self.report("lease", format!("Client {}'s lease expires", names[client]));
                }
                Observation::Leads { .. } | Observation::StepsDown { .. } => {}
            }
        }
    }

    fn update_node(&mut self, node: Party) {
        let Some(new) = self.runner.backend.node_view(node) else {
            let last = &mut self.nodes[node];
            (last.status, last.timer) = (Status::Down, None);
            return;
        };
        let old = &self.nodes[node];
        self.is_refused[node] &= new.role == Role::PreCandidate;
        for (kind, text) in words::changes(node + 1, old, &new) {
            self.report(kind, text);
        }
        self.nodes[node] = new;
    }

    fn on_sent(&mut self, Sent { at, from, to, content, is_blocked }: Sent) {
        let leads = |node: Party| self.nodes[node].role == Role::Leader;
        let vote = |is_pre| if is_pre { "pre_vote" } else { "vote" };
        let (kind, term, reply) = match content {
            // Followers exchange heartbeats too, to measure their links.
            Content::Heartbeat if leads(from) => ("heartbeat", None, None),
            Content::HeartbeatReply if leads(to) => ("heartbeat", None, Some(true)),
            Content::Heartbeat | Content::HeartbeatReply => return,
            Content::Append { term } => {
                self.append_terms[from] = term;
                ("append", Some(term.0), None)
            }
            Content::AppendReply { term, is_match } => {
                let stale = self.append_terms[to];
                if stale < term {
                    let (from, to) = (from + 1, to + 1);
                    let text = format!(
                        "Node {from} rejects node {to}'s append: term {stale} is fenced by term {term}"
                    );
                    self.report("leader", text);
                }
                ("append", None, Some(is_match))
            }
            Content::Vote { term, is_pre } => (vote(is_pre), Some(term.0), None),
            Content::VoteReply { is_pre, is_granted } => {
                // A resumed node also answers obsolete requests.
                let is_current = self.nodes[to].role == Role::PreCandidate;
                let has_leader = self.nodes[from].leader.is_some();
                if is_pre
                    && !is_granted
                    && is_current
                    && has_leader
                    && !std::mem::replace(&mut self.is_refused[to], true)
                {
                    let text = format!(
                        "Node {}'s pre-vote is refused: the others still have a leader",
                        to + 1
                    );
                    self.report("election", text);
                }
                (vote(is_pre), None, Some(is_granted))
            }
        };
        self.message_count += 1;
        if self.messages.len() == MESSAGE_COUNT_MAX {
            self.messages.pop_front();
        }
        self.messages.push_back(Message {
            from: from + 1,
            to: to + 1,
            sent_us: at.since(self.origin).0 / 1_000,
            kind,
            term,
            reply,
            is_blocked,
        });
    }

    fn on_answer(&mut self, client: usize, operation: &Operation, answer: &Answer) {
        if let Operation::Append(record) = operation {
            let (outcome, offset) = match answer {
                Answer::Committed { offset } => (Outcome::Committed, Some(*offset)),
                Answer::NotCommitted { .. } => (Outcome::Refused, None),
                Answer::Fenced => (Outcome::Fenced, None),
                _ => (Outcome::Unknown, None),
            };
            self.set_outcome(record, outcome, offset);
        }
        let text = words::answer(&self.runner.client_names()[client], operation, answer);
        self.report("client", text);
    }

    fn set_outcome(&mut self, record: &str, outcome: Outcome, offset: Option<u64>) {
        for append in self.appends.iter_mut().filter(|it| it.record == record) {
            (append.outcome, append.offset) = (outcome, offset);
        }
    }

    /// Compares what the client was told with the logs.
    fn checked(&self, append: &Append) -> Append {
        let copies = |node: &NodeView| {
            let entries = node.log.iter();
            entries.filter(|it| it.record.as_ref() == Some(&append.record)).count()
        };
        let outcome = match self.nodes.iter().map(copies).max() {
            Some(0) if append.outcome == Outcome::Committed => Outcome::Lost,
            Some(2..) => Outcome::Duplicated,
            _ => append.outcome,
        };
        Append { outcome, ..append.clone() }
    }

    fn sides(&self) -> Vec<Side> {
        let count = self.nodes.len();
        let mut left: Vec<Party> =
            (0..count).filter(|it| self.nodes[*it].status == Status::Up).collect();
        let reaches = |a: Party, b: Party| !self.runner.backend.is_cut(a, b);
        let mut sides = Vec::new();
        while !left.is_empty() {
            let mut side = vec![left.remove(0)];
            while let Some(at) = left.iter().position(|a| side.iter().any(|b| reaches(*a, *b))) {
                side.push(left.remove(at));
            }
            side.sort_unstable();
            let reach = |a: &Party| side.iter().filter(|b| reaches(*a, **b)).count();
            sides.push(Side {
                has_quorum: side.iter().any(|node| 2 * reach(node) > count),
                nodes: side.iter().map(|node| node + 1).collect(),
            });
        }
        sides
    }

    pub(super) fn view(&self) -> ClusterView {
        let count = self.nodes.len();
        let links = |selects: &dyn Fn(Party, Party) -> bool| {
            let pairs = (0..count).flat_map(|a| (a + 1..count).map(move |b| (a, b)));
            pairs.filter(|(a, b)| selects(*a, *b)).map(|(a, b)| [a + 1, b + 1]).collect()
        };
        // All logs lose the same prefix, so that their entries line up.
        let longest = self.nodes.iter().map(|node| node.log.len()).max();
        let hidden = longest.unwrap_or(0).saturating_sub(SHOWN_COUNT_MAX);
        let shorten = |node: &NodeView| NodeView {
            log: node.log.iter().skip(hidden).cloned().collect(),
            ..*node
        };
        let appends = &self.appends[self.appends.len().saturating_sub(SHOWN_COUNT_MAX)..];
        ClusterView {
            nodes: self.nodes.iter().map(shorten).collect(),
            cut: links(&|a, b| self.runner.backend.is_cut(a, b)),
            flapping: links(&|a, b| self.runner.is_flapping([a, b])),
            sides: self.sides(),
            lease: self.runner.election.holder().map(|it| (it.holder.clone(), it.token)),
            messages: self.messages.iter().cloned().collect(),
            appends: appends.iter().map(|it| self.checked(it)).collect(),
            events: self.events.iter().cloned().collect(),
        }
    }
}
