//! `topic create`, `list`, `describe`, `alter` and `delete`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ringwood_kafka::topic::{self, Edit, Planner, Replicas, Topic};
use ringwood_net::client::Client;
use ringwood_net::client::admin::{Change, Overview, Plan};
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::Global;
use ringwood_ops::cli::output::{self, Wide};
use ringwood_ops::cli::units::{parse_age, parse_count, parse_size};
use ringwood_ops::cli::{refusal, signals};
use ringwood_ops::remote::connect::{self, catalog_failure};
use ringwood_ops::remote::topic::{Partitions, gap_warnings, parse_topic, unknown_topic};
use serde_json::{Value, json};

use super::{Ask, Flags, logs, overview, overview_with_sizes, print};

type Settings = BTreeMap<String, String>;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Subcommand {
    /// Create topics
    #[command(after_help = "\
Examples:
  ringwood topic create orders -p 6 -c retention.ms=7d
  ringwood topic create prices -c cleanup.policy=compact")]
    Create(Create),
    /// List the topics and their sizes
    List,
    /// Show a topic's settings and partitions
    Describe {
        /// The topic
        #[arg(value_parser = parse_topic)]
        topic: String,
        /// Also show the settings that have their default
        #[arg(long, short)]
        all: bool,
    },
    /// Change a topic's settings or replicas, or add partitions
    #[command(after_help = "\
Examples:
  ringwood topic alter orders -c retention.bytes=1GB --reset retention.ms
  ringwood topic alter orders -p 12")]
    Alter(Alter),
    /// Delete topics and all their records
    Delete {
        /// The topics
        #[arg(required = true, value_name = "TOPIC", value_delimiter = ',', value_parser = parse_topic)]
        topics: Vec<String>,
        #[command(flatten)]
        flags: Flags,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct Create {
    /// The topics
    #[arg(required = true, value_name = "TOPIC", value_delimiter = ',', value_parser = parse_topic)]
    topics: Vec<String>,
    /// Number of partitions [default: the cluster's, or 1]
    #[arg(long, short, value_name = "N", value_parser = parse_count::<i32>)]
    partitions: Option<i32>,
    /// Number of replicas, 1 to 7; 2 becomes 3 [default: the cluster's, or 3 as soon as there are 3 members]
    #[arg(long, short, alias = "replication-factor", value_name = "N")]
    replicas: Option<i16>,
    /// A setting under Kafka's name; may be repeated
    #[arg(long = "set", short = 'c', aliases = ["config", "topic-config"])]
    #[arg(value_name = "NAME=VALUE", value_parser = parse_setting)]
    settings: Vec<Edit>,
    /// Skip a topic that exists, whatever its settings
    #[arg(long)]
    if_not_exists: bool,
    #[command(flatten)]
    flags: Flags,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Alter {
    /// The topic
    #[arg(value_parser = parse_topic)]
    topic: String,
    /// Set a setting under Kafka's name; may be repeated
    #[arg(long = "set", short = 'c', aliases = ["config", "topic-config"])]
    #[arg(value_name = "NAME=VALUE", value_parser = parse_setting)]
    settings: Vec<Edit>,
    /// Give a setting its default; may be repeated
    #[arg(long, alias = "delete", value_name = "NAME")]
    reset: Vec<String>,
    /// Number of replicas, 1 to 7; 2 becomes 3
    #[arg(long, short, alias = "replication-factor", value_name = "N")]
    replicas: Option<i16>,
    /// Add partitions until there are N; this is a change of its own
    #[arg(long, short, value_name = "N", value_parser = parse_count::<i32>)]
    #[arg(conflicts_with_all = ["settings", "reset", "replicas"])]
    partitions: Option<i32>,
    #[command(flatten)]
    flags: Flags,
}

/// Kafka takes plain milliseconds and bytes, so a value with a unit is converted.
fn parse_setting(text: &str) -> Result<Edit, String> {
    let pair = text.split_once('=');
    let (name, value) = pair.ok_or("expected NAME=VALUE, such as retention.ms=7d")?;
    let (name, has_unit) = (name.trim(), value.ends_with(char::is_alphabetic));
    let value = match name.rsplit('.').next() {
        Some("ms") if has_unit => parse_age(value)?.as_millis().to_string(),
        Some("bytes") if has_unit => parse_size(value)?.to_string(),
        _ => value.to_owned(),
    };
    Ok(Edit::new(name, Some(&value)))
}

pub(crate) async fn run(subcommand: Subcommand, global: &Global) -> Result<Exit, Failure> {
    signals::exit_on_interrupt()?;
    let client = connect::open(global).await?;
    if !matches!(subcommand, Subcommand::List | Subcommand::Describe { .. }) {
        client.refresh().await.map_err(catalog_failure)?;
    }
    match subcommand {
        Subcommand::Create(args) => create(&client, args, global).await,
        Subcommand::List => list(&client, global).await,
        Subcommand::Describe { topic, all } => describe(&client, &topic, all, global).await,
        Subcommand::Alter(args) => alter(&client, args, global).await,
        Subcommand::Delete { topics, flags } => {
            let mut logs = Vec::new();
            for topic in &topics {
                logs.extend(Partitions::find(&client, topic)?.logs);
            }
            let plural = if topics.len() == 1 { "" } else { "s" };
            let summary = format!("delete topic{plural} {}", topics.join(", "));
            let gaps = gap_warnings(&client, &logs);
            let change = Change::DeleteLogs(logs);
            let mut plan = plan(&client, &change, summary).await?;
            plan.warnings.extend(gaps);
            let done = async { Ok(()) };
            flags.commit(&client, change, plan, Ask::Always, global, done).await
        }
    }
}

pub(crate) fn find<'a>(
    client: &Client,
    overview: &'a Overview,
    name: &str,
) -> Result<Topic<'a>, Failure> {
    topic::find(overview, name).ok_or_else(|| unknown_topic(client, name))
}

/// The catalog's plan, which speaks of logs, under a summary that names the topic.
async fn plan(client: &Client, change: &Change, summary: String) -> Result<Plan, Failure> {
    let mut plan = client.plan(change).await.map_err(catalog_failure)?;
    plan.summary = summary;
    Ok(plan)
}

fn check_vacant(client: &Client, topic: &str, partitions: Range<i32>) -> Result<(), Failure> {
    topic::check_vacant(client, topic, partitions).map_err(refusal::refused)
}

fn invalid(error: topic::Error) -> Failure {
    Failure::new(Exit::Usage, error)
}

fn edit(planner: Planner, old: Settings, edits: &[Edit]) -> Result<Settings, Failure> {
    let mut names = BTreeSet::new();
    if let Some(edit) = edits.iter().find(|it| !names.insert(&it.name)) {
        let cause = format!("{} is given twice", edit.name);
        return Err(Failure::new(Exit::Usage, cause));
    }
    planner.edit(old, edits).map_err(|error| {
        invalid(error).fix(
            "use Kafka's names and units; 'ringwood topic describe TOPIC --all' lists the settings",
        )
    })
}

/// Adds a step for each setting that changes.
fn add_steps(plan: &mut Plan, old: &Settings, new: &Settings) {
    let (old, new) = (topic::in_effect(old), topic::in_effect(new));
    for name in BTreeSet::from_iter(old.keys().chain(new.keys())) {
        plan.steps.push(match (old.get(name), new.get(name)) {
            (Some(old), Some(new)) if old == new => continue,
            (Some(old), Some(new)) => format!("change {name} from {old} to {new}"),
            (None, Some(new)) => format!("set {name} to {new}"),
            (_, None) => format!("reset {name} to its default"),
        });
    }
}

async fn create(client: &Client, args: Create, global: &Global) -> Result<Exit, Failure> {
    let overview = overview(client).await?;
    let planner = Planner::new(&overview);
    let settings = edit(planner, planner.new_settings(), &args.settings)?;
    let replicas = planner.new_replicas(args.replicas).map_err(invalid)?;
    let count = args.partitions.or(planner.default_partitions()).unwrap_or(1);
    let mut names = BTreeSet::from_iter(args.topics.iter().map(String::as_str));
    for Topic { name, .. } in topic::all(&overview) {
        match (names.remove(name), args.if_not_exists) {
            (false, _) => {}
            (true, true) => output::message(format_args!("topic {name} exists")),
            (true, false) => {
                return Err(Failure::new(Exit::Refused, format!("topic {name} exists"))
                    .fix("choose another name, or add --if-not-exists"));
            }
        }
    }
    for name in names {
        let change = planner.create(name, count, replicas, &settings);
        let change = change.map_err(invalid)?;
        check_vacant(client, name, 0..count)?;
        let plural = if count == 1 { "" } else { "s" };
        let summary = format!("create topic {name} with {count} partition{plural}");
        let mut plan = plan(client, &change, summary).await?;
        add_steps(&mut plan, &Settings::new(), &settings);
        let logs = Vec::from_iter((0..count).map(|index| topic::log_name(name, index)));
        let elected = logs::await_leaders(client, &logs, global);
        args.flags.commit(client, change, plan, Ask::Never, global, elected).await?;
    }
    Ok(Exit::Ok)
}

async fn alter(client: &Client, args: Alter, global: &Global) -> Result<Exit, Failure> {
    let overview = overview(client).await?;
    let (planner, topic) = (Planner::new(&overview), find(client, &overview, &args.topic)?);
    if let Some(count) = args.partitions {
        return grow(client, &topic, count, args.flags, global).await;
    }
    let mut edits = args.settings;
    edits.extend(args.reset.iter().map(|name| Edit::new(name, None)));
    if edits.is_empty() && args.replicas.is_none() {
        return Err(Failure::new(Exit::Usage, "no setting was given")
            .fix("add --set, --reset, --replicas or --partitions"));
    }
    let old = topic.stored_settings();
    let new = edit(planner, old.clone(), &edits)?;
    let replicas = args.replicas.map(|factor| planner.replicas(factor));
    let replicas = replicas.transpose().map_err(invalid)?;
    let named = if topic.differences().is_empty() { &[] } else { &edits[..] };
    let change = planner.alter(topic.logs(), replicas, &old, &new, named);
    let (Change::AlterLogs(_, options) | Change::AlterTopic(_, options, _)) = &change else {
        unreachable!("a topic is altered through its logs");
    };
    let ask = Ask::to_alter(options, replicas.is_some());
    let mut plan = plan(client, &change, format!("alter topic {}", topic.name)).await?;
    add_steps(&mut plan, &old, &new);
    plan.steps.extend(named.iter().map(|it| format!("give all partitions the same {}", it.name)));
    let done = async { Ok(()) };
    args.flags.commit(client, change, plan, ask, global, done).await
}

async fn grow(
    client: &Client,
    topic: &Topic<'_>,
    count: i32,
    flags: Flags,
    global: &Global,
) -> Result<Exit, Failure> {
    let (name, first, old) = (topic.name, topic.partitions[0], topic.partitions.len() as i32);
    if count <= old {
        let cause = format!("partitions can only be added, and topic {name} has {old}");
        return Err(Failure::new(Exit::Refused, cause).fix("give the new total"));
    }
    let voters = Replicas { count: first.voters.len(), has_spare: first.has_spare };
    let change = Planner::grow(
        name,
        old..count,
        &topic.stored_settings(),
        voters,
        first.wanted_replicas,
        first.max_record_size,
    );
    let change = change.map_err(invalid)?;
    check_vacant(client, name, old..count)?;
    let summary = format!("grow topic {name} from {old} to {count} partitions");
    let mut plan = plan(client, &change, summary).await?;
    let warning = "a key's new records may go to another partition than its old ones";
    plan.warnings.push(warning.into());
    let logs = Vec::from_iter((old..count).map(|index| topic::log_name(name, index)));
    let elected = logs::await_leaders(client, &logs, global);
    flags.commit(client, change, plan, Ask::Always, global, elected).await
}

/// The bytes of one replica of each partition, if all are known.
fn size(topic: &Topic<'_>) -> Option<u64> {
    topic.partitions.iter().map(|it| it.size).sum()
}

async fn list(client: &Client, global: &Global) -> Result<Exit, Failure> {
    let overview = overview_with_sizes(client).await?;
    let mut table = output::table(&["TOPIC", "PARTITIONS", "REPLICAS", "SIZE"]);
    let topics = topic::all(&overview).into_iter().map(|topic| {
        table.add_row([
            topic.name.into(),
            topic.partitions.len().to_string(),
            logs::replica_count(topic.partitions[0]),
            logs::size_text(topic.partitions.iter().copied()),
        ]);
        summary(&topic)
    });
    let document = json!({ "schema": "ringwood.topics/v1", "topics": Value::from_iter(topics) });
    print(global, &document, &output::table_text(&mut table))
}

fn warnings(topic: &Topic<'_>) -> impl Iterator<Item = String> {
    topic.warning().into_iter().chain(topic.differences())
}

fn summary(topic: &Topic<'_>) -> Value {
    json!({
        "name": topic.name,
        "partition_count": topic.partitions.len(),
        "replica_count": topic.partitions[0].voters.len(),
        "size_bytes": size(topic).map(Wide),
        "archived_bytes": Wide(logs::archived_size(topic.partitions.iter().copied())),
        "settings": topic.settings(),
        "warnings": Value::from_iter(warnings(topic)),
    })
}

async fn describe(
    client: &Client,
    name: &str,
    all: bool,
    global: &Global,
) -> Result<Exit, Failure> {
    let overview = overview_with_sizes(client).await?;
    let topic = find(client, &overview, name)?;
    let survey = connect::survey_with(client, Some(&overview)).await;
    let states = BTreeMap::from_iter(survey.logs.iter().map(|it| (&it.name, it)));
    let mut table = output::table(&["PARTITION", "LEADER", "REPLICAS", "FIRST", "END", "SIZE"]);
    let mut partitions = Vec::new();
    for (index, log) in topic.partitions.iter().enumerate() {
        let state = states.get(&log.name);
        let leader = state.and_then(|it| it.leader.as_deref());
        let end = state.and_then(|it| it.end_offset);
        let first = match leader.is_some() && client.has_kept_log(&log.name) {
            true => client.start_offset(&log.name).await.ok().map(Wide),
            false => state.and_then(|it| it.first_offset),
        };
        let members = log.voters.iter().filter_map(|id| overview.member(*id));
        let mut replicas = Vec::from_iter(members.map(|it| it.name.as_str()));
        replicas.sort_unstable();
        let number = |it: Option<Wide>| it.map_or("-".into(), |it| it.0.to_string());
        table.add_row([
            index.to_string(),
            leader.unwrap_or("none").into(),
            replicas.join(", "),
            number(first),
            number(end),
            logs::size_text([*log]),
        ]);
        partitions.push(json!({
            "partition": index,
            "log": log.name,
            "leader": leader,
            "replicas": replicas,
            "first_offset": first,
            "end_offset": end,
            "size_bytes": log.size.map(Wide),
        }));
    }
    let set = topic.settings();
    let mut defaults = topic.all_settings();
    defaults.retain(|name, _| all && !set.contains_key(name));
    let mut text = format!(
        "topic: {name}\npartitions: {}\nreplicas: {}\nsize: {}\nsettings:{}\n",
        partitions.len(),
        logs::replica_count(topic.partitions[0]),
        logs::size_text(topic.partitions.iter().copied()),
        if set.is_empty() { " the defaults" } else { "" },
    );
    let line = |(name, value): (&String, &String)| format!("  {name}={}\n", value.escape_debug());
    text.extend(set.iter().map(line));
    text.extend(warnings(&topic).map(|it| format!("warning: {it}\n")));
    let mut document = summary(&topic);
    if all {
        text += "defaults:\n";
        text.extend(defaults.iter().map(line));
        document["defaults"] = json!(defaults);
    }
    document["schema"] = "ringwood.topic/v1".into();
    document["partitions"] = partitions.into();
    print(global, &document, &(text + "\n" + &output::table_text(&mut table)))
}
