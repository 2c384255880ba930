//! A node's stored copy of the catalog, with which it starts when the catalog has no quorum.
//!
//! There are two files, overwritten in place one after the other. So one is always whole. Each has space
//! allocated beyond its end, so that changes such as deleting a log work on a full disk.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use ringwood_core::catalog::Catalog;
use rustix::fs::{FallocateFlags, fallocate};

use super::restore::replace_durably;
use super::shards::FORMAT_CATALOG;
use super::{ConfigError, Founding, IDENTITY_COPY_FILE, IDENTITY_FILE, Identity, keep_owner};
use crate::disk::check::read_uncached;
use crate::disk::{Directory, DiskError};

/// The two files.
pub const CATALOG_FILES: [&str; 2] = ["catalog", "catalog.copy"];
/// Exists if the node may not start, and says why.
pub const EXCLUDED_FILE: &str = "excluded";

/// A file can grow by this much on a full disk, or by its own size if that is more.
const HEADROOM_MIN: usize = 1 << 20;

/// The newer of the intact copies.
pub(super) fn read(dir: &Path) -> Option<Catalog> {
    let mut copies: Vec<Vec<u8>> =
        CATALOG_FILES.iter().filter_map(|name| fs::read(dir.join(name)).ok()).collect();
    copies.dedup();
    copies.iter().filter_map(|bytes| Catalog::decode(bytes)).max_by_key(|it| it.topology().revision)
}

/// The copies that should exist and are not intact.
pub fn damaged_catalog_files(dir: &Path) -> impl Iterator<Item = &'static str> {
    let is_needed = Founding::read(dir).is_ok_and(|it| it.format >= FORMAT_CATALOG);
    let is_intact = |name| fs::read(dir.join(name)).is_ok_and(|bytes| Catalog::is_intact(&bytes));
    CATALOG_FILES.into_iter().filter(move |name| is_needed && !is_intact(*name))
}

/// The identity and the catalog, if both copies are damaged. A start restores one copy from the other.
pub(crate) fn lost_node_files(dir: &Path) -> io::Result<Vec<&'static str>> {
    let identities = [IDENTITY_FILE, IDENTITY_COPY_FILE];
    for name in identities.into_iter().chain(CATALOG_FILES) {
        read_uncached(&dir.join(name))?;
    }
    let lacks_identity = identities.iter().all(|name| Identity::read_file(dir, name).is_err());
    let lacks_catalog = damaged_catalog_files(dir).count() == CATALOG_FILES.len();
    let lost = [lacks_identity.then_some(IDENTITY_FILE), lacks_catalog.then_some(CATALOG_FILES[0])];
    Ok(lost.into_iter().flatten().collect())
}

/// The catalog has the verifiers of passwords.
const MODE: u32 = 0o600;

/// Makes both copies durable.
pub(crate) fn write(dir: &Path, catalog: &Catalog) -> Result<(), ConfigError> {
    let olds = CATALOG_FILES.map(|name| (name, fs::read(dir.join(name)).unwrap_or_default()));
    let old_size = olds[0].1.len().max(olds[1].1.len());
    // Truncating frees the headroom, and another program could take it. So files seldom shrink.
    let bytes = catalog.encode_padded(|size| old_size.min(size + 2 * headroom(size)));
    let mut copies = olds.map(|(name, old)| (Catalog::is_intact(&old), name, old == bytes));
    // A damaged copy goes first.
    copies.sort_unstable();
    for (_, name, is_equal) in copies {
        let path = dir.join(name);
        let overwrite = || {
            let mut options = File::options();
            let file = options.write(true).create(true).truncate(false).mode(MODE).open(&path)?;
            // Earlier releases created it readable by all. Not every file system has modes.
            let _ = file.set_permissions(fs::Permissions::from_mode(MODE));
            keep_owner(dir, &file);
            if !is_equal {
                file.write_all_at(&bytes, 0)?;
            }
            if file.metadata()?.len() > bytes.len() as u64 {
                file.set_len(bytes.len() as u64)?;
            }
            // On a full disk this fails, and the headroom from earlier writes remains.
            let allocated =
                (bytes.len() + headroom(bytes.len())).next_multiple_of(HEADROOM_MIN / 4);
            let _ = fallocate(&file, FallocateFlags::KEEP_SIZE, 0, allocated as u64);
            file.sync_data()?;
            File::open(dir)?.sync_all()
        };
        overwrite().map_err(|error| ConfigError::Io { path, error })?;
    }
    Ok(())
}

fn headroom(size: usize) -> usize {
    size.max(HEADROOM_MIN)
}

pub(crate) fn exclude(dir: &Path, reason: &str) -> io::Result<()> {
    replace_durably(dir, EXCLUDED_FILE, reason.as_bytes())
}

/// Keeps the node's state before a recovery changes it. No shard may run meanwhile.
pub(crate) fn set_aside(root: &Directory, home: &Path) -> Result<PathBuf, DiskError> {
    let why = "this state was set aside, and shares files with its node; to use it, copy it with 'cp -a', \
               and delete the file 'excluded' in the copy";
    root.set_aside_node(home, (EXCLUDED_FILE, why))
}

/// Keeps only what a recovery is planned from.
pub(crate) fn set_aside_catalog(root: &Directory) -> Result<PathBuf, DiskError> {
    root.set_aside_catalog((
        EXCLUDED_FILE,
        "this is a node's catalog before a recovery, without any records",
    ))
}

pub(crate) fn check_not_excluded(dir: &Path) -> Result<(), ConfigError> {
    let path = dir.join(EXCLUDED_FILE);
    match fs::read_to_string(&path) {
        Ok(reason) => Err(ConfigError::unusable(dir, reason)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(ConfigError::Io { path, error }),
    }
}
