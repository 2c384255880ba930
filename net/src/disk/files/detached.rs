//! Finds the open files that were deleted or replaced. The node reads and writes them without an error, and a restart
//! would not find them.

use std::os::fd::AsFd;
use std::path::Path;

use ringwood_core::shard::FileReport;

use super::Files;
use crate::disk::segments::relative_path;
use crate::disk::{LINK_SUFFIX, PINS_FILE, journal_name};

/// Whether a start would open this file at this path.
fn is_at(path: &Path, file: impl AsFd) -> bool {
    match (rustix::fs::stat(path), rustix::fs::fstat(file)) {
        (Ok(named), Ok(open)) => (named.st_dev, named.st_ino) == (open.st_dev, open.st_ino),
        _ => false,
    }
}

impl Files {
    /// The result of a finished check, with the detached files. Only this thread knows which files the node itself is
    /// replacing.
    pub(crate) fn take_checked(&mut self) -> Option<Option<FileReport>> {
        let mut report = self.checker.take()?;
        if let Some(report) = &mut report {
            self.add_detached(report);
        }
        Some(report)
    }

    pub(super) fn add_detached(&mut self, report: &mut FileReport) {
        let root = self.directory.path();
        let mut open_files = vec![(PINS_FILE.to_owned(), &self.pins)];
        for (slot, file) in (0..).zip(&self.journal) {
            if !self.sharer.is_replacing(slot) {
                open_files.push((journal_name(slot), file));
            }
        }
        for (name, file) in open_files {
            let is_reported = report.damaged.iter().any(|(damaged, _)| *damaged == name);
            if !is_reported && !is_at(&root.join(&name), file) {
                report.damaged.push((name, false));
            }
        }
        // A rebuild would write into the detached directory, whose journal is reported above.
        if !is_at(root, &self.directory.fd) {
            return;
        }
        for (&(group, number), segment) in &mut self.segments {
            let link = segment.file.link().map(|link| (LINK_SUFFIX, &link.file));
            for (suffix, file) in [("", &segment.file)].into_iter().chain(link) {
                let name = relative_path(group, number, suffix);
                if !is_at(&root.join(&name), file) {
                    segment.is_detached = true;
                    report.detached_segments.push(((group, number), name));
                }
            }
        }
    }
}
