//! What the listener counts.

mod requests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use crate::budget::Gauges;
use crate::budget::throttle::Throttling;
use crate::port::Method;

/// The listener's metrics.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct Counters {
    pub requests: requests::Requests,
    /// The shares of the memory budget.
    pub memory: Gauges,
    /// The bytes of records in Fetch responses that the listener has copied or encoded.
    pub copied: AtomicU64,
    /// Those that it has passed on as slices of what it had read.
    pub shared: AtomicU64,
    /// Those of `__consumer_offsets`.
    pub viewed: AtomicU64,
    /// The bytes that it has read from this node's followers.
    pub follower_bytes: AtomicU64,
    /// The heartbeats of the `consumer` protocol, by result. Those of share and streams groups are refused.
    pub heartbeats: AtomicU64,
    pub fenced_heartbeats: AtomicU64,
    pub refused_heartbeats: AtomicU64,
    /// The partitions for which it has sent a client to the leader, and to a replica in its rack.
    pub leader_hints: AtomicU64,
    pub rack_hints: AtomicU64,
    /// The fetch sessions that consumers have asked for, and those of them for which it had no memory.
    pub wanted_sessions: AtomicU64,
    pub refused_sessions: AtomicU64,
    /// Those that it has opened for consumers that use none.
    pub implicit_sessions: AtomicU64,
    /// How often it has told a consumer where a restore or recovery has cut a partition.
    pub rewinds: AtomicU64,
    /// The committed offsets that it has moved back to such a cut, or refused in a transaction.
    pub outdated_commits: AtomicU64,
    /// The connections that it has closed to wake a transactional producer.
    pub stalled_offsets: AtomicU64,
    /// Those that it has closed because it could not read the released records of a reply again.
    pub stalled_consumers: AtomicU64,
    /// The bytes of records that unsent replies have released, and those that they have read again.
    pub released_bytes: AtomicU64,
    pub reread_bytes: AtomicU64,
    /// Fetches that released their records while they waited, and then read them afresh.
    pub replanned_fetches: AtomicU64,
    /// The reads and long polls that it has made for consumers.
    pub log_reads: AtomicU64,
    /// The subscriptions to this node's logs that it has started.
    pub subscriptions: AtomicU64,
    /// The batches that it has not forwarded, or not sent again, because their producer had left or was told of a failure.
    pub abandoned_batches: Arc<AtomicU64>,
    /// How often it has checked that a producer is still connected before it forwarded a batch.
    pub producer_probes: AtomicU64,
    /// The batches whose sequence was already stored with other records, or in an earlier transaction.
    pub reused_sequences: AtomicU64,
    /// The partitions that it has added to transactions for Produce requests.
    pub added_partitions: AtomicU64,
    /// The requests that it has passed to a coordinator whose node lacks their port.
    pub relayed: AtomicU64,
    /// It answers no request, because its node reaches no majority.
    pub is_cut_off: AtomicBool,
    /// 1 while it coordinates, and how often it has begun to.
    pub is_coordinator: AtomicU64,
    pub takeovers: AtomicU64,
    /// The bytes of the log of groups that it has read to be ready for a takeover, and during one.
    pub standby_bytes: AtomicU64,
    pub takeover_bytes: AtomicU64,
    /// The bytes that the coordinator uses for groups and for transactional ids, and their limits.
    pub group_memory: AtomicU64,
    pub group_memory_max: AtomicU64,
    pub id_memory: AtomicU64,
    pub id_memory_max: AtomicU64,
    /// The transactional ids that it knows, and those that it has forgotten.
    pub ids: AtomicU64,
    pub forgotten_ids: AtomicU64,
    /// The transactions that it has yet to finish, and the age of the oldest in seconds.
    pub open_transactions: AtomicU64,
    pub oldest_transaction_age: AtomicU64,
    /// The connections that were closed at once, because the node had its most.
    pub refused_connections: AtomicU64,
    pub throttling: Arc<Throttling>,
    /// The open connections of each port.
    pub connections: BTreeMap<String, AtomicU64>,
    /// SASL logins, by the number of their [`Method`].
    pub logins: [AtomicU64; Method::ALL.len()],
    pub failed_logins: [AtomicU64; Method::ALL.len()],
    /// The logins whose password or token has yet to be checked.
    pub waiting_logins: AtomicU64,
    /// The connections that have logged in again with a token, and those that were closed because they had not.
    pub renewed_sessions: AtomicU64,
    pub expired_sessions: AtomicU64,
    /// When the keys for tokens were last read, in seconds since 1970, and how often that has failed.
    pub keys_read_at: AtomicU64,
    pub failed_key_reads: AtomicU64,
}
