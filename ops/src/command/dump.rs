//! `dump`: accounts for every byte of a journal or segment file, including damaged ranges.

use std::path::PathBuf;

use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::Global;
use ringwood_ops::cli::signals;
use ringwood_ops::offline::{OpenFile, dump, unreadable};

/// Print the contents of a journal or segment file
///
/// Each line shows a byte position, the type of structure there, and its fields. A segment holds
/// blocks. A journal holds flushes (write batches), with their items indented; journal files are
/// reused, so stale data may follow the newest flush. Damage is shown with its cause, and the dump
/// continues after it. Log names appear if the file is inside its data directory.
///
/// With -o json, each line is an object (ringwood.dump/v1).
#[derive(Debug, clap::Args)]
#[command(
    verbatim_doc_comment,
    after_help = "\
Examples:
  ringwood dump d1/log-1/segment-00000000 | head
  ringwood dump d1/journal-0 | grep 'group 3 '
  ringwood dump d1/log-1/segment-00000000 --records -o json | jq -r 'select(.kind == \"record\") | .offset'"
)]
pub(crate) struct Args {
    /// File to print: journal-N, segment-NNNNNNNN, its .map, or a file in shared/ or packs/
    file: PathBuf,

    /// Also print each record's offset and bytes, escaping unprintable ones
    #[arg(long)]
    records: bool,
}

/// Damage does not affect the exit code; `verify` checks for that.
pub(crate) fn run(args: &Args, global: &Global) -> Result<Exit, Failure> {
    signals::exit_on_interrupt()?;
    let path = &args.file;
    let file = OpenFile::whole(path).map_err(|error| unreadable(path, &error))?;
    if path.is_dir() {
        let cause = format!("{} is a directory", path.display());
        return Err(Failure::new(Exit::Refused, cause)
            .fix("give a journal or segment file, or use 'ringwood inspect'"));
    }
    dump::print(path, file, global.output, args.records)?;
    Ok(Exit::Ok)
}
