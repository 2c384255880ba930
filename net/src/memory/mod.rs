//! What the cache must know of the memory around it: how much the machine and the cgroups have left, and whether
//! replies hold memory that it needs.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use ringwood_core::id::Nanos;
use ringwood_core::log::arena::Region;

use crate::clock;

/// The cache leaves this part of the machine, and of each cgroup, free.
const FREE_PART: usize = 10;

/// A reply that has been unsent for this long gives the cache its memory back, once that is needed.
pub(crate) const STALL: Nanos = Nanos::from_millis(100);

/// Until then, a cache of this process needs memory back. A reply may hold the memory of any shard.
static WANTED_UNTIL: AtomicU64 = AtomicU64::new(0);

/// The start and end of the slabs that this process's caches are known to have.
static SLABS: Mutex<BTreeMap<usize, usize>> = Mutex::new(BTreeMap::new());

fn slabs() -> MutexGuard<'static, BTreeMap<usize, usize>> {
    SLABS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// One cache's entries in [`SLABS`].
#[derive(Debug, Default)]
pub(crate) struct Slabs(BTreeSet<usize>);

impl Slabs {
    pub(crate) fn add(&mut self, slab: Region) {
        self.0.insert(slab.address);
        slabs().insert(slab.address, slab.address + slab.size);
    }

    pub(crate) fn remove(&mut self, slab: Region) {
        self.0.remove(&slab.address);
        slabs().remove(&slab.address);
    }
}

impl Drop for Slabs {
    fn drop(&mut self) {
        slabs().retain(|it, _| !self.0.contains(it));
    }
}

/// How many of these bytes are in a cache, which accounts for them.
pub fn cached_size<'a>(slices: impl Iterator<Item = &'a [u8]>) -> usize {
    let known = slabs();
    let is_cached = |it: &&[u8]| {
        let address = it.as_ptr().addr();
        known.range(..=address).next_back().is_some_and(|(_, end)| address < *end)
    };
    slices.filter(is_cached).map(<[u8]>::len).sum()
}

pub(crate) fn want_back(now: Nanos) {
    WANTED_UNTIL.store(now.0 + 2 * STALL.0, Ordering::Relaxed);
}

/// Whether a cache needs memory that replies hold.
#[must_use]
pub fn is_wanted_back() -> bool {
    clock::now().0 < WANTED_UNTIL.load(Ordering::Relaxed)
}

/// Ends when a reply that is built now has stalled, and must be copied.
pub async fn wanted_back() {
    loop {
        tokio::time::sleep(Duration::from_nanos(STALL.0)).await;
        if is_wanted_back() {
            return;
        }
    }
}

/// The machine's memory, or the lowest limit of the process's cgroup and its ancestors if that is less.
pub(crate) fn total() -> Option<usize> {
    limits(read_file).iter().map(|it| it.0).min()
}

/// The bytes by which the caches may grow. It is negative if they must shrink.
pub(crate) fn headroom() -> Option<isize> {
    headroom_of(&limits(read_file))
}

/// The most slabs that a process should have. Each takes two of its mappings.
pub(crate) fn slab_count_max() -> Option<usize> {
    let count = read_file(Path::new("/proc/sys/vm/max_map_count"))?;
    Some(count.trim().parse::<usize>().ok()? / 4)
}

fn headroom_of(limits: &[(usize, usize)]) -> Option<isize> {
    let room = |(limit, used): &(usize, usize)| {
        (limit - limit / FREE_PART).cast_signed() - used.cast_signed()
    };
    limits.iter().map(room).min()
}

fn read_file(path: &Path) -> Option<String> {
    std::fs::read_to_string(path).ok()
}

/// The number after a name at the start of a line.
fn field(text: &str, name: &str) -> Option<usize> {
    let mut lines = text.lines().map(|it| it.split([' ', ':']).filter(|it| !it.is_empty()));
    lines.find_map(|mut it| (it.next() == Some(name)).then(|| it.next()?.parse().ok())?)
}

/// The limits of the machine and the cgroups, each with the memory in use that the kernel cannot reclaim.
fn limits(read: impl Fn(&Path) -> Option<String>) -> Vec<(usize, usize)> {
    let machine = read(Path::new("/proc/meminfo")).and_then(|text| {
        let total = field(&text, "MemTotal")?;
        let used = total.saturating_sub(field(&text, "MemAvailable").unwrap_or(total));
        Some((total.checked_mul(1024)?, used * 1024))
    });
    let mut limits = Vec::from_iter(machine);
    let cgroups = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    for line in cgroups.lines() {
        let (root, names, usage, prefix, cgroup) = match line.splitn(3, ':').collect::<Vec<_>>()[..]
        {
            [_, "", cgroup] => ("/sys/fs/cgroup", &["max", "high"][..], "current", "", cgroup),
            [_, controllers, cgroup] if controllers.split(',').any(|it| it == "memory") => (
                "/sys/fs/cgroup/memory",
                &["limit_in_bytes"][..],
                "usage_in_bytes",
                "total_",
                cgroup,
            ),
            _ => continue,
        };
        // A container may have its own cgroup mounted at the root, which is the last ancestor.
        for cgroup in Path::new(cgroup.trim_start_matches('/')).ancestors() {
            let text =
                |name: &str| read(&Path::new(root).join(cgroup).join(format!("memory.{name}")));
            let number = |name: &str| text(name)?.trim().parse::<usize>().ok();
            let stat = text("stat").unwrap_or_default();
            // Version 1 also shows the lowest limit of the ancestors that a container does not see.
            let outer = field(&stat, "hierarchical_memory_limit");
            let limit = names.iter().filter_map(|it| number(it)).chain(outer).min();
            if let Some(limit) = limit.filter(|it| machine.is_none_or(|machine| *it < machine.0)) {
                let cached = ["active_file", "inactive_file"]
                    .map(|it| field(&stat, &format!("{prefix}{it}")));
                let used = number(usage).unwrap_or(0);
                limits.push((limit, used.saturating_sub(cached.into_iter().flatten().sum())));
            }
        }
    }
    limits
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The total and the headroom on a machine of 10,240 bytes, of which 2,048 are in use.
    fn memory(cgroups: &str, files: &[(&str, &str)]) -> (Option<usize>, Option<isize>) {
        let limits = limits(|path| match path.to_str()? {
            "/proc/meminfo" => {
                Some("MemTotal:       10 kB\nMemFree: 1 kB\nMemAvailable:  8 kB\n".into())
            }
            "/proc/self/cgroup" => Some(cgroups.into()),
            path => {
                let name = path.strip_prefix("/sys/fs/cgroup/")?;
                Some(format!("{}\n", files.iter().find(|it| it.0 == name)?.1))
            }
        });
        (limits.iter().map(|it| it.0).min(), headroom_of(&limits))
    }

    #[test]
    fn the_lowest_limit_and_the_least_headroom_count() {
        assert_eq!(memory("0::/\n", &[("memory.max", "max")]), (Some(10_240), Some(7168)));
        assert_eq!(memory("0::/\n", &[("memory.max", "5000")]), (Some(5000), Some(4500)));
        let nested = [
            ("a/b/memory.max", "5000"),
            ("a/b/memory.current", "4900"),
            ("a/b/memory.stat", "anon 1\nactive_file 100\ninactive_file 200"),
            ("a/memory.high", "4000"),
        ];
        assert_eq!(memory("0::/a/b\n", &nested), (Some(4000), Some(-100)));
        let version_1 = [
            ("memory/memory.limit_in_bytes", "3000"),
            ("memory/memory.usage_in_bytes", "2000"),
            ("memory/memory.stat", "active_file 7\ntotal_inactive_file 500"),
            ("memory/docker/memory.limit_in_bytes", "9223372036854771712"),
        ];
        assert_eq!(memory("5:cpu:/x\n4:memory:/docker/1\n", &version_1), (Some(3000), Some(1200)));
        let outer = [
            ("memory/memory.limit_in_bytes", "9223372036854771712"),
            ("memory/memory.usage_in_bytes", "700"),
            ("memory/memory.stat", "rss 1\nhierarchical_memory_limit 3000"),
        ];
        assert_eq!(memory("4:memory:/pod/1\n", &outer), (Some(3000), Some(2000)));
        assert!(limits(|_| None).is_empty());
    }
}
