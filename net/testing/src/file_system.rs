//! Private ext4 file systems that a test can fill, freeze, or shut down as in a power cut. They
//! need root and loop devices.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use rustix::fs::{FallocateFlags, fallocate};

/// Enough for the journal, and for segments that hold a copy of all its data.
const SIZE: u64 = 640 << 20;

/// A mounted ext4 image.
pub struct FileSystem {
    image: PathBuf,
    mount: PathBuf,
}

fn run(program: &str, arguments: &[&str]) -> Result<(), String> {
    let output = Command::new(program).args(arguments).output();
    let output = output.map_err(|error| format!("{program}: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    let cause = String::from_utf8_lossy(&output.stderr).into_owned();
    Err(format!("{program} {}: {}", arguments.join(" "), cause.trim()))
}

/// Unmounts `at`, and returns whether that worked. Retries, because the kernel closes the files of a
/// killed node asynchronously.
pub fn unmount(at: &Path) -> bool {
    let at = at.display().to_string();
    let mut tries = 0..50;
    tries.any(|_| {
        let is_done = run("umount", &[&at]).is_ok();
        if !is_done {
            std::thread::sleep(Duration::from_millis(100));
        }
        is_done
    })
}

impl FileSystem {
    /// Creates and mounts a file system, and makes `dir/node-NUMBER` a link to a directory on it.
    fn make(dir: &Path, number: usize, size: u64, mkfs: &[&str]) -> Result<Self, String> {
        let image = dir.join(format!("image-{number}"));
        let mount = dir.join(format!("mount-{number}"));
        let io = |error: std::io::Error| error.to_string();
        let file = std::fs::File::create(&image).map_err(io)?;
        file.set_len(size).map_err(io)?;
        std::fs::create_dir(&mount).map_err(io)?;
        let path = image.display().to_string();
        run(mkfs[0], &[&mkfs[1..], &["-q", &path]].concat())?;
        let file_system = Self { image, mount };
        file_system.mount()?;
        let home = file_system.mount.join("home");
        std::fs::create_dir(&home).map_err(io)?;
        std::os::unix::fs::symlink(home, dir.join(format!("node-{number}"))).map_err(io)?;
        Ok(file_system)
    }

    fn mount(&self) -> Result<(), String> {
        let (image, at) = (self.image.display(), self.mount.display());
        run("mount", &["-o", "loop", &image.to_string(), &at.to_string()])
    }

    /// Discards all unsynced data, including ext4's own journal, and makes later requests fail.
    /// Returns an error if this machine cannot do that.
    pub fn cut_power(&self) -> Result<(), String> {
        // EXT4_IOC_SHUTDOWN with EXT4_GOING_FLAGS_NOLOGFLUSH.
        let script = "open(F, '<', $ARGV[0]) or die $!; $how = pack('L', 2); \
                      ioctl(F, 0x8004587d, $how) or die $!";
        run("perl", &["-e", script, &self.mount.display().to_string()])
    }

    /// Remounts the file system after `cut_power`. All its files must be closed.
    pub fn restore_power(&self) {
        // A new mount namespace copies all mounts. While it lasts, `mount` returns the shut-down file system.
        for _ in 0..300 {
            self.unmount();
            self.mount().unwrap();
            if std::fs::write(self.mount.join("probe"), []).is_ok() {
                return;
            }
            std::thread::sleep(Duration::from_secs(1));
        }
        panic!("another mount namespace still holds {:?}", self.mount);
    }

    fn unmount(&self) {
        unmount(&self.mount);
    }

    /// Blocks all writes until the result is dropped. A node cannot stop while its file system is
    /// frozen, so declare the result after the node.
    pub fn freeze(&self) -> Frozen {
        let at = self.mount.display().to_string();
        run("fsfreeze", &["-f", &at]).unwrap();
        Frozen(at)
    }

    /// Uses up all free space, and returns the file that holds it.
    pub fn fill(&self) -> PathBuf {
        let path = self.mount.join("filling");
        let file = std::fs::File::options().create(true).append(true).open(&path);
        let mut file = file.unwrap();
        // Allocating is faster than writing.
        for size in [16 << 20, 1 << 20] {
            let end = || file.metadata().unwrap().len();
            while fallocate(&file, FallocateFlags::empty(), end(), size).is_ok() {}
        }
        for size in [1 << 20, 4096] {
            while file.write_all(&vec![1; size]).is_ok() {}
        }
        let _ = file.sync_all();
        path
    }
}

impl Drop for FileSystem {
    fn drop(&mut self) {
        self.unmount();
    }
}

/// The mount point of a frozen file system.
pub struct Frozen(String);

impl Drop for Frozen {
    fn drop(&mut self) {
        let _ = run("fsfreeze", &["-u", &self.0]);
    }
}

/// Mounts one file system per node. Skips the test and returns `None` if this machine cannot.
pub fn file_systems(dir: &Path, count: usize) -> Option<Vec<FileSystem>> {
    file_systems_of_size(dir, count, SIZE)
}

pub fn file_systems_of_size(dir: &Path, count: usize, size: u64) -> Option<Vec<FileSystem>> {
    make_all(dir, count, size, &["mkfs.ext4", "-F", "-m", "0"])
}

/// The same for one xfs, which can clone files.
pub fn xfs_of_size(dir: &Path, size: u64) -> Option<FileSystem> {
    make_all(dir, 1, size, &["mkfs.xfs"])?.pop()
}

fn make_all(dir: &Path, count: usize, size: u64, mkfs: &[&str]) -> Option<Vec<FileSystem>> {
    let made = (1..=count).map(|number| FileSystem::make(dir, number, size, mkfs));
    match made.collect() {
        Ok(file_systems) => Some(file_systems),
        Err(cause) => {
            crate::skip::skip(format!("needs to mount a file system: {cause}"));
            None
        }
    }
}
