//! Collects segment writes for the next batch.

use super::PackWrite;
use crate::id::Nanos;

/// A batch starts once it has this many writes, or its first has waited this long. No acknowledgement
/// waits for it.
const WRITE_COUNT_MIN: usize = 128;
const WAIT_MAX: Nanos = Nanos::from_millis(50);

/// The writes that wait for a batch.
#[derive(Debug)]
pub struct Queue {
    writes: Vec<PackWrite>,
    due: Option<Nanos>,
    wait_max: Nanos,
}

impl Default for Queue {
    fn default() -> Self {
        Self::new(WAIT_MAX)
    }
}

impl Queue {
    pub(crate) fn new(wait_max: Nanos) -> Self {
        Self { writes: Vec::new(), due: None, wait_max }
    }

    /// Adds a write that [`PackIndex::wants`](super::PackIndex::wants).
    pub fn push(&mut self, now: Nanos, write: PackWrite) {
        self.due.get_or_insert(now.after(self.wait_max));
        self.writes.push(write);
        if self.writes.len() >= WRITE_COUNT_MIN {
            self.expedite();
        }
    }

    /// Makes the next batch due. An empty one only deletes packs.
    pub fn expedite(&mut self) {
        self.due = Some(Nanos(0));
    }

    /// When the next batch starts, unless another is running.
    #[must_use]
    pub fn deadline(&self) -> Option<Nanos> {
        self.due
    }

    /// The writes of the next batch, if it is due.
    pub fn take(&mut self, now: Nanos) -> Option<Vec<PackWrite>> {
        self.due.take_if(|due| *due <= now)?;
        Some(std::mem::take(&mut self.writes))
    }
}
