//! Applies the records of the catalog log, and writes and reads the snapshots in it.
//!
//! A record is an [`Entry`] in JSON, or a part of a snapshot. A snapshot holds the state at an earlier
//! offset, and the log is trimmed to that offset once all parts are committed. A reader that finds
//! its position trimmed scans for a snapshot, and then continues from that snapshot's offset.

use std::collections::BTreeMap;
use std::fmt;

use crate::frame::sum::crc32c;

use super::{Action, Catalog, Entry, Outcome, Refusal};
use crate::id::{NodeId, UnixSeconds};
use crate::topology::Level;

/// Starts a part. Its snapshot's offset (u64), its number and the count of parts (u32 each) follow.
const PART_TAG: u8 = b'S';
const PART_SIZE: usize = 512 << 10;
const CHECKSUM_LINE_SIZE: usize = 9;
/// A snapshot is due after this many bytes of entries, or twice the size of the last one.
const SNAPSHOT_DISTANCE_MIN: usize = 1 << 20;

type Parts = BTreeMap<(u64, u32), Vec<u8>>;

/// A catalog that follows the log.
#[derive(Debug)]
pub struct Follower {
    catalog: Catalog,
    /// While scanning: the first offset of the log, and the parts found so far by snapshot and number.
    scan: Option<(u64, Parts)>,
    entry_bytes: usize,
    snapshot_bytes: usize,
}

/// What a record did.
#[derive(Debug, PartialEq, Eq)]
pub enum Applied {
    Nothing,
    /// The id of an entry, and its result.
    Entry(u64, Result<Outcome, Refusal>),
    /// A snapshot was installed. Continue reading at [`Follower::position`].
    Snapshot,
}

/// Why a node cannot follow the catalog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FollowError {
    OtherFounding,
    Rewound,
    /// The cluster was recovered without this node.
    ShutOut,
    /// The cluster was recovered from a state that lacks changes that this node has applied.
    RecoveredFromOlder,
    /// This node follows one of two recoveries, and the other continues.
    OtherRecovery,
    /// An entry or a snapshot is invalid, or from a newer release. Skipping it could make nodes differ.
    Unreadable,
}

impl fmt::Display for FollowError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::OtherFounding => "this node was initialised with other logs or shards, or for an earlier cluster of this name; keep this directory, and initialise a new one",
            Self::Rewound => "the catalog has lost changes that this node has applied; stop this node and run 'ringwood recover' on it, with --keep for all other nodes",
            Self::ShutOut => "the cluster was recovered without this node",
            Self::RecoveredFromOlder => "the cluster was recovered from a node with an older catalog than this one",
            Self::OtherRecovery => "'ringwood recover' has run twice, and the other recovery continues",
            Self::Unreadable => "the catalog has an entry that this release cannot read, so this node applies no later change; upgrade this node, or, if all nodes report this, see 'ringwood recover --help'",
        })
    }
}

impl Entry {
    /// The record.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("plain data")
    }
}

impl Catalog {
    /// The snapshot: a CRC-32C in 8 hexadecimal digits, a newline, and the JSON that it covers.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        self.encode_padded(|size| size)
    }

    /// The same with trailing spaces, up to the size that `padded` returns for the plain size.
    #[must_use]
    pub fn encode_padded(&self, padded: impl FnOnce(usize) -> usize) -> Vec<u8> {
        let mut json = serde_json::to_vec(self).expect("plain data");
        let size = CHECKSUM_LINE_SIZE + json.len();
        json.resize(padded(size).max(size) - CHECKSUM_LINE_SIZE, b' ');
        [format!("{:08x}\n", crc32c(&json)).into_bytes(), json].concat()
    }

    /// Reads a snapshot; `None` if it is corrupt.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        Self::is_intact(bytes).then(|| serde_json::from_slice(&bytes[CHECKSUM_LINE_SIZE..]).ok())?
    }

    /// Whether a snapshot matches its checksum.
    #[must_use]
    pub fn is_intact(bytes: &[u8]) -> bool {
        let parts = bytes.split_at_checked(CHECKSUM_LINE_SIZE);
        parts.is_some_and(|(line, json)| line == format!("{:08x}\n", crc32c(json)).as_bytes())
    }

    /// Whether two states have the same origin. Two clusters with the same names do not.
    #[must_use]
    pub fn is_same_cluster(&self, other: &Self) -> bool {
        self.founding == other.founding && !self.is_foreign(other)
    }

    /// The snapshot as records. Once they are committed, trim the log to [`offset`](Self::offset).
    #[must_use]
    pub fn snapshot_records(&self) -> Vec<Vec<u8>> {
        let bytes = self.encode();
        let count = bytes.len().div_ceil(PART_SIZE) as u32;
        let record = |(part, number): (&[u8], u32)| {
            [
                &[PART_TAG][..],
                &self.offset.to_le_bytes(),
                &number.to_le_bytes(),
                &count.to_le_bytes(),
                part,
            ]
            .concat()
        };
        bytes.chunks(PART_SIZE).zip(0..).map(record).collect()
    }
}

impl Follower {
    /// Continues from a stored state.
    #[must_use]
    pub fn new(catalog: Catalog) -> Self {
        Self { catalog, scan: None, entry_bytes: 0, snapshot_bytes: 0 }
    }

    /// The state so far.
    #[must_use]
    pub fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// Places a recovered state at the end of the log.
    pub fn attach(&mut self, end_offset: u64, time: UnixSeconds) {
        let catalog = &mut self.catalog;
        catalog.recovered_by = catalog.recovered_by.map(|(_, node)| (time.0, node));
        (catalog.offset, catalog.last_checksum, catalog.is_detached) = (end_offset, None, false);
        catalog.topology.revision += 1;
    }

    /// Where to start reading. The last record is read again, to detect a log that has lost it.
    #[must_use]
    pub fn position(&self) -> u64 {
        self.catalog.offset - u64::from(self.catalog.last_checksum.is_some())
    }

    /// The log starts after [`position`](Self::position). Read from `first_offset` instead.
    pub fn on_trimmed(&mut self, first_offset: u64) {
        self.scan = (first_offset > self.catalog.offset).then(|| (first_offset, BTreeMap::new()));
    }

    /// Whether the leader should write a snapshot.
    #[must_use]
    pub fn is_snapshot_due(&self) -> bool {
        self.entry_bytes > SNAPSHOT_DISTANCE_MIN.max(2 * self.snapshot_bytes)
    }

    /// Applies a record. After an error, the position is unchanged.
    pub fn apply(
        &mut self,
        me: NodeId,
        offset: u64,
        record: &[u8],
    ) -> Result<Applied, FollowError> {
        if self.scan.is_some() {
            return match self.collect(record) {
                Some(bytes) => {
                    let snapshot = Catalog::decode(&bytes).ok_or(FollowError::Unreadable)?;
                    self.install(me, snapshot).map(|_| Applied::Snapshot)
                }
                None => Ok(Applied::Nothing),
            };
        }
        let checksum = crc32c(record);
        if offset + 1 == self.catalog.offset
            && self.catalog.last_checksum.is_some_and(|it| it != checksum)
        {
            return Err(FollowError::Rewound);
        }
        if offset != self.catalog.offset {
            return Ok(Applied::Nothing);
        }
        let entry = serde_json::from_slice::<Entry>(record).ok();
        let entry = entry.filter(|it| it.action.new_level() <= Some(Level::LATEST));
        let part = parse_part(record);
        if entry.is_none() && part.is_none() {
            return Err(FollowError::Unreadable);
        }
        if let Some(Entry { action: Action::Found { founding, .. }, .. }) = entry
            && founding != self.catalog.founding
            && !self.catalog.topology.is_founded()
        {
            return Err(FollowError::OtherFounding);
        }
        (self.catalog.offset, self.catalog.last_checksum) = (offset + 1, Some(checksum));
        match part {
            Some((_, _, count, _)) => {
                (self.entry_bytes, self.snapshot_bytes) = (0, count as usize * PART_SIZE)
            }
            None => self.entry_bytes += record.len(),
        }
        Ok(entry
            .map_or(Applied::Nothing, |entry| Applied::Entry(entry.id, self.catalog.apply(entry))))
    }

    /// Returns a snapshot once all of its parts have been seen.
    fn collect(&mut self, record: &[u8]) -> Option<Vec<u8>> {
        let (first_offset, parts) = self.scan.as_mut()?;
        let (offset, number, count, data) =
            parse_part(record).filter(|(offset, ..)| offset >= first_offset)?;
        parts.insert((offset, number), data.to_vec());
        let all: Option<Vec<&[u8]>> =
            (0..count).map(|number| Some(&parts.get(&(offset, number))?[..])).collect();
        Some(all?.concat()).filter(|bytes| Catalog::is_intact(bytes))
    }

    /// Takes another node's state if it is newer, and returns whether it was. Unless the state comes from the
    /// catalog's log, [`Catalog::judge`] must have accepted it.
    pub fn install(&mut self, me: NodeId, other: Catalog) -> Result<bool, FollowError> {
        let own = &self.catalog;
        if !own.is_same_cluster(&other) {
            return Err(FollowError::OtherFounding);
        }
        if other.topology.level > Level::LATEST {
            return Err(FollowError::Unreadable);
        }
        own.check_lineage(me, &other.any_lineage())?;
        let is_rival = other.era() == own.era()
            && own.recovered_by.zip(other.recovered_by).is_some_and(|(own, other)| own != other);
        let is_newer = !is_rival
            && (other.era(), other.offset) > (own.era(), own.offset)
            && other.topology.revision >= own.topology.revision
            && !other.is_detached;
        if is_newer {
            *self = Self::new(other);
        }
        Ok(is_newer)
    }
}

fn parse_part(record: &[u8]) -> Option<(u64, u32, u32, &[u8])> {
    let (offset, rest) = record.strip_prefix(&[PART_TAG])?.split_first_chunk()?;
    let (number, rest) = rest.split_first_chunk()?;
    let (count, data) = rest.split_first_chunk()?;
    Some((
        u64::from_le_bytes(*offset),
        u32::from_le_bytes(*number),
        u32::from_le_bytes(*count),
        data,
    ))
}
