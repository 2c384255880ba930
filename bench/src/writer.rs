//! `Writer`: small writes that are made durable as a node makes its journal's, to see how long the disk
//! takes. Hop "store" of the data path, without anything to store.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use ringwood_core::id::Nanos;
use ringwood_core::limits::SECTOR_SIZE;
use ringwood_net::clock;
#[cfg(test)]
use ringwood_net::disk::DiskError;
use ringwood_net::disk::{Access, Calibration, Directory};
use ringwood_net::ring::{
    AlignedBuffer, Completion, File, IoBackend, IoError, Ring, RingError, RingOptions, SpinMode,
    Token, WriteMode,
};

use crate::floor::{FloorError, PATIENCE};

/// Bytes of each scratch file, written round and round.
const SCRATCH_SIZE: u64 = 16 << 20;

/// Files as a node makes its journal's, without a name any more: gone with this process, however
/// that ends.
pub(crate) fn scratch_files(
    dir: &Path,
    count: usize,
) -> Result<(Vec<File>, Calibration), FloorError> {
    if !dir.is_dir() {
        return Err(FloorError::NoDirectory(dir.to_owned()));
    }
    let home = Home(dir.join(format!("ringwood-floor-{}", std::process::id())));
    let directory = Directory::create(&home.0, Access::Direct)?;
    let count = u32::try_from(count).expect("a few");
    directory.create_journal(count, SCRATCH_SIZE)?;
    let files = directory.open_journal(count, SCRATCH_SIZE)?;
    Ok((files, directory.calibrate()?))
}

/// A directory that is removed with all that is in it.
pub(crate) struct Home(pub(crate) PathBuf);

#[cfg(test)]
impl Home {
    /// A new one in the directory of the build: those of the system may be in memory only.
    pub(crate) fn of_test(name: &str) -> Self {
        let name = format!("../target/{name}-test-{}", std::process::id());
        let home = Self(Path::new(env!("CARGO_MANIFEST_DIR")).join(name));
        std::fs::create_dir_all(&home.0).unwrap();
        home
    }
}

impl Drop for Home {
    fn drop(&mut self) {
        // An error means that it was never made, or that nothing more can be done about it.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// A ring for one thing at a time.
pub(crate) fn ring(spin: SpinMode) -> Result<Ring, RingError> {
    let options = RingOptions {
        buffer_count: 16,
        buffer_size: 4096,
        spin,
        ..RingOptions::default()
    };
    Ring::with_backend(&options, IoBackend::Auto)
}

/// Waits for a completion at least.
pub(crate) fn wait(
    ring: &mut Ring,
    completions: &mut Vec<Completion>,
    doing: &'static str,
) -> Result<(), FloorError> {
    match ring.submit_and_wait(Some(PATIENCE), completions)? {
        0 => Err(FloorError::Silent { doing }),
        _ => Ok(()),
    }
}

pub(crate) fn io(doing: &'static str) -> impl Fn(IoError) -> FloorError {
    move |error| FloorError::Io { doing, error }
}

/// Writes one sector after the other, of a scratch file.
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
        // Not zeros: some devices make those cheap.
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

    /// How long the next one takes until it is durable.
    pub(crate) fn write(&mut self) -> Result<Nanos, FloorError> {
        let doing = "a durable write";
        let started = clock::now();
        let page = [self.page.clone()];
        self.ring
            .write(Token(0), &self.file, self.position, page, self.mode);
        wait(&mut self.ring, &mut self.completions, doing)?;
        let ended = clock::now();
        let completion = self.completions.pop();
        let completion = completion.expect("a wait ends with a completion");
        completion.result.map_err(io(doing))?;
        self.position = (self.position + SECTOR_SIZE as u64) % SCRATCH_SIZE;
        Ok(ended.since(started))
    }
}

/// What a test measures with; none, and why, where the directory of the build is on no disk that does.
#[cfg(test)]
pub(crate) fn unless_skipped<T>(measured: Result<T, FloorError>) -> Option<T> {
    match measured {
        Err(error @ FloorError::Disk(DiskError::Volatile { .. } | DiskError::NotDirect { .. })) => {
            println!("skipped: {error}");
            None
        }
        other => Some(other.unwrap_or_else(|error| panic!("{error}"))),
    }
}
