//! Checks a user's action, and translates it into script commands.

use serde::Deserialize;

use super::Session;
use super::view::{Role, Status};
use crate::id::Nanos;
use crate::sim::scenario::backend::NodeAction;
use crate::sim::scenario::command::{Command, Place};
use crate::sim::world::network::Party;

const APPEND_COUNT_MAX: usize = 200;

/// What a user does to the cluster. Nodes are numbered from 1.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Starts the story's next chapter, or leaves it after the last.
    Continue,
    /// Kills a node's process.
    Kill(usize),
    /// Kills the leader with the highest term.
    KillLeader,
    /// Starts a node that is down.
    Restart(usize),
    /// Freezes a node for three election timeouts.
    Pause(usize),
    /// Freezes the leader with the highest term.
    PauseLeader,
    /// Cuts these nodes off from the others.
    Partition(Vec<usize>),
    /// Ends all partitions and flapping.
    Heal,
    /// Takes a link down and up a few times.
    Flap([usize; 2]),
    /// Appends a record through a client that finds the leader and retries.
    Append,
    /// Sends one append to this node, without retries.
    AppendAt(usize),
}

impl Session {
    pub(super) fn perform(&mut self, action: &Action) -> Result<(), String> {
        let act = |node, action| Command::Act { nodes: vec![node], action };
        let pause = NodeAction::Pause(Nanos(3 * self.timeout.0));
        let command = match action {
            Action::Continue => return self.continue_story(),
            Action::Kill(node) => {
                act(self.node_in(*node, &[Status::Up, Status::Paused])?, NodeAction::Crash)
            }
            Action::KillLeader => act(self.leader()?, NodeAction::Crash),
            Action::Restart(node) => {
                act(self.node_in(*node, &[Status::Down])?, NodeAction::Restart)
            }
            Action::Pause(node) => act(self.node_in(*node, &[Status::Up])?, pause),
            Action::PauseLeader => act(self.leader()?, pause),
            Action::Partition(nodes) => self.partition(nodes)?,
            Action::Heal => {
                self.clusters().for_each(|it| it.runner.stop_flapping());
                Command::Heal
            }
            Action::Flap([a, b]) => self.flap([self.node(*a)?, self.node(*b)?])?,
            Action::Append => self.append(None)?,
            Action::AppendAt(node) => self.append(Some(self.node(*node)?))?,
        };
        // The script's expectations would no longer apply.
        self.story = None;
        self.play(&command)
    }

    fn continue_story(&mut self) -> Result<(), String> {
        let story = self.story.as_mut().filter(|it| it.view.is_waiting);
        if !story.ok_or("no chapter has ended")?.begin_next_chapter() {
            self.story = None;
        }
        self.follow_story()
    }

    fn node(&self, number: usize) -> Result<Party, String> {
        let node = number.checked_sub(1).filter(|it| *it < self.raft.nodes.len());
        node.ok_or_else(|| format!("there is no node {number}"))
    }

    fn node_in(&self, number: usize, allowed: &[Status]) -> Result<Party, String> {
        let node = self.node(number)?;
        match self.raft.nodes[node].status {
            status if allowed.contains(&status) => Ok(node),
            Status::Up => Err(format!("node {number} is running")),
            Status::Paused => Err(format!("node {number} is paused")),
            Status::Down => Err(format!("node {number} is down")),
        }
    }

    fn leader(&self) -> Result<Party, String> {
        let nodes = self.raft.nodes.iter().enumerate();
        let leaders = nodes.filter(|(_, it)| (it.status, it.role) == (Status::Up, Role::Leader));
        let newest = leaders.max_by_key(|(_, it)| it.term);
        newest.map(|(node, _)| node).ok_or_else(|| "no running node is leader".to_owned())
    }

    fn partition(&self, numbers: &[usize]) -> Result<Command, String> {
        let chosen: Result<Vec<Party>, _> = numbers.iter().map(|it| self.node(*it)).collect();
        let (chosen, nodes) = (chosen?, 0..self.raft.nodes.len());
        let (from, to): (Vec<Party>, Vec<Party>) = nodes.partition(|node| chosen.contains(node));
        if from.is_empty() || to.is_empty() {
            return Err("a partition needs nodes on both sides".to_owned());
        }
        let backend = &self.raft.runner.backend;
        if from.iter().all(|a| to.iter().all(|b| backend.is_cut(*a, *b))) {
            return Err("these nodes are already cut off".to_owned());
        }
        Ok(Command::Cut {
            from: from.into_iter().map(Place::Node).collect(),
            to: to.into_iter().map(Place::Node).collect(),
            is_one_way: false,
        })
    }

    fn flap(&self, ends: [Party; 2]) -> Result<Command, String> {
        if ends[0] == ends[1] {
            return Err("a link needs two different nodes".to_owned());
        }
        if self.raft.runner.is_flapping(ends) {
            return Err("this link is already flapping".to_owned());
        }
        // Each outage outlasts the election timeout.
        let period = Nanos(4 * self.timeout.0);
        Ok(Command::Flap { ends: ends.map(Place::Node), period, span: Nanos(5 * period.0) })
    }

    fn append(&mut self, home: Option<Party>) -> Result<Command, String> {
        if self.append_count == APPEND_COUNT_MAX {
            return Err(format!("a simulation takes up to {APPEND_COUNT_MAX} appends; reset it"));
        }
        let name = home.map_or("app".to_owned(), |node| format!("app-{}", node + 1));
        if !self.raft.runner.client_names().contains(&name) {
            self.play(&Command::Client { name: name.clone(), home })?;
        }
        self.append_count += 1;
        Ok(Command::Append { client: name, texts: vec![format!("r{}", self.append_count)] })
    }
}
