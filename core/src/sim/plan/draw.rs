//! Draws the options of a run from its seed.

use super::swarm::{MILLI, Swarm};
use crate::id::Nanos;
use crate::limits::{APPEND_PAYLOAD_SIZE_MAX, RECORD_SIZE_MAX, RUN_SIZE_MAX};
use crate::log::ring::Ring;
use crate::raft::Bounds;
use crate::shard::Shape;
use crate::sim::rng::Rng;

const MICRO: u64 = 1_000;

/// Picks small sizes, so that journals wrap, caches evict and segments roll. With `is_large`, the largest
/// records just fit.
fn shape(rng: &mut Rng, group_count: u32, is_large: bool) -> Shape {
    let ring = Ring {
        file_size: if is_large { 16 << 20 } else { 512 << 10 },
        file_count: rng.pick(&[3, 3, 4]),
        run_size: if is_large { RUN_SIZE_MAX } else { 64 << 10 },
    };
    // All uncommitted data must fit in the ring without its oldest and newest files.
    let undecided = ring.file_size * u64::from(ring.file_count - 2) / u64::from(group_count);
    Shape {
        ring,
        // Just enough for a few write batches.
        arena_size: 4 * ring.run_size,
        arena_count: rng.between(2, 6) as usize,
        segment_write_size: rng.pick(&[64 << 10, 128 << 10, 512 << 10]),
        segment_size_max: rng.pick(&[128 << 10, 400 << 10, 4 << 20]),
        segment_read_size: ring.run_size + rng.pick(&[8 << 10, 64 << 10, 960 << 10]),
        catch_up_size: rng.pick(&[1, 64 << 10, 256 << 10]),
        bounds: Bounds {
            tail_keep_count: rng.pick(&[0, 10, 100, 1024]),
            undecided_size_full: undecided - ring.run_size as u64,
        },
        ..Shape::SMALL
    }
}

impl Swarm {
    /// The options of a quick seed: one burst of a second or two on a fast network.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed ^ 0x5357_4152_4d00_0000);
        let c = &mut rng;
        let unit = if c.one_in(8) { 10 * MILLI } else { c.pick(&[50, 200, 500, 2_000]) * MICRO };
        let node_count = c.pick(&[1, 3, 3, 3, 3, 3, 4, 5, 5, 5, 6, 7]);
        let mut swarm = Self::drawn(seed, node_count, unit, 1, c);
        swarm.burst_span = Nanos(c.between(400, 1_600) * MILLI);
        swarm.burst_every = swarm.burst_span;
        swarm.fault_span = swarm.burst_span;
        swarm.fault_count = c.pick(&[0, 2, 5, 10, 20, 40]);
        if swarm.relay > 0 {
            swarm.fit_last_replica_faults();
        }
        if c.one_in(100) {
            swarm.use_large_records(c);
        } else {
            swarm.maybe_fill_journals();
            swarm.maybe_enable_trims();
        }
        swarm
    }

    /// The options of a whole seed: ten mostly quiet minutes with bursts of faults and load, totalling more
    /// than 50 faults and 2,000 appends. Latency is usually higher than in a quick seed, because that means
    /// fewer heartbeats to simulate. One seed in 80 still has a fast network.
    #[must_use]
    pub fn whole(seed: u64) -> Self {
        let mut rng = Rng::new(seed ^ 0x5357_4152_4d57_4f4c);
        let c = &mut rng;
        let unit = match c.below(400) {
            0 => 2,
            1..=4 => 10,
            5..=24 => 50,
            25..=64 => 100,
            65..=144 => 200,
            _ => 320,
        };
        // Heartbeats grow quadratically with the node count, so keep fast clusters small.
        let node_count = match c.below(60) {
            _ if unit <= 100 => 3,
            0 => 7,
            1 => 6,
            2..=5 => 5,
            6..=10 => 4,
            _ => 3,
        };
        let (unit, stretch) = (unit * MILLI, (unit / 2).min(75));
        let mut swarm = Self::drawn(seed, node_count, unit, stretch, c);
        swarm.delay_spread = Nanos(c.pick(&[0, unit / 4, unit]));
        let burst_count = c.between(4, 6);
        swarm.fault_span = Nanos(600_000 * MILLI);
        swarm.burst_every = Nanos(swarm.fault_span.0 / burst_count);
        swarm.burst_span = Nanos(swarm.election_timeout().0 * c.between(4, 10));
        swarm.quota = 2_000 / burst_count + 20;
        // Scale the idle intervals with the slower network.
        swarm.turn_span = Nanos(swarm.turn_span.0 * stretch);
        swarm.sleep_span = Nanos(1_000 * MILLI);
        swarm.redial_span = Nanos(3_000 * MILLI);
        swarm.fault_count = 14;
        // Enough appends in flight to reach the quota, with small records to save time.
        swarm.producer_count = c.between(2, 4) as usize;
        swarm.window = c.between(6, 8) as usize;
        swarm.volley = c.pick(&[1, 4, 8, 8]);
        let append_span = swarm.burst_span.0 * swarm.producer_count as u64;
        swarm.append_every = Nanos(append_span / swarm.quota);
        swarm.record_count_max = c.pick(&[1, 3, 10]);
        swarm.record_size_max = c.pick(&[20, 200, 1_000]);
        swarm.maybe_enable_trims();
        swarm
    }

    /// The options of a seed in a campaign: whole, or quick for one seed in five. Quick seeds cover what is
    /// too costly or rare in whole ones: fast networks, single nodes and the largest records.
    #[must_use]
    pub fn mixed(seed: u64) -> Self {
        if Rng::new(seed ^ 0x5357_4152_4d4d_4958).one_in(5) {
            Self::new(seed)
        } else {
            Self::whole(seed)
        }
    }

    /// Adapts the burst to `relay` faults. Each needs two elections and other faults can spoil it, so make
    /// most faults relays, which never overlap.
    fn fit_last_replica_faults(&mut self) {
        self.relay *= 8;
        self.fault_count = self.fault_count.min(10);
        self.burst_span = self.burst_span.max(Nanos(1_200 * MILLI));
        (self.burst_every, self.fault_span) = (self.burst_span, self.burst_span);
    }

    /// Uses records near the size limit, with buffers that just fit them.
    fn use_large_records(&mut self, rng: &mut Rng) {
        // Each simulated disk needs hundreds of megabytes of memory.
        self.node_count = self.node_count.min(3);
        self.group_count = 1;
        self.shape = shape(rng, 1, true);
        self.record_count_max = 1;
        self.record_size_max = RECORD_SIZE_MAX as u64 - 64;
        self.append_every = Nanos(10 * MILLI);
        self.read_every = self.read_every.max(Nanos(20 * MILLI));
        self.fault_count = self.fault_count.min(10);
        self.window = self.window.min(3);
        self.client_patience = self.client_patience.max(Nanos(300 * MILLI));
    }

    /// For one seed in 12, appends so fast that journals fill as soon as segment writes fail. After a restart
    /// they are then full of blocks that are not known to be committed.
    fn maybe_fill_journals(&mut self) {
        // A separate generator keeps the seed's other options unchanged.
        let rng = &mut Rng::new(self.seed ^ 0x5449_4748_5400_0000);
        if !rng.one_in(12) {
            return;
        }
        self.squeeze = 3;
        self.full_span = Nanos(rng.between(200, 500) * MILLI);
        self.fault_count = self.fault_count.max(5);
        self.burst_span = self.burst_span.max(Nanos(1_000 * MILLI));
        (self.burst_every, self.fault_span) = (self.burst_span, self.burst_span);
        (self.producer_count, self.window) = (4, 8);
        (self.record_count_max, self.record_size_max) = (20, 2_000);
        self.append_every = Nanos(200 * MICRO);
    }

    /// For one seed in 8, enables trims by clients or by retention. Segments are usually so small that an
    /// absent replica falls behind the log's start.
    fn maybe_enable_trims(&mut self) {
        let rng = &mut Rng::new(self.seed ^ 0x5452_494d_5300_0000);
        if !rng.one_in(8) {
            return;
        }
        let who = rng.below(3);
        if who != 0 {
            self.trim_per_mille = rng.pick(&[50, 200, 600]);
        }
        if who != 1 {
            self.retained_size = rng.pick(&[1, 16 << 10, 64 << 10]);
            let by_age = &mut Rng::new(self.seed ^ 0x4147_4544_0000_0000);
            if by_age.one_in(2) {
                (self.retained_size, self.retained_age_s) = (0, by_age.pick(&[1, 20, 100]));
            }
        }
        if rng.one_in(4) {
            return;
        }
        self.shape.segment_write_size = rng.pick(&[4 << 10, 16 << 10, 32 << 10]);
        self.shape.segment_size_max = rng.pick(&[8 << 10, 32 << 10, 96 << 10]);
        self.record_size_max = self.record_size_max.max(rng.pick(&[500, 2_000]));
        self.record_count_max = self.record_count_max.max(3);
        self.crash += rng.between(2, 8) as u32;
        self.crash_twice += 1;
        self.partition += 2;
        // Outages must last long enough for the others to write whole segments.
        let away = Nanos(self.burst_span.0 / 4);
        self.restart_span = self.restart_span.max(away);
        self.partition_span = self.partition_span.max(away);
        self.fault_count = self.fault_count.max(5);
    }

    /// Draws options for a network with a latency of about `unit` nanoseconds. `stretch` multiplies the
    /// durations of faults.
    fn drawn(seed: u64, node_count: usize, unit: u64, stretch: u64, c: &mut Rng) -> Self {
        let some = |c: &mut Rng, one_in: u64, low: u64, high: u64| {
            if c.one_in(one_in) { c.between(low, high) as u32 } else { 0 }
        };
        let span = |c: &mut Rng, low: u64, high: u64| Nanos(c.between(low, high) * MILLI * stretch);
        // A separate generator keeps the seed's other options unchanged.
        let later = &mut Rng::new(seed ^ 0x4c41_5445_5200_0000);
        let quick = c.one_in(4);
        let group_count = c.pick(&[1, 1, 2, 3]);
        Self {
            seed,
            node_count,
            group_count,
            producer_count: c.between(1, 4) as usize,
            reader_count: c.between(1, 3) as usize,
            fault_span: Nanos(0),
            burst_every: Nanos(0),
            burst_span: Nanos(0),
            fault_count: 0,
            skipped: Vec::new(),
            quota: 0,
            shape: shape(c, group_count, false),

            delay: Nanos(unit / 2),
            delay_spread: Nanos(c.pick(&[0, unit / 4, unit, 4 * unit])),
            tail: Nanos(c.pick(&[0, 0, 0, unit / 2, 2 * unit])),
            slow_per_mille: some(c, 3, 1, 30),
            slow_span: span(c, 5, 300),
            drop_per_mille: some(c, 2, 1, 60),
            duplicate_per_mille: some(c, 2, 1, 60),
            reorder_per_mille: some(c, 2, 1, 100),
            split_per_mille: some(c, 2, 1, 100),
            corrupt_per_mille: some(c, 4, 1, 20),
            queue_size_max: c.pick(&[8 << 10, 64 << 10, 16 << 20, 16 << 20, 16 << 20]),
            client_faults: c.one_in(3),
            retransmit: c.one_in(2),

            partition: some(c, 2, 1, 4),
            partition_span: span(c, 5, 500),
            one_way: some(c, 3, 1, 3),
            graph: some(c, 3, 1, 3),
            flap: some(c, 4, 1, 2),
            clog: some(c, 4, 1, 3),
            slow_receiver: some(c, 4, 1, 2),
            reset: some(c, 3, 1, 4),
            half_open: some(c, 4, 1, 3),
            turn_away: some(later, 4, 1, 3),

            crash: some(c, 2, 1, 4),
            crash_all: some(c, 5, 1, 1),
            crash_twice: some(c, 4, 1, 2),
            crash_at_completion: some(c, 3, 1, 3),
            crash_after: 0,
            crash_after_node: 0,
            stop: some(later, 4, 1, 3),
            calm_stop: later.one_in(4),
            restart_span: span(c, 1, 200),
            power_per_mille: c.pick(&[0, 300, 1000]),
            stall: some(c, 3, 1, 3),
            stall_span: span(c, 5, 400),
            freeze: some(c, 4, 1, 2),
            starve: some(c, 5, 1, 2),
            clock_jump: some(c, 5, 1, 2),
            drift: c.pick(&[0, 1, 10, 200]),
            turn_span: Nanos(c.between(10, 200) * MICRO),
            sleep_span: Nanos(100 * MILLI),
            redial_span: Nanos(200 * MILLI),

            store_delay: Nanos(c.pick(&[50, 150, 1_000]) * MICRO),
            store_spread: Nanos(c.pick(&[50, 500, 5_000]) * MICRO),
            stuck_per_mille: some(c, 3, 1, 20),
            stuck_span: span(c, 10, 200),
            full: some(c, 5, 1, 2),
            full_span: span(c, 20, 400),
            squeeze: 0,
            disk_error: some(c, 4, 1, 2),
            disk_stall: some(c, 4, 1, 2),
            damage: some(c, 4, 1, 2),
            rot: some(later, 4, 1, 3),
            relay: some(&mut Rng::new(seed ^ 0x5245_4c41_5900_0000), 6, 1, 3),
            damage_last: false,
            segment_damage: Rng::new(seed ^ 0x5345_474d).one_in(4),
            ruin: later.one_in(4),
            minority_late: Rng::new(seed ^ 0x4c41_5445_4d49).one_in(4),
            is_watched: later.one_in(16),

            append_every: Nanos(if quick { 200 * MICRO } else { c.between(1, 10) * MILLI }),
            quiet_append_every: Nanos(c.between(5_000, 60_000) * MILLI),
            volley: 1,
            window: c.between(1, 8) as usize,
            record_count_max: c.pick(&[1, 3, 20]),
            record_size_max: c.pick(&[20, 200, 2_000]),
            client_patience: span(c, 20, 300),
            epoch_per_mille: some(c, 3, 1, 30),
            replace_per_mille: some(c, 3, 100, 1000),
            read_every: span(c, 2, 30),
            transfer_per_mille: some(c, 3, 5, 100),
            trim_per_mille: 0,
            retained_size: 0,
            retained_age_s: 0,
            check_all: c.one_in(16),
        }
    }
}

// The largest record must fit in one append together with its prefix.
const _: () = assert!(RECORD_SIZE_MAX + 64 <= APPEND_PAYLOAD_SIZE_MAX);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn four_in_five_campaign_seeds_are_whole() {
        let is_quick = |seed: &u64| Swarm::mixed(*seed) == Swarm::new(*seed);
        let quick_count = (0..1_000).filter(is_quick).count();
        assert!((150..250).contains(&quick_count), "{quick_count}");
        for seed in (0..1_000).filter(|seed| !is_quick(seed)) {
            let swarm = Swarm::mixed(seed);
            assert_eq!(swarm, Swarm::whole(seed));
            let bursts = swarm.fault_span.0.div_ceil(swarm.burst_every.0);
            assert!(swarm.fault_span >= Nanos(600_000 * MILLI));
            assert!((3..=7).contains(&swarm.node_count));
            assert!(bursts * swarm.quota >= 2_000);
            assert!(bursts * u64::from(swarm.fault_count) >= 50);
        }
    }
}
