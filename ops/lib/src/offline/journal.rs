//! Runs journal recovery read-only, and sorts its findings into damage and notes.

use ringwood_core::id::Lsn;
use ringwood_core::limits::JOURNAL_FILE_SIZE;
use ringwood_core::log::block::BlockHeader;
use ringwood_core::log::offline::{FlushPiece, JournalPieces, What};
use ringwood_core::log::recovery::{Finding, Recovered, RecoveryError};
use ringwood_core::log::ring::Ring;
use ringwood_net::disk::journal_name;

use crate::cli::exit::Failure;

use super::damage::{Damage, describe_fault};
use super::{Directory, has_journal_size, journal_place};

pub struct Journal {
    /// `None` if recovery would fail or there is no journal.
    pub recovered: Option<Recovered>,
    /// Damage to data that was durable.
    pub bad: Vec<Damage>,
    /// Harmless findings, such as writes torn by a crash.
    pub notes: Vec<String>,
}

impl Journal {
    /// Reads a directory's journal as the node's next start would. `tag` marks the node's files.
    pub fn read(directory: &Directory, tag: u32) -> Self {
        let mut journal = Self { recovered: None, bad: Vec::new(), notes: Vec::new() };
        let files = directory.journal_files();
        if files.iter().all(Option::is_none) && !directory.path.join("journal.made").exists() {
            journal.notes.push("no journal: the node has never run".into());
            return journal;
        }
        for (slot, file) in (0..).zip(&files) {
            match file {
                None => {
                    journal.bad.push(Damage::at(journal_name(slot), 0, 0, "the file is missing"))
                }
                Some(file) if !has_journal_size(file) => {
                    let (found, expected) = (file.size, JOURNAL_FILE_SIZE);
                    let what = format!("the file has {found} bytes, expected {expected}");
                    journal.bad.push(Damage::at(journal_name(slot), found.min(expected), 0, what));
                }
                Some(_) => {}
            }
        }
        match directory.recover(tag) {
            Ok(recovered) => {
                let repaired_before = match recovered.is_healed() {
                    true => recovered.opened,
                    false => Lsn(0),
                };
                for finding in &recovered.findings {
                    journal.classify(directory, tag, finding, repaired_before);
                }
                journal.recovered = Some(recovered);
            }
            // Already reported above, in more detail.
            Err(RecoveryError::Unreadable { .. } | RecoveryError::Short { .. })
                if !journal.bad.is_empty() => {}
            Err(error) => journal.bad.extend(describe_error(directory, tag, &error)),
        }
        journal
    }

    /// Whether a node has ever written to this journal. An unreadable journal counts as written.
    pub fn has_run(&self, directory: &Directory) -> Result<bool, Failure> {
        let has_written = match &self.recovered {
            Some(recovered) => recovered.journal.generation() > 0,
            None => !self.bad.is_empty(),
        };
        Ok(has_written || !directory.groups()?.is_empty())
    }

    /// Classifies a finding. Flushes before `repaired_before` were restored by a later start.
    fn classify(
        &mut self,
        directory: &Directory,
        tag: u32,
        finding: &Finding,
        repaired_before: Lsn,
    ) {
        let place = |lsn: Lsn| journal_place(lsn);
        match *finding {
            Finding::Mended { lsn }
            | Finding::VoteCopyLost { lsn }
            | Finding::Salvaged { lsn }
            | Finding::Gap { from: lsn, .. }
                if lsn < repaired_before =>
            {
                let (file, byte) = place(lsn);
                self.notes
                    .push(format!("{file} at {byte}: damaged, but superseded by a later recovery"));
            }
            Finding::Dropped { lsn } => {
                let (file, byte) = place(lsn);
                self.notes.push(format!(
                    "{file} at {byte}: incomplete writes from a crash, never acknowledged"
                ));
            }
            Finding::Skipped { file } => {
                let (file, _) = place(Ring::STANDARD.start_of(file));
                self.notes.push(format!("{file}: partly overwritten, and no longer needed"));
            }
            Finding::Mended { lsn } => {
                let (file, byte) = place(lsn);
                let what = "a flush is damaged, but recoverable from the second copy of its votes";
                self.bad.push(Damage::at(file, byte, 0, what));
            }
            Finding::VoteCopyLost { lsn } => {
                let (file, byte) = place(lsn);
                self.bad.push(Damage::at(
                    file,
                    byte,
                    0,
                    "the second copy of a flush's votes is damaged",
                ));
            }
            Finding::Salvaged { lsn } | Finding::Gap { from: lsn, .. } => {
                let (slot, position) = Ring::STANDARD.locate(lsn);
                let lost = RecoveryError::Damaged { slot, position };
                self.bad.extend(describe_error(directory, tag, &lost));
            }
            Finding::Unreadable { slot, position, count } => {
                let what = format!("{count} sectors are unreadable, including this one");
                self.bad.push(Damage::at(journal_name(slot), position, 0, what));
            }
        }
    }
}

/// Describes a recovery error, with the affected records where they are known.
fn describe_error(directory: &Directory, tag: u32, error: &RecoveryError) -> Vec<Damage> {
    match *error {
        RecoveryError::Damaged { slot, position } => {
            let name = journal_name(slot);
            let file = directory.journal_files().swap_remove(slot as usize);
            let pieces = file.map(|file| {
                JournalPieces::new(Ring::STANDARD, file.size, Some(tag), file.reader())
            });
            let piece =
                pieces.into_iter().flatten().find(|piece| piece.position + piece.size > position);
            match piece.map(|piece| (piece.position, piece.what)) {
                Some((at, What::Flush(flush))) if at == position && flush.error.is_some() => {
                    damaged_items(directory, &name, position, &flush)
                }
                _ => vec![Damage::at(name, position, 0, "a flush that was durable is missing")],
            }
        }
        RecoveryError::Unreadable { slot, position, fault } => {
            vec![Damage::at(journal_name(slot), position, 0, describe_fault(fault))]
        }
        RecoveryError::Short { slot, position } => {
            vec![Damage::at(journal_name(slot), position, 0, "the file is truncated")]
        }
        RecoveryError::Foreign { slot, .. } => {
            vec![Damage::at(journal_name(slot), 0, JOURNAL_FILE_SIZE, "another node's journal")]
        }
        RecoveryError::Contradiction { group, index } => {
            let what = format!("the journal is inconsistent at block {index}");
            vec![Damage::at("journal", 0, 0, what).of(directory.log_name(group))]
        }
        RecoveryError::Full => vec![Damage::at("journal", 0, 0, "the journal is too full to open")],
    }
}

/// The damaged items of a flush. Their headers are unverified but probably right, so they are used.
fn damaged_items(
    directory: &Directory,
    file: &str,
    position: u64,
    flush: &FlushPiece,
) -> Vec<Damage> {
    let mut bad = Vec::new();
    for item in &flush.items {
        let Err((error, group)) = &item.item else {
            continue;
        };
        let byte = position + u64::from(item.offset);
        let mut one = Damage::at(file, byte, item.bytes.len() as u64, error);
        if let Some(group) = group {
            one = one.of(directory.log_name(*group));
        }
        if let Ok(header) = BlockHeader::read(&item.bytes) {
            one = one
                .blocks(Some((header.index, header.index)))
                .offsets(Some((header.first_offset, header.next_offset())));
        }
        bad.push(one);
    }
    if let (Some(error), true) = (&flush.error, bad.is_empty()) {
        bad.push(Damage::at(file, position, u64::from(flush.header.size), error));
    }
    bad
}
