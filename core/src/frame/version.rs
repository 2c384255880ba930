//! The wire versions that a `Hello` can offer. The frame header has a version of its own, which is always 1.

/// What this release speaks. Nodes require it of each other, and this release's clients require it of nodes.
pub const CURRENT: u8 = 7;

/// The lowest version that a client may offer. The protocol pages describe such a client.
pub const OLDEST_CLIENT: u8 = 2;

/// From this version on, a client reads stored Kafka batches and names an isolation.
pub(crate) const BATCHES: u8 = 3;

/// From this version on, a client reads the cluster's identity.
pub(crate) const IDENTITY: u8 = 5;

/// From this version on, a client can subscribe to a log.
pub(crate) const SUBSCRIPTIONS: u8 = 7;
