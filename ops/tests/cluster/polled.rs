//! `serve --poll`.

use std::fs;
use std::path::PathBuf;

use ringwood_net::client::Client;
use ringwood_net::ring::{IoBackend, Ring, RingOptions};

use super::*;
use crate::nodes::{CURRENT, Nodes, command};

/// Appends, one at a time, while system calls are counted.
const APPEND_COUNT: usize = 16;

fn has_sqpoll() -> bool {
    let ring = Ring::polled(&RingOptions::default(), IoBackend::Auto, None).unwrap();
    let refusal = ring.poll_report().unwrap().inactive.get("sqpoll");
    refusal.inspect(|why| skip(format!("needs io_uring with SQPOLL: {why}")));
    refusal.is_none()
}

/// The directory in /proc of the node's thread whose name starts with `prefix`.
fn thread_of(node: &Served, prefix: &str) -> PathBuf {
    let threads = fs::read_dir(format!("/proc/{}/task", node.0.id())).unwrap();
    let mut threads = threads.map(|thread| thread.unwrap().path());
    let name_of = |thread: &Path| fs::read_to_string(thread.join("comm")).unwrap_or_default();
    threads
        .find(|it| name_of(it).starts_with(prefix))
        .expect(prefix)
}

/// A field of the thread's `status` file.
fn field_of(thread: &Path, name: &str) -> String {
    let status = fs::read_to_string(thread.join("status")).unwrap();
    let value = status.lines().find_map(|line| line.strip_prefix(name));
    value.expect(name).trim().to_owned()
}

/// The system calls of the shard's thread during some appends. `None` after a skip.
async fn calls_under_load(node: &Served, client: &Client) -> Option<Vec<String>> {
    let thread = thread_of(node, "shard-0");
    let mut strace = command("strace", "-p");
    strace
        .arg(thread.file_name().unwrap())
        .stderr(Stdio::piped());
    let Ok(mut strace) = strace.spawn().map(Served) else {
        skip("needs strace");
        return None;
    };
    let lines = BufReader::new(strace.0.stderr.take().unwrap()).lines();
    let mut lines = lines.map(Result::unwrap);
    let first = lines.next().unwrap();
    if !first.ends_with("attached") {
        skip(format!("needs to trace a process: {first}"));
        return None;
    }
    let calls = std::thread::spawn(|| lines.filter(|line| !line.starts_with("strace:")).collect());
    for _ in 0..APPEND_COUNT {
        assert!(client.append("a", "record").await.offset().is_some());
    }
    kill_process(pid_of(&strace.0), Signal::INT).unwrap();
    Some(calls.join().unwrap())
}

/// With `--spin always`, neither thread sleeps however slowly the machine runs the client.
#[tokio::test]
async fn a_polled_shard_appends_without_system_calls() {
    if !has_sqpoll() {
        return;
    }
    let home = tempdir();
    let nodes = Nodes::init(CURRENT, home.path(), 1, "--logs a");
    for (args, is_polled) in [("--spin never", false), ("--spin always --poll", true)] {
        let served = nodes.serve_all(CURRENT, args);
        let client = Client::builder()
            .endpoints(&nodes.addresses)
            .connect()
            .await;
        let client = client.unwrap();
        assert!(client.append("a", "first").await.offset().is_some());
        // A new connection or a growing heap can disturb one window, but not all.
        for windows_left in (0..4).rev() {
            let Some(calls) = calls_under_load(&served[0], &client).await else {
                return;
            };
            if is_polled && calls.is_empty() || !is_polled && calls.len() >= APPEND_COUNT {
                break;
            }
            assert!(windows_left > 0, "{args}: {calls:#?}");
        }
    }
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
    let nodes = Nodes::init(CURRENT, home.path(), 1, "--logs a");
    let mut serve = command(CURRENT, &format!("serve --poll --cpus {first}"));
    let refused = stderr(&feed(serve.arg(&nodes.dirs[0]), b""));
    assert!(refused.contains("needs 2 different CPUs"), "{refused}");

    let served = nodes.serve_all(CURRENT, &format!("--poll --cpus {second},{first}"));
    // Large enough for a zero-copy reply.
    let records = format!("{}\n", "x".repeat(50_000)).repeat(4);
    nodes.run(CURRENT, "append a", &records);
    assert!(nodes.run(CURRENT, "read a", "") == records);
    let status = nodes.run(CURRENT, "status", "");
    assert!(status.contains("polled mode of n1: sqpoll, "), "{status}");
    let status: Value = serde_json::from_str(&nodes.run(CURRENT, "status -o json", "")).unwrap();
    let node = &status["nodes"][0];
    assert_eq!(node["polled_mode"]["active"][0], "sqpoll");
    assert!(!node["storage"].as_str().unwrap().contains("sqpoll"));
    for (name, cpu) in [("shard-0", second), ("iou-sqp", first)] {
        let thread = thread_of(&served[0], name);
        assert_eq!(field_of(&thread, "Cpus_allowed_list:"), cpu.to_string());
        let sleep_count = || field_of(&thread, "voluntary_ctxt_switches:");
        let before = sleep_count();
        eventually("the thread sleeps", || sleep_count() != before);
    }
}

#[test]
fn with_epoll_polled_mode_is_off_and_says_so() {
    let home = tempdir();
    let nodes = Nodes::init(CURRENT, home.path(), 1, "--logs a");
    let _served = nodes.serve_all(CURRENT, "--poll --io-backend epoll");
    nodes.run(CURRENT, "append a", "record\n");
    let status = nodes.run(CURRENT, "status", "");
    assert!(status.contains("of n1: epoll, as requested\n"), "{status}");
    assert!(
        status.contains("polled mode of n1: off; without "),
        "{status}"
    );
    let status: Value = serde_json::from_str(&nodes.run(CURRENT, "status -o json", "")).unwrap();
    let inactive = &status["nodes"][0]["polled_mode"]["inactive"];
    assert_eq!(inactive["sqpoll"], "it needs io_uring");
}
