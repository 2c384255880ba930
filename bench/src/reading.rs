//! What concurrent readers read, and their totals in a report.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Which records are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadFrom {
    /// Repeatedly scan from the oldest retained record to the newest.
    Start,
    /// Tail the log: read only newly appended records.
    End,
}

/// The readers' totals for the measurement window.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the field names include their units")]
pub struct Reading {
    pub readers: usize,
    /// "start" or "end".
    pub from: String,
    pub records: u64,
    /// Payload bytes, without framing.
    pub bytes: u64,
    pub records_per_s: f64,
    pub bytes_per_s: f64,
    /// Reads that failed and were tried again.
    pub errors: u64,
    /// The message of the first error.
    pub first_error: Option<String>,
}

impl fmt::Display for Reading {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { readers, from, .. } = self;
        write!(
            f,
            "read       {:.1}/s  {:.2} MiB/s  by {readers} reader{} from the {from}, {} errors",
            self.records_per_s,
            self.bytes_per_s / f64::from(1 << 20),
            if *readers == 1 { "" } else { "s" },
            self.errors
        )?;
        match &self.first_error {
            Some(error) => write!(f, ", the first: {error}"),
            None => Ok(()),
        }
    }
}
