//! Finds the current manifest of a kept log, checks it against the main log, and replaces it.

use super::entry::{Entry, RECORD_COUNT};
use super::manifest::{History, Manifest, Witness};
use super::run::Attempt;
use super::{Append, Error, Host, Logs, Offsets};
use crate::client::Message;

/// The waste of a manifest that follows chunks of an unfinished run. It is enough to start the next run.
const WASTE_OF_UNFINISHED: u64 = 1 << 59;

/// The kept log at one moment.
#[derive(Debug, Default)]
pub(super) struct Snapshot {
    pub(super) manifest: Manifest,
    /// The manifest's position; `None` before the first.
    pub(super) at: Option<u64>,
    /// The position of the next entry.
    pub(super) end: u64,
    /// The run that wrote the last entry, if that is a chunk.
    pub(super) attempt: Option<Attempt>,
}

impl Snapshot {
    pub(super) fn new(manifest: Manifest, at: u64, end: u64) -> Self {
        Self { manifest, at: Some(at), end, attempt: None }
    }

    /// Reads the last entry, which is the current manifest or names it.
    pub(super) async fn load<L: Logs>(logs: &L) -> Result<Self, Error<L::Cause>> {
        let end = logs.kept_end().await?;
        let mut it = Self { at: end.checked_sub(RECORD_COUNT), end, ..Self::default() };
        while let Some(position) = it.at {
            let appends = logs.read_kept(position, 1).await?;
            let records = appends.into_iter().next().and_then(Append::into_records);
            match records.as_ref().and_then(Entry::decode) {
                Some(Entry::Chunk { manifest_at, attempt, .. }) if manifest_at < it.at => {
                    (it.at, it.attempt) = (manifest_at, attempt)
                }
                Some(Entry::Manifest(found)) => {
                    it.manifest = found;
                    break;
                }
                _ => return Err(Error::Malformed),
            }
        }
        Ok(it)
    }

    /// Loads a manifest that may be [released](Manifest::release), and then the main log's offsets.
    ///
    /// If a recovery or a restore has replaced records of the main log, the manifest first gives up
    /// all offsets that the main log still has.
    pub(super) async fn load_checked<L: Logs>(
        logs: &L,
    ) -> Result<(Self, Offsets), Error<L::Cause>> {
        let mut kept = Self::load(logs).await?;
        let offsets = logs.offsets(true).await?;
        let (it, first) = (&mut kept.manifest, offsets.stored.start);
        let is_valid = match it.history {
            History::Unknown => it.end <= offsets.stored.end,
            History::Known(witness) => {
                it.end <= first.max(witness.end) && witness.holds(logs, &offsets.stored).await?
            }
        };
        if !is_valid {
            (it.start, it.end) = (it.start.min(first), it.end.min(first));
            it.raise_start(it.start);
            it.cleaned.0.retain(|(offset, _)| *offset <= first);
            it.appended.0.retain(|(offset, _)| *offset <= first);
            it.history = History::Known(Witness::default());
            kept.commit(logs).await?;
        }
        Ok((kept, offsets))
    }

    /// Whether chunks follow the manifest.
    pub(super) fn has_unfinished_run(&self) -> bool {
        self.at.map_or(0, |at| at + RECORD_COUNT) < self.end
    }

    /// Whether a recovery may have lost the manifest that trimmed the main log to `first_offset`. Only the
    /// cleaner can then tell which chunks count.
    pub(super) fn needs_salvage(&self, logs: &impl Logs, first_offset: u64) -> bool {
        let it = &self.manifest;
        let has_chunks = it.chunk_count > 0 || self.has_unfinished_run();
        it.era < logs.era() && it.end < first_offset && has_chunks
    }

    /// Counts the bytes of a manifest that release 0.1.2 wrote.
    pub(super) async fn measure<L: Logs>(
        &mut self,
        logs: &L,
        host: &impl Host,
        read_size: u32,
    ) -> Result<(), Error<L::Cause>> {
        let (it, end) = (&mut self.manifest, self.at.unwrap_or(0));
        let mut next = it.base;
        (it.size, it.waste, it.is_measured) = (0, 0, true);
        while next < end {
            let appends = logs.read_kept(next, read_size).await?;
            if appends.is_empty() {
                return Err(Error::Malformed);
            }
            for append in appends.iter().take(((end - next) / RECORD_COUNT).max(1) as usize) {
                if next < it.chunks_end() {
                    let span = (next - it.base) / RECORD_COUNT / it.stride;
                    it.index[span as usize].size += append.size();
                    it.size += append.size();
                } else {
                    it.waste += append.size();
                }
                next += RECORD_COUNT;
            }
            host.pause().await;
        }
        Ok(())
    }

    /// The manifest as the next entry.
    pub(super) fn encode(&mut self) -> [Message; 2] {
        let has_unfinished_run = self.has_unfinished_run();
        let it = &mut self.manifest;
        if it.chunk_count == 0 {
            it.base = self.end;
        }
        it.waste = if it.chunks_end() == self.end {
            0
        } else if has_unfinished_run {
            WASTE_OF_UNFINISHED
        } else {
            // The manifest that it replaces differs by a few numbers.
            it.waste + Append::plain(it.encode()).size()
        };
        it.encode()
    }

    /// Makes `self.manifest` current, unless another writer has appended since `self.end`.
    pub(super) async fn commit<L: Logs>(&mut self, logs: &L) -> Result<(), Error<L::Cause>> {
        let append = Append::plain(self.encode());
        logs.append_kept(self.end, append).await?;
        (self.at, self.end, self.attempt) = (Some(self.end), self.end + RECORD_COUNT, None);
        Ok(())
    }
}
