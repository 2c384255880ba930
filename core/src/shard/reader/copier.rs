//! Copies the blocks that readers may want into the cache, before they leave the journal's window.
//!
//! A *pass* visits each log once. It advances as the journal grows, because only that growth makes it necessary. Blocks
//! that a pass misses, because they are uncommitted or the cache has no room, are later read from the disk.

use super::Reader;
use super::indexing::keeps_reads;
use crate::id::{Lsn, Nanos};
use crate::log::journal::Window;
use crate::shard::common::Slot;
use crate::shard::replicas::Group;

/// A follower caches a log for this long after it has served it.
const FOLLOWER_READ_TTL: Nanos = Nanos::from_millis(60_000);
/// The bytes that may be copied for each byte that the journal grows. A pass thus ends before half a slab is written.
const SPEED: u64 = 2;
/// Visiting a log counts as copying this many bytes, which spreads a pass over many idle logs too.
const VISIT_COST: u64 = 64;

#[derive(Clone, Copy, Debug)]
struct Pass {
    /// The pass copies from the write batches below this LSN.
    end: Lsn,
    /// The last log that the pass has finished.
    finished: Option<Slot>,
    /// The cache has refused a copy. Each further request could evict a pinned slab in vain, so they wait for the next pass.
    is_refused: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Copier {
    /// The end of the last complete pass.
    copied_end: Lsn,
    pass: Option<Pass>,
    /// The next step waits until [`Window::sealed_size`] has reached this.
    step_at: u64,
}

impl Copier {
    #[inline]
    pub(crate) fn is_due(&self, window: &Window) -> bool {
        self.copied_end < window.leaving_end() && self.step_at <= window.sealed_size()
    }
}

/// Whether readers are likely to ask this replica for the log's older blocks.
fn is_wanted(group: &Group, now: Nanos) -> bool {
    let has_readers = group.follower_read_at.is_some_and(|at| now.since(at) < FOLLOWER_READ_TTL);
    keeps_reads(group) && (group.raft().is_leader() || has_readers)
}

impl Reader<'_> {
    /// Takes the steps that are [due](Copier::is_due).
    #[inline(never)]
    pub(crate) fn copy_leaving_blocks(&mut self) {
        let sealed_size = self.replicas.journal.window.sealed_size();
        let mut pass = self.reader.copier.pass.take().unwrap_or_else(|| {
            self.reader.copier.step_at = sealed_size;
            Pass {
                end: self.replicas.journal.window.leaving_end(),
                finished: None,
                is_refused: false,
            }
        });
        while self.reader.copier.step_at <= sealed_size {
            let Some(slot) = self.replicas.groups.after(pass.finished) else {
                self.reader.copier.copied_end = pass.end;
                return;
            };
            let cost = self.copy_next(slot, &mut pass).unwrap_or_else(|| {
                pass.finished = Some(slot);
                VISIT_COST
            });
            self.reader.copier.step_at += cost / SPEED;
        }
        self.reader.copier.pass = Some(pass);
    }

    /// Copies some of a log's leaving blocks, and returns their size. Returns `None` if the log is finished.
    fn copy_next(&mut self, slot: Slot, pass: &mut Pass) -> Option<u64> {
        let journal = &mut self.replicas.journal;
        let group = self.replicas.groups.without_waking(slot);
        if pass.is_refused || !is_wanted(group, self.cx.now) {
            group.window_index.drop_outdated(&journal.window, group.trims().start());
            return None;
        }
        group.update_window_index(journal);
        let leaving = group.window_index.leaving(pass.end, &journal.window)?;
        let Some(mut copy) = journal.cache.copy_memory(leaving.size) else {
            pass.is_refused = true;
            return None;
        };
        for blocks in group.window_index.take(&leaving, &journal.window) {
            copy.extend_from_slice(blocks);
        }
        let is_cached = journal.cache.insert(group.id(), leaving.bounds, copy.freeze(), false);
        assert!(is_cached, "the copy is in the cache's memory");
        self.cx.counters.read_cache_written_bytes += leaving.size as u64;
        Some(leaving.size as u64)
    }
}
