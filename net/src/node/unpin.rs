//! Lets an operator admit a replacement directory for a voter.

use std::path::Path;

use ringwood_core::id::{NodeId, ShardId};
use ringwood_core::limits::SECTOR_SIZE;
use ringwood_core::log::pins::{PINS_FILE_SIZE_MAX, PinsFile};
use ringwood_core::shard::{OpenError, directory_tag, shard_tag};

use crate::config::{Founding, Identity, shard_directory};
use crate::disk::{self, Access, Directory, DiskError};
use crate::failure::StartError;
use crate::shards::launch::created_count;

/// Removes the recorded identity of voter `name` from a stopped node's directory. Returns false if
/// there was none. The caller is responsible for deciding that this is safe.
///
/// # Errors
/// If the node is running, the voter is unknown, or the pins file is unusable. Retrying is safe.
pub fn unpin(dir: &Path, name: &str) -> Result<bool, StartError> {
    unpin_unless(dir, name, false)
}

/// As [`unpin`]. A dry run leaves out the writes.
#[doc(hidden)]
pub fn unpin_unless(dir: &Path, name: &str, is_dry_run: bool) -> Result<bool, StartError> {
    let (identity, placement) = (Identity::read(dir)?, Founding::read(dir)?.placement);
    let Some(voter) = identity.voters.iter().find(|voter| voter.name == name) else {
        let names: Vec<&str> = identity.voters.iter().map(|at| at.name.as_str()).collect();
        return Err(StartError::UnknownVoter {
            name: name.to_owned(),
            cluster: identity.cluster_name.clone(),
            voters: names.join(", "),
        });
    };
    // Two offline sector writes do not need direct I/O.
    let directory = Directory::open(dir, Access::BufferedForDevelopmentOnly)?;
    let tag = directory_tag(identity.cluster, identity.node, identity.incarnation);
    let mut was_pinned = false;
    for shard in (0..created_count(&directory, &placement)?).map(ShardId) {
        let child = shard_directory(shard).map(|name| directory.child(&name)).transpose()?;
        let home = child.as_ref().unwrap_or(&directory);
        was_pinned |= unpin_shard(home, shard_tag(tag, shard), voter.id, is_dry_run)?;
    }
    Ok(was_pinned)
}

fn unpin_shard(
    directory: &Directory,
    tag: u32,
    voter: NodeId,
    is_dry_run: bool,
) -> Result<bool, StartError> {
    let file = directory.open_pins()?;
    let path = directory.path().join("pins");
    let failed = |error| {
        let path = path.clone();
        StartError::Disk(DiskError::Io { doing: "reading", path, error })
    };
    let bytes = disk::read(&file, 0, PINS_FILE_SIZE_MAX).map_err(failed)?;
    let newest = PinsFile::read(&bytes, tag, Vec::new());
    let mut pins = newest.map_err(|_| StartError::Recovery(OpenError::Pins { fault: None }))?;
    if !pins.unpin(|node| node == voter) {
        return Ok(false);
    }
    while !is_dry_run && let Some((at, bytes)) = pins.next_write() {
        let mut done = 0;
        while done < SECTOR_SIZE {
            done += rustix::io::pwrite(&file, &bytes[done..], at + done as u64)
                .map_err(DiskError::io("writing", &path))?;
        }
        rustix::fs::fdatasync(&file).map_err(DiskError::io("syncing", &path))?;
        pins.on_stored();
    }
    Ok(true)
}
