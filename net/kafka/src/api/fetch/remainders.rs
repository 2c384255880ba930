//! A shard returns whole blocks. If a consumer's limit cuts one, its connection keeps the page for the next fetches.

use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::time::Duration;

use ringwood_core::client::Part;
use ringwood_net::client::Page;
use tokio::task::AbortHandle;

use crate::budget::{Budget, Charge, Owner};
use crate::cluster::tails::Source;

/// A page refers to the cache's memory, so it is not kept for a consumer that has paused.
const LIFETIME: Duration = Duration::from_secs(2);
/// Remainders leave this much of their share to large records.
const FREE_SIZE_MIN: usize = 4 << 20;

struct Remainder {
    /// Its first offset.
    next: u64,
    page: Weak<(Page, Charge)>,
    /// The task that owns the page.
    timer: AbortHandle,
}

impl Drop for Remainder {
    fn drop(&mut self) {
        self.timer.abort();
    }
}

#[derive(Default)]
pub(super) struct Remainders(BTreeMap<Source, Remainder>);

impl Remainders {
    /// Keeps a page of which a response has taken the records below `next`, if there is room.
    pub(super) fn keep(
        &mut self,
        (budget, owner): (&Budget, &Owner),
        source: Source,
        page: Page,
        next: u64,
    ) {
        let (pool, size, end) = (budget.records_for(true), page.memory_size(), end_of(&page));
        self.0.retain(|_, it| it.page.strong_count() > 0);
        if next < end && has_room(budget, owner, size) {
            let owned = Rc::new((page, pool.charge(owner, size)));
            let page = Rc::downgrade(&owned);
            let timer = tokio::task::spawn_local(async move {
                tokio::time::sleep(LIFETIME).await;
                drop(owned);
            });
            let timer = timer.abort_handle();
            self.0.insert(source, Remainder { next, page, timer });
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.values().all(|it| it.page.strong_count() == 0)
    }

    /// The page that continues at this offset.
    pub(super) fn get(&self, source: Source, next: u64) -> Option<Rc<(Page, Charge)>> {
        self.0.get(&source).filter(|it| it.next == next)?.page.upgrade()
    }

    /// A response has taken the page's records up to `next`.
    pub(super) fn advance(&mut self, source: Source, page: &Page, next: u64) {
        match self.0.get_mut(&source).filter(|_| next < end_of(page)) {
            Some(it) => it.next = next,
            None => _ = self.0.remove(&source),
        }
    }
}

/// Whether pages of this size could be kept.
pub(super) fn has_room(budget: &Budget, owner: &Owner, size: usize) -> bool {
    budget.records_for(true).free(owner) >= size + FREE_SIZE_MIN
}

fn end_of(page: &Page) -> u64 {
    let stored = || page.parts().ok()?.last().map(Part::end);
    let kept = page.kept_records().last().map(|it| it.offsets().end);
    kept.or_else(stored).unwrap_or(0)
}
