//! Values and files as people give them, previews of destructive commands, and scratch logs.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

use base64::prelude::{BASE64_STANDARD, Engine};
use ringwood_testing::{Fleet, feed, pid_of, stderr};
use rustix::process::{Signal, kill_process};
use serde_json::json;

/// The stdout and stderr of a command that succeeds.
#[track_caller]
fn run(fleet: &Fleet, args: &str, stdin: &[u8]) -> (String, String) {
    let output = feed(&mut fleet.command(args), stdin);
    assert!(output.status.success(), "{args}: {output:?}");
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    (stdout, stderr(&output))
}

fn utf16(text: &str) -> Vec<u8> {
    let saved = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    saved.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

#[test]
fn an_ambiguous_time_or_size_is_refused_with_its_exact_spelling() {
    let fleet = Fleet::start(1, "--logs times");
    fleet.feed("append times --timestamp 2025-01-31T11:00Z", "old\n");
    fleet.feed("append times --timestamp @1738324800", "new\n");
    assert_eq!(fleet.run("read times --since 2025-01-31T13:00+0100"), "new\n");
    assert_eq!(fleet.run("read times --since 15m"), "");
    for (args, spelling) in [
        ("read times --since 1738324800", "@1738324800 for seconds"),
        ("read times --since 20990101", "2099-01-01T00:00:00Z"),
        ("read times --since 2025-01-31T12:00", "no time zone"),
        ("read times --timeout 1M", "1month"),
        ("log alter times --retain-for 1y6m --yes", "6month"),
        ("log alter times --retain-for 6m --yes", "6min"),
        ("log alter times --retain-size 10 --yes", "10GB"),
        ("topic create t -c retention.ms=6m", "6month"),
        ("topic trim t --before-time 6m --yes", "6month"),
    ] {
        fleet.fails(2, args, spelling);
    }
    fleet.run("topic create t -c retention.ms=60000 -c retention.bytes=1000000");
}

#[test]
fn a_text_file_from_windows_gives_the_same_records_as_a_clean_one() {
    let fleet = Fleet::start(1, "--logs text,raw,json");
    let marked = "\u{feff}é:1\r\né:\r\n";
    fleet.run("topic create t -p 7");
    for input in ["é:1\né:\n".as_bytes(), marked.as_bytes(), &utf16("é:1\né:\n")] {
        run(&fleet, "append text", input);
        run(&fleet, "topic produce t -K : -Z", input);
    }
    assert_eq!(fleet.run("read text"), "é:1\né:\n".repeat(3));
    let consumed = fleet.run("topic consume t -e -f %p,%k,%S;");
    let partition = &consumed[..1];
    assert_eq!(consumed, format!("{partition},é,1;{partition},é,-1;").repeat(3));

    for args in ["append raw", "topic produce t"] {
        let output = feed(&mut fleet.command(args), b"\x1f\x8b\x08\0\n");
        assert!(output.status.code() == Some(5) && stderr(&output).contains("gzip"), "{output:?}");
        run(&fleet, &format!("{args} --raw"), b"\x1f\x8b\x08\0\r\n");
    }
    assert_eq!(fleet.output("read raw --raw").stdout, b"\x1f\x8b\x08\0\r");

    let array = format!("{:#}", json!([{"text": "é"}, {"text": "b"}]));
    run(&fleet, "append json --input json", &utf16(&array));
    assert_eq!(fleet.run("read json"), "é\nb\n");
}

#[test]
fn saved_certificates_keys_and_node_toml_work_in_other_encodings() {
    let mut fleet = Fleet::init(1, "");
    fleet.run("cert init");
    let (certs, node_toml) = (fleet.dir("certs"), fleet.dir("n1/node.toml"));
    let resave = |name: &str, change: &dyn Fn(&str) -> Vec<u8>| {
        let path = certs.join(name);
        fs::write(&path, change(&fs::read_to_string(&path).unwrap())).unwrap();
    };
    let der = |pem: &str| {
        let body: String = pem.lines().filter(|it| !it.starts_with('-')).collect();
        BASE64_STANDARD.decode(body).unwrap()
    };
    resave("ca.crt", &der);
    resave("ca.key", &utf16);
    resave("gossip.key", &utf16);
    resave("admin.crt", &|pem| BASE64_STANDARD.encode(pem).into());
    resave("admin.key", &|pem| pem.replace('\n', "\\n").into());
    fleet.run(&format!("cert issue --node n1 --host {}", fleet.addresses["n1"]));
    resave("n1.crt", &der);
    resave("n1.key", &der);
    let edited = fs::read_to_string(&node_toml).unwrap() + "# edited\n";
    fs::write(&node_toml, utf16(&edited)).unwrap();

    fleet.serve("n1", "--tls-cert certs/n1.crt");
    fleet.tls = Some("admin".into());
    fleet.await_health();
    let rewritten = fs::read_to_string(&node_toml).unwrap();
    assert!(rewritten.contains("# edited"), "{rewritten}");
    run(&fleet, "user password alice", &utf16("secret word\n"));
}

#[test]
fn trim_and_fence_say_what_they_do_and_a_dry_run_changes_nothing() {
    let fleet = Fleet::start(1, "--logs a");
    fleet.run("append a --count 1.5k --size 4");
    assert_eq!(
        fleet.run("log trim a --before 1k --dry-run"),
        "would delete 1000 records of a, at offsets 0 to 999\n\
         would keep 500 records of a, at offsets 1000 to 1499\n\
         dry run: nothing was changed\n"
    );
    fleet.fails(5, "log trim a --before 2k --dry-run", "past the end");
    let (_, deleted) = run(&fleet, "log trim a --before 10 --yes", b"");
    assert_eq!(deleted, "deleted 10 records of a, at offsets 0 to 9\n");
    let plan = fleet.json("log trim a --before 5 --dry-run");
    assert!(plan["first_offset"] == "10" && plan["dry_run"] == true);

    let plan = fleet.run("log fence a 7 --dry-run");
    assert!(plan.contains("would refuse appends with a token below 7"));
    fleet.feed("append a", "without a token\n");
    let (_, refused) = run(&fleet, "log fence a 7", b"");
    assert!(refused.contains("a refuses appends with a token below 7"));
    assert!(!fleet.run("log fence a 7 --dry-run").contains("would"));
    fleet.fails(5, "log fence a 6 --dry-run", "fenced with token 7");
    fleet.run("log fence a 9 --dry-run");
    assert_eq!(fleet.json("log fence a")["token"], "7");
}

#[test]
fn bench_deletes_its_scratch_logs_however_it_ends() {
    let fleet = Fleet::start(1, "--logs a");
    let logs = || fleet.column("log list", "logs", "name");
    let bench = "bench --rate 0.1k --warmup 0s --duration 200ms --timeout 60s";
    assert_eq!(fleet.json(bench)["acked"], 20);
    assert_eq!(logs(), ["a"]);

    fleet.run("log create log-0");
    fleet.run(&format!("{bench} --fence 1"));
    fleet.run(&format!("{bench} --fence 1 --logs 2 --producers 2"));
    fleet.fails(5, &format!("{bench} --scratch --hdr-log no/file"), "no/file");
    for signal in [Signal::INT, Signal::TERM] {
        let mut command = fleet.command("bench --scratch --duration 1h --timeout 60s");
        let mut process = command.stderr(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(process.stderr.take().unwrap()).lines();
        assert!(lines.next().unwrap().unwrap().contains("scratch log"));
        kill_process(pid_of(&process), signal).unwrap();
        assert_eq!(process.wait().unwrap().code(), Some(130));
    }
    assert_eq!(logs(), ["a", "log-0"]);
    assert_eq!(fleet.json("append log-0 --count 1")["first"], "0");
}
