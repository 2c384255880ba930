//! A bully election (Garcia-Molina 1982), which scenarios run for comparison. Real nodes never use it.
//!
//! Among connected nodes, the one with the lowest number leads. It acknowledges a record at once and copies
//! its log to the followers that it reaches. A leader that hears from a lower number yields and adopts that
//! node's whole log. There are no terms, votes or quorums, so a partition creates two leaders, and the
//! records that one acknowledged are lost when it heals.

use super::backend::{Backend, NodeAction, NodeState, Observation, Refusal, Replica};
use super::live::{Entry, NodeView, Role, Status, Watched};
use crate::id::{Nanos, Term};
use crate::sim::clients::caller::{Answer, Operation};
use crate::sim::world::network::Party;

const BEAT: Nanos = Nanos::from_millis(10);

/// A node that is silent for this long is considered dead.
const FAILURE_TIMEOUT: Nanos = Nanos::from_millis(100);

/// The initial time. As in the Raft cluster, nodes are connected before the script begins.
const START: Nanos = Nanos::from_millis(1_000);

#[derive(Debug)]
struct Member {
    log: Vec<String>,
    /// When it last heard each node.
    heard_at: Vec<Nanos>,
    leader: Party,
    is_up: bool,
    paused_until: Nanos,
}

#[derive(Debug)]
struct Client {
    /// The node that the client is bound to. Without one, it uses any reachable leader.
    home: Option<Party>,
    pending: Vec<Operation>,
}

/// A cluster that uses the bully election.
#[derive(Debug)]
pub(super) struct Bullies {
    now: Nanos,
    beat_at: Nanos,
    members: Vec<Member>,
    clients: Vec<Client>,
    /// Blocked links, as sender and receiver. Clients are numbered after the nodes.
    blocked: Vec<[Party; 2]>,
    observations: Vec<Observation>,
}

impl Bullies {
    pub(super) fn new(node_count: usize) -> Self {
        let member = |_| Member {
            log: Vec::new(),
            heard_at: vec![START; node_count],
            leader: 0,
            is_up: true,
            paused_until: Nanos(0),
        };
        Self {
            now: START,
            beat_at: START,
            members: (0..node_count).map(member).collect(),
            clients: Vec::new(),
            blocked: Vec::new(),
            observations: vec![Observation::Leads { node: 0, term: None }],
        }
    }

    fn is_awake(&self, node: Party) -> bool {
        self.members[node].is_up && self.members[node].paused_until <= self.now
    }

    fn hears(&self, to: Party, from: Party) -> bool {
        !self.blocked.contains(&[from, to])
    }

    fn leads(&self, node: Party) -> bool {
        self.members[node].is_up && self.members[node].leader == node
    }

    fn awake(&self) -> Vec<Party> {
        let nodes = 0..self.members.len();
        nodes.filter(|node| self.is_awake(*node)).collect()
    }

    fn beat(&mut self) {
        let awake = self.awake();
        for to in &awake {
            for from in &awake {
                if self.hears(*to, *from) {
                    self.members[*to].heard_at[*from] = self.now;
                }
            }
        }
        awake.iter().for_each(|node| self.elect(*node));
        awake.iter().for_each(|node| self.follow(*node));
        for client in 0..self.clients.len() {
            self.serve(client);
        }
    }

    /// Makes `node` follow the lowest-numbered node that it considers alive.
    fn elect(&mut self, node: Party) {
        let heard_at = &self.members[node].heard_at;
        let is_alive = |peer: &Party| heard_at[*peer].after(FAILURE_TIMEOUT) >= self.now;
        let best = (0..=node).find(is_alive).unwrap_or(node);
        let before = std::mem::replace(&mut self.members[node].leader, best);
        if before == node && best != node {
            self.observations.push(Observation::StepsDown { node });
        }
        if before != node && best == node {
            self.observations.push(Observation::Leads { node, term: None });
        }
    }

    /// Copies the leader's log to a follower that can reach it.
    fn follow(&mut self, node: Party) {
        let leader = self.members[node].leader;
        if leader != node && self.is_awake(leader) && self.leads(leader) && self.hears(node, leader)
        {
            self.members[node].log = self.members[leader].log.clone();
        }
    }

    /// Performs a client's pending operations, which its node forwards to the leader.
    fn serve(&mut self, client: usize) {
        let party = self.members.len() + client;
        let is_open = |node: &Party| self.leads(*node) && self.hears(*node, party);
        let free = (0..self.members.len()).find(is_open);
        let Some(home) = self.clients[client].home.or(free) else {
            return;
        };
        let leader = self.members[home].leader;
        let is_reached = self.is_awake(home)
            && self.hears(home, party)
            && self.is_awake(leader)
            && self.leads(leader)
            && self.hears(leader, home);
        if !is_reached {
            return;
        }
        for operation in std::mem::take(&mut self.clients[client].pending) {
            let log = &mut self.members[leader].log;
            let answer = match &operation {
                Operation::Append(text) => {
                    log.push(text.clone());
                    Answer::Committed { offset: log.len() as u64 - 1 }
                }
                Operation::Read(_) | Operation::Transfer(_) => Answer::Read(log.clone()),
            };
            self.observations.push(Observation::Completed { client, operation, answer });
        }
        for node in self.awake() {
            self.follow(node);
        }
    }
}

impl Backend for Bullies {
    fn node_count(&self) -> usize {
        self.members.len()
    }

    fn now(&self) -> Nanos {
        self.now
    }

    fn run_for(&mut self, span: Nanos) {
        let end = self.now.after(span);
        while self.beat_at <= end {
            self.now = self.beat_at;
            self.beat_at = self.now.after(BEAT);
            self.beat();
        }
        self.now = end;
    }

    fn take_observations(&mut self) -> Vec<Observation> {
        std::mem::take(&mut self.observations)
    }

    fn set_blocked(&mut self, from: Party, to: Party, is_up: bool) {
        if is_up {
            self.blocked.push([from, to]);
        } else if let Some(at) = self.blocked.iter().position(|link| *link == [from, to]) {
            self.blocked.remove(at);
        }
    }

    fn act(&mut self, node: Party, action: NodeAction) -> Result<(), Refusal> {
        match action {
            NodeAction::Crash | NodeAction::LosePower => self.members[node].is_up = false,
            NodeAction::Restart => self.members[node].is_up = true,
            NodeAction::Pause(span) => self.members[node].paused_until = self.now.after(span),
            NodeAction::Drift { .. } | NodeAction::Jump(_) => {
                return Err("bullies have one clock".to_owned());
            }
            NodeAction::SlowDisk(_) => return Err("bullies have no disks".to_owned()),
        }
        Ok(())
    }

    fn add_client(&mut self, home: Option<Party>) {
        self.clients.push(Client { home, pending: Vec::new() });
    }

    fn move_client(&mut self, client: usize, home: Option<Party>) {
        self.clients[client].home = home;
    }

    fn submit(&mut self, client: usize, operation: Operation) -> Result<(), Refusal> {
        if matches!(operation, Operation::Transfer(_)) {
            return Err("rank cannot be handed over".to_owned());
        }
        self.clients[client].pending.push(operation);
        Ok(())
    }

    fn pending(&self, client: usize) -> Vec<Operation> {
        self.clients[client].pending.clone()
    }

    fn node_state(&self, node: Party) -> NodeState {
        let member = &self.members[node];
        match member.leader {
            _ if !member.is_up => NodeState::Down,
            _ if !self.is_awake(node) => NodeState::Paused,
            leader if leader == node => NodeState::Leads { term: None },
            leader => NodeState::Follows { leader },
        }
    }

    fn term_max(&self) -> Option<Term> {
        None
    }

    fn replica(&mut self, node: Party) -> Option<Replica> {
        self.is_awake(node)
            .then(|| Replica { records: self.members[node].log.clone(), uncommitted_count: 0 })
    }

    fn is_settled(&self) -> bool {
        let up = self.members.iter().filter(|member| member.is_up);
        let leader = |member: &Member| (member.leader, member.log.clone());
        let mut states = up.map(leader);
        let first = states.next();
        states.all(|state| Some(state) == first)
    }
}

impl Watched for Bullies {
    fn node_view(&self, node: Party) -> Option<NodeView> {
        let member = Some(&self.members[node]).filter(|member| member.is_up)?;
        let entry = |record: &String| Entry {
            record: Some(record.clone()),
            term: None,
            is_committed: true,
        };
        Some(NodeView {
            status: if self.is_awake(node) { Status::Up } else { Status::Paused },
            role: if self.leads(node) { Role::Leader } else { Role::Follower },
            term: None,
            leader: Some(member.leader + 1),
            timer: None,
            log: member.log.iter().map(entry).collect(),
        })
    }

    fn is_cut(&self, a: Party, b: Party) -> bool {
        !(self.hears(a, b) && self.hears(b, a))
    }
}
