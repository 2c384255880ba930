//! `verify`: checks a stopped node's files, and optionally repairs its segments.

use std::path::PathBuf;

use ringwood_core::topology::CATALOG;
use ringwood_net::config::{ConfigError, Identity, shard_directory};
use ringwood_net::disk;
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::{Global, parse_address};
use ringwood_ops::cli::output::{self, Output, Wide};
use ringwood_ops::cli::units::show_size;
use ringwood_ops::cli::{refusal, signals};
use ringwood_ops::offline::Directory;
use ringwood_ops::offline::damage::Damage;
use ringwood_ops::offline::donor::Donors;
use ringwood_ops::offline::journal::Journal;
use ringwood_ops::offline::lists;
use ringwood_ops::offline::log::Log;
use ringwood_ops::offline::repair::{NotRepaired, Repaired, Repairer};
use serde::Serialize;

/// Verify all checksums in a stopped node's data directory
///
/// Checks the journal, the synced part of every segment, the tables and maps, and that no log has gaps.
/// Locks the directory meanwhile. An unacknowledged write torn by a crash does not count as damage.
///
/// Read-only unless --repair-from is given, which rebuilds damaged or missing segments with
/// verified blocks from running nodes. Each file is replaced atomically, and everything is then
/// verified again. The node repairs its journal itself when it runs.
///
/// Prints 'sound' and exits with 0 if there is no damage. Otherwise lists the log, record offsets,
/// file and byte position of each problem, and exits with 4.
#[derive(Debug, clap::Args)]
#[command(
    verbatim_doc_comment,
    after_help = "\
Examples:
  ringwood verify /var/lib/ringwood
  ringwood verify /var/lib/ringwood --repair-from node-2:7401,node-3:7401
  ringwood verify d1 -o json | jq -r '.bad[] | [.log, .first_offset, .file, .byte] | @tsv'"
)]
pub(crate) struct Args {
    /// Data directory of a stopped node
    dir: PathBuf,

    /// Repair damaged segments from these running nodes of the same cluster
    #[arg(
        long,
        value_name = "HOST:PORT,..",
        value_delimiter = ',',
        value_parser = parse_address
    )]
    repair_from: Vec<String>,

    #[command(flatten)]
    flags: super::unasked::Unasked,
}

/// The result as JSON.
#[derive(Debug, Serialize)]
struct Report {
    schema: &'static str,
    directory: String,
    node: String,
    cluster: String,
    sound: bool,
    /// Logs with data in this directory.
    logs: Vec<LogReport>,
    bad: Vec<Damage>,
    notes: Vec<String>,
    /// Segments that were rebuilt.
    #[serde(rename = "mended")]
    repaired: Vec<Repaired>,
    /// Segments that could not be rebuilt.
    #[serde(rename = "not_mended")]
    not_repaired: Vec<NotRepaired>,
}

#[derive(Debug, Serialize)]
struct LogReport {
    log: String,
    shard: u16,
    segments: u64,
    blocks: Wide,
    bytes: Wide,
}

pub(crate) async fn run(args: &Args, global: &Global) -> Result<Exit, Failure> {
    signals::exit_on_interrupt()?;
    let report = match args.repair_from.is_empty() {
        true => examine(&Directory::lock(&args.dir)?)?,
        false => repair(args, global).await?,
    };
    let _ = match global.output {
        Output::Json => output::print_json(&report)?,
        Output::Table => output::print(&page(&report))?,
    };
    Ok(if report.sound { Exit::Ok } else { Exit::Unhealthy })
}

/// The node's identity, which is needed to check that the files belong to it.
fn identity(directory: &Directory) -> Result<&Identity, Failure> {
    match &directory.identity {
        Ok(identity) => Ok(identity),
        Err(error @ (ConfigError::Damaged { .. } | ConfigError::NotInitialised { .. })) => {
            Err(Failure::new(Exit::Unhealthy, error).fix(
                "restore node.toml; 'ringwood inspect' can examine the other files without it",
            ))
        }
        Err(error) => Err(refusal::of_config(error)),
    }
}

/// Rebuilds as many damaged segments as possible, then verifies the directory.
async fn repair(args: &Args, global: &Global) -> Result<Report, Failure> {
    let directory = Directory::open(&args.dir)?;
    identity(&directory)?;
    // Lock the directory before reading data, so that no node can change it.
    let access = disk::Access::BufferedForDevelopmentOnly;
    let writer = disk::Directory::open(&args.dir, access);
    let writer = writer.map_err(|error| refusal::of_disk(&error))?;
    let mut donors = None;
    let (mut repaired, mut not_repaired) = (Vec::new(), Vec::new());
    for shard in directory.shards().iter().filter(|shard| shard.path.is_dir()) {
        let child = shard_directory(shard.shard).map(|name| writer.child(&name)).transpose();
        let child = child.map_err(|error| refusal::of_disk(&error))?;
        let (done, failed) =
            repair_shard(shard, child.as_ref().unwrap_or(&writer), &mut donors, args, global)
                .await?;
        repaired.extend(done);
        not_repaired.extend(failed);
    }
    Ok(Report { repaired, not_repaired, ..examine(&directory)? })
}

async fn repair_shard(
    directory: &Directory,
    writer: &disk::Directory,
    donors: &mut Option<Donors>,
    args: &Args,
    global: &Global,
) -> Result<(Vec<Repaired>, Vec<NotRepaired>), Failure> {
    let (mut repaired, failed) = (Vec::new(), |error| refusal::of_disk(&error));
    if !args.flags.dry_run {
        let shared = disk::SharedReader(directory.path.clone()).open();
        shared.and_then(|it| writer.finish_replacements(&it)).map_err(failed)?;
    }
    // Repeat, because a rebuilt segment can supply its neighbour's start or end.
    loop {
        let repairer = Repairer {
            identity: identity(directory)?,
            tag: directory.tag().expect("the identity is known"),
            directory,
            writer,
        };
        let journal = Journal::read(directory, repairer.tag);
        let (count, mut not_repaired) = (repaired.len(), Vec::new());
        let logs = Log::all(directory, journal.recovered.as_ref())?;
        for log in &logs {
            for damaged in repairer.damaged_segments(log) {
                let donors = match &mut *donors {
                    Some(donors) => donors,
                    // If no node is reachable, this fails before any file has changed.
                    none => none.insert(
                        Donors::reach(
                            repairer.identity,
                            &args.repair_from,
                            global.timeout(),
                            global.tls.load()?.as_ref(),
                        )
                        .await?,
                    ),
                };
                if args.flags.dry_run {
                    break;
                }
                if repaired.len() == count && not_repaired.is_empty() {
                    repairer.make_room(&logs);
                }
                match repairer.repair(log, damaged, donors).await {
                    Ok(mut done) => {
                        repairer.make_room(&logs);
                        done.file = directory.in_node(&done.file);
                        repaired.push(done);
                    }
                    Err(mut failed) => {
                        failed.file = directory.in_node(&failed.file);
                        not_repaired.push(failed);
                    }
                }
            }
        }
        if repaired.len() == count || not_repaired.is_empty() {
            if !args.flags.dry_run {
                // Without the journal, nothing says where the segments end.
                let is_verified = not_repaired.is_empty() && journal.bad.is_empty();
                lists::repair(writer, &logs, is_verified).map_err(failed)?;
            }
            return Ok((repaired, not_repaired));
        }
    }
}

fn examine(directory: &Directory) -> Result<Report, Failure> {
    let path = directory.path.display().to_string();
    let identity = identity(directory)?;
    let (node, cluster) = (identity.node_name.clone(), identity.cluster_name.clone());
    let shards = directory.shards();
    let (mut logs, mut bad, mut notes) = (Vec::new(), directory.identity_damage(), Vec::new());
    bad.extend(Directory::lost_shards(&shards));
    for shard in &shards {
        let (shard_bad, shard_notes) = examine_shard(shard, &mut logs)?;
        bad.extend(shard_bad);
        notes.extend(shard_notes);
    }
    Ok(Report {
        schema: "ringwood.verify/v1",
        directory: path,
        node,
        cluster,
        sound: bad.is_empty(),
        logs,
        bad,
        notes,
        repaired: Vec::new(),
        not_repaired: Vec::new(),
    })
}

/// Adds a shard's logs to `logs`, and returns its damage and notes.
fn examine_shard(
    directory: &Directory,
    logs: &mut Vec<LogReport>,
) -> Result<(Vec<Damage>, Vec<String>), Failure> {
    let tag = directory.tag().expect("the identity is known");
    let journal = Journal::read(directory, tag);
    let (mut bad, mut notes) = (journal.bad.clone(), journal.notes.clone());
    let (bad_pairs, pair_notes) = directory.check_pairs(tag, journal.has_run(directory)?);
    bad.extend(bad_pairs);
    notes.extend(pair_notes);
    let all = Log::all(directory, journal.recovered.as_ref())?;
    let (bad_lists, list_notes) =
        lists::check(directory, &all).map_err(|it| refusal::of_disk(&it))?;
    notes.extend(list_notes);
    for log in all {
        let audited = log.audit(directory, tag);
        if log.group != CATALOG && (!log.segments.is_empty() || log.known.is_some()) {
            logs.push(LogReport {
                log: log.name.clone(),
                shard: directory.shard.0,
                segments: log.segments.len() as u64,
                blocks: Wide(audited.block_count),
                bytes: Wide(audited.block_size),
            });
        }
        bad.extend(audited.bad);
        notes.extend(audited.notes);
    }
    bad.extend(bad_lists);
    directory.label(&mut bad, &mut notes);
    Ok((bad, notes))
}

fn page(report: &Report) -> String {
    let blocks: u64 = report.logs.iter().map(|log| log.blocks.0).sum();
    let bytes: u64 = report.logs.iter().map(|log| log.bytes.0).sum();
    let verdict = match report.bad.len() {
        0 => "sound".to_string(),
        1 => "1 problem found".to_string(),
        count => format!("{count} problems found"),
    };
    let mut page = format!(
        "{}: {verdict}: {} of cluster {}, {} logs, {blocks} blocks ({}) in segments\n",
        report.directory,
        report.node,
        report.cluster,
        report.logs.len(),
        show_size(bytes),
    );
    page.extend(report.repaired.iter().map(|repaired| {
        let (file, count) = (&repaired.file, repaired.blocks.0);
        format!("  {file}: rebuilt with {count} blocks from other nodes\n")
    }));
    page.extend(report.not_repaired.iter().map(|failed| {
        let (file, why) = (&failed.file, &failed.why);
        format!("  {file}: not repaired: {why}\n")
    }));
    page.extend(report.notes.iter().map(|note| format!("  {note}\n")));
    if !report.bad.is_empty() {
        page.push('\n');
        page.push_str(&damage_table(&report.bad));
    }
    page
}

/// The table of damage, shared with `inspect`.
pub(super) fn damage_table(bad: &[Damage]) -> String {
    let mut table = output::table(&["LOG", "OFFSETS", "FILE", "BYTE", "SIZE", "WHAT"]);
    for bad in bad {
        table.add_row([
            bad.log.clone().unwrap_or_else(|| "-".into()),
            bad.offset_range(),
            bad.file.clone(),
            bad.byte.0.to_string(),
            bad.size.0.to_string(),
            bad.what.clone(),
        ]);
    }
    output::table_text(&mut table)
}
