//! Registers the shard's new write buffers, after a worker thread has allocated their pages. Until then, writes
//! from them are ordinary writes.

use ringwood_core::log::arena::Region;

use super::EventLoop;
use crate::ring::{self, Waker};
use crate::threading::Worker;

pub(crate) struct Buffers {
    worker: Worker<Region, Region>,
    populated: Vec<Region>,
}

impl Buffers {
    pub(crate) fn start(waker: Waker) -> std::io::Result<Self> {
        let populate = |region| {
            ring::populate(region);
            region
        };
        Ok(Self {
            worker: Worker::start("buffers", 1, waker, populate)?,
            populated: Vec::new(),
        })
    }
}

impl EventLoop {
    pub(super) fn register_buffers(&mut self) {
        let Buffers { worker, populated } = &mut self.buffers;
        if let Some(region) = worker.take() {
            populated.push(region);
            if let Some(why) = self.ring.register(populated.iter().copied()) {
                let text = format!("io_uring: RegisteredBuffers is not used for all writes: {why}");
                self.notices.report(text);
            }
        }
        if worker.pending_count() == 0
            && self.shard.memory().count() > populated.len()
            && let Some(region) = self.shard.memory().find(|it| !populated.contains(it))
        {
            worker.submit(region);
        }
    }
}
