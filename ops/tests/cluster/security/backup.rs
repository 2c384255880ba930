//! Backups of a cluster that requires TLS.

use ringwood_testing::unused_address;

use super::{issue_node, secure_fleet, serve};

#[test]
fn only_administrators_take_backups_and_grants_apply_after_a_restore() {
    let mut fleet = secure_fleet(1, "--logs a,b", "");
    fleet.run("log alter a --compact --yes");
    fleet.run("cert issue --user ann");
    fleet.run("user grant ann read --log a --yes");
    fleet.feed("append a --key k", "x\n");
    fleet.run("backup create copy");
    fleet.tls = Some("ann".into());
    fleet.fails(8, "backup create other", "admin");
    assert!(!fleet.dir("other/manifests").exists());

    let address = unused_address();
    fleet.run(&format!("backup restore copy d --cluster c --node d --voters d={address}"));
    fleet.kill("n1");
    fleet.addresses.insert("d".into(), address);
    issue_node(&fleet, "d");
    serve(&mut fleet, "d", "--tls-cert certs/d.crt");
    assert_eq!(fleet.run("read a --timeout 60s"), "x\n");
    fleet.fails(8, "read b", "not authorised");
}

#[test]
fn the_certificate_of_a_removed_node_stays_revoked_after_a_restore() {
    let mut fleet = secure_fleet(1, "--logs a", "");
    fleet.register("n2", "");
    issue_node(&fleet, "n2");
    fleet.change("member remove n2");
    let read = "read a --timeout 60s --tls-cert certs/n2.crt";
    fleet.fails(8, read, "was removed");
    fleet.run("backup create copy");
    fleet.kill("n1");
    let address = &fleet.addresses["n1"];
    let restore =
        |name| format!("backup restore copy d --cluster c --node {name} --voters {name}={address}");
    fleet.fails(5, &restore("n2"), "n2 was removed");
    fleet.run(&restore("n1"));
    fleet.addresses.insert("d".into(), address.clone());
    serve(&mut fleet, "d", "--tls-cert certs/n1.crt");
    fleet.await_health();
    fleet.fails(8, read, "was removed");
}
