//! Tracks which journal files may be overwritten.
//!
//! A file is reused only after a *durable* flush records, in `files_kept`, that it is not needed.
//! Otherwise recovery could mistake a half-overwritten file for lost data.
//!
//! ```text
//!  released by the shard  ─▶  claimed by a sealed flush  ─▶  granted once that flush is durable
//!        never beyond the newest file that durably has the state of all groups
//! ```

use std::collections::VecDeque;

use super::ring::Ring;
use crate::id::Lsn;
use crate::log::recovery::recovered::run_place;

#[derive(Debug)]
pub(crate) struct FileReuse {
    ring: Ring,
    /// The shard needs nothing below this LSN.
    release: Lsn,
    /// The newest file that durably holds the state of all groups. Only earlier files can be freed.
    complete_file: u64,
    /// The write batch, not yet durable, that completes that state in a newer file.
    complete_pending: Option<(Lsn, u64)>,
    /// First needed file according to the last sealed flush, and to the last durable flush.
    claimed_file: u64,
    granted_file: u64,
    /// Claims that are not yet durable: (write batch, first needed file).
    claims: VecDeque<(Lsn, u64)>,
}

impl FileReuse {
    /// Files before `oldest_file` are free.
    pub(crate) fn new(ring: Ring, oldest_file: u64) -> Self {
        Self {
            ring,
            release: ring.start_of(oldest_file),
            complete_file: oldest_file,
            complete_pending: None,
            claimed_file: oldest_file,
            granted_file: oldest_file,
            claims: VecDeque::new(),
        }
    }

    pub(crate) fn release_below(&mut self, lsn: Lsn) {
        self.release = self.release.max(lsn);
    }

    /// The first file that must be kept.
    fn needed_file(&self) -> u64 {
        self.ring.file_of(self.release).min(self.complete_file)
    }

    /// Whether a flush is needed to record newly released files.
    pub(crate) fn is_due(&self) -> bool {
        self.needed_file() > self.claimed_file
    }

    /// Returns `files_kept` for the flush being sealed at `lsn`.
    pub(crate) fn claim(&mut self, lsn: Lsn) -> u8 {
        self.claimed_file = self.claimed_file.max(self.needed_file());
        let file = self.ring.file_of(lsn);
        let kept =
            file.checked_sub(self.claimed_file).expect("the needed file is not after this one");
        assert!(kept < u64::from(self.ring.file_count), "needed files are not overwritten");
        let last = self.claims.back().map_or(self.granted_file, |(_, file)| *file);
        if self.claimed_file > last {
            self.claims.push_back((lsn, self.claimed_file));
        }
        kept as u8
    }

    /// Records that, as of the flush at `lsn`, its file holds the state of all groups.
    pub(crate) fn complete(&mut self, lsn: Lsn) {
        let file = self.ring.file_of(lsn);
        let known = self.complete_pending.map_or(self.complete_file, |(_, file)| file);
        if file > known {
            self.complete_pending = Some((lsn, file));
        }
    }

    /// Applies the claims below `durable`.
    pub(crate) fn settle(&mut self, durable: Lsn) {
        while self.claims.front().is_some_and(|(lsn, _)| *lsn < durable) {
            let (_, file) = self.claims.pop_front().expect("checked above");
            assert!(file > self.granted_file, "claims only grow");
            self.granted_file = file;
        }
        if let Some((lsn, file)) = self.complete_pending
            && lsn < durable
        {
            self.complete_file = file;
            self.complete_pending = None;
        }
    }

    /// The value of `end` once all releases so far are durable.
    pub(crate) fn end_due(&self) -> Lsn {
        let file = self.needed_file().max(self.granted_file);
        self.ring.start_of(file + u64::from(self.ring.file_count))
    }

    /// Where the next write batch goes when the last ended at `head`.
    pub(crate) fn place(&self, head: Lsn) -> Option<Lsn> {
        run_place(&self.ring, head, self.granted_file)
    }

    /// The start of the first file that may not be overwritten.
    pub(crate) fn end(&self) -> Lsn {
        self.ring.start_of(self.granted_file + u64::from(self.ring.file_count))
    }
}
