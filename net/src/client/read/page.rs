//! One request to one log, and its reply. No other module handles a reply's bytes.

use std::fmt;
use std::ops::Range;
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::sync::{Mutex, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use ringwood_core::client::{
    BadBlocks, BlockMark, Extent, FetchRequest, FetchedBlocks, Fragments, Hidden, Isolation,
    Outline, Part,
};
use ringwood_core::compaction::Records;
use ringwood_core::frame::extension::fetch::STRICT;
use ringwood_core::id::{GroupId, Nanos, Offset};
use ringwood_core::log::block::Block;
use ringwood_core::log::time_index::TimeIndex;
use ringwood_core::log::transactions::{Marker, Stability};

use super::{Bounds, Record};
use crate::client::queue::Command;
use crate::client::{Client, FetchError, ReadMode, Receipt, Resolution, StoredMessage, nanos};
use crate::threading::lock;

/// The pause before a read of archived records is repeated.
const ARCHIVE_PAUSE: Duration = Duration::from_millis(10);

/// Repeats a read that [fails fast](ReadRequest::fails_fast) until the archive has answered, or for `wait`.
pub(super) async fn await_archive<T, F>(
    wait: Duration,
    read: impl Fn() -> F,
) -> Result<T, FetchError>
where
    F: Future<Output = Result<T, FetchError>>,
{
    let started = tokio::time::Instant::now();
    loop {
        match read().await {
            Err(FetchError::Unavailable) if started.elapsed() < wait => {}
            result => return result,
        }
        tokio::time::sleep(ARCHIVE_PAUSE).await;
    }
}

/// What to read.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct ReadRequest {
    pub from: u64,
    /// The first block is read even if it is larger.
    pub size_max: u32,
    /// How long to wait for records at the end.
    pub wait: Duration,
    pub mode: ReadMode,
    pub isolation: Isolation,
    /// Whether it fails at once with [`FetchError::Unavailable`], and does not wait for the archive. Damage
    /// there is then reported at once too.
    pub fails_fast: bool,
    /// Whether the page is empty if its first block exceeds `size_max`. Older nodes ignore it, and so do kept logs unless
    /// `size_max` is 0.
    pub is_strict: bool,
    /// Whether the page may refer to the cache of a node in this process. The caller must then drop it soon, because it
    /// pins that memory.
    pub borrows: bool,
    /// A number from [`Client::new_reader`], or 0. A node gives each reader of a connection an equal share.
    pub reader: u16,
}

impl ReadRequest {
    /// A linearizable read that does not wait, and that ignores transactions.
    #[must_use]
    pub fn new(from: u64, size_max: u32) -> Self {
        Self {
            from,
            size_max,
            wait: Duration::ZERO,
            mode: ReadMode::Linearizable,
            isolation: Isolation::None,
            fails_fast: false,
            is_strict: false,
            borrows: false,
            reader: 0,
        }
    }
}

/// The records that one request has read. Each method that returns them validates the reply, so a reader
/// calls only the one whose form it needs.
#[doc(hidden)]
#[derive(Debug)]
pub struct Page {
    /// The log's offsets, according to the responding node.
    pub bounds: Bounds,
    /// With [`Isolation::Committed`]: the markers of the aborted transactions that overlap the records.
    pub aborted: Vec<Marker>,
    pub(super) log: GroupId,
    pub(super) mode: ReadMode,
    pub(super) reader: u16,
    /// If fragments are missing: the log's name, and the request to repeat if they are trimmed meanwhile.
    pub(super) origin: Option<Box<(String, ReadRequest)>>,
    /// The requested offset, or a later one if compaction has left no record between the two.
    pub(super) from: u64,
    /// `None` unless the log has had a transaction, and the request has an isolation level.
    pub(super) stability: Option<Stability>,
    pub(super) hidden: Hidden,
    /// Set if the read went through the kept log.
    pub(super) cleaned: Option<Cleaned>,
    /// `None` for records of the kept log.
    reply: Option<FetchedBlocks>,
    /// Those records.
    kept: Vec<Records>,
    parts: OnceLock<Result<Vec<Part>, BadBlocks>>,
}

/// A form in which a page returns its records.
#[doc(hidden)]
pub trait Decode: Sized {
    fn offset(&self) -> u64;

    fn from_message(stored: StoredMessage) -> Self;

    fn from_reply(
        reply: &FetchedBlocks,
        log: GroupId,
        from: Offset,
    ) -> Result<Vec<Self>, BadBlocks>;
}

impl Decode for StoredMessage {
    fn offset(&self) -> u64 {
        self.offset
    }

    fn from_message(stored: StoredMessage) -> Self {
        stored
    }

    fn from_reply(
        reply: &FetchedBlocks,
        log: GroupId,
        from: Offset,
    ) -> Result<Vec<Self>, BadBlocks> {
        reply.messages(log, from)
    }
}

impl Decode for Record {
    fn offset(&self) -> u64 {
        self.offset
    }

    fn from_message(stored: StoredMessage) -> Self {
        Self { offset: stored.offset, bytes: stored.message.value.unwrap_or_default() }
    }

    fn from_reply(
        reply: &FetchedBlocks,
        log: GroupId,
        from: Offset,
    ) -> Result<Vec<Self>, BadBlocks> {
        let records = reply
            .records(log, from)?
            .into_iter()
            .map(|it| Self { offset: it.offset.0, bytes: it.bytes });
        Ok(records.collect())
    }
}

#[doc(hidden)]
impl Client {
    /// A number for [`ReadRequest::reader`], which is never 0. The numbers repeat after 32,767 readers.
    #[must_use]
    pub fn new_reader(&self) -> u16 {
        match self.handle.next_reader.fetch_add(1, Ordering::Relaxed) & !STRICT {
            0 => self.new_reader(),
            reader => reader,
        }
    }

    /// Sends a request at once.
    pub(super) fn fetch_blocks(
        &self,
        log: GroupId,
        request: ReadRequest,
    ) -> impl Future<Output = Result<FetchedBlocks, FetchError>> + Send + use<> {
        #[cfg(test)]
        super::tests::count(super::tests::Counts::on_request);
        let asked = self.shared().ask(Some(log), |answer| Command::Fetch {
            group: log,
            request: FetchRequest {
                from: Offset(request.from),
                size_max: request.size_max,
                wait: nanos(request.wait),
                mode: request.mode,
            },
            isolation: request.isolation,
            reader: request.reader & !STRICT | (STRICT * u16::from(request.is_strict)),
            fails_fast: request.fails_fast,
            borrows: request.borrows,
            answer,
        });
        async move {
            let reply = asked.await.ok_or(FetchError::Closed)?;
            #[cfg(test)]
            super::tests::count(|it| it.on_reply(reply.as_ref().map_or(0, FetchedBlocks::size)));
            Ok(reply?)
        }
    }

    /// Sends a request to one log at once. It ignores kept logs, hides no aborted records, and reads no fragments.
    pub fn read_stored(
        &self,
        log: GroupId,
        request: ReadRequest,
    ) -> impl Future<Output = Result<Page, FetchError>> + Send + use<> {
        let reply = self.fetch_blocks(log, request);
        async move { Ok(Page::stored(log, request, reply.await?)) }
    }
}

impl Client {
    /// Like [`read_stored`](Self::read_stored), but it waits only for `wait` for the archive, and not at all
    /// for the repair of an object.
    #[doc(hidden)]
    pub async fn read_within(
        &self,
        log: GroupId,
        mut request: ReadRequest,
        wait: Duration,
    ) -> Result<Page, FetchError> {
        request.fails_fast = true;
        await_archive(wait, || self.read_stored(log, request)).await
    }
}

/// The state of compaction that a read has seen.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cleaned {
    /// The kept log's end when the manifest was read.
    pub(super) kept_end: u64,
    /// The main log's stable end after that. Records below it may have replaced those that were removed.
    pub(super) stable_end: u64,
}

impl Page {
    fn empty(log: GroupId, from: u64, bounds: Bounds) -> Self {
        Self {
            bounds,
            aborted: Vec::new(),
            log,
            mode: ReadMode::Committed,
            reader: 0,
            origin: None,
            from,
            stability: None,
            hidden: Hidden::default(),
            cleaned: None,
            reply: None,
            kept: Vec::new(),
            parts: OnceLock::new(),
        }
    }

    pub(super) fn stored(log: GroupId, request: ReadRequest, mut reply: FetchedBlocks) -> Self {
        let stability = reply.take_stability(request.isolation);
        let start = reply.first_offset.0;
        let end = reply.end_offset.0;
        // A trim can pass the start of an open transaction.
        let stable_end = stability.as_ref().map_or(end, |it| it.stable_end.max(start));
        Self {
            stability,
            mode: request.mode,
            reader: request.reader,
            reply: Some(reply),
            ..Self::empty(log, request.from, Bounds { start, stable_end, end })
        }
    }

    /// Records that compaction has kept.
    pub(super) fn kept(log: GroupId, from: u64, bounds: Bounds, kept: Vec<Records>) -> Self {
        Self { kept, ..Self::empty(log, from, bounds) }
    }

    /// If it has records that compaction has kept, it has no others. They need no validation.
    #[must_use]
    pub fn kept_records(&self) -> &[Records] {
        &self.kept
    }

    fn kept_messages(&self) -> impl Iterator<Item = StoredMessage> {
        self.kept.iter().flat_map(Records::messages)
    }

    /// Whether the log has had a transaction. Only a request with an isolation level learns that.
    #[must_use]
    pub fn has_transactions(&self) -> bool {
        self.stability.is_some()
    }

    pub(super) fn is_kept(&self) -> bool {
        self.reply.is_none()
    }

    /// The bytes of the reply, which any slice of it keeps in memory.
    #[must_use]
    pub fn reply_size(&self) -> usize {
        let size = |it: &FetchedBlocks| it.size() + it.body.as_ref().map_or(0, Bytes::len);
        self.reply.as_ref().map_or(0, size)
    }

    /// Set if it holds the stub of a large append, whose records need [`Client::complete`].
    #[must_use]
    pub fn fragments(&self) -> Option<Fragments> {
        self.reply.as_ref()?.fragments()
    }

    pub(super) fn extent(&self) -> Option<Extent> {
        self.reply.as_ref()?.extent()
    }

    pub(super) fn round_trip(&self) -> Nanos {
        self.reply.as_ref().map_or(Nanos(0), |it| it.round_trip)
    }

    /// Makes a stored page the answer for another offset of its extent.
    pub(super) fn starting_at(self, from: u64) -> Self {
        let parts = OnceLock::new();
        Self { from, parts, ..self }
    }

    pub(super) fn set_body(&mut self, body: Bytes) {
        self.reply.as_mut().expect("it has a stub").body = Some(body);
        self.parts = OnceLock::new();
    }

    /// Passes the reply to a method that validates it. Kept records have none.
    fn validate<'a, T: Default>(
        &'a self,
        read: impl FnOnce(&'a FetchedBlocks, GroupId, Offset) -> Result<T, BadBlocks>,
    ) -> Result<T, BadBlocks> {
        let Some(reply) = &self.reply else {
            return Ok(T::default());
        };
        #[cfg(test)]
        super::tests::count(|it| it.validated_size += self.reply_size());
        read(reply, self.log, Offset(self.from))
    }

    /// The blocks as they are stored, from the one that holds the first record.
    pub fn blocks(&self) -> Result<Vec<Block<'_>>, FetchError> {
        self.validate(FetchedBlocks::checked).map_err(FetchError::BadBlocks)
    }

    /// Native records, markers and stored Kafka batches, also aborted ones. Later calls cost nothing.
    pub fn parts(&self) -> Result<&[Part], FetchError> {
        let parts = self.parts.get_or_init(|| match self.kept.is_empty() {
            true => self.validate(FetchedBlocks::parts),
            false => Ok(vec![Part::Messages(self.kept_messages().collect())]),
        });
        parts.as_deref().map_err(|it| FetchError::BadBlocks(*it))
    }

    /// Moves out the [parts](Self::parts), or else the [kept records](Self::kept_records).
    pub fn take_contents(&mut self) -> Result<(Vec<Part>, Vec<Records>), FetchError> {
        if !self.kept.is_empty() {
            return Ok((Vec::new(), std::mem::take(&mut self.kept)));
        }
        let parts = self.parts.take().unwrap_or_else(|| self.validate(FetchedBlocks::parts));
        Ok((parts.map_err(FetchError::BadBlocks)?, Vec::new()))
    }

    /// The joined fragments of a large append, to which its parts refer.
    #[must_use]
    pub fn body(&self) -> Option<&Bytes> {
        self.reply.as_ref()?.body.as_ref()
    }

    /// Who wrote the records. The same pass finds the parts, so that they need no second validation.
    pub(super) fn outline(&mut self) -> Result<Outline, FetchError> {
        let found = self.validate(FetchedBlocks::outlined_parts);
        let (outline, parts) = found.map_err(FetchError::BadBlocks)?;
        if let Some(parts) = parts {
            self.parts = Ok(parts).into();
        }
        Ok(outline)
    }

    /// The visible records, and the offset at which the next read continues. That can advance although there
    /// are none. Of compressed records, it returns about the first 16 MiB.
    pub fn decode<T: Decode>(mut self) -> Result<(Vec<T>, u64), FetchError> {
        self.take_records()
    }

    /// As [`decode`](Self::decode), but leaves the page for [`block_at`](Self::block_at).
    pub(super) fn take_records<T: Decode>(&mut self) -> Result<(Vec<T>, u64), FetchError> {
        let records = match self.parts.take() {
            Some(parts) => parts.map(|parts| {
                let messages = Part::decode_all(parts, self.from).into_iter();
                messages.map(T::from_message).collect()
            }),
            None if self.is_kept() => Ok(self.kept_messages().map(T::from_message).collect()),
            None => self.validate(T::from_reply),
        };
        let mut records = records.map_err(FetchError::BadBlocks)?;
        #[cfg(test)]
        super::tests::count(|it| it.decoded += records.len());
        let next = records.last().map_or(self.from, |it| it.offset() + 1);
        if self.stability.is_some() {
            records.retain(|it| !self.hidden.contains(it.offset()));
        }
        Ok((records, next))
    }

    /// The first block with a record at or after `offset`. It reads only headers.
    pub(super) fn block_at(&self, offset: u64) -> Option<BlockMark> {
        self.reply.as_ref()?.marks(Offset(offset)).next()
    }

    /// The offsets of the first block, and whether the log may have reached `time` by its end.
    pub(super) fn reaches(&self, time: i64) -> Result<Option<(Range<u64>, bool)>, FetchError> {
        let reached = self.validate(|reply, log, from| reply.reaches(log, from, time));
        reached.map_err(FetchError::BadBlocks)
    }

    pub(super) fn time_index(&self, end: u64) -> Option<TimeIndex> {
        self.reply.as_ref()?.time_index(self.log, end)
    }

    /// Continues a receipt's search for its records. Returns whether the search has ended.
    pub(super) fn search(
        &self,
        receipt: &mut Receipt,
        found: &mut Resolution,
    ) -> Result<bool, FetchError> {
        self.validate(|reply, _, _| receipt.search(reply, found)).map_err(FetchError::BadBlocks)
    }
}

/// A read that outlives a cancelled call. The lock only makes it `Sync`.
pub(super) struct PendingPage(Mutex<BoxFuture<'static, Result<Page, FetchError>>>);

impl PendingPage {
    pub(super) fn new(
        read: impl Future<Output = Result<Page, FetchError>> + Send + 'static,
    ) -> Self {
        Self(Mutex::new(Box::pin(read)))
    }
}

impl Future for PendingPage {
    type Output = Result<Page, FetchError>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        lock(&self.0).as_mut().poll(cx)
    }
}

impl fmt::Debug for PendingPage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PendingPage")
    }
}
