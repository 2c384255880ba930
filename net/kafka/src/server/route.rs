//! Passes connections and requests to the thread that serves them.

use std::net::{IpAddr, TcpStream};

use kafka_protocol::messages::ApiKey;
use serde_json::Value;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

use super::Broker;
use crate::security::access::User;
use crate::wire::Frame;
use crate::wire::request::{Header, Query};

/// Work for a thread. Each connection has at most one job queued, which bounds the queues.
pub(super) enum Job {
    /// With the number of its port.
    Connection(TcpStream, IpAddr, usize, OwnedSemaphorePermit),
    Query(Box<Forwarded>),
    /// A request for the coordinator that has not come through the Kafka port.
    Call(Value, oneshot::Sender<Value>),
}

/// A request that another thread has received.
pub(super) struct Forwarded {
    pub(super) header: Header,
    pub(super) peer: IpAddr,
    pub(super) query: Query,
    pub(super) user: User,
    pub(super) reply: oneshot::Sender<Option<Frame>>,
}

impl Broker {
    /// Passes a call to this listener's coordinator.
    pub(super) async fn route_call(&self, call: Value) -> Option<Value> {
        let Some(first) = &self.first_thread else {
            return Some(self.coordinator.answer_call(call).await);
        };
        let (reply, answer) = oneshot::channel();
        first.send(Job::Call(call, reply)).ok()?;
        answer.await.ok()
    }

    /// Answers a request on the thread that is responsible for it. Dropping the future abandons it there.
    pub(super) async fn route(
        &self,
        header: &Header,
        peer: IpAddr,
        query: Query,
        user: &User,
    ) -> Option<Frame> {
        let Some(first) = self
            .first_thread
            .as_ref()
            .filter(|_| !matches!(header.key, ApiKey::ListOffsets | ApiKey::OffsetForLeaderEpoch))
        else {
            return self.answer(header, peer, query, user).await;
        };
        let (reply, frame) = oneshot::channel();
        let forwarded =
            Forwarded { header: header.clone(), peer, query, user: user.clone(), reply };
        first.send(Job::Query(Box::new(forwarded))).ok()?;
        frame.await.ok()?
    }
}
