//! Backups of a running cluster. `docs/operate/backup.md` has the guarantees, and
//! `docs/reference/disk-format.md` the format.
//!
//! | module | job |
//! | --- | --- |
//! | `store`, `s3` | objects in a directory or in S3 |
//! | `manifest` | the logs of one backup |
//! | `inventory` | the objects that a backup needs, and whether the location has them |
//! | `previous` | whether a run can build on the location's backups |
//! | `exclude`, `cut`, `transactions` | which logs a backup holds, and which of their offsets |
//! | `create` | copies them |
//! | `read` | validates the records, for `verify` and restores |
//! | `import` | restores logs into a running cluster |
//! | `from_archive` | a lost cluster's archive as their source |
//! | `prune` | deletes old backups |
//! | `archive` | the same stores for the nodes' tiered storage |

pub mod archive;
pub mod create;
mod cut;
pub mod exclude;
mod format_1;
pub mod from_archive;
pub mod import;
pub mod inventory;
pub mod manifest;
mod previous;
pub mod prune;
pub mod read;
mod s3;
pub mod store;
mod transactions;
