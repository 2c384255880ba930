//! The data commands and `status`, against `ringwood dev`.

use std::io::{BufReader, Read, Write};
use std::process::Command;

use ringwood_testing::{
    Dev, Served, await_death, exits, feed, json, next_line, pid_of, spawn_piped, stderr, tempdir,
};
use rustix::process::{Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;

/// A thousand lines, some with invalid UTF-8. The last has no newline.
fn thousand_lines() -> Vec<u8> {
    let mut lines = Vec::new();
    for number in 0..999u32 {
        lines.extend_from_slice(format!("line {number} ").as_bytes());
        lines.extend(
            (0..number % 300).map(|i| (i * 7 + number) as u8).filter(|byte| *byte != b'\n'),
        );
        lines.push(b'\n');
    }
    lines.extend_from_slice(b"\xff the last one has no newline");
    lines
}

#[test]
fn records_come_back_byte_for_byte_after_everything_was_killed() {
    let dir = tempdir();
    let lines = thousand_lines();
    let mut expected = lines.clone();
    expected.push(b'\n');

    let dev = Dev::start(dir.path(), &["--processes"]);
    assert_eq!(dev.nodes.len(), 3);
    let appended = feed(&mut dev.command("append log-3 --raw -o json"), &lines);
    assert!(appended.status.success(), "{appended:?}");
    let summary = json(&appended);
    assert_eq!(summary["schema"], "ringwood.append/v1");
    assert_eq!((&summary["first"], &summary["last"]), (&"0".into(), &"999".into()));
    assert_eq!((&summary["count"], &summary["unknown"]), (&"1000".into(), &"0".into()));
    assert_eq!(dev.output("read log-3").stdout, expected);

    // Kill only the parent. Its children must not outlive it.
    kill_process(pid_of(&dev.process), Signal::KILL).unwrap();
    dev.nodes.iter().for_each(|(_, _, pid)| await_death(*pid));
    dev.fails(3, "read log-3 --timeout 2s", "");
    drop(dev);

    // Reopen the same directories in one process, on other ports.
    let dev = Dev::start(dir.path(), &[]);
    assert!(dev.nodes.is_empty());
    assert_eq!(dev.output("read log-3 --from 0 --count 1000").stdout, expected);
    let one = dev.output("read log-3 --from 999 --raw");
    assert_eq!(one.stdout, b"\xff the last one has no newline");
    assert_eq!(dev.end(Signal::INT), Some(0));
}

#[test]
fn status_follows_nodes_that_are_killed_and_restarted() {
    let dir = tempdir();
    let dev = Dev::start_sparse(dir.path(), 3, &["--processes"]);
    let healthy = dev.await_status(0);
    assert_eq!(healthy["schema"], "ringwood.status/v1");
    assert_eq!(healthy["nodes"].as_array().unwrap().len(), 3);
    assert_eq!(healthy["logs"].as_array().unwrap().len(), 16);
    assert!(healthy["logs"][0]["commit"].is_string(), "64-bit numbers are strings");

    let [first, second, _] = &dev.nodes[..] else { panic!("three nodes") };
    kill_process(first.2, Signal::KILL).unwrap();
    await_death(first.2);
    dev.run("append log-0 --count 100 --size 64");
    let degraded = dev.await_status(4);
    assert_eq!(degraded["nodes"][0]["reachable"], false);
    assert_eq!(degraded["nodes"][0]["incarnation"], Value::Null);

    kill_process(second.2, Signal::KILL).unwrap();
    await_death(second.2);
    let leaderless = dev.await_status(7);
    assert_eq!(leaderless["logs"][0]["leader"], Value::Null);
    dev.fails(7, "append log-0 --count 1 --timeout 1s", "");
    dev.fails(7, "read log-0 --timeout 1s", "");

    // Restart both with `serve`, on the addresses that `dev` gave them.
    let served = [first, second].map(|(name, ..)| Served::start(&dir.path().join(name)));
    dev.await_status(0);
    assert_eq!(dev.run("read log-0").lines().count(), 100);

    // A second `serve` on a directory is refused, and does not disturb the first.
    let node = dir.path().join(&first.0);
    let twice = exits(dev.command("serve").arg(&node), "", 5, "");
    assert!(stderr(&twice).starts_with("error: "));
    // So is a `serve` whose node name or voters do not match the directory.
    for args in [["--node", "node-3"], ["--voters", "outsider=127.0.0.1:1"]] {
        exits(dev.command("serve").arg(&node).args(args), "", 5, "");
    }
    served.into_iter().for_each(Served::end);
    assert_eq!(dev.end(Signal::TERM), Some(0));
}

#[test]
fn bad_input_gets_an_error_and_the_node_keeps_serving() {
    let dir = tempdir();
    let dev = Dev::start(dir.path(), &["--nodes", "1"]);
    let refused = |command: &mut Command, stdin: &str, cause: &str| {
        let output = exits(command, stdin, 5, cause);
        let errors = stderr(&output);
        assert!(errors.starts_with("error: "), "{errors}");
        assert!(errors.contains("\n  fix: "), "{errors}");
        output
    };
    for (args, cause) in [
        ("append no-such-log", "has no log no-such-log"),
        ("read no-such-log", "has no log no-such-log"),
        ("tail log-0 --from 7", "past the end"),
        ("read log-0 --from 1", "past the end"),
    ] {
        refused(&mut dev.command(args), "x\n", cause);
    }

    // The lines before an oversized one are stored, and counted in the summary.
    let lines = format!("one\ntwo\n{}", "x".repeat((1 << 20) + 1));
    let mut append = dev.command("append log-0 -o json");
    let cut = refused(&mut append, &lines, "line 3 exceeds the record size limit");
    assert_eq!(json(&cut)["count"], "2");
    assert_eq!(dev.output("read log-0").stdout, b"one\ntwo\n");
    assert_eq!(dev.run("read log-0 --from 2"), "");
    let none: Value = dev.run("append log-0 -o json").parse().unwrap();
    assert_eq!(none["first"], Value::Null);

    // A port in use and a directory in use.
    let (_, port) = dev.endpoints.rsplit_once(':').unwrap();
    let other = tempdir();
    let second = |args: &str, dir: &TempDir, cause| {
        let mut command = dev.command(&format!("dev {args} --dir"));
        refused(command.arg(dir.path()), "", cause);
    };
    second(&format!("--nodes 1 --port {port}"), &other, "in use");
    let args = format!("--nodes 1 --processes --port {port}");
    second(&args, &other, "node-1 exited before it was ready");
    second("--port 0", &dir, "");
    second("--nodes 3", &dir, "holds 1 nodes, not 3");

    // A closed output pipe is not an error, but a full output device is.
    dev.run("append log-1 --count 20000 --size 100");
    let mut read = spawn_piped(&mut dev.command("read log-1"));
    drop(read.stdout.take());
    let left = read.wait_with_output().unwrap();
    assert_eq!((left.status.code(), &left.stderr[..]), (Some(0), &b""[..]));
    let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
    let full = dev.command("read log-1").stdout(full).output();
    assert_eq!(full.unwrap().status.code(), Some(1));

    dev.await_status(0);
    assert_eq!(dev.end(Signal::TERM), Some(0));
}

#[test]
fn ctrl_c_ends_tail_and_append() {
    let dir = tempdir();
    let dev = Dev::start_sparse(dir.path(), 1, &[]);
    let spawn = |args| spawn_piped(&mut dev.command(args));
    let mut tail = spawn("tail log-0 --from 0");
    let mut followed = BufReader::new(tail.stdout.take().unwrap());
    let mut append = spawn("append log-0 -o json");
    let mut stdin = append.stdin.take().unwrap();
    for number in 0..3 {
        // Each record reaches `tail` while the stdin of `append` is still open.
        writeln!(stdin, "record {number}").unwrap();
        assert_eq!(next_line(&mut followed), format!("record {number}"));
    }
    kill_process(pid_of(&append), Signal::INT).unwrap();
    let append = append.wait_with_output().unwrap();
    assert_eq!(append.status.code(), Some(130));
    assert_eq!(json(&append)["count"], "3");
    kill_process(pid_of(&tail), Signal::INT).unwrap();
    assert_eq!(tail.wait().unwrap().code(), Some(130));

    // Ctrl-C must also work while the output pipe is full.
    dev.run("append log-1 --count 20000 --size 100");
    let mut stuck = spawn("tail log-1 --from 0");
    let mut some = [0; 1];
    let pipe = stuck.stdout.as_mut().unwrap();
    pipe.read_exact(&mut some).unwrap();
    kill_process(pid_of(&stuck), Signal::INT).unwrap();
    assert_eq!(stuck.wait().unwrap().code(), Some(130));
    assert_eq!(dev.end(Signal::TERM), Some(0));
}
