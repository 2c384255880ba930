//! `FloorReport`: the latency floor and its environment, as text or JSON.

use std::fmt;
use std::path::Path;

use ringwood_net::ring::SpinMode;
use serde::{Deserialize, Serialize};

use crate::environment::Environment;
use crate::floor::{Floor, FloorOptions, Part};
use crate::histogram::micros;

/// The result of `bench --floor`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the field names include their units")]
pub struct FloorReport {
    pub schema: String,
    /// The median floor: two round trips plus one write with two concurrent writers.
    pub floor_us: f64,
    /// The same with the write's p99, because the write varies most.
    #[serde(default)]
    pub floor_p99_us: Option<f64>,
    /// 256 bytes to another thread over loopback, and back.
    pub round_trip: PartReport,
    /// A durable 4 KiB write with no other writer.
    pub one_writer: PartReport,
    /// A durable 4 KiB write with two concurrent writers.
    pub three_writers: PartReport,
    pub cautions: Vec<String>,
    /// The spin policy, as text.
    pub waiting: String,
    /// The write mode, why it was chosen, and the device.
    pub method: String,
    pub dir: String,
    pub command: String,
    pub environment: Environment,
}

/// One part of the floor.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the field names include their units")]
pub struct PartReport {
    /// Median of the rounds' medians.
    pub p50_us: f64,
    /// The p99 of all samples; `None` if there are too few.
    pub p99_us: Option<f64>,
    /// The lowest and highest per-round medians show how stable `p50_us` is.
    pub p50_us_min: f64,
    pub p50_us_max: f64,
    pub rounds: usize,
    pub samples: u64,
}

impl FloorReport {
    /// Builds the report for a floor that was measured with `options`.
    #[must_use]
    pub fn new(
        floor: &Floor,
        options: &FloorOptions,
        command: String,
        environment: Environment,
    ) -> Self {
        Self {
            schema: "ringwood.floor/v1".into(),
            floor_us: micros(floor.floor),
            floor_p99_us: floor.p99().map(micros),
            round_trip: PartReport::of(&floor.round_trip),
            one_writer: PartReport::of(&floor.one_writer),
            three_writers: PartReport::of(&floor.three_writers),
            cautions: environment.cautions(),
            waiting: waiting(options.spin),
            method: floor.calibration.to_string(),
            dir: resolved(&options.dir),
            command,
            environment,
        }
    }

    /// The three parts, with their labels.
    pub(crate) fn parts(&self) -> [(&'static str, &PartReport); 3] {
        [
            ("round trip of 256 B over loopback", &self.round_trip),
            ("4 KiB durable, one writer", &self.one_writer),
            ("4 KiB durable, each of three writers", &self.three_writers),
        ]
    }
}

impl PartReport {
    fn of(part: &Part) -> Self {
        let (first, last) = (part.medians.first(), part.medians.last());
        Self {
            p50_us: micros(part.p50()),
            p99_us: part.p99().map(micros),
            p50_us_min: first.copied().map_or(0.0, micros),
            p50_us_max: last.copied().map_or(0.0, micros),
            rounds: part.medians.len(),
            samples: part.all.count(),
        }
    }
}

fn waiting(spin: SpinMode) -> String {
    match spin {
        SpinMode::Never => "never busy-polls".into(),
        SpinMode::Adaptive(limit) => {
            format!("busy-polls adaptively for up to {limit:?}, then sleeps")
        }
        SpinMode::Always => "always busy-polls".into(),
    }
}

fn resolved(dir: &Path) -> String {
    let resolved = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
    resolved.display().to_string()
}

fn shown(us: Option<f64>) -> String {
    us.map_or("n/a".into(), |us| format!("{us:.1}"))
}

impl fmt::Display for FloorReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:<44}{:>9}{:>9}   p50 by round", "us", "p50", "p99")?;
        for (name, part) in self.parts() {
            let p99 = shown(part.p99_us);
            writeln!(
                f,
                "{name:<44}{:>9.1}{p99:>9}   {:.1} to {:.1}",
                part.p50_us, part.p50_us_min, part.p50_us_max
            )?;
        }
        let name = "floor: 2 round trips + 1 concurrent write";
        let p99 = shown(self.floor_p99_us);
        writeln!(f, "{name:<44}{:>9.1}{p99:>9}", self.floor_us)?;
        let name = "floor of one node: 1 round trip + 1 write";
        let (trip, write) = (self.round_trip.p50_us, &self.one_writer);
        let p99 = shown(write.p99_us.map(|us| trip + us));
        writeln!(f, "{name:<44}{:>9.1}{p99:>9}", trip + write.p50_us)?;
        writeln!(f, "waiting: {}", self.waiting)?;
        writeln!(f, "{}", self.method)?;
        for caution in &self.cautions {
            writeln!(f, "caution: {caution}")?;
        }
        writeln!(f, "{}", self.environment)?;
        write!(f, "{}", self.command)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use ringwood_core::id::Nanos;
    use ringwood_net::disk::Calibration;
    use ringwood_net::ring::WriteMode;

    use super::*;
    use crate::environment::tests::sample;
    use crate::histogram::Latencies;

    fn part(p50: u64) -> Part {
        let mut all = Latencies::default();
        (0..10).for_each(|_| all.record(Nanos(p50)));
        let medians = [p50 - 1_000, p50, p50 + 2_000].map(Nanos).to_vec();
        Part { medians, all }
    }

    pub(crate) fn report() -> FloorReport {
        let floor = Floor {
            round_trip: part(12_000),
            one_writer: part(170_500),
            three_writers: part(255_000),
            floor: Nanos(279_000),
            calibration: Calibration {
                durable_median: Nanos(140_000),
                by_sync_median: Nanos(160_000),
                mode: WriteMode::Durable,
                device: "vda".into(),
            },
        };
        let options = FloorOptions::new("/nowhere/at/all");
        FloorReport::new(&floor, &options, "ringwood bench --floor".into(), sample())
    }

    #[test]
    fn json_has_numbers_or_null_for_too_few_samples() {
        let json = serde_json::to_value(report()).unwrap();
        assert_eq!(json["schema"], "ringwood.floor/v1");
        assert_eq!(json["floor_us"], 279.0);
        assert_eq!(json["floor_p99_us"], serde_json::Value::Null);
        let round_trip = serde_json::json!({
            "p50_us": 12.0, "p99_us": null, "p50_us_min": 11.0, "p50_us_max": 14.0,
            "rounds": 3, "samples": 10,
        });
        assert_eq!(json["round_trip"], round_trip);
        assert_eq!(json["three_writers"]["p50_us"], 255.0);
        assert_eq!(json["environment"]["cores"], 2);
    }

    #[test]
    fn text_shows_the_parts_and_their_sum() {
        let text = report().to_string();
        let has = |words: &[&str]| {
            let fits = |line: &str| line.split_whitespace().collect::<Vec<_>>().ends_with(words);
            text.lines().any(fits)
        };
        assert!(has(&["writers", "255.0", "n/a", "254.0", "to", "257.0"]), "{text}");
        assert!(has(&["write", "279.0", "n/a"]), "{text}");
        assert!(has(&["1", "write", "182.5", "n/a"]), "{text}");
    }
}
