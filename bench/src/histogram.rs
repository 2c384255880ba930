//! `Latencies`: an HDR histogram that reports a percentile only if enough samples lie above it.
//!
//! It keeps three significant digits from a nanosecond to an hour, in constant memory.

use std::collections::BTreeMap;
use std::fmt;

use hdrhistogram::Histogram;
use ringwood_core::id::Nanos;
use serde::{Deserialize, Serialize};

/// The largest recordable value: one hour. Larger values are clamped.
const SPAN_NS_MAX: u64 = 3_600_000_000_000;

/// Significant decimal digits of each value.
const DIGIT_COUNT: u8 = 3;

/// Samples that must lie above a percentile for it to be reported. With fewer, a few stalls would
/// move it.
pub const BEYOND_COUNT_MIN: u64 = 100;

/// A share of all samples, in parts per hundred thousand: 99 % is 99 000. An integer, so that ranks
/// are exact.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Share(pub u32);

impl Share {
    /// The median.
    pub const P50: Self = Self(50_000);
    /// The 90th percentile.
    pub const P90: Self = Self(90_000);
    /// The 99th percentile.
    pub const P99: Self = Self(99_000);
    /// The 99.9th percentile.
    pub const P999: Self = Self(99_900);
    /// The 99.99th percentile.
    pub const P9999: Self = Self(99_990);

    /// The percentiles of a distribution plot, ten per decade of the tail: p0, p20, ... p90, p92,
    /// ... p99.99.
    fn curve() -> impl Iterator<Item = Self> {
        let steps = [100, 80, 60, 50, 40, 30, 25, 20, 15, 12];
        let above = [1_000, 100, 10, 1].map(|scale| steps.map(|step| step * scale));
        let above = above.into_iter().flatten().chain([10]);
        above.map(|above| Self(100_000 - above))
    }

    /// How many of `count` samples are at or below the percentile, at least one.
    fn rank(self, count: u64) -> u64 {
        assert!(self.0 <= 100_000, "a share exceeds 100 %");
        let rank = (u128::from(count) * u128::from(self.0)).div_ceil(100_000);
        u64::try_from(rank).expect("the rank is at most the count").max(1)
    }
}

/// A histogram of durations.
#[derive(Clone, Debug)]
pub struct Latencies {
    histogram: Histogram<u64>,
}

impl Default for Latencies {
    fn default() -> Self {
        let histogram = Histogram::new_with_bounds(1, SPAN_NS_MAX, DIGIT_COUNT);
        Self { histogram: histogram.expect("the bounds are valid") }
    }
}

impl Latencies {
    /// Records one sample.
    pub fn record(&mut self, span: Nanos) {
        self.histogram.saturating_record(span.0);
    }

    /// Records `count` equal samples.
    pub(crate) fn record_many(&mut self, span: Nanos, count: u64) {
        self.histogram.saturating_record_n(span.0, count);
    }

    /// The non-empty buckets as (value, count), in ascending order.
    pub(crate) fn counts(&self) -> impl Iterator<Item = (Nanos, u64)> + '_ {
        self.histogram
            .iter_recorded()
            .map(|step| (Nanos(step.value_iterated_to()), step.count_since_last_iteration()))
    }

    pub(crate) fn histogram(&self) -> &Histogram<u64> {
        &self.histogram
    }

    /// Adds all samples of `other`.
    pub fn add(&mut self, other: &Self) {
        self.histogram.add(&other.histogram).expect("all have the same bounds");
    }

    /// Returns this histogram minus `part`, which must be a subset of its samples.
    #[must_use]
    pub fn without(&self, part: &Self) -> Self {
        let mut rest = self.clone();
        rest.histogram.subtract(&part.histogram).expect("`part` is a subset of the samples");
        rest
    }

    /// Samples so far.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.histogram.len()
    }

    /// The largest sample, to three digits; 0 if there are none.
    #[must_use]
    pub fn max(&self) -> Nanos {
        Nanos(self.histogram.max())
    }

    /// How many samples lie above a percentile's rank.
    #[must_use]
    pub fn beyond(&self, share: Share) -> u64 {
        self.count().saturating_sub(share.rank(self.count()))
    }

    /// The percentile `share`, however few samples there are; `None` only if the histogram is
    /// empty.
    #[must_use]
    pub fn at(&self, share: Share) -> Option<Nanos> {
        if self.count() == 0 {
            return None;
        }
        let rank = share.rank(self.count());
        let mut seen = 0;
        // `value_at_quantile` computes the rank in floating point, and may be off by one sample.
        let step = self.histogram.iter_recorded().find(|step| {
            seen += step.count_since_last_iteration();
            seen >= rank
        });
        let span = step.map_or(self.histogram.max(), |step| step.value_iterated_to());
        Some(Nanos(span.min(self.histogram.max())))
    }

    /// Like `at`, but `None` unless at least `BEYOND_COUNT_MIN` samples lie above the percentile.
    #[must_use]
    pub fn percentile(&self, share: Share) -> Option<Nanos> {
        self.at(share).filter(|_| self.beyond(share) >= BEYOND_COUNT_MIN)
    }

    /// The points of a percentile plot, up to the highest percentile that has enough samples.
    #[must_use]
    pub fn distribution(&self) -> Vec<Quantile> {
        let point = |share| {
            let us = micros(self.percentile(share)?);
            Some(Quantile { percent: f64::from(share.0) / 1_000.0, us })
        };
        Share::curve().map_while(point).collect()
    }

    /// The sample count, standard percentiles and maximum.
    #[must_use]
    pub fn summary(&self) -> Summary {
        self.summarise(Self::percentile)
    }

    /// Like `summary`, but with the percentiles that have few samples.
    pub(crate) fn estimates(&self) -> Summary {
        self.summarise(Self::at)
    }

    fn summarise(&self, find: fn(&Self, Share) -> Option<Nanos>) -> Summary {
        let percentile_us = |share| find(self, share).map(micros);
        Summary {
            count: self.count(),
            p50_us: percentile_us(Share::P50),
            p90_us: percentile_us(Share::P90),
            p99_us: percentile_us(Share::P99),
            p999_us: percentile_us(Share::P999),
            p9999_us: percentile_us(Share::P9999),
            max_us: micros(self.max()),
        }
    }
}

impl fmt::Display for Share {
    /// Formats as `p99.9`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "p{}", f64::from(self.0) / 1_000.0)
    }
}

/// A run's rows by name, with the percentiles that have few samples.
pub(crate) type Estimates = BTreeMap<String, Summary>;

/// A result that an older release has saved has only the `plain` row.
pub(crate) fn estimated(all: Option<&Estimates>, name: &str, plain: Summary) -> Summary {
    all.and_then(|it| it.get(name)).copied().unwrap_or(plain)
}

/// A latency as it is shown.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Figure {
    pub(crate) us: Option<f64>,
    pub(crate) has_few_samples: bool,
}

impl Figure {
    pub(crate) fn show(self, format: impl Fn(f64) -> String) -> String {
        let mark = if self.has_few_samples { "~" } else { "" };
        self.us.map_or("n/a".into(), |us| format!("{mark}{}", format(us)))
    }
}

impl fmt::Display for Figure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.show(|us| format!("{us:.1}")))
    }
}

impl Summary {
    pub(crate) const HEADINGS: [&str; 6] = ["p50", "p90", "p99", "p99.9", "p99.99", "max"];

    pub(crate) fn figure(&self, share: Share) -> Figure {
        Figure {
            us: self.at(share),
            has_few_samples: self.count < share.rank(self.count) + BEYOND_COUNT_MIN,
        }
    }

    /// One for each heading.
    pub(crate) fn figures(&self) -> [Figure; 6] {
        let max = Figure { us: (self.count > 0).then_some(self.max_us), has_few_samples: false };
        let shares = [Share::P50, Share::P90, Share::P99, Share::P999, Share::P9999];
        std::array::from_fn(|at| shares.get(at).map_or(max, |it| self.figure(*it)))
    }

    /// The percentile `share`; `None` if a summary does not include it, or it has too few samples.
    #[must_use]
    pub fn at(&self, share: Share) -> Option<f64> {
        match share {
            Share::P50 => self.p50_us,
            Share::P90 => self.p90_us,
            Share::P99 => self.p99_us,
            Share::P999 => self.p999_us,
            Share::P9999 => self.p9999_us,
            Share(_) => None,
        }
    }
}

/// A point of a distribution: `percent` of all samples took at most `us`.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the field names are self-explanatory")]
pub struct Quantile {
    pub percent: f64,
    pub us: f64,
}

/// The standard percentiles, in microseconds. A percentile is `None` if too few samples lie above
/// it.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the field names are self-explanatory")]
pub struct Summary {
    pub count: u64,
    pub p50_us: Option<f64>,
    pub p90_us: Option<f64>,
    pub p99_us: Option<f64>,
    pub p999_us: Option<f64>,
    pub p9999_us: Option<f64>,
    pub max_us: f64,
}

/// Converts to microseconds without rounding.
#[must_use]
pub fn micros(span: Nanos) -> f64 {
    span.0 as f64 / 1_000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn up_to(count: u64) -> Latencies {
        let mut latencies = Latencies::default();
        (1..=count).for_each(|span| latencies.record(Nanos(span)));
        latencies
    }

    #[test]
    fn percentile_needs_100_samples_above_it() {
        for (share, enough) in
            [(Share::P50, 200), (Share::P90, 1_000), (Share::P99, 10_000), (Share::P999, 100_000)]
        {
            assert!(up_to(enough).percentile(share).is_some(), "{share:?}");
            assert_eq!(up_to(enough).beyond(share), 100);
            let few = up_to(enough - 1);
            assert_eq!(few.percentile(share), None, "{share:?}");
            assert!(few.at(share).is_some(), "{share:?}");
        }
        let summary = up_to(10_000).summary();
        assert!(summary.p99_us.is_some() && summary.p999_us.is_none());
    }

    #[test]
    fn a_percentile_is_the_sample_of_its_rank() {
        // Below 2048 every nanosecond has its own bucket.
        let latencies = up_to(1_000);
        assert_eq!(latencies.at(Share::P50), Some(Nanos(500)));
        assert_eq!(latencies.at(Share::P90), Some(Nanos(900)));
        assert_eq!(latencies.at(Share::P99), Some(Nanos(990)));
        assert_eq!(latencies.at(Share::P9999), Some(Nanos(1_000)));
        assert_eq!(up_to(1).at(Share::P50), Some(Nanos(1)));
        assert_eq!(Latencies::default().at(Share::P50), None);
    }

    #[test]
    fn values_keep_three_digits_and_are_clamped_at_an_hour() {
        let mut latencies = Latencies::default();
        for span in [1, 1_234, 123_456_789, 3_599_000_000_000] {
            latencies.record(Nanos(span));
            let kept = latencies.max().0;
            assert!(kept.abs_diff(span) <= span / 1_000, "{span} became {kept}");
        }
        latencies.record(Nanos(u64::MAX));
        assert!(latencies.max().0 >= SPAN_NS_MAX && latencies.count() == 5);
    }

    #[test]
    fn distribution_stops_where_samples_are_too_few() {
        let points = up_to(10_000).distribution();
        let ends = [points[0].percent, points[points.len() - 1].percent];
        assert_eq!((points.len(), ends), (21, [0.0, 99.0]));
        assert!(points.iter().any(|point| (point.percent, point.us) == (50.0, 5.003)));
        assert_eq!(up_to(2_000_000).distribution().len(), 41);
        assert_eq!(up_to(100).distribution(), []);
    }

    #[test]
    fn shares_display_as_percentile_names() {
        let shares = [Share::P50, Share::P999, Share::P9999];
        assert_eq!(shares.map(|share| share.to_string()), ["p50", "p99.9", "p99.99"]);
    }

    #[test]
    fn histograms_add_and_subtract() {
        let mut both = up_to(300);
        both.add(&up_to(100));
        assert_eq!(both.count(), 400);
        assert_eq!(both.at(Share::P50), Some(Nanos(100)));
        let rest = both.without(&up_to(300));
        assert_eq!((rest.count(), rest.max()), (100, Nanos(100)));
    }
}
