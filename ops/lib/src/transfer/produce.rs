//! Appends lines to the partitions of a topic.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::io::IsTerminal;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use ringwood_kafka::topic::{Rules, enqueue, partition_for_key};
use ringwood_net::client::{AppendError, Client, FetchError, Message, NotCommittedReason, Pending};
use serde_json::{Value, json};

use crate::cli::exit::{Exit, Failure};
use crate::cli::flags::Global;
use crate::cli::output::Output;
use crate::cli::output::{self, Wide};
use crate::cli::signals::Stop;
use crate::cli::template::parse_delimiter;
use crate::cli::time;
use crate::records::{Format, Lines};
use crate::remote::topic::{Partitions, parse_topic};
use crate::transfer::failure::{append_failure, source_failure};

/// How long an interrupted run waits for pending records before it counts them as unknown.
const GRACE: Duration = Duration::from_secs(1);

/// Limits the number of pending records; the client limits their size.
const PENDING_COUNT_MAX: usize = 16_384;

/// Records without a key move to the next partition after this many bytes, Kafka's `batch.size`.
const STICKY_SIZE: usize = 16 << 10;

#[derive(Debug, clap::Args)]
pub struct Options {
    /// Topic to append to
    #[arg(value_parser = parse_topic)]
    pub topic: String,
    /// Send every record to this partition
    #[arg(long, short, value_name = "N")]
    pub partition: Option<usize>,
    /// A line's key ends at the first TEXT, such as : or \t; a line without it has no key
    #[arg(long, short = 'K', value_name = "TEXT", value_parser = parse_delimiter)]
    pub key_delimiter: Option<Bytes>,
    /// Key for each record that has none
    #[arg(long, short)]
    key: Option<String>,
    /// Add a header to each record; may be repeated
    #[arg(long, short = 'H', value_name = "NAME=VALUE", value_parser = parse_header)]
    header: Vec<(Bytes, Option<Bytes>)>,
    /// Store an empty value as null, which deletes its key from a compacted topic
    #[arg(long, short = 'Z')]
    tombstone: bool,
    /// Input format: plain lines, or the output of 'topic consume -o json'
    #[arg(long, value_name = "FORMAT", default_value = "lines", ignore_case = true)]
    pub input: Format,
    /// Keep every byte of a line except its LF, and do not decode it as text
    #[arg(long, conflicts_with = "input")]
    raw: bool,
}

/// Accepts kcat's `NAME=VALUE` and rpk's `NAME:VALUE`.
fn parse_header(text: &str) -> Result<(Bytes, Option<Bytes>), &'static str> {
    let (name, value) = text.split_once(['=', ':']).ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned().into(), Some(value.to_owned().into())))
}

impl Options {
    fn lines(&self) -> Lines<tokio::io::Stdin> {
        Lines::new(tokio::io::stdin(), if self.raw { Format::Raw } else { self.input }, 0)
    }

    /// Fails at the first line of stdin that [`produce`] would refuse, and stores nothing.
    pub async fn check_input(&self, rules: &Rules) -> Result<(), Failure> {
        let (mut lines, mut number) = (self.lines(), 0);
        let state = "nothing was stored";
        let invalid = |error| source_failure(&error, state);
        loop {
            while let Some(mut message) = lines.take_ready().map_err(invalid)? {
                number += 1;
                self.admit(rules, &mut message, number, state)?;
            }
            if lines.is_ended() {
                return Ok(());
            }
            lines.fill().await.map_err(invalid)?;
        }
    }

    /// Completes and checks the input record with this number. `state` describes those before it.
    fn admit(
        &self,
        rules: &Rules,
        message: &mut Message,
        number: u64,
        state: &str,
    ) -> Result<(), Failure> {
        if let (Some(delimiter), Some(line)) = (&self.key_delimiter, &mut message.value)
            && let Some(at) = line.windows(delimiter.len()).position(|it| it == delimiter)
        {
            message.key = Some(line.split_to(at + delimiter.len()).slice(..at));
        }
        if message.key.is_none() {
            message.key = self.key.clone().map(Bytes::from);
        }
        message.value.take_if(|it| self.tombstone && it.is_empty());
        message.headers.extend_from_slice(&self.header);
        rules.admit(message, time::now()).map_err(|error| {
            let (cause, topic) =
                (format!("input record {number} is refused: {error}"), &self.topic);
            let fix = format!("{state}; 'ringwood topic describe {topic}' shows the settings");
            Failure::new(Exit::Refused, cause).fix(fix)
        })
    }
}

/// The records that one partition has stored.
struct Stored {
    count: u64,
    first: u64,
    last: u64,
}

struct Producer<'a> {
    options: &'a Options,
    client: &'a Client,
    partitions: Partitions,
    rules: Rules,
    /// The bytes of records without a key, from a random start.
    unkeyed_size: usize,
    /// In input order, each with its partition.
    pending: VecDeque<(usize, Pending)>,
    stored: BTreeMap<usize, Stored>,
    /// The records that have an outcome.
    settled: u64,
    unknown: u64,
    /// The first record that is not known to be stored: its number, its partition and the cause.
    failed: Option<(u64, usize, AppendError)>,
}

/// Appends the lines of stdin, and prints what each partition has stored.
pub fn produce<'a>(
    client: &'a Client,
    options: &'a Options,
    rules: Rules,
    global: &'a Global,
    stop: &'a mut Stop,
) -> LocalBoxFuture<'a, Result<Exit, Failure>> {
    Box::pin(async move {
        let partitions = Partitions::find(client, &options.topic)?;
        partitions.select(options.partition.as_slice())?;
        let start = RandomState::new().hash_one(()) as usize % partitions.logs.len();
        let mut producer = Producer {
            options,
            client,
            partitions,
            rules,
            unkeyed_size: start * STICKY_SIZE,
            pending: VecDeque::new(),
            stored: BTreeMap::new(),
            settled: 0,
            unknown: 0,
            failed: None,
        };
        let work = async {
            let fed = producer.feed().await;
            producer.drain().await;
            fed.map(|()| Exit::Ok)
        };
        let ending = tokio::select! {
            ending = work => ending,
            _ = stop.requested() => Ok(Exit::Interrupted),
        };
        let _ = tokio::time::timeout(GRACE, producer.drain()).await;
        producer.give_up();
        producer.print(global)?;
        match producer.failure() {
            Some(failure) if client.why_unreachable().await == FetchError::OtherCluster => {
                let fix =
                    "if it was restored from a backup, check which records it has, and run again";
                Err(Failure::new(failure.exit(), FetchError::OtherCluster).fix(fix))
            }
            failure => failure.map_or(ending, Err),
        }
    })
}

impl Producer<'_> {
    /// Enqueues records until the input ends or one of them fails.
    async fn feed(&mut self) -> Result<(), Failure> {
        if std::io::stdin().is_terminal() {
            output::message("type one record per line; press Ctrl-D to finish");
        }
        let mut lines = self.options.lines();
        let bad_input = |error| source_failure(&error, "the records before it are stored");
        while self.failed.is_none() {
            if self.pending.len() == PENDING_COUNT_MAX {
                self.settle().await;
            } else if let Some(message) = lines.take_ready().map_err(bad_input)? {
                self.enqueue(message).await?;
            } else if lines.is_ended() {
                break;
            } else {
                tokio::select! {
                    biased;
                    () = self.settle(), if !self.pending.is_empty() => {}
                    filled = lines.fill() => {
                        filled.map_err(bad_input)?;
                        self.partitions.grow(self.client);
                    }
                }
            }
        }
        Ok(())
    }

    async fn enqueue(&mut self, mut message: Message) -> Result<(), Failure> {
        let number = self.settled + self.pending.len() as u64 + 1;
        let state = "the records before it are stored";
        self.options.admit(&self.rules, &mut message, number, state)?;
        let count = self.partitions.logs.len();
        let index = match (self.options.partition, &message.key) {
            (Some(index), _) => index,
            (None, Some(key)) => partition_for_key(key, count),
            (None, None) => {
                self.unkeyed_size += message.size();
                self.unkeyed_size / STICKY_SIZE % count
            }
        };
        let pending = enqueue(self.client, &self.partitions.logs[index], message).await;
        // A record that the client refuses at once ends the input.
        let is_refused = pending.error().is_some();
        self.pending.push_back((index, pending));
        if is_refused {
            self.drain().await;
        }
        Ok(())
    }

    /// Waits for the outcome of the oldest pending record. Cancel safe.
    async fn settle(&mut self) {
        let (index, pending) = self.pending.front_mut().expect("a record is pending");
        let offset = (&mut *pending).await.offset();
        self.settled += 1;
        if let Some(offset) = offset {
            let stored = self.stored.entry(*index).or_insert(Stored {
                count: 0,
                first: offset,
                last: offset,
            });
            (stored.count, stored.last) = (stored.count + 1, offset);
        } else if let Some(error) = pending.error() {
            self.unknown += u64::from(matches!(error, AppendError::Unknown(_)));
            self.failed.get_or_insert((self.settled, *index, error));
        }
        self.pending.pop_front();
    }

    async fn drain(&mut self) {
        while !self.pending.is_empty() {
            self.settle().await;
        }
    }

    /// Counts the pending records as unknown.
    fn give_up(&mut self) {
        if let Some((index, _)) = self.pending.front() {
            let error = AppendError::Unknown(None);
            self.failed.get_or_insert((self.settled + 1, *index, error));
        }
        self.unknown += self.pending.len() as u64;
        self.settled += self.pending.len() as u64;
        self.pending.clear();
    }

    fn print(&self, global: &Global) -> Result<(), Failure> {
        let count: u64 = self.stored.values().map(|it| it.count).sum();
        let mut table = output::table(&["PARTITION", "RECORDS", "FIRST", "LAST"]);
        let partitions = self.stored.iter().map(|(index, it)| {
            table.add_row([*index as u64, it.count, it.first, it.last]);
            json!({
                "partition": index,
                "count": Wide(it.count),
                "first": Wide(it.first),
                "last": Wide(it.last),
            })
        });
        let document = json!({
            "schema": "ringwood.produce/v1",
            "topic": self.options.topic,
            "count": Wide(count),
            "unknown": Wide(self.unknown),
            "refused": Wide(self.settled - count - self.unknown),
            "partitions": Value::from_iter(partitions),
        });
        let plural = if count == 1 { "" } else { "s" };
        let mut text = format!("appended {count} record{plural} to {}\n", self.options.topic);
        if count > 0 {
            text += &output::table_text(&mut table);
        }
        match global.output {
            Output::Json => output::print_json(&document),
            Output::Table => output::print(&text),
        }
        .map(drop)
    }

    fn failure(&self) -> Option<Failure> {
        let (number, index, error) = self.failed?;
        let what = format!("input record {number}, for {}", self.partitions.logs[index]);
        if self.unknown > 0 {
            let cause =
                format!("{what}: {error}; {} in all may or may not be stored", self.unknown);
            return Some(Failure::new(Exit::Unknown, cause).fix(
                "check 'ringwood status', and read the ends of the partitions before you send them again",
            ));
        }
        let failure = append_failure(&what, error);
        Some(match error {
            AppendError::NotCommitted(NotCommittedReason::DiskFull) => {
                failure.fix("free disk space or trim a log")
            }
            AppendError::StaleToken { .. } => failure.fix("use 'ringwood append --fence'"),
            _ => failure,
        })
    }
}
