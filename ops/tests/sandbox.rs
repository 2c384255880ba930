//! Nodes in a sandbox that forbids io_uring, as container runtimes do. Seccomp filters also inject and
//! observe other system calls here.

use std::process::{Command, Output};
use std::time::Duration;

use ringwood_core::id::GroupId;
use ringwood_core::shard::SegmentWriteId;
use ringwood_net::disk::{Access, Directory, SegmentWrite};
use ringwood_net::ring::{AlignedBuffer, IoBackend, Ring, RingError, RingOptions};
use ringwood_testing::{Fleet, skip};
use seccompiler::{
    BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter,
    SeccompRule,
};

/// System call numbers. Those of io_uring are the same on every architecture.
const IO_URING_SETUP: i64 = 425;
const IO_URING_ENTER: i64 = 426;
const IO_URING_REGISTER: i64 = 427;
const SYNCFS: i64 = if cfg!(target_arch = "x86_64") { 306 } else { 267 };
const FSYNC: i64 = if cfg!(target_arch = "x86_64") { 74 } else { 82 };
const EIO: u32 = 5;
const EPERM: u32 = 1;
const ENOSYS: u32 = 38;

/// Makes a system call fail on this thread, if one of the rules matches or there are none.
fn deny(call: i64, rules: Vec<SeccompRule>, errno: u32) {
    let filter = SeccompFilter::new(
        [(call, rules)].into_iter().collect(),
        SeccompAction::Allow,
        SeccompAction::Errno(errno),
        std::env::consts::ARCH.try_into().unwrap(),
    );
    let program: BpfProgram = filter.unwrap().try_into().unwrap();
    seccompiler::apply_filter(&program).unwrap();
}

/// Runs the binary with `io_uring_setup` failing with `errno`. It inherits the spawning thread's filter.
fn run_in_a_sandbox(args: &str, errno: u32) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ringwood"));
    command.args(args.split(' '));
    isolated(move || {
        deny(IO_URING_SETUP, Vec::new(), errno);
        command.output().unwrap()
    })
}

#[test]
fn a_node_that_must_use_io_uring_names_the_sandbox() {
    let fleet = Fleet::init(1, "--logs log-0");
    let dir = fleet.dir("n1");
    for (errno, cause) in
        [(EPERM, "io_uring is forbidden here"), (ENOSYS, "this kernel has no io_uring")]
    {
        let args = format!("serve {} --listen 127.0.0.1:0 --io-backend io_uring", dir.display());
        let output = run_in_a_sandbox(&args, errno);
        let text = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(5), "{text}");
        assert!(text.contains(&format!("error: {cause}")), "{text}");
        let fix = text.lines().find(|line| line.starts_with("  fix: "));
        assert!(
            fix.is_some_and(|fix| fix.contains("seccomp") && fix.contains("io_uring_setup")),
            "{text}"
        );
    }
}

#[test]
fn doctor_reports_denied_io_uring_with_a_fix() {
    let home = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let args = format!("doctor --dir {}", home.path().display());
    let output = run_in_a_sandbox(&args, EPERM);
    let text = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    let after = |start: &str| {
        let mut lines = text.lines().skip_while(|line| !line.starts_with(start));
        lines.next();
        lines.next().map(str::to_owned).unwrap_or_default()
    };
    let fix = after("io_uring warn: io_uring is forbidden here (denied by a seccomp filter");
    assert!(fix.contains("fix: ") && fix.contains("io_uring_setup"), "{text}");
    assert!(!text.contains("disk BAD"), "{text}");
    let polled = text.lines().find(|line| line.starts_with("polled"));
    assert!(polled.is_some_and(|line| line.contains("zero_copy: it needs io_uring")), "{text}");
    assert_eq!(std::fs::read_dir(home.path()).unwrap().count(), 0);
}

/// Runs `work` on a new thread, because a seccomp filter cannot be removed from a thread.
fn isolated<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    std::thread::spawn(work).join().unwrap()
}

#[test]
fn a_filter_on_io_uring_enter_alone_is_found_at_setup() {
    isolated(|| {
        deny(IO_URING_ENTER, Vec::new(), EPERM);
        let error = Ring::new(&RingOptions::default()).err();
        assert!(matches!(error, Some(RingError::Forbidden { .. })), "{error:?}");
    });
}

#[test]
fn polled_mode_leaves_out_each_registration_that_is_refused() {
    let report = || {
        let ring = Ring::polled(&RingOptions::default(), IoBackend::Auto, None).unwrap();
        ring.poll_report().unwrap().clone()
    };
    let all = report();
    if all.active.is_empty() {
        return skip("needs io_uring");
    }
    for (part, opcode) in [("registered_files", 13), ("registered_ring", 20), ("napi", 27)] {
        let mut refused = isolated(move || {
            // The top bit selects the registered ring.
            let is_opcode = SeccompCmpOp::MaskedEq(0xff);
            let is_opcode = SeccompCondition::new(1, SeccompCmpArgLen::Dword, is_opcode, opcode);
            let rule = SeccompRule::new(vec![is_opcode.unwrap()]).unwrap();
            deny(IO_URING_REGISTER, vec![rule], EPERM);
            report()
        });
        let why = refused.inactive.remove(part);
        assert!(why.is_some_and(|why| why.contains("not permitted")), "{part}");
        assert!(refused.inactive.keys().all(|it| all.inactive.contains_key(it)));
    }
}

#[test]
fn waiting_on_the_ring_is_not_accounted_as_iowait() {
    const NO_IOWAIT: u64 = 1 << 7;
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").unwrap();
    let version: Vec<u32> = release.split(['.', '-']).map_while(|part| part.parse().ok()).collect();
    if version < vec![6, 15] {
        return skip("needs Linux 6.15, for IORING_ENTER_NO_IOWAIT");
    }
    if let Err(error) = Ring::new(&RingOptions::default()) {
        return skip(format!("needs io_uring: {error}"));
    }
    isolated(|| {
        let lacks_flag =
            SeccompCondition::new(3, SeccompCmpArgLen::Dword, SeccompCmpOp::MaskedEq(NO_IOWAIT), 0);
        let rule = SeccompRule::new(vec![lacks_flag.unwrap()]).unwrap();
        deny(IO_URING_ENTER, vec![rule], EPERM);
        let mut ring = Ring::new(&RingOptions::default()).expect("the flag is set");
        let waited = ring.submit_and_wait(Some(Duration::from_millis(20)), &mut Vec::new());
        assert_eq!(waited, Ok(0));
    });
}

#[test]
fn a_syncfs_error_fails_a_write_only_if_its_own_sync_fails() {
    isolated(|| {
        let home = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let directory = Directory::open(home.path(), Access::Direct).unwrap();
        let write = |group| SegmentWrite {
            write: SegmentWriteId(0),
            group: GroupId(group),
            number: 0,
            position: 0,
            buffer: AlignedBuffer::zeroed(4096).into_bytes(4096),
            file: None,
        };
        let durable_count = || {
            let stored = directory.store_together((0..70).map(write).collect());
            stored.synced.unwrap();
            stored.writes.iter().filter(|write| write.result.is_ok()).count()
        };
        deny(SYNCFS, Vec::new(), EIO);
        assert_eq!(durable_count(), 70);
        directory.sync_names().unwrap();
        deny(FSYNC, Vec::new(), EIO);
        assert_eq!(durable_count(), 0);
    });
}
