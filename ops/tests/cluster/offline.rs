//! `inspect`, `verify` and `dump` on the files of a real node: running, stopped and corrupted.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use ringwood_testing::{
    Dev, Fleet, command, current, exits, feed, json, ringwood, setting, stderr, succeed, tempdir,
    wait_for,
};
use rustix::process::Signal;
use serde_json::Value;

use crate::rebuild::open;

/// Of 1 KiB each: enough for three segment writes, and few enough to stay in the journal too.
const RECORD_COUNT: u64 = 7_000;

pub(crate) fn run(args: &[&str], path: &Path) -> Output {
    feed(ringwood("").args(args).arg(path), b"")
}

/// Runs an offline command, checks its exit code, and returns its JSON document.
pub(crate) fn document(args: &[&str], path: &Path, code: i32) -> Value {
    let mut command = ringwood("");
    command.args(args).args(["-o", "json"]).arg(path);
    json(&exits(&mut command, "", code, ""))
}

/// The JSON lines that `dump` prints for a file.
pub(crate) fn dump(path: &Path) -> Vec<Value> {
    let text = succeed(command(current(), "dump -o json").arg(path), "");
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

pub(crate) fn number(value: &Value) -> u64 {
    let text = value.as_str().map_or_else(|| value.to_string(), ToString::to_string);
    text.parse().unwrap_or_else(|_| panic!("{value} is a number"))
}

pub(crate) fn flip(path: &Path, byte: u64) {
    let file = open(path);
    let mut value = [0];
    file.read_exact_at(&mut value, byte).unwrap();
    file.write_all_at(&[value[0] ^ 0x20], byte).unwrap();
}

/// Waits until a running node's checkpoint of its first log is past `offset`, and returns the
/// `inspect` document. Also retries if `inspect` takes a write in progress for damage.
pub(crate) fn await_checkpoint(node: &Path, offset: u64) -> Value {
    wait_for("a checkpoint covers the offset", || {
        let output = run(&["inspect", "-o", "json"], node);
        let inspected = json(&output);
        let next = &inspected["logs"][0]["checkpoint"]["next_offset"];
        (output.status.success() && !next.is_null() && number(next) > offset).then_some(inspected)
    })
}

/// Runs a node until some of its records are in a segment, stops it, and returns its directory.
fn stopped_node(home: &Path) -> PathBuf {
    let dev = Dev::start_sparse(home, 1, &[]);
    dev.run(&format!("append log-0 --count {RECORD_COUNT} --size 1KiB"));
    let node = home.join("node-1");

    // `inspect` works on a running node, and `verify` is refused.
    // With less than 2 MiB left in the journal, the stop interrupts no further write to the segment.
    let inspected = await_checkpoint(&node, RECORD_COUNT - 2_048);
    assert_eq!(number(&inspected["in_use_by"]), u64::from(dev.process.id()));
    let refused = run(&["verify"], &node);
    assert_eq!(refused.status.code(), Some(5), "{}", stderr(&refused));
    assert!(stderr(&refused).contains("is in use by another process"));
    assert!(stderr(&refused).contains("\n  fix: "));

    assert_eq!(dev.end(Signal::TERM), Some(0));
    node
}

#[test]
fn offline_tools_describe_a_stopped_node_and_locate_its_damage() {
    let home = tempdir();
    let node = stopped_node(home.path());
    // These two restore every file that they change.
    check_pins_and_marker(&node, &home.path().join("aside"));
    check_fifos(&node, &home.path().join("aside"));
    let segment = node.join("log-1/segment-00000000");
    let journal = node.join("journal-0");

    let verified = document(&["verify"], &node, 0);
    assert_eq!(
        (&verified["schema"], &verified["sound"]),
        (&"ringwood.verify/v1".into(), &true.into())
    );
    assert_eq!(verified["bad"], Value::Array(Vec::new()));
    let page = run(&["verify"], &node);
    assert!(String::from_utf8_lossy(&page.stdout).contains(": sound: node-1 of cluster"));

    let inspected = document(&["inspect"], &node, 0);
    assert_eq!(inspected["in_use_by"], Value::Null);
    let notes = inspected["notes"].to_string();
    assert!(!notes.contains("not a Ringwood file"), "{notes}");
    assert_eq!(inspected["node"]["name"], "node-1");
    let log = &inspected["logs"][0];
    assert_eq!((&log["log"], number(&log["end_offset"])), (&"log-0".into(), RECORD_COUNT));
    assert_eq!(log["vote"], "node-1");
    let in_segments = number(&log["checkpoint"]["next_offset"]);
    assert!(in_segments > RECORD_COUNT / 2, "{in_segments}");

    // The dump has each record once, in order.
    let records = run(&["dump", "--records", "-o", "json"], &segment);
    let text = String::from_utf8(records.stdout).unwrap();
    let lines = text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
    let offsets: Vec<u64> =
        lines.filter(|line| line["kind"] == "record").map(|line| number(&line["offset"])).collect();
    assert!(offsets.into_iter().eq(0..in_segments));

    // Corrupt one byte of a block in the segment.
    let blocks = dump(&segment);
    let block = blocks.iter().filter(|line| line["kind"] == "block").nth(3).unwrap();
    assert_eq!((&block["group"], &block["log"]), (&1.into(), &"log-0".into()));
    let byte = number(&block["byte"]) + 200;
    flip(&segment, byte);
    let bad = only_bad(&node);
    assert_eq!((&bad["log"], &bad["file"]), (&"log-0".into(), &"log-1/segment-00000000".into()));
    assert_eq!((&bad["byte"], number(&bad["size"])), (&block["byte"], number(&block["size"])));
    for name in ["first_offset", "end_offset"] {
        assert_eq!(bad[name], block[name], "{name}");
    }
    assert_eq!(document(&["inspect"], &segment, 4)["bad"].as_array().unwrap().len(), 1);
    let lines = run(&["dump"], &segment);
    let text = String::from_utf8_lossy(&lines.stdout).into_owned();
    assert_eq!(text.lines().filter(|line| line.contains("DAMAGED: ")).count(), 1);
    flip(&segment, byte);

    // Corrupt one byte of a block in the journal, in a flush that a later one records as durable.
    let items = dump(&journal);
    let block =
        items.iter().find(|line| line["kind"] == "block" && number(&line["first_offset"]) > 0);
    let block = block.unwrap();
    let byte = number(&block["byte"]) + 200;
    flip(&journal, byte);
    let bad = only_bad(&node);
    assert_eq!((&bad["log"], &bad["file"]), (&"log-0".into(), &"journal-0".into()));
    assert_eq!((&bad["byte"], &bad["first_offset"]), (&block["byte"], &block["first_offset"]));
    flip(&journal, byte);

    // Missing files, then a truncated segment.
    let away = node.join("away");
    for name in ["log-1/segment-00000000", "journal-2", "node.toml"] {
        fs::rename(node.join(name), &away).unwrap();
        exits(command(current(), "verify").arg(&node), "", 4, "");
        document(&["inspect"], &node, 4);
        fs::rename(&away, node.join(name)).unwrap();
    }
    let whole = fs::read(&segment).unwrap();
    fs::write(&segment, &whole[..whole.len() / 2]).unwrap();
    let bad = only_bad(&node);
    assert_eq!(number(&bad["end_offset"]), in_segments, "the damage does not reach the checkpoint");
    assert!(number(&bad["byte"]) <= whole.len() as u64 / 2);
    fs::write(&segment, &whole).unwrap();
    document(&["verify"], &node, 0);

    check_random_corruption(&segment, &whole);
    let journal = node.join("journal-0");
    assert_eq!(run(&["inspect"], &journal).status.code(), Some(0));
    fs::write(&journal, vec![0xA5; 1 << 20]).unwrap();
    assert_eq!(run(&["inspect"], &journal).status.code(), Some(4));
}

/// Runs `verify`, and returns the single problem that it must find.
fn only_bad(node: &Path) -> Value {
    let found = document(&["verify"], node, 4);
    let bad = found["bad"].as_array().unwrap();
    assert_eq!(bad.len(), 1, "{found:#}");
    assert_eq!(found["sound"], false);
    bad[0].clone()
}

/// The offline commands exit normally on randomly corrupted copies of a segment.
fn check_random_corruption(path: &Path, whole: &[u8]) {
    let mut random = fastrand::Rng::with_seed(1);
    let mut draw = move |bound: usize| random.usize(..bound);
    for round in 0..setting("CORRUPTION_ROUNDS", 3) {
        let mut image = whole[..whole.len().min(512 << 10)].to_vec();
        for _ in 0..20 {
            let from = draw(image.len() - 4096);
            let size = 1 + draw(4096);
            match round % 3 {
                0 => image[from..from + size].iter_mut().for_each(|byte| *byte = draw(256) as u8),
                1 => image.copy_within(from..from + size, 0),
                _ => image[from] ^= 1 << draw(8),
            }
        }
        fs::write(path, &image).unwrap();
        for args in ["dump", "dump --records", "dump -o json"] {
            succeed(command(current(), args).arg(path), "");
        }
        let output = run(&["inspect"], path);
        assert!([0, 4].contains(&output.status.code().unwrap()), "{}", stderr(&output));
        let node = path.parent().and_then(Path::parent).unwrap();
        document(&["verify"], node, 4);
    }
}

/// Each of these files holds two copies. One corrupt copy gets a note, and two are damage.
fn check_pins_and_marker(node: &Path, aside: &Path) {
    for name in ["pins", "journal.persist"] {
        let path = node.join(name);
        let assert_damaged_sector = |sector: u32| {
            let torn = document(&["verify"], node, 0);
            let expected = format!("{name}: the copy in sector {sector} is damaged");
            assert!(torn["notes"].to_string().contains(&expected), "{torn:#}");
            let inspected = document(&["inspect"], &path, 0);
            assert_eq!(inspected["damaged_sectors"], serde_json::json!([sector]));
            assert!(number(&inspected["life"]) > 0, "{inspected:#}");
        };
        let inspected = document(&["inspect"], &path, 0);
        assert_eq!(inspected["damaged_sectors"], serde_json::json!([]));
        assert!(
            inspected["starts"][0]["life"] == inspected["life"]
                || number(&inspected["durable_through"]["lsn"]) > 0
        );
        flip(&path, 40);
        assert_damaged_sector(0);
        flip(&path, 4096 + 40);
        let bad = only_bad(node);
        assert_eq!((&bad["file"], number(&bad["size"])), (&name.into(), 8192));
        document(&["inspect"], &path, 4);
        flip(&path, 40);
        assert_damaged_sector(1);
        flip(&path, 4096 + 40);
        // A node that has run must have both files.
        fs::rename(&path, aside).unwrap();
        let bad = only_bad(node);
        assert_eq!((&bad["file"], number(&bad["size"])), (&name.into(), 0));
        let what = bad["what"].as_str().unwrap();
        assert!(what.starts_with("the file is missing; it records"), "{what}");
        fs::rename(aside, &path).unwrap();
        document(&["verify"], node, 0);
    }
}

/// A FIFO in place of a data file is reported as damage, and does not block the command.
fn check_fifos(node: &Path, aside: &Path) {
    for name in ["journal-0", "pins", "log-1/segment-00000000"] {
        let path = node.join(name);
        fs::rename(&path, aside).unwrap();
        succeed(Command::new("mkfifo").arg(&path), "");
        let found = document(&["verify"], node, 4);
        let bad = found["bad"].as_array().unwrap();
        assert!(bad.iter().any(|bad| bad["file"] == name), "{found:#}");
        assert_eq!(run(&["dump"], &path).status.code(), Some(5), "{name}");
        fs::remove_file(&path).unwrap();
        fs::rename(aside, &path).unwrap();
    }
    document(&["verify"], node, 0);
}

#[test]
fn a_directory_that_has_never_been_served_verifies() {
    let fleet = Fleet::init(1, "");
    let found = document(&["verify"], &fleet.dir("n1"), 0);
    assert!(found["notes"].to_string().contains("the node has never run"));
}
