//! Opens, refuses and closes connections.

use bytes::Bytes;

use super::handshake::negotiate;
use super::pins::Directory;
use super::session::{Claim, Party};
use super::{PeerEvent, Peers};
use crate::frame::code::RefusedReason;
use crate::frame::greeting::{Hello, Refused};
use crate::frame::message::{Body, DETAIL_SIZE_MAX, Message};
use crate::frame::refusal::Refusal;
use crate::frame::{Lane, extension, version};
use crate::id::{ClusterId, ConnectionId, Incarnation, Lsn, NodeId};
use crate::shard::Effect;

const SHUTTING_DOWN: &str = "this node is shutting down";

impl Peers<'_> {
    /// The handshake bytes for a new connection to a peer.
    pub(crate) fn greeting(&mut self, peer: NodeId, lane: Lane) -> Bytes {
        let (generation, starts) = self.peers.identities.starts();
        let (heard_through, heard_generation) = self.peers.reports.report_for(peer);
        let hello = Hello {
            generation,
            starts,
            heard_through: heard_through.0,
            heard_generation,
            cluster: self.cx.config.cluster.0.to_le_bytes(),
            node: self.cx.config.me.0,
            incarnation: self.cx.config.incarnation.0,
            shard: self.cx.config.shard.0,
            lane: lane.code(),
            version_min: version::CURRENT,
            version_max: version::CURRENT,
        };
        let hello = self.cx.encoder.frame(&hello).head;
        let recorded = self.peers.identities.incarnation(peer);
        let expect = self.peers.handshake.expect(peer, recorded, self.cx);
        let expect = self.cx.encoder.extension_frame(&extension::Message::Expect(expect));
        [hello, self.state_frame_for((peer, lane)), expect.head].concat().into()
    }

    pub(crate) fn on_first_message(
        &mut self,
        connection: ConnectionId,
        message: &Message<'_>,
        is_gone: bool,
    ) {
        let Message::Hello(hello) = message else {
            unreachable!("only Hello precedes the handshake")
        };
        let hello = Hello::owned(hello).expect("the body is validated");
        let version = match self.peers.handshake.take_held(connection) {
            Some(_) => Err((RefusedReason::HelloMisplaced, "duplicate Hello".to_owned())),
            None => negotiate(&hello),
        };
        match version {
            Ok(_) if hello.node != 0 => self.peers.handshake.hold(connection, hello),
            Ok(version) => self.open_session(connection, hello, None, version, is_gone),
            Err((reason, detail)) => self.refuse(connection, reason, &detail),
        }
    }

    /// Completes the handshake of a peer.
    pub(crate) fn on_expect(&mut self, connection: ConnectionId, message: &extension::Message) {
        let held = self.peers.handshake.take_held(connection);
        let (extension::Message::Expect(expect), Some(hello)) = (message, held) else {
            let detail = "the handshake is incomplete or out of order";
            return self.refuse(connection, RefusedReason::HelloMisplaced, detail);
        };
        let identity = self.peers.cluster.pending.get(&connection).map_or(0, |it| it.identity);
        let verify = |()| self.peers.handshake.verify(self.cx, &self.peers.nodes, &hello, expect);
        match self.peers.cluster.check(identity).and_then(verify) {
            Ok(()) => self.open_session(connection, hello, Some(expect), version::CURRENT, false),
            Err((reason, detail)) => self.refuse(connection, reason, &detail),
        }
    }

    fn open_session(
        &mut self,
        connection: ConnectionId,
        hello: Hello,
        expect: Option<&extension::Expect>,
        version: u8,
        is_gone: bool,
    ) {
        let state = self.peers.cluster.pending.remove(&connection).unwrap_or_default();
        let claim = Claim {
            cluster: ClusterId(u128::from_le_bytes(hello.cluster)),
            node: NodeId(hello.node),
            lane: Lane::from_code(hello.lane),
        };
        match self.peers.sessions.open(connection, claim, self.cx.config.cluster, &self.peers.nodes)
        {
            Ok(Party::Client) if is_gone || self.peers.is_excluded => {
                self.refuse(connection, RefusedReason::Stopping, SHUTTING_DOWN);
            }
            Ok(Party::Client) => self.welcome(connection, version),
            Ok(Party::Peer(node, lane)) => {
                let directory = Directory {
                    incarnation: Incarnation(hello.incarnation),
                    generation: hello.generation,
                    starts: hello.starts,
                };
                if let Err((reason, why)) =
                    self.peers.identities.verify(self.cx.now, node, &directory)
                {
                    let detail = format!("{}: {why}", self.cx.topology.name_of(node));
                    let reason = self.peers.cluster.reason_for(state.identity, reason);
                    return self.refuse(connection, reason, &detail);
                }
                self.peers
                    .handshake
                    .on_accepted(node, expect.expect("a peer's hello is held until then"));
                self.on_cluster_state(connection, state);
                self.send_accept(connection);
                let has_restarted = self.peers.reports.on_hello(node, directory.generation);
                if has_restarted {
                    self.peers.events.push_back(PeerEvent::Restarted(node));
                }
                for old in self.peers.sessions.superseded(connection, has_restarted) {
                    self.cx.push_in_order(Effect::Close(old));
                    self.detach(old);
                    if !has_restarted {
                        self.peers.sessions.replace(old, node);
                    }
                }
                let through = Lsn(hello.heard_through);
                let heard = (through, hello.heard_generation);
                self.on_durability_report(node, heard);
                self.open_clock_link(node, connection, lane);
            }
            Ok(Party::Replaced(_) | Party::Refused) => {
                unreachable!("a new session is a client or a peer")
            }
            Err((reason, detail)) => self.refuse(connection, reason, &detail),
        }
    }

    fn send_accept(&mut self, connection: ConnectionId) {
        let accept = extension::Message::Accept(extension::Accept { node: self.cx.config.me.0 });
        let frame = self.cx.encoder.extension_frame(&accept);
        self.cx.reply_frame(connection, frame);
    }

    /// A peer has answered a dial with `wrong_incarnation`. If it knows an earlier directory of this
    /// node, the shard stops serving and returns the reason.
    ///
    /// A peer that this directory has ever accepted does not count: then the peer's own directory was
    /// emptied or restored. Nor does anything that a caller claims, since a copy can call from anywhere.
    pub(crate) fn on_wrong_incarnation(&mut self, peer: NodeId) -> Option<String> {
        if self.peers.identities.incarnation(peer).is_some()
            || self.may_be_leftover(peer)
            || std::mem::replace(&mut self.peers.is_excluded, true)
        {
            return None;
        }
        self.refuse_clients();
        let [me, peer] = [self.cx.config.me, peer].map(|it| self.cx.topology.name_of(it));
        Some(format!(
            "{peer} knows {me} with an earlier data directory (wrong_incarnation), so this one lacks its \
             votes and records; put that directory back, or create a new one with 'ringwood init --join' \
             and run 'ringwood member replace {me} {me}'; if a majority is lost, see 'ringwood recover --help'; \
             if instead {peer} is left over from a discarded cluster or an earlier restore, stop it and run \
             'ringwood resume' on this directory, which deletes its file 'excluded'"
        ))
    }

    fn welcome(&mut self, connection: ConnectionId, version: u8) {
        let now = self.cx.now;
        let accepted = |peer| self.peers.identities.incarnation(peer).is_some();
        if let Err((reason, detail)) = self.peers.handshake.admit_client(now, accepted) {
            return self.refuse(connection, reason, &detail);
        }
        self.peers.metadata.versions.insert(connection, version);
        self.peers.metadata.subscribers.insert(connection);
        self.send_metadata(connection);
    }

    pub(crate) fn on_stream_refused(&mut self, connection: ConnectionId, refusal: &Refusal) {
        self.refuse(connection, refusal.reason(), &refusal.to_string());
    }

    pub(crate) fn refuse(&mut self, connection: ConnectionId, reason: RefusedReason, detail: &str) {
        assert!(detail.len() <= DETAIL_SIZE_MAX, "the refusal is too long");
        // Already refused.
        if self.peers.sessions.gate(connection).is_none() {
            return;
        }
        let body = Refused { reason: reason.code(), detail: detail.as_bytes().to_vec(), cause: 0 };
        self.cx.reply(connection, &body);
        self.cx.push_in_order(Effect::Close(connection));
        self.detach(connection);
    }

    pub(crate) fn on_connection_closed(&mut self, connection: ConnectionId) {
        self.detach(connection);
        self.peers.sessions.close(connection);
    }

    /// Ignores the connection from now on.
    fn detach(&mut self, connection: ConnectionId) {
        self.peers.handshake.take_held(connection);
        self.peers.cluster.pending.remove(&connection);
        self.peers.sessions.refuse(connection);
        self.peers.metadata.subscribers.remove(&connection);
        self.peers.metadata.versions.remove(&connection);
        self.peers.events.push_back(PeerEvent::Closed(connection));
    }

    /// Closes the connections of nodes that no longer share a log with this shard.
    pub(super) fn close_unlinked(&mut self) {
        for connection in self.peers.sessions.peers_other_than(&self.peers.nodes) {
            self.cx.push_in_order(Effect::Close(connection));
            self.detach(connection);
        }
    }

    pub(crate) fn refuse_clients(&mut self) {
        for connection in self.peers.sessions.clients() {
            self.refuse(connection, RefusedReason::Stopping, SHUTTING_DOWN);
        }
    }
}
