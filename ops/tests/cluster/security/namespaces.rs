//! Networks that translate addresses or drop large packets.
//!
//! Each host is a network namespace. None is connected to the machine's.

use std::io::BufReader;
use std::process::{Command, Stdio};

use ringwood_testing::{
    Fleet, Served, command, current, eventually, feed, next_line, skip, skip_journal_fill, start,
    succeed,
};

const MANIFEST: &str = include_str!("../../../deploy/kubernetes.yaml");

/// A namespace, and the process that keeps it.
struct Host(Served);

impl Host {
    fn new() -> Self {
        let mut keeper = command("unshare", "-n sh -c");
        keeper.arg("ip link set lo up && echo up && exec cat");
        let keeper = keeper.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut keeper = Served(keeper.unwrap());
        next_line(&mut BufReader::new(keeper.0.stdout.take().unwrap()));
        Self(keeper)
    }

    fn id(&self) -> u32 {
        self.0.0.id()
    }

    fn command(&self, fleet: &Fleet, line: &str) -> Command {
        let mut command = command("nsenter", &format!("-n -t {} {line}", self.id()));
        command.current_dir(fleet.dir(""));
        command
    }

    fn configure(&self, fleet: &Fleet, script: &str) {
        succeed(self.command(fleet, "sh -ec").arg(script), "");
    }
}

/// The manifest's variables for Kafka, on a machine with this address.
fn variables(machine: &str) -> Vec<(&'static str, String)> {
    let entries = MANIFEST.split("- name: ");
    let entries = entries.filter(|it| it.starts_with("RINGWOOD_SERVE_KAFKA"));
    Vec::from_iter(entries.map(|entry| {
        let words = Vec::from_iter(entry.split_whitespace());
        (words[0], words[2].replace("$(HOST_IP)", machine))
    }))
}

fn has_tools() -> bool {
    let tools =
        command("unshare", "-n sh -c").arg("ip link && nft list tables && kcat -V").output();
    tools.is_ok_and(|it| it.status.success())
}

#[test]
fn a_leader_whose_large_packets_are_dropped_is_replaced() {
    if !has_tools() {
        return skip("needs root, iproute2, nftables and kcat");
    }
    let (binary, fleet, host) = (current(), Fleet::init(0, ""), Host::new());
    let voters = "--voters n1=127.0.0.1,n2=127.0.0.2,n3=127.0.0.3 --logs t --shards 1";
    let _nodes = [1, 2, 3].map(|n| {
        fleet.run(&format!("init n{n} --cluster c --node n{n} {voters}"));
        skip_journal_fill(&fleet.dir(&format!("n{n}")));
        let serve = format!("setpriv --regid {n} --clear-groups {binary} serve n{n} --spin never");
        start(&mut host.command(&fleet, &serve))
    });
    let admin = |args: &str| host.command(&fleet, &format!("{binary} --timeout 60s {args}"));
    for args in ["status", "leader transfer t n3 --yes --wait"] {
        eventually(args, || feed(&mut admin(args), b"").status.success());
    }
    let script = "nft 'table ip mtu { chain out { type filter hook output priority 0;
        meta skgid 3 tcp dport 7401 meta length > 1400 drop; }; }'";
    host.configure(&fleet, script);
    let appended = succeed(&mut admin("append t --count 1 --size 5000"), "");
    assert!(appended.contains("appended 1 record"), "{appended}");
}

#[test]
fn clients_inside_and_behind_address_translation_get_addresses_that_they_reach() {
    if !has_tools() {
        return skip("needs root, iproute2, nftables and kcat");
    }
    let binary = current();
    let fleet = Fleet::init(0, "");
    let (gateway, outside, hosts) = (Host::new(), Host::new(), [Host::new(), Host::new()]);
    let script = format!(
        "ip link add switch up type bridge
         ip address add 10.74.2.100/24 dev switch
         ip link add uplink up type veth peer name eth0 netns {}
         echo 1 >/proc/sys/net/ipv4/ip_forward
         nft 'add table ip nat; add chain ip nat in {{ type nat hook prerouting priority -100; }}'",
        outside.id()
    );
    gateway.configure(&fleet, &script);
    outside.configure(&fleet, "ip address add 192.0.2.100/24 dev eth0; ip link set eth0 up");
    fleet.run("cert init");
    let mut nodes = Vec::new();
    for (n, host) in (1..).zip(&hosts) {
        let (own, public) = (format!("10.74.2.{n}"), format!("192.0.2.{n}"));
        let script = format!(
            "ip link add port{n} up master switch type veth peer name eth0 netns {}
             ip address add {public}/24 dev uplink
             nft add rule ip nat in ip daddr {public} tcp dport 30094 dnat to {own}:9094",
            host.id()
        );
        gateway.configure(&fleet, &script);
        let script = "ip link set eth0 up; ip route add default via 10.74.2.100";
        host.configure(&fleet, &format!("ip address add {own}/24 dev eth0; {script}"));
        let voters = "--voters n1=10.74.2.1,n2=10.74.2.2 --logs t-0,t-1 --shards 1";
        fleet.run(&format!("init n{n} --cluster c --node n{n} {voters}"));
        fleet.run(&format!("cert issue --node n{n} --host {own},{public}"));
        skip_journal_fill(&fleet.dir(&format!("n{n}")));
        let serve = format!(
            "{binary} serve n{n} --spin never --no-balance --tls-cert certs/n{n}.crt --kafka-advertise {own} \
             --kafka-initial-rebalance-delay 0 --kafka-listener-logins default=plaintext,outside=plain"
        );
        nodes.push(start(host.command(&fleet, &serve).envs(variables(&public))));
    }
    let admin = |args: &str| {
        let line = format!("{binary} --endpoints 10.74.2.1 --tls-cert certs/admin.crt {args}");
        gateway.command(&fleet, &line)
    };
    eventually("the cluster is healthy", || feed(&mut admin("status"), b"").status.success());
    succeed(&mut admin("user password bob"), "correct-horse");
    for args in [
        "user grant bob read,append --topics t --groups g*",
        "leader transfer t-0 n1 --yes --wait",
        "leader transfer t-1 n2 --yes --wait",
    ] {
        succeed(&mut admin(args), "");
    }

    let login = "-X security.protocol=sasl_ssl -X ssl.ca.location=certs/ca.crt -X sasl.mechanism=PLAIN \
                 -X sasl.username=bob -X sasl.password=correct-horse";
    let clients = [
        (&gateway, ["10.74.2.1:9092", "10.74.2.2:9092"], ""),
        (&outside, ["192.0.2.1:30094", "192.0.2.2:30094"], login),
    ];
    let mut expected = Vec::new();
    for (number, (host, brokers, login)) in clients.into_iter().enumerate() {
        let kcat = |args: &str, stdin: &str| {
            let line = format!("timeout 60 kcat -q -m 60 -b {} {login} {args}", brokers[0]);
            succeed(&mut host.command(&fleet, &line), stdin)
        };
        eventually("both brokers are listed at their addresses", || {
            let listed = kcat("-L", "");
            brokers.iter().all(|it| listed.contains(&format!(" at {it}")))
        });
        for partition in 0..2 {
            expected.push(format!("{number}-{partition}"));
            kcat(&format!("-P -t t -p {partition}"), expected.last().unwrap());
        }
        let read = kcat(&format!("-G g{number} -o beginning -c {} t", expected.len()), "");
        let mut read = Vec::from_iter(read.lines());
        read.sort_unstable();
        assert_eq!(read, expected);
    }
    let mut direct = outside.command(&fleet, "kcat -L -m 1 -b 10.74.2.1:9092");
    assert!(!feed(&mut direct, b"").status.success(), "it has no route");
}
