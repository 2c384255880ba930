//! Feature level 6: when a cluster reaches it, and what release 0.1.6 can do from then on.

use std::fs::{self, File};

use ringwood_testing::{
    Fleet, command, current, eventually, feed, skip_journal_fill, start, stderr, succeed,
    unused_address,
};

use super::data::contents;
use super::release;

fn level(fleet: &Fleet) -> u64 {
    fleet.json("cluster show")["level"].as_u64().unwrap()
}

/// Stops the node, and starts it with this binary.
fn restart(fleet: &mut Fleet, name: &str, binary: &str) {
    fleet.kill(name);
    fleet.binary = binary.into();
    fleet.serve(name, "");
    fleet.binary = current().into();
    fleet.await_health();
}

/// Kills the node.
fn assert_refuses_directory(fleet: &mut Fleet, name: &str, old: &str) {
    fleet.kill(name);
    let dir = fleet.dir(name);
    let before = contents(&dir);
    let output = feed(command("timeout", "60").args([old, "serve"]).arg(&dir), b"");
    assert!(
        output.status.code() == Some(5)
            && stderr(&output).contains("format 8 was written by a newer release"),
        "{output:?}"
    );
    assert_eq!(contents(&dir), before);
}

#[test]
fn a_new_cluster_starts_at_level_6_and_serves_0_1_6_only_as_a_client() {
    let Some(old) = release("0.1.6") else { return };
    let mut fleet = Fleet::init_with(current(), 1, "--logs a --shards 1");
    fleet.serve("n1", "");
    fleet.await_health();
    assert_eq!(level(&fleet), 6);

    fleet.binary = old.clone();
    let (address, member) = (unused_address(), &fleet.addresses["n1"]);
    let join = format!("init n2 --node n2 --address {address} --join {member}");
    fleet.fails(5, &join, "install 0.1.7 or later");
    assert!(!fleet.run("member list").contains("n2"));
    fleet.feed("append a", "kept\n");
    fleet.run("backup create first");
    fleet.fails(5, "backup create first", "written by a newer release");

    fleet.binary = current().into();
    fleet.run(&join);
    let backup = fleet.dir("first").display().to_string();
    let mut restored = Fleet::restore(&backup, &[unused_address()], "");
    restored.serve("n1", "");
    restored.await_records("a", "kept\n");
    assert_eq!(level(&restored), 6);
    assert_refuses_directory(&mut fleet, "n1", &old);
}

#[test]
fn the_upgrade_waits_for_the_last_0_1_6_node_and_then_shuts_that_release_out() {
    let Some(old) = release("0.1.6") else { return };
    let mut fleet = Fleet::start_with(&old, 3, "--logs a --shards 1");
    fleet.await_health();
    for name in ["n1", "n2"] {
        restart(&mut fleet, name, current());
    }
    // An old node would answer that there is nothing to change.
    let new_node = fleet.addresses["n1"].clone();
    let mut upgrade = command(current(), "cluster upgrade --yes --endpoints");
    let refused = feed(upgrade.arg(&new_node), b"");
    assert!(
        stderr(&refused).contains("n3 is down, or runs an older release")
            || stderr(&refused).contains("level stays below 6"),
        "{refused:?}"
    );
    assert_eq!(level(&fleet), 5);
    for (name, binary) in [("n1", &*old), ("n1", current())] {
        restart(&mut fleet, name, binary);
    }

    // This copy has a member's identity, and the old format.
    fleet.kill("n3");
    let [dir, copy, log] = ["n3", "copy", "copy.log"].map(|it| fleet.dir(it));
    succeed(command("cp", "-a").args([&dir, &copy]), "");
    fleet.serve("n3", "");
    fleet.await_health();
    assert_eq!(level(&fleet), 5);
    fleet.run("cluster upgrade --timeout 60s --yes");
    assert_eq!(level(&fleet), 6);
    assert_refuses_directory(&mut fleet, "n3", &old);

    skip_journal_fill(&copy);
    let mut serve = command(&old, "serve --spin never");
    let stale = start(serve.arg(copy).stderr(File::create(&log).unwrap()));
    eventually("the old node is refused", || {
        fs::read_to_string(&log).unwrap().contains("speaks wire version 7")
    });
    drop(stale);
    fleet.serve("n3", "");
    fleet.await_health();
}

#[test]
fn the_upgrade_records_the_topics_that_0_1_6_has_given_settings() {
    let Some(old) = release("0.1.6") else { return };
    let mut fleet = Fleet::start_with(&old, 1, "--logs log-0,log-1 --shards 1");
    fleet.await_health();
    fleet.binary = old.clone();
    fleet.run("topic create early -p 2 -c retention.ms=7d");
    fleet.run("log alter log-1 --retain-for 7d --yes");

    // What the new release stores before the upgrade, the old one can open.
    restart(&mut fleet, "n1", current());
    fleet.run("topic create late -p 2 -c retention.ms=7d");
    let set_default = "cluster set --topic-partitions 2";
    fleet.fails(5, set_default, "need feature level 6");
    restart(&mut fleet, "n1", &old);
    fleet.fails(5, set_default, "need feature level 6");
    restart(&mut fleet, "n1", current());

    fleet.run("cluster upgrade --timeout 60s --yes");
    for (topic, retention) in
        [("early", Some("604800000")), ("late", Some("604800000")), ("log", None)]
    {
        fleet.run(&format!("log delete {topic}-0 --yes"));
        fleet.run(&format!("log create {topic}-0"));
        let described = fleet.json(&format!("topic describe {topic}"));
        assert_eq!(described["settings"]["retention.ms"].as_str(), retention, "{topic}");
    }
}
