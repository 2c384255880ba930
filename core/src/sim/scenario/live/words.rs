//! The sentences of the event list and of a story's checks.

use super::view::{NodeView, Role, Status};
use crate::id::Nanos;
use crate::sim::clients::caller::{Answer, Operation};
use crate::sim::scenario::backend::NodeAction;
use crate::sim::scenario::command::{Command, Expectation, Place};
use crate::sim::world::network::Party;

/// An event's kind and text.
type Line = (&'static str, String);

fn nodes(nodes: &[Party]) -> String {
    let numbers: Vec<String> = nodes.iter().map(|node| (node + 1).to_string()).collect();
    let noun = if nodes.len() == 1 { "node" } else { "nodes" };
    format!("{noun} {}", numbers.join(", "))
}

fn nodes_among(places: &[Place]) -> String {
    let node = |place: &Place| match place {
        Place::Node(node) => Some(*node),
        Place::Client(_) => None,
    };
    nodes(&Vec::from_iter(places.iter().filter_map(node)))
}

fn time(span: Nanos) -> String {
    match span.0 / 1_000_000 {
        millis if millis % 1_000 == 0 => format!("{} s", millis / 1_000),
        millis => format!("{millis} ms"),
    }
}

pub(super) fn command(command: &Command) -> Option<Line> {
    let fault = match command {
        Command::Append { client, texts } => {
            return Some(("client", format!("Client {client} appends {}", texts.join(", "))));
        }
        Command::Retry { client, text } => {
            return Some(("client", format!("Client {client} retries {text}")));
        }
        Command::Campaign { client, .. } => {
            return Some(("lease", format!("Client {client} asks for the lease")));
        }
        Command::Stall { client } => format!("Client {client} stops renewing its lease"),
        Command::Cut { from, to, .. } => {
            format!("Partition between {} and {}", nodes_among(from), nodes_among(to))
        }
        Command::Heal => "The network heals".to_owned(),
        Command::Flap { ends, period, .. } => {
            format!(
                "The link between {} fails every {}",
                nodes_among(ends).replace(",", " and"),
                time(*period)
            )
        }
        Command::Act { nodes: which, action } => match action {
            NodeAction::Crash => format!("Killed {}", nodes(which)),
            NodeAction::Restart => format!("Restarted {}", nodes(which)),
            NodeAction::Pause(span) => format!("Paused {} for {}", nodes(which), time(*span)),
            _ => return None,
        },
        _ => return None,
    };
    Some(("fault", fault))
}

/// What happened to a running node between two views of it.
pub(super) fn changes(node: usize, old: &NodeView, new: &NodeView) -> Vec<Line> {
    let mut lines = Vec::new();
    let mut add = |kind, text: String| lines.push((kind, format!("Node {node} {text}")));
    if (old.status, new.status) == (Status::Paused, Status::Up) {
        add("fault", "resumes".to_owned());
    }
    let term = new.term.map_or(String::new(), |term| format!(" in term {term}"));
    match new.role {
        _ if old.status == Status::Down || (old.role, old.term) == (new.role, new.term) => {}
        Role::Leader => add("leader", format!("becomes leader{term}")),
        Role::Candidate => add("election", format!("asks for votes{term}")),
        Role::PreCandidate => {
            add("election", "has lost its leader and starts a pre-vote".to_owned())
        }
        Role::Follower if old.role != Role::Leader => {}
        Role::Follower if old.term < new.term => add(
            "leader",
            format!(
                "steps down: its term {} is fenced by term {}",
                old.term.unwrap_or(0),
                new.term.unwrap_or(0)
            ),
        ),
        Role::Follower if new.term.is_some() => {
            add("leader", "cannot reach a majority and steps down".to_owned())
        }
        Role::Follower => add("leader", "yields to a node of higher rank".to_owned()),
    }
    let common = old.log.iter().zip(&new.log);
    let common = common.take_while(|(old, new)| (&old.record, old.term) == (&new.record, new.term));
    let dropped = &old.log[common.count()..];
    let records: Vec<&str> = dropped.iter().filter_map(|it| it.record.as_deref()).collect();
    if !records.is_empty() {
        let is_committed = dropped.iter().any(|it| it.is_committed);
        let kind = if is_committed { "acknowledged" } else { "uncommitted" };
        add("election", format!("discards {kind} {}", records.join(", ")));
    }
    lines
}

pub(super) fn answer(client: &str, operation: &Operation, answer: &Answer) -> String {
    match (operation, answer) {
        (Operation::Append(text), Answer::Committed { offset }) => {
            format!("Client {client}: {text} is committed at offset {offset}")
        }
        (Operation::Append(text), Answer::NotCommitted { reason, .. }) => {
            format!("Client {client}: {text} is refused ({})", reason.word().replace('_', " "))
        }
        (Operation::Append(text), Answer::Fenced) => {
            format!("Client {client}: {text} is fenced, because the log has a higher token")
        }
        (Operation::Append(text), _) => {
            format!("Client {client}: the outcome of {text} is unknown")
        }
        (_, Answer::Read(_)) => format!("Client {client} reads {answer}"),
        _ => format!("Client {client}: the read is {answer}"),
    }
}

pub(super) fn expectation(expectation: &Expectation) -> String {
    match expectation {
        Expectation::Leader { among } => format!("The leader is among {}", nodes(among)),
        Expectation::NoLeader { among } => format!("No leader on {}", nodes(among)),
        Expectation::OneLeader => "All nodes follow one leader".to_owned(),
        Expectation::NoNewLeader => "No new leader".to_owned(),
        Expectation::TermsUpTo(term) => format!("No term above {term}"),
        Expectation::Log { nodes: which, records } => {
            format!("The log on {} is {}", nodes(which), records.join(" "))
        }
        Expectation::Reply { client, text, answer } => {
            format!("Client {client} is told that {text} is {answer}")
        }
    }
}
