//! Splits append latency into stages.
//!
//! Each shard times the stages of the appends that it leads or follows.
//! This module takes the difference between node statuses from before and after a run, and
//! subtracts the stage means from the client's mean service time. The remainder includes waits in
//! the client, which `causes` explains.

use std::collections::BTreeMap;
use std::fmt;

use ringwood_core::frame::code::Stage;
use ringwood_net::client::NodeReport;
use serde::{Deserialize, Serialize};

use crate::histogram::Latencies;

/// Minimum number of appends for a stage's mean to be reported.
const COUNT_MIN: u64 = 100;

/// The leader's sequential stages. Its disk write runs in parallel with them.
const LEADER: [Stage; 3] = [Stage::LeaderTurn, Stage::Quorum, Stage::Acknowledge];
/// A follower's stages, which all fall within the leader's `Quorum` stage.
const FOLLOWER: [Stage; 3] = [Stage::FollowerTurn, Stage::FollowerDisk, Stage::FollowerAnswer];

/// The latency of one stage.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the field names include their units")]
pub struct StageSpan {
    /// Number of appends timed in this stage.
    pub count: u64,
    pub mean_us: f64,
    /// Percentiles cover the last 10 to 20 s, are accurate to 1/8, and come from the slowest node.
    pub p50_us: f64,
    pub p99_us: f64,
}

/// Append latency, split into stages.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Breakdown {
    /// The client's mean time from send to acknowledgement. Without a client, the sum of the
    /// leader's stages.
    pub service_us: f64,
    /// The stages by name: `leader_turn`, `leader_disk`, `quorum`, ...
    pub stages: BTreeMap<String, StageSpan>,
    /// Service time minus the leader's stages: client queueing, the network round trip and
    /// wake-ups.
    pub client_and_wire_us: f64,
    /// The `quorum` stage minus a follower's stages: the network between nodes and wake-ups.
    pub peer_and_wire_us: f64,
    /// The name of the longest part.
    pub longest: String,
    /// The mean duration of that part.
    pub longest_us: f64,
}

/// One node's statistics for one stage.
#[derive(Clone, Copy, Debug, Default)]
struct StageTotals {
    count: u64,
    sum_ns: u64,
    p50_ns: u64,
    p99_ns: u64,
}

impl Breakdown {
    /// Computes the breakdown between two status snapshots. `service` holds the client's service
    /// times, or is `None` if the load came from elsewhere. Returns `None` if any stage has too few
    /// samples.
    #[must_use]
    pub fn new(
        before: &[NodeReport],
        after: &[NodeReport],
        service: Option<&Latencies>,
    ) -> Option<Self> {
        let mut stages = BTreeMap::new();
        for stage in LEADER.into_iter().chain([Stage::LeaderDisk]).chain(FOLLOWER) {
            let span = StageSpan::between(stage, before, after)?;
            stages.insert(stage.word().to_owned(), span);
        }
        let sum = |parts: &[Stage]| -> f64 {
            let parts = parts.iter().map(|stage| stages[stage.word()].mean_us);
            parts.sum()
        };
        let service_us = service
            .map_or_else(|| tenth(sum(&LEADER)), |service| tenth(service.histogram().mean() / 1e3));
        let remainder = |whole: f64, part: f64| tenth((whole - part).max(0.0));
        let quorum_us = stages[Stage::Quorum.word()].mean_us;
        let client_and_wire_us = remainder(service_us, sum(&LEADER));
        let peer_and_wire_us = remainder(quorum_us, sum(&FOLLOWER));
        let mut parts =
            vec![("client_and_wire", client_and_wire_us), ("peer_and_wire", peer_and_wire_us)];
        for stage in [Stage::LeaderTurn, Stage::Acknowledge].into_iter().chain(FOLLOWER) {
            parts.push((stage.word(), stages[stage.word()].mean_us));
        }
        let longest = parts.into_iter().max_by(|a, b| a.1.total_cmp(&b.1));
        let (longest, longest_us) = longest.expect("there are parts");
        Some(Self {
            service_us,
            client_and_wire_us,
            peer_and_wire_us,
            longest: longest.into(),
            longest_us,
            stages,
        })
    }
}

/// One row of a displayed breakdown.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Part {
    pub(crate) name: &'static str,
    pub(crate) us: f64,
    /// Share of the service time.
    pub(crate) percent: f64,
    /// Indentation: 1 for the parts of `quorum`, otherwise 0.
    pub(crate) depth: usize,
}

impl Breakdown {
    /// The parts, in the order in which an append passes through them.
    pub(crate) fn parts(&self) -> Vec<Part> {
        let part = |depth, name, us| Part {
            name,
            us,
            percent: us / self.service_us.max(f64::MIN_POSITIVE) * 100.0,
            depth,
        };
        let stage = |depth, stage: Stage| {
            let span = self.stages.get(stage.word());
            part(depth, stage.word(), span.map_or(0.0, |span| span.mean_us))
        };
        let mut parts = vec![part(0, "client_and_wire", self.client_and_wire_us)];
        for of_leader in LEADER {
            parts.push(stage(0, of_leader));
            if of_leader == Stage::Quorum {
                parts.push(part(1, "peer_and_wire", self.peer_and_wire_us));
                parts.extend(FOLLOWER.map(|of_follower| stage(1, of_follower)));
            }
        }
        parts
    }
}

impl StageSpan {
    /// One stage's latency over all nodes between two snapshots. `None` if there are too few
    /// samples.
    #[must_use]
    pub fn between(stage: Stage, before: &[NodeReport], after: &[NodeReport]) -> Option<Self> {
        let (mut count, mut sum_ns) = (0, 0);
        let (mut p50_ns, mut p99_ns) = (0, 0);
        for report in after {
            let now = totals(report, stage);
            let earlier = before.iter().find(|earlier| earlier.node == report.node);
            let earlier =
                earlier.map_or_else(StageTotals::default, |earlier| totals(earlier, stage));
            // A counter that went down means that the node restarted, so count from zero.
            let earlier = match earlier.count <= now.count {
                true => earlier,
                false => StageTotals::default(),
            };
            if now.count > earlier.count {
                count += now.count - earlier.count;
                sum_ns += now.sum_ns.saturating_sub(earlier.sum_ns);
                p50_ns = p50_ns.max(now.p50_ns);
                p99_ns = p99_ns.max(now.p99_ns);
            }
        }
        (count >= COUNT_MIN).then(|| Self {
            count,
            mean_us: tenth(sum_ns as f64 / count as f64 / 1e3),
            p50_us: tenth(p50_ns as f64 / 1e3),
            p99_us: tenth(p99_ns as f64 / 1e3),
        })
    }
}

fn totals(report: &NodeReport, stage: Stage) -> StageTotals {
    let status = report.result.as_ref().ok();
    let mut stages = status.into_iter().flat_map(|status| &status.stages);
    let found = stages.find(|it| it.stage == stage.code());
    found.map_or_else(StageTotals::default, |it| StageTotals {
        count: it.count,
        sum_ns: it.sum_ns,
        p50_ns: it.p50_ns,
        p99_ns: it.p99_ns,
    })
}

pub(crate) fn tenth(value: f64) -> f64 {
    (value * 10.0).round() / 10.0
}

impl fmt::Display for Breakdown {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let quorum = &self.stages[Stage::Quorum.word()];
        writeln!(
            f,
            "latency breakdown, mean us of {} appends; longest: {}",
            quorum.count, self.longest
        )?;
        for part in self.parts() {
            let name = format!("{:1$}{2}", "", part.depth * 2, part.name);
            writeln!(f, "  {name:<20}{:>9.1} {:>4.0} %", part.us, part.percent)?;
        }
        let disk = self.stages[Stage::LeaderDisk.word()].mean_us;
        write!(f, "  leader_disk, in parallel with quorum: {disk:.1} us")
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use ringwood_core::frame::client::StageStatus;
    use ringwood_core::id::{Nanos, NodeId};
    use ringwood_net::client::Status;

    use super::*;

    /// A node's status, from `(stage, sample count, microseconds per sample)` entries.
    fn node(id: u64, stages: &[(Stage, u64, u64)]) -> NodeReport {
        let stages = stages.iter().map(|&(stage, count, us)| StageStatus {
            count,
            sum_ns: count * us * 1_000,
            p50_ns: us * 1_000,
            p99_ns: us * 2_000,
            stage: stage.code(),
        });
        let status = Status { stages: stages.collect(), ..Status::default() };
        NodeReport {
            node: Some(NodeId(id)),
            name: format!("node-{id}"),
            address: String::new(),
            result: Ok(Box::new(status)),
        }
    }

    fn leader(count: u64) -> NodeReport {
        node(
            1,
            &[
                (Stage::LeaderTurn, count, 10),
                (Stage::LeaderDisk, count, 250),
                (Stage::Quorum, count, 300),
                (Stage::Acknowledge, count, 5),
            ],
        )
    }

    fn follower(id: u64, count: u64, disk_us: u64) -> NodeReport {
        node(
            id,
            &[
                (Stage::FollowerTurn, count, 20),
                (Stage::FollowerDisk, count, disk_us),
                (Stage::FollowerAnswer, count, 4),
            ],
        )
    }

    fn service(us: u64) -> Latencies {
        let mut service = Latencies::default();
        service.record_many(Nanos(us * 1_000), 1_000);
        service
    }

    pub(crate) fn sample() -> Breakdown {
        let after = [leader(1_000), follower(2, 1_000, 220)];
        Breakdown::new(&[], &after, Some(&service(400))).expect("enough samples")
    }

    #[test]
    fn parts_add_up_to_the_service_time() {
        let before = [leader(1_000), follower(2, 5_000, 900), follower(3, 1_000, 200)];
        // Node 2 has restarted, which reset its counters.
        let after = [leader(2_000), follower(2, 1_000, 240), follower(3, 2_000, 200)];
        let breakdown =
            Breakdown::new(&before, &after, Some(&service(400))).expect("enough samples");
        assert_eq!(breakdown.stages["quorum"].count, 1_000);
        assert_eq!(breakdown.stages["follower_disk"].mean_us, 220.0);
        assert_eq!(breakdown.stages["follower_disk"].p99_us, 480.0);
        assert!((breakdown.service_us - 400.0).abs() < 1.0);
        let remainder = breakdown.service_us - 315.0;
        assert!((breakdown.client_and_wire_us - remainder).abs() < 0.2, "{breakdown:?}");
        assert_eq!(breakdown.peer_and_wire_us, 300.0 - 244.0);
        assert_eq!((&*breakdown.longest, breakdown.longest_us), ("follower_disk", 220.0));
        let page = breakdown.to_string();
        assert!(page.contains("mean us of 1000 appends"), "{page}");
        assert!(page.contains("    follower_disk         220.0   55 %"), "{page}");
        let others = Breakdown::new(&before, &after, None).expect("enough samples");
        assert_eq!((others.service_us, others.client_and_wire_us), (315.0, 0.0));
    }

    #[test]
    fn too_few_samples_give_no_breakdown() {
        let before = [leader(1_000), follower(2, 1_000, 200)];
        let after = [leader(1_099), follower(2, 2_000, 200)];
        assert_eq!(Breakdown::new(&before, &after, Some(&service(400))), None);
        let after = [leader(2_000)];
        assert_eq!(Breakdown::new(&[], &after, Some(&service(400))), None);
    }
}
