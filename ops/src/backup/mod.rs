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
//! | `prune` | deletes old backups |
//! | `archive` | the same stores for the nodes' tiered storage |

pub(crate) mod archive;
pub(crate) mod create;
mod cut;
pub(crate) mod exclude;
pub(crate) mod import;
pub(crate) mod inventory;
pub(crate) mod manifest;
mod previous;
pub(crate) mod prune;
pub(crate) mod read;
mod s3;
pub(crate) mod store;
mod transactions;
