//! Keeps what a recovery or an incomplete repair replaces. Only an operator deletes it.
//!
//! Each entry of a shard's `set-aside` directory has the layout of a data directory, so the offline tools read it.
//!
//! | entry | contents |
//! | --- | --- |
//! | `TIME-recovery` | the whole node |
//! | `TIME-catalog` | its small files, if `recover` has put the whole node elsewhere or nowhere |
//! | `TIME-log-G-segment-N` | one segment, with its map, and the shared files that may hold its blocks, with their tables |
//! | `TIME-pack-N` | a pack that the node has given up although it could not move all of it into segments |
//!
//! The journal and the files beside it are overwritten in place, so they are copied. All others get hard links: their
//! durable bytes never change, and a file with a second name is neither reused nor punched.

pub(crate) mod node;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::SystemTime;

use ringwood_core::id::GroupId;
use ringwood_core::limits::SECTOR_SIZE;
use ringwood_core::log::segment::span::SpanList;
use ringwood_core::pack::Segment;
use ringwood_core::shared::{Name, ReadDisk, Span};
use rustix::io::Errno;

use super::evidence::{self, list};
use super::overlay::packs::ignore_loss;
use super::segments::relative_path;
use super::{Directory, DiskError, FILL_SIZE, LINK_SUFFIX, SharedReader, shared_path};
use crate::clock;

/// The directory of a shard's entries. Those of the whole node are in that of shard 0.
pub const SET_ASIDE_DIRECTORY: &str = "set-aside";

/// In a segment's entry: a decimal number above that of each shared file at the time. Later files hold later blocks.
const NEXT_FILE_NAME: &str = "next-file";

fn segment_label((group, number): Segment) -> String {
    relative_path(group, number, "").replace('/', "-")
}

fn failed(path: &Path) -> impl Fn(io::Error) -> DiskError {
    |error| {
        DiskError::io("setting data aside in", path)(
            Errno::from_io_error(&error).unwrap_or(Errno::IO),
        )
    }
}

fn unreadable(path: &Path) -> impl Fn(io::Error) -> DiskError {
    |error| DiskError::io("reading", path)(Errno::from_io_error(&error).unwrap_or(Errno::IO))
}

fn exists(path: &Path) -> io::Result<bool> {
    Ok(evidence::metadata(path)?.is_some())
}

fn name_of(path: &Path) -> &str {
    path.file_name().and_then(|it| it.to_str()).unwrap_or("")
}

fn label_of(entry: &Path) -> &str {
    name_of(entry).split_once('-').map_or("", |it| it.1)
}

/// Calls `visit` for everything below a directory. It follows no symbolic link.
fn walk(directory: &Path, visit: &mut impl FnMut(&fs::Metadata)) -> io::Result<()> {
    for path in list(directory)? {
        let found = match path.symlink_metadata() {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            found => found?,
        };
        visit(&found);
        if found.is_dir() {
            walk(&path, visit)?;
        }
    }
    Ok(())
}

fn entries(shard: &Path, label: &str) -> Result<Vec<PathBuf>, DiskError> {
    let home = shard.join(SET_ASIDE_DIRECTORY);
    let all = list(&home).map_err(unreadable(&home))?;
    Ok(all.into_iter().filter(|it| label_of(it) == label).collect())
}

/// The entries that hold this segment, oldest first.
///
/// # Errors
/// `Io`.
pub fn set_aside_segments(shard: &Path, segment: Segment) -> Result<Vec<PathBuf>, DiskError> {
    entries(shard, &segment_label(segment))
}

fn segment_entries(shard: &Path) -> io::Result<Vec<(Segment, PathBuf)>> {
    let all = list(&shard.join(SET_ASIDE_DIRECTORY))?.into_iter();
    let entries = all.filter_map(|entry| {
        let (group, number) = label_of(&entry).strip_prefix("log-")?.split_once("-segment-")?;
        let segment = (GroupId(group.parse().ok()?), number.parse().ok()?);
        Some((segment, entry))
    });
    Ok(entries.collect())
}

/// The shared files below this number may hold blocks that a segment's entry lacks.
fn next_file_of(entry: &Path) -> io::Result<u64> {
    // An entry for a `.lost` file is older than all shared files.
    let Some(bytes) = evidence::read(&entry.join(NEXT_FILE_NAME))? else {
        return Ok(0);
    };
    Ok(String::from_utf8_lossy(&bytes).parse().unwrap_or(u64::MAX))
}

/// Whether the shard has this file, and none of the entries has it too.
fn is_in_no_entry(shard: &Path, name: Name, entries: &[&PathBuf]) -> io::Result<bool> {
    let name = shared_path(name);
    let Some(own) = evidence::metadata(&shard.join(&name))? else {
        return Ok(false);
    };
    for entry in entries {
        if evidence::metadata(&entry.join(&name))?.is_some_and(|it| it.ino() == own.ino()) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The segments that a shared file may have blocks of.
enum Owners {
    Listed(Vec<Segment>),
    /// The file's table is lost, or cannot be read.
    Any,
}

impl Owners {
    fn of(shard: &Path, file: u64) -> Self {
        let table = evidence::read(&shard.join(shared_path(Name::Table(file))));
        if let Some(list) = table.ok().flatten().and_then(|it| SpanList::decode(&it)) {
            return Self::Listed(list.spans.iter().map(|it| it.segment).collect());
        }
        match exists(&shard.join(shared_path(Name::Shared(file)))) {
            Ok(false) => Self::Listed(Vec::new()),
            Ok(true) | Err(_) => Self::Any,
        }
    }

    fn include(&self, segment: Segment) -> bool {
        match self {
            Self::Listed(segments) => segments.contains(&segment),
            Self::Any => true,
        }
    }
}

fn shared_files(directory: &Path) -> Result<BTreeSet<u64>, DiskError> {
    SharedReader(directory.to_owned()).shared_files().map(BTreeSet::from_iter)
}

/// The bytes that deleting the entries of these shards would free.
pub(crate) fn set_aside_size(shards: &[PathBuf]) -> u64 {
    let (mut name_counts, mut size) = (BTreeMap::new(), 0);
    for shard in shards {
        // After an error, the figure is too low.
        let _ = walk(&shard.join(SET_ASIDE_DIRECTORY), &mut |file| {
            let count = name_counts.entry((file.dev(), file.ino())).or_insert(0);
            *count += 1;
            if file.is_dir() || *count == file.nlink() {
                size += 512 * file.blocks();
            }
        });
    }
    size
}

/// Records that the node knows what the entry holds now. See [`Directory::returned_segments`].
pub fn mark_set_aside(entry: &Path) {
    // Without the mark, the entry is only read once more.
    let _ = File::open(entry).and_then(|it| it.set_modified(SystemTime::now()));
}

/// An entry that is being filled.
struct Entry<'a> {
    shard: &'a Directory,
    path: PathBuf,
    /// The directories to sync.
    made: BTreeSet<PathBuf>,
}

impl Entry<'_> {
    fn make_directory(&mut self, path: &Path) -> io::Result<()> {
        if !path.is_dir() {
            self.make_directory(path.parent().expect("the shard's directory exists"))?;
            DirBuilder::new().mode(0o700).create(path)?;
            self.shard.owner.assign(File::open(path)?)?;
            self.made.insert(path.to_owned());
        }
        Ok(())
    }

    fn place(&mut self, name: &Path) -> io::Result<PathBuf> {
        let path = self.path.join(name);
        self.make_directory(path.parent().expect("it is in the entry"))?;
        Ok(path)
    }

    fn create(&mut self, name: &Path) -> io::Result<File> {
        let mut options = File::options();
        let file = options.write(true).create_new(true).mode(0o600).open(self.place(name)?)?;
        self.shard.owner.assign(&file)?;
        Ok(file)
    }

    /// A missing file is left out.
    fn link(&mut self, source: &Path, name: &Path) -> io::Result<()> {
        match fs::hard_link(source, self.place(name)?) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            // The file is on another mount, or the file system has no links.
            Err(_) => self.copy(source, name),
            Ok(()) => Ok(()),
        }
    }

    /// Zeros and unreadable sectors become holes.
    fn copy(&mut self, source: &Path, name: &Path) -> io::Result<()> {
        let (source, target) = (File::open(source)?, self.create(name)?);
        let (size, zeros) = (source.metadata()?.len(), vec![0; FILL_SIZE]);
        let mut buffer = zeros.clone();
        for position in (0..size).step_by(FILL_SIZE) {
            let part = &mut buffer[..(size - position).min(FILL_SIZE as u64) as usize];
            if source.read_exact_at(part, position).is_err() {
                let positions = (position..).step_by(SECTOR_SIZE);
                for (sector, at) in part.chunks_mut(SECTOR_SIZE).zip(positions) {
                    if let Err(error) = source.read_exact_at(sector, at) {
                        ignore_loss(error)?;
                        sector.fill(0);
                    }
                }
            }
            if *part != zeros[..part.len()] {
                target.write_all_at(part, position)?;
            }
        }
        target.set_len(size)?;
        target.sync_all()
    }

    /// Adds a segment from a shard or from another entry. Its shared files come from `shared` if that has them.
    fn add_segment(
        &mut self,
        [source, shared]: [&Path; 2],
        segment: Segment,
        files: &BTreeSet<u64>,
    ) -> io::Result<()> {
        let files = files.iter().flat_map(|it| [Name::Shared(*it), Name::Table(*it)]);
        for name in files.map(shared_path) {
            let from = if exists(&shared.join(&name))? { shared } else { source };
            self.link(&from.join(&name), name.as_ref())?;
        }
        let own = shared_path(Name::Segment(segment));
        let names = [shared_path(Name::Map(segment)), own.clone() + LINK_SUFFIX, own];
        names.iter().try_for_each(|it| self.link(&source.join(it), it.as_ref()))
    }
}

impl Directory {
    /// Durably adds an entry to the shard's own, whole or not at all.
    fn set_aside(
        &self,
        label: &str,
        fill: impl FnOnce(&mut Entry<'_>) -> io::Result<()>,
    ) -> Result<PathBuf, DiskError> {
        self.set_aside_in(&self.path.join(SET_ASIDE_DIRECTORY), label, fill)
    }

    /// The same in the directory `home`, whose parent must exist.
    fn set_aside_in(
        &self,
        home: &Path,
        label: &str,
        fill: impl FnOnce(&mut Entry<'_>) -> io::Result<()>,
    ) -> Result<PathBuf, DiskError> {
        static FILLING: Mutex<()> = Mutex::new(());
        let _alone = FILLING.lock().expect("a panic ends the process");
        let parent = home.parent().expect("it is in a directory");
        let mut entry = Entry {
            shard: self,
            path: home.join(format!("{label}.new")),
            made: BTreeSet::from([parent.to_owned()]),
        };
        // The node still has everything that an unfinished entry holds.
        let _ = fs::remove_dir_all(&entry.path);
        let mut paths = (clock::date().0..).map(|time| home.join(format!("{time}-{label}")));
        let path = paths.find(|it| !it.exists()).expect("few are used");
        let sync = |directory: &Path| File::open(directory)?.sync_all();
        let result = fill(&mut entry)
            .and_then(|()| entry.made.iter().try_for_each(|it| sync(it)))
            .and_then(|()| fs::rename(&entry.path, &path))
            .and_then(|()| sync(home));
        if result.is_err() {
            let _ = fs::remove_dir_all(&entry.path);
        }
        result.map(|()| path).map_err(failed(home))
    }

    /// Sets a segment aside. Call it before these spans are cancelled. They are not all if a table or the map is lost.
    pub(super) fn set_aside_segment(
        &self,
        segment: Segment,
        spans: &[Span],
    ) -> Result<PathBuf, DiskError> {
        let mut files = shared_files(&self.path)?;
        let newest = files.iter().chain(spans.iter().map(|it| &it.file)).max();
        let next_file = newest.map_or(0, |it| it.saturating_add(1));
        files.retain(|it| Owners::of(&self.path, *it).include(segment));
        files.extend(spans.iter().map(|it| it.file));
        let fill = |entry: &mut Entry<'_>| {
            entry.add_segment([&self.path; 2].map(AsRef::as_ref), segment, &files)?;
            let file = entry.create(NEXT_FILE_NAME.as_ref())?;
            file.write_all_at(next_file.to_string().as_bytes(), 0)?;
            file.sync_all()
        };
        self.set_aside(&segment_label(segment), fill)
    }

    /// Sets a pack aside, unless it is missing. `name` is relative to the shard's directory.
    pub(super) fn set_aside_pack(&self, name: &str) -> Result<(), DiskError> {
        let path = self.path.join(name);
        if exists(&path).map_err(unreadable(&path))? {
            self.set_aside(name_of(&path), |entry| entry.link(&path, name.as_ref()))?;
        }
        Ok(())
    }

    /// Moves a `.lost` file of an earlier release into an entry.
    pub(super) fn set_aside_lost(&self, (group, number): Segment) -> Result<(), DiskError> {
        let names = ["", LINK_SUFFIX].map(|it| {
            [format!(".lost{it}"), it.into()].map(|it| relative_path(group, number, &it))
        });
        self.set_aside(&segment_label((group, number)), |entry| {
            names.iter().try_for_each(|[old, new]| entry.link(&self.path.join(old), new.as_ref()))
        })?;
        names.iter().try_for_each(|[old, _]| self.unlink(old))
    }

    /// The segments for which an operator has put files back since their entries were [marked](mark_set_aside): into
    /// an entry, or among the shard's shared files. The latter get an entry first, because the node may delete them.
    ///
    /// # Errors
    /// `Io`.
    pub fn returned_segments(&self) -> Result<BTreeSet<Segment>, DiskError> {
        self.keep_returned(&shared_files(&self.path)?)?;
        let find = || {
            let mut segments = BTreeSet::new();
            for (segment, entry) in segment_entries(&self.path)? {
                let marked_at = evidence::metadata(&entry)?.and_then(|it| it.modified().ok());
                let mut is_changed = false;
                walk(&entry, &mut |it| is_changed |= it.modified().ok() > marked_at)?;
                segments.extend(is_changed.then_some(segment));
            }
            Ok(segments)
        };
        find().map_err(unreadable(&self.path.join(SET_ASIDE_DIRECTORY)))
    }

    /// Call it before a shared file loses any bytes. An operator may have put it back while the node ran.
    pub(super) fn keep_if_returned(&self, file: u64) -> Result<(), DiskError> {
        self.keep_returned(&BTreeSet::from([file]))
    }

    /// Repeats each entry that lacks one of these shared files or its table, although it may hold the segment's blocks.
    fn keep_returned(&self, files: &BTreeSet<u64>) -> Result<(), DiskError> {
        let home = self.path.join(SET_ASIDE_DIRECTORY);
        let entries = segment_entries(&self.path).map_err(unreadable(&home))?;
        if entries.is_empty() {
            return Ok(());
        }
        let owners = Vec::from_iter(files.iter().map(|it| (*it, Owners::of(&self.path, *it))));
        for (segment, entry) in &entries {
            let next_file = next_file_of(entry).map_err(unreadable(entry))?;
            let own_entries = entries.iter().filter(|(of, _)| of == segment);
            let own_entries = Vec::from_iter(own_entries.map(|(_, path)| path));
            let is_new =
                |name| is_in_no_entry(&self.path, name, &own_entries).map_err(unreadable(&home));
            let mut returned = Vec::new();
            for (file, owners) in &owners {
                let may_have_blocks = *file < next_file && owners.include(*segment);
                if may_have_blocks && (is_new(Name::Shared(*file))? || is_new(Name::Table(*file))?)
                {
                    returned.push(*file);
                }
            }
            if returned.is_empty() {
                continue;
            }
            let mut files = shared_files(entry)?;
            files.extend(&returned);
            let new = self.set_aside(&segment_label(*segment), |new| {
                new.add_segment([entry, &self.path], *segment, &files)?;
                new.link(&entry.join(NEXT_FILE_NAME), NEXT_FILE_NAME.as_ref())
            })?;
            let _ = File::open(new).and_then(|it| it.set_modified(SystemTime::UNIX_EPOCH));
            // Without its table, the node could never free the file.
            for table in returned.iter().map(|it| shared_path(Name::Table(*it))) {
                let _ = fs::hard_link(entry.join(&table), self.path.join(&table));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
