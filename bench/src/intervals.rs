//! `Intervals`: a run's response times per time interval, and their export as an HDR interval log.
//!
//! An append counts in the interval in which it completed, as is usual for such logs. Closing an
//! interval keeps only its non-empty buckets, and takes under 0.1 ms. The log is written after the
//! run, so that file I/O cannot disturb the measurement.

use std::io;
use std::time::{Duration, SystemTime};

use hdrhistogram::serialization::V2DeflateSerializer;
use hdrhistogram::serialization::interval_log::{IntervalLogWriterBuilder, IntervalLogWriterError};
use ringwood_core::id::Nanos;
use serde::{Deserialize, Serialize};

use crate::histogram::{Latencies, micros};
use crate::schedule::Window;

/// The shortest interval. A shorter one would have too few samples.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The longest interval, unless that would give more than `INTERVAL_COUNT_MAX` intervals.
const INTERVAL_MAX: Duration = Duration::from_secs(1);

/// The number of intervals that a short run aims for, to give a useful plot.
const INTERVAL_COUNT_MIN: u32 = 40;

/// Maximum number of intervals in a window. Very long runs get longer intervals.
const INTERVAL_COUNT_MAX: u32 = 3_600;

/// Values are nanoseconds; the column of maxima is in milliseconds, as is usual.
const MAX_VALUE_DIVISOR: f64 = 1e6;

/// Histograms of consecutive time intervals.
#[derive(Clone, Debug)]
pub struct Intervals {
    length_ns: u64,
    /// The start of the measurement window.
    origin: Nanos,
    /// The start of the current interval.
    began: Nanos,
    open: Latencies,
    closed: Vec<Closed>,
}

#[derive(Clone, Debug)]
struct Closed {
    began: Nanos,
    span_ns: u64,
    counts: Vec<(Nanos, u64)>,
}

impl Closed {
    fn latencies(&self) -> Latencies {
        let mut latencies = Latencies::default();
        for (span, count) in &self.counts {
            latencies.record_many(*span, *count);
        }
        latencies
    }
}

/// The response times of the appends that completed in one interval.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the field names include their units")]
pub struct Interval {
    /// The interval's start, in seconds from the start of the measurement window.
    pub at_s: f64,
    pub acked: u64,
    /// A percentile is `None` if too few samples lie above it.
    pub p50_us: Option<f64>,
    pub p90_us: Option<f64>,
    pub p99_us: Option<f64>,
    /// `None` if no append completed.
    pub max_us: Option<f64>,
}

impl Intervals {
    /// Chooses an interval length that suits `window`.
    #[must_use]
    pub fn new(window: Window) -> Self {
        let duration = window.duration();
        let length = (duration / INTERVAL_COUNT_MIN)
            .clamp(INTERVAL_MIN, INTERVAL_MAX)
            .max(duration / INTERVAL_COUNT_MAX);
        Self {
            length_ns: u64::try_from(length.as_nanos())
                .expect("an interval fits in u64 nanoseconds"),
            origin: window.measured_from,
            began: window.measured_from,
            open: Latencies::default(),
            closed: Vec::new(),
        }
    }

    /// Records an append that completed at `ended`, which must not decrease between calls.
    pub fn record(&mut self, ended: Nanos, response: Nanos) {
        while ended.since(self.began).0 >= self.length_ns {
            self.close(self.length_ns);
        }
        self.open.record(response);
    }

    /// Closes all intervals up to `now`, at the end of the run.
    pub fn finish(&mut self, now: Nanos) {
        while now.since(self.began).0 >= self.length_ns {
            self.close(self.length_ns);
        }
        let rest_ns = now.since(self.began).0;
        if rest_ns > 0 {
            self.close(rest_ns);
        }
    }

    fn close(&mut self, span_ns: u64) {
        let open = std::mem::take(&mut self.open);
        self.closed.push(Closed { began: self.began, span_ns, counts: open.counts().collect() });
        self.began = Nanos(self.began.0 + span_ns);
    }

    /// Summarises the intervals in order. A partial last interval is omitted, because it has few
    /// samples.
    #[must_use]
    pub fn told(&self) -> Vec<Interval> {
        let summarise = |interval: &Closed| {
            let response = interval.latencies().summary();
            Interval {
                at_s: micros(interval.began.since(self.origin)) / 1e6,
                acked: response.count,
                p50_us: response.p50_us,
                p90_us: response.p90_us,
                p99_us: response.p99_us,
                max_us: (response.count > 0).then_some(response.max_us),
            }
        };
        let is_complete = |interval: &&Closed| interval.span_ns == self.length_ns;
        self.closed.iter().filter(is_complete).map(summarise).collect()
    }

    /// Writes an HDR interval log (format 1.3, compressed V2 histograms). `started` is the
    /// wall-clock start of the measurement window, and `comment` is a header line.
    ///
    /// # Errors
    /// If writing to `out` fails.
    pub fn write(
        &self,
        out: &mut impl io::Write,
        started: SystemTime,
        comment: &str,
    ) -> io::Result<()> {
        let mut serializer = V2DeflateSerializer::new();
        let mut log = IntervalLogWriterBuilder::new()
            .add_comment(comment)
            .with_start_time(started)
            .with_base_time(started)
            .with_max_value_divisor(MAX_VALUE_DIVISOR)
            .begin_log_with(out, &mut serializer)?;
        for interval in &self.closed {
            let began = Duration::from_nanos(interval.began.since(self.origin).0);
            let span = Duration::from_nanos(interval.span_ns);
            let written = log.write_histogram(interval.latencies().histogram(), began, span, None);
            written.map_err(|error| match error {
                IntervalLogWriterError::IoError(error) => error,
                error => io::Error::other(error.to_string()),
            })?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use hdrhistogram::Histogram;
    use hdrhistogram::serialization::Deserializer;
    use hdrhistogram::serialization::interval_log::{IntervalLogIterator, LogEntry};

    use super::*;
    use crate::histogram::Share;

    const SECOND: u64 = 1_000_000_000;

    fn window(duration: Duration) -> Window {
        Window::new(Nanos(5 * SECOND), Duration::ZERO, duration)
    }

    #[test]
    fn hdr_log_has_every_sample_in_its_interval() {
        let mut intervals = Intervals::new(window(Duration::from_secs(40)));
        let mut all = Latencies::default();
        // 1,000 samples in the first interval, none in the second, three in the third.
        for number in 0..1_000 {
            let (ended, span) =
                (Nanos(5 * SECOND + number * 999_999), Nanos(100_000 + number * 77));
            intervals.record(ended, span);
            all.record(span);
        }
        for ended in [7 * SECOND, 7 * SECOND + 1, 8 * SECOND - 1] {
            intervals.record(Nanos(ended), Nanos(3_000_000));
            all.record(Nanos(3_000_000));
        }
        intervals.finish(Nanos(8 * SECOND + 250_000_000));
        let mut text = Vec::new();
        let started = SystemTime::UNIX_EPOCH + Duration::from_secs(1_500_000_000);
        intervals.write(&mut text, started, "ringwood bench").unwrap();
        let shown = String::from_utf8(text.clone()).unwrap();
        assert!(shown.starts_with("#ringwood bench\n"), "{shown}");

        let mut read = Histogram::<u64>::new(3).unwrap();
        let mut found = Vec::new();
        for entry in IntervalLogIterator::new(&text) {
            match entry.unwrap() {
                LogEntry::StartTime(at) | LogEntry::BaseTime(at) => {
                    assert_eq!(at, Duration::from_secs(1_500_000_000));
                }
                LogEntry::Interval(interval) => {
                    let bytes = base64::Engine::decode(
                        &base64::engine::general_purpose::STANDARD,
                        interval.encoded_histogram(),
                    );
                    let part: Histogram<u64> =
                        Deserializer::new().deserialize(&mut &bytes.unwrap()[..]).unwrap();
                    let (began, span) = (interval.start_timestamp(), interval.duration());
                    found.push((began.as_millis(), span.as_millis(), part.len()));
                    read.add(&part).unwrap();
                }
            }
        }
        assert_eq!(
            found,
            [(0, 1_000, 1_000), (1_000, 1_000, 0), (2_000, 1_000, 3), (3_000, 250, 0)]
        );
        assert_eq!(read.len(), all.count());
        let summaries = intervals.told();
        let maxima: Vec<_> = summaries.iter().map(|interval| interval.max_us).collect();
        assert_eq!(maxima, [Some(177.023), None, Some(3_000.319)]);
        assert_eq!(
            (summaries[2].at_s, summaries[2].p50_us),
            (2.0, None),
            "three samples give no p50"
        );
        let median = all.at(Share::P50).unwrap().0;
        assert_eq!(read.value_at_quantile(0.5), median);
        assert_eq!(read.max(), all.max().0);
    }

    #[test]
    fn interval_length_adapts_to_the_run() {
        let length_ms = |duration| Intervals::new(window(duration)).length_ns / 1_000_000;
        let seconds = [1, 10, 40, 3_600].map(|seconds| length_ms(Duration::from_secs(seconds)));
        assert_eq!(seconds, [100, 250, 1_000, 1_000]);
    }

    #[test]
    fn interval_count_is_capped_for_long_runs() {
        let mut intervals = Intervals::new(window(Duration::from_secs(86_400)));
        intervals.record(Nanos(86_404 * SECOND), Nanos(1));
        intervals.finish(Nanos(86_405 * SECOND));
        assert_eq!(intervals.closed.len(), 3_600);
        assert_eq!(intervals.closed[0].span_ns, 24 * SECOND);
    }
}
