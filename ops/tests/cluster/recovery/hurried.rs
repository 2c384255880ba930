//! An operator repeats, skips and reorders the manual's steps for a lost quorum and for lost blocks.
//! `OPERATOR_SEED` is the first seed, and `OPERATOR_SEEDS` their number.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::BufRead;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use fastrand::Rng;
use ringwood_testing::{Fleet, Served, eventually, feed, setting, wait_for};
use serde_json::Value;

use crate::offline::{dump, flip, number};

#[derive(Clone, Copy, Debug)]
enum Step {
    Start(&'static str),
    Stop(&'static str),
    /// On the first node, keeping the second.
    Recover(&'static str, Option<&'static str>),
    Append(&'static str),
    Scrub,
    /// Returns the node's intact shared file.
    PutBack(&'static str),
}

use Step::{Append, PutBack, Recover, Scrub, Start, Stop};

fn seeds(count: usize) -> impl Iterator<Item = Rng> {
    let seeds = (setting("OPERATOR_SEED", 0) as u64..).take(setting("OPERATOR_SEEDS", count));
    seeds.inspect(|seed| println!("OPERATOR_SEED={seed}")).map(Rng::with_seed)
}

/// Skips some steps, repeats some at any later time, and exchanges some.
fn in_a_hurry(rng: &mut Rng, manual: &[Step]) -> Vec<Step> {
    let mut steps = manual.to_vec();
    for _ in 0..rng.usize(1..5) {
        let at = rng.usize(..steps.len() - 1);
        match rng.u8(..4) {
            0 => _ = steps.remove(at),
            1 => steps.swap(at, at + 1),
            _ => steps.insert(rng.usize(at..=steps.len()), steps[at]),
        }
    }
    println!("{steps:?}");
    steps
}

/// The node may refuse to start, or stop later.
fn start(fleet: &mut Fleet, name: &str) {
    fleet.running.retain(|_, node| node.0.try_wait().unwrap().is_none());
    if !fleet.running.contains_key(name) {
        let mut serve = fleet.command(&format!("serve {name} --spin never"));
        let (node, mut stdout) = Served::spawn(serve.stderr(Stdio::null()));
        stdout.read_line(&mut String::new()).unwrap();
        fleet.running.insert(name.into(), node);
    }
}

fn list(directory: &Path) -> Vec<PathBuf> {
    let entries = directory.read_dir().into_iter().flatten().flatten();
    Vec::from_iter(BTreeSet::from_iter(entries.map(|it| it.path())))
}

pub(super) fn entries(node: &Path) -> Vec<PathBuf> {
    list(&node.join("set-aside"))
}

/// The records of a stopped node. Each begins with its log's name. The journal also has those of deleted replicas.
fn records_in(fleet: &Fleet, dir: &Path) -> BTreeSet<String> {
    let logs = fleet.json(&format!("inspect {}", dir.display()))["logs"].clone();
    let holds = |text: &str, offset: &Value| {
        let is_own = |log: &&Value| text.split(' ').next() == log["log"].as_str();
        let ends = logs.as_array().unwrap().iter().filter(is_own).map(|it| &it["end_offset"]);
        ends.filter(|it| !it.is_null()).any(|end| number(offset) < number(end))
    };
    let lines = fleet.run(&format!("dump {}/journal-0 --records -o json", dir.display()));
    let lines = lines.lines().map(|it| serde_json::from_str::<Value>(it).unwrap());
    let text = |line: Value| {
        let text = line["bytes"].as_str().filter(|_| line["kind"] == "record")?;
        holds(text, &line["offset"]).then(|| text.to_owned())
    };
    lines.filter_map(text).collect()
}

#[test]
fn a_hurried_recovery_keeps_every_record_of_the_survivors() {
    for mut rng in seeds(3) {
        let mut fleet = Fleet::start(5, "--logs a --shards 1");
        fleet.change("log alter a --replicas 5");
        fleet.feed("append a", "a on all\n");
        fleet.await_health();
        // n1 misses records, and perhaps a log.
        fleet.kill("n1");
        fleet.feed("append a", "a without n1\n");
        if rng.u8(..3) == 0 {
            fleet.run("log create b --replicas 4");
            fleet.feed("append b", "b without n1\n");
        }
        fleet.running.clear();
        let survivors = ["n1", "n2"].map(|it| fleet.dir(it));
        let mut expected =
            BTreeSet::from_iter(survivors.iter().flat_map(|it| records_in(&fleet, it)));

        assert!(expected.contains("a on all"));

        let [chosen, other] = [["n1", "n2"], ["n1", "n2"], ["n2", "n1"]][rng.usize(..3)];
        let mut manual = vec![Recover(chosen, Some(other)), Start(chosen), Append(chosen)];
        manual.extend([Start(other), Append(other), Stop(chosen), Stop(other)]);
        let mistakes = [Recover(chosen, None), Recover(other, None), Recover(other, Some(chosen))];
        if let Some(mistake) = mistakes.get(rng.usize(..6)) {
            manual.insert(rng.usize(..manual.len()), *mistake);
        }
        let mut steps = in_a_hurry(&mut rng, &manual);
        steps.extend([Start(chosen), Start(other), Append(chosen), Append(other)]);
        for (count, step) in steps.into_iter().enumerate() {
            match step {
                Start(name) => start(&mut fleet, name),
                Stop(name) => _ = fleet.running.remove(name),
                Recover(name, keep) => {
                    let keep = keep.map(|it| format!("--keep {it}")).unwrap_or_default();
                    fleet.output(&format!("recover {name} {keep} --yes"));
                }
                Append(name) => {
                    let (record, at) = (format!("a step {count}"), &fleet.addresses[name]);
                    let mut append =
                        fleet.command(&format!("append a --endpoints {at} --timeout 3s"));
                    if feed(&mut append, record.as_bytes()).status.success() {
                        expected.insert(record);
                    }
                }
                Scrub | PutBack(_) => unreachable!("no block is lost"),
            }
        }
        eventually("one history is left", || {
            fleet.running.retain(|_, node| node.0.try_wait().unwrap().is_none());
            let members = |name: &String| {
                let list = format!("member list -o json --endpoints {}", fleet.addresses[name]);
                // The node may be stopping.
                let list: Value = serde_json::from_slice(&fleet.output(&list).stdout).ok()?;
                Some(Vec::from_iter(
                    list["members"].as_array()?.iter().map(|it| it["name"].clone()),
                ))
            };
            let lists = Vec::from_iter(fleet.running.keys().map(members));
            lists.iter().all(|it| it.is_some() && *it == lists[0])
        });
        fleet.running.clear();
        for dir in survivors.iter().flat_map(|it| entries(it).into_iter().chain([it.clone()])) {
            if dir.extension().is_none() {
                expected = &expected - &records_in(&fleet, &dir);
            }
        }
        assert!(expected.is_empty(), "these records are gone: {expected:?}");
    }
}

/// The positions of the first log's blocks in a file, by their first offset.
fn blocks_in(file: &Path) -> BTreeMap<u64, u64> {
    let is_wanted = |it: &&Value| it["kind"] == "block" && number(&it["group"]) == 1;
    let place = |it: &Value| (number(&it["first_offset"]), number(&it["byte"]));
    dump(file).iter().filter(is_wanted).map(place).collect()
}

#[test]
fn files_that_are_put_back_in_a_hurry_restore_lost_blocks() {
    const NAMES: [&str; 2] = ["n1", "n2"];
    for mut rng in seeds(1) {
        let mut fleet = Fleet::start(2, "--logs a --shards 1");
        let shared = |name| list(&fleet.dir(name).join("shared")).into_iter().next();
        let files = wait_for("both nodes have shared a file", || {
            let files = shared("n1").zip(shared("n2"));
            fleet.run("append a --count 800 --size 32KiB");
            files.map(<[_; 2]>::from)
        });
        let records = fleet.run("read a");
        fleet.running.clear();
        // Each node lacks a block of its own, and one that the other lacks too.
        let blocks = files.each_ref().map(|it| blocks_in(it));
        let common = Vec::from_iter(blocks[0].keys().filter(|it| blocks[1].contains_key(it)));
        let intact = |name: &str| fleet.dir(&format!("{name}.intact"));
        let returns =
            BTreeMap::from_iter((0..2).map(|it| (NAMES[it], (intact(NAMES[it]), &files[it]))));
        for (node, (intact, file)) in returns.values().enumerate() {
            fs::rename(file, intact).unwrap();
            fs::copy(intact, file).unwrap();
            for offset in [common[10], common[13 + 3 * node]] {
                flip(file, blocks[node][offset] + 200);
            }
        }

        let segments = NAMES.map(|name| fleet.dir(name).join("log-1/segment-00000000"));
        let inodes = || segments.each_ref().map(|it| it.metadata().unwrap().ino());
        let damaged = inodes();
        NAMES.iter().for_each(|name| fleet.serve(name, ""));
        eventually("both nodes have given the block up", || {
            fleet.output("scrub --wait");
            inodes().iter().zip(damaged).all(|(now, old)| *now != old)
        });

        let manual = [Stop("n1"), PutBack("n1"), Start("n1"), Append("n1"), Scrub];
        let mut steps = in_a_hurry(&mut rng, &manual);
        steps.extend([PutBack(NAMES[rng.usize(..2)]), Stop("n1"), Stop("n2")]);
        for step in steps {
            match step {
                Start(name) => start(&mut fleet, name),
                Stop(name) => _ = fleet.running.remove(name),
                Append(_) => _ = fleet.output("append a --count 1 --timeout 3s"),
                Scrub => _ = fleet.output("scrub"),
                // The second time, the file is gone.
                PutBack(name) => _ = fs::rename(&returns[name].0, returns[name].1),
                Recover(..) => unreachable!("no node is lost"),
            }
        }
        NAMES.iter().for_each(|name| fleet.serve(name, ""));
        eventually("all records are readable", || {
            fleet.output("read a").stdout.starts_with(records.as_bytes())
        });
    }
}

#[test]
fn a_table_that_is_put_back_after_a_rebuild_restores_lost_blocks() {
    for suffixes in [&["table"][..], &["table", "journal"]] {
        let mut fleet = Fleet::start(1, "--logs a --shards 1");
        let shared = fleet.dir("n1/shared");
        wait_for("the node has shared two files", || {
            fleet.run("append a --count 800 --size 32KiB");
            (list(&shared).len() >= 4).then_some(())
        });
        let records = fleet.run("read a");
        fleet.running.clear();
        let oldest = list(&shared).remove(0);
        let files = suffixes.iter().map(|it| (oldest.with_extension(it), fleet.dir(it)));
        let files = Vec::from_iter(files);
        files.iter().for_each(|(place, away)| fs::rename(place, away).unwrap());

        fleet.serve("n1", "");
        eventually("the node has given the blocks up", || {
            fleet.output("scrub --wait");
            !entries(&fleet.dir("n1")).is_empty()
        });
        fleet.await_alarm("are lost in segment 0");
        for (place, away) in files {
            fleet.running.clear();
            fs::rename(away, place).unwrap();
            fleet.serve("n1", "");
        }
        eventually("all records are readable", || {
            fleet.output("read a").stdout == records.as_bytes()
        });
    }
}
