//! Runs `cores` without valgrind. Each implementation fails if any of its nodes misses a commit.

use std::process::Command;

const PROGRAM: &str = env!("CARGO_BIN_EXE_cores");

#[test]
fn every_raft_core_commits_all_records() {
    let output = Command::new(PROGRAM)
        .args(["--records", "200", "--output", "json"])
        .env("PATH", "/nowhere")
        .output()
        .unwrap();
    let hints = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{hints}");
    assert!(hints.contains("  fix: apt-get install valgrind"), "{hints}");
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let cores = report["cores"].as_array().unwrap();
    assert_eq!(cores.len(), 6, "{report}");
    for row in cores {
        assert!(row["allocations"].is_f64(), "{row}");
        assert!(row["instructions"].is_null(), "{row}");
    }
}
