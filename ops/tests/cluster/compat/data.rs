//! Data directories that this release has written, and the last one opens.

use std::collections::BTreeSet;
use std::fs;

use ringwood_testing::{Served, current, eventually};

use super::stored::{Fixture, await_current_level};
use super::{NEWEST, release};

#[test]
fn the_newest_release_reopens_its_directory_after_this_one_is_killed() {
    roll_back(&format!("{NEWEST}/killed"), drop);
}

#[test]
fn the_newest_release_opens_a_directory_that_this_one_has_raised_from_level_0() {
    roll_back("0.1.0/stopped", Served::end);
}

/// Uses a single node, so that no peer can replace what the release fails to read.
fn roll_back(name: &str, end: fn(Served)) {
    let Some(old) = release(NEWEST) else { return };
    let mut fixture = Fixture::extract(name);
    let dir = fixture.fleet.dir("n1");
    fixture.serve("n1");
    await_current_level(&fixture.fleet);
    fixture.abort_open_transaction();
    fixture.append_to_all_logs();
    let segment = dir.join("log-1/segment-00000000");
    assert!(segment.exists());
    fixture.trim_all_records("segment");
    eventually("the log's last segment is deleted", || !segment.exists());
    // A kill can come before a checkpoint refers to the newest shared file, and the next start then deletes it.
    let shared_files = || {
        let entries = fs::read_dir(dir.join("shared")).into_iter().flatten().flatten();
        let paths = entries.map(|entry| entry.path());
        BTreeSet::from_iter(
            paths.filter(|path| path.extension().is_some_and(|kind| kind == "journal")),
        )
    };
    let stored_files = shared_files();
    for round in 0.. {
        if shared_files().difference(&stored_files).count() >= 2 {
            break;
        }
        assert!(round < 100, "the busy log gets no shared files");
        fixture.append_megabytes("journal", 8);
    }

    for binary in [&old, current()] {
        end(fixture.fleet.running.remove("n1").unwrap());
        fixture.fleet.binary = binary.into();
        fixture.verify("n1");
        fixture.serve("n1");
        fixture.fleet.binary = current().into();
        fixture.assert_content();
        fixture.assert_writers_are_remembered();
        fixture.append_to_all_logs();
    }
}
