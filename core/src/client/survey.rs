//! Collects the status of every node.
//!
//! A survey ends when all nodes have replied or failed, or when the others have made no progress for its timeout. It never fails as a whole.

use super::effects::{Effect, Effects};
use super::rpc::{Purpose, Rpc};
use super::session::{LinkFault, Session};
use crate::frame::client::{AcceptLoss, ScrubRequest, Status, StatusRequest};
use crate::frame::status_request::Wish;
use crate::id::{ConnectionId, Nanos, NodeId, ShardId};

/// One node's status, or why it is unavailable.
#[derive(Clone, Debug)]
pub struct NodeReport {
    /// The node; `None` for an endpoint that never identified itself.
    pub node: Option<NodeId>,
    /// Its name; empty if unknown.
    pub name: String,
    /// Its address, `host:port`.
    pub address: String,
    /// Its status, or the connection error.
    pub result: Result<Box<Status>, LinkFault>,
}

#[derive(Debug)]
struct Target {
    /// Index of the address in the session.
    endpoint: usize,
    node: Option<NodeId>,
    name: String,
    sent_on: Option<ConnectionId>,
    result: Option<Result<Box<Status>, LinkFault>>,
}

/// One status request to all nodes.
#[derive(Debug)]
pub(super) struct Survey {
    token: u64,
    timeout: Nanos,
    deadline: Nanos,
    wish: Wish,
    targets: Vec<Target>,
}

impl Survey {
    /// Starts a survey, and dials the nodes that are not connected.
    pub(super) fn new(
        now: Nanos,
        token: u64,
        wish: Wish,
        timeout: Nanos,
        session: &mut Session,
        effects: &mut Effects,
    ) -> Self {
        let mut targets = Vec::new();
        for (endpoint, node, name) in session.survey_targets() {
            match node {
                Some(node) => session.search(now, node, effects),
                None => session.dial_endpoint(now, endpoint, effects),
            }
            targets.push(Target { endpoint, node, name, sent_on: None, result: None });
        }
        Self { token, wish, timeout, deadline: now.after(timeout), targets }
    }

    pub(super) fn deadline(&self) -> Nanos {
        self.deadline
    }

    pub(super) fn on_progress(&mut self, at: Nanos, endpoint: usize) {
        if self.targets.iter().any(|it| it.endpoint == endpoint && it.result.is_none()) {
            self.deadline = self.deadline.max(at.after(self.timeout));
        }
    }

    /// Sends the request to newly connected nodes. Returns whether the survey has finished.
    pub(super) fn drive(
        &mut self,
        now: Nanos,
        session: &mut Session,
        rpc: &mut Rpc,
        effects: &mut Effects,
    ) -> bool {
        for target in &mut self.targets {
            if target.result.is_some() || target.sent_on.is_some() {
                continue;
            }
            if let Some(best) = target.node.and_then(|node| session.best_endpoint(node, ShardId(0)))
            {
                target.endpoint = best;
                // A welcome may have supplied a new address since the survey began.
                if session.endpoint_fault(best).is_none() {
                    session.dial_endpoint(now, best, effects);
                }
            }
            if let Some(connection) = session.open_endpoint(target.endpoint) {
                let request = rpc.register(now, connection, Purpose::Status(self.token)).0;
                match self.wish {
                    Wish::Status => rpc.send(connection, &StatusRequest { request }, effects),
                    Wish::Scrub => rpc.send(connection, &ScrubRequest { request }, effects),
                    Wish::AcceptLoss(group) => {
                        let group = group.0;
                        rpc.send(connection, &AcceptLoss { request, group }, effects);
                    }
                }
                target.sent_on = Some(connection);
            } else if let Some(fault) = session.endpoint_fault(target.endpoint)
                && !target.node.is_some_and(|node| session.is_searching(node))
            {
                target.result = Some(Err(fault));
            }
        }
        let over = now >= self.deadline || self.targets.iter().all(|t| t.result.is_some());
        if over {
            self.end(session, effects);
        }
        over
    }

    /// Reports the results so far. Nodes without one are reported as silent.
    pub(super) fn end(&mut self, session: &Session, effects: &mut Effects) {
        let reports = self.targets.drain(..).map(|target| NodeReport {
            node: target.node,
            name: target.name,
            address: session.address(target.endpoint).to_owned(),
            result: target.result.unwrap_or(Err(LinkFault::Silent)),
        });
        effects.push(Effect::Surveyed { token: self.token, reports: reports.collect() });
    }

    pub(super) fn is(&self, token: u64) -> bool {
        self.token == token
    }

    pub(super) fn on_status(&mut self, connection: ConnectionId, status: Status) {
        let sent_on = |target: &&mut Target| target.sent_on == Some(connection);
        if let Some(target) = self.targets.iter_mut().find(sent_on) {
            target.node = Some(NodeId(status.node));
            target.result = Some(Ok(Box::new(status)));
        }
    }

    pub(super) fn on_closed(&mut self, connection: ConnectionId, fault: &LinkFault) {
        let lost = |target: &&mut Target| target.sent_on == Some(connection);
        for target in self.targets.iter_mut().filter(lost) {
            target.result.get_or_insert_with(|| Err(fault.clone()));
        }
    }
}
