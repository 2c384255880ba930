//! The documented procedures for recovering from a lost quorum, and for restoring a backup.

mod hurried;
mod outsiders;
mod room;

use ringwood_testing::{Fleet, command, eventually, succeed};

use crate::offline::{await_checkpoint, dump, flip, number};

#[test]
fn one_survivor_restarts_the_cluster_and_the_old_majority_is_shut_out() {
    let mut fleet = Fleet::start(3, "--logs a");
    fleet.run("log create b");
    fleet.feed("append b", "one\ntwo\n");
    fleet.await_health();
    // An acknowledgement needs only two nodes, and n1 is killed next.
    eventually("all nodes have stored both records", || {
        let durable = fleet.column("log describe b", "replicas", "durable");
        durable.iter().all(|it| it.is_string() && *it == durable[0])
    });
    fleet.fails(5, "recover n1 --confirm c", "in use");
    fleet.kill("n1");
    fleet.feed("append b", "lost\n");
    let token = |fleet: &Fleet| number(&fleet.json("lease acquire job --holder h")["token"]);
    let old_token = token(&fleet);
    fleet.fails(5, "recover n1 --confirm c", "still running");
    fleet.running.clear();
    let plan = fleet.run("recover n1 --dry-run");
    assert!(plan.contains("records from offset 2 on") && plan.contains("deleted users"));
    fleet.fails(5, "recover n1", "not the cluster's name");
    fleet.feed("recover n1", "c\n");
    fleet.serve("n1", "");
    fleet.feed("append b", "three\n");
    fleet.await_health();
    assert!(token(&fleet) > old_token);
    assert!(fleet.run("status").contains("a, b have 1 of 3 replicas"));

    for name in ["n2", "n3"] {
        fleet.fails(5, &format!("serve {name}"), "recovered without this node");
        assert_eq!(fleet.json(&format!("inspect {name}"))["logs"][1]["end_offset"], "3");
    }
    fleet.join("n4", "");
    fleet.join("n5", "");
    fleet.change("member add n4 n5");
    assert_eq!(fleet.members("replicas"), [2; 3]);

    // Two survivors are a majority, so this loses nothing.
    fleet.await_health();
    fleet.running.clear();
    fleet.fails(5, "serve n2", "recovered without this node");
    assert!(fleet.run("recover n4 --keep n5 --confirm c").contains("lose nothing: 2"));
    fleet.serve("n5", "");
    fleet.serve("n4", "");
    eventually("n5 follows", || {
        fleet.column(
            &format!("member list --endpoints {}", fleet.addresses["n5"]),
            "members",
            "name",
        ) == ["n4", "n5"]
    });
    fleet.await_health();
    assert_eq!(fleet.run("read b"), "one\ntwo\nthree\n");
}

#[test]
fn a_recovery_does_not_delete_records_that_the_survivors_hold() {
    let mut fleet = Fleet::start(4, "--logs a,b");
    fleet.change("log alter b --retain-for 1h");
    fleet.change("log create c --replicas 4 --compact");
    fleet.run("topic create t --partitions 8 --replicas 1");
    fleet.run("append a --count 14000 --size 500");
    for name in ["n1", "n2"] {
        await_checkpoint(&fleet.dir(name), 4000);
    }
    fleet.running.clear();
    let recover = "recover n1 --keep n2 --yes";
    let journal = fleet.dir("n1").join("journal-0");
    let block = dump(&journal)
        .into_iter()
        .find(|line| line["kind"] == "block" && number(&line["first_offset"]) > 100);
    let byte = number(&block.unwrap()["byte"]) + 200;
    flip(&journal, byte);
    fleet.fails(5, recover, "replicas are damaged");
    flip(&journal, byte);

    flip(&fleet.dir("n1").join("log-1/segment-00000000"), 1 << 20);
    fleet.fails(5, recover, "replicas are damaged");
    let plan = fleet.run(&format!("{recover} --accept-damage --dry-run"));
    for text in ["set aside on n2", "segment-00000000", "ringwood log alter c --compact\n"] {
        assert!(plan.contains(text), "{plan}");
    }

    fleet.serve("n2", "");
    let donor = &fleet.addresses["n2"];
    fleet.run(&format!("verify n1 --repair-from {donor}"));
    fleet.running.clear();
    let plan = fleet.run(recover);
    assert!(plan.contains("ringwood log alter b --retain-for 1h\n"), "{plan}");
    fleet.serve("n1", "");
    fleet.serve("n2", "");
    fleet.await_health();
    assert_eq!(fleet.run("read a -o json").lines().count(), 14000);
    let (_, lost) = plan.split_once("'ringwood log create ").expect(&plan);
    fleet.run(&format!("log create {}", lost.split_once('\'').unwrap().0));
    assert_eq!(fleet.column("topic describe t", "partitions", "leader").len(), 8);
    fleet.running.clear();
    assert!(!fleet.run("recover n1 --dry-run").contains("log alter"));
}

/// Replaces a stopped node's directory with the first state that it has set aside, as the manual says.
fn put_back(fleet: &Fleet, name: &str) {
    let entry = &hurried::entries(&fleet.dir(name))[0];
    fleet.fails(5, &format!("serve {}", entry.display()), "was set aside");
    succeed(command("cp", "-a").arg(entry).arg(fleet.dir("copy")), "");
    std::fs::remove_file(fleet.dir("copy/excluded")).unwrap();
    std::fs::remove_dir_all(fleet.dir(name)).unwrap();
    std::fs::rename(fleet.dir("copy"), fleet.dir(name)).unwrap();
    fleet.run(&format!("verify {name}"));
}

#[test]
fn a_second_recovery_stops_before_it_accepts_a_record() {
    let mut fleet = Fleet::start(4, "--logs a");
    fleet.await_health();
    fleet.running.clear();
    fleet.run("recover n1 --keep n2 --yes");
    fleet.run("recover n2 --keep n1 --yes");
    let last_index = |fleet: &Fleet| fleet.json("inspect n2")["logs"][0]["last_index"].clone();
    let before = last_index(&fleet);
    fleet.serve("n1", "");
    fleet.feed("append a", "one\n");
    fleet.fails(5, "serve n2", "the other recovery continues");
    assert!(!before.is_null() && last_index(&fleet) == before);

    put_back(&fleet, "n2");
    fleet.serve("n2", "");
    fleet.await_health();
    fleet.feed("append a", "two\n");
    assert_eq!(fleet.run("read a"), "one\ntwo\n");
}

#[test]
fn a_recovery_is_undone_with_what_the_survivors_have_set_aside() {
    let mut fleet = Fleet::start(5, "--logs a --shards 2");
    fleet.change("log create b --replicas 5");
    fleet.await_health();
    fleet.kill("n1");
    fleet.feed("append b", "only on n2\n");
    eventually("n2 has the record", || {
        fleet.json("inspect n2").to_string().contains(r#""end_offset":"1""#)
    });
    fleet.running.clear();
    // The second run replaces the first.
    fleet.run("recover n1 --yes");
    fleet.run("recover n1 --keep n2 --yes");
    assert_eq!(hurried::entries(&fleet.dir("n1")).len(), 1);
    fleet.serve("n2", "");
    fleet.serve("n1", "");
    fleet.await_health();
    assert_eq!(fleet.run("read b"), "");
    eventually("status shows the sizes", || {
        let sizes = fleet.column("status", "disks", "set_aside_bytes");
        sizes.len() == 2 && sizes.iter().all(serde_json::Value::is_string)
    });

    fleet.running.clear();
    ["n1", "n2"].iter().for_each(|name| put_back(&fleet, name));
    fleet.run("recover n2 --keep n1 --yes");
    fleet.serve("n2", "");
    fleet.serve("n1", "");
    fleet.await_records("b", "only on n2\n");
}

#[test]
fn another_history_stops_when_one_of_its_nodes_is_reached() {
    let mut fleet = Fleet::start(5, "--logs a");
    fleet.await_health();
    fleet.running.clear();
    fleet.run("recover n1 --yes");
    fleet.run("recover n2 --yes");
    // The recovered node can reach n2 and n3, and none can reach it.
    let mut voters = fleet.addresses.clone();
    for name in ["n1", "n4", "n5"] {
        voters.insert(name.into(), ringwood_testing::unused_address());
    }
    let elsewhere = Vec::from_iter(voters.iter().map(|(name, at)| format!("{name}={at}")));
    fleet.addresses.insert("n1".into(), voters["n1"].clone());
    fleet.serve("n1", &format!("--voters {}", elsewhere.join(",")));
    fleet.feed("append a", "one\n");
    for name in ["n2", "n4", "n3"] {
        fleet.serve(name, "");
    }
    for name in ["n2", "n3", "n4"] {
        assert_eq!(fleet.running.get_mut(name).unwrap().await_exit(), Some(5));
    }
}

#[test]
fn a_further_recovery_counts_the_voters_that_a_log_has_not_removed_yet() {
    let mut fleet = Fleet::start(5, "--logs a");
    fleet.await_health();
    fleet.running.clear();
    fleet.run("recover n1 --keep n2,n3 --yes");
    // Without the earlier state, the next recovery starts from this one.
    std::fs::remove_dir_all(fleet.dir("n1/set-aside")).unwrap();
    let plan = fleet.run("recover n1 --keep n2 --yes");
    assert!(plan.contains("lose nothing: 0"), "{plan}");
    fleet.serve("n1", "");
    fleet.feed("append a", "one\n");
}

#[test]
fn a_kept_node_that_starts_first_does_not_apply_a_lifted_limit() {
    let mut fleet = Fleet::start(2, "--logs a");
    fleet.change("log create b c --replicas 1 --retain-for 4s");
    fleet.await_health();
    for log in ["b", "c"] {
        fleet.feed(&format!("append {log}"), "kept\n");
    }
    fleet.running.clear();
    fleet.run("recover n1 --keep n2 --yes");
    fleet.serve("n2", "");
    fleet.await_alarm("wait until this node has read the catalog");
    // Retention is checked once a second.
    std::thread::sleep(std::time::Duration::from_secs(2));
    fleet.serve("n1", "");
    fleet.await_health();
    assert_eq!([fleet.run("read b"), fleet.run("read c")], ["kept\n"; 2]);
}

#[test]
fn a_recovery_lifts_all_limits_and_prints_the_commands_that_set_them_again() {
    let mut fleet = Fleet::start(1, "--logs a");
    fleet.run("log create b --retain-for 90min --retain-size 1GB");
    fleet.run("topic create t -p 2 -c retention.ms=6min -c cleanup.policy=compact,delete");
    fleet.run("topic create trimmable -c cleanup.policy=compact,delete");
    let limits =
        |fleet: &Fleet| ["retention", "compaction"].map(|it| fleet.column("log list", "logs", it));
    let before = limits(&fleet);
    fleet.run("topic create uneven -p 2");
    fleet.run("log delete uneven-1 --yes");
    fleet.run("log create uneven-1 --retain-for 5s");
    fleet.running.clear();
    let plan = fleet.run("recover n1 --yes");
    assert!(
        plan.contains("topic uneven differed") && plan.contains("uneven-1 had --retain-for 5s")
    );
    assert!(plan.contains("trimmable -c cleanup.policy=compact,delete\n"), "{plan}");
    fleet.serve("n1", "");
    fleet.await_health();
    assert!(!fleet.run("log list").contains("compacted"));
    assert_eq!(fleet.json("topic describe t")["settings"], serde_json::json!({}));

    let commands = Vec::from_iter(plan.lines().filter_map(|it| it.strip_prefix("  ringwood ")));
    assert_eq!(commands.len(), 3, "{plan}");
    fleet.run("topic delete uneven --yes");
    for command in commands {
        fleet.change(command);
    }
    assert_eq!(limits(&fleet), before);
}

#[test]
fn a_cluster_grows_without_a_log_that_has_lost_a_block() {
    let mut fleet = Fleet::start(1, "--logs a,b");
    fleet.run("append a --count 14000 --size 500");
    await_checkpoint(&fleet.dir("n1"), 4000);
    fleet.running.clear();
    flip(&fleet.dir("n1").join("log-1/segment-00000000"), 1 << 20);
    fleet.serve("n1", "");
    fleet.run("scrub");
    fleet.await_alarm("are lost in segment 0");
    fleet.join("n2", "");
    fleet.join("n3", "");
    let cause = "a cannot get a new replica";
    let plan = fleet.run("member add n2 n3 --dry-run");
    assert!(plan.contains(cause), "{plan}");
    fleet.change("member add n2 n3");
    assert_eq!(fleet.members("replicas"), [2, 1, 1]);
    fleet.fails(5, "log alter a --replicas 3 --yes", cause);
    fleet.run("log trim a --before 4000 --yes");
    fleet.await_alarm("reads do not need these blocks");
}

#[test]
fn a_whole_cluster_is_backed_up_and_restored() {
    let names = ["n1", "n2", "n3"];
    let mut fleet = Fleet::start(3, "--logs a");
    fleet.run("log create kept");
    fleet.feed("append kept", "before\n");
    std::mem::take(&mut fleet.running).into_values().for_each(ringwood_testing::Served::end);
    succeed(command("tar", "cSf backup.tar n1 n2 n3").current_dir(fleet.dir("")), "");
    names.iter().for_each(|name| fleet.serve(name, ""));
    fleet.change("log delete kept");
    fleet.run("log create later");

    names.iter().for_each(|name| fleet.destroy(name));
    succeed(command("tar", "xf backup.tar").current_dir(fleet.dir("")), "");
    for name in names {
        fleet.run(&format!("verify {name}"));
        fleet.serve(name, "");
    }
    fleet.await_health();
    fleet.run("log create new");
    fleet.feed("append kept", "after\n");
    assert_eq!(fleet.column("log list", "logs", "name"), ["a", "kept", "new"]);
    assert_eq!(fleet.run("read kept"), "before\nafter\n");
}

#[test]
fn a_machine_that_is_left_from_an_undone_recovery_gives_way_to_the_next() {
    let mut fleet = Fleet::start(2, "--logs a --shards 1");
    fleet.await_health();
    fleet.running.clear();
    fleet.run("recover n1 --yes");
    fleet.serve("n1", "");
    fleet.join("n3", "");
    fleet.change("member add n3");
    fleet.running.clear();
    std::fs::rename(fleet.dir("n1"), fleet.dir("first")).unwrap();
    let earlier = hurried::entries(&fleet.dir("first")).remove(0);
    std::fs::rename(earlier, fleet.dir("n1")).unwrap();
    std::fs::remove_file(fleet.dir("n1/excluded")).unwrap();
    // Recoveries are dated in seconds.
    std::thread::sleep(std::time::Duration::from_secs(1));
    fleet.run("recover n1 --yes");
    fleet.serve("n1", "");
    fleet.feed("append a", "one\n");
    fleet.fails(5, "serve n3", "the other recovery continues");
    fleet.feed("append a", "two\n");
}
