//! Checks the files that only a start reads, while the node runs.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use ringwood_core::log::persist::PersistRecord;
use ringwood_core::log::pins::PinsFile;
use ringwood_core::log::recovery::{self, DiskFault, Finding, RecoveryError};
use ringwood_core::log::ring::Ring;
use ringwood_core::shard::{FileCheck, FileReport, Occasion};
use ringwood_core::shared::{Name, SharedFiles};
use rustix::fs::{Advice, Mode, OFlags};

use super::overlay::packs::ignore_loss;
use super::{Directory, PERSIST_FILE, PINS_FILE, Packs, journal_name, shared_path};
use crate::ring::Waker;
use crate::threading::Worker;

/// Opens a file, and drops it from the page cache, which could hide damage.
pub(super) fn open_uncached(path: &Path) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
    let _ = rustix::fs::fadvise(&file, 0, None, Advice::DontNeed);
    Ok(file)
}

/// `None` if the file is missing or unreadable.
pub(crate) fn read_uncached(path: &Path) -> io::Result<Option<Vec<u8>>> {
    let mut bytes = Vec::new();
    match open_uncached(path).and_then(|mut it| io::Read::read_to_end(&mut it, &mut bytes)) {
        Ok(_) => Ok(Some(bytes)),
        Err(error) => ignore_loss(error).map(|()| None),
    }
}

/// Names the lost files of a node's directory that belong to no shard.
pub(crate) type NodeCheck = fn(&Path) -> io::Result<Vec<&'static str>>;

pub(crate) type Checker = Worker<(FileCheck, Option<NodeCheck>), Option<FileReport>>;

/// Starts a shard's worker for checks.
pub(super) fn start(
    directory: &Arc<Directory>,
    packs: &Arc<Packs>,
    shared: &Arc<SharedFiles>,
    waker: Waker,
) -> io::Result<Checker> {
    let (directory, packs, shared) = (Arc::clone(directory), Arc::clone(packs), Arc::clone(shared));
    Worker::start("check", 1, waker, move |(request, node)| {
        check(&directory, (&packs, &shared), &request, node)
    })
}

/// `None` if a resource is lacking.
fn check(
    directory: &Directory,
    (packs, shared): (&Packs, &SharedFiles),
    check: &FileCheck,
    node: Option<NodeCheck>,
) -> Option<FileReport> {
    let is_verified = check.occasion == Occasion::AfterScrub;
    let found = shared.repair(&mut directory.shared(), &check.covered, is_verified).ok()?;
    let lists = found.lists.into_iter();
    let mut damaged = Vec::from_iter(lists.map(|(name, is_valid)| (shared_path(name), is_valid)));
    if check.occasion != Occasion::Start {
        damaged.extend(packs.check(directory).ok()?);
        // A write in progress looks like damage, but not like the same damage twice.
        let find = || damaged_files(&directory.path, check, node).ok();
        let first = find()?;
        let again = if first.is_empty() { Vec::new() } else { find()? };
        let lasting = again.into_iter().filter(|it| first.contains(it));
        damaged.extend(lasting.map(|it| (it.0, false)));
    }
    let spans = found.lost_spans.into_iter();
    let named = spans.map(|it| (shared_path(Name::Shared(it.file)), it));
    let lost_spans = named.map(|(name, span)| (span, name)).collect();
    Some(FileReport { damaged, lost_spans, detached_segments: Vec::new() })
}

/// The files that would stop a start, each with the position of its damage.
fn damaged_files(
    dir: &Path,
    check: &FileCheck,
    node: Option<NodeCheck>,
) -> io::Result<Vec<(String, u64)>> {
    let read = |name: &str| read_uncached(&dir.join(name));
    let mut names = Vec::new();
    if read(PINS_FILE)?.is_none_or(|it| PinsFile::read(&it, check.node_tag, Vec::new()).is_err()) {
        names.push(PINS_FILE);
    }
    names.extend(node.map_or(Ok(Vec::new()), |it| it(dir))?);
    let mut damaged = Vec::from_iter(names.into_iter().map(|it| (it.to_owned(), 0)));
    if check.has_sole_replica {
        let record = read(PERSIST_FILE)?.unwrap_or_default();
        let found = journal_damage(dir, check.node_tag, &record)?;
        damaged.extend(found.map(|(slot, position)| (journal_name(slot), position)));
    }
    Ok(damaged)
}

/// Where a start would find the journal damaged.
fn journal_damage(dir: &Path, node_tag: u32, record: &[u8]) -> io::Result<Option<(u32, u64)>> {
    let (ring, mut files) = (Ring::STANDARD, Vec::new());
    for slot in 0..ring.file_count {
        match open_uncached(&dir.join(journal_name(slot))) {
            Ok(file) => files.push(file),
            Err(error) => return ignore_loss(error).map(|()| Some((slot, 0))),
        }
    }
    let mut read = |slot: u32, position, size| {
        let mut bytes = vec![0; size];
        let errno = |it: io::Error| it.raw_os_error().unwrap_or(libc::EIO);
        let read = files[slot as usize].read_exact_at(&mut bytes, position);
        read.map(|()| bytes.into()).map_err(|it| DiskFault { errno: errno(it) })
    };
    let (recorded, _) = PersistRecord::newest(record, node_tag).unwrap_or_default();
    let result =
        recovery::recover_recorded(&recovery::Identity { ring, node_tag }, &recorded, &mut read);
    for file in &files {
        let _ = rustix::fs::fadvise(file, 0, None, Advice::DontNeed);
    }
    Ok(match result {
        Ok(it)
            if it.possible_loss.is_any()
                || it.groups.values().any(|it| it.possible_loss.is_any()) =>
        {
            it.findings.iter().find_map(|finding| match finding {
                Finding::Salvaged { lsn } | Finding::Gap { from: lsn, .. } => {
                    Some(ring.locate(*lsn))
                }
                _ => None,
            })
        }
        Err(
            RecoveryError::Damaged { slot, position }
            | RecoveryError::Unreadable { slot, position, .. }
            | RecoveryError::Short { slot, position, .. },
        ) => Some((slot, position)),
        _ => None,
    })
}
