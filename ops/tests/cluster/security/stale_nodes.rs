//! Revocations on nodes whose disk hangs, or that have missed them.

use kafka_protocol::messages::FetchRequest;
use ringwood_core::frame::client::{Fetch, StatusRequest};
use ringwood_core::frame::code::{FetchOutcome, ReadMode};
use ringwood_core::frame::greeting::Hello;
use ringwood_core::frame::message::Message;
use ringwood_net::config::Identity;
use ringwood_testing::kafka::{Raw as Stream, fetch, records};
use ringwood_testing::wire::hello;
use ringwood_testing::{Fleet, command, eventually, succeed, unused_address};
use rustix::process::Signal;
use serde_json::json;

use super::lifecycle::get;
use super::{Raw, secure_fleet, serve};

fn add_reader(fleet: &Fleet, user: &str) {
    fleet.run(&format!("cert issue --user {user}"));
    fleet.run(&format!("user grant {user} read --logs *"));
}

/// A connection on which a user waits for the first record of a log, and that request.
fn wait_for_record(fleet: &Fleet, node: &str, user: &str, group: u32) -> (Raw, Fetch) {
    let identity = Identity::read(&fleet.dir(node)).unwrap();
    let mut raw = Raw::connect(&fleet.addresses[node], &fleet.load_tls(user), &identity);
    let hello = Hello { cluster: identity.cluster.0.to_le_bytes(), version_max: 2, ..hello() };
    assert!(raw.call(&hello, |it| matches!(it, Message::Welcome(_))));
    let request = Fetch {
        group,
        size_max: 1 << 20,
        wait_us: 3_000_000,
        mode: ReadMode::AnyReplica.code(),
        ..Fetch::default()
    };
    raw.send(&request);
    raw.call(&StatusRequest::default(), |_| ());
    (raw, request)
}

/// Repeats the fetch until it gets a record or is refused.
fn gets_record((mut raw, request): (Raw, Fetch)) -> bool {
    let mut result = None;
    eventually("the fetch is decided", || {
        result = raw.receive(|message| match message {
            Message::FetchReply(it) => match FetchOutcome::from_code(it.outcome) {
                Some(outcome) => {
                    (outcome != FetchOutcome::Busy && it.end_offset > 0).then_some(true)
                }
                None => Some(false),
            },
            _ => Some(false),
        });
        if result.is_none() {
            raw.send(&request);
        }
        result.is_some()
    });
    result == Some(true)
}

#[test]
fn a_revocation_stops_a_waiting_fetch_and_needs_no_disk() {
    let fleet = secure_fleet(1, "--logs a,b --shards 2", "");
    for user in ["bob", "carol"] {
        add_reader(&fleet, user);
    }
    fleet.run("user grant bob read --cluster");
    let waiting = ["bob", "carol"].map(|it| wait_for_record(&fleet, "n1", it, 1));
    fleet.run("user revoke bob read --logs * --yes");
    fleet.feed("append a", "secret\n");
    assert_eq!(waiting.map(gets_record), [false, true]);

    // Opening a pipe blocks, like a hung disk.
    let catalog = fleet.dir("n1").join("catalog");
    std::fs::remove_file(&catalog).unwrap();
    succeed(command("mkfifo", "").arg(catalog), "");
    let deleted = fleet.output("user delete carol --yes -o json");
    fleet.fails(8, "read a --tls-cert certs/carol.crt", "carol");
    // The node would forget the change in a restart.
    assert_eq!(deleted.status.code(), Some(6));
    assert_eq!(ringwood_testing::json(&deleted)["unconfirmed_nodes"], json!(["n1"]));
}

#[test]
fn a_node_that_has_missed_a_revocation_withholds_later_records_without_the_catalog() {
    let (http, kafka) = (unused_address(), unused_address());
    let mut fleet = secure_fleet(4, "--logs a --shards 1", "--no-balance");
    serve(
        &mut fleet,
        "n4",
        &format!("--tls-cert certs/n4.crt --no-balance --http {http} --kafka {kafka}"),
    );
    fleet.await_health();
    fleet.await_gossip();
    // Of these, n1 and n4 can serve one without the others.
    fleet.run("log create a2 a3 a4 a5 --replicas 3");
    let is_shared = |group: &u32| {
        let nodes = fleet.column(&format!("log describe a{group}"), "replicas", "node");
        nodes.contains(&json!("n1")) && nodes.contains(&json!("n4"))
    };
    let group = (2..6).find(is_shared).unwrap();
    fleet.run("log create s-0 t-0 u-0 v-0 --replicas 1");
    fleet.await_health();
    // The other ports of n4 read this topic from n1.
    let is_on_n1 = |it: &&str| fleet.json(&format!("log describe {it}-0"))["leader"] == "n1";
    let topic = ["s", "t", "u", "v"].into_iter().find(is_on_n1).unwrap();
    let page = format!("/api/records?log={topic}-0");
    let request = fetch(topic, &[0], 1 << 20).with_max_wait_ms(0);
    let [bob, carol] = ["bob", "carol"].map(|user| {
        add_reader(&fleet, user);
        let [mut web, mut broker] =
            [&http, &kafka].map(|it| Stream::connect_as(it, &fleet.dir("certs"), user));
        eventually("the user reads", || get(&mut web, &page).starts_with("HTTP/1.1 200"));
        broker.call(12, &request);
        (wait_for_record(&fleet, "n4", user, group), web, broker)
    });
    fleet.signal("n4", Signal::STOP);
    let at_n1 = format!("--endpoints {}", fleet.addresses["n1"]);
    // This answers the read of the catalog that n4 has left waiting.
    fleet.run(&format!("user grant carol read --cluster {at_n1}"));
    let deleted = fleet.json(&format!("user delete bob --yes {at_n1}"));
    for log in [format!("a{group}"), format!("{topic}-0")] {
        fleet.feed(&format!("append {log} {at_n1}"), "secret\n");
    }
    fleet.kill("n2");
    fleet.kill("n3");
    fleet.signal("n4", Signal::CONT);

    let fetches = |broker: &mut Stream| {
        broker.send(12, &request);
        let response = broker.receive::<FetchRequest>(12);
        response.is_ok_and(|it| !records(&it.responses[0].partitions[0]).is_empty())
    };
    let (native, mut web, mut broker) = bob;
    let served = std::thread::scope(|scope| {
        [
            scope.spawn(|| gets_record(native)),
            scope.spawn(|| get(&mut web, &page).contains("secret")),
            scope.spawn(|| fetches(&mut broker)),
        ]
        .map(|it| it.join().unwrap())
    });
    assert_eq!(served, [false; 3]);
    assert!(deleted["unconfirmed_nodes"].as_array().unwrap().contains(&json!("n4")));
    let (_, mut web, mut broker) = carol;
    eventually("the other user reads", || {
        fetches(&mut broker) && get(&mut web, &page).contains("secret")
    });
}
