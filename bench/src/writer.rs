//! `Writer`: times small durable writes, made in the same way as a node's journal writes.

use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use ringwood_core::id::Nanos;
use ringwood_core::limits::SECTOR_SIZE;
use ringwood_net::clock;
use ringwood_net::disk::{Access, Calibration, Directory, DiskError};
use ringwood_net::ring::{
    AlignedBuffer, Completion, File, IoBackend, IoError, Ring, RingError, RingOptions, SpinMode,
    Token, WriteMode,
};

/// Timeout of one operation; over 100 times longer than any that completes.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Size of each scratch file, which is overwritten cyclically.
const SCRATCH_SIZE: u64 = 16 << 20;

/// Why the floor could not be measured. No scratch files remain.
#[derive(Debug, thiserror::Error)]
pub enum FloorError {
    /// The path is not a directory.
    #[error("{} is not a directory", .0.display())]
    NoDirectory(PathBuf),
    /// The disk is unsuitable for a journal.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The ring could not be created, or failed.
    #[error(transparent)]
    Ring(#[from] RingError),
    /// A call failed.
    #[error("{doing}: {error}")]
    Io {
        /// What was being done.
        doing: &'static str,
        /// The cause.
        error: IoError,
    },
    /// An operation timed out.
    #[error("{doing} timed out after {TIMEOUT:?}")]
    Silent {
        /// What was waited for.
        doing: &'static str,
    },
}

/// Creates files like a node's journal files, then unlinks them, so that they vanish however the
/// process ends.
pub(crate) fn scratch_files(
    dir: &Path,
    count: usize,
) -> Result<(Vec<File>, Calibration), FloorError> {
    if !dir.is_dir() {
        return Err(FloorError::NoDirectory(dir.to_owned()));
    }
    let home = ScratchDir(dir.join(format!("ringwood-floor-{}", std::process::id())));
    let directory = Directory::create(&home.0, Access::Direct)?;
    let count = u32::try_from(count).expect("the count fits in u32");
    directory.create_journal(count, SCRATCH_SIZE)?;
    let files = directory.open_journal(count, SCRATCH_SIZE)?;
    Ok((files, directory.calibrate()?))
}

/// A directory that is removed recursively on drop.
pub(crate) struct ScratchDir(pub(crate) PathBuf);

#[cfg(test)]
impl ScratchDir {
    /// Creates a directory under `target`, because the system's temporary directory may be a tmpfs.
    pub(crate) fn of_test(name: &str) -> Self {
        let name = format!("../target/{name}-test-{}", std::process::id());
        let home = Self(Path::new(env!("CARGO_MANIFEST_DIR")).join(name));
        std::fs::create_dir_all(&home.0).unwrap();
        home
    }
}

impl Drop for ScratchDir {
    fn drop(&mut self) {
        // Ignore errors: the directory may never have been created, and there is no remedy anyway.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// A ring with few receive buffers, for one operation at a time.
pub(crate) fn ring(spin: SpinMode) -> Result<Ring, RingError> {
    let options =
        RingOptions { buffer_count: 16, buffer_size: 4096, spin, ..RingOptions::default() };
    Ring::with_backend(&options, IoBackend::Auto)
}

/// Waits for at least one completion, or times out.
pub(crate) fn wait(
    ring: &mut Ring,
    completions: &mut Vec<Completion>,
    doing: &'static str,
) -> Result<(), FloorError> {
    match ring.submit_and_wait(Some(TIMEOUT), completions)? {
        0 => Err(FloorError::Silent { doing }),
        _ => Ok(()),
    }
}

pub(crate) fn io(doing: &'static str) -> impl Fn(IoError) -> FloorError {
    move |error| FloorError::Io { doing, error }
}

/// Writes consecutive sectors of a scratch file.
pub(crate) struct Writer {
    ring: Ring,
    completions: Vec<Completion>,
    file: File,
    mode: WriteMode,
    page: Bytes,
    position: u64,
}

impl Writer {
    pub(crate) fn new(file: &File, mode: WriteMode, spin: SpinMode) -> Result<Self, FloorError> {
        let mut page = AlignedBuffer::zeroed(SECTOR_SIZE);
        // Use random data, because some devices optimise writes of zeros.
        clock::fill_random(page.as_mut_slice());
        Ok(Self {
            ring: ring(spin)?,
            completions: Vec::new(),
            file: file.clone(),
            mode,
            page: page.into_bytes(SECTOR_SIZE),
            position: 0,
        })
    }

    /// Durably writes the next sector, and returns how long that took.
    pub(crate) fn write(&mut self) -> Result<Nanos, FloorError> {
        let doing = "a durable write";
        let started = clock::now();
        let page = [self.page.clone()];
        self.ring.write(Token(0), &self.file, self.position, page, self.mode);
        wait(&mut self.ring, &mut self.completions, doing)?;
        let ended = clock::now();
        let completion = self.completions.pop();
        let completion = completion.expect("a wait ends with a completion");
        completion.result.map_err(io(doing))?;
        self.position = (self.position + SECTOR_SIZE as u64) % SCRATCH_SIZE;
        Ok(ended.since(started))
    }
}

/// Unwraps `measured`, or prints a skip message and returns `None` if the build directory's disk is
/// volatile or lacks direct I/O.
#[cfg(test)]
pub(crate) fn unless_skipped<T>(measured: Result<T, FloorError>) -> Option<T> {
    match measured {
        Err(error @ FloorError::Disk(DiskError::Volatile { .. } | DiskError::NotDirect { .. })) => {
            ringwood_testing::skip(format!("needs a disk with direct I/O: {error}"));
            None
        }
        other => Some(other.unwrap_or_else(|error| panic!("{error}"))),
    }
}
