//! `unpin`: removes a peer's directory identity from a stopped node. The operator must check the
//! cluster's health first.

use std::path::PathBuf;

use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::{Global, parse_name};
use ringwood_ops::cli::{output, refusal};

use crate::command::unasked::{Unasked, print_steps};

/// Allow a node that lost its disk to rejoin with a new data directory
///
/// Prefer 'ringwood member replace', which needs no restarts. This command is for founding nodes
/// whose logs have no quorum.
///
/// Each node records ("pins") the identity of its peers' data directories. It rejects a peer whose
/// directory was wiped, copied or restored, because that peer may have lost acknowledged records.
/// This command removes one pin from DIR. It is safe only if the remaining nodes hold every
/// acknowledged record.
///
/// 1. With the lost node down, check in 'status' that all other nodes are up and caught up.
/// 2. On each of them, one at a time: stop it, run 'unpin', start it, and let it catch up.
/// 3. Run 'init' with the original settings, then 'serve', on the replacement node.
#[derive(Debug, clap::Args)]
#[command(
    verbatim_doc_comment,
    after_help = "\
Examples:
  ringwood unpin /var/lib/ringwood --node node-3"
)]
pub(crate) struct Args {
    /// Data directory of a remaining node, which must be stopped
    dir: PathBuf,

    /// Name of the node that lost its data directory
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    node: String,

    #[command(flatten)]
    flags: Unasked,
}

pub(crate) fn run(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let (dir, node) = (&args.dir, &args.node);
    let was_pinned =
        ringwood_net::unpin_unless(dir, node, args.flags.dry_run).map_err(refusal::of_start)?;
    let dir = dir.display();
    if args.flags.dry_run {
        let step = format!(
            "let the node in {dir} accept any data directory as {node}; records that only {node} has stored are then lost"
        );
        return print_steps(global, &[step]);
    }
    let text = match was_pinned {
        true => format!("{dir}: unpinned {node}; its next data directory will be accepted\n"),
        false => format!("{dir}: {node} was not pinned\n"),
    };
    let _ = output::print(&text)?;
    Ok(Exit::Ok)
}
