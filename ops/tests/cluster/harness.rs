//! The harness keeps test clusters cheap.

use std::fs;
use std::time::Duration;

use ringwood_core::limits::JOURNAL_FILE_SIZE;
use ringwood_testing::{Fleet, command, current, start, succeed};

#[test]
fn no_shard_of_a_founding_or_joining_node_fills_its_journal() {
    let mut fleet = Fleet::start(1, "--logs a,b --shards 2");
    fleet.join("n2", "");
    for (name, node) in &fleet.running {
        let io = fs::read_to_string(format!("/proc/{}/io", node.0.id())).unwrap();
        let written = io.lines().find_map(|it| it.strip_prefix("wchar: "));
        assert!(written.unwrap().parse::<u64>().unwrap() < JOURNAL_FILE_SIZE, "{name}: {io}");
    }
}

#[test]
fn a_wait_for_health_starts_no_process_while_a_node_is_down() {
    let mut fleet = Fleet::start(3, "--logs a --shards 1");
    fleet.kill("n3");
    let mut serve = fleet.command("serve n3 --spin never");
    // A child writes the script. Other tests' children would inherit a descriptor of this process, and block its execution.
    let script = format!("#!/bin/sh\ntouch started\nexec '{}' \"$@\"\n", current());
    fleet.binary = fleet.dir("script").display().to_string();
    succeed(command("sh", "-c").args(["cat >\"$0\" && chmod +x \"$0\"", &fleet.binary]), &script);
    std::thread::scope(|scope| {
        let wait = scope.spawn(|| fleet.await_health());
        std::thread::sleep(Duration::from_secs(1));
        let was_early = fleet.dir("started").exists();
        let _node = start(&mut serve);
        wait.join().unwrap();
        assert!(!was_early && fleet.dir("started").exists());
    });
}
