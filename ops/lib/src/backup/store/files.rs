//! Lists and deletes in a directory. `object_store` hides the files `NAME#N` that its unfinished writes leave.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirEntry};
use std::io::{ErrorKind, Result};
use std::path::Path;

use super::limit::Idle;

/// What another program has deleted meanwhile counts as empty.
fn or_empty<T: Default>(result: Result<T>) -> Result<T> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(T::default()),
        result => result,
    }
}

fn entries(root: &Path, folder: &str, idle: &Idle) -> Result<Vec<DirEntry>> {
    or_empty(fs::read_dir(root.join(folder)).and_then(|it| it.inspect(|_| idle.reset()).collect()))
}

pub(super) fn list(root: &Path, folder: &str, idle: &Idle) -> Result<Vec<String>> {
    let names = entries(root, folder, idle)?.into_iter().map(|it| it.file_name());
    Ok(names.filter_map(|it| it.into_string().ok()).collect())
}

pub(super) fn sizes(root: &Path, folder: &str, idle: &Idle) -> Result<BTreeMap<String, u64>> {
    let mut all = BTreeMap::new();
    for entry in entries(root, folder, idle)? {
        idle.reset();
        let name = format!("{folder}/{}", entry.file_name().display());
        match or_empty(fs::metadata(entry.path()).map(Some))? {
            Some(it) if it.is_dir() => all.extend(sizes(root, &name, idle)?),
            found => all.extend(found.map(|it| (name, it.len()))),
        }
    }
    Ok(all)
}

/// The deletions are durable, so that a manifest cannot return without its objects.
pub(super) fn delete(root: &Path, names: &[String], idle: &Idle) -> Result<()> {
    let mut folders = BTreeSet::new();
    for path in names.iter().map(|it| root.join(it)) {
        idle.reset();
        let deleted = match path.is_dir() {
            true => fs::remove_dir(&path),
            false => fs::remove_file(&path),
        };
        match deleted {
            Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => {}
            deleted => or_empty(deleted)?,
        }
        folders.insert(path.parent().unwrap_or(root).to_owned());
    }
    let sync = |folder| or_empty(fs::File::open(folder).and_then(|it| it.sync_all()));
    folders.into_iter().inspect(|_| idle.reset()).try_for_each(sync)
}
