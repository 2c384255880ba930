//! Benchmarks the nodes' gossip protocol, with a cluster key and all members in one thread.

mod udp;

use std::{fmt, io};

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use ringwood_core::gossip::sim::{Cluster, Network, Stall, Totals, VirtualNetwork};
use ringwood_core::gossip::{PERIOD, State};
use ringwood_core::id::Nanos;
use serde::Serialize;

use crate::environment::Environment;

pub use udp::Loopback;

const SECOND: Nanos = Nanos::from_millis(1_000);

/// Covers one full sync per member.
const IDLE_TIME: Nanos = Nanos::from_millis(10_000);

const TIMEOUT: Nanos = Nanos::from_millis(60_000);

/// The join and stall experiments are capped at this size. Their tables cannot share memory, so
/// their cost grows with its square.
const UNSHARED_COUNT_MAX: usize = 1_000;

/// The parameters of the gossip benchmark.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Plan {
    /// The cluster's size; at least 10.
    pub members: usize,
    /// Whether idle load and crashes are simulated too, instead of using UDP sockets.
    pub virtual_time: bool,
    /// Members to crash, one after another; fewer than `members`.
    pub crashes: usize,
    /// Seeds all random choices.
    pub seed: u64,
}

/// The results. A time is null if it exceeded a minute.
#[derive(Debug, Serialize)]
pub struct Report {
    schema: &'static str,
    environment: Environment,
    #[serde(flatten)]
    plan: Plan,
    period_ms: u64,
    #[serde(flatten)]
    detection: Detection,
    join: Join,
    stalls: Stalls,
}

/// Idle load per member, and crash detection.
#[derive(Debug, Serialize)]
pub struct Detection {
    pub idle_packets_per_period: f64,
    pub idle_bytes_per_s: f64,
    /// From each crash until 99 % of the others report the member dead.
    pub crash_known_ms: Vec<Option<u64>>,
    pub false_deaths: u64,
}

#[derive(Debug, Serialize)]
struct Join {
    members: usize,
    /// From a simultaneous start until every member knows all others.
    complete_ms: Option<u64>,
    /// The growth of resident memory, per member and table entry.
    bytes_per_known_member: Option<u64>,
}

/// Counts how often a member that never stalled was declared dead.
#[derive(Debug, Serialize)]
struct Stalls {
    members: usize,
    false_deaths: u64,
    false_deaths_without_lifeguard: u64,
}

/// Runs all experiments, calling `progress` with the name of each before it starts.
///
/// # Errors
/// If the sockets cannot be opened.
pub fn run(plan: Plan, progress: impl Fn(&str)) -> io::Result<Report> {
    let environment = Environment::look();
    let sockets = (!plan.virtual_time).then(|| Loopback::bind(plan.members)).transpose()?;
    let members = plan.members.min(UNSHARED_COUNT_MAX);
    // Join runs first: later, the allocator would reuse freed memory and hide the growth.
    progress("joining");
    let join = join(members, plan.seed);
    progress("idle load and crashes");
    let detection = match sockets {
        Some(sockets) => detect(joined(sockets, plan), plan),
        None => detect(joined(VirtualNetwork::new(plan.seed), plan), plan),
    };
    progress("stalls");
    let stalls = Stalls {
        members,
        false_deaths: stall(members, plan.seed, true),
        false_deaths_without_lifeguard: stall(members, plan.seed, false),
    };
    Ok(Report {
        schema: "ringwood.bench.gossip/v1",
        environment,
        plan,
        period_ms: millis(PERIOD),
        detection,
        join,
        stalls,
    })
}

fn millis(span: Nanos) -> u64 {
    span.0 / 1_000_000
}

fn resident_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let kib = status.split_once("RssAnon:")?.1.split_whitespace().next()?;
    Some(kib.parse::<u64>().ok()? << 10)
}

fn join(members: usize, seed: u64) -> Join {
    let before = resident_bytes();
    let mut cluster = Cluster::new(VirtualNetwork::new(seed), members, seed);
    (0..members).for_each(|member| cluster.start(member));
    let time =
        cluster.run_until(TIMEOUT, |all| all.running().all(|it| it.active_count() == members));
    let growth = resident_bytes().zip(before).map(|(after, before)| after.saturating_sub(before));
    Join {
        members,
        complete_ms: time.map(millis),
        bytes_per_known_member: growth.map(|bytes| bytes / members.pow(2) as u64),
    }
}

/// A fully joined cluster that runs any gossip implementation.
pub trait Members {
    fn now(&self) -> Nanos;
    fn run(&mut self, span: Nanos);
    fn crash(&mut self, member: usize);
    /// How many running members consider this one dead.
    fn count_seeing_dead(&self, member: usize) -> usize;
    fn totals(&self) -> &Totals;
}

impl<N: Network> Members for Cluster<N> {
    fn now(&self) -> Nanos {
        self.now()
    }

    fn run(&mut self, span: Nanos) {
        self.run(span);
    }

    fn crash(&mut self, member: usize) {
        self.crash(member);
    }

    fn count_seeing_dead(&self, member: usize) -> usize {
        self.count_seeing(member, State::Dead)
    }

    fn totals(&self) -> &Totals {
        &self.totals
    }
}

/// Starts a fully joined cluster of Ringwood's gossip.
pub fn joined(network: impl Network, plan: Plan) -> impl Members {
    let mut cluster = Cluster::new(network, plan.members, plan.seed);
    cluster.start_joined();
    cluster
}

/// Measures the idle load, then crashes members one after another.
pub fn detect(mut cluster: impl Members, plan: Plan) -> Detection {
    cluster.run(IDLE_TIME);
    let rate = |total: u64, per: Nanos| {
        total as f64 / (plan.members as u64 * (IDLE_TIME.0 / per.0)) as f64
    };
    let idle = cluster.totals().clone();
    let survivor_count = plan.members - plan.crashes;
    let crash = |victim| {
        cluster.crash(victim);
        let running_count: usize = plan.members - (victim + 1 - survivor_count);
        let (needed, crashed_at) = ((running_count * 99).div_ceil(100), cluster.now());
        while cluster.count_seeing_dead(victim) < needed
            && cluster.now().since(crashed_at) < TIMEOUT
        {
            cluster.run(Nanos::from_millis(20));
        }
        let time = Some(cluster.now().since(crashed_at)).filter(|time| *time < TIMEOUT);
        cluster.run(SECOND);
        time.map(millis)
    };
    Detection {
        idle_packets_per_period: rate(idle.packets, PERIOD),
        idle_bytes_per_s: rate(idle.bytes, SECOND),
        crash_known_ms: (survivor_count..plan.members).map(crash).collect(),
        false_deaths: cluster.totals().deaths.range(..survivor_count).map(|(_, count)| count).sum(),
    }
}

/// Holds back the packets of a tenth of the members, for 1 to 10 s each.
fn stall(members: usize, seed: u64, has_lifeguard: bool) -> u64 {
    let mut cluster = Cluster::new(VirtualNetwork::new(seed), members, seed);
    cluster.has_lifeguard = has_lifeguard;
    cluster.start_joined();
    let (healthy_count, mut random) = (members - members / 10, ChaCha8Rng::seed_from_u64(seed));
    for member in healthy_count..members {
        cluster.stall(
            member,
            Stall::Packets,
            Nanos::from_millis(1_000 + random.next_u64() % 9_000),
        );
    }
    // Long enough for an unconfirmed suspicion from the end of a stall to expire.
    cluster.run(Nanos::from_millis(25_000));
    cluster.totals.deaths.range(..healthy_count).map(|(_, count)| count).sum()
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { plan, detection, join, stalls, .. } = self;
        let time = |ms: &Option<u64>| {
            ms.map_or("over a minute".into(), |ms| format!("{:.2} s", ms as f64 / 1e3))
        };
        let network = if plan.virtual_time { "in virtual time" } else { "on UDP sockets" };
        let crashes: Vec<_> = detection.crash_known_ms.iter().map(time).collect();
        writeln!(f, "{} members {network}, period {} ms", plan.members, self.period_ms)?;
        writeln!(
            f,
            "  idle, per member     {:.2} packets per period, {:.0} B/s",
            detection.idle_packets_per_period, detection.idle_bytes_per_s
        )?;
        writeln!(f, "  crash known to 99 %  {}", crashes.join(", "))?;
        writeln!(f, "  false deaths         {}", detection.false_deaths)?;
        writeln!(f, "{} members in virtual time", join.members)?;
        writeln!(f, "  all join at once     {}", time(&join.complete_ms))?;
        if let Some(bytes) = join.bytes_per_known_member {
            writeln!(f, "  memory               {bytes} B per known member")?;
        }
        writeln!(
            f,
            "  10 % stalled         {} false deaths, {} without Lifeguard",
            stalls.false_deaths, stalls.false_deaths_without_lifeguard
        )?;
        self.environment.cautions().iter().try_for_each(|it| writeln!(f, "caution: {it}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_find_each_other_over_real_sockets() {
        let mut cluster = Cluster::new(Loopback::bind(10).unwrap(), 10, 1);
        (0..10).for_each(|member| cluster.start(member));
        assert!(
            cluster
                .run_until(TIMEOUT, |all| all.running().all(|it| it.active_count() == 10))
                .is_some()
        );
    }
}
