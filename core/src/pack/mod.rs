//! Packs: files that hold small segment writes of many logs, so that together they cost one write and one sync.
//!
//! A segment's writes stay in packs until they add up to a large one, and are then merged into its file.
//! Readers see the file with its packed writes laid over it. A merge is synced before a later pack
//! records it, and packs are deleted oldest first, so a restart never finds outdated data.
//!
//! Packs sit below the shard, which sees ordinary segment writes. The host collects those in a [`Queue`],
//! and performs the [`Step`]s of one [`Batch`] at a time.

mod batch;
pub mod format;
mod index;
mod queue;

pub use batch::{Batch, Merge, NewPack, PackWrite, Step};
pub use format::Segment;
pub use index::{PackIndex, Packed, PackedRange};
pub use queue::Queue;
