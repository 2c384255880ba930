//! A program written against the released Rust API. Never adapt it: if it stops compiling, so do users'
//! programs. `.ci/soak api` also runs it against the released sources.
//!
//! Struct literals and matches are exhaustive on purpose, so that a new field or variant fails here.

#![allow(deprecated)]

use std::error::Error;
use std::time::Duration;

use ringwood_core::frame::code::{NotCommittedReason, ReadMode};
use ringwood_net::client::{Client, Outcome};
use ringwood_net::config::Identity;
use ringwood_net::{Cluster, ClusterOptions, Layout, Node, StartError, VoterAddress};

fn offset(outcome: Outcome) -> Result<u64, &'static str> {
    use NotCommittedReason::*;
    match outcome {
        Outcome::Committed { offset, term: _, durability: _ } => Ok(offset),
        Outcome::NotCommitted(
            NotLeader | SequenceGap | Overloaded | DiskFull | Stopping | Transferring,
        ) => Err("retry"),
        Outcome::NotCommitted(
            UnknownLog | RecordTooLarge | Fenced | WindowPassed | Forgotten | Malformed,
        ) => Err("refused"),
        Outcome::Unknown => Err("unknown"),
    }
}

fn blame(error: &StartError) -> &'static str {
    use StartError::*;
    match error {
        Config(_) | WrongNode { .. } | UnknownVoter { .. } | UnknownLog { .. } => "configuration",
        Disk(_) | Recovery(_) => "disk",
        PortInUse { .. } | Listen { .. } | Resolve { .. } => "network",
        Ring(_) | Thread(_) => "host",
    }
}

#[tokio::test]
async fn an_embedded_cluster_and_its_client() -> Result<(), Box<dyn Error>> {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let options = ClusterOptions {
        node_count: 3,
        first_port: 0,
        cluster: "shop".into(),
        logs: vec!["orders".into()],
        buffered_io: false,
    };
    let mut cluster = Cluster::start(dir.path(), options)?;
    let client = Client::builder()
        .endpoints(cluster.endpoints())
        .append_timeout(Duration::from_secs(60))
        .request_timeout(Duration::from_secs(60))
        .queue_bytes(8 << 20)
        .producer(7, 1)
        .connect()
        .await?;
    assert_eq!(client.cluster().logs[0].name, "orders");
    assert_eq!(offset(client.append("orders", "first").await), Ok(0));
    assert_eq!(offset(client.append("other", "lost").await), Err("refused"));
    assert_eq!(client.status().await.len(), 3);

    cluster.stop_node(0)?;
    let pending = client.enqueue("orders", "second").await;
    assert_eq!(offset(pending.await), Ok(1));
    assert_eq!(client.end_offset("orders").await?, 2);
    assert_eq!(client.trim("orders", 1).await?, 1);
    let fetched =
        client.fetch("orders", 1, 1 << 20, Duration::ZERO, ReadMode::Linearizable).await?;
    assert_eq!(fetched.end_offset, 2);
    let record = client.tail("orders", 1).next().await?;
    assert_eq!((record.offset, &record.bytes[..]), (1, &b"second"[..]));
    client.close().await;
    Ok(cluster.stop()?)
}

#[test]
fn an_embedded_node() -> Result<(), Box<dyn Error>> {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))?;
    let layout = Layout {
        cluster: "shop".into(),
        node: "n1".into(),
        voters: vec![VoterAddress { name: "n1".into(), address: "127.0.0.1:19499".into() }],
        logs: vec!["orders".into()],
    };
    ringwood_net::init(dir.path(), &layout)?;
    assert_eq!(Identity::read(dir.path())?.cluster_name, "shop");
    let start = |name: &str| {
        Node::builder(dir.path())
            .listen(([127, 0, 0, 1], 0).into())
            .expect_name(name.to_owned())
            .start()
    };
    assert_eq!(start("other").err().as_ref().map(blame), Some("configuration"));
    let node = start("n1")?;
    assert_eq!((node.name(), node.is_running()), ("n1", true));
    assert_eq!(start("n1").err().as_ref().map(blame), Some("disk"));
    Ok(node.stop()?)
}
