//! Copies and retired machines beside a cluster that serves.

use std::process::Stdio;

use ringwood_testing::http::scrape;
use ringwood_testing::{Fleet, Served, command, eventually, succeed, unused_address};
use rustix::process::Signal;

use crate::security::secure_fleet;

fn copy_n3(fleet: &Fleet) {
    succeed(command("cp", "-a").arg(fleet.dir("n3")).arg(fleet.dir("copy")), "");
}

/// Copies the directory of the stopped node n3, and recovers the copy.
fn recover_copy(fleet: &Fleet, args: &str) {
    copy_n3(fleet);
    fleet.run(&format!("recover copy {args} --yes"));
}

/// The options that give a copy of n3 a spare address, which no command uses as an endpoint.
fn elsewhere() -> String {
    let address = unused_address();
    format!("--listen {address} --voters n3={address}")
}

fn serve_copy(fleet: &mut Fleet) -> Served {
    fleet.serve("copy", &elsewhere());
    fleet.running.remove("copy").unwrap()
}

/// Starts a node that must pause before it listens, and so before any client can follow it.
fn refuse_start(fleet: &Fleet, name: &str, args: &str, cause: &str) {
    let mut serve = fleet.command(&format!("serve {name} --spin never {args}"));
    let (mut node, stdout) = Served::spawn(serve.stderr(Stdio::null()));
    let first_line = std::io::BufRead::lines(stdout).next();
    assert!(first_line.is_none(), "{name} has started: {first_line:?}");
    assert_eq!(node.await_exit(), Some(5));
    for text in [cause, "ringwood resume"] {
        fleet.fails(5, &format!("serve {name} {args}"), text);
    }
}

fn await_warning(fleet: &Fleet, text: &str) {
    eventually(text, || fleet.json("status")["warnings"].to_string().contains(text));
}

/// Waits until `status` names the outsider, and checks that it has changed no node.
fn await_refusal(fleet: &Fleet, cause: &str) {
    await_warning(fleet, cause);
    fleet.feed("append a", "after\n");
    assert_eq!(fleet.run("read a"), "before\nafter\n");
    fleet.run("log create later --replicas 1");
    for name in fleet.running.keys() {
        assert!(!fleet.dir(name).join("set-aside").exists(), "{name} has joined the outsider");
    }
}

#[test]
fn a_recovered_copy_of_a_running_member_does_not_start() {
    let mut fleet = Fleet::start(3, "--logs a --shards 1");
    fleet.feed("append a", "before\n");
    fleet.await_health();
    fleet.running.clear();
    recover_copy(&fleet, "");
    ["n1", "n2", "n3"].iter().for_each(|name| fleet.serve(name, ""));
    fleet.await_health();
    fleet.run("log create first");
    fleet.fails(5, "recover copy --keep n1,n2 --yes", "n3 is running with another directory");

    refuse_start(&fleet, "copy", &elsewhere(), "a copy of a member");
    await_refusal(&fleet, "a copy of n3");

    // If the cluster is lost after all, the copy can take its place.
    fleet.running.clear();
    fleet.run("resume copy");
    fleet.addresses.insert("copy".into(), fleet.addresses["n3"].clone());
    fleet.serve("copy", "");
    fleet.await_records("a", "before\n");
}

#[test]
fn a_rehearsal_that_gets_contact_pauses_and_cannot_stop_the_restarted_cluster() {
    let mut fleet = Fleet::start(3, "--logs a --shards 1");
    fleet.feed("append a", "before\n");
    fleet.await_health();
    fleet.running.clear();
    recover_copy(&fleet, "");
    let address = unused_address();
    let args = format!("--listen {address} --voters n3={address}");
    fleet.addresses.insert("copy".into(), address);
    fleet.serve("copy", &args);
    fleet.feed("append a", "rehearsed\n");
    fleet.signal("copy", Signal::STOP);
    let mut copy = fleet.running.remove("copy").unwrap();
    let http = unused_address();
    fleet.serve("n1", &format!("--http {http}"));
    fleet.serve("n2", "");
    fleet.serve("n3", "");
    fleet.await_health();

    fleet.running.insert("copy".into(), copy);
    fleet.signal("copy", Signal::CONT);
    copy = fleet.running.remove("copy").unwrap();
    eventually("n1 counts the outsider", || scrape(&http)["refused_outsiders"] == 1.0);
    assert_eq!(copy.await_exit(), Some(5));
    assert_eq!(fleet.json("inspect copy")["logs"][0]["end_offset"], "2");
    await_refusal(&fleet, "a copy of n3");

    // These two have forgotten the refusal, and could not tell without n3.
    fleet.running.clear();
    fleet.serve("n1", "");
    fleet.serve("n2", "");
    refuse_start(&fleet, "copy", &args, "a copy of a member");
    fleet.feed("append a", "without n3\n");
}

#[test]
fn a_recovered_copy_with_a_certificate_takes_over_nobody() {
    let mut fleet = secure_fleet(3, "--logs a --shards 1", "");
    fleet.feed("append a", "before\n");
    fleet.kill("n3");
    recover_copy(&fleet, "--keep n1,n2");
    fleet.serve("n3", "--tls-cert certs/n3.crt");
    fleet.await_health();
    let args = format!("{} --tls-cert certs/n3.crt", elsewhere());
    refuse_start(&fleet, "copy", &args, "a copy of a member");
    await_refusal(&fleet, "a copy of n3");
}

#[test]
fn a_snapshot_of_a_running_member_stops_nobody() {
    let mut fleet = Fleet::start(3, "--logs a --shards 1");
    fleet.feed("append a", "before\n");
    fleet.await_health();
    fleet.signal("n3", Signal::STOP);
    copy_n3(&fleet);
    fleet.signal("n3", Signal::CONT);
    let _copy = serve_copy(&mut fleet);
    // The peers cannot tell which of the two is the original, but they accept only one.
    fleet.await_alarm("this node refuses n3");
    fleet.feed("append a", "after\n");
    assert_eq!(fleet.run("read a"), "before\nafter\n");
}

#[test]
fn a_replaced_machine_that_is_recovered_does_not_start() {
    let mut fleet = Fleet::start(3, "--logs a --shards 1");
    fleet.feed("append a", "before\n");
    fleet.await_health();
    fleet.kill("n3");
    fleet.run("recover n3 --keep n1,n2 --yes");
    fleet.join("n4", "");
    fleet.change("member replace n3 n4");
    refuse_start(&fleet, "n3", "", "a node that it has removed");
    await_refusal(&fleet, "n3, which the cluster has removed");
}

/// Removes the stopped node n3 from a cluster of four.
fn remove_n3(fleet: &Fleet) {
    fleet.change("log alter a --replicas 3");
    fleet.change("member remove n3");
}

#[test]
fn a_removed_machine_with_a_certificate_that_is_recovered_does_not_start() {
    let mut fleet = secure_fleet(4, "--logs a --shards 1", "");
    fleet.feed("append a", "before\n");
    fleet.await_health();
    fleet.kill("n3");
    fleet.run("recover n3 --keep n1,n2,n4 --yes");
    remove_n3(&fleet);
    refuse_start(&fleet, "n3", "--tls-cert certs/n3.crt", "has removed this node");
    await_refusal(&fleet, "n3 is no longer a member");
}

#[test]
fn status_names_a_removed_machine_that_boots_with_its_old_disk() {
    let args = "--logs a --shards 1";
    for is_secure in [false, true] {
        let mut fleet = if is_secure { secure_fleet(4, args, "") } else { Fleet::start(4, args) };
        fleet.feed("append a", "before\n");
        fleet.await_health();
        fleet.kill("n3");
        remove_n3(&fleet);
        assert!(!fleet.run("status").contains("no longer a member"));
        fleet.serve("n3", if is_secure { "--tls-cert certs/n3.crt" } else { "" });
        let _retired = fleet.running.remove("n3");
        await_refusal(&fleet, "n3 is no longer a member");
        fleet.await_health();
    }
}

#[test]
fn of_two_recovered_copies_of_one_node_the_later_pauses() {
    for is_copy_first in [false, true] {
        let mut fleet = Fleet::start(3, "--logs a --shards 1");
        fleet.await_health();
        fleet.running.clear();
        recover_copy(&fleet, "");
        fleet.run("recover n3 --yes");
        // Only the copy knows where the other is.
        let spare = unused_address();
        let mut twins = [
            ("n3", fleet.addresses["n3"].clone(), String::new()),
            ("copy", spare.clone(), format!("--listen {spare} --voters n3={spare}")),
        ];
        if is_copy_first {
            twins.reverse();
        }
        let [(first, address, first_args), (second, _, second_args)] = twins;
        fleet.addresses.insert("copy".into(), spare);
        fleet.serve(first, &first_args);
        fleet.feed(&format!("append a --endpoints {address}"), "one\n");
        // Recoveries are dated in seconds.
        std::thread::sleep(std::time::Duration::from_secs(1));
        fleet.serve(second, &second_args);
        assert_eq!(fleet.running.remove(second).unwrap().await_exit(), Some(5));
        fleet.fails(5, &format!("serve {second}"), "the other recovery continues");
        fleet.feed("append a", "two\n");
    }
}

#[test]
fn nodes_that_cannot_tell_pause_until_they_are_resumed() {
    let mut fleet = Fleet::start(3, "--logs a --shards 1");
    fleet.await_health();
    fleet.kill("n3");
    fleet.feed("append a", "only in the original\n");
    fleet.fails(5, "resume n1", "in use");
    fleet.running.clear();
    recover_copy(&fleet, "");
    fleet.serve("n1", "");
    fleet.serve("n2", "");
    let copy = serve_copy(&mut fleet);
    for name in ["n1", "n2"] {
        assert_eq!(fleet.running.remove(name).unwrap().await_exit(), Some(5));
    }
    drop(copy);

    assert!(fleet.run("resume n1 --dry-run").contains("nothing was changed"));
    for text in ["a recovery that began on n3", "ringwood resume"] {
        fleet.fails(5, "serve n1", text);
    }
    let entry = &super::hurried::entries(&fleet.dir("copy"))[0];
    fleet.fails(5, &format!("resume {}", entry.display()), "was set aside");
    assert!(fleet.run("resume n3").contains("is not paused"));
    for name in ["n1", "n2"] {
        fleet.run(&format!("resume {name}"));
        fleet.serve(name, "");
    }
    fleet.await_records("a", "only in the original\n");
}

/// Whether the node's stored catalog shows that a member has applied the record of its copy.
fn has_outdated_copy(fleet: &Fleet, name: &str) -> bool {
    let stored = std::fs::read_to_string(fleet.dir(name).join("catalog")).unwrap();
    let (_checksum, json) = stored.split_once('\n').unwrap();
    let catalog: serde_json::Value = serde_json::from_str(json).unwrap();
    let mut members = catalog["members"].as_object().unwrap().values();
    members.any(|it| it["copy_found"].as_u64().is_some_and(|at| it["applied"].as_u64() >= Some(at)))
}

#[test]
fn a_refused_copy_that_is_resumed_stops_nobody_while_its_original_is_down() {
    for keep in ["", "--keep n1,n2"] {
        let mut fleet = Fleet::start(3, "--logs a --shards 1");
        fleet.feed("append a", "before\n");
        fleet.await_health();
        fleet.running.clear();
        recover_copy(&fleet, keep);
        ["n1", "n2", "n3"].iter().for_each(|name| fleet.serve(name, ""));
        fleet.await_health();
        refuse_start(&fleet, "copy", &elsewhere(), "a copy of a member");
        for name in ["n1", "n2"] {
            eventually("the original has outdated its copy", || has_outdated_copy(&fleet, name));
        }

        // The copy starts its recovery alone, and then meets members that have restarted.
        fleet.running.clear();
        fleet.run("resume copy");
        let mut copy = serve_copy(&mut fleet);
        fleet.serve("n1", "");
        fleet.serve("n2", "");
        assert_eq!(copy.await_exit(), Some(5));
        await_refusal(&fleet, "a copy of n3");
    }
}
