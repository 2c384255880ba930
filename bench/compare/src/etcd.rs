//! The etcd target: each record is a put, sent alone or batched in a transaction.
//!
//! Puts overwrite a few keys, but etcd still stores every revision. Requests go to the leader,
//! which saves a forwarding hop. Only the protobuf fields that are needed are defined here.

use std::error::Error;
use std::path::Path;

use bytes::Bytes;
use http::uri::PathAndQuery;
use prost::Message;
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

use crate::failure::Failure;
use crate::requests::{Requests, Shape, Store};
use crate::rival::{Durability, Ports, Rival, SystemInfo, nodes};
use crate::servers::{Servers, command, find};

const INSTALL: &str = "apt-get install etcd-server";

/// Starts a cluster whose client sends requests of this shape.
pub(crate) async fn start(
    dir: &Path,
    ports: Ports,
    shape: Shape,
) -> Result<Rival<Requests>, Failure> {
    let program = find("etcd", &[], INSTALL)?;
    let mut servers = Servers::new(dir, ports)?;
    let peer = |number| format!("http://127.0.0.1:{}", ports.peer(number));
    let client = |number| format!("http://127.0.0.1:{}", ports.client(number));
    let cluster: Vec<_> =
        nodes().map(|(number, name)| format!("{name}={}", peer(number))).collect();
    for (number, name) in nodes() {
        let mut command = command(&program)?;
        command.args(["--name", &name, "--data-dir", &name]);
        command.args(["--listen-client-urls", &client(number)]);
        command.args(["--advertise-client-urls", &client(number)]);
        command.args(["--listen-peer-urls", &peer(number)]);
        command.args(["--initial-advertise-peer-urls", &peer(number)]);
        command.args(["--initial-cluster", &cluster.join(",")]);
        // Raise the storage quota to 8 GiB, and do not log slow requests.
        command.args(["--quota-backend-bytes", "8589934592", "--log-level", "error"]);
        servers.start(&name, command)?;
    }
    let (leader, version) = servers.wait_for(async || find_leader(client).await).await?;
    Ok(Rival {
        target: Requests::new(&Etcd { channel: leader }, shape),
        info: SystemInfo {
            version,
            durability: Durability::Synced,
            settings: format!(
                "defaults; gRPC to the leader, {} requests in flight, {}",
                shape.request_count_max,
                match shape.record_count_max {
                    1 => "a put each".to_owned(),
                    count => format!("transactions of up to {count} puts"),
                }
            ),
        },
        servers,
    })
}

/// Returns the leader's channel and version. Fails while any node does not know a leader.
async fn find_leader(
    client: impl Fn(u16) -> String,
) -> Result<(Channel, String), Box<dyn Error + Send + Sync>> {
    let mut leader = None;
    for (number, _) in nodes() {
        let channel = Endpoint::from_shared(client(number))?.connect().await?;
        let status: StatusResponse =
            call(&channel, "/etcdserverpb.Maintenance/Status", Empty {}).await?;
        match status.header {
            Some(header) if status.leader == header.member_id => {
                leader = Some((channel, status.version));
            }
            _ if status.leader == 0 => return Err("a node without a leader".into()),
            _ => {}
        }
    }
    leader.ok_or_else(|| "no leader".into())
}

#[derive(Clone, Debug)]
struct Etcd {
    channel: Channel,
}

impl Store for Etcd {
    async fn store(&self, records: Vec<Bytes>) -> Result<(), Box<dyn Error + Send + Sync>> {
        let mut puts: Vec<_> = records.into_iter().enumerate().map(Put::new).collect();
        let Empty {} = match puts.len() {
            1 => call(&self.channel, "/etcdserverpb.KV/Put", puts.remove(0)).await?,
            _ => {
                let success = puts.into_iter().map(|put| Operation { put: Some(put) });
                let transaction = Transaction { success: success.collect() };
                call(&self.channel, "/etcdserverpb.KV/Txn", transaction).await?
            }
        };
        Ok(())
    }
}

async fn call<Q, A>(channel: &Channel, path: &'static str, request: Q) -> Result<A, Status>
where
    Q: Message + 'static,
    A: Message + Default + 'static,
{
    let mut grpc = Grpc::new(channel.clone());
    grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    let (path, codec) = (PathAndQuery::from_static(path), ProstCodec::default());
    grpc.unary(Request::new(request), path, codec).await.map(tonic::Response::into_inner)
}

/// A message that has no fields, or whose fields are ignored.
#[derive(Clone, Copy, PartialEq, Message)]
struct Empty {}

#[derive(Clone, PartialEq, Message)]
struct Put {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

impl Put {
    /// Derives the key from the position in the batch, because a transaction may put each key only
    /// once.
    fn new((place, value): (usize, Bytes)) -> Self {
        Self { key: format!("log/{place:04}").into(), value }
    }
}

#[derive(Clone, PartialEq, Message)]
struct Transaction {
    /// The operations to run if all comparisons succeed. There are none, so these always run.
    #[prost(message, repeated, tag = "2")]
    success: Vec<Operation>,
}

#[derive(Clone, PartialEq, Message)]
struct Operation {
    #[prost(message, optional, tag = "2")]
    put: Option<Put>,
}

#[derive(Clone, PartialEq, Message)]
struct StatusResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<Header>,
    #[prost(string, tag = "2")]
    version: String,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct Header {
    #[prost(uint64, tag = "2")]
    member_id: u64,
}
