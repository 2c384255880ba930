//! Help, usage errors and exit codes as transcripts, for command lines that need no cluster.
//!
//! `RINGWOOD_REWRITE=1` updates them; review the diff.

use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

#[test]
fn transcripts() {
    // trycmd reads its mode only from `TRYCMD`, so the test runs itself again with that set.
    if std::env::var_os("RINGWOOD_REWRITE").is_some() {
        let mut again = Command::new(std::env::current_exe().unwrap());
        again.args(["--exact", "transcripts"]);
        again
            .env_remove("RINGWOOD_REWRITE")
            .env("TRYCMD", "overwrite");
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
    let mut campaign = Command::new(env!("CARGO_BIN_EXE_ringwood"))
        .args([
            "sim",
            "--seeds",
            "1000000",
            "--quick",
            "--threads",
            "1",
            "-o",
            "json",
        ])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let started = Instant::now();
    while !catches_interrupts(&campaign) {
        assert_eq!(campaign.try_wait().unwrap(), None, "it exited early");
        assert!(
            started.elapsed() < Duration::from_secs(60),
            "no SIGINT handler"
        );
        thread::sleep(Duration::from_millis(5));
    }
    kill_process(Pid::from_child(&campaign), Signal::INT).unwrap();
    let output = campaign.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(130));
    let document: Value = serde_json::from_slice(&output.stdout).unwrap();
    let seed_count = document["seeds"].as_str().map(str::parse::<u64>);
    assert!(matches!(seed_count, Some(Ok(0..1_000_000))), "{document}");
    assert_eq!(document["failure"], Value::Null);
}

#[test]
fn bench_report_renders_a_saved_run_as_html() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let html = dir.path().join("page.html");
    let run = "../bench/tests/golden/report.json";
    let output = Command::new(env!("CARGO_BIN_EXE_ringwood"))
        .args(["bench", "report", "--from", run, "--html"])
        .arg(&html)
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    let headline = String::from_utf8_lossy(&output.stdout);
    assert!(headline.contains("p99 500 us"), "{headline}");
    let page = std::fs::read_to_string(html).unwrap();
    assert!(page.contains("<h2>Latency over time</h2>"), "{page:.2000}");
}

/// Whether a process has installed a SIGINT handler.
fn catches_interrupts(process: &Child) -> bool {
    let path = format!("/proc/{}/status", process.id());
    let status = std::fs::read_to_string(path).unwrap();
    let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:"));
    let caught = u64::from_str_radix(caught.unwrap().trim(), 16);
    caught.unwrap() & 1 << (Signal::INT.as_raw() - 1) != 0
}
