//! Flips a byte in each data file of stopped nodes. Reads stay correct, and all checksums are valid
//! again after a restart and a scrub.

use std::fs;
use std::path::Path;

use ringwood_core::limits::SEGMENT_WRITE_SIZE;
use ringwood_testing::{Dev, Fleet, eventually, setting, tempdir};
use rustix::process::Signal;

use crate::offline::{await_checkpoint, document, dump, flip, number};

/// About 1 KiB each: enough for two segment writes, and few enough to stay in the journal too.
const LINE_COUNT: usize = 6_500;

fn lines() -> Vec<u8> {
    let line = |number: usize| {
        let filler = (0..900 + number % 200).map(move |at| b'a' + ((at * 7 + number) % 26) as u8);
        let number = format!("{number} ").into_bytes();
        number.into_iter().chain(filler).chain(*b"\n")
    };
    (0..LINE_COUNT).flat_map(line).collect()
}

/// The byte positions at which `dump` shows this kind of structure.
pub(crate) fn places(file: &Path, kind: &str) -> Vec<u64> {
    let pieces = dump(file).into_iter();
    let pieces = pieces.filter(|piece| piece["kind"] == kind);
    pieces.map(|piece| number(&piece["byte"])).collect()
}

/// Flips byte `inner` of the structure that is `part / parts` of the way through the file.
fn corrupt(file: &Path, kind: &str, part: usize, parts: usize, inner: u64) {
    let places = places(file, kind);
    assert!(places.len() > parts, "{} has too few", file.display());
    flip(file, places[places.len() * part / parts] + inner);
}

/// Waits until each node's checkpoint covers all but the last partial write, which means at least four
/// blocks. A node may delay that write for seconds, also after a restart.
fn await_segments(home: &Path, lines: &[u8]) {
    let mut size = 0;
    // A record's length takes four bytes, and its newline is not stored.
    let unwritten = lines.split_inclusive(|byte| *byte == b'\n').rev();
    let unwritten = unwritten.take_while(|line| {
        size += line.len() + 3;
        // Replicas stagger their writes by up to an eighth.
        size < SEGMENT_WRITE_SIZE * 9 / 8
    });
    let last_written = (LINE_COUNT - unwritten.count() - 1) as u64;
    for number in 1..=3 {
        await_checkpoint(&home.join(format!("node-{number}")), last_written);
    }
}

/// Starts the cluster, reads everything, scrubs, and stops it.
fn read_and_scrub(home: &Path, expected: &[u8]) {
    let dev = Dev::start(home, &[]);
    assert!(dev.output("read log-0").stdout == expected);
    dev.await_status(0);
    // A scrub can finish while its repairs are still running, so repeat it.
    eventually("a scrub leaves no damage", || dev.output("scrub --wait").status.success());
    dev.await_status(0);
    assert!(dev.output("read log-0").stdout == expected);
    await_segments(home, expected);
    assert_eq!(dev.end(Signal::TERM), Some(0));
}

#[test]
fn a_flipped_byte_in_every_file_changes_nothing_that_is_read() {
    let home = tempdir();
    let expected = lines();
    let dev = Dev::start_sparse(home.path(), 3, &[]);
    dev.feed("append log-0", str::from_utf8(&expected).unwrap());
    assert!(dev.output("read log-0").stdout == expected);
    let node = |number: usize| home.path().join(format!("node-{number}"));
    await_segments(home.path(), &expected);
    assert_eq!(dev.end(Signal::TERM), Some(0));
    for number in 1..=3 {
        document(&["verify"], &node(number), 0);
    }

    // Damage every file of one node, at new positions each round, including the last flush.
    for round in 0..setting("CORRUPTION_ROUNDS", 2).min(4) {
        let bad = node(1 + round % 3);
        let journal = bad.join("journal-0");
        let segment = bad.join("log-1/segment-00000000");
        match round {
            0 => flip(&journal, *places(&journal, "flush").last().unwrap() + 20),
            1 => corrupt(&journal, "flush", 1, 2, 9),
            2 => corrupt(&journal, "block", 2, 3, 400),
            _ => corrupt(&journal, "hard-state", 1, 2, 18),
        }
        match round {
            0 => flip(&segment, 44),
            1 => corrupt(&segment, "block", 1, 2, 300),
            2 => flip(&segment, 4096 + 8),
            _ => corrupt(&segment, "block", 0, 2, 20),
        }
        flip(&bad.join("journal.persist"), 4096 * (round as u64 % 2) + 30);
        flip(&bad.join("pins"), 4096 * (round as u64 / 2) + 40);
        let identity = fs::read_to_string(bad.join("node.toml")).unwrap();
        for (name, field) in [("node.toml", "incarnation"), ("node.toml.copy", "cluster_id")] {
            let at = identity.find(field).unwrap() + 18;
            flip(&bad.join(name), at as u64);
        }
        document(&["verify"], &bad, 4);
        read_and_scrub(home.path(), &expected);
        document(&["verify"], &bad, 0);
    }

    // Damage different blocks on all three nodes, so that no replica is complete.
    for number in 1..=3 {
        let (journal, segment) = (node(number).join("journal-0"), "log-1/segment-00000000");
        corrupt(&journal, "block", number - 1, 3, 500);
        corrupt(&node(number).join(segment), "block", number - 1, 3, 500);
        flip(&node(number).join("node.toml"), 300);
        document(&["verify"], &node(number), 4);
    }
    read_and_scrub(home.path(), &expected);
    for number in 1..=3 {
        document(&["verify"], &node(number), 0);
    }
    // A deleted segment is rebuilt.
    let segment = node(1).join("log-1/segment-00000000");
    let size = fs::metadata(&segment).unwrap().len();
    fs::remove_file(&segment).unwrap();
    read_and_scrub(home.path(), &expected);
    assert_eq!(fs::metadata(&segment).unwrap().len(), size);
    for number in 1..=3 {
        document(&["verify"], &node(number), 0);
    }
}

/// Puts a copy in a file's place, as an editor or a restore does.
fn replace_with_copy(path: &Path) {
    let copy = path.with_extension("copy");
    fs::copy(path, &copy).unwrap();
    fs::rename(copy, path).unwrap();
}

#[test]
fn a_scrub_notices_open_files_that_were_deleted_or_replaced() {
    let mut fleet = Fleet::start(1, "--shards 1 --logs a,b,c");
    for log in ["a", "b", "c"] {
        fleet.run(&format!("append {log} --count 6000 --size 500"));
    }
    let dir = fleet.dir("n1");
    let segment = |group: u32| dir.join(format!("log-{group}/segment-00000000"));
    eventually("the segments have blocks", || {
        (1..=3).all(|group| segment(group).metadata().is_ok_and(|it| it.len() > 1 << 20))
    });
    // This opens all segments.
    fleet.run("scrub --wait");
    fs::remove_file(segment(1)).unwrap();
    replace_with_copy(&segment(2));
    eventually("the scrub is clean", || fleet.succeeds("scrub --wait"));
    assert_eq!(number(&fleet.json("scrub --wait")["nodes"][0]["damage_found"]), 2);
    fleet.kill("n1");
    document(&["verify"], &dir, 0);
    fleet.serve("n1", "");
    fleet.await_health();
    assert_eq!(fleet.run("read a -o json").lines().count(), 6000);

    for name in ["journal-0", "pins"] {
        replace_with_copy(&dir.join(name));
        assert_eq!(fleet.output("scrub --wait").status.code(), Some(4));
        fleet.await_alarm(&format!("{name} is damaged"));
    }
}
