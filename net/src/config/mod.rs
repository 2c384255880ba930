//! A node's identity file, written by [`init`] and validated at every start. It is stored twice,
//! because the other files are unusable without it.

use std::fs::{self, File, OpenOptions};
use std::io::ErrorKind;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use ringwood_core::catalog::Catalog;
use ringwood_core::frame::sum::crc32c;
use ringwood_core::id::{ClusterId, GroupId, Incarnation, NodeId};
use ringwood_core::limits::{GROUP_COUNT_MAX, NAME_SIZE_MAX, SHARD_COUNT_MAX, VOTER_COUNT_MAX};
use ringwood_core::placement::Placement;
use ringwood_core::shard::{LogName, Voter};
use serde::{Deserialize, Serialize};

use crate::client::check_address;
use crate::clock;
use crate::disk::owner::Owner;

pub(crate) mod catalog_file;
pub(crate) mod from_backup;
mod join;
pub(crate) mod migrate;
mod restore;
mod shards;
mod stored;

#[doc(hidden)]
pub use self::{
    catalog_file::{CATALOG_FILES, EXCLUDED_FILE, damaged_catalog_files},
    shards::shard_directory,
    stored::read_topology,
};
pub use crate::disk::owner::IDENTITY_FILE;
pub use join::{JoinError, join};
pub use restore::restore;
pub(crate) use restore::{replace_durably, restore_with};
pub(crate) use stored::{Addresses, Founding, raise_format};

/// The addresses that the node has learned by gossip.
#[doc(hidden)]
pub const ADDRESSES_FILE: &str = "addresses";

/// Name of the identity file's backup copy.
pub const IDENTITY_COPY_FILE: &str = "node.toml.copy";

const HEADING: &str = "# Who this node is. Written once by `ringwood init`; addresses may be edited while the\n\
                       # node is stopped, nothing else may.\n";

/// The cluster description for [`init`]. Only `node` differs between nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    /// Name of the cluster.
    pub cluster: String,
    /// Name of this node; one of the voters.
    pub node: String,
    /// All voters.
    pub voters: Vec<VoterAddress>,
    /// Names of the logs, assigned to Raft groups from 1 in order.
    pub logs: Vec<String>,
}

/// A voter and where it listens.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VoterAddress {
    /// Its name.
    pub name: String,
    /// `HOST:PORT`.
    pub address: String,
}

/// Why an identity cannot be created or read. Nothing was changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// An invalid name.
    #[error(
        "{what} {name:?} is not a valid name: use 1 to {NAME_SIZE_MAX} letters, digits, '.', \
         '_' or '-', not starting with '.' or '-'"
    )]
    Name {
        /// The kind of name.
        what: &'static str,
        /// The name.
        name: String,
    },
    /// A duplicate name or address.
    #[error("{what} {name:?} is listed twice")]
    Twice {
        /// The kind of name.
        what: &'static str,
        /// The name.
        name: String,
    },
    /// The node is not a voter.
    #[error("node {node:?} is not among the voters ({voters})")]
    NotVoter {
        /// The node.
        node: String,
        /// The voters' names.
        voters: String,
    },
    /// An address is not `HOST:PORT`.
    #[error("address {address:?} of node {node:?} is not HOST:PORT")]
    Address {
        /// The node's name.
        node: String,
        /// The invalid address.
        address: String,
    },
    /// A count is zero or above its limit.
    #[error("{count} {what}: there must be 1 to {count_max}")]
    Count {
        /// What is counted.
        what: &'static str,
        /// The given count.
        count: usize,
        /// The limit.
        count_max: usize,
    },
    /// The directory is not empty.
    #[error("{path} is not empty; use a new or empty directory")]
    NotEmpty {
        /// The directory.
        path: PathBuf,
    },
    /// The directory has no identity file.
    #[error(
        "{path} has no node.toml: put that file back, or run `ringwood init` first if the node is new"
    )]
    NotInitialised {
        /// The directory.
        path: PathBuf,
    },
    /// The identity file is invalid.
    #[error("{path} is damaged or was edited: {why}")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The failed check.
        why: String,
    },
    /// The directory's state or a setting keeps the node from starting.
    #[error("{path}: {why}")]
    Unusable {
        /// The file or directory.
        path: PathBuf,
        /// The cause, and what to do.
        why: String,
    },
    /// An I/O error.
    #[error("{path}: {error}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The cause.
        error: std::io::Error,
    },
}

impl ConfigError {
    pub(crate) fn unusable(path: &Path, why: String) -> Self {
        Self::Unusable { path: path.to_owned(), why }
    }
}

impl VoterAddress {
    /// Validates a new address. Stored addresses only need a port, so that every directory opens.
    pub(crate) fn check(&self) -> Result<(), ConfigError> {
        // An embedder may give port 0 here, and the real port at start.
        let address = self
            .address
            .strip_suffix(":0")
            .map_or_else(|| self.address.clone(), |host| format!("{host}:1"));
        if check_address(&address).is_ok() && !address.contains(char::is_whitespace) {
            return Ok(());
        }
        Err(ConfigError::Address { node: self.name.clone(), address: self.address.clone() })
    }
}

/// The one key that every format of the identity file has.
#[derive(Deserialize)]
struct FormatOnly {
    format: u32,
}

/// The contents of `node.toml`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct IdentityFile {
    format: u32,
    cluster: String,
    cluster_id: String,
    node: String,
    node_id: String,
    incarnation: String,
    /// Digest of all but the addresses, which may be edited.
    sum: String,
    logs: Vec<String>,
    voters: Vec<VoterAddress>,
}

impl IdentityFile {
    fn digest(&self) -> String {
        let mut parts = vec![&self.cluster, &self.cluster_id, &self.node, &self.node_id];
        parts.push(&self.incarnation);
        parts.extend(&self.logs);
        parts.extend(self.voters.iter().map(|voter| &voter.name));
        let parts: Vec<&str> = parts.into_iter().map(String::as_str).collect();
        // The salt covers the format, so that a flipped bit cannot claim or hide a feature level.
        format!("{:016x}", digest(&parts, 2 + self.format.clamp(2, shards::FORMAT_MAX) as u8))
    }

    fn into_text(mut self) -> String {
        self.sum = self.digest();
        let body = toml::to_string(&self).expect("plain strings have a TOML form");
        format!("{HEADING}{body}")
    }
}

/// A validated node identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster.
    pub cluster: ClusterId,
    /// Its name.
    pub cluster_name: String,
    /// This node.
    pub node: NodeId,
    /// Its name.
    pub node_name: String,
    /// A random id, new for each initialised directory.
    pub incarnation: Incarnation,
    /// All voters.
    pub voters: Vec<Voter>,
    /// All logs.
    pub logs: Vec<LogName>,
}

impl Layout {
    /// Validates the layout.
    ///
    /// # Errors
    /// The first invalid name, count or address.
    pub fn check(&self) -> Result<(), ConfigError> {
        self.check_nodes(VOTER_COUNT_MAX)?;
        check_names("log", self.logs.iter(), GROUP_COUNT_MAX)
    }

    fn check_nodes(&self, count_max: usize) -> Result<(), ConfigError> {
        check_name("cluster", &self.cluster)?;
        check_names("voter", self.voters.iter().map(|voter| &voter.name), count_max)?;

        for voter in &self.voters {
            let port = voter.address.rsplit_once(':').map(|(_, port)| port.parse::<u16>());
            if !matches!(port, Some(Ok(_))) {
                return Err(ConfigError::Address {
                    node: voter.name.clone(),
                    address: voter.address.clone(),
                });
            }
        }
        if !self.voters.iter().any(|voter| voter.name == self.node) {
            let voters: Vec<&str> = self.voters.iter().map(|voter| voter.name.as_str()).collect();
            return Err(ConfigError::NotVoter {
                node: self.node.clone(),
                voters: voters.join(", "),
            });
        }
        Ok(())
    }

    /// The stricter checks of names and addresses for a new directory.
    fn check_new(&self) -> Result<(), ConfigError> {
        let names = self.logs.iter().map(|name| ("log", name));
        let names = names.chain(self.voters.iter().map(|voter| ("voter", &voter.name)));
        for (what, name) in names.chain([("cluster", &self.cluster)]) {
            if name.starts_with(['.', '-']) {
                return Err(ConfigError::Name { what, name: name.clone() });
            }
        }
        for (at, voter) in self.voters.iter().enumerate() {
            voter.check()?;
            if !voter.address.ends_with(":0")
                && self.voters[..at].iter().any(|it| it.address == voter.address)
            {
                return Err(ConfigError::Twice { what: "address", name: voter.address.clone() });
            }
        }
        Ok(())
    }

    /// Derived from the cluster and voter names, so that all nodes compute the same id.
    fn cluster_id(&self) -> ClusterId {
        let mut parts = vec![self.cluster.as_str()];
        parts.extend(self.voters.iter().map(|voter| voter.name.as_str()));
        parts[1..].sort_unstable();
        ClusterId(u128::from(digest(&parts, 1)) << 64 | u128::from(digest(&parts, 2)))
    }

    fn node_id(&self, name: &str) -> NodeId {
        NodeId(digest(&[&self.cluster, name], 3).max(1))
    }
}

/// A stable, non-cryptographic 64-bit digest: two CRCs with different salts.
fn digest(parts: &[&str], salt: u8) -> u64 {
    let mut bytes = vec![salt];
    for part in parts {
        bytes.extend_from_slice(&(part.len() as u32).to_le_bytes());
        bytes.extend_from_slice(part.as_bytes());
    }
    let low = crc32c(&bytes);
    bytes.reverse();
    bytes.push(salt ^ 0xa5);
    u64::from(crc32c(&bytes)) << 32 | u64::from(low)
}

fn check_name(what: &'static str, name: &str) -> Result<(), ConfigError> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if name.is_empty() || name.len() > NAME_SIZE_MAX || !name.bytes().all(is_plain) {
        return Err(ConfigError::Name { what, name: name.to_owned() });
    }
    Ok(())
}

fn check_names<'a>(
    what: &'static str,
    names: impl ExactSizeIterator<Item = &'a String>,
    count_max: usize,
) -> Result<(), ConfigError> {
    if names.len() == 0 || names.len() > count_max {
        return Err(ConfigError::Count { what, count: names.len(), count_max });
    }
    let mut seen = std::collections::BTreeSet::new();
    for name in names {
        check_name(what, name)?;
        if !seen.insert(name) {
            return Err(ConfigError::Twice { what, name: name.clone() });
        }
    }
    Ok(())
}

/// Creates the data directory of a node with one shard. If `dir` exists, it must be empty except
/// for `lost+found`.
///
/// # Errors
/// If the layout or directory is unusable. At most an empty directory is left behind.
pub fn init(dir: &Path, layout: &Layout) -> Result<(), ConfigError> {
    init_sharded(dir, layout, 1)
}

/// Like [`init`], for a node with `shard_count` threads, each with its own journal. The logs are
/// spread evenly over the shards. All nodes of a cluster need the same count.
///
/// # Errors
/// As for [`init`], and `Count` unless there are 1 to [`SHARD_COUNT_MAX`] shards.
pub fn init_sharded(dir: &Path, layout: &Layout, shard_count: usize) -> Result<(), ConfigError> {
    layout.check()?;
    layout.check_new()?;
    let placement = Placement::even(shard_count, layout.logs.len()).ok_or(ConfigError::Count {
        what: "shards",
        count: shard_count,
        count_max: SHARD_COUNT_MAX,
    })?;
    let logs = shards::encode(&layout.logs, &placement);
    create_empty(dir)?;
    let file = IdentityFile {
        format: shards::FORMAT_MAX,
        cluster: layout.cluster.clone(),
        cluster_id: format!("{:032x}", layout.cluster_id().0),
        node: layout.node.clone(),
        node_id: format!("{:016x}", layout.node_id(&layout.node).0),
        incarnation: format!("{:016x}", clock::random_u64().max(1)),
        sum: String::new(),
        logs,
        voters: layout.voters.clone(),
    };
    let text = file.into_text();
    let mut catalog = Identity::check(dir, text.clone().into_bytes())?.initial_catalog();
    catalog.enable();
    write_new(dir, &text, &catalog)
}

/// Checks a new node's directory, and a founder's layout, without changing anything.
#[doc(hidden)]
pub fn check_init(dir: &Path, layout: Option<&Layout>) -> Result<(), ConfigError> {
    layout.map_or(Ok(()), |it| it.check().and_then(|()| it.check_new()))?;
    if dir.exists() {
        create_empty(dir)?;
    }
    let path = dir.to_owned();
    writable_base(dir).map(drop).map_err(|error| ConfigError::Io { path, error })
}

/// The directory, or its nearest parent that exists. It fails unless this user may create files there.
#[doc(hidden)]
pub fn writable_base(dir: &Path) -> std::io::Result<PathBuf> {
    let mut base = std::path::absolute(dir)?;
    while base.symlink_metadata().is_err() && base.pop() {}
    rustix::fs::access(base.join("."), rustix::fs::Access::WRITE_OK)?;
    Ok(base)
}

fn create_empty(dir: &Path) -> Result<(), ConfigError> {
    let path = dir.to_owned();
    match create_dir_durably(dir).and_then(|()| is_unused(dir)) {
        Ok(true) => Ok(()),
        Ok(false) => Err(ConfigError::NotEmpty { path }),
        Err(error) => Err(ConfigError::Io { path, error }),
    }
}

/// Whether a directory is empty, or the root of a fresh file system. Files in `lost+found` may be
/// the remains of a node; only root can see them.
#[doc(hidden)]
pub fn is_unused(dir: &Path) -> std::io::Result<bool> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_name() != "lost+found"
            || !entry.file_type()?.is_dir()
            || fs::read_dir(entry.path()).is_ok_and(|mut files| files.next().is_some())
        {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Whether a directory has files that only a node writes, whether or not it has an identity file.
#[doc(hidden)]
#[must_use]
pub fn holds_node_data(dir: &Path) -> bool {
    let is_own = |name: &str| {
        let numbered = ["journal-", "log-", "shard-"].iter().find_map(|it| name.strip_prefix(it));
        numbered.is_some_and(|it| it.parse::<u32>().is_ok())
            || CATALOG_FILES.contains(&name)
            || [IDENTITY_COPY_FILE, crate::disk::PINS_FILE].contains(&name)
    };
    let mut entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.any(|entry| entry.file_name().to_str().is_some_and(is_own))
}

/// Writes all files of a new directory or none, so that a node cannot start after a failed `init`.
fn write_new(dir: &Path, identity: &str, catalog: &Catalog) -> Result<(), ConfigError> {
    let catalog = catalog.encode();
    let mut files = CATALOG_FILES.map(|name| (name, &catalog[..])).to_vec();
    files.extend([IDENTITY_COPY_FILE, IDENTITY_FILE].map(|name| (name, identity.as_bytes())));
    for (at, (name, bytes)) in files.iter().enumerate() {
        if let Err(error) = write_durably(dir, name, bytes) {
            for (name, _) in files[..=at].iter().rev() {
                // Best effort: the original error is the one to report.
                let _ = fs::remove_file(dir.join(name));
            }
            let _ = File::open(dir).and_then(|dir| dir.sync_all());
            return Err(ConfigError::Io { path: dir.to_owned(), error });
        }
    }
    Ok(())
}

/// Gives a file that root has just created to the owner of the node's other files.
fn keep_owner(dir: &Path, file: &File) {
    if let Ok(dir) = File::open(dir) {
        let _ = Owner::of(&dir.into()).assign(file);
    }
}

/// Creates a directory and its missing parents, and syncs their directory entries.
fn create_dir_durably(dir: &Path) -> std::io::Result<()> {
    let missing = dir.ancestors();
    let missing = missing.take_while(|at| !at.as_os_str().is_empty() && !at.exists());
    let made_count = missing.count();
    fs::create_dir_all(dir)?;
    // Sync an existing directory too: an earlier `init` may have been killed at this point.
    for at in dir.ancestors().take(made_count.max(1)) {
        let parent = match at.parent() {
            None => continue,
            Some(parent) if parent == Path::new("") => Path::new("."),
            Some(parent) => parent,
        };
        match File::open(parent) {
            // The parent of an existing directory may be unreadable to this user.
            Err(error) if made_count == 0 && error.kind() == ErrorKind::PermissionDenied => {}
            opened => opened?.sync_all()?,
        }
    }
    Ok(())
}

/// Writes a small file atomically and durably.
fn write_durably(dir: &Path, name: &str, bytes: &[u8]) -> std::io::Result<()> {
    let temporary = dir.join(format!("{name}.new"));
    let mut file = OpenOptions::new().write(true).create_new(true).open(&temporary)?;
    keep_owner(dir, &file);
    let written = file.write_all(bytes).and_then(|()| file.sync_all());
    let named = written.and_then(|()| fs::rename(&temporary, dir.join(name)));
    if named.is_err() {
        // A leftover would block the next attempt and waste space.
        let _ = fs::remove_file(&temporary);
    }
    named?;
    File::open(dir)?.sync_all()
}

impl Identity {
    /// Reads a directory's identity, falling back to the copy or a merge of both files. The voters and
    /// logs are the nodes and logs in its copy of the catalog, if that is readable.
    ///
    /// # Errors
    /// The error for `node.toml`, if the fallback also fails.
    pub fn read(dir: &Path) -> Result<Self, ConfigError> {
        Self::read_placed(dir).map(|(identity, _)| identity)
    }

    /// Like [`read`](Self::read), with the placement of the logs.
    #[doc(hidden)]
    pub fn read_placed(dir: &Path) -> Result<(Self, Placement), ConfigError> {
        let founding = Founding::read(dir)?;
        Ok(match founding.catalog(dir) {
            Ok(catalog) => founding.current(&founding.addresses().apply(&catalog)),
            Err(_) => (founding.identity, founding.placement),
        })
    }

    /// Reads and validates one identity file.
    ///
    /// # Errors
    /// If it is missing, unreadable or invalid.
    pub fn read_file(dir: &Path, name: &str) -> Result<Self, ConfigError> {
        Self::load(dir, name).map(|founding| founding.identity)
    }

    fn load(dir: &Path, name: &str) -> Result<Founding, ConfigError> {
        let path = dir.join(name);
        let bytes = match fs::read(&path) {
            Ok(bytes) => bytes,
            Err(_) if from_backup::Restored::is_unfinished(dir) => {
                let why = "its restore has not finished; run 'ringwood backup restore' again";
                return Err(ConfigError::unusable(dir, why.into()));
            }
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Err(ConfigError::NotInitialised { path: dir.to_owned() });
            }
            Err(error) => return Err(ConfigError::Io { path, error }),
        };
        Self::check(&path, bytes)
    }

    /// Parses and validates an identity file. `path` is used in errors.
    fn check(path: &Path, bytes: Vec<u8>) -> Result<Founding, ConfigError> {
        let damaged = |why: String| ConfigError::Damaged { path: path.to_owned(), why };
        let text = String::from_utf8(crate::text::narrow(bytes))
            .map_err(|_| damaged("it is not valid UTF-8".into()))?;
        let unparsable = |error: toml::de::Error| {
            let before = text.bytes().take(error.span().map_or(0, |span| span.start));
            let line = before.filter(|byte| *byte == b'\n').count() + 1;
            damaged(format!("line {line}: {}", error.message()))
        };
        let FormatOnly { format } = toml::from_str(&text).map_err(unparsable)?;
        if format > shards::FORMAT_MAX {
            let why =
                format!("format {format} was written by a newer release; upgrade this program");
            return Err(ConfigError::unusable(path, why));
        }
        let file: IdentityFile = toml::from_str(&text).map_err(unparsable)?;
        let sum = file.digest();
        let (logs, placement) = shards::decode(format, file.logs)
            .ok_or_else(|| damaged(format!("logs is not valid in format {format}")))?;
        let layout = Layout { cluster: file.cluster, node: file.node, voters: file.voters, logs };
        let has_joined = format >= shards::FORMAT_CATALOG && layout.logs.is_empty();
        if has_joined {
            layout.check_nodes(VOTER_COUNT_MAX)?;
        } else {
            layout.check()?;
        }
        // A founder's ids are derived, so a name edited by hand shows here.
        if !has_joined && file.cluster_id != format!("{:032x}", layout.cluster_id().0) {
            return Err(damaged("cluster_id does not match the cluster and voter names".into()));
        }
        if !has_joined && file.node_id != format!("{:016x}", layout.node_id(&layout.node).0) {
            return Err(damaged("node_id does not match the node name".into()));
        }
        if file.sum != sum {
            return Err(damaged("checksum mismatch".into()));
        }
        let Ok(incarnation @ 1..) = u64::from_str_radix(&file.incarnation, 16) else {
            return Err(damaged("incarnation is not a 64-bit number in hexadecimal".into()));
        };
        let (Ok(cluster), Ok(node)) =
            (u128::from_str_radix(&file.cluster_id, 16), u64::from_str_radix(&file.node_id, 16))
        else {
            return Err(damaged("an id is not a number in hexadecimal".into()));
        };
        let voters = layout.voters.iter().map(|voter| Voter {
            id: if has_joined { NodeId(node) } else { layout.node_id(&voter.name) },
            name: voter.name.clone(),
            address: voter.address.clone(),
        });
        let logs = layout
            .logs
            .iter()
            .zip(1..)
            .map(|(name, group)| LogName { group: GroupId(group), name: name.clone() });
        let identity = Self {
            cluster: ClusterId(cluster),
            node: NodeId(node),
            incarnation: Incarnation(incarnation),
            voters: voters.collect(),
            logs: logs.collect(),
            cluster_name: layout.cluster,
            node_name: layout.node,
        };
        Ok(Founding { identity, placement, format })
    }

    /// This node's address in the voter list.
    #[must_use]
    pub fn address(&self) -> &str {
        let me = self.voters.iter().find(|voter| voter.id == self.node);
        &me.expect("the node is one of its voters").address
    }
}

#[cfg(test)]
mod tests;
