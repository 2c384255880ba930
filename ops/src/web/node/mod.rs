//! A node's routes. They only read, and each is served from a value that is computed on demand.
//!
//! | route | source |
//! | --- | --- |
//! | `/livez`, `/readyz` | the node's own shards (`readiness`) |
//! | `/metrics` | the same, and `consumers` |
//! | `/api/cluster` | a survey of all nodes (`watch`), cut to the visible rows (`page`) |

mod cached;
mod consumers;
mod elections;
mod metrics;
mod page;
mod readiness;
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
use ringwood_net::Node;
use ringwood_net::client::ClientBuilder;
use ringwood_net::node::observe::{NodeObservation, Observer};
use ringwood_net::security::{Principal, Resource, Right, Security};

use super::{Server, access, assets, guard};
use cached::Cached;

/// Requests within this time share one report from the shards.
const OBSERVATION_LIFETIME: Duration = Duration::from_millis(200);
/// A shard that takes longer to report is stuck.
const SHARD_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a request waits for new data from other nodes before it uses the previous data.
const REFRESH_WAIT: Duration = Duration::from_millis(500);
/// The same wait, if there is no previous data.
const FIRST_SURVEY_WAIT: Duration = Duration::from_secs(8);

/// An error status and its cause.
type Refusal = (StatusCode, String);

struct Context {
    observer: Observer,
    /// Builds clients that authenticate as the node, and so have all rights.
    client: ClientBuilder,
    security: Security,
    started_at: SystemTime,
    /// `None` once the node has stopped.
    observation: Cached<Option<NodeObservation>>,
    consumers: Cached<Option<consumers::Lags>>,
    cluster: Cached<Result<page::Snapshot, String>>,
}

/// `hosts` are the DNS names that lead to the listener, besides those of the node and the machine.
pub(crate) fn start(
    socket: TcpListener,
    node: &Node,
    mut hosts: Vec<String>,
) -> io::Result<Server> {
    hosts.extend(node.observer().host());
    hosts.push(
        rustix::system::uname()
            .nodename()
            .to_string_lossy()
            .into_owned(),
    );
    let context = Arc::new(Context {
        observer: node.observer(),
        client: node.client_builder(),
        security: node.security(),
        started_at: SystemTime::now(),
        observation: Cached::default(),
        consumers: Cached::default(),
        cluster: Cached::default(),
    });
    Server::start(socket, Some(node.security()), move || {
        tokio::spawn(observe(Arc::clone(&context)));
        tokio::spawn(consumers::run(Arc::clone(&context)));
        tokio::spawn(watch::run(Arc::clone(&context)));
        let data = Router::new()
            .route("/metrics", get(metrics))
            .route("/api/cluster", get(cluster))
            .with_state(Arc::clone(&context));
        let data = access::restrict(
            data.merge(assets::routes(assets::LIVE)),
            context.security.clone(),
        );
        // A kubelet has no client certificate.
        let probes = Router::new()
            .route("/livez", get(livez))
            .route("/readyz", get(readyz))
            .with_state(context);
        let not_found = "not found; try /, /metrics, /livez or /readyz\n";
        guard::protect(data, hosts)
            .merge(probes)
            .fallback((StatusCode::NOT_FOUND, not_found))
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

impl Context {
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
    match &readiness::obstacles(context.observer.id, &context.observation().await?)[..] {
        [] => Ok("ok\n"),
        obstacles => Err(unavailable(&obstacles.join("\n"))),
    }
}

async fn metrics(
    State(context): State<Arc<Context>>,
    Extension(principal): Extension<Principal>,
) -> Result<Response, Refusal> {
    let mut consumers = consumers::lags(&context).await;
    if let Some(lags) = &mut consumers {
        lags.retain(|(group, _)| {
            context
                .security
                .allows(&principal, Right::Read, Resource::Group, group)
        });
    }
    let scrape = metrics::Scrape {
        id: context.observer.id,
        name: context.observer.name.clone(),
        started_at: context.started_at,
        node: context.observation().await?,
        consumers,
    };
    Ok((
        [(CONTENT_TYPE, prometheus_text::CONTENT_TYPE)],
        scrape.text(),
    )
        .into_response())
}

async fn cluster(
    State(context): State<Arc<Context>>,
    Extension(principal): Extension<Principal>,
    Query(selection): Query<page::Selection>,
) -> Result<Response, Refusal> {
    let is_admin = context.security.is_admin(&principal);
    let previous = context.cluster.latest();
    let wait = if previous.is_some() {
        REFRESH_WAIT
    } else {
        FIRST_SURVEY_WAIT
    };
    match context.cluster.get(wait).await.or(previous).as_deref() {
        Some(Ok(snapshot)) => {
            Ok(Json(snapshot.page(&context.observer.name, &selection, is_admin)).into_response())
        }
        Some(Err(cause)) => Err(unavailable(cause)),
        None => Err(unavailable(
            "the first survey of the cluster is still running",
        )),
    }
}
