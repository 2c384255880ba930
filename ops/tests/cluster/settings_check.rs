//! `serve --check`, before a node's first start and beside it.

use std::fs;
use std::net::TcpListener;

use ringwood_testing::{Fleet, feed, stderr, unused_address};

#[test]
fn the_check_finds_mistakes_changes_nothing_and_works_beside_the_node() {
    let mut fleet = Fleet::init(1, "--logs a --shards 1");
    let [kafka, outside, taken, closed] = [(); 4].map(|()| unused_address());
    let own = fleet.addresses["n1"].clone();
    fleet.run("cert init");
    for name in ["n1", "n2"] {
        fleet.run(&format!("cert issue --node {name} --host {own}"));
    }
    fleet.run("cert init --dir public");
    fleet.run("cert issue --dir public --node k --host 192.0.2.1");
    let settings = format!(
        "dir = '../n1'
         tls-cert = 'n1.crt'
         kafka = '{kafka}'
         kafka-listener = {{ outside = '{outside}' }}
         kafka-listener-advertise = {{ outside = '192.0.2.1:30094' }}
         kafka-listener-cert = {{ outside = '../public/k.crt' }}"
    );
    fs::write(fleet.dir("certs/r.toml"), settings).unwrap();
    let check = |fleet: &Fleet, flags: &str, code, expected: &str| {
        let mut command = fleet.command(&format!("serve --config certs/r.toml --check {flags}"));
        let output = feed(&mut command, b"");
        let text = stderr(&output) + &String::from_utf8_lossy(&output.stdout);
        let is_right = output.status.code() == Some(code) && text.contains(expected);
        assert!(is_right, "{flags}: {}: {text}", output.status);
    };
    let files = || {
        let entries = fs::read_dir(fleet.dir("n1")).unwrap().flatten();
        Vec::from_iter(entries.map(|it| (it.path(), it.metadata().unwrap().modified().unwrap())))
    };
    let before = files();
    check(&fleet, "", 0, &format!("{own}: free"));
    assert_eq!(files(), before);

    fleet.serve("n1", "--config certs/r.toml");
    let _other = TcpListener::bind(&taken).unwrap();
    let oauth = "--kafka-oauth-audience k --kafka-oauth-issuer";
    let short = serde_json::json!({"keys": [{"kty": "RSA", "n": "w".repeat(171), "e": "AQAB"}]});
    fs::write(fleet.dir("short.json"), short.to_string()).unwrap();
    #[rustfmt::skip]
    let cases = [
        ("", 0, &*format!("{outside}: used by the running node")),
        (&format!("--http {taken}"), 5, &format!("cannot listen on {taken}")),
        (&format!("--http {kafka}"), 5, "both use port"),
        ("--listen 192.0.2.1", 5, "cannot listen on 192.0.2.1:7401"),
        ("--node n2", 5, "n2"),
        ("--tls-cert certs/n2.crt", 5, "is for node n2"),
        ("--tls-key certs/n2.key", 5, "this is not the key of"),
        ("--gossip-key-file certs/ca.crt", 5, "a gossip key must be"),
        ("--client-memory 1MiB", 5, "too small"),
        ("--voters n9=127.0.0.1:1", 0, "node warn: an address is ignored"),
        ("--unset kafka-listener-cert", 5, "does not name the host of 192.0.2.1:30094"),
        ("--kafka-listener-cert outside=certs/none.crt", 5, "none.crt"),
        ("--kafka-listener-cert outside=certs/admin.crt", 5, "lacks serverAuth"),
        ("--kafka-advertise 0.0.0.0", 5, "cannot connect to 0.0.0.0:9092"),
        (&format!("--unset kafka-listener-cert --kafka-listener-advertise outside={kafka}"), 5, "and Kafka 'default' both advertise"),
        (&format!("--kafka-advertise {own}"), 5, "and the node both advertise"),
        ("--kafka-listener-logins default=plaintext", 0, "tls warn: anyone who reaches Kafka 'default'"),
        ("--tls-mode prefer", 0, "tls warn: anyone who reaches the node"),
        ("--kafka 0.0.0.0", 2, "add --kafka-advertise"),
        ("--kafka-listener-logins inside=plain", 2, "unknown listener 'inside'"),
        ("--kafka-listener-logins outside=oauth", 2, "no provider"),
        ("--kafka-listener-logins outside=plain,outside=scram", 2, "a second value"),
        ("--kafka-listener default=127.0.0.1:1", 2, "two listeners"),
        ("--unset tls-cert", 2, "needs TLS"),
        ("--unset tls-cert,kafka", 5, "has required TLS"),
        ("--kafka-oauth-audience k", 2, "incomplete"),
        (&format!("{oauth} http://a.test"), 2, "not an https:// address"),
        (&format!("{oauth} http://{closed}"), 5, "no token would be accepted"),
        (&format!("{oauth} i --kafka-oauth-keys-file certs/ca.crt"), 5, "no token would be accepted"),
        (&format!("{oauth} i --kafka-oauth-keys-file short.json"), 5, "2048"),
    ];
    for (flags, code, expected) in cases {
        check(&fleet, flags, code, expected);
    }
    let path = fleet.dir("n1/node.toml");
    let text = fs::read_to_string(&path).unwrap();
    fs::write(&path, text.replace(&format!("{own}\""), &own)).unwrap();
    check(&fleet, "", 5, "node.toml");
    fs::write(&path, text).unwrap();
    fleet.tls = Some("admin".into());
    fleet.await_health();
}
