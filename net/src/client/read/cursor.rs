//! Moves through a log, across leader changes.
//!
//! Each page must continue the checksum chain of the one before. That detects a log that was
//! restored from a backup, even if it has grown past the reader's position since. Where blocks without
//! records lie between two pages, as after an election, the last block is read again and compared.

use std::time::Duration;

use ringwood_core::client::{BlockMark, Isolation};
use ringwood_core::id::GroupId;
use ringwood_core::limits::FETCH_SIZE_MAX;

use super::bounds::PAST_END;
use super::page::PendingPage;
use super::range::Range;
use super::{Decode, Page, Pages, ReadRequest};
use crate::client::{Client, FetchError, ReadMode};

/// How long one fetch waits at the log's end. Bounds how late a leader that has frozen while
/// nothing was appended is noticed.
const WAIT: Duration = Duration::from_millis(500);

/// Pause before a fetch is retried after a transient error.
const RETRY: Duration = Duration::from_millis(10);

/// A cursor expects at least this many stored bytes per record.
const RECORD_SIZE_MIN: u64 = 2 << 10;

/// A position in a log. All reads are cancel safe, and an error leaves the position unchanged.
#[doc(hidden)]
#[derive(Debug)]
pub struct Cursor {
    pub(super) client: Client,
    log: String,
    /// Fixed once known: a log that is deleted and created again is another log.
    id: Option<GroupId>,
    reader: u16,
    pub(super) isolation: Isolation,
    pub(in crate::client) mode: ReadMode,
    pub(super) range: Range,
    /// Offset of the next record to be fetched.
    from: u64,
    /// The highest committed end offset reported so far.
    end_offset: u64,
    /// The block that holds the record before `from`, if it could be read.
    last_block: Option<BlockMark>,
    /// The stored bytes per offset in the latest page.
    record_size: u64,
    step: Step,
    /// The outstanding request of `step`.
    pending: Option<PendingPage>,
    /// Later requests, once the cursor has moved through a backlog.
    ahead: Option<Box<Pages>>,
}

/// What the next request is for.
#[derive(Debug)]
enum Step {
    /// The first records, without waiting for any.
    Start,
    /// `last_block`, for a cursor that starts at the log's end.
    Anchor,
    /// The next records.
    Follow,
    /// `last_block` again: if it is unchanged, this page is delivered.
    Verify(Box<Page>),
    /// The log's end, confirmed by a majority. A new leader may not know the commit index yet.
    ConfirmEnd,
}

impl Client {
    /// A cursor at an offset. It sends no request, and so knows of no records to [read](Cursor::read).
    #[doc(hidden)]
    #[must_use]
    pub fn cursor(&self, log: &str, from: u64, isolation: Isolation) -> Cursor {
        Cursor {
            client: self.clone(),
            log: log.to_owned(),
            id: self.group(log),
            reader: self.new_reader(),
            isolation,
            mode: ReadMode::Committed,
            range: Range::empty(from),
            from,
            end_offset: 0,
            last_block: None,
            record_size: RECORD_SIZE_MIN,
            step: Step::Start,
            pending: None,
            ahead: None,
        }
    }
}

impl Cursor {
    #[must_use]
    pub fn log(&self) -> &str {
        &self.log
    }

    /// Offset of the record that comes next.
    #[must_use]
    pub fn offset(&self) -> u64 {
        self.from
    }

    pub(super) fn id(&mut self) -> Result<GroupId, FetchError> {
        self.id = self.id.or_else(|| self.client.group(&self.log));
        self.id.ok_or(FetchError::UnknownLog)
    }

    fn is_local(&self) -> bool {
        self.mode == ReadMode::AnyReplica
    }

    pub(super) fn is_reading_ahead(&self) -> bool {
        self.pending.is_some() || self.ahead.as_ref().is_some_and(|it| !it.is_empty())
    }

    /// Moves to an offset, and starts a new checksum chain there.
    pub(super) fn seek(&mut self, from: u64) {
        (self.from, self.last_block) = (from, None);
        (self.step, self.pending, self.ahead) = (Step::Start, None, None);
    }

    /// Waits for the next records, through any outage.
    pub async fn follow<T: Decode>(&mut self) -> Result<Vec<T>, FetchError> {
        loop {
            match self.advance().await? {
                records if records.is_empty() => {}
                records => return Ok(records),
            }
        }
    }

    /// Like `follow`, but it also returns after offsets without a record.
    pub(in crate::client) async fn advance<T: Decode>(&mut self) -> Result<Vec<T>, FetchError> {
        let from = self.from;
        loop {
            let error = match self.step().await {
                Ok(records) if records.is_empty() && self.from == from => {
                    // The replica is behind this cursor.
                    if self.is_local() && matches!(self.step, Step::ConfirmEnd) {
                        tokio::time::sleep(RETRY).await;
                    }
                    continue;
                }
                Ok(records) => return Ok(records),
                Err(error) => error,
            };
            let error = match error {
                FetchError::Unreachable => self.client.why_unreachable().await,
                error => error,
            };
            if !error.is_retryable() {
                return Err(error);
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Reads one page. There may be no records, and retryable errors are returned.
    pub async fn step<T: Decode>(&mut self) -> Result<Vec<T>, FetchError> {
        if self.pending.is_none() {
            self.pending = self.take_ahead().await;
        }
        if self.pending.is_none() {
            self.ask()?;
        }
        let answer = self.pending.as_mut().expect("it has asked").await;
        self.pending = None;
        let result = match answer {
            answer @ Err(FetchError::Unavailable) if self.is_optional() => self.on_answer(answer),
            Err(error) if error.is_retryable() => Err(error),
            answer => self.on_answer(answer),
        };
        match result {
            Ok(Some(page)) => self.deliver(page),
            Ok(None) => Ok(Vec::new()),
            Err(FetchError::Trimmed { first_offset })
                if self.range.skips_trimmed && first_offset < self.range.limit(self.from) =>
            {
                self.range.start = first_offset;
                self.seek(first_offset);
                Ok(Vec::new())
            }
            Err(error) => Err(error),
        }
    }

    /// Completes the next page, if it was fetched ahead.
    async fn take_ahead(&mut self) -> Option<PendingPage> {
        let ahead = self.ahead.as_mut().filter(|_| matches!(self.step, Step::Follow))?;
        let mut page = ahead.take(self.from).await?;
        let request = ReadRequest { from: self.from, ..ahead.request };
        page.origin = page.fragments().map(|_| Box::new((self.log.clone(), request)));
        let client = self.client.clone();
        Some(PendingPage::new(async move {
            client.complete(client.isolate(page, request).await?).await
        }))
    }

    /// Returns the page that is to be delivered.
    fn on_answer(&mut self, answer: Result<Page, FetchError>) -> Result<Option<Page>, FetchError> {
        use FetchError::{BeyondEnd, Damaged, Trimmed, Unavailable};
        if let Ok(page) = &answer
            && let Some(cleaned) = page.cleaned
        {
            // A run since the cursor was opened may have replaced records of its range with later ones.
            if self.range.kept_end.replace(cleaned.kept_end) != Some(cleaned.kept_end) {
                self.range.extend(cleaned.stable_end);
            }
            // Kept records are outside the checksum chain, so the main log's is picked up again afterwards.
            self.seek(page.from);
            if page.is_kept() {
                return answer.map(Some);
            }
        }
        let rewound = Err(FetchError::Rewound { offset: self.from });
        match (std::mem::replace(&mut self.step, Step::Follow), answer) {
            (Step::Start, Ok(page)) if page.block_at(self.from).is_none() && self.from > 0 => {
                page.parts()?;
                self.end_offset = self.end_offset.max(page.bounds.end);
                self.step = Step::Anchor;
            }
            (Step::Start | Step::Follow, Ok(page)) => match self.is_continued_by(&page) {
                Some(true) => return Ok(Some(page)),
                Some(false) | None => self.step = Step::Verify(Box::new(page)),
            },
            (Step::Start | Step::Follow, Err(BeyondEnd { .. })) => self.step = Step::ConfirmEnd,
            (Step::Verify(_), Err(BeyondEnd { .. })) if self.is_local() => {
                self.step = Step::ConfirmEnd
            }
            (Step::Anchor, Ok(page)) => self.last_block = first_block(&page).unwrap_or(None),
            (Step::Anchor, Err(_)) | (Step::ConfirmEnd, Ok(_)) => {}
            (Step::Verify(page), Ok(again)) => {
                return match first_block(&again)? == self.last_block {
                    true => Ok(Some(*page)),
                    false => rewound,
                };
            }
            // The last block cannot be read again, and nothing contradicts the page.
            (Step::Verify(page), Err(Trimmed { .. } | Damaged | Unavailable))
                if self.is_continued_by(&page).is_none() =>
            {
                return Ok(Some(*page));
            }
            (Step::Verify(_), Err(BeyondEnd { .. } | Trimmed { .. } | Damaged)) => return rewound,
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
        Ok(None)
    }

    /// Whether the cursor can go on without the result of its step.
    fn is_optional(&self) -> bool {
        match &self.step {
            Step::Verify(page) => self.is_continued_by(page).is_none(),
            step => matches!(step, Step::Anchor),
        }
    }

    fn is_continued_by(&self, page: &Page) -> Option<bool> {
        match (page.block_at(self.from), self.last_block) {
            (Some(next), Some(last)) => next.continues(&last),
            _ => Some(true),
        }
    }

    fn deliver<T: Decode>(&mut self, mut page: Page) -> Result<Vec<T>, FetchError> {
        if let Some(extent) = page.extent().filter(|extent| !extent.offsets.is_empty()) {
            self.record_size = extent.size.div_ceil(extent.offsets.end - extent.offsets.start);
        }
        let (records, next) = page.take_records()?;
        self.range.skips_trimmed &= records.is_empty();
        // Compressed blocks may be decoded only in part.
        if next > self.from {
            (self.from, self.last_block) = (next, page.block_at(next - 1));
        }
        if !page.is_kept() {
            self.end_offset = self.end_offset.max(page.bounds.end);
            self.read_ahead(&page)?;
        }
        Ok(records)
    }

    /// Fetches more while the caller handles the records of this page.
    fn read_ahead(&mut self, page: &Page) -> Result<(), FetchError> {
        let end = self.end_offset.min(self.range.limit(page.from));
        if self.from >= end || self.client.handle.read_ahead_size < FETCH_SIZE_MAX as usize {
            self.ahead = None;
            return Ok(());
        }
        let ahead = self.ahead.get_or_insert_with(|| {
            let mut pages = self.client.pages(page.log, self.isolation);
            (pages.request.mode, pages.request.reader) = (self.mode, self.reader);
            Box::new(pages)
        });
        ahead.on_page(page, Some(self.from), end);
        if ahead.is_empty() { self.ask() } else { Ok(()) }
    }

    /// Twice the expected size of the rest of the range. A fetch returns at least one block, however small this is.
    fn fetch_size(&self) -> u32 {
        let count = self.range.limit(self.from) - self.from;
        let size = count.saturating_mul(2 * self.record_size.max(RECORD_SIZE_MIN));
        size.clamp(1, FETCH_SIZE_MAX.into()) as u32
    }

    fn ask(&mut self) -> Result<(), FetchError> {
        let (id, client) = (self.id()?, &self.client);
        let records = |wait| ReadRequest {
            fails_fast: false,
            is_strict: false,
            borrows: false,
            reader: self.reader,
            from: self.from,
            size_max: self.fetch_size(),
            wait,
            mode: self.mode,
            isolation: self.isolation,
        };
        let read = |wait| PendingPage::new(client.read_page(&self.log, id, records(wait)));
        let check = |request| {
            let reader = self.reader;
            PendingPage::new(client.read_stored(id, ReadRequest { reader, ..request }))
        };
        self.pending = Some(match self.step {
            Step::Start => read(Duration::ZERO),
            Step::Follow => read(WAIT),
            Step::Anchor | Step::Verify(_) => {
                let mut request = ReadRequest::new(self.from - 1, 1);
                // A reader of records on the disks does not wait for the archive.
                request.fails_fast = self.is_optional();
                if self.is_local() {
                    request.mode = self.mode;
                }
                check(request)
            }
            Step::ConfirmEnd => check(ReadRequest::new(PAST_END, 1)),
        });
        Ok(())
    }
}

fn first_block(page: &Page) -> Result<Option<BlockMark>, FetchError> {
    page.blocks().map(|_| page.block_at(page.from))
}
