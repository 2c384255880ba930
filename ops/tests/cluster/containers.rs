//! The containers' entry point. `.ci/deploy` runs whole clusters through it.

use std::fs;
use std::io::{self, BufRead};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};

use ringwood_testing::http::get;
use ringwood_testing::{
    Fleet, Served, command, current, eventually, exits, feed, skip, skip_journal_fill, start,
    stderr, succeed, unused_address,
};
use rustix::process::{Pid, Signal, kill_process};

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
    container_under(command("sh", ""), fleet, dir)
}

/// Like `container`, for a command that ends in a shell.
fn container_under(mut container: Command, fleet: &Fleet, dir: &str) -> Command {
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
    if !has_namespaces() {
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

fn has_namespaces() -> bool {
    command("unshare", "-rn ip link").output().is_ok_and(|it| it.status.success())
}

#[test]
fn process_1_stops_on_sigterm_at_each_step_of_its_start() {
    if !has_namespaces() {
        return skip("needs unshare and user namespaces");
    }
    for step in ["init", "serve"] {
        let fleet = Fleet::init(1, "--logs a");
        fs::remove_dir_all(fleet.dir("n1")).unwrap();
        // The step pauses before the binary has a signal handler, until the test has sent the signal.
        let script = format!(
            "#!/bin/sh\n[ $1 != {step} ] || {{ : >paused; until [ -e sent ]; do sleep 0.05; done; }}\nexec {} \"$@\"\n",
            current()
        );
        fs::write(fleet.dir("ringwood"), script).unwrap();
        fs::set_permissions(fleet.dir("ringwood"), fs::Permissions::from_mode(0o755)).unwrap();
        let mut unshare = container_under(command("unshare", "-rpf --kill-child sh"), &fleet, "n1");
        unshare.env("PATH", format!("{}:/usr/bin:/bin", fleet.dir("").display()));
        let mut unshare = Served(unshare.stdout(Stdio::null()).spawn().unwrap());
        eventually("the step has paused", || fleet.dir("paused").exists());

        let children = command("pgrep", &format!("-P {}", unshare.0.id())).output().unwrap();
        let first = String::from_utf8(children.stdout).unwrap().trim().parse().unwrap();
        kill_process(Pid::from_raw(first).unwrap(), Signal::TERM).unwrap();
        fs::write(fleet.dir("sent"), "").unwrap();
        eventually("the container has ended", || unshare.0.try_wait().unwrap().is_some());
        assert!(fleet.dir("n1/node.toml").exists(), "{step} has left half a directory");
    }
}

#[test]
fn a_volume_that_the_user_cannot_use_is_named_with_that_user() {
    if !has_namespaces() {
        return skip("needs unshare and user namespaces");
    }
    let fleet = Fleet::init(1, "--logs a");
    fs::create_dir(fleet.dir("volume")).unwrap();
    for (closed, mode, dir) in
        [("n1", 0o000, "n1"), ("volume", 0o000, "volume/data"), ("volume", 0o555, "volume/data")]
    {
        fs::set_permissions(fleet.dir(closed), fs::Permissions::from_mode(mode)).unwrap();
        let unshare = command("unshare", "--map-user 4321 --map-group 4321 sh");
        let mut container = container_under(unshare, &fleet, dir);
        let refusal = stderr(&feed(&mut container, b""));
        fs::set_permissions(fleet.dir(closed), fs::Permissions::from_mode(0o700)).unwrap();
        assert!(refusal.contains("user 4321"), "{closed} with mode {mode:o}: {refusal}");
    }

    fs::set_permissions(fleet.dir("n1"), fs::Permissions::from_mode(0o000)).unwrap();
    let mut serve = command("unshare", "--map-user 4321 --map-group 4321");
    exits(serve.args([current(), "serve"]).arg(fleet.dir("n1")), "", 5, "user 4321");
    fs::set_permissions(fleet.dir("n1"), fs::Permissions::from_mode(0o700)).unwrap();
}

#[test]
fn every_limit_on_threads_that_is_too_low_is_named() {
    if !rustix::process::geteuid().is_root() {
        return skip("needs root");
    }
    // The kernel counts a user's threads, so no other process may have this id.
    let user = 2_000_000 + std::process::id();
    let fleet = Fleet::init(1, "--logs a");
    skip_journal_fill(&fleet.dir("n1"));
    succeed(command("chown", &format!("-R {user}")).arg(fleet.dir("n1")), "");
    for limit in 1.. {
        assert!(limit < 100, "the node never starts");
        // The capability lets that user reach the build folder.
        let mut serve = command(
            "setpriv",
            &format!(
                "--reuid {user} --inh-caps +dac_read_search --ambient-caps +dac_read_search prlimit --nproc={limit}"
            ),
        );
        serve.args([current(), "serve"]).arg(fleet.dir("n1")).args(["--io-backend", "epoll"]);
        serve.args(["--kafka", &unused_address(), "--http", &unused_address()]);
        let (mut node, mut stdout) = Served::spawn(serve.stderr(Stdio::piped()));
        if stdout.read_line(&mut String::new()).unwrap() > 0 {
            break;
        }
        let log = io::read_to_string(node.0.stderr.take().unwrap()).unwrap();
        assert!(log.contains("--pids-limit") && !log.contains("panicked"), "{limit}: {log}");
        assert_eq!(node.await_exit(), Some(5), "{limit}: {log}");
    }
}

#[test]
fn a_memory_limit_below_the_minimum_gets_a_warning() {
    let fleet = Fleet::init(1, "--logs a");
    let check = |mebibytes: u64| {
        let mut serve = command("prlimit", &format!("--data={}", mebibytes << 20));
        let output = feed(serve.args([current(), "serve", "--check"]).arg(fleet.dir("n1")), b"");
        stderr(&output) + &String::from_utf8_lossy(&output.stdout)
    };
    let findings = check(300);
    assert!(findings.contains("its limit on memory of"), "{findings}");
    let findings = check(4096);
    assert!(!findings.contains("may kill the node"), "{findings}");
}

#[test]
fn the_defaults_of_a_broker_yield_to_its_settings_file() {
    let fleet = Fleet::init(0, "");
    let script = "#!/bin/sh\n[ $1 != serve ] || printenv | grep ^RINGWOOD_SERVE_\n";
    fs::write(fleet.dir("ringwood"), script).unwrap();
    fs::set_permissions(fleet.dir("ringwood"), fs::Permissions::from_mode(0o755)).unwrap();
    let settings = "http-records = 'nobody'\nkafka_auto_create = false\nkafka = '0.0.0.0:19092'\n";
    fs::write(fleet.dir("own.toml"), settings).unwrap();
    let variables = |flags: &[&str]| {
        let mut broker = command("sh", "");
        broker.args([concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/entrypoint"), "broker"]);
        broker.env("PATH", format!("{}:/usr/bin:/bin", fleet.dir("").display()));
        broker.envs([("RINGWOOD_DIR", "data"), ("RINGWOOD_TLS_DIR", "none")]);
        succeed(broker.args(flags).current_dir(fleet.dir("")), "")
    };
    let (plain, own) = (variables(&[]), variables(&["--config", "own.toml"]));
    for default in ["HTTP_RECORDS=anyone", "KAFKA_AUTO_CREATE=true", "KAFKA=0.0.0.0:9092"] {
        assert!(plain.contains(default) && !own.contains(default), "{default}: {own}");
    }
    assert!(own.contains("KAFKA_ADVERTISE=127.0.0.1:19092"), "{own}");
}

#[test]
fn a_removed_node_holds_up_no_rollout() {
    let (mut fleet, http) = (Fleet::init(4, "--logs a"), unused_address());
    for name in ["n1", "n2", "n3"] {
        fleet.serve(name, "");
    }
    fleet.serve("n4", &format!("--http {http}"));
    fleet.await_health();
    fleet.run("log alter a --replicas 3 --yes --wait");
    fleet.run("member remove n4 --yes --wait");
    eventually("n4 knows of its removal", || get(&http, "/readyz").1.contains("not a member"));
    assert_eq!(get(&http, "/readyz/rollout").0, 200);
}
