//! Resolves the host names of unreachable peers on a worker thread, so that a peer can change
//! address without a restart of this node. IP addresses need no lookup.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, ToSocketAddrs};

use ringwood_core::id::{Nanos, NodeId};

use crate::ring::Waker;
use crate::threading::Worker;

/// How often a name is looked up while its node cannot be reached.
const LOOK_UP_INTERVAL: Nanos = Nanos::from_millis(1_000);

/// Lookups in progress at a time.
const PENDING_COUNT_MAX: usize = 64;

/// A node and its resolved addresses, possibly none.
type Resolved = (NodeId, Vec<SocketAddr>);

/// The peers' host names.
#[derive(Debug)]
pub(crate) struct Resolver {
    names: BTreeMap<NodeId, String>,
    /// Lookups in progress, so that a hung DNS server gets only one per name.
    pending: BTreeSet<NodeId>,
    next_at: Nanos,
    thread: Option<Worker<(NodeId, String), (String, Resolved)>>,
}

impl Resolver {
    /// Fails if the thread cannot start.
    pub(crate) fn start(
        waker: Waker,
        look_up: impl Fn(&str) -> Vec<SocketAddr> + Send + 'static,
    ) -> std::io::Result<Self> {
        let work = move |(node, name): (NodeId, String)| {
            let found = look_up(&name);
            (name, (node, found))
        };
        let thread = Some(Worker::start("names", PENDING_COUNT_MAX, waker, work)?);
        Ok(Self { names: BTreeMap::new(), pending: BTreeSet::new(), next_at: Nanos(0), thread })
    }

    /// Takes the peers' `HOST:PORT` addresses.
    pub(crate) fn set_addresses(&mut self, addresses: &BTreeMap<NodeId, String>) {
        self.names.clone_from(addresses);
        self.names.retain(|_, address| address.parse::<SocketAddr>().is_err());
        self.next_at = Nanos(0);
    }

    /// Starts lookups for the `unreached` nodes, at most once per interval.
    pub(crate) fn refresh(&mut self, now: Nanos, unreached: impl Iterator<Item = NodeId>) {
        let Some(thread) = &self.thread else { return };
        if now < self.next_at {
            return;
        }
        self.next_at = now.after(LOOK_UP_INTERVAL);
        for node in unreached {
            if let Some(name) = self.names.get(&node)
                && self.pending.len() < PENDING_COUNT_MAX
                && self.pending.insert(node)
            {
                thread.submit((node, name.clone()));
            }
        }
    }

    /// The result of a finished lookup.
    pub(crate) fn take(&mut self) -> Option<Resolved> {
        let (name, (node, addresses)) = self.thread.as_ref()?.take()?;
        self.pending.remove(&node);
        if self.names.get(&node) != Some(&name) {
            return self.take();
        }
        Some((node, addresses))
    }
}

impl Drop for Resolver {
    /// A hung DNS server must not delay shutdown.
    fn drop(&mut self) {
        if let Some(thread) = self.thread.take() {
            thread.detach();
        }
    }
}

/// A blocking lookup with the system resolver.
pub(crate) fn look_up(name: &str) -> Vec<SocketAddr> {
    name.to_socket_addrs().map_or_else(|_| Vec::new(), Iterator::collect)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU16, Ordering};
    use std::time::Duration;

    use super::*;
    use crate::ring::{IoBackend, Ring, RingOptions};

    #[test]
    fn only_host_names_are_resolved() {
        let mut ring =
            Ring::with_backend(&RingOptions::default(), IoBackend::Auto).expect("a ring");
        let port = AtomicU16::new(1);
        let at = |port: u16| SocketAddr::from(([127, 0, 0, 1], port));
        let look_up = move |name: &str| {
            assert_eq!(name, "node-2.example:7401");
            match port.fetch_add(1, Ordering::Relaxed) {
                2 => vec![],
                port @ 4.. => vec![at(40), at(41), at(port)],
                port => vec![at(port)],
            }
        };
        let given = [(1, "127.0.0.1:7401"), (2, "node-2.example:7401")];
        let given = given.map(|(node, address)| (NodeId(node), address.to_owned()));
        let names = Resolver::start(ring.waker(), look_up);
        let mut names = names.expect("a thread");
        names.set_addresses(&given.into());
        let all = || [NodeId(1), NodeId(2)].into_iter();
        assert_eq!(names.take(), None);
        let ports = [vec![1], vec![], vec![3], vec![40, 41, 4]];
        for (step, expected) in (0..).zip(ports) {
            let now = Nanos(LOOK_UP_INTERVAL.0 * step);
            names.refresh(now, all());
            names.refresh(now, all());
            let mut completions = Vec::new();
            let count = ring.submit_and_wait(Some(Duration::from_secs(10)), &mut completions);
            assert!(count.is_ok_and(|count| count > 0), "the loop is woken");
            assert_eq!(names.take(), Some((NodeId(2), expected.into_iter().map(at).collect())));
            assert!(names.pending.is_empty(), "each lookup has one result");
        }
    }
}
