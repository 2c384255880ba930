//! Security between nodes: authentication, joining, the move from plaintext, and stalled handshakes.

use std::io::Write;
use std::net::TcpStream;

use ringwood_core::frame::Lane;
use ringwood_core::frame::greeting::Hello;
use ringwood_core::frame::message::Message;
use ringwood_net::config::Identity;
use ringwood_testing::wire::hello;
use ringwood_testing::{Fleet, eventually, unused_address};

use super::{Raw, await_log, issue_node, secure_fleet, serve};

#[test]
fn peers_must_hold_their_own_certificate_and_joining_needs_one() {
    let mut fleet = secure_fleet(3, "--logs a", "");
    let data: String = (0..20).map(|number| format!("{number:50000}\n")).collect();
    fleet.feed("append a", &data);
    let n2 = Identity::read(&fleet.dir("n2")).unwrap();
    let hello = Hello {
        cluster: n2.cluster.0.to_le_bytes(),
        node: n2.node.0,
        lane: Lane::Control.code(),
        ..hello()
    };
    for (name, holder) in [("n3", "node n3"), ("admin", "user admin")] {
        let detail =
            Raw::connect(&fleet.addresses["n1"], &fleet.load_tls(name), &n2).call(&hello, |it| {
                match it {
                    Message::Refused(it) => String::from_utf8_lossy(&it.detail).into_owned(),
                    other => panic!("{other:?}"),
                }
            });
        assert!(
            detail.ends_with(&format!("claims to be node n2, but its certificate is for {holder}")),
            "{detail}"
        );
    }
    let misdialled = format!("--tls-cert certs/n1.crt --dial n2={}", fleet.addresses["n3"]);
    serve(&mut fleet, "n1", &misdialled);
    await_log(&fleet, "n1", "is for node n3, not node n2");
    serve(&mut fleet, "n1", "--tls-cert certs/n1.crt");

    fleet.addresses.insert("n4".into(), unused_address());
    issue_node(&fleet, "n4");
    let join = fleet.join_args("n4", "n4", &fleet.addresses["n4"]);
    let admin = fleet.tls.take();
    fleet.fails(8, &join, "add --tls-cert");
    fleet.fails(8, &format!("{join} --tls-cert certs/n3.crt"), "is for node n3, not n4");
    eventually("n4 joins", || fleet.succeeds(&format!("{join} --tls-cert certs/n4.crt")));
    fleet.tls = admin;
    serve(&mut fleet, "n4", "--tls-cert certs/n4.crt");
    fleet.await_gossip();
    assert_eq!(fleet.json("gossip members")["encrypted"], true);
    super::change_once_reachable(&fleet, "member replace n3 n4");
    fleet.kill("n3");
    eventually("n4 leads", || fleet.succeeds("leader transfer a --to n4 --yes"));
    assert!(fleet.run("read a") == data);
    let authors = fleet.column("member history", "operations", "by");
    assert!(authors.ends_with(&["node:n4".into(), "admin".into()]), "{authors:?}");
}

#[test]
fn a_plaintext_cluster_moves_to_tls_under_load() {
    let mut fleet = Fleet::start(3, "--logs plain,secure");
    fleet.run("cert init");
    let names = ["n1", "n2", "n3"];
    names.iter().for_each(|name| issue_node(&fleet, name));
    let roll = |fleet: &mut Fleet, mode: &str| {
        for name in names {
            serve(fleet, name, &format!("--tls-cert certs/{name}.crt --tls-mode {mode}"));
            fleet.await_health();
        }
    };
    let plaintext = fleet.load(&["plain"]);
    for args in ["grant bob read --logs plain", "password bob --generate"] {
        for flag in ["", "--dry-run"] {
            fleet.fails(5, &format!("user {args} {flag}"), "would protect nothing");
        }
    }
    roll(&mut fleet, "allow");
    fleet.run("user grant bob read --logs plain");
    fleet.run("user password bob --generate");
    fleet.tls = Some("admin".into());
    let secure = fleet.load(&["secure"]);
    roll(&mut fleet, "prefer");
    plaintext.finish(&fleet);
    roll(&mut fleet, "require");
    secure.finish(&fleet);
    fleet.run("log create later");
    fleet.tls = None;
    fleet.fails(8, "read plain", "requires TLS");
}

#[test]
fn stalled_handshakes_cause_no_election_and_stay_within_the_budget() {
    const BUDGET_KIB: u64 = 32 << 10;
    ringwood_net::node::raise_descriptor_limit();
    // On a busy machine, the default timeout causes elections by itself.
    let args = format!("--client-memory {BUDGET_KIB}KiB --no-balance --election-timeout-min 2s");
    let fleet = secure_fleet(3, "--logs a", &args);
    fleet.feed("append a", "before\n");
    let before = fleet.json("status")["logs"][0].clone();
    let leader = before["leader"].as_str().unwrap();
    let memory = |field| fleet.running[leader].memory_kib(field);
    let (address, resident) = (&fleet.addresses[leader], memory("VmRSS:"));
    let hello = fleet.load_tls("admin").connect(address).unwrap().encrypt(&[]);
    // Three full records of a handshake message that claims 65,000 bytes.
    let record = [&[0x16, 3, 1, 0x40, 0, 1, 0, 0xfd, 0xe8][..], &[0; (16 << 10) - 4]].concat();
    let starts: [&[u8]; 4] = [b"", &hello[..20], &hello, &record.repeat(3)];
    let stall = |number: usize| {
        let mut stream = TcpStream::connect(address).unwrap();
        // The node may have dropped it already.
        let _ = stream.write_all(starts[number % starts.len()]);
        stream
    };
    let stalled: Vec<_> = (0..4000).map(stall).collect();
    eventually("a new client gets through", || fleet.succeeds("status"));
    fleet.feed("append a", "during\n");
    let grown = memory("VmHWM:").saturating_sub(resident);
    println!("memory grew by {grown} KiB");
    assert!(grown < BUDGET_KIB);
    assert_eq!(fleet.json("status")["logs"][0]["term"], before["term"]);
    drop(stalled);
}
