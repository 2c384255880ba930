//! Running nodes of releases before 0.1.7. `.ci/soak releases` builds those releases and runs these tests.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use ringwood_core::frame::sum::crc32c;
use ringwood_testing::{Nodes, command, current, exits, tempdir};

use super::release;

/// A checksum of every file below `dir`, except the lock file, which every start writes.
fn contents(dir: &Path) -> BTreeMap<PathBuf, u32> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found.extend(contents(&path));
        }
        let bytes = path.is_file().then(|| fs::read(&path).unwrap());
        found.insert(path, bytes.map_or(0, |it| crc32c(&it)));
    }
    found.remove(&dir.join("lock"));
    found
}

#[track_caller]
fn assert_start_is_refused(binary: &str, dir: &Path, cause: &str) {
    let before = contents(dir);
    exits(command("timeout", "60").args([binary, "serve"]).arg(dir), "", 5, cause);
    assert_eq!(contents(dir), before);
}

#[test]
#[ignore = "needs releases 0.1.0 and 0.1.6, which take too long to build in the gate; .ci/soak releases runs it"]
fn a_node_waits_until_its_older_peers_are_stopped_and_they_then_refuse_their_directories() {
    for version in ["0.1.0", "0.1.6"] {
        let Some(old) = &release(version) else { return };
        let home = tempdir();
        let nodes = Nodes::init(old, home.path(), 3, "--logs a");
        // `serve_all` would ask for their health with this release's client.
        let mut served = Vec::from_iter((0..3).map(|node| nodes.serve(old, node, "--spin never")));
        nodes.run(old, "append a --timeout 60s", "first\n");
        served.remove(0).end();
        assert_start_is_refused(current(), &nodes.dirs[0], "a release before 0.1.7 runs on n2, n3");
        served.push(nodes.serve(old, 0, "--spin never"));
        nodes.run(old, "append a --timeout 60s", "second\n");
        drop(served);

        let served = nodes.serve_all(current(), "--spin never");
        nodes.run(current(), "append a", "third\n");
        assert_eq!(nodes.run(current(), "read a", ""), "first\nsecond\nthird\n");
        drop(served);
        assert_start_is_refused(old, &nodes.dirs[0], "format 8");
    }
}
