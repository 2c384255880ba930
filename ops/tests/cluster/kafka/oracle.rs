//! Compares Ringwood with Apache Kafka, through the scenarios in `tests/kafka/java`.
//!
//! `apache-kafka.txt` holds Kafka's results, and `differences.txt` the ones that Ringwood may give instead.
//! `RINGWOOD_REWRITE=1` updates the former, and the table in docs/use/kafka.md that follows from
//! the latter.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use ringwood_testing::{Served, command, eventually, stderr, succeed, tempdir, unused_address};

use super::Brokers;
use super::clients::{built, source};

const TRANSCRIPT: &str = include_str!("../../kafka/apache-kafka.txt");
const DIFFERENCES: &str = include_str!("../../kafka/differences.txt");

/// Reads lines of the form `scenario: result`.
fn results<'a>(lines: impl Iterator<Item = &'a str>) -> BTreeMap<&'a str, &'a str> {
    let mut results = BTreeMap::new();
    for line in lines {
        let (name, result) = line.split_once(": ").expect(line);
        assert!(results.insert(name, result).is_none(), "twice: {name}");
    }
    results
}

fn accepted() -> BTreeMap<&'static str, &'static str> {
    results(DIFFERENCES.lines().filter_map(|it| it.strip_prefix("    ")))
}

pub(crate) fn java(jars: &Path, args: &str) -> Command {
    let classes = jars.with_file_name("classes");
    let mut java = command("java", "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -cp");
    java.arg(format!("{}:{}/*", classes.display(), jars.display()));
    java.args(args.split(' '));
    java
}

/// Returns the results, and prints the error messages, which the harness shows after a failure.
fn run_scenarios(jars: &Path, broker: &str) -> String {
    let mut java = java(jars, &format!("Scenarios {broker}"));
    let output = java.output().expect("java starts");
    println!("{}", stderr(&output));
    assert!(output.status.success());
    String::from_utf8(output.stdout).unwrap()
}

#[track_caller]
fn assert_results(actual: &str, expected: &BTreeMap<&str, &str>) {
    let actual = results(actual.lines());
    let mut wrong = String::new();
    for name in BTreeSet::from_iter(actual.keys().chain(expected.keys())) {
        let [actual, expected] = [&actual, expected].map(|it| *it.get(name).unwrap_or(&"nothing"));
        if actual != expected {
            writeln!(wrong, "{name}: {actual}\n    expected {expected}").unwrap();
        }
    }
    assert!(wrong.is_empty(), "{wrong}");
}

pub(crate) fn is_rewriting() -> bool {
    std::env::var_os("RINGWOOD_REWRITE").is_some()
}

#[test]
fn ringwood_answers_as_kafka_does_but_for_the_listed_differences() {
    let Some(jars) = built("jars") else { return };
    let brokers = Brokers::start(1, "--kafka-initial-rebalance-delay 0");
    brokers.fleet.run("log delete a --yes");
    let mut expected = results(TRANSCRIPT.lines());
    expected.extend(accepted());
    assert_results(&run_scenarios(&jars, &brokers.list()), &expected);
}

/// Starts one Apache Kafka broker in `dir`, and returns its address too.
pub(super) fn start_apache_kafka(jars: &Path, dir: &Path) -> (Served, String) {
    start_apache_kafka_with(jars, dir, "")
}

pub(crate) fn start_apache_kafka_with(
    jars: &Path,
    dir: &Path,
    more_settings: &str,
) -> (Served, String) {
    let (broker, controller) = (unused_address(), unused_address());
    let settings = std::fs::read_to_string(source("java/broker.properties")).unwrap()
        + &format!(
            "listeners=PLAINTEXT://{broker},CONTROLLER://{controller}\n\
             controller.quorum.voters=987654321@{controller}\n\
             log.dirs=data\n{more_settings}"
        );
    std::fs::write(dir.join("settings"), settings).unwrap();
    let format = "kafka.tools.StorageTool format -t AAAAAAAAAAAAAAAAAAAAAg -c settings";
    succeed(java(jars, format).current_dir(dir), "");
    let mut kafka = java(jars, "kafka.Kafka settings");
    let kafka = Served(kafka.current_dir(dir).spawn().unwrap());
    eventually("Kafka listens", || TcpStream::connect(&broker).is_ok());
    (kafka, broker)
}

#[test]
#[ignore = "`.ci/soak kafka` runs it"]
fn the_transcript_is_that_of_apache_kafka() {
    let Some(jars) = built("jars") else { return };
    let dir = tempdir();
    let (_kafka, broker) = start_apache_kafka(&jars, dir.path());
    let actual = run_scenarios(&jars, &broker);
    match is_rewriting() {
        true => std::fs::write(source("apache-kafka.txt"), actual).unwrap(),
        false => assert_results(&actual, &results(TRANSCRIPT.lines())),
    }
}

#[test]
fn every_listed_result_differs_from_that_of_kafka() {
    let kafka = results(TRANSCRIPT.lines());
    for (name, result) in accepted() {
        assert_ne!(*kafka.get(name).expect(name), result, "{name}");
    }
}

#[test]
fn the_documented_differences_are_the_listed_ones() {
    const START: &str = "<!-- The table follows from ops/tests/kafka/differences.txt. -->\n";
    const END: &str = "<!-- End of the table. -->\n";
    let mut table = String::from("\n| subject | in Ringwood |\n| --- | --- |\n");
    for line in DIFFERENCES.lines() {
        if !line.is_empty() && !line.starts_with([' ', '#']) {
            let (subject, text) = line.split_once(": ").expect(line);
            writeln!(table, "| {subject} | {text} |").unwrap();
        }
    }
    table.push('\n');

    let path = source("../../../docs/use/kafka.md");
    let page = std::fs::read_to_string(&path).unwrap();
    let (before, rest) = page.split_once(START).expect(START);
    let (documented, after) = rest.split_once(END).expect(END);
    match is_rewriting() {
        true => std::fs::write(path, [before, START, &table, END, after].concat()).unwrap(),
        false => assert_eq!(documented, table, "RINGWOOD_REWRITE=1 updates the page"),
    }
}
