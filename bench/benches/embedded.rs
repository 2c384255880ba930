//! Latency of an append to a node in the same process, against one durable write on the same disk.
//!
//! `cargo bench -p ringwood-bench --bench embedded` measures; as a test it runs one short round.

use std::path::Path;
use std::time::Instant;

use ringwood_bench::floor::{self, FloorOptions};
use ringwood_net::{Cluster, ClusterOptions};

/// The median time of an append with one in flight, in nanoseconds.
async fn append_p50(dir: &Path, count: usize) -> f64 {
    let options =
        ClusterOptions { node_count: 1, logs: vec!["a".into()], ..ClusterOptions::default() };
    let cluster = Cluster::start(dir, options).expect("the node starts");
    let log = cluster.connect().await.expect("the node answers").log("a");
    let mut times = Vec::new();
    let warm_up_count = count / 10;
    for _ in 0..warm_up_count + count {
        let started = Instant::now();
        log.append(vec![7; 256]).await.expect("it is committed");
        times.push(started.elapsed());
    }
    cluster.stop().expect("a clean stop");
    std::fs::remove_dir_all(dir).expect("the directory can be removed");
    times[warm_up_count..].select_nth_unstable(count / 2).1.as_secs_f64() * 1e9
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let is_bench = std::env::args().any(|argument| argument == "--bench");
    let (round_count, count) = if is_bench { (3, 70_000) } else { (1, 10) };
    let base = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let dir = base.join(format!("ringwood-embedded-{}", std::process::id()));
    let options =
        FloorOptions { round_count: 1, sample_count: count.min(5_000), ..FloorOptions::new(base) };
    let mut rounds = Vec::new();
    for _ in 0..round_count {
        let floor = floor::measure(&options).expect("the disk works");
        let write = floor.one_writer.p50().0 as f64;
        let append = append_p50(&dir, count).await;
        rounds.push([append / write, append / 1e3, write / 1e3]);
    }
    rounds.sort_by(|a, b| a[0].total_cmp(&b[0]));
    let [[low, ..], [ratio, append, write], [high, ..]] =
        [0, round_count / 2, round_count - 1].map(|at| rounds[at]);
    println!(
        "p50: append {append:.0} µs, write {write:.0} µs; ratio {ratio:.2} ({low:.2} to {high:.2})"
    );
}
