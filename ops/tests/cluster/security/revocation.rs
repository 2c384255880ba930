//! Revoked certificates, and open connections of certificates that have expired or lost their CA.

use std::io::Read;
use std::process::Stdio;

use kafka_protocol::messages::FetchRequest;
use ringwood_testing::kafka::{Raw as Stream, fetch};
use ringwood_testing::{Fleet, Served, eventually, feed, stderr, unused_address};

use super::lifecycle::get;
use super::logins::is_served;
use super::{await_log, issue_node, log_of, secure_fleet, serve};

fn copy(fleet: &Fleet, from: &str, to: &str) {
    for kind in ["crt", "key"] {
        let [from, to] = [from, to].map(|it| fleet.dir(&format!("certs/{it}.{kind}")));
        std::fs::copy(from, to).unwrap();
    }
}

#[test]
fn a_revoked_or_expired_certificate_loses_every_port_and_its_successor_does_not() {
    let (http, kafka) = (unused_address(), unused_address());
    let mut fleet = secure_fleet(1, "--logs a", &format!("--http {http} --kafka {kafka}"));
    fleet.feed("append a", "x\n");
    fleet.run("user grant bob read --logs a");
    let connect =
        |name| [&http, &kafka].map(|it| Stream::connect_as(it, &fleet.dir("certs"), name));
    let served = |[web, broker]: &mut [Stream; 2]| {
        [get(web, "/").starts_with("HTTP/1.1 200"), is_served(broker)]
    };
    let open = |name, lifetime| {
        fleet.run(&format!("cert issue --force --user bob --valid-for {lifetime}"));
        copy(&fleet, "bob", name);
        let mut tail = fleet.command(&format!("tail a --from 0 --tls-cert certs/{name}.crt"));
        let mut tail = Served(tail.stdout(Stdio::piped()).spawn().unwrap());
        let stdout = tail.0.stdout.as_mut().unwrap();
        stdout.read_exact(&mut [0]).unwrap();
        let mut streams = connect(name);
        assert_eq!(served(&mut streams), [true; 2]);
        (tail, streams)
    };
    let assert_ends = |(mut tail, mut streams): (Served, _)| {
        eventually("the reader ends", || tail.0.try_wait().unwrap().is_some());
        assert_eq!(tail.0.wait().unwrap().code(), Some(8));
        assert_eq!(served(&mut streams), [false; 2]);
    };
    let (brief, leaked) = (open("brief", "5s"), open("leaked", "1d"));
    assert_ends(brief);

    fleet.fails(0, "cert issue --force --user bob", "ringwood cert revoke");
    fleet.fails(5, "cert revoke certs/admin.crt --yes", "itself uses");
    fleet.fails(2, "cert revoke certs/ca.crt --yes", "a CA's certificate");
    let revoke = "cert revoke certs/leaked.crt --yes";
    fleet.fails(8, &format!("{revoke} --tls-cert certs/bob.crt"), "not an administrator");
    fleet.run(revoke);
    assert_ends(leaked);
    assert_eq!(served(&mut connect("leaked")), [false; 2]);
    assert_eq!(served(&mut connect("bob")), [true; 2]);
    serve(&mut fleet, "n1", "--tls-cert certs/n1.crt");
    fleet.fails(8, "read a --tls-cert certs/leaked.crt", "was revoked");
}

#[test]
fn a_replacement_under_the_same_name_ends_the_rights_of_the_old_certificate() {
    let mut fleet = secure_fleet(3, "--logs a", "");
    copy(&fleet, "n3", "old");
    fleet.change("log create single --replicas 1");
    if let holder @ ("n1" | "n2") = &*fleet.leader_of("single") {
        fleet.change(&format!("log move single --from {holder} --to n3"));
    }
    let replace = "member replace n3 n3 --revoke certs/old.crt";
    fleet.destroy("n3");
    fleet.fails(5, &format!("{replace} --yes"), "no new node has joined");
    fleet.run("log list --tls-cert certs/old.crt");

    let join = fleet.join_args("n3", "n3", &fleet.addresses["n3"]);
    eventually("the new node registers", || {
        fleet.succeeds(&format!("{join} --tls-cert certs/n3.crt"))
    });
    issue_node(&fleet, "n3");
    serve(&mut fleet, "n3", "--tls-cert certs/n3.crt");
    fleet.fails(5, "member replace n3 n3 --yes", "would keep all rights");
    let wrong = "member replace n3 n3 --revoke certs/n2.crt --dry-run";
    eventually("the new node answers", || stderr(&fleet.output(wrong)).contains("not to node n3"));

    // The log that was lost with the old node keeps neither the revocation nor the other logs waiting.
    fleet.fails(5, &format!("{replace} --yes --wait --timeout 120s"), "single");
    fleet.fails(8, "log list --tls-cert certs/old.crt", "was revoked");
    fleet.run("log delete single --yes");
    super::change_once_reachable(&fleet, replace);
    fleet.await_health();
}

#[test]
fn removing_a_ca_ends_the_connections_of_its_certificates_and_no_others() {
    let (http, kafka) = (unused_address(), unused_address());
    let mut fleet = secure_fleet(2, "--logs a,t-0", "");
    let ports = format!("--tls-cert certs/n1.crt --http {http} --kafka {kafka}");
    serve(&mut fleet, "n1", &ports);
    fleet.feed("append a", "x\n");
    let read = |path| std::fs::read_to_string(fleet.dir(path)).unwrap();
    let trust = |authorities: String| {
        std::fs::write(fleet.dir("next.crt"), authorities).unwrap();
        std::fs::rename(fleet.dir("next.crt"), fleet.dir("certs/ca.crt")).unwrap();
    };
    let await_reloads = |count| {
        let has_reloaded = |node| log_of(&fleet, node).matches("reloaded the TLS").count() >= count;
        eventually("the nodes reload", || ["n1", "n2"].map(has_reloaded) == [true; 2]);
    };
    let install = |from: &str, to: &str| copy(&fleet, &format!("../new/{from}"), to);
    let connect =
        |name| [&http, &kafka].map(|it| Stream::connect_as(it, &fleet.dir("certs"), name));
    let served = |[web, broker]: &mut [Stream; 2]| {
        [get(web, "/").starts_with("HTTP/1.1 200"), is_served(broker)]
    };

    copy(&fleet, "n2", "leaked");
    fleet.run("cert init --dir new");
    trust(read("certs/ca.crt") + &read("new/ca.crt"));
    await_reloads(1);
    install("admin", "admin");
    let mut tail = fleet.command("tail a --from 0 --tls-cert certs/leaked.crt");
    let mut tail = Served(tail.stdout(Stdio::piped()).spawn().unwrap());
    let stdout = tail.0.stdout.as_mut().unwrap();
    stdout.read_exact(&mut [0]).unwrap();
    let (mut old, mut new) = (connect("leaked"), connect("admin"));
    assert_eq!([served(&mut old), served(&mut new)], [[true; 2]; 2]);
    let mut consumer = Stream::connect_as(&kafka, &fleet.dir("certs"), "leaked");
    assert!(is_served(&mut consumer));
    for (name, address) in &fleet.addresses {
        fleet.run(&format!("cert issue --dir new --node {name} --host {address}"));
        install(name, name);
    }
    await_reloads(2);
    assert_eq!([served(&mut old), served(&mut new)], [[true; 2]; 2]);

    let request = fetch("t", &[0], 1 << 20).with_min_bytes(1);
    consumer.send(11, &request.with_max_wait_ms(60_000));

    trust(read("new/ca.crt"));
    eventually("the reader ends", || tail.0.try_wait().unwrap().is_some());
    assert_eq!(tail.0.wait().unwrap().code(), Some(8));
    await_reloads(3);
    assert_eq!([served(&mut old), served(&mut new)], [[false; 2], [true; 2]]);
    fleet.feed("append t-0", "secret\n");
    assert!(consumer.receive::<FetchRequest>(11).is_err());
}

#[test]
fn a_node_whose_certificate_has_expired_hands_over_its_logs() {
    let fleet = secure_fleet(3, "--logs a", "--no-balance");
    crate::clocks::lead(&fleet, &["a"]);
    let address = &fleet.addresses["n3"];
    fleet.run(&format!("cert issue --force --node n3 --host {address} --valid-for 6s"));
    eventually("new clients refuse n3", || {
        let status = feed(&mut fleet.command("status"), b"");
        String::from_utf8_lossy(&status.stdout).contains("expired")
    });
    fleet.feed("append a", "x\n");
    issue_node(&fleet, "n3");
    fleet.await_health();
}

#[test]
fn a_nodes_certificate_is_revoked_without_its_file_but_not_while_it_serves() {
    let fleet = secure_fleet(3, "--logs a", "");
    fleet.fails(5, "cert revoke certs/n2.crt --yes", "n2 is running with");
    // The open connections of n2 have its old certificate, and those of n3 the one that it keeps.
    issue_node(&fleet, "n2");
    await_log(&fleet, "n2", "reloaded the TLS files");
    let list = fleet.json("cert list");
    let mut rows = list["certificates"].as_array().unwrap().iter();
    let lost = rows.find(|it| it["file"].is_null()).unwrap()["id"].as_str().unwrap();
    assert!(log_of(&fleet, "n1").contains(&format!("node n2 connects with certificate {lost}")));
    assert!(fleet.change(&format!("cert revoke {lost}")).contains("of node n2"));
    fleet.await_health();

    fleet.signal("n3", rustix::process::Signal::STOP);
    eventually("it is revoked", || fleet.succeeds("cert revoke certs/n3.crt --yes"));
    fleet.signal("n3", rustix::process::Signal::CONT);
    await_log(&fleet, "n1", "its certificate");
    await_log(&fleet, "n3", "refuses this node: not authorised: certificate");
    issue_node(&fleet, "n3");
    fleet.await_health();
}
