//! A node's memory: its limits, and locking it against swapping.

use std::fmt;
use std::path::Path;

use ringwood_core::limits::{ARENA_COUNT_MAX, ARENA_SIZE};
use ringwood_core::shard::Shape;
use rustix::mm::{MlockAllFlags, mlockall};
use rustix::process::{Resource, getrlimit};

use super::NodeBuilder;
use crate::transport::conn::{CLIENT_MEMORY_DEFAULT, CLIENT_MEMORY_MIN};

const MIB: usize = 1 << 20;

/// The program itself, the cleaner and tiered storage.
const NODE_SIZE: usize = (56 + 128 + 200) * MIB;
/// What a shard needs beside its caches: receive buffers, a journal file that is read back, catch-up and disk reads.
const SHARD_SIZE: usize = 152 * MIB;
/// An arena of the write cache, with its share of the segment buffers.
const ARENA_COST: usize = ARENA_SIZE + MIB;
/// With this many arenas, the journal is nearly full before a waiting block leaves the cache.
const ARENA_COUNT_FULL: usize = 2 * ARENA_COUNT_MAX;
/// Small, because the memory belongs to the program that embeds the node.
const READ_CACHE_DEFAULT: usize = 64 * MIB;

/// What was asked for.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Settings {
    total: Option<usize>,
    /// Stands in for `total`, but is never too small.
    available: Option<usize>,
    read_cache: Option<usize>,
    clients: Option<usize>,
    /// The least and the most that the Kafka listener takes.
    listener: (usize, usize),
}

/// What each use gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Shares {
    /// Of each shard.
    pub(super) arena_count: usize,
    pub(super) read_cache: usize,
    pub(super) clients: usize,
    /// `None` leaves the listener its default.
    pub(super) listener: Option<usize>,
}

impl Settings {
    /// Warns of a setting that the kernel would not let the node reach.
    pub(super) fn warning(&self) -> Option<String> {
        let parts = self.read_cache.unwrap_or(0).saturating_add(self.clients.unwrap_or(0));
        let (asked, limit) = (self.total.unwrap_or(parts) / MIB, self.available? / MIB);
        (asked > limit).then(|| format!("the memory settings allow {asked}MiB, but the machine, the cgroup or the process's limits allow only {limit}MiB, so the kernel may kill the node; fix: lower or remove --memory, --read-cache and --client-memory"))
    }

    /// Warns of a limit below the least that the node needs. With a total, `divide` and `warning` cover that.
    pub(super) fn shortage(&self, shard_count: usize) -> Option<String> {
        if self.total.is_some() || self.warning().is_some() {
            return None;
        }
        let cause = Self { total: Some(self.available?), ..*self }.divide(shard_count).err()?;
        Some(format!("the kernel may kill the node under load, because its limit on {cause}"))
    }

    /// As `divide`, but a total that has become too small for the shards gives each use its least.
    pub(super) fn divide_or_least(&self, shard_count: usize) -> Shares {
        let least = Self { total: None, available: self.total, ..*self };
        let shares = self.divide(shard_count).or_else(|_| least.divide(shard_count));
        shares.expect("the other settings were checked")
    }

    /// The write cache, the clients and the listener grow in step from their least to their full size. The read
    /// cache gets half of the rest. The other half is left for the logs' indexes and the kernel.
    pub(super) fn divide(&self, shard_count: usize) -> Result<Shares, String> {
        if let Some(size) = self.clients.filter(|it| *it < CLIENT_MEMORY_MIN) {
            let least = CLIENT_MEMORY_MIN / MIB;
            return Err(format!(
                "client memory of {size} bytes is too small; give at least {least}MiB"
            ));
        }
        let Some(total) = self.total.or(self.available) else {
            return Ok(Shares {
                arena_count: ARENA_COUNT_MAX,
                read_cache: self.read_cache.unwrap_or(READ_CACHE_DEFAULT),
                clients: self.clients.unwrap_or(CLIENT_MEMORY_DEFAULT),
                listener: None,
            });
        };
        let read_min =
            (shard_count * Shape::STANDARD.read_cache_size_min()).max(self.read_cache.unwrap_or(0));
        let arena_cost = shard_count * ARENA_COST;
        let parts = [
            (ARENA_COUNT_MAX * arena_cost, ARENA_COUNT_FULL * arena_cost),
            self.clients.map_or((CLIENT_MEMORY_MIN, CLIENT_MEMORY_DEFAULT), |it| (it, it)),
            self.listener,
        ];
        let fixed = read_min.saturating_add(NODE_SIZE + shard_count * SHARD_SIZE);
        let least = parts.iter().fold(fixed, |sum, it| sum.saturating_add(it.0));
        if self.total.is_some() && total < least {
            return Err(format!(
                "memory of {}MiB is too small for this node's settings and shard count of {shard_count}; give at least {}MiB",
                total / MIB,
                least.div_ceil(MIB)
            ));
        }
        let (spare, wanted) =
            (total.saturating_sub(least), parts.iter().map(|it| it.1 - it.0).sum::<usize>());
        let granted = spare.min(wanted);
        let [arenas, clients, listener] =
            parts.map(|(min, max)| min + (max - min) * (granted / MIB) / (wanted / MIB));
        let read_cache = read_min + (spare - granted) / 2;
        // The machine may have other work.
        let read_max = self.total.unwrap_or(total / 4);
        Ok(Shares {
            arena_count: arenas / arena_cost,
            read_cache: self.read_cache.unwrap_or(read_cache.min(read_max)),
            clients,
            listener: Some(listener).filter(|it| *it > 0),
        })
    }
}

impl NodeBuilder {
    /// Limits the memory for incomplete requests and unsent replies of all clients together. The
    /// default is 256 MiB, the minimum 16 MiB.
    #[must_use]
    pub fn client_memory(mut self, bytes: usize) -> Self {
        self.memory.clients = Some(bytes);
        self
    }

    /// Limits the cache of recently written and read records, which takes memory only as it fills. The default is
    /// 64 MiB. The shards get equal parts, and each at least 16 MiB, which reading ahead needs.
    #[must_use]
    pub fn read_cache(mut self, bytes: usize) -> Self {
        self.memory.read_cache = Some(bytes);
        self
    }

    /// Sizes the write cache, the read cache and the clients' buffers so that the node stays within `bytes`.
    /// [`read_cache`](Self::read_cache) and [`client_memory`](Self::client_memory) override their parts. If it is too
    /// small, the start fails and names the minimum. A Kafka listener's memory is additional.
    #[must_use]
    pub fn memory(mut self, bytes: usize) -> Self {
        self.memory.total = Some(bytes);
        self
    }

    /// Makes the memory that the kernel allows the default, and counts a listener with these bounds.
    #[doc(hidden)]
    #[must_use]
    pub fn own_process(mut self, listener: (usize, usize)) -> Self {
        self.memory.available = crate::memory::total();
        self.memory.listener = listener;
        self
    }
}

impl super::Node {
    /// The part of the node's memory that is meant for its Kafka listener, if that was counted.
    #[doc(hidden)]
    #[must_use]
    pub fn listener_memory(&self) -> Option<usize> {
        self.listener_memory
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
        // The capability counts only in the first user namespace, whose number is fixed.
        let namespace = std::fs::read_link("/proc/self/ns/user");
        let is_nested = namespace.is_ok_and(|it| it != Path::new("user:[4026531837]"));
        getrlimit(Resource::Memlock).current.is_none() || has_ipc_lock(&status) && !is_nested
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
        assert!(has_ipc_lock("Name:\tx\nCapEff:\t000001ffffffffff\nSeccomp:\t0\n"));
        assert!(has_ipc_lock("CapEff:\t0000000000004000\n"));
        assert!(!has_ipc_lock("CapEff:\t000001ffffffbfff\n"));
        assert!(!has_ipc_lock("CapInh:\t0000000000004000\n"));
        assert!(!has_swap("Filename\tType\tSize\tUsed\tPriority\n"));
        assert!(has_swap("Filename\tType\n/swapfile file 2097148 0 -2\n"));
    }

    #[test]
    fn the_parts_grow_with_the_total_and_flags_override_them() {
        let divide = |total: Option<usize>, available: usize, read_cache: Option<usize>| {
            let settings = Settings {
                total: total.map(|it| it * MIB),
                available: Some(available * MIB),
                read_cache: read_cache.map(|it| it * MIB),
                clients: None,
                listener: (352 * MIB, 480 * MIB),
            };
            let it = settings.divide(1)?;
            Ok::<_, String>([
                it.arena_count,
                it.clients / MIB,
                it.listener.unwrap() / MIB,
                it.read_cache / MIB,
            ])
        };
        assert_eq!(divide(None, 16_384, None), Ok([16, 256, 480, 4096]));
        assert_eq!(divide(None, 512, None), Ok([8, 16, 352, 16]));
        assert_eq!(divide(Some(1212), 512, None), Ok([12, 136, 416, 16]));
        assert_eq!(divide(Some(2432), 512, None), Ok([16, 256, 480, 516]));
        assert_eq!(divide(Some(1212), 512, Some(236)), Ok([8, 16, 352, 236]));
        assert!(divide(Some(991), 512, None).unwrap_err().ends_with("at least 992MiB"));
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
