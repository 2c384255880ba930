//! Decides when a fetch is served, so that no reply is built that cannot be sent.
//!
//! A fetch waits in its connection's [`FairQueue`] until the connection has room for the reply, and then in the shard's
//! until the shard has the time, the memory and a disk read for it. Usually both lines are empty.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::fair_queue::{self, FairQueue};
use crate::id::{ConnectionId, GroupId, Nanos, RequestId};
use crate::limits::{CONNECTION_QUEUE_SIZE_MAX, FETCH_TURN_SIZE_MAX};
use crate::shard::reader::{DiskLoad, FetchRequest};

/// Released clients repeat a fetch that is unanswered one second after its wait, so it is answered `busy` before.
const QUEUE_TIMEOUT: Nanos = Nanos::from_millis(700);
const SWEEP_INTERVAL: Nanos = Nanos::from_millis(100);
/// The fetches in all lines of a shard, and in that of one connection.
const WAITING_COUNT_MAX: usize = 1 << 16;
const CONNECTION_COUNT_MAX: usize = WAITING_COUNT_MAX / 8;

type Demand = fair_queue::Demand<(ConnectionId, u16)>;
type Fetch = (GroupId, FetchRequest);

/// The replies of one connection.
#[derive(Debug)]
struct Outlet {
    line: FairQueue<(ConnectionId, u16), Fetch>,
    /// The bytes that fit in its queue. It is less than the queue's limit, which leaves room for one more reply.
    room: usize,
    /// The replies of this turn, which the host has yet to queue.
    built_size: usize,
    /// The fetches that have left its line and have no reply yet, and until when their room stays reserved. A hung
    /// disk therefore does not hold up reads from memory.
    reserved: VecDeque<(RequestId, Demand, Nanos)>,
    /// Their sizes: of replays, and of reads at the end.
    reserved_sizes: [usize; 2],
}

impl Default for Outlet {
    fn default() -> Self {
        Self {
            line: FairQueue::default(),
            room: CONNECTION_QUEUE_SIZE_MAX / 2,
            built_size: 0,
            reserved: VecDeque::new(),
            reserved_sizes: [0; 2],
        }
    }
}

impl Outlet {
    /// Whether it has room for a replay, and for a read at the end. The latter never waits for a replay's disk read.
    fn admits(&self) -> [bool; 2] {
        let size = self.built_size + self.reserved_sizes[1];
        [size + self.reserved_sizes[0], size].map(|it| it < self.room)
    }

    fn reserve(&mut self, now: Nanos, claim: Demand, request: RequestId) {
        self.reserved_sizes[usize::from(claim.is_at_end)] += claim.size;
        self.reserved.push_back((request, claim, now.after(QUEUE_TIMEOUT)));
    }

    fn release(&mut self, request: RequestId) -> Option<Demand> {
        let at = self.reserved.iter().position(|it| it.0 == request)?;
        let (_, claim, _) = self.reserved.remove(at)?;
        self.reserved_sizes[usize::from(claim.is_at_end)] -= claim.size;
        Some(claim)
    }
}

/// What becomes of a new fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Serve,
    Wait,
    /// The line is full.
    Refuse,
}

#[derive(Debug, Default)]
pub(super) struct Admission {
    outlets: BTreeMap<ConnectionId, Outlet>,
    /// The connections that have fetches in line.
    queued: BTreeSet<ConnectionId>,
    /// Those with replies in this turn.
    answered: Vec<ConnectionId>,
    line: FairQueue<(ConnectionId, u16), Fetch>,
    waiting_count: usize,
    /// The bytes that the node has for further replies, if the host has said so.
    room: Option<usize>,
    built_size: usize,
    sweep_at: Nanos,
    /// This turn has ended reservations or built replies, so the next may have room for a fetch that waits.
    has_changed: bool,
    is_due: bool,
}

impl Admission {
    pub(super) fn is_waiting(&self) -> bool {
        self.waiting_count > 0
    }

    pub(super) fn set_room(&mut self, connection: Option<ConnectionId>, room: usize) {
        match connection {
            Some(connection) => self.outlets.entry(connection).or_default().room = room,
            None => self.room = Some(room),
        }
    }

    /// Like [`Outlet::admits`].
    fn admits(&self, disk: DiskLoad) -> [bool; 2] {
        let room = self.room.unwrap_or(usize::MAX);
        let has_room = self.built_size < room.min(FETCH_TURN_SIZE_MAX);
        let may_read = !disk.is_full && self.built_size + disk.size < room;
        [has_room && may_read, has_room]
    }

    pub(super) fn enter(
        &mut self,
        now: Nanos,
        claim: Demand,
        fetch: Fetch,
        disk: DiskLoad,
    ) -> Verdict {
        let (kind, connection) = (usize::from(claim.is_at_end), claim.reader.0);
        let is_open = self.line.is_empty() && self.admits(disk)[kind];
        let outlet = self.outlets.entry(connection).or_default();
        if is_open && outlet.line.is_empty() && outlet.admits()[kind] {
            outlet.reserve(now, claim, fetch.1.request);
            return Verdict::Serve;
        }
        if self.waiting_count >= WAITING_COUNT_MAX || outlet.line.len() >= CONNECTION_COUNT_MAX {
            return Verdict::Refuse;
        }
        outlet.line.push(claim, fetch);
        self.queued.insert(connection);
        self.waiting_count += 1;
        Verdict::Wait
    }

    /// Moves the fetches whose connections have room to the shard's line.
    pub(super) fn advance(&mut self, now: Nanos) {
        self.queued.retain(|connection| {
            let outlet = self.outlets.get_mut(connection).expect("it has a line");
            while let admits @ [_, true] = outlet.admits()
                && let Some((claim, fetch)) =
                    outlet.line.pop(|it, _| admits[usize::from(it.is_at_end)])
            {
                outlet.reserve(now, claim, fetch.1.request);
                self.line.push(claim, fetch);
            }
            !outlet.line.is_empty()
        });
    }

    /// The next fetch to serve.
    pub(super) fn next(&mut self, disk: DiskLoad) -> Option<Fetch> {
        let admits = Some(self.admits(disk)).filter(|it| it[1])?;
        let (_, fetch) = self.line.pop(|it, _| admits[usize::from(it.is_at_end)])?;
        self.waiting_count -= 1;
        Some(fetch)
    }

    /// Takes out the fetches that have waited too long.
    pub(super) fn take_expired(&mut self, now: Nanos) -> Vec<FetchRequest> {
        if now < self.sweep_at {
            return Vec::new();
        }
        (self.sweep_at, self.has_changed) = (now.after(SWEEP_INTERVAL), true);
        let is_expired = |it: &Fetch| it.1.deadline.after(QUEUE_TIMEOUT) <= now;
        let mut expired = self.line.remove(is_expired);
        for outlet in self.outlets.values_mut() {
            expired.extend(outlet.line.remove(is_expired));
            while let Some(&(request, ..)) = outlet.reserved.front().filter(|it| it.2 <= now) {
                outlet.release(request);
            }
        }
        self.waiting_count -= expired.len();
        expired.into_iter().map(|(_, fetch)| fetch.1).collect()
    }

    /// A fetch has its reply, with this many bytes of blocks.
    pub(super) fn on_reply(&mut self, request: &FetchRequest, size: usize) {
        self.built_size += size;
        self.has_changed = true;
        let Some(outlet) = self.outlets.get_mut(&request.connection) else {
            return;
        };
        if outlet.built_size == 0 && size > 0 {
            self.answered.push(request.connection);
        }
        outlet.built_size += size;
        if let Some(claim) = outlet.release(request.request).filter(|_| size > 0) {
            outlet.line.correct(claim, size);
            self.line.correct(claim, size);
        }
    }

    pub(super) fn forget(&mut self, connection: ConnectionId) {
        if let Some(outlet) = self.outlets.remove(&connection) {
            let removed = self.line.remove(|it| it.1.connection == connection);
            self.waiting_count -= outlet.line.len() + removed.len();
            self.queued.remove(&connection);
        }
    }

    /// The host now queues the turn's replies, and reports the room that is left.
    pub(super) fn end_turn(&mut self) {
        for connection in self.answered.drain(..) {
            if let Some(outlet) = self.outlets.get_mut(&connection) {
                outlet.built_size = 0;
            }
        }
        (self.built_size, self.is_due) = (0, std::mem::take(&mut self.has_changed));
    }

    pub(super) fn deadline(&self) -> Option<Nanos> {
        let at = if self.is_due { Nanos(0) } else { self.sweep_at };
        self.is_waiting().then_some(at)
    }
}
