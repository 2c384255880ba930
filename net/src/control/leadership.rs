//! Tells embedders which logs their node leads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use ringwood_core::client::relay::OwnLeadership;
use ringwood_core::id::{GroupId, Nanos, Term};
use tokio::sync::watch;

use crate::clock;
use crate::threading::lock;

/// A node has started or stopped leading a log.
///
/// This is a hint for placing work: a node that is cut off learns late that it was replaced. Use a
/// fencing token for exclusive writes.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leadership {
    /// The log's name.
    pub log: String,
    /// The term in which the node leads or led.
    pub term: u64,
    /// Whether it leads now.
    pub is_leader: bool,
}

type Led = BTreeMap<GroupId, (String, OwnLeadership)>;

/// The logs that this node leads.
#[derive(Debug)]
pub(crate) struct Leaderships {
    /// `None` once the node has stopped.
    led: Mutex<Option<watch::Sender<Led>>>,
    /// When this node last lost each log.
    lost_at: Mutex<BTreeMap<GroupId, Nanos>>,
}

/// A subscription from [`Node::watch_leadership`](crate::Node::watch_leadership). A slow subscriber
/// never delays the node. It may skip terms, but not the latest state.
#[derive(Debug)]
pub struct LeadershipWatch {
    current: watch::Receiver<Led>,
    reported: Led,
}

impl Default for Leaderships {
    fn default() -> Self {
        Self { led: Mutex::new(Some(watch::Sender::default())), lost_at: Mutex::default() }
    }
}

impl Leaderships {
    /// A deleted log has no name.
    pub(super) fn publish(
        &self,
        group: GroupId,
        name: Option<String>,
        term: Term,
        is_leader: bool,
    ) {
        if let Some(sender) = &*lock(&self.led) {
            sender.send_modify(|led| {
                let mut losses = lock(&self.lost_at);
                let before = led.remove(&group);
                let Some(name) = name else {
                    losses.remove(&group);
                    return;
                };
                if before.is_some_and(|(_, own)| !is_leader || own.term != term) {
                    losses.insert(group, clock::now());
                }
                if is_leader {
                    let lost_at = losses.get(&group).copied().unwrap_or_default();
                    led.insert(group, (name, OwnLeadership { lost_at, term }));
                }
            });
        }
    }

    pub(super) fn close(&self) {
        if let Some(sender) = lock(&self.led).take() {
            sender.send_modify(Led::clear);
        }
    }

    pub(crate) fn includes(&self, log: &str) -> bool {
        let sender = lock(&self.led);
        sender.as_ref().is_some_and(|led| led.borrow().values().any(|(name, _)| name == log))
    }

    pub(super) fn leads(&self, group: GroupId) -> bool {
        lock(&self.led).as_ref().is_some_and(|led| led.borrow().contains_key(&group))
    }

    pub(super) fn groups(&self) -> BTreeSet<GroupId> {
        let sender = lock(&self.led);
        sender.as_ref().map_or_else(BTreeSet::new, |led| led.borrow().keys().copied().collect())
    }

    pub(crate) fn watch(&self) -> LeadershipWatch {
        LeadershipWatch {
            current: lock(&self.led).clone().unwrap_or_default().subscribe(),
            reported: Led::new(),
        }
    }
}

impl LeadershipWatch {
    /// Waits for changes since the previous call; losses come first. The first call reports all logs
    /// that the node leads. Returns `None` once the node has stopped and every loss is reported.
    /// Cancel safe, and works on any executor.
    pub async fn changes(&mut self) -> Option<Vec<Leadership>> {
        let current = self.current.wait_for(|led| *led != self.reported).await.ok()?.clone();
        let before = std::mem::replace(&mut self.reported, current);
        let mut changes = Vec::new();
        for (these, others, is_leader) in
            [(&before, &self.reported, false), (&self.reported, &before, true)]
        {
            let changed = these.iter().filter(|(group, led)| others.get(group) != Some(led));
            changes.extend(changed.map(|(_, (log, own))| Leadership {
                log: log.clone(),
                term: own.term.0,
                is_leader,
            }));
        }
        Some(changes)
    }
}

#[doc(hidden)]
impl LeadershipWatch {
    /// Whether the node leads a log now.
    #[must_use]
    pub fn leads(&self, log: &str) -> bool {
        self.current.borrow().values().any(|(name, _)| name == log)
    }

    /// `None` unless the node leads the log now.
    #[must_use]
    pub fn of(&self, log: GroupId) -> Option<OwnLeadership> {
        self.current.borrow().get(&log).map(|(_, own)| *own)
    }

    /// Waits until [`leads`](Self::leads) has this result.
    pub async fn until_leads(&self, log: &str, leads: bool) {
        let mut changes = self.current.clone();
        while self.leads(log) != leads {
            if changes.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }
}
