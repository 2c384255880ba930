//! Runs `ringwood-compare` with no other system installed, and checks that servers die with their
//! parent.

use std::io::{BufRead, BufReader, Read};
use std::process::{Command, Stdio};

const PROGRAM: &str = env!("CARGO_BIN_EXE_ringwood-compare");

#[test]
fn a_system_that_is_not_installed_is_left_out_with_a_hint() {
    let output =
        Command::new(PROGRAM).args(["nats", "etcd"]).env("PATH", "/nowhere").output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(5), "{text}");
    for line in [
        "nats was left out: nats-server is not installed",
        "  fix: go install github.com/nats-io/nats-server/v2@v2.14.0",
        "etcd was left out: etcd is not installed",
        "  fix: apt-get install etcd-server",
    ] {
        assert!(text.lines().any(|other| other == line), "{line} is not in\n{text}");
    }
}

#[test]
fn a_server_dies_with_its_parent() {
    // The parent gets SIGKILL, so it cannot clean up. A surviving server would print "late" when
    // its input closes.
    let server = "echo up; read line; echo late";
    let parent = format!("exec 3<&0; {PROGRAM} --bound-to $$ sh -c '{server}' <&3 & wait");
    let mut parent = Command::new("sh")
        .args(["-c", &parent])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut text = BufReader::new(parent.stdout.take().unwrap());
    let mut first = String::new();
    text.read_line(&mut first).unwrap();
    assert_eq!(first, "up\n");
    let input = parent.stdin.take().unwrap();
    parent.kill().unwrap();
    parent.wait().unwrap();
    drop(input);
    let mut rest = String::new();
    text.read_to_string(&mut rest).unwrap();
    assert_eq!(rest, "");
}
