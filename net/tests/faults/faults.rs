//! Disk faults that a test injects at run time: errors, delays, stalls, a full disk, ignored syncs
//! and power loss. An undo log holds every unsynced write and directory change, so that a power cut
//! can revert them.
//!
//! This module is independent of FUSE. Every change goes through it, one request at a time, so a
//! power cut always falls between two requests.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::processes::random_below;

/// The kind of a disk request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    /// Create a file or directory.
    Make,
    /// Write bytes, with or without a sync.
    Write,
    /// Make data or directory entries durable, by fsync or as part of a write.
    Sync,
}

/// One request that fails, once.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Failure {
    pub(crate) request: Request,
    /// The name prefix of the file or directory to match.
    pub(crate) prefix: &'static str,
    /// Number of matching requests that succeed first.
    pub(crate) skip_count: u32,
    pub(crate) effect: Effect,
}

/// What happens to the failing request.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Effect {
    /// Every such request fails with ENOSPC, until the failure is replaced or ended.
    LacksSpace,
    /// The request fails with this errno.
    Fails(i32),
    /// The process gets SIGKILL during the request, which is then randomly applied or not.
    Kills(Pid),
}

/// Which unsynced changes survive a power cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kept {
    Nothing,
    /// A random subset of the writes, regardless of order, as with a drive's volatile cache.
    Some,
}

/// Which syncs report success without making anything durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IgnoredSyncs {
    None,
    /// Syncs of files and directories with this name prefix.
    Of(&'static str),
}

/// An open file handle.
#[derive(Clone, Debug)]
pub(crate) struct Opened {
    /// The inode number, which survives renames.
    pub(crate) number: u64,
    pub(crate) path: PathBuf,
    pub(crate) file: Arc<File>,
}

/// The information needed to revert one unsynced change.
#[derive(Debug)]
enum Undo {
    Write {
        opened: Opened,
        position: u64,
        /// The overwritten bytes, up to the file's previous end.
        before: Vec<u8>,
        size: u64,
    },
    /// `path` was created.
    Make { path: PathBuf },
    /// `from` was renamed to `to`. The file that it replaced, if any, is saved at `kept`.
    Rename { from: PathBuf, to: PathBuf, kept: Option<PathBuf> },
    /// `path` was removed, and is saved at `kept`.
    Remove { path: PathBuf, kept: PathBuf },
}

impl Undo {
    fn revert(self) -> io::Result<()> {
        match self {
            Self::Write { opened, position, before, size } => {
                opened.file.write_all_at(&before, position)?;
                opened.file.set_len(size)
            }
            Self::Make { path } if path.is_dir() => std::fs::remove_dir_all(path),
            Self::Make { path } => std::fs::remove_file(path),
            Self::Rename { from, to, kept } => {
                std::fs::rename(&to, from)?;
                kept.map_or(Ok(()), |kept| std::fs::rename(kept, to))
            }
            Self::Remove { path, kept } => std::fs::rename(kept, path),
        }
    }

    /// Whether syncing `directory` makes this change durable.
    fn is_name_in(&self, directory: &Path) -> bool {
        match self {
            Self::Write { .. } => false,
            Self::Make { path } | Self::Rename { to: path, .. } | Self::Remove { path, .. } => {
                path.parent() == Some(directory)
            }
        }
    }

    fn is_write_to(&self, inode: u64) -> bool {
        matches!(self, Self::Write { opened, .. } if opened.number == inode)
    }
}

/// A request's kind and file position, recorded for the failed request and later ones on that file.
pub(crate) type Access = (Request, Option<u64>);

struct State {
    draw: Box<dyn FnMut(u32) -> u32 + Send>,
    failure: Option<Failure>,
    failed: Option<(u64, Access)>,
    later_requests: Vec<Access>,
    delay_ms: Range<u32>,
    is_stalled: bool,
    /// Writes and syncs block on files with this name prefix.
    stalled: Option<&'static str>,
    /// Whether a request has blocked on such a file.
    has_blocked: bool,
    is_full: bool,
    /// A name prefix and a position: reads that cover that byte of a matching file fail.
    unreadable: Option<(&'static str, u64)>,
    ignored_syncs: IgnoredSyncs,
    has_power: bool,
    undo: Vec<Undo>,
    sync_count: u64,
    /// Number of syncs that were ignored.
    ignored_sync_count: u64,
}

/// The faults and the undo log of one disk. No fault is active at first.
pub(crate) struct Faults {
    /// The directory that keeps removed and replaced files for the undo log.
    aside: PathBuf,
    state: Mutex<State>,
    changed: Condvar,
}

fn has_prefix(path: &Path, prefix: &str) -> bool {
    let name = path.file_name().unwrap();
    name.to_string_lossy().starts_with(prefix)
}

fn errno(number: i32) -> io::Error {
    io::Error::from_raw_os_error(number)
}

impl State {
    /// Injects the configured failure if this request matches it.
    fn inject(
        &mut self,
        request: Request,
        (number, path): (u64, &Path),
        at: Option<u64>,
    ) -> io::Result<()> {
        if self.failed.is_some_and(|(failed, _)| failed == number) {
            self.later_requests.push((request, at));
        }
        let Some(failure) = &mut self.failure else {
            return Ok(());
        };
        if failure.request != request || !has_prefix(path, failure.prefix) {
            return Ok(());
        }
        if failure.skip_count > 0 {
            failure.skip_count -= 1;
            return Ok(());
        }
        let effect = failure.effect;
        self.failure.take_if(|_| !matches!(effect, Effect::LacksSpace));
        self.failed = Some((number, (request, at)));
        match effect {
            Effect::LacksSpace => Err(errno(libc::ENOSPC)),
            Effect::Fails(number) => Err(errno(number)),
            Effect::Kills(pid) => {
                kill_process(pid, Signal::KILL).unwrap();
                match (self.draw)(2) {
                    0 => Ok(()),
                    _ => Err(errno(libc::EIO)),
                }
            }
        }
    }

    fn ignores_sync(&mut self, path: &Path) -> bool {
        self.sync_count += 1;
        let ignores_sync = match self.ignored_syncs {
            IgnoredSyncs::None => false,
            IgnoredSyncs::Of(prefix) => has_prefix(path, prefix),
        };
        self.ignored_sync_count += u64::from(ignores_sync);
        ignores_sync
    }

    fn sync(&mut self, opened: &Opened, at: Option<u64>) -> io::Result<()> {
        self.inject(Request::Sync, (opened.number, &opened.path), at)?;
        if !self.ignores_sync(&opened.path) {
            self.undo.retain(|undo| !undo.is_write_to(opened.number));
        }
        Ok(())
    }
}

impl Faults {
    pub(crate) fn new(aside: PathBuf) -> Self {
        Self {
            aside,
            state: Mutex::new(State {
                draw: Box::new(random_below()),
                failure: None,
                failed: None,
                later_requests: Vec::new(),
                delay_ms: 0..0,
                is_stalled: false,
                stalled: None,
                has_blocked: false,
                is_full: false,
                unreadable: None,
                ignored_syncs: IgnoredSyncs::None,
                has_power: true,
                undo: Vec::new(),
                sync_count: 0,
                ignored_sync_count: 0,
            }),
            changed: Condvar::new(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// Waits out any delay or stall, and returns the locked state. Fails if the power is off.
    fn admit(&self) -> io::Result<MutexGuard<'_, State>> {
        let mut state = self.state();
        if !state.delay_ms.is_empty() {
            let Range { start, end } = state.delay_ms;
            let delay = start + (state.draw)(end - start);
            drop(state);
            std::thread::sleep(Duration::from_millis(u64::from(delay)));
            state = self.state();
        }
        let is_waiting = |state: &mut State| state.is_stalled && state.has_power;
        let state = self.changed.wait_while(state, is_waiting);
        let state = state.unwrap();
        match state.has_power {
            true => Ok(state),
            false => Err(errno(libc::EIO)),
        }
    }

    /// Like `admit`, but also waits while this particular file is stalled.
    fn admit_for(&self, opened: &Opened) -> io::Result<MutexGuard<'_, State>> {
        let is_waiting = |state: &mut State| {
            let stalled = state.stalled.filter(|_| state.has_power);
            let blocks = stalled.is_some_and(|prefix| has_prefix(&opened.path, prefix));
            state.has_blocked |= blocks;
            blocks
        };
        let state = self.changed.wait_while(self.admit()?, is_waiting);
        Ok(state.unwrap())
    }
}

/// Requests from the file system.
impl Faults {
    pub(crate) fn write(
        &self,
        opened: &Opened,
        position: u64,
        bytes: &[u8],
        is_durable: bool,
    ) -> io::Result<()> {
        let mut state = self.admit_for(opened)?;
        state.inject(Request::Write, (opened.number, &opened.path), Some(position))?;
        let size = opened.file.metadata()?.len();
        if state.is_full && position + bytes.len() as u64 > size {
            return Err(errno(libc::ENOSPC));
        }
        let existing = size.saturating_sub(position).min(bytes.len() as u64);
        let mut before = vec![0; existing as usize];
        opened.file.read_exact_at(&mut before, position)?;
        state.undo.push(Undo::Write { opened: opened.clone(), position, before, size });
        opened.file.write_all_at(bytes, position)?;
        if is_durable {
            state.sync(opened, Some(position))?;
        }
        Ok(())
    }

    pub(crate) fn sync(&self, opened: &Opened) -> io::Result<()> {
        self.admit_for(opened)?.sync(opened, None)
    }

    pub(crate) fn sync_directory(&self, path: &Path) -> io::Result<()> {
        let mut state = self.admit()?;
        state.inject(Request::Sync, (0, path), None)?;
        if !state.ignores_sync(path) {
            state.undo.retain(|undo| !undo.is_name_in(path));
        }
        Ok(())
    }

    /// Creates a new file or directory by calling `make`.
    pub(crate) fn make<T>(
        &self,
        path: &Path,
        make: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<T> {
        let mut state = self.admit()?;
        state.inject(Request::Make, (0, path), None)?;
        if state.is_full {
            return Err(errno(libc::ENOSPC));
        }
        let made = make()?;
        let path = path.to_owned();
        state.undo.push(Undo::Make { path });
        Ok(made)
    }

    pub(crate) fn truncate(&self, opened: &Opened, size: u64) -> io::Result<()> {
        let mut state = self.admit()?;
        let before = opened.file.metadata()?.len();
        if state.is_full && size > before {
            return Err(errno(libc::ENOSPC));
        }
        let mut removed = vec![0; before.saturating_sub(size) as usize];
        opened.file.read_exact_at(&mut removed, size.min(before))?;
        state.undo.push(Undo::Write {
            opened: opened.clone(),
            position: size.min(before),
            before: removed,
            size: before,
        });
        opened.file.set_len(size)
    }

    pub(crate) fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut state = self.admit()?;
        let kept = match to.exists() {
            true => Some(self.set_aside(&state, to)?),
            false => None,
        };
        std::fs::rename(from, to)?;
        let (from, to) = (from.to_owned(), to.to_owned());
        state.undo.push(Undo::Rename { from, to, kept });
        Ok(())
    }

    pub(crate) fn remove(&self, path: &Path) -> io::Result<()> {
        let mut state = self.admit()?;
        let kept = self.set_aside(&state, path)?;
        let path = path.to_owned();
        state.undo.push(Undo::Remove { path, kept });
        Ok(())
    }

    fn set_aside(&self, state: &State, path: &Path) -> io::Result<PathBuf> {
        // The name is unique: between two syncs, the undo log only grows until a power cut reverts
        // it all.
        let name = format!("{}-{}", state.sync_count, state.undo.len());
        let kept = self.aside.join(name);
        std::fs::rename(path, &kept)?;
        Ok(kept)
    }

    /// Fails if the power is off or the range includes the unreadable byte.
    pub(crate) fn read(&self, opened: &Opened, bytes: &Range<u64>) -> io::Result<()> {
        self.check_power()?;
        let is_hit =
            |(prefix, at): (&str, u64)| has_prefix(&opened.path, prefix) && bytes.contains(&at);
        match self.state().unreadable.is_some_and(is_hit) {
            true => Err(errno(libc::EIO)),
            false => Ok(()),
        }
    }

    /// Fails if the power is off. Delays and stalls do not affect reads and lookups.
    pub(crate) fn check_power(&self) -> io::Result<()> {
        match self.state().has_power {
            true => Ok(()),
            false => Err(errno(libc::EIO)),
        }
    }
}

/// Controls for the test.
impl Faults {
    fn set(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state());
        self.changed.notify_all();
    }

    /// Fails one request.
    pub(crate) fn fail(&self, failure: Failure) {
        self.set(|state| {
            (state.failure, state.failed) = (Some(failure), None);
            state.later_requests.clear();
        });
    }

    pub(crate) fn end_failure(&self) {
        self.set(|state| state.failure = None);
    }

    /// The request that failed, if any, and all later requests on the same file.
    pub(crate) fn failed(&self) -> Option<(Access, Vec<Access>)> {
        let state = self.state();
        let (_, failed) = state.failed?;
        Some((failed, state.later_requests.clone()))
    }

    /// Delays every change by a random number of milliseconds in `delay_ms`.
    pub(crate) fn delay(&self, delay_ms: Range<u32>) {
        self.set(|state| state.delay_ms = delay_ms);
    }

    /// While set, all writes, syncs and directory changes block.
    pub(crate) fn stall(&self, is_stalled: bool) {
        self.set(|state| state.is_stalled = is_stalled);
    }

    /// Blocks writes and syncs only on files with this name prefix.
    pub(crate) fn stall_files(&self, prefix: Option<&'static str>) {
        self.set(|state| state.stalled = prefix);
    }

    /// Whether `stall_files` has blocked a request.
    pub(crate) fn has_blocked(&self) -> bool {
        self.state().has_blocked
    }

    /// While set, growing or creating a file fails with `ENOSPC`.
    pub(crate) fn fill(&self, is_full: bool) {
        self.set(|state| state.is_full = is_full);
    }

    /// Makes position `byte` unreadable in files with this name prefix.
    pub(crate) fn make_unreadable(&self, prefix: &'static str, byte: u64) {
        self.set(|state| state.unreadable = Some((prefix, byte)));
    }

    pub(crate) fn ignore_syncs(&self, ignored_syncs: IgnoredSyncs) {
        self.set(|state| state.ignored_syncs = ignored_syncs);
    }

    pub(crate) fn ignored_sync_count(&self) -> u64 {
        self.state().ignored_sync_count
    }

    /// Whether all writes to files with this name prefix are durable.
    pub(crate) fn is_synced(&self, prefix: &str) -> bool {
        let is_in = |undo: &Undo| matches!(undo, Undo::Write { opened, .. } if has_prefix(&opened.path, prefix));
        !self.state().undo.iter().any(is_in)
    }

    /// Reverts unsynced changes and returns their number. Requests then fail until `restore_power`.
    pub(crate) fn cut_power(&self, kept: Kept) -> usize {
        let mut state = self.state();
        state.has_power = false;
        let undo = std::mem::take(&mut state.undo);
        let mut lost_count = 0;
        for undo in undo.into_iter().rev() {
            let is_write = matches!(undo, Undo::Write { .. });
            let is_kept = is_write && kept == Kept::Some && (state.draw)(2) == 0;
            if !is_kept {
                lost_count += 1;
                undo.revert().unwrap();
            }
        }
        drop(state);
        self.changed.notify_all();
        lost_count
    }

    /// Restores power and clears all faults.
    pub(crate) fn restore_power(&self) {
        self.set(|state| {
            (state.has_power, state.is_stalled, state.is_full) = (true, false, false);
            (state.stalled, state.unreadable) = (None, None);
            (state.ignored_syncs, state.failure, state.delay_ms) = (IgnoredSyncs::None, None, 0..0);
        });
    }
}
