//! Copies and retired machines beside a cluster that serves.

use ringwood_testing::http::scrape;
use ringwood_testing::{Fleet, Served, command, eventually, succeed, unused_address};
use rustix::process::{Pid, Signal, kill_process};

use crate::security::secure_fleet;

fn copy_n3(fleet: &Fleet) {
    succeed(command("cp", "-a").arg(fleet.dir("n3")).arg(fleet.dir("copy")), "");
}

/// Copies the directory of the stopped node n3, and recovers the copy.
fn recover_copy(fleet: &Fleet, args: &str) {
    copy_n3(fleet);
    fleet.run(&format!("recover copy {args} --yes"));
}

/// Starts the copy at a spare address, which no command uses as an endpoint.
fn serve_copy(fleet: &mut Fleet, args: &str) -> Served {
    let address = unused_address();
    fleet.serve("copy", &format!("--listen {address} --voters n3={address} {args}"));
    fleet.running.remove("copy").unwrap()
}

/// Waits until the two nodes that the outsider calls refuse it, and checks that it has changed no node.
fn await_refusal(fleet: &Fleet, cause: &str) {
    fleet.await_status(cause, |status| {
        let refusing = status.nodes.iter().filter(|node| {
            node.alarms.iter().any(|it| it.starts_with("an outsider") && it.contains(cause))
        });
        refusing.filter(|node| node.name == "n1" || node.name == "n2").count() == 2
    });
    fleet.feed("append a", "after\n");
    assert_eq!(fleet.run("read a"), "before\nafter\n");
    fleet.run("log create later --replicas 1");
    for name in fleet.running.keys() {
        assert!(!fleet.dir(name).join("set-aside").exists(), "{name} has joined the outsider");
    }
}

#[test]
fn a_recovered_copy_of_a_running_member_stops_nobody() {
    let mut fleet = Fleet::start(3, "--logs a --shards 1");
    fleet.feed("append a", "before\n");
    fleet.await_health();
    fleet.running.clear();
    recover_copy(&fleet, "");
    let http = unused_address();
    fleet.serve("n1", &format!("--http {http}"));
    fleet.serve("n2", "");
    fleet.serve("n3", "");
    fleet.await_health();
    fleet.fails(5, "recover copy --keep n1,n2 --yes", "n3 is running with another directory");

    let _copy = serve_copy(&mut fleet, "");
    await_refusal(&fleet, "a copy of n3");
    assert_eq!(scrape(&http)["refused_outsiders"], 1.0);

    // The others remember what they have seen. The copy calls them once a second.
    fleet.kill("n3");
    std::thread::sleep(std::time::Duration::from_millis(1500));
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
    let _copy = serve_copy(&mut fleet, "--tls-cert certs/n3.crt");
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
    let _copy = serve_copy(&mut fleet, "");
    // The peers cannot tell which of the two is the original, but they accept only one.
    fleet.await_alarm("this node refuses n3");
    fleet.feed("append a", "after\n");
    assert_eq!(fleet.run("read a"), "before\nafter\n");
}

#[test]
fn a_replaced_machine_that_is_recovered_stops_nobody() {
    let mut fleet = Fleet::start(3, "--logs a --shards 1");
    fleet.feed("append a", "before\n");
    fleet.await_health();
    let endpoints = fleet.endpoints();
    fleet.kill("n3");
    fleet.run("recover n3 --keep n1,n2 --yes");
    fleet.join("n4", "");
    fleet.change("member replace n3 n4");
    fleet.serve("n3", "");
    let mut retired = fleet.running.remove("n3").unwrap();
    await_refusal(&fleet, "n3, which the cluster has removed");

    // A client that still lists the retired machine stays with the cluster.
    let read = || fleet.output(&format!("read a --endpoints {}", endpoints.join(","))).stdout;
    eventually("the outsider serves no client", || read() == b"before\nafter\n");
    fleet.await_alarm("n3, which the cluster has removed");
    kill_process(Pid::from_child(&retired.0), Signal::TERM).unwrap();
    assert!(retired.0.wait().unwrap().success());
}

#[test]
fn a_replaced_machine_with_a_certificate_stops_serving_clients() {
    let mut fleet = secure_fleet(4, "--logs a --shards 1", "");
    fleet.feed("append a", "before\n");
    fleet.await_health();
    let endpoints = fleet.endpoints().join(",");
    fleet.kill("n3");
    fleet.run("recover n3 --keep n1,n2,n4 --yes");
    fleet.change("log alter a --replicas 3");
    fleet.change("member remove n3");
    fleet.feed("append a", "after\n");
    fleet.serve("n3", "--tls-cert certs/n3.crt");
    let _retired = fleet.running.remove("n3");
    let read = || fleet.output(&format!("read a --endpoints {endpoints}")).stdout;
    eventually("the outsider serves no client", || read() == b"before\nafter\n");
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
    let copy = serve_copy(&mut fleet, "");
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
