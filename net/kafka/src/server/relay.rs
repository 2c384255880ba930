//! Serves groups and transactions on a port that the coordinator's node lacks.
//!
//! One broker of that port is named as the coordinator. It passes each request on as it was sent, with its user,
//! in a call to the coordinator's node. That node checks that the caller is a node or an administrator.

use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use kafka_protocol::messages::ApiKey;
use ringwood_core::id::NodeId;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::Broker;
use crate::port::{DEFAULT, Port};
use crate::security::access::{Delegation, User};
use crate::wire::Frame;
use crate::wire::request::{self, Header, Query, Request};

/// In base64, it fits in a call.
const REQUEST_SIZE_MAX: usize = 720 << 10;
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
}

#[derive(Serialize, Deserialize)]
struct Answer {
    /// `None` closes the connection.
    response: Option<String>,
    error: i16,
}

pub(super) fn is_for_coordinator(query: &Query) -> bool {
    matches!(query, Query::Group(_) | Query::Transaction(_))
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
        if request.len() > REQUEST_SIZE_MAX {
            report("the request is too large to be passed on");
            return None;
        }
        let call = Call {
            request: BASE64.encode(request),
            peer,
            user: user.delegation(),
        };
        let wait = match header.key {
            ApiKey::JoinGroup | ApiKey::SyncGroup => REBALANCE_WAIT,
            _ => WAIT,
        };
        let replaced = async {
            while self.represented(&user.port).await == Some(node) {
                sleep(CHECK_INTERVAL).await;
            }
        };
        let answer = tokio::select! {
            biased;
            answer = self.cluster.client().poll_listener(node, json!({ "relay": call }), wait) => answer,
            () = replaced => return None,
        };
        let Some(answer) = answer.ok().and_then(|it| Answer::deserialize(it).ok()) else {
            report("does not take its requests from this node");
            self.cluster.survey().refresh();
            return None;
        };
        self.counters.relayed.fetch_add(1, Ordering::Relaxed);
        header.error.set(answer.error);
        Some(answer.response.and_then(|it| BASE64.decode(it).ok()))
    }

    /// Answers a call from another node or an administrator. Only the first thread can.
    pub(super) async fn answer_call(&self, call: Value) -> Value {
        let Ok(Call {
            request,
            peer,
            user,
        }) = Call::deserialize(&call["relay"])
        else {
            return self.coordinator.answer_call(call).await;
        };
        drop(call);
        let answer = async {
            let (header, mut body) =
                request::decode_header(BASE64.decode(request).ok()?.into()).ok()?;
            let Request::Query(query) = request::decode(header.key, &mut body)? else {
                return None;
            };
            is_for_coordinator(&query).then_some(())?;
            let user = user.into_user(peer, &self.ports[0], self.gate.security());
            let response = self.answer(&header, peer, query, &user).await?;
            Some((BASE64.encode(response), header.error.get()))
        };
        let (response, error) = answer.await.unzip();
        json!(Answer {
            response,
            error: error.unwrap_or(0)
        })
    }
}
