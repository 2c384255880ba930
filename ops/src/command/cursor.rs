//! Where a reader starts, and how it reads a log to its end or follows it.
//!
//! The end offset is read linearizably, so it includes every earlier acknowledged append. Records below
//! it are committed, so fetching them needs no quorum round.

use std::ops::Range;
use std::time::Duration;

use ringwood_net::client::{Client, FetchError, ReadMode, Record, Tail};

use crate::cli::exit::Failure;
use crate::cli::time::parse_time;
use crate::cli::units::parse_count;
use crate::cli::{output, refusal};
use crate::remote::connect;

/// A place in a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Start {
    Oldest,
    End,
    /// A reader fails if this offset is not in the log.
    Offset(u64),
    /// The nearest offset that is in the log.
    Near(u64),
    Time(i64),
    /// This many visible records before the end.
    Last(u64),
}

/// Parses `start`, `end`, an offset, or `-N`.
pub(super) fn parse_start(text: &str) -> Result<Start, String> {
    let start = match text.to_lowercase().as_str() {
        "start" | "beginning" | "earliest" => Ok(Start::Oldest),
        "end" | "latest" => Ok(Start::End),
        _ => match text.strip_prefix('-') {
            Some(count) => parse_count(count).map(Start::Last),
            None => parse_count(text).map(Start::Offset),
        },
    };
    start.map_err(|why| format!("{why}; or 'start' or 'end'"))
}

/// The flags that select records.
#[derive(Debug, clap::Args)]
pub(super) struct Selection {
    /// Offset of the first record, 'start' or 'end'; -N is --last N
    #[arg(long, alias = "offset", value_name = "OFFSET")]
    #[arg(allow_hyphen_values = true, value_parser = parse_start)]
    from: Option<Start>,
    /// Start at the first record whose timestamp is at least TIME: 2025-01-31T12:00:00Z, an age
    /// such as 15m, @SECONDS since 1970, or milliseconds
    #[arg(long, value_name = "TIME", conflicts_with = "from", value_parser = parse_time)]
    since: Option<i64>,
    /// Start N records before the end
    #[arg(long, value_name = "N", conflicts_with_all = ["from", "since"])]
    #[arg(value_parser = parse_count::<u64>)]
    last: Option<u64>,
    /// Stop after N records
    #[arg(long, value_name = "N", value_parser = parse_count::<u64>)]
    count: Option<u64>,
    /// Also print the records of open and aborted Kafka transactions, and their markers
    #[arg(long)]
    pub(super) uncommitted: bool,
}

impl Selection {
    pub(super) fn start(&self) -> Option<Start> {
        (self.from.or(self.since.map(Start::Time))).or(self.last.map(Start::Last))
    }

    pub(super) fn quota(&self) -> Quota {
        Quota(self.count.unwrap_or(u64::MAX))
    }
}

/// How many more records may be printed.
pub(super) struct Quota(u64);

impl Quota {
    pub(super) fn is_spent(&self) -> bool {
        self.0 == 0
    }

    /// The first of these records, as far as the quota lasts.
    pub(super) fn take<'a>(&mut self, records: &'a [Record]) -> &'a [Record] {
        let count = self.0.min(records.len() as u64);
        self.0 -= count;
        &records[..count as usize]
    }
}

/// A reader's position in one log.
pub(super) struct Cursor<'a> {
    client: &'a Client,
    pub(super) log: String,
    pub(super) tail: Tail,
    uncommitted: bool,
    /// `End` in place of a time that no record has reached.
    pub(super) start: Start,
    /// The offset at which `tail` began.
    from: u64,
    /// Where the visible records ended at the start. It is below `log_end` while a transaction is open.
    end: u64,
    log_end: u64,
    may_retry: bool,
}

impl<'a> Cursor<'a> {
    /// A cursor at offset 0, which knows of no records.
    pub(super) fn new(client: &'a Client, log: &str, start: Start, uncommitted: bool) -> Self {
        Self {
            client,
            log: log.into(),
            tail: tail(client, log, 0, uncommitted),
            uncommitted,
            start,
            from: 0,
            end: 0,
            log_end: 0,
            may_retry: false,
        }
    }

    pub(super) async fn open(
        client: &'a Client,
        log: &str,
        start: Start,
        uncommitted: bool,
    ) -> Result<Self, Failure> {
        let fault = |error| connect::fetch_failure(log, 0, error);
        // Before the ends are read, so that they include the record that is found.
        let start = match start {
            Start::Time(time) => {
                let found = client.offset_at_time(log, time).await.map_err(fault)?;
                found.map_or(Start::End, Start::Near)
            }
            start => start,
        };
        let (stable_end, log_end) = ends(client, log).await.map_err(fault)?;
        let end = if uncommitted { log_end } else { stable_end };
        let mut cursor = Self::new(client, log, start, uncommitted);
        (cursor.end, cursor.log_end) = (end, log_end);
        let from = match start {
            Start::Oldest => 0,
            Start::End | Start::Time(_) => end,
            Start::Offset(from) if from > log_end => {
                return Err(connect::beyond_end(log, from, log_end));
            }
            Start::Offset(from) | Start::Near(from) => from.min(log_end),
            Start::Last(count) => cursor.find_last(count).await?,
        };
        cursor.select(from..end);
        if from >= end {
            // Every user may see the end offset, so only a fetch shows a missing grant.
            let fetch = client.fetch(log, from, 0, Duration::ZERO, ReadMode::Committed);
            if let Err(error @ FetchError::Denied) = fetch.await {
                return Err(fault(error));
            }
        }
        Ok(cursor)
    }

    fn select(&mut self, range: Range<u64>) {
        self.tail = tail(self.client, &self.log, range.start, self.uncommitted);
        (self.from, self.end) = (range.start, range.end);
    }

    /// The offset from which `count` records are visible. Gaps, markers and aborted records show only to
    /// a reader, so this reads ever larger ranges backwards from the end.
    async fn find_last(&mut self, count: u64) -> Result<u64, Failure> {
        let first = self.client.start_offset(&self.log).await;
        let first = first.map_err(|error| self.failure(error))?;
        let (mut high, mut missing, mut width) = (self.end, count, count);
        while missing > 0 && high > first {
            if high - first <= missing {
                return Ok(first);
            }
            let low = high.saturating_sub(width).max(first);
            let (found, _) = self.skip(low..high, u64::MAX).await?;
            if found > missing {
                return Ok(self.skip(low..high, found - missing).await?.1);
            }
            (high, missing, width) = (low, missing - found, width.saturating_mul(2));
        }
        Ok(high)
    }

    /// Passes over at most `limit` records of a range. Returns their count, and the offset after them.
    async fn skip(&mut self, range: Range<u64>, limit: u64) -> Result<(u64, u64), Failure> {
        let (mut quota, mut next) = (Quota(limit), range.start);
        self.select(range);
        while !quota.is_spent()
            && let Some(records) = self.read().await?
        {
            next = quota.take(&records).last().map_or(next, |it| it.offset + 1);
        }
        Ok((limit - quota.0, next))
    }

    /// Whether it has read what the log held at the start.
    fn is_at_end(&self) -> bool {
        self.tail.offset() >= self.end
    }

    /// The next records, which may be none, until the end that the log had at the start.
    pub(super) async fn read(&mut self) -> Result<Option<Vec<Record>>, Failure> {
        if self.is_at_end() {
            return Ok(None);
        }
        let mut records = match self.tail.try_next_batch().await {
            Ok(records) => records,
            Err(error) if self.skips(error) => return Ok(Some(Vec::new())),
            // The read-ahead times out while stdout is full or the process is suspended. Only a
            // second failure says something about the cluster.
            Err(error) if error.is_retryable() && std::mem::take(&mut self.may_retry) => {
                return Ok(Some(Vec::new()));
            }
            Err(error) => {
                if error == FetchError::Unreachable {
                    refusal::require_admitted(self.client).await?;
                }
                return Err(self.failure(error));
            }
        };
        self.may_retry = true;
        if !matches!(self.start, Start::Last(_)) {
            self.end = self.end.max(self.tail.cleaned_end());
        }
        if records.is_empty() && !self.is_at_end() {
            let end = self.client.end_offset(&self.log).await;
            if end.map_err(|error| self.failure(error))? < self.end {
                return Err(self.failure(FetchError::Rewound { offset: self.end }));
            }
        }
        records.truncate(records.partition_point(|it| it.offset < self.end));
        // Let the client send the read-ahead before printing blocks this thread.
        tokio::task::yield_now().await;
        Ok(Some(records))
    }

    /// Like `read`, but keeps later records, and leaves any failure to `follow`.
    pub(super) async fn catch_up(&mut self) -> Option<Vec<Record>> {
        if self.is_at_end() {
            return None;
        }
        match self.tail.try_next_batch().await {
            Ok(records) => Some(records),
            Err(error) => self.skips(error).then(Vec::new),
        }
    }

    /// Waits for the next records, through any outage.
    pub(super) async fn follow(&mut self) -> Result<Vec<Record>, Failure> {
        loop {
            match self.tail.next_batch().await {
                Ok(records) => return Ok(records),
                Err(error) if self.skips(error) => {}
                Err(error) => {
                    if error == FetchError::Denied {
                        refusal::require_admitted(self.client).await?;
                    }
                    return Err(self.failure(error));
                }
            }
        }
    }

    /// Skips trimmed records, but only before the first is read; later that would leave a gap.
    fn skips(&mut self, error: FetchError) -> bool {
        let FetchError::Trimmed { first_offset } = error else {
            return false;
        };
        let may_skip =
            self.tail.offset() == self.from && !matches!(self.start, Start::Offset(_) | Start::End);
        if may_skip {
            self.select(first_offset..self.end);
        }
        may_skip
    }

    /// Says so if an open transaction has ended the reading early.
    pub(super) fn report_open_transaction(&self) {
        if self.end.max(self.from) < self.log_end {
            output::message(format_args!(
                "{}: a transaction is open from offset {}; --uncommitted prints the records after it",
                self.log, self.end
            ));
        }
    }

    fn failure(&self, error: FetchError) -> Failure {
        connect::fetch_failure(&self.log, self.from, error)
    }
}

fn tail(client: &Client, log: &str, from: u64, uncommitted: bool) -> Tail {
    match uncommitted {
        true => client.tail(log, from),
        false => client.tail(log, from).committed_only(),
    }
}

/// The offset of the oldest open transaction or else the log's end, and the log's end.
async fn ends(client: &Client, log: &str) -> Result<(u64, u64), FetchError> {
    let group = client.log_id(log).ok_or(FetchError::UnknownLog)?;
    let it = client.transactions(group).await?;
    Ok((it.stable_end, it.end_offset))
}
