//! `verify --repair-from` rebuilds a stopped node's damaged segments, and the node starts on them.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::Duration;

use ringwood_testing::{
    Dev, Served, await_death, eventually, exits, feed, json, ringwood, stderr, tempdir,
};
use rustix::process::{Signal, kill_process};
use serde_json::Value;

use crate::offline::number;

/// Enough 1 KiB records to exceed a segment of 16 MiB.
const RECORD_COUNT: &str = "21000";
pub(crate) const SECTOR_SIZE: u64 = 4096;

fn verify(node: &Path, donors: &str) -> Command {
    let mut command = ringwood("");
    command.args(["verify", "-o", "json"]).arg(node);
    if !donors.is_empty() {
        command.args(["--repair-from", donors]);
    }
    command
}

/// Runs `verify`, checks its exit code, and returns its document.
fn verified(node: &Path, donors: &str, code: i32) -> Value {
    json(&exits(&mut verify(node, donors), "", code, ""))
}

fn files(found: &Value, list: &str) -> Vec<String> {
    let list = found[list].as_array().unwrap();
    let name = |one: &Value| one["file"].as_str().unwrap().to_string();
    list.iter().map(name).collect()
}

pub(crate) fn open(path: &Path) -> File {
    let file = OpenOptions::new().read(true).write(true).open(path);
    file.unwrap()
}

pub(crate) fn fill(path: &Path, byte: u64, size: usize) {
    let file = open(path);
    file.write_all_at(&vec![0xEE; size], byte).unwrap();
}

fn size_of(path: &Path) -> u64 {
    fs::metadata(path).unwrap().len()
}

/// Waits until a file has at least `size` bytes, and returns its size.
fn await_growth(path: &Path, size: u64) -> u64 {
    eventually("the segment grows", || fs::metadata(path).is_ok_and(|file| file.len() >= size));
    size_of(path)
}

fn append(dev: &Dev, count: &str) {
    dev.run(&format!("append log-0 --count {count} --size 1KiB"));
}

/// Appends `RECORD_COUNT` records. The pause makes the nodes copy them instead of linking the journal.
fn fill_first_segment(dev: &Dev, home: &Path) {
    let alter = "topic alter log -c retention.bytes=10000000000 -c segment.bytes=16777216 --yes";
    dev.run(alter);
    append(dev, "4000");
    for (name, ..) in &dev.nodes {
        await_growth(&home.join(name).join("log-1/segment-00000000"), 1);
    }
    append(dev, "17000");
}

type Corruption = fn(&Path);

#[test]
fn a_stopped_nodes_segments_are_rebuilt_from_running_nodes() {
    let home = tempdir();
    let dev = Dev::start_sparse(home.path(), 3, &["--processes"]);
    fill_first_segment(&dev, home.path());
    dev.await_status(0);
    let donors = format!("{},{}", dev.nodes[0].1, dev.nodes[1].1);
    let (name, _, pid) = &dev.nodes[2];
    let node = home.path().join(name);
    let segment = |number: u32| node.join(format!("log-1/segment-{number:08}"));
    let (first, second) = (segment(0), segment(1));
    let grown = await_growth(&second, 1 << 20);
    // A segment is checkpointed before it grows again.
    append(&dev, "8000");
    await_growth(&second, grown + 1);
    kill_process(*pid, Signal::KILL).unwrap();
    await_death(*pid);

    let valid = verified(&node, "", 0);
    assert_eq!(valid["mended"], Value::Array(Vec::new()));
    let nothing = verified(&node, &donors, 0);
    assert_eq!(nothing["mended"], Value::Array(Vec::new()));

    let corruptions: [(&str, Corruption); 7] = [
        ("blocks", |path| {
            for place in 1..9 {
                fill(path, size_of(path) / 9 * place, 9_000);
            }
        }),
        ("the first sectors", |path| fill(path, 0, 20_000)),
        ("the header alone", |path| fill(path, 0, 512)),
        ("the state alone", |path| fill(path, SECTOR_SIZE, 512)),
        ("the footer", |path| {
            fill(path, size_of(path) - 2 * SECTOR_SIZE, 8_192);
        }),
        ("the second half", |path| {
            open(path).set_len(size_of(path) / 2).unwrap();
        }),
        ("all of it", |path| fs::remove_file(path).unwrap()),
    ];
    for (what, corrupt) in corruptions {
        corrupt(&first);
        let bad = verified(&node, "", 4);
        assert_eq!(bad["sound"], false, "{what}");
        let repaired = verified(&node, &donors, 0);
        assert_eq!(files(&repaired, "mended"), ["log-1/segment-00000000"], "{what}");
        assert_eq!(files(&repaired, "not_mended"), [""; 0], "{what}");
        verified(&node, "", 0);
    }

    without_donors(&node, &first);
    let mut in_use = verify(&home.path().join(&dev.nodes[0].0), &donors);
    exits(&mut in_use, "", 5, "is in use by another process");
    kill_during_repair(&node, &first, &donors);

    // Damage the active segment near its start, since its end may not be checkpointed.
    fill(&second, grown / 8, 9_000);
    let repaired = verified(&node, &donors, 0);
    assert_eq!(files(&repaired, "mended"), ["log-1/segment-00000001"]);
    // Deleting it loses its state snapshot, which the new header marks as absent.
    fs::remove_file(&second).unwrap();
    let repaired = verified(&node, &donors, 0);
    assert_eq!(files(&repaired, "mended"), ["log-1/segment-00000001"]);

    // The node starts and becomes healthy.
    serve_while(&dev, &node, || {});
    assert_eq!(dev.end(Signal::TERM), Some(0));
}

/// Restarts a node, calls `run`, and stops the node once the cluster is healthy.
fn serve_while(dev: &Dev, node: &Path, run: impl FnOnce()) {
    let served = Served::start(node);
    dev.await_status(0);
    run();
    dev.await_status(0);
    served.end();
}

/// The first segment of a trimmed log holds the only local copy of its start and state snapshot.
#[test]
fn a_trimmed_logs_missing_first_segment_is_rebuilt() {
    let home = tempdir();
    let dev = Dev::start_sparse(home.path(), 3, &["--processes"]);
    fill_first_segment(&dev, home.path());
    // The second segment must reach beyond the trim, or it is deleted with the first.
    for (name, ..) in &dev.nodes {
        let segment = |number| home.path().join(format!("{name}/log-1/segment-{number:08}"));
        await_growth(&segment(1), 1);
        await_growth(&segment(1), 18_800 * 1024 - size_of(&segment(0)));
    }
    dev.run("log trim log-0 --before 17000 --yes");
    dev.await_status(0);
    let await_deletion = |name: &str, number: u32| {
        let path = home.path().join(format!("{name}/log-1/segment-{number:08}"));
        eventually("the trimmed segment is deleted", || !path.exists());
    };
    // Pick the node whose first segment starts last, so that the others have all its blocks.
    let begins_at = |name: &String| {
        let node = home.path().join(name);
        await_deletion(name, 0);
        let found = feed(ringwood("").args(["inspect", "-o", "json"]).arg(&node), b"");
        number(&json(&found)["logs"][0]["segments"][0]["first_index"])
    };
    let last = dev.nodes.iter().max_by_key(|(name, ..)| begins_at(name));
    let (name, _, pid) = last.unwrap();
    let others = dev.nodes.iter().filter(|(other, ..)| other != name);
    let donors: Vec<&str> = others.map(|(_, address, _)| address.as_str()).collect();
    let donors = donors.join(",");
    let node = home.path().join(name);
    let segment = |number: u32| node.join(format!("log-1/segment-{number:08}"));
    kill_process(*pid, Signal::KILL).unwrap();
    await_death(*pid);
    let repair_first = |corrupt: Corruption| {
        corrupt(&segment(1));
        verified(&node, "", 4);
        let repaired = verified(&node, &donors, 0);
        assert_eq!(files(&repaired, "mended"), ["log-1/segment-00000001"]);
        verified(&node, "", 0);
    };
    let delete: Corruption = |path| fs::remove_file(path).unwrap();
    // Destroys both copies of the snapshot, and keeps the first header.
    let destroy_snapshot: Corruption = |path| fill(path, SECTOR_SIZE, 3 * SECTOR_SIZE as usize);
    // First while the segment is active, then after it is sealed.
    repair_first(delete);
    repair_first(destroy_snapshot);
    serve_while(&dev, &node, || {
        append(&dev, RECORD_COUNT);
        await_growth(&segment(2), 1);
    });
    verified(&node, "", 0);
    repair_first(delete);
    repair_first(destroy_snapshot);
    serve_while(&dev, &node, || {});
    // Once no peer has the snapshot, the repair fails, but the node still starts.
    dev.run("log trim log-0 --before 41000 --yes");
    for (donor, ..) in dev.nodes.iter().filter(|(other, ..)| other != name) {
        await_deletion(donor, 1);
    }
    destroy_snapshot(&segment(1));
    let left = verified(&node, &donors, 4);
    assert_eq!(files(&left, "not_mended"), ["log-1/segment-00000001"]);
    assert_eq!(files(&left, "mended"), [""; 0]);
    serve_while(&dev, &node, || {});
    assert_eq!(dev.end(Signal::TERM), Some(0));
}

/// Without a reachable node, the file is unchanged.
fn without_donors(node: &Path, segment: &PathBuf) {
    let whole = fs::read(segment).unwrap();
    fill(segment, 1 << 20, 9_000);
    let corrupted = fs::read(segment).unwrap();
    exits(verify(node, "127.0.0.1:1").arg("--dry-run"), "", 3, "fix");
    exits(&mut verify(node, "127.0.0.1:1"), "", 3, "\n  fix: ");
    assert!(fs::read(segment).unwrap() == corrupted);
    fs::write(segment, &whole).unwrap();
    verified(node, "", 0);
}

/// A killed repair leaves the old file or the new one, and can be repeated.
fn kill_during_repair(node: &Path, segment: &Path, donors: &str) {
    for delay_ms in [20, 120, 400] {
        for place in 1..20 {
            fill(segment, size_of(segment) / 20 * place, 9_000);
        }
        let repair = Served::spawn(&mut verify(node, donors));
        thread::sleep(Duration::from_millis(delay_ms));
        drop(repair);
        let found = feed(&mut verify(node, ""), b"");
        let code = found.status.code();
        assert!(code == Some(4) || code == Some(0), "{}", stderr(&found));
        let bad = files(&json(&found), "bad");
        assert!(bad.iter().all(|file| file == "log-1/segment-00000000"));
        verified(node, donors, 0);
    }
}
