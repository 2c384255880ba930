//! Ringwood's journal, with the same files, io_uring and write mode as in a node.
//!
//! A batch is one block with an append per record, written on its own. The measurement includes the
//! client's checksum, the copy into the write buffer, and the durable write.

use std::error::Error;
use std::path::Path;

use ringwood_compare::{Record, put_records};
use ringwood_core::id::{GroupId, Index, Offset, Term};
use ringwood_core::limits::{JOURNAL_FILE_COUNT, JOURNAL_FILE_SIZE};
use ringwood_core::log::block::BlockKind;
use ringwood_core::log::builder::BlockStart;
use ringwood_core::log::journal::{Journal as CoreJournal, JournalRecovered, WriteId};
use ringwood_core::log::ring::Ring as Shape;
use ringwood_net::disk::{Access, Calibration, Directory};
use ringwood_net::ring::{Completion, File, Ring, RingOptions, Token};

use crate::measurement::Journal;

/// A journal with one log.
pub(crate) struct Ringwood {
    records: Vec<Record>,
    journal: CoreJournal,
    next: BlockStart,
    files: Vec<File>,
    calibration: Calibration,
    ring: Ring,
    /// Reused for every wait.
    completions: Vec<Completion>,
}

impl Ringwood {
    /// Creates the journal in a new directory. Each batch is a prefix of `records`.
    pub(crate) fn new(dir: &Path, records: Vec<Record>) -> Result<Self, Box<dyn Error>> {
        let directory = Directory::create(dir, Access::Direct)?;
        directory.create_journal(JOURNAL_FILE_COUNT, JOURNAL_FILE_SIZE)?;
        let mut journal = Self {
            records,
            journal: CoreJournal::open(JournalRecovered::fresh(Shape::STANDARD, 1)),
            next: BlockStart {
                group: GroupId(1),
                kind: BlockKind::Records,
                index: Index(1),
                term: Term(1),
                first_offset: Offset(0),
                previous_sum: 0,
                commit: Index(0),
            },
            files: directory.open_journal(JOURNAL_FILE_COUNT, JOURNAL_FILE_SIZE)?,
            calibration: directory.calibrate()?,
            ring: Ring::new(&RingOptions::default())?,
            completions: Vec::new(),
        };
        journal.store()?;
        Ok(journal)
    }

    /// Writes all sealed batches, and returns once they are durable.
    fn store(&mut self) -> Result<(), Box<dyn Error>> {
        loop {
            while let Some(store) = self.journal.next_store() {
                let (token, file) = (Token(store.write.0), &self.files[store.slot as usize]);
                let mode = self.calibration.mode;
                self.ring
                    .write(token, file, store.position, store.runs, mode);
            }
            if self.ring.in_flight() == 0 {
                return Ok(());
            }
            self.ring.submit_and_wait(None, &mut self.completions)?;
            for completion in self.completions.drain(..) {
                completion.result?;
                self.journal.stored(WriteId(completion.token.0));
            }
        }
    }
}

impl Journal for Ringwood {
    fn settings(&self) -> String {
        let size = JOURNAL_FILE_SIZE >> 20;
        format!(
            "{JOURNAL_FILE_COUNT} files of {size} MiB; {}",
            self.calibration
        )
    }

    fn append(&mut self, entry_count: usize) -> Result<(), Box<dyn Error>> {
        let records = &self.records[..entry_count];
        let entry = put_records(&mut self.journal, self.next, records);
        self.next = BlockStart {
            index: self.next.index.next(),
            first_offset: Offset(entry.first_offset.0 + entry_count as u64),
            previous_sum: entry.sum,
            commit: self.next.index,
            ..self.next
        };
        self.journal.seal();
        self.store()
    }

    fn release(&mut self) -> Result<(), Box<dyn Error>> {
        self.journal.release_below(self.journal.durable());
        Ok(())
    }
}
