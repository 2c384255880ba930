//! Anti-entropy: joins through the seeds, retries dead members so that partitions heal, and
//! periodically pulls whatever differs in a random member's table.

use super::member::{Claim, State};
use super::outbox::{Outbox, Route};
use super::packet::{BASE_SIZE, Message, RECORD_SIZE_MAX, Update};
use super::random::Random;
use super::seal::BODY_SIZE_MAX;
use super::table::{BUCKET_COUNT, Digests};
use super::view::View;
use crate::id::{Nanos, NodeId};

const SYNC_INTERVAL: Nanos = Nanos::from_millis(10_000);

/// The pause between attempts to reach absent members, and the timeout for a page.
const RETRY_INTERVAL: Nanos = Nanos::from_millis(1_000);

/// About this many nodes ping an absent member per interval, whatever the cluster's size.
const RETRY_NODE_COUNT: usize = 8;

#[derive(Debug)]
pub(super) struct Syncer {
    random: Random,
    reconnect_at: Nanos,
    pull_at: Nanos,
    /// The member that owes a page.
    partner: Option<NodeId>,
    /// Where the pull continues. It survives a change of partner, so packet loss cannot starve the
    /// end of the table.
    cursor: NodeId,
    /// Active members when the previous pull ended; `None` until the first has.
    synced_count: Option<usize>,
}

impl Syncer {
    pub(super) fn new(now: Nanos, random: Random) -> Self {
        Self {
            random,
            reconnect_at: now,
            pull_at: now,
            partner: None,
            cursor: NodeId(0),
            synced_count: None,
        }
    }

    pub(super) fn reconnect_now(&mut self, now: Nanos) {
        self.reconnect_at = now;
    }

    /// Acts like a node that joined long ago.
    #[cfg(feature = "sim")]
    pub(super) fn skip_join(&mut self, now: Nanos, view: &View) {
        self.synced_count = Some(view.table.active_count());
        self.pull_at = now.after(self.random.up_to(SYNC_INTERVAL));
    }

    pub(super) fn deadline(&self) -> Nanos {
        self.reconnect_at
    }

    pub(super) fn tick(&mut self, now: Nanos, view: &View, outbox: &mut Outbox) {
        if self.reconnect_at <= now {
            self.reconnect_at = now.after(RETRY_INTERVAL);
            self.reconnect(now, view, outbox);
        }
        if self.pull_at <= now {
            self.partner = view.table.sample(1, &[view.me.claim.id], &mut self.random).pop();
            self.request_page(now, view, outbox);
        }
    }

    fn reconnect(&mut self, now: Nanos, view: &View, outbox: &mut Outbox) {
        let active_count = view.table.active_count();
        // The member may have restarted with longer metadata.
        let size = BASE_SIZE + RECORD_SIZE_MAX;
        let mut ping = |route| outbox.send_exactly(view, route, Message::Ping(now), Vec::new());
        for (&id, addresses) in &view.seeds {
            let known = view.claim(id);
            if known.is_none_or(|it| it.state != State::Alive)
                && self.random.below(active_count) < RETRY_NODE_COUNT
            {
                let to =
                    known.unwrap_or(Claim { id, incarnation: 0, session: 0, state: State::Alive });
                for &address in addresses {
                    ping(Route { to, address, size: size..=size });
                }
            }
        }
        let absent_count = view.tombstones.len();
        if self.random.below(active_count) < RETRY_NODE_COUNT * absent_count
            && let Some(id) = view.tombstones.keys().nth(self.random.below(absent_count))
            && let Some(route) = Route::to(view, *id)
        {
            ping(route.padded(size));
        }
    }

    fn request_page(&mut self, now: Nanos, view: &View, outbox: &mut Outbox) {
        let Some(route) = self.partner.and_then(|id| Route::to(view, id)) else {
            return;
        };
        self.pull_at = now.after(RETRY_INTERVAL);
        // Digests leave out dead seeds, so the first pull asks for every bucket.
        let digests = self.synced_count.map_or([u32::MAX; BUCKET_COUNT], |_| view.table.digests());
        let message = Message::Sync(self.cursor, Box::new(digests));
        outbox.send_exactly(view, route.padded(BODY_SIZE_MAX), message, Vec::new());
    }

    pub(super) fn on_page(
        &mut self,
        now: Nanos,
        from: NodeId,
        next: NodeId,
        view: &View,
        outbox: &mut Outbox,
    ) {
        if self.partner != Some(from) {
            return;
        }
        self.cursor = next;
        if next != NodeId(0) {
            return self.request_page(now, view, outbox);
        }
        let count = view.table.active_count();
        // While many members join, updates overflow the queues.
        let is_growing =
            self.synced_count.replace(count).is_none_or(|before| count > before + before / 16);
        self.pull_at = now.after(if is_growing { RETRY_INTERVAL } else { SYNC_INTERVAL });
        self.partner = None;
    }
}

/// Answers a `Sync`.
pub(super) fn send_page(
    from: NodeId,
    digests: &Digests,
    reply: Route,
    view: &View,
    outbox: &mut Outbox,
) {
    let (mut room, mut updates, mut next) = (reply.room(view), Vec::new(), NodeId(0));
    for record in view.table.differing(digests, from) {
        let update = Update { record: record.clone(), accusers: Vec::new() };
        let Some(rest) = room.checked_sub(update.size()) else {
            next = record.claim.id;
            break;
        };
        room = rest;
        updates.push(update);
    }
    // The next request is a reply to this page, so it must not be larger.
    let size = if next == NodeId(0) { 0 } else { *reply.size.end() };
    outbox.send_exactly(view, reply.padded(size), Message::Page(next), updates);
}
