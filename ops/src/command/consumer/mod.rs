//! `consumer`: Kafka consumer groups and their lag.

mod edit;

use ringwood_kafka::{ConsumerGroup, PartitionOffset};
use ringwood_net::client::FetchError;
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::Global;
use ringwood_ops::cli::output::{self, Wide};
use ringwood_ops::cli::signals;
use ringwood_ops::remote::connect;
use serde_json::{Value, json};

use super::admin::print;

/// How errors name `__kafka_groups`.
const GROUPS_LOG: &str = "the log of consumer groups";

/// Show Kafka consumer groups and their lag, move their offsets, or delete them
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    subcommand: Subcommand,
}

#[derive(Debug, clap::Subcommand)]
enum Subcommand {
    /// List the groups, with the number of records that each has yet to commit
    List,
    /// Show a group's offset, lag and member for each partition
    Describe {
        /// The group
        group: String,
    },
    Seek(edit::SeekArgs),
    Delete(edit::DeleteArgs),
}

pub(crate) async fn run(args: Args, global: &Global) -> Result<Exit, Failure> {
    signals::exit_on_interrupt()?;
    let client = connect::open(global).await?;
    let groups = ringwood_kafka::consumer_groups(&client).await;
    let groups = groups.map_err(|error| match error {
        FetchError::Denied => Failure::new(
            Exit::Auth,
            "not authorised: only administrators of the cluster may read or change all groups",
        )
        .fix("use a Kafka client for your own groups"),
        error => connect::fetch_failure(GROUPS_LOG, 0, error),
    })?;
    match args.subcommand {
        Subcommand::List => list(&groups, global),
        Subcommand::Describe { group } => describe(&groups, &group, global),
        Subcommand::Seek(args) => edit::seek(&client, &groups, args, global).await,
        Subcommand::Delete(args) => edit::delete(&client, &groups, args, global).await,
    }
}

fn unknown_group(name: &str) -> Failure {
    Failure::new(Exit::Refused, format!("there is no consumer group {name:?}"))
        .fix("see 'ringwood consumer list'")
}

fn list(groups: &[ConsumerGroup], global: &Global) -> Result<Exit, Failure> {
    let mut table = output::table(&["GROUP", "MEMBERS", "PARTITIONS", "LAG", "STATE", "PROTOCOL"]);
    for it in groups {
        table.add_row([
            it.name.escape_debug().to_string(),
            it.members.len().to_string(),
            it.partitions.len().to_string(),
            number(lag(it)),
            it.state.clone(),
            it.protocol.clone(),
        ]);
    }
    let groups: Vec<Value> = groups.iter().map(document).collect();
    print(
        global,
        &json!({ "schema": "ringwood.consumers/v1", "groups": groups }),
        &output::table_text(&mut table),
    )
}

fn describe(groups: &[ConsumerGroup], name: &str, global: &Global) -> Result<Exit, Failure> {
    let group = groups.iter().find(|group| group.name == name);
    let group = group.ok_or_else(|| unknown_group(name))?;
    let mut table =
        output::table(&["TOPIC", "PARTITION", "COMMITTED", "END", "LAG", "MEMBER", "HOST"]);
    for it in &group.partitions {
        let member = it.member.as_deref().unwrap_or("-").escape_debug().to_string();
        let client = it.member.as_ref().and_then(|id| group.clients.get(id));
        table.add_row([
            it.topic.clone(),
            it.partition.to_string(),
            number(it.committed),
            number(it.end_offset),
            number(it.lag),
            member,
            client.map_or("-", |it| &it.host).into(),
        ]);
    }
    let mut text = output::table_text(&mut table);
    text += &format!("\n{}\n", summary(group));
    for it in group.partitions.iter().filter(|it| it.lost > 0) {
        let PartitionOffset { topic, partition, lost, .. } = it;
        text += &format!(
            "lost: {lost} records of {topic} partition {partition} were deleted before the group read them\n"
        );
    }
    print(global, &document(group), &text)
}

fn summary(group: &ConsumerGroup) -> String {
    let ConsumerGroup { state, protocol, clients, .. } = group;
    let text = format!("state {state}, protocol {protocol}, members {}", clients.len());
    match clients.values().filter(|it| it.protocol != *protocol).count() {
        0 => text,
        count => format!("{text} ({count} classic)"),
    }
}

fn lag(group: &ConsumerGroup) -> Option<u64> {
    group.partitions.iter().map(|it| it.lag).sum()
}

fn number(value: Option<u64>) -> String {
    value.map_or("-".into(), |value| value.to_string())
}

fn document(group: &ConsumerGroup) -> Value {
    let partitions = group.partitions.iter().map(|it| {
        json!({
            "topic": it.topic,
            "partition": it.partition,
            "member": it.member,
            "committed": it.committed.map(Wide),
            "end_offset": it.end_offset.map(Wide),
            "lag": it.lag.map(Wide),
            "lost": Wide(it.lost),
        })
    });
    let clients = group.clients.iter().map(|(id, it)| {
        json!({
            "member": id,
            "client": it.client,
            "host": it.host,
            "instance": it.instance,
            "protocol": it.protocol,
        })
    });
    json!({
        "schema": "ringwood.consumer/v1",
        "name": group.name,
        "state": group.state,
        "protocol": group.protocol,
        "members": group.members,
        "clients": Value::from_iter(clients),
        "lag": lag(group).map(Wide),
        "partitions": Value::from_iter(partitions),
    })
}
