use super::*;

const LEADER: NodeId = NodeId(1);
const FOLLOWER: NodeId = NodeId(2);

fn ms(count: u64) -> Nanos {
    Nanos::from_millis(count)
}

/// Times an append of ten records, which have waited for up to `waited_ms`, until `source` commits it.
fn append(stages: &mut Stages, [from, to]: [u64; 2], waited_ms: u32, source: NodeId) {
    let waited = Waited { oldest_us: waited_ms * 1_000, newest_us: 0 };
    let arrival = stages.on_append(ms(from), 10, waited);
    stages.source = source;
    let commit = stages.on_committed(ms(to), arrival);
    stages.on_acknowledged(ms(to), &commit);
}

/// The total milliseconds of all records, by part and node.
fn totals(stages: &Stages) -> Vec<(Part, NodeId, u64)> {
    let tables = stages.timings.tables.iter();
    let all = tables.flat_map(|(node, rows)| {
        let sum = |part: Part| rows.iter().map(|it| it.1[part as usize]).sum::<u64>();
        Part::ALL.map(|part| (part, *node, sum(part) / ms(1).0))
    });
    all.filter(|it| it.2 > 0).collect()
}

fn follower_times(turn_ms: u64, disk_ms: u64) -> FollowerTimes {
    FollowerTimes { turn_ns: ms(turn_ms).0, disk_ns: ms(disk_ms).0 }
}

#[test]
fn records_that_waited_in_the_client_are_charged_to_the_stall_before_them() {
    let mut stages = Stages::new(ms(0), LEADER);
    stages.on_follower_times(FOLLOWER, follower_times(0, 1_000));
    append(&mut stages, [0, 1_000], 0, FOLLOWER);
    stages.on_follower_times(FOLLOWER, follower_times(0, 1));
    append(&mut stages, [1_000, 1_001], 1_000, FOLLOWER);
    assert_eq!(totals(&stages), [(Part::FollowerDisk, FOLLOWER, 15_010)]);
    // The waits are 50, 150, ... 950 ms, and the last three buckets are above 250 ms.
    assert_eq!(stages.total.counts[12..], [1, 1, 18, 0, 0]);
    assert_eq!(stages.slow_time, ms(900));

    // An old stall explains nothing.
    append(&mut stages, [9_000, 9_001], 100, FOLLOWER);
    assert_eq!(totals(&stages)[0], (Part::Queued, FOLLOWER, 500));
}

#[test]
fn the_wait_for_a_majority_is_divided_among_its_causes() {
    let after = |prepare: fn(&mut Stages), source| {
        let mut stages = Stages::new(ms(0), LEADER);
        prepare(&mut stages);
        append(&mut stages, [0, 50], 0, source);
        totals(&stages)
    };
    assert_eq!(after(|_| {}, LEADER), [(Part::LeaderDisk, LEADER, 500)]);
    assert_eq!(after(|_| {}, FOLLOWER), [(Part::Quorum, FOLLOWER, 500)]);
    assert_eq!(
        after(|it| it.on_follower_times(FOLLOWER, follower_times(5, 15)), FOLLOWER),
        [
            (Part::PeerAndWire, FOLLOWER, 300),
            (Part::FollowerTurn, FOLLOWER, 50),
            (Part::FollowerDisk, FOLLOWER, 150)
        ]
    );
}

#[test]
fn a_late_wake_up_is_not_charged_to_the_disk() {
    let mut stages = Stages::new(ms(0), LEADER);
    let arrival = stages.on_append(ms(0), 1, Waited::default());
    stages.on_wake(ms(50), ms(4));
    let commit = stages.on_committed(ms(50), arrival);
    stages.on_acknowledged(ms(50), &commit);
    let expected = [(Part::LeaderTurn, LEADER, 46), (Part::LeaderDisk, LEADER, 4)];
    assert_eq!(totals(&stages), expected);
}

#[test]
fn refusals_count_as_backpressure() {
    let mut stages = Stages::new(ms(0), LEADER);
    for at in (0..500).step_by(10) {
        stages.on_refused(ms(at), ms(at + 10));
    }
    assert_eq!(stages.slow_time, ms(390));
    append(&mut stages, [500, 501], 500, LEADER);
    assert_eq!(totals(&stages)[0], (Part::Backpressure, LEADER, 2_500));
}

#[test]
fn a_follower_reports_a_slow_write_at_once_and_then_its_usual_time() {
    let mut stages = Stages::new(ms(0), FOLLOWER);
    let mut write = |from: u64, to: u64| {
        stages.on_wake(ms(from), ms(from));
        stages.on_copied(LEADER, Lsn(from), 1);
        stages.on_turn_end();
        stages.on_performed(ms(from));
        let report = stages.on_durable(ms(to), Lsn(to));
        report.map(|(times, _)| times.disk_ns / ms(1).0)
    };
    let reports =
        [write(0, 1), write(1, 2), write(2, 3), write(3, 53), write(53, 54), write(54, 55)];
    assert_eq!(reports, [Some(1), Some(1), None, Some(50), Some(1), None]);
}

#[test]
fn a_wait_that_began_before_an_election_is_charged_to_it() {
    let mut stages = Stages::new(ms(0), LEADER);
    stages.elected_at = ms(900);
    append(&mut stages, [1_000, 1_001], 500, LEADER);
    // These records were submitted after the election, behind the others.
    append(&mut stages, [1_001, 1_002], 100, LEADER);
    let expected = [(Part::Election, LEADER, 3_000), (Part::LeaderDisk, LEADER, 20)];
    assert_eq!(totals(&stages), expected);
}
