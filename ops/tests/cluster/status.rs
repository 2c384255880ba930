//! What operators see: sizes, free disk, lag, the width of `status`, and the levels of the server log.

use std::process::Output;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ringwood_testing::http::scrape;
use ringwood_testing::{Fleet, eventually, feed, skip_journal_fill, start, unused_address};
use rustix::process::Signal;
use serde_json::Value;

const LONG_NAME: &str = "payments.transactions.settled.eu-west-1-12";

/// The text of `status`, with each wrapped sentence on one line.
pub(crate) fn unwrapped(status: &Output) -> String {
    String::from_utf8_lossy(&status.stdout).replace("\n    ", " ")
}

fn number(value: &Value) -> Option<u64> {
    value.as_str()?.parse().ok()
}

/// Waits until `log describe` gives a size within 10 % of `expected`.
#[track_caller]
fn await_size(fleet: &Fleet, log: &str, expected: u64) {
    eventually(&format!("{log} has {expected} bytes"), || {
        let size = number(&fleet.json(&format!("log describe {log}"))["size_bytes"]);
        size.is_some_and(|it| it.abs_diff(expected) <= expected / 10)
    });
}

#[track_caller]
fn status_page(fleet: &Fleet) -> String {
    let page = String::from_utf8(feed(&mut fleet.command("status"), b"").stdout).unwrap();
    assert!(page.lines().all(|it| it.chars().count() <= 80), "{page}");
    page
}

#[test]
fn sizes_follow_appends_trims_and_compaction() {
    let mut fleet = Fleet::start(1, "--logs a,empty");
    fleet.run("append a --count 4000 --size 1KiB");
    await_size(&fleet, "a", 4_096_000);
    await_size(&fleet, "empty", 0);
    fleet.run("log trim a --before 1000 --yes");
    await_size(&fleet, "a", 3_072_000);
    // After a restart, the size comes from the segments.
    fleet.signal("n1", Signal::TERM);
    fleet.running.get_mut("n1").unwrap().await_exit();
    fleet.serve("n1", "");
    await_size(&fleet, "a", 3_072_000);
    fleet.run("log trim a --before 2500 --yes");
    await_size(&fleet, "a", 1_536_000);
    for args in ["status", "log list", "log describe a", "log delete a --dry-run"] {
        eventually(args, || fleet.run(args).contains("MiB"));
    }
    let plan = &fleet.json("log delete a empty --dry-run")["plan"];
    assert_eq!(plan["deleted_logs"][1]["size_bytes"], "0", "{plan}");
    eventually("the free space is known", || {
        number(&fleet.json("status")["nodes"][0]["disk_available_bytes"]) > Some(0)
    });

    fleet.change("log create c --compact --max-compaction-lag 1s --min-dirty-ratio 25%");
    assert_eq!(fleet.json("log describe c")["compaction"]["min_dirty_ratio"], 0.25);
    // Compaction would compress any text.
    let mut rng = fastrand::Rng::with_seed(1);
    let record = |number| {
        let value = STANDARD.encode(Vec::from_iter((0..10_000).map(|_| rng.u8(..))));
        format!("{{\"key\":\"{}\",\"base64\":\"{value}\"}}\n", number % 50)
    };
    fleet.feed("append c --input json", &String::from_iter((0..200).map(record)));
    await_size(&fleet, "c", 500_000);
}

#[test]
fn a_dead_nodes_lag_is_true_or_unknown_and_status_fits_80_columns() {
    let mut fleet = Fleet::init(3, &format!("--logs a,{LONG_NAME}"));
    let http = [(); 3].map(|()| unused_address());
    for (name, address) in ["n1", "n2", "n3"].into_iter().zip(&http) {
        fleet.serve(name, &format!("--no-balance --http {address}"));
    }
    fleet.await_health();
    let lag = |fleet: &Fleet, log: &str| {
        number(&fleet.json(&format!("log describe {log}"))["replicas"][2]["lag_bytes"])
    };
    for (log, leader) in [("a", "n3"), (LONG_NAME, "n1")] {
        fleet.change(&format!("leader transfer {log} {leader}"));
        fleet.run(&format!("append {log} --count 1000 --size 1KiB"));
        eventually("n3 has all", || lag(&fleet, log) == Some(0));
    }
    assert!(status_page(&fleet).contains(LONG_NAME));

    let term = |fleet: &Fleet| fleet.json(&format!("log describe {LONG_NAME}"))["term"].clone();
    let before = term(&fleet);
    fleet.kill("n3");
    fleet.run("append a --count 1");
    assert_eq!(lag(&fleet, "a"), None);
    eventually("the new leader's metrics omit the lag", || {
        http[..2].iter().any(|it| !scrape(it).contains_key("peer_lag_bytes{peer=\"n3\"}"))
    });
    fleet.run(&format!("append {LONG_NAME} --count 100 --size 1KiB"));
    let known = lag(&fleet, LONG_NAME);
    // On a busy machine, this log can have an election too.
    assert!(
        known.is_some_and(|it| (102_400..120_000).contains(&it)) || term(&fleet) != before,
        "{known:?}"
    );
    let page = status_page(&fleet);
    assert!(page.contains("n3 is unreachable") && page.contains("n3 absent"), "{page}");
    await_size(&fleet, "a", 1_024_000);
}

#[test]
fn a_handover_is_logged_as_information_and_a_crash_as_a_warning() {
    let mut fleet = Fleet::init(3, "--logs a --shards 2");
    let path = fleet.dir("server.log");
    for name in ["n1", "n2", "n3"] {
        skip_journal_fill(&fleet.dir(name));
        let file = std::fs::File::options().create(true).append(true).open(&path);
        let mut command = fleet.command(&format!("serve {name} --spin never --no-balance"));
        let served = start(command.stderr(file.unwrap()));
        fleet.running.insert(name.into(), served);
    }
    fleet.await_health();
    let has_line = |level: &str, text: &str| {
        let log = std::fs::read_to_string(&path).unwrap();
        log.lines().any(|it| it.contains(level) && it.contains(text))
    };
    for name in ["n1", "n2"] {
        fleet.change(&format!("leader transfer a {name}"));
    }
    eventually("the handover is logged", || has_line("", "handed over"));
    assert!(has_line(" INFO shard ", "handed over") && !has_line("WARN", "handed over"));
    let leader = fleet.json("log describe a")["leader"].clone();
    let leader = leader.as_str().unwrap_or("n2");
    fleet.kill(leader);
    eventually("the crash is logged", || has_line("WARN", " leads "));
}
