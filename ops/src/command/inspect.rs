//! `inspect`: summarises a directory from its journal and segment headers, without locking it.

mod file;
mod pair;

use std::path::{Path, PathBuf};

use ringwood_core::id::Lsn;
use ringwood_core::log::segment::SEGMENT_HEADER_SIZE;
use ringwood_net::config::Identity;
use ringwood_net::disk::journal_name;
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::Global;
use ringwood_ops::cli::output::{self, Output, Wide};
use ringwood_ops::cli::signals;
use ringwood_ops::cli::units::show_size;
use ringwood_ops::offline::damage::Damage;
use ringwood_ops::offline::journal::Journal;
use ringwood_ops::offline::log::{Log, Segment};
use ringwood_ops::offline::{Directory, OpenFile, journal_place, segment_file, unreadable};
use serde::Serialize;

use super::verify::damage_table;

/// Summarise a data directory or one of its files
///
/// For a directory, shows the node's identity, the journal state, and each log's term, vote, last
/// block and segments. For a journal, segment, 'pins' or 'journal.persist' file, shows a summary of
/// its contents. Use 'verify' for a full check and 'dump' to list blocks.
///
/// Read-only. Works on damaged files and while the node runs, though writes in progress may appear
/// incomplete. Exits with 4 if it finds damage.
#[derive(Debug, clap::Args)]
#[command(
    verbatim_doc_comment,
    after_help = "\
Examples:
  ringwood inspect /var/lib/ringwood
  ringwood inspect d1/log-1/segment-00000000
  ringwood inspect d1 -o json | jq '.logs[] | {log, term, end_offset}'"
)]
pub(crate) struct Args {
    /// Data directory, or a file in it
    path: PathBuf,
}

/// A directory as JSON.
#[derive(Debug, Serialize)]
struct DirectoryReport {
    schema: &'static str,
    kind: &'static str,
    path: String,
    /// The pid that holds the lock.
    in_use_by: Option<u32>,
    /// `None` if node.toml is unreadable; `bad` has the cause.
    node: Option<NodeReport>,
    /// The journal of shard 0.
    journal: JournalReport,
    /// The journals of all shards, in order.
    journals: Vec<JournalReport>,
    logs: Vec<LogReport>,
    /// The catalog's own log, if this node keeps a replica.
    catalog: Option<LogReport>,
    bad: Vec<Damage>,
    notes: Vec<String>,
}

#[derive(Debug, Serialize)]
struct NodeReport {
    name: String,
    id: String,
    cluster: String,
    cluster_id: String,
    incarnation: String,
    /// Identifies this node's files.
    node_tag: String,
}

#[derive(Clone, Debug, Default, Serialize)]
struct JournalReport {
    files: Vec<JournalFileReport>,
    /// The journal generation; `None` if recovery would fail.
    #[serde(rename = "life")]
    generation: Option<Wide>,
    /// Where the next generation starts.
    head: Option<PlaceReport>,
    /// The durable position recorded in the journal itself.
    durable_through: Option<PlaceReport>,
}

#[derive(Clone, Debug, Serialize)]
struct JournalFileReport {
    file: String,
    /// None if it is missing.
    size: Option<Wide>,
}

#[derive(Clone, Debug, Serialize)]
struct PlaceReport {
    lsn: Wide,
    file: String,
    byte: Wide,
}

impl PlaceReport {
    fn of(lsn: Lsn) -> Self {
        let (file, byte) = journal_place(lsn);
        Self { lsn: Wide(lsn.0), file, byte: Wide(byte) }
    }
}

#[derive(Debug, Serialize)]
struct LogReport {
    log: String,
    group: u32,
    shard: u16,
    /// This and the following fields are `None` if the journal has no entry for the log.
    term: Option<Wide>,
    /// Whom the node voted for in that term, by name where it is a voter.
    vote: Option<String>,
    last_index: Option<Wide>,
    last_term: Option<Wide>,
    end_offset: Option<Wide>,
    /// Whether the replica is disabled because it differs from the majority.
    diverged: bool,
    checkpoint: Option<CheckpointReport>,
    segments: Vec<SegmentReport>,
}

#[derive(Debug, Serialize)]
struct CheckpointReport {
    index: Wide,
    next_offset: Wide,
    segment: u32,
    segment_size: Wide,
    producers: u64,
}

#[derive(Debug, Serialize)]
struct SegmentReport {
    file: String,
    size: Wide,
    /// Synced bytes, according to the next segment or the checkpoint.
    synced: Option<Wide>,
    /// None if its first sector is damaged.
    first_index: Option<Wide>,
    first_offset: Option<Wide>,
}

pub(crate) fn run(args: &Args, global: &Global) -> Result<Exit, Failure> {
    signals::exit_on_interrupt()?;
    if !args.path.is_file() {
        let report = directory(&args.path)?;
        let _ = match global.output {
            Output::Json => output::print_json(&report)?,
            Output::Table => output::print(&directory_page(&report))?,
        };
        return Ok(exit(&report.bad));
    }
    let open = OpenFile::whole(&args.path).map_err(|error| unreadable(&args.path, &error))?;
    if let Some(report) = pair::read(&args.path, &open) {
        let _ = match global.output {
            Output::Json => output::print_json(&report)?,
            Output::Table => output::print(&pair::page(&report))?,
        };
        return Ok(exit(&report.bad));
    }
    let report = file::read(&args.path, open)?;
    let _ = match global.output {
        Output::Json => output::print_json(&report)?,
        Output::Table => output::print(&file::page(&report))?,
    };
    Ok(exit(&report.bad))
}

fn exit(bad: &[Damage]) -> Exit {
    if bad.is_empty() { Exit::Ok } else { Exit::Unhealthy }
}

fn directory(path: &Path) -> Result<DirectoryReport, Failure> {
    let directory = Directory::open(path)?;
    let shards = directory.shards();
    let mut report = DirectoryReport {
        schema: "ringwood.inspect/v1",
        kind: "directory",
        path: path.display().to_string(),
        in_use_by: directory.holder(),
        node: None,
        journal: JournalReport::default(),
        journals: Vec::new(),
        logs: Vec::new(),
        catalog: None,
        bad: Directory::lost_shards(&shards),
        notes: Vec::new(),
    };
    match &directory.identity {
        Ok(identity) => {
            report.node = directory.tag().map(|tag| node(identity, tag));
            report.bad.extend(directory.identity_damage());
        }
        Err(error) => {
            report.bad.push(Damage::at("node.toml", 0, 0, error));
            report.notes.push(
                "the journal was not read: identifying this node's files needs a valid node.toml"
                    .into(),
            );
        }
    }
    for shard in &shards {
        let (bad_count, note_count) = (report.bad.len(), report.notes.len());
        add_shard(shard, &mut report)?;
        shard.label(&mut report.bad[bad_count..], &mut report.notes[note_count..]);
    }
    report.journal = report.journals[0].clone();
    report.logs.sort_by_key(|log| log.group);
    report.catalog = report.logs.extract_if(.., |log| log.group == 0).next();
    if report.in_use_by.is_some() {
        report.notes.push("the node is running: writes in progress may appear incomplete".into());
    }
    Ok(report)
}

fn add_shard(directory: &Directory, report: &mut DirectoryReport) -> Result<(), Failure> {
    let recovered = directory.tag().and_then(|tag| {
        let journal = Journal::read(directory, tag);
        report.bad.extend(journal.bad);
        report.notes.extend(journal.notes);
        journal.recovered
    });
    let files = (0..).zip(directory.journal_files()).map(|(slot, file)| JournalFileReport {
        file: directory.in_node(&journal_name(slot)),
        size: file.map(|file| Wide(file.size)),
    });
    let journal = recovered.as_ref().map(|recovered| &recovered.journal);
    let place = |lsn| {
        let place = PlaceReport::of(lsn);
        PlaceReport { file: directory.in_node(&place.file), ..place }
    };
    report.journals.push(JournalReport {
        files: files.collect(),
        generation: journal.map(|journal| Wide(journal.generation())),
        head: journal.map(|journal| place(journal.head())),
        durable_through: journal.map(|journal| place(journal.promised())),
    });
    let diverged = directory.diverged();
    for log in Log::all(directory, recovered.as_ref())? {
        report.bad.extend(segment_damage(&log));
        let is_diverged = diverged.contains(&log.group);
        if is_diverged {
            let name = &log.name;
            report.notes.push(format!(
                "{name}: diverged: this replica differs from the majority, and is disabled until \
                 the data directory is replaced"
            ));
        }
        report.logs.push(log_report(directory, &log, is_diverged));
    }
    let unknown_files = directory.unknown_files()?;
    report.notes.extend(unknown_files.iter().map(|name| format!("{name}: not a Ringwood file")));
    Ok(())
}

/// Segments that are missing, or whose first sector is damaged.
fn segment_damage(log: &Log) -> Vec<Damage> {
    let file = |number| segment_file(log.group, number);
    let damaged = log.segments.iter().filter(|segment| segment.header.is_none());
    let damaged = damaged.map(|segment| {
        let size = segment.size.min(SEGMENT_HEADER_SIZE as u64);
        Damage::at(file(segment.number), 0, size, "the segment header is damaged").of(&log.name)
    });
    let exists = |number: &u32| log.segments.iter().any(|segment| segment.number == *number);
    let missing = log.expected().into_iter().filter(|number| !exists(number));
    let missing =
        missing.map(|number| Damage::at(file(number), 0, 0, "the file is missing").of(&log.name));
    damaged.chain(missing).collect()
}

fn node(identity: &Identity, tag: u32) -> NodeReport {
    NodeReport {
        name: identity.node_name.clone(),
        id: format!("{:016x}", identity.node.0),
        cluster: identity.cluster_name.clone(),
        cluster_id: format!("{:032x}", identity.cluster.0),
        incarnation: format!("{:016x}", identity.incarnation.0),
        node_tag: format!("{tag:08x}"),
    }
}

fn log_report(directory: &Directory, log: &Log, diverged: bool) -> LogReport {
    let known = log.known.as_ref();
    let voters = directory.identity.as_ref().map_or(&[][..], |identity| &identity.voters);
    let vote = known.and_then(|known| known.hard.vote).map(|id| {
        let voter = voters.iter().find(|voter| voter.id == id);
        voter.map_or_else(|| format!("{:016x}", id.0), |voter| voter.name.clone())
    });
    let segment = |segment: &Segment| SegmentReport {
        file: directory.in_node(&segment_file(log.group, segment.number)),
        size: Wide(segment.size),
        synced: segment.end.size().map(Wide),
        first_index: segment.header.map(|header| Wide(header.first_index.0)),
        first_offset: segment.header.map(|header| Wide(header.first_offset.0)),
    };
    LogReport {
        log: log.name.clone(),
        group: log.group.0,
        shard: directory.shard.0,
        term: known.map(|known| Wide(known.hard.term.0)),
        vote,
        last_index: known.map(|known| Wide(known.last_index.0)),
        last_term: known.map(|known| Wide(known.last_term.0)),
        end_offset: known.map(|known| Wide(known.end_offset.0)),
        diverged,
        checkpoint: known.and_then(|known| known.checkpoint.as_ref()).map(|checkpoint| {
            CheckpointReport {
                index: Wide(checkpoint.index.0),
                next_offset: Wide(checkpoint.next_offset.0),
                segment: checkpoint.segment,
                segment_size: Wide(checkpoint.segment_size),
                producers: checkpoint.producers.len() as u64,
            }
        }),
        segments: log.segments.iter().map(segment).collect(),
    }
}

fn directory_page(report: &DirectoryReport) -> String {
    let mut page = match &report.node {
        Some(node) => format!(
            "{}: {} of cluster {}, incarnation {}\n",
            report.path, node.name, node.cluster, node.incarnation
        ),
        None => format!("{}: node identity unknown\n", report.path),
    };
    match report.in_use_by {
        Some(process) => page.push_str(&format!("  in use by process {process}\n")),
        None => page.push_str("  not in use\n"),
    }
    page.extend(report.journals.iter().map(journal_line));
    page.extend(report.notes.iter().map(|note| format!("  {note}\n")));
    let mut table =
        output::table(&["LOG", "TERM", "VOTE", "LAST", "END", "CHECKPOINT", "SEGMENTS", "BYTES"]);
    let has_data = |log: &&LogReport| log.term.is_some() || !log.segments.is_empty();
    let logs: Vec<_> = report.logs.iter().filter(has_data).collect();
    for equal_rows in logs.chunk_by(|one, next| log_cells(one) == log_cells(next)) {
        let name = match equal_rows {
            [only] => only.log.clone(),
            [first, .., last] => format!("{}..{} ({})", first.log, last.log, equal_rows.len()),
            [] => unreachable!("chunk_by gives no empty chunk"),
        };
        let mut row = vec![name];
        row.extend(log_cells(equal_rows[0]));
        table.add_row(row);
    }
    if table.row_count() > 0 {
        page.push('\n');
        page.push_str(&output::table_text(&mut table));
    }
    if !report.bad.is_empty() {
        page.push('\n');
        page.push_str(&damage_table(&report.bad));
    }
    page
}

/// All cells of a log's line but its name.
fn log_cells(log: &LogReport) -> [String; 7] {
    [
        or_dash(log.term),
        log.vote.clone().unwrap_or_else(|| "-".into()),
        or_dash(log.last_index),
        or_dash(log.end_offset),
        or_dash(log.checkpoint.as_ref().map(|checkpoint| checkpoint.index)),
        log.segments.len().to_string(),
        show_size(log.segments.iter().map(|segment| segment.size.0).sum()),
    ]
}

fn journal_line(journal: &JournalReport) -> String {
    let present_count = journal.files.iter().filter(|file| file.size.is_some()).count();
    let mut line = format!("  journal: {present_count} of {} files", journal.files.len());
    if let (Some(Wide(generation)), Some(head)) = (journal.generation, &journal.head) {
        line.push_str(&format!(
            ", generation {generation}, ends at lsn {} ({} at {})",
            head.lsn.0, head.file, head.byte.0
        ));
    }
    line.push('\n');
    line
}

fn or_dash(number: Option<Wide>) -> String {
    number.map_or_else(|| "-".into(), |Wide(number)| number.to_string())
}
