//! Verifies that a peer's connection has reached the node it was meant for, and that both nodes
//! were founded with the same logs and shards.
//!
//! Raft messages do not name their addressee, so a vote delivered to the wrong node would count
//! there. A caller therefore follows its `Hello` with an `Expect`, and the callee acts on neither
//! until it has checked both. Connections carry messages one way, so each node checks every
//! connection that it reads, and the caller need not wait for the `Accept`.
//!
//! A wire version 1 node refuses `Expect` as an unknown kind. The caller then omits it on its next
//! connection only. A version 2 node never accepts such a connection from a version 2 caller.

use std::collections::{BTreeMap, BTreeSet};

use crate::bugs::{self, Bug};
use crate::frame::Lane;
use crate::frame::code::RefusedReason;
use crate::frame::greeting::Hello;
use crate::frame::sum::Sum;
use crate::frame::v2::{self, Expect};
use crate::id::{ConnectionId, Incarnation, Nanos, NodeId};
use crate::placement::Placement;
use crate::raft::Membership;
use crate::shard::common::Context;
use crate::shard::{Config, WIRE_VERSION};
use crate::topology::{Level, are_rivals, era_of};

/// A mismatch is reported for this long. A refused peer that still runs redials much sooner.
const MISMATCH_TTL: Nanos = Nanos::from_millis(2_000);

/// Why a connection is refused: a code and a sentence.
pub(super) type Rejection = (RefusedReason, String);

/// The handshake state of one shard.
#[derive(Debug)]
pub(crate) struct Handshake {
    version_max: u8,
    founders: Vec<NodeId>,
    /// What a caller must expect of this node.
    own: Expect,
    /// Peers' hellos that wait for their `Expect`.
    pending: BTreeMap<ConnectionId, Hello>,
    /// Peers whose latest connection used version 2, with the read lease that they grant.
    upgraded: BTreeMap<NodeId, Nanos>,
    /// Links whose next connection omits `Expect`.
    downgraded: BTreeSet<(NodeId, Lane)>,
    /// Peers with a different configuration: when they were last refused, and why.
    mismatches: BTreeMap<NodeId, (Nanos, String)>,
}

impl Handshake {
    /// `config` and `placement` are the founding data, which a node that joined later lacks.
    pub(crate) fn new(config: &Config, placement: &Placement, version_max: u8) -> Self {
        let mut checksum = Sum::new();

        for log in &config.logs {
            let shard = placement.shard_of(log.group).0;

            checksum.update(&log.group.0.to_le_bytes());
            checksum.update(&shard.to_le_bytes());
            checksum.update(log.name.as_bytes());
            checksum.update(&[0]);
        }

        let shard_count = if config.voters.is_empty() { 0 } else { placement.shard_count() };
        Self {
            version_max,
            founders: config.voters.iter().map(|voter| voter.id).collect(),
            own: Expect {
                revision: 0,
                read_lease: 0,
                node: config.me.0,
                incarnation: config.incarnation.0,
                log_count: config.logs.len() as u32,
                logs_checksum: checksum.value(),
                shard_count,
            },
            pending: BTreeMap::new(),
            upgraded: BTreeMap::new(),
            downgraded: BTreeSet::new(),
            mismatches: BTreeMap::new(),
        }
    }

    /// The oldest and newest wire version for a lane. Version 1 peers have only one shard.
    pub(super) fn versions(&self, lane: Lane, level: Level) -> (u8, u8) {
        match lane {
            Lane::Client => (WIRE_VERSION, self.version_max),
            _ if level >= Level::V6 => (v2::VERSION_7, self.version_max),
            _ if level >= Level::V5 => (v2::VERSION_6, self.version_max),
            _ if level >= Level::V4 => (v2::VERSION_5, self.version_max),
            _ if level >= Level::V3 => (v2::VERSION_4, self.version_max),
            _ if level >= Level::V2 => (v2::VERSION_3, self.version_max),
            _ if self.own.shard_count != 1 => (v2::VERSION, self.version_max),
            _ => (WIRE_VERSION, self.version_max),
        }
    }

    /// The newest wire version that both ends speak.
    pub(super) fn negotiate(&self, hello: &Hello, level: Level) -> Result<u8, Rejection> {
        let lane = if hello.node == 0 { Lane::Client } else { Lane::Control };
        let (min, max) = self.versions(lane, level);
        let version = max.min(hello.version_max);
        if version >= min.max(hello.version_min) {
            return Ok(version);
        }
        let detail = format!(
            "this node speaks wire version {min} to {max}, the caller {} to {}; upgrade the older one",
            hello.version_min, hello.version_max
        );
        Err((RefusedReason::UnsupportedVersion, detail))
    }

    /// The `Expect` for a new connection to `peer`, unless that connection uses version 1.
    pub(super) fn expect(
        &mut self,
        peer: NodeId,
        lane: Lane,
        recorded: Option<Incarnation>,
        cx: &Context,
    ) -> Option<Expect> {
        let is_downgraded = self.downgraded.remove(&(peer, lane));
        (self.version_max >= v2::VERSION && !is_downgraded).then(|| Expect {
            node: peer.0,
            revision: cx.topology.revision,
            read_lease: cx.read_lease.0,
            incarnation: recorded.unwrap_or_default().0,
            ..self.own
        })
    }

    /// Uses version 1 for the link's next connection. Returns false if this node cannot.
    pub(super) fn downgrade(&mut self, peer: NodeId, lane: Lane, level: Level) -> bool {
        let is_possible = matches!(self.versions(lane, level), (WIRE_VERSION, v2::VERSION..));
        if is_possible {
            self.downgraded.insert((peer, lane));
        }
        is_possible
    }

    /// Keeps a peer's hello until its `Expect` arrives.
    pub(super) fn hold(&mut self, connection: ConnectionId, hello: Hello) {
        self.pending.insert(connection, hello);
    }

    pub(super) fn take_held(&mut self, connection: ConnectionId) -> Option<Hello> {
        self.pending.remove(&connection)
    }

    /// Compares a caller's expectations with this node.
    pub(super) fn verify(
        &mut self,
        cx: &Context,
        peers: &[NodeId],
        hello: &Hello,
        expect: &Expect,
    ) -> Result<(), Rejection> {
        let Context { now, config, topology, .. } = cx;
        let from = NodeId(hello.node);
        let is_member = |node| topology.nodes.contains_key(&node);
        // The caller retries after this code, and raises no alarm.
        let lag = || {
            let detail = format!(
                "topology revision {} here, {} at the caller",
                topology.revision, expect.revision
            );
            Err((RefusedReason::Overloaded, detail))
        };
        if expect.revision > topology.revision && !(is_member(from) && is_member(config.me)) {
            return lag();
        }
        let (me, caller) = (topology.name_of(config.me), topology.name_of(from));
        let checks_addressee = !bugs::is_on(Bug::UncheckedAddressee);
        if checks_addressee && expect.node != self.own.node {
            let meant = topology.name_of(NodeId(expect.node));
            let detail = if meant == me {
                format!(
                    "{me} has joined again with a new data directory; run `member replace {me} {me}`"
                )
            } else if !is_member(NodeId(expect.node)) {
                format!(
                    "{me} runs at the address of a node that it does not know; stop {me} if it was \
                     replaced, or else correct the address or DNS"
                )
            } else {
                format!("the address of {meant} leads to {me}; correct the address or DNS")
            };
            return Err((RefusedReason::UnknownNode, detail));
        }
        if let Some(difference) = self.difference(me, caller, expect) {
            if config.voters.iter().any(|voter| voter.id == from) {
                self.mismatches.insert(from, (*now, difference.clone()));
            }
            return Err((RefusedReason::WrongCluster, difference));
        }
        self.mismatches.remove(&from);
        if checks_addressee && ![0, self.own.incarnation].contains(&expect.incarnation) {
            let detail =
                format!("{me} has a different data directory from the one that {caller} recorded");
            return Err((RefusedReason::WrongIncarnation, detail));
        }
        if !is_member(from) {
            let detail =
                "the calling node is not a member of the cluster; it may have been removed";
            return Err((RefusedReason::UnknownNode, detail.to_owned()));
        }
        // After a recovery, the older side may follow voters that were shut out.
        if era_of(expect.revision) != era_of(topology.revision)
            || are_rivals(expect.revision, topology.revision)
        {
            return lag();
        }
        if expect.revision != topology.revision
            && (hello.shard != config.shard.0 || !peers.contains(&from))
        {
            return lag();
        }
        if hello.shard != config.shard.0 {
            let detail = format!("{me} has no shard {}", hello.shard);
            return Err((RefusedReason::UnknownLane, detail));
        }
        Ok(())
    }

    fn difference(&self, me: &str, caller: &str, theirs: &Expect) -> Option<String> {
        let own = &self.own;
        if theirs.shard_count == 0 || own.shard_count == 0 {
            None
        } else if theirs.shard_count != own.shard_count {
            Some(format!(
                "shard counts differ: {me} has {}, {caller} has {}; every node needs the same --shards",
                own.shard_count, theirs.shard_count
            ))
        } else if theirs.log_count != own.log_count {
            Some(format!(
                "log lists differ: {me} has {} logs, {caller} has {}; every node needs the same --logs",
                own.log_count, theirs.log_count
            ))
        } else if theirs.logs_checksum != own.logs_checksum {
            Some(format!(
                "log lists differ between {me} and {caller}; every node needs the same --logs in the same order"
            ))
        } else {
            None
        }
    }

    /// Records the wire version of a peer's accepted connection.
    pub(super) fn on_accepted(&mut self, peer: NodeId, expect: Option<&Expect>) {
        if let Some(expect) = expect {
            self.upgraded.insert(peer, Nanos(expect.read_lease));
        } else {
            self.upgraded.remove(&peer);
        }
    }

    /// Whether a peer reads version 2 messages.
    pub(super) fn speaks_v2(&self, peer: NodeId) -> bool {
        self.upgraded.contains_key(&peer)
    }

    pub(super) fn read_lease_of(&self, peer: NodeId) -> Nanos {
        self.upgraded.get(&peer).copied().unwrap_or_default()
    }

    /// The peers that were recently refused for their configuration, and why.
    pub(super) fn mismatches(&self, now: Nanos) -> impl Iterator<Item = (NodeId, &str)> {
        let recent =
            self.mismatches.iter().filter(move |(_, (at, _))| now.since(*at) < MISMATCH_TTL);
        recent.map(|(peer, (_, why))| (*peer, why.as_str()))
    }

    /// Refuses clients while a peer contradicts this node's configuration and no majority has
    /// confirmed it. A client would use this node's group numbers on the other nodes, and reach
    /// the wrong logs. `was_accepted` says whether a peer has ever passed the handshake.
    pub(super) fn admit_client(
        &self,
        now: Nanos,
        was_accepted: impl Fn(NodeId) -> bool,
    ) -> Result<(), Rejection> {
        let Some((_, why)) = self.mismatches(now).next() else {
            return Ok(());
        };
        let agrees = |peer| was_accepted(peer) && !self.mismatches.contains_key(&peer);

        if Membership::new(NodeId(self.own.node), &self.founders).is_quorum_with_me(agrees) {
            return Ok(());
        }
        Err((RefusedReason::WrongCluster, why.to_owned()))
    }
}
