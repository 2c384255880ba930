//! `Rival`: a running cluster of another system, its configuration, and its port layout.
//!
//! ```text
//!   ports   first      clients, one port per node
//!           first + 10 traffic between nodes
//!           first + 20 elections or epmd
//! ```

use serde::Serialize;

use crate::servers::{NODE_COUNT, Servers};

/// A cluster that is ready for appends.
#[derive(Debug)]
pub(crate) struct Rival<T> {
    /// Declared before `servers`, so that the clients are dropped first.
    pub(crate) target: T,
    pub(crate) info: SystemInfo,
    #[expect(dead_code, reason = "dropping it stops the servers")]
    pub(crate) servers: Servers,
}

/// The version and configuration that are reported with a system's results.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct SystemInfo {
    /// The version that the system reports.
    pub(crate) version: String,
    pub(crate) durability: Durability,
    /// The relevant settings of its servers and client.
    pub(crate) settings: String,
}

/// What an acknowledgement guarantees.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Durability {
    /// A majority has synced the record to disk, as with Ringwood.
    Synced,
    /// A majority has written the record but not synced it, so a simultaneous power failure can
    /// lose it.
    Written,
}

/// The ports of a cluster's nodes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ports {
    first: u16,
}

impl Ports {
    pub(crate) fn new(first: u16) -> Self {
        Self { first }
    }

    /// The client port of node `number`, counted from 0.
    pub(crate) fn client(self, number: u16) -> u16 {
        self.at(0, number)
    }

    /// The port for traffic between nodes.
    pub(crate) fn peer(self, number: u16) -> u16 {
        self.at(10, number)
    }

    /// All ports of all nodes.
    pub(crate) fn all(self) -> impl Iterator<Item = u16> {
        (0..NODE_COUNT).flat_map(move |number| [self.client(number), self.peer(number)])
    }

    fn at(self, offset: u16, number: u16) -> u16 {
        assert!(number < NODE_COUNT, "invalid node number");
        self.first + offset + number
    }
}

/// Names of the nodes, with their numbers.
pub(crate) fn nodes() -> impl Iterator<Item = (u16, String)> {
    (0..NODE_COUNT).map(|number| (number, format!("node-{}", number + 1)))
}
