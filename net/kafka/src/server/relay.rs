//! Serves groups and transactions on a port that the coordinator's node lacks.
//!
//! One broker of that port is named as the coordinator. It passes each request on as it was sent, with its user,
//! in a call to the coordinator's node. That node checks that the caller is a node or an administrator.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use kafka_protocol::messages::ApiKey;
use ringwood_core::id::NodeId;
use ringwood_net::clock::random_u64;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::Broker;
use super::connection::REQUEST_SIZE_MAX;
use crate::budget::{Charge, Owner};
use crate::port::{DEFAULT, Port};
use crate::security::access::{Delegation, User};
use crate::wire::Frame;
use crate::wire::request::{self, Header, Query, Request};

/// In base64, it fits in a call. A larger request is sent in parts, one after the other.
const PART_SIZE: usize = 720 << 10;
/// How long the coordinator keeps the parts of an incomplete request.
const PARTS_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the coordinator may hold a request: for the other members, or else for its log.
const REBALANCE_WAIT: Duration = Duration::from_secs(24 * 3600);
const WAIT: Duration = Duration::from_secs(10);
/// How often a waiting request checks that the coordinator is still the same.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Serialize, Deserialize)]
struct Call {
    request: String,
    peer: IpAddr,
    user: Delegation,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    part: Option<Part>,
}

/// Where a call's bytes belong, in the request with this random id and size.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Part {
    id: u64,
    at: usize,
    size: usize,
}

/// The incomplete requests, by id.
pub(super) type Parts = Rc<RefCell<BTreeMap<u64, (Vec<u8>, Charge)>>>;

#[derive(Default, Serialize, Deserialize)]
struct Answer {
    /// `None` closes the connection.
    response: Option<String>,
    error: i16,
}

pub(super) fn is_for_coordinator(query: &Query) -> bool {
    matches!(query, Query::Group(_) | Query::Transaction(_))
}

/// Whether a request can wait for other members.
pub(super) fn awaits_rebalance(key: ApiKey) -> bool {
    matches!(key, ApiKey::JoinGroup | ApiKey::SyncGroup)
}

impl Broker {
    /// The coordinator's node, if this broker stands in for it on a port.
    async fn represented(&self, port: &Port) -> Option<NodeId> {
        if port.name == DEFAULT || self.counters.is_coordinator.load(Ordering::Relaxed) == 1 {
            return None;
        }
        let view = self.cluster.recent_view(port).await;
        let is_named = *view.coordinator()?.0 == self.cluster.node();
        view.coordinator.filter(|_| is_named && view.needs_stand_in)
    }

    /// The coordinator's response. Without one, this broker answers that it is not the coordinator.
    pub(super) async fn relay(
        &self,
        header: &Header,
        request: &[u8],
        peer: IpAddr,
        user: &User,
    ) -> Option<Option<Frame>> {
        let node = self.represented(&user.port).await?;
        let report = |cause| {
            let name = &user.port.name;
            let line = format!(
                "the coordinator's node has no listener '{name}', and {cause}; give it to all nodes"
            );
            self.log.report(peer, &line);
        };
        let size = request.len();
        let id = (size > PART_SIZE).then(random_u64);
        let (wait, _memory) = match awaits_rebalance(header.key) {
            true if size <= 2 * PART_SIZE => (REBALANCE_WAIT, None),
            // It exceeds a member's limit or is the leader's, so it need not wait. The connection has not charged it.
            true => (WAIT, Some(self.budget.replies.charge(&user.owner, size))),
            false => (WAIT, None),
        };
        let send = async {
            let (client, mut answer) = (self.cluster.client(), None);
            for (at, bytes) in (0..).step_by(PART_SIZE).zip(request.chunks(PART_SIZE)) {
                let call = json!({ id.map_or("relay", |_| "relay_part"): Call {
                    request: BASE64.encode(bytes),
                    peer,
                    user: user.delegation(),
                    part: id.map(|id| Part { id, at, size }),
                }});
                let value = client.poll_listener(node, call, wait).await.ok()?;
                answer = Some(Answer::deserialize(value).ok()?);
            }
            answer
        };
        let replaced = async {
            while self.represented(&user.port).await == Some(node) {
                sleep(CHECK_INTERVAL).await;
            }
        };
        let answer = tokio::select! {
            biased;
            answer = send => answer,
            () = replaced => return None,
        };
        let Some(answer) = answer else {
            report("does not take its requests from this node");
            self.cluster.survey().refresh();
            return None;
        };
        self.counters.relayed.fetch_add(1, Ordering::Relaxed);
        header.error.set(answer.error);
        Some(answer.response.and_then(|it| BASE64.decode(it).ok()))
    }

    /// Returns the request once it is complete, and `None` unless the part continues its request.
    async fn add_part(&self, part: Part, bytes: &[u8], owner: &Owner) -> Option<Option<Vec<u8>>> {
        if part.at == 0 && part.size <= REQUEST_SIZE_MAX {
            let (pool, parts) = (&self.budget.requests, Rc::clone(&self.parts));
            pool.admit(owner).await;
            let empty = (Vec::with_capacity(part.size), pool.charge(owner, part.size));
            parts.borrow_mut().insert(part.id, empty);
            tokio::task::spawn_local(async move {
                sleep(PARTS_TIMEOUT).await;
                parts.borrow_mut().remove(&part.id);
            });
        }
        let mut parts = self.parts.borrow_mut();
        let (mut request, memory) = parts.remove(&part.id).filter(|it| it.0.len() == part.at)?;
        request.extend(bytes);
        if request.len() >= part.size {
            return Some(Some(request));
        }
        parts.insert(part.id, (request, memory));
        Some(None)
    }

    /// Answers a call from another node or an administrator. Only the first thread can.
    pub(super) async fn answer_call(&self, value: Value) -> Value {
        let Ok(call) = Call::deserialize(value.get("relay_part").unwrap_or(&value["relay"])) else {
            return self.coordinator.answer_call(value).await;
        };
        drop(value);
        let (peer, mut request) = (call.peer, BASE64.decode(call.request).unwrap_or_default());
        let user = call.user.into_user(peer, &self.ports[0], self.gate.security());
        if let Some(part) = call.part {
            request = match self.add_part(part, &request, &user.owner).await {
                Some(Some(whole)) => whole,
                Some(None) => return json!(Answer::default()),
                None => return Value::Null,
            };
        }
        let answer = async {
            let (header, mut body) = request::decode_header(request.into()).ok()?;
            let Request::Query(query) = request::decode(header.key, &mut body)? else {
                return None;
            };
            is_for_coordinator(&query).then_some(())?;
            drop(body);
            let response = self.answer(&header, peer, query, &user).await?;
            Some((BASE64.encode(response), header.error.get()))
        };
        let (response, error) = answer.await.unzip();
        json!(Answer { response, error: error.unwrap_or(0) })
    }
}
