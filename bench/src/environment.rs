//! Describes the machine and build on which a measurement was made.

use std::fmt;
use std::fs::read_to_string;
use std::time::SystemTime;

use humantime::format_rfc3339_seconds;
use serde::{Deserialize, Serialize};

/// Whether this is a build of the `dev` profile, which optimises little.
pub const IS_DEBUG_BUILD: bool = cfg!(debug_assertions);

/// A snapshot of this machine and build.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Environment {
    /// When the snapshot was taken, in UTC.
    #[serde(default)]
    pub at: String,
    /// Release of the kernel.
    pub kernel: String,
    /// The CPU architecture.
    pub machine: String,
    /// The CPU model, or "unknown".
    pub cpu: String,
    /// Cores this process may use.
    pub cores: usize,
    /// Total memory in bytes, or 0 if unknown.
    pub memory_bytes: u64,
    /// Runnable tasks over the last 1, 5 and 15 minutes, before the run.
    pub load_average_before: [f64; 3],
    /// Ringwood's version.
    pub version: String,
    /// "release" or "debug". Measurements of debug builds are meaningless.
    pub profile: String,
}

impl Environment {
    /// Takes a snapshot. Unavailable values get placeholders, so this never fails.
    #[must_use]
    pub fn look() -> Self {
        let name = rustix::system::uname();
        let read = |path| read_to_string(path).unwrap_or_default();
        Self {
            at: format_rfc3339_seconds(SystemTime::now()).to_string(),
            kernel: name.release().to_string_lossy().into_owned(),
            machine: name.machine().to_string_lossy().into_owned(),
            cpu: cpu_of(&read("/proc/cpuinfo")),
            cores: std::thread::available_parallelism().map_or(1, usize::from),
            memory_bytes: memory_of(&read("/proc/meminfo")),
            load_average_before: load_of(&read("/proc/loadavg")),
            version: env!("CARGO_PKG_VERSION").into(),
            profile: match IS_DEBUG_BUILD {
                true => "debug".into(),
                false => "release".into(),
            },
        }
    }

    /// Whether CPU model, core count and memory match, so that results are comparable.
    pub(crate) fn is_same_machine(&self, other: &Self) -> bool {
        let machine = |here: &Self| (here.cpu.clone(), here.cores, here.memory_bytes);
        machine(self) == machine(other)
    }

    /// Warnings about conditions that distort results: a high load average or a debug build.
    #[must_use]
    pub fn cautions(&self) -> Vec<String> {
        let mut cautions = Vec::new();
        let load = self.load_average_before[0];
        if load > self.cores as f64 / 2.0 {
            cautions.push(format!(
                "load average {load} on {} cores before the run: other processes compete for CPU",
                self.cores
            ));
        }
        if self.profile == "debug" {
            cautions.push("a debug build: use --release".into());
        }
        cautions
    }
}

impl fmt::Display for Environment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [one, five, fifteen] = self.load_average_before;
        write!(
            f,
            "Linux {} {}, {} x {}, {} MiB, load {one} {five} {fifteen} before, ringwood {} {}, {}",
            self.kernel,
            self.machine,
            self.cores,
            self.cpu,
            self.memory_bytes >> 20,
            self.version,
            self.profile,
            self.at
        )
    }
}

/// The machine's CPU time since boot, in kernel ticks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MachineTime {
    /// Time during which a CPU had work to do, including steal time.
    busy: u64,
    /// Steal time: the part that the hypervisor gave to other guests.
    stolen: u64,
}

impl MachineTime {
    pub(crate) fn now() -> Self {
        Self::of(&read_to_string("/proc/stat").unwrap_or_default())
    }

    fn of(stat: &str) -> Self {
        let words = stat.lines().next().unwrap_or_default().split_whitespace();
        let ticks: Vec<u64> = words.filter_map(|word| word.parse().ok()).collect();
        match ticks[..] {
            [user, nice, system, _idle, _io_wait, hard, soft, stolen, ..] => {
                Self { busy: user + nice + system + hard + soft + stolen, stolen }
            }
            _ => Self { busy: 0, stolen: 0 },
        }
    }

    /// Steal time since `earlier`, as a share of the non-idle time.
    pub(crate) fn stolen_share_since(self, earlier: Self) -> f64 {
        let busy = self.busy.saturating_sub(earlier.busy);
        self.stolen.saturating_sub(earlier.stolen) as f64 / busy.max(1) as f64
    }
}

/// This process's command line, quoted for a shell.
#[must_use]
pub fn command_line() -> String {
    let arguments = std::env::args_os().skip(1);
    let words = arguments.map(|argument| quote(&argument.to_string_lossy()));
    ["ringwood".to_owned()].into_iter().chain(words).collect::<Vec<_>>().join(" ")
}

fn quote(argument: &str) -> String {
    let plain = |c: char| c.is_ascii_alphanumeric() || "-_./:,=@+%".contains(c);
    if !argument.is_empty() && argument.chars().all(plain) {
        return argument.to_owned();
    }
    format!("'{}'", argument.replace('\'', r"'\''"))
}

fn cpu_of(cpuinfo: &str) -> String {
    value_of(cpuinfo, "model name").unwrap_or("unknown").to_owned()
}

fn memory_of(meminfo: &str) -> u64 {
    let value = value_of(meminfo, "MemTotal").and_then(|value| value.strip_suffix(" kB"));
    value.and_then(|value| value.parse().ok()).map_or(0, |size: u64| size << 10)
}

fn value_of<'a>(text: &'a str, key: &str) -> Option<&'a str> {
    text.lines().find_map(|line| {
        let (name, value) = line.split_once(':')?;
        (name.trim() == key).then_some(value.trim())
    })
}

fn load_of(loadavg: &str) -> [f64; 3] {
    let mut words = loadavg.split_whitespace();
    let mut next = || words.next().and_then(|word| word.parse().ok()).unwrap_or(0.0);
    [next(), next(), next()]
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// An idle machine.
    pub(crate) fn sample() -> Environment {
        Environment {
            at: "2026-05-01T12:00:00Z".into(),
            kernel: "6.18.44".into(),
            machine: "x86_64".into(),
            cpu: "AMD EPYC".into(),
            cores: 2,
            memory_bytes: 24 << 30,
            load_average_before: [0.5, 0.25, 0.0],
            version: "0.1.0".into(),
            profile: "release".into(),
        }
    }

    #[test]
    fn steal_time_is_a_share_of_non_idle_time() {
        let before = MachineTime::of("cpu  100 0 100 5000 70 0 0 10 0 0\ncpu0 1 2 3\n");
        let after = MachineTime::of("cpu  130 10 120 9000 90 5 5 40 7 0\n");
        assert_eq!(after.stolen_share_since(before), 0.3);
        assert_eq!(before.stolen_share_since(after), 0.0);
        assert_eq!(MachineTime::of("cpu 1 2").stolen_share_since(before), 0.0);
    }

    #[test]
    fn proc_files_are_parsed_and_may_be_empty() {
        let cpuinfo = "processor\t: 0\nmodel name\t: AMD EPYC 7763\nmodel name\t: other\n";
        assert_eq!(cpu_of(cpuinfo), "AMD EPYC 7763");
        assert_eq!(memory_of("MemTotal:       24000000 kB\nMemFree: 1 kB\n"), 24_576_000_000);
        assert_eq!(load_of("0.41 0.53 12.35 2/148 4711\n"), [0.41, 0.53, 12.35]);
        assert_eq!((cpu_of(""), memory_of(""), load_of("")), ("unknown".into(), 0, [0.0; 3]));
    }

    #[test]
    fn snapshot_describes_this_machine() {
        let here = Environment::look();
        assert!(!here.kernel.is_empty() && here.cores > 0 && here.memory_bytes > 0);
        assert!(here.to_string().contains(&here.kernel));
    }

    #[test]
    fn arguments_are_quoted_for_a_shell() {
        let quoted = ["--rate=1000", "a b", "", "it's"].map(quote);
        assert_eq!(quoted, ["--rate=1000", "'a b'", "''", r"'it'\''s'"]);
    }
}
