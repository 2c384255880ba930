//! Tiered logs, large records, ACLs, KIP-848 groups and their backups, between a release and this one.

use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::ConsumerGroupHeartbeatRequest;
use ringwood_core::catalog::access::acl::{Kind, Operation};
use ringwood_testing::kafka::member::{Member, join, result};
use ringwood_testing::kafka::{Raw, fetch, record, text};
use ringwood_testing::{Fleet, command, current, succeed, unused_address};

use super::{lines, release};
use crate::security::acls::{acl, create};
use crate::security::{issue_node, serve};

/// Above the limit of an ordinary record.
const LARGE_SIZE: usize = 1_200_000;

/// A node with TLS. Each round adds a record to each log, a user with an ACL, and a committed offset.
struct Node {
    fleet: Fleet,
    broker: String,
}

impl Node {
    fn restart(&mut self, binary: &str) {
        // This kills the node, so the other release recovers from its journal.
        self.fleet.running.clear();
        self.fleet.binary = binary.into();
        self.fleet.tls = Some("admin".into());
        let args = format!(
            "--tls-cert certs/n1.crt --kafka {} --kafka-session-timeout 10min",
            self.broker
        );
        serve(&mut self.fleet, "n1", &args);
        self.fleet.await_leaders("all logs are led", |all| !all.contains(&""));
    }

    fn connect(&self, user: &str) -> Raw {
        Raw::connect_as(&self.broker, &self.fleet.dir("certs"), user)
    }

    fn member(&self) -> Member {
        Member::new(self.connect("admin"), "g", None)
    }

    /// `epoch` is that of the group's member `m`, which must still be valid.
    fn write(&self, round: usize, epoch: i32) {
        for log in ["large", "tiered"] {
            self.fleet.feed(&format!("append {log}"), &lines(round..round + 1, LARGE_SIZE));
        }
        self.fleet.await_eviction("tiered");

        let (user, mut member) = (format!("user-{round}"), self.member());
        self.fleet.run(&format!("cert issue --user {user}"));
        let reads = acl(&user, Operation::Read, Kind::Topic, "t");
        assert_eq!(create(&mut member.raw, &[reads]), [0]);

        let heartbeat = ConsumerGroupHeartbeatRequest::default()
            .with_group_id(text("g"))
            .with_member_id(text("m"))
            .with_member_epoch(epoch);
        let reply = member.raw.call(1, &heartbeat);
        assert_eq!((reply.error_code, reply.member_epoch), (0, epoch));
        let group = self.fleet.json("consumer describe g");
        assert_eq!(group["partitions"][0]["member"], "m", "{group}");
        assert_eq!(member.raw.produce("t", 0, record("x")).error_code, 0);
        (member.id, member.generation) = (text("m"), epoch);
        member.commit(9, "t", round as i64 + 1).unwrap();
    }

    fn assert_has(&mut self, round_count: usize, old: &str) {
        let server = self.fleet.binary.clone();
        for (client, log) in
            [old, current()].into_iter().flat_map(|it| [(it, "large"), (it, "tiered")])
        {
            self.fleet.binary = client.into();
            let read = self.fleet.run(&format!("read {log} --timeout 60s"));
            assert!(
                read == lines(0..round_count, LARGE_SIZE),
                "{client} reads {log} from {server}"
            );
        }
        self.fleet.binary = server;
        assert_eq!(self.member().offsets(), [format!("t={round_count}")]);
        for round in 0..round_count {
            let mut raw = self.connect(&format!("user-{round}"));
            let read = raw.call(12, &fetch("t", &[0], 1)).responses[0].partitions[0].error_code;
            let written = raw.produce("t", 0, record("x")).error_code;
            assert_eq!([read, written].map(result), [Ok(()), Err(Code::TopicAuthorizationFailed)]);
        }
    }

    /// Restores the newest backup with this release.
    fn restore(&self, backup: &str) -> Self {
        let fleet = Fleet::restore(backup, &[unused_address()], "");
        fleet.run(&format!("backup verify {backup}"));
        succeed(command("cp", "-a").args([&self.fleet, &fleet].map(|it| it.dir("certs"))), "");
        let broker = unused_address();
        let mut restored = Self { fleet, broker };
        restored.restart(current());
        restored
    }
}

#[test]
fn what_the_last_release_stores_outlasts_an_update_a_rollback_and_a_restore() {
    let Some(old) = &release(super::NEWEST) else { return };
    let fleet = Fleet::init_with(old, 1, "--logs t-0 --shards 1");
    let [archive, backup] = ["archive", "backup"].map(|it| fleet.dir(it).display().to_string());
    fleet.run("cert init");
    issue_node(&fleet, "n1");
    let broker = unused_address();
    let mut node = Node { fleet, broker };
    node.restart(old);
    node.fleet.set_archive(archive);
    node.fleet.run("log create large --max-record-size 2MiB");
    node.fleet.run("log create tiered --max-record-size 2MiB --tier --local-retain-for 0s");
    let epoch = node.member().raw.call(1, &join("m")).member_epoch;
    assert!(epoch > 0);
    node.write(0, epoch);
    node.fleet.run(&format!("backup create {backup}"));
    node.restore(&backup).assert_has(1, old);

    for (round, binary) in (1..).zip([current(), old, current()]) {
        node.restart(binary);
        node.assert_has(round, old);
        node.write(round, epoch);
    }
    node.assert_has(4, old);
    node.fleet.run(&format!("backup create {backup}"));
    node.restore(&backup).assert_has(4, old);
}
