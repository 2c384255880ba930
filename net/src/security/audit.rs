//! The audit trail: logins, denials and changes, queued until the application logs them.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use ringwood_core::catalog::access::{ANONYMOUS, Principal};

use super::Security;
use crate::threading::lock;

const WINDOW: Duration = Duration::from_secs(1);
/// An embedded node's application may never take them. They also fit in the queue of the server log.
const QUEUED_COUNT_MAX: usize = 800;
/// Characters in one field.
const TEXT_SIZE_MAX: usize = 1024;
/// Characters in the description of a change, which may list many rights.
pub(crate) const CHANGE_SIZE_MAX: usize = 8192;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Login,
    FailedLogin,
    Denial,
    Change,
}

/// Who has caused an event.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Actor {
    pub user: Option<String>,
    /// An IP address, or `local` for a client in the node's process.
    pub from: String,
    pub port: &'static str,
    /// The address that has passed on a Kafka client's change, and vouches for the other fields.
    pub via: Option<String>,
}

#[derive(Debug)]
pub struct Event {
    pub kind: Kind,
    pub actor: Actor,
    pub what: String,
}

/// The events since the last were taken, and the numbers of those that were dropped.
#[derive(Debug, Default)]
pub struct Events {
    pub list: Vec<Event>,
    pub dropped: BTreeMap<Kind, u64>,
}

#[derive(Debug, Default)]
pub(super) struct Trail {
    events: Events,
    window_start: Option<Instant>,
    /// The events of this window: all, and those of each actor.
    counts: BTreeMap<Kind, (usize, BTreeMap<Actor, usize>)>,
}

impl Kind {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Login => "login",
            Self::FailedLogin => "failed_login",
            Self::Denial => "denial",
            Self::Change => "change",
        }
    }

    /// Events in a window: of all actors, and of one. A flood then hides no other kind or actor.
    fn count_max(self) -> (usize, usize) {
        match self {
            Self::Change => (500, 250),
            _ => (100, 20),
        }
    }
}

impl Actor {
    #[must_use]
    pub fn new(port: &'static str, principal: Option<&Principal>, from: Option<IpAddr>) -> Self {
        Self {
            user: principal.map(|it| it.author().unwrap_or_else(|| ANONYMOUS.into())),
            from: from.map_or_else(|| "local".into(), |it| it.to_canonical().to_string()),
            port,
            via: None,
        }
    }

    pub(crate) fn native(principal: Option<&Principal>, from: Option<IpAddr>) -> Self {
        Self::new("native", principal, from)
    }

    /// The Kafka client that this actor names in a change.
    pub(crate) fn relayed(self, (user, from): &(String, String)) -> Self {
        Self {
            user: Some(cut(user, TEXT_SIZE_MAX)),
            from: cut(from, TEXT_SIZE_MAX),
            port: "kafka",
            via: Some(self.from),
        }
    }
}

fn cut(text: &str, size_max: usize) -> String {
    text.chars().take(size_max).collect()
}

impl Trail {
    fn record(&mut self, now: Instant, kind: Kind, actor: &Actor, what: &dyn Display) {
        if self.window_start.is_none_or(|it| now >= it + WINDOW) {
            (self.window_start, self.counts) = (Some(now), BTreeMap::new());
        }
        let ((all, by_actor), (all_max, own_max)) =
            (self.counts.entry(kind).or_default(), kind.count_max());
        if *all == all_max
            || by_actor.get(actor) == Some(&own_max)
            || self.events.list.len() == QUEUED_COUNT_MAX
        {
            *self.events.dropped.entry(kind).or_default() += 1;
            return;
        }
        *all += 1;
        *by_actor.entry(actor.clone()).or_default() += 1;
        let size_max = match kind {
            Kind::Change => CHANGE_SIZE_MAX,
            _ => TEXT_SIZE_MAX,
        };
        let (actor, what) = (actor.clone(), cut(&what.to_string(), size_max));
        self.events.list.push(Event { kind, actor, what });
    }
}

#[doc(hidden)]
impl Security {
    /// Adds an event to the audit trail. `what` may quote a client, but no secret.
    pub fn audit(&self, kind: Kind, actor: &Actor, what: impl Display) {
        lock(&self.0.trail).record(Instant::now(), kind, actor, &what);
    }

    #[must_use]
    pub fn take_audit_events(&self) -> Events {
        std::mem::take(&mut lock(&self.0.trail).events)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_counted_and_hides_no_other_actor_or_kind() {
        let (mut trail, start) = (Trail::default(), Instant::now());
        let mut record = |second, kind, host| {
            let actor = Actor::native(None, Some([127, 0, 0, host].into()));
            let before = trail.events.list.len();
            trail.record(start + WINDOW * second, kind, &actor, &"what");
            trail.events.list.len() > before
        };
        assert_eq!((0..500).filter(|_| record(0, Kind::Denial, 0)).count(), 20);
        assert_eq!((1..=200).filter(|it| record(0, Kind::Denial, *it)).count(), 80);
        assert!(record(0, Kind::Change, 0) && record(1, Kind::Denial, 0));
        assert!(!(2..3000).all(|it| record(it, Kind::Login, 0)));
        assert_eq!(trail.events.dropped, [(Kind::Login, 1), (Kind::Denial, 600)].into());
    }
}
