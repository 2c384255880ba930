//! What each release has stored opens whole. The fixtures are in `ops/tests/fixtures`, so no test here runs a release.

mod checks;
mod expected;
mod fixture;

use std::collections::BTreeSet;
use std::fs;

use ringwood_testing::{Fleet, eventually, runtime};

use checks::assert_log;
pub(super) use fixture::{Fixture, await_current_level};

/// Declares a module for each release, with a test for each of the listed functions.
macro_rules! releases {
    ($($module:ident $version:literal: $($test:ident),+;)+) => {
        const VERSIONS: &[&str] = &[$($version),+];
        $(mod $module {
            $(#[test]
            fn $test() {
                super::$test($version);
            })+
        })+
    };
}

releases! {
    v0_1_0 "0.1.0": stopped, killed, cluster, absent_node;
    v0_1_1 "0.1.1": stopped, killed, cluster, absent_node, packs;
    v0_1_2 "0.1.2": stopped, killed, cluster, backup;
    v0_1_3 "0.1.3": stopped, killed, cluster, backup, archive;
    v0_1_4 "0.1.4": stopped, killed, cluster, backup, archive, packs;
    v0_1_5 "0.1.5": stopped, killed, cluster, backup, archive;
    v0_1_6 "0.1.6": stopped, killed, cluster, absent_node, backup, archive;
    v0_1_7 "0.1.7": stopped, killed, cluster, absent_node, backup, archive, packs, cluster_at_level_0;
}

#[test]
fn every_release_has_fixtures_and_tests() {
    let entries = fs::read_dir(fixture::FOLDER).unwrap().map(|entry| entry.unwrap().file_name());
    let names = entries.map(|name| name.into_string().unwrap());
    let folders = BTreeSet::from_iter(names.filter(|name| name.starts_with(char::is_numeric)));
    assert_eq!(folders, VERSIONS.iter().map(|version| version.to_string()).collect());
    assert!(VERSIONS.contains(&super::NEWEST));
}

/// Verifies and starts all nodes.
fn open(fixture: &mut Fixture) {
    for node in fixture.nodes() {
        fixture.verify(&node);
        fixture.serve(&node);
    }
    await_current_level(&fixture.fleet);
}

/// A single node, so that no peer can replace what it fails to read. It starts a year later, by when its open
/// transaction has timed out, and nothing else has expired.
fn stopped(version: &str) {
    let mut fixture = Fixture::extract(&format!("{version}/stopped"));
    fixture.advance_clock();
    open(&mut fixture);
    fixture.await_marker(false);
    fixture.assert_content();
    fixture.assert_kafka_content();
    fixture.assert_writers_are_remembered();
    fixture.append_to_all_logs();

    fixture.fleet.kill("n1");
    fixture.serve_with_tls();
    fixture.assert_content();
    fixture.assert_access();
    fixture.stop("n1");
    fixture.verify("n1");
}

/// A single node that starts again at once, so that its open transaction can still commit.
fn killed(version: &str) {
    let mut fixture = Fixture::extract(&format!("{version}/killed"));
    fixture.rewind_clock();
    open(&mut fixture);
    fixture.assert_content();
    fixture.assert_kafka_content();
    fixture.commit_open_transaction();
    fixture.assert_writers_are_remembered();
    fixture.append_to_all_logs();

    fixture.stop("n1");
    fixture.reset_clock();
    fixture.serve("n1");
    fixture.assert_content();
    fixture.stop("n1");
    fixture.verify("n1");
}

fn packs(version: &str) {
    open_append_and_restart(&format!("{version}/packs"));
}

fn cluster(version: &str) {
    open_append_and_restart(&format!("{version}/cluster"));
}

/// Release 0.1.0 has founded it, and nobody has run `cluster upgrade`.
fn cluster_at_level_0(version: &str) {
    open_append_and_restart(&format!("{version}/cluster_at_level_0"));
}

fn open_append_and_restart(name: &str) {
    let mut fixture = Fixture::extract(name);
    open(&mut fixture);
    fixture.assert_content();
    fixture.assert_writers_are_remembered();
    fixture.append_to_all_logs();

    fixture.fleet.running.clear();
    for node in fixture.nodes() {
        fixture.serve(&node);
    }
    fixture.assert_content();
    // Reading a journal is slow, so this takes only the last node. In a cluster, that one has had to catch up.
    let last = fixture.nodes().pop().unwrap();
    fixture.stop(&last);
    fixture.verify(&last);
}

/// The cluster opens without `n1`, although `n3` lacks the last writes. Then `n1` joins, and gets everything.
fn absent_node(version: &str) {
    let mut fixture = Fixture::extract(&format!("{version}/cluster"));
    fixture.serve("n2");
    fixture.serve("n3");
    await_current_level(&fixture.fleet);
    fixture.assert_content();
    fixture.append_to_all_logs();

    fixture.serve("n1");
    fixture.fleet.await_health();
    // Reads go to the leader, so they then show what `n1` has.
    for log in fixture.expected.logs.keys() {
        let transfer = format!("leader transfer {log} n1 --yes");
        eventually("the transfer succeeds", || fixture.fleet.succeeds(&transfer));
    }
    fixture.fleet.await_status("n1 leads all logs", |status| {
        let joined = status.nodes.iter().find(|node| node.name == "n1").map(|node| node.id);
        fixture.expected.logs.keys().all(|log| status.logs[log].leader == joined)
    });
    fixture.assert_content();
    fixture.stop("n1");
    fixture.verify("n1");
}

/// Checks that the backups are intact, and end where their logs did.
fn verify_backups(fixture: &Fixture) {
    let ids = Vec::from_iter(fixture.expected.backups.iter().map(|backup| backup.id.as_str()));
    assert_eq!(fixture.fleet.column("backup list backup", "backups", "id"), ids);
    for backup in &fixture.expected.backups {
        let verify = format!("backup verify backup --id {}", backup.id);
        fixture.fleet.run(&verify);
        let verified = fixture.fleet.json(&verify);
        let logs = verified["logs"].as_array().unwrap();
        for (name, end) in &backup.ends {
            let log = logs.iter().find(|log| log["name"] == *name).expect(name);
            assert_eq!(log["end_offset"], end.to_string(), "{name} in {}", backup.id);
        }
    }
}

/// The release's backups are restored. Then the cluster from which they come continues them.
fn backup(version: &str) {
    let mut fixture = Fixture::extract(&format!("{version}/backup"));
    verify_backups(&fixture);
    let mut restored = fixture.restore();
    restored.await_stable_end();
    restored.assert_content();
    restored.assert_kafka_content();
    assert!(restored.next_token() > fixture.expected.leases.as_ref().unwrap().released);
    restored.append_to_all_logs();
    // The full backup on its own has the first records of this log.
    let full = &fixture.expected.backups[0];
    let location = fixture.fleet.dir("backup").display().to_string();
    restored
        .fleet
        .run(&format!("backup restore-log {location} segment --as early --id {}", full.id));
    let mut early = fixture.expected.logs["segment"].clone();
    early.end = full.ends["segment"];
    assert_restored_log(&restored.fleet, "early", &early);
    restored.stop("n1");
    restored.verify("n1");

    fixture.serve("n1");
    await_current_level(&fixture.fleet);
    fixture.abort_open_transaction();
    fixture.append_to_all_logs();
    let created = fixture.fleet.json("backup create backup");
    let copied_size: u64 = created["bytes"].as_str().unwrap().parse().unwrap();
    // Level 2 goes with backup format 1, whose records are all copied again. The log `segment` alone has 2 MB.
    assert_eq!(copied_size > 2_000_000, fixture.expected.level == 2, "{created}");
    fixture.stop("n1");
    fixture.fleet.run("backup prune backup --keep 1 --yes");
    fixture.fleet.run("backup verify backup");
    fixture.restore().assert_content();
}

fn assert_restored_log(fleet: &Fleet, name: &str, expected: &expected::Log) {
    runtime()
        .block_on(async { assert_log(&fleet.client().await, name, expected, expected.end).await });
}

/// The archive is read by a new cluster and by its own, which then takes it over and adds to it.
fn archive(version: &str) {
    let mut fixture = Fixture::extract(&format!("{version}/archive"));
    verify_backups(&fixture);
    let mut restored = fixture.restore();
    restored.assert_records();
    // The archive has the logs' names from level 4 on.
    if fixture.expected.level >= 4 {
        let location = fixture.fleet.dir("archive").display().to_string();
        restored
            .fleet
            .run(&format!("backup restore-log {location} tiered --as copy --from-archive"));
        // A trim reaches the archive's own record of the log late, so the copy may start earlier.
        let tiered = &fixture.expected.logs["tiered"];
        restored.fleet.run(&format!("log trim copy --before {} --yes", tiered.start));
        assert_restored_log(&restored.fleet, "copy", tiered);
    }
    restored.stop("n1");

    open(&mut fixture);
    fixture.assert_content();
    fixture.assert_kafka_content();
    eventually("the cluster owns the archive", || {
        fixture.fleet.succeeds("cluster set --take-over-archive --yes")
    });
    fixture.append_to_all_logs();
    fixture.fleet.await_eviction("tiered");

    fixture.fleet.kill("n1");
    fixture.serve("n1");
    fixture.assert_records();
    fixture.stop("n1");
    fixture.verify("n1");
}
