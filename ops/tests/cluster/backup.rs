//! `backup`: what a restored cluster has.

mod checks;
mod clients;
mod one_log;
mod prune;
pub(crate) mod s3;
pub(crate) mod stores;

use ringwood_testing::{Fleet, setting, unused_address};
use serde_json::Value;

use crate::offline::number;

fn token(fleet: &Fleet) -> u64 {
    number(&fleet.json("lease acquire l --holder h --ttl 1h")["token"])
}

fn bytes(report: &Value) -> u64 {
    report["bytes"].as_str().unwrap().parse().unwrap()
}

#[test]
fn a_restored_cluster_has_the_records_settings_tokens_and_users() {
    let mut old = Fleet::init(3, "--logs plain,trimmed,emptied,empty");
    old.run("cert init");
    for name in ["n1", "n2", "n3"] {
        // A user needs nodes with certificates. The commands still use plaintext.
        crate::security::issue_node(&old, name);
        old.serve(name, &format!("--tls-cert certs/{name}.crt --tls-mode allow"));
    }
    old.await_health();
    old.run("log create compacted --compact --max-compaction-lag 1ms --yes");
    old.run("log create single --replicas 1 --retain-for 7d --yes");
    old.run("user grant ann read --log plain --yes");
    for log in ["trimmed", "trimmed", "emptied", "single"] {
        old.run(&format!("append {log} --count 100 --size 100"));
    }
    old.feed("append plain --producer 7 --epoch 0 --sequence 0", "a\n");
    old.feed("append plain --key k --timestamp 1h --fence 35", "b\n");
    old.run("log trim trimmed --before 150 --yes");
    old.run("log trim emptied --before 100 --yes");
    (0..9).for_each(|n| _ = old.feed(&format!("append compacted --key k{}", n % 3), "v\n"));
    old.await_read("compacted", "the log is compacted", |it| it.len() == 3);
    let location = old.dir("backup").display().to_string();
    old.run(&format!("backup create {location}"));
    // A change that only the second backup holds. 70 records need two segments.
    let count = setting("BACKUP_RECORDS", 3);
    old.run(&format!("append trimmed --count {count} --size 1MB"));
    old.run(&format!("backup create {location}"));
    let contents = |fleet: &Fleet| {
        let logs = ["plain", "trimmed", "emptied", "empty", "compacted", "single"];
        // A debug build writes JSON slowly, so the large records are compared as text.
        let reads = logs.map(|log| {
            [format!("read {log} --count 52 -o json"), format!("read {log}")]
                .map(|args| fleet.run(&args))
        });
        let settings = ["name", "retention", "compaction", "first_offset"];
        let settings = settings.map(|field| fleet.column("log list", "logs", field));
        let rest = ["user list", "log fence plain", "read plain --since 2h"];
        (reads, settings, rest.map(|args| fleet.run(args)))
    };
    let expected = contents(&old);
    old.feed("append empty", "after the backup\n");
    let old_token = token(&old);

    // The new nodes have the old names, and one has an address that the old cluster still dials.
    old.kill("n3");
    let addresses = [unused_address(), unused_address(), old.addresses["n3"].clone()];
    let mut new = Fleet::restore(&location, &addresses, "--shards 2");
    for name in ["n1", "n2", "n3"] {
        new.run(&format!("verify {name}"));
        new.serve(name, "");
    }
    new.await_health();
    assert!(contents(&new) == expected);
    let first_token = token(&new);
    assert!(first_token > old_token);
    new.fails(5, "append plain --count 1 --fence 34", "35");
    new.fails(5, &format!("backup create {location}"), "another cluster");
    let repeated = "append plain --producer 7 --epoch 0 --sequence 0 --fence 35";
    assert!(new.feed(repeated, "a\n").contains("first 0,"));
    assert!(new.feed("append emptied", "x\n").contains("first 100,"));
    assert_eq!(old.run("read empty"), "after the backup\n");
    assert_eq!(new.run("read empty"), "");

    // A new replica gets the restored logs from its peers.
    let expected = contents(&new);
    new.await_gossip();
    new.join("n4", "");
    new.change("member replace n1 n4");
    new.kill("n1");
    for log in ["plain", "trimmed", "emptied", "compacted"] {
        new.change(&format!("leader transfer {log} n4"));
    }
    assert!(contents(&new) == expected);
    new.run("scrub --wait --timeout 60s");
    drop(new);

    let first = old.run(&format!("backup list {location}"));
    let first = format!("--id {}", first.lines().next().unwrap());
    let mut again = Fleet::restore(&location, &[unused_address()], &first);
    again.serve("n1", "");
    assert_eq!(again.run("read trimmed").lines().count(), 50);
    assert!(token(&again) > first_token);
}
