//! Access to a data directory for `inspect`, `verify` and `dump`. Only `repair` and `put_back` write; the parsers
//! are in `ringwood-core`.

pub mod damage;
pub mod donor;
pub mod dump;
mod file;
pub mod holder;
pub mod journal;
pub mod lists;
pub mod log;
pub mod put_back;
pub mod repair;

use std::cell::RefCell;
use std::fs::{self, File, TryLockError};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use ringwood_core::id::{GroupId, Lsn, NodeId, ShardId};
use ringwood_core::limits::{JOURNAL_FILE_COUNT, JOURNAL_FILE_SIZE};
use ringwood_core::log::offline::{JournalPieces, Piece, SegmentPieces};
use ringwood_core::log::persist::{PERSIST_FILE_SIZE, PersistRecord};
use ringwood_core::log::pins::{PINS_FILE_SIZE, PINS_FILE_SIZE_MAX, Pins, PinsFile};
use ringwood_core::log::recovery::{self, DiskFault, Recovered, RecoveryError};
use ringwood_core::log::ring::Ring;
use ringwood_core::placement::Placement;
use ringwood_core::shard::{directory_tag, shard_tag};
use ringwood_core::topology::{CATALOG, CATALOG_NAME, Topology};
use ringwood_net::config::{CATALOG_FILES, EXCLUDED_FILE, damaged_catalog_files, read_topology};
use ringwood_net::config::{
    ConfigError, IDENTITY_COPY_FILE, IDENTITY_FILE, Identity, shard_directory,
};
use ringwood_net::disk::{LINK_SUFFIX, journal_name, log_name, segment_name, spare_name};
use ringwood_net::disk::{PACKS_DIRECTORY, PERSIST_FILE, PINS_FILE, SHARED_DIRECTORY};

use crate::cli::exit::{Exit, Failure};
use damage::Damage;
pub use file::OpenFile;
use file::{SegmentParts, fault};

/// The directory of one shard. That of shard 0 is the node's.
#[derive(Debug)]
pub struct Directory {
    pub path: PathBuf,
    pub shard: ShardId,
    placement: Placement,
    topology: Option<Topology>,
    /// Read on first use.
    parts: RefCell<Option<SegmentParts>>,
    /// The node's identity with this shard's logs, or why it cannot be read.
    pub identity: Result<Identity, ConfigError>,
    /// Holds the directory lock, if it was taken.
    _lock: Option<File>,
}

impl Directory {
    /// Opens a directory without locking it, so a node may be running in it.
    pub fn open(path: &Path) -> Result<Self, Failure> {
        let found = fs::metadata(path).map_err(|error| unreadable(path, &error))?;
        if !found.is_dir() {
            let cause = format!("{} is not a directory", path.display());
            return Err(Failure::new(Exit::Refused, cause)
                .fix("give a data directory created by 'ringwood init'"));
        }
        let directory = Self::of_shard(path, ShardId(0));
        if directory.identity.is_err() && Identity::read(&path.join("..")).is_ok() {
            let cause = format!("{} is inside a node's directory", path.display());
            return Err(Failure::new(Exit::Refused, cause).fix("give its parent directory"));
        }
        let is_empty =
            directory.journal_files().iter().all(Option::is_none) && directory.groups()?.is_empty();
        if is_empty && matches!(directory.identity, Err(ConfigError::NotInitialised { .. })) {
            let cause = format!("{} is not a Ringwood data directory", path.display());
            return Err(Failure::new(Exit::Refused, cause)
                .fix("give a data directory created by 'ringwood init'"));
        }
        Ok(directory)
    }

    fn of_shard(root: &Path, shard: ShardId) -> Self {
        let topology = read_topology(root).ok();
        let (identity, placement) = match Identity::read_placed(root) {
            Ok((mut identity, placement)) => {
                let is_held = |group| {
                    topology
                        .as_ref()
                        .and_then(|it| it.logs.get(&group))
                        .is_none_or(|log| log.holders.contains(&identity.node))
                };
                identity
                    .logs
                    .retain(|log| placement.shard_of(log.group) == shard && is_held(log.group));
                (Ok(identity), placement)
            }
            Err(error) => (Err(error), Placement::SINGLE),
        };
        let path = shard_directory(shard).map_or_else(|| root.to_owned(), |name| root.join(name));
        Self { path, shard, placement, identity, topology, parts: RefCell::default(), _lock: None }
    }

    /// The directories of all shards, given the node's.
    pub fn shards(&self) -> Vec<Self> {
        self.placement.shards().map(|shard| Self::of_shard(&self.path, shard)).collect()
    }

    /// The shards that have no journal although another shard has run.
    pub fn lost_shards(shards: &[Self]) -> Vec<Damage> {
        let has_run = |shard: &Self| {
            shard
                .open_file(PINS_FILE)
                .and_then(|file| file.read(0, PINS_FILE_SIZE).ok())
                .is_some_and(|pins| pins.iter().any(|byte| *byte != 0))
        };
        let is_lost = |shard: &&Self| {
            !has_run(shard)
                && shard.journal_files().iter().all(Option::is_none)
                && shards.iter().any(has_run)
        };
        let bad = |shard: &Self| {
            Damage::at(shard.in_node(&journal_name(0)), 0, 0, "the shard's journal is missing")
        };
        shards.iter().filter(is_lost).map(bad).collect()
    }

    /// A file of this shard, relative to the node's directory.
    pub fn in_node(&self, file: &str) -> String {
        shard_directory(self.shard).map_or_else(|| file.to_owned(), |name| format!("{name}/{file}"))
    }

    /// Adds the shard's directory to file names, and its number to notes.
    pub fn label(&self, bad: &mut [Damage], notes: &mut [String]) {
        for bad in bad {
            bad.file = self.in_node(&bad.file);
        }
        for note in notes.iter_mut().filter(|_| self.shard.0 > 0) {
            *note = format!("shard {}: {note}", self.shard);
        }
    }

    /// Locks the directory until dropped, without writing to it. Fails while a node runs there.
    pub fn lock(path: &Path) -> Result<Self, Failure> {
        let mut directory = Self::open(path)?;
        let lock = path.join("lock");
        directory._lock = match File::open(&lock) {
            Ok(file) => match file.try_lock() {
                Ok(()) => Some(file),
                Err(TryLockError::WouldBlock) => {
                    let cause = match holder::of(&lock) {
                        Some(number) => {
                            format!(
                                "{} is in use by another process (pid {number})",
                                path.display()
                            )
                        }
                        None => format!("{} is in use by another process", path.display()),
                    };
                    return Err(Failure::new(Exit::Refused, cause)
                        .fix("stop the node first, or use 'ringwood inspect' while it runs"));
                }
                Err(TryLockError::Error(error)) => return Err(unreadable(&lock, &error)),
            },
            // A node that has never run.
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return Err(unreadable(&lock, &error)),
        };
        Ok(directory)
    }

    /// The pid that holds the directory's lock.
    pub fn holder(&self) -> Option<u32> {
        holder::of(&self.path.join("lock"))
    }

    /// The journal files by slot; `None` for a missing one.
    pub fn journal_files(&self) -> Vec<Option<OpenFile>> {
        (0..JOURNAL_FILE_COUNT).map(|slot| self.open_file(&journal_name(slot))).collect()
    }

    /// The groups that have a directory, in order.
    pub fn groups(&self) -> Result<Vec<GroupId>, Failure> {
        Ok(numbers(&self.path, "log-")?.into_iter().map(GroupId).collect())
    }

    /// The numbers of a group's existing segments, in order.
    pub fn segments(&self, group: GroupId) -> Result<Vec<u32>, Failure> {
        let path = self.path.join(log_name(group));
        if path.is_dir() { numbers(&path, "segment-") } else { Ok(Vec::new()) }
    }

    /// Call it after packs or maps have changed.
    pub(crate) fn forget_parts(&self) {
        self.parts.take();
    }

    /// Opens a segment; `None` if it is missing or unreadable.
    pub fn segment(&self, group: GroupId, number: u32) -> Option<OpenFile> {
        let mut parts = self.parts.borrow_mut();
        if parts.is_none() {
            *parts = SegmentParts::load(&self.path).ok();
        }
        let path = self.path.join(segment_file(group, number));
        parts.as_ref()?.open(&path, (group, number)).ok()
    }

    fn open_file(&self, name: &str) -> Option<OpenFile> {
        OpenFile::open(&self.path.join(name)).ok()
    }

    /// The tag that identifies the node's files, if its identity is known.
    pub fn tag(&self) -> Option<u32> {
        let identity = self.identity.as_ref().ok()?;
        let tag = directory_tag(identity.cluster, identity.node, identity.incarnation);
        Some(shard_tag(tag, self.shard))
    }

    /// Runs journal recovery without writing.
    pub fn recover(&self, tag: u32) -> Result<Recovered, RecoveryError> {
        let files = self.journal_files();
        let identity = recovery::Identity { ring: Ring::STANDARD, node_tag: tag };
        let record = self.open_file(PERSIST_FILE);
        let record = record.and_then(|file| file.read(0, PERSIST_FILE_SIZE).ok());
        let record = PersistRecord::newest(&record.unwrap_or_default(), tag);
        let (recorded, _) = record.unwrap_or_default();
        recovery::recover_recorded(&identity, &recorded, &mut |slot, position, size| match &files
            [slot as usize]
        {
            Some(file) => file.read(position, size),
            None => Err(DiskFault { errno: enoent() }),
        })
    }

    /// Checks `pins` and `journal.persist`, and returns damage and notes. Both are created before
    /// the first flush, so they must exist if the node has run.
    pub fn check_pairs(&self, tag: u32, has_run: bool) -> (Vec<Damage>, Vec<String>) {
        let pins = self.check_pair(
            PINS_FILE,
            PINS_FILE_SIZE_MAX,
            "the voters' directory identities",
            has_run,
            |bytes| match PinsFile::read(bytes, tag, Vec::new()) {
                Ok(_) => Pins::damaged_sectors(bytes, tag),
                Err(_) => vec![0, 1],
            },
        );
        let persist = self.check_pair(
            PERSIST_FILE,
            PERSIST_FILE_SIZE,
            "the journal's durable position",
            has_run,
            |bytes| PersistRecord::damaged_sectors(bytes, tag),
        );
        let (mut bad, mut notes) = (Vec::new(), Vec::new());
        for (damage, note) in [pins, persist] {
            bad.extend(damage);
            notes.extend(note);
        }
        (bad, notes)
    }

    fn check_pair(
        &self,
        name: &str,
        size: usize,
        contents: &str,
        has_run: bool,
        damaged_sectors: impl Fn(&[u8]) -> Vec<usize>,
    ) -> (Option<Damage>, Option<String>) {
        let bad = |size: usize, what: String| Some(Damage::at(name, 0, size as u64, what));
        let read = OpenFile::open(&self.path.join(name)).map_err(fault);
        let bytes = match read.and_then(|file| file.read(0, size)) {
            Ok(bytes) => bytes,
            Err(fault) if fault.errno == enoent() => {
                let what = format!("the file is missing; it records {contents}");
                return (bad(0, what).filter(|_| has_run), None);
            }
            Err(fault) => return (bad(size, damage::describe_fault(fault)), None),
        };
        match damaged_sectors(&bytes)[..] {
            [] => (None, None),
            [sector] => (None, Some(format!("{name}: {}", damage::describe_torn_sector(sector)))),
            _ => (bad(bytes.len(), format!("both copies of {contents} are damaged")), None),
        }
    }

    /// The logs marked as diverged; empty if the marks are unreadable.
    pub fn diverged(&self) -> Vec<GroupId> {
        let (Some(tag), Ok(identity)) = (self.tag(), &self.identity) else {
            return Vec::new();
        };
        let bytes = self.open_file(PINS_FILE);
        let bytes = bytes.and_then(|file| file.read(0, PINS_FILE_SIZE_MAX).ok());
        let founding = identity.logs.iter().map(|log| log.group).collect();
        let pins = PinsFile::read(&bytes.unwrap_or_default(), tag, founding);
        pins.iter().flat_map(PinsFile::diverged).collect()
    }

    /// Damage to node.toml, the catalog file and their copies.
    pub fn identity_damage(&self) -> Vec<Damage> {
        let names = [IDENTITY_FILE, IDENTITY_COPY_FILE];
        let read = |name| Identity::read_file(&self.path, name).err().map(|error| (name, error));
        let bad = names.into_iter().filter_map(read);
        bad.map(|(name, error)| Damage::at(name, 0, 0, error))
            .chain(damaged_catalog_files(&self.path).map(|name| {
                Damage::at(
                    name,
                    0,
                    0,
                    "missing or damaged; the next start restores it if the other copy is intact",
                )
            }))
            .collect()
    }

    /// A log's initial voters.
    pub(crate) fn founders(&self, group: GroupId) -> Vec<NodeId> {
        let log = self.topology.as_ref().and_then(|it| it.logs.get(&group));
        log.map(|log| log.founders.clone()).unwrap_or_default()
    }

    pub fn log_name(&self, group: GroupId) -> String {
        let logs = self.identity.as_ref().map_or(&[][..], |identity| &identity.logs);
        match logs.iter().find(|log| log.group == group) {
            Some(log) => log.name.clone(),
            None if group == CATALOG => CATALOG_NAME.into(),
            None => format!("group {group}"),
        }
    }

    pub fn unknown_files(&self) -> Result<Vec<String>, Failure> {
        let known = |name: &str| {
            [
                IDENTITY_FILE,
                PINS_FILE,
                IDENTITY_COPY_FILE,
                ringwood_net::config::ADDRESSES_FILE,
                "lock",
                "lost+found",
                "journal.made",
                "shards",
                CATALOG_FILES[0],
                CATALOG_FILES[1],
                EXCLUDED_FILE,
                ringwood_net::node::PLAINTEXT_OPT_IN_FILE,
                ringwood_net::node::TLS_REQUIRED_FILE,
                PERSIST_FILE,
                PACKS_DIRECTORY,
                SHARED_DIRECTORY,
                ringwood_net::disk::SET_ASIDE_DIRECTORY,
            ]
            .contains(&name)
                || number(name, "journal-").is_some_and(|slot| slot < JOURNAL_FILE_COUNT)
                || (0..JOURNAL_FILE_COUNT).any(|slot| name == spare_name(slot))
                || number(name, "log-").is_some()
                || self.placement.shards().filter_map(shard_directory).any(|shard| shard == name)
        };
        let mut names = names(&self.path)?;
        names.retain(|name| !known(name));
        names.sort_unstable();
        Ok(names)
    }
}

/// A segment's path, relative to its shard's directory.
pub fn segment_file(group: GroupId, number: u32) -> String {
    format!("{}/{}", log_name(group), segment_name(number))
}

/// The journal file and byte position of an LSN.
pub fn journal_place(lsn: Lsn) -> (String, u64) {
    let (slot, position) = Ring::STANDARD.locate(lsn);
    (journal_name(slot), position)
}

pub(crate) fn has_journal_size(file: &OpenFile) -> bool {
    file.size == JOURNAL_FILE_SIZE
}

pub fn unreadable(path: &Path, error: &std::io::Error) -> Failure {
    let failure = Failure::new(Exit::Refused, format!("{}: {error}", path.display()));
    match error.kind() {
        ErrorKind::PermissionDenied => failure.fix("run as the user that owns the data directory"),
        _ => failure,
    }
}

fn enoent() -> i32 {
    rustix::io::Errno::NOENT.raw_os_error()
}

fn names(path: &Path) -> Result<Vec<String>, Failure> {
    let entries = match fs::read_dir(path) {
        // A shard has no directory before the node's first start.
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(|error| unreadable(path, &error))?,
    };
    let mut names = Vec::new();
    for entry in entries {
        let entry = entry.map_err(|error| unreadable(path, &error))?;
        names.push(entry.file_name().to_string_lossy().into_owned());
    }
    Ok(names)
}

fn number(name: &str, prefix: &str) -> Option<u32> {
    name.strip_prefix(prefix)?.parse().ok()
}

fn numbers(path: &Path, prefix: &str) -> Result<Vec<u32>, Failure> {
    let mut numbers: Vec<u32> =
        names(path)?.iter().filter_map(|name| number(name, prefix)).collect();
    numbers.sort_unstable();
    Ok(numbers)
}

/// The identity of the node that a file belongs to. The deepest files are `shard-N/log-G/segment-S`.
pub fn identity_near(file: &Path) -> Option<Identity> {
    let file = file.canonicalize().ok()?;
    file.ancestors().skip(1).take(3).find_map(|dir| Identity::read(dir).ok())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileKind {
    Journal,
    Segment,
}

impl FileKind {
    /// Detects the kind from the file name, or else from the first bytes.
    pub fn of(path: &Path, file: &OpenFile) -> Result<Self, Failure> {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let first = file.read(0, 4).unwrap_or_default();
        let is_shared = name.ends_with(LINK_SUFFIX);
        if name.starts_with("journal-") || is_shared || first.starts_with(b"RWFL") {
            Ok(Self::Journal)
        } else if number(&name, "segment-").is_some() || first.starts_with(b"RWSG") {
            Ok(Self::Segment)
        } else {
            let cause = format!("{} is neither a journal nor a segment", path.display());
            Err(Failure::new(Exit::Refused, cause)
                .fix("give a file named journal-N or segment-NNNNNNNN"))
        }
    }

    /// Iterates over the structures in the file.
    pub fn pieces(self, file: OpenFile) -> Box<dyn Iterator<Item = Piece>> {
        let size = file.size;
        match self {
            Self::Journal => {
                Box::new(JournalPieces::new(Ring::STANDARD, size, None, file.reader()))
            }
            Self::Segment => Box::new(SegmentPieces::new(size, file.reader())),
        }
    }

    pub fn word(self) -> &'static str {
        match self {
            Self::Journal => "journal",
            Self::Segment => "segment",
        }
    }
}
