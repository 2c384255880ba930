use std::collections::VecDeque;

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng};

use super::super::receipt::Receipts;
use super::*;

const MS: fn(u64) -> Nanos = Nanos::from_millis;
const HANDSHAKE_SIZE: u64 = 300;

fn receipt(size: u64) -> Receipt {
    Receipt { size, step: STEP_MIN }
}

struct Connection {
    window: Window,
    receipts: Receipts,
    /// The bytes that the caller has yet to send.
    backlog: u64,
    arrived_size: u64,
    returning: VecDeque<(Nanos, Receipt)>,
}

/// Connections that share one queue without a limit. A step takes a millisecond.
struct Tunnel {
    now: Nanos,
    bytes_per_ms: u64,
    round_trip: Nanos,
    /// Each receipt takes up to this many milliseconds longer, but none overtakes another.
    jitter_ms: u64,
    rng: SplitMix64,
    /// The callee reads only at multiples of this many milliseconds.
    read_interval_ms: u64,
    connections: Vec<Connection>,
    /// The connection and size of each piece.
    queue: VecDeque<(usize, u64)>,
    unread: Vec<(usize, u64)>,
}

impl Tunnel {
    fn new(bytes_per_ms: u64, round_trip: Nanos) -> Self {
        Self {
            now: MS(0),
            bytes_per_ms,
            round_trip,
            jitter_ms: 0,
            rng: SplitMix64::seed_from_u64(1),
            read_interval_ms: 1,
            connections: Vec::new(),
            queue: VecDeque::new(),
            unread: Vec::new(),
        }
    }

    fn connect(&mut self, backlog: u64) {
        self.connections.push(Connection {
            window: Window::new(self.now),
            receipts: Receipts::new(self.now),
            backlog: HANDSHAKE_SIZE,
            arrived_size: 0,
            returning: VecDeque::new(),
        });
        self.step();
        self.connections.last_mut().unwrap().backlog = backlog;
    }

    fn step(&mut self) {
        self.now = self.now.after(MS(1));
        let now = self.now;
        for (at, it) in self.connections.iter_mut().enumerate() {
            while let Some((_, receipt)) = it.returning.pop_front_if(|it| it.0 <= now) {
                it.window.on_receipt(now, receipt).unwrap();
            }
            let size = it.window.room(now).min(it.backlog);
            it.window.on_send(now, size as usize);
            it.backlog -= size;
            if size > 0 {
                self.queue.push_back((at, size));
            }
        }
        let mut left = self.bytes_per_ms;
        while left > 0
            && let Some((at, size)) = self.queue.front_mut()
        {
            let part = left.min(*size);
            self.unread.push((*at, part));
            left -= part;
            *size -= part;
            self.queue.pop_front_if(|it| it.1 == 0);
        }
        if (now.0 / MS(1).0).is_multiple_of(self.read_interval_ms) {
            for (at, size) in self.unread.drain(..) {
                self.connections[at].arrived_size += size;
                self.connections[at].receipts.on_received(now, size as usize);
            }
            for it in &mut self.connections {
                let due = it.receipts.take_due(now);
                let delay = self.round_trip.after(MS(self.rng.next_u64() % (self.jitter_ms + 1)));
                it.returning.extend(due.map(|receipt| (now.after(delay), receipt)));
            }
        }
    }

    /// Returns what each connection has delivered meanwhile, and the longest time that the queue has held.
    fn run(&mut self, ms: u64) -> (Vec<u64>, Nanos) {
        let mut longest = Nanos(0);
        self.connections.iter_mut().for_each(|it| it.arrived_size = 0);
        for _ in 0..ms {
            self.step();
            let queued_size: u64 = self.queue.iter().map(|it| it.1).sum();
            longest = longest.max(MS(queued_size / self.bytes_per_ms));
        }
        (self.connections.iter().map(|it| it.arrived_size).collect(), longest)
    }
}

#[test]
fn a_link_of_any_speed_and_distance_is_full_and_its_queue_is_short() {
    for bytes_per_ms in [32, 300, 10_000, 1_000_000] {
        for round_trip_ms in [0, 50, 600] {
            let mut tunnel = Tunnel::new(bytes_per_ms, MS(round_trip_ms));
            tunnel.connect(u64::MAX);
            let (_, at_start) = tunnel.run(20_000);
            let (sizes, later) = tunnel.run(60_000);
            let case = format!("{bytes_per_ms} bytes/ms, {round_trip_ms} ms");
            let small_window = MS(INITIAL_SIZE / bytes_per_ms);
            assert!(sizes[0] > 60_000 * bytes_per_ms * 85 / 100, "{case}: {sizes:?}");
            let longest = at_start.max(later);
            assert!(longest <= MS(200 + round_trip_ms).after(small_window), "{case}: {longest:?}");
        }
    }
}

#[test]
fn a_link_stays_busy_up_to_the_longest_round_trip_that_elections_allow() {
    for round_trip_ms in [1_100, 2_500] {
        let mut tunnel = Tunnel::new(1_000, MS(round_trip_ms));
        tunnel.connect(u64::MAX);
        tunnel.run(60_000);
        let (sizes, _) = tunnel.run(120_000);
        assert!(sizes[0] > 120_000 * 1_000 * 2 / 5, "{round_trip_ms} ms: {sizes:?}");
    }
}

#[test]
fn connections_share_a_full_tunnel_and_its_delay_stays_below_the_election_timeout() {
    for (count, bytes_per_ms) in [(2, 300), (4, 300), (16, 300), (4, 10_000), (16, 10_000)] {
        let mut tunnel = Tunnel::new(bytes_per_ms, MS(10));
        tunnel.connect(u64::MAX);
        tunnel.run(10_000);
        (1..count).for_each(|_| tunnel.connect(u64::MAX));
        let (sizes, longest) = tunnel.run(100_000);
        let equal_size = 100_000 * bytes_per_ms / count;
        assert!(sizes.iter().all(|size| *size > equal_size / 2), "{sizes:?}");
        assert!(longest <= MS(1_700), "{count} connections: {longest:?}");
    }
}

#[test]
fn a_window_follows_a_link_that_becomes_slow_and_fast_again() {
    let mut tunnel = Tunnel::new(1_000, MS(1));
    tunnel.connect(u64::MAX);
    tunnel.run(10_000);
    tunnel.bytes_per_ms = 100;
    assert!(tunnel.run(22_000).1 <= MS(1_500));
    assert!(tunnel.run(10_000).1 <= MS(300));
    tunnel.bytes_per_ms = 100_000;
    tunnel.run(200);
    assert!(tunnel.run(1_000).0[0] > 95_000_000);
}

#[test]
fn a_route_that_becomes_longer_or_uneven_stays_full() {
    // The round trip and the jitter of each half second.
    let alternating = [(10, 0), (300, 0), (300, 0), (300, 0)];
    for pattern in [&[(400, 0)][..], &[(150, 0)], &[(10, 400)], &[(10, 150)], &alternating] {
        let mut tunnel = Tunnel::new(5_000, MS(10));
        tunnel.connect(u64::MAX);
        tunnel.run(10_000);
        for period_count in [20, 120] {
            let mut size = 0;
            for (round_trip_ms, jitter_ms) in pattern.iter().cycle().take(period_count) {
                (tunnel.round_trip, tunnel.jitter_ms) = (MS(*round_trip_ms), *jitter_ms);
                size += tunnel.run(500).0[0];
            }
            let reached = size * 100 / (period_count as u64 * 500 * 5_000);
            assert!(reached >= 80, "{pattern:?}: {reached} %");
        }
    }
}

#[test]
fn a_callee_that_seldom_runs_is_not_taken_for_a_slow_link() {
    let mut tunnel = Tunnel::new(10_000, MS(0));
    tunnel.read_interval_ms = 1_500;
    tunnel.connect(u64::MAX);
    tunnel.run(30_000);
    assert!(tunnel.run(15_000).0[0] > 15_000 * 10_000 / 2);
}

#[test]
fn a_burst_after_any_steady_load_waits_for_no_timer() {
    for steady_size in [0, 1, 100, 1_500, 100_000] {
        let mut tunnel = Tunnel::new(10_000_000, MS(0));
        tunnel.connect(0);
        for _ in 0..2_000 {
            tunnel.connections[0].backlog += steady_size;
            tunnel.step();
        }
        tunnel.connections[0].backlog += 1 << 20;
        tunnel.run(8);
        assert_eq!(tunnel.connections[0].backlog, 0, "after {steady_size} bytes/ms");
    }
}

#[test]
fn a_steady_load_on_a_long_link_never_waits() {
    for round_trip_ms in [0, 50, 400] {
        let mut tunnel = Tunnel::new(100_000, MS(round_trip_ms));
        tunnel.connect(0);
        for ms in 0..200_000 {
            // The window must not fall below the load when it decays from an earlier peak.
            tunnel.connections[0].backlog += if ms < 10_000 { 1_100 } else { 1_000 };
            tunnel.step();
            let is_settled = ms > 10_000;
            assert!(
                !is_settled || tunnel.connections[0].backlog == 0,
                "{round_trip_ms} ms, at {ms}"
            );
        }
    }
}

#[test]
fn an_unused_window_decays_but_a_small_round_does_not_shrink_it() {
    let mut window = Window::new(MS(0));
    assert_eq!(window.room(MS(0)), INITIAL_SIZE);
    window.on_send(MS(0), 1 << 20);
    assert_eq!(window.room(MS(0)), 0);
    window.on_receipt(MS(1), receipt(1 << 20)).unwrap();
    let size = (2 << 20) + INCREASE;
    window.on_send(MS(2), 100);
    window.on_receipt(MS(5_000), receipt((1 << 20) + 100)).unwrap();
    assert_eq!(window.room(MS(1 + DECAY_MS / 4)), size * 3 / 4);
    assert_eq!(window.room(Nanos(u64::MAX)), INITIAL_SIZE);
}

#[test]
fn only_bytes_that_keep_arriving_shrink_the_window() {
    const SIZE: u64 = 1 << 20;
    let twice = Nanos(2 * QUEUE_TIME.0);
    // The first receipt comes after a stall.
    for (span, has_shrunk) in [(QUEUE_TIME, false), (twice, true)] {
        let mut window = Window::new(MS(0));
        window.on_send(MS(0), SIZE as usize);
        window.on_receipt(MS(0), receipt(SIZE)).unwrap();
        window.on_send(MS(0), 100_002);
        window.on_receipt(MS(2_000), receipt(SIZE + 1)).unwrap();
        window.on_receipt(MS(2_000).after(span), receipt(SIZE + 100_001)).unwrap();
        let room = window.room(MS(2_000).after(span));
        assert!(if has_shrunk { room == 50_000 + INCREASE - 1 } else { room > SIZE }, "{room}");
    }
}

#[test]
fn the_wait_for_a_receipt_counts_only_while_bytes_are_unconfirmed() {
    let mut window = Window::new(MS(0));
    window.on_listened(MS(1));
    window.on_send(MS(0), 10);
    window.on_listened(MS(2));
    window.on_listened(MS(4));
    assert_eq!(window.waited(), MS(6));
    window.on_receipt(MS(0), receipt(9)).unwrap();
    window.on_listened(MS(8));
    assert_eq!(window.waited(), MS(8));
    window.on_receipt(MS(0), receipt(10)).unwrap();
    window.on_listened(MS(16));
    assert_eq!(window.waited(), MS(0));
}

#[test]
fn an_impossible_receipt_changes_nothing() {
    let mut window = Window::new(MS(0));
    window.on_send(MS(0), 10);
    window.on_receipt(MS(0), receipt(5)).unwrap();
    let steps = [STEP_MIN - 1, STEP_MAX + 1].map(|step| Receipt { size: 6, step });
    for wrong in [receipt(4), receipt(11)].into_iter().chain(steps) {
        assert_eq!(window.on_receipt(MS(0), wrong), Err(InvalidReceipt), "{wrong:?}");
        assert_eq!(window.room(MS(0)), INITIAL_SIZE - 5);
    }
}
