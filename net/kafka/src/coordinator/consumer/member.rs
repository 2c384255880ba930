//! A member of a group with the `consumer` protocol. It is stored as it is.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::assignor::Assignor;
use crate::coordinator::classic::member::Session;
use crate::coordinator::outdated::Horizon;
use crate::wire::consumer::Part;

/// The memory of a member and of each name in it, without their text.
const MEMBER_OVERHEAD: usize = 1024;
const NAME_OVERHEAD: usize = 64;

/// Partitions, each with the epoch in which the member got it.
pub(crate) type Holdings = BTreeMap<Part, i32>;

/// What a member says about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Details {
    pub(crate) instance: Option<String>,
    pub(crate) client: String,
    pub(crate) host: String,
    pub(crate) rack: Option<String>,
    pub(crate) session_timeout: Duration,
    pub(crate) rebalance_timeout: Duration,
    pub(crate) names: BTreeSet<String>,
    /// Empty if it has none.
    pub(crate) pattern: String,
    /// The topics that matched at its last heartbeat, and that its user may read.
    pub(crate) matched: BTreeSet<String>,
    pub(crate) assignor: Option<Assignor>,
    /// The strategies and subscriptions of a member that speaks the classic protocol.
    pub(crate) protocols: Vec<(String, Vec<u8>)>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Consumer {
    pub(crate) details: Details,
    pub(crate) epoch: i32,
    /// The highest epoch that it has sent. The replies with later ones may have been lost.
    pub(super) confirmed: i32,
    /// A static member that has left, and keeps its partitions until its session ends.
    pub(crate) is_parked: bool,
    pub(crate) target: BTreeSet<Part>,
    #[serde(with = "pairs")]
    pub(crate) assigned: Holdings,
    /// It is told to give these up, and owns them until it confirms that.
    #[serde(with = "pairs")]
    pub(crate) revoking: Holdings,
    /// From when it last went from no partition to some.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) horizon: Option<Horizon>,
    /// Its memory, without its partitions.
    #[serde(skip)]
    pub(super) size: usize,
    #[serde(skip)]
    pub(super) session: Session,
    /// A classic member has been told to join again.
    #[serde(skip)]
    pub(super) must_rejoin: bool,
    /// The end of its rebalance timeout, from the first check after it was asked to act.
    #[serde(skip)]
    pub(super) due_at: Option<Instant>,
}

impl Details {
    pub(crate) fn is_classic(&self) -> bool {
        !self.protocols.is_empty()
    }

    /// A topic can appear twice.
    pub(crate) fn topics(&self) -> impl Iterator<Item = &String> {
        self.names.iter().chain(&self.matched)
    }

    pub(super) fn size(&self, id: &str) -> usize {
        let texts = [&self.client, &self.pattern].into_iter();
        let texts = texts.chain(&self.instance).chain(&self.rack);
        let texts = texts.chain(self.topics()).map(String::len);
        let protocols = self.protocols.iter().map(|it| it.0.len() + it.1.len());
        let parts = texts.chain(protocols).map(|size| NAME_OVERHEAD + size);
        MEMBER_OVERHEAD + id.len() + parts.sum::<usize>()
    }
}

impl Consumer {
    /// The partitions that it may be reading.
    pub(crate) fn owned(&self) -> impl Iterator<Item = &Part> {
        self.assigned.keys().chain(self.revoking.keys())
    }

    pub(super) fn has_target(&self) -> bool {
        self.revoking.is_empty() && self.assigned.keys().eq(&self.target)
    }

    /// Whether it is silent, or holds up the others.
    pub(super) fn has_expired(&mut self, now: Instant) -> bool {
        let due_at = now + self.details.rebalance_timeout;
        let must_act = self.must_rejoin || !self.revoking.is_empty();
        self.session.has_expired(self.details.session_timeout, now)
            || must_act && now >= *self.due_at.get_or_insert(due_at)
    }
}

/// JSON has only text as keys.
mod pairs {
    use serde::{Deserialize, Deserializer, Serializer};

    use super::{Holdings, Part};

    pub(super) fn serialize<S: Serializer>(map: &Holdings, out: S) -> Result<S::Ok, S::Error> {
        out.collect_seq(map)
    }

    pub(super) fn deserialize<'a, D: Deserializer<'a>>(input: D) -> Result<Holdings, D::Error> {
        Vec::<(Part, i32)>::deserialize(input).map(Holdings::from_iter)
    }
}
