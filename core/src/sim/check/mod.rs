//! The checkers. Each panics with the invariant that was violated.
//!
//! | module | checks |
//! | --- | --- |
//! | `oracle` | Raft's safety properties, after every step of any node |
//! | `ledger`, `journal` | that a disk holds what its node claims, and that a restart recovers it |
//! | `history`, `linear` | that the replies to clients are linearizable and agree with the final logs |
//! | `outcomes` | that the final logs agree with what the real client reported |
//! | `segments` | that segments read as they were written, in runs with packs |
//! | `trims` | that a log starts only at committed offsets, and drops from its disks only what is archived |
//! | `archive` | that a restored log has the records of its backup, and that objects expire only beyond the size limit |
//! | `liveness`, `quiet_period` | that the cluster recovers in time, and is stable without faults |

pub(crate) mod archive;
#[cfg(test)]
pub(crate) mod fixtures;
pub(crate) mod history;
pub(crate) mod journal;
pub(crate) mod ledger;
mod linear;
pub(crate) mod liveness;
pub(crate) mod oracle;
mod outcomes;
pub(crate) mod quiet_period;
pub(crate) mod segments;
pub(crate) mod trims;
