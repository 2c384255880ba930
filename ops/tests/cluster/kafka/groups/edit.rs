//! `consumer seek` and `consumer delete`.

use ringwood_testing::eventually;
use ringwood_testing::kafka::member::Member;
use rustix::process::Signal;
use serde_json::json;

use super::{Brokers, NO_DELAY, await_coordinator, start};

#[test]
fn only_a_group_without_members_is_changed_and_the_others_go_on() {
    let mut brokers = start(NO_DELAY);
    let fleet = &brokers.fleet;
    let member = |group| Member::new(brokers.connect("n1"), group, None);
    let timed =
        (0..6).map(|it| format!("{{\"text\":\"\",\"timestamp_ms\":{}}}\n", it * 10u64.pow(12)));
    fleet.feed("topic produce t --input json", &String::from_iter(timed));
    fleet.run("log trim t-0 --before 1 --yes");
    // The log of groups does not exist yet.
    fleet.run("consumer seek g --topic t --to 3 --yes");
    assert_eq!(member("g").offsets(), ["t=3"]);
    let mut busy = member("busy");
    busy.join_and_sync("all");
    busy.commit(9, "t", 2).unwrap();
    let tokens = || fleet.column("lease list", "leases", "token");
    let before = tokens();

    let plan = fleet.json("consumer seek g --to end --dry-run");
    let expected = json!([{ "topic": "t", "partition": 0, "old": "3", "new": "6" }]);
    assert_eq!(plan["partitions"], expected);
    for (target, offset) in
        [("--by -1", 2), ("--by 1k", 6), ("--to start", 1), ("--to-time @3500000000", 4)]
    {
        fleet.run(&format!("consumer seek g {target} --yes"));
        assert_eq!(member("g").offsets(), [format!("t={offset}")], "{target}");
    }
    for (args, cause) in [
        ("consumer seek busy --to start --yes", "has members"),
        ("consumer delete busy --yes", "has members"),
        ("consumer seek g --to 7 --yes", "past the end"),
        ("consumer seek g --by 1 --topic u --yes", "no offset"),
        ("consumer seek typo --to end --yes", "no consumer group"),
        ("consumer delete g", "--yes"),
    ] {
        fleet.fails(5, args, cause);
    }
    // The group may change after the command's own checks.
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().build().unwrap().block_on(async {
        use ringwood_kafka::{EditError, GroupEdit, Seek, edit_group};
        let client = fleet.client().await;
        let seeks = [Seek { topic: "t".into(), partition: 0, old: Some(2), new: 0 }];
        let result = edit_group(&client, "busy", GroupEdit::Seek(&seeks)).await;
        assert!(matches!(result, Err(EditError::HasMembers)), "{result:?}");
        let result = edit_group(&client, "g", GroupEdit::Seek(&seeks)).await;
        assert!(matches!(result, Err(EditError::Changed)), "{result:?}");
    });
    fleet.run("consumer delete g --yes");
    assert!(member("g").offsets().is_empty());
    assert_eq!(busy.heartbeat(), Ok(()));
    assert_eq!(busy.offsets(), ["t=2"]);
    assert_eq!(tokens(), before, "the coordinator has kept its role");

    // Without a listener, the command writes to the log.
    brokers.fleet.running.remove("n1").unwrap().end();
    brokers.fleet.serve("n1", "");
    brokers.fleet.run("consumer seek g --topic t --to 5 --yes");
    brokers.restart_all();
    let mut tool = Member::new(brokers.connect("n1"), "g", None);
    assert_eq!(tool.offsets(), ["t=5"]);
}

#[test]
fn a_paused_coordinator_cannot_undo_a_seek() {
    let brokers = Brokers::start(3, NO_DELAY);
    let fleet = &brokers.fleet;
    fleet.run("topic create t");
    fleet.feed("topic produce t", "a\nb\nc\n");
    let old = await_coordinator(&brokers, |_| true);
    let mut stale = Member::new(brokers.connect(&old), "g", None);
    stale.commit(9, "t", 1).unwrap();
    fleet.signal(&old, Signal::STOP);
    let others = fleet.addresses.iter().filter(|it| *it.0 != old);
    let others = Vec::from_iter(others.map(|it| it.1.as_str())).join(",");
    let seek = format!("consumer seek g --to end --endpoints {others} --yes");
    eventually("the seek succeeds", || fleet.succeeds(&seek));
    fleet.signal(&old, Signal::CONT);
    assert!(stale.commit(9, "t", 2).is_err());
    let new = await_coordinator(&brokers, |name| name != old);
    assert_eq!(Member::new(brokers.connect(&new), "g", None).offsets(), ["t=3"]);
}
