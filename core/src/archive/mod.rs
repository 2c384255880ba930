//! A log's blocks as a chain of objects in a store. Tiered storage and backups use this format.
//!
//! Tiering deletes records from the disks, so it keeps these invariants:
//!
//! 1. Only committed blocks are uploaded, and objects never change.
//! 2. An object joins a log only through a committed block, and only after the object that it names.
//! 3. A record leaves the disks only if a majority of the replicas has just found its object and the leader has
//!    verified its checksums, or if it is below the log's start.
//! 4. An object is deleted only if committed state proves that it will never be needed. So a deposed
//!    leader may act on what it knows. After a start of all nodes, older objects also [wait](crate::topology::Grace).
//! 5. A failure of the store never makes a read answer `trimmed`, which would reset Kafka consumers.
//! 6. Of several copies of a cluster, only the one with the newest [claim](crate::topology::Claim) changes the store.
//! 7. All objects of a log have one [generation](crate::topology::Archive::generation), and so are in one folder.
//!
//! The procedures are futures that wait only for [`Objects`] and [`Host`], so tests run them step by step.

mod archiver;
mod chain;
mod import;
mod majority;
mod object;
mod sweeper;
#[cfg(test)]
mod tests;

use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::archiver::{Archiver, Host, Offer, Tier};
pub use self::chain::{Chain, Want, newest_intact};
pub use self::import::{Import, ImportError, Imported, Undecided, closing_blocks};
pub use self::majority::{Comparison, Confirmation, Likeness};
pub use self::object::{Builder, Name, OBJECT_SIZE, Piece, Writer};
pub use self::sweeper::Sweeper;
pub use crate::log::state::archived::{Archived, Head, Link};

/// The objects of one log.
#[expect(async_fn_in_trait, reason = "callers know the implementation")]
pub trait Objects {
    type Cause;

    /// Returns fewer bytes if the object is missing or truncated.
    async fn read(&self, object: &Link, range: Range<u64>) -> Result<Bytes, Self::Cause>;

    /// The [`newest_intact`] object that [precedes](Name::precedes) this one, whose links are lost.
    async fn salvage(&self, before: &Link) -> Result<Option<Link>, Error<Self::Cause>> {
        Err(Error::Damaged(*before))
    }
}

/// The part of a log that is in the archive. Its newest records may be on the disks too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchivedPart {
    pub bytes: u64,
    /// The offset after its last record.
    pub end: u64,
    /// The first offset on the disks.
    pub local_start: u64,
}

/// Why a procedure stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error<E> {
    /// The object is missing or corrupt.
    Damaged(Link),
    /// A request failed.
    Request(E),
}

impl<E> From<E> for Error<E> {
    fn from(cause: E) -> Self {
        Self::Request(cause)
    }
}
