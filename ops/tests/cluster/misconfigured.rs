//! Wrong addresses, wrong `init` arguments and typos. Each gets an error that names it, and no data
//! is lost.

use std::fs;
use std::io::BufRead;
use std::net::TcpListener;
use std::process::Command;
use std::sync::{Arc, Mutex};

use ringwood_testing::{
    Nodes, Served, command, current, eventually, exits, feed, json, proxy, runtime, skip, start,
    stderr, succeed, tempdir, unused_address,
};

#[track_caller]
fn await_reason(nodes: &Nodes, reason: &str) {
    eventually(&format!("status says: {reason}"), || {
        let status = feed(&mut nodes.client(current(), "status"), b"");
        !status.status.success() && crate::status::unwrapped(&status).contains(reason)
    });
}

/// Lets all founders meet, and stops them. A majority then suffices.
fn found(nodes: &Nodes) {
    nodes.serve_all(current(), "").into_iter().for_each(Served::end);
}

/// A port forwarder whose destination can change.
struct Forwarder {
    address: String,
    route: Arc<Mutex<Route>>,
}

struct Route {
    to: String,
    /// Whether to close any connection that carries a large write, as a path with a broken MTU would.
    drops_large: bool,
}

impl Forwarder {
    fn to(destination: &str) -> Self {
        let route = Arc::new(Mutex::new(Route { to: destination.to_owned(), drops_large: false }));
        let (target, path) = (route.clone(), route.clone());
        let admit = move |size| match size {
            8_001.. if path.lock().unwrap().drops_large => 0,
            _ => size,
        };
        let address = proxy(move || target.lock().unwrap().to.clone(), admit);
        Self { address, route }
    }
}

#[test]
fn swapped_addresses_are_refused_and_named_and_heal_without_a_restart() {
    let home = tempdir();
    let nodes = Nodes::init(current(), home.path(), 3, "--logs a");
    found(&nodes);
    let [to_n2, to_n3] = [2, 1].map(|wrong| Forwarder::to(&nodes.addresses[wrong]));
    let stale = format!("--dial n2={},n3={}", to_n2.address, to_n3.address);
    let _served = [
        nodes.serve(current(), 0, &stale),
        nodes.serve(current(), 1, ""),
        nodes.serve(current(), 2, ""),
    ];
    await_reason(&nodes, "the address of n2 leads to n3");
    await_reason(&nodes, "the address of n3 leads to n2");
    nodes.run(current(), "append a", "one\n");
    // Next, the address leads to something that accepts all three lanes and never answers.
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    to_n2.route.lock().unwrap().to = silent.local_addr().unwrap().to_string();
    let _lanes: Vec<_> = silent.incoming().take(3).collect();
    to_n2.route.lock().unwrap().to = nodes.addresses[1].clone();
    to_n3.route.lock().unwrap().to = nodes.addresses[2].clone();
    nodes.await_health(current());
    assert_eq!(nodes.run(current(), "read a", ""), "one\n");
}

#[test]
fn a_node_with_other_logs_or_shards_is_refused_until_it_is_initialised_again() {
    let home = tempdir();
    let nodes = Nodes::init(current(), home.path(), 3, "--logs a,b");
    let _majority = [0, 1].map(|position| nodes.serve(current(), position, ""));
    let [n1, n2, n3] = &nodes.addresses[..] else { unreachable!() };
    let third = |args: &str| {
        fs::remove_dir_all(&nodes.dirs[2]).unwrap();
        let init = format!("init --cluster c --node n3 --voters n1={n1},n2={n2},n3={n3} {args}");
        succeed(command(current(), &init).arg(&nodes.dirs[2]), "");
        nodes.serve(current(), 2, "")
    };
    for (args, reason) in
        [("--logs b,a", "log lists differ"), ("--logs a,b --shards 2", "shard counts differ")]
    {
        let wrong = third(args);
        await_reason(&nodes, &format!("n3 refuses this node: wrong_cluster: {reason}"));
        for verb in ["append a", "log trim a --before 0 --yes"] {
            let refused =
                feed(&mut nodes.client(current(), &format!("{verb} --endpoints {n3}")), b"lost\n");
            assert!(
                !refused.status.success() && stderr(&refused).contains(reason),
                "{}",
                stderr(&refused)
            );
        }
        await_reason(&nodes, "waiting for n3");
        wrong.end();
    }
    let _right = third("--logs a,b");
    nodes.await_health(current());
    nodes.run(current(), "append a", "kept\n");
    assert_eq!(nodes.run(current(), "read a", ""), "kept\n");
    assert_eq!(nodes.run(current(), "read b", ""), "");
}

#[test]
fn status_names_a_node_that_peers_cannot_reach_or_that_does_not_advance() {
    let home = tempdir();
    let mut nodes = Nodes::init(current(), home.path(), 3, "--logs a");
    found(&nodes);
    let advertised = Forwarder::to(&nodes.addresses[0]);
    // Without --dial, gossip would find a way round the forwarder.
    let args = format!("--voters n3={0} --dial n3={0}", advertised.address);
    let _majority = [0, 1].map(|position| nodes.serve(current(), position, &args));
    nodes.run(current(), "append a", "one\n");
    await_reason(&nodes, &format!("n3 is unreachable: {} leads to n1", advertised.address));

    advertised.route.lock().unwrap().to = unused_address();
    nodes.addresses[2] = unused_address();
    let _third = nodes.serve(current(), 2, &format!("{args} --listen {}", nodes.addresses[2]));
    await_reason(&nodes, "n3 is up, but has no working connection from n1, n2");

    nodes.run(current(), "append a", &"x".repeat(500_000));
    *advertised.route.lock().unwrap() = Route { to: nodes.addresses[2].clone(), drops_large: true };
    await_reason(&nodes, "behind in a, and is not advancing");
    advertised.route.lock().unwrap().drops_large = false;
    nodes.await_health(current());
}

#[test]
fn a_client_finds_a_node_that_starts_late_behind_a_forwarded_port() {
    let home = tempdir();
    let nodes = Nodes::init(current(), home.path(), 2, "--logs a");
    let [n1, n2] = &nodes.addresses[..] else { unreachable!() };
    let args =
        format!("--voters n1={},n2={} --dial n1={n1},n2={n2}", unused_address(), unused_address());
    let _first = nodes.serve(current(), 0, &format!("{args} --listen {n1}"));
    let runtime = runtime();
    let builder = ringwood_net::client::Client::builder().endpoints(&nodes.addresses);
    let client = runtime.block_on(builder.connect()).unwrap();
    assert!(runtime.block_on(client.status())[1].result.is_err());
    let _second = nodes.serve(current(), 1, &format!("{args} --listen {n2}"));
    eventually("n2 leads and answers the client", || {
        runtime.block_on(async {
            client.transfer_leadership("a", "n2").await.is_ok()
                && client.end_offset("a").await == Ok(0)
        })
    });
}

#[test]
fn a_peer_is_found_once_its_name_resolves_even_among_dead_addresses() {
    if !Command::new("unshare").args(["-rm", "true"]).status().is_ok_and(|status| status.success())
    {
        return skip("needs a mount namespace, for a private /etc/hosts");
    }
    let home = tempdir();
    let nodes = Nodes::init(current(), home.path(), 2, "--logs a");
    let (ip, port) = nodes.addresses[1].split_once(':').unwrap();
    fs::write(home.path().join("hosts"), "").unwrap();
    fs::write(home.path().join("nss"), "hosts: files\n").unwrap();
    let script =
        r#"mount --bind hosts /etc/hosts && mount --bind nss /etc/nsswitch.conf && exec "$@""#;
    let mut serve = command("unshare", "-rm sh -c");
    serve.args([script, "sh", current(), "serve", "n1"]);
    serve.args(["--dial", &format!("n2=peer.test:{port}")]);
    let _first = start(serve.current_dir(home.path()).env("RESOLV_MULTI", "on"));
    let second = nodes.serve(current(), 1, "");
    await_reason(&nodes, "n2 is up, but has no working connection from n1");
    fs::write(
        home.path().join("hosts"),
        format!("::1 peer.test\n127.0.0.9 peer.test\n{ip} peer.test\n"),
    )
    .unwrap();
    nodes.run(current(), "append a", "one\n");
    second.end();
    let _second = nodes.serve(current(), 1, "");
    nodes.run(current(), "append a", "two\n");
    assert_eq!(nodes.run(current(), "read a", ""), "one\ntwo\n");
}

#[test]
fn init_takes_a_mount_point_and_a_typo_in_node_toml_is_kept_and_located() {
    let home = tempdir();
    fs::create_dir_all(home.path().join("n1/lost+found")).unwrap();
    let nodes = Nodes::init(current(), home.path(), 1, "--logs a,b");
    let path = nodes.dirs[0].join("node.toml");
    let valid = fs::read_to_string(&path).unwrap();
    let quoted = format!("\"{}\"", nodes.addresses[0]);
    for (right, typo) in [
        (&quoted[..], "127.0.0.1:9"),
        (&quoted, "\"localhost\""),
        ("address =", "adress ="),
        ("\"b\"", "\"b\", \"c\""),
    ] {
        let edited = valid.replace(right, typo);
        fs::write(&path, &edited).unwrap();
        let line = 1 + valid.lines().position(|line| line.contains(right)).unwrap();
        let mut serve = command(current(), "serve");
        exits(serve.arg(&nodes.dirs[0]), "", 5, &format!("line {line}"));
        assert_eq!(fs::read_to_string(&path).unwrap(), edited);
    }
    // A typo that keeps the length looks like disk corruption: the node starts from the copy.
    let edited = valid.replace("address =", "adderss =");
    fs::write(&path, &edited).unwrap();
    let _served = nodes.serve_all(current(), "");
    nodes.run(current(), "log alter b --retain-for 168h --yes", "");
    assert_eq!(fs::read_to_string(path.with_extension("toml.rejected")).unwrap(), edited);
    let status = json(&feed(&mut nodes.client(current(), "status -o json"), b""));
    assert_eq!(
        status["logs"][1]["retention"],
        serde_json::json!({"bytes": null, "seconds": "604800"})
    );
    assert!(nodes.run(current(), "status", "").contains("7days"));
}

#[test]
fn dev_avoids_a_temporary_directory_in_memory() {
    let mut dev = command(current(), "dev --nodes 1 --shards 1 --port 0");
    let (served, stdout) = Served::spawn(dev.env("TMPDIR", "/dev/shm"));
    let mut lines = stdout.lines();
    let dir =
        lines.find_map(|line| Some(line.ok()?.strip_prefix("  data in ")?.to_owned())).unwrap();
    served.end();
    assert!(!dir.starts_with("/dev/shm"), "{dir}");
}

#[test]
fn the_floor_of_a_directory_in_memory_is_refused_with_a_fix_that_works() {
    let mut bench = command(current(), "bench --floor --dir /dev/shm");
    exits(&mut bench, "", 5, "fix: use a directory on ext4 or xfs\n");
}

#[test]
fn a_directory_with_data_and_without_node_toml_is_not_taken_for_a_new_one() {
    let mut fleet = ringwood_testing::Fleet::start(1, "--logs a --shards 1");
    fleet.feed("append a", "one\n");
    fleet.running.clear();
    fs::rename(fleet.dir("n1/node.toml"), fleet.dir("saved")).unwrap();
    fs::remove_file(fleet.dir("n1/node.toml.copy")).unwrap();
    for args in ["serve n1", "recover n1 --yes", "resume n1"] {
        let mut command = fleet.command(args);
        let output = exits(&mut command, "", 5, "holds a node's data");
        assert!(!stderr(&output).contains("ringwood init n1"), "{output:?}");
    }
    fs::rename(fleet.dir("saved"), fleet.dir("n1/node.toml")).unwrap();
    fleet.serve("n1", "");
    fleet.await_records("a", "one\n");
}

#[test]
fn a_node_whose_own_name_leads_to_loopback_says_so() {
    if !Command::new("unshare").args(["-rm", "true"]).status().is_ok_and(|status| status.success())
    {
        return skip("needs a mount namespace, for a private /etc/hosts");
    }
    let home = tempdir();
    let address = unused_address();
    let (ip, port) = address.split_once(':').unwrap();
    let init = format!("init n1 --cluster c --node n1 --logs a --voters n1=own.test:{port}");
    succeed(command(current(), &init).current_dir(home.path()), "");
    ringwood_testing::skip_journal_fill(&home.path().join("n1"));
    fs::write(home.path().join("hosts"), format!("{ip} own.test\n")).unwrap();
    fs::write(home.path().join("nss"), "hosts: files\n").unwrap();
    let serve = |args: &[&str]| {
        let script =
            r#"mount --bind hosts /etc/hosts && mount --bind nss /etc/nsswitch.conf && exec "$@""#;
        let mut serve = command("unshare", "-rm sh -c");
        serve.args([script, "sh", current(), "serve", "n1"]).args(args).current_dir(home.path());
        serve
    };
    let log = home.path().join("log");
    let warning = "own.test leads to the loopback address";
    for (args, warns) in [(&[][..], true), (&["--listen", &address], false)] {
        assert_eq!(succeed(serve(args).arg("--check"), "").contains(warning), warns);
        start(serve(args).stderr(fs::File::create(&log).unwrap())).end();
        assert_eq!(fs::read_to_string(&log).unwrap().contains(warning), warns);
    }
}
