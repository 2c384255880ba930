//! Runs the rounds of a comparison: the floor, Ringwood, the other system, Ringwood, the floor.
//! Machine noise affects a whole round, so its ratios are more stable than absolute values.
//!
//! Both clusters run throughout, and one is idle while the other is loaded.

use std::fs::File;
use std::path::PathBuf;
use std::time::Duration;

use ringwood_bench::environment::Environment;
use ringwood_bench::floor::{self, FloorOptions};
use ringwood_bench::histogram::{Latencies, Share, micros};
use ringwood_bench::payload::Payload;
use ringwood_bench::report::Report;
use ringwood_bench::target::Target;
use ringwood_bench::workload::{self, Mode, Plan};
use ringwood_net::ring::SpinMode;
use rustix::fs::syncfs;
use serde::Serialize;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::RECORD_SIZE;
use crate::failure::{Failure, io};

/// A round is excluded if the floor changes by more than this factor during it.
const FLOOR_DRIFT_MAX: f64 = 1.25;

/// The same limit for Ringwood's results before and after the other system. It catches a
/// disturbance between the two floor measurements. Undisturbed rounds differ by a factor of up to
/// 1.25.
const RINGWOOD_DRIFT_MAX: f64 = 1.5;

/// Warm-up of the other system before the first round, for JIT compilation.
const JIT_WARMUP: Duration = Duration::from_secs(5);

/// The unmeasured start of each load.
const WARMUP: Duration = Duration::from_secs(1);

/// Idle time after a load, for the system to finish its deferred work.
const SETTLE_TIME: Duration = Duration::from_secs(1);

/// How long the last appends are waited for.
const DRAIN: Duration = Duration::from_secs(10);

/// How to load each system, and how often.
#[derive(Clone, Debug)]
pub(crate) struct Loads {
    /// Where the floor is measured: on the disk of all nodes.
    pub(crate) dir: PathBuf,
    /// Number of valid rounds wanted. Up to twice as many are run.
    pub(crate) round_count: usize,
    /// Records in flight for the throughput load. The latency load has one.
    pub(crate) window: usize,
    /// Logs, appended to in turn.
    pub(crate) log_count: usize,
    /// How long each load is measured.
    pub(crate) duration: Duration,
}

/// The results of one round.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Round {
    /// The floor before and after the round.
    pub(crate) floor_us: [f64; 2],
    /// Ringwood's results before and after the other system.
    pub(crate) ringwood: [Measurement; 2],
    pub(crate) rival: Measurement,
    /// Why the round is excluded, if it is.
    #[serde(rename = "doubt")]
    pub(crate) exclusion: Option<String>,
}

/// One system's results for the latency load and the throughput load.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Measurement {
    /// The median latency with one append in flight.
    pub(crate) p50_us: f64,
    /// The throughput with the full window in flight.
    pub(crate) appends_per_s: f64,
    /// Unacknowledged appends of both loads.
    pub(crate) failed: u64,
    /// The CPU share of the generator and client thread during the throughput load.
    pub(crate) client_busy: f64,
    /// The latencies with one append in flight.
    #[serde(skip)]
    pub(crate) latencies: Latencies,
}

impl Loads {
    /// Runs rounds until `round_count` are valid, or twice that many have run.
    pub(crate) async fn run_rounds(
        &self,
        ringwood: &impl Target,
        rival: &impl Target,
    ) -> Result<Vec<Round>, Failure> {
        let warmup = Self { duration: JIT_WARMUP, ..self.clone() };
        warmup.load(rival, self.window).await?;
        let mut rounds: Vec<Round> = Vec::new();
        let mut before = self.floor().await?;
        let counted =
            |rounds: &[Round]| rounds.iter().filter(|round| round.exclusion.is_none()).count();
        while counted(&rounds) < self.round_count && rounds.len() < 2 * self.round_count {
            let first = self.measurement(ringwood).await?;
            let between = self.measurement(rival).await?;
            let second = self.measurement(ringwood).await?;
            let after = self.floor().await?;
            let round = Round::new([before, after], [first, second], between);
            eprintln!("  round {}: {}", rounds.len() + 1, round.line());
            rounds.push(round);
            before = after;
        }
        Ok(rounds)
    }

    /// Measures the floor on another thread, so that the clients keep sending their heartbeats.
    async fn floor(&self) -> Result<f64, Failure> {
        let options =
            FloorOptions { round_count: 5, sample_count: 300, ..FloorOptions::new(&self.dir) };
        let measured = spawn_blocking(move || floor::measure(&options)).await;
        Ok(micros(measured.expect("the blocking task does not panic")?.floor))
    }

    async fn measurement(&self, target: &impl Target) -> Result<Measurement, Failure> {
        let (alone, latencies) = self.load(target, 1).await?;
        let (many, _) = self.load(target, self.window).await?;
        self.settle().await?;
        Ok(Measurement {
            p50_us: latencies.at(Share::P50).map_or(f64::NAN, micros),
            appends_per_s: many.acked_per_s,
            failed: alone.errors + many.errors,
            client_busy: many.generator.busy_share,
            latencies,
        })
    }

    /// Pauses and flushes the page cache, so that deferred writes do not fall into the next
    /// measurement.
    async fn settle(&self) -> Result<(), Failure> {
        sleep(SETTLE_TIME).await;
        let dir = File::open(&self.dir).map_err(io(self.dir.display().to_string()))?;
        let synced = spawn_blocking(move || syncfs(dir)).await;
        let synced = synced.expect("the blocking task does not panic");
        synced.map_err(|errno| io("syncing the file system")(errno.into()))
    }

    async fn load(
        &self,
        target: &impl Target,
        concurrency: usize,
    ) -> Result<(Report, Latencies), Failure> {
        let plan = Plan {
            mode: Mode::closed(concurrency),
            payload: Payload::fixed(RECORD_SIZE).expect("a small record"),
            seed: 1,
            warmup: WARMUP,
            duration: self.duration,
            drain: DRAIN,
            log_count: self.log_count,
            producer_count: 1,
            spin: SpinMode::default(),
        };
        let measured = workload::run(target, &plan).await.map_err(io("a load"))?;
        let logs = vec![String::new(); self.log_count];
        let report = Report::new(&plan, &logs, &measured, String::new(), Environment::look());
        Ok((report, measured.tally.response))
    }
}

impl Round {
    fn new(floor_us: [f64; 2], ringwood: [Measurement; 2], rival: Measurement) -> Self {
        let [before, after] = floor_us;
        let failed =
            rival.failed + ringwood.iter().map(|measurement| measurement.failed).sum::<u64>();
        let [p50_before, p50_after] = ringwood.each_ref().map(|measurement| measurement.p50_us);
        let [rate_before, rate_after] =
            ringwood.each_ref().map(|measurement| measurement.appends_per_s);
        let exclusion = if drift(before, after) > FLOOR_DRIFT_MAX {
            Some(format!("the floor moved from {before:.0} to {after:.0} us"))
        } else if failed > 0 {
            Some(format!("{failed} appends were not acknowledged"))
        } else if drift(p50_before, p50_after) > RINGWOOD_DRIFT_MAX {
            Some(format!("ringwood's p50 moved from {p50_before:.0} to {p50_after:.0} us"))
        } else if drift(rate_before, rate_after) > RINGWOOD_DRIFT_MAX {
            Some(format!("ringwood's rate moved from {rate_before:.0} to {rate_after:.0} a second"))
        } else {
            None
        };
        Self { floor_us, ringwood, rival, exclusion }
    }

    /// The mean of a metric over Ringwood's two measurements.
    pub(crate) fn ringwood(&self, figure: impl Fn(&Measurement) -> f64) -> f64 {
        self.ringwood.iter().map(figure).sum::<f64>() / self.ringwood.len() as f64
    }

    fn line(&self) -> String {
        let [p50, rate] = [
            |measurement: &Measurement| measurement.p50_us,
            |measurement: &Measurement| measurement.appends_per_s,
        ];
        format!(
            "ringwood {:.0} us, {:.0}/s; rival {:.0} us, {:.0}/s{}",
            self.ringwood(p50),
            self.ringwood(rate),
            p50(&self.rival),
            rate(&self.rival),
            self.exclusion
                .as_ref()
                .map_or(String::new(), |exclusion| format!("; not counted: {exclusion}"))
        )
    }
}

/// The ratio of the larger value to the smaller.
fn drift(before: f64, after: f64) -> f64 {
    before.max(after) / before.min(after)
}

#[cfg(test)]
pub(crate) mod tests {
    use ringwood_core::id::Nanos;

    use super::*;

    /// A measurement with `appends_per_s` samples of `p50_us` each.
    pub(crate) fn measurement(p50_us: u64, appends_per_s: f64) -> Measurement {
        let mut latencies = Latencies::default();
        (0..appends_per_s as u64).for_each(|_| latencies.record(Nanos(p50_us * 1_000)));
        Measurement { p50_us: p50_us as f64, appends_per_s, failed: 0, client_busy: 0.5, latencies }
    }

    #[test]
    fn rounds_with_drift_or_failed_appends_are_excluded() {
        let ringwood = || [measurement(100, 60.0), measurement(150, 40.0)];
        let round = |floor_us, failed| {
            let rival = Measurement { failed, ..measurement(2, 1.0) };
            Round::new(floor_us, ringwood(), rival).exclusion
        };
        assert_eq!(round([400.0, 500.0], 0), None);
        assert_eq!(round([500.0, 400.0], 0), None);
        let drift = round([400.0, 501.0], 0).expect("the floor drifted");
        assert_eq!(drift, "the floor moved from 400 to 501 us");
        assert!(round([501.0, 400.0], 0).is_some());
        let lost = round([400.0, 400.0], 3).expect("appends failed");
        assert_eq!(lost, "3 appends were not acknowledged");

        let disturbed = |second| {
            let ringwood = [measurement(100, 60.0), second];
            let round = Round::new([400.0; 2], ringwood, measurement(2, 1.0));
            round.exclusion.expect("Ringwood's results drifted")
        };
        assert_eq!(disturbed(measurement(151, 60.0)), "ringwood's p50 moved from 100 to 151 us");
        assert_eq!(
            disturbed(measurement(100, 91.0)),
            "ringwood's rate moved from 60 to 91 a second"
        );
    }
}
