//! Tests of the timeouts derived from measurements.

use super::*;
use crate::raft::Membership;

const A: NodeId = NodeId(1);
const B: NodeId = NodeId(2);

/// Both links have echoed since the start.
fn liveness() -> Liveness {
    let mut liveness = Liveness::new(Nanos(0));
    liveness.set_peers(Nanos(0), &[A, B]);
    liveness.worked_at = Nanos(u64::MAX);
    for link in liveness.links.values_mut() {
        link.echoing_since = Some(Nanos(0));
        // The peers never count as silent.
        link.last_seen = Nanos(u64::MAX / 2);
    }
    liveness
}

fn timings(timeout: Nanos) -> PeerTimings {
    PeerTimings {
        timeout,
        sent_at: Nanos(0),
        interval: Nanos(timeout.0 / 5),
        write_span: Nanos::from_millis(2),
    }
}

/// The histogram rounds up by at most an eighth.
fn assert_near(found: Nanos, expected: Nanos) {
    assert!(found >= expected && found.0 <= expected.0 + expected.0 / 8, "{found}");
}

#[test]
fn a_silent_connection_is_not_live() {
    let mut liveness = Liveness::new(Nanos(0));
    liveness.set_peers(Nanos(0), &[A, B]);
    let now = Nanos::from_millis(1_000);
    liveness.on_connected(A, true);
    assert!(!liveness.is_heard(now, A), "nothing has arrived yet");
    liveness.on_heartbeat(now, A, timings(ELECTION_MIN));
    assert!(liveness.is_heard(now, A));
    assert!(liveness.is_heard(now.after(ELECTION_UNMEASURED), A));
    let late = now.after(Nanos(ELECTION_UNMEASURED.0 + 1));
    assert!(!liveness.is_heard(late, A));
    liveness.on_echo(late, Nanos(0), A, now);
    assert!(liveness.is_heard(late, A));
    liveness.on_connected(A, false);
    assert!(!liveness.is_heard(late, A));
}

#[test]
fn reported_disk_speed_counts_while_the_peer_is_live() {
    let mut liveness = Liveness::new(Nanos(0));
    liveness.set_peers(Nanos(0), &[A, B]);
    let (now, span) = (Nanos::from_millis(1_000), Nanos::from_millis(2));
    liveness.on_connected(A, true);
    assert!(!liveness.has_faster_disk(now, A, ELECTION_MAX), "the peer has reported nothing");
    liveness.on_heartbeat(now, A, timings(ELECTION_MIN));
    assert!(liveness.has_faster_disk(now, A, Nanos(STALL_FACTOR * span.0)));
    assert!(!liveness.has_faster_disk(now, A, Nanos(STALL_FACTOR * span.0 - 1)));
    let late = now.after(Nanos(ELECTION_UNMEASURED.0 + 1));
    assert!(!liveness.has_faster_disk(late, A, ELECTION_MAX), "it is silent");
    liveness.on_connected(A, true);
    liveness.on_echo(late, Nanos(0), A, now);
    assert!(!liveness.has_faster_disk(late, A, ELECTION_MAX), "a new connection");
    let endless = PeerTimings { write_span: Nanos(u64::MAX), ..timings(ELECTION_MIN) };
    liveness.on_heartbeat(late, A, endless);
    assert!(!liveness.has_faster_disk(late, A, Nanos(u64::MAX)), "an overflowing value");
}

#[test]
fn a_refusal_lasts_until_a_reply_and_has_no_control_characters() {
    let mut liveness = liveness();
    liveness.on_refusal(Nanos(0), A, "wrong\ncluster\u{1b}[31m");
    liveness.on_refusal(Nanos(0), B, &"x".repeat(5_000));
    let refusals: Vec<_> = liveness.refusals(Nanos(9)).collect();
    assert_eq!(refusals[0], (A, "wrongcluster[31m"));
    assert_eq!(refusals[1].1.len(), REFUSAL_LENGTH_MAX);
    liveness.on_echo(Nanos(9), Nanos(0), A, Nanos(5));
    let refusals: Vec<_> = liveness.refusals(Nanos(9)).map(|(peer, _)| peer).collect();
    assert_eq!(refusals, [B]);
    assert_eq!(liveness.refusals(REFUSAL_TTL).count(), 0);
}

#[test]
fn a_bad_start_is_forgotten_after_two_windows() {
    let mut liveness = liveness();
    let mut now = Nanos::from_millis(1_000);
    for _ in 0..50 {
        liveness.on_echo(now, Nanos(0), A, Nanos(now.0 - Nanos::from_millis(80).0));
    }
    liveness.maybe_retune(now);
    assert_near(liveness.timeouts().election, Nanos::from_millis(800));
    for _ in 0..200 {
        now = now.after(Nanos::from_millis(110));
        liveness.on_echo(now, Nanos(0), A, Nanos(now.0 - 200_000));
        liveness.maybe_retune(now);
    }
    assert_eq!(liveness.timeouts().election, ELECTION_MIN);
}

#[test]
fn without_measurements_the_timeout_is_the_papers_range() {
    let mut liveness = liveness();
    assert!(liveness.maybe_retune(Nanos(1)));
    assert_eq!(liveness.timeouts().election, ELECTION_UNMEASURED);
    assert_eq!(liveness.reason(), TimeoutReason::Unmeasured);
}

#[test]
fn a_new_node_and_its_peers_adopt_each_others_timeouts() {
    // A node starts in a slow network.
    let now = Nanos::from_millis(1_000);
    let (slow, fast) = (Nanos::from_millis(1_600), Nanos::from_millis(30));
    let mut new = liveness();
    new.on_connected(A, true);
    new.on_connected(B, true);
    assert!(new.maybe_retune(now));
    new.on_heartbeat(now, A, timings(slow));
    new.on_heartbeat(now, B, timings(fast));
    assert!(new.maybe_retune(now), "at once");
    assert_eq!(new.stalls.count(), 1, "stalls are sampled once per interval");
    assert_eq!(new.timeouts().election, slow);
    assert_eq!(new.timeouts().heartbeat, Nanos(fast.0 / 5));
    assert_eq!(new.reason(), TimeoutReason::Unmeasured);
    new.on_connected(A, false);
    new.on_heartbeat(now, B, timings(fast));
    assert!(new.maybe_retune(now.after(RETUNE_INTERVAL)));
    assert_eq!(new.timeouts().election, ELECTION_UNMEASURED);

    // A running node has already scheduled its next heartbeat.
    let mut old = liveness();
    for _ in 0..50 {
        old.on_echo(now, Nanos(0), A, Nanos(now.0 - Nanos::from_millis(160).0));
    }
    assert!(old.maybe_retune(now) && old.take_heartbeat_due(now));
    assert!(old.deadline() > now.after(Nanos::from_millis(300)));
    old.on_connected(B, true);
    old.on_heartbeat(now, B, timings(ELECTION_UNMEASURED));
    assert!(old.maybe_retune(now));
    assert_eq!(old.deadline(), now.after(Nanos(ELECTION_UNMEASURED.0 / 5)));
}

#[test]
fn ten_round_trips_of_the_nearest_quorum_set_the_timeout() {
    let mut liveness = liveness();
    let mut now = Nanos::from_millis(1_000);
    for _ in 0..100 {
        now = now.after(Nanos::from_millis(20));
        liveness.on_echo(now, Nanos(0), A, Nanos(now.0 - Nanos::from_millis(10).0));
        liveness.on_echo(now, Nanos(0), B, Nanos(now.0 - Nanos::from_millis(90).0));
    }
    liveness.maybe_retune(now);
    assert_near(liveness.timeouts().election, Nanos::from_millis(100));
    assert_eq!(liveness.reason(), TimeoutReason::Rtt);
}

#[test]
fn a_near_peer_sets_the_timeout_only_until_it_has_long_been_silent() {
    let mut liveness = liveness();
    let far = Nanos::from_millis(100);
    for (peer, round_trip) in [(A, Nanos::from_micros(100)), (B, far)] {
        let link = liveness.link(peer).unwrap();
        link.round_trips.record_many(round_trip, SAMPLE_COUNT_MIN);
        link.fastest.record(Nanos(0), round_trip);
    }
    liveness.link(A).unwrap().last_seen = Nanos(0);
    assert!(liveness.maybe_retune(ELECTION_MAX));
    assert!(liveness.timeouts().rtt < Nanos::from_millis(1), "a failover may be under way");
    assert!(liveness.maybe_retune(ELECTION_MAX.after(RETUNE_INTERVAL)));
    assert_near(liveness.timeouts().election, Nanos(10 * far.0));
}

#[test]
fn stalls_raise_the_timeout() {
    let mut liveness = liveness();
    let now = Nanos::from_millis(1_000);
    for _ in 0..50 {
        liveness.on_echo(now, Nanos(0), A, Nanos(now.0 - 1_000));
        liveness.on_stall(now, Nanos::from_millis(20));
    }
    liveness.maybe_retune(now);
    assert_near(liveness.timeouts().election, Nanos::from_millis(160));
    assert_eq!(liveness.reason(), TimeoutReason::Stall);
}

#[test]
fn a_fast_link_gets_the_minimum_timeout_even_with_a_dead_peer() {
    let mut liveness = liveness();
    let mut now = Nanos::from_millis(1_000);
    for _ in 0..100 {
        now = now.after(Nanos::from_millis(6));
        liveness.on_echo(now, Nanos(0), A, Nanos(now.0 - 50_000));
        liveness.on_heartbeat(now, A, timings(ELECTION_MIN));
        liveness.maybe_retune(now);
    }
    now = now.after(Nanos::from_millis(60_000));
    liveness.on_heartbeat(now, A, timings(ELECTION_MIN));
    liveness.maybe_retune(now);
    assert_eq!(liveness.timeouts().election, ELECTION_MIN);
    assert_eq!(liveness.reason(), TimeoutReason::Floor);
}

#[test]
fn heartbeats_follow_the_shortest_timeout() {
    let mut liveness = liveness();
    let mut now = Nanos::from_millis(1_000);
    for _ in 0..50 {
        liveness.on_echo(now, Nanos(0), A, Nanos(now.0 - Nanos::from_millis(50).0));
    }
    liveness.on_connected(B, true);
    liveness.on_heartbeat(now, B, timings(Nanos::from_millis(40)));
    liveness.maybe_retune(now);
    assert_near(liveness.timeouts().election, Nanos::from_millis(500));
    assert_eq!(liveness.timeouts().patience, Nanos::from_millis(40));
    assert_eq!(liveness.timeouts().heartbeat, Nanos::from_millis(8));
    // A disconnected peer's short timeout no longer counts.
    liveness.on_connected(B, false);
    now = now.after(RETUNE_INTERVAL);
    liveness.maybe_retune(now);
    let Timeouts { election, patience, .. } = liveness.timeouts();
    assert_eq!(patience, election);
}

/// Both peers send heartbeats at their announced interval.
fn beat(liveness: &mut Liveness, now: &mut Nanos, timeout: Nanos, count: u64) {
    for _ in 0..count {
        for peer in [A, B] {
            liveness.on_echo(*now, Nanos(0), peer, Nanos(now.0 - 50_000));
            liveness.on_heartbeat(*now, peer, timings(timeout));
        }
        liveness.maybe_retune(*now);
        *now = now.after(Nanos(timeout.0 / 5));
    }
}

#[test]
fn the_timeout_is_long_only_while_idle() {
    let mut liveness = liveness();
    liveness.on_connected(A, true);
    liveness.on_connected(B, true);
    let mut now = Nanos::from_millis(1);
    (0..LOAD_WRITE_COUNT).for_each(|_| liveness.on_work(now));
    beat(&mut liveness, &mut now, ELECTION_MIN, 300);
    assert_eq!(liveness.timeouts().election, ELECTION_MIN);
    beat(&mut liveness, &mut now, ELECTION_MIN, 100);
    assert_eq!(liveness.timeouts().election, ELECTION_IDLE);
    assert_eq!(liveness.reason(), TimeoutReason::Rest);
    let interval = liveness.timeouts().heartbeat;
    assert_eq!(interval, Nanos(ELECTION_MIN.0 / 5), "the others work");
    beat(&mut liveness, &mut now, ELECTION_IDLE, 100);
    assert_eq!(liveness.timeouts().heartbeat, Nanos(ELECTION_IDLE.0 / 5));

    // The node becomes busy again.
    now = now.after(Nanos(ELECTION_IDLE.0 / 2));
    beat(&mut liveness, &mut now, ELECTION_IDLE, 1);
    (0..LOAD_WRITE_COUNT).for_each(|_| liveness.on_work(now));
    let slowest = Nanos(3 * ELECTION_IDLE.0 / 5);
    beat(&mut liveness, &mut now, ELECTION_MIN, 1);
    assert_eq!(liveness.timeouts().election, slowest, "its own heartbeat interval was that long");
    beat(&mut liveness, &mut now, ELECTION_MIN, 100);
    assert_eq!(liveness.timeouts().election, ELECTION_MIN);
    assert_eq!(liveness.reason(), TimeoutReason::Floor);
}

#[test]
fn occasional_writes_leave_a_node_idle() {
    for (per_second, is_idle) in [(1, true), (5, true), (20, false), (1_000, false)] {
        let mut liveness = Liveness::new(Nanos(0));
        let times = (1..=10 * per_second).map(|it| Nanos::from_millis(1_000 * it / per_second));
        times.for_each(|now| liveness.on_work(now));
        assert_eq!(liveness.is_idle(Nanos::from_millis(10_000)), is_idle);
    }
}

#[test]
fn the_timeout_stays_above_the_heartbeat_interval() {
    let mut liveness = liveness();
    let mut now = Nanos::from_millis(1);
    for peer in [A, B] {
        liveness.on_connected(peer, true);
    }
    beat(&mut liveness, &mut now, ELECTION_MIN, 100);
    liveness.worked_at = Nanos(0);
    now = now.after(IDLE_AFTER);
    let short = PeerTimings { interval: Nanos(ELECTION_MIN.0 / 5), ..timings(ELECTION_IDLE) };
    let say = |liveness: &mut Liveness, now| {
        for peer in [A, B] {
            liveness.on_heartbeat(now, peer, short);
        }
    };
    say(&mut liveness, now);
    assert!(liveness.maybe_retune(now));
    let apart = liveness.timeouts().heartbeat;
    assert_eq!(apart, Nanos(ELECTION_IDLE.0 / 5));
    (0..LOAD_WRITE_COUNT).for_each(|_| liveness.on_work(now));
    say(&mut liveness, now.after(RETUNE_INTERVAL));
    assert!(liveness.maybe_retune(now.after(RETUNE_INTERVAL)));
    assert!(liveness.timeouts().election >= Nanos(3 * apart.0));
}

#[test]
fn queued_heartbeats_give_no_rtt_sample() {
    let mut liveness = liveness();
    let now = Nanos::from_millis(5_000);
    liveness.on_connected(A, true);
    for sent_ago in 0..100 {
        liveness.on_echo(now, Nanos(0), A, Nanos(now.0 - Nanos::from_millis(2_000 - sent_ago).0));
    }
    assert_eq!(liveness.round_trip(A), Nanos(0));
    let later = now.after(Nanos::from_millis(50));
    liveness.on_echo(later, Nanos(0), A, Nanos(later.0 - 300_000));
    assert_near(liveness.round_trip(A), Nanos(300_000));
}

#[test]
fn single_freezes_do_not_raise_the_timeout() {
    let mut liveness = liveness();
    let mut now = Nanos::from_millis(1_000);
    for round in 0..4_000 {
        let freeze = if round % 1_000 == 900 { 1_200 } else { 0 };
        now = now.after(Nanos::from_millis(6 + freeze));
        liveness.on_stall(now, Nanos::from_millis(freeze));
        let sent_at = Nanos(now.0 - Nanos::from_millis(freeze).0 - 200_000);
        liveness.on_echo(now, Nanos::from_millis(freeze), A, sent_at);
        liveness.on_heartbeat(now, A, timings(ELECTION_MIN));
        liveness.maybe_retune(now);
    }
    assert_eq!(liveness.timeouts().election, ELECTION_MIN);
}

/// The longest timeout of a node that runs for `running_ms` between freezes of a second.
fn timeout_between_freezes(running_ms: u64) -> Nanos {
    let (mut liveness, mut longest) = (liveness(), Nanos(0));
    let mut now = Nanos::from_millis(1_000);
    for round in 1..=4_000 {
        let freeze = Nanos::from_millis(1_000 * u64::from(round % (running_ms / 5) == 0));
        now = now.after(Nanos::from_millis(5)).after(freeze);
        liveness.on_stall(now, freeze);
        liveness.on_echo(now, Nanos(0), A, Nanos(now.0 - 200_000));
        liveness.maybe_retune(now);
        if round > 100 {
            longest = longest.max(liveness.timeouts().election);
        }
    }
    longest
}

#[test]
fn repeated_freezes_raise_the_timeout_only_if_the_node_hardly_runs() {
    assert_eq!(timeout_between_freezes(1_000), ELECTION_MIN);
    assert_eq!(timeout_between_freezes(200), ELECTION_MAX);
}

#[test]
fn starvation_raises_the_timeout() {
    let mut liveness = liveness();
    let mut now = Nanos::from_millis(1_000);
    for round in 0..400 {
        let stall = if round % 20 == 0 { 200 } else { 0 };
        now = now.after(Nanos::from_millis(100 + stall));
        liveness.on_stall(now, Nanos::from_millis(stall));
        liveness.on_echo(now, Nanos(0), A, Nanos(now.0 - 200_000));
        liveness.maybe_retune(now);
    }
    assert_near(liveness.timeouts().election, Nanos::from_millis(1_600));
    assert_eq!(liveness.reason(), TimeoutReason::Stall);
}

#[test]
fn an_echo_from_the_future_is_ignored() {
    let mut liveness = liveness();
    liveness.on_echo(Nanos(5), Nanos(0), A, Nanos(6));
    assert_eq!(liveness.round_trip(A), Nanos(0));
}

#[test]
fn a_slow_or_dead_peer_affects_only_its_own_replica_sets() {
    let (mut liveness, me, dead) = (liveness(), NodeId(99), NodeId(3));
    liveness.set_peers(Nanos(0), &[A, B, dead]);
    let sets = [[A, me], [B, me], [dead, me]];
    let mut now = Nanos::from_millis(1_000);
    for _ in 0..100 {
        now = now.after(Nanos::from_millis(20));
        liveness.on_echo(now, Nanos(0), A, Nanos(now.0 - 50_000));
        liveness.on_echo(now, Nanos(0), B, Nanos(now.0 - 90_000_000));
        liveness.retune(now, sets.iter().map(|set| Membership::new(me, set)));
    }
    let [fast, slow, unknown] = sets.map(|set| liveness.tuning().timeouts[&set[..]].election);
    assert_eq!((fast, unknown), (ELECTION_MIN, ELECTION_UNMEASURED));
    assert_near(slow, Nanos::from_millis(900));
    assert_eq!([A, B].map(|peer| 5 * liveness.pace(peer).interval.0), [fast.0, slow.0]);
}

impl Liveness {
    fn maybe_retune(&mut self, now: Nanos) -> bool {
        let me = NodeId(99);
        self.retune(now, [Membership::new(me, &[A, B, me])].into_iter())
    }
}
