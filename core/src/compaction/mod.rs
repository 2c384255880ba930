//! Compaction: keeps the latest record of each key, at its original offset.
//!
//! Segments are never rewritten, because repair and catch-up need their checksum chain. The surviving
//! records are copied to a second ordinary log, the *kept log*, and the main log is then trimmed. All
//! replicas therefore hold the same bytes, and none can miss a tombstone.
//!
//! One *run* of the [`Cleaner`] appends the survivors as *chunks*, and then a *manifest* that makes
//! them current. Every append names the kept log's end, so a second cleaner cannot disturb a run.
//! After a crash, the next run continues the chunks of the unfinished one.
//!
//! ```text
//! kept log   | chunk | chunk | manifest | chunk of an unfinished run |
//! offsets    start .. end                 main log: end ..
//! ```
//!
//! If the main log is trimmed beyond the manifest's end, by retention or by an older client, all
//! chunks count as trimmed too: the tombstones of their keys may be gone. The exception is a trim
//! that is first seen after a recovery, which may have lost the trim's manifest.
//!
//! The procedures are futures that wait only for [`Logs`] and [`Host`], so tests run them step by step.

mod append;
mod cleaner;
mod entry;
mod keys;
mod manifest;
mod marks;
mod reader;
mod records;
mod restore;
mod run;
mod snapshot;
#[cfg(test)]
mod tests;

use std::ops::Range;

pub use self::append::Append;
pub use self::cleaner::{Cleaner, Policy};
pub use self::reader::{Kept, View, find_time, interrupt_trims, read, start, trim};
pub use self::records::{Headers, Record, Records};
pub use self::restore::Restoration;
use crate::client::StoredMessage;
use crate::clocks::TimeBounds;

/// Why a procedure stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Error<E> {
    /// Another writer appended to the kept log, or trimmed what was to be read, or has yet to replace a lost manifest.
    Overtaken,
    /// The kept log holds something other than chunks and manifests.
    Malformed,
    /// A run needs this many free bytes.
    NoRoom(u64),
    /// A request failed.
    Request(E),
}

/// Committed records of the main log, without aborted records and transaction markers.
#[derive(Clone, Debug)]
pub struct Page {
    pub messages: Vec<StoredMessage>,
    /// The offset at which the next read continues.
    pub next: u64,
}

/// A block of the main log that holds records.
#[derive(Clone, Debug)]
pub struct Extent {
    pub offsets: Range<u64>,
    /// Its bytes, as stored.
    pub size: u64,
    /// Its checksum, which also covers all earlier blocks.
    pub sum: u32,
}

/// A compacted log and its kept log. Reading trimmed records fails with [`Error::Overtaken`].
#[expect(async_fn_in_trait, reason = "callers know the implementation")]
pub trait Logs {
    type Cause;

    /// The number of the cluster's recoveries.
    fn era(&self) -> u64;

    /// The main log's first offset and its end. Only a linearizable result is up to date.
    async fn offsets(&self, is_linearizable: bool) -> Result<Offsets, Error<Self::Cause>>;

    /// Reads about `size` bytes of the main log.
    async fn read(&self, from: u64, size: u32) -> Result<Page, Error<Self::Cause>>;

    /// Describes about `size` bytes of blocks, from the one that holds `from`, and at least that one.
    async fn extents(&self, from: u64, size: u32) -> Result<Vec<Extent>, Error<Self::Cause>>;

    async fn trim(&self, before: u64) -> Result<(), Error<Self::Cause>>;

    /// Like `trim`, unless the main log has a higher fencing token than the caller.
    async fn trim_fenced(&self, before: u64) -> Result<(), Error<Self::Cause>> {
        self.trim(before).await
    }

    /// Fails if the main log has a higher fencing token than the caller, by a linearizable read.
    async fn check_token(&self) -> Result<(), Error<Self::Cause>> {
        Ok(())
    }

    /// The kept log's end, read linearizably.
    async fn kept_end(&self) -> Result<u64, Error<Self::Cause>>;

    /// Reads about `size` bytes of whole appends linearizably, and at least one.
    async fn read_kept(&self, from: u64, size: u32) -> Result<Vec<Append>, Error<Self::Cause>>;

    /// Appends atomically, if the first record gets the offset `at`.
    async fn append_kept(&self, at: u64, append: Append) -> Result<(), Error<Self::Cause>>;

    async fn trim_kept(&self, before: u64) -> Result<(), Error<Self::Cause>>;
}

/// The node on which a cleaner runs.
#[expect(async_fn_in_trait, reason = "callers know the implementation")]
pub trait Host {
    /// The time according to the log's replicas.
    fn dates(&self) -> TimeBounds;

    /// The bytes that the kept log may still take, on this node and on a majority of its replicas.
    async fn room(&self) -> u64;

    /// Called between the steps of a run, to limit its share of the node.
    async fn pause(&self);
}

/// The extent of the main log.
#[derive(Clone, Debug)]
pub struct Offsets {
    pub stored: Range<u64>,
    /// No transaction is open below this offset.
    pub stable_end: u64,
}
