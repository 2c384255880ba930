//! The NATS JetStream target: each record is a message in a file-backed stream with three replicas,
//! published alone or in an atomic batch.
//!
//! A log is a stream. Its messages go to the stream's leader, which saves a forwarding hop.

use std::error::Error;
use std::path::Path;

use async_nats::jetstream::context::Context;
use async_nats::jetstream::stream::{Config, StorageType};
use async_nats::{HeaderMap, Subject, jetstream};
use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use ringwood_bench::target::Target;
use ringwood_net::client::Outcome;

use crate::failure::Failure;
use crate::requests::{Requests, Shape, Store, outcome};
use crate::rival::{Durability, Ports, Rival, SystemInfo, nodes};
use crate::servers::{Servers, command, find};

const INSTALL: &str = "go install github.com/nats-io/nats-server/v2@v2.14.0";

/// A stream's name, which is also its subject, and the connection to its leader.
#[derive(Clone, Debug)]
struct Stream {
    name: Subject,
    context: Context,
}

/// Starts a cluster whose client publishes each record separately, with pipelining.
pub(crate) async fn start(
    dir: &Path,
    ports: Ports,
    durability: Durability,
    log_count: usize,
) -> Result<Rival<Messages>, Failure> {
    let (servers, streams, info) = start_servers(dir, ports, durability, log_count).await?;
    Ok(Rival {
        target: Messages(streams),
        info: SystemInfo {
            settings: format!("{}; asynchronous publishing", info.settings),
            ..info
        },
        servers,
    })
}

/// Starts a cluster whose client publishes atomic batches.
pub(crate) async fn start_batched(
    dir: &Path,
    ports: Ports,
    shape: Shape,
) -> Result<Rival<Requests>, Failure> {
    let (servers, mut streams, info) = start_servers(dir, ports, Durability::Synced, 1).await?;
    Ok(Rival {
        target: Requests::new(&Batches(streams.remove(0)), shape),
        info: SystemInfo {
            settings: format!(
                "{}; atomic batches of up to {} messages, {} at a time",
                info.settings, shape.record_count_max, shape.request_count_max
            ),
            ..info
        },
        servers,
    })
}

async fn start_servers(
    dir: &Path,
    ports: Ports,
    durability: Durability,
    log_count: usize,
) -> Result<(Servers, Vec<Stream>, SystemInfo), Failure> {
    let program = find("nats-server", &[], INSTALL)?;
    let mut servers = Servers::new(dir, ports)?;
    let sync = match durability {
        Durability::Synced => "sync_interval: always",
        Durability::Written => "sync_interval: 2m",
    };
    let routes: Vec<_> =
        nodes().map(|(number, _)| format!("nats://127.0.0.1:{}", ports.peer(number))).collect();
    for (number, name) in nodes() {
        let config = format!(
            "server_name: {name}\nlisten: \"127.0.0.1:{}\"\n\
             jetstream {{ store_dir: \"{}\", {sync} }}\n\
             cluster {{ name: compare, listen: \"127.0.0.1:{}\", routes: [{}] }}\n",
            ports.client(number),
            servers.home().join(&name).display(),
            ports.peer(number),
            routes.join(", "),
        );
        let config = servers.write(&format!("{name}.conf"), &config)?;
        let mut command = command(&program)?;
        command.arg("--config").arg(config);
        servers.start(&name, command)?;
    }
    let contexts = servers.wait_for(async || connect(ports).await).await?;
    let mut streams = Vec::new();
    for number in 0..log_count {
        streams.push(servers.wait_for(async || open(&contexts, number).await).await?);
    }
    let info = SystemInfo {
        version: contexts[0].client().server_info().version,
        durability,
        settings: format!("{sync}, 3 replicas on disk, connected to each stream's leader"),
    };
    Ok((servers, streams, info))
}

/// One connection per node.
async fn connect(ports: Ports) -> Result<Vec<Context>, async_nats::ConnectError> {
    let mut contexts = Vec::new();
    for (number, _) in nodes() {
        let address = format!("127.0.0.1:{}", ports.client(number));
        contexts.push(jetstream::new(async_nats::connect(address).await?));
    }
    Ok(contexts)
}

/// Creates a stream, and finds the node that leads it.
async fn open(contexts: &[Context], number: usize) -> Result<Stream, Box<dyn Error + Send + Sync>> {
    let name = format!("log-{number}");
    let config = Config {
        name: name.clone(),
        subjects: vec![name.clone()],
        storage: StorageType::File,
        num_replicas: nodes().count(),
        allow_atomic_publish: true,
        ..Config::default()
    };
    let stream = contexts[0].get_or_create_stream(config).await?;
    let cluster = stream.cached_info().cluster.as_ref();
    let leader = cluster.and_then(|cluster| cluster.leader.as_ref());
    let position = nodes().position(|(_, name)| Some(&name) == leader);
    let context = contexts[position.ok_or("a stream without a leader")?].clone();
    context.publish(name.clone(), Bytes::new()).await?.await?;
    Ok(Stream { name: name.into(), context })
}

/// A target that relies on the client's own pipelining.
#[derive(Debug)]
pub(crate) struct Messages(Vec<Stream>);

impl Target for Messages {
    type Pending = BoxFuture<'static, Outcome>;

    async fn offer(&self, lane: usize, record: Bytes) -> Self::Pending {
        let Stream { name, context } = &self.0[lane];
        let sent = context.publish(name.clone(), record).await;
        async move {
            match sent {
                Ok(reply) => outcome(reply.await),
                Err(error) => outcome::<(), _>(Err(error)),
            }
        }
        .boxed()
    }
}

#[derive(Clone, Debug)]
struct Batches(Stream);

impl Store for Batches {
    async fn store(&self, records: Vec<Bytes>) -> Result<(), Box<dyn Error + Send + Sync>> {
        let Stream { name, context } = &self.0;
        let (count, id) = (records.len(), context.client().new_inbox());
        for (place, record) in records.into_iter().enumerate() {
            let mut headers = HeaderMap::new();
            // A single message is published without batch headers.
            if count > 1 {
                headers.insert("Nats-Batch-Id", id.as_str());
                headers.insert("Nats-Batch-Sequence", (place + 1).to_string());
            }
            if place + 1 < count {
                context.client().publish_with_headers(name.clone(), headers, record).await?;
                continue;
            }
            if count > 1 {
                headers.insert("Nats-Batch-Commit", "1");
            }
            context.publish_with_headers(name.clone(), headers, record).await?.await?;
        }
        Ok(())
    }
}
