//! A node as a service: its I/O backend, its log and its readiness notification.

use std::fs::File;
use std::os::unix::net::UnixDatagram;

use ringwood_testing::{
    HANG_TIMEOUT, Nodes, command, current, eventually, feed, pid_of, skip_journal_fill, start,
    stderr, tempdir,
};
use rustix::process::{Signal, kill_process};
use serde_json::Value;

#[test]
fn records_acknowledged_on_epoll_survive_a_kill_and_a_change_of_backend() {
    let home = tempdir();
    let nodes = Nodes::init(current(), home.path(), 3, "--logs a");
    // More than a segment write, so that both the journal and a segment are read back.
    let records: String = (0..30_000).map(|n| format!("{n:0100}\n")).collect();
    let served = nodes.serve_all(current(), "--io-backend epoll");
    nodes.run(current(), "append a", &records);
    let status = nodes.run(current(), "status", "");
    assert!(status.contains("I/O backend of n1, n2, n3: epoll, as requested"), "{status}");
    let status: Value = serde_json::from_str(&nodes.run(current(), "status -o json", "")).unwrap();
    assert_eq!(status["nodes"][0]["io_backend"], "epoll");
    assert!(nodes.run(current(), "read a", "") == records);
    drop(served);
    let _served = nodes.serve_all(current(), "");
    assert!(nodes.run(current(), "read a", "") == records);
}

#[test]
fn the_unit_tries_again_until_its_disk_is_mounted() {
    let unit = include_str!("../../deploy/ringwood.service");
    for setting in ["\nCondition", "\nAssert", "\nRestartPreventExitStatus"] {
        assert!(!unit.contains(setting), "{setting} would stop the restarts");
    }
    for setting in ["\nStateDirectory", "\nRequires", "\nWorkingDirectory"] {
        assert!(!unit.contains(setting), "with {setting}, a failed mount would stop the restarts");
    }
    let mount_point = tempdir();
    let failed = feed(command(current(), "serve").arg(mount_point.path()), b"");
    assert_eq!(failed.status.code(), Some(5));
    assert_eq!(std::fs::read_dir(mount_point.path()).unwrap().count(), 0);
}

#[test]
fn the_log_has_timestamps_and_levels_and_can_be_json() {
    let home = tempdir();
    let nodes = Nodes::init(current(), home.path(), 1, "--logs a");
    skip_journal_fill(&nodes.dirs[0]);
    let log_of = |args: &str| {
        let path = home.path().join("log");
        let mut serve = command(current(), args);
        drop(start(serve.arg(&nodes.dirs[0]).stderr(File::create(&path).unwrap())));
        std::fs::read_to_string(path).unwrap()
    };
    let text = log_of("serve");
    assert!(text.contains(" INFO shards: 1\n"), "{text}");
    for line in text.lines() {
        let time = line.split(' ').next().unwrap();
        assert!(humantime::parse_rfc3339(time).is_ok(), "{line}");
    }
    assert!(!log_of("serve --log-level warning").contains("INFO"));

    let lines = log_of("serve --log-format JSON");
    let events: Vec<Value> = lines.lines().map(|it| serde_json::from_str(it).unwrap()).collect();
    let shards = events.iter().find(|event| event["message"] == "shards: 1");
    assert_eq!(shards.expect(&lines)["level"], "INFO");

    let mut missing = command(current(), "serve --log-format json");
    let failed = feed(missing.arg(home.path().join("typo")), b"");
    let event: Value = serde_json::from_str(&stderr(&failed)).unwrap();
    assert_eq!(event["level"], "ERROR");
    assert!(event["fix"].is_string(), "{event}");
}

#[test]
fn systemd_is_notified_when_the_node_is_ready_and_when_it_stops() {
    let home = tempdir();
    let nodes = Nodes::init(current(), home.path(), 1, "--logs a");
    skip_journal_fill(&nodes.dirs[0]);
    // A socket's path is limited to 108 bytes.
    let short = tempfile::tempdir().unwrap();
    let path = short.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(HANG_TIMEOUT)).unwrap();
    let next = || {
        let mut message = [0; 64];
        let size = socket.recv(&mut message).unwrap();
        String::from_utf8_lossy(&message[..size]).trim().to_owned()
    };
    let mut serve = command(current(), "serve");
    let mut node = start(serve.arg(&nodes.dirs[0]).env("NOTIFY_SOCKET", &path));
    assert_eq!(next(), "READY=1");
    nodes.run(current(), "append a", "one\n");
    kill_process(pid_of(&node.0), Signal::TERM).unwrap();
    assert_eq!(next(), "STOPPING=1");
    assert_eq!(node.await_exit(), Some(0));
}

#[test]
fn sighup_is_logged_and_does_not_stop_the_packaged_service() {
    let home = tempdir();
    let nodes = Nodes::init(current(), home.path(), 1, "--logs a");
    skip_journal_fill(&nodes.dirs[0]);
    let path = home.path().join("log");
    let log = || std::fs::read_to_string(&path).unwrap();
    let hang_up = |variable: Option<&str>| {
        // The test itself may run under nohup.
        let mut serve = command("env", "--default-signal=HUP");
        serve.args(variable).args([current(), "serve"]).arg(&nodes.dirs[0]);
        let node = start(serve.stderr(File::create(&path).unwrap()));
        kill_process(pid_of(&node.0), Signal::HUP).unwrap();
        node
    };
    assert_eq!(hang_up(None).await_exit(), Some(0));
    assert!(log().contains("WARN stopping on SIGHUP"), "{}", log());

    let unit = include_str!("../../deploy/ringwood.service");
    assert!(unit.lines().any(|it| it.starts_with("ExecReload=") && it.contains("kill -HUP")));
    let mut variables = unit.lines().filter_map(|it| it.strip_prefix("Environment="));
    let node = hang_up(variables.find(|it| it.contains("HANGUP")));
    eventually("it logs the signal", || log().contains("SIGHUP: changed TLS files are reloaded"));
    nodes.run(current(), "append a", "one\n");
    node.end();
}
