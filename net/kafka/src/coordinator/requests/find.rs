//! FindCoordinator.

use std::time::{Duration, Instant};

use kafka_protocol::messages::FindCoordinatorResponse;
use kafka_protocol::messages::find_coordinator_response::Coordinator as Found;
use ringwood_core::topology::KAFKA_GROUPS_LOG;
use ringwood_net::client::admin::LogOptions;

use crate::CATALOG_TIMEOUT;
use crate::cluster::survey::{NO_BROKER, View, broker_id};
use crate::coordinator::Coordinator;
use crate::port::Port;
use crate::security::access::{Operation, User};
use crate::wire::{Code, Error, status, text};

/// How long FindCoordinator waits for a new coordinator. librdkafka may not ask again for a second.
const SUCCESSOR_WAIT: Duration = Duration::from_millis(500);

impl Coordinator {
    /// Waits a while for a coordinator that is not about to be replaced. librdkafka reports an error to its
    /// program if the coordinator has moved before it fetches the first offsets.
    async fn await_coordinator(&self, port: &Port) -> View {
        if self.cluster.client().log_id(KAFKA_GROUPS_LOG).is_none() {
            let create =
                self.cluster.client().create_logs([KAFKA_GROUPS_LOG], LogOptions::default());
            self.cluster.within(CATALOG_TIMEOUT, create).await;
            self.cluster.refresh().await;
        }
        let deadline = Instant::now() + self.cluster.client().with_distance(SUCCESSOR_WAIT);
        loop {
            let view = self.cluster.view_from(port).await;
            let log = self.cluster.client().log_id(KAFKA_GROUPS_LOG);
            let leader = log.and_then(|it| view.status.logs.get(&it)?.leader);
            let stays = |it| leader == view.coordinator || !view.brokers.contains_key(&it);
            let is_settled = leader.is_some_and(stays);
            if is_settled && view.coordinator().is_some() || Instant::now() > deadline {
                return view;
            }
        }
    }

    pub(crate) async fn find_coordinator(
        &self,
        user: &User,
        version: i16,
        kind: i8,
        keys: Vec<String>,
    ) -> FindCoordinatorResponse {
        let port = &*user.port;
        let is_served = match kind {
            0 => Ok(()),
            1 => Ok(()),
            _ => Err(Error::new(
                Code::InvalidRequest,
                "only groups and transactions have a coordinator",
            )),
        };
        let view = match is_served {
            Ok(()) => self.await_coordinator(port).await,
            Err(_) => self.cluster.view_from(port).await,
        };
        let found = view.coordinator();
        let found = is_served.and(found.ok_or(Code::CoordinatorNotAvailable.into()));
        let answer = |key: &String| {
            let allowed = match kind {
                0 if !user.has_grants() => user.check_group(Operation::Describe, key),
                1 if !user.has_grants() => user.check_transactional_id(Operation::Describe, key),
                _ => Ok(()),
            };
            let found = allowed.map_err(Error::from).and(found.clone());
            let mut it = Found::default().with_node_id(NO_BROKER).with_port(-1);
            (it.error_code, it.error_message) = status(&found);
            if let Ok((node, (host, port))) = found {
                (it.node_id, it.host, it.port) = (broker_id(*node), text(host), (*port).into());
            }
            it.with_key(text(key))
        };
        let response = FindCoordinatorResponse::default();
        if version >= 4 {
            return response.with_coordinators(keys.iter().map(answer).collect());
        }
        let it = answer(&keys[0]);
        response
            .with_error_code(it.error_code)
            .with_error_message(it.error_message)
            .with_node_id(it.node_id)
            .with_host(it.host)
            .with_port(it.port)
    }
}
