//! The containers' entry point. `.ci/deploy` runs whole clusters through it.

use std::fs;
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use ringwood_testing::{
    Fleet, command, current, exits, feed, skip, skip_journal_fill, start, stderr, succeed,
    unused_address,
};

use crate::security::secure_fleet;

#[test]
fn an_empty_container_joins_with_tls() {
    let fleet = secure_fleet(1, "--logs a", "");
    // `init` is real. `serve` only tells its certificate and mode.
    let script = format!(
        "#!/bin/sh\n[ $1 = serve ] || exec {} \"$@\" >&2\necho $RINGWOOD_SERVE_TLS_CERT $RINGWOOD_SERVE_TLS_MODE\n",
        fleet.binary
    );
    fs::write(fleet.dir("ringwood"), script).unwrap();
    fs::set_permissions(fleet.dir("ringwood"), fs::Permissions::from_mode(0o755)).unwrap();
    let pod = |name: &str, secret: &str, flags: &str| {
        let mut pod = command("sh", "");
        pod.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/entrypoint"));
        pod.arg("serve").args(flags.split_whitespace()).current_dir(fleet.dir(""));
        pod.env("PATH", format!("{}:/usr/bin:/bin", fleet.dir("").display()));
        let cluster = fleet.json("cluster show")["name"].as_str().unwrap().to_owned();
        let voters = format!("n1={}", fleet.addresses["n1"]);
        let values = [&cluster, &voters, name, name, &unused_address(), secret];
        let names = ["CLUSTER", "VOTERS", "NODE", "DIR", "ADDRESS", "TLS_DIR"];
        pod.envs(names.map(|it| format!("RINGWOOD_{it}")).into_iter().zip(values));
        pod
    };
    let refusal = |name, secret| stderr(&feed(&mut pod(name, secret, ""), b""));
    assert!(refusal("p1", "certs").contains("has a CA, but not p1.crt"));
    for name in ["p1", "p2"] {
        fleet.run(&format!("cert issue --node {name} --host 127.0.0.1"));
    }
    assert_eq!(succeed(&mut pod("p1", "certs", ""), ""), "certs/p1.crt\n");
    fs::write(fleet.dir("certs/p2.toml"), "tls_cert = 'p2.crt' # its own\n").unwrap();
    succeed(&mut pod("p2", "none", "--config certs/p2.toml"), "");
    assert_eq!(fleet.members("name").len(), 3);

    fs::write(fleet.dir("certs/mode"), "allow\n").unwrap();
    assert_eq!(succeed(&mut pod("p1", "certs", ""), ""), "certs/p1.crt allow\n");
}

/// The entry point of the node `n1`, with the real binary, and with its data in `dir`.
fn container(fleet: &Fleet, dir: &str) -> Command {
    let mut container = command("sh", "");
    container.args([concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/entrypoint"), "serve"]);
    let folder = Path::new(current()).parent().unwrap().display();
    let address = &fleet.addresses["n1"];
    container.current_dir(fleet.dir("")).envs([
        ("PATH", format!("{folder}:/usr/bin:/bin")),
        ("RINGWOOD_CLUSTER", "c".into()),
        ("RINGWOOD_NODE", "n1".into()),
        ("RINGWOOD_VOTERS", format!("n1={address}")),
        ("RINGWOOD_PORT", address.split_once(':').unwrap().1.into()),
        ("RINGWOOD_DIR", dir.into()),
        ("RINGWOOD_TLS_DIR", "none".into()),
    ]);
    container
}

#[test]
fn a_container_creates_no_node_if_its_volume_has_it_elsewhere() {
    let fleet = Fleet::init(1, "--logs a");
    for dir in ["n1/data", "data"] {
        // `serve` would refuse this flag, so a node that is created does not keep running.
        exits(container(&fleet, dir).arg("--rack=!"), "", 2, "holds the node n1");
        assert!(!fleet.dir(dir).exists());
    }
}

#[test]
fn a_container_listens_on_its_voter_address_and_keeps_the_tls_marker_of_0_1_7() {
    let fleet = Fleet::init(1, "--logs a");
    skip_journal_fill(&fleet.dir("n1"));
    let node = start(&mut container(&fleet, "n1"));
    let address = &fleet.addresses["n1"];
    let (_, port) = address.split_once(':').unwrap();
    assert!(TcpStream::connect(address).is_ok());
    let sockets = fs::read_to_string("/proc/net/tcp").unwrap();
    let wildcard = format!(" 00000000:{:04X} ", port.parse::<u16>().unwrap());
    assert!(!sockets.contains(&wildcard), "{sockets}");
    node.end();

    fs::write(fleet.dir("n1.tls"), "").unwrap();
    for _ in 0..2 {
        exits(&mut container(&fleet, "n1"), "", 5, "has required TLS");
    }
}

#[test]
fn a_container_behind_a_published_port_listens_on_all_its_addresses() {
    if !command("unshare", "-rn ip link").output().is_ok_and(|it| it.status.success()) {
        return skip("needs unshare and user namespaces");
    }
    let fleet = Fleet::init(0, "");
    fleet.run("init n1 --cluster c --node n1 --voters n1=192.0.2.1:17401");
    let check = |flags: &str| {
        let mut serve = command("unshare", "-rn sh -c");
        // Until loopback is up, a namespace lets a program bind any address.
        serve
            .args([r#"ip link set lo up && exec "$@""#, "sh", current()])
            .current_dir(fleet.dir(""));
        serve.args(
            format!("serve n1 --check --listen-fallback 0.0.0.0:7401 {flags}").split_whitespace(),
        );
        serve
    };
    exits(&mut check(""), "", 5, "");
    let findings = succeed(&mut check("--allow-plaintext"), "");
    assert!(findings.contains("the node on 0.0.0.0:7401"), "{findings}");
}
