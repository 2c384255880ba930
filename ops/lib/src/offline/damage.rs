//! Describes damage by log, records, file and byte position.

use std::fmt::Display;

use ringwood_core::id::{Index, Offset};
use ringwood_core::log::offline::{Fault, FaultKind};
use ringwood_core::log::recovery::DiskFault;
use serde::Serialize;

use crate::cli::output::Wide;

/// One damaged range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Damage {
    /// `None` if the log is unknown.
    pub log: Option<String>,
    /// The first and last unreadable block.
    pub first_index: Option<Wide>,
    pub last_index: Option<Wide>,
    /// Their record offsets; the end is exclusive.
    pub first_offset: Option<Wide>,
    pub end_offset: Option<Wide>,
    /// Relative to the data directory.
    pub file: String,
    pub byte: Wide,
    /// Damaged bytes; 0 if they are missing.
    pub size: Wide,
    pub what: String,
}

impl Damage {
    /// Damage at a file position, with no known log, blocks or offsets.
    pub fn at(file: impl Into<String>, byte: u64, size: u64, what: impl Display) -> Self {
        Self {
            log: None,
            first_index: None,
            last_index: None,
            first_offset: None,
            end_offset: None,
            file: file.into(),
            byte: Wide(byte),
            size: Wide(size),
            what: what.to_string(),
        }
    }

    pub fn of(mut self, log: impl Into<String>) -> Self {
        self.log = Some(log.into());
        self
    }

    pub fn blocks(mut self, blocks: Option<(Index, Index)>) -> Self {
        (self.first_index, self.last_index) = pair(blocks.map(|(first, last)| (first.0, last.0)));
        self
    }

    pub fn offsets(mut self, offsets: Option<(Offset, Offset)>) -> Self {
        (self.first_offset, self.end_offset) = pair(offsets.map(|(first, end)| (first.0, end.0)));
        self
    }

    pub(crate) fn in_segment(log: &str, file: String, fault: &Fault) -> Self {
        Self::at(file, fault.position, fault.size, describe_kind(fault.kind))
            .of(log)
            .blocks(fault.blocks)
            .offsets(fault.offsets)
    }

    pub fn offset_range(&self) -> String {
        match (self.first_offset, self.end_offset) {
            (Some(Wide(first)), Some(Wide(end))) => format!("{first}..{end}"),
            _ => "-".to_string(),
        }
    }
}

fn pair(numbers: Option<(u64, u64)>) -> (Option<Wide>, Option<Wide>) {
    (numbers.map(|(first, _)| Wide(first)), numbers.map(|(_, last)| Wide(last)))
}

fn describe_kind(kind: FaultKind) -> String {
    match kind {
        FaultKind::Head(error) => format!("segment header: {error}"),
        FaultKind::State(error) => format!("segment state snapshot: {error}"),
        FaultKind::Footer(error) => format!("segment footer: {error}"),
        FaultKind::Foreign => "the segment's node, log or number does not match its path".into(),
        FaultKind::Block(error) => error.to_string(),
        FaultKind::Unknown => "unrecognised data".into(),
        FaultKind::Unreadable(fault) => describe_fault(fault),
        FaultKind::Missing => "blocks are missing".into(),
        FaultKind::Unchained => "the block does not chain to the previous block".into(),
    }
}

pub(super) fn describe_lost_link(file: impl Display) -> String {
    format!("the blocks are in {file}, which is missing or cannot be opened")
}

pub fn describe_torn_sector(sector: usize) -> String {
    format!(
        "the copy in sector {sector} is damaged, possibly by a crash; the other copy is \
         sufficient"
    )
}

pub fn describe_fault(fault: DiskFault) -> String {
    let error = std::io::Error::from_raw_os_error(fault.errno);
    format!("cannot be read: {error}")
}
