//! Keeps a log's [relayed appends](crate::client::relay) within their reach.

use super::{Context, Log};
use crate::client::records::Waiting;
use crate::client::relay::{Reach, Relay};
use crate::client::retry::RoleReport;
use crate::client::sealed::Submission;
use crate::id::{ConnectionId, Nanos, Term};

/// How long unconfirmed appends wait for their probes. The appends behind them wait too, to keep their order.
const HOLD_TIME_MAX: Nanos = Nanos::from_millis(2_000);

/// What a log knows about its relayed appends as a whole.
#[derive(Debug, Default)]
pub(super) struct Relayed {
    /// An append may have a reach other than `AnyLeader`. Otherwise no append needs to be examined.
    pub(super) has_narrowed: bool,
    /// The highest term in which the client's own node has been seen to lead.
    own_term: Term,
    /// While unconfirmed appends hold up the log: when they are given up.
    pub(super) held_until: Option<Nanos>,
}

impl Log {
    fn submissions(&mut self) -> impl Iterator<Item = Submission<'_>> {
        self.producer.submissions().chain(self.direct.submissions())
    }

    /// Takes a relayed append that is being submitted.
    pub(in crate::client) fn on_relayed(&mut self, relay: &Relay) {
        self.relayed.own_term = self.relayed.own_term.max(relay.own_term);
        self.relayed.has_narrowed |= relay.reach != Reach::AnyLeader;
    }

    /// Applies `change` to all relayed appends. Returns the connections on which the narrowed ones are in flight.
    pub(in crate::client) fn change_relays(
        &mut self,
        change: impl Fn(&mut Relay),
    ) -> Vec<ConnectionId> {
        let mut connections = Vec::new();
        for Submission { waiting, connection } in self.submissions() {
            if let Some(relay) = &mut waiting.relay {
                let reach = relay.reach;
                change(relay);
                assert!(relay.reach >= reach || reach == Reach::Unconfirmed, "only a doubt ends");
                if relay.reach > reach {
                    connections.extend(connection);
                }
            }
        }
        self.relayed.has_narrowed = true;
        connections
    }

    /// Ends the appends that the log's presumed leader must not get, and holds those that it may not get yet.
    pub(super) fn end_beyond_reach(&mut self, now: Nanos, cx: &mut Context<'_>) {
        let own_node = cx.session.preferred;
        // The route learns of an election only from a reply, and a barred append would never get one.
        if let Some(own_node) = own_node
            && self.relayed.own_term > self.route.term()
        {
            self.on_report(now, own_node, self.relayed.own_term, RoleReport::Leader);
        }
        let leader = self.route.leader();
        // An attempt at a former leader is about to be sent again, so it does not count as in flight.
        if let Some(connection) = leader.and_then(|leader| cx.session.open(leader, self.shard)) {
            self.producer.retarget(connection);
            self.direct.abandon_attempts(|other| other != connection);
        }
        if self.relayed.held_until.is_some_and(|until| until <= now) {
            self.change_relays(Relay::on_probe_overdue);
        }
        let term = self.route.term();
        let has_other_leader = |waiting: &Waiting| {
            let own_term = waiting.relay.map_or(Term(0), |relay| relay.own_term);
            own_term == Term(0) || own_term < term || leader.is_some() && leader != own_node
        };
        let has_timed_out = |waiting: &Waiting| {
            waiting.relay.is_some_and(|relay| now.since(waiting.since) > relay.timeout)
        };
        let is_barred = |waiting: &Waiting| match reach_of(waiting) {
            Reach::AnyLeader | Reach::Unconfirmed => false,
            Reach::OwnNode => has_other_leader(waiting) || has_timed_out(waiting),
            Reach::Nowhere => true,
        };
        self.producer.end_barred(is_barred, cx.effects);
        self.direct.end_barred(is_barred, cx.effects);
        let awaits_probe = |waiting: &Waiting| {
            reach_of(waiting) == Reach::Unconfirmed && has_other_leader(waiting)
        };
        if leader.is_some() && self.submissions().any(|it| awaits_probe(it.waiting)) {
            self.relayed.held_until.get_or_insert(now.after(HOLD_TIME_MAX));
        } else {
            self.relayed.held_until = None;
        }
        let has_narrowed = self.submissions().any(|it| reach_of(it.waiting) != Reach::AnyLeader);
        self.relayed.has_narrowed = has_narrowed;
    }
}

fn reach_of(waiting: &Waiting) -> Reach {
    waiting.relay.map_or(Reach::AnyLeader, |relay| relay.reach)
}
