//! Appends, reads, and what a log keeps.

use ringwood_testing::Fleet;

use crate::start;

#[test]
fn acknowledged_records_survive_the_kill_of_the_leader_and_of_all_nodes() {
    let mut fleet = start(3, "");
    let load = fleet.load(&["a"]);
    // One of them is the leader.
    for name in ["n1", "n2", "n3"] {
        fleet.kill(name);
        fleet.await_leaders("another node leads", |all| all != [""]);
        fleet.serve(name, "");
        fleet.await_health();
    }
    load.finish(&fleet);
    let records = fleet.run("read a");
    fleet.running.clear();
    fleet.serve("n1", "");
    fleet.serve("n2", "");
    assert_eq!(fleet.run("read a"), records);
}

#[test]
fn two_shards_on_epoll_keep_large_records_that_the_offline_tools_verify() {
    let mut fleet = Fleet::init(1, "--logs a,b --shards 2").with_long_timeout();
    fleet.serve("n1", "--io-backend epoll");
    fleet.await_health();
    fleet.change("log alter a b --max-record-size 2MiB");
    let record = "0123456789".repeat(150_000) + "\n";
    for log in ["a", "b"] {
        fleet.feed(&format!("append {log}"), &record);
        assert!(fleet.run(&format!("tail {log} --from 0 --count 1")) == record);
    }
    fleet.running.remove("n1").unwrap().end();
    assert_eq!(fleet.json("verify n1")["sound"], true);
}

#[test]
fn a_lease_has_one_holder_whose_token_fences_the_former_one() {
    let fleet = start(1, "");
    assert_eq!(fleet.json("lease acquire job --holder old --ttl 1h")["token"], "1");
    fleet.fails(5, "lease acquire job --holder new", "held by old");
    fleet.run("lease release job --token 1");
    assert_eq!(fleet.json("lease acquire job --holder new --ttl 1h")["token"], "2");
    fleet.feed("append a --fence 2 --if-end 0", "new\n");
    fleet.fails(5, "append a --fence 1 --count 1", "token");
    assert_eq!(fleet.run("read a"), "new\n");
}

#[test]
fn a_trim_and_retention_remove_the_oldest_records() {
    let fleet = start(1, "");
    fleet.feed("append a", "0\n1\n2\n");
    fleet.run("log trim a --before 2 --yes");
    assert_eq!(fleet.run("read a"), "2\n");
    fleet.change("log alter a --retain-for 1s");
    fleet.await_records("a", "");
}

#[test]
fn compaction_keeps_the_last_record_of_each_key() {
    let fleet = start(1, "");
    fleet.change("log create c --compact --max-compaction-lag 1ms");
    fleet.feed("append c --key x", "1\n2\n");
    fleet.feed("append c --key y", "3\n4\n");
    fleet.await_records("c", "2\n4\n");
}

#[test]
fn a_tiered_log_is_read_from_its_archive() {
    let fleet = start(1, "");
    fleet.set_archive(fleet.dir("archive").display());
    fleet.change("log alter a --tier --local-retain-for 0s");
    fleet.feed("append a", "cold\n");
    fleet.await_eviction("a");
    assert_eq!(fleet.run("read a"), "cold\n");
}
