//! Chooses the cluster at a client's start, because an endpoint may lead to another cluster or to an
//! outdated node.
//!
//! Welcomes are held until every endpoint has answered or failed, or a grace period has passed. If they
//! come from several clusters, one needs a majority of all endpoints. Its highest revision is used first.

use super::{Cluster, Endpoint, LinkFault, Session, read_welcome, wrong_cluster};
use crate::frame::Kind;
use crate::frame::extension::Message;
use crate::frame::greeting::Welcome;
use crate::id::{ConnectionId, Nanos};
use crate::topology::{are_foreign, are_rivals, era_of};

/// How long after the first welcome the other endpoints are waited for.
const GRACE: Nanos = Nanos::from_millis(500);
/// The same once a majority has answered. The rest can then only bring a newer catalog.
const GRACE_WITH_MAJORITY: Nanos = Nanos::from_millis(100);

/// A welcome that is held.
#[derive(Debug)]
pub(in crate::client) struct HeldWelcome {
    pub(in crate::client) welcome: Welcome,
    /// The latest `Addresses` and `Changed` that followed it.
    pub(in crate::client) later_messages: [Option<Message>; 2],
    cluster: Cluster,
    revision: u64,
    received_at: Nanos,
}

#[derive(Debug)]
pub(super) struct Choice {
    /// The name that the caller requires.
    name: Option<String>,
    has_met_other_name: bool,
    grace_max: Nanos,
    /// When the grace period ends, while it runs.
    pub(super) deadline: Option<Nanos>,
    /// What the endpoints led to when no cluster had a majority.
    conflict: Option<String>,
}

impl Choice {
    /// The grace period takes at most half of the caller's timeout.
    pub(super) fn new(timeout: Nanos) -> Self {
        Self {
            name: None,
            has_met_other_name: false,
            grace_max: Nanos(timeout.0 / 2),
            deadline: None,
            conflict: None,
        }
    }
}

impl Session {
    pub(in crate::client) fn require_name(&mut self, name: String) {
        self.choice.name = Some(name);
    }

    pub(in crate::client) fn has_met_other_name(&self) -> bool {
        self.choice.has_met_other_name
    }

    pub(in crate::client) fn conflict(&self) -> Option<&str> {
        let conflict = self.choice.conflict.as_deref();
        conflict.filter(|_| self.cluster.is_none())
    }

    /// Holds a welcome that arrives before the cluster is chosen.
    pub(in crate::client) fn hold(
        &mut self,
        now: Nanos,
        connection: ConnectionId,
        welcome: Welcome,
    ) -> Result<(), LinkFault> {
        let at = self.by_connection(connection).ok_or(LinkFault::Stopped)?;
        let endpoint = &mut self.endpoints[at];
        if !endpoint.is_greeted() || endpoint.held.is_some() {
            return Err(LinkFault::Unexpected(Kind::Welcome));
        }
        let cluster = read_welcome(welcome.clone()).ok_or(LinkFault::Senseless(Kind::Welcome))?;
        if let Some(name) = self.choice.name.as_ref().filter(|it| **it != cluster.name) {
            self.choice.has_met_other_name = true;
            let found = cluster.name.escape_debug();
            return Err(wrong_cluster(format!("it belongs to cluster {found}, not {name}")));
        }
        endpoint.held = Some(Box::new(HeldWelcome {
            welcome,
            later_messages: [None, None],
            cluster,
            revision: endpoint.settings.as_ref().map_or(0, |it| it.revision),
            received_at: now,
        }));
        Ok(())
    }

    /// Keeps a message with the connection's held welcome. Returns it if there is none.
    pub(in crate::client) fn hold_message(
        &mut self,
        connection: ConnectionId,
        message: Message,
    ) -> Option<Message> {
        let at = self.by_connection(connection)?;
        match (&mut self.endpoints[at].held, &message) {
            (Some(held), Message::Addresses(_)) => held.later_messages[0] = Some(message),
            (Some(held), Message::Changed(_)) => held.later_messages[1] = Some(message),
            _ => return Some(message),
        }
        None
    }

    /// The next held welcome to act on: the chosen one, and after it the rest, to be checked against it.
    pub(in crate::client) fn release(
        &mut self,
        now: Nanos,
    ) -> Option<(ConnectionId, Box<HeldWelcome>)> {
        let at = match self.cluster {
            Some(_) => self.endpoints.iter().position(|it| it.held.is_some())?,
            None => self.choose(now)?,
        };
        let endpoint = &mut self.endpoints[at];
        endpoint.connection().zip(endpoint.held.take())
    }

    fn held_welcomes(&self) -> impl Iterator<Item = (usize, &HeldWelcome)> {
        let endpoints = self.endpoints.iter().enumerate();
        endpoints.filter_map(|(at, endpoint)| Some((at, endpoint.held.as_deref()?)))
    }

    fn choose(&mut self, now: Nanos) -> Option<usize> {
        self.choice.deadline = None;
        let first_at = self.held_welcomes().map(|(_, it)| it.received_at).min()?;
        let is_majority = |count: usize| 2 * count > self.endpoints.len();
        let is_pending = |endpoint: &Endpoint| endpoint.held.is_none() && endpoint.fault.is_none();
        let (count, has_pending) =
            (self.held_welcomes().count(), self.endpoints.iter().any(is_pending));
        let grace = match is_majority(count) {
            true => GRACE_WITH_MAJORITY,
            false => GRACE,
        };
        let deadline = first_at.after(grace.min(self.choice.grace_max));
        if has_pending && now < deadline {
            self.choice.deadline = Some(deadline);
            return None;
        }
        let clusters = self.clusters();
        let is_undisputed = clusters.len() == 1 && self.choice.conflict.is_none();
        let chosen = clusters.iter().find(|it| is_undisputed || is_majority(it.len()));
        if let Some(held_welcomes) = chosen {
            return Some(held_welcomes[0].0);
        }
        // A pending endpoint may still decide it, and fails at its handshake timeout at the latest.
        if !has_pending && clusters.len() > 1 {
            let described: Vec<String> = clusters.iter().map(|it| self.describe(it)).collect();
            self.choice.conflict = Some(described.join("; "));
        }
        None
    }

    /// The held welcomes by cluster, each with the highest revision first.
    fn clusters(&self) -> Vec<Vec<(usize, &HeldWelcome)>> {
        let mut held_welcomes: Vec<_> = self.held_welcomes().collect();
        held_welcomes.sort_by_key(|(_, held)| std::cmp::Reverse(held.revision));
        let mut clusters: Vec<Vec<(usize, &HeldWelcome)>> = Vec::new();
        for (at, held) in held_welcomes {
            // The id comes from names alone, so two clusters can share it.
            let own = clusters.iter_mut().find(|held_welcomes| {
                let newest = &held_welcomes[0].1.cluster;
                let [one, other] = [held_welcomes[0].0, at].map(|at| self.endpoints[at].identity);
                !are_foreign(one, other)
                    && !are_rivals(held_welcomes[0].1.revision, held.revision)
                    && newest.id == held.cluster.id
                    && !newest.has_other_logs(&held.cluster)
            });
            match own {
                Some(held_welcomes) => held_welcomes.push((at, held)),
                None => clusters.push(vec![(at, held)]),
            }
        }
        clusters
    }

    fn describe(&self, held_welcomes: &[(usize, &HeldWelcome)]) -> String {
        let Cluster { id, name, .. } = &held_welcomes[0].1.cluster;
        let addresses: Vec<&str> = held_welcomes.iter().map(|(at, _)| self.address(*at)).collect();
        let (name, addresses) = (name.escape_debug(), addresses.join(", "));
        let addresses = match held_welcomes[0].1.revision {
            revision if era_of(revision) == 0 => addresses,
            revision => format!("{addresses}, recovered, with revision {revision}"),
        };
        match self.endpoints[held_welcomes[0].0].identity {
            0 => format!("{name} ({:032x}) at {addresses}", id.0),
            it => format!("{name} ({:032x}, identity {it:016x}) at {addresses}", id.0),
        }
    }
}
