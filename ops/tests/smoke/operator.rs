//! What an operator does with a cluster.

use ringwood_testing::http::{get, scrape};
use ringwood_testing::{Fleet, eventually, unused_address};

use crate::start;

#[test]
fn gossip_finds_a_new_node_that_then_replaces_a_member_under_load() {
    let mut fleet = start(1, "");
    let load = fleet.load(&["a"]);
    fleet.join("n2", "");
    fleet.await_gossip();
    fleet.change("member replace n1 n2");
    fleet.destroy("n1");
    assert_eq!(fleet.members("name"), ["n2"]);
    load.finish(&fleet);
}

#[test]
fn a_restored_cluster_has_the_records_of_its_backup() {
    let fleet = start(1, "");
    fleet.feed("append a", "saved\n");
    let backup = fleet.dir("backup").display().to_string();
    fleet.run(&format!("backup create {backup}"));
    fleet.feed("append a", "later\n");
    let mut restored = Fleet::restore(&backup, &[unused_address()], "").with_long_timeout();
    restored.serve("n1", "");
    assert_eq!(restored.run("read a"), "saved\n");
}

#[test]
fn a_user_with_a_certificate_may_do_only_what_is_granted() {
    let mut fleet = Fleet::init(1, "--logs a --shards 1").with_long_timeout();
    fleet.run("cert init");
    fleet.run("cert issue --user bob");
    fleet.run(&format!("cert issue --node n1 --host {}", fleet.addresses["n1"]));
    fleet.serve("n1", "--tls-cert certs/n1.crt");
    fleet.tls = Some("admin".into());
    fleet.await_health();
    fleet.feed("append a", "secret\n");
    fleet.run("user grant bob read --logs a");
    fleet.tls = Some("bob".into());
    fleet.await_records("a", "secret\n");
    fleet.fails(8, "append a --count 1", "not authorised");
}

#[test]
fn metrics_count_appends_and_the_console_is_served() {
    let http = unused_address();
    let fleet = start(1, &format!("--http {http}"));
    fleet.run("append a --count 500");
    eventually("the appends are counted", || scrape(&http)["appended_records_total"] >= 500.0);
    let (status, page) = get(&http, "/");
    assert!(status == 200 && page.contains("<title>"), "{page}");
}

#[test]
fn bench_reports_the_appends_that_it_stored() {
    let fleet = start(1, "");
    let report = fleet.json("bench --log a --rate 100 --warmup 0s --duration 500ms");
    let stored = fleet.run("read a -o json").lines().count();
    assert!(stored > 0 && report["acked"] == stored, "{stored}: {report}");
}
