//! Growing a cluster, and nodes with little disk space.

use ringwood_testing::file_system::file_systems_of_size;
use ringwood_testing::{Fleet, eventually, start, tempdir};
use serde_json::{Value, json};

#[test]
fn one_node_becomes_three_without_depending_on_the_second() {
    let mut fleet = Fleet::start(1, "--logs a");
    fleet.run("log create b");
    fleet.feed("append a", "one\n");
    fleet.feed("append b", "two\n");
    fleet.join("n2", "");
    fleet.change("member add n2");
    assert_eq!(fleet.members("replicas"), [2, 0]);
    fleet.destroy("n2");
    fleet.change("member remove n2");

    fleet.run("log create solo --replicas 1 --wait");
    let status = fleet.run("status");
    assert!(status.contains("warning: a, b have 1 of 3 replicas; add 2 nodes"), "{status}");
    assert_eq!(fleet.column("log list", "logs", "wanted_replicas"), [3, 3, 1]);
    assert!(fleet.run("log describe b").contains("replicas: 1 of 3"));

    for name in ["n3", "n4"] {
        fleet.join(name, "");
        fleet.change(&format!("member add {name}"));
    }
    assert_eq!(fleet.members("replicas"), [3, 2, 2]);
    assert_eq!(fleet.members("catalog"), [true; 3]);
    assert_eq!(fleet.json("status")["logs_below_count"], json!([]));
    fleet.destroy("n1");
    assert_eq!(fleet.run("read a") + &fleet.run("read b"), "one\ntwo\n");
    fleet.change("log delete solo");
}

#[test]
fn a_small_disk_is_reported_avoided_and_never_planned_to_overflow() {
    let images = tempdir();
    let Some(disks) = file_systems_of_size(images.path(), 1, 380 << 20) else {
        return;
    };
    let mut fleet = Fleet::start(1, "--logs big,small");
    std::os::unix::fs::symlink(images.path().join("node-1"), fleet.dir("n2")).unwrap();
    fleet.register("n2", "");
    // Unlike `Fleet::serve`, this allocates the journal.
    let served = start(&mut fleet.command("serve n2 --spin never"));
    fleet.running.insert("n2".into(), served);
    let mut disk = Value::Null;
    eventually("n2 reports its disk", || {
        disk = fleet.json("status")["disks"][1].clone();
        disk["nearly_full"] == true
    });
    assert!(fleet.run("status").contains("the disk of n2 has only"));

    let available: u64 = disk["available_bytes"].as_str().unwrap().parse().unwrap();
    fleet.run(&format!("append big --count {} --size 64KiB --timeout 120s", available >> 16));
    fleet.fails(5, "member replace n1 n2 --yes", "of free disk space");
    fleet.change("member add n2");
    fleet.fails(5, "log alter big --replicas 2 --yes", "of free disk space");
    fleet.run("log create new --replicas 1");
    assert_eq!(fleet.members("replicas"), [3, 0]);

    // The disk fills after the plan is made. A directory in place of n2's catalog file holds the move
    // back until then.
    fleet.change("log delete big");
    let blocker = fleet.dir("n2").join("catalog");
    std::fs::remove_file(&blocker).unwrap();
    std::fs::create_dir(&blocker).unwrap();
    fleet.run("member replace n1 n2 --yes");
    disks[0].fill();
    fleet.fails(6, "op watch --timeout 1s", "for n2, whose disk is full");
    fleet.change("op cancel");
    fleet.change("member remove n2");
}
