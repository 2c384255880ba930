//! Pipelines records into one log. The client handles batching and retries.

pub mod options;
pub mod tally;

use std::collections::VecDeque;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use ringwood_core::client::check_batch;
use ringwood_core::limits::{APPEND_RECORD_COUNT_MAX, LARGE_RECORD_SIZE_MAX, RECORD_SIZE_MAX};
use ringwood_net::client::{AppendError, Durability, Message};
use ringwood_net::client::{Client, Outcome, Pending};
use tokio::io::Stdin;
use tokio::time::{Instant, sleep_until};

use super::failure::{append_failure, source_failure};
use crate::cli::exit::Failure;
use crate::cli::signals::Stop;
use crate::records::{Generated, LineError, Lines};
use options::Options;
use tally::Tally;

/// How long an interrupted run waits for pending records before counting them as unknown.
const GRACE: Duration = Duration::from_secs(1);

/// Limits the number of pending records; the client limits their size.
const PENDING_COUNT_MAX: usize = 16_384;

/// Appends until the source ends, a record fails or a signal arrives. The source starts after `skip` records.
pub fn append<'a>(
    client: &'a Client,
    log: &'a str,
    options: &'a Options,
    source: Source,
    skip: u64,
    stop: &'a mut Stop,
) -> LocalBoxFuture<'a, (Tally, Ending)> {
    Box::pin(async move {
        let client = &client.with_token(options.fence.unwrap_or(0));
        let appender = Appender::new(client, log, options, source, skip);
        match options.is_atomic() {
            true => appender.run_atomic(stop).await,
            false => appender.run(stop).await,
        }
    })
}

/// Fails where [`append`] would, and stores nothing. It checks the source only if it `reads`.
pub async fn check(
    client: &Client,
    log: &str,
    options: &Options,
    source: Source,
    reads: bool,
) -> Result<(), Failure> {
    let refused = |error| append_failure(&format!("cannot append to {log}"), error);
    // Token 0 changes nothing, and reads the current one.
    match client.fence(log, 0).await {
        Err(AppendError::StaleToken { current }) if options.fence >= Some(current) => {}
        result => result.map_err(refused)?,
    }
    let mut is_repeat = false;
    if let Some((producer, sequence)) = options.producer.zip(options.sequence) {
        let client = client.with_token(options.fence.unwrap_or(0));
        match client.next_sequence(log, producer, options.epoch).await {
            Ok(expected) if sequence > expected => {
                return Err(refused(AppendError::SequenceGap { expected }));
            }
            Err(AppendError::UnknownProducer) if sequence == 0 => {}
            expected => is_repeat = sequence < expected.map_err(refused)?,
        }
    }
    // A producer's repeated batch succeeds wherever the log ends.
    if let Some(end) = options.if_end.filter(|_| !is_repeat)
        && let Ok(end_offset) = client.end_offset(log).await
        && end != end_offset
    {
        return Err(refused(AppendError::EndMismatch { end_offset }));
    }
    let mut appender = Appender::new(client, log, options, source, 0);
    let size = if options.is_atomic() { usize::MAX } else { 1 };
    let invalid = |error| source_failure(&error, "nothing was stored");
    let mut has_more = reads;
    while has_more {
        let messages = appender.read_batch().await.map_err(invalid)?;
        for batch in messages.chunks(size) {
            check_batch(batch).map_err(refused)?;
        }
        // Generated records are all alike.
        has_more = !messages.is_empty() && matches!(appender.source, Source::Lines(_));
    }
    Ok(())
}

/// The log's limit for a record, if the cluster answers.
pub async fn record_size_max(client: &Client, log: &str) -> Option<u64> {
    let overview = client.overview().await.ok()?;
    let log = overview.logs.iter().find(|it| it.name == log)?;
    Some(log.max_record_size.unwrap_or(RECORD_SIZE_MAX as u64))
}

#[derive(Debug)]
pub enum Source {
    Lines(Lines<Stdin>),
    Generated(Generated),
}

/// The result of polling a source.
enum Ready {
    Record(Message),
    /// No record is buffered, but more may arrive.
    Wait,
    End,
}

impl Source {
    fn take_ready(&mut self) -> Result<Ready, LineError> {
        Ok(match self {
            Self::Lines(lines) => match lines.take_ready()? {
                Some(record) => Ready::Record(record),
                None if lines.is_ended() => Ready::End,
                None => Ready::Wait,
            },
            Self::Generated(generated) => {
                generated.next().map(Message::new).map_or(Ready::End, Ready::Record)
            }
        })
    }

    async fn fill(&mut self) -> Result<(), LineError> {
        match self {
            Self::Lines(lines) => lines.fill().await,
            Self::Generated(_) => Ok(()),
        }
    }
}

/// Why reading the source stopped.
#[derive(Debug)]
pub enum Ending {
    Done,
    /// A signal requested shutdown.
    Interrupted,
    /// The input is invalid or unreadable.
    Source(LineError),
    /// A record was refused, and later ones must not overtake it.
    Refused(AppendError),
    /// A record was stored below an earlier one, so the log has lost acknowledged records.
    Rewound,
}

struct Appender<'a> {
    client: &'a Client,
    log: &'a str,
    options: &'a Options,
    source: Source,
    /// The log's limit for a record, as far as it is known.
    size_max: u64,
    /// In input order, which is also completion order.
    pending: VecDeque<Pending>,
    tally: Tally,
    ending: Option<Ending>,
    /// After a signal, the deadline at which pending records count as unknown.
    give_up_at: Option<Instant>,
}

impl<'a> Appender<'a> {
    fn new(
        client: &'a Client,
        log: &'a str,
        options: &'a Options,
        source: Source,
        skip: u64,
    ) -> Self {
        Self {
            client,
            options,
            log,
            source,
            size_max: RECORD_SIZE_MAX as u64,
            pending: VecDeque::new(),
            tally: Tally::new(skip),
            ending: None,
            give_up_at: None,
        }
    }

    /// Appends until the source ends or an error occurs, then waits for pending records.
    async fn run(mut self, stop: &mut Stop) -> (Tally, Ending) {
        loop {
            let wants_more = self.feed(stop).await;
            assert!(self.pending.len() <= PENDING_COUNT_MAX, "too many records are pending");
            if self.pending.is_empty()
                && let Some(ending) = self.ending.take()
            {
                return (self.tally, ending);
            }
            let give_up_at = self.give_up_at;
            tokio::select! {
                biased;
                (outcome, error) = next_outcome(&mut self.pending), if !self.pending.is_empty() => {
                    self.record_outcome(outcome, error);
                }
                _ = stop.requested() => self.interrupt(),
                () = sleep_until_some(give_up_at) => {
                    self.tally.give_up(self.pending.len());
                    self.pending.clear();
                }
                filled = self.source.fill(), if wants_more => {
                    if let Err(error) = filled {
                        self.end(Ending::Source(error));
                    }
                }
            }
        }
    }

    /// Refuses a line above the log's limit, so that the error names it. Only a large one costs a request.
    async fn take_ready(&mut self) -> Result<Ready, LineError> {
        let ready = self.source.take_ready()?;
        if let (Ready::Record(record), Source::Lines(lines)) = (&ready, &self.source)
            && record.size() as u64 > self.size_max
            && let Some(size_max) = record_size_max(self.client, self.log).await
        {
            self.size_max = size_max;
            if record.size() as u64 > self.size_max {
                return Err(LineError::AboveLimit(lines.line(), self.size_max));
            }
        }
        Ok(ready)
    }

    /// Enqueues the buffered records. Returns true if more input is needed.
    async fn feed(&mut self, stop: &mut Stop) -> bool {
        while self.ending.is_none() && self.pending.len() < PENDING_COUNT_MAX {
            match self.take_ready().await {
                Ok(Ready::Record(record)) => tokio::select! {
                    biased;
                    // Waits while the client's queue is full.
                    pending = self.client.enqueue_message(self.log, self.options.add_attributes(record)) => {
                        self.pending.push_back(pending);
                    }
                    _ = stop.requested() => self.interrupt(),
                },
                Ok(Ready::Wait) => return true,
                Ok(Ready::End) => self.end(Ending::Done),
                Err(error) => self.end(Ending::Source(error)),
            }
        }
        false
    }

    /// Appends the whole source as one batch.
    async fn run_atomic(mut self, stop: &mut Stop) -> (Tally, Ending) {
        let messages = tokio::select! {
            messages = self.read_batch() => messages.map_err(Ending::Source),
            _ = stop.requested() => Err(Ending::Interrupted),
        };
        let messages = match messages {
            Ok(messages) => messages,
            Err(ending) => return (self.tally, ending),
        };
        let count = messages.len();
        let result = tokio::select! {
            result = self.client.append_batch(self.log, self.options.batch(messages)) => Some(result),
            _ = stop.requested() => None,
        };
        let (outcome, ending) = match result {
            Some(Ok(it)) => (
                Outcome::Committed {
                    offset: it.offset,
                    term: it.term,
                    durability: Durability::Quorum,
                },
                Ending::Done,
            ),
            Some(Err(AppendError::Unknown(receipt))) => {
                self.tally.record_receipt(receipt);
                (Outcome::Unknown, Ending::Done)
            }
            Some(Err(error)) => (error.outcome(), Ending::Refused(error)),
            None => (Outcome::Unknown, Ending::Interrupted),
        };
        (0..count as u64).for_each(|place| self.tally.record_outcome(outcome.further(place)));
        (self.tally, ending)
    }

    /// Reads the source to its end, or until the batch is certain to be refused as too large.
    async fn read_batch(&mut self) -> Result<Vec<Message>, LineError> {
        let (mut messages, mut size) = (Vec::new(), 0);
        while size <= LARGE_RECORD_SIZE_MAX && messages.len() <= APPEND_RECORD_COUNT_MAX {
            match self.take_ready().await? {
                Ready::Record(message) => {
                    size += message.size();
                    messages.push(self.options.add_attributes(message));
                }
                Ready::Wait => self.source.fill().await?,
                Ready::End => break,
            }
        }
        Ok(messages)
    }

    fn record_outcome(&mut self, outcome: Outcome, error: Option<AppendError>) {
        if self.tally.is_behind(outcome) {
            self.ending = Some(Ending::Rewound);
        }
        self.tally.record_outcome(outcome);
        match error {
            None => {}
            // Stop here: this record could still be stored after a later one.
            Some(AppendError::Unknown(receipt)) => {
                self.tally.record_receipt(receipt);
                self.end(Ending::Done);
            }
            Some(error) => self.end(Ending::Refused(error)),
        }
    }

    fn interrupt(&mut self) {
        self.end(Ending::Interrupted);
        self.give_up_at = Some(Instant::now() + GRACE);
    }

    /// Keeps the cause that lies earliest in the input. The source is read ahead, so a refusal that
    /// arrives after its end or its error concerns an earlier record.
    fn end(&mut self, ending: Ending) {
        if matches!(
            (&self.ending, &ending),
            (None | Some(Ending::Done), _) | (Some(Ending::Source(_)), Ending::Refused(_))
        ) {
            self.ending = Some(ending);
        }
    }
}

/// Sleeps until `instant`, or forever if it is `None`.
async fn sleep_until_some(instant: Option<Instant>) {
    match instant {
        Some(instant) => sleep_until(instant).await,
        None => std::future::pending().await,
    }
}

async fn next_outcome(pending: &mut VecDeque<Pending>) -> (Outcome, Option<AppendError>) {
    let outcome = pending.front_mut().expect("called only while a record is pending").await;
    (outcome, pending.pop_front().and_then(|it| it.error()))
}
