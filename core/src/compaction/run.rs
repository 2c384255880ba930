//! One run of the cleaner: finds the latest offset of each key, and copies the records that survive.

use super::entry::{Chunk, RECORD_COUNT};
use super::keys::{Keys, SLOT_COUNT_MAX};
use super::manifest::{Manifest, Span, Witness};
use super::snapshot::Snapshot;
use super::{Append, Error, Host, Logs};
use crate::bugs::{self, Bug};
use crate::client::{Message, StoredMessage};
use crate::limits::RECORD_SIZE_MAX;

/// A chunk that compresses well holds up to this many times [`Sizes::chunk`].
const CHUNK_GROWTH_MAX: usize = 8;
/// Within that bound, a chunk has room for this many records, so that large ones compress too.
const CHUNK_RECORD_COUNT: usize = 16;
/// A record takes at most this much more in a chunk than in the main log, if it has a chunk of its own.
pub(super) const RECORD_OVERHEAD_MAX: u64 = 128;

/// Tests use small ones.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sizes {
    pub(super) slot_count: usize,
    /// Stored bytes in a chunk. Appends of the same shard may wait for its write.
    pub(super) chunk: usize,
    /// Elements in a manifest's index; even.
    pub(super) index_count: usize,
    /// Bytes in a read.
    pub(super) read: u32,
    /// Outdated manifests alone start no run until they have this many bytes.
    pub(super) waste: u64,
}

impl Sizes {
    pub(super) const DEFAULT: Self = Self {
        slot_count: SLOT_COUNT_MAX,
        chunk: 128 << 10,
        index_count: 8192,
        read: 512 << 10,
        waste: 1 << 20,
    };
}

/// What a run is to do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Goal {
    /// Records below this offset replace earlier ones.
    pub(super) replacing_end: u64,
    /// Records below this offset leave the main log. It is at most `replacing_end`.
    pub(super) end: u64,
    /// Tombstones below this offset are dropped.
    pub(super) tombstone_end: u64,
    /// The settings from which these offsets follow.
    pub(super) lag_min_ms: u64,
    pub(super) tombstone_ms: u64,
}

impl Goal {
    /// Leaves the records from `offset` on to the next run. The last replacing record stays in the main log,
    /// because a single record there makes no run due.
    fn stop_before(&mut self, offset: u64) {
        assert!(offset < self.replacing_end, "a goal only shrinks");
        self.replacing_end = offset;
        self.end = self.end.min(offset - 1);
    }
}

/// What another cleaner needs to continue a run. Each of its chunks has it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Attempt {
    pub(super) goal: Goal,
    /// The position of its first chunk.
    pub(super) base: u64,
    /// Covers the records that it has indexed.
    pub(super) witness: Witness,
}

/// What a run reads.
pub(super) struct Run<'a, L, H> {
    pub(super) logs: &'a L,
    pub(super) host: &'a H,
    pub(super) sizes: Sizes,
    pub(super) kept: &'a Snapshot,
}

/// The new records of a run.
struct Index {
    keys: Keys,
    /// The offset of the first that survives.
    first_survivor: u64,
    /// They take at most this many bytes in chunks.
    size_max: u64,
}

/// What a run has written.
#[derive(Clone)]
struct Output {
    attempt: Attempt,
    manifest: Manifest,
    /// The chunks hold all survivors below this offset.
    written_end: u64,
    /// The bytes of records at which the next chunk ends.
    chunk_size: usize,
    /// It only counts the bytes.
    is_dry: bool,
}

impl<L: Logs, H: Host> Run<'_, L, H> {
    /// Appends chunks, and returns their manifest. The caller commits it.
    ///
    /// It continues an unfinished run if the settings still allow what that has removed. If the room runs
    /// out among the new records, it leaves the rest of them to the next run.
    pub(super) async fn run(&self, goal: Goal, seed: u64) -> Result<Manifest, Error<L::Cause>> {
        let old = &self.kept.manifest;
        let resumed = self.resumable(&goal).await?;
        let mut goal = resumed.map_or(goal, |it| it.goal);
        let index = self.index(&mut goal, seed).await?;
        let attempt = match resumed.filter(|it| it.goal == goal) {
            Some(attempt) => attempt,
            None => Attempt {
                goal,
                base: self.kept.end,
                witness: Witness::of(self.logs, old.end, goal.replacing_end).await?,
            },
        };
        let mut output = self.adopt(attempt).await?;
        let end = match self.write(&index, &mut output).await {
            Ok(()) => goal.end,
            Err(Error::NoRoom(_)) if output.written_end > old.end => output.written_end,
            Err(error) => return Err(error),
        };
        Ok(self.manifest_of(output, end))
    }

    /// Replaces a manifest that a recovery has lost, with the chunks that reach furthest. The main log
    /// starts at `end`. It may append chunks.
    pub(super) async fn salvage(&self, end: u64) -> Result<Manifest, Error<L::Cause>> {
        let mut old = self.kept.manifest.clone();
        if let Some(attempt) = self.kept.attempt.filter(|it| it.base < self.kept.end) {
            let output = self.adopt(attempt).await?;
            if output.written_end >= old.end {
                return Ok(self.manifest_of(output, end));
            }
        }
        match self.logs.read_kept(old.base, 1).await {
            Ok(_) if self.has_replaced_records().await? => {
                return self.copy_kept(end).await;
            }
            Ok(_) => old.end = end,
            // The trim was meant for the chunks too.
            Err(Error::Overtaken) => old.raise_start(end),
            Err(error) => return Err(error),
        }
        Ok(old)
    }

    /// Whether the chunks go on past the manifest's end, with records that an earlier recovery has replaced.
    async fn has_replaced_records(&self) -> Result<bool, Error<L::Cause>> {
        let old = &self.kept.manifest;
        let Some(last) = old.chunk_count.checked_sub(1) else {
            return Ok(false);
        };
        let chunks = old.read_chunks(self.logs, last, 1).await?;
        Ok(chunks[0].records.offsets().end > old.end)
    }

    /// Copies the records below the manifest's end, for a manifest that reaches up to `end`.
    async fn copy_kept(&self, end: u64) -> Result<Manifest, Error<L::Cause>> {
        let old_end = self.kept.manifest.end;
        let mut goal = Goal { replacing_end: old_end, end: old_end, ..Goal::default() };
        let index = self.index(&mut goal, 0).await?;
        let attempt = Attempt { goal, base: self.kept.end, witness: Witness::default() };
        let mut output = self.adopt(attempt).await?;
        self.write(&index, &mut output).await?;
        Ok(self.manifest_of(output, end))
    }

    fn manifest_of(&self, output: Output, end: u64) -> Manifest {
        let old = &self.kept.manifest;
        Manifest {
            start: old.start,
            end,
            era: old.era,
            history: old.history,
            appended: old.appended.clone(),
            cleaned: old.cleaned.clone(),
            ..output.manifest
        }
    }

    async fn resumable(&self, goal: &Goal) -> Result<Option<Attempt>, Error<L::Cause>> {
        let is_allowed = |it: &Attempt| {
            it.goal.lag_min_ms >= goal.lag_min_ms
                && it.goal.tombstone_ms >= goal.tombstone_ms
                && it.goal.end >= self.kept.manifest.end
                && it.base < self.kept.end
        };
        let Some(attempt) = self.kept.attempt.filter(is_allowed) else {
            return Ok(None);
        };
        let stored = self.logs.offsets(true).await?.stored;
        Ok(attempt.witness.holds(self.logs, &stored).await?.then_some(attempt))
    }

    /// Reads the keys of the new records, and lowers the goal to what fits in the table.
    async fn index(&self, goal: &mut Goal, seed: u64) -> Result<Index, Error<L::Cause>> {
        let mut next = self.kept.manifest.end;
        let mut keys = Keys::new(seed, next, self.sizes.slot_count);
        let (mut first_keyless, mut size_max) = (None, 0);
        while next < goal.replacing_end {
            for it in &self.read_new(&mut next).await? {
                match &it.message.key {
                    _ if it.offset >= goal.replacing_end => break,
                    None => first_keyless = first_keyless.or(Some(it.offset)),
                    Some(key) if keys.insert(key, it.offset) => {}
                    Some(_) => goal.stop_before(it.offset),
                }
                size_max += it.message.size() as u64 + RECORD_OVERHEAD_MAX;
            }
        }
        let survivors = first_keyless.into_iter().chain(keys.lowest());
        Ok(Index { first_survivor: survivors.fold(goal.end, u64::min), keys, size_max })
    }

    async fn read_new(&self, next: &mut u64) -> Result<Vec<StoredMessage>, Error<L::Cause>> {
        self.host.pause().await;
        let page = self.logs.read(*next, self.sizes.read).await?;
        // A new leader may not know yet that these records are committed.
        if page.next <= *next {
            return Err(Error::Overtaken);
        }
        *next = page.next;
        Ok(page.messages)
    }

    /// Takes over the chunks that the attempt has written so far.
    async fn adopt(&self, attempt: Attempt) -> Result<Output, Error<L::Cause>> {
        let empty = Manifest { base: attempt.base, ..Manifest::default() };
        let written = Manifest {
            chunk_count: (self.kept.end - attempt.base) / RECORD_COUNT,
            ..empty.clone()
        };
        let mut output = Output {
            attempt,
            manifest: empty,
            written_end: 0,
            chunk_size: self.sizes.chunk,
            is_dry: false,
        };
        while output.manifest.chunk_count < written.chunk_count {
            let number = output.manifest.chunk_count;
            for chunk in written.read_chunks(self.logs, number, self.sizes.read).await? {
                let mut span = Span {
                    first_offset: chunk.records.offsets().start,
                    time_max: None,
                    size: chunk.size,
                };
                for record in chunk.records.messages() {
                    output.note_tombstone(&record);
                    span.time_max = span.time_max.max(record.message.timestamp);
                    output.written_end = record.offset + 1;
                }
                output.manifest.add_chunk(span, self.sizes.index_count);
            }
            self.host.pause().await;
        }
        Ok(output)
    }

    /// Writes the remaining chunks, if they fit. Where that is in doubt, it first counts their bytes.
    async fn write(&self, index: &Index, output: &mut Output) -> Result<(), Error<L::Cause>> {
        // The kept records may compress less well among other neighbours.
        if 2 * self.kept.manifest.size + index.size_max > self.host.room().await {
            let mut dry = Output { is_dry: true, ..output.clone() };
            self.copy_all(index, &mut dry).await?;
            let needed = dry.manifest.size - output.manifest.size;
            if needed > self.host.room().await {
                return Err(Error::NoRoom(needed));
            }
        }
        self.copy_all(index, output).await
    }

    async fn copy_all(&self, index: &Index, output: &mut Output) -> Result<(), Error<L::Cause>> {
        let (old, end, mut chunk) = (&self.kept.manifest, output.attempt.goal.end, None);
        let from = output.written_end.max(old.start);
        let mut number = old.span_of(from) as u64 * old.stride;
        let kept = from..old.end.saturating_sub(bugs::is_on(Bug::CleanerDropsLastKept).into());
        while number < old.chunk_count {
            let chunks = old.read_chunks(self.logs, number, self.sizes.read).await?;
            number += chunks.len() as u64;
            let records = chunks.into_iter().flat_map(|it| Vec::from_iter(it.records.messages()));
            for record in records.filter(|it| kept.contains(&it.offset)) {
                self.copy(record, index, &mut chunk, output).await?;
            }
            self.host.pause().await;
        }
        let mut next = from.max(index.first_survivor);
        while next < end {
            let mut records = self.read_new(&mut next).await?;
            // The records of a batch share a buffer, which would stay while a large one is compressed.
            if records.len() > 1 && records.iter().any(|it| it.message.size() > RECORD_SIZE_MAX) {
                records.iter_mut().for_each(|it| unshare(&mut it.message));
            }
            for record in records.into_iter().take_while(|it| it.offset < end) {
                self.copy(record, index, &mut chunk, output).await?;
            }
        }
        self.flush(chunk, output).await
    }

    /// Adds the record to the chunk, if it survives.
    async fn copy(
        &self,
        record: StoredMessage,
        index: &Index,
        chunk: &mut Option<Chunk>,
        output: &mut Output,
    ) -> Result<(), Error<L::Cause>> {
        let (offset, message) = (record.offset, &record.message);
        if let Some(key) = &message.key
            && (index.keys.latest(key) > Some(offset)
                || message.value.is_none() && offset < output.attempt.goal.tombstone_end)
        {
            return Ok(());
        }
        let size_max = output
            .chunk_size
            .max(CHUNK_RECORD_COUNT * message.size())
            .min(CHUNK_GROWTH_MAX * self.sizes.chunk);
        let full = chunk.take_if(|it| it.size() + message.size() > size_max);
        self.flush(full, output).await?;
        output.note_tombstone(&record);
        let new = || Chunk::new(self.kept.at, offset);
        chunk.get_or_insert_with(new).push(&record);
        // A large record is written before the next is read.
        drop(record);
        let large = chunk.take_if(|it| it.size() > RECORD_SIZE_MAX);
        self.flush(large, output).await
    }

    async fn flush(
        &self,
        chunk: Option<Chunk>,
        output: &mut Output,
    ) -> Result<(), Error<L::Cause>> {
        let Some(chunk) = chunk else { return Ok(()) };
        let (span, plain_size, end) = (chunk.span, chunk.size(), chunk.end());
        let append = Append::smallest(chunk.finish(&output.attempt));
        let size = append.size();
        if !output.is_dry {
            // Other logs may have taken the room meanwhile.
            if size > self.host.room().await {
                return Err(Error::NoRoom(size));
            }
            let at = output.manifest.chunks_end();
            self.logs.append_kept(at, append).await?;
        }
        output.manifest.add_chunk(Span { size, ..span }, self.sizes.index_count);
        output.written_end = end;
        output.chunk_size = self.sizes.chunk * (plain_size / size as usize).max(1);
        self.host.pause().await;
        Ok(())
    }
}

/// Gives each field a buffer of its own.
fn unshare(message: &mut Message) {
    let headers =
        message.headers.iter_mut().flat_map(|(name, value)| value.iter_mut().chain([name]));
    for field in headers.chain(&mut message.key).chain(&mut message.value) {
        *field = field.to_vec().into();
    }
}

impl Output {
    fn note_tombstone(&mut self, record: &StoredMessage) {
        if record.message.key.is_some() && record.message.value.is_none() {
            self.manifest.first_tombstone.get_or_insert(record.offset);
        }
    }
}
