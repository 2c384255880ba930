//! The end of a certificate's use: its expiry, and the removal of its node.

use kafka_protocol::messages::MetadataRequest;
use ringwood_core::frame::client::StatusRequest;
use ringwood_core::frame::greeting::Hello;
use ringwood_core::frame::message::Message;
use ringwood_net::config::Identity;
use ringwood_testing::kafka::Raw as Stream;
use ringwood_testing::wire::hello;
use ringwood_testing::{Fleet, eventually, unused_address};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use super::{Raw, await_log, issue_node, secure_fleet, serve};

/// Writes `NAME.crt` for the existing key, valid from and until these days relative to today.
fn reissue(fleet: &Fleet, name: &str, mut params: rcgen::CertificateParams, days: [i64; 2]) {
    let read = |file: &str| std::fs::read_to_string(fleet.dir("certs").join(file)).unwrap();
    let key = |name: &str| rcgen::KeyPair::from_pem(&read(&format!("{name}.key"))).unwrap();
    let now =
        time::OffsetDateTime::from_unix_timestamp(ringwood_net::clock::date().0.cast_signed())
            .unwrap();
    [params.not_before, params.not_after] = days.map(|it| now + time::Duration::days(it));
    let issuer = rcgen::Issuer::from_ca_cert_pem(&read("ca.crt"), key("ca")).unwrap();
    let pem = params.signed_by(&key(name), &issuer).unwrap().pem();
    std::fs::write(fleet.dir(&format!("certs/{name}.crt")), pem).unwrap();
}

pub(super) fn subject(name: &str, unit: Option<&str>, hosts: &[&str]) -> rcgen::CertificateParams {
    let hosts = Vec::from_iter(hosts.iter().map(|it| (*it).to_owned()));
    let mut params = rcgen::CertificateParams::new(hosts).unwrap();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(rcgen::DnType::CommonName, name);
    if let Some(unit) = unit {
        params.distinguished_name.push(rcgen::DnType::OrganizationalUnitName, unit);
    }
    params
}

/// Sends a request on an open HTTPS connection, and returns the response.
pub(super) fn get(stream: &mut Stream, path: &str) -> String {
    stream.write(format!("GET {path} HTTP/1.1\r\nhost: localhost\r\n\r\n").as_bytes());
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head += &stream.read_text(1);
    }
    let size = head.lines().find_map(|it| it.strip_prefix("content-length: "));
    let body = stream.read_text(size.unwrap().parse().unwrap());
    head + &body
}

#[test]
fn status_and_metrics_warn_before_a_certificate_or_its_ca_expires() {
    let http = unused_address();
    let fleet = secure_fleet(1, "--logs a", &format!("--http {http}"));
    let metrics = || get(&mut Stream::connect_as(&http, &fleet.dir("certs"), "admin"), "/metrics");
    let is_near = |kind: &str| {
        metrics().contains(&format!("ringwood_certificate_expires_soon{{kind=\"{kind}\"}} 1"))
    };
    let warnings = || fleet.json("status")["warnings"].to_string();
    assert!(fleet.run("status").contains("certificates expire: first node 2"));
    assert!(metrics().contains("ringwood_certificate_expiry_time_seconds{kind=\"ca\"} "));
    assert!(!is_near("node") && !is_near("ca") && !warnings().contains("certificate"));

    let host = fleet.addresses["n1"].rsplit_once(':').unwrap().0;
    reissue(&fleet, "n1", subject("n1", Some("ringwood-node"), &[host]), [-340, 25]);
    reissue(&fleet, "admin", subject("admin", None, &[]), [-340, 25]);
    eventually("status warns", || warnings().contains("the certificate of n1 expires at"));
    assert!(warnings().contains("your certificate expires at"));
    assert!(is_near("node") && !is_near("ca") && fleet.succeeds("status"));

    issue_node(&fleet, "n1");
    let der = CertificateDer::from_pem_file(fleet.dir("certs/ca.crt")).unwrap();
    let text = String::from_utf8_lossy(&der);
    // The name ends in 16 random digits.
    let name = &text[text.find("Ringwood CA ").unwrap()..][..28];
    let mut ca = subject(name, None, &[]);
    ca.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    reissue(&fleet, "ca", ca, [-3000, 80]);
    eventually("only the CA is near its end", || is_near("ca") && !is_near("node"));
    assert!(warnings().contains("the CA's certificate expires at"));
    await_log(&fleet, "n1", "this node's CA expires on");
}

#[test]
fn a_removed_node_loses_its_rights_on_every_port() {
    let (http, kafka) = (unused_address(), unused_address());
    let mut fleet = secure_fleet(1, "--logs a", &format!("--http {http} --kafka {kafka}"));
    let removed_kafka = unused_address();
    let join = |fleet: &mut Fleet, name: &str, holder: &str| {
        eventually("the node joins", || {
            let join = fleet.join_args(name, name, &fleet.addresses[name]);
            fleet.succeeds(&format!("{join} --tls-cert certs/{holder}.crt"))
        });
        let flags = format!("--tls-cert certs/{name}.crt --kafka {removed_kafka}");
        serve(fleet, name, &flags);
    };
    fleet.addresses.insert("n2".into(), unused_address());
    issue_node(&fleet, "n2");
    join(&mut fleet, "n2", "n2");
    super::change_once_reachable(&fleet, "member add n2");
    // A replacement under the same name needs only the node's certificate.
    fleet.destroy("n2");
    join(&mut fleet, "n2", "n2");
    super::change_once_reachable(&fleet, "member replace n2 n2 --reuse-certificate");

    let n1 = Identity::read(&fleet.dir("n1")).unwrap();
    let hello = Hello { cluster: n1.cluster.0.to_le_bytes(), ..hello() };
    let mut native = Raw::connect(&fleet.addresses["n1"], &fleet.load_tls("n2"), &n1);
    assert!(native.call(&hello, |it| matches!(it, Message::Welcome(_))));
    let [mut web, mut broker] =
        [&http, &kafka].map(|it| Stream::connect_as(it, &fleet.dir("certs"), "n2"));
    let mut served = || {
        broker.send(9, &MetadataRequest::default());
        [
            native.call(&StatusRequest::default(), |it| matches!(it, Message::Status(_))),
            get(&mut web, "/metrics").starts_with("HTTP/1.1 200"),
            broker.receive::<MetadataRequest>(9).is_ok(),
        ]
    };
    assert_eq!(served(), [true; 3]);
    let certs = fleet.dir("certs");
    let n2_answers = || {
        let mut client = Stream::connect_as(&removed_kafka, &certs, "admin");
        client.send(9, &MetadataRequest::default());
        client.receive::<MetadataRequest>(9).is_ok()
    };
    eventually("n2 serves Kafka clients", n2_answers);
    fleet.change("member remove n2");
    await_log(&fleet, "n2", "was removed from the cluster;");
    assert!(!n2_answers(), "n2 no longer learns of deleted users");
    eventually("n1 drops its gossip", || {
        let view = fleet.json(&format!("gossip members --endpoints {}", fleet.addresses["n1"]));
        view["members"][1].is_null() && view["packets"]["foreign"] != 0
    });
    // It cannot follow the catalog any more, so clients must not get its list of logs.
    let [first, second] = ["n1", "n2"].map(|it| fleet.addresses[it].clone());
    fleet.run(&format!("log create later --endpoints {second},{first}"));
    fleet.feed(&format!("append later --endpoints {second},{first}"), "x\n");
    fleet.fails(
        3,
        &format!("read later --timeout 2s --endpoints {second}"),
        &format!("use {first}"),
    );
    fleet.destroy("n2");
    let removed = "node n2 was removed from the cluster";
    eventually("n1 has applied the removal", || !fleet.succeeds("read a --tls-cert certs/n2.crt"));
    assert_eq!(served(), [false; 3]);

    serve(&mut fleet, "n1", "--tls-cert certs/n1.crt");
    let rejoin = fleet.join_args("n2", "n2", &fleet.addresses["n2"]);
    fleet.fails(8, &format!("{rejoin} --tls-cert certs/n2.crt"), removed);
    join(&mut fleet, "n2", "admin");
    super::change_once_reachable(&fleet, "member add n2");

    // A node that is down during its removal finds out when it returns.
    fleet.kill("n2");
    fleet.change("member remove n2");
    serve(&mut fleet, "n2", "--tls-cert certs/n2.crt");
    await_log(&fleet, "n2", "was removed from the cluster");
}
