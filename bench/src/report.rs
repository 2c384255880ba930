//! `Report`: a run's results, environment and validity. The `text` module formats it as text.
//!
//! In JSON, the top-level percentiles are numbers whenever any append was acknowledged, and
//! `few_samples` names those with too few samples. In the nested histograms, such percentiles are
//! null. Fields are only ever added.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::breakdown::Breakdown;
use crate::environment::Environment;
use crate::histogram::{Quantile, Share, Summary, micros};
use crate::intervals::Interval;
use crate::reading::Reading;
use crate::schedule::Arrivals;
use crate::workload::{Measured, Mode, Plan};

/// The `durability` of a run over the Kafka protocol. What it guarantees depends on the broker.
pub(crate) const KAFKA_DURABILITY: &str = "acks=all";

/// The caution of a run whose `leader_changes` has no meaning.
pub(crate) const LEADERS_UNKNOWN: &str =
    "leader changes were not counted, because no broker named the leaders";

/// A run is invalid if the acknowledged rate is below this share of the offered rate.
const ACHIEVED_MIN: f64 = 0.999;

/// The report warns if the p99 of the generator's slip exceeds this share of the response's p99.
const SLIP_SHARE_MAX: f64 = 0.1;

/// Starts every statement about the generator's slip.
pub(crate) const LATE: &str = "the load generator was late";

/// Is part of every statement about records that readers have missed.
pub(crate) const UNDELIVERED: &str = "acknowledged records never reached";

/// A run is invalid if the generator's thread is busier than this, because it then limits the rate.
pub(crate) const BUSY_SHARE_MAX: f64 = 0.9;

/// The report warns of no steady state if the medians of the run's halves differ by more than this
/// factor.
const HALVES_P50_FACTOR_MAX: f64 = 1.25;

/// The same limit for p99, which is noisier.
const HALVES_P99_FACTOR_MAX: f64 = 1.5;

/// The same limit for the number of acknowledged appends. In an open loop, the schedule fixes that
/// number.
const HALVES_ACKED_FACTOR_MAX: f64 = 1.1;

/// The report warns if steal time exceeds this share.
const STOLEN_SHARE_MAX: f64 = 0.01;

/// The results of one run.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the field names include their units")]
pub struct Report {
    pub schema: String,
    /// Why the run is invalid; `None` if it is valid.
    pub invalid: Option<String>,
    /// Warnings that do not invalidate the run.
    pub cautions: Vec<String>,
    pub mode: String,
    pub rate_per_s: Option<u64>,
    /// The arrival pattern: "even", "poisson, seed N" or "bursts of N". A closed loop has one only
    /// with bursts.
    pub arrivals: Option<String>,
    /// The rate actually scheduled in the window. Random arrivals make it differ slightly from
    /// `rate_per_s`.
    pub offered_per_s: Option<f64>,
    pub concurrency: Option<usize>,
    pub logs: Vec<String>,
    /// The mean size of the acknowledged records.
    pub payload_bytes: u64,
    /// The record size or its distribution, as text.
    pub payload: String,
    pub producers: usize,
    /// The seed of all random choices.
    pub seed: u64,
    pub warmup_s: f64,
    pub duration_s: f64,
    /// The durability of an acknowledged append.
    pub durability: String,
    pub planned: u64,
    pub sent: u64,
    pub acked: u64,
    pub acked_per_s: f64,
    pub bytes_per_s: f64,
    pub p50_us: Option<f64>,
    pub p90_us: Option<f64>,
    pub p99_us: Option<f64>,
    pub p999_us: Option<f64>,
    pub max_us: Option<f64>,
    /// The p99 of the generator's delay behind its schedule. Response times include this delay.
    pub slip_p99_us: Option<f64>,
    /// The names of the percentile fields that have too few samples to be reliable.
    pub few_samples: Vec<String>,
    pub errors: u64,
    /// Error counts by cause: "unknown", or the reason why an append was not committed.
    pub errors_by: BTreeMap<String, u64>,
    pub leader_changes: u64,
    pub longest_gap_ms: f64,
    /// The start of the longest gap, in seconds from the start of the measurement window.
    pub longest_gap_at_s: f64,
    /// Results for the appends scheduled in the first and in the second half of the window.
    pub halves: [Half; 2],
    /// Response time: from the scheduled time to the acknowledgement.
    pub response: Summary,
    /// Service time: from the actual send to the acknowledgement.
    pub service: Summary,
    /// Slip: from the scheduled time to the actual send, without waits for backpressure.
    pub slip: Summary,
    /// Latency by stage, as the nodes report it; `None` if they sampled too few appends.
    pub breakdown: Option<Breakdown>,
    /// The totals of concurrent readers, if there were any.
    pub readers: Option<Reading>,
    pub generator: Generator,
    /// Steal time, as a share of the machine's non-idle CPU time.
    #[serde(default)]
    pub stolen_share: f64,
    pub command: String,
    pub environment: Environment,
    /// The distribution of response times.
    #[serde(default)]
    pub distribution: Vec<Quantile>,
    /// Response times per time interval.
    #[serde(default)]
    pub intervals: Vec<Interval>,
}

/// Results for one half of a run. If the halves differ, the run did not reach a steady state.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the field names include their units")]
pub struct Half {
    pub acked: u64,
    /// Response time percentiles; `None` if too few samples lie above them.
    pub p50_us: Option<f64>,
    pub p99_us: Option<f64>,
}

/// The CPU usage of the load generator.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Generator {
    /// CPU time of the thread that runs the generator and the client, including warm-up and drain.
    pub cpu_s: f64,
    /// That CPU time as a share of the elapsed time.
    pub cpu_share: f64,
    /// The same share without the time spent spinning.
    pub busy_share: f64,
    /// CPU time for each append, client included.
    pub cpu_us_per_append: Option<f64>,
}

impl Report {
    /// Builds the report for a run of `plan` on `logs`, and checks its validity.
    #[must_use]
    pub fn new(
        plan: &Plan,
        logs: &[String],
        measured: &Measured,
        command: String,
        environment: Environment,
    ) -> Self {
        assert_eq!(logs.len(), plan.log_count, "each log needs a name");
        let tally = &measured.tally;
        let response = &tally.response;
        let at = |share| response.at(share).map(micros);
        let acked_per_s = tenth(acked_per_s(plan.mode, measured));
        let (mode, rate_per_s, arrivals, concurrency) = match plan.mode {
            Mode::Open { rate_per_s, arrivals } => {
                ("open", Some(rate_per_s), Some(arrivals.to_string()), None)
            }
            Mode::Closed { concurrency, burst_size: 1 } => {
                ("closed", None, None, Some(concurrency))
            }
            Mode::Closed { concurrency, burst_size: size } => {
                let bursts = Arrivals::Bursts { size: size as u64 };
                ("closed", None, Some(bursts.to_string()), Some(concurrency))
            }
        };
        let duration = measured.window.duration();
        let offered_per_s = measured.planned_count as f64 / duration.as_secs_f64();
        let payload_mean = tally.acked_bytes as f64 / tally.acked_count.max(1) as f64;
        let shares = [
            ("p50_us", Share::P50),
            ("p90_us", Share::P90),
            ("p99_us", Share::P99),
            ("p999_us", Share::P999),
        ];
        let few = shares.iter().filter(|(_, share)| response.percentile(*share).is_none());
        let unknown = [("unknown", tally.unknown_count)];
        let errors_by = tally.not_committed.clone().into_iter().chain(unknown);
        let mut report = Self {
            schema: "ringwood.bench/v1".into(),
            invalid: None,
            cautions: environment.cautions(),
            mode: mode.into(),
            rate_per_s,
            arrivals,
            offered_per_s: rate_per_s.map(|_| tenth(offered_per_s)),
            concurrency,
            logs: logs.to_vec(),
            payload_bytes: payload_mean.round() as u64,
            payload: plan.payload.to_string(),
            producers: plan.producer_count,
            seed: plan.seed,
            warmup_s: plan.warmup.as_secs_f64(),
            duration_s: duration.as_secs_f64(),
            durability: "quorum".into(),
            planned: measured.planned_count,
            sent: measured.sent_count,
            acked: tally.acked_count,
            acked_per_s,
            bytes_per_s: tenth(acked_per_s * payload_mean),
            p50_us: at(Share::P50),
            p90_us: at(Share::P90),
            p99_us: at(Share::P99),
            p999_us: at(Share::P999),
            max_us: at(Share::P50).map(|_| micros(response.max())),
            slip_p99_us: tally.slip.at(Share::P99).map(micros),
            few_samples: few.map(|(name, _)| (*name).into()).collect(),
            errors: tally.error_count(),
            errors_by: errors_by.map(|(name, count)| (name.into(), count)).collect(),
            leader_changes: tally.leader_change_count,
            longest_gap_ms: micros(tally.longest_gap.span) / 1_000.0,
            longest_gap_at_s: micros(tally.longest_gap.began_after) / 1e6,
            halves: halves_of(measured),
            response: response.summary(),
            service: tally.service.summary(),
            slip: tally.slip.summary(),
            breakdown: None,
            readers: None,
            generator: Generator::of(measured),
            stolen_share: (measured.stolen_share * 1_000.0).round() / 1_000.0,
            command,
            environment,
            distribution: response.distribution(),
            intervals: tally.intervals.told(),
        };
        report.validate();
        if duration < plan.duration {
            report.duration_s = thousandth(report.duration_s);
            let planned_s = plan.duration.as_secs_f64();
            let caution = format!("interrupted after {} s of {planned_s} s", report.duration_s);
            report.cautions.push(caution);
        } else {
            // The halves are those of the planned window.
            report.compare_halves();
        }
        report
    }

    fn validate(&mut self) {
        self.invalid = self.invalidity();
        if let (Some(slip), Some(response)) = (self.slip_p99_us, self.p99_us)
            && slip > response * SLIP_SHARE_MAX
            && self.late_generator().is_none()
        {
            let caution = format!("{LATE} by {slip:.0} us at p99, which is part of response");
            self.cautions.push(caution);
        }
        if self.mode == "closed" {
            self.cautions.push(
                "closed loop: a stall delays later appends, so tail latency is understated".into(),
            );
        }
        if self.stolen_share > STOLEN_SHARE_MAX {
            self.cautions.push(format!(
                "the hypervisor stole {:.0} % of the CPU time, which delayed the load generator \
                 and the nodes",
                self.stolen_share * 100.0
            ));
        }
    }

    fn compare_halves(&mut self) {
        let [first, second] = self.halves;
        let differs = |a: Option<f64>, b: Option<f64>, factor_max| match (a, b) {
            (Some(a), Some(b)) => a.max(b) > a.min(b) * factor_max,
            _ => false,
        };
        let acked = |half: Half| Some(half.acked as f64);
        for (name, a, b, factor_max) in [
            ("p50 us", first.p50_us, second.p50_us, HALVES_P50_FACTOR_MAX),
            ("p99 us", first.p99_us, second.p99_us, HALVES_P99_FACTOR_MAX),
            ("appends", acked(first), acked(second), HALVES_ACKED_FACTOR_MAX),
        ] {
            if let (true, Some(a), Some(b)) = (differs(a, b, factor_max), a, b) {
                self.cautions.push(format!(
                    "no steady state, the halves of the run differ: {name} {a}, then {b}"
                ));
            }
        }
    }

    /// All reasons why the run is invalid, if there are any.
    fn invalidity(&self) -> Option<String> {
        if self.acked == 0 {
            return Some("no append was acknowledged".into());
        }
        let causes = [self.missed_rate(), self.late_generator(), self.busy_generator()];
        let causes: Vec<String> = causes.into_iter().flatten().collect();
        (!causes.is_empty()).then(|| causes.join("; "))
    }

    /// Whether the cluster or the generator is at capacity. A generator that was merely late does
    /// not count.
    pub(crate) fn is_saturated(&self) -> bool {
        self.fell_behind() || self.busy_generator().is_some()
    }

    /// Whether the acknowledged rate was below the offered rate for any reason, or subscribers missed records.
    pub(crate) fn fell_behind(&self) -> bool {
        let has_lost = self.invalid.iter().any(|it| it.contains(UNDELIVERED));
        self.acked == 0 || self.missed_rate().is_some() || has_lost
    }

    /// Whether the generator alone could explain why the run is invalid.
    pub(crate) fn is_generators_fault(&self) -> bool {
        let is_busy = self.busy_generator().is_some();
        self.invalid.is_some() && (is_busy || !self.fell_behind())
    }

    fn missed_rate(&self) -> Option<String> {
        let rate = self.offered_per_s?;
        (self.acked_per_s < rate * ACHIEVED_MIN).then(|| {
            format!(
                "{:.2} % of scheduled appends were acknowledged in time ({}/s of {rate}/s), less \
                 than {} %",
                self.acked_per_s / rate * 100.0,
                self.acked_per_s,
                ACHIEVED_MIN * 100.0
            )
        })
    }

    /// Whether a percentile would be within `limit_us` but for the generator's slip. A low service time alone
    /// does not show that, because it lacks the waits for backpressure.
    pub(crate) fn is_within_but_for_slip(&self, share: Share, limit_us: f64) -> bool {
        let rows = [self.response, self.service, self.slip].map(|it| it.at(share));
        matches!(rows, [Some(response), Some(service), Some(slip)] if service.max(response - slip) <= limit_us)
    }

    fn late_generator(&self) -> Option<String> {
        [Share::P50, Share::P99].into_iter().find_map(|share| {
            let response = self.response.at(share)?;
            let cause = format!("{LATE}: that is most of response {share}, {response} us");
            self.is_within_but_for_slip(share, response / 2.0).then_some(cause)
        })
    }

    fn busy_generator(&self) -> Option<String> {
        let busy = self.generator.busy_share;
        (busy > BUSY_SHARE_MAX).then(|| {
            format!(
                "the load generator ran out of CPU: busy {:.0} % of the time, more than {:.0} %",
                busy * 100.0,
                BUSY_SHARE_MAX * 100.0
            )
        })
    }

    /// Adds the nodes' latency breakdown.
    #[must_use]
    pub fn with_breakdown(self, breakdown: Option<Breakdown>) -> Self {
        Self { breakdown, ..self }
    }

    /// Adds the totals of concurrent readers.
    #[must_use]
    pub fn with_readers(self, readers: Reading) -> Self {
        Self { readers: Some(readers), ..self }
    }
}

fn halves_of(measured: &Measured) -> [Half; 2] {
    let tally = &measured.tally;
    let second = tally.response.without(&tally.first_half);
    [&tally.first_half, &second].map(|latencies| Half {
        acked: latencies.count(),
        p50_us: latencies.percentile(Share::P50).map(micros),
        p99_us: latencies.percentile(Share::P99).map(micros),
    })
}

impl Generator {
    fn of(measured: &Measured) -> Self {
        let acked_count = measured.tally.acked_count;
        let (cpu, elapsed) = (measured.cpu.as_secs_f64(), measured.elapsed.as_secs_f64());
        let share = |time: f64| thousandth(time / elapsed.max(f64::MIN_POSITIVE));
        // Warm-up appends are not counted, so scale the CPU time to the measurement window.
        let counted = measured.window.duration().as_secs_f64() / elapsed.max(f64::MIN_POSITIVE);
        let each = cpu * counted.min(1.0) * 1e6 / acked_count as f64;
        Self {
            cpu_s: thousandth(cpu),
            cpu_share: share(cpu),
            busy_share: share((cpu - measured.looked.as_secs_f64()).max(0.0)),
            cpu_us_per_append: (acked_count > 0).then_some(thousandth(each)),
        }
    }
}

/// The rate of acknowledged appends. Appends count by their scheduled time, so the last ones
/// complete after the window. That overrun is added to the duration, apart from the normal latency.
///
/// In an open loop, only a lasting backlog counts: the whole last quarter is slow, and no single stall explains
/// the overrun. A stall at the end thus shows only in the latencies, as one in the middle does.
fn acked_per_s(mode: Mode, measured: &Measured) -> f64 {
    let Measured { tally, window, .. } = measured;
    let [lowest, median] =
        [Share(0), Share::P50].map(|it| tally.response.at(it).unwrap_or_default());
    let overrun = tally.last_acked.unwrap_or_default().since(window.until);
    let has_backlog = tally.final_response_min.is_none_or(|it| it > median)
        && overrun.since(lowest) > tally.longest_gap.span;
    let added_ns = match mode {
        Mode::Closed { .. } => overrun.since(median).0,
        Mode::Open { .. } if has_backlog => overrun.since(lowest).0,
        Mode::Open { .. } => 0,
    };
    tally.acked_count as f64 / (window.duration() + Duration::from_nanos(added_ns)).as_secs_f64()
}

fn tenth(value: f64) -> f64 {
    (value * 10.0).round() / 10.0
}

fn thousandth(value: f64) -> f64 {
    (value * 1e3).round() / 1e3
}

#[cfg(test)]
pub(crate) mod tests {
    use ringwood_core::id::Nanos;
    use ringwood_net::client::{Durability, NotCommittedReason, Outcome};
    use ringwood_net::ring::SpinMode;

    use super::*;
    use crate::environment::tests::sample;
    use crate::histogram::Latencies;
    use crate::payload::Payload;
    use crate::schedule::Window;
    use crate::tally::{Instants, Tally};
    use crate::workload::DRAIN;

    fn plan(mode: Mode) -> Plan {
        Plan {
            mode,
            payload: Payload::fixed(256).unwrap(),
            seed: 1,
            warmup: Duration::from_secs(2),
            duration: Duration::from_secs(1),
            drain: DRAIN,
            log_count: 1,
            producer_count: 1,
            spin: SpinMode::default(),
        }
    }

    /// One second of appends, 100 us apart and each acknowledged after 500 us. A backlog grows to `behind_ms`.
    pub(crate) fn measured(behind_ms: u64) -> Measured {
        delayed(|number| (0, number * behind_ms * 100))
    }

    /// `delays` gives the nanoseconds that the generator and the cluster add to an append.
    pub(crate) fn delayed(delays: impl Fn(u64) -> (u64, u64)) -> Measured {
        let window = Window::new(Nanos(0), Duration::ZERO, Duration::from_secs(1));
        let mut tally = Tally::new(window, 1);
        let count = 10_000;
        for number in 0..count {
            let planned = Nanos(number * 100_000);
            let (slip, late) = delays(number);
            let at = Instants {
                planned,
                sent: Nanos(planned.0 + slip),
                ended: Nanos(planned.0 + slip + 500_000 + late),
            };
            let outcome =
                Outcome::Committed { offset: number, term: 1, durability: Durability::Quorum };
            tally.on_sent(at.planned, at.sent.since(at.planned));
            tally.on_end(0, 256, at, outcome);
        }
        tally.on_over(window.until);
        Measured {
            window,
            tally,
            planned_count: count,
            sent_count: count,
            cpu: Duration::from_millis(300),
            looked: Duration::from_millis(60),
            elapsed: Duration::from_secs(3),
            stolen_share: 0.0,
        }
    }

    pub(crate) fn report(mode: Mode, measured: &Measured) -> Report {
        let command = "ringwood bench --rate 10000".into();
        Report::new(&plan(mode), &["log-0".into()], measured, command, sample())
    }

    pub(crate) const OPEN: Mode = Mode::Open { rate_per_s: 10_000, arrivals: Arrivals::Even };

    #[test]
    fn json_matches_the_golden_file() {
        let mut measured = measured(0);
        let at = Instants { planned: Nanos(7), sent: Nanos(8), ended: Nanos(9) };
        let overloaded = Outcome::NotCommitted(NotCommittedReason::Overloaded);
        measured.tally.on_end(0, 256, at, overloaded);
        let report = report(OPEN, &measured);
        let json = serde_json::to_string_pretty(&report).unwrap();
        if std::env::var_os("RINGWOOD_REWRITE").is_some() {
            let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/golden/report.json");
            return std::fs::write(path, json + "\n").unwrap();
        }
        assert_eq!(json + "\n", include_str!("../tests/golden/report.json"));
    }

    #[test]
    fn a_run_that_fell_behind_its_target_is_invalid() {
        assert_eq!(report(OPEN, &measured(0)).invalid, None);
        // The last append is 10 ms late, which stretches the run by 1 %.
        let behind = report(OPEN, &measured(10)).invalid.unwrap();
        assert!(behind.starts_with("99.0"), "{behind}");
        let mut lost = measured(0);
        lost.tally.acked_count -= 11;
        let lost = report(OPEN, &lost).invalid.unwrap();
        assert!(lost.starts_with("99.89 %"), "{lost}");
        assert_eq!(report(Mode::closed(1), &measured(10)).invalid, None);
    }

    #[test]
    fn only_a_lasting_backlog_lowers_the_rate() {
        // A stall of 400 ms, of the only log or of one of two.
        for (first, logs) in [(3_000, 1), (7_000, 1), (9_995, 1), (9_000, 2)] {
            let is_held =
                |number| (first..first + 4_000).contains(&number) && number % logs == logs - 1;
            let wait = |number| is_held(number).then(|| (first + 4_000 - number) * 100_000);
            let run = report(OPEN, &delayed(|number| (0, wait(number).unwrap_or(0))));
            assert_eq!((run.acked_per_s, run.invalid), (10_000.0, None), "{first}");
        }
        assert_eq!(report(OPEN, &measured(10)).acked_per_s.round(), 9_902.0);
    }

    #[test]
    fn a_run_without_an_acknowledgement_is_invalid_and_has_no_latency() {
        let mut none = measured(0);
        none.tally = Tally::new(none.window, 1);
        none.tally.on_given_up(Nanos(0));
        for mode in [OPEN, Mode::closed(1)] {
            let report = report(mode, &none);
            assert_eq!(report.invalid.as_deref(), Some("no append was acknowledged"));
            assert_eq!((report.p50_us, report.max_us, report.errors), (None, None, 1));
            assert!(report.to_string().contains("INVALID"));
        }
    }

    #[test]
    fn cautions_name_unreliable_conditions() {
        let assert_shows = |report: &Report, words: &str| {
            let text = report.to_string();
            assert!(text.contains(words), "{text}");
        };
        let mut run = measured(0);
        assert_eq!(report(OPEN, &run).cautions, [""; 0]);
        let stolen = Measured { stolen_share: 0.25, ..measured(0) };
        assert_shows(&report(OPEN, &stolen), "the hypervisor stole 25 % of");
        assert_shows(&report(Mode::closed(7), &run), "closed loop, 7 in flight:");
        assert_shows(&report(Mode::closed(7), &run), "caution: closed loop");
        let bursts = Mode::Closed { concurrency: 6, burst_size: 3 };
        assert_shows(&report(bursts, &run), "6 in flight, bursts of 3:");
        // The halves differ in latency and in count, so there is no steady state.
        run.tally.first_half = Latencies::default();
        (0..5_000).for_each(|_| run.tally.response.record(Nanos(900_000)));
        (0..5_000).for_each(|_| run.tally.first_half.record(Nanos(900_000)));
        assert_shows(&report(OPEN, &run), "p50 us 900.095, then 500.223");
        assert_shows(&report(OPEN, &run), "appends 5000, then 10000");
    }

    #[test]
    fn a_run_is_invalid_if_the_generator_explains_its_result() {
        let causes = |run: &Measured| report(OPEN, run).invalid.unwrap_or_default();
        let with_tail = |delays| delayed(|number| [(0, 0), delays][usize::from(number % 50 == 0)]);
        for delays in [(400_000, 0), (4_000_000, 5_000_000)] {
            let run = report(OPEN, &with_tail(delays));
            assert!(run.invalid.is_none() && run.cautions[0].starts_with(LATE));
        }
        let late = with_tail((4_000_000, 0));
        assert!(causes(&late).contains("late: that is most of response p99"));
        let mut busy = measured(0);
        busy.cpu = Duration::from_millis(2_760);
        assert_eq!(causes(&busy), "", "spinning does not count as busy");
        busy.cpu = Duration::from_millis(2_790);
        assert!(causes(&busy).contains("busy 91 % of the time, more than 90 %"));
        let both = Measured { tally: late.tally, ..busy };
        assert_eq!(causes(&both).matches("; ").count(), 1);
    }
}
