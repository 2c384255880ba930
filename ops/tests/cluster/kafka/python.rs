//! kcat, confluent-kafka and kafka-python. `.ci/run` installs them.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};

use ringwood_testing::{
    Dev, HANG_TIMEOUT, Served, command, eventually, next_line, reserve_ports, setting, skip,
    succeed, tempdir,
};
use serde_json::Value;

use super::Brokers;

pub(crate) fn has_clients() -> bool {
    let works = |command: &mut Command| command.output().is_ok_and(|it| it.status.success());
    let found = works(&mut command("kcat", "-V"))
        && works(command("python3", "-c").arg("import confluent_kafka, kafka"));
    if !found {
        skip("needs kcat, and python3 with ops/tests/kafka/requirements.txt");
    }
    found
}

#[track_caller]
pub(super) fn kcat(brokers: &str, args: &str, stdin: &str) -> String {
    succeed(&mut command("timeout", &format!("120 kcat -q -m 60 -b {brokers} {args}")), stdin)
}

impl Brokers {
    pub(super) fn python(&self, scenario: &str) -> Command {
        let mut python = Command::new("python3");
        python.args([
            concat!(env!("CARGO_MANIFEST_DIR"), "/tests/kafka/clients.py"),
            scenario,
            &self.list(),
        ]);
        python
    }

    /// The node that coordinates the groups, or any node while there is none.
    fn coordinator(&self) -> String {
        let holders = self.fleet.column("lease list --timeout 60s", "leases", "holder");
        let position = self.fleet.members("id").iter().position(|id| holders.contains(id));
        self.fleet.members("name")[position.unwrap_or(0)].as_str().unwrap().into()
    }
}

#[test]
fn dev_serves_kcat_and_survives_malformed_requests() {
    let (dir, port) = (tempdir(), reserve_ports());
    let dev =
        Dev::start(dir.path(), &["--nodes", "1", "--kafka-port", &port, "--kafka-partitions", "2"]);
    let broker = format!("127.0.0.1:{port}");
    let huge_count = b"\0\0\0\x0e\0\x03\0\x01\0\0\0\x01\0\0\x7f\xff\xff\xff";
    for request in [&huge_count[..], b"\x7f\xff\xff\xff", b"\0\0\0\0", b"GET / HTTP/1.1\r\n\r\n"] {
        let mut stream = TcpStream::connect(&broker).unwrap();
        stream.set_read_timeout(Some(HANG_TIMEOUT)).unwrap();
        stream.write_all(request).unwrap();
        assert_eq!(stream.read(&mut [0]).unwrap(), 0);
    }
    dev.await_status(0);
    if has_clients() {
        kcat(&broker, "-P -t new -p 1 -K:", "k:from kafka\n");
        dev.feed("append new-1", "native\n");
        assert_eq!(dev.run("read new-1"), "from kafka\nnative\n");
        assert_eq!(kcat(&broker, "-C -t new -e -f %o:%k:%s,", ""), "0:k:from kafka,1::native,");
    }
}

#[test]
fn clients_produce_consume_and_administer_and_offsets_survive_a_restart() {
    if !has_clients() {
        return;
    }
    let mut brokers = Brokers::start(3, "--kafka-initial-rebalance-delay 0");
    for scenario in ["records", "administration", "kafka_python"] {
        succeed(&mut brokers.python(scenario), "");
    }
    for name in ["n1", "n2"] {
        eventually("the metadata names the leader", || {
            brokers.fleet.succeeds(&format!("leader transfer py-0 {name} --yes"));
            let metadata: Value =
                serde_json::from_str(&kcat(&brokers.list(), "-L -J -t py", "")).unwrap();
            let leader = &metadata["topics"][0]["partitions"][0]["leader"];
            metadata["brokers"]
                .as_array()
                .unwrap()
                .iter()
                .any(|it| it["id"] == *leader && it["name"] == brokers.addresses[name])
        });
    }
    brokers.fleet.feed("append py-0", "x\ny\nz\n");
    assert_eq!(brokers.fleet.json("consumer describe py")["lag"], "3");
    assert_eq!(brokers.fleet.column("consumer list", "groups", "name"), ["py"]);
    brokers.fleet.fails(5, "consumer describe typo", "no consumer group");
    brokers.restart_all();
    assert_eq!(kcat(&brokers.list(), "-c 3 -G py py", ""), "x\ny\nz\n");
}

/// `KAFKA_RECORDS` sets the count.
#[test]
fn no_record_is_lost_or_repeated_while_leaders_die_and_a_member_is_replaced() {
    if !has_clients() {
        return;
    }
    let count = setting("KAFKA_RECORDS", 100_000);
    let mut brokers = Brokers::start(3, "--kafka-initial-rebalance-delay 0");
    brokers.fleet.run("log create load-0,load-1,load-2,load-3,load-4,load-5");
    let mut clients = brokers.python("faults");
    clients.arg(count.to_string()).stdin(Stdio::piped());
    let (mut clients, mut lines) = Served::spawn(&mut clients);
    let mut resume = || {
        writeln!(clients.0.stdin.as_mut().unwrap()).unwrap();
        assert_eq!(next_line(&mut lines), "writing");
    };
    for round in 0..4 {
        brokers.fleet.await_health();
        let leader = brokers.fleet.json(&format!("log describe load-{round}"))["leader"]
            .as_str()
            .map(String::from);
        let victim = leader.filter(|_| round != 2).unwrap_or_else(|| brokers.coordinator());
        resume();
        brokers.fleet.kill(&victim);
        brokers.serve(&victim);
    }
    brokers.fleet.register("n4", "");
    brokers.serve("n4");
    resume();
    brokers.fleet.change("member replace n1 n4");
    brokers.fleet.destroy("n1");
    assert!(clients.0.wait().unwrap().success());
    for partition in 0..6 {
        let expected: String =
            (partition..count).step_by(6).map(|number| format!("{number}\n")).collect();
        assert!(
            brokers.fleet.run(&format!("read load-{partition}")) == expected,
            "partition {partition} differs"
        );
    }
}
