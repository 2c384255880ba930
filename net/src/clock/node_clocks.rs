//! Shares a node's [`NodeTime`] between its threads, and reads the system clocks for it.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use ringwood_core::clocks::{CertificateTimes, Clocks, NodeTime, TimeBounds};
use ringwood_core::id::{NodeId, UnixSeconds};
use ringwood_core::shard::Input;

use super::{date_millis, now};

/// A handle to what one node knows of the time. Times are in milliseconds since 1970.
#[derive(Clone, Debug)]
pub struct NodeClocks(Arc<Mutex<NodeTime>>);

/// The clock of a process that hears no peer, such as a client.
impl Default for NodeClocks {
    fn default() -> Self {
        Self::new(NodeId::default(), 1)
    }
}

impl NodeClocks {
    pub(crate) fn new(me: NodeId, node_count: usize) -> Self {
        Self(Arc::new(Mutex::new(NodeTime::new(me, node_count))))
    }

    fn lock(&self) -> MutexGuard<'_, NodeTime> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn set_node_count(&self, node_count: usize) {
        self.lock().set_node_count(node_count);
    }

    pub(crate) fn merge(&self, readings: Clocks) {
        self.lock().merge(now(), date_millis(), readings);
    }

    /// The node's own time, and its [bounds](NodeTime::bounds) at that moment.
    fn read(&self) -> (u64, Option<TimeBounds>) {
        let time = self.lock();
        let own = date_millis();
        (own, time.bounds(now(), own))
    }

    pub(crate) fn are_known(&self) -> bool {
        self.read().1.is_some()
    }

    /// The event that gives a shard the present time.
    pub(crate) fn event(&self) -> Input<'static> {
        let (own, bounds) = self.read();
        Input::Time(own, bounds)
    }

    /// See [`NodeTime::log_bounds`].
    #[must_use]
    pub fn log_bounds(&self, voters: &[NodeId]) -> Option<TimeBounds> {
        self.lock().log_bounds(now(), date_millis(), voters)
    }

    /// See [`NodeTime::certificate_times`].
    pub(crate) fn certificate_times(&self) -> CertificateTimes {
        self.lock().certificate_times(now(), date_millis())
    }

    /// See [`NodeTime::time_for_users`].
    #[must_use]
    pub fn time_for_users(&self) -> u64 {
        self.lock().time_for_users(now(), date_millis())
    }

    /// [`Self::time_for_users`] in seconds.
    #[must_use]
    pub fn date_for_users(&self) -> UnixSeconds {
        UnixSeconds(self.time_for_users() / 1000)
    }

    /// The time for timestamps and warnings: the node's own, unless most clocks show it to be wrong.
    #[must_use]
    pub fn timestamp(&self) -> u64 {
        let (own, bounds) = self.read();
        bounds.map_or(own, |bounds| bounds.nearest(own))
    }

    /// [`Self::timestamp`] in seconds.
    #[must_use]
    pub fn date(&self) -> UnixSeconds {
        UnixSeconds(self.timestamp() / 1000)
    }
}
