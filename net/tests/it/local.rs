//! Clients in a node's process, which reach it through memory.

use std::time::Duration;

use ringwood_net::Cluster;
use ringwood_net::client::{Client, ConnectError, ReadMode, ReadRequest};
use ringwood_testing::{HANG_TIMEOUT, cluster_options, embed_sharded, tempdir};
use tokio::time::{sleep, timeout};

/// One for each shard.
const LOGS: [&str; 2] = ["a", "b"];

fn start(dir: &std::path::Path) -> Cluster {
    let options = cluster_options(1, &LOGS);
    embed_sharded(dir, options, LOGS.len())
}

async fn connect(cluster: &Cluster) -> Client {
    let builder = Client::builder().endpoints(cluster.endpoints());
    let builder = builder.append_timeout(HANG_TIMEOUT).request_timeout(HANG_TIMEOUT);
    builder.connect().await.unwrap()
}

/// The node's client connections, and those among them that are pipes.
async fn connection_counts(cluster: &Cluster) -> (usize, usize) {
    let observer = cluster.nodes()[0].as_ref().unwrap().observer();
    let shards = observer.observe().await.unwrap().shards;
    let clients = shards.iter().map(|it| it.client_count).sum();
    (clients, shards.iter().map(|it| it.pipe_count).sum())
}

async fn await_counts(cluster: &Cluster, is_right: impl Fn(usize, usize) -> bool) {
    let wait = async {
        loop {
            let (clients, pipes) = connection_counts(cluster).await;
            if is_right(clients, pipes) {
                break;
            }
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(HANG_TIMEOUT, wait).await.unwrap();
}

fn record(number: u64) -> Vec<u8> {
    vec![number as u8; 300_000]
}

#[tokio::test]
async fn only_a_borrowing_reader_gets_the_cached_bytes_themselves() {
    let dir = tempdir();
    let cluster = start(dir.path());
    let (writer, reader) = (connect(&cluster).await, connect(&cluster).await);
    for log in LOGS {
        // Several times what a pipe holds.
        let mut pending = Vec::new();
        for number in 0..24 {
            pending.push(writer.enqueue(log, record(number)).await);
        }
        for (number, outcome) in (0..).zip(pending) {
            assert_eq!(outcome.await.offset(), Some(number));
        }
        let fetch = |client: &Client, from| {
            client.fetch(log, from, 1 << 20, Duration::ZERO, ReadMode::Linearizable)
        };
        let all: Vec<_> = (0..24).map(|from| fetch(&writer, from)).collect();
        for (number, fetched) in (0..).zip(all) {
            assert!(fetched.await.unwrap().records[0].bytes == record(number));
        }
        // The first result stays alive, so a copy could not have its address.
        for borrows in [false, true] {
            let request = ReadRequest { borrows, ..ReadRequest::new(23, 1 << 20) };
            let id = writer.log_id(log).unwrap();
            let first = writer.read_stored(id, request).await.unwrap();
            let second = reader.read_stored(id, request).await.unwrap();
            let [first, second] =
                [&first, &second].map(|it| it.blocks().unwrap()[0].bytes().as_ptr());
            assert_eq!(first == second, borrows);
        }
    }
    await_counts(&cluster, |clients, pipes| clients == pipes && pipes >= 4).await;
}

#[tokio::test]
async fn a_pipe_closes_with_either_end() {
    let dir = tempdir();
    let mut cluster = start(dir.path());
    let mut clients = Vec::new();
    for _ in 0..50 {
        clients.push(connect(&cluster).await);
    }
    await_counts(&cluster, |_, pipes| pipes >= 50).await;
    clients.truncate(1);
    await_counts(&cluster, |_, pipes| pipes < 20).await;

    let client = &clients[0];
    assert_eq!(client.append("a", "before").await.offset(), Some(0));
    cluster.stop_node(0).unwrap();
    let refused = cluster.connect().await;
    assert!(matches!(refused, Err(ConnectError::Unreachable { .. })));
    let pending = client.enqueue("a", "after").await;
    cluster.start_node(0).unwrap();
    assert_eq!(pending.await.offset(), Some(1));
}
