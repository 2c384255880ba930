//! Completes a stopped node's segments that lack blocks, from the files that an operator has put back.

use std::path::Path;

use futures_util::FutureExt;
use ringwood_net::config::shard_directory;
use ringwood_net::disk::{self, SET_ASIDE_DIRECTORY, mark_set_aside, set_aside_segments};

use super::Directory;
use super::donor::Donors;
use super::journal::Journal;
use super::log::Log;
use super::repair::{DamagedSegment, Repairer};
use crate::cli::exit::Failure;
use crate::cli::{output, refusal};

/// Call it before the node starts. It reads no segment unless a file was put back.
pub fn run(dir: &Path) -> Result<(), Failure> {
    let has_entries = |shard: &Path| shard.join(SET_ASIDE_DIRECTORY).is_dir();
    let mut children = dir.read_dir().into_iter().flatten().flatten();
    if !has_entries(dir) && !children.any(|it| has_entries(&it.path())) {
        return Ok(());
    }
    let failed = |error| refusal::of_disk(&error);
    let root =
        disk::Directory::open(dir, disk::Access::BufferedForDevelopmentOnly).map_err(failed)?;
    for shard in Directory::open(dir)?.shards() {
        if let (Ok(identity), Some(tag), true) =
            (&shard.identity, shard.tag(), has_entries(&shard.path))
        {
            let child = shard_directory(shard.shard).map(|name| root.child(&name));
            let child = child.transpose().map_err(failed)?;
            complete(&Repairer {
                directory: &shard,
                writer: child.as_ref().unwrap_or(&root),
                identity,
                tag,
            })?;
        }
    }
    Ok(())
}

fn complete(repairer: &Repairer<'_>) -> Result<(), Failure> {
    let shard = repairer.directory;
    let returned = repairer.writer.returned_segments().map_err(|it| refusal::of_disk(&it))?;
    if returned.is_empty() {
        return Ok(());
    }
    let journal = Journal::read(shard, repairer.tag);
    let logs = Log::all(shard, journal.recovered.as_ref())?;
    for log in &logs {
        let numbers = log.expected().into_iter();
        for number in numbers.filter(|it| returned.contains(&(log.group, *it))) {
            let damaged = DamagedSegment { number, is_state_only: false };
            repairer.make_room(&logs);
            // Without donors, nothing waits.
            let result = repairer.repair(log, damaged, &mut Donors::default()).now_or_never();
            let name = format!("log {}: segment {number}", log.name);
            output::message(match result.expect("no node is asked") {
                Ok(_) => format!("{name} is complete with the files that were put back"),
                Err(failed) => format!(
                    "warning: {name} is not restored by the files that were put back: {}",
                    failed.why.trim_end_matches(": ")
                ),
            });
        }
    }
    for segment in returned {
        // Without the mark, the entry is only read once more.
        let entries = set_aside_segments(&shard.path, segment).unwrap_or_default();
        entries.iter().for_each(|it| mark_set_aside(it));
    }
    Ok(())
}
