//! Shares the links to the peers among the logs.
//!
//! The host reports each link's *room*: the bytes that may still [wait for its socket](crate::frame::receipt::SentBytes).
//! Blocks that do not fit stay in their logs, which wait in a [fair queue](crate::fair_queue). No backlog therefore
//! forms in the link, and a quiet log does not wait for a lagging one. A link without a report has no limit.

use std::collections::{BTreeMap, BTreeSet};

use crate::fair_queue::{Demand, FairQueue};
use crate::frame::Lane;
use crate::id::NodeId;
use crate::raft::Links;
use crate::shard::common::Slot;

#[derive(Clone, Copy, Debug)]
struct Room {
    reported: u64,
    /// The bytes that the next report will be the first to include.
    spent: u64,
}

impl Room {
    const UNLIMITED: Self = Self { reported: u64::MAX, spent: 0 };

    fn free(self) -> u64 {
        self.reported.saturating_sub(self.spent)
    }
}

#[derive(Debug)]
struct Peer {
    data: Room,
    bulk: Room,
    /// The logs that wait for the data lane. Invariant: `queue` has each slot of `waiting` once, and no other.
    queue: FairQueue<Slot, Slot>,
    waiting: BTreeSet<Slot>,
}

impl Peer {
    fn new() -> Self {
        Self {
            data: Room::UNLIMITED,
            bulk: Room::UNLIMITED,
            queue: FairQueue::default(),
            waiting: BTreeSet::new(),
        }
    }

    fn has_turn(&self) -> bool {
        !self.waiting.is_empty() && self.data.free() > 0
    }

    fn assert_valid(&self) {
        assert!(self.queue.len() == self.waiting.len(), "a log waits once for a link");
    }
}

/// A log has left the queue of a link that has room, and must be flushed.
#[derive(Debug)]
pub(crate) struct LinkShare {
    peer: NodeId,
    demand: Demand<Slot>,
    spent_before: u64,
}

impl LinkShare {
    pub(crate) fn slot(&self) -> Slot {
        self.demand.reader
    }
}

#[derive(Debug, Default)]
pub(crate) struct Rooms {
    peers: BTreeMap<NodeId, Peer>,
    /// How often a log has begun to wait for a link.
    pub(crate) wait_count: u64,
}

impl Rooms {
    pub(crate) fn on_report(&mut self, peer: NodeId, lane: Lane, room: u64) {
        let peer = self.peers.entry(peer).or_insert_with(Peer::new);
        match lane {
            Lane::Data => peer.data.reported = room,
            Lane::Bulk => peer.bulk.reported = room,
            Lane::Control | Lane::Client => panic!("the {lane} lane never waits for room"),
        }
    }

    /// The host has been given all frames so far, and reports before the next turn ends if they change a room.
    #[inline]
    pub(crate) fn on_handed_over(&mut self) {
        for peer in self.peers.values_mut() {
            peer.data.spent = 0;
            peer.bulk.spent = 0;
        }
    }

    /// Forgets the nodes to which the host has no link.
    pub(crate) fn retain(&mut self, nodes: &[NodeId]) {
        self.peers.retain(|node, _| nodes.contains(node));
    }

    pub(super) fn remove_group(&mut self, slot: Slot) {
        for peer in self.peers.values_mut() {
            if peer.waiting.remove(&slot) {
                peer.queue.remove(|it| *it == slot);
            }
            peer.assert_valid();
        }
    }

    pub(super) fn bulk_room(&self, peer: NodeId) -> u64 {
        self.peers.get(&peer).map_or(u64::MAX, |it| it.bulk.free())
    }

    pub(super) fn on_chunk_sent(&mut self, peer: NodeId, size: u64) {
        if let Some(peer) = self.peers.get_mut(&peer) {
            peer.bulk.spent += size;
        }
    }

    /// Whether a log waits for a link that has room.
    #[inline]
    pub(crate) fn has_turn(&self) -> bool {
        self.peers.values().any(Peer::has_turn)
    }

    /// Take all turns before any other log is flushed, so that none passes the queue.
    #[inline]
    pub(crate) fn begin_turn(&mut self) -> Option<LinkShare> {
        let (node, peer) = self.peers.iter_mut().find(|(_, peer)| peer.has_turn())?;
        let (demand, slot) = peer.queue.pop(|_, _| true).expect("a log waits");
        peer.waiting.remove(&slot);
        peer.assert_valid();
        Some(LinkShare { peer: *node, demand, spent_before: peer.data.spent })
    }

    /// Charges the log for what it has sent.
    pub(crate) fn end_turn(&mut self, turn: LinkShare) {
        let peer = self.peers.get_mut(&turn.peer).expect("a flush removes no peer");
        peer.queue.correct(turn.demand, (peer.data.spent - turn.spent_before) as usize);
    }

    /// The data lanes as one log sees them.
    #[inline]
    pub(crate) fn of(&mut self, slot: Slot) -> LogLinks<'_> {
        LogLinks { rooms: self, slot }
    }
}

pub(crate) struct LogLinks<'a> {
    rooms: &'a mut Rooms,
    slot: Slot,
}

impl Links for LogLinks<'_> {
    #[inline]
    fn room(&self, to: NodeId) -> u64 {
        match self.rooms.peers.get(&to) {
            // A log's turn on one link does not let it pass the queue of another.
            Some(peer) if peer.waiting.contains(&self.slot) => 0,
            Some(peer) => peer.data.free(),
            None => u64::MAX,
        }
    }

    #[inline]
    fn on_sent(&mut self, to: NodeId, size: u64) {
        if let Some(peer) = self.rooms.peers.get_mut(&to) {
            peer.data.spent += size;
        }
    }

    fn wait(&mut self, to: NodeId, size: u64) {
        let peer = self.rooms.peers.get_mut(&to).expect("only a report limits a link");
        if peer.waiting.insert(self.slot) {
            let demand = Demand { reader: self.slot, size: size as usize, is_at_end: false };
            peer.queue.push(demand, self.slot);
            self.rooms.wait_count += 1;
        }
        peer.assert_valid();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOW: NodeId = NodeId(2);
    const OTHER: NodeId = NodeId(3);
    const FIRST: Slot = Slot::at(0);
    const SECOND: Slot = Slot::at(1);

    fn rooms(data: u64, bulk: u64) -> Rooms {
        let mut rooms = Rooms::default();
        rooms.on_report(SLOW, Lane::Data, data);
        rooms.on_report(SLOW, Lane::Bulk, bulk);
        rooms
    }

    fn free(rooms: &mut Rooms, peer: NodeId) -> (u64, u64) {
        (rooms.of(FIRST).room(peer), rooms.bulk_room(peer))
    }

    #[test]
    fn sent_bytes_take_room_from_their_own_lane_until_they_are_handed_over() {
        let mut rooms = rooms(100, 50);
        for (left, size) in [((90, 45), 10), ((60, 30), 30), ((0, 0), 100)] {
            for peer in [SLOW, OTHER] {
                rooms.of(SECOND).on_sent(peer, size);
                rooms.on_chunk_sent(peer, size / 2);
            }
            assert_eq!(free(&mut rooms, SLOW), left);
            assert_eq!(free(&mut rooms, OTHER), (u64::MAX, u64::MAX));
        }
        rooms.on_handed_over();
        assert_eq!(free(&mut rooms, SLOW), (100, 50));
    }

    #[test]
    fn a_turn_needs_both_room_and_a_waiting_log() {
        assert!(!rooms(1, 0).has_turn());
        let mut rooms = rooms(0, 1);
        (0..2).for_each(|_| rooms.of(FIRST).wait(SLOW, 10));
        assert_eq!(rooms.wait_count, 1);
        assert!(!rooms.has_turn() && rooms.begin_turn().is_none());

        rooms.on_report(SLOW, Lane::Data, 5);
        assert!(rooms.has_turn());
        assert_eq!([FIRST, SECOND].map(|it| rooms.of(it).room(SLOW)), [0, 5]);
        assert_eq!(rooms.begin_turn().map(|it| it.slot()), Some(FIRST));
        assert_eq!(rooms.of(FIRST).room(SLOW), 5);
        assert!(!rooms.has_turn());
    }

    #[test]
    fn a_log_is_charged_for_what_it_has_sent_in_its_own_turn() {
        const UNIT: u64 = 10_000;
        let mut rooms = rooms(u64::MAX, 0);
        rooms.of(SECOND).on_sent(SLOW, 100 * UNIT);
        [FIRST, SECOND].into_iter().for_each(|it| rooms.of(it).wait(SLOW, UNIT));
        let mut counts = [0, 0];
        for _ in 0..40 {
            let turn = rooms.begin_turn().unwrap();
            let (slot, is_first) = (turn.slot(), turn.slot() == FIRST);
            rooms.of(slot).on_sent(SLOW, if is_first { 3 * UNIT } else { UNIT });
            rooms.end_turn(turn);
            rooms.of(slot).wait(SLOW, UNIT);
            counts[usize::from(!is_first)] += 1;
        }
        assert!((9..=11).contains(&counts[0]), "{counts:?}");
    }

    #[test]
    fn a_removed_log_or_peer_is_forgotten_and_the_others_are_not() {
        let mut rooms = rooms(7, 8);
        [FIRST, SECOND].into_iter().for_each(|it| rooms.of(it).wait(SLOW, 10));
        rooms.remove_group(FIRST);
        assert_eq!(rooms.begin_turn().map(|it| it.slot()), Some(SECOND));
        assert!(!rooms.has_turn());

        rooms.retain(&[SLOW]);
        assert_eq!(free(&mut rooms, SLOW), (7, 8));
        rooms.retain(&[OTHER]);
        assert_eq!(free(&mut rooms, SLOW), (u64::MAX, u64::MAX));
    }
}
