//! Statistics of leader failover over many trials.
//!
//! A trial is an open-loop run during which the leader is lost. It yields the *gap*, the longest
//! time without an acknowledgement, and the time until another node leads, which is the election's
//! part of the gap.

use std::fmt;
use std::time::Duration;

use ringwood_core::id::Nanos;
use serde::Serialize;

use crate::environment::Environment;
use crate::histogram::micros;
use crate::workload::{Measured, Mode, Plan};

/// The report warns if the load generator was late by more than this share of a gap.
const SLIP_SHARE_MAX: f64 = 0.1;

/// A trial counts as a host stall if the disk or the generator stalled for more than this share of
/// its gap.
const STALL_SHARE_MAX: f64 = 0.5;

/// Maximum length of a histogram bar, in characters.
const BAR_SIZE_MAX: u64 = 50;

/// How the leader is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// Its process is killed. The other nodes see its connections close.
    Kill,
    /// Its process is suspended. The other nodes notice only by timeout.
    Freeze,
    /// It is silently partitioned from the other nodes, but keeps running and stays reachable for
    /// clients.
    Cut,
    /// Its disk stops completing writes, but it stays reachable for nodes and clients.
    Stall,
    /// It is asked to transfer leadership.
    Transfer,
}

impl Kind {
    /// All kinds, in the order in which they are run and reported.
    pub const ALL: [Self; 5] = [Self::Kill, Self::Freeze, Self::Cut, Self::Stall, Self::Transfer];

    /// The name used in reports.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::Freeze => "freeze",
            Self::Cut => "cut",
            Self::Stall => "stall",
            Self::Transfer => "transfer",
        }
    }
}

/// The result of one leader loss.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[expect(missing_docs, reason = "the field names include their units")]
pub struct Trial {
    pub kind: Kind,
    pub leader: String,
    /// The longest time without an acknowledgement, measured from just before the loss.
    pub gap_ms: f64,
    /// Time from the loss or transfer request until another node led; `None` if none did.
    pub leaderless_ms: Option<f64>,
    /// The shortest election timeout among the other nodes, just before.
    pub timeout_ms: f64,
    /// The load generator's maximum delay behind its schedule.
    pub slip_max_ms: f64,
    /// The slowest durable write of an independent disk probe; `None` if each node has its own
    /// disk.
    pub disk_max_ms: Option<f64>,
    pub acked: u64,
    /// Appends that failed or have an unknown outcome.
    pub errors: u64,
}

/// What the caller observed about a leader loss, in addition to the run's measurements.
#[derive(Clone, Debug)]
pub struct Loss {
    /// How the leader was lost.
    pub kind: Kind,
    /// The node that was the leader.
    pub leader: String,
    /// The shortest election timeout among the others.
    pub timeout: Nanos,
    /// Time until another node led, if one did.
    pub leaderless: Option<Nanos>,
    /// The slowest write of the disk probe, if there was one.
    pub disk_max: Option<Nanos>,
}

impl fmt::Display for Trial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "leader was {}, longest gap {:.1} ms", self.leader, self.gap_ms)?;
        match self.leaderless_ms {
            Some(_) => Ok(()),
            None => write!(f, ", no new leader was elected"),
        }
    }
}

impl Trial {
    /// Combines a loss with the measurements of the run in which it happened.
    #[must_use]
    pub fn new(loss: Loss, measured: &Measured) -> Self {
        let tally = &measured.tally;
        Self {
            kind: loss.kind,
            leader: loss.leader,
            gap_ms: millis(tally.longest_gap.span),
            leaderless_ms: loss.leaderless.map(millis),
            timeout_ms: millis(loss.timeout),
            slip_max_ms: millis(tally.slip.max()),
            disk_max_ms: loss.disk_max.map(millis),
            acked: tally.acked_count,
            errors: tally.error_count(),
        }
    }

    /// Whether a stall of the host, and not the failover, explains most of the gap.
    fn has_host_stall(&self) -> bool {
        let longest_ms = self.slip_max_ms.max(self.disk_max_ms.unwrap_or_default());
        longest_ms > self.gap_ms * STALL_SHARE_MAX
    }
}

/// The report of all trials.
#[derive(Clone, Debug, Serialize)]
#[expect(missing_docs, reason = "the field names include their units")]
pub struct Failover {
    pub schema: &'static str,
    /// Warnings about the reliability of the results.
    pub cautions: Vec<String>,
    pub rate_per_s: Option<u64>,
    pub payload: String,
    /// Duration of the load before each loss.
    pub warmup_s: f64,
    /// The delay added to each round trip between nodes.
    pub rtt_ms: f64,
    pub kinds: Vec<KindReport>,
    pub trials: Vec<Trial>,
    pub command: String,
    pub environment: Environment,
}

/// All trials of one kind.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[expect(missing_docs, reason = "the field names include their units")]
pub struct KindReport {
    pub kind: Kind,
    pub trials: u64,
    /// Number of trials in which no new leader was elected.
    pub unfollowed: u64,
    pub gap: Spans,
    /// The gaps of trials without a host stall (a disk or generator stall of over half the gap);
    /// `None` if there are no such trials.
    pub unhalted: Option<Spans>,
    /// Number of trials without a host stall.
    pub unhalted_trials: u64,
    /// Time without a leader; `None` if no trial elected a new one.
    pub leaderless: Option<Spans>,
    /// The distribution of the gaps.
    pub histogram: Vec<Bar>,
    pub errors: u64,
}

/// Percentiles of a small sample. A percentile is `None` if no sample ranks above it.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[expect(missing_docs, reason = "the field names include their units")]
pub struct Spans {
    pub p50_ms: Option<f64>,
    pub p90_ms: Option<f64>,
    pub p99_ms: Option<f64>,
    pub max_ms: f64,
}

/// A histogram bucket: the trials with a gap above the previous bucket's bound and at most
/// `up_to_ms`.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
#[expect(missing_docs, reason = "the field names include their units")]
pub struct Bar {
    pub up_to_ms: f64,
    pub trials: u64,
}

impl Failover {
    /// Summarises `trials`, which ran in this order under `plan`, with `round_trip` added between
    /// nodes.
    #[must_use]
    pub fn new(
        plan: &Plan,
        round_trip: Duration,
        trials: Vec<Trial>,
        command: String,
        environment: Environment,
    ) -> Self {
        let mut cautions = environment.cautions();
        let late = |trial: &&Trial| trial.slip_max_ms > trial.gap_ms * SLIP_SHARE_MAX;
        match trials.iter().filter(late).count() {
            0 => {}
            count => cautions.push(format!(
                "in {count} of {} trials the load generator was late by more than {} % of the \
                 gap, which suggests a host stall",
                trials.len(),
                SLIP_SHARE_MAX * 100.0
            )),
        }
        Self {
            schema: "ringwood.bench.failover/v1",
            cautions,
            rate_per_s: match plan.mode {
                Mode::Open { rate_per_s, .. } => Some(rate_per_s),
                Mode::Closed { .. } => None,
            },
            payload: plan.payload.to_string(),
            warmup_s: plan.warmup.as_secs_f64(),
            rtt_ms: round_trip.as_secs_f64() * 1e3,
            kinds: Kind::ALL
                .into_iter()
                .filter_map(|kind| KindReport::new(kind, &trials))
                .collect(),
            trials,
            command,
            environment,
        }
    }
}

impl KindReport {
    /// `None` if no trial is of this kind.
    fn new(kind: Kind, trials: &[Trial]) -> Option<Self> {
        let of_kind = || trials.iter().filter(|trial| trial.kind == kind);
        let gaps: Vec<f64> = of_kind().map(|trial| trial.gap_ms).collect();
        let unhalted = of_kind().filter(|trial| !trial.has_host_stall());
        let unhalted: Vec<f64> = unhalted.map(|trial| trial.gap_ms).collect();
        Some(Self {
            kind,
            trials: gaps.len() as u64,
            unfollowed: of_kind().filter(|trial| trial.leaderless_ms.is_none()).count() as u64,
            histogram: bars(&gaps),
            gap: Spans::of(gaps)?,
            unhalted_trials: unhalted.len() as u64,
            unhalted: Spans::of(unhalted),
            leaderless: Spans::of(of_kind().filter_map(|trial| trial.leaderless_ms).collect()),
            errors: of_kind().map(|trial| trial.errors).sum(),
        })
    }
}

impl Spans {
    /// Returns `None` if there are no samples.
    fn of(mut spans_ms: Vec<f64>) -> Option<Self> {
        spans_ms.sort_by(f64::total_cmp);
        let count = spans_ms.len();
        // Trials take seconds each, so one sample above a percentile suffices here, instead of 100.
        let percentile = |percent: usize| {
            let rank = (count * percent).div_ceil(100);
            (rank < count).then(|| spans_ms[rank - 1])
        };
        Some(Self {
            p50_ms: percentile(50),
            p90_ms: percentile(90),
            p99_ms: percentile(99),
            max_ms: *spans_ms.last()?,
        })
    }
}

/// A logarithmic histogram with ten buckets per decade from 1 ms, each about 25 % wider than the
/// last. Empty buckets at either end are omitted.
fn bars(gaps_ms: &[f64]) -> Vec<Bar> {
    let tenths = [10, 12, 16, 20, 25, 32, 40, 50, 63, 80];
    let bounds = (0..).flat_map(|power| tenths.map(|tenth| tenth * 10_u64.pow(power)));
    let mut bars = Vec::new();
    let (mut from_ms, mut left) = (0.0, gaps_ms.len() as u64);
    for up_to_ms in bounds.map(|tenth| tenth as f64 / 10.0) {
        let within = |gap: &&f64| **gap > from_ms && **gap <= up_to_ms;
        let trials = gaps_ms.iter().filter(within).count() as u64;
        if trials > 0 || !bars.is_empty() {
            bars.push(Bar { up_to_ms, trials });
        }
        left -= trials;
        if left == 0 {
            break;
        }
        from_ms = up_to_ms;
    }
    bars
}

/// Converts to milliseconds, rounded to the microsecond.
fn millis(span: Nanos) -> f64 {
    micros(span).round() / 1e3
}

impl fmt::Display for Failover {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "leader failures under {} appends/s of {}, each after {} s of warm-up",
            self.rate_per_s.unwrap_or_default(),
            self.payload,
            self.warmup_s
        )?;
        if self.rtt_ms > 0.0 {
            writeln!(f, "{} ms added to round trips between nodes", self.rtt_ms)?;
        }
        let heads = ["p50", "p90", "p99", "max"].map(|head| format!("{head:>10}"));
        writeln!(f, "{:<28}{}", "ms", heads.concat())?;
        for of_kind in &self.kinds {
            let (kind, trials) = (of_kind.kind.word(), of_kind.trials);
            writeln!(f, "{kind:<10}longest gap       {}  {trials} trials", of_kind.gap)?;
            if let Some(unhalted) = &of_kind.unhalted
                && of_kind.unhalted_trials < trials
            {
                let count = of_kind.unhalted_trials;
                writeln!(f, "{:<10}no host stall     {unhalted}  {count} trials", "")?;
            }
            if let Some(leaderless) = &of_kind.leaderless {
                writeln!(f, "{:<10}without a leader  {leaderless}", "")?;
            }
            if of_kind.unfollowed > 0 {
                let count = of_kind.unfollowed;
                writeln!(f, "{:<10}no new leader in {count} trials", "")?;
            }
        }
        for of_kind in &self.kinds {
            writeln!(f, "{}: trials by longest gap", of_kind.kind.word())?;
            let most = of_kind.histogram.iter().map(|bar| bar.trials).max();
            let scale = most.unwrap_or_default().max(BAR_SIZE_MAX);
            for Bar { up_to_ms, trials } in &of_kind.histogram {
                let size = (trials * BAR_SIZE_MAX).div_ceil(scale) as usize;
                let line = format!("  up to {up_to_ms:>5} ms {trials:>5}  {}", "#".repeat(size));
                writeln!(f, "{}", line.trim_end())?;
            }
            if of_kind.errors > 0 {
                writeln!(f, "  {} appends failed or have an unknown outcome", of_kind.errors)?;
            }
        }
        for caution in &self.cautions {
            writeln!(f, "caution: {caution}")?;
        }
        writeln!(f, "{}", self.environment)?;
        write!(f, "{}", self.command)
    }
}

impl fmt::Display for Spans {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for span in [self.p50_ms, self.p90_ms, self.p99_ms, Some(self.max_ms)] {
            match span {
                Some(span) => write!(f, "{span:>10.1}")?,
                None => write!(f, "{:>10}", format!("~{:.1}", self.max_ms))?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use ringwood_net::ring::SpinMode;

    use super::*;
    use crate::environment::tests::sample;
    use crate::payload::Payload;
    use crate::schedule::Arrivals;
    use crate::workload::DRAIN;

    fn trial(kind: Kind, gap_ms: f64) -> Trial {
        Trial {
            kind,
            leader: "node-1".into(),
            gap_ms,
            leaderless_ms: Some(gap_ms / 2.0),
            timeout_ms: 30.0,
            slip_max_ms: 0.5,
            disk_max_ms: Some(0.9),
            acked: 1_000,
            errors: 0,
        }
    }

    fn report(trials: Vec<Trial>) -> Failover {
        let plan = Plan {
            mode: Mode::Open { rate_per_s: 1_000, arrivals: Arrivals::Even },
            payload: Payload::fixed(256).unwrap(),
            seed: 1,
            warmup: Duration::from_secs(2),
            duration: Duration::from_secs(1),
            drain: DRAIN,
            log_count: 1,
            producer_count: 1,
            spin: SpinMode::Never,
        };
        let command = "ringwood bench failover --rtt 2.5ms".into();
        Failover::new(&plan, Duration::from_micros(2_500), trials, command, sample())
    }

    #[test]
    fn percentile_needs_one_trial_above_it() {
        let of = |count: u32| Spans::of((1..=count).map(f64::from).collect()).unwrap();
        assert_eq!((of(1).p50_ms, of(1).max_ms), (None, 1.0));
        assert_eq!((of(9).p50_ms, of(9).p90_ms), (Some(5.0), None));
        assert_eq!((of(10).p90_ms, of(99).p99_ms), (Some(9.0), None));
        assert_eq!((of(100).p99_ms, of(200).p99_ms), (Some(99.0), Some(198.0)));
        assert_eq!(Spans::of(Vec::new()), None);
    }

    #[test]
    fn every_gap_falls_into_one_bucket() {
        let buckets = |gaps: &[f64]| -> Vec<(f64, u64)> {
            let bars = bars(gaps).into_iter();
            bars.map(|bar| (bar.up_to_ms, bar.trials)).collect()
        };
        assert_eq!(buckets(&[]), []);
        assert_eq!(buckets(&[0.1, 1.0, 1.1]), [(1.0, 2), (1.2, 1)]);
        assert_eq!(
            buckets(&[31.0, 12.0, 16.0, 12.1]),
            [(12.0, 1), (16.0, 2), (20.0, 0), (25.0, 0), (32.0, 1)]
        );
        assert_eq!(buckets(&[2_900.0]), [(3_200.0, 1)]);
    }

    #[test]
    fn trials_with_host_stalls_are_reported_separately() {
        let mut trials = [20.0, 30.0, 25.0, 90.0, 70.0].map(|gap| trial(Kind::Kill, gap));
        (trials[3].disk_max_ms, trials[4].slip_max_ms) = (Some(80.0), 60.0);
        let report = report(trials.to_vec());
        let kill = &report.kinds[0];
        assert_eq!((kill.gap.p50_ms, kill.gap.max_ms), (Some(30.0), 90.0));
        let unhalted = kill.unhalted.expect("three trials have no stall");
        assert_eq!((unhalted.max_ms, kill.unhalted_trials), (30.0, 3));
        let text = report.to_string();
        assert!(text.contains("3 trials"), "{text}");
        let without_stalls = self::report(trials[..3].to_vec()).to_string();
        assert!(!without_stalls.contains("no host stall"), "{without_stalls}");
    }

    #[test]
    fn trials_without_a_new_leader_are_reported() {
        let mut lost = trial(Kind::Kill, 35_000.0);
        lost.leaderless_ms = None;
        let report = report(vec![lost]);
        assert_eq!(report.kinds[0].leaderless, None);
        assert_eq!(report.kinds[0].trials, 1);
        let text = report.to_string();
        assert!(!text.contains("without a leader"));
        assert!(text.contains("no new leader in 1 trials"), "{text}");
    }

    #[test]
    fn report_lists_each_kind_and_warns_of_a_late_generator() {
        let mut trials = vec![trial(Kind::Freeze, 80.0), trial(Kind::Kill, 18.0)];
        trials.push(trial(Kind::Kill, 22.5));
        trials[0].slip_max_ms = 9.0;
        let report = report(trials);
        let json = serde_json::to_value(&report).unwrap();
        assert_eq!(json["schema"], "ringwood.bench.failover/v1");
        assert_eq!(json["rtt_ms"], 2.5);
        assert_eq!(json["kinds"][0]["kind"], "kill");
        assert_eq!(json["kinds"][0]["gap"]["p50_ms"], 18.0);
        assert_eq!(json["kinds"][1]["leaderless"]["max_ms"], 40.0);
        assert_eq!(json["kinds"][2], serde_json::Value::Null);
        assert!(report.cautions[0].starts_with("in 1 of 3 trials"));
        let text = report.to_string();
        let line = |words: &str| {
            let mut lines = text.lines();
            lines.any(|line| line.split_whitespace().collect::<Vec<_>>().join(" ") == words)
        };
        assert!(line("kill longest gap 18.0 ~22.5 ~22.5 22.5 2 trials"), "{text}");
        assert!(line("without a leader ~40.0 ~40.0 ~40.0 40.0"), "{text}");
        assert!(line("2.5 ms added to round trips between nodes"), "{text}");
        assert!(line("up to 25 ms 1 #"), "{text}");
    }
}
