//! `Witness`: a disk probe that detects stalls of the disk during another measurement.
//!
//! A separate thread durably writes one sector to a scratch file every few milliseconds. If such a
//! write is slow, other writers to the disk were delayed as well.

use std::path::Path;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{JoinHandle, spawn};
use std::time::Duration;

use ringwood_core::id::Nanos;
use ringwood_net::ring::{File, SpinMode, WriteMode};

use crate::writer::{FloorError, Writer, scratch_files};

/// Pause between writes: short enough to detect stalls, and long enough to add little load.
const PAUSE: Duration = Duration::from_millis(5);

/// The scratch file and write mode of a disk probe.
#[derive(Debug)]
pub struct Witness {
    file: File,
    mode: WriteMode,
}

/// A running probe. Dropping it stops the probe.
#[derive(Debug)]
pub struct Watch {
    stop: Sender<()>,
    writing: JoinHandle<Result<Nanos, FloorError>>,
}

impl Witness {
    /// Prepares a probe for the disk that holds `dir`. It uses 16 MiB there until it is dropped.
    ///
    /// # Errors
    /// `FloorError`.
    pub fn new(dir: &Path) -> Result<Self, FloorError> {
        let (mut files, calibration) = scratch_files(dir, 1)?;
        Ok(Self { file: files.remove(0), mode: calibration.mode })
    }

    /// Starts probing on a new thread.
    #[must_use]
    pub fn watch(&self) -> Watch {
        let (stop, stopped) = channel();
        let (file, mode) = (self.file.clone(), self.mode);
        let writing = spawn(move || longest(&file, mode, &stopped));
        Watch { stop, writing }
    }
}

impl Watch {
    /// Stops the probe and returns the duration of its slowest write.
    ///
    /// # Errors
    /// `FloorError`.
    pub fn end(self) -> Result<Nanos, FloorError> {
        drop(self.stop);
        self.writing.join().expect("a writer does not panic")
    }
}

fn longest(file: &File, mode: WriteMode, stopped: &Receiver<()>) -> Result<Nanos, FloorError> {
    let mut writer = Writer::new(file, mode, SpinMode::Never)?;
    let mut longest = Nanos(0);
    while stopped.recv_timeout(PAUSE) == Err(RecvTimeoutError::Timeout) {
        longest = longest.max(writer.write()?);
    }
    Ok(longest)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::writer::{ScratchDir, unless_skipped};

    #[test]
    fn probe_reports_its_slowest_write_and_can_be_restarted() {
        let home = ScratchDir::of_test("witness");
        let Some(witness) = unless_skipped(Witness::new(&home.0)) else {
            return;
        };
        let watch = witness.watch();
        std::thread::sleep(20 * PAUSE);
        assert!(watch.end().unwrap() > Nanos(0));
        // A probe that is dropped without `end` must not break the next one.
        drop(witness.watch());
        witness.watch().end().unwrap();
    }
}
