//! `serve --poll`.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use ringwood_net::Node;
use ringwood_net::client::Client;
use ringwood_net::ring::{IoBackend, Ring, RingOptions, SpinMode};
use ringwood_testing::{
    HANG_TIMEOUT, Nodes, Served, command, current, eventually, feed, pid_of, skip,
    skip_journal_fill, spawn_piped, stderr, tempdir, unused_address,
};
use rustix::process::{Signal, kill_process};
use serde_json::Value;

/// Appends, one at a time, while system calls are counted.
const APPEND_COUNT: usize = 16;

fn has_sqpoll() -> bool {
    let ring = Ring::polled(&RingOptions::default(), IoBackend::Auto, None).unwrap();
    let refusal = ring.poll_report().unwrap().inactive.get("sqpoll");
    refusal.inspect(|why| skip(format!("needs io_uring with SQPOLL: {why}")));
    refusal.is_none()
}

/// The directory in /proc of the process's thread whose name starts with `prefix`.
pub(crate) fn thread_of(process: u32, prefix: &str) -> PathBuf {
    let threads = fs::read_dir(format!("/proc/{process}/task")).unwrap();
    let mut threads = threads.map(|thread| thread.unwrap().path());
    let name_of = |thread: &Path| fs::read_to_string(thread.join("comm")).unwrap_or_default();
    threads.find(|it| name_of(it).starts_with(prefix)).expect(prefix)
}

/// A field of the thread's `status` file.
pub(crate) fn field_of(thread: &Path, name: &str) -> String {
    let status = fs::read_to_string(thread.join("status")).unwrap();
    let value = status.lines().find_map(|line| line.strip_prefix(name));
    value.expect(name).trim().to_owned()
}

/// The system calls of these threads while `load` runs. `None` after a skip.
async fn calls_during(threads: &[PathBuf], load: impl Future<Output = ()>) -> Option<Vec<String>> {
    let mut strace = Command::new("strace");
    for thread in threads {
        strace.arg("-p").arg(thread.file_name().unwrap());
    }
    strace.stderr(Stdio::piped());
    let Ok(mut strace) = strace.spawn().map(Served) else {
        skip("needs strace");
        return None;
    };
    let lines = BufReader::new(strace.0.stderr.take().unwrap()).lines();
    let mut lines = lines.map(Result::unwrap);
    for line in lines.by_ref().filter(|it| it.starts_with("strace:")).take(threads.len()) {
        if !line.ends_with("attached") {
            skip(format!("needs to trace a process: {line}"));
            return None;
        }
    }
    let calls = std::thread::spawn(|| lines.filter(|line| !line.starts_with("strace:")).collect());
    load.await;
    kill_process(pid_of(&strace.0), Signal::INT).unwrap();
    Some(calls.join().unwrap())
}

async fn append_some(client: &Client) {
    for _ in 0..APPEND_COUNT {
        assert!(client.append("a", "record").await.offset().is_some());
    }
}

/// With `--spin always`, neither thread sleeps however slowly the machine runs the client.
#[tokio::test]
async fn a_polled_shard_appends_without_system_calls() {
    if !has_sqpoll() {
        return;
    }
    let home = tempdir();
    let nodes = Nodes::init(current(), home.path(), 1, "--logs a");
    for (args, is_polled) in [("--spin never", false), ("--spin always --poll", true)] {
        let served = nodes.serve_all(current(), args);
        let client = Client::builder().endpoints(&nodes.addresses).connect().await;
        let client = client.unwrap();
        assert!(client.append("a", "first").await.offset().is_some());
        // A new connection or a growing heap can disturb one window, but not all.
        for windows_left in (0..4).rev() {
            let shard = [thread_of(served[0].0.id(), "shard-0")];
            let Some(calls) = calls_during(&shard, append_some(&client)).await else {
                return;
            };
            if is_polled && calls.is_empty() || !is_polled && calls.len() >= APPEND_COUNT {
                break;
            }
            assert!(windows_left > 0, "{args}: {calls:#?}");
        }
    }
}

#[tokio::test]
async fn an_embedded_producer_and_its_polled_shard_make_no_system_calls() {
    let ring = Ring::polled(&RingOptions::default(), IoBackend::Auto, None).unwrap();
    if !has_sqpoll() {
        return;
    } else if let Some(why) = ring.poll_report().unwrap().inactive.get("futex_wake") {
        return skip(why.replace("it needs", "needs"));
    }
    drop(ring);
    let home = tempdir();
    let layout = ringwood_net::Layout {
        cluster: "c".into(),
        node: "polled".into(),
        voters: vec![ringwood_net::VoterAddress {
            name: "polled".into(),
            address: unused_address(),
        }],
        logs: vec!["a".into()],
    };
    ringwood_net::init(home.path(), &layout).unwrap();
    let options = RingOptions { spin: SpinMode::Always, ..RingOptions::default() };
    let node = Node::builder(home.path()).poll(true).ring(options);
    let node = node.start().unwrap();

    let (builder, count) = (node.client_builder(), Arc::new(AtomicUsize::new(0)));
    // The producer runs until this test drops its reference.
    let progress = Arc::downgrade(&count);
    let produce = async move {
        let client = builder.append_timeout(HANG_TIMEOUT).connect().await.unwrap();
        while let Some(count) = progress.upgrade() {
            assert!(client.append("a", "record").await.offset().is_some());
            count.fetch_add(1, Ordering::Relaxed);
        }
    };
    let producer = std::thread::Builder::new().name("polled producer".into());
    let producer = producer.spawn(|| {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.enable_all().event_interval(u32::MAX).build().unwrap();
        runtime.block_on(runtime.spawn(produce)).unwrap();
    });
    let load = || async {
        let end = count.load(Ordering::Relaxed) + APPEND_COUNT;
        eventually("appends", || count.load(Ordering::Relaxed) >= end);
    };
    load().await;
    let threads = ["shard-0 polled", "polled producer"];
    let threads = threads.map(|name| thread_of(std::process::id(), name));
    // A growing heap, or another test's use of the allocator, can disturb some windows, but not all.
    for windows_left in (0..20).rev() {
        match calls_during(&threads, load()).await {
            Some(calls) if !calls.is_empty() => assert!(windows_left > 0, "{calls:#?}"),
            _ => break,
        }
    }
    drop(count);
    producer.unwrap().join().unwrap();
}

#[test]
fn a_polled_node_shows_its_parts_pins_both_threads_and_sleeps_when_idle() {
    let allowed = rustix::thread::sched_getaffinity(None).unwrap();
    let cpus: Vec<usize> = (0..1024).filter(|cpu| allowed.is_set(*cpu)).collect();
    let [first, second, ..] = cpus[..] else {
        return skip("needs two CPUs");
    };
    if !has_sqpoll() {
        return;
    }
    let home = tempdir();
    let nodes = Nodes::init(current(), home.path(), 1, "--logs a");
    let mut serve = command(current(), &format!("serve --poll --cpus {first}"));
    let refused = stderr(&feed(serve.arg(&nodes.dirs[0]), b""));
    assert!(refused.contains("needs 2 different CPUs"), "{refused}");

    let mut serve = command("taskset", &format!("-c {first},{second} {} serve --poll", current()));
    skip_journal_fill(&nodes.dirs[0]);
    let mut node = Served(spawn_piped(serve.arg(&nodes.dirs[0])));
    let mut lines = BufReader::new(node.0.stderr.take().unwrap()).lines();
    assert!(lines.any(|it| it.unwrap().contains("slow without spare cores")));
    drop(node);

    let served = nodes.serve_all(current(), &format!("--poll --cpus {second},{first}"));
    // Large enough for a zero-copy reply.
    let records = format!("{}\n", "x".repeat(50_000)).repeat(4);
    nodes.run(current(), "append a", &records);
    assert!(nodes.run(current(), "read a", "") == records);
    let status = nodes.run(current(), "status", "");
    assert!(status.contains("polled mode of n1: sqpoll, "), "{status}");
    let status: Value = serde_json::from_str(&nodes.run(current(), "status -o json", "")).unwrap();
    let node = &status["nodes"][0];
    assert_eq!(node["polled_mode"]["active"][0], "sqpoll");
    assert!(!node["storage"].as_str().unwrap().contains("sqpoll"));
    for (name, cpu) in [("shard-0", second), ("iou-sqp", first)] {
        let thread = thread_of(served[0].0.id(), name);
        assert_eq!(field_of(&thread, "Cpus_allowed_list:"), cpu.to_string());
        let sleep_count = || field_of(&thread, "voluntary_ctxt_switches:");
        let before = sleep_count();
        eventually("the thread sleeps", || sleep_count() != before);
    }
}

#[test]
fn with_epoll_polled_mode_is_off_and_says_so() {
    let home = tempdir();
    let nodes = Nodes::init(current(), home.path(), 1, "--logs a");
    let _served = nodes.serve_all(current(), "--poll --io-backend epoll");
    nodes.run(current(), "append a", "record\n");
    let status = nodes.run(current(), "status", "");
    assert!(status.contains("of n1: epoll, as requested\n"), "{status}");
    assert!(status.contains("polled mode of n1: off; without "), "{status}");
    let status: Value = serde_json::from_str(&nodes.run(current(), "status -o json", "")).unwrap();
    let inactive = &status["nodes"][0]["polled_mode"]["inactive"];
    assert_eq!(inactive["sqpoll"], "it needs io_uring");
}
