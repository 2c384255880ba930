//! `log move`: moves one replica of a log to another node.

use ringwood_net::client::admin::{Change, MemberState};
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::{Global, parse_log_name, parse_name};
use ringwood_ops::remote::connect::{self, catalog_failure};

use super::{Ask, Flags, change_json, overview, print};

/// Move one replica of a log to another node
///
/// Its number of replicas stays. 'member balance' then leaves the log alone.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Example:
  ringwood log move orders-3 --from node-1 --to node-4 --wait")]
pub(crate) struct Args {
    /// The log; partition N of topic T is T-N
    #[arg(value_parser = parse_log_name)]
    log: String,
    /// The node that gives up its replica; it may be down
    #[arg(long, value_name = "NODE", value_parser = parse_name)]
    from: String,
    /// A member without a replica of the log
    #[arg(long, value_name = "NODE", value_parser = parse_name)]
    to: String,
    #[command(flatten)]
    flags: Flags,
}

pub(crate) async fn run(args: Args, global: &Global) -> Result<Exit, Failure> {
    let Args { log, from, to, flags } = args;
    let client = connect::open(global).await?;
    connect::require_log(&client, &log).await?;
    let overview = overview(&client).await?;
    let refused = |cause: String, fix: &str| Failure::new(Exit::Refused, cause).fix(fix);
    let describe = format!("see 'ringwood log describe {log}' and 'ringwood op list'");
    let id = |name: &String| {
        let mut members = overview.members.iter();
        let member = members.find(|it| it.name == *name && it.state != MemberState::Joining);
        let unknown = || refused(format!("{name} is not a member"), "see 'ringwood member list'");
        member.map(|it| it.id).ok_or_else(unknown)
    };
    let (old, new) = (id(&from)?, id(&to)?);
    let view = overview.logs.iter().find(|it| it.name == log);
    let view = view.ok_or_else(|| {
        refused(format!("the cluster has no log {log}"), "see 'ringwood log list'")
    })?;
    let summary = format!("move the replica of {log} from {from} to {to}");
    let cause = match (view.voters.contains(&old), view.voters.contains(&new)) {
        _ if !view.learners.is_empty() => Some(format!("{log} is being moved")),
        (true, false) => None,
        (true, true) => Some(format!("{to} has a replica of {log} already")),
        (false, false) => Some(format!("{from} has no replica of {log}")),
        // As when the command is repeated.
        (false, true) => {
            let mut plan = client.empty_plan().await.map_err(catalog_failure)?;
            plan.summary = summary;
            let text = format!("nothing needs to change: {log} is on {to}, and not on {from}\n");
            return print(global, &change_json(&plan, "done", None), &text);
        }
    };
    if let Some(cause) = cause {
        return Err(refused(cause, &describe));
    }
    flags.run(&client, Change::MoveReplica(log, old, new), Ask::Always, global).await
}
