//! `consumer`: Kafka consumer groups and their lag.

use ringwood_kafka::ConsumerGroup;
use ringwood_net::client::FetchError;
use serde_json::{Value, json};

use super::admin::print;
use crate::cli::exit::{Exit, Failure};
use crate::cli::flags::Global;
use crate::cli::output::{self, Wide};
use crate::cli::signals;
use crate::remote::connect;

/// Show Kafka consumer groups and their lag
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
}

pub(crate) async fn run(args: Args, global: &Global) -> Result<Exit, Failure> {
    signals::exit_on_interrupt()?;
    let client = connect::open(global).await?;
    let groups = ringwood_kafka::consumer_groups(&client).await;
    let groups = groups.map_err(|error| match error {
        FetchError::Denied => Failure::new(
            Exit::Auth,
            "not authorised: only administrators of the cluster may read all groups",
        )
        .fix("describe your own groups with a Kafka client"),
        error => connect::fetch_failure("the log of consumer groups", 0, error),
    })?;
    let Subcommand::Describe { group: name } = args.subcommand else {
        let mut table = output::table(&["GROUP", "MEMBERS", "PARTITIONS", "LAG"]);
        for it in &groups {
            table.add_row([
                it.name.escape_debug().to_string(),
                it.members.len().to_string(),
                it.partitions.len().to_string(),
                number(lag(it)),
            ]);
        }
        let groups: Vec<Value> = groups.iter().map(document).collect();
        return print(
            global,
            &json!({ "schema": "ringwood.consumers/v1", "groups": groups }),
            &output::table_text(&mut table),
        );
    };
    let Some(group) = groups.iter().find(|group| group.name == name) else {
        return Err(Failure::new(
            Exit::Refused,
            format!("there is no consumer group {name:?}"),
        )
        .fix("see 'ringwood consumer list'"));
    };
    let mut table = output::table(&["TOPIC", "PARTITION", "COMMITTED", "END", "LAG", "MEMBER"]);
    for it in &group.partitions {
        let member = it
            .member
            .as_deref()
            .unwrap_or("-")
            .escape_debug()
            .to_string();
        table.add_row([
            it.topic.clone(),
            it.partition.to_string(),
            number(it.committed),
            number(it.end_offset),
            number(it.lag),
            member,
        ]);
    }
    print(global, &document(group), &output::table_text(&mut table))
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
        })
    });
    json!({
        "schema": "ringwood.consumer/v1",
        "name": group.name,
        "members": group.members,
        "lag": lag(group).map(Wide),
        "partitions": Value::from_iter(partitions),
    })
}
