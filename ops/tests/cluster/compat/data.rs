//! Data directories that this release has written, and an earlier one opens or refuses.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use ringwood_core::frame::sum::crc32c;
use ringwood_testing::{Nodes, Served, command, current, eventually, exits, tempdir};

use super::stored::{Fixture, await_current_level};
use super::{NEWEST, release, released};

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

/// A checksum of every file below `dir`.
pub(super) fn contents(dir: &Path) -> BTreeMap<PathBuf, u32> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(contents(&path));
        }
        let bytes = path.is_file().then(|| fs::read(&path).unwrap());
        found.insert(path, bytes.map_or(0, |it| crc32c(&it)));
    }
    found
}

#[test]
fn both_releases_refuse_a_new_or_upgraded_directory_and_change_nothing() {
    let (Some(first), Some(second)) = (&released(), &release("0.1.1")) else {
        return;
    };
    for (founder, init_args) in [(current(), "--shards 2"), (second, "")] {
        let home = tempdir();
        let nodes = Nodes::init(founder, home.path(), 1, &format!("--logs a,b {init_args}"));
        let dir = &nodes.dirs[0];
        let served = nodes.serve_all(current(), "");
        nodes.run(current(), "append b", "kept\n");
        if founder != current() {
            nodes.run(current(), "cluster upgrade --yes", "");
        }
        drop(served);
        let before = contents(dir);
        for (old, cause) in [
            (first, "format 8 is not known to this version"),
            (second, "format 8 was written by a newer release"),
        ] {
            for verb in ["serve", "unpin --node n1"] {
                let mut refused = command("timeout", "60");
                exits(refused.arg(old).args(verb.split(' ')).arg(dir), "", 5, cause);
            }
        }
        assert_eq!(contents(dir), before);
    }
}
