//! What the Kafka listener needs from a node: long log names, close retention, and room that users cannot take.

use std::fs;
use std::time::Duration;

use ringwood_core::catalog::{Action, Catalog};
use ringwood_core::id::UnixSeconds;
use ringwood_core::lease::{CLAIM_COUNT_MAX, Command};
use ringwood_core::limits::LOG_NAME_SIZE_MAX;
use ringwood_net::client::admin::{Change, LogOptions};
use ringwood_testing::{Fleet, eventually, pid_of, unused_address};
use rustix::process::{Resource, Rlimit, prlimit};
use tokio::runtime::Runtime;

use crate::offline::number;
use crate::security::secure_fleet;

fn stop(fleet: &mut Fleet, name: &str) {
    fleet.running.remove(name).unwrap().end();
}

#[test]
fn a_log_with_the_longest_name_works_with_every_command() {
    let mut fleet = Fleet::start(1, "--logs a");
    let name = "x".repeat(LOG_NAME_SIZE_MAX);
    fleet.fails(2, &format!("log create {name}x"), "1 to 264 characters");
    fleet.run(&format!("log create {name}"));
    fleet.feed(&format!("append {name}"), "one\ntwo\n");
    fleet.run(&format!("log trim {name} --before 1 --yes"));
    fleet.run(&format!("log alter {name} --retain-for 7d --yes"));
    let secure = secure_fleet(1, "--logs a", "");
    secure.run(&format!("user grant alice read --logs {name}"));
    assert!(secure.run("user list").contains(&name));
    for args in ["status -o json", "log list", &format!("log describe {name}")] {
        assert!(fleet.run(args).contains(&name), "{args}");
    }
    fleet.join("n2", "");
    fleet.change("member replace n1 n2");
    stop(&mut fleet, "n1");
    stop(&mut fleet, "n2");
    fleet.run("verify n2");
    assert!(fleet.run("inspect n2").contains(&name));

    fleet.serve("n2", "");
    assert_eq!(fleet.run(&format!("read {name} --from 1")), "two\n");
    fleet.run(&format!("log fence {name} 1"));
    fleet.run(&format!("log delete {name} --yes"));
}

#[test]
fn the_listener_gets_its_leases_when_the_table_is_full() {
    let mut fleet = Fleet::start(1, "--logs a");
    fleet.run("log create b");
    stop(&mut fleet, "n1");
    // Taking this many leases through the node would need most of a minute.
    let files = ["n1/catalog", "n1/catalog.copy"].map(|it| fleet.dir(it));
    let mut catalog = Catalog::decode(&fs::read(&files[0]).unwrap()).unwrap();
    for number in 0..CLAIM_COUNT_MAX {
        let acquire = Command::Acquire {
            name: format!("jobs/{number}"),
            claim: 1,
            holder: "h".into(),
            ttl_ms: 3_600_000,
            queue: false,
        };
        let entry = catalog.entry(0, UnixSeconds(0), Action::Lease(acquire));
        catalog.apply(entry).unwrap();
    }
    let state = catalog.encode();
    files.iter().for_each(|it| fs::write(it, &state).unwrap());

    fleet.serve("n1", &format!("--kafka {}", unused_address()));
    fleet.fails(5, "lease acquire more --holder h --ttl 1h --timeout 60s", "limit of 100000");
    let runtime = Runtime::new().unwrap();
    let client = runtime.block_on(fleet.client());
    eventually("the listener has its address and the coordinator's role", || {
        let leases = runtime.block_on(client.leases_with_prefix("kafka/"));
        leases.is_ok_and(|leases| leases.len() == 2)
    });
}

#[test]
fn users_leave_connections_for_the_nodes_own_clients() {
    let mut fleet = secure_fleet(1, "--logs a", "");
    // Half of the descriptors are for clients.
    let limit = Rlimit { current: Some(128), maximum: Some(128) };
    prlimit(Some(pid_of(&fleet.running["n1"].0)), Resource::Nofile, limit).unwrap();
    let runtime = Runtime::new().unwrap();
    let user = fleet.builder().request_timeout(Duration::from_secs(1));
    let mut clients = Vec::new();
    eventually("a user is refused", || {
        clients.extend((0..8).flat_map(|_| runtime.block_on(user.clone().connect())));
        let output = fleet.output("lease list --timeout 1s");
        // The limit is 56, and includes the node's own clients.
        !output.status.success() && clients.len() >= 50
    });
    fleet.tls = Some("n1".into());
    fleet.run("lease acquire kafka/a --holder h --ttl 1h");
}

#[test]
fn a_log_with_a_granularity_serves_and_stores_little_more_than_its_size_limit() {
    let fleet = Fleet::start(1, "--logs a");
    let runtime = Runtime::new().unwrap();
    let client = runtime.block_on(fleet.client());
    let options = LogOptions::default().retain_size(Some(1_000_000));
    runtime.block_on(client.create_logs(["coarse"], options)).unwrap();
    let options = options.segment_size(Some(1 << 20));
    runtime.block_on(client.create_logs(["fine"], options)).unwrap();
    let first_offset = |log| number(&fleet.json(&format!("log describe {log}"))["first_offset"]);
    for log in ["coarse", "fine"] {
        fleet.run(&format!("append {log} --count 300 --size 100000"));
    }
    fleet.await_status("at most 2 MB are served", |it| it.logs["fine"].first_offset >= 280);
    let files = fleet.dir(&format!("n1/log-{}", client.log_id("fine").unwrap()));
    eventually("at most 4 MB are stored", || {
        let sizes = fs::read_dir(&files).unwrap().filter_map(|it| it.ok()?.metadata().ok());
        sizes.map(|it| it.len()).sum::<u64>() <= 4_000_000
    });
    assert!(first_offset("fine") <= 290);
    assert_eq!(first_offset("coarse"), 0);
}

#[test]
fn a_stored_demand_for_more_copies_than_a_majority_is_reported_as_not_honoured() {
    let mut fleet = Fleet::init(3, "--logs a --shards 1");
    for name in ["n1", "n2", "n3"] {
        crate::security::serve(&mut fleet, name, "");
    }
    fleet.await_health();
    // A restore brings the settings that an earlier release has accepted.
    let restoring = LogOptions::default().for_topic().restoring(Some(1));
    let settings = [("min.insync.replicas".into(), Some("3".into()))].into();
    let create = Change::CreateLogs(vec!["t-0".into()], restoring).with_settings(settings);
    let finish = Change::AlterLogs(vec!["t-0".into()], LogOptions::default().restoring(None));
    let runtime = Runtime::new().unwrap();
    let client = runtime.block_on(fleet.client());
    for change in [create, finish] {
        runtime.block_on(client.apply(&change)).unwrap();
    }

    let warning = "min.insync.replicas=3 is not honoured";
    assert!(fleet.run("topic describe t").contains(warning));
    crate::security::await_log(&fleet, "n1", &format!("topic t: {warning}"));
    fleet.run("topic alter t -c min.insync.replicas=2");
    assert!(!fleet.run("topic describe t").contains("honoured"));
}
