//! The limits that the kernel enforces on this process's memory, and how much of each is in use.

use std::path::Path;

/// The cache leaves this part of each limit free.
const FREE_PART: usize = 10;
/// The cache leaves at least this much of a limit on mappings free. Beyond such a limit the kernel reclaims nothing, and
/// any other allocation aborts the process.
const MAPPINGS_FREE_MIN: usize = 128 << 20;
const KIB: usize = 1024;

/// A limit, and the part of it that is taken, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Limit {
    pub(super) size: usize,
    /// Excludes what the kernel can reclaim.
    used: usize,
    counts: Counts,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Counts {
    /// The pages that are in use.
    Pages,
    /// The size of mappings, whether or not they have pages.
    Mappings,
}

impl Limit {
    /// The bytes by which the caches may grow. The result is negative if they must shrink.
    pub(super) fn headroom(&self) -> isize {
        let free_min = match self.counts {
            Counts::Pages => self.size / FREE_PART,
            Counts::Mappings => (self.size / FREE_PART).max(MAPPINGS_FREE_MIN),
        };
        let room = self.size.cast_signed() - (self.used + free_min).cast_signed();
        match self.counts {
            // A slab of 8 MiB maps 10 MiB, for its alignment.
            Counts::Mappings if room > 0 => room / 5 * 4,
            Counts::Mappings | Counts::Pages => room,
        }
    }
}

/// Reads a file of `/proc` or `/sys`.
pub(super) type Read<'a> = &'a dyn Fn(&Path) -> Option<String>;

pub(super) fn all(read: Read<'_>) -> Vec<Limit> {
    let meminfo = read(Path::new("/proc/meminfo")).unwrap_or_default();
    let mut limits = Vec::new();
    limits.extend(of_machine(&meminfo));
    limits.extend(of_overcommit(&meminfo, read));
    limits.extend(of_process(read));
    for line in read(Path::new("/proc/self/cgroup")).unwrap_or_default().lines() {
        limits.extend(of_cgroups(line, &meminfo, read));
    }
    limits
}

/// The number after a name at the start of a line.
fn field(text: &str, name: &str) -> Option<usize> {
    let mut rests = text.lines().filter_map(|line| line.strip_prefix(name));
    let rest = rests.find(|rest| rest.starts_with([' ', ':']))?;
    rest.trim_start_matches(':').split_whitespace().next()?.parse().ok()
}

fn kib_field(text: &str, name: &str) -> Option<usize> {
    field(text, name)?.checked_mul(KIB)
}

/// The number in a file. The word `max` gives `None`.
fn number(path: impl AsRef<Path>, read: Read<'_>) -> Option<usize> {
    read(path.as_ref())?.trim().parse().ok()
}

/// `MemAvailable` includes the page cache and the kernel's objects that can be reclaimed.
fn of_machine(meminfo: &str) -> Option<Limit> {
    let size = kib_field(meminfo, "MemTotal")?;
    let available = kib_field(meminfo, "MemAvailable").unwrap_or(size);
    Some(Limit { size, used: size.saturating_sub(available), counts: Counts::Pages })
}

/// The kernel enforces `CommitLimit` only in mode 2, and then withholds up to two reserves.
fn of_overcommit(meminfo: &str, read: Read<'_>) -> Option<Limit> {
    if number("/proc/sys/vm/overcommit_memory", read)? != 2 {
        return None;
    }
    let admin_reserve = number("/proc/sys/vm/admin_reserve_kbytes", read).unwrap_or(0);
    let user_reserve = number("/proc/sys/vm/user_reserve_kbytes", read).unwrap_or(0);
    Some(Limit {
        size: kib_field(meminfo, "CommitLimit")?,
        used: kib_field(meminfo, "Committed_AS")? + (admin_reserve + user_reserve) * KIB,
        counts: Counts::Mappings,
    })
}

/// `RLIMIT_DATA` and `RLIMIT_AS`. The first number of a line is the soft limit, which is the one that applies.
fn of_process(read: Read<'_>) -> Vec<Limit> {
    let table = read(Path::new("/proc/self/limits")).unwrap_or_default();
    let mut limits = Vec::new();
    for (limit_name, usage_name) in [("Max data size", "VmData"), ("Max address space", "VmSize")] {
        if let Some(size) = field(&table, limit_name)
            && isize::try_from(size).is_ok()
            && let Some(status) = read(Path::new("/proc/self/status"))
            && let Some(used) = kib_field(&status, usage_name)
        {
            limits.push(Limit { size, used, counts: Counts::Mappings });
        }
    }
    limits
}

/// The limits of the cgroup in a line of `/proc/self/cgroup`, and of its ancestors.
fn of_cgroups(line: &str, meminfo: &str, read: Read<'_>) -> Vec<Limit> {
    let [_, controllers, cgroup] = line.splitn(3, ':').collect::<Vec<_>>()[..] else {
        return Vec::new();
    };
    // A container may have its own cgroup mounted at the root, which is the last ancestor.
    let ancestors = Path::new(cgroup.trim_start_matches('/')).ancestors();
    if controllers.is_empty() {
        let root = Path::new("/sys/fs/cgroup");
        ancestors.filter_map(|it| of_cgroup_v2(&root.join(it), read)).collect()
    } else if controllers.split(',').any(|it| it == "memory") {
        let root = Path::new("/sys/fs/cgroup/memory");
        ancestors.filter_map(|it| of_cgroup_v1(&root.join(it), meminfo, read)).collect()
    } else {
        Vec::new()
    }
}

/// The kernel kills a process at `memory.max`, and throttles it above `memory.high`.
fn of_cgroup_v2(directory: &Path, read: Read<'_>) -> Option<Limit> {
    let max = number(directory.join("memory.max"), read);
    let high = number(directory.join("memory.high"), read);
    let size = max.into_iter().chain(high).min()?;
    let stat = read(&directory.join("memory.stat")).unwrap_or_default();
    // The lists of files exclude `shmem` and locked pages, which cannot be dropped.
    let names = ["active_file", "inactive_file", "slab_reclaimable"];
    let reclaimable = names.iter().filter_map(|name| field(&stat, name)).sum();
    let usage = number(directory.join("memory.current"), read).unwrap_or(0);
    Some(Limit { size, used: usage.saturating_sub(reclaimable), counts: Counts::Pages })
}

fn of_cgroup_v1(directory: &Path, meminfo: &str, read: Read<'_>) -> Option<Limit> {
    let stat = read(&directory.join("memory.stat")).unwrap_or_default();
    let own = number(directory.join("memory.limit_in_bytes"), read);
    // This field also covers the ancestors that a container does not see.
    let outer = field(&stat, "hierarchical_memory_limit");
    let size = own.into_iter().chain(outer).min()?;
    // A cgroup without a limit shows a huge one.
    if kib_field(meminfo, "MemTotal").is_some_and(|total| total <= size) {
        return None;
    }
    let names = ["total_active_file", "total_inactive_file"];
    let files: usize = names.iter().filter_map(|name| field(&stat, name)).sum();
    // Version 1 does not say how much of a cgroup's kernel memory is reclaimable, so none counts as free.
    let usage = number(directory.join("memory.usage_in_bytes"), read).unwrap_or(0);
    Some(Limit { size, used: usage.saturating_sub(files), counts: Counts::Pages })
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;
    /// A machine of 10,000 MiB, of which 2,000 are in use. It has 500 MiB of reclaimable objects.
    const MEMINFO: &str = "MemTotal:       10240000 kB\nMemFree: 1 kB\nMemAvailable:  8192000 kB\n\
        SReclaimable: 512000 kB\nCommitLimit: 5120000 kB\nCommitted_AS: 3072000 kB\n";
    const UNLIMITED_V1: &str = "9223372036854771712";

    /// The lowest limit and the least headroom, in MiB. In the files, `5M` stands for 5 MiB in bytes.
    fn memory(cgroups: &str, files: &[(&str, &str)]) -> (usize, isize) {
        let expand = |word: &str| match word.trim_end().strip_suffix('M') {
            Some(count) => {
                format!("{}{}", count.parse::<usize>().unwrap() * MIB, &word[count.len() + 1..])
            }
            None => word.to_owned(),
        };
        let limits = all(&|path| match path.to_str()? {
            "/proc/meminfo" => Some(MEMINFO.into()),
            "/proc/self/cgroup" => Some(cgroups.into()),
            path => {
                let name = path.strip_prefix("/sys/fs/cgroup/").unwrap_or(path);
                let (_, text) = files.iter().find(|it| it.0 == name)?;
                Some(text.split_inclusive([' ', '\n']).map(expand).collect::<String>() + "\n")
            }
        });
        let size = limits.iter().map(|it| it.size).min().unwrap();
        let headroom = limits.iter().map(Limit::headroom).min().unwrap();
        (size / MIB, headroom / MIB.cast_signed())
    }

    #[test]
    fn the_lowest_limit_and_the_least_headroom_count() {
        assert_eq!(memory("0::/\n", &[("memory.max", "max")]), (10_000, 7000));
        assert_eq!(memory("0::/\n", &[("memory.max", "5000M")]), (5000, 4500));
        let nested = [
            ("a/b/memory.max", "5000M"),
            ("a/b/memory.current", "4600M"),
            ("a/memory.max", "max"),
            ("a/memory.high", "4000M"),
        ];
        assert_eq!(memory("0::/a/b\n", &nested), (4000, -100));
        let outer = [
            ("memory/memory.limit_in_bytes", UNLIMITED_V1),
            ("memory/memory.usage_in_bytes", "700M"),
            ("memory/memory.stat", "rss 1\nhierarchical_memory_limit 3000M"),
        ];
        assert_eq!(memory("5:cpu:/x\n4:memory:/pod/1\n", &outer), (3000, 2000));
        assert!(all(&|_| None).is_empty());
    }

    #[test]
    fn only_reclaimable_memory_counts_as_free_in_version_2() {
        let stat = "file 900M\nshmem 600M\nactive_file 100M\ninactive_file 200M\n\
            slab_reclaimable 1000M\nslab_unreclaimable 400M\nslab 1400M";
        let files = [("memory.max", "5000M"), ("memory.current", "4900M"), ("memory.stat", stat)];
        assert_eq!(memory("0::/\n", &files), (5000, 900));
    }

    #[test]
    fn only_the_page_cache_counts_as_free_in_version_1() {
        let headroom = |kernel: &str| {
            let files = [
                ("memory/memory.limit_in_bytes", "3000M"),
                ("memory/memory.usage_in_bytes", "2900M"),
                ("memory/memory.kmem.usage_in_bytes", kernel),
                ("memory/memory.stat", "active_file 7M\ntotal_inactive_file 200M"),
                ("memory/docker/memory.limit_in_bytes", UNLIMITED_V1),
            ];
            memory("4:memory:/docker/1\n", &files).1
        };
        assert_eq!([headroom("0"), headroom("300M"), headroom("2000M")], [0; 3]);
    }

    #[test]
    fn the_commit_limit_counts_only_with_strict_overcommit() {
        let with_mode = |mode: &str| {
            let files = [
                ("/proc/sys/vm/overcommit_memory", mode),
                ("/proc/sys/vm/admin_reserve_kbytes", "102400"),
                ("/proc/sys/vm/user_reserve_kbytes", "409600"),
            ];
            memory("", &files)
        };
        assert_eq!(with_mode("2"), (5000, 800));
        assert_eq!([with_mode("0"), with_mode("1")], [(10_000, 7000); 2]);
    }

    #[test]
    fn the_soft_limits_of_the_process_count() {
        let with_limits = |data: &str, addresses: &str| {
            let table = format!(
                "Max data size   {data}   unlimited   bytes\nMax address space   {addresses}   9000M   bytes"
            );
            let status = "VmSize:\t 2048000 kB\nVmData:\t  380928 kB";
            memory("", &[("/proc/self/limits", &table), ("/proc/self/status", status)])
        };
        assert_eq!(with_limits("unlimited", "unlimited"), (10_000, 7000));
        assert_eq!(with_limits("1000M", "unlimited"), (1000, 400));
        assert_eq!(with_limits("unlimited", "2000M"), (2000, -200));
    }
}
