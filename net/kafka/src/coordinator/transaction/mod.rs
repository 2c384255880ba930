//! Transactions. The coordinator of the groups coordinates them too, and keeps them in the same log.
//!
//! A partition accepts a transactional batch only while it has an open transaction of that producer.
//! The coordinator opens and ends those with *steps*, and stores its intent before each step. So the
//! next coordinator can always finish what an earlier one has begun.
//!
//! | module | job |
//! | --- | --- |
//! | `state` | one transactional id, and what each request does to it |
//! | `table` | all ids: their records, memory, steps and timeouts; no I/O and no clock |
//! | `finished` | the ids without an unfinished transaction, packed |
//! | `steps` | sends the steps to the partitions |
//! | `requests`, `admin` | grants and responses |
//! | `abort` | an operator's abort |
//! | `decided` | the commits that a backup has to finish |

mod abort;
mod admin;
pub(crate) mod decided;
mod finished;
mod requests;
mod state;
mod steps;
mod table;
#[cfg(test)]
mod tests;

use std::time::SystemTime;

use ringwood_net::clock;

pub(super) use self::state::Transaction;
pub(super) use self::table::Transactions;

/// Milliseconds since 1970. The next coordinator has to continue a timeout, so this is the wall clock.
type Millis = i64;

/// This node's own clock. Nothing expires by it.
pub(super) fn now() -> Millis {
    let elapsed = SystemTime::UNIX_EPOCH.elapsed();
    elapsed.map_or(0, |it| it.as_millis() as Millis)
}

pub(crate) fn new_producer_id() -> i64 {
    (clock::random_u64() >> 1).max(1).cast_signed()
}
