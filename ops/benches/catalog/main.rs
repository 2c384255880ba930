//! Measures log creation, member replacement, leases and elections on three real processes.
//!
//! `cargo bench --workspace --bench catalog [-- logs|replace|leases|handover]`. The nodes use the
//! four ports after `BENCH_PORT` (17500), and run `BENCH_BINARY` if that is set. The handover is compared
//! with etcd if that is on the PATH.

mod etcd;

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use ringwood_net::client::Client;
use ringwood_net::client::admin::{Change, LogOptions};
use tokio::task::JoinSet;
use tokio::time::sleep;

const COUNT: usize = 10_000;
const TTL: Duration = Duration::from_secs(10);
/// Time for a candidate to join the queue before the leader resigns.
const QUEUE_PAUSE: Duration = Duration::from_millis(20);

struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn address(number: usize) -> String {
    let base = std::env::var("BENCH_PORT").map_or(17_500, |it| it.parse().expect("a port"));
    format!("127.0.0.1:{}", base + number)
}

fn ringwood(home: &Path, args: &str) -> Command {
    let binary = std::env::var_os("BENCH_BINARY");
    let mut command = Command::new(binary.unwrap_or(env!("CARGO_BIN_EXE_ringwood").into()));
    command
        .current_dir(home)
        .args(args.split(' '))
        .env("RINGWOOD_ENDPOINTS", address(1))
        .stdout(Stdio::piped())
        .stderr(Stdio::null());
    command
}

fn run(home: &Path, args: &str) {
    assert!(
        ringwood(home, args).output().unwrap().status.success(),
        "{args}"
    );
}

fn start(home: &Path, number: usize, init_args: &str) -> Process {
    run(
        home,
        &format!("init n{number} --node n{number} {init_args}"),
    );
    let mut node = Process(ringwood(home, &format!("serve n{number}")).spawn().unwrap());
    BufReader::new(node.0.stdout.as_mut().unwrap())
        .lines()
        .next()
        .expect("the node starts")
        .unwrap();
    node
}

fn percentile(samples: &mut [Duration], percent: usize) -> Duration {
    samples.sort_unstable();
    samples[samples.len() * percent / 100]
}

/// Prints the CPU use over 20 s and the memory of each node, and then of this process.
async fn print_usage(nodes: &[Process]) {
    let read =
        |pid: u32, file: &str| std::fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap();
    let ticks = |pid| {
        read(pid, "stat")
            .split(' ')
            .skip(13)
            .take(2)
            .map(|it| it.parse::<f64>().unwrap())
            .sum::<f64>()
    };
    let before: Vec<_> = nodes
        .iter()
        .map(|it| it.0.id())
        .chain([std::process::id()])
        .map(|pid| (pid, ticks(pid)))
        .collect();
    sleep(Duration::from_secs(20)).await;
    for ((pid, before), name) in before.into_iter().zip(["n1", "n2", "n3", "client"]) {
        let pages: usize = read(pid, "statm")
            .split(' ')
            .nth(1)
            .unwrap()
            .parse()
            .unwrap();
        let share = (ticks(pid) - before) / rustix::param::clock_ticks_per_second() as f64 / 20.0;
        println!(
            "  {name}: {:.2} % of a core, {} MiB",
            100.0 * share,
            (pages * rustix::param::page_size()) >> 20
        );
    }
}

async fn logs(client: &Client, nodes: &[Process]) {
    let started = Instant::now();
    client
        .create_logs(
            (0..COUNT).map(|it| format!("topic-{it}")),
            LogOptions::default(),
        )
        .await
        .unwrap();
    let committed = started.elapsed();
    while client
        .cluster_status()
        .await
        .logs
        .values()
        .any(|log| log.leader.is_none())
    {
        sleep(Duration::from_millis(50)).await;
    }
    println!(
        "{COUNT} logs: created after {committed:.2?}, all led after {:.2?}; idle:",
        started.elapsed()
    );
    // Balancing the leaders of so many new logs takes minutes.
    sleep(Duration::from_secs(200)).await;
    print_usage(nodes).await;
}

/// The p99 of 1,000 appends per second to four logs until `until` ends, counted from their schedule.
async fn append_p99(client: &Client, until: impl Future) -> Duration {
    let (mut appends, mut schedule) = (
        JoinSet::new(),
        tokio::time::interval(Duration::from_millis(1)),
    );
    let load = async {
        for log in ["a", "b", "c", "d"].into_iter().cycle() {
            let (due, pending) = (
                schedule.tick().await,
                client.enqueue(log, vec![0; 256]).await,
            );
            appends.spawn(async move {
                pending
                    .await
                    .offset()
                    .map(|_| due.elapsed())
                    .expect("it commits")
            });
        }
    };
    tokio::select! { () = load => {}, _ = until => {} }
    percentile(&mut appends.join_all().await, 99)
}

async fn replace(client: &Client, home: &Path) {
    for log in ["a", "b", "c", "d"] {
        run(home, &format!("append {log} --count 2048 --size 64KiB"));
    }
    let _new = start(
        home,
        4,
        &format!("--address {} --join {}", address(4), address(1)),
    );
    sleep(Duration::from_secs(2)).await;
    let rest = append_p99(client, sleep(Duration::from_secs(8))).await;
    let started = Instant::now();
    let change = Change::ReplaceMember {
        old: "n1".into(),
        new: "n4".into(),
    };
    let operation = async {
        let id = client.apply(&change).await.unwrap().operation.unwrap();
        client.wait_for_operation(id).await.unwrap()
    };
    let during = append_p99(client, operation).await;
    println!(
        "replaced 512 MiB in {:.1?}: p99 {during:.2?}, at rest {rest:.2?}, ratio {:.2}",
        started.elapsed(),
        during.div_duration_f64(rest)
    );
}

async fn leases(client: &Client, nodes: &[Process]) {
    let (mut acquiring, mut schedule) = (
        JoinSet::new(),
        tokio::time::interval(TTL / 3 / COUNT as u32),
    );
    for number in 0..COUNT {
        schedule.tick().await;
        let client = client.clone();
        acquiring.spawn(async move {
            client
                .acquire_lease(&format!("lease-{number}"), "holder", TTL)
                .await
                .unwrap()
        });
    }
    let leases = acquiring.join_all().await;
    println!("{COUNT} leases of {TTL:?}, held by one client:");
    print_usage(nodes).await;
    assert!(leases.iter().all(|lease| lease.is_held()));
    std::mem::forget(leases);
}

async fn handover(home: &Path) {
    let mut rival = etcd::Election::start(home);
    let mut clients = Vec::new();
    for number in [1, 2, 3] {
        clients.push(
            Client::builder()
                .endpoints([address(number)])
                .connect()
                .await
                .unwrap(),
        );
    }
    let mut leader = clients[2].campaign("election", "first", TTL).await.unwrap();
    let [mut own, mut other, mut gateway] = [const { Vec::new() }; 3];
    for client in clients.iter().cycle().take(300) {
        let resign = async {
            sleep(QUEUE_PAUSE).await;
            (Instant::now(), leader.release().await).0
        };
        let campaign = async {
            (
                client.campaign("election", "next", TTL).await.unwrap(),
                Instant::now(),
            )
        };
        let (resigned_at, (next, won_at)) = tokio::join!(resign, campaign);
        own.push(won_at - resigned_at);
        leader = next;
        other.extend(rival.as_mut().map(etcd::Election::hand_over));
        gateway.extend(rival.as_mut().map(etcd::Election::round_trip));
    }
    println!("handover on resign: p50 {:.2?}", percentile(&mut own, 50));
    if rival.is_some() {
        println!(
            "  etcd: p50 {:.2?}, of which its HTTP gateway takes at most {:.2?}",
            percentile(&mut other, 50),
            percentile(&mut gateway, 50)
        );
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() {
    let wanted: Vec<String> = std::env::args()
        .skip(1)
        .filter(|it| !it.starts_with('-'))
        .collect();
    for name in ["logs", "replace", "leases", "handover"] {
        if !wanted.is_empty() && !wanted.iter().any(|it| it == name) {
            continue;
        }
        let home = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let voters = [1, 2, 3]
            .map(|it| format!("n{it}={}", address(it)))
            .join(",");
        let nodes: Vec<_> = (1..=3)
            .map(|it| {
                start(
                    home.path(),
                    it,
                    &format!("--cluster c --logs a,b,c,d --voters {voters}"),
                )
            })
            .collect();
        let client = Client::builder()
            .endpoints([address(1)])
            .connect()
            .await
            .unwrap();
        client.refresh().await.unwrap();
        match name {
            "logs" => logs(&client, &nodes).await,
            "replace" => replace(&client, home.path()).await,
            "leases" => leases(&client, &nodes).await,
            _ => handover(home.path()).await,
        }
    }
}
