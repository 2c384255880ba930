//! `Measurement`: one timed series of batches on one journal.

use std::error::Error;
use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ringwood_bench::histogram::{Latencies, Share, micros};
use ringwood_compare::RECORD_SIZE;
use ringwood_net::clock;
use rustix::time::{ClockId, clock_gettime};

use crate::disk::Disk;

/// The common interface of the journals under comparison.
pub(crate) trait Journal {
    /// Describes the journal's settings, for the report.
    fn settings(&self) -> String;

    /// Appends a batch of entries, and returns once all are durable.
    fn append(&mut self, entry_count: usize) -> Result<(), Box<dyn Error>>;

    /// Discards everything appended so far, so that files can be recycled.
    fn release(&mut self) -> Result<(), Box<dyn Error>>;
}

/// The results of one measurement.
#[derive(Clone, Debug, Default)]
pub(crate) struct Measurement {
    entry_count: u64,
    /// The latency of each batch.
    latencies: Latencies,
    /// The sum of those latencies.
    span: Duration,
    /// User and system CPU time of all threads, including `release`.
    cpu: Duration,
    /// Bytes written to the device; `None` if it has no counter.
    written_size: Option<u64>,
}

impl Measurement {
    /// Appends batches until their latencies add up to `duration`.
    ///
    /// # Errors
    /// Any error of the journal or the disk, or `Interrupted` once `stop` is set.
    pub(crate) fn take(
        journal: &mut impl Journal,
        disk: &Disk,
        batch_size: usize,
        duration: Duration,
        stop: &AtomicBool,
    ) -> Result<Self, Box<dyn Error>> {
        let mut measurement = Self::default();
        disk.settle()?;
        let (cpu, written_size) = (process_cpu(), disk.written_size());
        while measurement.span < duration {
            if stop.load(Ordering::Relaxed) {
                return Err(io::Error::from(ErrorKind::Interrupted).into());
            }
            let started = clock::now();
            journal.append(batch_size)?;
            let span = clock::now().since(started);
            journal.release()?;
            measurement.latencies.record(span);
            measurement.span += Duration::from_nanos(span.0);
            measurement.entry_count += batch_size as u64;
        }
        measurement.cpu = process_cpu() - cpu;
        disk.settle()?;
        measurement.written_size = written_size
            .zip(disk.written_size())
            .map(|(before, after)| after - before);
        Ok(measurement)
    }

    /// Pools several measurements into one.
    pub(crate) fn pool<'a>(measurements: impl IntoIterator<Item = &'a Self>) -> Self {
        let mut measurements = measurements.into_iter().cloned();
        let mut all = measurements.next().unwrap_or_default();
        for measurement in measurements {
            all.entry_count += measurement.entry_count;
            all.latencies.add(&measurement.latencies);
            all.span += measurement.span;
            all.cpu += measurement.cpu;
            let written_sizes = all.written_size.zip(measurement.written_size);
            all.written_size = written_sizes.map(|(all, more)| all + more);
        }
        all
    }

    pub(crate) fn batches_per_s(&self) -> f64 {
        self.latencies.count() as f64 / self.span.as_secs_f64()
    }

    pub(crate) fn entries_per_s(&self) -> f64 {
        self.entry_count as f64 / self.span.as_secs_f64()
    }

    /// A percentile of the batch latency; `None` with too few samples.
    pub(crate) fn percentile_us(&self, share: Share) -> Option<f64> {
        self.latencies.percentile(share).map(micros)
    }

    pub(crate) fn cpu_us_per_entry(&self) -> f64 {
        self.cpu.as_secs_f64() * 1e6 / self.entry_count as f64
    }

    /// Write amplification: device bytes per payload byte.
    pub(crate) fn write_amplification(&self) -> Option<f64> {
        let payload_size = self.entry_count * RECORD_SIZE as u64;
        Some(self.written_size? as f64 / payload_size as f64)
    }
}

/// CPU time of this process, its kernel threads included.
fn process_cpu() -> Duration {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.try_into().expect("CPU time is not negative")
}
