//! The coordinator of consumer groups and transactions.
//!
//! One listener coordinates all groups: that of the node which leads their log. It
//! fences the log with the token of its lease before reading it, so an earlier coordinator cannot
//! commit an offset afterwards.
//!
//! | module | job |
//! | --- | --- |
//! | `requests` | grants and responses |
//! | `election`, `role` | which listener coordinates, and its loop |
//! | `table`, `quota` | all groups, and their memory |
//! | `classic`, `offsets` | the state of one group; no I/O and no clock |
//! | `consumer` | likewise, with the `consumer` protocol (KIP-848) |
//! | `outdated` | commits for records that are gone |
//! | `losses` | records that were deleted before a group read them |
//! | `backlog`, `record`, `store` | the log, and its records in Kafka's format |
//! | `transaction` | transactions, which share the coordinator and its log |
//! | `report` | offsets and lag for the command line and metrics |
//! | `calls`, `edit` | requests from other nodes, and changes that the command line makes |

mod backlog;
pub(crate) mod calls;
mod classic;
mod consumer;
pub(crate) mod edit;
mod election;
mod losses;
mod offsets;
mod outdated;
mod quota;
mod record;
pub(crate) mod report;
mod requests;
mod role;
mod store;
mod table;
#[cfg(test)]
mod tests;
pub(crate) mod transaction;

pub(crate) use self::classic::membership::SESSION_TIMEOUTS;
pub(crate) use self::consumer::heartbeat_interval;
pub(crate) use self::quota::GROUP_STATE_MAX;
pub(crate) use self::record::view;
pub(crate) use self::role::Coordinator;
