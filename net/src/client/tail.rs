//! Follows a log continuously, across leader changes.
//!
//! Each batch must continue the checksum chain of the one before. That detects a log that was
//! restored from a backup, even if it has grown past the reader's position since. Where blocks without
//! records lie between two batches, as after an election, the last block is read again and compared.

use std::collections::VecDeque;
use std::time::Duration;

use ringwood_core::client::{BlockMark, Hidden, Isolation};
use ringwood_core::frame::code::ReadMode;
use ringwood_core::id::GroupId;
use ringwood_core::id::Offset;
use ringwood_core::limits::FETCH_SIZE_MAX;

use super::StoredMessage;
use super::compacted::{Below, Compacted, record_of};
use super::{Client, FetchError, Fetched, PendingFetch, Record};

/// How long one fetch waits at the log's end. Bounds how late a leader that has frozen while
/// nothing was appended is noticed.
const WAIT: Duration = Duration::from_millis(500);

/// Pause before a fetch is retried after a transient error.
const RETRY: Duration = Duration::from_millis(10);

/// Reads a log's records in order as they are committed, across leader changes.
#[derive(Debug)]
pub struct Tail {
    client: Client,
    log: String,
    /// Fixed once known: a log that is deleted and created again is another log.
    group: Option<GroupId>,
    isolation: Isolation,
    /// Offset of the next record to be fetched.
    from: u64,
    /// The highest committed end offset reported so far.
    end_offset: u64,
    fetched: VecDeque<Record>,
    /// The blocks that those records came from.
    blocks: Option<ringwood_core::client::Fetched>,
    /// In place of `blocks`: those records, if they came from a kept log.
    kept: Vec<StoredMessage>,
    /// See [`cleaned_end`](Self::cleaned_end).
    cleaned_end: u64,
    /// The block that holds the record before `from`, if it could be read.
    last_block: Option<BlockMark>,
    step: Step,
    /// The outstanding request of `step`.
    request: Option<PendingFetch>,
}

/// What the next request is for.
#[derive(Debug)]
enum Step {
    /// The first records, without waiting for any.
    Start,
    /// `last_block`, for a tail that starts at the log's end.
    Anchor,
    /// The next records.
    Follow,
    /// `last_block` again: if it is unchanged, this batch is delivered.
    Verify(Batch),
    /// The log's end, confirmed by a majority. A new leader may not know the commit index yet.
    ConfirmEnd,
    /// The records of a compacted log below this first offset of its main log.
    Kept(u64),
}

#[derive(Debug)]
struct Batch {
    blocks: ringwood_core::client::Fetched,
    fetched: Fetched,
    hidden: Hidden,
    first_block: Option<BlockMark>,
    last_block: Option<BlockMark>,
}

impl Tail {
    pub(super) fn new(client: Client, log: String, from: u64) -> Self {
        Self {
            group: client.group(&log),
            client,
            log,
            isolation: Isolation::None,
            from,
            end_offset: 0,
            fetched: VecDeque::new(),
            blocks: None,
            kept: Vec::new(),
            cleaned_end: 0,
            last_block: None,
            step: Step::Start,
            request: None,
        }
    }

    /// Reads only the records that are outside Kafka transactions or in committed ones. Their offsets have
    /// gaps. Call it before the first read.
    #[must_use]
    pub fn committed_only(mut self) -> Self {
        self.isolation = Isolation::Committed;
        self
    }

    /// Offset of the record that comes next.
    #[must_use]
    pub fn offset(&self) -> u64 {
        self.fetched.front().map_or(self.from, |next| next.offset)
    }

    /// The offset up to which records may have replaced those that compaction had removed from what was
    /// read. A reader that stops earlier may miss keys.
    #[doc(hidden)]
    #[must_use]
    pub fn cleaned_end(&self) -> u64 {
        self.cleaned_end
    }

    /// Whether a request is outstanding between two reads.
    pub(super) fn is_reading_ahead(&self) -> bool {
        self.request.is_some()
    }

    /// Waits for the next committed record, retrying transient errors. Cancel safe.
    ///
    /// # Errors
    /// An unknown log, an offset out of range, corruption, a log that has gone backwards, another
    /// cluster, or a closed client. The position is unchanged, so the call can be repeated.
    pub async fn next(&mut self) -> Result<Record, FetchError> {
        loop {
            if let Some(record) = self.fetched.pop_front() {
                return Ok(record);
            }
            self.fetch().await?;
        }
    }

    /// Waits for the next non-empty batch of records. Cancel safe.
    ///
    /// # Errors
    /// As for [`next`](Self::next).
    pub async fn next_batch(&mut self) -> Result<Vec<Record>, FetchError> {
        while self.fetched.is_empty() {
            self.fetch().await?;
        }
        Ok(std::mem::take(&mut self.fetched).into())
    }

    /// Like [`next_batch`](Self::next_batch), with each record's attributes and term.
    ///
    /// # Errors
    /// As for [`next`](Self::next).
    pub async fn next_messages(&mut self) -> Result<Vec<StoredMessage>, FetchError> {
        let records = self.next_batch().await?;
        Ok(self.messages_of(&records))
    }

    /// Returns `records` with their attributes. They must be from the last batch.
    #[doc(hidden)]
    #[must_use]
    pub fn messages_of(&self, records: &[Record]) -> Vec<StoredMessage> {
        if self.blocks.is_none() {
            let from = records.first().map_or(0, |it| it.offset);
            let kept = self.kept.iter().skip_while(|it| it.offset < from);
            return kept.take(records.len()).cloned().collect();
        }
        let (Some(blocks), Some(group), Some(first)) = (&self.blocks, self.group, records.first())
        else {
            return Vec::new();
        };
        let mut messages = blocks
            .messages(group, Offset(first.offset))
            .expect("the blocks were validated");
        let mut offsets = records.iter().map(|it| it.offset).peekable();
        messages.retain(|it| offsets.next_if_eq(&it.offset).is_some());
        messages
    }

    /// As [`next_batch`](Self::next_batch), but makes at most one request: the batch may be empty,
    /// and retryable errors are returned.
    #[doc(hidden)]
    pub async fn try_next_batch(&mut self) -> Result<Vec<Record>, FetchError> {
        if self.fetched.is_empty() {
            self.advance().await?;
        }
        Ok(std::mem::take(&mut self.fetched).into())
    }

    /// Makes one request, and pauses after a retryable error.
    async fn fetch(&mut self) -> Result<(), FetchError> {
        let mut result = self.advance().await;
        if result == Err(FetchError::Unreachable) {
            result = Err(self.client.why_unreachable().await);
        }
        match result {
            Err(error) if error.is_retryable() => {
                tokio::time::sleep(RETRY).await;
                Ok(())
            }
            result => result,
        }
    }

    fn compacted(&self) -> Option<Compacted> {
        (self.client.compacted(&self.log)).filter(|it| it.is_of(self.group))
    }

    /// Kept records are outside the checksum chain, so the main log's is picked up again afterwards.
    async fn read_kept(&mut self, first_offset: u64) -> Result<(), FetchError> {
        self.step = Step::Start;
        let compacted = self.compacted().ok_or(FetchError::UnknownLog)?;
        match compacted
            .below(first_offset, self.from, FETCH_SIZE_MAX)
            .await?
        {
            Below::Records(read) => {
                (self.from, self.cleaned_end) = (read.next_offset, read.stable_end);
                self.fetched = read.messages.iter().map(record_of).collect();
                (self.blocks, self.kept) = (None, read.messages);
            }
            Below::Resume(at) => {
                self.cleaned_end = compacted.latest_offsets().await?.stable_end;
                self.from = at;
            }
        }
        self.last_block = None;
        Ok(())
    }

    async fn advance(&mut self) -> Result<(), FetchError> {
        if let Step::Kept(first_offset) = self.step {
            return Box::pin(self.read_kept(first_offset)).await;
        }
        if self.request.is_none() {
            self.request = Some(self.ask()?);
        }
        let request = self.request.as_mut().expect("a request is outstanding");
        let blocks = request.blocks().await;
        // If the search for aborted transactions is cancelled, the request is made again.
        let request = self.request.take().expect("a request is outstanding");
        let client = &self.client;
        let batch = async {
            let blocks = blocks?;
            let fetched = request.decode(&blocks)?;
            // Compressed blocks may be decoded only in part.
            let last = fetched.records.last().map(|it| Offset(it.offset));
            Ok::<_, FetchError>(Batch {
                fetched,
                hidden: client.hidden(&request, &blocks).await?,
                first_block: blocks.marks(request.from).next(),
                last_block: last.and_then(|last| blocks.marks(last).next()),
                blocks: blocks.clone(),
            })
        };
        let answer = batch.await;
        match answer {
            Err(error) if error.is_retryable() => Err(error),
            answer => self.on_answer(answer),
        }
    }

    fn on_answer(&mut self, answer: Result<Batch, FetchError>) -> Result<(), FetchError> {
        use FetchError::{BeyondEnd, Damaged, Trimmed};
        let rewound = Err(FetchError::Rewound { offset: self.from });
        match (std::mem::replace(&mut self.step, Step::Follow), answer) {
            (Step::Start, Ok(batch)) if batch.first_block.is_none() && self.from > 0 => {
                self.end_offset = self.end_offset.max(batch.fetched.end_offset);
                self.step = Step::Anchor;
            }
            (Step::Start | Step::Follow, Ok(batch)) => match self.is_continued_by(&batch) {
                Some(true) => self.deliver(batch)?,
                Some(false) | None => self.step = Step::Verify(batch),
            },
            (Step::Start | Step::Follow, Err(BeyondEnd { .. })) => self.step = Step::ConfirmEnd,
            (Step::Start | Step::Follow, Err(Trimmed { first_offset }))
                if self.compacted().is_some() =>
            {
                self.step = Step::Kept(first_offset);
            }
            (Step::Anchor, Ok(batch)) => self.last_block = batch.first_block,
            (Step::Anchor, Err(_)) | (Step::ConfirmEnd | Step::Kept(_), Ok(_)) => {}
            (Step::Verify(batch), Ok(again)) if again.first_block == self.last_block => {
                self.deliver(batch)?;
            }
            // The last block cannot be read again, and nothing contradicts the batch.
            (Step::Verify(batch), Err(Trimmed { .. } | Damaged))
                if self.is_continued_by(&batch).is_none() =>
            {
                self.deliver(batch)?
            }
            (Step::Verify(_), Ok(_) | Err(BeyondEnd { .. } | Trimmed { .. } | Damaged)) => {
                return rewound;
            }
            (Step::ConfirmEnd, Err(BeyondEnd { end_offset })) if self.from <= end_offset => {
                if self.last_block.is_none() {
                    self.step = Step::Start;
                }
            }
            (Step::ConfirmEnd, Err(BeyondEnd { .. })) if self.from <= self.end_offset => {
                return rewound;
            }
            (_, Err(error)) => return Err(error),
        }
        Ok(())
    }

    fn is_continued_by(&self, batch: &Batch) -> Option<bool> {
        match (batch.first_block, self.last_block) {
            (Some(next), Some(last)) => next.continues(&last),
            _ => Some(true),
        }
    }

    fn deliver(&mut self, batch: Batch) -> Result<(), FetchError> {
        self.end_offset = self.end_offset.max(batch.fetched.end_offset);
        if let Some(last) = batch.fetched.records.last() {
            self.from = last.offset + 1;
            self.last_block = batch.last_block;
        }
        assert!(self.fetched.is_empty(), "the last batch was handed out");
        self.fetched = batch.fetched.records.into();
        self.fetched.retain(|it| !batch.hidden.contains(it.offset));
        (self.blocks, self.kept) = (Some(batch.blocks), Vec::new());
        // Read ahead while the caller handles this batch.
        if self.from < self.end_offset {
            self.request = Some(self.ask()?);
        }
        Ok(())
    }

    fn ask(&mut self) -> Result<PendingFetch, FetchError> {
        use ReadMode::{Committed, Linearizable};
        let (from, size_max, wait, mode) = match self.step {
            Step::Start | Step::Kept(_) => (self.from, FETCH_SIZE_MAX, Duration::ZERO, Committed),
            Step::Follow => (self.from, FETCH_SIZE_MAX, WAIT, Committed),
            Step::Anchor | Step::Verify(_) => (self.from - 1, 1, Duration::ZERO, Linearizable),
            Step::ConfirmEnd => (u64::MAX, 0, Duration::ZERO, Linearizable),
        };
        self.group = self.group.or_else(|| self.client.group(&self.log));
        let isolation = match self.step {
            Step::Start | Step::Follow => self.isolation,
            _ => Isolation::None,
        };
        self.client
            .start_isolated(self.group, from, size_max, wait, mode, isolation)
    }
}
