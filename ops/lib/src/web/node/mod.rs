//! A node's routes. They only read, and most are served from a value that is computed on demand.
//!
//! | route | source |
//! | --- | --- |
//! | `/livez`, `/readyz` | the node's own shards |
//! | `/metrics` | the same, and `consumers` |
//! | `/api/cluster` | a survey of all nodes (`watch`), cut to the visible rows (`page`) |
//! | `/api/log`, `/api/topics`, `/api/topic` | the same survey (`logs`) |
//! | `/api/groups`, `/api/group`, `/api/leases` | the log of groups (`consumers`), and the catalog (`leases`) |
//! | `/api/records` | the log's leader, for each request (`records`) |

mod cached;
mod consumers;
mod elections;
mod leases;
mod logs;
mod metrics;
mod order;
mod page;
mod records;
mod remote;
mod rollout;
mod watch;

use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Json, Router};
use prometheus_client::encoding::prometheus_text;
use ringwood_core::catalog::access::Need;
use ringwood_core::catalog::access::acl::{Kind, Operation};
use ringwood_core::fitness::Duty;
use ringwood_core::shard::readiness;
use ringwood_core::topology::Topology;
use ringwood_kafka::{ConsumerGroup, Counters};
use ringwood_net::Node;
use ringwood_net::client::lease::LeaseInfo;
use ringwood_net::client::{Client, ClientBuilder};
use ringwood_net::node::observe::{NodeObservation, Observer};
use ringwood_net::security::{Principal, Resource, Right, Security};
use serde_json::{Value, json};
use tokio::sync::Semaphore;

use super::{Audience, Server, access, assets, guard};
use cached::Cached;
use remote::Remote;

/// Requests within this time share one report from the shards.
const OBSERVATION_LIFETIME: Duration = Duration::from_millis(200);
/// A shard that takes longer to report is stuck.
const SHARD_TIMEOUT: Duration = Duration::from_secs(5);

/// An error status and its cause.
type Refusal = (StatusCode, String);
type Reply = Result<Json<Value>, Refusal>;

struct Context {
    observer: Observer,
    topology: tokio::sync::watch::Receiver<Arc<Topology>>,
    /// Builds clients that authenticate as the node, and so have all rights.
    client: ClientBuilder,
    security: Security,
    started_at: SystemTime,
    /// `None` without a Kafka listener.
    kafka: Option<Arc<Counters>>,
    /// `None` once the node has stopped.
    observation: Cached<Option<NodeObservation>>,
    lags: Remote<consumers::Lags>,
    cluster: Remote<page::Snapshot>,
    groups: Remote<Vec<ConsumerGroup>>,
    leases: Remote<Vec<LeaseInfo>>,
    /// Reads records.
    reader: Remote<Client>,
    /// One for each request that is reading records.
    read_permits: Semaphore,
}

/// `hosts` are the DNS names that lead to the listener, besides those of the node and the machine.
pub fn start(
    socket: TcpListener,
    node: &Node,
    kafka: Option<Arc<Counters>>,
    mut hosts: Vec<String>,
    audience: Audience,
) -> io::Result<Server> {
    let address = socket.local_addr()?.ip();
    hosts.extend(node.observer().host());
    hosts.push(rustix::system::uname().nodename().to_string_lossy().into_owned());
    let context = Arc::new(Context {
        observer: node.observer(),
        topology: node.watch_topology(),
        client: node.client_builder(),
        security: node.security(),
        started_at: SystemTime::now(),
        kafka,
        observation: Cached::default(),
        lags: Remote::default(),
        cluster: Remote::default(),
        groups: Remote::default(),
        leases: Remote::default(),
        reader: Remote::default(),
        read_permits: Semaphore::new(records::READ_COUNT_MAX),
    });
    Server::start(socket, Some(node.security()), move || {
        tokio::spawn(observe(Arc::clone(&context)));
        tokio::spawn(consumers::run(Arc::clone(&context)));
        tokio::spawn(leases::run(Arc::clone(&context)));
        tokio::spawn(records::run(Arc::clone(&context)));
        tokio::spawn(watch::run(Arc::clone(&context)));
        let contents = Router::new()
            .route("/api/records", get(records::page))
            .route("/api/groups", get(consumers::list))
            .route("/api/group", get(consumers::describe))
            .route("/api/leases", get(leases::list));
        let data = audience
            .restrict(contents, address)
            .route("/metrics", get(metrics))
            .route("/api/cluster", get(cluster))
            .route("/api/node", get(identity))
            .route("/api/log", get(logs::log))
            .route("/api/topics", get(logs::topics))
            .route("/api/topic", get(logs::topic))
            .with_state(Arc::clone(&context));
        let data =
            access::restrict(data.merge(assets::routes(assets::LIVE)), context.security.clone());
        // A kubelet has no client certificate.
        let probes = Router::new()
            .route("/livez", get(livez))
            .route("/readyz", get(readyz))
            .route("/readyz/rollout", get(rollout::probe))
            .with_state(context);
        let not_found = "not found; try /, /metrics, /livez or /readyz\n";
        guard::protect(data, hosts).merge(probes).fallback((StatusCode::NOT_FOUND, not_found))
    })
}

async fn observe(context: Arc<Context>) {
    loop {
        context.observation.wanted().await;
        let observation = context.observer.observe().await;
        context.observation.set(observation, OBSERVATION_LIFETIME);
    }
}

fn unavailable(cause: &str) -> Refusal {
    (StatusCode::SERVICE_UNAVAILABLE, format!("{cause}\n"))
}

fn not_found(kind: &str, name: &str) -> Refusal {
    (StatusCode::NOT_FOUND, format!("there is no {kind} {name:?}\n"))
}

impl Context {
    /// Refuses with the explanation that the node's own port gives.
    fn require(
        &self,
        principal: &Principal,
        resource: Resource,
        name: &str,
    ) -> Result<(), Refusal> {
        let need = Need::On(Right::Read, resource, name);
        let checked = self.security.policy().check(principal, need);
        checked.map_err(|it| (StatusCode::FORBIDDEN, format!("{}; {}\n", it.reason, it.fix)))
    }

    /// As on the Kafka port, any grant on a topic or a group shows it, and so does an ACL to describe it.
    fn shows(&self, principal: &Principal, kind: Kind, name: &str) -> bool {
        self.security.policy().permits(principal, Operation::Describe, kind, name)
    }

    async fn observation(&self) -> Result<NodeObservation, Refusal> {
        let observation = self.observation.get(SHARD_TIMEOUT).await;
        let observation = observation.ok_or_else(|| unavailable("a shard does not respond"))?;
        Option::clone(&observation).ok_or_else(|| unavailable("the node has stopped"))
    }
}

async fn livez(State(context): State<Arc<Context>>) -> Result<&'static str, Refusal> {
    context.observation().await.map(|_| "ok\n")
}

async fn readyz(State(context): State<Arc<Context>>) -> Result<&'static str, Refusal> {
    let shards = context.observation().await?.shards;
    let shards = shards.iter().map(|it| &it.state);
    match &readiness::obstacles(context.observer.id, Duty::Vote, shards)[..] {
        [] => Ok("ok\n"),
        obstacles => Err(unavailable(&obstacles.join("\n"))),
    }
}

async fn metrics(
    State(context): State<Arc<Context>>,
    Extension(principal): Extension<Principal>,
) -> Result<Response, Refusal> {
    let consumers = consumers::lags(&context, &principal).await;
    let scrape = metrics::Scrape {
        id: context.observer.id,
        name: context.observer.name.clone(),
        started_at: context.started_at,
        node: context.observation().await?,
        consumers,
        compaction: context.observer.compaction(),
        last_backup: context.observer.last_backup(),
        rack_risks: context.observer.rack_risks(),
        repair_count: context.observer.repair_count(),
        outsider_count: context.observer.outsider_count(),
        healing_wait_count: context.observer.healing_wait_count(),
        kafka: context.kafka.clone(),
        lacks_revocations: context.security.lacks_revocations(),
        revoked_count: context.security.policy().revoked_certificates().len(),
        certificates: context.security.expiries(),
        findings: context.security.findings(),
        date: context.security.clocks().date(),
        is_certificate_refused: context.security.certificate_alarm().is_some(),
    };
    Ok(([(CONTENT_TYPE, prometheus_text::CONTENT_TYPE)], scrape.text()).into_response())
}

async fn cluster(
    State(context): State<Arc<Context>>,
    Extension(principal): Extension<Principal>,
    Query(selection): Query<page::Selection>,
) -> Result<Response, Refusal> {
    let is_admin = context.security.is_admin(&principal);
    let snapshot = context.cluster.value().await?;
    Ok(Json(snapshot.page(&context.observer.name, &selection, is_admin)).into_response())
}

async fn identity(State(context): State<Arc<Context>>) -> Reply {
    let cluster = context.observation().await?.cluster;
    Ok(Json(json!({ "cluster": *cluster, "name": context.observer.name })))
}
