//! This node's view of the cluster: merges claims, refutes those about itself, expires suspicions,
//! and queues changes for dissemination.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use super::contact::{Contact, Heartbeats};
use super::member::{Claim, Record, State};
use super::packet::Update;
use super::suspicion::Suspicion;
use super::table::Table;
use crate::id::{Nanos, NodeId};

/// Further members are ignored, unless they are seeds or a tombstone can make room.
/// A full table fits in one frame.
pub const MEMBER_COUNT_MAX: usize = 12_288;

/// A full queue drops the update that was sent most often. Syncs deliver what is lost that way.
const QUEUE_LENGTH_MAX: usize = 256;

/// How often an update is sent, per factor of ten in cluster size.
const TRANSMIT_FACTOR: f64 = 4.0;

/// Dead and departed members are forgotten after this time, except for seeds.
pub(super) const TOMBSTONE_TTL: Nanos = Nanos::from_millis(3_600_000);

/// Limits how fast two processes with the same name override each other.
const TAKEOVER_INTERVAL: Nanos = Nanos::from_millis(5_000);

/// Lifeguard's local health score slows probing by up to this many extra periods.
const HEALTH_SCORE_MAX: u64 = 7;

/// How an update arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// Piggybacked on a packet, and so recent.
    Gossip,
    /// From another table, which may be long out of date.
    Sync,
}

#[derive(Debug)]
pub(super) struct View {
    pub(super) me: Record,
    /// Includes this node.
    pub(super) table: Table,
    pub(super) seeds: BTreeMap<NodeId, Vec<SocketAddr>>,
    pub(super) contacts: BTreeMap<NodeId, Contact>,
    /// Inactive members, and when they became so.
    pub(super) tombstones: BTreeMap<NodeId, Nanos>,
    /// Changes to report at the end of the step.
    pub(super) changes: Vec<Record>,
    pub(super) has_lifeguard: bool,
    /// The only members, in ascending order; `None` admits any.
    nodes: Option<Vec<NodeId>>,
    health_score: u64,
    suspicions: BTreeMap<NodeId, Suspicion>,
    /// Members whose records are being spread, and how often each was sent; least first.
    queue: Vec<(NodeId, u8)>,
    next_takeover: Nanos,
    conflict_until: Nanos,
}

impl View {
    pub(super) fn new(me: Record, has_lifeguard: bool) -> Self {
        let mut table = Table::new();
        table.insert(me.clone());
        Self {
            me,
            table,
            seeds: BTreeMap::new(),
            contacts: BTreeMap::new(),
            tombstones: BTreeMap::new(),
            changes: Vec::new(),
            has_lifeguard,
            nodes: None,
            health_score: 0,
            suspicions: BTreeMap::new(),
            queue: Vec::new(),
            next_takeover: Nanos(0),
            conflict_until: Nanos(0),
        }
    }

    pub(super) fn admits(&self, id: NodeId) -> bool {
        id == self.me.claim.id || self.nodes.as_ref().is_none_or(|it| it.binary_search(&id).is_ok())
    }

    pub(super) fn restrict_to(&mut self, nodes: &[NodeId]) {
        self.nodes = Some(nodes.to_vec());
        self.seeds.retain(|id, _| nodes.binary_search(id).is_ok());
        let known = self.table.iter().map(|it| it.claim.id);
        for id in Vec::from_iter(known.filter(|it| !self.admits(*it))) {
            self.forget(id);
        }
    }

    pub(super) fn claim(&self, id: NodeId) -> Option<Claim> {
        self.table.get(id).map(|record| record.claim)
    }

    pub(super) fn is_active(&self, id: NodeId) -> bool {
        self.claim(id).is_some_and(|claim| claim.state.is_active())
    }

    pub(super) fn health_score(&self) -> u64 {
        self.health_score
    }

    pub(super) fn adjust_health_score(&mut self, change: i64) {
        if self.has_lifeguard {
            self.health_score =
                self.health_score.saturating_add_signed(change).min(HEALTH_SCORE_MAX);
        }
    }

    pub(super) fn has_name_conflict(&self, now: Nanos) -> bool {
        now < self.conflict_until
    }

    pub(super) fn merge(
        &mut self,
        now: Nanos,
        mut record: Record,
        accusers: &[NodeId],
        origin: Origin,
    ) {
        let Claim { id, state, .. } = record.claim;
        if id == self.me.claim.id {
            return self.refute(now, record.claim);
        }
        let known = self.claim(id);
        if known.is_none() && !self.make_room(record.claim) {
            return;
        }
        // A node that was cut off believes that everybody died. So a reported death only starts or
        // shortens a suspicion here, which leaves the member time to refute it.
        if state == State::Dead && self.is_active(id) {
            record.claim.state = State::Suspect;
        }
        if Some(record.claim) < known {
            return;
        }
        let mut is_new = Some(record.claim) > known;
        if is_new {
            self.store(now, record);
        }
        if let Some(suspicion) = self.suspicions.get_mut(&id) {
            if !self.has_lifeguard || state == State::Dead && origin == Origin::Gossip {
                suspicion.expedite();
            }
            is_new |= suspicion.confirm(accusers);
        }
        // The others already know what a joining node downloads.
        if is_new && (origin == Origin::Gossip || known.is_some()) {
            self.enqueue(id);
        }
    }

    /// Returns whether an unknown member may be added.
    fn make_room(&mut self, claim: Claim) -> bool {
        if self.seeds.contains_key(&claim.id) {
            return true;
        }
        // Otherwise nodes would hand forgotten members back to each other forever.
        if claim.state != State::Alive || !self.admits(claim.id) {
            return false;
        }
        if self.table.active_count() + self.tombstones.len() < MEMBER_COUNT_MAX {
            return true;
        }
        let evicted = self.tombstones.keys().copied().find(|id| !self.seeds.contains_key(id));
        evicted.inspect(|id| self.forget(*id)).is_some()
    }

    fn store(&mut self, now: Nanos, record: Record) {
        let Claim { id, session, state, .. } = record.claim;
        let known = self.claim(id);
        if known.is_some_and(|known| known.session != session) {
            self.contacts.remove(&id);
        }
        if known.is_none_or(|known| (known.session, known.state) != (session, state)) {
            self.changes.push(record.clone());
        }
        self.table.insert(record);
        self.suspicions.remove(&id);
        if state == State::Suspect {
            self.suspicions.insert(id, Suspicion::new(now, self.table.active_count()));
        }
        if !state.is_active() {
            self.tombstones.insert(id, now);
        } else if self.tombstones.remove(&id).is_some()
            && let Some(contact) = self.contacts.get_mut(&id)
        {
            contact.heartbeats = Heartbeats::default();
        }
    }

    fn forget(&mut self, id: NodeId) {
        self.table.remove(id);
        self.suspicions.remove(&id);
        self.tombstones.remove(&id);
        self.contacts.remove(&id);
        self.queue.retain(|(queued, _)| *queued != id);
    }

    /// Raises the incarnation above a claim about this node, if it would override this node's own.
    pub(super) fn refute(&mut self, now: Nanos, claim: Claim) {
        let own = self.me.claim;
        if claim <= own {
            return;
        }
        if claim <= own.with(State::Dead) {
            self.adjust_health_score(1);
        } else {
            // The claim is about another process. A predecessor is refuted once; a running duplicate answers again.
            if self.next_takeover > Nanos(0) {
                self.conflict_until = now.after(Nanos(3 * TAKEOVER_INTERVAL.0));
            }
            if now < self.next_takeover {
                return;
            }
            self.next_takeover = now.after(TAKEOVER_INTERVAL);
        }
        self.me.claim.incarnation = claim.incarnation.saturating_add(1);
        self.table.insert(self.me.clone());
        self.enqueue(own.id);
    }

    pub(super) fn leave(&mut self, now: Nanos) {
        self.me.claim.state = State::Left;
        self.store(now, self.me.clone());
    }

    /// Stops suspicions from running out over a time in which this node could hear no refutation.
    pub(super) fn on_pause(&mut self, span: Nanos) {
        self.suspicions.values_mut().for_each(|it| it.postpone(span));
    }

    /// Declares overdue suspects dead, and forgets old tombstones.
    pub(super) fn expire(&mut self, now: Nanos) {
        let overdue = self.suspicions.iter().filter(|(_, it)| it.deadline() <= now);
        let overdue: Vec<_> = overdue.filter_map(|(id, _)| self.table.get(*id).cloned()).collect();
        for mut record in overdue {
            record.claim.state = State::Dead;
            self.enqueue(record.claim.id);
            self.store(now, record);
        }
        let old = self
            .tombstones
            .iter()
            .filter(|(id, at)| now.since(**at) > TOMBSTONE_TTL && !self.seeds.contains_key(id));
        for id in old.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.forget(id);
        }
    }

    fn enqueue(&mut self, id: NodeId) {
        self.queue.retain(|(queued, _)| *queued != id);
        self.queue.truncate(QUEUE_LENGTH_MAX - 1);
        self.queue.insert(0, (id, 0));
    }

    pub(super) fn has_updates(&self) -> bool {
        !self.queue.is_empty()
    }

    /// The least-sent updates that fit in `room` bytes.
    pub(super) fn take_updates(&mut self, mut room: usize) -> Vec<Update> {
        let mut updates = Vec::new();
        for (id, sent_count) in &mut self.queue {
            let update = Update {
                record: self.table.get(*id).expect("queued members are known").clone(),
                accusers: self.suspicions.get(id).map_or(Vec::new(), |it| it.accusers().to_vec()),
            };
            let Some(rest) = room.checked_sub(update.size()) else {
                break;
            };
            room = rest;
            *sent_count += 1;
            updates.push(update);
        }
        if !updates.is_empty() {
            let limit = TRANSMIT_FACTOR * ((self.table.active_count() + 1) as f64).log10().ceil();
            self.queue.retain(|(_, sent_count)| f64::from(*sent_count) < limit);
            self.queue.sort_by_key(|(_, sent_count)| *sent_count);
        }
        updates
    }
}
