//! `append`, `read`, `tail` and the client library in everyday situations.

use std::io::{BufRead, BufReader, Read, Write};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use ringwood_net::client::{Client, NotCommittedReason, Outcome};
use ringwood_testing::{Dev, Served, json, next_line, pid_of, ringwood, stderr, tempdir};
use rustix::process::{Signal, kill_process};

fn spawn(dev: &Dev, args: &[&str]) -> Child {
    ringwood(&dev.endpoints)
        .args(args)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap()
}

#[track_caller]
fn ok(output: Output) -> String {
    assert_eq!(output.status.code(), Some(0), "{}", stderr(&output));
    String::from_utf8(output.stdout).unwrap()
}

#[track_caller]
fn fails(output: &Output, code: i32, message: &str) {
    let errors = stderr(output);
    assert_eq!(output.status.code(), Some(code), "{errors}");
    assert!(errors.contains(message), "{errors}");
}

/// Stops `dev`, so that the test can run its single node with `serve`.
fn stop(dev: &mut Dev) {
    kill_process(pid_of(&dev.process), Signal::TERM).unwrap();
    dev.process.wait().unwrap();
}

/// Runs that node with `serve`, on its previous port.
fn serve(dev: &Dev, node: &Path) -> Served {
    let listen = dev.endpoints.replace("127.0.0.1", "localhost");
    let node = node.to_str().unwrap();
    let mut served = Served(spawn(dev, &["serve", node, "--listen", &listen]));
    let ready = next_line(&mut BufReader::new(served.0.stdout.take().unwrap()));
    assert_eq!(ready, format!("ready {} node-1", dev.endpoints));
    served
}

#[test]
fn append_stores_a_prefix_across_an_outage_and_resumes_with_skip() {
    let dir = tempdir();
    let mut dev = Dev::start_sparse(dir.path(), 1, &[]);
    let mut append = spawn(&dev, &["append", "log-0", "--timeout", "3s", "-o", "json"]);
    let mut stdin = append.stdin.take().unwrap();
    stdin.write_all(b"1\n2\n3\n").unwrap();
    while ok(dev.run(&["read", "log-0"])) != "1\n2\n3\n" {
        assert_eq!(append.try_wait().unwrap(), None);
    }
    stop(&mut dev);
    // The node returns after records 4 to 6 have timed out, and before records 7 to 9 do.
    for (pause_ms, lines) in [(300, "4\n5\n6\n"), (2_500, "7\n8\n9\n"), (2_000, "")] {
        std::thread::sleep(Duration::from_millis(pause_ms));
        let _ = stdin.write_all(lines.as_bytes());
    }
    let _node = serve(&dev, &dir.path().join("node-1"));
    drop(stdin);
    let output = append.wait_with_output().unwrap();
    assert!(!output.status.success());
    assert!(stderr(&output).contains("--skip 3"), "{}", stderr(&output));
    assert_eq!(json(&output)["resume_skip"], "3");
    assert_eq!(ok(dev.run(&["read", "log-0"])), "1\n2\n3\n");
    let input = "1\n2\n3\n4\n5\n6\n7\n8\n9\n";
    ok(dev.feed(&["append", "log-0", "--skip", "3"], input.as_bytes()));
    assert_eq!(ok(dev.run(&["read", "log-0"])), input);

    ok(dev.run(&["append", "log-1", "--count=5", "--size=1", "--skip=3"]));
    assert_eq!(ok(dev.run(&["read", "log-1"])), "3\n4\n");
    let short = dev.feed(&["append", "log-1", "--skip=3"], b"a\n");
    fails(&short, 5, "fewer records than --skip");
}

#[test]
fn json_copies_every_byte_and_a_bad_line_ends_the_prefix() {
    let dir = tempdir();
    let dev = Dev::start_sparse(dir.path(), 1, &[]);
    let append = |log, input: &str| dev.feed(&["append", log, "--input", "json"], input.as_bytes());
    let input =
        "{\"text\":\"a\\nb\"}\r\n\r\n{\"base64\":\"/wAK\"}\n{\"text\":\"\"}\nbad\n{\"text\":\"c\"}";
    let output = append("log-0", input);
    fails(&output, 5, "line 5 is not a record");
    fails(&output, 5, "--skip 3");
    assert_eq!(dev.run(&["read", "log-0", "--raw"]).stdout, b"a\nb\xff\0\n");
    let expected = r#"{"schema":"ringwood.record/v1","offset":"0","text":"a\nb"}
{"schema":"ringwood.record/v1","offset":"1","base64":"/wAK"}
{"schema":"ringwood.record/v1","offset":"2","text":""}
"#;
    assert_eq!(ok(dev.run(&["read", "log-0", "-o", "JSON"])), expected);
    fails(
        &dev.feed(&["append", "log-2"], expected.as_bytes()),
        0,
        "--input json",
    );

    // The largest record, with the longest escapes.
    ok(dev.feed(&["append", "log-0"], &vec![0; 1 << 20]));
    let exported = ok(dev.run(&["read", "log-0", "-o", "json"]));
    ok(append("log-1", &exported));
    assert!(ok(dev.run(&["read", "log-1", "-o", "json"])) == exported);
}

#[test]
fn read_waits_for_a_slow_pipe_and_starts_at_the_oldest_record_kept() {
    let dir = tempdir();
    let dev = Dev::start_sparse(dir.path(), 1, &[]);
    ok(dev.run(&["append", "log-0", "--count", "40000"]));
    let mut read = spawn(&dev, &["read", "log-0", "--timeout", "2s"]);
    let pipe = read.stdout.as_mut().unwrap();
    pipe.read_exact(&mut [0]).unwrap();
    // Longer than the timeout, which must not count the time spent waiting for the pipe.
    std::thread::sleep(Duration::from_secs(3));
    assert_eq!(ok(read.wait_with_output().unwrap()).lines().count(), 40_000);

    ok(dev.feed(&["append", "log-1"], b"0\n1\n2\n3\n4\n"));
    let trim = |before| dev.run(&["log", "trim", "log-1", "--before", before]);
    let typo = trim("22");
    fails(&typo, 5, "nothing was trimmed");
    assert!(!stderr(&typo).contains("--before"));
    ok(trim("2"));
    assert_eq!(ok(dev.run(&["read", "log-1"])), "2\n3\n4\n");
    assert_eq!(ok(dev.run(&["read", "log-1", "--count", "2"])), "2\n3\n");
    fails(&dev.run(&["read", "log-1", "--from", "0"]), 5, "--from 2");
    ok(trim("5"));
    assert_eq!(ok(dev.run(&["read", "log-1"])), "");
}

#[test]
fn tail_survives_a_restart_and_fails_on_a_restore_that_has_grown_past_it() {
    let dir = tempdir();
    let (node, backup) = (dir.path().join("node-1"), dir.path().join("backup"));
    let mut dev = Dev::start_sparse(dir.path(), 1, &[]);
    let mut tail = Served(spawn(&dev, &["tail", "log-0", "--from", "0", "-o", "json"]));
    let mut lines = BufReader::new(tail.0.stdout.take().unwrap());
    ok(dev.feed(&["append", "log-0"], b"kept\n"));
    assert!(next_line(&mut lines).ends_with(r#""offset":"0","text":"kept"}"#));
    stop(&mut dev);
    let copied = Command::new("cp").arg("-a").args([&node, &backup]).status();
    assert!(copied.unwrap().success());
    let served = serve(&dev, &node);
    ok(dev.feed(&["append", "log-0"], b"lost\n"));
    assert!(next_line(&mut lines).ends_with(r#""offset":"1","text":"lost"}"#));

    kill_process(pid_of(&tail.0), Signal::STOP).unwrap();
    served.end();
    let _served = serve(&dev, &backup);
    ok(dev.feed(&["append", "log-0"], b"new 1\nnew 2\n"));
    kill_process(pid_of(&tail.0), Signal::CONT).unwrap();
    assert_eq!(lines.lines().next().transpose().unwrap(), None);
    let errors = std::io::read_to_string(tail.0.stderr.take().unwrap()).unwrap();
    assert!(
        errors.contains("gone backwards: records before offset 2"),
        "{errors}"
    );
    assert_eq!(tail.0.wait().unwrap().code(), Some(5));
}

#[tokio::test]
async fn a_reused_producer_epoch_is_fenced_also_after_a_restart() {
    let dir = tempdir();
    let mut dev = Dev::start_sparse(dir.path(), 1, &[]);
    let builder = Client::builder().endpoints([&dev.endpoints]);
    let append = async |epoch, record: &'static str| {
        let client = builder.clone().producer(7, epoch).connect().await;
        client.unwrap().append("log-0", record).await
    };
    let fenced = Outcome::NotCommitted(NotCommittedReason::Fenced);
    assert_eq!(append(1, "first").await.offset(), Some(0));
    assert_eq!(append(1, "other").await, fenced);
    assert_eq!(append(1, "first").await, fenced);
    stop(&mut dev);
    let _node = serve(&dev, &dir.path().join("node-1"));
    assert_eq!(append(1, "other").await, fenced);
    assert_eq!(append(2, "next").await.offset(), Some(1));
    assert_eq!(ok(dev.run(&["read", "log-0"])), "first\nnext\n");
}
