//! `consumer seek` and `consumer delete`.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::stream::{self, StreamExt, TryStreamExt};
use ringwood_kafka::topic::log_name;
use ringwood_kafka::{ConsumerGroup, EditError, GroupEdit, Seek, edit_group};
use ringwood_net::client::{AppendError, Client, NotCommittedReason};
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::Global;
use ringwood_ops::cli::output::{self, Wide};
use ringwood_ops::cli::time::parse_time;
use ringwood_ops::cli::units::parse_count;
use ringwood_ops::remote::connect;
use ringwood_ops::remote::topic::{PARALLEL_COUNT, Partitions, parse_topic};
use ringwood_ops::transfer::cursor::{Start, parse_start};
use ringwood_ops::transfer::failure::append_failure;
use serde_json::{Value, json};

use super::{GROUPS_LOG, number, unknown_group};
use crate::command::admin::{Ask, Flags, print};

/// Move the offsets of a group that has no members
///
/// Shows the old and new offset of each partition, and on a terminal asks before it commits them.
/// With --topic, a group that does not exist is created.
#[derive(Debug, clap::Args)]
#[command(
    verbatim_doc_comment,
    mut_arg("wait", |it| it.hide(true)),
    group(clap::ArgGroup::new("target").required(true)),
    after_help = "\
Examples:
  ringwood consumer seek billing --to start --dry-run
  ringwood consumer seek billing --to-time 2h --topic orders
  ringwood consumer seek billing --by -100 --topic orders --partition 3"
)]
pub(super) struct SeekArgs {
    /// The group
    group: String,
    /// 'start', 'end' or an offset
    #[arg(long, value_name = "OFFSET", group = "target", value_parser = parse_target)]
    to: Option<Start>,
    /// The first record whose timestamp is at least TIME, or else the end: 2025-01-31T12:00:00Z, or
    /// an age such as 15m
    #[arg(long, value_name = "TIME", group = "target", value_parser = parse_time)]
    to_time: Option<i64>,
    /// Add N to each committed offset; -N goes back
    #[arg(long, value_name = "N", group = "target")]
    #[arg(allow_hyphen_values = true, value_parser = parse_shift)]
    by: Option<i64>,
    /// The topics [default: those in which the group has an offset]
    #[arg(long, short, alias = "topics", value_delimiter = ',', value_parser = parse_topic)]
    topic: Vec<String>,
    /// Only these partitions
    #[arg(long, short, value_name = "N,..", value_delimiter = ',', requires = "topic")]
    partition: Vec<usize>,
    #[command(flatten)]
    flags: Flags,
}

/// Delete a group that has no members, and its offsets
#[derive(Debug, clap::Args)]
#[command(mut_arg("wait", |it| it.hide(true)))]
pub(super) struct DeleteArgs {
    /// The group
    group: String,
    #[command(flatten)]
    flags: Flags,
}

fn parse_target(text: &str) -> Result<Start, String> {
    match parse_start(text) {
        Ok(Start::Last(_)) | Err(_) => {
            Err("expected 'start', 'end' or an offset; see also --to-time and --by".into())
        }
        target => target,
    }
}

fn parse_shift(text: &str) -> Result<i64, String> {
    match text.strip_prefix('-') {
        Some(count) => parse_count(count).map(|it: i64| -it),
        None => parse_count(text.strip_prefix('+').unwrap_or(text)),
    }
}

impl SeekArgs {
    /// The new offset, within the partition's records. A shift needs an old one.
    async fn resolve(
        &self,
        client: &Client,
        (topic, partition): (&str, i32),
        old: Option<u64>,
    ) -> Result<Option<Seek>, Failure> {
        let log = log_name(topic, partition);
        let fault = |error| connect::fetch_failure(&log, 0, error);
        let first = client.start_offset(&log).await.map_err(fault)?;
        let end = client.end_offset(&log).await.map_err(fault)?;
        let new = match (self.to, self.to_time, self.by.zip(old)) {
            (Some(Start::Offset(offset)), ..) if offset > end => {
                let cause = format!("offset {offset} is past the end of {log}, {end}");
                return Err(Failure::new(Exit::Refused, cause)
                    .fix("choose partitions with --partition; for a time, use --to-time"));
            }
            (Some(Start::Offset(offset)), ..) => offset,
            (Some(Start::End), ..) => end,
            (Some(_), ..) => first,
            (_, Some(time), _) => {
                let found = client.offset_at_time(&log, time).await;
                found.map_err(fault)?.unwrap_or(end)
            }
            (.., Some((shift, old))) => old.saturating_add_signed(shift),
            _ => return Ok(None),
        };
        Ok(Some(Seek { topic: topic.into(), partition, old, new: new.max(first).min(end) }))
    }
}

pub(super) async fn seek(
    client: &Client,
    groups: &[ConsumerGroup],
    args: SeekArgs,
    global: &Global,
) -> Result<Exit, Failure> {
    let name = &args.group;
    let group = match find_idle(groups, name)? {
        None if args.topic.is_empty() => return Err(unknown_group(name)),
        group => group,
    };
    let known = group.iter().flat_map(|it| &it.partitions);
    let committed = known.map(|it| ((it.topic.as_str(), it.partition), it.committed));
    let committed = BTreeMap::from_iter(committed);
    let topics = match args.topic.is_empty() {
        true => BTreeSet::from_iter(committed.keys().map(|it| it.0)),
        false => args.topic.iter().map(String::as_str).collect(),
    };
    let mut partitions = Vec::new();
    for topic in topics {
        let selected = Partitions::find(client, topic)?.select(&args.partition)?;
        partitions.extend(selected.into_iter().map(|index| (topic, index as i32)));
    }
    let seeks = stream::iter(partitions)
        .map(|it| args.resolve(client, it, committed.get(&it).copied().flatten()));
    let seeks: Vec<Option<Seek>> = seeks.buffered(PARALLEL_COUNT).try_collect().await?;
    let seeks = Vec::from_iter(seeks.into_iter().flatten());
    if seeks.is_empty() {
        let cause = format!("consumer group {name:?} has no offset to move");
        return Err(Failure::new(Exit::Refused, cause).fix("set some with --topic and --to"));
    }
    let summary = match group {
        Some(_) => format!("move the offsets of consumer group {name:?}"),
        None => format!("create consumer group {name:?}"),
    };
    let rows = seeks.iter().map(|it| (&*it.topic, it.partition, it.old, Some(it.new)));
    let preview = Preview::new(name, summary, rows);
    preview.run(client, GroupEdit::Seek(&seeks), args.flags, global).await
}

pub(super) async fn delete(
    client: &Client,
    groups: &[ConsumerGroup],
    args: DeleteArgs,
    global: &Global,
) -> Result<Exit, Failure> {
    let name = &args.group;
    let group = find_idle(groups, name)?.ok_or_else(|| unknown_group(name))?;
    let rows = group.partitions.iter().map(|it| (&*it.topic, it.partition, it.committed, None));
    let preview = Preview::new(name, format!("delete consumer group {name:?}"), rows);
    preview.run(client, GroupEdit::Delete, args.flags, global).await
}

/// Refuses a group with members before the plan is shown. `edit_group` checks again.
fn find_idle<'a>(
    groups: &'a [ConsumerGroup],
    name: &str,
) -> Result<Option<&'a ConsumerGroup>, Failure> {
    match groups.iter().find(|it| it.name == name) {
        Some(group) if !group.members.is_empty() => Err(failure(name, EditError::HasMembers)),
        group => Ok(group),
    }
}

/// The offsets before and after a change.
struct Preview<'a> {
    group: &'a str,
    summary: String,
    table: String,
    partitions: Value,
}

impl<'a> Preview<'a> {
    fn new(
        group: &'a str,
        summary: String,
        rows: impl Iterator<Item = (&'a str, i32, Option<u64>, Option<u64>)>,
    ) -> Self {
        let mut table = output::table(&["TOPIC", "PARTITION", "OLD", "NEW"]);
        let partitions = Value::from_iter(rows.map(|(topic, partition, old, new)| {
            table.add_row([topic.into(), partition.to_string(), number(old), number(new)]);
            json!({ "topic": topic, "partition": partition, "old": old.map(Wide), "new": new.map(Wide) })
        }));
        Self { group, summary, table: output::table_text(&mut table), partitions }
    }

    fn document(&self, state: &str) -> Value {
        json!({
            "schema": "ringwood.consumer-change/v1",
            "state": state,
            "group": self.group,
            "partitions": self.partitions,
        })
    }

    async fn run(
        &self,
        client: &Client,
        edit: GroupEdit<'_>,
        flags: Flags,
        global: &Global,
    ) -> Result<Exit, Failure> {
        let text = format!("plan: {}\n{}", self.summary, self.table);
        if !flags.confirm_text(&self.document("planned"), &text, Ask::Always, global).await? {
            return Ok(Exit::Ok);
        }
        let edited = edit_group(client, self.group, edit).await;
        edited.map_err(|error| failure(self.group, error))?;
        print(global, &self.document("done"), &format!("done: {}\n", self.summary))
    }
}

fn failure(group: &str, error: EditError) -> Failure {
    let refused =
        |why: &str| Failure::new(Exit::Refused, format!("consumer group {group:?} {why}"));
    match error {
        EditError::NotFound => unknown_group(group),
        EditError::HasMembers => refused("has members").fix(
            "stop its consumers; a Kafka listener removes one that crashed after its session timeout",
        ),
        EditError::HasTransaction => refused("has offsets in an open transaction")
            .fix("stop its producers, and wait until the transaction ends"),
        EditError::Changed => refused("has changed since the plan was made")
            .fix("stop whatever commits its offsets, and try again"),
        EditError::InvalidName => Failure::new(Exit::Usage, "the group's name is too long"),
        EditError::NoMemory => refused("cannot grow: the memory for groups is used up")
            .fix("delete unused groups, or raise --kafka-group-memory"),
        EditError::NoHandover => refused("was not changed: the coordinator did not step down")
            .fix("run this release on every node, or use a Kafka client"),
        EditError::Catalog(error) => connect::catalog_failure(error),
        EditError::Read(error) => connect::fetch_failure(GROUPS_LOG, 0, error),
        EditError::Append(error @ AppendError::Unknown(_)) | EditError::Incomplete(error) => {
            Failure::new(Exit::Unknown, format!("the change may be stored: {error}"))
                .fix("see 'ringwood consumer describe' before you try again")
        }
        EditError::Unconfirmed => Failure::new(
            Exit::Unknown,
            "the change may be stored: the coordinator has not confirmed it",
        )
        .fix("see 'ringwood consumer describe' before you try again"),
        EditError::Append(AppendError::StaleToken { .. }) => {
            refused("was not changed: a coordinator took over").fix("try again")
        }
        EditError::Append(error @ AppendError::NotCommitted(NotCommittedReason::DiskFull)) => {
            append_failure(GROUPS_LOG, error).fix("free disk space or trim a log")
        }
        EditError::Append(error) => append_failure(GROUPS_LOG, error),
    }
}
