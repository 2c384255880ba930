//! Compacted logs, open transactions and backups, between the newest release and this one.

use kafka_protocol::messages::EndTxnRequest;
use ringwood_testing::kafka::Raw;
use ringwood_testing::kafka::transaction::begin;
use ringwood_testing::{Fleet, current, eventually, unused_address};

use super::{NEWEST, release, trim};

fn value(key: usize, round: usize) -> String {
    format!("{key} {round} {}", "x".repeat(500))
}

#[test]
fn compacted_logs_open_transactions_and_backups_pass_between_the_newest_release_and_this_one() {
    let Some(old) = &release(NEWEST) else { return };
    let (mut fleet, broker) = (Fleet::init_with(old, 1, "--logs t-0 --shards 1"), unused_address());
    let (backup, serve_args) =
        (fleet.dir("backup").display().to_string(), format!("--kafka {broker}"));
    fleet.serve("n1", &serve_args);
    fleet.run("log create c --compact --max-compaction-lag 1ms --retain-size 1GiB");
    let (mut open, mut committed, mut kept) = (None, String::new(), String::new());
    // Each round replaces the keys from 200 * round on. The one before it has left a transaction open.
    let rounds = [(old.as_str(), "a"), (current(), "b"), (old, "c"), (current(), "d")];
    for (round, (binary, transaction)) in rounds.into_iter().enumerate() {
        fleet.kill("n1");
        fleet.binary = binary.into();
        fleet.serve("n1", &serve_args);
        fleet.await_health();
        assert_eq!(fleet.run("read t-0"), committed);
        if let Some((request, value)) = open.take() {
            let mut raw = Raw::connect(&broker);
            eventually("it commits", || raw.call::<EndTxnRequest>(3, &request).error_code == 0);
            committed += &format!("{value}\n");
            fleet.await_records("t-0", &committed);
        }

        let line = |key| format!("{{\"key\":\"{key}\",\"text\":\"{}\"}}\n", value(key, round));
        fleet.feed("append c --input json", &String::from_iter((200 * round..1000).map(line)));
        let line = |key| value(key, round.min(key / 200)) + "\n";
        kept = (10 * round..1000).map(line).collect();
        // The other release's client rewrites the manifest, and reads the chunks.
        fleet.binary = if binary == current() { old } else { current() }.into();
        fleet.run(&trim(&fleet.binary, "c", 10 * round));
        for reader in [old, current()] {
            fleet.binary = reader.into();
            fleet.await_records("c", &kept);
        }
        fleet.binary = if round == 0 { old } else { current() }.into();
        if round != 2 {
            fleet.run(&format!("backup create {backup}"));
        }
        if round == 0 {
            assert_restores(&backup, &kept, &committed);
        }
        open = Some((begin(&broker, transaction), transaction));
    }
    assert_restores(&backup, &kept, &committed);
}

fn assert_restores(backup: &str, kept: &str, committed: &str) {
    let mut restored = Fleet::restore(backup, &[unused_address()], "");
    restored.run(&format!("backup verify {backup}"));
    restored.serve("n1", "");
    assert!(restored.run("read c") == kept);
    assert_eq!(restored.run("read t-0"), committed);
}
