//! Keeps a shard's grants up to date, and withholds records from users who may have lost their rights.

use std::sync::Arc;

use ringwood_core::frame::client::FetchReply;
use ringwood_core::frame::code::RefusedReason;
use ringwood_core::id::{ConnectionId, Nanos};
use ringwood_core::router::guard::Credential;
use ringwood_core::shard::{Effect, Input, Outgoing};
use ringwood_core::topology::Topology;

use super::EventLoop;
use crate::security::Principal;
use crate::transport::conn;

impl EventLoop {
    /// Takes the node's current grants. `topology` must be the shard's.
    pub(super) fn update_guard(&mut self, topology: Arc<Topology>) {
        // The control thread sets the grants first, so they are at least this recent.
        self.guard_revision = self.security.freshness().enforced();
        let guard = &mut self.connections.guard;
        guard.update(topology, self.security.policy());
        let own = self.security.dialling().map(|it| it.principal());
        guard.check_own(own.as_ref());
    }

    /// Exchanges what the shard and the node's other threads know. Call it before records pass between them.
    pub(super) fn share_cluster_state(&mut self, now: Nanos) {
        let freshness = self.security.freshness();
        let own = self.shard.query().cluster_state();
        if freshness.state() != own {
            freshness.on_announced(own.access_revision);
            self.tell(now, Input::Learn(freshness.state()));
        }
    }

    /// Returns a reply with records, or what replaces it. `None` closes the connection.
    pub(super) fn screen(
        &mut self,
        now: Nanos,
        id: ConnectionId,
        reply: Outgoing,
        busy: Option<FetchReply>,
    ) -> Option<Outgoing> {
        let (remote, guard) = self.connections.remote(id)?;
        if let Err(frame) = guard.check_reply(remote) {
            self.effects.list.extend([conn::reply(id, frame), Effect::Close(id)]);
            return None;
        }
        if !matches!(remote.credential, Credential::Accepted(Principal::User(_)))
            || self.shard.query().cluster_state().access_revision <= self.guard_revision
        {
            return Some(reply);
        }
        if busy.is_none() {
            self.refuse(
                now,
                id,
                RefusedReason::Overloaded,
                "the node is catching up with the catalog",
            );
        }
        busy.map(|it| self.shard.frame_of(&it))
    }
}
