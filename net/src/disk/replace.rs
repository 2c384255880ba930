//! Puts a rebuilt segment in the place of the damaged one, whose parts in packs and shared files must go first.
//!
//! Copying the spans into the old file would need room for a second segment. Instead, a second name marks the new
//! file as complete before the spans are cancelled, and a start finishes what a crash has interrupted.

use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use ringwood_core::pack::Segment;
use ringwood_core::shared::SharedFiles;
use rustix::fs::{AtFlags, OFlags};

use super::evidence;
use super::overlay::packs::io_error;
use super::segments::{REPLACEMENT, numbers, relative_path};
use super::{
    Directory, DiskError, Packs, log_name, mark_set_aside, open_directory, sync_directory,
    sync_file,
};

/// Suffix of the second name.
const COMPLETE: &str = ".complete";
const RETRY_DELAY: Duration = Duration::from_millis(20);

impl Directory {
    /// Makes a segment's replacement file the segment. With `keeps_old`, the old one is set aside.
    pub fn install_replacement(
        &self,
        (packs, shared): (&Packs, &SharedFiles),
        segment: Segment,
        keeps_old: bool,
    ) -> Result<(), DiskError> {
        packs.unpack(self, segment)?;
        let mut entry = None;
        if keeps_old {
            entry = Some(self.set_aside_segment(segment, &shared.load(&self.shared(), segment)?)?);
        }
        let result = self.swap(shared, segment);
        entry.inspect(|it| mark_set_aside(it));
        result
    }

    fn swap(&self, shared: &SharedFiles, segment: Segment) -> Result<(), DiskError> {
        let marked = self.mark_complete(segment);
        if let Err(error) = marked.and_then(|()| shared.cancel(&mut self.shared(), segment)) {
            // The old file goes on growing, so no start may take the new one.
            return retry(|| self.unmark(segment)).and(Err(error));
        }
        // The old file has holes now, so there is no way back.
        retry(|| self.replace_segment(segment.0, segment.1, false))?;
        retry(|| self.unmark(segment))
    }

    fn mark_complete(&self, segment: Segment) -> Result<(), DiskError> {
        let [new, mark] = [REPLACEMENT, COMPLETE].map(|it| relative_path(segment.0, segment.1, it));
        let (path, log) = (self.path.join(&new), self.child(&log_name(segment.0))?);
        let file = self.open_at(&new, OFlags::RDONLY);
        sync_file(&file.map_err(DiskError::io("opening", &path))?.into(), &path)?;
        self.unlink(&mark)?;
        rustix::fs::linkat(&self.fd, new, &self.fd, mark, AtFlags::empty())
            .map_err(DiskError::io("linking", &path))?;
        sync_directory(&log.fd, &log.path)
    }

    fn unmark(&self, (group, number): Segment) -> Result<(), DiskError> {
        let log = self.child(&log_name(group))?;
        self.unlink(&relative_path(group, number, COMPLETE))?;
        sync_directory(&log.fd, &log.path)
    }

    /// Installs the replacement files that an earlier process has completed.
    pub fn finish_replacements(&self, shared: &SharedFiles) -> Result<(), DiskError> {
        for group in self.groups()? {
            let path = self.path.join(log_name(group));
            let log = match open_directory(&path) {
                Err(DiskError::Missing { .. }) => continue,
                opened => opened?,
            };
            for number in numbers(&log, &path, "segment-", COMPLETE)? {
                let inode = |suffix| {
                    let path = self.path.join(relative_path(group, number, suffix));
                    match evidence::metadata(&path) {
                        Ok(found) => Ok(found.map(|it| it.ino())),
                        Err(error) => {
                            let error = io_error(&error);
                            Err(DiskError::Io { doing: "reading metadata of", path, error })
                        }
                    }
                };
                let replacement = inode(REPLACEMENT)?;
                // Otherwise the file is installed, or an older release has discarded it.
                if replacement.is_some() && replacement == inode(COMPLETE)? {
                    shared.cancel(&mut self.shared(), (group, number))?;
                    self.replace_segment(group, number, false)?;
                }
                self.unmark((group, number))?;
            }
        }
        Ok(())
    }
}

/// Repeats a step for as long as it lacks a resource.
fn retry(step: impl Fn() -> Result<(), DiskError>) -> Result<(), DiskError> {
    loop {
        match step() {
            Err(error) if error.shortage().is_some() => std::thread::sleep(RETRY_DELAY),
            result => return result,
        }
    }
}

#[cfg(test)]
mod tests {
    use ringwood_core::id::GroupId;

    use super::*;
    use crate::disk::evidence::faults::fail_each_read;
    use crate::disk::{Access, SharedReader};

    #[test]
    fn no_failed_read_discards_a_complete_replacement() {
        let group = GroupId(1);
        let prepare = || {
            let dir = tempfile::tempdir().unwrap();
            let directory =
                Directory::open(dir.path(), Access::BufferedForDevelopmentOnly).unwrap();
            directory.mend_segment(group, 0, 0, &[2; 4096]).unwrap();
            directory.mark_complete((group, 0)).unwrap();
            (directory, dir)
        };
        let start = |directory: &Directory| {
            directory.finish_replacements(&SharedReader(directory.path().into()).open()?)?;
            directory.discard_unfinished()
        };
        fail_each_read(
            prepare,
            |(directory, _)| drop(start(directory)),
            |(directory, _)| {
                start(directory).unwrap();
                assert_eq!(std::fs::read(directory.segment_path(group, 0)).unwrap()[0], 2);
            },
        );
    }

    #[test]
    fn a_start_installs_only_a_replacement_that_is_marked_as_complete() {
        let (dir, group) = (tempfile::tempdir().unwrap(), GroupId(1));
        let directory = Directory::open(dir.path(), Access::BufferedForDevelopmentOnly).unwrap();
        let write = |number, byte| directory.mend_segment(group, number, 0, &[byte; 4096]).unwrap();
        for number in 0..3 {
            write(number, 1);
            directory.replace_segment(group, number, false).unwrap();
            write(number, 2);
        }
        for number in [1, 2] {
            directory.mark_complete((group, number)).unwrap();
        }
        // An older release has begun another rebuild.
        directory.discard_mended(group, 2).unwrap();
        write(2, 3);
        let shared = SharedReader(dir.path().into()).open().unwrap();
        directory.finish_replacements(&shared).unwrap();
        directory.discard_unfinished().unwrap();
        let first_byte = |number| std::fs::read(directory.segment_path(group, number)).unwrap()[0];
        assert_eq!([0, 1, 2].map(first_byte), [1, 2, 1]);
        assert_eq!(dir.path().join("log-1").read_dir().unwrap().count(), 3);
    }
}
