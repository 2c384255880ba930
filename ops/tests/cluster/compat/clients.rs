//! The client of one version against the nodes of another.

use std::process::Output;

use ringwood_testing::{
    Fleet, Nodes, Served, current, exits, feed, json, next_line, stderr, tempdir,
};
use serde_json::Value;

use super::{NEWEST, assert_log, lines, release, trim};
use crate::security::issue_node;

/// Arguments, the exit code, and a part of the output.
type Verb = (&'static str, i32, &'static str);

const VERBS: &[Verb] = &[
    ("log create c --replicas 2 --wait", 0, r#""state":"done""#),
    ("log create c", 5, "exists"),
    ("log alter c --replicas 3 --retain-for 1d --yes --wait", 0, r#""logs_moved":1"#),
    ("op list", 0, r#""logs_done":1"#),
    ("append c --count 3 --fence 7", 0, r#""last":"2""#),
    ("append c --count 1 --fence 6", 5, "7"),
    ("log fence c", 0, r#""token":"7""#),
    ("log describe c", 0, r#""name":"c""#),
    ("log list", 0, r#""name":"c""#),
    ("log delete c --yes", 0, r#""state":"done""#),
    ("log describe c", 5, "no log"),
    ("lease acquire job --holder a --ttl 1h", 0, r#""token":"1""#),
    ("lease acquire job --holder b", 5, "held by a"),
    ("lease renew job --holder a", 0, r#""token":"1""#),
    ("lease list", 0, r#""holder":"a""#),
    ("lease release job --token 1", 0, r#""token":"1""#),
    ("user grant alice read --logs a*", 0, r#""state":"done""#),
    ("user list", 0, "alice"),
    ("user delete alice --yes", 0, r#""state":"done""#),
    ("cluster set --replace-dead-after 1h", 0, r#""state":"done""#),
    ("cluster show", 0, r#""replace_dead_after":"1h""#),
    ("node drain n1 --yes --wait", 0, r#""state":"done""#),
    ("member list", 0, "drained"),
    ("node undrain n1 --yes", 0, r#""state":"done""#),
    ("node safe-to-stop n1", 0, r#""safe":true"#),
    ("member history", 0, "drain n1"),
    ("gossip members", 0, "alive"),
    ("consumer list", 0, r#""groups":[]"#),
    ("log create d --compact --max-record-size 4MiB --wait", 0, r#""state":"done""#),
    ("append d --count 1 --size 2MiB --key k", 0, r#""last":"0""#),
    ("log describe d", 0, "4194304"),
    ("log alter a --tier", 5, "no archive"),
    ("topic create t --partitions 2 --wait", 0, r#""state":"done""#),
    ("topic describe t", 0, r#""name":"t""#),
    ("topic list", 0, r#""name":"t""#),
    ("topic delete t --yes", 0, r#""state":"done""#),
    ("consumer list", 0, r#""groups":[]"#),
    ("cluster set --heal-after 1h", 0, r#""state":"done""#),
    ("cluster show", 0, r#""heal_after":"1h""#),
    ("user grant bob describe --topics t --exact", 0, r#""state":"done""#),
    ("user list", 0, r#""right":"describe""#),
    ("cert list", 0, r#""certificates":[]"#),
];

/// Runs the client verbs of one binary against three nodes of another. Returns the documents that
/// the verbs print.
fn use_cluster(client: &str, server: &str) -> Vec<Value> {
    let home = tempdir();
    let nodes = Nodes::init(server, home.path(), 3, "--logs a,b --shards 2");
    let mut served = nodes.serve_all(server, "--spin never");
    nodes.await_health(client);
    for (log, size) in [("a", 10), ("b", 5_000)] {
        let mut tail = nodes.client(client, &format!("tail {log} --from 0"));
        let (_tail, mut followed) = Served::spawn(&mut tail);
        let records = lines(0..500, size);
        nodes.run(client, &format!("append {log}"), &records);
        records.lines().for_each(|line| assert_eq!(next_line(&mut followed), line));
        assert_log(&nodes, client, log, 0, &records);
        nodes.run(client, &trim(client, log, 100), "");
        assert_log(&nodes, server, log, 100, &lines(100..500, size));
    }
    nodes.run(client, "scrub --wait", "");
    for refused in ["append unknown", "read a --from 0", &trim(client, "b", 501)] {
        exits(&mut nodes.client(client, refused), "record\n", 5, "");
    }
    let run = |verb @ (args, ..): &Verb| {
        nodes.await_health(client);
        let output = feed(&mut nodes.client(client, &format!("--timeout 60s -o json {args}")), b"");
        document_of(verb, client, &output)
    };
    let (of_users, others): (Vec<_>, Vec<_>) =
        VERBS.iter().partition(|it| it.0.starts_with("user "));
    let mut documents = Vec::from_iter(others.into_iter().map(run));
    documents.extend(manage_users(client, server, &of_users));

    nodes.await_health(client);
    let status = |binary| json(&feed(&mut nodes.client(binary, "status -o json"), b""));
    let old = status(if client == current() { server } else { client });
    assert_keeps_fields(&old, &status(current()));
    let leader = ["n1", "n2", "n3"].iter().position(|name| old["logs"][1]["leader"] == *name);
    drop(served.remove(leader.unwrap_or(0)));
    nodes.run(client, "append b", &lines(500..600, 5_000));
    assert_log(&nodes, client, "b", 100, &lines(100..600, 5_000));
    documents
}

/// Runs verbs that need a node with TLS.
fn manage_users(client: &str, server: &str, verbs: &[&Verb]) -> Vec<Value> {
    let mut fleet = Fleet::init_with(server, 1, "--logs a");
    fleet.run("cert init");
    issue_node(&fleet, "n1");
    fleet.serve("n1", "--tls-cert certs/n1.crt");
    fleet.tls = Some("admin".into());
    fleet.await_health();
    fleet.binary = client.into();
    let run = |verb: &&Verb| {
        let output = fleet.output(&format!("--timeout 60s -o json {}", verb.0));
        document_of(verb, client, &output)
    };
    verbs.iter().map(run).collect()
}

/// Checks a verb's exit code and text.
fn document_of((args, code, text): &Verb, client: &str, output: &Output) -> Value {
    let document = serde_json::from_slice(&output.stdout).unwrap_or(Value::Null);
    assert!(
        output.status.code() == Some(*code)
            && format!("{document}{}", stderr(output)).contains(text),
        "{client} {args}: {output:?}"
    );
    document
}

/// Every field of the released JSON document still exists, with the same type.
fn assert_keeps_fields(old: &Value, new: &Value) {
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => {
            for (key, value) in old {
                let kept = new.get(key).unwrap_or_else(|| panic!("field {key} is gone"));
                // The keys of `rtt_us` depend on which peers have replied so far.
                if key != "rtt_us" {
                    assert_keeps_fields(value, kept);
                }
            }
        }
        (Value::Array(old), Value::Array(new)) => {
            old.iter().zip(new).for_each(|(old, new)| assert_keeps_fields(old, new));
        }
        (Value::Null, _) | (_, Value::Null) => {}
        _ => assert_eq!(std::mem::discriminant(old), std::mem::discriminant(new), "{old}, {new}"),
    }
}

#[test]
fn the_client_and_the_nodes_of_the_last_release_work_with_new_ones() {
    let Some(old) = &release(NEWEST) else { return };
    let by_old = use_cluster(old, current());
    let by_new = use_cluster(current(), old);
    assert_keeps_fields(&by_old.into(), &by_new.into());
}
