//! The memory of the shard's cache and write buffers. A worker thread allocates and frees its pages, and checks what the
//! machine has left.

use std::collections::VecDeque;

use ringwood_core::id::Nanos;
use ringwood_core::limits::ARENA_SIZE;
use ringwood_core::log::arena::Region;
use ringwood_core::shard::{Event, Shape, Slab};

use super::EventLoop;
use crate::memory;
use crate::ring::{self, Waker};
use crate::threading::Worker;

const PENDING_COUNT_MAX: usize = 16;
const CHECK_INTERVAL: Nanos = Nanos::from_millis(200);

pub(super) enum Task {
    /// For a write buffer that the shard has allocated itself. Until it is registered, writes from it are ordinary ones.
    Populate(Region),
    Allocate(usize),
    Free(Slab),
    Check,
}

enum Done {
    Populated(Region),
    Allocated(Slab),
    Freed,
    Checked(Option<isize>),
}

pub(crate) struct Buffers {
    worker: Worker<Task, Done>,
    pub(super) tasks: VecDeque<Task>,
    /// The write buffers that the worker has got.
    regions: Vec<Region>,
    pub(super) slabs: memory::Slabs,
    /// The size of the whole node's cache, and the node's shards.
    cache_size: usize,
    shard_count: usize,
    /// `None` during a check.
    check_at: Option<Nanos>,
    copy_at: Nanos,
}

impl Buffers {
    pub(crate) fn start(waker: Waker, cache_size: usize) -> std::io::Result<Self> {
        let work = |task| match task {
            Task::Populate(region) => {
                ring::populate(region);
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
            slabs: memory::Slabs::default(),
            cache_size: memory::slab_count_max()
                .map_or(cache_size, |it| cache_size.min(it * ARENA_SIZE)),
            shard_count: 1,
            check_at: Some(Nanos(0)),
            copy_at: Nanos(0),
        })
    }

    /// The limit of a shard's cache that has `size` bytes.
    fn cache_limit(&self, size: u64, headroom: Option<isize>) -> usize {
        let part = |it: isize| it / self.shard_count.cast_signed();
        let limit =
            headroom.map_or(usize::MAX, |it| (size as usize).saturating_add_signed(part(it)));
        limit.min(self.cache_size / self.shard_count).max(Shape::STANDARD.read_cache_size_min())
    }
}

impl EventLoop {
    pub(super) fn divide_cache(&mut self, now: Nanos, shard_count: usize) {
        if std::mem::replace(&mut self.buffers.shard_count, shard_count) != shard_count
            || self.buffers.check_at == Some(Nanos(0))
        {
            self.tell(now, Event::ReadCacheSize(self.buffers.cache_limit(0, None)));
        }
    }

    pub(super) fn advance_buffers(&mut self, now: Nanos) {
        let usage = self.shard.query().cache_usage();
        let size = usage.bytes + usage.free_bytes;
        while let Some(done) = self.buffers.worker.take() {
            match done {
                Done::Populated(region) => {
                    self.buffers.slabs.add(region);
                    if let Some(why) = self.ring.register_one(region) {
                        let text = format!(
                            "io_uring: RegisteredBuffers is not used for all writes: {why}"
                        );
                        self.notices.report(text);
                    }
                }
                Done::Allocated(slab) => {
                    self.buffers.slabs.add(slab.region());
                    self.tell(now, Event::Slab(slab));
                }
                Done::Freed => {}
                Done::Checked(headroom) => {
                    self.buffers.check_at = Some(now.after(CHECK_INTERVAL));
                    self.tell(now, Event::ReadCacheSize(self.buffers.cache_limit(size, headroom)));
                }
            }
        }
        let Buffers { worker, tasks, regions, check_at, .. } = &mut self.buffers;
        if self.shard.memory().count() > regions.len()
            && let Some(region) = self.shard.memory().find(|it| !regions.contains(it))
        {
            regions.push(region);
            tasks.push_front(Task::Populate(region));
        }
        if (size > 0 || !tasks.is_empty()) && check_at.take_if(|at| *at <= now).is_some() {
            tasks.push_back(Task::Check);
        }
        while let Some(task) = tasks.pop_front_if(|_| worker.pending_count() < PENDING_COUNT_MAX) {
            worker.submit(task);
        }
        if usage.held_bytes > 0 {
            memory::want_back(now);
        }
        if self.buffers.copy_at <= now && memory::is_wanted_back() {
            self.buffers.copy_at = now.after(Nanos(memory::STALL.0 / 2));
            self.connections.copy_stalled_replies(now, &mut self.ring);
        }
    }
}
