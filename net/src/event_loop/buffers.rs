//! The memory of the shard's cache and write buffers. A worker thread allocates and frees its pages, and checks what the
//! machine has left.

use std::collections::VecDeque;

use ringwood_core::id::Nanos;
use ringwood_core::limits::ARENA_SIZE;
use ringwood_core::log::arena::Region;
use ringwood_core::shard::{Input, Shape, Slab};

use super::EventLoop;
use crate::memory;
use crate::ring::{self, Waker};
use crate::threading::Worker;

const PENDING_COUNT_MAX: usize = 16;
const CHECK_INTERVAL: Nanos = Nanos::from_millis(200);
/// A reply that has been unsent for this long is copied, so that it pins no slab of any shard.
const STALL: Nanos = Nanos::from_millis(100);

pub(super) enum Task {
    /// For a write buffer that the shard has allocated itself. Until it is registered, writes from it are ordinary ones.
    Populate {
        region: Region,
        allocation: Region,
    },
    Allocate(usize),
    Free(Slab),
    Check,
}

enum Done {
    Populated(Region),
    Allocated(Option<Slab>),
    Freed,
    Checked(Option<isize>),
}

pub(crate) struct Buffers {
    worker: Worker<Task, Done>,
    pub(super) tasks: VecDeque<Task>,
    /// The write buffers that the worker has got.
    regions: Vec<Region>,
    /// The size of the whole node's cache, and the node's shards.
    cache_size: usize,
    shard_count: usize,
    /// `None` during a check.
    check_at: Option<Nanos>,
    /// When to look for stalled replies again.
    copy_at: Nanos,
}

impl Buffers {
    pub(crate) fn start(waker: Waker, cache_size: usize) -> std::io::Result<Self> {
        let work = |task| match task {
            Task::Populate { region, allocation } => {
                ring::populate(region, allocation);
                Done::Populated(region)
            }
            Task::Allocate(size) => Done::Allocated(ring::allocate_slab(size)),
            Task::Free(slab) => {
                ring::free_slab(slab);
                Done::Freed
            }
            Task::Check => Done::Checked(memory::headroom()),
        };
        Ok(Self {
            worker: Worker::start("buffers", PENDING_COUNT_MAX, waker, work)?,
            tasks: VecDeque::new(),
            regions: Vec::new(),
            cache_size: memory::slab_count_max()
                .map_or(cache_size, |it| cache_size.min(it * ARENA_SIZE)),
            shard_count: 1,
            check_at: Some(Nanos(0)),
            copy_at: Nanos(0),
        })
    }

    /// The limit of this shard's cache, which has `size` bytes.
    fn cache_limit(&self, size: usize, headroom: Option<isize>) -> usize {
        let allowed = headroom.map_or(usize::MAX, |it| allowed_size(size, it, self.shard_count));
        allowed.min(self.cache_size / self.shard_count).max(Shape::STANDARD.read_cache_size_min())
    }
}

/// The size that the process's headroom allows a cache of `size` bytes. The shards share room to grow. But each one
/// covers a whole shortage, because the others may have nothing to return.
fn allowed_size(size: usize, headroom: isize, shard_count: usize) -> usize {
    if headroom < 0 {
        size.saturating_sub(headroom.unsigned_abs())
    } else {
        size + headroom.unsigned_abs() / shard_count
    }
}

impl EventLoop {
    pub(super) fn divide_cache(&mut self, now: Nanos, shard_count: usize) {
        if std::mem::replace(&mut self.buffers.shard_count, shard_count) != shard_count
            || self.buffers.check_at == Some(Nanos(0))
        {
            self.tell(now, Input::ReadCacheSize(self.buffers.cache_limit(0, None)));
        }
    }

    /// The memory that the cache can return to the kernel. Pinned slabs are not part of it.
    fn cache_size(&self) -> usize {
        let usage = self.shard.query().cache_usage();
        (usage.bytes + usage.free_bytes) as usize
    }

    pub(super) fn advance_buffers(&mut self, now: Nanos) {
        while let Some(done) = self.buffers.worker.take() {
            match done {
                Done::Populated(region) => {
                    if let Some(why) = self.ring.register_one(region) {
                        let text = format!(
                            "io_uring: RegisteredBuffers is not used for all writes: {why}"
                        );
                        self.notices.report(text);
                    }
                }
                Done::Allocated(slab) => self.tell(now, Input::Slab(slab)),
                Done::Freed => {}
                Done::Checked(headroom) => {
                    self.buffers.check_at = Some(now.after(CHECK_INTERVAL));
                    let limit = self.buffers.cache_limit(self.cache_size(), headroom);
                    self.tell(now, Input::ReadCacheSize(limit));
                }
            }
        }
        let regions = &mut self.buffers.regions;
        if self.shard.memory().count() > regions.len()
            && let Some(region) = self.shard.memory().find(|it| !regions.contains(it))
        {
            regions.push(region);
            let allocation = self.shard.query().allocation_of(region).unwrap_or(region);
            self.buffers.tasks.push_front(Task::Populate { region, allocation });
        }
        if self.buffers.check_at.is_some_and(|at| at <= now)
            && (!self.buffers.tasks.is_empty() || self.cache_size() > 0)
        {
            self.buffers.check_at = None;
            self.buffers.tasks.push_back(Task::Check);
        }
        let Buffers { worker, tasks, .. } = &mut self.buffers;
        while let Some(task) = tasks.pop_front_if(|_| worker.pending_count() < PENDING_COUNT_MAX) {
            worker.submit(task);
        }
        if self.buffers.copy_at <= now {
            self.buffers.copy_at = now.after(STALL);
            self.connections.copy_stalled_replies(now, STALL, &mut self.ring);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_share_headroom_but_each_covers_a_shortage() {
        assert_eq!(allowed_size(1000, 160, 16), 1010);
        assert_eq!(allowed_size(1000, -160, 16), 840);
        assert_eq!(allowed_size(100, -160, 16), 0);
    }
}
