//! Retention and trimming free disk space.

use std::path::Path;

use ringwood_testing::file_system::file_systems;
use ringwood_testing::{Nodes, Served, command, current, eventually, feed, json, succeed, tempdir};

fn segment_count(dir: &Path, group: u32) -> usize {
    std::fs::read_dir(dir.join(format!("log-{group}"))).map_or(0, Iterator::count)
}

fn log_field(nodes: &Nodes, position: usize, field: &str) -> Option<u64> {
    let status = json(&feed(&mut nodes.client(current(), "status -o json"), b""));
    status["logs"][position][field].as_str()?.parse().ok()
}

#[test]
fn retention_by_age_expires_quiet_logs() {
    let home = tempdir();
    let nodes = Nodes::init(current(), home.path(), 3, "--logs large,small,young");
    let args = "--retain-for large=2s,small=2s,young=1h";
    let mut served = nodes.serve_all(current(), args);
    drop(served.pop());
    nodes.run(current(), "append young", "kept\n");
    nodes.run(current(), "append small", "expires\n");
    nodes.run(current(), "append large --count 5000 --size 1000", "");
    eventually("the records expire and their files are deleted", || {
        nodes
            .dirs
            .iter()
            .all(|dir| segment_count(dir, 1) + segment_count(dir, 2) == 0)
            && [0, 1].map(|log| log_field(&nodes, log, "first_offset")) == [Some(5_000), Some(1)]
    });

    // The node that was down catches up with logs that have no segment left. The quorum needs it.
    served.into_iter().for_each(Served::end);
    succeed(command(current(), "verify").arg(&nodes.dirs[0]), "");
    let _served = [1, 2].map(|position| nodes.serve(current(), position, ""));
    nodes.run(current(), "append large", "next\n");
    assert_eq!(nodes.run(current(), "read large --from 5000", ""), "next\n");
    assert_eq!(nodes.run(current(), "read young --from 0", ""), "kept\n");
}

#[test]
fn trimming_frees_a_full_disk_whose_logs_have_one_segment_each() {
    let home = tempdir();
    let Some(file_systems) = file_systems(home.path(), 1) else {
        return;
    };
    let nodes = Nodes::init(current(), &home.path().join("node-1"), 1, "--logs a,b,c,d");
    let _served = nodes.serve_all(current(), "");
    let logs = ["a", "b", "c", "d"];
    let append = |log| {
        let args = format!("append {log} --count 100 --size 64KiB --timeout 3s");
        feed(&mut nodes.client(current(), &args), b"")
            .status
            .success()
    };
    for log in logs {
        nodes.run(
            current(),
            &format!("append {log} --count 100 --size 64KiB"),
            "",
        );
    }
    // Hot logs wait for a link until the journal is idle.
    eventually("each log has a segment", || {
        (1..=4).all(|group| segment_count(&nodes.dirs[0], group) > 0)
    });
    file_systems[0].fill();
    // A slow machine times out too, so append until the alarm confirms the cause.
    eventually("status reports the full disk", || {
        let is_refused = logs.into_iter().cycle().take(100).any(|log| !append(log));
        assert!(is_refused, "the journal fills up");
        let status = feed(&mut nodes.client(current(), "status"), b"");
        String::from_utf8_lossy(&status.stdout).contains("disk full")
    });

    // An append that timed out can still commit and move the end, so trim until nothing is left.
    eventually("all segments are deleted", || {
        for (position, log) in logs.into_iter().enumerate() {
            let end = log_field(&nodes, position, "end_offset").unwrap();
            if log_field(&nodes, position, "first_offset") != Some(end) {
                nodes.run(current(), &format!("log trim {log} --before {end}"), "");
            }
        }
        (1..=4).all(|group| segment_count(&nodes.dirs[0], group) == 0)
    });
    nodes.await_health(current());
    nodes.run(current(), "append a --count 100 --size 64KiB", "");
    // If the journal file ends meanwhile, the segment may have a link to it.
    eventually("a segment is written", || {
        segment_count(&nodes.dirs[0], 1) > 0
    });
}
