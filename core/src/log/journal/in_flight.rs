//! Tracks in-flight journal writes and the durable LSN.
//!
//! Writes complete in any order, but recovery stops at the first gap, so only the completed prefix
//! counts as durable.

use std::collections::VecDeque;

use super::WriteId;
use crate::bugs::{self, Bug};
use crate::id::Lsn;
use crate::limits::JOURNAL_WRITES_MAX;

#[derive(Debug)]
struct Write {
    write: WriteId,
    /// Where its last write batch ends.
    end: Lsn,
    done: bool,
}

#[derive(Debug)]
pub(crate) struct InFlight {
    /// In LSN order. The first is never done.
    list: VecDeque<Write>,
    next_write: u64,
    durable: Lsn,
    /// Whether this generation's first flush is durable. It is written alone, which recovery relies
    /// on to distinguish generations.
    opened: bool,
    /// Limit on concurrent writes after that flush.
    count_max: usize,
}

impl InFlight {
    /// Starts with no write in flight, and the journal durable below `durable`.
    pub(crate) fn new(durable: Lsn) -> Self {
        Self {
            list: VecDeque::new(),
            next_write: 1,
            durable,
            opened: false,
            count_max: JOURNAL_WRITES_MAX,
        }
    }

    pub(crate) fn limit(&mut self, count_max: usize) {
        assert!((1..=JOURNAL_WRITES_MAX).contains(&count_max), "the write limit is at least 1");
        self.count_max = count_max;
    }

    pub(crate) fn is_any(&self) -> bool {
        !self.list.is_empty()
    }

    pub(crate) fn can_start(&self) -> bool {
        let in_flight = self.list.iter().filter(|entry| !entry.done).count();
        in_flight < if self.opened { self.count_max } else { 1 }
    }

    /// Starts a write that ends at `end`.
    pub(crate) fn start(&mut self, end: Lsn) -> WriteId {
        assert!(self.can_start(), "the caller checked the limit");
        assert!(self.list.back().is_none_or(|last| last.end < end), "writes start in LSN order");
        let write = WriteId(self.next_write);
        self.next_write += 1;
        self.list.push_back(Write { write, end, done: false });
        write
    }

    /// Marks a write as durable.
    pub(crate) fn stored(&mut self, write: WriteId) {
        let first = self.list.front().map(|entry| entry.write);
        let in_order = bugs::is_on(Bug::WritesAssumedOrdered);
        let is_match = |entry: &&mut Write| match in_order {
            true => !entry.done,
            false => entry.write == write,
        };
        let entry = self.list.iter_mut().find(is_match);
        let entry = entry.expect("only writes in flight complete");
        assert!(!entry.done, "a write completes once");
        entry.done = first == Some(write) || !bugs::is_on(Bug::EarlyCompletionDropped);
        while self.list.front().is_some_and(|entry| entry.done) {
            let entry = self.list.pop_front().expect("checked above");
            assert!(entry.end > self.durable, "the durable prefix only grows");
            self.durable = entry.end;
            self.opened = true;
        }
    }

    /// End of the durable prefix.
    pub(crate) fn durable(&self) -> Lsn {
        self.durable
    }

    pub(crate) fn opened(&self) -> bool {
        self.opened
    }
}

const _: () = assert!(JOURNAL_WRITES_MAX > 0);
