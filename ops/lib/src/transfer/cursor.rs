//! The flags that select records, and a cursor whose errors are those of a command.

use futures_util::future::LocalBoxFuture;
use ringwood_core::client::Isolation;
use ringwood_net::client::{self, Client, FetchError, StoredMessage};

use crate::cli::exit::Failure;
use crate::cli::time::parse_time;
use crate::cli::units::parse_count;
use crate::cli::{output, refusal};
use crate::remote::connect;

pub use ringwood_net::client::Start;

/// Parses `start`, `end`, an offset, or `-N`.
pub fn parse_start(text: &str) -> Result<Start, String> {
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
pub struct Selection {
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
    pub uncommitted: bool,
}

impl Selection {
    pub fn start(&self) -> Option<Start> {
        self.from.or(self.since.map(Start::Time)).or(self.last.map(Start::Last))
    }

    pub fn quota(&self) -> Quota {
        Quota(self.count.unwrap_or(u64::MAX))
    }
}

/// How many more records may be printed.
pub struct Quota(u64);

impl Quota {
    pub fn is_spent(&self) -> bool {
        self.0 == 0
    }

    /// The first of these records, as far as the quota lasts.
    pub fn take<'a>(&mut self, records: &'a [StoredMessage]) -> &'a [StoredMessage] {
        let count = self.0.min(records.len() as u64);
        self.0 -= count;
        &records[..count as usize]
    }
}

/// A reader's position in one log.
pub struct Cursor<'a> {
    client: &'a Client,
    position: client::Cursor,
    /// `End` in place of a time that no record has reached.
    pub start: Start,
}

impl<'a> Cursor<'a> {
    /// A cursor at the oldest record, which can only follow.
    pub fn new(client: &'a Client, log: &str, uncommitted: bool) -> Self {
        Self {
            client,
            position: client.cursor(log, 0, isolation(uncommitted)).skipping_trimmed(),
            start: Start::Oldest,
        }
    }

    pub async fn open(
        client: &'a Client,
        log: &str,
        start: Start,
        uncommitted: bool,
    ) -> Result<Self, Failure> {
        let from = match start {
            Start::Offset(from) => from,
            _ => 0,
        };
        let fault = |error| connect::fetch_failure(log, from, error);
        let opened = client.open_cursor(log, start, isolation(uncommitted)).await;
        if matches!(opened, Err(FetchError::Unreachable)) {
            refusal::require_admitted(client).await?;
        }
        let (mut position, start) = opened.map_err(fault)?;
        position.check_grant().await.map_err(fault)?;
        Ok(Self { client, position, start })
    }

    pub fn log(&self) -> &str {
        self.position.log()
    }

    /// The next records, which may be none, until the end that the log had at the start.
    pub fn read(&mut self) -> LocalBoxFuture<'_, Result<Option<Vec<StoredMessage>>, Failure>> {
        Box::pin(async move {
            let result = self.position.read().await;
            if result == Err(FetchError::Unreachable) {
                refusal::require_admitted(self.client).await?;
            }
            // Let the client send the read-ahead before printing blocks this thread.
            tokio::task::yield_now().await;
            result.map_err(|error| self.failure(error))
        })
    }

    /// Like `read`, but keeps later records, and leaves any failure to `follow`.
    pub fn catch_up(&mut self) -> LocalBoxFuture<'_, Option<Vec<StoredMessage>>> {
        Box::pin(async move {
            match self.position.is_at_end() {
                true => None,
                false => self.position.step().await.ok(),
            }
        })
    }

    /// Waits for the next records, through any outage.
    pub fn follow(&mut self) -> LocalBoxFuture<'_, Result<Vec<StoredMessage>, Failure>> {
        Box::pin(async move {
            let result = self.position.follow().await;
            if result == Err(FetchError::Denied) {
                refusal::require_admitted(self.client).await?;
            }
            result.map_err(|error| self.failure(error))
        })
    }

    /// Says so if an open transaction has ended the reading early.
    pub fn report_open_transaction(&self) {
        if let Some(offset) = self.position.open_transaction() {
            output::message(format_args!(
                "{}: a transaction is open from offset {offset}; --uncommitted prints the records after it",
                self.log()
            ));
        }
    }

    fn failure(&self, error: FetchError) -> Failure {
        connect::fetch_failure(self.log(), self.position.start(), error)
    }
}

fn isolation(uncommitted: bool) -> Isolation {
    match uncommitted {
        true => Isolation::None,
        false => Isolation::Committed,
    }
}
