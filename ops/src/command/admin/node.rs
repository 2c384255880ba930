//! `node`: prepares a node for maintenance.

use ringwood_net::client::admin::{Change, Check, MemberView};
use ringwood_net::client::{CatalogError, Client};
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::{Global, parse_name};
use ringwood_ops::cli::signals;
use ringwood_ops::remote::connect::{self, catalog_failure};
use serde_json::json;

use super::{Ask, Flags, overview, print, wait_until};

/// Prepare a node for a restart or maintenance
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  ringwood node drain node-2 --yes --wait
  ringwood node safe-to-stop node-2 && systemctl restart ringwood
  ringwood node undrain node-2 --yes")]
pub(crate) struct Args {
    #[command(subcommand)]
    subcommand: Subcommand,
}

#[derive(Debug, clap::Subcommand)]
enum Subcommand {
    /// Hand a node's leaderships to other nodes; its replicas stay
    Drain(Target),
    /// Let a drained node lead again
    Undrain(Target),
    /// Exit with 0 if every log keeps an up-to-date majority without the nodes and their files let them start again, and 5 if not
    SafeToStop {
        /// Nodes that would be down at the same time
        #[arg(value_name = "NAME", value_delimiter = ',', value_parser = parse_name)]
        #[arg(required_unless_present = "rack")]
        names: Vec<String>,
        /// Also all nodes of this rack
        #[arg(long, value_delimiter = ',')]
        rack: Vec<String>,
    },
}

#[derive(Debug, clap::Args)]
struct Target {
    /// The node
    #[arg(value_parser = parse_name)]
    name: String,
    #[command(flatten)]
    flags: Flags,
}

pub(crate) async fn run(args: Args, global: &Global) -> Result<Exit, Failure> {
    signals::exit_on_interrupt()?;
    let client = connect::open(global).await?;
    match args.subcommand {
        Subcommand::Drain(Target { name, flags }) => {
            let handed_over = wait_until(global, async || {
                let logs = connect::survey(&client).await.logs;
                let count = logs.iter().filter(|log| log.leader.as_ref() == Some(&name)).count();
                (count > 0).then(|| format!("{name} still leads {count} logs"))
            });
            flags
                .run_then(&client, Change::Drain(name.clone()), Ask::Always, global, handed_over)
                .await
        }
        Subcommand::Undrain(Target { name, flags }) => {
            flags.run(&client, Change::Undrain(name), Ask::Always, global).await
        }
        Subcommand::SafeToStop { mut names, rack } => {
            let mut nodes = names.clone();
            for member in members_of(&client, &rack).await? {
                // Two nodes can share a name.
                nodes.push(member.id.to_string());
                names.push(member.name);
            }
            names.sort_unstable();
            names.dedup();
            let name = names.join(", ");
            let document = |reason: Option<&str>| json!({ "schema": "ringwood.safe-to-stop/v1", "node": name, "nodes": names, "safe": reason.is_none(), "reason": reason });
            let verb = if names.len() == 1 { "is" } else { "are" };
            match client.safe_to_stop_all(&nodes).await {
                Ok(()) => print(
                    global,
                    &document(None),
                    &format!("{name} {verb} safe to stop: every log keeps a majority\n"),
                ),
                Err(CatalogError::Refused(refusal))
                    if matches!(refusal.check, Check::NoMajority | Check::Invalid) =>
                {
                    print(global, &document(Some(&refusal.reason)), "")?;
                    Err(catalog_failure(refusal.into()))
                }
                Err(error) => Err(catalog_failure(error)),
            }
        }
    }
}

async fn members_of(client: &Client, racks: &[String]) -> Result<Vec<MemberView>, Failure> {
    if racks.is_empty() {
        return Ok(Vec::new());
    }
    let mut members = overview(client).await?.members;
    members.retain(|it| it.rack.as_ref().is_some_and(|it| racks.contains(it)));
    let is_empty = |rack: &&String| members.iter().all(|it| it.rack.as_ref() != Some(rack));
    match racks.iter().find(is_empty) {
        Some(rack) => Err(Failure::new(Exit::Refused, format!("no node is in rack {rack}"))
            .fix("see 'ringwood member list'")),
        None => Ok(members),
    }
}
