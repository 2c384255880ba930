//! Routes the events that components queue for each other.

use super::common::Slot;
use super::peers::PeerEvent;
use super::reader::{Purpose, RawPurpose, ReadEvent};
use super::replicas::RaftEvent;
use super::storage::{Storage, StorageEvent};
use super::{Effect, Shard};
use crate::topology::Report;

impl Shard {
    /// Most calls find no event, so the check is inlined.
    #[inline]
    pub(super) fn route_events(&mut self) {
        let any = self.replicas.event_count()
            | self.peers.event_count()
            | self.storage.event_count()
            | self.transfer.event_count()
            | self.reader.event_count();
        if any != 0 {
            self.drain_events();
        }
    }

    /// Empties all event queues. Each keeps its order, and a read result comes last, so that its
    /// handler sees the outcome of any corruption reported with it.
    #[inline(never)]
    fn drain_events(&mut self) {
        loop {
            if let Some((slot, event)) = self.replicas.next_event() {
                self.on_raft_event(slot, event);
            } else if let Some(event) = self.peers.next_event() {
                self.on_peer_event(event);
            } else if let Some((slot, event)) = self.storage.next_event() {
                self.on_storage_event(slot, event);
            } else if let Some((slot, requester, fetched)) = self.transfer.next_event() {
                self.repair().on_fetched(slot, requester, &fetched);
            } else if let Some((slot, event)) = self.reader.next_event() {
                self.on_read_event(slot, event);
            } else {
                return;
            }
        }
    }

    fn on_raft_event(&mut self, slot: Slot, event: RaftEvent) {
        let now = self.cx.now;
        match event {
            RaftEvent::CatchUp { to, next } => self.replication().on_catch_up(slot, to, next),
            RaftEvent::TookOver(loss) => self.replication.on_took_over(now, slot, loss),
            RaftEvent::SteppedDown { leader } => self.requests().on_stepped_down(slot, leader),
            RaftEvent::MembersChanged => {
                self.repair.on_members_changed(slot, &self.replicas.groups[slot])
            }
            RaftEvent::Settled(settled) => {
                let report = Report::Settled(self.replicas.groups[slot].id(), settled);
                self.cx.effects.push(Effect::Report(report));
            }
            RaftEvent::Truncated => self.requests.on_truncated(slot),
            RaftEvent::Committed { index, term } => {
                self.repair.on_committed(slot);
                if self.repair.agreement(slot).is_due() {
                    self.replicas.groups.wake(slot);
                }
                self.replication().note_outpaced(slot, index);
                self.replication().announce_commit(slot);
                self.requests().on_committed(slot, index, term);
            }
            RaftEvent::HeartbeatDue => self.peers.liveness.heartbeat_now(now),
            RaftEvent::ReadReady { id, index } => self.requests().on_read_ready(slot, id, index),
            RaftEvent::ReadFailed { id } => self.requests().on_read_failed(slot, id),
            RaftEvent::Diverged => self.requests().wake_waiting(slot),
        }
    }

    fn on_peer_event(&mut self, event: PeerEvent) {
        match event {
            PeerEvent::Closed(connection) => self.requests().forget_connection(connection),
            PeerEvent::Restarted(node) => self.transfer.fragments.on_report(node, &[]),
        }
    }

    fn on_storage_event(&mut self, slot: Slot, event: StorageEvent) {
        match event {
            StorageEvent::Corrupt { number, byte } => {
                self.repair().on_corrupt_segment(slot, number, byte)
            }
            StorageEvent::Reset => {
                self.reader().uncache(slot);
                self.repair.on_reset(slot);
                self.requests.on_reset(slot);
            }
        }
    }

    fn on_read_event(&mut self, slot: Slot, event: ReadEvent) {
        match event {
            ReadEvent::Corrupt(corruption) => self.repair().on_corruption(slot, corruption),
            ReadEvent::Blocks(purpose, result) => match purpose {
                Purpose::Peer(peer) => self.transfer().on_chunk_read(slot, peer, result),
                Purpose::Query(request) => self.transfer().on_query_read(&request, result),
                Purpose::Batch => borrow!(self, Storage).on_batch_read(slot, result, &self.repair),
                Purpose::Relocation => {
                    borrow!(self, Storage).on_relocation_read(slot, result, &self.repair)
                }
                Purpose::Fragment(it, step) => {
                    self.requests().on_fragment_read(slot, &it, step, result)
                }
                Purpose::Scrub => self.repair().on_scrub_read(slot, &result),
                Purpose::Compare(report) => self.repair().on_compare_read(slot, report, &result),
            },
            ReadEvent::Fetched(request, blocks) => {
                self.requests().on_fetched(slot, &request, blocks)
            }
            ReadEvent::Bytes(purpose, bytes) => match purpose {
                RawPurpose::Head(head) => self.transfer().on_head_loaded(slot, head, &bytes),
                RawPurpose::Rebuild => self.repair().on_rebuild_loaded(bytes),
                RawPurpose::Scrub => self.repair().on_scrub_loaded(&bytes),
            },
        }
    }
}
