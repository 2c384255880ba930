//! Kafka Streams, Connect and MirrorMaker 2 against a cluster.
//!
//! The programs in `tests/kafka/java/programs` check their own results. `KAFKA_FAULTS=1` adds kills and a replacement.

use std::io::{BufRead, BufReader, Write};
use std::process::Stdio;
use std::time::Duration;

use ringwood_testing::{Served, command, tempdir};

use super::Brokers;
use super::clients::{built, source};
use super::oracle::start_apache_kafka;

/// Long enough for clients to find another coordinator.
const OUTAGE: Duration = Duration::from_secs(7);

/// Runs a program to its end, and performs the actions that it asks for.
fn run(class: &str, args: &[&str]) {
    let Some(built) = built("programs") else {
        return;
    };
    let has_faults = std::env::var_os("KAFKA_FAULTS").is_some();
    // Connect's own topics have three replicas.
    let is_alone = class == "StreamsProgram" && !has_faults;
    let count = if is_alone { 1 } else { 3 };
    let mut brokers = Brokers::start(count, "--kafka-initial-rebalance-delay 0");
    let dir = tempdir();
    let (log, built) = (dir.path().join("log"), built.display());
    let flags = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Djava.io.tmpdir=. -Dorg.slf4j.simpleLogger.defaultLogLevel=warn";
    let mut java = command("java", flags);
    java.arg("-cp")
        .arg(format!("{built}/classes:{built}/jars/*"))
        .args([class, &brokers.list()])
        .args(args)
        .current_dir(&dir)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(std::fs::File::create(&log).unwrap());
    let mut java = Served(java.spawn().unwrap());
    for request in BufReader::new(java.0.stdout.take().unwrap()).lines() {
        match request.unwrap().as_str() {
            "faults" if has_faults => inject_faults(&mut brokers),
            "faults" => {}
            "restart" => brokers.restart_all(),
            other => panic!("{class} printed {other}"),
        }
        // A program that has failed meanwhile is reported below.
        let _ = writeln!(java.0.stdin.as_mut().unwrap());
    }
    if !java.0.wait().unwrap().success() {
        panic!("{class} failed:\n{}", std::fs::read_to_string(log).unwrap());
    }
}

/// Kills each node in turn, which includes the coordinator and every leader. Then replaces one.
fn inject_faults(brokers: &mut Brokers) {
    for name in ["n1", "n2", "n3"] {
        brokers.fleet.kill(name);
        std::thread::sleep(OUTAGE);
        brokers.serve(name);
        brokers.fleet.await_health();
    }
    brokers.fleet.register("n4", "");
    brokers.serve("n4");
    brokers.fleet.change("member replace n1 n4");
    brokers.fleet.destroy("n1");
}

#[test]
fn streams_counts_and_joins_exactly_once_and_restores_its_state() {
    run("StreamsProgram", &[]);
}

#[test]
#[ignore = "`.ci/soak kafka` runs it"]
fn connect_keeps_connectors_and_offsets_over_a_restart_of_everything() {
    run("ConnectProgram", &[]);
}

#[test]
#[ignore = "`.ci/soak kafka` runs it"]
fn mirror_maker_moves_topics_and_group_offsets_from_apache_kafka() {
    let Some(jars) = built("jars") else { return };
    let (dir, guide) = (tempdir(), source("../../../docs/use/migrating.md"));
    let (_kafka, address) = start_apache_kafka(&jars, dir.path());
    run("MirrorProgram", &[&address, guide.to_str().unwrap()]);
}
