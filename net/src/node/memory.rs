//! A node's memory: its limits, and locking it against swapping.

use std::fmt;
use std::path::Path;

use rustix::mm::{MlockAllFlags, mlockall};
use rustix::process::{Resource, getrlimit};

use super::NodeBuilder;

/// What a shard may need beside the read cache: its write cache and buffers, catch-up and disk reads.
const SHARD_MEMORY: usize = 512 << 20;

/// What the cleaner may need.
const CLEANER_MEMORY: usize = 128 << 20;

/// How the size of the read cache is chosen.
#[derive(Clone, Copy, Debug)]
pub(super) enum ReadCache {
    Fixed(usize),
    /// From the available memory, of which the rest of the process needs this much.
    ByMemory {
        reserved: usize,
    },
}

impl ReadCache {
    /// Small, because the memory belongs to the program that embeds the node.
    pub(super) const DEFAULT: Self = Self::Fixed(64 << 20);

    pub(super) fn size(self, shard_count: usize, client_memory: usize) -> usize {
        let read = |path: &Path| std::fs::read_to_string(path).ok();
        self.size_within(available_memory(read), shard_count, client_memory)
    }

    fn size_within(self, memory: Option<usize>, shard_count: usize, client_memory: usize) -> usize {
        match (self, memory) {
            (Self::Fixed(size), _) => size,
            (Self::ByMemory { .. }, None) => 0,
            (Self::ByMemory { reserved }, Some(memory)) => {
                let needed = shard_count * SHARD_MEMORY + CLEANER_MEMORY + reserved;
                let spare = memory.saturating_sub(needed).saturating_sub(client_memory);
                spare.min(memory / 4)
            }
        }
    }
}

/// The machine's memory, or the lowest limit of the process's cgroup and its ancestors if that is less.
fn available_memory(read: impl Fn(&Path) -> Option<String>) -> Option<usize> {
    let machine = read(Path::new("/proc/meminfo")).and_then(|text| {
        let total = text.lines().find_map(|it| it.strip_prefix("MemTotal:"))?;
        let kibibytes: usize = total.trim().strip_suffix(" kB")?.parse().ok()?;
        kibibytes.checked_mul(1024)
    });
    let mut limits = Vec::from_iter(machine);
    let cgroups = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    for line in cgroups.lines() {
        let (root, names, cgroup) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            [_, "", cgroup] => ("/sys/fs/cgroup", &["memory.max", "memory.high"][..], cgroup),
            [_, controllers, cgroup] if controllers.split(',').any(|it| it == "memory") => (
                "/sys/fs/cgroup/memory",
                &["memory.limit_in_bytes"][..],
                cgroup,
            ),
            _ => continue,
        };
        // A container may have its own cgroup mounted at the root, which is the last ancestor.
        for cgroup in Path::new(cgroup.trim_start_matches('/')).ancestors() {
            let limit = |name| read(&Path::new(root).join(cgroup).join(name));
            let texts = names.iter().filter_map(limit);
            limits.extend(texts.filter_map(|text| text.trim().parse::<usize>().ok()));
        }
    }
    limits.into_iter().min()
}

impl NodeBuilder {
    /// Limits the memory for incomplete requests and unsent replies of all clients together. The
    /// default is 256 MiB, the minimum 16 MiB.
    #[must_use]
    pub fn client_memory(mut self, bytes: usize) -> Self {
        self.client_memory = bytes;
        self
    }

    /// Limits the cache of recently read records, which takes memory only as it fills. The default is
    /// 64 MiB. The shards get equal parts, and each at least 16 MiB, which reading ahead needs.
    #[must_use]
    pub fn read_cache(mut self, bytes: usize) -> Self {
        self.read_cache = ReadCache::Fixed(bytes);
        self
    }

    /// Gives the read cache a quarter of the cgroup's or machine's memory, or less if the node's other needs
    /// and `reserved` bytes would not fit.
    #[doc(hidden)]
    #[must_use]
    pub fn read_cache_by_memory(mut self, reserved: usize) -> Self {
        self.read_cache = ReadCache::ByMemory { reserved };
        self
    }
}

/// Whether the process's memory can be swapped out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemoryLock {
    /// Memory is locked.
    Locked,
    /// Memory is not locked, but the machine has no swap.
    NoSwap,
    /// Memory may be swapped out.
    Swappable,
}

impl fmt::Display for MemoryLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Locked => "memory: locked",
            Self::NoSwap => "memory: not locked, and this machine has no swap",
            Self::Swappable => {
                "memory: not locked, and may be swapped out; fix: LimitMEMLOCK=infinity (ulimit -l \
         unlimited), or swapoff"
            }
        })
    }
}

/// Locks current and future pages on first use, so that an unchecksummed swap device cannot corrupt
/// verified data. This affects the whole process, so the application must opt in. It requires an
/// unlimited lock limit, since an allocation beyond a limit would fail.
#[must_use]
pub(crate) fn lock() -> MemoryLock {
    let flags = MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT;
    if MemoryLock::is_unlimited() && mlockall(flags).is_ok() {
        return MemoryLock::Locked;
    }
    // Assume that there is swap if the list is unreadable.
    let swaps = std::fs::read_to_string("/proc/swaps");
    match swaps.is_ok_and(|list| !has_swap(&list)) {
        true => MemoryLock::NoSwap,
        false => MemoryLock::Swappable,
    }
}

impl MemoryLock {
    /// Whether this process may lock any amount of memory, by its limit or by CAP_IPC_LOCK.
    #[doc(hidden)]
    #[must_use]
    pub fn is_unlimited() -> bool {
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        getrlimit(Resource::Memlock).current.is_none() || has_ipc_lock(&status)
    }
}

/// Whether the text of `/proc/self/status` grants CAP_IPC_LOCK.
fn has_ipc_lock(status: &str) -> bool {
    const CAP_IPC_LOCK: u32 = 14;
    let mut lines = status.lines();
    let effective = lines.find_map(|line| line.strip_prefix("CapEff:"));
    let effective = effective.and_then(|set| u64::from_str_radix(set.trim(), 16).ok());
    effective.is_some_and(|set| set >> CAP_IPC_LOCK & 1 == 1)
}

/// The first line is a heading.
fn has_swap(list: &str) -> bool {
    list.lines().skip(1).any(|line| !line.trim().is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernels_lists_are_read() {
        assert!(has_ipc_lock(
            "Name:\tx\nCapEff:\t000001ffffffffff\nSeccomp:\t0\n"
        ));
        assert!(has_ipc_lock("CapEff:\t0000000000004000\n"));
        assert!(!has_ipc_lock("CapEff:\t000001ffffffbfff\n"));
        assert!(!has_ipc_lock("CapInh:\t0000000000004000\n"));
        assert!(!has_swap("Filename\tType\tSize\tUsed\tPriority\n"));
        assert!(has_swap("Filename\tType\n/swapfile file 2097148 0 -2\n"));
    }

    #[test]
    fn the_lowest_limit_of_the_machine_and_the_cgroups_counts() {
        let memory = |cgroups: &str, limits: &[(&str, &str)]| {
            available_memory(|path| match path.to_str()? {
                "/proc/meminfo" => Some("MemTotal:       8 kB\nMemFree: 1 kB\n".into()),
                "/proc/self/cgroup" => Some(cgroups.into()),
                path => {
                    let name = path.strip_prefix("/sys/fs/cgroup/")?;
                    let limit = limits.iter().find(|(of, _)| *of == name)?;
                    Some(format!("{}\n", limit.1))
                }
            })
        };
        assert_eq!(memory("0::/\n", &[("memory.max", "max")]), Some(8192));
        assert_eq!(memory("0::/\n", &[("memory.max", "5000")]), Some(5000));
        let nested = [("a/b/memory.max", "5000"), ("a/memory.high", "4000")];
        assert_eq!(memory("0::/a/b\n", &nested), Some(4000));
        let version_1 = [("memory/memory.limit_in_bytes", "3000")];
        let cgroups = "5:cpu:/x\n4:memory:/docker/1\n";
        assert_eq!(memory(cgroups, &version_1), Some(3000));
        assert_eq!(available_memory(|_| None), None);
    }

    #[test]
    fn the_read_cache_gets_a_quarter_unless_the_node_needs_that() {
        let size = |memory: usize, shard_count| {
            let cache = ReadCache::ByMemory {
                reserved: 384 << 20,
            };
            cache.size_within(Some(memory << 20), shard_count, 256 << 20) >> 20
        };
        let sizes = [size(16_384, 4), size(2048, 1), size(2048, 2), size(512, 1)];
        assert_eq!(sizes, [4096, 512, 256, 0]);
    }

    #[test]
    fn only_swappable_memory_suggests_a_fix() {
        let fix = MemoryLock::Swappable.to_string();
        assert!(fix.contains("; fix: "), "{fix}");
        for lock in [MemoryLock::Locked, MemoryLock::NoSwap] {
            assert!(!lock.to_string().contains("fix"), "no fix is needed");
        }
    }
}
