//! `append`: pipelines records into a log, and reports which are stored, refused or unknown. The
//! client handles batching and retries.

mod options;
mod tally;

use std::collections::VecDeque;
use std::io::IsTerminal;
use std::time::Duration;

use ringwood_core::limits::{APPEND_RECORD_COUNT_MAX, LARGE_RECORD_SIZE_MAX, RECORD_SIZE_MAX};
use ringwood_net::client::{AppendError, Durability, FetchError, Message};
use ringwood_net::client::{Client, Outcome, Pending};
use tokio::io::Stdin;
use tokio::time::{Instant, sleep_until};

use crate::cli::exit::{Exit, Failure};
use crate::cli::flags::{Global, parse_log_name};
use crate::cli::output::{self, Output};
use crate::cli::refusal;
use crate::cli::signals::Stop;
use crate::cli::units::{parse_count, parse_size, show_size};
use crate::command::append::options::Options;
use crate::command::fence::append_failure;
use crate::records::{Format, Generated, LineError, Lines};
use crate::remote::connect;
use tally::Tally;

/// How long an interrupted run waits for pending records before counting them as unknown.
const GRACE: Duration = Duration::from_secs(1);

/// Limits the number of pending records; the client limits their size.
const PENDING_COUNT_MAX: usize = 16_384;

/// Append each line of stdin as a record
///
/// Lines may contain any bytes. A record is acknowledged once a majority of nodes has it on disk.
/// Appends are pipelined, and automatic retries never create duplicates. Prints the first and last
/// offset when done.
///
/// The log always gets a prefix of the input: nothing is stored after a record that failed, and the
/// error names the --skip value that resumes. Records reported as unknown (exit 6) may be stored;
/// run the `log resolve` command in the error before you resume.
#[derive(Debug, clap::Args)]
#[command(
    verbatim_doc_comment,
    after_help = "\
Examples:
  seq 1000 | ringwood append log-0
  tail -F app.log | ringwood append log-0
  ringwood append log-0 --count 100000 --size 256
  ringwood append log-0 -o json <records.txt | jq -r .last
  ringwood append log-0 --skip 5000 <records.txt
  echo hello | ringwood append log-0 --fence 35 --if-end 1000
  echo hello | ringwood append log-0 --key user-7 --header source=web --timestamp now
  ringwood read log-0 -o json | ringwood append log-1 --input json"
)]
pub(crate) struct Args {
    /// Log to append to
    #[arg(value_parser = parse_log_name)]
    log: String,

    /// Generate N records instead of reading stdin
    #[arg(long, value_name = "N", value_parser = parse_count::<u64>)]
    count: Option<u64>,

    /// Size of each generated record, which starts with its sequence number
    #[arg(long, value_name = "SIZE", requires = "count", value_parser = parse_size)]
    #[arg(default_value = "256")]
    size: u64,

    /// Input format: plain lines, or the output of 'read -o json'
    #[arg(long, value_name = "FORMAT", default_value = "lines")]
    #[arg(ignore_case = true, conflicts_with = "count")]
    input: Format,

    /// Skip the first N input records, to resume an earlier run
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = parse_count::<u64>)]
    skip: u64,
    #[command(flatten)]
    options: Options,
}

impl Args {
    fn check_size(&self, size_max: u64) -> Result<(), Failure> {
        if self.size <= size_max {
            return Ok(());
        }
        let cause = format!("a record of {} is too large", show_size(self.size));
        let fix = format!("use a --size of at most {}", show_size(size_max));
        Err(Failure::new(Exit::Usage, cause).fix(fix))
    }

    fn source(&self) -> Result<Source, Failure> {
        let Some(count) = self.count else {
            if std::io::stdin().is_terminal() {
                output::message("type one record per line; press Ctrl-D to finish");
            }
            let lines = Lines::new(tokio::io::stdin(), self.input, self.skip);
            return Ok(Source::Lines(lines));
        };
        if self.skip > count {
            return Err(Failure::new(Exit::Usage, "--skip is greater than --count")
                .fix("give the --count of the run that you resume"));
        }
        self.check_size(LARGE_RECORD_SIZE_MAX as u64)?;
        Generated::new(count, self.size as usize)
            .map(|generated| Source::Generated(generated.starting_at(self.skip)))
            .ok_or_else(|| {
                let size = show_size(self.size);
                Failure::new(
                    Exit::Usage,
                    format!("{size} is too small for the sequence numbers of {count} records"),
                )
                .fix("use a larger --size")
            })
    }
}

pub(crate) async fn run(args: Args, global: &Global) -> Result<Exit, Failure> {
    let source = args.source()?;
    let mut stop = Stop::listen()?;
    let client = tokio::select! {
        client = connect::open_for_append(global) => client?,
        _ = stop.requested() => return Ok(Exit::Interrupted),
    };
    connect::require_log(&client, &args.log)?;
    if args.size > RECORD_SIZE_MAX as u64
        && let Some(size_max) = record_size_max(&client, &args.log).await
    {
        args.check_size(size_max)?;
    }
    let appender = Appender {
        client: &client.with_token(args.options.fence.unwrap_or(0)),
        options: &args.options,
        log: &args.log,
        source,
        size_max: RECORD_SIZE_MAX as u64,
        pending: VecDeque::new(),
        tally: Tally::new(args.skip),
        ending: None,
        give_up_at: None,
    };
    let (tally, ending) = match args.options.is_atomic() {
        true => appender.run_atomic(&mut stop).await,
        false => appender.run(&mut stop).await,
    };
    let summary = tally.summary(&args.log);
    let _ = match global.output {
        Output::Json => output::print_json(&summary)?,
        Output::Table => output::print(&summary.text())?,
    };
    let waited = global.append_timeout();
    match ending {
        Ending::Rewound => Err(tally::rewound_failure(&args.log)),
        Ending::Interrupted if tally.has_unknown() => {
            Err(tally.unknown_failure(&args.log, "interrupted"))
        }
        _ if tally.has_unknown() => {
            let why = if connect::is_any_reachable(&client).await {
                "no leader confirmed the append"
            } else if client.why_unreachable().await == FetchError::OtherCluster {
                "another cluster has taken this one's place"
            } else if refusal::require_admitted(&client).await.is_err() {
                "the nodes now deny the connection, as 'ringwood status' explains"
            } else {
                "no node is reachable"
            };
            Err(tally.unknown_failure(&args.log, why))
        }
        Ending::Done => Ok(Exit::Ok),
        Ending::Interrupted => {
            output::message(format!("interrupted; {}", tally.resume()));
            Ok(Exit::Interrupted)
        }
        Ending::Source(error) => Err(source_failure(&error, &tally.resume())),
        Ending::Refused(AppendError::NotCommitted(reason)) => {
            let reached = connect::is_any_reachable(&client).await;
            if !reached && let Err(denial) = refusal::require_admitted(&client).await {
                output::message(tally.resume());
                return Err(denial);
            }
            if !reached && client.why_unreachable().await == FetchError::OtherCluster {
                let cause = format!("{}: {}", tally.refused_prefix(), FetchError::OtherCluster);
                let fix =
                    "if it was restored from a backup, check which records it has, and run again";
                return Err(Failure::new(Exit::Unreachable, cause).fix(fix));
            }
            if reached {
                connect::note_full_nodes(&client).await;
            }
            Err(tally.refused_failure(reason, waited, reached))
        }
        Ending::Refused(error) => Err(append_failure(&tally.refused_prefix(), error)),
    }
}

/// The log's limit for a record, if the cluster answers.
async fn record_size_max(client: &Client, log: &str) -> Option<u64> {
    let overview = client.overview().await.ok()?;
    let log = overview.logs.iter().find(|it| it.name == log)?;
    Some(log.max_record_size.unwrap_or(RECORD_SIZE_MAX as u64))
}

#[derive(Debug)]
enum Source {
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
            Self::Generated(generated) => generated
                .next()
                .map(Message::new)
                .map_or(Ready::End, Ready::Record),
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
enum Ending {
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

impl Appender<'_> {
    /// Appends until the source ends or an error occurs, then waits for pending records.
    async fn run(mut self, stop: &mut Stop) -> (Tally, Ending) {
        loop {
            let wants_more = self.feed(stop).await;
            assert!(
                self.pending.len() <= PENDING_COUNT_MAX,
                "too many records are pending"
            );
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
    let outcome = pending
        .front_mut()
        .expect("called only while a record is pending")
        .await;
    (outcome, pending.pop_front().and_then(|it| it.error()))
}

pub(crate) fn source_failure(error: &LineError, resume: &str) -> Failure {
    let too_long = |line, limit| {
        let limit = show_size(limit);
        Failure::new(
            Exit::Refused,
            format!("line {line} exceeds the record size limit of {limit}"),
        )
    };
    match error {
        LineError::TooLong(line) => too_long(line, LARGE_RECORD_SIZE_MAX as u64).fix(format!("split the record; {resume}")),
        LineError::AboveLimit(line, limit) => too_long(line, *limit).fix(format!(
            "split the record, or raise the limit with 'ringwood log alter --max-record-size'; {resume}"
        )),
        LineError::Invalid(line, why) => {
            Failure::new(Exit::Refused, format!("line {line} is not a record: {why}"))
                .fix(format!("correct the line; {resume}"))
        }
        LineError::TooShort => {
            Failure::new(Exit::Refused, "the input has fewer records than --skip")
                .fix("give the whole input of the run that you resume")
        }
        LineError::Read(error) => {
            Failure::new(Exit::Internal, format!("cannot read stdin: {error}")).fix(resume)
        }
    }
}
