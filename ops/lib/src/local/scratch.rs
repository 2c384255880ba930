//! Temporary data directories, which are deleted however their process ends.
//!
//! Dropping one deletes it. If the process is killed, a watching shell does. If that dies too, as in a
//! power loss, the next process that makes one in the same place does.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::cli::exit::{Exit, Failure};

/// Not `ringwood-dev-`: earlier releases made such directories, and told their users to reopen them.
const PREFIX: &str = "ringwood-tmp-";
/// Locked while the directory is in use. It holds the directory's name, so a copy is not temporary.
const MARKER: &str = "temporary";
/// Waits for the end of its input. The second attempt is for nodes that were still writing.
const WATCHER: &str =
    r#"trap '' HUP INT TERM; read -r _; rm -rf -- "$1" || { sleep 1; rm -rf -- "$1"; }"#;

/// A temporary directory.
#[derive(Debug)]
pub struct Scratch {
    path: PathBuf,
    _lock: File,
    /// `None` on a system without a shell.
    watcher: Option<Child>,
}

impl Scratch {
    /// Makes a directory in `base`, or else in the first of TMPDIR, /var/tmp, /tmp and the working
    /// directory that is on a disk.
    pub fn make(base: Option<&Path>) -> Result<Self, Failure> {
        let base = base.map_or_else(default_base, Path::to_path_buf);
        delete_abandoned(&base);
        let name = |number| format!("{PREFIX}{}-{number}", std::process::id());
        let mut attempts = (0_u32..).map(|number| Self::create(&base, &name(number)));
        let is_taken = |error: &io::Error| error.kind() == ErrorKind::AlreadyExists;
        let made = attempts.find(|it| !it.as_ref().is_err_and(is_taken));
        made.expect("some name is free").map_err(|error| {
            Failure::new(Exit::Refused, format!("{}: {error}", base.display()))
                .fix("set --dir or TMPDIR to a writable directory")
        })
    }

    fn create(base: &Path, name: &str) -> io::Result<Self> {
        let path = base.join(name);
        fs::create_dir(&path)?;
        let lock = File::create(path.join(MARKER)).and_then(|mut marker| {
            marker.lock()?;
            marker.write_all(name.as_bytes())?;
            Ok(marker)
        });
        let lock = lock.inspect_err(|_| drop(fs::remove_dir_all(&path)))?;
        // In a process group of its own, so that a signal for this one's group does not reach it.
        let watcher = Command::new("/bin/sh")
            .args(["-c", WATCHER, "ringwood-cleanup"])
            .arg(&path)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn();
        Ok(Self { path, _lock: lock, watcher: watcher.ok() })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // Best effort: a destructor cannot report failure. `wait` closes the watcher's input.
        let _ = fs::remove_dir_all(&self.path);
        let _ = self.watcher.as_mut().map(Child::wait);
    }
}

/// Keeps a directory that was left behind and that the user has opened again.
pub(super) fn keep(path: &Path) {
    if abandoned(path).is_some() {
        let _ = fs::remove_file(path.join(MARKER));
    }
}

/// Takes the lock of this user's temporary directory, if no process uses it.
fn abandoned(path: &Path) -> Option<File> {
    let name = path.file_name()?.as_bytes();
    let found = fs::symlink_metadata(path).ok()?;
    let is_own = found.is_dir() && found.uid() == rustix::process::geteuid().as_raw();
    if !name.starts_with(PREFIX.as_bytes()) || !is_own || fs::read(path.join(MARKER)).ok()? != name
    {
        return None;
    }
    File::open(path.join(MARKER)).ok().filter(|it| it.try_lock().is_ok())
}

fn delete_abandoned(base: &Path) {
    for entry in fs::read_dir(base).into_iter().flatten().flatten() {
        if let Some(_lock) = abandoned(&entry.path()) {
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}

fn default_base() -> PathBuf {
    let usual = ["/var/tmp", "/tmp"].map(PathBuf::from).into_iter();
    let chosen = std::env::var_os("TMPDIR").map(PathBuf::from);
    let mut candidates =
        chosen.into_iter().chain(usual.filter(|path| path.is_dir())).chain(std::env::current_dir());
    candidates.find(|path| !is_in_memory(path)).unwrap_or_else(std::env::temp_dir)
}

/// Whether a directory is on tmpfs or ramfs, where a node refuses to run.
fn is_in_memory(path: &Path) -> bool {
    const TMPFS_AND_RAMFS: [u32; 2] = [0x0102_1994, 0x8584_58f6];
    rustix::fs::statfs(path)
        .is_ok_and(|found| TMPFS_AND_RAMFS.map(i128::from).contains(&found.f_type.into()))
}
