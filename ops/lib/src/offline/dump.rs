//! Prints every structure of a journal file, a shared file, a segment, a table, a map or a pack.

use std::fmt::{Display, Write as _};
use std::ops::Range;
use std::path::Path;

use ringwood_core::log::block::{Block, BlockHeader, BlockKind};
use ringwood_core::log::offline::{FlushPiece, ItemPiece, ItemSeen, Piece, What};
use ringwood_core::log::segment::span::{LIST_SIZE_MAX, Span, SpanList};
use ringwood_core::pack;
use ringwood_core::shard::LogName;
use serde_json::{Map, Value, json};

use crate::cli::exit::Failure;
use crate::cli::output::{Output, Reader, RecordWriter};
use crate::offline::damage::describe_fault;
use crate::offline::file::live_extents;
use crate::offline::{FileKind, OpenFile, identity_near};

/// One line of output, before formatting.
struct Line {
    position: u64,
    /// Indentation level.
    depth: usize,
    kind: &'static str,
    /// In the order in which they are printed. Numbers of 64 bits are strings.
    fields: Vec<(&'static str, Value)>,
    error: Option<String>,
}

pub fn print(
    path: &Path,
    file: OpenFile,
    output: Output,
    with_records: bool,
) -> Result<(), Failure> {
    let lines: Box<dyn Iterator<Item = Line>> = match path.extension() {
        Some(suffix) if suffix == "table" || suffix == "map" => {
            Box::new(span_lines(&file).into_iter())
        }
        _ if path.file_name().is_some_and(|it| it.as_encoded_bytes().starts_with(b"pack-")) => {
            Box::new(pack_lines(&file).into_iter())
        }
        _ => match live_extents(path).filter(|_| file.has_holes()) {
            Some(extents) => Box::new(
                extents.into_iter().flat_map(move |it| extent_lines(&file, it, with_records)),
            ),
            None => {
                let pieces = FileKind::of(path, &file)?.pieces(file);
                Box::new(pieces.flat_map(move |piece| lines(&piece, with_records)))
            }
        },
    };
    let logs = identity_near(path).map_or(Vec::new(), |identity| identity.logs);
    let mut out = RecordWriter::new(false);
    for line in lines {
        let line = line.with_log_name(&logs);
        let text = match output {
            Output::Table => line.text(),
            Output::Json => line.json(),
        };
        if out.write(text.as_bytes())? == Reader::Gone {
            return Ok(());
        }
    }
    let _ = out.flush()?;
    Ok(())
}

impl Line {
    /// Adds the log's name after the group id, if it is known.
    fn with_log_name(mut self, logs: &[LogName]) -> Self {
        let is_group = |(name, _): &(&str, Value)| *name == "group";
        if let Some(at) = self.fields.iter().position(is_group) {
            let mut logs = logs.iter();
            let named = logs.find(|log| self.fields[at].1 == json!(log.group.0));
            let named = named.map(|log| ("log", log.name.clone().into()));
            self.fields.splice(at + 1..at + 1, named);
        }
        self
    }

    fn new(position: u64, kind: &'static str) -> Self {
        Self { position, depth: 0, kind, fields: Vec::new(), error: None }
    }

    fn with(mut self, name: &'static str, value: impl Into<Value>) -> Self {
        self.fields.push((name, value.into()));
        self
    }

    fn wide(self, name: &'static str, value: u64) -> Self {
        self.with(name, value.to_string())
    }

    fn sum(self, name: &'static str, value: u32) -> Self {
        self.with(name, format!("{value:08x}"))
    }

    fn failed(mut self, error: impl Display) -> Self {
        self.error = Some(error.to_string());
        self
    }

    fn text(&self) -> String {
        let mut text =
            format!("{:>10} {:width$}{}", self.position, "", self.kind, width = 2 * self.depth);
        for (name, value) in &self.fields {
            let name = name.replace('_', "-");
            let _ = match value {
                Value::String(value) => write!(text, " {name} {value}"),
                Value::Bool(true) => write!(text, " {name}"),
                Value::Bool(false) => Ok(()),
                value => write!(text, " {name} {value}"),
            };
        }
        if let Some(error) = &self.error {
            let _ = write!(text, " DAMAGED: {error}");
        }
        text
    }

    fn json(&self) -> String {
        let mut object = Map::new();
        object.insert("schema".into(), json!("ringwood.dump/v1"));
        object.insert("byte".into(), json!(self.position.to_string()));
        object.insert("kind".into(), json!(self.kind));
        for (name, value) in &self.fields {
            object.insert((*name).into(), value.clone());
        }
        object.insert("error".into(), json!(self.error));
        Value::Object(object).to_string()
    }
}

fn lines(piece: &Piece, records: bool) -> Vec<Line> {
    let at = piece.position;
    let one = |kind| Line::new(at, kind).wide("size", piece.size);
    match &piece.what {
        What::Zeros => vec![one("zeros")],
        What::Unknown => vec![one("unknown")],
        What::Unreadable(fault) => vec![one("unreadable").failed(describe_fault(*fault))],
        What::Head(Err(error)) => vec![one("head").failed(error)],
        What::Head(Ok(head)) => vec![
            one("head")
                .with("group", head.group.0)
                .with("segment", head.segment)
                .wide("first_index", head.first_index.0)
                .wide("first_offset", head.first_offset.0)
                .wide("previous_term", head.previous_term.0)
                .sum("previous_sum", head.previous_sum)
                .wide("previous_size", head.previous_size)
                .sum("node_tag", head.node_tag)
                .with("cluster", format!("{:032x}", head.cluster.0)),
        ],
        What::State(Ok(state)) => {
            let voters: Vec<_> = state.voters.iter().map(|id| format!("{:016x}", id.0)).collect();
            vec![
                one("state")
                    .with("voters", voters.join(","))
                    .with("producers", state.producers.len()),
            ]
        }
        What::Footer(Ok(footer)) => vec![
            one("footer")
                .with("group", footer.group.0)
                .with("segment", footer.segment)
                .wide("first_index", footer.first_index.0)
                .wide("last_index", footer.last_index.0)
                .wide("last_term", footer.last_term.0)
                .wide("first_offset", footer.first_offset.0)
                .wide("end_offset", footer.next_offset.0)
                .wide("data_size", footer.data_size)
                .sum("last_sum", footer.last_sum)
                .sum("blocks_sum", footer.blocks_sum)
                .with("points", footer.points.len())
                .wide("sealed_at", footer.sealed_at.0),
        ],
        What::State(Err(error)) => vec![one("state").failed(error)],
        What::Footer(Err(error)) => vec![one("footer").failed(error)],
        What::Block(block) => {
            let mut line = block_line(at, &block.header);
            line.error = block.error.map(|error| error.to_string());
            let mut lines = vec![line];
            if records && block.error.is_none() {
                lines.extend(record_lines(at, 1, &block.bytes));
            }
            lines
        }
        What::Flush(flush) => flush_lines(at, flush, records),
    }
}

/// A span's position is that in its segment.
fn span_lines(file: &OpenFile) -> Vec<Line> {
    let bytes = file.read_sectors(0, file.size.min(LIST_SIZE_MAX) as usize);
    let Some(list) = SpanList::decode(&bytes) else {
        return vec![
            Line::new(0, "unknown")
                .wide("size", file.size)
                .failed("both copies of the list of spans"),
        ];
    };
    let line = |span: &Span| {
        Line::new(span.range().start, "span")
            .with("group", span.segment.0.0)
            .with("segment", span.segment.1)
            .wide("shared_file", span.file)
            .wide("size", span.map.size())
            .with("extents", span.map.sources().len())
    };
    list.spans.iter().map(line).collect()
}

/// A write's position is that in its segment.
fn pack_lines(file: &OpenFile) -> Vec<Line> {
    let Some(entries) = pack::format::decode(&file.read_sectors(0, pack::format::DATA_AT)) else {
        let line = Line::new(0, "unknown").wide("size", file.size);
        return vec![line.failed("both copies of the pack's header")];
    };
    let line = |it: pack::format::Entry| {
        Line::new(it.position, "write")
            .with("group", it.segment.0.0)
            .with("segment", it.segment.1)
            .wide("size", it.size.into())
    };
    entries.into_iter().map(line).collect()
}

/// The blocks in a part of a shared file, up to the first that is damaged.
fn extent_lines(file: &OpenFile, extent: Range<u64>, records: bool) -> Vec<Line> {
    let size = (extent.end - extent.start) as usize;
    let bytes = file.read_sectors(extent.start, size);
    let (mut lines, mut done) = (Vec::new(), 0);
    while done < size {
        let (at, rest) = (extent.start + done as u64, bytes.get(done..).unwrap_or_default());
        let block = match Block::check(rest) {
            Ok(block) => block,
            Err(error) => {
                lines.push(Line::new(at, "unknown").wide("size", extent.end - at).failed(error));
                break;
            }
        };
        lines.push(block_line(at, block.header()));
        if records {
            lines.extend(record_lines(at, 1, rest));
        }
        done += block.bytes().len();
    }
    lines
}

fn flush_lines(at: u64, flush: &FlushPiece, records: bool) -> Vec<Line> {
    let header = &flush.header;
    let mut line = Line::new(at, "flush")
        .wide("lsn", header.lsn.0)
        .wide("life", header.generation)
        .wide("sequence", header.sequence)
        .with("size", header.size)
        .with("items", header.item_count)
        .sum("sum", header.sum)
        .sum("previous_sum", header.previous_sum)
        .wide("durable_through", header.durable_through.0)
        .with("files_kept", header.files_kept)
        .with("opens", header.opens)
        .with("complete", header.complete)
        .with("copies", header.copies);
    line.error = match (&flush.error, flush.copy_is_sound) {
        (Some(error), _) => Some(error.to_string()),
        (None, Some(false)) => Some("the second copy of its votes".into()),
        (None, _) => None,
    };
    let mut lines = vec![line];
    for item in &flush.items {
        let at = at + u64::from(item.offset);
        lines.push(item_line(at, item));
        if records && matches!(item.item, Ok(ItemSeen::Block(_))) {
            lines.extend(record_lines(at, 2, &item.bytes));
        }
    }
    lines
}

fn item_line(at: u64, item: &ItemPiece) -> Line {
    let mut line = match &item.item {
        Ok(ItemSeen::Block(header)) => block_line(at, header),
        Ok(ItemSeen::HardState { group, hard, possible_loss }) => {
            let mut line =
                Line::new(at, "hard-state").with("group", group.0).wide("term", hard.term.0);
            if let Some(vote) = hard.vote {
                line = line.with("vote", format!("{:016x}", vote.0));
            }
            if possible_loss.is_any() {
                line = line.with("doubts", possible_loss.to_string());
            }
            line
        }
        Ok(ItemSeen::Scars(places)) => Line::new(at, "scars").with("count", places.len()),
        Ok(ItemSeen::Summary { lsn, ends }) => {
            Line::new(at, "summary").wide("lsn", lsn.0).with("logs", ends.len())
        }
        Ok(ItemSeen::Checkpoint(checkpoint)) => Line::new(at, "checkpoint")
            .with("group", checkpoint.group.0)
            .wide("index", checkpoint.index.0)
            .wide("term", checkpoint.term.0)
            .wide("next_offset", checkpoint.next_offset.0)
            .sum("block_sum", checkpoint.block_sum)
            .with("segment", checkpoint.segment)
            .wide("segment_size", checkpoint.segment_size)
            .with("producers", checkpoint.producers.len()),
        Err((error, group)) => {
            let mut line = match (BlockHeader::read(&item.bytes), group) {
                (Ok(header), _) => block_line(at, &header),
                (Err(_), Some(group)) => {
                    Line::new(at, "item").with("group", group.0).with("size", item.bytes.len())
                }
                (Err(_), None) => Line::new(at, "item").with("size", item.bytes.len()),
            };
            line.error = Some(error.to_string());
            line
        }
    };
    line.depth = 1;
    line
}

fn block_line(at: u64, header: &BlockHeader) -> Line {
    let contents = match header.kind {
        BlockKind::Records => "records",
        BlockKind::NoOp => "no-op",
        BlockKind::Configuration => "configuration",
        BlockKind::Trim => "trim",
    };
    Line::new(at, "block")
        .with("group", header.group.0)
        .wide("index", header.index.0)
        .wide("term", header.term.0)
        .wide("first_offset", header.first_offset.0)
        .wide("end_offset", header.next_offset().0)
        .with("contents", contents)
        .with("appends", header.append_count)
        .with("size", header.size)
        .sum("sum", header.sum)
        .sum("previous_sum", header.previous_sum)
        .wide("commit", header.commit.0)
}

fn record_lines(at: u64, depth: usize, bytes: &[u8]) -> Vec<Line> {
    let Ok(block) = Block::check(bytes) else {
        return Vec::new();
    };
    if let Some(bytes) = block.fragment() {
        let line = Line::new(at, "fragment").with("size", bytes.len());
        let line = line.with("bytes", bytes.escape_ascii().to_string());
        return vec![Line { depth, ..line }];
    }
    if let Some(stub) = block.stub().filter(|it| it.fragment_count > 0) {
        let line = Line::new(at, "stub").with("size", stub.body_size);
        let line = line.with("fragments", stub.fragment_count);
        return vec![Line { depth, ..line }];
    }
    if block.header().kind != BlockKind::Records {
        return Vec::new();
    }
    if let Some(marker) = block.appends().find_map(|append| append.marker()) {
        let line = Line::new(at, "marker")
            .wide("offset", marker.offset)
            .with("outcome", if marker.is_commit { "commit" } else { "abort" })
            .wide("producer", marker.transaction.producer)
            .with("epoch", marker.transaction.epoch)
            .wide("first_offset", marker.transaction.first_offset);
        return vec![Line { depth, ..line }];
    }
    let line = |(offset, message): (u64, ringwood_core::client::Message)| {
        let record = message.value.unwrap_or_default();
        let mut line = Line::new(at, "record")
            .wide("offset", offset)
            .with("size", record.len())
            .with("bytes", record.escape_ascii().to_string());
        line.depth = depth;
        line
    };
    let messages = block.appends().flat_map(|append| append.to_messages());
    (block.header().first_offset.0..).zip(messages).map(line).collect()
}
