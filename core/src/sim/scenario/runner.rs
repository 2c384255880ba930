//! Runs a script's commands on a `Backend`, and writes the transcript.
//!
//! The transcript shows leaders, client results and logs. It omits times, which would change with every
//! tuning constant.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use super::backend::{Backend, NodeAction, NodeState, Observation, Replica};
use super::command::{Command, Expectation, Place};
use super::election::Election;
use crate::id::{Nanos, Term};
use crate::sim::clients::caller::{Answer, Operation};
use crate::sim::world::network::Party;

/// Time limit for the `settle` command.
pub(super) const SETTLE_SPAN: Nanos = Nanos::from_millis(30_000);

/// Polling interval of `settle`.
const SETTLE_STEP: Nanos = Nanos::from_millis(10);

/// A scheduled state change of a flapping link.
#[derive(Clone, Copy, Debug)]
struct Toggle {
    at: Nanos,
    ends: [Party; 2],
    is_blocked: bool,
}

/// A command's error message.
type CommandError = String;

pub(super) struct Runner<S: ?Sized> {
    pub(super) backend: Box<S>,
    pub(super) election: Election,
    has_begun: bool,
    /// Names of clients, by number.
    clients: Vec<String>,
    /// Sorted by time.
    toggles: Vec<Toggle>,
    blocked: Vec<[Party; 2]>,
    /// The last answer about each append.
    answers: BTreeMap<String, (usize, Answer)>,
    appended: Vec<String>,
    /// Whether a leader was elected during this block of the script.
    has_new_leader: bool,
    text: String,
    /// What the transcript has recorded since `take_observations`.
    observations: Vec<Observation>,
    /// Whether a `leaders` command saw two leaders at once.
    has_seen_two: bool,
    lost_count: usize,
    doubled_count: usize,
}

impl<S: Backend + ?Sized> Runner<S> {
    pub(super) fn new(backend: Box<S>) -> Self {
        Self {
            backend,
            election: Election::default(),
            has_begun: false,
            clients: Vec::new(),
            toggles: Vec::new(),
            blocked: Vec::new(),
            answers: BTreeMap::new(),
            appended: Vec::new(),
            has_new_leader: false,
            text: String::new(),
            observations: Vec::new(),
            has_seen_two: false,
            lost_count: 0,
            doubled_count: 0,
        }
    }

    /// Ends a block of the script and returns its transcript.
    pub(super) fn end_block(&mut self) -> String {
        for client in 0..self.clients.len() {
            for operation in self.backend.pending(client) {
                let (name, what) = (&self.clients[client], words(&operation));
                writeln!(self.text, "{name} {what}: no answer yet")
                    .expect("writing to a string cannot fail");
            }
        }
        self.has_new_leader = false;
        std::mem::take(&mut self.text)
    }

    /// Whether two nodes were seen to lead at once.
    pub(super) fn has_seen_two(&self) -> bool {
        self.has_seen_two
    }

    /// Acknowledged records that were seen to be lost.
    pub(super) fn lost_count(&self) -> usize {
        self.lost_count
    }

    /// Logs in which a record was seen twice.
    pub(super) fn doubled_count(&self) -> usize {
        self.doubled_count
    }

    pub(super) fn play(&mut self, command: &Command) -> Result<(), CommandError> {
        match command {
            // The stage was already built from this command.
            Command::Nodes { .. } if !self.has_begun => self.has_begun = true,
            Command::Nodes { .. } => return Err("a script has only one nodes command".to_owned()),
            Command::Client { name, home } => self.add_client(name, *home)?,
            Command::Move { name, home } => {
                let client = self.client(name)?;
                let home = home.map(|home| self.checked(home)).transpose()?;
                self.backend.move_client(client, home);
            }
            Command::Append { client, texts } => {
                let client = self.client(client)?;
                for text in texts {
                    if self.appended.contains(text) {
                        return Err(format!("{text} was appended before; retry it"));
                    }
                    self.appended.push(text.clone());
                    self.append(client, text)?;
                }
            }
            Command::Retry { client, text } => {
                let client = self.client(client)?;
                if !self.appended.contains(text) {
                    return Err(format!("{text} was never appended"));
                }
                self.append(client, text)?;
            }
            Command::Read { client, mode } => {
                let client = self.client(client)?;
                self.backend.submit(client, Operation::Read(*mode))?;
            }
            Command::Transfer { client, to } => {
                let (client, to) = (self.client(client)?, self.checked(*to)?);
                self.backend.submit(client, Operation::Transfer(to))?;
            }
            Command::Campaign { client: name, ttl } => {
                let (client, now) = (self.client(name)?, self.backend.now());
                self.election.campaign(now, client, name, *ttl)?;
                self.poll_election();
            }
            Command::Stall { client } => self.election.stall(self.client(client)?)?,
            Command::Cut { from, to, is_one_way } => self.cut(from, to, *is_one_way)?,
            Command::Heal => {
                for [from, to] in std::mem::take(&mut self.blocked) {
                    self.backend.set_blocked(from, to, false);
                }
            }
            Command::Flap { ends, period, span } => self.flap(ends, *period, *span)?,
            Command::Act { nodes, action } => self.act(nodes, *action)?,
            Command::Run(span) => self.run_for(*span),
            Command::Settle => self.settle()?,
            Command::Logs => self.write_logs(),
            Command::Leaders => self.write_leaders(),
            Command::Expect(expectation) => self.expect(expectation)?,
        }
        self.write_observations();
        Ok(())
    }

    fn append(&mut self, client: usize, text: &str) -> Result<(), CommandError> {
        self.backend.set_token(client, self.election.token_of(client));
        self.backend.submit(client, Operation::Append(text.to_owned()))
    }

    fn poll_election(&mut self) {
        self.write_observations();
        for observation in self.election.poll(self.backend.now()) {
            self.write_observation(observation);
        }
    }

    fn checked(&self, node: Party) -> Result<Party, CommandError> {
        let is_there = node < self.backend.node_count();
        let there = is_there.then_some(node);
        there.ok_or_else(|| format!("there is no node {}", node + 1))
    }

    pub(super) fn client(&self, name: &str) -> Result<usize, CommandError> {
        let found = self.clients.iter().position(|known| known == name);
        found.ok_or_else(|| format!("there is no client {name}"))
    }

    fn party(&self, place: &Place) -> Result<Party, CommandError> {
        match place {
            Place::Node(node) => self.checked(*node),
            Place::Client(name) => Ok(self.backend.node_count() + self.client(name)?),
        }
    }

    fn add_client(&mut self, name: &str, home: Option<Party>) -> Result<(), CommandError> {
        if self.client(name).is_ok() {
            return Err(format!("there is a client {name}"));
        }
        let home = home.map(|home| self.checked(home)).transpose()?;
        self.clients.push(name.to_owned());
        self.backend.add_client(home);
        Ok(())
    }

    fn cut(&mut self, from: &[Place], to: &[Place], is_one_way: bool) -> Result<(), CommandError> {
        for from in from {
            for to in to {
                let (from, to) = (self.party(from)?, self.party(to)?);
                let back = (!is_one_way).then_some([to, from]);
                for link in [[from, to]].into_iter().chain(back) {
                    self.backend.set_blocked(link[0], link[1], true);
                    self.blocked.push(link);
                }
            }
        }
        Ok(())
    }

    /// Schedules a link to be down for the first half of each period.
    fn flap(&mut self, ends: &[Place; 2], period: Nanos, span: Nanos) -> Result<(), CommandError> {
        let ends = [self.party(&ends[0])?, self.party(&ends[1])?];
        if period.0 < 2 {
            return Err("a period has two halves".to_owned());
        }
        let mut at = self.backend.now();
        let end = at.after(span);
        while at < end {
            for (at, is_blocked) in [(at, true), (at.after(Nanos(period.0 / 2)), false)] {
                self.toggles.push(Toggle { at, ends, is_blocked });
            }
            at = at.after(period);
        }
        self.toggles.sort_by_key(|toggle| toggle.at);
        Ok(())
    }

    fn act(&mut self, nodes: &[Party], action: NodeAction) -> Result<(), CommandError> {
        for node in nodes {
            let node = self.checked(*node)?;
            let done = self.backend.act(node, action);
            done.map_err(|refusal| format!("node {}: {refusal}", node + 1))?;
        }
        Ok(())
    }

    pub(super) fn run_for(&mut self, span: Nanos) {
        let end = self.backend.now().after(span);
        while let Some(at) = self.election.poll_at().filter(|at| *at <= end) {
            self.run_until(at);
            self.poll_election();
        }
        self.run_until(end);
    }

    fn run_until(&mut self, end: Nanos) {
        while let Some(toggle) = self.toggles.first().copied().filter(|next| next.at <= end) {
            self.toggles.remove(0);
            self.backend.run_for(toggle.at.since(self.backend.now()));
            let [a, b] = toggle.ends;
            self.backend.set_blocked(a, b, toggle.is_blocked);
            self.backend.set_blocked(b, a, toggle.is_blocked);
        }
        self.backend.run_for(end.since(self.backend.now()));
    }

    /// Whether all clients have their answers, and all running nodes agree.
    pub(super) fn is_settled(&self) -> bool {
        let mut clients = 0..self.clients.len();
        clients.all(|at| self.backend.pending(at).is_empty()) && self.backend.is_settled()
    }

    pub(super) fn client_names(&self) -> &[String] {
        &self.clients
    }

    pub(super) fn take_observations(&mut self) -> Vec<Observation> {
        self.write_observations();
        std::mem::take(&mut self.observations)
    }

    pub(super) fn is_flapping(&self, [a, b]: [Party; 2]) -> bool {
        let mut links = self.toggles.iter().map(|toggle| toggle.ends);
        links.any(|ends| ends == [a, b] || ends == [b, a])
    }

    /// Plays the remaining toggles at once, which leaves the links working.
    pub(super) fn stop_flapping(&mut self) {
        for Toggle { ends: [a, b], is_blocked, .. } in std::mem::take(&mut self.toggles) {
            self.backend.set_blocked(a, b, is_blocked);
            self.backend.set_blocked(b, a, is_blocked);
        }
    }

    fn settle(&mut self) -> Result<(), CommandError> {
        let deadline = self.backend.now().after(SETTLE_SPAN);
        loop {
            if self.is_settled() {
                return Ok(());
            }
            if self.backend.now() >= deadline {
                return Err("it does not settle".to_owned());
            }
            self.run_for(SETTLE_STEP);
        }
    }

    fn write_observations(&mut self) {
        for observation in self.backend.take_observations() {
            self.write_observation(observation);
        }
    }

    fn write_observation(&mut self, observation: Observation) {
        self.observations.push(observation.clone());
        let line = match observation {
            Observation::Leads { node, term } => {
                self.has_new_leader = true;
                format!("{} leads{}", node + 1, in_term(term))
            }
            Observation::StepsDown { node } => format!("{} leads no more", node + 1),
            Observation::LeaseGranted { client, token } => {
                format!("{} holds the lease, with token {token}", self.clients[client])
            }
            Observation::LeaseExpired { client } => {
                format!("the lease of {} expires", self.clients[client])
            }
            Observation::Completed { client, operation, answer } => {
                let line = format!("{} {}: {answer}", self.clients[client], words(&operation));
                if let Operation::Append(text) = operation {
                    self.answers.insert(text, (client, answer));
                }
                line
            }
        };
        writeln!(self.text, "{line}").expect("writing to a string cannot fail");
    }

    fn write_leaders(&mut self) {
        let mut followers: BTreeMap<(Party, Option<Term>), Vec<Party>> = BTreeMap::new();
        let states: Vec<_> =
            (0..self.backend.node_count()).map(|node| self.backend.node_state(node)).collect();
        for (node, node_state) in states.iter().enumerate() {
            if let NodeState::Leads { term } = node_state {
                followers.insert((node, *term), Vec::new());
            }
        }
        self.has_seen_two |= followers.len() > 1;
        let mut others: BTreeMap<&str, Vec<Party>> = BTreeMap::new();
        for (node, node_state) in states.iter().enumerate() {
            match node_state {
                NodeState::Leads { .. } => {}
                NodeState::Follows { leader } => {
                    let led = followers.iter_mut().find(|((led, _), _)| led == leader);
                    match led {
                        Some((_, list)) => list.push(node),
                        None => others.entry("in vain follow").or_default().push(node),
                    }
                }
                NodeState::Waits => others.entry("know no leader").or_default().push(node),
                NodeState::Paused => others.entry("stand still").or_default().push(node),
                NodeState::Down => others.entry("are down").or_default().push(node),
            }
        }
        for ((leader, term), list) in followers {
            let whom = match list.len() {
                0 => "leads itself".to_owned(),
                _ => format!("leads {}", numbers(&list)),
            };
            let line = format!("{} {whom}{}", leader + 1, in_term(term));
            writeln!(self.text, "{line}").expect("writing to a string cannot fail");
        }
        for (state, list) in others {
            writeln!(self.text, "{state}: {}", numbers(&list))
                .expect("writing to a string cannot fail");
        }
    }

    fn replicas(&mut self) -> Vec<Option<Replica>> {
        let nodes = 0..self.backend.node_count();
        let replicas = nodes.map(|node| self.backend.replica(node)).collect();
        self.write_observations();
        replicas
    }

    /// Writes every log, grouping identical ones, and reports duplicated and lost records.
    fn write_logs(&mut self) {
        let replicas = self.replicas();
        let mut same: Vec<(Option<&Replica>, Vec<Party>)> = Vec::new();
        for (node, replica) in replicas.iter().enumerate() {
            let replica = replica.as_ref();
            match same.iter_mut().find(|(known, _)| *known == replica) {
                Some((_, nodes)) => nodes.push(node),
                None => same.push((replica, vec![node])),
            }
        }
        for (replica, nodes) in &same {
            let log = replica.map_or("silent".to_owned(), |replica| replica.to_string());
            writeln!(self.text, "{}: {log}", numbers(nodes))
                .expect("writing to a string cannot fail");
        }
        for (replica, nodes) in &same {
            let twice = replica.and_then(|replica| doubled(&replica.records));
            if let Some(twice) = twice {
                self.doubled_count += 1;
                writeln!(self.text, "twice: {twice}, on {}", numbers(nodes))
                    .expect("writing to a string cannot fail");
            }
        }
        // Check for loss only if all logs agree, because a lagging replica may still catch up.
        if let [(Some(replica), _)] = same.as_slice() {
            self.write_lost(&replica.records);
        }
    }

    fn write_lost(&mut self, records: &[String]) {
        for (text, (client, answer)) in &self.answers {
            let Answer::Committed { offset } = answer else {
                continue;
            };
            if records.get(*offset as usize) != Some(text) {
                self.lost_count += 1;
                let name = &self.clients[*client];
                let line = format!("lost: {text}, which {name} was told is committed at {offset}");
                writeln!(self.text, "{line}").expect("writing to a string cannot fail");
            }
        }
    }

    fn expect(&mut self, expectation: &Expectation) -> Result<(), CommandError> {
        // Process pending events first, so that the check sees them.
        self.write_observations();
        match expectation {
            Expectation::Leader { among } => match self.newest_leader() {
                Some(leader) if among.contains(&leader) => Ok(()),
                Some(leader) => Err(format!("{} leads", leader + 1)),
                None => Err("nobody leads".to_owned()),
            },
            Expectation::NoLeader { among } => {
                let leads = |node: &&Party| self.leads(**node).is_some();
                match among.iter().find(leads) {
                    Some(leader) => Err(format!("{} leads", leader + 1)),
                    None => Ok(()),
                }
            }
            Expectation::OneLeader => self.expect_one_leader(),
            Expectation::NoNewLeader if self.has_new_leader => {
                Err("somebody began to lead".to_owned())
            }
            Expectation::NoNewLeader => Ok(()),
            Expectation::TermsUpTo(most) => match self.backend.term_max() {
                Some(term) if term > *most => Err(format!("a node is in term {term}")),
                Some(_) | None => Ok(()),
            },
            Expectation::Log { nodes, records } => {
                for node in nodes {
                    let node = self.checked(*node)?;
                    let replica = self.backend.replica(node);
                    let found = replica.ok_or_else(|| format!("{} says nothing", node + 1))?;
                    if found.records != *records {
                        return Err(format!("{} has {found}", node + 1));
                    }
                }
                Ok(())
            }
            Expectation::Reply { client, text, answer } => {
                let client = self.client(client)?;
                match self.answers.get(text) {
                    Some((to, found)) if *to == client => {
                        let found = found.to_string();
                        let is_so = found.starts_with(answer.as_str());
                        is_so.then_some(()).ok_or(format!("it was told: {found}"))
                    }
                    Some(_) | None => Err("it was told nothing".to_owned()),
                }
            }
        }
    }

    /// The term in which a node leads, if it does. Bully leaders all report term 0.
    fn leads(&self, node: Party) -> Option<Term> {
        match self.backend.node_state(node) {
            NodeState::Leads { term } => Some(term.unwrap_or_default()),
            _ => None,
        }
    }

    fn newest_leader(&self) -> Option<Party> {
        let nodes = 0..self.backend.node_count();
        let leaders = nodes.filter_map(|node| self.leads(node).map(|term| (term, node)));
        leaders.max().map(|(_, node)| node)
    }

    fn expect_one_leader(&self) -> Result<(), CommandError> {
        let leader = self.newest_leader().ok_or("nobody leads")?;
        for node in (0..self.backend.node_count()).filter(|node| *node != leader) {
            match self.backend.node_state(node) {
                NodeState::Follows { leader: followed } if followed == leader => {}
                NodeState::Down | NodeState::Paused => {}
                other => return Err(format!("{} leads, and {}: {other:?}", leader + 1, node + 1)),
            }
        }
        Ok(())
    }
}

/// Describes an operation for the transcript.
fn words(operation: &Operation) -> String {
    match operation {
        Operation::Append(text) => text.clone(),
        Operation::Read(mode) => format!("reads, {mode}"),
        Operation::Transfer(to) => format!("hands over to {}", to + 1),
    }
}

fn in_term(term: Option<Term>) -> String {
    term.map_or(String::new(), |term| format!(" in term {term}"))
}

fn numbers(nodes: &[Party]) -> String {
    let numbers: Vec<String> = nodes.iter().map(|node| (node + 1).to_string()).collect();
    numbers.join(" ")
}

fn doubled(records: &[String]) -> Option<&String> {
    let mut sorted: Vec<&String> = records.iter().collect();
    sorted.sort_unstable();
    let twice = sorted.windows(2).find(|pair| pair[0] == pair[1]);
    twice.map(|pair| pair[0])
}
