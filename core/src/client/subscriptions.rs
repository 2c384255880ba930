//! Subscriptions to the logs that the client's own node leads.
//!
//! A subscription is one request with many replies. It has no timeout and no retry: any failure ends it, and its
//! caller then reads as usual.

use std::collections::BTreeMap;

use super::requests::FetchPayload;
use super::{AskError, Client, Effect, Effects, Isolation};
use crate::frame::client::{ArchivedFetchReply, Fetch};
use crate::frame::code::{FetchOutcome, ReadMode};
use crate::frame::extension::append::MODE_ATTRIBUTES;
use crate::frame::extension::fetch::MODE_SUBSCRIPTION;
use crate::id::{ConnectionId, GroupId, Offset};
use crate::limits::FETCH_SIZE_MAX;

/// A subscription's request id has this bit, a serial number, and the log in its lower half. So a reply to a forgotten
/// subscription has all that is needed to end it.
const ID_BIT: u64 = 1 << 63;

#[derive(Clone, Copy, Debug)]
struct Subscription {
    token: u64,
    connection: ConnectionId,
}

#[derive(Debug, Default)]
pub(super) struct Subscriptions {
    by_request: BTreeMap<u64, Subscription>,
    /// The request id of each token.
    requests: BTreeMap<u64, u64>,
    serial: u32,
}

pub(super) fn is_subscription(request: u64) -> bool {
    request & ID_BIT != 0
}

impl Subscriptions {
    fn end(&mut self, request: u64, effects: &mut Effects) {
        if let Some(Subscription { token, .. }) = self.by_request.remove(&request) {
            self.requests.remove(&token);
            effects.push(Effect::Fetched { token, result: Err(AskError::NoLeader) });
        }
    }

    pub(super) fn on_closed(&mut self, connection: ConnectionId, effects: &mut Effects) {
        let lost = self.by_request.iter().filter(|(_, it)| it.connection == connection);
        for request in Vec::from_iter(lost.map(|(request, _)| *request)) {
            self.end(request, effects);
        }
    }
}

impl Client {
    /// Follows a log from `from` on. Each change of its bounds gives an [`Effect::Fetched`] with `token`, until one has
    /// an error. That comes at once unless the [preferred](Self::prefer_node) node is connected, and leads the log.
    pub fn subscribe(
        &mut self,
        group: GroupId,
        token: u64,
        from: Offset,
        isolation: Isolation,
        effects: &mut Effects,
    ) {
        let shard = self.session.shard_of(group);
        let Some(connection) = self.session.preferred.and_then(|it| self.session.open(it, shard))
        else {
            return effects.push(Effect::Fetched { token, result: Err(AskError::Unreachable) });
        };
        let subscriptions = &mut self.subscriptions;
        subscriptions.serial = subscriptions.serial.wrapping_add(1);
        let request = ID_BIT | u64::from(subscriptions.serial) << 32 | u64::from(group.0);
        // The serial numbers have wrapped.
        subscriptions.end(request, effects);
        subscriptions.by_request.insert(request, Subscription { token, connection });
        let earlier = subscriptions.requests.insert(token, request);
        assert!(earlier.is_none(), "a token has one subscription");
        let body = Fetch { from: from.0, wait_us: u32::MAX, ..ending_request(request) };
        self.rpc.send_fetch(connection, &body, (isolation, 0), effects);
    }

    /// The subscription gets no further result.
    pub fn unsubscribe(&mut self, token: u64, effects: &mut Effects) {
        if let Some(request) = self.subscriptions.requests.remove(&token) {
            let subscription = self.subscriptions.by_request.remove(&request);
            let connection = subscription.expect("both maps have it").connection;
            self.send_end(connection, request, effects);
        }
    }

    fn send_end(&mut self, connection: ConnectionId, request: u64, effects: &mut Effects) {
        self.rpc.send_fetch(connection, &ending_request(request), (Isolation::None, 0), effects);
    }

    pub(super) fn on_subscription_reply(
        &mut self,
        connection: ConnectionId,
        reply: &ArchivedFetchReply,
        payload: FetchPayload<'_>,
        effects: &mut Effects,
    ) {
        let request = reply.request.to_native();
        if reply.outcome != FetchOutcome::Ok.code() {
            return self.subscriptions.end(request, effects);
        }
        let subscription = self.subscriptions.by_request.get(&request);
        let Some(&Subscription { token, .. }) =
            subscription.filter(|it| it.connection == connection)
        else {
            // The node was reading when the end arrived, or has replaced a reply with `busy`.
            return self.send_end(connection, request, effects);
        };
        let first_offset = Offset(reply.first_offset.to_native());
        let fetched = payload.into_blocks(first_offset, Offset(reply.end_offset.to_native()));
        effects.push(Effect::Fetched { token, result: Ok(fetched) });
    }
}

fn ending_request(request: u64) -> Fetch {
    Fetch {
        request,
        from: 0,
        group: request as u32,
        size_max: FETCH_SIZE_MAX,
        wait_us: 0,
        mode: ReadMode::Committed.code() | MODE_ATTRIBUTES | MODE_SUBSCRIPTION,
    }
}
