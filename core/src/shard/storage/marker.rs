//! Writes the durable-LSN marker (the persist record) when the journal is idle, and at shutdown. An idle shard
//! repeats the write, to notice a disk that hangs.

use bytes::{BufMut, Bytes};

use crate::bugs::{self, Bug};
use crate::id::{Lsn, Nanos};
use crate::limits::SECTOR_SIZE;
use crate::log::Journal;
use crate::log::arena::Arenas;
use crate::log::persist::PersistRecord;
use crate::shard::common::Context;

/// Under load the next flush records the durable LSN, so the marker waits for a pause this long.
const IDLE_AFTER: Nanos = Nanos::from_millis(10);
/// The first shard repeats it at this interval. All others together write half as often.
const REPEAT_INTERVAL: Nanos = Nanos::from_millis(4_000);

#[derive(Debug)]
pub(crate) struct DurableMarker {
    node_tag: u32,
    /// The LSN in the newer sector, and which sector that is.
    stored: Lsn,
    sector: usize,
    writing: Option<Lsn>,
    durable: Lsn,
    quiet_since: Nanos,
    /// An LSN to write without waiting for a pause.
    wanted: Option<Lsn>,
    memory: Arenas,
}

impl DurableMarker {
    pub(crate) fn open(now: Nanos, found: Option<(PersistRecord, usize)>, node_tag: u32) -> Self {
        let (record, sector) = found.unwrap_or((PersistRecord::default(), 1));
        Self {
            node_tag,
            stored: record.durable_through,
            sector,
            writing: None,
            durable: record.durable_through,
            quiet_since: now,
            wanted: None,
            memory: Arenas::new(SECTOR_SIZE, 2),
        }
    }

    pub(crate) fn on_durable(&mut self, now: Nanos, durable: Lsn) {
        if durable > self.durable {
            (self.durable, self.quiet_since) = (durable, now);
        }
    }

    pub(crate) fn expedite(&mut self) {
        self.wanted.get_or_insert(self.durable);
    }

    /// Whether an expedited write is durable.
    pub(crate) fn is_settled(&self) -> bool {
        self.wanted.is_none_or(|wanted| self.stored >= wanted)
    }

    pub(super) fn deadline(&self) -> Option<Nanos> {
        let is_due = self.writing.is_none() && self.durable > self.stored;
        is_due.then(|| self.quiet_since.after(IDLE_AFTER))
    }

    /// The byte position and content of the next write, if one is due.
    pub(crate) fn next_write(&mut self, cx: &Context, journal: &Journal) -> Option<(u64, Bytes)> {
        let factor = (2 * cx.topology.shard_count * u16::from(cx.config.shard.0 > 0)).max(1);
        let is_due = match self.deadline() {
            Some(due) => cx.now >= due || !self.is_settled(),
            None if self.writing.or(self.wanted).is_some() || journal.durable() != self.stored => {
                false
            }
            // Needs no timer: there is a turn for every heartbeat.
            None => cx.now.since(self.quiet_since).0 >= REPEAT_INTERVAL.0 * u64::from(factor),
        };
        if !is_due || !self.memory.make_room(SECTOR_SIZE) {
            return None;
        }
        let mut record = journal.persist_record();
        assert!(record.durable_through == self.durable, "the marker missed a durable LSN");
        if bugs::is_on(Bug::DurableMarkerAhead) {
            record.durable_through.0 += SECTOR_SIZE as u64;
        }
        let bytes = record.encode(self.node_tag);
        self.memory.current().put_slice(&bytes);
        (self.writing, self.quiet_since) = (Some(self.durable), cx.now);
        let position = (1 - self.sector) * SECTOR_SIZE;
        Some((position as u64, self.memory.cut().freeze()))
    }

    pub(crate) fn on_stored(&mut self) {
        self.stored = self.writing.take().expect("a write is in flight");
        self.sector = 1 - self.sector;
    }
}
