//! The checks of `doctor`. Verdicts are pure functions, so that they can be tested on any machine.

use std::fs::read_to_string;
use std::io::ErrorKind;
use std::path::Path;

use ringwood_bench::floor::{self, Floor, FloorError, FloorOptions};
use ringwood_bench::histogram::micros;
use ringwood_core::id::Nanos;
use ringwood_core::limits::{CLIENT_COUNT_MAX, STRANGER_COUNT_MAX};
use ringwood_net::MemoryLock;
use ringwood_net::disk::{DiskError, storage_warning};
use ringwood_net::ring::{IoBackend, Lever, Ring, RingOptions, Use};
use ringwood_ops::cli::exit::Failure;
use ringwood_ops::cli::finding::{Finding, State};
use rustix::process::{Resource, getrlimit};

/// The oldest kernel with the required io_uring features.
const KERNEL_MIN: (u32, u32) = (6, 1);

/// Descriptors for the maximum number of connections, open segments, and a margin.
const DESCRIPTOR_COUNT: u64 = (CLIENT_COUNT_MAX + STRANGER_COUNT_MAX) as u64 + 512 + 64;

/// Below this limit a node cannot open its data files.
const DESCRIPTOR_COUNT_MIN: u64 = 256;

/// Write buffers that one shard registers with io_uring; they count as locked memory.
const REGISTERED_SIZE: u64 = 148 << 20;

/// Clocks that are read without entering the kernel.
const VDSO_CLOCKS: [&str; 4] =
    ["tsc", "kvm-clock", "arch_sys_counter", "hyperv_clocksource_tsc_page"];

/// Warning threshold for a durable 4 KiB write.
const DURABLE_SLOW: Nanos = Nanos(5_000_000);

/// A larger ratio between rounds suggests a shared disk.
const ROUNDS_FACTOR_MAX: u64 = 3;

/// Converts a startup failure to a finding.
fn of_failure(check: &'static str, failure: &Failure) -> Finding {
    let fix = failure.suggested_fix().unwrap_or("check the kernel log (dmesg)");
    Finding::ok(check, "a node cannot start").problem(State::Bad, failure.cause(), fix)
}

pub(super) fn kernel(release: &str) -> Finding {
    let found = Finding::ok("kernel", format!("Linux {release}"));
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map(str::parse::<u32>);
    match (numbers.next(), numbers.next()) {
        (Some(Ok(major)), Some(Ok(minor))) if (major, minor) >= KERNEL_MIN => found,
        _ => found.problem(
            State::Bad,
            "a node needs io_uring features from Linux 6.1",
            "run on Linux 6.1 or later",
        ),
    }
}

/// Checks that io_uring is available, and lists the unused features.
pub(super) fn io_uring() -> Finding {
    let ring = match Ring::with_backend(&RingOptions::default(), IoBackend::Auto) {
        Ok(ring) => ring,
        Err(error) => return of_failure("io_uring", &ringwood_ops::cli::refusal::of_ring(&error)),
    };
    if let Some(cause) = ring.probe().fallback_cause().map(ToString::to_string) {
        let (cause, fix) = cause.split_once("; fix: ").expect("these errors name a fix");
        let found = Finding::ok("io_uring", "unavailable; a node uses epoll, which is slower");
        return found.problem(State::Warn, cause, fix);
    }
    let unused = ring.probe().levers().filter_map(|(lever, state)| match state {
        Use::Used => None,
        Use::Unused(why) => Some(format!("without {lever:?}: {why}")),
    });
    let unused: Vec<String> = unused.collect();
    Finding::ok(
        "io_uring",
        ["allowed".to_owned()].into_iter().chain(unused).collect::<Vec<_>>().join("; "),
    )
}

/// Lists the parts of `serve --poll` that would be active. The mode is optional, so this never warns.
pub(super) fn polled_mode(cores: usize) -> Finding {
    let ring = Ring::polled(&RingOptions::default(), IoBackend::Auto, None);
    let finding = match ring.as_ref().map(Ring::poll_report) {
        Ok(Some(report)) => format!("{report}; shards that the cores allow: {}", cores / 2),
        _ => "off; a node cannot start".into(),
    };
    Finding::ok("polled", finding)
}

/// Whether `serve` can lock its memory and register its write buffers.
pub(super) fn memlock() -> Finding {
    let limit = getrlimit(Resource::Memlock).current.filter(|_| !MemoryLock::is_unlimited());
    let has_swap = read_to_string("/proc/swaps").map_or(true, |list| list.lines().count() > 1);
    let ring = Ring::new(&RingOptions::default());
    let registers = ring.is_ok_and(|ring| ring.probe().uses(Lever::RegisteredBuffers));
    assess_memlock(limit, has_swap, registers)
}

fn assess_memlock(limit: Option<u64>, has_swap: bool, registers: bool) -> Finding {
    let shown = limit.map_or("unlimited".into(), |size| format!("{} KiB", size >> 10));
    let swap = if has_swap { "swap is on" } else { "no swap" };
    let found = Finding::ok("memlock", format!("{shown}, {swap}"));
    match limit {
        Some(_) if has_swap => found.problem(
            State::Warn,
            "a node locks its memory only if the limit is unlimited; corruption in swap goes \
             undetected",
            "set LimitMEMLOCK=infinity in the systemd unit (ulimit -l unlimited), or disable swap",
        ),
        Some(..REGISTERED_SIZE) if registers => found.problem(
            State::Warn,
            "a node cannot register all its write buffers with io_uring, which lowers throughput",
            "set LimitMEMLOCK=infinity in the systemd unit (ulimit -l unlimited)",
        ),
        _ => found,
    }
}

/// Whether there are descriptors for all clients. `serve` raises its soft limit to the hard one.
pub(super) fn nofile() -> Finding {
    assess_nofile(getrlimit(Resource::Nofile).maximum)
}

fn assess_nofile(limit: Option<u64>) -> Finding {
    let shown = limit.map_or("unlimited".into(), |count| count.to_string());
    let found = Finding::ok("nofile", format!("{shown} descriptors"));
    let fix = format!("set LimitNOFILE={DESCRIPTOR_COUNT} in the systemd unit (ulimit -Hn)");
    match limit {
        Some(..DESCRIPTOR_COUNT_MIN) => {
            found.problem(State::Bad, "the limit is too low for a node to open its data files", fix)
        }
        Some(..DESCRIPTOR_COUNT) => found.problem(
            State::Warn,
            format!("a node will accept fewer than {CLIENT_COUNT_MAX} clients"),
            fix,
        ),
        _ => found,
    }
}

pub(super) fn clock_source() -> Finding {
    let path = "/sys/devices/system/clocksource/clocksource0/current_clocksource";
    assess_clock_source(read_to_string(path).unwrap_or_default().trim())
}

fn assess_clock_source(name: &str) -> Finding {
    match name {
        "" => Finding::ok("clock", "clock source unknown"),
        name if VDSO_CLOCKS.contains(&name) => Finding::ok("clock", name),
        name => Finding::ok("clock", name).problem(
            State::Warn,
            "reading this clock takes a system call (1 us or more) in every event loop turn",
            "boot with clocksource=tsc, unless dmesg reports the TSC as unstable",
        ),
    }
}

pub(super) fn governor() -> Finding {
    let path = "/sys/devices/system/cpu/cpu0/cpufreq/scaling_governor";
    assess_governor(read_to_string(path).unwrap_or_default().trim())
}

fn assess_governor(name: &str) -> Finding {
    match name {
        "" => Finding::ok("governor", "no CPU frequency control"),
        "performance" => Finding::ok("governor", name),
        name => Finding::ok("governor", name).problem(
            State::Warn,
            "idle cores run at a lower frequency, which raises latency under light load",
            "run 'cpupower frequency-set -g performance'",
        ),
    }
}

pub(super) fn load(load_average: f64, cores: usize) -> Finding {
    let found = Finding::ok("load", format!("{load_average} on {cores} cores"));
    match load_average > cores as f64 / 2.0 {
        false => found,
        true => found.problem(
            State::Warn,
            "other processes compete for CPU, which distorts measurements",
            "measure when the machine is idle",
        ),
    }
}

/// Checks that `dir` can hold a journal, and measures write latency and the append floor.
pub(super) fn disk(dir: &Path) -> Result<(Finding, Option<Floor>), FloorError> {
    let existing = existing_ancestor(dir);
    let mut options = FloorOptions::new(existing);
    // Two seconds: enough to tell a fast disk from a slow one.
    (options.round_count, options.sample_count) = (5, 300);
    let (mut found, floor) = match floor::measure(&options) {
        Ok(floor) => (assess_disk(&floor), Some(floor)),
        // The directory has passed its checks by then, and the `io_uring` finding names the cause.
        Err(FloorError::Ring(_) | FloorError::Disk(DiskError::Ring(_))) => {
            (Finding::ok("disk", "direct I/O; speed not measured without io_uring"), None)
        }
        Err(FloorError::Disk(error)) => {
            (of_failure("disk", &ringwood_ops::cli::refusal::of_disk(&error)), None)
        }
        Err(error) => return Err(error),
    };
    if existing != dir {
        let (dir, existing) = (dir.display(), existing.display());
        found.finding += &format!("; {dir} does not exist yet, checked {existing}");
    }
    if let Some(warning) = storage_warning(existing).filter(|_| found.state != State::Bad) {
        found = found.problem(State::Warn, warning.cause, warning.fix);
    }
    Ok((found, floor))
}

/// `dir` itself, or the directory below which `init` would create it.
fn existing_ancestor(dir: &Path) -> &Path {
    let is_missing = |path: &Path| {
        path.symlink_metadata().is_err_and(|error| error.kind() == ErrorKind::NotFound)
    };
    dir.ancestors().find(|path| !is_missing(path)).unwrap_or(Path::new("."))
}

fn assess_disk(floor: &Floor) -> Finding {
    let (one, three) = (&floor.one_writer, &floor.three_writers);
    let found = Finding::ok(
        "disk",
        format!(
            "direct I/O; 4 KiB durable in {:.0} us, with three writers in {:.0} us; append \
             latency floor {:.0} us; {}",
            micros(one.p50()),
            micros(three.p50()),
            micros(floor.floor),
            floor.calibration.device
        ),
    );
    let (min, max) = (one.medians[0], one.medians[one.medians.len() - 1]);
    if one.p50() > DURABLE_SLOW {
        return found.problem(
            State::Warn,
            format!("the disk adds more than {:.0} ms to every append", micros(DURABLE_SLOW) / 1e3),
            "use an SSD, preferably with power-loss protection",
        );
    }
    match max.0 > min.0 * ROUNDS_FACTOR_MAX {
        false => found,
        true => found.problem(
            State::Warn,
            format!(
                "median write latency varies from {:.0} to {:.0} us between rounds",
                micros(min),
                micros(max)
            ),
            "check for other writers, and give the node a dedicated disk",
        ),
    }
}

#[cfg(test)]
mod tests {
    use ringwood_bench::floor::Part;
    use ringwood_bench::histogram::Latencies;
    use ringwood_net::disk::Calibration;
    use ringwood_net::ring::WriteMode;

    use super::*;

    fn states<const N: usize>(findings: [Finding; N]) -> [State; N] {
        findings.map(|finding| {
            let is_ok = finding.state == State::Ok;
            assert_eq!(is_ok, finding.cause.is_none() && finding.fix.is_none());
            finding.state
        })
    }

    #[test]
    fn kernel_versions_compare_numerically() {
        let found = ["6.1.0", "6.18.44-x", "7.0", "6.0.19", "5.15.0-91", "", "x"].map(kernel);
        use State::{Bad, Ok};
        assert_eq!(states(found), [Ok, Ok, Ok, Bad, Bad, Bad, Bad]);
    }

    #[test]
    fn low_resource_limits_are_reported() {
        use State::{Bad, Ok, Warn};
        let memlock = [(None, true), (Some(8 << 20), false), (Some(8 << 20), true)];
        assert_eq!(
            states(memlock.map(|(limit, swap)| assess_memlock(limit, swap, false))),
            [Ok, Ok, Warn]
        );
        let limits = [None, Some(148 << 20), Some(8 << 20)];
        assert_eq!(states(limits.map(|limit| assess_memlock(limit, false, true))), [Ok, Ok, Warn]);
        let nofile = [None, Some(65_536), Some(5_696), Some(5_695), Some(1_024), Some(255)];
        assert_eq!(states(nofile.map(assess_nofile)), [Ok, Ok, Ok, Warn, Warn, Bad]);
    }

    #[test]
    fn slow_clock_governor_and_load_cause_warnings() {
        use State::{Ok, Warn};
        assert_eq!(
            states(["tsc", "kvm-clock", "", "hpet"].map(assess_clock_source)),
            [Ok, Ok, Ok, Warn]
        );
        assert_eq!(states(["performance", "", "powersave"].map(assess_governor)), [Ok, Ok, Warn]);
        assert_eq!(states([load(0.9, 2), load(1.1, 2)]), [Ok, Warn]);
    }

    #[test]
    fn slow_or_variable_disk_causes_a_warning() {
        let part = |medians: [u64; 3]| Part {
            medians: medians.map(|us| Nanos(us * 1_000)).to_vec(),
            all: Latencies::default(),
        };
        let floor = |medians| Floor {
            round_trip: part([10, 10, 10]),
            one_writer: part(medians),
            three_writers: part([300, 300, 300]),
            floor: Nanos(320_000),
            calibration: Calibration {
                durable_median: Nanos(1),
                by_sync_median: Nanos(2),
                mode: WriteMode::Durable,
                device: "vda".into(),
            },
        };
        let found = [[100, 150, 300], [100, 150, 301], [4_000, 5_001, 6_000]];
        let found = found.map(|medians| assess_disk(&floor(medians)));
        assert!(found[0].finding.contains("in 150 us, with three writers in 300 us"));
        assert_eq!(states(found), [State::Ok, State::Warn, State::Warn]);
    }
}
