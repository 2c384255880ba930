//! One node's wrong clock makes nothing expire early, and does not stop retention.

use ringwood_core::clocks::{Clocks, NodeTime, TimeBounds};
use ringwood_core::id::{GroupId, Nanos};
use ringwood_core::topology::Retention;

use crate::support::{Cluster, id, ids};

pub(super) const MONTH: i64 = 30 * 86_400;
const GROUP: GroupId = GroupId(1);

/// Three nodes with a log that keeps records for 20 s, and its leader.
fn cluster() -> (Cluster, usize) {
    let mut cluster = Cluster::new(3);
    cluster.nodes.iter_mut().for_each(|it| it.clock_error = Some(0));
    cluster.create(&[0, 1, 2]);
    let limits = Retention { bytes: None, seconds: Some(20) };
    cluster.alter(GROUP, |log, _| log.retention = Some(limits));
    cluster.settle();
    let leader = cluster.leader(GROUP);
    (cluster, leader)
}

fn start_after(cluster: &mut Cluster, seconds: usize) -> u64 {
    cluster.run(seconds * 1000);
    let leader = cluster.leader(GROUP);
    cluster.send_fetch(leader, GROUP, 0, 0);
    cluster.fetch_reply().0.first_offset
}

/// The time for the log on a node, and the true time.
fn dates(cluster: &mut Cluster, node: usize) -> (Option<TimeBounds>, u64) {
    let (now, it) = (cluster.now, &mut cluster.nodes[node]);
    let right = 1_800_000_000_000 + now.0 / 1_000_000;
    let own = right.saturating_add_signed(it.clock_error.unwrap() * 1000);
    (it.time.as_ref().unwrap().log_bounds(now, own, &ids(&[0, 1, 2])), right)
}

#[test]
fn records_expire_on_time_whichever_clock_is_or_was_wrong() {
    for (before, after) in [(-MONTH, 0), (0, MONTH), (MONTH, 0), (0, -MONTH)] {
        for (is_follower, is_third_down) in [(false, false), (false, true), (true, true)] {
            let case = (before, after, is_follower, is_third_down);
            let (mut cluster, leader) = cluster();
            let wrong = (leader + usize::from(is_follower)) % 3;
            cluster.nodes[wrong].clock_error = Some(before);
            cluster.fill(GROUP, 0..70);
            cluster.nodes[wrong].clock_error = Some(after);
            if is_third_down {
                cluster.crash((leader + 2) % 3);
            }
            assert_eq!(start_after(&mut cluster, 18), 0, "{case:?}");
            assert_eq!(start_after(&mut cluster, 7), 70, "{case:?}");
        }
    }
}

#[test]
fn after_restarts_the_dates_of_a_majority_decide() {
    for (wrong, error) in (0..3).flat_map(|it| [(it, -MONTH), (it, MONTH)]) {
        let (mut cluster, _) = cluster();
        cluster.nodes[wrong].clock_error = Some(error);
        cluster.fill(GROUP, 0..70);
        cluster.nodes[wrong].clock_error = Some(0);
        for has_expired in [false, true] {
            (0..3).for_each(|it| cluster.restart(it));
            assert_eq!(start_after(&mut cluster, 14) > 0, has_expired, "{wrong} {error}");
        }
    }
}

#[test]
fn the_true_time_is_within_the_bounds_and_a_wrong_clock_raises_an_alarm() {
    for (error, text) in [(MONTH, "30 days ahead"), (-MONTH, "30 days behind")] {
        let (mut cluster, _) = cluster();
        cluster.nodes[0].clock_error = Some(error);
        for count in [3, 2] {
            cluster.run(12_000);
            for node in 0..count {
                let (dates, right) = dates(&mut cluster, node);
                let (earliest, latest) = (dates.unwrap().earliest(), dates.unwrap().latest());
                assert!((earliest..=latest).contains(&right));
                assert_eq!(latest - earliest < 5_000, count == 3);
                let has_alarm = !cluster.nodes[node].observe().alarms.is_empty();
                assert_eq!(has_alarm, node == 0 || count == 2);
            }
            assert!(cluster.nodes[0].observe().alarms[0].contains(text));
            cluster.crash(count - 1);
        }
        cluster.run(12_000);
        assert_eq!(dates(&mut cluster, 0).0, None);
    }
}

#[test]
fn reports_that_waited_for_a_frozen_node_do_not_count() {
    let (mut cluster, _) = cluster();
    cluster.run(3_000);
    // Node 0 reads a turn's frames only in the next, and each peer reports after a pause.
    for pause in [2_000, 3_600_000] {
        cluster.now = cluster.now.after(Nanos::from_millis(pause));
        cluster.run(1);
    }
    assert_eq!(dates(&mut cluster, 0).0, None);
}

#[test]
fn a_replica_whose_clock_is_or_was_wrong_can_become_the_only_one() {
    for (before, after) in [(-MONTH, 0), (0, MONTH)] {
        let (mut cluster, leader) = cluster();
        cluster.run(2_000);
        cluster.nodes[leader].clock_error = Some(before);
        cluster.fill(GROUP, 0..70);
        cluster.nodes[leader].clock_error = Some(after);
        cluster.retarget(GROUP, &[leader]);
        cluster.settle();
        assert_eq!(start_after(&mut cluster, 5), 0, "{before}, then {after}");
    }
}

#[test]
fn certificates_go_by_most_clocks_and_in_a_tie_by_the_later_ones() {
    for (count, slow_count) in [(3, 1), (4, 1), (4, 2), (5, 2)] {
        let mut cluster = Cluster::new(count);
        let error = |node| if node < slow_count { -MONTH } else { 0 };
        (0..count).for_each(|it| cluster.nodes[it].clock_error = Some(error(it)));
        cluster.create(&Vec::from_iter(0..count));
        cluster.settle();
        cluster.run(3_000);
        let (now, right) = (cluster.now, 1_800_000_000_000 + cluster.now.0 / 1_000_000);
        for (node, expected) in [(0, MONTH), (count - 1, 0)] {
            let own = right.saturating_add_signed(error(node) * 1000);
            let bounds = cluster.nodes[node].time.as_ref().unwrap().bounds(now, own).unwrap();
            let found = bounds.latest().wrapping_sub(own).cast_signed() / 1000;
            assert!(
                found.abs_diff(expected) < 5,
                "{slow_count} of {count} are slow, and node {node} adds {found} s"
            );
        }
    }
}

const START: u64 = 1_800_000_000_000;

/// The time that a clock with this error in seconds shows.
fn shown(now: Nanos, error: i64) -> u64 {
    (START + now.0 / 1_000_000).saturating_add_signed(error * 1000)
}

/// Adds reports with these errors, in months. `own` is the error of the node's clock.
fn hear(time: &mut NodeTime, now: Nanos, own: i64, peers: &[i64]) {
    let mut clocks = Clocks::default();
    for (at, error) in peers.iter().enumerate() {
        clocks.add(now, id(1 + at), shown(now, error * MONTH), now);
    }
    time.merge(now, shown(now, own * MONTH), clocks);
}

/// The error of a time, in months.
fn error_of(time: u64, now: Nanos) -> i64 {
    let error = time.wrapping_sub(shown(now, 0)).cast_signed();
    let months = (error as f64 / (1000 * MONTH) as f64).round() as i64;
    assert!((error - months * 1000 * MONTH).abs() <= 2_000, "{error} ms");
    months
}

const BEFORE: Nanos = Nanos::from_millis(50_000);
const NOW: Nanos = Nanos::from_millis(3_600_000);

fn errors_of(bounds: Option<TimeBounds>) -> Option<[i64; 2]> {
    bounds.map(|bounds| [bounds.earliest(), bounds.latest()].map(|time| error_of(time, NOW)))
}

#[test]
fn the_bounds_follow_the_current_reports_whatever_was_heard_before() {
    // The errors of the node's clock and of its peers', and those of the bounds and of a timestamp.
    for (own, peers, bounds, stamp) in [
        (0, &[0][..], [0, 0], 0),
        (0, &[1], [0, 1], 0),
        (0, &[-1], [-1, 0], 0),
        (-1, &[0], [-1, 0], -1),
        (0, &[0, 1], [0, 0], 0),
        (0, &[-1, 1], [0, 0], 0),
        (1, &[0, 0], [0, 0], 0),
        (-1, &[0, 0], [0, 0], 0),
        (0, &[0, 1, 1], [0, 1], 0),
    ] {
        for (earlier_own, earlier_peers) in [(0, 0), (0, 240), (240, 240), (-1, -1)] {
            let mut time = NodeTime::new(id(0), 5);
            hear(&mut time, BEFORE, earlier_own, &[earlier_peers; 4]);
            hear(&mut time, NOW, own, peers);
            let shown = shown(NOW, own * MONTH);
            let found = time.bounds(NOW, shown);
            assert_eq!(errors_of(found), Some(bounds), "{own} {peers:?}");
            assert_eq!(error_of(found.unwrap().nearest(shown), NOW), stamp, "{own} {peers:?}");
        }
    }
}

#[test]
fn a_node_that_hears_no_peer_trusts_only_a_clock_that_was_confirmed_and_not_set_since() {
    // The errors when it last heard its peers, the present error of its clock, and whether that is trusted.
    for (earlier_own, peers, own, is_trusted) in [
        (0, &[0][..], 0, true),
        (0, &[0, 1], 0, true),
        (0, &[], 0, false),
        (0, &[1], 0, false),
        (0, &[-1], 0, false),
        (0, &[1, 1], 0, false),
        (0, &[0], 1, false),
        (0, &[0], -1, false),
        (1, &[1, 1], 0, false),
    ] {
        let mut time = NodeTime::new(id(0), 3);
        hear(&mut time, BEFORE, earlier_own, peers);
        hear(&mut time, NOW, own, &[]);
        let shown = shown(NOW, own * MONTH);
        let expected = is_trusted.then_some([own; 2]);
        assert_eq!(errors_of(time.bounds(NOW, shown)), expected, "{earlier_own} {peers:?} {own}");
        assert_eq!(errors_of(time.log_bounds(NOW, shown, &[id(0)])), expected);
        // That includes a paused machine whose wall clock has been set right since.
        assert_eq!(time.certificate_times(NOW, shown).for_nodes, shown);

        time.set_node_count(1);
        assert_eq!(time.bounds(NOW, shown), Some(TimeBounds::of_one_clock(shown)));
    }
}

#[test]
fn users_go_by_a_confirmed_clock_in_a_tie_and_otherwise_by_the_later_time() {
    // The earlier errors of the peers, the present ones of the node and of its peers, and that of the result.
    for (earlier, own, peers, expected) in [
        (&[0][..], 0, &[1][..], 0),
        (&[0], 0, &[-1], 0),
        (&[0], -1, &[0], 0),
        (&[0], 1, &[0], 1),
        (&[0], 0, &[1, 1], 1),
        (&[0], 1, &[0, 0], 0),
        (&[], 0, &[1], 1),
        (&[1, 1], 0, &[1], 1),
        (&[1, 1], 0, &[0], 0),
    ] {
        let mut time = NodeTime::new(id(0), 3);
        hear(&mut time, BEFORE, 0, earlier);
        for _ in 0..2 {
            hear(&mut time, NOW, own, peers);
            let found = time.time_for_users(NOW, shown(NOW, own * MONTH));
            assert_eq!(error_of(found, NOW), expected, "{earlier:?} {own} {peers:?}");
        }
    }
}

#[test]
fn a_node_stays_behind_through_a_pause_but_not_once_it_is_corrected_or_has_listened_in_vain() {
    let mut time = NodeTime::new(id(0), 3);
    hear(&mut time, BEFORE, -1, &[0, 0]);
    let error = |time: &NodeTime, now, own: i64| {
        error_of(time.time_for_users(now, shown(now, own * MONTH)), now)
    };
    assert_eq!([error(&time, NOW, -1), error(&time, NOW, 0)], [0, 0]);
    for (millis, expected) in [(0, 0), (10_000, 0), (10_001, -1)] {
        let now = NOW.after(Nanos::from_millis(millis));
        hear(&mut time, now, -1, &[]);
        assert_eq!(error(&time, now, -1), expected, "after {millis} ms");
    }
}

#[test]
fn a_peer_is_accepted_by_the_own_clock_unless_most_nodes_contradict_that_at_present() {
    // The cluster's size, the errors of the node's clock and of its peers', and those of the two times.
    for (node_count, own, peers, expected) in [
        (2, 0, &[240][..], [240, 0]),
        (3, 0, &[240], [240, 0]),
        (3, -1, &[0], [0, -1]),
        (3, -1, &[0, 0], [0, 0]),
        (3, 0, &[0, 240], [0, 0]),
        (4, 0, &[240, 240], [240, 0]),
        (5, 0, &[240, 240], [240, 0]),
        (5, 240, &[0, 0, 0], [0, 0]),
    ] {
        let mut time = NodeTime::new(id(0), node_count);
        hear(&mut time, NOW, own, peers);
        let times = time.certificate_times(NOW, shown(NOW, own * MONTH));
        let errors = [error_of(times.for_users, NOW), error_of(times.for_nodes, NOW)];
        assert_eq!(errors, expected, "{node_count} {peers:?}");
    }
}

#[test]
fn a_sole_voter_also_goes_by_its_own_clock_and_a_node_without_links_by_its_peers() {
    for own in [-1, 1] {
        let mut time = NodeTime::new(id(0), 6);
        hear(&mut time, NOW, own, &[0, 0]);
        let of = |voters: &[usize]| {
            errors_of(time.log_bounds(NOW, shown(NOW, own * MONTH), &ids(voters)))
        };
        assert_eq!(of(&[0]), Some([own.min(0), own.max(0)]));
        assert_eq!(of(&[0, 1, 2]), Some([0, 0]));
        assert_eq!(of(&[3, 4, 5]), Some([0, 0]));
        assert_eq!(of(&[0, 4, 5]), None);
    }
}

#[test]
fn a_timestamp_ignores_a_small_difference_and_only_several_clocks_find_a_date_in_the_future() {
    let bounds = TimeBounds::confirmed(50_000, 50_000);
    let stamps = [40_000, 40_001, 59_999, 60_000].map(|own| bounds.nearest(own));
    assert_eq!(stamps, [50_000, 40_001, 59_999, 50_000]);
    assert_eq!([60_000, 60_001].map(|date| bounds.is_future(date)), [false, true]);
    for bounds in [TimeBounds::of_one_clock(50_000), TimeBounds::unknown(50_000)] {
        assert!(!bounds.is_future(u64::MAX));
    }
    assert_eq!(TimeBounds::unknown(50_000).earliest(), 0);
}

#[test]
#[should_panic(expected = "the bounds are in order")]
fn bounds_in_the_wrong_order_are_refused() {
    let _ = TimeBounds::confirmed(2, 1);
}

/// The first node hears peers with the right time, with which its shard has no link.
fn hear_on_another_shard(cluster: &mut Cluster, peer_count: usize) {
    let node = &mut cluster.nodes[0];
    let own = node.clock_error.unwrap() / MONTH;
    hear(node.time.as_mut().unwrap(), cluster.now, own, &vec![0; peer_count]);
}

#[test]
fn a_sole_replica_counts_only_running_time_until_another_node_has_told_the_time() {
    for (node_count, trusts_clock) in [(1, true), (2, false)] {
        let mut cluster = Cluster::new(node_count);
        cluster.nodes[0].clock_error = Some(0);
        cluster.create(&[0]);
        let limits = Retention { bytes: None, seconds: Some(20) };
        cluster.alter(GROUP, |log, _| log.retention = Some(limits));
        cluster.settle();
        hear_on_another_shard(&mut cluster, node_count - 1);
        cluster.fill(GROUP, 0..70);
        assert_eq!(start_after(&mut cluster, 8), 0);

        cluster.restart(0);
        cluster.nodes[0].clock_error = Some(MONTH);
        assert_eq!(start_after(&mut cluster, 5) > 0, trusts_clock, "{node_count} nodes");
        assert_eq!(start_after(&mut cluster, 20), 70, "{node_count} nodes");
    }
}

#[test]
fn a_shard_without_peers_expires_records_by_the_peers_of_its_node_and_raises_the_alarm() {
    for (before, after) in [(-MONTH, 0), (0, MONTH), (0, 0)] {
        for peer_count in [1, 2] {
            let case = format!("{before}, then {after}, with {peer_count} peers");
            let mut cluster = Cluster::new(1 + peer_count);
            cluster.nodes[0].clock_error = Some(before);
            cluster.create(&[0]);
            let limits = Retention { bytes: None, seconds: Some(20) };
            cluster.alter(GROUP, |log, _| log.retention = Some(limits));
            cluster.settle();
            hear_on_another_shard(&mut cluster, peer_count);
            cluster.run(2_000);
            cluster.fill(GROUP, 0..70);
            cluster.nodes[0].clock_error = Some(after);
            for (seconds, start) in [(6, 0), (6, 0), (6, 0), (7, 70)] {
                hear_on_another_shard(&mut cluster, peer_count);
                assert_eq!(start_after(&mut cluster, seconds), start, "{case}");
            }
            assert_eq!(cluster.nodes[0].observe().alarms.len(), usize::from(after != 0), "{case}");
        }
    }
}
