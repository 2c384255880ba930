//! `resume`: lets a paused node start again.

use std::path::PathBuf;

use ringwood_net::node::resume::resume;
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::{output, refusal};

use crate::command::unasked::Unasked;

/// Let a node start again that has paused because of a recovery
///
/// A node pauses when it meets a recovery of its cluster that may be real: it exits, keeps all its
/// data, and refuses to start. If that recovery is a rehearsal or a mistake:
///
///   1. Stop the recovered nodes. Otherwise this node can pause again.
///   2. Run this command on each paused node.
///   3. Start those nodes.
///
/// Records that the recovered nodes have accepted remain only in their directories.
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub(crate) struct Args {
    /// Data directory of the paused node
    dir: PathBuf,

    #[command(flatten)]
    flags: Unasked,
}

pub(crate) fn run(args: &Args) -> Result<Exit, Failure> {
    let reason = resume(&args.dir, args.flags.dry_run).map_err(refusal::of_start)?;
    let dir = args.dir.display();
    let text = match reason {
        None => format!("{dir} is not paused; nothing was changed\n"),
        Some(reason) if args.flags.dry_run => {
            format!(
                "would resume {dir}, which has paused: {reason}\ndry run: nothing was changed\n"
            )
        }
        Some(_) => format!("resumed; next: ringwood serve {dir}\n"),
    };
    let _ = output::print(&text)?;
    Ok(Exit::Ok)
}
