//! Lists and deletes in a directory. `object_store` hides the files `NAME#N` that its unfinished writes leave.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirEntry};
use std::io::{ErrorKind, Result};
use std::path::Path;

/// What another program has deleted meanwhile counts as empty.
fn or_empty<T: Default>(result: Result<T>) -> Result<T> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(T::default()),
        result => result,
    }
}

fn entries(root: &Path, folder: &str) -> Result<Vec<DirEntry>> {
    or_empty(fs::read_dir(root.join(folder)).and_then(Iterator::collect))
}

pub(super) fn list(root: &Path, folder: &str) -> Result<Vec<String>> {
    let names = entries(root, folder)?.into_iter().map(|it| it.file_name());
    Ok(names.filter_map(|it| it.into_string().ok()).collect())
}

pub(super) fn sizes(root: &Path, folder: &str) -> Result<BTreeMap<String, u64>> {
    let mut all = BTreeMap::new();
    for entry in entries(root, folder)? {
        let name = format!("{folder}/{}", entry.file_name().display());
        match or_empty(fs::metadata(entry.path()).map(Some))? {
            Some(it) if it.is_dir() => all.extend(sizes(root, &name)?),
            found => all.extend(found.map(|it| (name, it.len()))),
        }
    }
    Ok(all)
}

/// The deletions are durable, so that a manifest cannot return without its objects.
pub(super) fn delete(root: &Path, names: &[String]) -> Result<()> {
    let mut folders = BTreeSet::new();
    for path in names.iter().map(|it| root.join(it)) {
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
    folders.into_iter().try_for_each(sync)
}
