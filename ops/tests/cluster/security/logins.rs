//! SASL/PLAIN, and listeners that differ in their security.

use std::fs;
use std::process::Output;

use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::{
    MetadataRequest, SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
};
use ringwood_core::catalog::access::acl::{Kind, Operation};
use ringwood_testing::http::scrape;
use ringwood_testing::kafka::{Raw, record, text};
use ringwood_testing::{Fleet, command, eventually, feed, stderr, unused_address};

use super::acls::{acl, create};
use super::certificates::issue_expired;
use super::{await_log, log_of, secure_fleet, serve};
use crate::kafka::python::has_clients;

const PASSWORD: &str = "correct-horse";

/// The error code, and the mechanisms that are offered.
pub(super) fn shake_hands(raw: &mut Raw, mechanism: &str) -> (i16, String) {
    let request = SaslHandshakeRequest::default().with_mechanism(text(mechanism));
    let reply = raw.call(1, &request);
    let names = Vec::from_iter(reply.mechanisms.iter().map(|it| it.as_str()));
    (reply.error_code, names.join(" "))
}

pub(super) fn begin_login(raw: &mut Raw, mechanism: &str, message: String) {
    assert_eq!(shake_hands(raw, mechanism).0, 0);
    let request = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
    raw.send(2, &request);
}

/// `None` if the connection is closed without a reply.
pub(super) fn end_login(raw: &mut Raw) -> Option<SaslAuthenticateResponse> {
    raw.receive::<SaslAuthenticateRequest>(2).ok()
}

pub(super) fn is_served(raw: &mut Raw) -> bool {
    raw.send(9, &MetadataRequest::default());
    raw.receive::<MetadataRequest>(9).is_ok()
}

fn list(fleet: &Fleet, broker: &str, ca: &str, seconds: u32) -> Output {
    let login = format!("-X sasl.mechanism=PLAIN -X sasl.username=bob -X sasl.password={PASSWORD}");
    let tls = format!("-X security.protocol=sasl_ssl -X ssl.ca.location={ca}/ca.crt");
    let mut kcat = command("kcat", &format!("-L -m {seconds} -b {broker} {tls} {login}"));
    feed(kcat.current_dir(fleet.dir("")), b"")
}

#[test]
fn each_listener_admits_only_its_own_logins_and_plain_takes_the_password_of_scram() {
    let [default, outside, inside, http] = [(); 4].map(|()| unused_address());
    let mut fleet = secure_fleet(1, "--logs app-0,other-0", "");
    fleet.run("user grant bob read --topics app");
    fleet.feed("user password bob", PASSWORD);
    let flags = format!(
        "--tls-cert certs/n1.crt --http {http} --kafka {default} --kafka-listener outside={outside},inside={inside}"
    );
    let connect = |fleet: &Fleet, address| Raw::connect_as(address, &fleet.dir("certs"), "admin");

    // The node allows plaintext, and one listener does not.
    let logins = "--tls-mode allow --kafka-listener-logins outside=plain,inside=certificate";
    serve(&mut fleet, "n1", &format!("{flags} {logins}"));
    let (scram, refused) = ("SCRAM-SHA-256 SCRAM-SHA-512", Code::UnsupportedSaslMechanism.code());
    for (mut raw, expected) in [
        (connect(&fleet, &default), (0, &*format!("{scram} PLAIN"))),
        (Raw::connect(&default), (refused, scram)),
        (connect(&fleet, &outside), (0, "PLAIN")),
        (connect(&fleet, &inside), (refused, "")),
    ] {
        let (code, offered) = shake_hands(&mut raw, "PLAIN");
        assert_eq!((code, &*offered), expected);
    }
    assert!(is_served(&mut connect(&fleet, &inside)));
    assert!(!is_served(&mut connect(&fleet, &outside)));
    let mut plaintext = Raw::connect(&outside);
    plaintext.write(&[0; 8]);
    assert_eq!(plaintext.read_text(1), "\x15", "a TLS alert");

    let wrong = [
        "\0bob\0wrong".to_owned(),
        format!("\0nobody\0{PASSWORD}"),
        format!("\0admin\0{PASSWORD}"),
    ];
    let mut failing = Vec::from_iter((0..30).map(|number| {
        let mut raw = connect(&fleet, &outside);
        begin_login(&mut raw, "PLAIN", wrong[number % 3].clone());
        raw
    }));
    let mut bob = connect(&fleet, &outside);
    begin_login(&mut bob, "PLAIN", format!("\0bob\0{PASSWORD}"));
    assert_eq!(end_login(&mut bob).unwrap().error_code, 0);
    let topics = bob.call(9, &MetadataRequest::default().with_topics(None));
    assert_eq!(topics.topics.len(), 1, "it is bob, not its certificate's user");
    for raw in &mut failing {
        let cause = end_login(raw).unwrap().error_message.unwrap();
        assert!(cause == *"wrong user name or password" && !is_served(raw));
    }
    let metrics = scrape(&http);
    assert_eq!(metrics["kafka_logins_total{method=\"plain\"}"], 1.0);
    assert_eq!(metrics["kafka_failed_logins_total{method=\"plain\"}"], 30.0);
    assert_eq!(metrics["kafka_waiting_logins"], 0.0);
    eventually("only bob is connected", || {
        scrape(&http)["kafka_connections{listener=\"outside\"}"] == 1.0
    });
    assert!(!log_of(&fleet, "n1").contains(PASSWORD));

    // The node requires TLS, one listener does not, and another has a certificate from another CA.
    for ca in ["public", "next"] {
        fleet.run(&format!("cert init --dir {ca}"));
        fleet.run(&format!("cert issue --dir {ca} --node kafka --host {outside}"));
    }
    let logins =
        "--kafka-listener-logins inside=plaintext --kafka-listener-cert outside=public/kafka.crt";
    serve(&mut fleet, "n1", &format!("{flags} {logins}"));
    await_log(&fleet, "n1", "grants do not apply to plaintext clients");
    assert!(is_served(&mut Raw::connect(&inside)));
    if !has_clients() {
        return;
    }
    for (broker, ca) in [(&default, "certs"), (&outside, "public")] {
        let output = list(&fleet, broker, ca, 60);
        let listed = String::from_utf8_lossy(&output.stdout);
        let is_right = listed.contains(&format!("at {broker}")) && listed.contains("\"app\"");
        assert!(is_right, "{listed}{}", stderr(&output));
    }
    let replace = |file: &str| {
        fs::copy(fleet.dir("next").join(file), fleet.dir("public").join(file)).unwrap();
    };
    replace("kafka.crt");
    await_log(&fleet, "n1", "it keeps its certificate");
    assert!(list(&fleet, &outside, "public", 60).status.success());
    replace("kafka.key");
    eventually("the new certificate is shown", || {
        list(&fleet, &outside, "next", 2).status.success()
    });
}

#[test]
fn logins_that_kafka_admits_work_beside_a_listener_with_an_expired_certificate() {
    let [default, outside, old] = [(); 3].map(|()| unused_address());
    let mut fleet = secure_fleet(1, "--logs app-0", "");
    issue_expired(&fleet, "kafka");
    fs::rename(fleet.dir("certs/expired-kafka.key"), fleet.dir("old.pem")).unwrap();
    let flags = format!(
        "--tls-cert certs/n1.crt --kafka {default} --kafka-listener outside={outside},old={old} --kafka-listener-logins outside=plain \
         --kafka-listener-cert old=certs/expired-kafka.crt --kafka-listener-key old=old.pem"
    );
    serve(&mut fleet, "n1", &flags);
    await_log(&fleet, "n1", "listener 'old': certs/expired-kafka.crt: the certificate expired");
    fleet.await_health();
    eventually("the status warns", || {
        fleet.json("status")["warnings"].to_string().contains("a Kafka listener of n1")
    });
    let connect = |address, user| Raw::connect_as(address, &fleet.dir("certs"), user);
    let mut admin = connect(&default, "admin");
    let mut allow = |user, operation, topic| {
        assert_eq!(create(&mut admin, &[acl(user, operation, Kind::Topic, topic)]), [0]);
    };

    // A listener for passwords ignores certificates, and a user may log in before its first ACL.
    fleet.feed("user password bob", PASSWORD);
    fleet.run("cert init --dir other");
    for kind in ["crt", "key"] {
        let [from, to] =
            ["other/admin", "certs/foreign"].map(|it| fleet.dir(&format!("{it}.{kind}")));
        fs::copy(from, to).unwrap();
    }
    let mut bob = connect(&outside, "foreign");
    begin_login(&mut bob, "PLAIN", format!("\0bob\0{PASSWORD}"));
    assert_eq!(end_login(&mut bob).unwrap().error_code, 0);
    let write = |raw: &mut Raw| raw.produce("app", 0, record("x")).error_code;
    assert_eq!(write(&mut bob), Code::TopicAuthorizationFailed.code());
    allow("bob", Operation::Write, "app");
    assert_eq!(write(&mut bob), 0);
    shake_hands(&mut connect(&outside, "admin"), "GSSAPI");
    await_log(&fleet, "n1", "does not accept its SASL mechanism");

    // A certificate has the rights of its subject, also beside those of its common name.
    fleet.run("cert issue --user alice");
    allow("CN=alice", Operation::Write, "app");
    assert_eq!(write(&mut connect(&default, "alice")), 0);
    allow("alice", Operation::Describe, "other");
    allow("CN=alice", Operation::Create, "new");
    let mut alice = connect(&default, "alice");
    assert_eq!((write(&mut alice), alice.create("new", 1, 1, &[]).error_code), (0, 0));
}
