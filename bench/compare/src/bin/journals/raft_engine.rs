//! TiKV's `raft-engine`, with TiKV's entry type.
//!
//! Its files match Ringwood's in number and size. They are prefilled and recycled, so that a sync
//! writes no metadata. Compression is off, because the records are random.

use std::error::Error;
use std::path::Path;

use raft::eraftpb::Entry;
use raft_engine::{Config, Engine, LogBatch, MessageExt, ReadableSize};
use ringwood_compare::Record;
use ringwood_core::limits::{JOURNAL_FILE_COUNT, JOURNAL_FILE_SIZE};

use crate::measurement::Journal;

/// The id of the only log.
const GROUP: u64 = 1;

pub(crate) struct RaftEngine {
    engine: Engine,
    settings: String,
    /// Prepared entries. Each batch is a prefix of them.
    entries: Vec<Entry>,
    next_index: u64,
    /// The batch buffer, reused for every write.
    batch: LogBatch,
    /// Bytes that were written since the last release.
    unpurged_size: u64,
}

/// Tells the engine the entry type and how to get its index.
struct Entries;

impl MessageExt for Entries {
    type Entry = Entry;

    fn index(entry: &Entry) -> u64 {
        entry.index
    }
}

impl RaftEngine {
    /// Creates the engine in a new directory. Each batch is a prefix of `records`.
    pub(crate) fn new(dir: &Path, records: &[Record]) -> Result<Self, Box<dyn Error>> {
        let dir = dir
            .to_str()
            .ok_or("raft-engine needs a UTF-8 directory name")?;
        let config = Config {
            dir: dir.to_owned(),
            target_file_size: ReadableSize(JOURNAL_FILE_SIZE),
            // The engine prefills 1.5 times this size for recycling, and creates one more file to
            // start with.
            purge_threshold: ReadableSize(JOURNAL_FILE_SIZE * u64::from(JOURNAL_FILE_COUNT / 2)),
            enable_log_recycle: true,
            prefill_for_recycle: true,
            batch_compression_threshold: ReadableSize(0),
            ..Config::default()
        };
        let settings = format!(
            "target-file-size {}, purge-threshold {}, enable-log-recycle {}, prefill-for-recycle {}, \
             batch-compression-threshold {}",
            config.target_file_size,
            config.purge_threshold,
            config.enable_log_recycle,
            config.prefill_for_recycle,
            config.batch_compression_threshold
        );
        let entry = |record: &Record| Entry {
            term: 1,
            data: record.to_vec().into(),
            ..Entry::default()
        };
        Ok(Self {
            engine: Engine::open(config)?,
            settings,
            entries: records.iter().map(entry).collect(),
            next_index: 1,
            batch: LogBatch::default(),
            unpurged_size: 0,
        })
    }
}

impl Journal for RaftEngine {
    fn settings(&self) -> String {
        self.settings.clone()
    }

    fn append(&mut self, entry_count: usize) -> Result<(), Box<dyn Error>> {
        let entries = &mut self.entries[..entry_count];
        for entry in &mut *entries {
            entry.index = self.next_index;
            self.next_index += 1;
        }
        self.batch.add_entries::<Entries>(GROUP, entries)?;
        self.unpurged_size += self.engine.write(&mut self.batch, true)? as u64;
        Ok(())
    }

    /// Purges once per file written. TiKV does so every ten seconds, on another thread.
    fn release(&mut self) -> Result<(), Box<dyn Error>> {
        if self.unpurged_size >= JOURNAL_FILE_SIZE {
            self.engine.compact_to(GROUP, self.next_index);
            self.engine.purge_expired_files()?;
            self.unpurged_size = 0;
        }
        Ok(())
    }
}
