//! The reads on which the deletion of a file depends. Only the file system's answer "no such file" means absence: any
//! other failure is returned, so that the caller keeps the file.

use std::collections::BTreeSet;
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

fn attempt<T>(read: impl FnOnce() -> io::Result<T>) -> io::Result<Option<T>> {
    #[cfg(test)]
    faults::begin_read()?;
    match read() {
        Ok(found) => Ok(Some(found)),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// The paths in a directory, in order. A missing directory has none.
pub(super) fn list(directory: &Path) -> io::Result<BTreeSet<PathBuf>> {
    let paths = attempt(|| fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect())?;
    Ok(paths.unwrap_or_default())
}

/// `None` if the file is missing.
pub(super) fn metadata(path: &Path) -> io::Result<Option<Metadata>> {
    attempt(|| path.metadata())
}

/// `None` if the file is missing.
pub(super) fn read(path: &Path) -> io::Result<Option<Vec<u8>>> {
    attempt(|| fs::read(path))
}

#[cfg(test)]
pub(super) mod faults {
    use std::cell::Cell;
    use std::io;

    thread_local! {
        /// The reads of this thread that succeed before one fails.
        static READ_COUNT: Cell<Option<u32>> = const { Cell::new(None) };
    }

    pub(super) fn begin_read() -> io::Result<()> {
        let count = READ_COUNT.get();
        READ_COUNT.set(count.and_then(|it| it.checked_sub(1)));
        if count == Some(0) { Err(io::Error::from_raw_os_error(libc::EIO)) } else { Ok(()) }
    }

    /// Prepares a state, works on it and checks it: once with each read of the work failing, and then with none.
    pub(in crate::disk) fn fail_each_read<T>(
        prepare: impl Fn() -> T,
        work: impl Fn(&T),
        check: impl Fn(&T),
    ) {
        for count in 0.. {
            let state = prepare();
            READ_COUNT.set(Some(count));
            work(&state);
            let has_failed = READ_COUNT.take().is_none();
            check(&state);
            if !has_failed {
                assert!(count > 0, "the work reads nothing");
                return;
            }
        }
    }
}
