//! One run of the cleaner: finds the latest offset of each key, and copies the records that survive.

use super::entry::{Chunk, RECORD_COUNT};
use super::keys::{Keys, SLOT_COUNT_MAX};
use super::manifest::{Manifest, Snapshot};
use super::{Error, Host, Logs};
use crate::client::StoredMessage;

/// Tests use small ones.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sizes {
    pub(super) slot_count: usize,
    /// Bytes in a chunk. Appends of the same shard may wait for its write.
    pub(super) chunk: usize,
    /// Elements in a manifest's index; even.
    pub(super) index_count: usize,
    /// Bytes in a read.
    pub(super) read: u32,
}

impl Sizes {
    pub(super) const DEFAULT: Self = Self {
        slot_count: SLOT_COUNT_MAX,
        chunk: 128 << 10,
        index_count: 8192,
        read: 512 << 10,
    };
}

/// What a run is to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Goal {
    /// Records below this offset replace earlier ones.
    pub(super) replacing_end: u64,
    /// Records below this offset leave the main log. It is at most `replacing_end`.
    pub(super) end: u64,
    /// Tombstones below this offset are dropped.
    pub(super) tombstone_end: u64,
    /// The estimated mean size of the new records.
    pub(super) record_size: u64,
}

struct Run<'a, L, H> {
    logs: &'a L,
    host: &'a H,
    sizes: Sizes,
    goal: Goal,
    keys: Keys,
    /// Holds the new manifest, and still names the old one.
    kept: &'a mut Snapshot,
    chunk: Option<Chunk>,
}

/// Appends chunks, and puts their manifest in `kept`. The caller commits it.
pub(super) async fn run<L: Logs>(
    logs: &L,
    host: &impl Host,
    kept: &mut Snapshot,
    goal: Goal,
    sizes: Sizes,
    seed: u64,
) -> Result<(), Error<L::Cause>> {
    let old = std::mem::take(&mut kept.manifest);
    (kept.manifest.start, kept.manifest.base) = (old.start, kept.end);
    let mut run = Run {
        logs,
        host,
        sizes,
        goal,
        keys: Keys::new(seed, old.end, sizes.slot_count),
        kept,
        chunk: None,
    };
    let first_survivor = run.index(old.end).await?;
    let needed = old.size.max(run.keys.count as u64 * goal.record_size);
    if needed > host.room() {
        return Err(Error::NoRoom(needed));
    }
    run.copy_kept(&old).await?;
    run.copy_new(first_survivor).await?;
    run.flush().await?;
    let new = &mut run.kept.manifest;
    (new.end, new.appended, new.cleaned) = (run.goal.end, old.appended, old.cleaned);
    Ok(())
}

impl<L: Logs, H: Host> Run<'_, L, H> {
    /// Fills the table of keys, and lowers the goal to what was indexed. Returns the offset of the
    /// first new record that survives.
    async fn index(&mut self, mut next: u64) -> Result<u64, Error<L::Cause>> {
        let mut first_keyless = None;
        while next < self.goal.replacing_end {
            let page = self.logs.read(next, self.sizes.read).await?;
            // A new leader may not know yet that these records are committed.
            if page.next <= next {
                return Err(Error::Overtaken);
            }
            for it in &page.messages {
                match &it.message.key {
                    _ if it.offset >= self.goal.replacing_end => break,
                    None => first_keyless = first_keyless.or(Some(it.offset)),
                    Some(key) if self.keys.insert(key, it.offset) => {}
                    Some(_) => self.goal.replacing_end = it.offset,
                }
            }
            next = page.next;
            self.host.pause().await;
        }
        self.goal.end = self.goal.end.min(self.goal.replacing_end);
        let survivors = first_keyless.into_iter().chain(self.keys.lowest());
        Ok(survivors.fold(self.goal.end, u64::min))
    }

    async fn copy_kept(&mut self, old: &Manifest) -> Result<(), Error<L::Cause>> {
        let mut number = 0;
        while number < old.chunk_count {
            let chunks = old.read_chunks(self.logs, number, self.sizes.read).await?;
            number += chunks.len() as u64;
            for record in chunks.iter().flatten() {
                if (old.start..old.end).contains(&record.offset) {
                    self.copy(record).await?;
                }
            }
            self.host.pause().await;
        }
        Ok(())
    }

    async fn copy_new(&mut self, mut next: u64) -> Result<(), Error<L::Cause>> {
        let end = self.goal.end;
        while next < end {
            let page = self.logs.read(next, self.sizes.read).await?;
            if page.next <= next {
                return Err(Error::Overtaken);
            }
            for record in page.messages.iter().take_while(|it| it.offset < end) {
                self.copy(record).await?;
            }
            next = page.next;
            self.host.pause().await;
        }
        Ok(())
    }

    /// Adds the record to a chunk, if it survives.
    async fn copy(&mut self, record: &StoredMessage) -> Result<(), Error<L::Cause>> {
        let (offset, message) = (record.offset, &record.message);
        if let Some(key) = &message.key {
            let is_tombstone = message.value.is_none();
            if self.keys.latest(key) > Some(offset)
                || is_tombstone && offset < self.goal.tombstone_end
            {
                return Ok(());
            }
            if is_tombstone {
                self.kept.manifest.first_tombstone.get_or_insert(offset);
            }
        }
        if (self.chunk.as_ref()).is_some_and(|it| it.size() + message.size() > self.sizes.chunk) {
            self.flush().await?;
        }
        let new = || Chunk::new(self.kept.at, offset);
        self.chunk.get_or_insert_with(new).push(record);
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), Error<L::Cause>> {
        if let Some(chunk) = self.chunk.take() {
            let manifest = &mut self.kept.manifest;
            manifest.add_chunk(chunk.span, chunk.size(), self.sizes.index_count);
            self.logs.append_kept(self.kept.end, chunk.finish()).await?;
            self.kept.end += RECORD_COUNT;
            self.host.pause().await;
        }
        Ok(())
    }
}
