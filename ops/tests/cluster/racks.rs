//! Racks, and a cluster that heals itself.

use ringwood_testing::file_system::file_systems;
use ringwood_testing::http::{get, scrape};
use ringwood_testing::{Fleet, eventually, setting, tempdir, unused_address};
use serde_json::json;

/// `NODES` sets the number of nodes. The lost rack is rebuilt elsewhere.
#[test]
fn a_rack_is_lost_and_returns_without_stopping_a_log_or_needing_a_command() {
    let (count, http) = (setting("NODES", 4), unused_address());
    let rack = |number: usize| format!("--rack {}", ["c", "a", "b"][number % 3]);
    let mut fleet = Fleet::init(3, "--logs a").with_long_timeout();
    fleet.serve("n1", &format!("{} --http {http}", rack(1)));
    (2..=3).for_each(|it| fleet.serve(&format!("n{it}"), &rack(it)));
    fleet.await_health();
    let joining = Vec::from_iter((4..=count).map(|it| format!("n{it}")));
    for (name, number) in joining.iter().zip(4..) {
        fleet.join(name, &rack(number));
    }
    fleet.await_overview("all have racks", |it| it.members.iter().all(|it| it.rack.is_some()));
    fleet.change(&format!("member add {}", joining.join(" ")));
    fleet.change("node drain n3");
    let plan = fleet.run(&format!("topic create t -p {count} --wait"));
    assert!(plan.contains("rack failures tolerated: 1 before"), "{plan}");
    fleet.change("node undrain n3");
    fleet.change("cluster set --heal-after 1s");
    fleet.await_health();
    let load = fleet.load(&["a", "t-0", "t-1"]);
    eventually("rack c may stop", || fleet.succeeds("node safe-to-stop --rack c"));
    fleet.fails(5, "node safe-to-stop n2 --rack c", "no live majority");
    fleet.fails(5, "node safe-to-stop --rack d", "no node is in rack d");

    let lost = Vec::from_iter((3..=count).step_by(3).map(|it| format!("n{it}")));
    lost.iter().for_each(|name| fleet.kill(name));
    let plan = fleet.run(&format!("topic create u -p {count}"));
    assert!(plan.contains("  failures tolerated: 0 before"), "{plan}");
    for log in (2..count).flat_map(|it| [format!("t-{it}"), format!("u-{it}")]) {
        fleet.feed(&format!("append {log}"), "during the outage\n");
    }
    let risk_count = || scrape(&http)["cluster_rack_risk_logs"];
    if count == 4 {
        eventually("all logs and the catalog are rebuilt", || risk_count() == 10.0);
        let metrics = get(&http, "/metrics").1;
        assert!(metrics.contains(r#"ringwood_log_rack_risk{log="t-0",rack="a"} 1"#));
        let warning = "the loss of rack a would stop @catalog, a, t-0";
        eventually("status warns", || {
            fleet.json("status")["warnings"].to_string().contains(warning)
        });
    }

    lost.iter().for_each(|name| fleet.serve(name, ""));
    fleet.await_health();
    eventually("the racks are repaired", || {
        let status = fleet.json("status");
        status["logs_at_rack_risk"] == json!([]) && status["operation"].is_null()
    });
    assert!(count > 4 || fleet.run("member history").contains("heal: repair racks"));
    load.finish(&fleet);
    assert_eq!(fleet.json("status")["logs_below_count"], json!([]));
    assert!(fleet.members("size_bytes")[1].as_str().is_some_and(|it| it != "0"));
}

#[test]
fn a_stopped_node_is_rebuilt_on_request_and_its_lost_log_holds_up_nothing() {
    let mut fleet = Fleet::start(3, "--logs a").with_long_timeout();
    fleet.await_gossip();
    fleet.run("topic create scratch -p 3 -r 1 --wait");
    fleet.feed("append a", "kept\n");
    fleet.join("n4", "");
    fleet.fails(5, "member rebuild n3 --yes", "n3 is running");
    fleet.running.remove("n3").unwrap().end();
    fleet.fails(5, "member rebuild n3 --yes", "no other node can take");
    fleet.change("member add n4");
    fleet.fails(5, "member remove n3 --dry-run", "no live majority for scratch-");
    let plan = fleet.change("member rebuild n3");
    assert!(plan.contains("will stay on n3, for lack of a live majority"), "{plan}");
    assert_eq!(fleet.members("replicas"), [2, 2, 1, 1]);
    fleet.fails(5, "member remove n3 --yes", "ringwood log delete");
    fleet.kill("n1");
    assert_eq!(fleet.run("read a"), "kept\n");
}

#[test]
fn a_node_with_a_hung_disk_does_not_count_toward_a_majority() {
    let home = tempdir();
    let Some(disks) = file_systems(home.path(), 1) else {
        return;
    };
    let mut fleet = Fleet::init(3, "--logs a --shards 1").with_long_timeout();
    fleet.move_to("n3", &home.path().join("node-1"));
    ["n1", "n2", "n3"].iter().for_each(|name| fleet.serve(name, ""));
    fleet.await_health();
    let _frozen = disks[0].freeze();
    // Nothing is appended, so the node has to find out by itself.
    eventually("status names the fault", || {
        let status = ringwood_testing::json(&fleet.output("status -o json"));
        status["nodes"][2]["unfit"]["vote"] == "disk_hung"
    });
    fleet.fails(5, "node safe-to-stop n1", "n3, whose disk hangs");
    fleet.fails(5, "leader transfer a n3 --yes", "n3 cannot lead");
    let plan = fleet.run("log create b --dry-run");
    assert!(plan.contains("failures tolerated: 0 before"), "{plan}");
}
