//! Keeps a client's list of nodes and logs up to date while the cluster changes.

use super::{Cluster, LinkFault, Place, Session, State};
use crate::catalog::era_of;
use crate::client::effects::{Effect, Effects};
use crate::frame::code::RefusedReason;
use crate::frame::header::ClusterTag;
use crate::frame::v2::{Message, MetadataRequest};
use crate::id::{ConnectionId, Nanos};

/// The pause between two requests for metadata, and between two dials of an idle client.
const RETRY_INTERVAL: Nanos = Nanos::from_millis(100);

/// How recent the client's metadata is.
#[derive(Debug, Default)]
pub(super) struct Freshness {
    pub(super) revision: u64,
    /// The highest revision that is known to exist.
    wanted: u64,
    /// The position of the address to try next.
    cursor: usize,
    retry_at: Nanos,
}

impl Session {
    pub(in crate::client) fn revision(&self) -> u64 {
        self.freshness.revision
    }

    /// A revision exists. `source` is a connection that has it.
    pub(in crate::client) fn want_revision(&mut self, revision: u64, source: Option<ConnectionId>) {
        if self.freshness.wanted <= self.freshness.revision {
            self.freshness.retry_at = Nanos(0);
        }
        self.freshness.wanted = self.freshness.wanted.max(revision);
        self.freshness.cursor = source
            .and_then(|it| self.by_connection(it))
            .unwrap_or(self.freshness.cursor);
    }

    /// An idle client stays connected, because all nodes that it knows may be replaced meanwhile.
    pub(super) fn refresh_at(&self) -> Option<Nanos> {
        let Freshness {
            revision,
            wanted,
            retry_at,
            ..
        } = self.freshness;
        (wanted > revision || revision > 0 && !self.has_open()).then_some(retry_at)
    }

    /// Asks the next node for its metadata, if that is due.
    pub(in crate::client) fn refresh(&mut self, now: Nanos, effects: &mut Effects) {
        if self.refresh_at().is_none_or(|at| at > now) {
            return;
        }
        let at = self.freshness.cursor % self.places.len();
        (self.freshness.cursor, self.freshness.retry_at) = (at + 1, now.after(RETRY_INTERVAL));
        match (&self.places[at], &self.cluster) {
            (
                Place {
                    state: State::Open { connection, .. },
                    node: Some(node),
                    ..
                },
                Some(cluster),
            ) if self.settings.contains_key(node) => {
                let head = Message::MetadataRequest(MetadataRequest { reserved: 0 })
                    .frame(ClusterTag::of(cluster.id));
                effects.push(Effect::Send {
                    connection: *connection,
                    head,
                    payload: Vec::new(),
                });
            }
            _ => self.want_place(now, at, effects),
        }
    }

    /// Refuses a node whose history differs. Requests name logs by group, so they would reach the
    /// wrong logs there.
    pub(super) fn check_history(&self, told: &Cluster, revision: u64) -> Result<(), LinkFault> {
        let differs = self
            .cluster
            .iter()
            .flat_map(|known| &known.logs)
            .any(|known| {
                told.logs
                    .binary_search_by_key(&known.group, |log| log.group)
                    .is_ok_and(|at| told.logs[at] != *known)
            });
        let detail = if era_of(revision) < era_of(self.revision()) {
            "the cluster was recovered without it"
        } else if differs {
            "its log list differs from that of the first node that answered"
        } else {
            return Ok(());
        };
        Err(LinkFault::Refused {
            reason: Some(RefusedReason::WrongCluster),
            detail: detail.to_owned(),
        })
    }

    /// The addresses of the nodes; connected ones first.
    pub(in crate::client) fn addresses(&self) -> Vec<String> {
        let mut places: Vec<&Place> = self
            .places
            .iter()
            .filter(|place| place.shard.0 == 0)
            .collect();
        places.sort_by_key(|place| (place.open().is_none(), place.fault.is_some()));
        places
            .into_iter()
            .map(|place| place.address.clone())
            .collect()
    }
}
