//! A disk with limited bandwidth and operations. Journal writes have one queue, and all else has another.

use ringwood_core::shard::Effect;

use super::Node;

/// What each operation costs beside its bytes.
const OPERATION_SIZE: usize = 8_000;
const JOURNAL_BYTES_PER_TURN: usize = 20_000;

#[derive(Clone, Copy)]
pub(crate) struct DiskSpeed {
    /// For each queue: its bytes per turn, and the progress of its first operation.
    queues: [(usize, usize); 2],
}

/// An operation's queue and bytes.
fn demand(operation: &Effect) -> (usize, usize) {
    match operation {
        Effect::Store(store) => (0, store.runs.iter().map(|it| it.len()).sum()),
        Effect::SegmentWrite { buffer, .. } => (1, buffer.len()),
        Effect::Load { size, .. } => (1, *size),
        _ => (0, 0),
    }
}

impl DiskSpeed {
    /// A disk whose segment writes and reads take this many bytes per millisecond.
    pub(crate) fn new(bytes_per_turn: usize) -> Self {
        Self { queues: [(JOURNAL_BYTES_PER_TURN, 0), (bytes_per_turn, 0)] }
    }

    pub(super) fn run_turn(mut self, node: &mut Node) {
        for (queue, (rate, progress)) in self.queues.iter_mut().enumerate() {
            let mut left = std::mem::take(progress) + *rate;
            while let Some(at) = node.pending.iter().position(|it| demand(it).0 == queue) {
                let cost = demand(&node.pending[at]).1 + OPERATION_SIZE;
                if cost > left {
                    *progress = left;
                    break;
                }
                left -= cost;
                node.complete(at);
            }
        }
        node.speed = Some(self);
    }
}
