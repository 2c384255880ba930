//! The elections that this shard has won: counts by cause, and the most recent ones.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use crate::id::{GroupId, Nanos, NodeId, Term};
use crate::raft::Loss;
use crate::topology::CATALOG;

const RECENT_COUNT_MAX: usize = 32;

/// Elections within this time share an entry if they have the same cause and former leader.
const MERGE_WINDOW: Nanos = Nanos::from_millis(1_000);

/// Why an election took place, as its winner saw it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ElectionCause {
    /// The winner knew of no leader: the log is new, or the node has just started.
    Startup,
    /// The leader was silent for an election timeout.
    Timeout,
    /// The leader's process refused connections.
    LeaderDown,
    /// The leader handed over.
    Transfer,
    /// Another node started an election first.
    HigherTerm,
    /// The winner itself had stepped down.
    SteppedDown,
}

impl ElectionCause {
    /// Every cause, in order of definition.
    pub const ALL: [Self; 6] = [
        Self::Startup,
        Self::Timeout,
        Self::LeaderDown,
        Self::Transfer,
        Self::HigherTerm,
        Self::SteppedDown,
    ];

    /// The name in metrics and JSON.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Startup => "startup",
            Self::Timeout => "timeout",
            Self::LeaderDown => "leader_down",
            Self::Transfer => "transfer",
            Self::HigherTerm => "higher_term",
            Self::SteppedDown => "stepped_down",
        }
    }
}

/// One or more elections that a node won at about the same time and for the same reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Election {
    /// How long ago the first one ended.
    pub age_ms: u64,
    /// The first log.
    pub group: GroupId,
    /// Its new term.
    pub term: Term,
    /// The number of elections.
    pub count: u32,
    /// Their cause.
    pub cause: ElectionCause,
    /// The former leader, if that was another node.
    pub previous: Option<NodeId>,
    /// After a timeout, how long it had been silent.
    pub silence_ms: u64,
}

#[derive(Debug)]
pub(crate) struct Elections {
    /// In the order of [`ElectionCause::ALL`].
    pub(crate) counts: [u64; ElectionCause::ALL.len()],
    /// Oldest first, without the catalog. It never grows beyond its first allocation.
    recent: VecDeque<(Nanos, Election)>,
}

impl Elections {
    pub(crate) fn new() -> Self {
        Self { counts: Default::default(), recent: VecDeque::with_capacity(RECENT_COUNT_MAX) }
    }

    pub(crate) fn on_won(&mut self, now: Nanos, group: GroupId, term: Term, loss: Option<Loss>) {
        let (cause, silence) = match loss {
            None => (ElectionCause::Startup, Nanos(0)),
            Some(Loss::Silent(_, silence)) => (ElectionCause::Timeout, silence),
            Some(Loss::Gone(_)) => (ElectionCause::LeaderDown, Nanos(0)),
            Some(Loss::HandedOver(_)) => (ElectionCause::Transfer, Nanos(0)),
            Some(Loss::Challenged(_)) => (ElectionCause::HigherTerm, Nanos(0)),
            Some(Loss::Resigned) => (ElectionCause::SteppedDown, Nanos(0)),
        };
        self.counts[cause as usize] += 1;
        if group == CATALOG {
            return;
        }
        let previous = loss.and_then(|loss| loss.leader());
        let newest_first = self.recent.iter_mut().rev();
        let similar = newest_first
            .take_while(|(at, _)| now.since(*at) < MERGE_WINDOW)
            .find(|(_, it)| (it.cause, it.previous) == (cause, previous) && it.group != group);
        if let Some((_, election)) = similar {
            election.count += 1;
            return;
        }
        if self.recent.len() == RECENT_COUNT_MAX {
            self.recent.pop_front();
        }
        let election = Election {
            age_ms: 0,
            group,
            term,
            count: 1,
            cause,
            previous,
            silence_ms: silence.0 / 1_000_000,
        };
        self.recent.push_back((now, election));
    }

    pub(crate) fn recent(&self, now: Nanos) -> Vec<Election> {
        let aged = |(at, election): &(Nanos, Election)| Election {
            age_ms: now.since(*at).0 / 1_000_000,
            ..*election
        };
        self.recent.iter().map(aged).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failover_of_many_logs_is_one_entry_and_old_entries_are_dropped() {
        let mut elections = Elections::new();
        for group in 1..=10_000 {
            let loss = Some(Loss::Gone(NodeId(2)));
            elections.on_won(Nanos(group.into()), GroupId(group), Term(4), loss);
        }
        let [failover] = elections.recent(Nanos::from_millis(501))[..] else {
            panic!("expected one entry");
        };
        assert_eq!((failover.count, failover.age_ms), (10_000, 500));
        assert_eq!(failover.previous, Some(NodeId(2)));

        for second in 2..100 {
            let now = Nanos::from_millis(second * 1_000);
            elections.on_won(now, GroupId(1), Term(second), None);
        }
        let recent = elections.recent(Nanos::from_millis(100_000));
        assert_eq!(recent.len(), RECENT_COUNT_MAX);
        assert_eq!(recent[RECENT_COUNT_MAX - 1].term, Term(99));
        assert_eq!(elections.counts[..3], [98, 0, 10_000]);
    }
}
