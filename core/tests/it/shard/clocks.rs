//! One node's wrong clock makes nothing expire early, and does not stop retention.

use ringwood_core::clocks::{Agreement, Clocks, Dates};
use ringwood_core::id::{GroupId, Nanos};
use ringwood_core::shard::Event;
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
fn dates(cluster: &mut Cluster, node: usize) -> (Option<Dates>, u64) {
    let (now, it) = (cluster.now, &mut cluster.nodes[node]);
    let right = 1_800_000_000_000 + now.0 / 1_000_000;
    let own = right.saturating_add_signed(it.clock_error.unwrap() * 1000);
    let clocks = it.clocks.take().unwrap();
    (clocks.dates(now, id(node), own, &ids(&[0, 1, 2])), right)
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
                let Dates { earliest, latest, .. } = dates.unwrap();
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
            let clocks = cluster.nodes[node].clocks.as_ref().unwrap();
            let found = clocks.correction(now, own);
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

/// Renews an agreement with the errors of the node's own clock and of its peers'.
fn renew(last: Agreement, now: Nanos, own: i64, peers: &[i64]) -> Agreement {
    let mut clocks = Clocks::default();
    for (at, error) in peers.iter().enumerate() {
        clocks.add(now, id(1 + at), shown(now, *error), now);
    }
    clocks.renew(now, shown(now, own), last)
}

/// The error of a time, in months.
fn error_of(time: u64, now: Nanos) -> i64 {
    let error = time.wrapping_sub(shown(now, 0)).cast_signed();
    let months = (error as f64 / (1000 * MONTH) as f64).round() as i64;
    assert!((error - months * 1000 * MONTH).abs() <= 2_000, "{error} ms");
    months
}

#[test]
fn credentials_go_by_the_last_time_on_which_clocks_agreed_and_expiry_also_by_a_single_peer() {
    let [before, now, later] = [50_000, 3_600_000, 7_200_000].map(Nanos::from_millis);
    let none = Agreement::default();
    for wrong in [-1, 1] {
        let [right, disputed] = [0, wrong].map(|own| renew(none, before, own * MONTH, &[0]));
        // The last agreement, the errors of the clocks, and those of the times for credentials and for expiry.
        for (last, own, peers, expected) in [
            (none, wrong, &[][..], (wrong, None)),
            (right, wrong, &[], (0, Some(0))),
            (disputed, wrong, &[], (wrong, Some(0))),
            (none, 0, &[0], (0, Some(0))),
            (none, 0, &[wrong], (0, Some(wrong))),
            (none, wrong, &[0], (wrong, Some(0))),
            (disputed, 0, &[wrong], (0, Some(wrong))),
            (disputed, wrong, &[0, 0], (0, Some(0))),
            (right, 0, &[wrong], (0, Some(wrong))),
            (right, wrong, &[0], (0, Some(0))),
            (right, wrong, &[wrong], (wrong, Some(wrong))),
            (none, 0, &[0, wrong], (0, Some(0))),
            (right, 0, &[wrong, wrong], (wrong, Some(wrong))),
        ] {
            let errors = Vec::from_iter(peers.iter().map(|it| it * MONTH));
            let (it, shown) = (renew(last, now, own * MONTH, &errors), shown(later, own * MONTH));
            let peers_error = it.peers_time(later, shown).map(|time| error_of(time, later));
            let found = (error_of(it.time(later, shown), later), peers_error);
            assert_eq!(found, expected, "{last:?} {own} {peers:?}");
        }
    }
}

#[test]
fn tokens_go_by_the_later_of_two_clocks_until_some_have_agreed() {
    let [before, now] = [50_000, 3_600_000].map(Nanos::from_millis);
    let none = Agreement::default();
    let right = renew(none, before, 0, &[0]);
    // The last agreement, the errors of the node's clock and of its only peer's, and the error of the result.
    for (last, own, peer, expected) in
        [(none, -1, 0, 0), (none, 0, -1, 0), (none, 0, 1, 1), (right, 0, 1, 0), (right, -1, 0, 0)]
    {
        let agreement = renew(last, now, own * MONTH, &[peer * MONTH]);
        let time = agreement.latest_time(now, shown(now, own * MONTH));
        assert_eq!(error_of(time, now), expected, "{last:?} {own} {peer}");
    }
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
        let agreement = renew(Agreement::default(), cluster.now, 0, &[0]);
        cluster.nodes[0].tell(Event::Agreement(agreement));
        cluster.fill(GROUP, 0..70);
        assert_eq!(start_after(&mut cluster, 8), 0);

        cluster.restart(0);
        cluster.nodes[0].clock_error = Some(MONTH);
        assert_eq!(start_after(&mut cluster, 5) > 0, trusts_clock, "{node_count} nodes");
        assert_eq!(start_after(&mut cluster, 20), 70, "{node_count} nodes");
    }
}

#[test]
fn an_agreement_ignores_a_jump_of_the_wall_clock_and_follows_a_small_step() {
    let [before, now] = [50_000, 3_600_000].map(Nanos::from_millis);
    let agreement = renew(Agreement::default(), before, 0, &[0, 0]);
    for (step, expected) in [(MONTH, 0), (-10, 0), (-9, -9), (9, 9)] {
        assert_eq!(agreement.time(now, shown(now, step)), shown(now, expected), "{step}");
    }
}

#[test]
fn only_the_bounds_of_a_single_clock_include_the_agreed_time() {
    let confirmed = |earliest, latest| Dates { earliest, latest, is_confirmed: true };
    assert_eq!(Dates::at(5).including(None), Dates::at(5));
    assert_eq!(Dates::at(5).including(Some(2)), confirmed(2, 5));
    assert_eq!(Dates::at(5).including(Some(9)), confirmed(5, 9));
    assert_eq!(confirmed(5, 6).including(Some(9)), confirmed(5, 6));
}

#[test]
fn a_shard_without_peers_expires_records_by_the_peers_of_its_node_and_raises_the_alarm() {
    for (before, after) in [(-MONTH, 0), (0, MONTH), (0, 0)] {
        for peers in [&[0][..], &[0, 0]] {
            let case = format!("{before}, then {after}, with {peers:?}");
            let mut cluster = Cluster::new(1);
            cluster.create(&[0]);
            let limits = Retention { bytes: None, seconds: Some(20) };
            cluster.alter(GROUP, |log, _| log.retention = Some(limits));
            cluster.settle();
            let agreement = renew(Agreement::default(), cluster.now, before, peers);
            cluster.nodes[0].tell(Event::Agreement(agreement));
            cluster.nodes[0].clock_error = Some(before);
            cluster.run(2_000);
            cluster.fill(GROUP, 0..70);
            cluster.nodes[0].clock_error = Some(after);
            assert_eq!(start_after(&mut cluster, 18), 0, "{case}");
            assert_eq!(start_after(&mut cluster, 7), 70, "{case}");
            assert_eq!(cluster.nodes[0].observe().alarms.len(), usize::from(after != 0), "{case}");
        }
    }
}
