//! Corrupts a stopped node's segments and restarts it. Reads must stay correct, the damage must be
//! repaired from peers, and the next scrub must find nothing new.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ringwood_core::frame::code::ReadMode;
use ringwood_net::ClusterOptions;
use ringwood_net::client::{Client, Outcome, Status};
use ringwood_testing::{HANG_TIMEOUT, embed, eventually, tempdir};

const RECORD_SIZE: usize = 200_000;
const RECORD_COUNT: u64 = 60;
/// The position of the node whose files are corrupted.
const CORRUPTED: usize = 1;

fn record(number: u64) -> Vec<u8> {
    (0..RECORD_SIZE)
        .map(|at| (number as usize + at * at / 7) as u8)
        .collect()
}

/// The segments of a node's directory.
fn segments(dir: &Path) -> Vec<PathBuf> {
    let log = std::fs::read_dir(dir.join("log-1")).unwrap();
    let mut files: Vec<PathBuf> = log.map(|entry| entry.unwrap().path()).collect();
    files.sort();
    files
}

/// Reads and verifies every record, from whichever replica the client picks.
async fn read_all(client: &Client) {
    let mut at = 0;
    while at < RECORD_COUNT {
        let wait = Duration::ZERO;
        let fetched = client.fetch("log-0", at, 1 << 20, wait, ReadMode::AnyReplica);
        let fetched = fetched.await.unwrap();
        for found in fetched.records {
            assert_eq!(found.offset, at);
            assert!(found.bytes == record(at), "record {at} differs");
            at += 1;
        }
    }
}

/// Requests a scrub, waits until `node` has finished it and repaired all damage, and returns its
/// status.
async fn scrub(client: &Client, node: &str) -> Status {
    let status_in = |reports: Vec<ringwood_net::client::NodeReport>| {
        let report = reports.into_iter().find(|report| report.name == node);
        *report.unwrap().result.unwrap()
    };
    let before = status_in(client.scrub().await).scrub_passes;
    let started = Instant::now();
    loop {
        let status = status_in(client.status().await);
        let is_over = status.scrub_passes > before;
        if is_over && status.damage_found == status.damage_healed {
            return status;
        }
        assert!(started.elapsed() < HANG_TIMEOUT, "{status:?}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[test]
fn corrupt_segments_are_repaired_from_peers() {
    let dir = tempdir();
    let mut cluster = embed(dir.path(), ClusterOptions::default());
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let client = runtime.block_on(cluster.connect()).unwrap();
    runtime.block_on(async {
        for number in 0..RECORD_COUNT {
            let outcome = client.enqueue("log-0", record(number)).await.await;
            assert!(matches!(outcome, Outcome::Committed { .. }), "{outcome:?}");
        }
    });
    let name = format!("node-{}", CORRUPTED + 1);
    let segment = dir.path().join(format!("{name}/log-1/segment-00000000"));
    eventually("the segment", || {
        std::fs::metadata(&segment).is_ok_and(|it| it.len() >= 9_000_000)
    });
    cluster.stop_node(CORRUPTED).unwrap();
    for file in segments(&dir.path().join(&name)) {
        let mut bytes = std::fs::read(&file).unwrap();
        // Corrupt a block, not the header, which the node would already check at startup.
        let at = bytes.len() / 2;
        bytes[at] ^= 1;
        std::fs::write(&file, bytes).unwrap();
    }
    cluster.start_node(CORRUPTED).unwrap();
    runtime.block_on(async {
        read_all(&client).await;
        let status = scrub(&client, &name).await;
        assert!(status.damage_found > 0, "the scrub missed the corruption");
        assert!(status.alarms.is_empty(), "{:?}", status.alarms);
        let found = status.damage_found;
        read_all(&client).await;
        assert_eq!(
            scrub(&client, &name).await.damage_found,
            found,
            "the second scrub found more"
        );
        client.close().await;
    });
    cluster.stop().unwrap();
}
