//! Tells clients the cluster's nodes and logs, and when those change.

use std::collections::{BTreeMap, BTreeSet};

use super::Peers;
use crate::frame::greeting::{LogName, NodeAddress, Welcome};
use crate::frame::v2::{self, Changed, LogRetention, Settings};
use crate::id::{ConnectionId, GroupId};
use crate::shard::{Config, WIRE_VERSION};
use crate::topology::{CATALOG, Log, Topology};

#[derive(Debug, Default)]
pub(super) struct Metadata {
    /// Built when the first client of a revision asks.
    current: Option<(v2::Message, Welcome)>,
    /// The clients that read wire version 2.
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
        version: WIRE_VERSION,
    }
}

fn settings(topology: &Topology) -> v2::Message {
    let retention = user_logs(topology).filter_map(|(group, log)| {
        let limit = log.retention?;
        Some(LogRetention {
            bytes: limit.bytes.unwrap_or(u64::MAX),
            seconds: limit.seconds.unwrap_or(u64::MAX),
            group: group.0,
        })
    });
    v2::Message::Settings(Settings {
        revision: topology.revision,
        log_shards: user_logs(topology).map(|(_, log)| log.shard.0).collect(),
        retention: retention.collect(),
        next_group: topology.next_group.0,
        shard_count: topology.shard_count,
    })
}

impl Peers<'_> {
    pub(crate) fn send_metadata(&mut self, connection: ConnectionId, version: u8) {
        let state = (version >= v2::VERSION_5).then(|| self.state_frame());
        let Metadata { current, subscribers, .. } = &mut self.peers.metadata;
        let (config, topology) = (&self.cx.config, &self.cx.topology);
        let (settings, welcome) =
            current.get_or_insert_with(|| (settings(topology), welcome(config, topology)));
        let mut frame = self.cx.encoder.frame(welcome);
        if version >= v2::VERSION {
            subscribers.insert(connection);
            frame.head =
                [state.unwrap_or_default(), self.cx.encoder.frame_v2(settings).head, frame.head]
                    .concat()
                    .into();
        }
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
        let frame =
            self.cx.encoder.frame_v2(&v2::Message::Changed(Changed { revision: new.revision }));
        for connection in &self.peers.metadata.subscribers {
            self.cx.reply_frame(*connection, frame.clone());
        }
    }
}
