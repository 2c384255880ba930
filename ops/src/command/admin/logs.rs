//! `log create`, `list`, `describe`, `alter` and `delete`.

use std::collections::{BTreeMap, HashSet};
use std::time::Duration;

use ringwood_core::id::NodeId;
use ringwood_core::limits::RECORD_SIZE_MAX;
use ringwood_core::log::transactions::OpenTransaction;
use ringwood_net::client::Client;
use ringwood_net::client::admin::{Change, LogOptions, LogView, Overview};
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::{Global, parse_log_name};
use ringwood_ops::cli::output::{self, Wide};
use ringwood_ops::cli::units::{parse_age, parse_size, show_size};
use ringwood_ops::remote::connect::{self, catalog_failure};
use ringwood_ops::remote::survey::{Log, Retention};
use ringwood_ops::remote::topic::{gap_warnings, refuse_topics};
use serde_json::{Value, json};

use super::{Ask, Flags, overview_with_sizes, parse_optional, print, wait_until};

const TRANSACTIONS_TIMEOUT: Duration = Duration::from_secs(3);

/// One value to clap, which gives nested options another meaning.
type Limit<T> = Option<T>;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Subcommand {
    /// Create logs, spread over nodes, racks and shards
    #[command(after_help = "\
Examples:
  ringwood log create orders --retain-for 7d
  ringwood log create prices --compact
  ringwood log create events-{0..99} --replicas 5")]
    Create(Settings),
    /// List the logs, their sizes on one replica and their nodes
    List,
    /// Show a log's settings, size, offsets and replicas
    Describe {
        /// The log
        #[arg(value_parser = parse_log_name)]
        name: String,
    },
    /// Change the retention, the tiering, the compaction, the record size limit or the number of replicas of logs
    ///
    /// The retention and compaction of a topic's partitions are set with 'topic alter'.
    Alter(Settings),
    /// Delete logs and all their records
    Delete {
        /// The logs
        #[arg(required = true, value_name = "NAME", value_delimiter = ',', value_parser = parse_log_name)]
        names: Vec<String>,
        #[command(flatten)]
        flags: Flags,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct Settings {
    /// The logs
    #[arg(required = true, value_name = "NAME", value_delimiter = ',', value_parser = parse_log_name)]
    names: Vec<String>,
    /// Number of replicas, 1 to 7 [default for a new log: 3, as soon as there are 3 members]
    #[arg(long, value_name = "N")]
    replicas: Option<usize>,
    /// Delete records after this age (90min, 7d, 1month), or 'off'
    #[arg(long, value_name = "AGE", value_parser = |text: &str| parse_optional(text, parse_age))]
    retain_for: Option<Limit<Duration>>,
    /// Delete the oldest segments beyond this size (10GB, 512MiB), or 'off'
    #[arg(long, value_name = "SIZE", value_parser = |text: &str| parse_optional(text, parse_size))]
    retain_size: Option<Limit<u64>>,
    /// Copy the records to the cluster's archive; --tier=off stops that
    #[arg(long, value_name = "on|off", num_args = 0..=1, require_equals = true, default_missing_value = "on",
        hide_possible_values = true, value_parser = clap::builder::BoolishValueParser::new())]
    tier: Option<bool>,
    /// Remove archived records from the disks after this age, or 'off'
    #[arg(long, value_name = "AGE", value_parser = |text: &str| parse_optional(text, parse_age))]
    local_retain_for: Option<Limit<Duration>>,
    /// Remove archived records from the disks beyond this size, or 'off'
    #[arg(long, value_name = "SIZE", value_parser = |text: &str| parse_optional(text, parse_size))]
    local_retain_size: Option<Limit<u64>>,
    /// Accept records of up to this size, 1MiB to 24MiB [default for a new log: 1MiB]
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    max_record_size: Option<u64>,
    /// Keep only the latest record of each key; --compact=off stops that
    #[arg(long, value_name = "on|off", num_args = 0..=1, require_equals = true, default_missing_value = "on",
        hide_possible_values = true, value_parser = clap::builder::BoolishValueParser::new())]
    compact: Option<bool>,
    /// Keep the record that deletes a key for this long after compaction [default: 1d]
    #[arg(long, value_name = "TIME", value_parser = parse_age)]
    retain_tombstones_for: Option<Duration>,
    /// Compact no record below this age, or 'off'
    #[arg(long, value_name = "AGE", value_parser = |text: &str| parse_optional(text, parse_age))]
    min_compaction_lag: Option<Limit<Duration>>,
    /// Compact records of this age, however few they are, or 'off'
    #[arg(long, value_name = "AGE", value_parser = |text: &str| parse_optional(text, parse_age))]
    max_compaction_lag: Option<Limit<Duration>>,
    /// Compact once this share of the log is new, 0 to 1 or a percentage [default: 0.5]
    #[arg(long, value_name = "RATIO", value_parser = parse_ratio)]
    min_dirty_ratio: Option<f64>,
    #[command(flatten)]
    flags: Flags,
}

fn parse_ratio(text: &str) -> Result<f64, &'static str> {
    let text = text.trim();
    let (number, whole) = text.strip_suffix('%').map_or((text, 1.0), |it| (it, 100.0));
    let ratio = number.trim_end().parse::<f64>().ok().map(|it| it / whole);
    let ratio = ratio.filter(|it| (0.0..=1.0).contains(it));
    ratio.ok_or("expected a number from 0 to 1 or a percentage, such as 0.5 or 50%")
}

impl Settings {
    fn compaction(&self) -> LogOptions {
        let mut options = LogOptions::default();
        if let Some(is_on) = self.compact {
            options = options.compact(is_on);
        }
        if self.retain_tombstones_for.is_some() {
            options = options.retain_tombstones_for(self.retain_tombstones_for);
        }
        if let Some(age) = self.min_compaction_lag {
            options = options.min_compaction_lag(age);
        }
        if let Some(age) = self.max_compaction_lag {
            options = options.max_compaction_lag(age);
        }
        if self.min_dirty_ratio.is_some() {
            options = options.min_dirty_ratio(self.min_dirty_ratio);
        }
        options
    }

    fn options(&self) -> Result<LogOptions, Failure> {
        // Other systems read 0 as "no limit". Here it would delete everything.
        if self.retain_for == Some(Some(Duration::ZERO)) || self.retain_size == Some(Some(0)) {
            return Err(Failure::new(Exit::Usage, "a retention limit of 0 would keep nothing")
                .fix("use 'off' for no limit"));
        }
        let options = self.replicas.into_iter().fold(self.compaction(), LogOptions::replicas);
        let options = self.max_record_size.map_or(options, |it| options.max_record_size(Some(it)));
        let options = self.tier.into_iter().fold(options, LogOptions::tier);
        let options =
            self.local_retain_for.into_iter().fold(options, LogOptions::retain_locally_for);
        let options =
            self.local_retain_size.into_iter().fold(options, LogOptions::retain_local_size);
        let options = self.retain_for.into_iter().fold(options, LogOptions::retain_for);
        Ok(self.retain_size.into_iter().fold(options, LogOptions::retain_size))
    }
}

pub(crate) async fn run(subcommand: Subcommand, global: &Global) -> Result<Exit, Failure> {
    let client = connect::open(global).await?;
    match subcommand {
        Subcommand::Create(it) => {
            if it.compact.is_none() && it.compaction() != LogOptions::default() {
                let why = "the compaction settings would have no effect";
                return Err(Failure::new(Exit::Usage, why).fix("add --compact"));
            }
            if it.tier != Some(true)
                && (it.local_retain_for.is_some() || it.local_retain_size.is_some())
            {
                return Err(Failure::new(Exit::Usage, "the local limits would have no effect")
                    .fix("add --tier"));
            }
            let elected = await_leaders(&client, &it.names, global);
            it.flags
                .run_then(
                    &client,
                    Change::CreateLogs(it.names.clone(), it.options()?),
                    Ask::Never,
                    global,
                    elected,
                )
                .await
        }
        Subcommand::Alter(it) => {
            refuse_topics(&client, &it.names)?;
            let options = it.options()?;
            if options == LogOptions::default() {
                return Err(Failure::new(Exit::Usage, "no setting was given")
                    .fix("add --replicas, --retain-for, --retain-size or --compact"));
            }
            let ask = Ask::to_alter(&options, it.replicas.is_some());
            it.flags.run(&client, Change::AlterLogs(it.names, options), ask, global).await
        }
        Subcommand::Delete { names, flags } => {
            refuse_topics(&client, &names)?;
            let gaps = gap_warnings(&client, &names);
            let change = Change::DeleteLogs(names);
            let mut plan = client.plan(&change).await.map_err(catalog_failure)?;
            plan.warnings.extend(gaps);
            let done = async { Ok(()) };
            flags.commit(&client, change, plan, Ask::Always, global, done).await
        }
        Subcommand::List => list(&overview_with_sizes(&client).await?, global),
        Subcommand::Describe { name } => describe(&client, &name, global).await,
    }
}

pub(super) async fn await_leaders(
    client: &Client,
    names: &[String],
    global: &Global,
) -> Result<(), Failure> {
    let names: HashSet<&String> = names.iter().collect();
    let remaining = async || {
        let logs = client.cluster_status().await.logs;
        let led =
            logs.iter().filter(|(name, log)| log.leader.is_some() && names.contains(name)).count();
        (led < names.len()).then(|| format!("{} logs have no leader yet", names.len() - led))
    };
    wait_until(global, remaining).await
}

/// Such as "3", or "1 of 3" if the log has fewer than it should.
pub(super) fn replica_count(log: &LogView) -> String {
    match (log.voters.len(), log.wanted_replicas) {
        (count, Some(wanted)) if count < wanted => format!("{count} of {wanted}"),
        (count, _) => count.to_string(),
    }
}

fn record_size_max(log: &LogView) -> u64 {
    log.max_record_size.unwrap_or(RECORD_SIZE_MAX as u64)
}

/// Null unless the log is compacted.
fn compaction_json(log: &LogView) -> Value {
    let it = log.compaction;
    json!(log.is_compacted().then(|| json!({
        "retain_tombstones_ms": Wide(it.tombstone_millis()),
        "min_lag_ms": Wide(it.lag_min_ms.unwrap_or(0)),
        "max_lag_ms": it.lag_max_ms.map(Wide),
        "min_dirty_ratio": it.dirty_ratio(),
    })))
}

/// A line for `describe`, if the log is compacted.
fn compaction_line(log: &LogView) -> Option<String> {
    let it = log.is_compacted().then_some(log.compaction)?;
    let time = |millis| humantime::format_duration(Duration::from_millis(millis)).to_string();
    Some(format!(
        "compaction: tombstones for {}, minimum lag {}, maximum lag {}, dirty ratio {}\n",
        time(it.tombstone_millis()),
        it.lag_min_ms.map_or("off".into(), time),
        it.lag_max_ms.map_or("off".into(), time),
        it.dirty_ratio()
    ))
}

/// The bytes on one replica, and those in the archive if there are any.
pub(super) fn size_text<'a>(logs: impl IntoIterator<Item = &'a LogView> + Clone) -> String {
    let local: Option<u64> = logs.clone().into_iter().map(|it| it.size).sum();
    match (local.map_or("-".into(), show_size), archived_size(logs)) {
        (local, 0) => local,
        (local, size) => format!("{local} local, {} archived", show_size(size)),
    }
}

pub(super) fn archived_size<'a>(logs: impl IntoIterator<Item = &'a LogView>) -> u64 {
    logs.into_iter().flat_map(|it| it.archived).map(|it| it.bytes).sum()
}

/// Null unless the log is, or was, tiered.
fn tiering_json(log: &LogView) -> Value {
    json!(log.tiering.has_been_on().then(|| json!({
        "on": log.tiering.is_on(),
        "local_retention": log.tiering.local().map(Retention::from),
        "archived_bytes": Wide(archived_size([log])),
        "archived_end_offset": log.archived.map(|it| Wide(it.end)),
        "local_first_offset": log.archived.map(|it| Wide(it.local_start)),
    })))
}

/// The lines for `describe` about compaction, tiering and a restore.
fn storage_lines(log: &LogView) -> String {
    let tiering = log.tiering.on.map(|_| match log.tiering.local() {
        Some(local) => format!("tiering: on, local retention {}\n", Retention::from(local).text()),
        None => "tiering: off\n".into(),
    });
    let archived = log.archived.map(|it| {
        format!(
            "archived: {} below offset {}; the disks start at offset {}\n",
            show_size(it.bytes),
            it.end,
            it.local_start
        )
    });
    let restoring = log.is_restoring.then(|| {
        "restoring: clients wait until 'ringwood backup restore-log' has finished\n".into()
    });
    [compaction_line(log), tiering, archived, restoring].into_iter().flatten().collect()
}

fn list(overview: &Overview, global: &Global) -> Result<Exit, Failure> {
    let members: BTreeMap<NodeId, &str> =
        overview.members.iter().map(|it| (it.id, it.name.as_str())).collect();
    let names = |nodes: &[NodeId]| {
        let mut names: Vec<&str> = nodes.iter().filter_map(|id| members.get(id).copied()).collect();
        names.sort_unstable();
        names
    };
    let (mut table, mut logs) =
        (output::table(&["LOG", "SIZE", "SHARD", "RETENTION", "REPLICAS", "NODES"]), Vec::new());
    for log in &overview.logs {
        let (voters, learners) = (names(&log.voters), names(&log.learners));
        let retention = log.retention.map(Retention::from);
        let mut nodes = voters.join(", ");
        nodes.extend(learners.iter().map(|name| format!(", {name} (learner)")));
        table.add_row([
            log.name.clone(),
            size_text([log]),
            log.shard.to_string(),
            match retention.map_or("-".into(), Retention::text) {
                text if log.is_restoring => format!("being restored, {text}"),
                text if log.tiering.is_on() => format!("tiered, {text}"),
                text if !log.is_compacted() => text,
                _ if retention == Some(Retention::default()) => "compacted".into(),
                text => format!("compacted, {text}"),
            },
            replica_count(log),
            nodes,
        ]);
        logs.push(json!({ "name": log.name, "group": log.group, "shard": log.shard, "size_bytes": log.size.map(Wide), "retention": retention, "compaction": compaction_json(log), "tiering": tiering_json(log), "restoring": log.is_restoring, "max_record_size_bytes": record_size_max(log), "replicas": voters, "wanted_replicas": log.wanted_replicas, "learners": learners }));
    }
    print(
        global,
        &json!({ "schema": "ringwood.logs/v1", "logs": logs }),
        &output::table_text(&mut table),
    )
}

/// The oldest is the first. `None` if the leader does not tell, as to a user who may not read the log.
async fn open_transactions(client: &Client, log: &Log) -> Option<Vec<OpenTransaction>> {
    let id = log.leader.as_ref().and(client.log_id(&log.name))?;
    let ends = client.unless_silent(TRANSACTIONS_TIMEOUT, client.recent_ends(id)).await;
    Some(ends.ok()?.ok()?.open.unwrap_or_default())
}

fn transaction_line(open: &[OpenTransaction]) -> Option<String> {
    let OpenTransaction { producer, epoch, first_offset } = open.first()?;
    let others = match open.len() {
        1 => String::new(),
        count => format!(" (the oldest of {count})"),
    };
    Some(format!(
        "open transaction: from offset {first_offset}, producer {producer}, epoch {epoch}{others}; committed reads stop there\n"
    ))
}

async fn describe(client: &Client, name: &str, global: &Global) -> Result<Exit, Failure> {
    refuse_topics(client, [name])?;
    let overview = overview_with_sizes(client).await?;
    let mut survey = connect::survey_with(client, Some(&overview)).await;
    let placed = overview.logs.iter().find(|log| log.name == name);
    let is_readable = placed.is_none_or(|it| !it.is_restoring);
    let is_sparse = |log: &&mut Log| log.name == name && client.has_kept_log(name);
    if let Some(log) = survey.logs.iter_mut().find(is_sparse)
        && log.leader.is_some()
        && is_readable
    {
        log.first_offset = client.start_offset(name).await.ok().map(Wide);
    }
    let Some(log) = survey.logs.iter().find(|log| log.name == name) else {
        return Err(Failure::new(
            Exit::Refused,
            format!("cluster {} has no log {name}", survey.cluster.name),
        )
        .fix("see 'ringwood log list'"));
    };
    let open = if is_readable { open_transactions(client, log).await } else { None };
    let number = |it: Option<Wide>| it.map_or("-".into(), |it| it.0.to_string());
    let size = |it: Option<Wide>| it.map_or("unknown".into(), |it| show_size(it.0));
    let mut table = output::table(&["NODE", "ROLE", "STATE", "DURABLE", "LAG", "DISK FREE"]);
    for it in &log.replicas {
        let node = survey.nodes.iter().find(|node| node.name == it.node);
        table.add_row([
            &it.node,
            it.role.word(),
            it.state.word(),
            &number(it.durable),
            &size(it.lag_bytes),
            &size(node.and_then(|node| node.disk_available_bytes)),
        ]);
    }
    let is_pinned = placed.is_some_and(|it| it.is_assigned);
    let text = format!(
        "log: {name}\nsize: {}{}\nshard: {}\nretention: {}\n{}{}replicas: {}\n{}leader: {} in term {}\nfirst offset: {}\nend offset: {}\n{}\n{}",
        size(log.size_bytes),
        log.size_bytes.map_or("", |_| " on one replica"),
        log.shard,
        log.retention.map_or("-".into(), Retention::text),
        placed.map(storage_lines).unwrap_or_default(),
        placed
            .and_then(|it| it.max_record_size)
            .map_or_else(String::new, |it| format!("max record size: {}\n", show_size(it))),
        placed.map_or("-".into(), replica_count),
        if is_pinned {
            "pinned: its nodes were chosen by hand, so balancing leaves it there\n"
        } else {
            ""
        },
        log.leader.as_deref().unwrap_or("none"),
        number(log.term),
        number(log.first_offset),
        number(log.end_offset),
        open.as_deref().and_then(transaction_line).unwrap_or_default(),
        output::table_text(&mut table),
    );
    let mut document = json!(log);
    document["schema"] = "ringwood.log/v1".into();
    document["wanted_replicas"] = json!(placed.and_then(|log| log.wanted_replicas));
    document["max_record_size_bytes"] = json!(placed.map(record_size_max));
    document["tiering"] = placed.map_or(Value::Null, tiering_json);
    document["pinned"] = is_pinned.into();
    document["restoring"] = placed.is_some_and(|it| it.is_restoring).into();
    document["compaction"] = placed.map_or(Value::Null, compaction_json);
    let show = |it: &OpenTransaction| json!({ "producer": Wide(it.producer), "epoch": it.epoch, "first_offset": Wide(it.first_offset) });
    document["open_transactions"] = open.map_or(Value::Null, |it| it.iter().map(show).collect());
    print(global, &document, &text)
}
