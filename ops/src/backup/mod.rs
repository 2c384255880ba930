//! Backups of a running cluster. `docs/operate/backup.md` has the guarantees, and
//! `docs/reference/disk-format.md` the format.
//!
//! | module | job |
//! | --- | --- |
//! | `store`, `s3` | objects in a directory or in S3 |
//! | `manifest` | what one backup adds to the one before it |
//! | `previous` | whether a run can build on the location's backups |
//! | `exclude`, `cut`, `transactions` | which logs a backup holds, and which of their offsets |
//! | `create` | copies them |
//! | `read` | follows the manifests and validates the records, for `verify` and `restore` |

pub(crate) mod create;
mod cut;
pub(crate) mod exclude;
pub(crate) mod manifest;
mod previous;
pub(crate) mod read;
mod s3;
pub(crate) mod store;
mod transactions;
