//! Verifies that a peer's connection has reached the node it was meant for, and that both nodes
//! were founded with the same logs and shards.
//!
//! Raft messages do not name their addressee, so a vote delivered to the wrong node would count
//! there. A caller therefore follows its `Hello` with an `Expect`, and the callee acts on neither
//! until it has checked both. Connections carry messages one way, so each node checks every
//! connection that it reads, and the caller need not wait for the `Accept`.

use std::collections::BTreeMap;

use crate::bugs::{self, Bug};
use crate::frame::code::RefusedReason;
use crate::frame::extension::Expect;
use crate::frame::greeting::Hello;
use crate::frame::sum::Sum;
use crate::frame::version;
use crate::id::{ConnectionId, Incarnation, Nanos, NodeId};
use crate::placement::Placement;
use crate::raft::Membership;
use crate::shard::Config;
use crate::shard::common::Context;
use crate::topology::{are_rivals, era_of};

/// A mismatch is reported for this long. A refused peer that still runs redials much sooner.
const MISMATCH_TTL: Nanos = Nanos::from_millis(2_000);

/// Why a connection is refused: a code and a sentence.
pub(super) type Rejection = (RefusedReason, String);

/// The newest wire version that both ends speak.
pub(super) fn negotiate(hello: &Hello) -> Result<u8, Rejection> {
    let oldest = if hello.node == 0 { version::OLDEST_CLIENT } else { version::CURRENT };
    let chosen = version::CURRENT.min(hello.version_max);
    if chosen >= oldest.max(hello.version_min) {
        return Ok(chosen);
    }
    let detail = format!(
        "this node speaks wire version {oldest} to {}, the caller {} to {}; upgrade the older one",
        version::CURRENT,
        hello.version_min,
        hello.version_max
    );
    Err((RefusedReason::UnsupportedVersion, detail))
}

/// The handshake state of one shard.
#[derive(Debug)]
pub(crate) struct Handshake {
    founders: Vec<NodeId>,
    /// What a caller must expect of this node.
    own: Expect,
    /// Peers' hellos that wait for their `Expect`.
    pending: BTreeMap<ConnectionId, Hello>,
    /// The read lease that each accepted peer grants.
    read_leases: BTreeMap<NodeId, Nanos>,
    /// Peers with a different configuration: when they were last refused, and why.
    mismatches: BTreeMap<NodeId, (Nanos, String)>,
}

impl Handshake {
    /// `config` and `placement` are the founding data, which a node that joined later lacks.
    pub(crate) fn new(config: &Config, placement: &Placement) -> Self {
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
            read_leases: BTreeMap::new(),
            mismatches: BTreeMap::new(),
        }
    }

    /// The `Expect` for a new connection to `peer`.
    pub(super) fn expect(
        &self,
        peer: NodeId,
        recorded: Option<Incarnation>,
        cx: &Context,
    ) -> Expect {
        Expect {
            node: peer.0,
            revision: cx.topology.revision,
            read_lease: cx.read_lease.0,
            incarnation: recorded.unwrap_or_default().0,
            ..self.own
        }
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

    pub(super) fn on_accepted(&mut self, peer: NodeId, expect: &Expect) {
        self.read_leases.insert(peer, Nanos(expect.read_lease));
    }

    pub(super) fn read_lease_of(&self, peer: NodeId) -> Nanos {
        self.read_leases.get(&peer).copied().unwrap_or_default()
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
