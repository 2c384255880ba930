//! `member`: lists, adds, removes and replaces nodes.

use std::collections::BTreeMap;
use std::path::PathBuf;

use ringwood_core::id::NodeId;
use ringwood_kafka::broker_number;
use ringwood_net::client::Client;
use ringwood_net::client::admin::{Change, MemberState, MemberView, Overview};
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::{Global, parse_address, parse_name};
use ringwood_ops::cli::output::{self, Wide};
use ringwood_ops::cli::signals;
use ringwood_ops::cli::units::show_size;
use ringwood_ops::remote::connect;
use serde_json::{Value, json};

use super::{Ask, Flags, certificates, history, op, overview_with_sizes, print};

/// In a larger cluster, the table omits the nodes that are active and alive.
const ROW_COUNT_MAX: usize = 50;

/// List, add, remove and replace nodes
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Replace a node, whether it is running or lost:
  ringwood init d4 --node node-4 --address 10.0.0.4:7401 --join 10.0.0.1:7401
  ringwood serve d4
  ringwood member replace node-3 node-4 --wait")]
pub(crate) struct Args {
    #[command(subcommand)]
    subcommand: Subcommand,
}

#[derive(Debug, clap::Subcommand)]
enum Subcommand {
    /// List the nodes and their states: joining, learner, active, drained or leaving
    List {
        /// List healthy nodes even if there are more than 50
        #[arg(long)]
        all: bool,
    },
    /// Make joining nodes members, add missing replicas, and move a fair share to them
    Add {
        /// Nodes that were created with 'init --join' and are running
        #[arg(required = true, value_name = "NAME", value_delimiter = ',', value_parser = parse_name)]
        names: Vec<String>,
        #[command(flatten)]
        flags: Flags,
    },
    /// Move the replicas of nodes to the others, then remove the nodes
    Remove {
        /// Nodes to remove; they may be down
        #[arg(required = true, value_name = "NAME", value_delimiter = ',', value_parser = parse_name)]
        names: Vec<String>,
        #[command(flatten)]
        flags: Flags,
    },
    /// Move the replicas of a node to a joining node, then remove the old one
    Replace {
        /// Node that leaves; it may be down
        #[arg(value_parser = parse_name)]
        old: String,
        /// Node that takes over; it may have the same name
        #[arg(value_parser = parse_name)]
        new: String,
        #[command(flatten)]
        certificate: OldCertificate,
        #[command(flatten)]
        flags: Flags,
    },
    /// Copy the replicas of nodes that are down to the others; the nodes stay members
    Rebuild {
        /// Nodes that are down, for whatever reason
        #[arg(required = true, value_name = "NAME", value_delimiter = ',', value_parser = parse_name)]
        names: Vec<String>,
        #[command(flatten)]
        flags: Flags,
    },
    /// Add missing replicas, and spread all over the racks and members, by topic, size and count
    Balance(Flags),
    /// Change the address at which nodes and clients reach a node
    SetAddress {
        /// Node that has moved
        #[arg(value_parser = parse_name)]
        name: String,
        /// Its new address
        #[arg(value_name = "HOST:PORT", value_parser = parse_address)]
        address: String,
        #[command(flatten)]
        flags: Flags,
    },
    /// List past changes to the members, settings and users, and who made them
    History,
}

/// A node's rights go with its name, so a replacement under the same name does not end those of the old certificate.
#[derive(Debug, clap::Args)]
#[group(multiple = false)]
struct OldCertificate {
    /// First revoke the old node's certificate; with TLS, the same name needs this or --reuse-certificate
    #[arg(long, value_name = "FILE|ID")]
    revoke: Option<PathBuf>,
    /// The old node's certificate stays valid, because the new node uses it
    #[arg(long)]
    reuse_certificate: bool,
}

async fn replace(
    client: &Client,
    old: String,
    new: String,
    certificate: OldCertificate,
    flags: Flags,
    global: &Global,
) -> Result<Exit, Failure> {
    let keeps_rights = old == new && client.tls().is_some();
    let change = Change::ReplaceMember { old: old.clone(), new };
    if let Some(named) = certificate.revoke {
        // A revocation cannot be undone, so the replacement must be possible.
        client.plan(&change).await.map_err(connect::catalog_failure)?;
        certificates::revoke_replaced(client, &named, &old, flags).await?;
    } else if keeps_rights && !certificate.reuse_certificate {
        let cause = format!("the certificate of the old {old} would keep all rights");
        return Err(Failure::new(Exit::Refused, cause).fix(
            "give the new node its own, and add --revoke with the old id from 'ringwood cert list'; \
             if the old key is safe and the new node uses it, add --reuse-certificate",
        ));
    }
    flags.run(client, change, Ask::Always, global).await
}

pub(crate) async fn run(args: Args, global: &Global) -> Result<Exit, Failure> {
    signals::exit_on_interrupt()?;
    let client = connect::open(global).await?;
    let (change, flags) = match args.subcommand {
        Subcommand::List { all } => {
            let overview = overview_with_sizes(&client).await?;
            let sizes = sizes(&overview);
            let members = overview.members.iter();
            let members = Vec::from_iter(members.map(|it| member_json(it, sizes[&it.id])));
            return print(
                global,
                &json!({ "schema": "ringwood.members/v1", "members": members }),
                &page(&overview, &sizes, all),
            );
        }
        Subcommand::History => return op::print_list(global, &history(&client).await?),
        Subcommand::Add { names, flags } => (Change::AddMembers(names), flags),
        Subcommand::Remove { names, flags } => (Change::RemoveMembers(names), flags),
        Subcommand::Replace { old, new, certificate, flags } => {
            return replace(&client, old, new, certificate, flags, global).await;
        }
        Subcommand::Rebuild { names, flags } => (Change::RebuildMembers(names), flags),
        Subcommand::Balance(flags) => (Change::BalanceReplicas, flags),
        Subcommand::SetAddress { name, address, flags } => {
            (Change::SetAddress { node: name, address }, flags)
        }
    };
    flags.run(&client, change, Ask::Always, global).await
}

/// The bytes of the logs on each node. `None` if no replica of one of them has answered.
fn sizes(overview: &Overview) -> BTreeMap<NodeId, Option<u64>> {
    let mut sizes = BTreeMap::from_iter(overview.members.iter().map(|it| (it.id, Some(0))));
    for log in &overview.logs {
        for node in &log.voters {
            let add = |sum: &mut Option<u64>| *sum = sum.zip(log.size).map(|(a, b)| a + b);
            sizes.entry(*node).and_modify(add);
        }
    }
    sizes
}

fn member_json(member: &MemberView, size: Option<u64>) -> Value {
    json!({
        "id": Wide(member.id.0),
        "name": member.name,
        "address": member.address,
        "state": member.state,
        "gossip": member.gossip,
        "rack": member.rack,
        "replicas": member.replicas,
        "catalog": member.holds_catalog,
        "size_bytes": size.map(Wide),
        "broker_id": broker_number(member.id),
    })
}

fn page(overview: &Overview, sizes: &BTreeMap<NodeId, Option<u64>>, all: bool) -> String {
    let is_ordinary = |it: &MemberView| {
        it.state == MemberState::Active
            && it.gossip.as_deref() == Some("alive")
            && !it.holds_catalog
    };
    let is_short = all || overview.members.len() <= ROW_COUNT_MAX;
    let mut table = output::table(&[
        "NODE", "ADDRESS", "STATE", "GOSSIP", "RACK", "REPLICAS", "CATALOG", "SIZE", "BROKER",
    ]);
    for member in overview.members.iter().filter(|it| is_short || !is_ordinary(it)) {
        table.add_row([
            member.name.as_str(),
            &member.address,
            &member.state.to_string(),
            member.gossip.as_deref().unwrap_or("-"),
            member.rack.as_deref().unwrap_or("-"),
            &member.replicas.to_string(),
            if member.holds_catalog { "yes" } else { "-" },
            &sizes[&member.id].map_or("-".into(), show_size),
            &broker_number(member.id).to_string(),
        ]);
    }
    let mut page = output::table_text(&mut table);
    if let more @ 1.. = overview.members.len() - table.row_count() {
        page += &format!("and {more} more, all active and alive; --all lists them\n");
    }
    page
}
