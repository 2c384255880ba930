//! Chooses the CPU of each shard thread.

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

/// How many threads can run at once, given the affinity mask and the cgroup's CPU quota.
#[must_use]
pub fn core_count() -> usize {
    std::thread::available_parallelism().map_or(1, std::num::NonZero::get)
}

/// The CPUs that a shard occupies: in polled mode, a second one for the kernel's thread.
pub(crate) fn per_shard(is_polled: bool) -> usize {
    1 + usize::from(is_polled)
}

/// The CPUs in the calling thread's affinity mask.
pub(crate) fn allowed() -> Vec<usize> {
    let mask = sched_getaffinity(None).unwrap_or_default();
    (0..CpuSet::MAX_CPU).filter(|cpu| mask.is_set(*cpu)).collect()
}

/// The CPUs for node number `node`, of `node_count` nodes that share this machine. Empty if the
/// shards should not be pinned.
#[must_use]
pub fn cores_for(node: usize, node_count: usize, shard_count: usize) -> Vec<usize> {
    let cpus = cores_first(allowed(), |cpu| {
        let path = format!("/sys/devices/system/cpu/cpu{cpu}/topology/thread_siblings_list");
        std::fs::read_to_string(path).ok()
    });
    choose(&cpus, core_count(), node, node_count, shard_count)
}

/// Puts one hardware thread of each physical core before any core's second thread.
fn cores_first<C: PartialEq>(cpus: Vec<usize>, core_of: impl Fn(usize) -> C) -> Vec<usize> {
    let cores = Vec::from_iter(cpus.iter().copied().map(core_of));
    let mut order = Vec::from_iter(0..cpus.len());
    order.sort_by_cached_key(|&at| cores[..at].iter().filter(|it| **it == cores[at]).count());
    order.into_iter().map(|at| cpus[at]).collect()
}

fn choose(
    allowed: &[usize],
    core_count: usize,
    node: usize,
    node_count: usize,
    shard_count: usize,
) -> Vec<usize> {
    // Under a quota the CPUs are shared with other containers, which would all pick the first ones.
    let has_quota = core_count < allowed.len();
    if shard_count == 1 || has_quota || node_count * shard_count > allowed.len() {
        return Vec::new();
    }
    allowed[node * shard_count..][..shard_count].to_vec()
}

/// Pins the calling thread. Threads that it starts afterwards inherit the pin.
pub(super) fn pin(cpu: usize) -> rustix::io::Result<()> {
    let mut mask = CpuSet::new();
    mask.set(cpu);
    sched_setaffinity(None, &mask)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_are_pinned_only_if_each_gets_its_own_cpu() {
        let allowed = [2, 3, 6, 7];
        assert_eq!(choose(&allowed, 4, 0, 1, 3), [2, 3, 6]);
        assert_eq!(choose(&allowed, 4, 1, 2, 2), [6, 7]);
        assert!(choose(&allowed, 4, 0, 3, 2).is_empty());
        assert!(choose(&allowed, 2, 0, 1, 2).is_empty());
        assert!(choose(&allowed, 4, 0, 1, 1).is_empty());
    }

    #[test]
    fn physical_cores_come_before_sibling_threads() {
        let order = |core_of: fn(usize) -> usize| cores_first(vec![1, 2, 3, 4, 5], core_of);
        assert_eq!(order(|cpu| cpu / 2), [1, 2, 4, 3, 5]);
        assert_eq!(order(|cpu| cpu % 3), [1, 2, 3, 4, 5]);
        assert_eq!(order(|_| 0), [1, 2, 3, 4, 5], "an unknown topology");
    }
}
