//! Names a partition's new leader in replies (KIP-951).
//!
//! Any listener serves any partition, so a client that has missed an election gets no error by itself. It would
//! pay an extra hop until it reads the metadata again, by default after five minutes. A client that can follow a
//! hint is therefore refused once. No request waits for a survey here: without one, it is served.

use std::cell::Cell;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use kafka_protocol::messages::{ProduceResponse, fetch_response, produce_response};
use ringwood_core::id::{GroupId, NodeId};
use ringwood_net::LeadershipWatch;
use tokio::time::sleep;

use super::Cluster;
use super::epochs;
use super::survey::broker_id;
use crate::topic::names::log_name;
use crate::wire::request::TopicRef;
use crate::wire::{Code, text};

/// Limits the surveys while many leaders change.
const WATCH_PAUSE: Duration = Duration::from_millis(100);

/// What a producer's connection has been told about one log.
#[derive(Clone, Copy, Default)]
pub(crate) enum Hint {
    #[default]
    Untold,
    /// A survey that starts after this time decides. An older one may name a leader that has just died.
    Checking(Instant),
    /// It was refused in this leader epoch. If it stays, as behind a load balancer, it is served.
    Told(i32),
}

impl Cluster {
    /// Starts a survey whenever this node stops leading a log.
    pub(crate) async fn watch_leaders(&self, mut leadership: LeadershipWatch) {
        while let Some(changes) = leadership.changes().await {
            if changes.iter().any(|it| !it.is_leader) {
                self.survey.refresh();
            }
            sleep(WATCH_PAUSE).await;
        }
        std::future::pending().await
    }

    /// The leader and its epoch, if the last survey found it on another node with a listener.
    pub(crate) fn other_leader(&self, log: GroupId) -> Option<(NodeId, i32)> {
        let topology = self.topology();
        let (leader, term) = self.survey.leader(log).filter(|it| it.0 != self.node())?;
        self.survey.has_listener(leader).then_some(())?;
        let log = topology.logs.get(&log)?;
        Some((leader, epochs::leader_epoch(&topology, log, term)?))
    }

    /// Whether a batch is refused so that its producer goes to the leader.
    pub(crate) fn redirects(&self, log: GroupId, hint: &Cell<Hint>) -> bool {
        match (self.other_leader(log), hint.get()) {
            (None, _) => hint.set(Hint::Untold),
            (Some((_, epoch)), Hint::Told(told)) if told == epoch => {}
            (Some((_, epoch)), Hint::Checking(since)) if self.survey.has_run_since(since) => {
                hint.set(Hint::Told(epoch));
                self.counters.leader_hints.fetch_add(1, Ordering::Relaxed);
                return true;
            }
            (_, Hint::Checking(_)) => {}
            _ => {
                hint.set(Hint::Checking(Instant::now()));
                self.survey.refresh();
            }
        }
        false
    }

    /// The host and port of a node's listener, and its rack.
    fn endpoint(&self, node: NodeId) -> Option<(String, i32, Option<String>)> {
        let (host, port) = self.survey.address(node)?;
        Some((host, port.into(), self.rack_of(node)))
    }

    /// Adds the leader to each partition that was refused for lack of it.
    pub(crate) async fn name_leaders(&self, response: &mut ProduceResponse) {
        for topic in &mut response.responses {
            let partitions = topic.partition_responses.iter_mut();
            for it in partitions.filter(|it| it.error_code == Code::NotLeaderOrFollower.code()) {
                let topic = TopicRef::new(topic.name.to_string(), topic.topic_id);
                let name = self.resolve(&topic).await.unwrap_or_default();
                let log = self.client.log_id(&log_name(&name, it.index));
                let Some((node, epoch)) = log.and_then(|it| self.other_leader(it)) else {
                    continue;
                };
                let (id, endpoints) = (broker_id(node), &mut response.node_endpoints);
                (it.current_leader.leader_id, it.current_leader.leader_epoch) = (id, epoch);
                if endpoints.iter().all(|it| it.node_id != id)
                    && let Some((host, port, rack)) = self.endpoint(node)
                {
                    let mut it = produce_response::NodeEndpoint::default().with_node_id(id);
                    (it.host, it.port, it.rack) = (text(&host), port, rack.map(Into::into));
                    endpoints.push(it);
                }
            }
        }
    }

    /// The address of a leader that a Fetch response names.
    pub(crate) fn fetch_endpoint(&self, node: NodeId) -> Option<fetch_response::NodeEndpoint> {
        let (host, port, rack) = self.endpoint(node)?;
        let endpoint = fetch_response::NodeEndpoint::default()
            .with_node_id(broker_id(node))
            .with_host(text(&host))
            .with_port(port)
            .with_rack(rack.map(Into::into));
        Some(endpoint)
    }
}
