//! Tells clients the cluster's nodes and logs, and when those change.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::Peers;
use crate::frame::extension::{self, Changed, LogRetention, Settings};
use crate::frame::greeting::{LogName, NodeAddress, Welcome};
use crate::frame::{header, version};
use crate::id::{ConnectionId, GroupId};
use crate::shard::Config;
use crate::topology::{CATALOG, Log, Topology};

#[derive(Debug, Default)]
pub(super) struct Metadata {
    /// Built when the first client of a revision asks.
    current: Option<(extension::Message, Welcome)>,
    /// The clients whose connection this shard has accepted.
    pub(super) subscribers: BTreeSet<ConnectionId>,
    /// The wire version of each client, also of those whose requests other shards forward.
    pub(super) versions: BTreeMap<ConnectionId, u8>,
}

fn user_logs(topology: &Topology) -> impl Iterator<Item = (GroupId, &Log)> {
    let logs = topology.logs.iter().map(|(group, log)| (*group, &**log));
    logs.filter(|(group, _)| *group != CATALOG)
}

fn welcome(config: &Config, topology: &Topology) -> Welcome {
    let nodes = topology.nodes.iter().map(|(id, node)| NodeAddress {
        id: id.0,
        name: node.name.clone().into(),
        address: node.address.clone().into(),
    });
    let mut nodes: Vec<_> = nodes.collect();
    nodes.sort_by_cached_key(|node| {
        let founder = config.voters.iter().position(|it| it.id.0 == node.id);
        (founder.unwrap_or(usize::MAX), node.name.clone())
    });
    let logs = user_logs(topology)
        .map(|(group, log)| LogName { group: group.0, name: log.name.clone().into() });
    Welcome {
        cluster: config.cluster.0.to_le_bytes(),
        node: config.me.0,
        cluster_name: config.cluster_name.clone().into(),
        nodes,
        logs: logs.collect(),
        version: header::VERSION,
    }
}

fn settings(topology: &Topology) -> extension::Message {
    let retention = user_logs(topology).filter_map(|(group, log)| {
        let limit = log.retention?;
        Some(LogRetention {
            bytes: limit.bytes.unwrap_or(u64::MAX),
            seconds: limit.seconds.unwrap_or(u64::MAX),
            group: group.0,
        })
    });
    extension::Message::Settings(Settings {
        revision: topology.revision,
        log_shards: user_logs(topology).map(|(_, log)| log.shard.0).collect(),
        retention: retention.collect(),
        next_group: topology.next_group.0,
        shard_count: topology.shard_count,
    })
}

impl Peers<'_> {
    /// The welcome comes last.
    pub(crate) fn send_metadata(&mut self, connection: ConnectionId) {
        let reads_identity = self.peers.client_version(connection) >= version::IDENTITY;
        let state = if reads_identity { self.state_frame() } else { Bytes::new() };
        let (settings, welcome) = self.peers.metadata.current.get_or_insert_with(|| {
            (settings(&self.cx.topology), welcome(&self.cx.config, &self.cx.topology))
        });
        let settings = self.cx.encoder.extension_frame(settings).head;
        let mut frame = self.cx.encoder.frame(welcome);
        frame.head = [state, settings, frame.head].concat().into();
        self.cx.reply_frame(connection, frame);
    }

    pub(super) fn announce_changes(&mut self, old: &Topology) {
        self.peers.metadata.current = None;
        let new = &*self.cx.topology;
        let [before, after] =
            [old, new].map(|it| it.nodes.iter().map(|(id, node)| (id, &node.address)));
        if before.eq(after)
            && (old.shard_count, old.next_group) == (new.shard_count, new.next_group)
            && old.logs.keys().eq(new.logs.keys())
        {
            return;
        }
        let frame = self
            .cx
            .encoder
            .extension_frame(&extension::Message::Changed(Changed { revision: new.revision }));
        for connection in &self.peers.metadata.subscribers {
            self.cx.reply_frame(*connection, frame.clone());
        }
    }
}
