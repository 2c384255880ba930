//! Help, usage errors and exit codes as transcripts, for command lines that need no cluster.
//!
//! `RINGWOOD_REWRITE=1` updates them; review the diff.

use std::process::Command;

use ringwood_testing::{Served, command, current, eventually, succeed};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

#[test]
fn transcripts() {
    // trycmd reads its mode only from `TRYCMD`, so the test runs itself again with that set.
    if std::env::var_os("RINGWOOD_REWRITE").is_some() {
        let mut again = Command::new(std::env::current_exe().unwrap());
        again.args(["--exact", "transcripts"]);
        again.env_remove("RINGWOOD_REWRITE").env("TRYCMD", "overwrite");
        return assert!(again.status().unwrap().success());
    }
    trycmd::TestCases::new()
        // Nothing listens on port 1.
        .env("RINGWOOD_ENDPOINTS", "127.0.0.1:1")
        .env("RINGWOOD_PROFILE", "")
        .case("tests/cmd/*.trycmd");
}

#[test]
fn an_interrupted_sim_reports_the_seeds_it_ran() {
    let args = "sim --seeds 1000000 --quick --threads 1 -o json";
    let (mut campaign, stdout) = Served::spawn(&mut command(current(), args));
    eventually("it has a SIGINT handler", || {
        assert_eq!(campaign.0.try_wait().unwrap(), None, "it exited early");
        let caught = u64::from_str_radix(&campaign.status_field("SigCgt:"), 16).unwrap();
        caught & 1 << (Signal::INT.as_raw() - 1) != 0
    });
    kill_process(Pid::from_child(&campaign.0), Signal::INT).unwrap();
    let printed = std::io::read_to_string(stdout).unwrap();
    assert_eq!(campaign.await_exit(), Some(130));
    let document: Value = serde_json::from_str(&printed).unwrap();
    let seed_count = document["seeds"].as_str().map(str::parse::<u64>);
    assert!(matches!(seed_count, Some(Ok(0..1_000_000))), "{document}");
    assert_eq!(document["failure"], Value::Null);
}

#[test]
fn bench_report_renders_a_saved_run_as_html() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let html = dir.path().join("page.html");
    let args = "bench report --from ../bench/tests/golden/report.json --html";
    let headline = succeed(command(current(), args).arg(&html), "");
    assert!(headline.contains("p99 500 us"), "{headline}");
    let page = std::fs::read_to_string(html).unwrap();
    assert!(page.contains("<h2>Latency over time</h2>"), "{page:.2000}");
}
