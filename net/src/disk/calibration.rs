//! Chooses the faster durable write mode by measuring at startup.
//!
//! Neither always wins: `RWF_DSYNC` can take 11 µs on a drive with power-loss protection, but 4 ms
//! on one without, against 1.7 ms for write and fdatasync. The measurement uses the ring so that it
//! includes the kernel worker thread that a sync needs.

use std::fmt;
use std::os::fd::AsFd;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use ringwood_core::id::Nanos;
use ringwood_core::limits::SECTOR_SIZE;

use super::DiskError;
use crate::clock;
use crate::ring::{
    AlignedBuffer, File, IoBackend, IoError, Outcome, Ring, RingOptions, SpinMode, Token, WriteMode,
};

/// Measured writes per mode.
const SAMPLE_COUNT: usize = 50;

/// The speed-up at which fdatasync is chosen. Its kernel thread costs CPU that the median hides,
/// and nodes that start together disturb each other's measurements.
const SYNC_GAIN_MIN: f64 = 1.25;

/// Unmeasured writes per mode.
const WARM_UP_COUNT: usize = 4;

/// Size of the scratch file, which is overwritten cyclically like a journal.
pub(super) const SCRATCH_SIZE: u64 = 64 * SECTOR_SIZE as u64;

/// The outcome of a calibration; `Display` is one line for the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Calibration {
    /// Median latency of a 4 KiB `WriteMode::Durable` write; 0 if the disk was too full to measure.
    pub durable_median: Nanos,
    /// The same by `WriteMode::DurableBySync`.
    pub by_sync_median: Nanos,
    /// The journal's mode: `Durable`, unless `DurableBySync` is clearly faster.
    pub mode: WriteMode,
    /// The kernel's description of the device.
    pub device: String,
}

impl fmt::Display for Calibration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let micros = |span: Nanos| span.0 / 1_000;
        let choice = match self.mode {
            WriteMode::DurableBySync | WriteMode::DurableInPieces => "write and fdatasync",
            WriteMode::Durable | WriteMode::Plain => "RWF_DSYNC",
        };
        if self.durable_median == Nanos(0) {
            let device = &self.device;
            return write!(f, "no space left to measure; using {choice}; device: {device}");
        }
        write!(
            f,
            "4 KiB durable by RWF_DSYNC in {} us, by write and fdatasync in {} us (medians of \
             {SAMPLE_COUNT}); using {choice}; device: {}",
            micros(self.durable_median),
            micros(self.by_sync_median),
            self.device
        )
    }
}

impl Calibration {
    /// The default for a disk that is too full to measure.
    pub(super) fn unmeasured(directory: &impl AsFd) -> Self {
        Self {
            durable_median: Nanos(0),
            by_sync_median: Nanos(0),
            mode: WriteMode::Durable,
            device: describe_device(directory),
        }
    }
}

/// Measures on `file`, which has `SCRATCH_SIZE` bytes, all written.
pub(super) fn measure(
    file: &File,
    path: &Path,
    backend: IoBackend,
) -> Result<Calibration, DiskError> {
    let options = RingOptions {
        buffer_count: 1,
        buffer_size: 64,
        spin: SpinMode::Never,
        ..Default::default()
    };
    let mut ring = Ring::with_backend(&options, backend)?;
    let mut page = AlignedBuffer::zeroed(SECTOR_SIZE);
    // Non-zero data, because some devices write zeros faster.
    clock::fill_random(page.as_mut_slice());
    let page = page.into_bytes(SECTOR_SIZE);
    let mut spans = [Vec::new(), Vec::new()];
    let mut position = 0;
    for round in 0..WARM_UP_COUNT + SAMPLE_COUNT {
        // Alternate, so that other disk activity affects both modes equally.
        for (mode, spans) in [WriteMode::Durable, WriteMode::DurableBySync].iter().zip(&mut spans) {
            let span = time_write(&mut ring, file, position, &page, *mode)?;
            let span = span.map_err(|error| DiskError::Io {
                doing: "calibrating on",
                path: path.to_owned(),
                error,
            })?;
            if round >= WARM_UP_COUNT {
                spans.push(span);
            }
            position = (position + SECTOR_SIZE as u64) % SCRATCH_SIZE;
        }
    }
    let [durable_median, by_sync_median] = spans.map(median);
    Ok(Calibration {
        durable_median,
        by_sync_median,
        mode: choose(durable_median, by_sync_median),
        device: describe_device(file),
    })
}

fn choose(durable_median: Nanos, by_sync_median: Nanos) -> WriteMode {
    let gain = durable_median.0 as f64 / by_sync_median.0 as f64;
    match gain >= SYNC_GAIN_MIN {
        true => WriteMode::DurableBySync,
        false => WriteMode::Durable,
    }
}

fn time_write(
    ring: &mut Ring,
    file: &File,
    position: u64,
    page: &Bytes,
    mode: WriteMode,
) -> Result<Result<Nanos, IoError>, DiskError> {
    let mut completions = Vec::new();
    let started = clock::now();
    ring.write(Token(0), file, position, [page.clone()], mode);
    while ring.in_flight() > 0 {
        ring.submit_and_wait(Some(Duration::from_secs(60)), &mut completions)?;
    }
    let span = clock::now().since(started);
    let completion = completions.pop().expect("a write completes");
    Ok(completion.result.map(|outcome| {
        assert!(matches!(outcome, Outcome::Written(size) if size == page.len() as u64));
        span
    }))
}

fn median(mut spans: Vec<Nanos>) -> Nanos {
    assert!(!spans.is_empty());
    spans.sort_unstable();
    spans[spans.len() / 2]
}

/// The device's name and cache settings, from sysfs.
fn describe_device(file: &impl AsFd) -> String {
    let Ok(at) = rustix::fs::fstat(file) else {
        return "unknown".into();
    };
    let (major, minor) = (rustix::fs::major(at.st_dev), rustix::fs::minor(at.st_dev));
    let home = format!("/sys/dev/block/{major}:{minor}");
    let read = |name: &str| {
        // A partition's attributes are on its parent disk.
        let read_text = |path: String| std::fs::read_to_string(path).ok();
        read_text(format!("{home}/{name}")).or_else(|| read_text(format!("{home}/../{name}")))
    };
    let Some(uevent) = read("uevent") else {
        return format!("{major}:{minor}, not a disk");
    };
    let name = uevent.lines().find_map(|line| line.strip_prefix("DEVNAME=")).unwrap_or("?");
    let mut text = name.to_owned();
    for (file, label) in [
        ("device/model", "model"),
        ("queue/write_cache", "write cache"),
        ("queue/fua", "fua"),
        ("queue/rotational", "rotational"),
    ] {
        if let Some(value) = read(file) {
            text.push_str(&format!(", {label} {}", value.trim()));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_summary_has_both_medians_and_the_choice() {
        let calibration = Calibration {
            durable_median: Nanos(140_000),
            by_sync_median: Nanos(1_600_000),
            mode: WriteMode::Durable,
            device: "vda, fua 0".into(),
        };
        assert_eq!(
            calibration.to_string(),
            "4 KiB durable by RWF_DSYNC in 140 us, by write and fdatasync in 1600 us (medians of \
             50); using RWF_DSYNC; device: vda, fua 0"
        );
    }

    #[test]
    fn the_summary_reports_a_missing_measurement() {
        let calibration = Calibration {
            durable_median: Nanos(0),
            by_sync_median: Nanos(0),
            mode: WriteMode::Durable,
            device: "vda, fua 0".into(),
        };
        assert_eq!(
            calibration.to_string(),
            "no space left to measure; using RWF_DSYNC; device: vda, fua 0"
        );
    }

    #[test]
    fn fdatasync_is_chosen_only_if_clearly_faster() {
        let choice = |durable, by_sync| choose(Nanos(durable), Nanos(by_sync));
        assert_eq!(choice(100, 90), WriteMode::Durable);
        assert_eq!(choice(100, 80), WriteMode::DurableBySync);
        assert_eq!(choice(4_000, 1_700), WriteMode::DurableBySync);
    }

    #[test]
    fn the_median_is_the_middle_one() {
        assert_eq!(median([9, 1, 5].map(Nanos).to_vec()), Nanos(5));
    }
}
