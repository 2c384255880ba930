//! Backups of a cluster that requires TLS.

use super::{issue_node, secure_fleet, serve};
use crate::nodes::unused_address;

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
    fleet.run(&format!(
        "backup restore copy d --cluster c --node d --voters d={address}"
    ));
    fleet.kill("n1");
    fleet.addresses.insert("d".into(), address);
    issue_node(&fleet, "d");
    serve(&mut fleet, "d", "--tls-cert certs/d.crt");
    assert_eq!(fleet.run("read a --timeout 60s"), "x\n");
    fleet.fails(8, "read b", "not authorised");
}
