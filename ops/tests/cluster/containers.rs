//! The containers' entry point with TLS. `.ci/deploy` runs whole clusters through it.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use ringwood_testing::{command, feed, stderr, succeed, unused_address};

use crate::security::secure_fleet;

#[test]
fn an_empty_container_joins_with_tls_and_then_does_not_start_without() {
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

    assert!(refusal("p1", "none").contains("has required TLS"));
    fs::write(fleet.dir("certs/mode"), "allow\n").unwrap();
    assert_eq!(succeed(&mut pod("p1", "certs", ""), ""), "certs/p1.crt allow\n");
    assert_eq!(succeed(&mut pod("p1", "none", ""), ""), "\n");
}
