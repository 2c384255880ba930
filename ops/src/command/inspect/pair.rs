//! `inspect` for `pins` and `journal.persist`, which keep two copies of one sector each.

use std::path::Path;

use ringwood_core::limits::SECTOR_SIZE;
use ringwood_core::log::node_tag_of;
use ringwood_core::log::persist::PersistRecord;
use ringwood_core::log::pins::{PINS_FILE_SIZE, Pin, Pins, Start};
use ringwood_net::disk::{PERSIST_FILE, PINS_FILE};
use ringwood_ops::cli::output::{self, Wide};
use ringwood_ops::offline::damage::{Damage, describe_fault, describe_torn_sector};
use ringwood_ops::offline::{OpenFile, identity_near};
use serde::Serialize;

use super::PlaceReport;

/// The contents of the newer copy.
#[derive(Debug, Serialize)]
pub(super) struct PairReport {
    schema: &'static str,
    /// `pins` or `persist`.
    kind: &'static str,
    path: String,
    size: Wide,
    node_tag: Option<String>,
    /// A crash can damage one of the two sectors.
    damaged_sectors: Vec<usize>,
    /// The latest journal generation in the file.
    #[serde(rename = "life")]
    generation: Option<Wide>,
    /// `persist` only: the journal was durable up to this position.
    durable_through: Option<PlaceReport>,
    /// `pins` only: the node's own starts, latest first.
    starts: Vec<StartReport>,
    /// `pins` only: the latest start of each other voter.
    voters: Vec<VoterReport>,
    /// `pins` only: the diverged logs, by position in node.toml.
    diverged: Vec<usize>,
    pub(super) bad: Vec<Damage>,
}

#[derive(Debug, Serialize)]
struct StartReport {
    #[serde(rename = "life")]
    generation: Wide,
    number: String,
}

impl StartReport {
    fn of(start: &Start) -> Self {
        Self { generation: Wide(start.generation), number: format!("{:016x}", start.number) }
    }
}

#[derive(Debug, Serialize)]
struct VoterReport {
    /// The name from node.toml, if available.
    voter: String,
    incarnation: String,
    start: StartReport,
}

/// Returns `None` for any other kind of file.
pub(super) fn read(path: &Path, file: &OpenFile) -> Option<PairReport> {
    let read = file.read(0, PINS_FILE_SIZE);
    let name = path.file_name().unwrap_or_default();
    let starts_with = |magic: &[u8]| read.as_ref().is_ok_and(|bytes| bytes.starts_with(magic));
    let kind = if name == PINS_FILE || starts_with(b"RWPN") {
        "pins"
    } else if name == PERSIST_FILE || starts_with(b"RWPR") {
        "persist"
    } else {
        return None;
    };
    let mut report = PairReport {
        schema: "ringwood.inspect/v1",
        kind,
        path: path.display().to_string(),
        size: Wide(file.size),
        node_tag: None,
        damaged_sectors: Vec::new(),
        generation: None,
        durable_through: None,
        starts: Vec::new(),
        voters: Vec::new(),
        diverged: Vec::new(),
        bad: Vec::new(),
    };
    match read {
        Err(fault) => report.report_damage(&describe_fault(fault)),
        Ok(bytes) => {
            // The node tag is part of the checksum, so try the tag of each non-empty sector.
            let written = |sector: &&[u8]| sector.iter().any(|byte| *byte != 0);
            let sectors = bytes.chunks(SECTOR_SIZE).filter(written);
            let tags: Vec<u32> = sectors.filter_map(node_tag_of).collect();
            if !tags.is_empty() && !tags.iter().any(|tag| report.decode(path, &bytes, *tag)) {
                report.damaged_sectors = vec![0, 1];
                report.report_damage(&"both copies are damaged");
            }
        }
    }
    Some(report)
}

impl PairReport {
    /// Decodes the file into the report. Returns false if no sector is valid for `tag`.
    fn decode(&mut self, path: &Path, bytes: &[u8], tag: u32) -> bool {
        let damaged = if self.kind == "pins" {
            let Ok((pins, _)) = Pins::newest(bytes, tag) else {
                return false;
            };
            self.generation = Some(Wide(pins.generation()));
            self.starts = pins.starts.iter().map(StartReport::of).collect();
            self.voters = voters(path, &pins.pins);
            self.diverged = pins.stopped.into_iter().collect();
            Pins::damaged_sectors(bytes, tag)
        } else {
            let damaged = PersistRecord::damaged_sectors(bytes, tag);
            if let Some((record, _)) = PersistRecord::newest(bytes, tag) {
                self.generation = Some(Wide(record.generation));
                self.durable_through = Some(PlaceReport::of(record.durable_through));
            } else if !damaged.is_empty() {
                return false;
            }
            damaged
        };
        self.node_tag = Some(format!("{tag:08x}"));
        self.damaged_sectors = damaged;
        true
    }

    fn report_damage(&mut self, what: &dyn std::fmt::Display) {
        let bad = Damage::at(self.path.clone(), 0, self.size.0, what);
        self.bad.push(bad);
    }
}

fn voters(path: &Path, pins: &[Pin]) -> Vec<VoterReport> {
    let identity = identity_near(path);
    let name = |pin: &Pin| {
        let mut voters = identity.iter().flat_map(|identity| &identity.voters);
        let voter = voters.find(|voter| voter.id == pin.node);
        voter.map_or_else(|| format!("{:016x}", pin.node.0), |voter| voter.name.clone())
    };
    let report = |pin: &Pin| VoterReport {
        voter: name(pin),
        incarnation: format!("{:016x}", pin.incarnation.0),
        start: StartReport::of(&pin.start),
    };
    pins.iter().map(report).collect()
}

pub(super) fn page(report: &PairReport) -> String {
    let contents = match report.kind {
        "pins" => "the voters' directory identities",
        _ => "the journal's durable position when it was last idle",
    };
    let mut page = format!("{}: {contents}", report.path);
    if let Some(tag) = &report.node_tag {
        page.push_str(&format!(", node tag {tag}"));
    }
    page.push('\n');
    if let [sector] = report.damaged_sectors[..] {
        page.push_str(&format!("  {}\n", describe_torn_sector(sector)));
    }
    if let (Some(Wide(generation)), Some(place)) = (report.generation, &report.durable_through) {
        let PlaceReport { lsn, file, byte } = place;
        page.push_str(&format!(
            "  up to lsn {} ({file} at {}), in generation {generation}\n",
            lsn.0, byte.0
        ));
    }
    if let (Some(first), Some(last)) = (report.starts.first(), report.starts.last()) {
        page.push_str(&format!(
            "  starts recorded for generations {} to {}, latest start id {}\n",
            last.generation.0, first.generation.0, first.number
        ));
    }
    if !report.diverged.is_empty() {
        let positions: Vec<String> = report.diverged.iter().map(usize::to_string).collect();
        page.push_str(&format!(
            "  diverged logs (positions in node.toml, from 0): {}\n",
            positions.join(", ")
        ));
    }
    if !report.voters.is_empty() {
        let mut table = output::table(&["VOTER", "INCARNATION", "LIFE", "START"]);
        for VoterReport { voter, incarnation, start } in &report.voters {
            let generation = start.generation.0.to_string();
            table.add_row([voter, incarnation, &generation, &start.number]);
        }
        page.push('\n');
        page.push_str(&output::table_text(&mut table));
    }
    if !report.bad.is_empty() {
        page.push('\n');
        page.push_str(&super::damage_table(&report.bad));
    }
    page
}
