//! A node serves plaintext only where its operator has meant it to.

use std::fs;
use std::process::Command;

use ringwood_net::Node;
use ringwood_testing::{
    Fleet, Served, command, current, exits, skip, skip_journal_fill, spawn_piped, start, succeed,
};

use super::{issue_node, log_of, secure_fleet, turn_tls_off};

/// Like `exits`, but fails at once if the node starts.
#[track_caller]
fn assert_refused(serve: &mut Command, code: i32, cause: &str) {
    let mut node = Served(spawn_piped(serve));
    let mut ready = [0];
    let size = std::io::Read::read(node.0.stdout.as_mut().unwrap(), &mut ready).unwrap();
    assert_eq!(size, 0, "the node has started: {serve:?}");
    let errors = std::io::read_to_string(node.0.stderr.take().unwrap()).unwrap();
    assert!(node.await_exit() == Some(code) && errors.contains(cause), "{errors}");
}

#[test]
fn a_node_that_has_required_tls_starts_without_it_only_after_the_mode_allow() {
    let mut fleet = secure_fleet(1, "--logs a", "");
    fleet.feed("append a", "secret\n");
    fleet.running.remove("n1").unwrap().end();
    // The fleet's commands have the clients' variable, RINGWOOD_TLS_CERT.
    for flags in ["", "--allow-plaintext"] {
        assert_refused(&mut fleet.command(&format!("serve n1 {flags}")), 5, "has required TLS");
    }
    let mut misspelt = fleet.command("serve n1");
    misspelt.env("RINGWOOD_SERVE_TLS_CRT", "certs/n1.crt");
    assert_refused(&mut misspelt, 2, "did you mean RINGWOOD_SERVE_TLS_CERT?");
    let embedded = Node::builder(fleet.dir("n1")).start();
    assert!(embedded.unwrap_err().to_string().contains("has required TLS"));
    assert!(!fleet.run("inspect n1").contains("not a Ringwood file"));

    turn_tls_off(&mut fleet, "n1");
    fleet.tls = None;
    fleet.await_records("a", "secret\n");
}

#[test]
fn plaintext_beyond_loopback_needs_a_choice_unless_the_directory_is_older() {
    // The nodes listen on all addresses only inside a network namespace of their own.
    if !command("unshare", "-rn true").status().is_ok_and(|it| it.success()) {
        return skip("needs unshare and user namespaces");
    }
    let fleet = Fleet::init(1, "--logs a");
    fleet.run("cert init");
    issue_node(&fleet, "n1");
    skip_journal_fill(&fleet.dir("n1"));
    let serve = |args: &str| {
        let mut serve = command("unshare", "-rn");
        serve.args([current(), "serve", "n1"]).args(args.split_whitespace());
        serve.current_dir(fleet.dir(""));
        serve
    };
    let warns = |args: &str| {
        start(serve(args).stderr(fs::File::create(fleet.dir("n1.log")).unwrap())).end();
        log_of(&fleet, "n1").contains("accepts plaintext, so anyone")
    };
    let own = "--listen 0.0.0.0:0";
    let kafka = "--kafka 0.0.0.0:9092 --kafka-advertise localhost:9092";
    let further = "--kafka 127.0.0.1:9092 --kafka-listener out=0.0.0.0:9094 \
                   --kafka-listener-advertise out=localhost:9094";
    // The first round is before the node's first start.
    for args in [own, kafka, further] {
        assert_refused(&mut serve(args), 5, "--allow-plaintext");
        exits(serve(args).arg("--check"), "", 5, "");
        succeed(serve(args).args(["--check", "--allow-plaintext"]), "");
        assert!(warns(&format!("{args} --allow-plaintext")), "{args}");
    }
    assert!(warns(&format!("{kafka} --kafka-listener-logins default=plaintext")));

    // Earlier releases do not write this file.
    fs::remove_file(fleet.dir("n1/plaintext-opt-in")).unwrap();
    assert!(warns(own) && warns(kafka));
    assert!(warns(&format!("{own} --tls-cert certs/n1.crt --tls-mode prefer")));
    assert!(!warns(&format!("{own} --tls-cert certs/n1.crt")));
}
