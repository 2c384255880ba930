//! Gossip between real nodes: states, keys, blocked UDP, and nodes that move.

use std::fs;
use std::net::UdpSocket;

use ringwood_net::Node;
use ringwood_net::client::Client;
use ringwood_net::gossip::MemberState;
use ringwood_testing::{
    Fleet, HANG_TIMEOUT, Nodes, Served, command, current, eventually, exits, feed, json, next_line,
    proxy, runtime, tempdir, unused_address,
};
use serde_json::Value;

fn states(view: &Value) -> String {
    let members = view["members"].as_array().unwrap().iter();
    members.map(|it| it["state"].as_str().unwrap()).collect::<Vec<_>>().join(" ")
}

#[track_caller]
fn await_json(nodes: &Nodes, verb: &str, condition: impl Fn(&Value) -> bool) {
    eventually(&format!("'{verb}' meets the condition"), || {
        let output = feed(&mut nodes.client(current(), &format!("{verb} -o json")), b"");
        !output.stdout.is_empty() && condition(&json(&output))
    });
}

#[track_caller]
fn await_states(nodes: &Nodes, expected: &str) {
    await_json(nodes, "gossip members", |view| states(view) == expected);
}

#[track_caller]
fn await_healthy_with(nodes: &Nodes, text: &str) {
    eventually(&format!("a healthy status says: {text}"), || {
        let status = feed(&mut nodes.client(current(), "status"), b"");
        status.status.success() && crate::status::unwrapped(&status).contains(text)
    });
}

#[test]
fn a_crash_a_restart_and_a_stop_are_reported_to_the_cli_and_to_an_embedder() {
    let home = tempdir();
    let nodes = Nodes::init(current(), home.path(), 3, "--logs a");
    let embedded = Node::builder(&nodes.dirs[0]).start().unwrap();
    let [_second, third] = [1, 2].map(|at| nodes.serve(current(), at, "--rack r7"));
    await_json(&nodes, "gossip members", |view| {
        let n3 = &view["members"][2];
        n3["name"] == "n3"
            && n3["rack"] == "r7"
            && n3["address"] == nodes.addresses[2]
            && n3["phi"].is_f64()
    });
    let mut watch = nodes.client(current(), "gossip members --watch -o json");
    let (_watch, mut lines) = Served::spawn(&mut watch);
    let mut subscription = embedded.watch_members();
    let mut await_third = |state: MemberState| {
        eventually("the embedder is notified", || {
            subscription
                .changes(HANG_TIMEOUT)
                .unwrap()
                .iter()
                .any(|it| it.name == "n3" && it.state == state)
        });
        eventually("the watch prints the state", || {
            states(&serde_json::from_str(&next_line(&mut lines)).unwrap())
                == format!("alive alive {state}")
        });
    };
    await_third(MemberState::Alive);
    drop(third);
    await_third(MemberState::Dead);
    await_json(&nodes, "status", |status| status["nodes"][2]["gossip"]["state"] == "dead");
    let third = nodes.serve(current(), 2, "");
    await_third(MemberState::Alive);
    third.end();
    await_third(MemberState::Left);

    embedded.stop().unwrap();
    assert_eq!(subscription.changes(HANG_TIMEOUT).unwrap()[0].state, MemberState::Left);
    assert_eq!(subscription.changes(HANG_TIMEOUT), None);
}

#[test]
fn status_explains_broken_gossip_and_stays_healthy() {
    let home = tempdir();
    let nodes = Nodes::init(current(), home.path(), 2, "--logs a");
    let key = home.path().join("key");
    let keyed = format!("--gossip-key-file {}", key.display());
    for cause in ["cannot read the gossip key", "64 hexadecimal digits"] {
        let mut serve = command(current(), &format!("serve {keyed}"));
        exits(serve.arg(&nodes.dirs[0]), "", 5, cause);
        fs::write(&key, "password").unwrap();
    }
    fs::write(&key, "5a".repeat(32) + "\n").unwrap();

    let squatter = UdpSocket::bind(&nodes.addresses[1]).unwrap();
    let (first, second) = (nodes.serve(current(), 0, &keyed), nodes.serve(current(), 1, ""));
    await_healthy_with(&nodes, "n2 gossip: cannot bind UDP");
    squatter.send_to(b"not gossip", &nodes.addresses[0]).unwrap();
    drop(squatter);
    await_healthy_with(&nodes, "has a key, and this node has none");
    await_json(&nodes, "gossip members", |view| {
        view["unseen"][0] == "n2" && view["packets"]["malformed"] == 1 && view["encrypted"] == true
    });
    second.end();
    let second = nodes.serve(current(), 1, &keyed);
    await_states(&nodes, "alive alive");
    drop((first, second));

    // Only TCP reaches the other node, as behind a firewall.
    let _served = [(0, 1), (1, 0)].map(|(at, other)| {
        let target = nodes.addresses[other].clone();
        let relay = proxy(move || target.clone(), |size| size);
        let args = format!("--voters n{}={relay}", other + 1);
        nodes.serve(current(), at, &args)
    });
    await_healthy_with(&nodes, "n1 gossip: no UDP reply from n2");
    nodes.run(current(), "append a", "one\n");
}

#[test]
fn a_node_that_has_lost_udp_gets_its_share_of_new_logs() {
    let mut fleet = Fleet::start(3, "--logs a");
    eventually("gossip works", || fleet.members("gossip") == ["alive"; 3]);
    fleet.kill("n3");
    let _squatter = UdpSocket::bind(&fleet.addresses["n3"]).unwrap();
    eventually("n3 is dead", || fleet.members("gossip")[2] == "dead");
    fleet.serve("n3", "");
    fleet.await_health();
    // n3 itself would not doubt anybody.
    let _unasked = fleet.running.remove("n3");
    let mut topics = (0..).map(|it| format!("topic create t{it} -p 3 -r 1"));
    eventually("n3 gets a partition", || {
        fleet.run(&topics.next().unwrap());
        fleet.members("replicas")[2] != 1
    });
}

#[test]
fn peers_and_clients_find_a_node_that_restarts_on_a_new_address() {
    let home = tempdir();
    // With two nodes, every append needs the one that moves.
    let nodes = Nodes::init(current(), home.path(), 2, "--logs a,b --shards 2");
    let mut served = nodes.serve_all(current(), "");
    let runtime = runtime();
    let client = runtime.block_on(Client::builder().endpoints(&nodes.addresses).connect()).unwrap();
    for address in [unused_address(), unused_address(), nodes.addresses[1].clone()] {
        served.pop();
        served.push(nodes.serve(current(), 1, &format!("--listen {address}")));
        await_healthy_with(&nodes, &address);
        eventually("n2 leads and answers the connected client", || {
            runtime.block_on(async {
                client.transfer_leadership("b", "n2").await.is_ok()
                    && client.end_offset("b").await.is_ok()
            })
        });
        nodes.run(current(), "append b", "x\n");
    }
    assert_eq!(nodes.run(current(), "read b", ""), "x\nx\nx\n");
}

#[test]
fn learned_addresses_survive_a_restart_of_all_nodes() {
    let home = tempdir();
    let nodes = Nodes::init(current(), home.path(), 2, "--logs a");
    let mut served = nodes.serve_all(current(), "");
    nodes.await_health(current());
    let moved = [unused_address(), unused_address()];
    let serve = |at: usize| nodes.serve(current(), at, &format!("--listen {}", moved[at]));
    for (at, address) in moved.iter().enumerate() {
        drop(served.remove(0));
        served.push(serve(at));
        for dir in &nodes.dirs {
            eventually("each node stores the address", || {
                fs::read_to_string(dir.join("addresses")).is_ok_and(|it| it.contains(address))
            });
        }
    }
    served.clear();
    served.extend([serve(0), serve(1)]);
    let append = format!("append a --count 1 --endpoints {}", moved[0]);
    eventually("both nodes store a record", || {
        feed(&mut nodes.client(current(), &append), b"").status.success()
    });
}
