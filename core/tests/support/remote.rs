//! Runs the real client against the test cluster, over connections that break and deliver late.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ringwood_core::client::relay::SenderEvent;
use ringwood_core::client::{
    AppendError, AskError, Client, Config, Effect, Effects, FetchRequest, FetchedBlocks, Identity,
    Input, Isolation, LinkFault, Options, Outcome, Records,
};
use ringwood_core::frame::code::NotCommittedReason;
use ringwood_core::frame::extension::Received;
use ringwood_core::id::{ConnectionId, Epoch, GroupId, Nanos, Offset, ProducerId};

use super::wire::assemble;
use super::{Cluster, id};

struct Link {
    node: usize,
    /// The connection's id at the node.
    id: ConnectionId,
    unsent: Vec<Bytes>,
    /// The client has seen it close, but what it had sent can still arrive.
    is_broken: bool,
}

impl Link {
    fn deliver(&mut self, cluster: &mut Cluster) {
        let frames = self.unsent.drain(..).map(|frame| (self.id, frame));
        cluster.nodes[self.node].inbox.extend(frames);
    }
}

pub(crate) struct Remote {
    client: Client,
    effects: Effects,
    links: BTreeMap<ConnectionId, Link>,
    /// The nodes to and from which the network holds all frames back.
    pub(crate) unreachable: BTreeSet<usize>,
    /// The offset or error of each request that has ended.
    pub(crate) results: BTreeMap<u64, Result<u64, AppendError>>,
    pub(crate) fetches: BTreeMap<u64, Result<FetchedBlocks, AskError>>,
}

impl Remote {
    pub(crate) fn new(producer: u64, append_timeout: Nanos) -> Self {
        let identity = Identity {
            producer: ProducerId(producer),
            epoch: Epoch(0),
            epoch_max: Epoch(u32::MAX),
            is_named: false,
        };
        let client = Client::new(Config {
            addresses: vec!["node-1:7401".into()],
            identity,
            append_timeout,
            request_timeout: append_timeout,
            seed: producer,
        });
        Self {
            client,
            effects: Effects::new(),
            links: BTreeMap::new(),
            unreachable: BTreeSet::new(),
            results: BTreeMap::new(),
            fetches: BTreeMap::new(),
        }
    }

    /// The client of the Kafka listener on a node.
    pub(crate) fn of_listener(producer: u64, append_timeout: Nanos, node: usize) -> Self {
        let mut remote = Self::new(producer, append_timeout);
        remote.client.prefer_node(id(node));
        remote
    }

    pub(crate) fn abandon(&mut self, now: Nanos, event: SenderEvent, silence_max: Nanos) {
        self.client.on_sender_event(now, event, silence_max, &mut self.effects);
    }

    pub(crate) fn submit(
        &mut self,
        now: Nanos,
        group: GroupId,
        request: u64,
        records: Records,
        options: Options,
    ) {
        let Self { client, effects, .. } = self;
        client.submit(now, group, (request, now, now), records, options, effects);
    }

    pub(crate) fn fetch(
        &mut self,
        now: Nanos,
        group: GroupId,
        token: u64,
        request: FetchRequest,
        isolation: Isolation,
    ) {
        self.client.fetch(now, group, token, request, (isolation, 0), &mut self.effects);
    }

    /// Each reply goes to `fetches`, and replaces the one before.
    pub(crate) fn subscribe(
        &mut self,
        group: GroupId,
        token: u64,
        from: u64,
        isolation: Isolation,
    ) {
        self.client.subscribe(group, token, Offset(from), isolation, &mut self.effects);
    }

    pub(crate) fn unsubscribe(&mut self, token: u64) {
        self.client.unsubscribe(token, &mut self.effects);
    }

    /// The frames that the client has yet to deliver.
    pub(crate) fn unsent_count(&self) -> usize {
        self.links.values().map(|link| link.unsent.len()).sum()
    }

    pub(crate) fn trim(&mut self, now: Nanos, group: GroupId, before: u64, fence: u64) {
        self.client.trim(now, group, before, Offset(before), fence, &mut self.effects);
    }

    pub(crate) fn disconnect(&mut self, now: Nanos) {
        for (&connection, link) in self.links.iter_mut().filter(|(_, link)| !link.is_broken) {
            link.is_broken = true;
            let fault = LinkFault::Closed;
            let closed = Input::Closed { connection, fault };
            self.client.step(now, closed, &mut self.effects);
        }
    }

    /// Delivers what broken connections still hold.
    pub(crate) fn deliver_late(&mut self, cluster: &mut Cluster) {
        for (_, mut link) in self.links.extract_if(.., |_, link| link.is_broken) {
            link.deliver(cluster);
        }
    }

    pub(crate) fn turn(&mut self, cluster: &mut Cluster) {
        let Self { client, effects, links, unreachable, results, fetches } = self;
        let now = cluster.now;
        for (&connection, link) in links.iter_mut().filter(|(_, link)| !link.is_broken) {
            if unreachable.contains(&link.node) {
                continue;
            }
            link.deliver(cluster);
            let replies = cluster.nodes[link.node].replies.remove(&link.id);
            for mut assembler in replies.into_iter().flatten().map(assemble) {
                while let Some(received) = assembler.next().expect("a valid frame") {
                    match received {
                        Received::Frame(frame) => {
                            client.step(now, Input::Received { connection, frame }, effects)
                        }
                        Received::Extension(message) => client.step_extension(connection, message),
                    }
                }
            }
        }
        client.step(now, Input::Tick, effects);
        while let Some(effect) = effects.take_next() {
            match effect {
                Effect::Connect { connection, address } => {
                    let mut voters = cluster.nodes[0].config.voters.iter();
                    let node = voters.position(|voter| *voter.address == *address);
                    cluster.remote_count += 1;
                    let link = Link {
                        node: node.expect("a node's address"),
                        id: ConnectionId(1_000 + cluster.remote_count),
                        unsent: Vec::new(),
                        is_broken: false,
                    };
                    links.insert(connection, link);
                    client.step(now, Input::Connected { connection }, effects);
                }
                Effect::Send { connection, head, payload } => {
                    if let Some(link) = links.get_mut(&connection) {
                        link.unsent.push([&head[..], &payload.concat()].concat().into());
                    }
                }
                // A reset discards what has not been delivered.
                Effect::Close { connection } => _ = links.remove(&connection),
                Effect::Appended { token, outcome, error } => {
                    let result = match (outcome, error) {
                        (_, Some(error)) => Err(*error),
                        (Outcome::NotCommitted(reason), None) => {
                            Err(AppendError::NotCommitted(reason))
                        }
                        (outcome, None) => {
                            Ok(outcome.offset().expect("an unknown outcome has details"))
                        }
                    };
                    assert!(results.insert(token, result).is_none());
                }
                Effect::Trimmed { token, result } => {
                    let fenced = |error| {
                        assert_eq!(error, AskError::StaleToken);
                        AppendError::NotCommitted(NotCommittedReason::Fenced)
                    };
                    results.insert(token, result.map(|first| first.0).map_err(fenced));
                }
                Effect::Fetched { token, result } => _ = fetches.insert(token, result),
                _ => {}
            }
        }
    }
}
