//! Locks the process's memory, so that an unchecksummed swap device cannot corrupt verified data.
//! This affects the whole process, so the application must opt in.

use std::fmt;

use rustix::mm::{MlockAllFlags, mlockall};
use rustix::process::{Resource, getrlimit};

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

/// Locks current and future pages on first use. Requires an unlimited lock limit, since an
/// allocation beyond a limit would fail.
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
    fn only_swappable_memory_suggests_a_fix() {
        let fix = MemoryLock::Swappable.to_string();
        assert!(fix.contains("; fix: "), "{fix}");
        for lock in [MemoryLock::Locked, MemoryLock::NoSwap] {
            assert!(!lock.to_string().contains("fix"), "no fix is needed");
        }
    }
}
