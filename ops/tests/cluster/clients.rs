//! `append`, `read`, `tail` and the client library in everyday situations.

use std::io::{BufRead, BufReader, Read, Write};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use ringwood_net::client::{Client, NotCommittedReason, Outcome};
use ringwood_testing::{Dev, Served, exits, json, next_line, pid_of, spawn_piped, stderr, tempdir};
use rustix::process::{Signal, kill_process};

/// Stops `dev`, so that the test can run its single node with `serve`.
fn stop(dev: &mut Dev) {
    kill_process(pid_of(&dev.process), Signal::TERM).unwrap();
    dev.process.wait().unwrap();
}

/// Runs that node with `serve`, on its previous port.
fn serve(dev: &Dev, node: &Path) -> Served {
    let listen = dev.endpoints.replace("127.0.0.1", "localhost");
    let mut serve = dev.command(&format!("serve --listen {listen}"));
    let (served, mut stdout) = Served::spawn(serve.arg(node));
    let ready = next_line(&mut stdout);
    assert_eq!(ready, format!("ready {} node-1", dev.endpoints));
    served
}

#[test]
fn append_stores_a_prefix_across_an_outage_and_resumes_with_skip() {
    let dir = tempdir();
    let mut dev = Dev::start_sparse(dir.path(), 1, &[]);
    let mut append = spawn_piped(&mut dev.command("append log-0 --timeout 3s -o json"));
    let mut stdin = append.stdin.take().unwrap();
    stdin.write_all(b"1\n2\n3\n").unwrap();
    while dev.run("read log-0") != "1\n2\n3\n" {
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
    assert_eq!(dev.run("read log-0"), "1\n2\n3\n");
    let input = "1\n2\n3\n4\n5\n6\n7\n8\n9\n";
    dev.feed("append log-0 --skip 3", input);
    assert_eq!(dev.run("read log-0"), input);

    dev.run("append log-1 --count=5 --size=1 --skip=3");
    assert_eq!(dev.run("read log-1"), "3\n4\n");
    let mut short = dev.command("append log-1 --skip=3");
    exits(&mut short, "a\n", 5, "fewer records than --skip");
}

#[test]
fn json_copies_every_byte_and_a_bad_line_ends_the_prefix() {
    let dir = tempdir();
    let dev = Dev::start_sparse(dir.path(), 1, &[]);
    let mut append = dev.command("append log-0 --input json");
    let input =
        "{\"text\":\"a\\nb\"}\r\n\r\n{\"base64\":\"/wAK\"}\n{\"text\":\"\"}\nbad\n{\"text\":\"c\"}";
    let errors = stderr(&exits(&mut append, input, 5, "line 5 is not a record"));
    assert!(errors.contains("--skip 3"), "{errors}");
    assert_eq!(dev.output("read log-0 --raw").stdout, b"a\nb\xff\0\n");
    let expected = r#"{"schema":"ringwood.record/v1","offset":"0","text":"a\nb"}
{"schema":"ringwood.record/v1","offset":"1","base64":"/wAK"}
{"schema":"ringwood.record/v1","offset":"2","text":""}
"#;
    assert_eq!(dev.run("read log-0 -o JSON"), expected);
    let mut as_text = dev.command("append log-2");
    exits(&mut as_text, expected, 0, "--input json");

    // The largest record, with the longest escapes.
    dev.feed("append log-0 --raw", &"\0".repeat(1 << 20));
    let exported = dev.run("read log-0 -o json");
    dev.feed("append log-1 --input json", &exported);
    assert!(dev.run("read log-1 -o json") == exported);
}

#[test]
fn read_waits_for_a_slow_pipe_and_starts_at_the_oldest_record_kept() {
    let dir = tempdir();
    let dev = Dev::start_sparse(dir.path(), 1, &[]);
    dev.run("append log-0 --count 40000");
    let mut read = spawn_piped(&mut dev.command("read log-0 --timeout 2s"));
    let pipe = read.stdout.as_mut().unwrap();
    pipe.read_exact(&mut [0]).unwrap();
    // Longer than the timeout, which must not count the time spent waiting for the pipe.
    std::thread::sleep(Duration::from_secs(3));
    let read = read.wait_with_output().unwrap();
    assert!(read.status.success(), "{}", stderr(&read));
    assert_eq!(read.stdout.lines().count(), 40_000);

    dev.feed("append log-1", "0\n1\n2\n3\n4\n");
    let typo = stderr(&dev.fails(5, "log trim log-1 --before 6 --yes", "past the end of log-1, 5"));
    assert!(typo.contains("nothing was trimmed") && !typo.contains("--before"));
    let trimmed = json(&dev.output("log trim log-1 --before 2 -o json --yes"));
    assert_eq!(trimmed["first_offset"], "2");
    // A trim to a lower offset changes nothing.
    assert_eq!(dev.run("log trim log-1 --before 1 --yes"), "log-1 begins at 2\n");
    dev.await_offsets(1, "2", "5");
    // Other logs are unchanged.
    dev.await_offsets(0, "0", "40000");
    assert_eq!(dev.run("read log-1 --from 2"), "2\n3\n4\n");
    assert_eq!(dev.run("read log-1"), "2\n3\n4\n");
    assert_eq!(dev.run("read log-1 --count 2"), "2\n3\n");
    dev.fails(5, "read log-1 --from 1", "--from 2");
    dev.run("log trim log-1 --before 5 --yes");
    assert_eq!(dev.run("read log-1"), "");
}

#[test]
fn tail_survives_a_restart_and_fails_on_a_restore_that_has_grown_past_it() {
    let dir = tempdir();
    let (node, backup) = (dir.path().join("node-1"), dir.path().join("backup"));
    let mut dev = Dev::start_sparse(dir.path(), 1, &[]);
    let mut tail = Served(spawn_piped(&mut dev.command("tail log-0 --from 0 -o json")));
    let mut lines = BufReader::new(tail.0.stdout.take().unwrap());
    dev.feed("append log-0", "kept\n");
    assert!(next_line(&mut lines).ends_with(r#""offset":"0","text":"kept"}"#));
    stop(&mut dev);
    let copied = Command::new("cp").arg("-a").args([&node, &backup]).status();
    assert!(copied.unwrap().success());
    let served = serve(&dev, &node);
    dev.feed("append log-0", "lost\n");
    assert!(next_line(&mut lines).ends_with(r#""offset":"1","text":"lost"}"#));

    kill_process(pid_of(&tail.0), Signal::STOP).unwrap();
    served.end();
    let _served = serve(&dev, &backup);
    dev.feed("append log-0", "new 1\nnew 2\n");
    kill_process(pid_of(&tail.0), Signal::CONT).unwrap();
    assert_eq!(lines.lines().next().transpose().unwrap(), None);
    let errors = std::io::read_to_string(tail.0.stderr.take().unwrap()).unwrap();
    assert!(errors.contains("gone backwards: records before offset 2"), "{errors}");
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
    assert_eq!(dev.run("read log-0"), "first\nnext\n");
}
