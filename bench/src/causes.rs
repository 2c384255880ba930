//! Names the causes of append latency, for all appends and for the slowest 1 %.
//!
//! Leaders total the parts of every append by its latency. The client adds what it can measure itself: its
//! own lateness, and a round trip. The rest of the client's latency is `unexplained`.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use ringwood_core::id::{Nanos, NodeId};
use ringwood_core::shard::observe::{Part, Timings};
use ringwood_net::client::{Client, NodeReport};
use ringwood_net::clock;
use serde::{Deserialize, Serialize};

use crate::breakdown::{Breakdown, tenth};
use crate::histogram::{Latencies, Share};
use crate::tally::Tally;

/// With fewer appends, the slowest 1 % has none.
const COUNT_MIN: f64 = 100.0;

/// Round trips are timed until either limit is reached.
const ROUND_TRIP_COUNT: usize = 200;
const ROUND_TRIP_TIME: Duration = Duration::from_millis(200);

/// What the nodes have measured since they started.
#[derive(Debug, Default)]
pub struct Snapshot {
    pub statuses: Vec<NodeReport>,
    timings: BTreeMap<NodeId, Timings>,
}

impl Snapshot {
    /// Asks every node.
    pub async fn take(client: &Client) -> Self {
        let (statuses, timings) = tokio::join!(client.status(), client.timings());
        Self { statuses, timings }
    }

    fn name(&self, node: NodeId) -> String {
        let status = self.statuses.iter().find(|it| it.node == Some(node));
        status.map_or_else(|| node.0.to_string(), |it| it.name.clone())
    }
}

/// The median round trip to a log's leader, if it has one.
pub async fn round_trip(client: &Client, log: &str) -> Option<Nanos> {
    let (group, started) = (client.log_id(log)?, clock::now());
    let mut round_trips = Latencies::default();
    for _ in 0..ROUND_TRIP_COUNT {
        let sent_at = clock::now();
        // The leader answers immediately, without disk I/O.
        client.recent_ends(group).await.ok()?;
        round_trips.record(clock::now().since(sent_at));
        let is_late = Duration::from_nanos(clock::now().since(started).0) > ROUND_TRIP_TIME;
        // The first round trip may have had to connect.
        if is_late && round_trips.count() >= 3 {
            break;
        }
    }
    round_trips.at(Share::P50)
}

/// Where the time of a run's appends went.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Causes {
    /// All appends.
    pub all: Split,
    /// The slowest 1 % of them.
    pub slowest: Split,
}

/// The mean latency of some appends, in parts that do not overlap.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Split {
    /// The sum of the parts.
    pub mean_us: f64,
    /// In the order in which an append passes through them. Empty parts are left out.
    pub parts: Vec<Cause>,
}

/// One part of a latency.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Cause {
    /// Such as `follower_disk`.
    pub part: String,
    /// The node that the appends waited for, if they waited for one.
    pub node: Option<String>,
    /// The mean per append.
    pub us: f64,
}

/// Nanoseconds per append, by part and node.
type Means = BTreeMap<(Part, Option<NodeId>), f64>;

impl Causes {
    /// Explains the appends between two snapshots. `tally` is `None` if the load came from elsewhere.
    /// Returns `None` if too few were timed.
    #[must_use]
    pub fn new(
        before: &Snapshot,
        after: &Snapshot,
        tally: Option<&Tally>,
        round_trip: Option<Nanos>,
    ) -> Option<Self> {
        let mut timings = after.timings.clone();
        // The totals of a node that did not answer before would include earlier loads.
        timings.retain(|node, own| before.timings.get(node).map(|it| own.subtract(it)).is_some());
        let split = |share: f64| {
            let mut means = slowest_means(&timings, share)?;
            let [response, service, slip] = tally.map_or([0.0; 3], |it| {
                [&it.response, &it.service, &it.slip].map(|it| slowest_mean(it, share))
            });
            let mut rest = (response - means.values().sum::<f64>()).max(0.0);
            let mut take = |most: f64| {
                let taken = most.clamp(0.0, rest);
                rest -= taken;
                taken
            };
            let wire = take(round_trip.map_or(0.0, |it| it.0 as f64));
            let late = take(slip);
            // The client's queue was full, so it did not accept these records yet.
            *means.entry((Part::Queued, None)).or_default() += take(response - service - slip);
            let of_nodes = means
                .into_iter()
                .map(|((part, node), ns)| (part.word(), node.map(|it| after.name(it)), ns));
            let parts = [("client_late", None, late), ("client_and_wire", None, wire)];
            let parts = parts.into_iter().chain(of_nodes);
            Some(Split::new(parts.chain([("unexplained", None, rest)])))
        };
        Some(Self { all: split(1.0)?, slowest: split(0.01)? })
    }

    /// The breakdown by stage. It sees no wait in the client, so its longest part comes from `causes`.
    #[must_use]
    pub fn breakdown(
        causes: Option<&Self>,
        before: &Snapshot,
        after: &Snapshot,
        tally: Option<&Tally>,
    ) -> Option<Breakdown> {
        let service = tally.map(|it| &it.service);
        let mut breakdown = Breakdown::new(&before.statuses, &after.statuses, service)?;
        if let Some(Cause { part, us, .. }) = causes.map(|it| it.all.longest()) {
            (breakdown.longest, breakdown.longest_us) = (part, us);
        }
        Some(breakdown)
    }
}

/// The parts of the slowest `share` of the leaders' appends.
fn slowest_means(timings: &BTreeMap<NodeId, Timings>, share: f64) -> Option<Means> {
    let tables = timings.iter().flat_map(|(leader, timings)| {
        timings.tables.iter().map(move |(node, rows)| (*leader, *node, rows))
    });
    let row_count = tables.clone().map(|it| it.2.len()).max()?;
    let rows_at = |at: usize| tables.clone().filter_map(move |it| Some((it, it.2.get(at)?)));
    let count_at = |at: usize| rows_at(at).map(|(_, row)| row.0 as f64).sum::<f64>();
    let count: f64 = (0..row_count).map(count_at).sum();
    let (mut means, mut wanted) = (Means::new(), count * share);
    for at in (0..row_count).rev() {
        // A row without appends can still hold the waits that a stall has caused.
        let weight = (wanted / count_at(at).max(f64::MIN_POSITIVE)).min(1.0);
        wanted -= weight * count_at(at);
        for ((leader, node, _), (_, sums)) in rows_at(at) {
            for (part, sum) in Part::ALL.into_iter().zip(sums) {
                let node = match part {
                    Part::Queued => None,
                    Part::Election | Part::Backpressure | Part::LeaderTurn | Part::LeaderDisk => {
                        Some(leader)
                    }
                    _ => Some(node),
                };
                *means.entry((part, node)).or_default() += weight * *sum as f64 / (count * share);
            }
        }
    }
    (count >= COUNT_MIN).then_some(means)
}

/// The mean of the slowest `share` of the samples, in nanoseconds.
fn slowest_mean(latencies: &Latencies, share: f64) -> f64 {
    let count = latencies.count() as f64;
    let (mut skipped, mut sum) = (count * (1.0 - share), 0.0);
    for (span, count) in latencies.counts() {
        let left_out = skipped.min(count as f64);
        skipped -= left_out;
        sum += (count as f64 - left_out) * span.0 as f64;
    }
    sum / (count * share).max(f64::MIN_POSITIVE)
}

impl Split {
    fn new<'a>(parts_ns: impl Iterator<Item = (&'a str, Option<String>, f64)>) -> Self {
        let parts =
            parts_ns.map(|(part, node, ns)| Cause { part: part.into(), node, us: tenth(ns / 1e3) });
        let parts: Vec<Cause> = parts.filter(|it| it.us > 0.0).collect();
        Self { mean_us: tenth(parts.iter().map(|it| it.us).sum()), parts }
    }

    /// The longest part, over all nodes. Its `node` lists those with at least a quarter of its time.
    #[must_use]
    pub fn longest(&self) -> Cause {
        let of = |part: &str| Vec::from_iter(self.parts.iter().filter(|it| it.part == part));
        let sum = |part: &str| of(part).iter().map(|it| it.us).sum::<f64>();
        let parts = self.parts.iter().map(|it| it.part.as_str());
        let part = parts.max_by(|a, b| sum(a).total_cmp(&sum(b)));
        let part = part.unwrap_or("unexplained");
        let most = of(part).iter().map(|it| it.us).fold(0.0, f64::max);
        let large = of(part).into_iter().filter(|it| it.us >= most.min(sum(part) / 4.0));
        let nodes = Vec::from_iter(large.filter_map(|it| it.node.as_deref()));
        Cause {
            part: part.into(),
            node: (!nodes.is_empty()).then(|| nodes.join(", ")),
            us: tenth(sum(part)),
        }
    }

    /// The share of the mean that this many microseconds are, in percent.
    #[must_use]
    pub fn percent(&self, us: f64) -> f64 {
        us / self.mean_us.max(f64::MIN_POSITIVE) * 100.0
    }

    /// The time of the part with this label.
    pub(crate) fn us_of(&self, label: &str) -> f64 {
        let part = self.parts.iter().find(|it| it.to_string() == label);
        part.map_or(0.0, |it| it.us)
    }
}

/// For a run without causes. The `quorum` stage is replaced by its parts.
impl From<&Breakdown> for Split {
    fn from(breakdown: &Breakdown) -> Self {
        let parts = breakdown.parts().into_iter().filter(|it| it.name != "quorum");
        Self::new(parts.map(|it| (it.name, None, it.us * 1e3)))
    }
}

/// The labels of the parts of all splits, each once.
pub(crate) fn labels<'a>(splits: impl Iterator<Item = &'a Split>) -> Vec<String> {
    let mut labels: Vec<String> = Vec::new();
    for split in splits {
        let mut at = 0;
        for label in split.parts.iter().map(Cause::to_string) {
            at = 1 + labels.iter().position(|it| *it == label).unwrap_or_else(|| {
                labels.insert(at, label);
                at
            });
        }
    }
    labels
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.node {
            Some(node) => write!(f, "{} ({node})", self.part),
            None => write!(f, "{}", self.part),
        }
    }
}

impl fmt::Display for Causes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let splits = [&self.all, &self.slowest];
        let heading = "latency breakdown, mean us";
        writeln!(f, "{heading:<30}{:>17}{:>17}", "all appends", "slowest 1 %")?;
        for label in labels(splits.into_iter()) {
            write!(f, "  {label:<28}")?;
            for split in splits {
                let us = split.us_of(&label);
                write!(f, "{us:>11.1}{:>4.0} %", split.percent(us))?;
            }
            writeln!(f)?;
        }
        let [all, slowest] = splits.map(Split::longest);
        write!(f, "longest: {all}; in the slowest 1 %: {slowest}")
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::schedule::Window;

    /// A row, the node that completed the majority, a count, and the parts in us.
    type Entry<'a> = (usize, u64, u64, &'a [(Part, u64)]);

    /// Node 1 leads.
    fn snapshot(entries: &[Entry<'_>]) -> Snapshot {
        let mut timings = Timings::default();
        for &(at, node, count, parts) in entries {
            let rows = timings.tables.entry(NodeId(node)).or_default();
            rows.resize(rows.len().max(at + 1), Default::default());
            rows[at].0 += count;
            for &(part, us) in parts {
                rows[at].1[part as usize] += count * us * 1_000;
            }
        }
        Snapshot { statuses: Vec::new(), timings: [(NodeId(1), timings)].into() }
    }

    /// Each entry has a count, and the slip and the service time in us.
    fn tally(entries: &[(u64, u64, u64)]) -> Tally {
        let window = Window::new(Nanos(0), Duration::ZERO, Duration::from_secs(1));
        let mut tally = Tally::new(window, 1);
        for &(count, slip, service) in entries {
            let us = |us: u64| Nanos(us * 1_000);
            tally.slip.record_many(us(slip), count);
            tally.service.record_many(us(service), count);
            tally.response.record_many(us(slip + service), count);
        }
        tally
    }

    const USUAL: &[(Part, u64)] = &[(Part::LeaderTurn, 100), (Part::FollowerDisk, 800)];

    fn causes(after: &Snapshot, tally: &Tally) -> Causes {
        Causes::new(&snapshot(&[]), after, Some(tally), Some(Nanos(100_000))).unwrap()
    }

    pub(crate) fn sample() -> Causes {
        let stall = &[(Part::LeaderTurn, 100), (Part::PeerAndWire, 19_800)];
        let after = snapshot(&[(3, 2, 990, USUAL), (9, 3, 10, stall)]);
        causes(&after, &tally(&[(990, 0, 1_000), (10, 0, 20_000)]))
    }

    #[test]
    fn the_slowest_appends_have_a_cause_of_their_own() {
        let causes = sample();
        assert_eq!(causes.all.longest().to_string(), "follower_disk (2)");
        assert_eq!(causes.slowest.longest().to_string(), "peer_and_wire (3)");
        assert!((causes.all.mean_us - 1_190.0).abs() < 2.0, "{causes}");
        assert!((causes.slowest.mean_us - 20_000.0).abs() < 20.0, "{causes}");
        let row = "  peer_and_wire (3)                 198.0  17 %    19800.0  99 %";
        assert!(causes.to_string().contains(row), "{causes}");
    }

    #[test]
    fn only_measured_time_is_charged_to_the_client() {
        let after = snapshot(&[(3, 2, 1_000, USUAL)]);
        let late = causes(&after, &tally(&[(900, 0, 1_000), (100, 50_000, 1_000)]));
        assert_eq!(late.slowest.longest().to_string(), "client_late");
        let lost = causes(&after, &tally(&[(900, 0, 1_000), (100, 0, 51_000)]));
        for split in [lost.all, lost.slowest] {
            assert_eq!(split.longest().to_string(), "unexplained");
            assert_eq!(split.us_of("client_and_wire"), 100.0);
        }
    }

    #[test]
    fn earlier_appends_and_nodes_without_a_first_snapshot_do_not_count() {
        let stall: Entry<'_> = (9, 2, 500, &[(Part::FollowerTurn, 20_000)]);
        let after = snapshot(&[stall, (3, 2, 100, USUAL)]);
        let causes = Causes::new(&snapshot(&[stall]), &after, None, None).unwrap();
        assert_eq!((causes.all.mean_us, causes.slowest.mean_us), (900.0, 900.0));
        assert_eq!(Causes::new(&Snapshot::default(), &after, None, None), None);
        assert_eq!(Causes::new(&after, &after, None, None), None);
    }
}
