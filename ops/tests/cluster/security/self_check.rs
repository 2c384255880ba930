//! A node checks its own certificates as a client would, and reports what would stop its next start.

use std::fs;

use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use ringwood_testing::kafka::Raw as Stream;
use ringwood_testing::{
    Fleet, command, eventually, feed, skip, start, stderr, succeed, unused_address, wait_for,
};

use super::lifecycle::{get, subject};
use super::{await_log, issue_node, log_of, secure_fleet, serve};
use crate::clocks::lead;

fn host_of(address: &str) -> &str {
    address.rsplit_once(':').unwrap().0
}

fn warnings(fleet: &Fleet) -> String {
    fleet.json("status")["warnings"].to_string()
}

fn is_ready(http: &str) -> bool {
    get(&mut Stream::connect(http), "/readyz/rollout").starts_with("HTTP/1.1 200")
}

fn metrics(fleet: &Fleet, http: &str) -> String {
    get(&mut Stream::connect_as(http, &fleet.dir("certs"), "admin"), "/metrics")
}

/// Writes `certs/NAME.crt` for the existing key. Each copy of its intermediate ends in so many seconds from now.
fn issue_through_intermediate(fleet: &Fleet, name: &str, host: &str, ends: &[i64]) {
    let read = |file: &str| fs::read_to_string(fleet.dir("certs").join(file)).unwrap();
    let key = |name: &str| KeyPair::from_pem(&read(&format!("{name}.key"))).unwrap();
    let root = Issuer::from_ca_cert_pem(&read("ca.crt"), key("ca")).unwrap();
    let now = ringwood_net::clock::date().0.cast_signed();
    let middle_key = KeyPair::generate().unwrap();
    let mut middle: CertificateParams = subject("middle", None, &[]);
    middle.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let leaf = subject(name, Some("ringwood-node"), &[host]);
    let issuer = Issuer::from_params(&middle, &middle_key);
    let mut chain = leaf.signed_by(&key(name), &issuer).unwrap().pem();
    for end in ends {
        middle.not_after = time::OffsetDateTime::from_unix_timestamp(now + end).unwrap();
        chain += &middle.signed_by(&middle_key, &root).unwrap().pem();
    }
    fs::write(fleet.dir("certs/new"), chain).unwrap();
    fs::rename(fleet.dir("certs/new"), fleet.dir(&format!("certs/{name}.crt"))).unwrap();
}

#[test]
fn a_renewal_that_loses_a_host_is_refused_and_a_restart_with_it_costs_no_log() {
    let mut fleet = secure_fleet(3, "--logs a", "--no-balance");
    lead(&fleet, &["a"]);
    fleet.run("cert issue --force --node n3 --host n3.test");
    await_log(
        &fleet,
        "n3",
        "keeping the previous TLS files: certs/n3.crt: the certificate does not",
    );
    fleet.feed("append a", "x\n");
    fleet.fails(5, "node safe-to-stop n3", "does not name the host");

    let http = unused_address();
    serve(&mut fleet, "n3", &format!("--tls-cert certs/n3.crt --no-balance --http {http}"));
    eventually("a refusal by a client fails the probe", || {
        !fleet.succeeds("status") && !is_ready(&http)
    });
    await_log(&fleet, "n3", "clients refuse this node");
    eventually("the status names the flaw", || warnings(&fleet).contains("n3: the node's port"));
    fleet.feed("append a", "y\n");

    issue_node(&fleet, "n3");
    fleet.await_health();
    eventually("it is ready again", || is_ready(&http));
}

#[test]
fn nodes_that_clients_reach_by_another_name_start_lead_and_renew() {
    let mut fleet = Fleet::init(3, "--logs a");
    fleet.run("cert init");
    let mut endpoints = Vec::new();
    let mut probes = Vec::new();
    for (name, address) in fleet.addresses.clone() {
        fleet.run(&format!("cert issue --node {name} --host localhost"));
        let proxy = proxy(address);
        endpoints.push(format!("localhost:{proxy}"));
        probes.push(unused_address());
        let http = &probes[probes.len() - 1];
        serve(
            &mut fleet,
            &name,
            &format!("--tls-cert certs/{name}.crt --no-balance --http {http}"),
        );
    }
    fleet.tls = Some("admin".into());
    let proxied = format!("--endpoints {}", endpoints.join(","));
    let check = |fleet: &Fleet| {
        // A client that uses the advertised addresses refuses the nodes.
        for _ in 0..3 {
            assert!(!fleet.succeeds("status"));
            std::thread::sleep(std::time::Duration::from_secs(1));
        }
        for http in &probes {
            eventually("it is ready", || is_ready(http));
        }
        assert!(!log_of(fleet, "n3").contains("clients refuse"));
        eventually("n3 leads", || fleet.succeeds(&format!("{proxied} leader transfer a n3 --yes")));
        fleet.feed(&format!("{proxied} append a"), "x\n");
    };
    check(&fleet);

    // Now n3 is the exception, but its clients have accepted it.
    for name in ["n1", "n2"] {
        let address = &fleet.addresses[name];
        fleet.run(&format!("cert issue --force --node {name} --host localhost,{address}"));
        await_log(&fleet, name, "reloaded the TLS files");
    }
    fleet.run("cert issue --force --node n3 --host localhost");
    await_log(&fleet, "n3", "reloaded the TLS files");
    check(&fleet);
    eventually("it may stop", || fleet.succeeds(&format!("{proxied} node safe-to-stop n3")));
}

/// Forwards the connections to a port of localhost, which it returns.
fn proxy(target: String) -> u16 {
    use std::net::{Shutdown, TcpListener, TcpStream};
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let copy = |from: &TcpStream, to: &TcpStream| {
        let mut from = from.try_clone().unwrap();
        let mut to = to.try_clone().unwrap();
        std::thread::spawn(move || {
            let _ = std::io::copy(&mut from, &mut to);
            let _ = to.shutdown(Shutdown::Both);
        });
    };
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            if let Ok(server) = TcpStream::connect(&target) {
                copy(&client, &server);
                copy(&server, &client);
            }
        }
    });
    port
}

#[test]
fn a_node_whose_intermediate_expires_hands_over_its_logs() {
    let mut fleet = secure_fleet(3, "--logs a", "--no-balance");
    let http = unused_address();
    serve(&mut fleet, "n3", &format!("--tls-cert certs/n3.crt --no-balance --http {http}"));
    fleet.await_health();
    lead(&fleet, &["a"]);
    let host = host_of(&fleet.addresses["n3"]);
    issue_through_intermediate(&fleet, "n3", host, &[8]);
    await_log(&fleet, "n3", "reloaded the TLS files");
    eventually("the probe fails", || !is_ready(&http));
    fleet.feed("append a", "x\n");
    let cause = "the intermediate certificate CN=middle expired on";
    await_log(&fleet, "n3", &format!("clients refuse this node: certs/n3.crt: {cause}"));
    fleet.fails(5, "node safe-to-stop n3", "n3 is not ready for a restart");
    fleet.fails(5, "serve n3 --tls-cert certs/n3.crt", cause);
    let check = fleet.output("serve n3 --tls-cert certs/n3.crt --check");
    assert!(String::from_utf8_lossy(&check.stdout).contains(cause), "{check:?}");

    // An expired copy beside the renewed intermediate does no harm.
    issue_through_intermediate(&fleet, "n3", host, &[-60, 86_400]);
    fleet.await_health();
    lead(&fleet, &["a"]);
    assert!(metrics(&fleet, &http).contains("ringwood_certificate_refused 0"));
}

#[test]
fn a_listeners_chain_is_checked_too() {
    let mut fleet = secure_fleet(3, "--logs a", "--no-balance");
    let kafka = unused_address();
    let http = unused_address();
    let host = host_of(&kafka);
    fleet.run(&format!("cert issue --node public --host {host}"));
    let flags = format!(
        "--tls-cert certs/n3.crt --http {http} --kafka {kafka} --kafka-listener-cert default=certs/public.crt"
    );
    serve(&mut fleet, "n3", &flags);
    issue_through_intermediate(&fleet, "public", "other.test", &[86_400]);
    await_log(&fleet, "n3", "it keeps its certificate: certs/public.crt: the certificate does not");
    issue_through_intermediate(&fleet, "public", host, &[-60]);
    let cause = "the intermediate certificate CN=middle expired on";
    await_log(&fleet, "n3", &format!("it keeps its certificate: certs/public.crt: {cause}"));
    fleet.fails(5, "node safe-to-stop n3", cause);
    let check = fleet.output(&format!("serve n3 {flags} --check"));
    assert!(String::from_utf8_lossy(&check.stdout).contains(cause), "{check:?}");

    // The node starts, and is fit as long as no client refuses the listener.
    serve(&mut fleet, "n3", &flags);
    fleet.await_health();
    eventually("the status warns", || warnings(&fleet).contains(cause));
    assert!(metrics(&fleet, &http).contains("ringwood_certificate_flaws 1"));
    lead(&fleet, &["a"]);
    // A health check gives up its handshake, which is no refusal.
    Stream::connect(&kafka).write(&[0x16, 3, 1]);
    std::thread::sleep(std::time::Duration::from_secs(3));
    assert!(is_ready(&http));
    assert!(!fleet.succeeds(&format!("status --endpoints {kafka}")));
    fleet.await_alarm("clients refuse this node: Kafka listener 'default'");
    fleet.await_leaders("n3 hands over", |it| ["n1", "n2"].contains(&it[0]));
    assert!(!is_ready(&http));

    issue_through_intermediate(&fleet, "public", host, &[-60, 86_400]);
    fleet.await_health();

    issue_through_intermediate(&fleet, "public", host, &[]);
    await_log(&fleet, "n3", "the intermediate certificate CN=middle is missing");
}

#[test]
fn a_listener_takes_a_renewal_that_only_some_clients_refuse() {
    let mut fleet = secure_fleet(1, "--logs a", "");
    let kafka = unused_address();
    let host = host_of(&kafka);
    fleet.run(&format!("cert issue --node public --host {host}"));
    let flags = format!(
        "--tls-cert certs/n1.crt --kafka {kafka} --kafka-listener-cert default=certs/public.crt"
    );
    serve(&mut fleet, "n1", &flags);
    let key = fs::read_to_string(fleet.dir("certs/public.key")).unwrap();
    let key = KeyPair::from_pem(&key).unwrap();
    let [old_root, mut root, middle] = ["old", "root", "middle"].map(|name| {
        let mut authority = subject(name, None, &[]);
        authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        authority
    });
    root.not_after = time::OffsetDateTime::now_utc() - time::Duration::DAY;
    let signed = |params: &CertificateParams, by: &CertificateParams| {
        params.signed_by(&key, &Issuer::from_params(by, &key)).unwrap().pem()
    };
    let intermediate = signed(&middle, &root);
    let cross_signed = signed(&subject("public", None, &[host]), &middle)
        + &intermediate
        + &signed(&root, &old_root);
    let without_names = signed(&subject(host, None, &[]), &middle) + &intermediate;
    for (chain, cause) in
        [(cross_signed, "CN=root expired on"), (without_names, "only as its common name")]
    {
        fs::write(fleet.dir("certs/public.crt"), chain).unwrap();
        await_log(&fleet, "n1", cause);
        eventually(cause, || warnings(&fleet).contains(cause));
        eventually("the files are in use", || !warnings(&fleet).contains("restart"));
        fleet.run(&format!("serve n1 {flags} --check"));
    }
}

#[test]
fn whatever_would_stop_the_next_start_shows_now() {
    let mut fleet = secure_fleet(3, "--logs a", "");
    let http = unused_address();
    let settings = format!("tls-cert = 'own/n1.crt'\nhttp = '{http}'\n");
    fs::write(fleet.dir("r.toml"), &settings).unwrap();
    fs::create_dir(fleet.dir("own")).unwrap();
    for file in ["n1.crt", "n1.key", "ca.crt", "gossip.key"] {
        fs::copy(fleet.dir("certs").join(file), fleet.dir("own").join(file)).unwrap();
    }
    serve(&mut fleet, "n1", "--config r.toml");
    let other_key = fs::read_to_string(fleet.dir("certs/n2.key")).unwrap();
    for (file, contents, cause) in [
        ("own/n1.key", other_key, "this is not the key of"),
        ("own/gossip.key", "abc".to_owned(), "a gossip key must be"),
        ("r.toml", format!("{settings}rakc = 'a'"), "rakc"),
        ("r.toml", format!("{settings}listen = '{}'", fleet.addresses["n2"]), "cannot listen on"),
    ] {
        let old = fs::read(fleet.dir(file)).unwrap();
        fs::write(fleet.dir(file), contents).unwrap();
        eventually(cause, || warnings(&fleet).contains(cause));
        assert!(warnings(&fleet).contains("n1 is not ready for a restart"));
        fleet.fails(5, "node safe-to-stop n1", cause);
        assert_eq!(fleet.json("node safe-to-stop n1")["safe"], false);
        assert!(metrics(&fleet, &http).contains("ringwood_start_problems 1"));
        // Everything still works, and the other nodes can be restarted.
        fleet.await_health();
        eventually("n2 may stop", || fleet.succeeds("node safe-to-stop n2"));
        fs::write(fleet.dir(file), old).unwrap();
        eventually("n1 may stop", || fleet.succeeds("node safe-to-stop n1"));
    }
    fs::write(fleet.dir("r.toml"), format!("{settings}rack = 'a'")).unwrap();
    std::thread::sleep(std::time::Duration::from_secs(2));
    assert!(metrics(&fleet, &http).contains("ringwood_start_problems 0"));
}

#[test]
fn a_key_from_a_pipe_is_no_problem_for_the_next_start() {
    let mut fleet = secure_fleet(1, "--logs a", "");
    fleet.kill("n1");
    let script =
        r#"exec "$0" serve n1 --spin never --tls-cert certs/n1.crt --tls-key <(cat certs/n1.key)"#;
    let mut serve = command("bash", "-c");
    serve.args([script, &fleet.binary]).current_dir(fleet.dir(""));
    let node = start(serve.stderr(fs::File::create(fleet.dir("n1.log")).unwrap()));
    fleet.running.insert("n1".into(), node);
    let gossip_key = fleet.dir("certs/gossip.key");
    fs::write(&gossip_key, fs::read(&gossip_key).unwrap()).unwrap();
    await_log(&fleet, "n1", "keeping the previous TLS files");
    fleet.await_health();
    assert!(!warnings(&fleet).contains("restart"));
}

#[test]
fn a_join_warns_of_a_certificate_that_lacks_the_address() {
    let fleet = secure_fleet(1, "--logs a", "");
    let address = unused_address();
    for (name, host, warns) in [("n2", "other.test", true), ("n3", address.as_str(), false)] {
        fleet.run(&format!("cert issue --node {name} --host {host}"));
        let join = fleet.join_args(name, name, &address);
        let output = fleet.output(&format!("{join} --dry-run --tls-cert certs/{name}.crt"));
        assert!(output.status.success(), "{output:?}");
        assert_eq!(stderr(&output).contains("does not name the host"), warns, "{output:?}");
    }
}

#[test]
fn an_append_that_fails_on_tls_says_so() {
    let mut fleet = secure_fleet(3, "--logs a-0", "--no-balance");
    // Without a majority of flawless nodes, n3 keeps leading.
    for name in ["n2", "n3"] {
        fleet.run(&format!("cert issue --force --node {name} --host other.test"));
        serve(&mut fleet, name, &format!("--tls-cert certs/{name}.crt --no-balance"));
    }
    let own = "--tls-cert certs/n1.crt";
    for verb in ["append a-0", "topic produce a"] {
        // On a busy machine, n1 can win an election in between, and then takes the append.
        let output = wait_for("an append fails at n3", || {
            if !fleet.succeeds(&format!("{own} leader transfer a-0 n3 --yes")) {
                return None;
            }
            let output = feed(&mut fleet.command(&format!("{verb} --timeout 2s")), b"x\n");
            Some(output).filter(|it| !it.status.success())
        });
        assert!(stderr(&output).contains("is not valid for the name"), "{output:?}");
    }
}

#[test]
fn certificates_that_only_openssl_makes_are_refused_in_words() {
    if command("openssl", "version").output().is_err() {
        return skip("needs openssl");
    }
    let fleet = secure_fleet(1, "--logs a", "");
    let script = r#"set -e
        sign() {
            openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout $1.key -subj /CN=admin |
                openssl x509 -req -CA ca.crt -CAkey ca.key -out $1.crt "${@:2}"
        }
        sign old
        sign sha512 -sha512 -extfile <(echo extendedKeyUsage=clientAuth)
        sign critical -extfile <(echo 1.2.3.4=critical,DER:0500)
        openssl x509 -in old.crt -noout -text"#;
    let text = succeed(command("bash", "-c").arg(script).current_dir(fleet.dir("certs")), "");
    let mut cases = vec![
        ("sha512", "has a signature or key of a kind that is not supported"),
        ("critical", "has a critical extension"),
    ];
    // From release 3.2 on, OpenSSL always adds extensions.
    if text.contains("Version: 1") {
        cases.push(("old", "is X.509 version 1"));
    }
    for (name, cause) in cases {
        let address = &fleet.addresses["n1"];
        let args = format!("s_client -connect {address} -cert {name}.crt -key {name}.key -quiet");
        feed(command("openssl", &args).current_dir(fleet.dir("certs")), b"");
        await_log(&fleet, "n1", &format!("the caller's certificate {cause}"));
    }
}

#[test]
fn kafkas_port_as_an_endpoint_is_named() {
    let kafka = unused_address();
    let mut fleet = secure_fleet(1, "--logs a", &format!("--kafka {kafka}"));
    let status = format!("status --endpoints {kafka}");
    fleet.fails(3, &status, "the port for Kafka clients");
    fleet.tls = None;
    fleet.fails(3, &status, "the port for Kafka clients");
    serve(&mut fleet, "n1", "--tls-cert certs/n1.crt --tls-mode allow");
    serve(&mut fleet, "n1", &format!("--kafka {kafka}"));
    fleet.fails(3, &status, "the port for Kafka clients");
    // Beside a right endpoint, it does no harm.
    fleet.feed(&format!("append a --endpoints {kafka},{}", fleet.addresses["n1"]), "x\n");
}

#[test]
fn a_name_in_kafkas_form_creates_no_second_user() {
    use ringwood_net::client::admin::Change;
    use ringwood_net::security::{Grant, Resource, Right};
    let fleet = secure_fleet(1, "--logs a", "");
    for args in [
        "user grant User:alice read --logs a",
        "user password User:alice --generate",
        "cert issue --user User:alice",
    ] {
        fleet.fails(5, args, "write 'alice'");
    }
    assert_eq!(fleet.column("user list", "users", "name"), ["admin"]);
    fleet.run("user grant oauth:alice read --logs a");

    // An earlier release may have created such a user.
    let grants = vec![Grant::new(Right::Read, Resource::Log, "a")];
    let change = Change::Grant { user: "User:bob".into(), grants };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async { fleet.client().await.apply(&change).await.unwrap() });
    fleet.run("user grant User:bob append --logs a");
    fleet.run("user delete User:bob --yes");
}
