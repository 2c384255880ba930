//! Backups of a running cluster. `docs/BACKUP.md` has the guarantees, and `docs/FORMAT.md` the format.
//!
//! | module | job |
//! | --- | --- |
//! | `store` | objects in a directory or in S3 |
//! | `manifest` | what one backup adds to the one before it |
//! | `cut` | which offsets of each log a backup holds |
//! | `create` | copies them |
//! | `read` | follows the manifests and validates the records, for `verify` and `restore` |

pub(crate) mod create;
mod cut;
pub(crate) mod manifest;
pub(crate) mod read;
pub(crate) mod store;
