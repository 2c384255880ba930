//! Returns the space of shared files in a stopped node's directory, as the node's background work would.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;

use ringwood_core::id::GroupId;
use ringwood_core::limits::JOURNAL_FILE_COUNT;
use ringwood_core::shared::{Name, SharedFiles, TABLE_COUNT};

use super::{Directory, DiskError, journal_name, shared_path, spare_name};

impl Directory {
    /// Frees what no segment needs, until the disk has `free_size` bytes free or nothing is left. `first_segments` has
    /// each of the shard's logs, and the number below which a durable checkpoint has dropped its segments.
    pub fn reclaim(
        &self,
        first_segments: &BTreeMap<GroupId, u32>,
        free_size: u64,
    ) -> Result<(), DiskError> {
        if self.space()?.free_size >= free_size {
            return Ok(());
        }
        let disk = &mut self.shared();
        let shared = SharedFiles::open(disk, TABLE_COUNT)?;
        shared.expect(first_segments.keys().copied());
        for (group, first) in first_segments {
            shared.release(disk, *group, *first)?;
        }
        while self.space()?.free_size < free_size
            && shared.reclaim(disk, |file| self.is_held(file))?
        {
            self.remove_unneeded_spares()?;
        }
        Ok(())
    }

    /// Whether deleting a shared file may free nothing. One that is still a journal file frees its replacement.
    fn is_held(&self, file: u64) -> bool {
        let Ok(shared) = self.path.join(shared_path(Name::Shared(file))).metadata() else {
            return true;
        };
        let is_journal = (0..JOURNAL_FILE_COUNT).any(|slot| {
            let journal = self.path.join(journal_name(slot)).metadata();
            journal.is_ok_and(|journal| journal.ino() == shared.ino())
        });
        shared.nlink() > 1 + u64::from(is_journal)
    }

    fn remove_unneeded_spares(&self) -> Result<(), DiskError> {
        for slot in 0..JOURNAL_FILE_COUNT {
            let journal = self.path.join(journal_name(slot)).metadata();
            if journal.is_ok_and(|journal| journal.nlink() == 1) {
                self.unlink(&spare_name(slot))?;
            }
        }
        Ok(())
    }
}
