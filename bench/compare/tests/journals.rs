//! Runs `journals` on the build directory's disk.

use std::process::Command;

/// A synced batch of one entry writes at least one page. Without syncs, many batches would share a
/// page write, and the amplification would be lower.
const WRITTEN_BY_PAYLOAD_MIN: f64 = 4_096.0 / 256.0;

#[test]
fn both_journals_write_and_sync_every_batch() {
    let home = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let output = Command::new(env!("CARGO_BIN_EXE_journals"))
        .args(["1", "64", "--rounds", "1", "--output", "json", "--dir"])
        .arg(home.path())
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{text}");
    let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let rows = report["rows"].as_array().unwrap();
    assert_eq!(rows.len(), 2 * 6, "{report}");
    for row in rows {
        let least = match (row["figure"].as_str(), row["batch"].as_u64()) {
            // A second may be too short for percentiles.
            (Some("us a batch, p50" | "us a batch, p99"), _) => continue,
            (Some("written by payload"), Some(1)) => WRITTEN_BY_PAYLOAD_MIN,
            (Some("written by payload"), _) => 1.0,
            _ => f64::MIN_POSITIVE,
        };
        for journal in ["ringwood", "raft_engine"] {
            let figure = row[journal].as_f64().unwrap();
            assert!(figure >= least, "{journal}: {row}");
        }
        assert!(row["ratio"]["median"].is_f64(), "{row}");
    }
    let left = home.path().read_dir().unwrap().count();
    assert_eq!(left, 0, "files were left behind");
}
