//! Freezes a file system to simulate a stalled disk.
//!
//! A helper process thaws it when its stdin closes, so it never stays frozen if this process dies.

use std::fmt::Display;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::output;

/// Ignores signals, so that a thaw always follows the freeze.
const HELPER: &str = "trap '' HUP INT PIPE TERM
fsfreeze --freeze \"$1\" || exit 1
echo frozen
read _
fsfreeze --unfreeze \"$1\"";

/// The file systems of these directories must never be frozen.
const SYSTEM_DIRS: [&str; 5] = ["/", "/home", "/tmp", "/usr", "/var"];

/// Thaws when it is dropped.
pub(crate) struct FrozenDisk {
    helper: Child,
    dir: PathBuf,
}

impl FrozenDisk {
    /// Flushes and freezes the file system that holds `dir`.
    pub(crate) fn freeze(dir: &Path) -> Result<Self, Failure> {
        let refused = |cause: &dyn Display| {
            let cause = format!("{} cannot be frozen: {cause}", dir.display());
            Failure::new(Exit::Refused, cause).fix("install util-linux and run as root")
        };
        let mut helper = Command::new("sh");
        helper.args(["-c", HELPER, "sh"]).arg(dir).process_group(0);
        helper.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut helper = helper.spawn().map_err(|error| refused(&error))?;
        let mut line = String::new();
        let read = BufReader::new(helper.stdout.take().expect("a pipe")).read_line(&mut line);
        // Construct the guard first, so that the error paths also thaw.
        let frozen = Self { helper, dir: dir.to_owned() };
        match read {
            Ok(size) if size > 0 => Ok(frozen),
            Ok(_) => Err(refused(&"fsfreeze failed; see its message above")),
            Err(error) => Err(refused(&error)),
        }
    }
}

impl Drop for FrozenDisk {
    fn drop(&mut self) {
        drop(self.helper.stdin.take());
        if !self.helper.wait().is_ok_and(|status| status.success()) {
            let path = self.dir.display();
            output::message(format!("{path} may still be frozen"));
            output::message(format!("  fix: fsfreeze --unfreeze {path}"));
        }
    }
}

/// Rejects directories that share a file system with each other or with the operating system.
pub(crate) fn require_dedicated(dirs: &[PathBuf]) -> Result<(), Failure> {
    let refused = |cause: String| {
        let fix = "give each node a directory on a dedicated ext4 or xfs file system";
        Err(Failure::new(Exit::Refused, cause).fix(fix))
    };
    let device = |path: &Path| path.metadata().map(|metadata| metadata.dev());
    let mut devices: Vec<u64> = SYSTEM_DIRS.iter().flat_map(|dir| device(Path::new(dir))).collect();
    for dir in dirs {
        let shown = dir.display();
        // Other types can report several device numbers for one file system.
        if !is_ext4_or_xfs(dir) {
            return refused(format!("{shown} is on neither ext4 nor xfs"));
        }
        match device(dir) {
            Ok(device) if !devices.contains(&device) => devices.push(device),
            Ok(_) => {
                return refused(format!(
                    "{shown} shares its file system with the operating system or another node"
                ));
            }
            Err(error) => return refused(format!("{shown}: {error}")),
        }
    }
    Ok(())
}

fn is_ext4_or_xfs(dir: &Path) -> bool {
    const EXT4: i64 = 0xef53;
    const XFS: i64 = 0x5846_5342;
    #[allow(clippy::unnecessary_cast)] // The type of `f_type` depends on the platform.
    rustix::fs::statfs(dir).is_ok_and(|at| [EXT4, XFS].contains(&(at.f_type as i64)))
}
