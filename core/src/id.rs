//! Newtypes for identifiers, positions and times, so that they cannot be mixed up.

use std::fmt;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[derive(serde::Serialize, serde::Deserialize)]
        pub struct $name(pub $inner);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }
    };
}

number! {
    /// A cluster: 128 bits derived from its name and founding voters. Zero means "not known yet".
    ClusterId(u128)
}
number! {
    /// A node of a cluster: 64 bits derived from cluster and node name, never zero.
    NodeId(u64)
}
number! {
    /// Identifies a node's data directory: random, written at `init`, never changed.
    Incarnation(u64)
}
number! {
    /// A Raft group, that is, one log. Zero is the catalog.
    GroupId(u32)
}
number! {
    /// A shard of a node: one thread and all it owns.
    ShardId(u16)
}
number! {
    /// Raft's term (thesis 3.3), and a log's fencing token.
    Term(u64)
}
number! {
    /// Position of a block in its group; the first block has index 1, 0 is "before all".
    Index(u64)
}
number! {
    /// Position of a record in its log, consecutive from 0.
    Offset(u64)
}
number! {
    /// A byte position in a shard's logical journal, which never wraps; a multiple of the sector size. A
    /// write batch is identified by its start position.
    Lsn(u64)
}
number! {
    /// Nanoseconds: a time on the shard's monotonic clock, or a duration.
    Nanos(u64)
}
number! {
    /// Seconds since 1970 on some node's wall clock; 0 is unknown. Clocks differ and jump, so only retention
    /// depends on this.
    UnixSeconds(u64)
}
number! {
    /// A producer of records: chosen at random by the client.
    ProducerId(u64)
}
number! {
    /// A producer's epoch. A higher epoch fences lower ones.
    Epoch(u32)
}
number! {
    /// A record's number within its producer's epoch and log, consecutive from 0.
    Sequence(u64)
}
number! {
    /// One accepted stream of a client. Never reused within a process.
    ConnectionId(u64)
}
number! {
    /// A client's number for one request on one connection.
    RequestId(u64)
}

impl Index {
    /// The index after this one.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl Nanos {
    /// A whole number of microseconds.
    #[must_use]
    pub const fn from_micros(micros: u64) -> Self {
        Self(micros * 1_000)
    }

    /// A whole number of milliseconds.
    #[must_use]
    pub const fn from_millis(millis: u64) -> Self {
        Self(millis * 1_000_000)
    }

    /// This time plus `span`, saturating.
    #[must_use]
    pub fn after(self, span: Self) -> Self {
        Self(self.0.saturating_add(span.0))
    }

    /// The time elapsed since `earlier`; zero if `earlier` is later.
    #[must_use]
    pub fn since(self, earlier: Self) -> Self {
        Self(self.0.saturating_sub(earlier.0))
    }
}
