//! Sets a whole node aside, in its own directory or elsewhere, once it is clear that there is room.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use super::{Entry, SET_ASIDE_DIRECTORY, entries, name_of, unreadable};
use crate::disk::evidence::{self, list};
use crate::disk::{Directory, DiskError, FILL_SIZE, PACKS_DIRECTORY, SHARED_DIRECTORY};

const NODE_LABEL: &str = "recovery";
/// An entry with only the identity, the catalog and the pins, from which a recovery can be planned again.
const CATALOG_LABEL: &str = "catalog";

/// Room for the entry's first directories and its note.
const BASE_SIZE: u64 = 1 << 20;
/// Room for each file's name, and for the directory that it may need.
const NAME_SIZE: u64 = 4096;

/// Where a node's state is set aside.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum SetAsidePlace {
    /// In the node's own directory.
    #[default]
    DataDirectory,
    /// In a subdirectory of this one, which has the node's name.
    Other(PathBuf),
    /// The operator goes without it.
    Nowhere,
}

/// Why a node's state cannot be set aside.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SetAsideError {
    #[error(
        "no room to set this node's state aside in {}: it needs {} MiB, and {} MiB are free; free that space, \
         name a directory on another disk with --set-aside, or go without the state with --no-set-aside",
        path.display(),
        room.needed_size.div_ceil(1 << 20),
        room.free_size >> 20
    )]
    NoRoom { path: PathBuf, room: Room },
    #[error("cannot set this node's state aside in {}, which is not a directory", path.display())]
    NoDirectory { path: PathBuf },
    #[error(transparent)]
    Disk(#[from] DiskError),
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Room {
    needed_size: u64,
    free_size: u64,
}

/// How a node changes a file.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Change {
    /// It is overwritten, so an entry needs a copy.
    InPlace,
    /// Its durable bytes stay, so an entry can link it.
    None,
}

/// The entries from which a node's earlier catalog can be read, oldest first.
pub(crate) fn set_aside_catalogs(root: &Path) -> Result<Vec<PathBuf>, DiskError> {
    let mut all = entries(root, NODE_LABEL)?;
    all.extend(entries(root, CATALOG_LABEL)?);
    all.sort();
    Ok(all)
}

/// The lasting files and directories in a directory, relative to the node's, with those of the logs last.
fn names_in(root: &Path, directory: &Path) -> io::Result<Vec<PathBuf>> {
    let paths = list(&root.join(directory))?;
    let file_names = paths.iter().filter_map(|path| path.file_name());
    let mut names = Vec::from_iter(file_names.map(|name| directory.join(name)));
    names.retain(|name| {
        let is_temporary = name.extension().is_some_and(|it| it == "new" || it == "next");
        !is_temporary && name_of(name) != "lock" && !name_of(name).starts_with("spare-")
    });
    names.sort_by_key(|name| name_of(name).starts_with("log-"));
    Ok(names)
}

/// Visits the files of a shard's directory, given relative to the node's, and of the shards below it. Worker threads may
/// move blocks meanwhile, but only from packs and shared files into segments. So segments come last.
fn visit_files(
    root: &Path,
    shard: &Path,
    visit: &mut impl FnMut(&Path, Change) -> io::Result<()>,
) -> io::Result<()> {
    let mut directories = Vec::new();
    for name in names_in(root, shard)? {
        match evidence::metadata(&root.join(&name))? {
            Some(found) if found.is_file() => visit(&name, Change::InPlace)?,
            _ => directories.push(name),
        }
    }
    for directory in directories {
        let name = name_of(&directory);
        if name.starts_with("shard-") {
            visit_files(root, &directory, visit)?;
        } else if name.starts_with("log-") || [PACKS_DIRECTORY, SHARED_DIRECTORY].contains(&name) {
            for file in names_in(root, &directory)? {
                visit(&file, Change::None)?;
            }
        }
    }
    Ok(())
}

/// The space that [`Entry::copy`] takes at most. It leaves out the zeros of a journal that has not filled yet.
fn copied_size(path: &Path) -> io::Result<u64> {
    let file = File::open(path)?;
    let size = file.metadata()?.len();
    let zeros = vec![0; FILL_SIZE];
    let mut buffer = zeros.clone();
    let mut copied_size = 0;
    for position in (0..size).step_by(FILL_SIZE) {
        let part = &mut buffer[..(size - position).min(FILL_SIZE as u64) as usize];
        if file.read_exact_at(part, position).is_err() || *part != zeros[..part.len()] {
            copied_size += part.len() as u64;
        }
    }
    Ok(copied_size)
}

/// The room for the state of the node at `root` on the file system of `target`.
fn measure(root: &Path, target: &Path) -> io::Result<Room> {
    let device = target.metadata()?.dev();
    let mut needed_size = BASE_SIZE;
    visit_files(root, "".as_ref(), &mut |name, change| {
        let path = root.join(name);
        needed_size += match evidence::metadata(&path)? {
            None => 0,
            Some(_) if change == Change::InPlace => NAME_SIZE + copied_size(&path)?,
            Some(found) if found.dev() == device => NAME_SIZE,
            Some(found) => NAME_SIZE + 512 * found.blocks(),
        };
        Ok(())
    })?;
    let space = rustix::fs::statvfs(target)?;
    let is_root = rustix::process::geteuid().is_root();
    let block_count = if is_root { space.f_bfree } else { space.f_bavail };
    // Some file systems report no size.
    let free_size = if space.f_blocks == 0 { u64::MAX } else { block_count * space.f_frsize };
    Ok(Room { needed_size, free_size })
}

impl Entry<'_> {
    fn add_note(&mut self, (name, text): (&str, &str)) -> io::Result<()> {
        let file = self.create(name.as_ref())?;
        file.write_all_at(text.as_bytes(), 0)?;
        file.sync_all()
    }
}

impl Directory {
    /// Checks that the state of this node, which has this name, fits in a place. Returns the directory for its entry.
    /// It writes nothing, so a dry run gets the same answer.
    pub(crate) fn plan_set_aside(
        &self,
        place: &SetAsidePlace,
        node_name: &str,
    ) -> Result<Option<PathBuf>, SetAsideError> {
        let home = match place {
            SetAsidePlace::DataDirectory => self.path.join(SET_ASIDE_DIRECTORY),
            SetAsidePlace::Other(path) if path.is_dir() => path.join(node_name),
            SetAsidePlace::Other(path) => {
                return Err(SetAsideError::NoDirectory { path: path.clone() });
            }
            SetAsidePlace::Nowhere => return Ok(None),
        };
        let target = if home.is_dir() { &home } else { home.parent().expect("it was joined") };
        let room = measure(&self.path, target).map_err(unreadable(&self.path))?;
        if room.needed_size > room.free_size {
            return Err(SetAsideError::NoRoom { path: home, room });
        }
        Ok(Some(home))
    }

    /// Sets the whole node aside in `home`, with a further file of this name and text. No shard may run meanwhile.
    pub(crate) fn set_aside_node(
        &self,
        home: &Path,
        note: (&str, &str),
    ) -> Result<PathBuf, DiskError> {
        self.set_aside_in(home, NODE_LABEL, |entry| {
            visit_files(&self.path, "".as_ref(), &mut |name, change| match change {
                Change::InPlace => entry.copy(&self.path.join(name), name),
                Change::None => entry.link(&self.path.join(name), name),
            })?;
            entry.add_note(note)
        })
    }

    /// Sets the small files of the node's directory aside, with a further file of this name and text.
    pub(crate) fn set_aside_catalog(&self, note: (&str, &str)) -> Result<PathBuf, DiskError> {
        self.set_aside(CATALOG_LABEL, |entry| {
            for name in names_in(&self.path, "".as_ref())? {
                let path = self.path.join(&name);
                if path.is_file() && !name_of(&name).starts_with("journal") {
                    entry.copy(&path, &name)?;
                }
            }
            entry.add_note(note)
        })
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn zeros_links_and_temporary_files_need_no_room() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("log-1")).unwrap();
        let data = vec![1; 2 * FILL_SIZE];
        let journal = [&data[..], &vec![0; 3 * FILL_SIZE]].concat();
        fs::write(dir.path().join("journal-0"), journal).unwrap();
        for name in ["journal-0.next", "log-1/segment-00000000"] {
            fs::write(dir.path().join(name), &data).unwrap();
        }
        let room = measure(dir.path(), dir.path()).unwrap();
        assert_eq!(room.needed_size, BASE_SIZE + 2 * NAME_SIZE + data.len() as u64);
    }
}
