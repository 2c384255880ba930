//! A cluster of a lower feature level raises itself, whatever interrupts it.

use std::process::Stdio;
use std::thread::sleep;
use std::time::Duration;

use ringwood_testing::{command, current, eventually, json};

use super::stored::{Fixture, await_current_level};
use super::{NEWEST, release};

/// Each step of the migration writes one file, and then syncs the directory.
#[test]
fn a_node_that_is_killed_after_any_step_completes_its_migration() {
    for (name, count_min) in [("0.1.0/stopped", 4), ("0.1.3/stopped", 2)] {
        let kill_count = (1..).take_while(|number| is_killed_at_sync(name, *number)).count();
        assert!(kill_count >= count_min, "{name} has {kill_count} steps");
    }
}

/// Returns false if the node reaches the level before one of its threads syncs the directory this often.
fn is_killed_at_sync(name: &str, number: usize) -> bool {
    let mut fixture = Fixture::extract(name);
    let dir = fixture.fleet.dir("n1").canonicalize().unwrap();
    let mut strace = command("strace", "--daemonize -f -qq -o /dev/null --trace=fsync");
    strace.arg(format!("--inject=fsync:signal=KILL:when={number}")).arg("-P").arg(&dir);
    strace.args([current(), "serve"]).arg(&dir);
    strace.args(fixture.serve_args("n1").split(' ')).args(["--spin", "never"]);
    let mut traced = strace.stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    let mut is_killed = false;
    eventually("the node is killed or reaches the level", || {
        is_killed = traced.try_wait().unwrap().is_some();
        let endpoint = &fixture.fleet.addresses["n1"];
        let show = format!("cluster show -o json --timeout 300ms --endpoints {endpoint}");
        let shown = command(current(), &show).output().unwrap();
        is_killed || shown.status.success() && json(&shown)["level"] == 6
    });
    traced.kill().unwrap();
    traced.wait().unwrap();
    if is_killed {
        fixture.serve("n1");
        await_current_level(&fixture.fleet);
        fixture.abort_open_transaction();
        fixture.assert_records();
    }
    is_killed
}

#[test]
fn a_cluster_that_is_killed_again_and_again_reaches_the_level() {
    let mut fixture = Fixture::extract("0.1.0/cluster");
    for millis in [0, 100, 200, 400, 800] {
        fixture.nodes().iter().for_each(|node| fixture.serve(node));
        sleep(Duration::from_millis(millis));
        fixture.fleet.running.clear();
    }
    fixture.nodes().iter().for_each(|node| fixture.serve(node));
    await_current_level(&fixture.fleet);
    fixture.assert_content();
    fixture.append_to_all_logs();
}

#[test]
fn the_newest_release_is_replaced_node_by_node_at_level_0() {
    roll(&format!("{NEWEST}/cluster_at_level_0"));
}

#[test]
fn the_newest_release_is_replaced_node_by_node_at_level_5() {
    roll("0.1.6/cluster");
}

/// The first node of this release raises the level, while the two others still run the newest release.
fn roll(name: &str) {
    let Some(old) = release(NEWEST) else { return };
    let mut fixture = Fixture::extract(name);
    fixture.fleet.binary = old;
    fixture.nodes().iter().for_each(|node| fixture.serve(node));
    fixture.fleet.await_health();
    fixture.fleet.binary = current().into();
    for node in fixture.nodes() {
        fixture.stop(&node);
        fixture.serve(&node);
        await_current_level(&fixture.fleet);
        fixture.fleet.await_health();
        fixture.append_to_all_logs();
    }
    fixture.assert_content();
    fixture.assert_writers_are_remembered();
}
