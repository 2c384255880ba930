//! Has the host check the files that only a start reads: after a start, and with each scrub.

use std::collections::{BTreeMap, BTreeSet};

use super::Repair;
use crate::id::Nanos;
use crate::log::segment::span::{Segment, Span};
use crate::shard::Effect;
use crate::shard::config::node_tag;

/// The pause after a check that has lacked a resource.
const RETRY_DELAY: Nanos = Nanos::from_millis(1_000);

/// When a check runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occasion {
    /// The shard has just opened, and so has read its small files and its journal.
    Start,
    BeforeScrub,
    /// The scrub has found all blocks, although files are damaged.
    AfterScrub,
}

/// See [`Effect::CheckFiles`].
#[derive(Debug)]
pub struct FileCheck {
    pub occasion: Occasion,
    /// The replicas' segments, each with the size that its checkpoint covers.
    pub covered: BTreeMap<Segment, u64>,
    pub node_tag: u32,
    /// A log has no other replica, so no peer would make up for a damaged journal.
    pub has_sole_replica: bool,
}

/// The result of a [`FileCheck`].
#[derive(Debug, Default)]
pub struct FileReport {
    /// The names of the damaged files, and whether the host has repaired each.
    pub damaged: Vec<(String, bool)>,
    /// The spans that are lost, each with the name of its missing file.
    pub lost_spans: Vec<(Span, String)>,
    /// The segments that the host has open although their files were deleted or replaced, each with that file's name.
    pub detached_segments: Vec<(Segment, String)>,
}

#[derive(Debug, Default)]
pub(super) struct Files {
    /// A host that never offers checks is not asked.
    is_offered: bool,
    /// The check that is due or running, and when it is due.
    check: Option<(Occasion, Option<Nanos>)>,
    /// The check that follows it.
    next: Option<Occasion>,
    pub(super) damaged: BTreeSet<String>,
    /// Segments may lack blocks that no read has looked for yet.
    pub(super) is_unverified: bool,
    /// The corruptions that had been found when the last check ended.
    found_count: u64,
    /// A further scrub can repair files, once the segments are rebuilt.
    awaits_rebuilds: bool,
}

impl Files {
    pub(super) fn is_checking(&self) -> bool {
        self.check.is_some()
    }

    pub(super) fn deadline(&self) -> Option<Nanos> {
        self.check?.1
    }

    pub(super) fn alarms(&self) -> impl Iterator<Item = String> {
        let alarm = |name| {
            format!(
                "{name} is damaged, and a restart may lose records; run 'ringwood scrub --wait', and take a backup if this stays"
            )
        };
        self.damaged.iter().map(alarm)
    }
}

impl Repair<'_> {
    pub(crate) fn on_file_checks_offered(&mut self) {
        let files = &mut self.repair.files;
        (files.is_offered, files.is_unverified) = (true, true);
        self.check_files(Occasion::Start);
    }

    pub(super) fn check_files(&mut self, occasion: Occasion) {
        let files = &mut self.repair.files;
        if files.is_checking() {
            files.next = Some(occasion);
        } else if files.is_offered {
            files.check = Some((occasion, Some(self.cx.now)));
            self.cx.deadline = self.cx.now;
        }
    }

    pub(super) fn advance_file_check(&mut self) {
        let (files, groups) = (&mut self.repair.files, &self.replicas.groups);
        if let Some((occasion, due)) = &mut files.check
            && due.take_if(|at| *at <= self.cx.now).is_some()
        {
            let covered = groups.iter().flat_map(|group| {
                let files =
                    (group.segments().first_number()..).map_while(|it| group.segments().file(it));
                files.map(|it| ((group.id(), it.header.segment), it.size))
            });
            let check = FileCheck {
                occasion: *occasion,
                covered: covered.collect(),
                node_tag: node_tag(&self.cx.config),
                has_sole_replica: groups
                    .iter()
                    .any(|it| it.raft().configuration().members().len() == 1),
            };
            self.cx.effects.push(Effect::CheckFiles(Box::new(check)));
        }
        if files.awaits_rebuilds && self.repair.rebuilds.tasks().next().is_none() {
            files.awaits_rebuilds = false;
            self.request_scrub();
        }
    }

    pub(crate) fn on_files_checked(&mut self, report: Option<FileReport>) {
        let (files, now) = (&mut self.repair.files, self.cx.now);
        let (occasion, _) = files.check.take().expect("a check was asked for");
        self.cx.deadline = now;
        let Some(mut report) = report else {
            files.check = Some((occasion, Some(now.after(RETRY_DELAY))));
            return;
        };
        files.check = files.next.take().map(|it| (it, Some(now)));
        for (segment, name) in report.detached_segments {
            if !self.rebuild_detached(segment, &name) {
                report.damaged.push((name, false));
            }
        }
        let files = &mut self.repair.files;
        let (mut known, mut has_news) = (std::mem::take(&mut files.damaged), false);
        for (name, is_repaired) in report.damaged {
            let is_new = !known.remove(&name);
            self.repair.found_count += u64::from(is_new);
            self.repair.repaired_count += u64::from(is_repaired);
            if is_repaired {
                self.cx.notice(format!("{name} was damaged, and is repaired"));
            } else if is_new {
                self.cx.notice(format!("{name} is damaged"));
            }
            has_news |= is_new && !is_repaired;
            files.damaged.extend((!is_repaired).then_some(name));
        }
        self.repair.repaired_count += known.len() as u64;
        files.is_unverified = has_news || files.is_unverified && !files.damaged.is_empty();
        let mut missing = BTreeSet::new();
        for (span, name) in report.lost_spans {
            if let Some(slot) = self.replicas.groups.find(span.segment.0)
                && !self.repair.rebuilds.is_known(slot, span.segment.1)
            {
                if missing.insert(span.file) {
                    self.cx.notice(format!("{name} is missing"));
                }
                self.on_corrupt_segment(slot, span.segment.1, span.range().start);
            }
        }
        self.repair.files.found_count = self.repair.found_count;
        if has_news && occasion != Occasion::BeforeScrub {
            self.request_scrub();
        } else if has_news {
            self.hasten_scrub();
        }
    }

    /// The open file may be the only copy, and a rebuild gives its blocks a name again. Returns false if no rebuild can
    /// be queued now.
    fn rebuild_detached(&mut self, (group, number): Segment, name: &str) -> bool {
        let Some(slot) = self.replicas.groups.find(group) else {
            // The replica is deleted.
            return true;
        };
        if self.repair.rebuilds.is_known(slot, number) {
            return true;
        }
        self.cx.notice(format!("{name} was deleted or replaced while this node had it open"));
        self.on_corrupt_segment(slot, number, 0);
        self.repair.rebuilds.is_known(slot, number)
    }

    /// The scrub has read all blocks.
    pub(super) fn on_blocks_scrubbed(&mut self) {
        let (files, has_rebuilds) =
            (&mut self.repair.files, self.repair.rebuilds.tasks().next().is_some());
        files.is_unverified = false;
        if files.damaged.is_empty() {
            return;
        }
        match !has_rebuilds && files.found_count == self.repair.found_count {
            true => self.check_files(Occasion::AfterScrub),
            false => files.awaits_rebuilds = true,
        }
    }
}
