//! How much memory the kernel lets this process have.

mod limits;

use std::path::Path;

/// The lowest limit: that of the machine, of the process's cgroup or an ancestor, or of the process itself.
pub(crate) fn total() -> Option<usize> {
    limits::all(&read_file).iter().map(|it| it.size).min()
}

/// The bytes by which the caches may grow. The result is negative if they must shrink.
pub(crate) fn headroom() -> Option<isize> {
    limits::all(&read_file).iter().map(|it| it.headroom()).min()
}

/// The most slabs that a process should have. Each takes two of its mappings.
pub(crate) fn slab_count_max() -> Option<usize> {
    let count = read_file(Path::new("/proc/sys/vm/max_map_count"))?;
    Some(count.trim().parse::<usize>().ok()? / 4)
}

fn read_file(path: &Path) -> Option<String> {
    std::fs::read_to_string(path).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slabs_leave_half_of_the_mappings_to_the_rest_of_the_process() {
        let limit = std::fs::read_to_string("/proc/sys/vm/max_map_count").unwrap();
        let limit: usize = limit.trim().parse().unwrap();
        let mapping_count = 2 * slab_count_max().unwrap();
        assert!((limit / 2 - 2..=limit / 2).contains(&mapping_count), "{mapping_count} of {limit}");
    }
}
