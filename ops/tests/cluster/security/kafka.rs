//! TLS, SASL/SCRAM and grants on the Kafka port, with real clients.

use std::fs;

use ringwood_testing::{command, eventually, feed, stderr, succeed, unused_address};

use super::{await_log, log_of, secure_fleet};
use crate::kafka::python::has_clients;

const PASSWORD: &str = "correct-horse";

#[test]
fn kafka_clients_log_in_by_certificate_or_password() {
    if !has_clients() {
        return;
    }
    let broker = unused_address();
    let fleet =
        secure_fleet(1, "--logs app-0,other-0", &format!("--kafka {broker} --kafka-auto-create"));
    fleet.run("cert issue --user alice");
    fleet.run("user grant alice append --topics app");
    fleet.run("user grant bob read --topics app* --groups app*");
    fleet.run("user grant carol admin --topics app* --groups app*");
    for user in ["bob", "carol"] {
        fleet.feed(&format!("user password {user}"), &format!("{PASSWORD}\r\n"));
    }
    let kcat = |login: &str, args: &str| {
        let mut kcat = command(
            "timeout",
            &format!("120 kcat -b {broker} -X ssl.ca.location=certs/ca.crt {login} {args}"),
        );
        kcat.current_dir(fleet.dir(""));
        kcat
    };
    let refused = |login: &str, args: &str, cause: &str| {
        let output = feed(&mut kcat(login, args), b"forbidden\n");
        assert!(
            !output.status.success() && stderr(&output).contains(cause),
            "{login} {args}: {output:?}"
        );
    };
    let alice = "-X security.protocol=ssl -X ssl.certificate.location=certs/alice.crt -X ssl.key.location=certs/alice.key";
    let sasl = |bits, user, password| {
        format!(
            "-X security.protocol=sasl_ssl -X sasl.mechanism=SCRAM-SHA-{bits} -X sasl.username={user} -X sasl.password={password}"
        )
    };
    let (bob, produce) =
        (sasl(256, "bob", PASSWORD), "-P -m 60 -X topic.metadata.propagation.max.ms=100 -t");

    refused("", "-L -m 2", "Failed to acquire metadata");
    await_log(&fleet, "n1", "plaintext was sent to a port that requires TLS");
    refused("-X security.protocol=ssl", "-L -m 2", "Failed to acquire metadata");
    succeed(&mut kcat(alice, &format!("{produce} app")), "hello\n");
    assert_eq!(succeed(&mut kcat(&bob, "-C -m 60 -t app -e"), ""), "hello\n");
    let listed = succeed(&mut kcat(&sasl(512, "bob", PASSWORD), "-L -m 60"), "");
    assert!(listed.contains("\"app\"") && !listed.contains("other"), "{listed}");
    refused(alice, &format!("{produce} other"), "Topic authorization failed");
    refused(&bob, &format!("{produce} app"), "Topic authorization failed");
    refused(&bob, "-C -m 60 -t other -e", "Topic authorization failed");
    for login in [sasl(256, "bob", "wrong"), sasl(512, "nobody", PASSWORD)] {
        eventually("the login is refused", || {
            stderr(&feed(&mut kcat(&login, "-L -m 1"), b"")).contains("wrong user name or password")
        });
    }

    // Only `admin` on a topic creates it on first use.
    succeed(&mut kcat(&bob, "-L -m 60 -X allow.auto.create.topics=true -t app-auto"), "");
    let mut python = command("python3", "");
    python.args([concat!(env!("CARGO_MANIFEST_DIR"), "/tests/kafka/secure.py"), &broker]);
    succeed(python.current_dir(fleet.dir("certs")), PASSWORD);
    assert_eq!(
        fleet.run("read app-0") + &fleet.run("read other-0"),
        "hello\nconfluent\nkafka-python\n"
    );
    assert!(!fleet.run("log list").contains("app-auto"));
    let history = fleet.run("member history");
    assert!(
        history.lines().any(|it| it.contains("carol") && it.contains("app-new-0")),
        "{history}"
    );

    let stored = String::from_utf8_lossy(
        &fs::read(fleet.dir("n1").join(ringwood_net::config::CATALOG_FILES[0])).unwrap(),
    )
    .into_owned();
    assert!(stored.contains("stored_key") && !stored.contains(PASSWORD));
    let shown = [
        log_of(&fleet, "n1"),
        history,
        fleet.run("user list -o json"),
        fleet.run("status -o json"),
    ]
    .concat();
    assert!(!shown.contains(PASSWORD) && !shown.contains("stored_key"));
}
