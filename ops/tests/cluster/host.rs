//! The node and its host: signals, standard streams, file ownership, file systems and limits.

use std::fs::{self, File};
use std::io::{Write, read_to_string};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use ringwood_testing::file_system::unmount;
use ringwood_testing::{
    Nodes, Served, command, current, feed, json, pid_of, skip, start, stderr, succeed, tempdir,
};
use rustix::process::{Signal, geteuid, kill_process};
use serde_json::Value;

use crate::offline::await_checkpoint;

#[test]
fn a_node_stops_cleanly_whatever_the_state_of_its_standard_streams() {
    let home = tempdir();
    let nodes = Nodes::init(current(), home.path(), 1, "--logs a");
    // A full socket, as when the log collector stops reading.
    let (_reader, mut blocked) = UnixStream::pair().unwrap();
    blocked.set_nonblocking(true).unwrap();
    while blocked.write(&[0; 64]).is_ok() {}
    blocked.set_nonblocking(false).unwrap();
    let (_, broken) = std::io::pipe().unwrap();
    let full = File::options().write(true).open("/dev/full").unwrap();
    for stream in [OwnedFd::from(blocked), broken.into(), full.into()] {
        for signal in [Signal::TERM, Signal::HUP] {
            let copy = || stream.try_clone().unwrap();
            // The test itself may run under nohup.
            let mut serve = command("env", "--default-signal=HUP");
            serve.args([current(), "serve"]).arg(&nodes.dirs[0]).stdout(copy()).stderr(copy());
            let mut node = Served(serve.spawn().unwrap());
            nodes.await_health(current());
            nodes.run(current(), "append a", "record\n");
            kill_process(pid_of(&node.0), signal).unwrap();
            assert_eq!(node.await_exit(), Some(0), "{signal:?}");
        }
    }

    let node = start(Command::new("nohup").args([current(), "serve"]).arg(&nodes.dirs[0]));
    kill_process(pid_of(&node.0), Signal::HUP).unwrap();
    // The kernel discards an ignored signal when it is sent, so the test need not wait.
    let ignored = u64::from_str_radix(&node.status_field("SigIgn:"), 16).unwrap();
    assert_ne!(ignored & 1 << (Signal::HUP.as_raw() - 1), 0, "SIGHUP is not ignored");
    assert_eq!(nodes.run(current(), "read a", ""), "record\n".repeat(6));
    node.end();
}

#[test]
fn offline_tools_run_as_root_keep_the_owner_of_the_files() {
    if !geteuid().is_root() {
        return skip("needs root");
    }
    let home = tempdir();
    let nodes = Nodes::init(current(), home.path(), 3, "--logs a");
    let mut served = nodes.serve_all(current(), "");
    let dir = &nodes.dirs[2];
    let segment = dir.join("log-1/segment-00000000");
    nodes.run(current(), "append a --count 8000 --size 1000", "");
    await_checkpoint(dir, 3_000);
    served.remove(2).end();
    succeed(command("chown", "-R 65534:65533").arg(dir), "");

    fs::remove_dir_all(dir.join("log-1")).unwrap();
    fs::remove_file(dir.join("lock")).unwrap();
    let repair = format!("verify --repair-from {}", nodes.addresses[..2].join(","));
    succeed(command(current(), &repair).arg(dir), "");
    fs::remove_file(dir.join("pins")).unwrap();
    succeed(command(current(), "unpin --node n1").arg(dir), "");
    assert!(segment.exists());
    let foreign = "! -uid 65534 -o ! -gid 65533".split(' ');
    assert_eq!(succeed(Command::new("find").arg(dir).args(foreign), ""), "");
}

/// A mount point that is unmounted on drop.
struct Mount(PathBuf);

impl Mount {
    /// Runs `script` in `home` to mount something on `home/name`. `None` if this machine cannot.
    fn new(home: &Path, name: &str, script: &str) -> Option<Self> {
        let path = home.join(name);
        fs::create_dir(&path).unwrap();
        let output = feed(command("sh", "-ec").arg(script).current_dir(home), b"");
        if !output.status.success() {
            skip(format!("needs to mount {name}: {}", stderr(&output)));
            return None;
        }
        Some(Self(path))
    }

    /// Images are kept in memory: syncs through a loop device on a disk are slow.
    fn tmpfs(home: &Path) -> Option<Self> {
        Self::new(home, "tmpfs", "mount -t tmpfs none tmpfs")
    }

    fn image(home: &Path, kind: &str) -> Option<Self> {
        let script =
            format!("truncate -s 700M image; mkfs.{kind} -q image; mount -o loop image {kind}");
        Self::new(home, kind, &script)
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        unmount(&self.0);
    }
}

fn finding(report: &Value, check: &str) -> Value {
    let mut findings = report["findings"].as_array().unwrap().iter();
    findings.find(|finding| finding["check"] == check).unwrap().clone()
}

fn assert_doctor_and_serve_warn(dir: &Path, cause: &str) {
    let report = json(&feed(command(current(), "doctor -o json --dir").arg(dir), b""));
    let disk = finding(&report, "disk");
    if disk["cause"].to_string().contains("does not support direct I/O") {
        return skip("needs Linux 6.6, for direct I/O on this file system");
    }
    assert_eq!(disk["state"], "warn", "{disk}");
    assert!(disk["cause"].to_string().contains(cause), "{disk}");

    let nodes = Nodes::init(current(), dir, 1, "--logs a");
    let mut node = start(command(current(), "serve").arg(&nodes.dirs[0]).stderr(Stdio::piped()));
    let pipe = node.0.stderr.take().unwrap();
    node.end();
    let errors = read_to_string(pipe).unwrap();
    assert!(errors.contains(" WARN ") && errors.contains(cause), "{errors}");
}

#[test]
fn btrfs_gets_a_warning() {
    let home = tempdir();
    let Some(tmpfs) = Mount::tmpfs(home.path()) else {
        return;
    };
    let Some(btrfs) = Mount::image(&tmpfs.0, "btrfs") else {
        return;
    };
    assert_doctor_and_serve_warn(&btrfs.0, "is on btrfs, which is copy-on-write");
}

#[test]
fn overlayfs_on_tmpfs_gets_a_warning() {
    let home = tempdir();
    let Some(tmpfs) = Mount::tmpfs(home.path()) else {
        return;
    };
    let script = "mkdir l u w; mount -t overlay -o lowerdir=l,upperdir=u,workdir=w none overlay";
    let Some(overlay) = Mount::new(&tmpfs.0, "overlay", script) else {
        return;
    };
    assert_doctor_and_serve_warn(&overlay.0, "is on overlayfs");
}

#[test]
fn a_journal_that_was_copied_on_xfs_survives_a_full_disk() {
    let home = tempdir();
    let Some(tmpfs) = Mount::tmpfs(home.path()) else {
        return;
    };
    let Some(xfs) = Mount::image(&tmpfs.0, "xfs") else {
        return;
    };
    let nodes = Nodes::init(current(), &xfs.0, 1, "--logs a");
    Served::start(&nodes.dirs[0]).end();
    succeed(command("cp", "-a --reflink=always n1 backup").current_dir(&xfs.0), "");
    let mut served = nodes.serve_all(current(), "");
    let mut filler = File::create(xfs.0.join("filler")).unwrap();
    while filler.write_all(&[1; 64 << 10]).is_ok() {}
    nodes.run(current(), "append a --count 300 --size 64KiB", "");
    served.remove(0).end();
}

#[test]
fn doctor_sees_the_limits_that_serve_gets_and_accepts_a_new_directory() {
    let home = tempdir();
    let limited = |args: &str| {
        let mut limited = command("prlimit", "--nofile=12:300 --memlock=4194304");
        limited.arg(current()).args(args.split(' '));
        limited
    };
    let report = succeed(limited("doctor -o json --dir").arg(home.path().join("not/yet")), "");
    assert_eq!(fs::read_dir(home.path()).unwrap().count(), 0);
    let report: Value = serde_json::from_str(&report).unwrap();
    assert!(report["floor_us"].is_number());
    assert_eq!(finding(&report, "nofile")["finding"], "300 descriptors");

    let nodes = Nodes::init(current(), home.path(), 1, "--logs a");
    let mut node = start(limited("serve").arg(&nodes.dirs[0]).stderr(Stdio::piped()));
    let pipe = node.0.stderr.take().unwrap();
    nodes.run(current(), "append a", "record\n");
    node.end();
    let errors = read_to_string(pipe).unwrap();
    let memlock = finding(&report, "memlock");
    let is_unlimited = memlock["finding"].to_string().contains("unlimited");
    assert_eq!(is_unlimited, errors.contains("memory: locked"), "{memlock}: {errors}");
}

#[test]
fn no_limit_on_locked_memory_stops_a_node_and_too_much_memory_gets_a_warning() {
    let home = tempdir();
    let (library, log) = (home.path().join("rings.so"), home.path().join("log"));
    let mut compile = command("cc", "-std=gnu23 -shared -fPIC -x c - -o");
    succeed(compile.arg(&library), include_str!("rings.c"));
    // In a user namespace, CAP_IPC_LOCK is set and has no effect.
    let limited = |rings: &str, args: &str| {
        let mut limited = command("prlimit", "--memlock=1048576 unshare -r");
        limited.env("LD_PRELOAD", &library).env("RING_COUNT", rings);
        limited.arg(current()).args(args.split(' '));
        limited
    };
    if !feed(&mut limited("0", "--version"), b"").status.success() {
        return skip("needs user namespaces");
    }
    let report = succeed(limited("0", "doctor --dir").arg(home.path()), "");
    assert!(report.contains(" 1024 KiB, ") && !report.contains("cannot start"));
    let nodes = Nodes::init(current(), home.path(), 1, "--logs a,b --shards 2");
    ringwood_testing::skip_journal_fill(&nodes.dirs[0]);
    // The trial and the calibration take a ring each, so three leave one for two shards.
    for rings in ["0", "1", "3"] {
        let mut serve = limited(rings, "serve --memory 1000TiB");
        serve.stderr(File::create(&log).unwrap());
        let node = start(serve.arg(&nodes.dirs[0]));
        nodes.run(current(), "append a", "a\n");
        nodes.run(current(), "append b", "b\n");
        node.end();
        let log = fs::read_to_string(&log).unwrap();
        assert!(log.contains("using epoll") && log.contains("may kill"));
    }
}
