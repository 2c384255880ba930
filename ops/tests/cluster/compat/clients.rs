//! The client of one version against the nodes of another.

use std::process::Output;

use ringwood_testing::{
    Fleet, Nodes, Served, current, exits, feed, json, next_line, stderr, tempdir,
};
use serde_json::Value;

use super::{assert_log, lines, release, released, trim};
use crate::security::{issue_node, secure_fleet};

/// Arguments, the exit code, and a part of the output.
type Verb = (&'static str, i32, &'static str);

const VERBS_OF_0_1_1: &[Verb] = &[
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
];

const VERBS_OF_0_1_3: &[Verb] = &[
    ("log create d --compact --max-record-size 4MiB --wait", 0, r#""state":"done""#),
    ("append d --count 1 --size 2MiB --key k", 0, r#""last":"0""#),
    ("log describe d", 0, "4194304"),
    ("log alter a --tier", 5, "no archive"),
    ("topic create t --partitions 2 --wait", 0, r#""state":"done""#),
    ("topic describe t", 0, r#""name":"t""#),
    ("topic list", 0, r#""name":"t""#),
    ("topic delete t --yes", 0, r#""state":"done""#),
    ("consumer list", 0, r#""groups":[]"#),
];

const VERBS_OF_0_1_4: &[Verb] = &[
    ("cluster set --heal-after 1h", 0, r#""state":"done""#),
    ("cluster show", 0, r#""heal_after":"1h""#),
    ("user grant bob describe --topics t --exact", 0, r#""state":"done""#),
    ("user list", 0, r#""right":"describe""#),
    ("cert list", 0, r#""certificates":[]"#),
];

/// Runs the client verbs of one binary against three nodes of another. Returns the documents that
/// `verbs` print.
fn use_cluster(client: &str, server: &str, init_args: &str, verbs: &[Verb]) -> Vec<Value> {
    let home = tempdir();
    let nodes = Nodes::init(server, home.path(), 3, &format!("--logs a,b {init_args}"));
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
        verbs.iter().partition(|it| it.0.starts_with("user "));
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
    if verbs.is_empty() {
        return Vec::new();
    }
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
fn the_0_1_0_client_works_against_new_nodes() {
    let Some(old) = &released() else { return };
    use_cluster(old, current(), "", &[]);
    use_cluster(old, current(), "--shards 2", &[]);
}

#[test]
fn the_new_client_works_against_0_1_0_nodes() {
    let Some(old) = &released() else { return };
    use_cluster(current(), old, "", &[]);
}

#[test]
fn the_0_1_1_client_and_nodes_work_with_new_ones() {
    work_both_ways("0.1.1", VERBS_OF_0_1_1);
}

#[test]
fn the_0_1_2_client_and_nodes_work_with_new_ones() {
    work_both_ways("0.1.2", VERBS_OF_0_1_1);
}

#[test]
fn the_0_1_3_client_and_nodes_work_with_new_ones() {
    work_both_ways("0.1.3", &[VERBS_OF_0_1_1, VERBS_OF_0_1_3].concat());
}

#[test]
fn the_0_1_4_client_and_nodes_work_with_new_ones() {
    let verbs = [VERBS_OF_0_1_1, VERBS_OF_0_1_3, VERBS_OF_0_1_4];
    work_both_ways("0.1.4", &verbs.concat());
}

#[test]
fn the_0_1_5_client_and_nodes_work_with_new_ones() {
    let verbs = [VERBS_OF_0_1_1, VERBS_OF_0_1_3, VERBS_OF_0_1_4];
    work_both_ways("0.1.5", &verbs.concat());
}

#[test]
fn the_0_1_6_client_and_nodes_work_with_new_ones() {
    let verbs = [VERBS_OF_0_1_1, VERBS_OF_0_1_3, VERBS_OF_0_1_4];
    work_both_ways("0.1.6", &verbs.concat());
}

#[test]
fn the_0_1_7_client_and_nodes_work_with_new_ones() {
    let verbs = [VERBS_OF_0_1_1, VERBS_OF_0_1_3, VERBS_OF_0_1_4];
    work_both_ways("0.1.7", &verbs.concat());
}

fn work_both_ways(version: &str, verbs: &[Verb]) {
    let Some(old) = &release(version) else { return };
    let by_old = use_cluster(old, current(), "--shards 2", verbs);
    let by_new = use_cluster(current(), old, "--shards 2", verbs);
    assert_keeps_fields(&by_old.into(), &by_new.into());
}

#[test]
fn the_0_1_1_client_lists_users_that_have_grants_on_transactions() {
    let Some(old) = &release("0.1.1") else { return };
    let mut fleet = secure_fleet(1, "--logs a", "");
    fleet.run("user grant bob append --logs orders* --transactions billing*");
    let by_new = fleet.run("user list");
    fleet.binary = old.clone();
    let by_old = fleet.run("user list");
    assert!(by_old.contains("orders") && !by_old.contains("billing"), "{by_old}");
    assert!(by_new.contains("orders") && by_new.contains("billing"), "{by_new}");
}
