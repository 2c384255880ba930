//! Adding, removing and replacing real nodes.

use std::io::BufReader;
use std::process::Stdio;
use std::time::Duration;

use ringwood_testing::{Fleet, Served, eventually, next_line, setting, unused_address};
use rustix::process::Signal;
use serde_json::{Value, json};

#[test]
fn a_move_obeys_the_rate_limit_until_it_is_lifted() {
    let mut fleet = Fleet::start(1, "--logs big");
    // More than the leader keeps in memory.
    fleet.run("append big --count 1024 --size 64KiB");
    fleet.join("n2", "");
    fleet.fails(2, "cluster set --move-rate-limit 8Mb/s", "8Mbit for bits");
    fleet.fails(5, "cluster set --move-rate-limit 50B/s", "50B/s is below the minimum");
    fleet.change("cluster set --move-rate-limit 64kib/s");
    assert!(fleet.run("cluster show").contains("move-rate-limit: 64KiB/s"));
    fleet.kill("n1");
    fleet.serve("n1", "");
    fleet.await_health();
    assert_eq!(fleet.json("cluster show")["move_rate_limit"], "65536");
    let plan = fleet.run("member replace n1 n2 --yes");
    assert!(plan.contains("each node copies at most 64KiB/s"), "{plan}");
    let operation = || fleet.column("op list", "operations", "state").contains(&json!("running"));
    std::thread::sleep(Duration::from_secs(4));
    assert!(operation() && !fleet.dir("n2").join("log-1").exists(), "the copy is too fast");
    fleet.change("cluster set --move-rate-limit off");
    fleet
        .await_overview("the move ends", |it| it.operations.iter().all(|it| it.ended_at.is_some()));
    assert_eq!(fleet.json("cluster show")["move_rate_limit"], Value::Null);
    assert_eq!(fleet.members("name"), ["n2"]);
}

#[test]
fn three_nodes_become_three_others_under_load() {
    let mut fleet = Fleet::start(3, "--logs a,b,big");
    fleet.run("append big --count 4000 --size 1000");
    fleet.run("log trim big --before 1000 --yes");
    let big = fleet.run("read big --from 1000");
    let load = fleet.load(&["a", "b"]);
    for (old, new) in [("n1", "n4"), ("n2", "n5"), ("n3", "n6")] {
        fleet.join(new, "");
        assert_eq!(fleet.members("replicas"), [3, 3, 3, 0]);
        let plan = &fleet.json(&format!("member replace {old} {new} --dry-run"))["plan"];
        assert_eq!(plan["failures_tolerated"], json!({ "before": 1, "during": 1, "after": 1 }));
        assert!(plan["bytes"].as_str().unwrap().parse::<u64>().unwrap() > 2_000_000, "{plan}");
        assert_eq!(fleet.members("state"), ["active", "active", "active", "joining"]);
        fleet.change(&format!("member replace {old} {new}"));
        eventually("the old node deletes its data", || !fleet.dir(old).join("log-3").exists());
        assert_eq!(
            fleet.run(&format!("read a --count 1 --endpoints {}", fleet.addresses[old])),
            "0\n"
        );
        fleet.destroy(old);
    }
    assert_eq!(fleet.members("name"), ["n4", "n5", "n6"]);
    assert_eq!(fleet.column("op list", "operations", "state"), ["done"; 3]);
    assert!(fleet.run("member history").contains("replace n2 with n5"));
    for name in ["n4", "n5", "n6"] {
        fleet.kill(name);
        fleet.run(&format!("verify {name}"));
        fleet.serve(name, "");
    }
    fleet.await_health();
    load.finish(&fleet);
    assert!(fleet.run("read big --from 1000") == big);
}

#[test]
fn mistakes_are_refused_and_a_lost_disk_returns_under_its_name() {
    let mut fleet = Fleet::start(3, "--logs a");
    let load = fleet.load(&["a"]);
    fleet.fails(5, "member remove n3 --yes", "needs 3 nodes");
    fleet.fails(5, "member add n4 --yes", "has no node n4");
    fleet.fails(5, "member add n1 --yes", "already a member");
    fleet.fails(5, &fleet.join_args("x", "n1", &unused_address()), "named n1 is running");
    fleet.fails(5, &fleet.join_args("x", "n4", &fleet.addresses["n2"]), "address of n2");
    fleet.fails(5, &fleet.join_args("n1", "n4", &unused_address()), "not empty");
    fleet.register("n4", "");
    fleet.fails(5, "member add n4 --yes", "n4 is unreachable");
    fleet.fails(5, "member replace n4 n1 --yes", "OLD NEW");
    fleet.await_health();
    fleet.fails(5, "member remove n4", "--yes");
    fleet.change("member remove n4");

    fleet.destroy("n3");
    fleet.fails(5, "node safe-to-stop n1", "wait until n3");
    fleet.fails(5, &format!("member set-address n1 {} --yes", unused_address()), "does not answer");
    fleet.join("n3", "");
    fleet.fails(5, "member add n3 --yes", "member replace n3 n3");
    assert!(fleet.change("member replace n3 n3").contains("0 before, 0 during, 1 after"));
    fleet.await_health();
    eventually("n1 may stop", || fleet.succeeds("node safe-to-stop n1"));
    fleet.kill("n1");
    load.finish(&fleet);

    let address = unused_address();
    fleet.change(&format!("member set-address n1 {address}"));
    fleet.addresses.insert("n1".into(), address.clone());
    fleet.serve("n1", &format!("--listen {address}"));
    fleet.await_health();
    assert_eq!(fleet.members("address")[0], address);
}

#[test]
fn leaders_follow_drains_transfers_and_balancing() {
    let fleet = Fleet::start(3, "--logs a,b,c");
    let leaders = || fleet.column("status", "logs", "leader");
    let mut watch =
        Served(fleet.command("status --watch -o json").stdout(Stdio::piped()).spawn().unwrap());
    let mut lines = BufReader::new(watch.0.stdout.take().unwrap());
    eventually("n1 leads all", || {
        ["a", "b", "c"].iter().all(|log| fleet.succeeds(&format!("leader transfer {log} n1 --yes")))
            && leaders() == ["n1"; 3]
    });
    fleet.change("leader balance");
    fleet.await_leaders("each leads one", |all| {
        ["n1", "n2", "n3"].iter().all(|it| all.contains(it))
    });
    fleet.change("node drain n1");
    fleet.change("node drain n2");
    fleet.await_leaders("n3 leads all", |all| all == ["n3"; 3]);
    eventually("the watch shows the drain", || {
        serde_json::from_str::<Value>(&next_line(&mut lines)).unwrap()["nodes"][1]["state"]
            == "drained"
    });
    fleet.fails(5, "node drain n3 --yes", "no other node could lead");
    fleet.fails(5, "leader transfer a n1 --yes", "drained");
    fleet.fails(5, "leader transfer a n9 --yes", "not a voter");
    fleet.change("node undrain n1");
    fleet.await_leaders("n1 leads again", |all| all.contains(&"n1"));
}

#[test]
fn a_stuck_operation_blocks_others_survives_restarts_and_can_be_cancelled() {
    let mut fleet = Fleet::start(3, "--logs a");
    let load = fleet.load(&["a"]);
    fleet.join("n4", "");
    // n4 is reachable but cannot store the catalog, so it never gets a replica.
    let blocker = fleet.dir("n4").join("catalog");
    std::fs::remove_file(&blocker).unwrap();
    std::fs::create_dir(&blocker).unwrap();
    fleet.run("member replace n1 n4 --yes");
    assert_eq!(fleet.members("state"), ["leaving", "active", "active", "learner"]);
    fleet.fails(5, "member remove n2 --yes", "still running");
    fleet.fails(6, "op watch --timeout 2s", "still running");
    let wait = |fleet: &Fleet, args: &str| fleet.column(args, "operations", "waits")[0][0].clone();
    eventually("the reason is given", || {
        wait(&fleet, "op watch --timeout 1s")["cause"] == "not_applying"
    });
    eventually("status gives it too", || {
        fleet.json("status")["warnings"].to_string().contains("waits for n4")
    });
    assert_eq!(fleet.members("catalog"), [true, true, true, false]);
    fleet.signal("n4", Signal::STOP);
    assert_eq!(
        wait(&fleet, "op list"),
        json!({ "cause": "node_down", "node": "n4", "text": "n4, which is unreachable" })
    );
    fleet.signal("n4", Signal::CONT);
    fleet.change("op cancel");
    fleet.await_overview("the moves are undone", |it| {
        it.members.iter().map(|it| it.replicas).eq([1, 1, 1, 0])
    });
    assert_eq!(fleet.members("state"), ["active", "active", "active", "joining"]);

    let plan = "member replace n2 n4 --dry-run";
    fleet.fails(5, plan, "cannot use n4");
    std::fs::remove_dir(&blocker).unwrap();
    eventually("n4 works again", || fleet.succeeds(plan));
    std::fs::remove_file(&blocker).unwrap();
    std::fs::create_dir(&blocker).unwrap();
    fleet.run("member replace n2 n4 --yes");
    for name in ["n1", "n2", "n3"] {
        fleet.kill(name);
        fleet.serve(name, "");
    }
    std::fs::remove_dir(&blocker).unwrap();
    fleet.run("op watch --timeout 120s");
    assert_eq!(fleet.members("name"), ["n1", "n3", "n4"]);
    load.finish(&fleet);
}

#[test]
fn a_node_that_missed_a_replacement_forms_a_quorum_with_the_new_node() {
    let mut fleet = Fleet::start(3, "--logs a");
    fleet.kill("n2");
    fleet.feed("append a", "one\n");
    fleet.join("n4", "");
    fleet.change("member replace n3 n4");
    fleet.kill("n3");
    fleet.kill("n1");
    fleet.serve("n2", "");
    fleet.await_overview("the catalog has a quorum", |it| it.problem.is_none());
    fleet.feed("append a", "two\n");
    assert_eq!(fleet.run("read a"), "one\ntwo\n");
}

#[test]
fn clients_ignore_a_node_that_never_learns_of_its_removal() {
    let mut fleet = Fleet::start(3, "--logs a");
    fleet.await_health();
    fleet.kill("n1");
    fleet.join("n4", "");
    fleet.change("member replace n1 n4");
    fleet.change("log alter a --replicas 1");
    fleet.change("member remove n2 n3");
    fleet.kill("n2");
    fleet.kill("n3");
    fleet.feed("append a", "new\n");
    fleet.serve("n1", "");
    // A client chooses without an endpoint that is slow to answer.
    eventually("only the member counts", || fleet.members("name") == ["n4"]);
    fleet.await_health();
    assert_eq!(fleet.run("read a"), "new\n");
}

/// `REPLACEMENTS` sets the number of nodes that are replaced.
#[test]
fn replacements_finish_whichever_process_is_killed() {
    let mut fleet = Fleet::start(3, "--logs a,b,big");
    fleet.run("append big --count 3000 --size 1000");
    let big = fleet.run("read big");
    let load = fleet.load(&["a", "b"]);
    let mut random = fastrand::Rng::with_seed(1);
    for round in 1..=setting("REPLACEMENTS", 2) {
        let (old, new) = (format!("n{round}"), format!("n{}", round + 3));
        fleet.join(&new, "");
        let replace = format!("member replace {old} {new} --yes");
        let mut cli = Served(
            fleet
                .command(&replace)
                .arg("--wait")
                .stdout(Stdio::piped())
                .stderr(Stdio::null())
                .spawn()
                .unwrap(),
        );
        next_line(&mut BufReader::new(cli.0.stdout.take().unwrap()));
        for kill in 0..4 {
            std::thread::sleep(Duration::from_millis(random.u64(0..120)));
            let victim = random.choice(fleet.running.keys()).unwrap().clone();
            fleet.kill(&victim);
            if kill == 1 {
                cli.0.kill().unwrap();
            }
            fleet.serve(&victim, "");
        }
        // The command may have been killed before the change was committed.
        eventually("the old node is gone", || {
            !fleet.succeeds(&replace) && !fleet.members("name").contains(&json!(old))
        });
        fleet.destroy(&old);
        fleet.await_health();
    }
    load.finish(&fleet);
    assert!(fleet.run("read big") == big);
}

/// `NODES` sets the number of nodes. A tenth of them are killed.
#[test]
fn a_large_cluster_spreads_its_logs_and_replaces_dead_nodes() {
    let count = setting("NODES", 12);
    let mut fleet = Fleet::start(3, "--logs a");
    let joining: Vec<String> = (4..=count).map(|number| format!("n{number}")).collect();
    joining.iter().for_each(|name| fleet.join(name, ""));
    fleet.change(&format!("member add {}", joining.join(" ")));
    assert_eq!(fleet.members("catalog").iter().filter(|it| **it == true).count(), 5);
    let names: Vec<String> = (1..25 * count).map(|number| format!("t{number}")).collect();
    // On a busy machine, placement may avoid a node that is suspect for a moment.
    eventually("the logs are spread evenly", || {
        fleet.succeeds(&format!("log delete --yes {}", names.join(" ")));
        fleet.await_gossip();
        fleet.change(&format!("log create {}", names.join(" ")));
        fleet.members("replicas") == vec![75; count]
    });
    fleet.await_health();
    for peers in fleet.column("status", "nodes", "rtt_us") {
        assert!(
            peers.as_object().unwrap().len() < count - 1,
            "a node links only to those that share a log"
        );
    }

    let load = fleet.load(&["a", "t1", "t2", "t3"]);
    fleet.change("cluster set --replace-dead-after 1s");
    let victims: Vec<&String> = joining.iter().take(count / 10).collect();
    let dead_in = |voters: &Value| {
        voters.as_array().unwrap().iter().filter(|it| victims.iter().any(|name| it == name)).count()
    };
    let without_quorum =
        fleet.column("log list", "logs", "replicas").iter().filter(|it| dead_in(it) > 1).count();
    load.finish(&fleet);
    victims.iter().for_each(|name| fleet.kill(name));
    for endpoint in fleet.endpoints() {
        eventually("every node reports them dead", || {
            let states =
                fleet.column(&format!("gossip members --endpoints {endpoint}"), "members", "state");
            states.iter().filter(|it| *it == "dead").count() == victims.len()
        });
    }
    eventually("the replicas are rebuilt", || {
        let logs = fleet.column("log list", "logs", "replicas");
        logs.iter().filter(|it| dead_in(it) > 0 || it.as_array().unwrap().len() != 3).count()
            == without_quorum
    });
}
