//! `Pair`: runs Ringwood's journal and raft-engine alternately on one disk.

use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use ringwood_compare::{RECORD_SIZE, Record};
use ringwood_core::limits::JOURNAL_FILE_SIZE;
use ringwood_net::clock;

use crate::disk::Disk;
use crate::measurement::{Journal, Measurement};
use crate::raft_engine::RaftEngine;
use crate::ringwood::Ringwood;

/// Maximum number of entries in a batch.
pub(crate) const BATCH_SIZE_MAX: usize = 1_024;

/// The batch sizes and durations to measure.
#[derive(Clone, Debug)]
pub(crate) struct Loads {
    /// The batch sizes to measure.
    pub(crate) batch_sizes: Vec<usize>,
    /// Rounds per batch size.
    pub(crate) round_count: usize,
    /// Duration of one journal's part of a round.
    pub(crate) duration: Duration,
    /// Set by a signal to interrupt the run.
    pub(crate) stop: Arc<AtomicBool>,
}

/// One measurement of each journal.
#[derive(Clone, Debug)]
pub(crate) struct Round {
    pub(crate) ringwood: Measurement,
    pub(crate) raft_engine: Measurement,
}

/// The two journals, and the disk that they share.
pub(crate) struct Pair {
    ringwood: Ringwood,
    raft_engine: RaftEngine,
    disk: Disk,
}

impl Pair {
    /// Creates both journals in an empty directory, and warms each up with one file's worth of
    /// data. raft-engine's first file is not prefilled, so it must not be measured.
    pub(crate) fn new(home: &Path) -> Result<Self, Box<dyn Error>> {
        let mut records: Vec<Record> = vec![[0; RECORD_SIZE]; BATCH_SIZE_MAX];
        // Use random data, because some devices optimise writes of zeros.
        clock::fill_random(records.as_flattened_mut());
        let mut pair = Self {
            raft_engine: RaftEngine::new(&home.join("raft-engine"), &records)?,
            ringwood: Ringwood::new(&home.join("ringwood"), records)?,
            disk: Disk::of(home)?,
        };
        warm_up(&mut pair.ringwood)?;
        warm_up(&mut pair.raft_engine)?;
        Ok(pair)
    }

    /// The settings of both journals, as text.
    pub(crate) fn settings(&self) -> [String; 2] {
        [self.ringwood.settings(), self.raft_engine.settings()]
    }

    /// Runs all rounds. Batch sizes are interleaved, to spread each size's rounds over the whole
    /// run.
    pub(crate) fn run(&mut self, loads: &Loads) -> Result<Vec<Vec<Round>>, Box<dyn Error>> {
        let mut results = vec![Vec::new(); loads.batch_sizes.len()];
        for number in 1..=loads.round_count {
            eprintln!("round {number} of {}", loads.round_count);
            for (batch_size, rounds) in loads.batch_sizes.iter().zip(&mut results) {
                rounds.push(self.run_round(*batch_size, loads)?);
            }
        }
        Ok(results)
    }

    fn run_round(&mut self, batch_size: usize, loads: &Loads) -> Result<Round, Box<dyn Error>> {
        let (disk, duration, stop) = (&self.disk, loads.duration, &loads.stop);
        let (ringwood, raft_engine) = (&mut self.ringwood, &mut self.raft_engine);
        Ok(Round {
            ringwood: Measurement::take(ringwood, disk, batch_size, duration, stop)?,
            raft_engine: Measurement::take(raft_engine, disk, batch_size, duration, stop)?,
        })
    }
}

fn warm_up(journal: &mut impl Journal) -> Result<(), Box<dyn Error>> {
    for _ in 0..JOURNAL_FILE_SIZE as usize / RECORD_SIZE / BATCH_SIZE_MAX {
        journal.append(BATCH_SIZE_MAX)?;
        journal.release()?;
    }
    Ok(())
}
