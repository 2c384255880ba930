//! The manifest with which a kept log continues after a restore from a backup.

use super::entry::{Entry, is_manifest};
use super::manifest::{History, Manifest, Witness};
use super::marks::Marks;
use super::snapshot::Snapshot;
use crate::client::Message;
use crate::log::block::Block;

/// Follows the blocks of a kept log that is being restored.
#[derive(Debug, Default)]
pub struct Restoration {
    /// The last manifest so far, and its position.
    last: Option<(u64, Manifest)>,
    end: u64,
}

impl Restoration {
    /// Notes the block that continues the log.
    pub fn push(&mut self, block: &Block<'_>) {
        // A manifest is never compressed.
        for append in block.appends().filter(|it| it.batch().is_none()) {
            let first = append.messages().next().and_then(|it| it.value);
            if first.is_some_and(is_manifest)
                && let Ok(records) = append.to_messages().try_into()
                && let Some(Entry::Manifest(manifest)) = Entry::decode(&records)
            {
                self.last = Some((append.first_offset.0, manifest));
            }
        }
        self.end = block.header().next_offset().0;
    }

    /// The records to append. They make the ages of records and tombstones start again, and let the
    /// main log, which was copied at another moment, keep all of its records.
    #[must_use]
    pub fn finish(self) -> Option<[Message; 2]> {
        let (at, manifest) = self.last?;
        let manifest = Manifest {
            appended: Marks::default(),
            cleaned: Marks::default(),
            history: History::Known(Witness::default()),
            era: 0,
            ..manifest
        };
        Some(Snapshot::new(manifest, at, self.end).encode())
    }
}
