//! Runs the shard's expansions on a worker thread, which starts when an older client first needs it.

use bytes::Bytes;
use ringwood_core::id::Nanos;
use ringwood_core::log::block::expand::Expansion;
use ringwood_core::shard::{DeferredReply, Input};

use super::EventLoop;
use crate::threading::Worker;

/// Each holds up to 2 MiB of blocks. Further fetches are told to retry.
const PENDING_COUNT_MAX: usize = 8;

pub(super) type Expander = Worker<(DeferredReply, Expansion), (DeferredReply, Bytes)>;

impl EventLoop {
    pub(super) fn expand(&mut self, now: Nanos, reply: DeferredReply, expansion: Expansion) {
        if self.expander.is_none() {
            let work = |(reply, it): (_, Expansion)| (reply, it.run());
            let waker = self.ring.waker();
            self.expander = Worker::start("expander", PENDING_COUNT_MAX, waker, work).ok();
        }
        match &self.expander {
            Some(it) if it.pending_count() < PENDING_COUNT_MAX => it.submit((reply, expansion)),
            _ => self.tell(now, Input::Expanded(reply, None)),
        }
    }

    pub(super) fn report_expanded(&mut self, now: Nanos) {
        while let Some((reply, blocks)) = self.expander.as_ref().and_then(Worker::take) {
            self.tell(now, Input::Expanded(reply, Some(blocks)));
        }
    }
}
