//! A message broker's partition on an embedded cluster: append, survive the loss of the leader,
//! read from an offset, and follow the tail. Run it with `cargo run --example partition`.
//!
//! Here three nodes share one process. A real broker embeds one node per machine, each with its own
//! directory: `ringwood_net::init`, then `Node::builder(dir).start()`.

use std::error::Error;
use std::path::Path;

use ringwood_net::{Client, Cluster, ClusterOptions};

/// The log that backs the partition.
const PARTITION: &str = "log-0";

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let dir = tempfile::tempdir_in(".")?;
    let (offsets, followed) = run(dir.path()).await?;
    println!(
        "{} messages at offsets {offsets:?}; followed {followed:?}",
        offsets.len()
    );
    Ok(())
}

/// Appends six messages, the last three after stopping the leader, and reads them back. Returns
/// their offsets, and the messages seen by a consumer that starts at the fourth.
pub(crate) async fn run(dir: &Path) -> Result<(Vec<u64>, Vec<String>), Box<dyn Error>> {
    let mut cluster = Cluster::start(dir, ClusterOptions::default())?;
    let client = cluster.connect().await?;
    let partition = client.log(PARTITION);

    let mut offsets = Vec::new();
    for number in 0..3 {
        offsets.push(partition.append(format!("message {number}")).await?);
    }

    // Stop the partition's leader. Publishers notice at most a pause: the client finds the new
    // leader and retries with the same sequence number, so nothing is duplicated.
    let leader = leader_of(&client, &cluster)
        .await
        .ok_or("the partition has no leader")?;
    cluster.stop_node(leader)?;
    for number in 3..6 {
        offsets.push(partition.append(format!("message {number}")).await?);
    }

    // A consumer resumes at a known offset, and then follows the tail.
    let mut tail = partition.tail(offsets[3]);
    let mut followed = Vec::new();
    while followed.len() < 3 {
        let record = tail.next().await?;
        followed.push(record.text().ok_or("not text")?.to_owned());
    }

    // A replay sees every acknowledged message.
    let all = partition.read(..).await?.collect().await?;
    assert_eq!(all.len(), offsets.len());
    client.close().await;
    cluster.stop()?;
    Ok((offsets, followed))
}

/// Position of the node that leads the partition.
async fn leader_of(client: &Client, cluster: &Cluster) -> Option<usize> {
    let status = client.cluster_status().await;
    let leader = status.logs.get(PARTITION)?.leader?;
    let node = status.nodes.iter().find(|node| node.id == leader)?;
    cluster.position(&node.name)
}
