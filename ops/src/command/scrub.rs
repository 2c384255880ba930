//! `scrub`: starts a scrub on every node and shows its progress.

use std::time::Duration;

use ringwood_core::catalog::access::{Resource, Right};
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::Global;
use ringwood_ops::cli::output::{self, Output};
use ringwood_ops::cli::signals;
use ringwood_ops::remote::connect;
use ringwood_ops::remote::survey::{Node, Scrub, Survey};
use serde::Serialize;

use super::status::scrub_cell;
use super::unasked::{Unasked, print_steps, require};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Check all stored data on running nodes and repair damage
///
/// Nodes scrub in the background once a day; this starts a pass now, at full speed. Damaged data is
/// fetched from other replicas. Exits with 4 if a node is unreachable or has unrepaired damage.
#[derive(Debug, clap::Args)]
#[command(
    verbatim_doc_comment,
    after_help = "\
Examples:
  ringwood scrub
  ringwood scrub --wait -o json | jq '.nodes[].damage_found'"
)]
pub(crate) struct Args {
    /// Wait until all reachable nodes have finished
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    flags: Unasked,
}

/// The document of `scrub -o json`. Fields are only ever added.
#[derive(Debug, Serialize)]
struct Report<'a> {
    schema: &'static str,
    nodes: Vec<NodeScrub<'a>>,
}

#[derive(Debug, Serialize)]
struct NodeScrub<'a> {
    name: &'a str,
    reachable: bool,
    #[serde(flatten)]
    scrub: Option<Scrub>,
}

pub(crate) async fn run(args: Args, global: &Global) -> Result<Exit, Failure> {
    signals::exit_on_interrupt()?;
    let client = connect::open(global).await?;
    if args.flags.dry_run {
        require(&client, Right::Admin, Resource::Cluster, "").await?;
        let nodes = connect::survey(&client).await.nodes;
        let steps = nodes
            .iter()
            .filter(|it| it.reachable)
            .map(|it| format!("read all data of {}, and repair its damage", it.name));
        return print_steps(global, &Vec::from_iter(steps));
    }
    let at_start = connect::scrub(&client).await?;
    let mut survey = connect::survey(&client).await;
    while args.wait && !is_done(&at_start, &survey) {
        tokio::time::sleep(POLL_INTERVAL).await;
        survey = connect::survey(&client).await;
    }
    // A closed pipe does not change the exit code.
    let _ = match global.output {
        Output::Json => output::print_json(&report(&survey))?,
        Output::Table => output::print(&page(&survey))?,
    };
    let is_repaired = |node: &Node| {
        let scrub = node.scrub.as_ref();
        scrub.is_some_and(|scrub| scrub.damage_found == scrub.damage_healed)
    };
    if survey.reachable_count() == 0 {
        return Ok(Exit::Unreachable);
    }
    Ok(if survey.nodes.iter().all(is_repaired) { Exit::Ok } else { Exit::Unhealthy })
}

/// Whether every node that accepted the request has finished a pass or become unreachable.
fn is_done(at_start: &Survey, now: &Survey) -> bool {
    at_start.nodes.iter().all(|before| {
        let after = now.nodes.iter().find(|node| node.name == before.name);
        let after = after.and_then(|node| node.scrub);
        match (before.scrub, after) {
            // A restarted node counts from zero.
            (Some(before), Some(after)) => after.passes != before.passes,
            _ => true,
        }
    })
}

fn report(survey: &Survey) -> Report<'_> {
    let nodes = survey.nodes.iter().map(|node| NodeScrub {
        name: &node.name,
        reachable: node.reachable,
        scrub: node.scrub,
    });
    Report { schema: "ringwood.scrub/v1", nodes: nodes.collect() }
}

fn page(survey: &Survey) -> String {
    let mut table = output::table(&["NODE", "SCRUB"]);
    for node in &survey.nodes {
        table.add_row([node.name.clone(), scrub_cell(node)]);
    }
    output::table_text(&mut table)
}
