//! A reply over TLS that has released its records checks the grant before it sends them.

use bytes::Bytes;
use kafka_protocol::messages::FetchRequest;
use ringwood_testing::kafka::{Raw, fetch, record, records};
use ringwood_testing::{eventually, unused_address};

use super::secure_fleet;

#[test]
fn a_stalled_consumer_gets_the_rest_of_its_reply_only_while_it_has_its_grant() {
    let kafka = unused_address();
    let fleet = secure_fleet(1, "--logs a", &format!("--kafka {kafka}"));
    let connect = |user: &str| Raw::connect_as(&kafka, &fleet.dir("certs"), user);
    let mut admin = connect("admin");
    admin.create("t", 1, 1, &[("max.message.bytes", "25000000")]);
    // The sockets' buffers take only a part of it.
    let value = Bytes::from_iter((0..20_u32 << 20).map(|at| (at % 251) as u8));
    assert_eq!(admin.produce("t", 0, record(value.clone())).error_code, 0);
    let request = fetch("t", &[0], 1);
    let [(mut alice, size), (mut bob, _)] = ["alice", "bob"].map(|user| {
        fleet.run(&format!("user grant {user} read --topics t"));
        fleet.run(&format!("cert issue --force --user {user}"));
        let mut raw = connect(user);
        raw.send(12, &request);
        let size = raw.read_size();
        (raw, size)
    });
    fleet.run("user revoke bob read --topics t --yes");
    eventually("the grant is gone", || {
        connect("bob").call(12, &request).responses[0].partitions[0].error_code != 0
    });
    // Longer than a stalled reply holds its records.
    std::thread::sleep(std::time::Duration::from_secs(2));

    assert!(bob.receive_rest::<FetchRequest>(12, size, &[]).is_err());
    let response = alice.receive_rest::<FetchRequest>(12, size, &[]).unwrap();
    assert!(records(&response.responses[0].partitions[0])[0].value == Some(value));
}
