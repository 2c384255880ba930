//! A backup's manifest. It has the newest objects of each log, which link the earlier ones.
//!

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use ringwood_core::archive::{Head, Link};
use ringwood_core::catalog::Catalog;
use ringwood_core::frame::sum::crc32c;
use ringwood_core::id::GroupId;
use ringwood_core::log::transactions::OpenTransaction;
use ringwood_core::topology::Level;
use serde::{Deserialize, Serialize};

use super::format_1::{self, Piece};
use super::store::Store;
use crate::cli::exit::{Exit, Failure};

pub(super) const FORMAT: u32 = 2;
pub(super) const FOLDER: &str = "manifests";
/// Ends the name of a manifest that only records the progress of a backup.
const PARTIAL: &str = ".partial";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Manifest {
    pub(super) format: u32,
    pub cluster: String,
    pub cluster_id: String,
    /// In format 1, the name of the manifest that it continues.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) parent: Option<String>,
    /// The time of the first manifest of the run that wrote it. The run's objects have it as their origin.
    #[serde(default)]
    pub(super) run: u64,
    /// Random, for each run.
    #[serde(default)]
    pub(super) nonce: u32,
    /// When it was written, in milliseconds since 1970. It is above that of all earlier manifests.
    pub written_ms: u64,
    /// The earliest that the true time may have been, if the clocks left `written_ms` in doubt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) earliest_ms: Option<u64>,
    /// The ends of the logs were read between these times.
    pub cut_ms: (u64, u64),
    /// `None` if it is partial.
    pub catalog: Option<Catalog>,
    pub logs: BTreeMap<GroupId, LogCopy>,
    /// The names of the logs that were excluded.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left_out: Vec<String>,
    /// The cluster was reached over TLS.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_tls: bool,
}

/// What a backup holds of one log.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LogCopy {
    pub start: u64,
    pub end: u64,
    /// The checksum of the last block. It covers the log's whole history.
    pub(super) last_sum: u32,
    /// The last offset and the checksum of an earlier block, which a run could not compare with the cluster's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) unchecked: Option<(u64, u32)>,
    pub fence: u64,
    /// The producer, epoch and first offset of each transaction that is open at `end`.
    pub(super) open: Vec<(u64, u32, u64)>,
    /// The producers in `open` whose transaction has committed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub committed: Vec<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) head: Option<Head>,
    /// The objects up to the head, once an `Inventory` has found them.
    #[serde(skip)]
    pub(super) links: Vec<Link>,
    /// In format 1, in order. The first may begin below `start`, and the last ends at `end`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) pieces: Vec<Piece>,
    /// Why its links or pieces cannot be found.
    #[serde(skip)]
    pub damage: Option<String>,
}

/// The one field that every format has.
#[derive(Deserialize)]
struct FormatOnly {
    format: u32,
}

impl LogCopy {
    pub fn open(&self) -> Vec<OpenTransaction> {
        let transaction =
            |&(producer, epoch, first_offset)| OpenTransaction { producer, epoch, first_offset };
        self.open.iter().map(transaction).collect()
    }

    /// The offset at which its blocks begin.
    pub fn first(&self) -> u64 {
        let of_links = self.links.first().map_or(self.end, |it| it.first);
        self.pieces.first().map_or(of_links, |it| it.first)
    }

    /// Whether it needs no pieces of earlier backups.
    pub(super) fn is_whole(&self) -> bool {
        self.first() <= self.start
    }

    pub fn size(&self) -> u64 {
        let of_links = self.links.iter().map(|it| u64::from(it.size));
        self.pieces.iter().map(|it| it.size).chain(of_links).sum()
    }

    /// The names of the objects that it needs, each with its least size.
    pub fn objects(&self, group: GroupId) -> impl Iterator<Item = (String, u64)> {
        let pieces = self.pieces.iter().map(|it| (it.object.clone(), it.position + it.size));
        pieces.chain(self.links.iter().map(move |it| (object_path(group, it), it.stored_size())))
    }
}

pub(super) fn object_path(group: GroupId, link: &Link) -> String {
    format!("logs/{}/{}", group.0, link.name())
}

/// A time in a form that sorts, and is valid in file names: `20300131T120000.000Z`.
pub(super) fn id_at(millis: u64) -> String {
    show_time(millis).replace(['-', ':'], "")
}

pub fn show_time(millis: u64) -> String {
    humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(millis)).to_string()
}

/// The inverse of [`id_at`], for the name of a manifest.
pub fn time_of(name: &str) -> Option<u64> {
    let mut text = name.strip_suffix(PARTIAL).unwrap_or(name).to_owned();
    if text.len() != 20 || !text.is_ascii() {
        return None;
    }
    for (at, separator) in [(13, ':'), (11, ':'), (6, '-'), (4, '-')] {
        text.insert(at, separator);
    }
    let since = humantime::parse_rfc3339(&text).ok()?.duration_since(UNIX_EPOCH);
    Some(since.ok()?.as_millis() as u64)
}

/// The names of all manifests, oldest first.
pub async fn names(store: &Store) -> Result<Vec<String>, Failure> {
    let mut names = store.list(FOLDER).await?;
    names.retain(|name| time_of(name).is_some());
    names.sort_unstable();
    Ok(names)
}

/// The ids of the complete backups, oldest first.
pub fn ids(names: &[String]) -> Vec<&String> {
    names.iter().filter(|it| !it.ends_with(PARTIAL)).collect()
}

impl Manifest {
    /// For a complete backup, its id.
    pub fn name(&self) -> String {
        id_at(self.written_ms) + self.catalog.as_ref().map_or(PARTIAL, |_| "")
    }

    /// What it lacks because it was written by an older release than its cluster's.
    pub fn omissions(&self) -> Option<&'static str> {
        let topology = self.catalog.as_ref()?.topology();
        if self.format == format_1::FORMAT && topology.level >= Level::V3 {
            return Some("ACLs, quotas and the settings of later releases");
        }
        (topology.level >= Level::V4 && topology.identity == 0).then_some("--heal-after")
    }

    /// Whether it only tells `prune` that a run has begun, and which objects that run builds on.
    pub(super) fn is_announcement(&self) -> bool {
        self.run == self.written_ms
    }

    /// The name of its run's announcement.
    pub(super) fn announcement(&self) -> String {
        id_at(self.run) + PARTIAL
    }

    pub(super) fn path(name: &str) -> String {
        format!("{FOLDER}/{name}")
    }

    pub async fn load(store: &Store, name: &str) -> Result<Self, Failure> {
        let path = Self::path(name);
        match Self::decode(&store.get(&path).await?) {
            Ok(manifest) if manifest.name() == name => Ok(manifest),
            Err(Invalid::Newer) => {
                let cause = format!("backup {name} was written by a newer release");
                Err(Failure::new(Exit::Refused, cause).fix("upgrade this program"))
            }
            _ => Err(store.damaged(&path, "is corrupt")),
        }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let json = serde_json::to_vec(self).expect("plain data");
        [format!("{:08x}\n", crc32c(&json)).into_bytes(), json].concat()
    }

    fn decode(bytes: &[u8]) -> Result<Self, Invalid> {
        let (line, json) = bytes.split_at_checked(9).ok_or(Invalid::Corrupt)?;
        if line != format!("{:08x}\n", crc32c(json)).as_bytes() {
            return Err(Invalid::Corrupt);
        }
        let FormatOnly { format } = serde_json::from_slice(json).or(Err(Invalid::Corrupt))?;
        let manifest: Self = serde_json::from_slice(json).or(Err(Invalid::Newer))?;
        let level = manifest.catalog.as_ref().map(|it| it.topology().level);
        match format <= FORMAT && level <= Some(Level::LATEST) {
            true => Ok(manifest),
            false => Err(Invalid::Newer),
        }
    }
}

#[derive(Debug, PartialEq)]
enum Invalid {
    Corrupt,
    Newer,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_sort_by_time_and_other_names_are_ignored() {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..1000 {
            let (a, b) = (random.u64(..1 << 43), random.u64(..1 << 43));
            assert_eq!(id_at(a).cmp(&id_at(b)), a.cmp(&b));
            assert_eq!(time_of(&(id_at(a) + PARTIAL)), Some(a));
            let mut name = id_at(a);
            name.insert(random.usize(..20), random.char(..));
            assert_eq!(time_of(&name), None, "{name}");
        }
    }

    #[test]
    fn a_changed_manifest_is_corrupt_and_a_later_format_is_named() {
        let mut manifest = Manifest::default();
        manifest.logs.insert(GroupId(1), LogCopy::default());
        let bytes = manifest.encode();
        assert_eq!(Manifest::decode(&bytes).as_ref(), Ok(&manifest));
        for bit in 0..bytes.len() * 8 {
            let mut changed = bytes.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Manifest::decode(&changed), Err(Invalid::Corrupt));
            assert_eq!(Manifest::decode(&bytes[..bit / 8]), Err(Invalid::Corrupt));
        }
        manifest.format = FORMAT + 1;
        assert_eq!(Manifest::decode(&manifest.encode()), Err(Invalid::Newer));
    }
}
