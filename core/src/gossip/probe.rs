//! The failure detector: one probe per period, first direct, then through other members.

use super::PERIOD;
use super::member::{Record, State};
use super::outbox::{Outbox, Route};
use super::packet::{BASE_SIZE, Message};
use super::random::Random;
use super::table::BUCKET_COUNT;
use super::view::{Origin, View};
use crate::id::{Nanos, NodeId};

/// Members asked to probe a target that does not answer directly.
const HELPER_COUNT: usize = 3;

/// Probes in progress for other members. Further requests are ignored.
const RELAY_COUNT_MAX: usize = 64;

/// Longer round trips come from stalls rather than distance, and do not stretch timeouts further.
const ROUND_TRIP_MAX: Nanos = Nanos::from_millis(400);

#[derive(Debug)]
struct Probe {
    target: Record,
    started: Nanos,
    /// When to ask for help, unless that has been done.
    indirect_at: Option<Nanos>,
    /// Helpers that have not replied.
    helpers: Vec<NodeId>,
    has_nack: bool,
}

/// A probe on behalf of another member.
#[derive(Debug)]
struct Relay {
    target: NodeId,
    started: Nanos,
    nack_at: Nanos,
    reply: Route,
}

#[derive(Debug)]
pub(super) struct Prober {
    random: Random,
    /// The rest of this round: whole buckets, and members of the current bucket.
    buckets: Vec<usize>,
    targets: Vec<NodeId>,
    probe: Option<Probe>,
    /// When the current probe fails and the next one starts.
    next_at: Nanos,
    relays: Vec<Relay>,
}

/// The time for a whole probe: a period, or more for a distant member.
fn probe_time(view: &View, target: NodeId) -> u64 {
    let round_trip = view.contacts.get(&target).map_or(Nanos(0), |it| it.round_trip);
    PERIOD.0.max(4 * round_trip.min(ROUND_TRIP_MAX).0)
}

impl Prober {
    pub(super) fn new(now: Nanos, mut random: Random) -> Self {
        Self {
            next_at: now.after(random.up_to(PERIOD)),
            random,
            buckets: Vec::new(),
            targets: Vec::new(),
            probe: None,
            relays: Vec::new(),
        }
    }

    pub(super) fn deadline(&self) -> Nanos {
        let indirect_at = self.probe.as_ref().and_then(|probe| probe.indirect_at);
        self.relays
            .iter()
            .map(|relay| relay.nack_at)
            .chain(indirect_at)
            .fold(self.next_at, Nanos::min)
    }

    pub(super) fn abandon_probe(&mut self) {
        self.probe = None;
    }

    pub(super) fn tick(&mut self, now: Nanos, view: &mut View, outbox: &mut Outbox) {
        for relay in self.relays.extract_if(.., |relay| relay.nack_at <= now) {
            if view.has_lifeguard {
                outbox.send(view, relay.reply, Message::Nack(relay.target));
            }
        }
        self.maybe_ask_helpers(now, view, outbox);
        if now < self.next_at {
            return;
        }
        if let Some(mut failed) = self.probe.take() {
            // Silence from the helpers too suggests that the fault is here.
            view.adjust_health_score(failed.helpers.len().max(usize::from(!failed.has_nack)) as i64);
            failed.target.claim.state = State::Suspect;
            view.merge(now, failed.target, &[view.me.claim.id], Origin::Gossip);
        }
        self.next_at = now.after(PERIOD);
        if let Some(target) = self.next_target(view)
            && let Some(route) = Route::to(view, target.claim.id)
        {
            let time = probe_time(view, target.claim.id).max(PERIOD.0 * (1 + view.health_score()));
            self.next_at = now.after(Nanos(time));
            self.probe = Some(Probe {
                target,
                started: now,
                indirect_at: Some(now.after(Nanos(time / 3))),
                helpers: Vec::new(),
                has_nack: false,
            });
            outbox.send(view, route, Message::Ping(now));
        }
    }

    fn maybe_ask_helpers(&mut self, now: Nanos, view: &mut View, outbox: &mut Outbox) {
        let Some(probe) = &mut self.probe else { return };
        let Some(due) = probe.indirect_at.take_if(|at| *at <= now) else {
            return;
        };
        // A late tick must not use up the helpers' time.
        self.next_at = self.next_at.after(now.since(due));
        let target = probe.target.claim.id;
        probe.helpers =
            view.table.sample(HELPER_COUNT, &[view.me.claim.id, target], &mut self.random);
        for helper in &probe.helpers {
            if let Some(route) = Route::to(view, *helper) {
                outbox.send(
                    view,
                    route.padded(BASE_SIZE + probe.target.size()),
                    Message::IndirectPing(target),
                );
            }
        }
        // A small cluster has too few helpers to make up for a lost packet.
        if probe.helpers.len() < HELPER_COUNT
            && let Some(route) = Route::to(view, target)
        {
            outbox.send(view, route, Message::Ping(now));
        }
    }

    /// Visits every active member once per round, in a new random order each round.
    fn next_target(&mut self, view: &View) -> Option<Record> {
        while view.table.active_count() > 1 {
            if let Some(id) = self.random.take(&mut self.targets) {
                if id != view.me.claim.id && view.is_active(id) {
                    return view.table.get(id).cloned();
                }
            } else if let Some(bucket) = self.random.take(&mut self.buckets) {
                self.targets.extend(view.table.bucket(bucket).iter().map(|it| it.claim.id));
            } else {
                self.buckets
                    .extend((0..BUCKET_COUNT).filter(|it| !view.table.bucket(*it).is_empty()));
            }
        }
        None
    }

    /// `from` answered the ping that left at `sent`.
    pub(super) fn on_ack(
        &mut self,
        from: NodeId,
        sent: Nanos,
        view: &mut View,
        outbox: &mut Outbox,
    ) {
        if self.probe.take_if(|it| it.target.claim.id == from && it.started <= sent).is_some() {
            view.adjust_health_score(-1);
        }
        for relay in self.relays.extract_if(.., |it| it.target == from && it.started <= sent) {
            outbox.send(view, relay.reply, Message::IndirectAck(from));
        }
    }

    pub(super) fn on_indirect_ping(
        &mut self,
        now: Nanos,
        target: NodeId,
        reply: Route,
        view: &mut View,
        outbox: &mut Outbox,
    ) {
        if self.relays.len() == RELAY_COUNT_MAX {
            return;
        }
        if let Some(mut route) = Route::to(view, target) {
            route.size = *route.size.start()..=*reply.size.end();
            outbox.send(view, route, Message::Ping(now));
        }
        let nack_at = now.after(Nanos(probe_time(view, target) / 2));
        self.relays.push(Relay { target, started: now, nack_at, reply });
    }

    pub(super) fn on_indirect_ack(&mut self, from: NodeId, target: NodeId, view: &mut View) {
        if self
            .probe
            .take_if(|it| it.target.claim.id == target && it.helpers.contains(&from))
            .is_some()
        {
            view.adjust_health_score(-1);
        }
    }

    pub(super) fn on_nack(&mut self, from: NodeId, target: NodeId) {
        if let Some(probe) = self.probe.as_mut().filter(|it| it.target.claim.id == target) {
            probe.helpers.retain(|helper| *helper != from);
            probe.has_nack = true;
        }
    }
}
