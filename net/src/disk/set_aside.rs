//! Keeps what a recovery or an incomplete repair replaces. Only an operator deletes it.
//!
//! Each entry of a shard's `set-aside` directory has the layout of a data directory, so the offline tools read it.
//!
//! | entry | contents |
//! | --- | --- |
//! | `TIME-recovery` | the whole node |
//! | `TIME-log-G-segment-N` | one segment, with its map, and the shared files that may hold its blocks, with their tables |
//!
//! The journal and the files beside it are overwritten in place, so they are copied. All others get hard links: their
//! durable bytes never change, and a file with a second name is neither reused nor punched.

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

use super::segments::relative_path;
use super::{
    Directory, DiskError, FILL_SIZE, LINK_SUFFIX, PACKS_DIRECTORY, SHARED_DIRECTORY, SharedReader,
    shared_path,
};
use crate::clock;

/// The directory of a shard's entries. Those of the whole node are in that of shard 0.
pub const SET_ASIDE_DIRECTORY: &str = "set-aside";

const NODE_LABEL: &str = "recovery";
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

/// The paths in a directory, in order. There are none if it cannot be read.
fn list(directory: &Path) -> BTreeSet<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.map(|it| it.path()).collect()
}

fn name_of(path: &Path) -> &str {
    path.file_name().and_then(|it| it.to_str()).unwrap_or("")
}

fn label_of(entry: &Path) -> &str {
    name_of(entry).split_once('-').map_or("", |it| it.1)
}

/// Calls `visit` for everything below a directory.
fn walk(directory: &Path, visit: &mut impl FnMut(&fs::Metadata)) {
    for path in list(directory) {
        if let Ok(found) = path.symlink_metadata() {
            visit(&found);
            if found.is_dir() {
                walk(&path, visit);
            }
        }
    }
}

fn entries(shard: &Path, label: &str) -> Vec<PathBuf> {
    let all = list(&shard.join(SET_ASIDE_DIRECTORY)).into_iter();
    all.filter(|it| label_of(it) == label).collect()
}

/// The entries that hold a whole node, oldest first.
pub(crate) fn set_aside_nodes(root: &Path) -> Vec<PathBuf> {
    entries(root, NODE_LABEL)
}

/// The entries that hold this segment, oldest first.
#[must_use]
pub fn set_aside_segments(shard: &Path, segment: Segment) -> Vec<PathBuf> {
    entries(shard, &segment_label(segment))
}

fn segment_entries(shard: &Path) -> impl Iterator<Item = (Segment, PathBuf)> + use<> {
    let all = list(&shard.join(SET_ASIDE_DIRECTORY)).into_iter();
    all.filter_map(|entry| {
        let (group, number) = label_of(&entry).strip_prefix("log-")?.split_once("-segment-")?;
        let segment = (GroupId(group.parse().ok()?), number.parse().ok()?);
        Some((segment, entry))
    })
}

/// The segments that a shared file may have blocks of.
enum Owners {
    Listed(Vec<Segment>),
    /// The file's table is lost.
    Any,
}

impl Owners {
    fn of(shard: &Path, file: u64) -> Self {
        let table = fs::read(shard.join(shared_path(Name::Table(file))));
        match table.ok().and_then(|it| SpanList::decode(&it)) {
            Some(list) => Self::Listed(list.spans.iter().map(|it| it.segment).collect()),
            None if shard.join(shared_path(Name::Shared(file))).exists() => Self::Any,
            None => Self::Listed(Vec::new()),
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
        walk(&shard.join(SET_ASIDE_DIRECTORY), &mut |file| {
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
                    if source.read_exact_at(sector, at).is_err() {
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

    /// Adds a shard's directory, given relative to the node's. Worker threads may move blocks meanwhile, but only
    /// from packs and shared files into segments. So segments come last.
    fn add_shard(&mut self, shard: &Path) -> io::Result<()> {
        let root = self.shard.path();
        let names_in = |directory: &Path| -> io::Result<Vec<PathBuf>> {
            let entries = fs::read_dir(root.join(directory))?;
            let mut names = entries
                .map(|it| Ok(directory.join(it?.file_name())))
                .collect::<io::Result<Vec<_>>>()?;
            names.retain(|it| {
                let is_temporary = it.extension().is_some_and(|it| it == "new" || it == "next");
                !is_temporary && name_of(it) != "lock" && !name_of(it).starts_with("spare-")
            });
            names.sort_by_key(|it| (name_of(it).starts_with("log-"), it.clone()));
            Ok(names)
        };
        let (files, others): (Vec<_>, Vec<_>) =
            names_in(shard)?.into_iter().partition(|it| root.join(it).is_file());
        for file in files {
            self.copy(&root.join(&file), &file)?;
        }
        for directory in others {
            let name = name_of(&directory);
            if name.starts_with("shard-") {
                self.add_shard(&directory)?;
            } else if name.starts_with("log-")
                || [PACKS_DIRECTORY, SHARED_DIRECTORY].contains(&name)
            {
                for file in names_in(&directory)? {
                    self.link(&root.join(&file), &file)?;
                }
            }
        }
        Ok(())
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
            let from = [source, shared][usize::from(shared.join(&name).exists())];
            self.link(&from.join(&name), name.as_ref())?;
        }
        let own = shared_path(Name::Segment(segment));
        let names = [shared_path(Name::Map(segment)), own.clone() + LINK_SUFFIX, own];
        names.iter().try_for_each(|it| self.link(&source.join(it), it.as_ref()))
    }
}

impl Directory {
    /// Durably adds an entry, whole or not at all.
    fn set_aside(
        &self,
        label: &str,
        fill: impl FnOnce(&mut Entry<'_>) -> io::Result<()>,
    ) -> Result<PathBuf, DiskError> {
        static FILLING: Mutex<()> = Mutex::new(());
        let _alone = FILLING.lock().expect("a panic ends the process");
        let home = self.path.join(SET_ASIDE_DIRECTORY);
        let mut entry = Entry {
            shard: self,
            path: home.join(format!("{label}.new")),
            made: BTreeSet::from([self.path.clone()]),
        };
        // The node still has everything that an unfinished entry holds.
        let _ = fs::remove_dir_all(&entry.path);
        let mut paths = (clock::date().0..).map(|time| home.join(format!("{time}-{label}")));
        let path = paths.find(|it| !it.exists()).expect("few are used");
        let sync = |directory: &PathBuf| File::open(directory)?.sync_all();
        let result = fill(&mut entry)
            .and_then(|()| entry.made.iter().try_for_each(sync))
            .and_then(|()| fs::rename(&entry.path, &path))
            .and_then(|()| sync(&home));
        if result.is_err() {
            let _ = fs::remove_dir_all(&entry.path);
        }
        result.map(|()| path).map_err(failed(&home))
    }

    /// Sets the whole node aside, with a further file of this name and text. No shard may run meanwhile.
    pub(crate) fn set_aside_node(&self, (name, text): (&str, &str)) -> Result<PathBuf, DiskError> {
        self.set_aside(NODE_LABEL, |entry| {
            entry.add_shard("".as_ref())?;
            let file = entry.create(name.as_ref())?;
            file.write_all_at(text.as_bytes(), 0)?;
            file.sync_all()
        })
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
    #[doc(hidden)]
    pub fn returned_segments(&self) -> Result<BTreeSet<Segment>, DiskError> {
        self.keep_returned(&shared_files(&self.path)?)?;
        let is_changed = |(_, entry): &(Segment, PathBuf)| {
            let marked_at = entry.metadata().and_then(|it| it.modified()).ok();
            let mut is_changed = false;
            walk(entry, &mut |it| is_changed |= it.modified().ok() > marked_at);
            is_changed
        };
        Ok(segment_entries(&self.path).filter(is_changed).map(|it| it.0).collect())
    }

    /// Call it before a shared file loses any bytes. An operator may have put it back while the node ran.
    pub(super) fn keep_if_returned(&self, file: u64) -> Result<(), DiskError> {
        self.keep_returned(&BTreeSet::from([file]))
    }

    /// Repeats each entry that lacks one of these shared files or its table, although it may hold the segment's blocks.
    fn keep_returned(&self, files: &BTreeSet<u64>) -> Result<(), DiskError> {
        let entries = Vec::from_iter(segment_entries(&self.path));
        if entries.is_empty() {
            return Ok(());
        }
        let owners = Vec::from_iter(files.iter().map(|it| (*it, Owners::of(&self.path, *it))));
        for (segment, entry) in &entries {
            let next_file = fs::read_to_string(entry.join(NEXT_FILE_NAME)).ok();
            let next_file = next_file.and_then(|it| it.parse().ok()).unwrap_or(0);
            let is_new = |name: Name| {
                let inode = |it: &Path| Some(it.join(shared_path(name)).metadata().ok()?.ino());
                let mut own_entries = entries.iter().filter(|it| it.0 == *segment);
                inode(&self.path).is_some_and(|own| own_entries.all(|it| inode(&it.1) != Some(own)))
            };
            let is_returned = |(file, owners): &&(u64, Owners)| {
                (*file < next_file && owners.include(*segment))
                    && (is_new(Name::Shared(*file)) || is_new(Name::Table(*file)))
            };
            let returned = Vec::from_iter(owners.iter().filter(is_returned).map(|it| it.0));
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
