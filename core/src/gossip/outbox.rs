//! Builds outgoing packets.
//!
//! A source address can be forged, so a request gets at most one reply, and never a larger one.
//! Requests are padded to leave room for their replies.

use std::net::SocketAddr;
use std::ops::RangeInclusive;

use super::Effect;
use super::member::{Claim, State};
use super::packet::{BASE_SIZE, Message, Packet, Update};
use super::seal::{BODY_SIZE_MAX, Sealer};
use super::view::View;
use crate::id::NodeId;

/// Where a packet goes, and the bounds on the size of its body.
#[derive(Clone, Debug)]
pub(super) struct Route {
    pub(super) to: Claim,
    pub(super) address: SocketAddr,
    pub(super) size: RangeInclusive<usize>,
}

impl Route {
    /// The route for a request to a known member.
    pub(super) fn to(view: &View, id: NodeId) -> Option<Self> {
        let record = view.table.get(id)?;
        Some(Self {
            to: record.claim,
            address: view.contacts.get(&id).map_or(record.profile.address, |it| it.source),
            size: BASE_SIZE + record.size()..=BODY_SIZE_MAX,
        })
    }

    pub(super) fn padded(self, size: usize) -> Self {
        Self { size: size.max(*self.size.start())..=*self.size.end(), ..self }
    }

    /// The bytes available for updates.
    pub(super) fn room(&self, view: &View) -> usize {
        self.size.end().saturating_sub(BASE_SIZE + view.me.size())
    }
}

#[derive(Debug)]
pub(super) struct Outbox {
    pub(super) sealer: Sealer,
    pub(super) sends: Vec<Effect>,
}

impl Outbox {
    /// Sends a message with as many queued updates as fit.
    pub(super) fn send(&mut self, view: &mut View, route: Route, message: Message) {
        let updates = view.take_updates(route.room(view));
        self.send_exactly(view, route, message, updates);
    }

    /// Sends nothing if the packet exceeds the route's limit.
    pub(super) fn send_exactly(
        &mut self,
        view: &View,
        route: Route,
        message: Message,
        updates: Vec<Update>,
    ) {
        let mut to = route.to;
        if to.state == State::Suspect && !view.has_lifeguard {
            to.state = State::Alive;
        }
        let mut body = Packet { to, from: view.me.clone(), message, updates }.encode();
        body.resize(body.len().max(*route.size.start()), 0);
        if route.size.contains(&body.len()) {
            self.sends.push(Effect::Send { to: route.address, packet: self.sealer.seal(&body) });
        }
    }
}
