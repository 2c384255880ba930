//! `inspect` for a journal or segment file.

use std::path::Path;

use ringwood_core::log::block::BlockHeader;
use ringwood_core::log::offline::{ItemSeen, Piece, What};
use ringwood_core::log::segment::SegmentHeader;
use ringwood_ops::cli::exit::Failure;
use ringwood_ops::cli::output::Wide;
use ringwood_ops::cli::units::show_size;
use ringwood_ops::offline::damage::{Damage, describe_fault};
use ringwood_ops::offline::{FileKind, OpenFile};
use serde::Serialize;

use crate::command::verify::damage_table;

/// A file as JSON.
#[derive(Debug, Default, Serialize)]
pub(super) struct FileReport {
    schema: &'static str,
    /// `journal` or `segment`.
    kind: &'static str,
    path: String,
    size: Wide,
    node_tag: Option<String>,
    /// `None` for a journal file.
    head: Option<HeadReport>,
    /// The number of voters and producers in a segment's state snapshot.
    voters: u64,
    producers: u64,
    /// Whether a segment has its footer.
    sealed: bool,
    flushes: u64,
    blocks: Wide,
    records: Wide,
    votes: u64,
    checkpoints: u64,
    first_lsn: Option<Wide>,
    end_lsn: Option<Wide>,
    lives: Option<[Wide; 2]>,
    first_index: Option<Wide>,
    last_index: Option<Wide>,
    first_offset: Option<Wide>,
    end_offset: Option<Wide>,
    zero_bytes: Wide,
    unknown_bytes: Wide,
    pub(super) bad: Vec<Damage>,
}

#[derive(Debug, Serialize)]
struct HeadReport {
    cluster_id: String,
    group: u32,
    segment: u32,
    first_index: Wide,
    first_offset: Wide,
    previous_term: Wide,
    previous_sum: String,
    previous_size: Wide,
}

pub(super) fn read(path: &Path, file: OpenFile) -> Result<FileReport, Failure> {
    let kind = FileKind::of(path, &file)?;
    let (name, file_size) = (path.display().to_string(), file.size);
    let mut report = FileReport {
        schema: "ringwood.inspect/v1",
        kind: kind.word(),
        path: name.clone(),
        size: Wide(file.size),
        ..FileReport::default()
    };
    let pieces = kind.pieces(file);
    for piece in pieces {
        report.count(&name, piece);
    }
    if kind == FileKind::Journal && report.unknown_bytes == report.size && file_size > 0 {
        let what = "no recognisable journal data";
        report.bad.push(Damage::at(name, 0, file_size, what));
    }
    Ok(report)
}

impl FileReport {
    fn count(&mut self, name: &str, piece: Piece) {
        let Piece { position, size, what } = piece;
        let mut bad =
            |what: &dyn std::fmt::Display| self.bad.push(Damage::at(name, position, size, what));
        match what {
            What::Head(Ok(head)) => self.add_header(&head),
            What::Head(Err(error)) => bad(&format!("segment header: {error}")),
            What::State(Ok(state)) => {
                self.voters = state.voters.len() as u64;
                self.producers = state.producers.len() as u64;
            }
            What::State(Err(error)) => bad(&format!("segment state snapshot: {error}")),
            What::Footer(Ok(_)) => self.sealed = true,
            What::Footer(Err(error)) => bad(&format!("segment footer: {error}")),
            What::Zeros => self.zero_bytes.0 += size,
            What::Unknown => {
                // In a journal, this is stale data from an earlier use of the file.
                if self.kind == FileKind::Segment.word() {
                    bad(&"unrecognised data");
                }
                self.unknown_bytes.0 += size;
            }
            What::Unreadable(fault) => bad(&describe_fault(fault)),
            What::Block(block) => match &block.error {
                Some(error) => bad(error),
                None => self.add_block(&block.header),
            },
            What::Flush(flush) => {
                if let Some(error) = &flush.error {
                    bad(error);
                }
                if flush.copy_is_sound == Some(false) {
                    bad(&"the second copy of the flush's votes is damaged");
                }
                let header = &flush.header;
                self.flushes += 1;
                self.node_tag = Some(format!("{:08x}", header.node_tag));
                let first = self.first_lsn.map_or(header.lsn.0, |lsn| lsn.0.min(header.lsn.0));
                let end = self.end_lsn.map_or(0, |lsn| lsn.0).max(header.end().0);
                (self.first_lsn, self.end_lsn) = (Some(Wide(first)), Some(Wide(end)));
                let [min, max] = self.lives.unwrap_or([Wide(header.generation); 2]);
                self.lives =
                    Some([Wide(min.0.min(header.generation)), Wide(max.0.max(header.generation))]);
                for item in flush.items.iter().filter_map(|item| item.item.as_ref().ok()) {
                    match item {
                        ItemSeen::Block(header) => {
                            self.blocks.0 += 1;
                            self.records.0 += u64::from(header.record_count);
                        }
                        ItemSeen::HardState { .. } => self.votes += 1,
                        ItemSeen::Checkpoint(_) => self.checkpoints += 1,
                        // These describe other parts of the journal.
                        ItemSeen::Scars(_) | ItemSeen::Summary { .. } => {}
                    }
                }
            }
        }
    }

    fn add_header(&mut self, head: &SegmentHeader) {
        self.node_tag = Some(format!("{:08x}", head.node_tag));
        self.head = Some(HeadReport {
            cluster_id: format!("{:032x}", head.cluster.0),
            group: head.group.0,
            segment: head.segment,
            first_index: Wide(head.first_index.0),
            first_offset: Wide(head.first_offset.0),
            previous_term: Wide(head.previous_term.0),
            previous_sum: format!("{:08x}", head.previous_sum),
            previous_size: Wide(head.previous_size),
        });
    }

    fn add_block(&mut self, header: &BlockHeader) {
        self.blocks.0 += 1;
        self.records.0 += u64::from(header.record_count);
        self.first_index.get_or_insert(Wide(header.index.0));
        self.first_offset.get_or_insert(Wide(header.first_offset.0));
        self.last_index = Some(Wide(header.index.0));
        self.end_offset = Some(Wide(header.next_offset().0));
    }
}

pub(super) fn page(report: &FileReport) -> String {
    let mut page = format!("{}: a {} of {}", report.path, report.kind, show_size(report.size.0));
    if let Some(tag) = &report.node_tag {
        page.push_str(&format!(", node tag {tag}"));
    }
    page.push('\n');
    if let Some(head) = &report.head {
        page.push_str(&format!(
            "  segment {} of group {}, from block {}, offset {}; previous segment has {} bytes\n",
            head.segment, head.group, head.first_index.0, head.first_offset.0, head.previous_size.0
        ));
        page.push_str(&format!(
            "  state snapshot with {} voters and {} producers; {}\n",
            report.voters,
            report.producers,
            if report.sealed { "sealed" } else { "not sealed" }
        ));
    }
    if let (Some(first), Some(end), Some([min, max])) =
        (report.first_lsn, report.end_lsn, report.lives)
    {
        page.push_str(&format!(
            "  {} flushes, lsn {} to {}, generations {} to {}; {} votes and terms, {} \
             checkpoints\n",
            report.flushes, first.0, end.0, min.0, max.0, report.votes, report.checkpoints
        ));
    }
    page.push_str(&format!("  {} blocks with {} records", report.blocks.0, report.records.0));
    if let (Some(first), Some(last)) = (report.first_index, report.last_index) {
        page.push_str(&format!(", index {} to {}", first.0, last.0));
    }
    if let (Some(first), Some(end)) = (report.first_offset, report.end_offset) {
        page.push_str(&format!(", offsets {}..{}", first.0, end.0));
    }
    page.push_str(&format!(
        "\n  {} of zeros, {} unrecognised\n",
        show_size(report.zero_bytes.0),
        show_size(report.unknown_bytes.0)
    ));
    if !report.bad.is_empty() {
        page.push('\n');
        page.push_str(&damage_table(&report.bad));
    }
    page
}
