//! The grants and commands of release 0.1.3, where `--topics` means `--logs`.

use ringwood_testing::{Fleet, current};

use super::release;
use crate::security::{issue_node, serve};

#[test]
fn stored_grants_keep_their_meaning_and_either_release_revokes_with_the_same_flags() {
    let Some(old) = release("0.1.3") else { return };
    let mut fleet = Fleet::init_with(&old, 1, "--logs t-0,t-1,t-1-0");
    fleet.run("cert init");
    fleet.run("cert issue --user bob");
    issue_node(&fleet, "n1");
    (fleet.binary, fleet.tls) = (old.clone(), Some("admin".into()));
    serve(&mut fleet, "n1", "--tls-cert certs/n1.crt");
    let [grant, revoke] = ["grant", "revoke"].map(|it| format!("user {it} bob read --topics t-1*"));
    let reads = |fleet: &Fleet| {
        ["t-1", "t-1-0"].map(|it| fleet.succeeds(&format!("read {it} --tls-cert certs/bob.crt")))
    };
    fleet.change(&grant);
    fleet.binary = current().into();
    fleet.fails(5, &grant, "level 4");
    fleet.fails(5, "user grant bob read --logs t-1", "level 4");
    fleet.run("user grant bob read --logs t-1*");
    fleet.fails(5, "cert revoke certs/bob.crt --yes", "level 4");

    serve(&mut fleet, "n1", "--tls-cert certs/n1.crt");
    fleet.change("cluster upgrade");
    assert_eq!(reads(&fleet), [true, true]);
    fleet.fails(0, "user list", "covers partition 1 of topic t");
    fleet.binary = old.clone();
    fleet.run("backup create first");
    fleet.binary = current().into();
    fleet.fails(0, "backup verify first", "lacks --heal-after");
    fleet.run(&revoke);
    fleet.run(&grant);
    assert_eq!(reads(&fleet), [false, true]);
    // The old release would store this grant as a wider one.
    fleet.binary = old.clone();
    fleet.fails(5, "backup create second", "too old to copy");
    fleet.binary = current().into();
    fleet.run("backup create first");
    fleet.run(grant.trim_end_matches('*'));
    assert!(fleet.run(&revoke).contains("bob keeps read on topic t-1"));
    fleet.run(revoke.trim_end_matches('*'));
    fleet.run(&grant);
    fleet.run("user grant bob describe --groups *");
    fleet.binary = old;
    assert!(fleet.run("user list").contains("t-1*"));
    fleet.run(&revoke);
    assert_eq!(reads(&fleet), [false, false]);
}
