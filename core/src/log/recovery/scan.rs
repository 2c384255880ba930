//! All flush headers in the ring. They show what was durable and where to resume after a gap. A
//! header counts even if its items are torn, because it was accurate when sealed.

use std::collections::BTreeMap;

use crate::id::Lsn;
use crate::log::journal::flush::FlushHeader;
use crate::log::journal::ring::Ring;

/// The headers, by LSN.
#[derive(Debug)]
pub(crate) struct Scan {
    ring: Ring,
    headers: BTreeMap<Lsn, FlushHeader>,
    /// The highest generation in any header, including stale ones.
    generation: u64,
}

/// What the headers at or after an LSN prove.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Evidence {
    pub(crate) durable_through: Lsn,
    pub(crate) needed_file: u64,
    /// Whether there is any such header.
    pub(crate) has_header: bool,
}

impl Scan {
    pub(crate) fn new(ring: Ring) -> Self {
        Self { ring, headers: BTreeMap::new(), generation: 0 }
    }

    pub(crate) fn push(&mut self, header: FlushHeader) {
        self.generation = self.generation.max(header.generation);
        self.headers.insert(header.lsn, header);
    }

    pub(crate) fn generation(&self) -> u64 {
        self.generation
    }

    /// All headers, in order.
    pub(crate) fn headers(&self) -> impl Iterator<Item = &FlushHeader> {
        self.headers.values()
    }

    /// The headers at or after `at`.
    pub(crate) fn headers_from(&self, at: Lsn) -> impl Iterator<Item = &FlushHeader> {
        self.headers.range(at..).map(|(_, header)| header)
    }

    /// Drops stale headers. Their generation numbers stay reserved.
    pub(crate) fn forget(&mut self, is_stale: impl Fn(&FlushHeader) -> bool) {
        self.headers.retain(|_, header| !is_stale(header));
    }

    /// Whether the same or a later generation recorded this flush as durable.
    pub(crate) fn was_durable(&self, flush: &FlushHeader) -> bool {
        let mut later = self.headers_from(flush.end());
        later.any(|header| {
            header.generation >= flush.generation && header.durable_through > flush.lsn
        })
    }

    pub(crate) fn evidence(&self, at: Lsn) -> Evidence {
        let mut evidence = Evidence { durable_through: Lsn(0), needed_file: 0, has_header: false };
        for header in self.headers.range(at..).map(|(_, header)| header) {
            evidence.has_header = true;
            evidence.durable_through = evidence.durable_through.max(all_durable_below(header));
            // Use the last value, not the highest: losing a checkpoint can make a released file
            // needed again.
            evidence.needed_file = needed_file(&self.ring, header);
        }
        evidence
    }

    /// The first header at or after `at` that can continue `last` across a gap. (Generation,
    /// sequence) always increases along the journal.
    pub(crate) fn next(&self, at: Lsn, last: Option<&FlushHeader>) -> Option<&FlushHeader> {
        let is_later = |header: &&FlushHeader| {
            last.is_none_or(|last| {
                (header.generation, header.sequence) > (last.generation, last.sequence)
            })
        };
        self.headers.range(at..).map(|(_, header)| header).find(is_later)
    }
}

/// The durable LSN when this flush was written. Opening a generation syncs everything recovered,
/// including flushes not yet marked durable and repaired ones.
fn all_durable_below(header: &FlushHeader) -> Lsn {
    match header.opens {
        true => header.lsn,
        false => header.durable_through,
    }
}

/// The first file needed when this flush was sealed.
pub(crate) fn needed_file(ring: &Ring, header: &FlushHeader) -> u64 {
    ring.file_of(header.lsn).saturating_sub(u64::from(header.files_kept))
}
