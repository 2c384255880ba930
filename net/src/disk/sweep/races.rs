//! Interrupts a sweep between its system calls with the shard's changes to the same files. Each scenario has
//! two interruptions, and runs with every pair of positions for them.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use ringwood_core::id::GroupId;
use ringwood_core::limits::{JOURNAL_FILE_COUNT, SECTOR_SIZE};
use ringwood_core::log::segment::link::ExtentMap;

use self::Change::{Delete, KeepAsLost, Link, Rebuild, ReplaceJournal};
use crate::disk::segments::relative_path;
use crate::disk::{Access, Directory, LINK_SUFFIX, journal_name};

/// Group `n` has the `n`th part of the journal file. Parts share sectors, and no group has the last.
const PART_SIZE: usize = 33_008;
const PART_COUNT: usize = 4;

/// The effects on the directory, without the syncs.
#[derive(Clone, Copy, Debug)]
enum Change {
    /// Creates a group's segment, with its part of the file that is in the journal's first slot.
    Link(u32),
    Delete(u32),
    ReplaceJournal,
    /// Renames a plain segment over a linked one.
    Rebuild(u32),
    /// Keeps the journal file of a rebuilt segment under another name.
    KeepAsLost(u32),
}

struct Run {
    home: PathBuf,
    /// The names of journal files, and the parts that must be intact in each.
    needed: BTreeMap<PathBuf, Vec<u32>>,
    call_count: usize,
    interruptions: [(usize, &'static [Change]); 2],
}

thread_local! {
    static RUN: RefCell<Option<Run>> = const { RefCell::new(None) };
}

/// Called by a sweep before its system calls.
pub(super) fn interrupt() {
    RUN.with_borrow_mut(|run| {
        let Some(run) = run else { return };
        // The process could also die here.
        run.check();
        for (at, changes) in run.interruptions {
            if at == run.call_count {
                changes.iter().for_each(|change| run.apply(*change));
            }
        }
        run.call_count += 1;
    });
}

fn replace(path: &Path, bytes: &[u8]) {
    let _ = std::fs::remove_file(path);
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(path, bytes).unwrap();
}

impl Run {
    fn apply(&mut self, change: Change) {
        let path = |group, suffix| self.home.join(relative_path(GroupId(group), 0, suffix));
        let journal = self.home.join(journal_name(0));
        match change {
            Link(group) => {
                let (mut map, size) = (ExtentMap::default(), PART_SIZE as u64);
                assert!(map.push(u64::from(group) * size, size));
                let head = vec![9; 4 * SECTOR_SIZE];
                let map = map.encode(head.len() as u32).unwrap();
                replace(&path(group, ""), &[head, map].concat());
                std::fs::hard_link(journal, path(group, LINK_SUFFIX)).unwrap();
                self.needed.insert(path(group, LINK_SUFFIX), vec![group]);
            }
            Delete(group) => {
                std::fs::remove_file(path(group, LINK_SUFFIX)).unwrap();
                std::fs::remove_file(path(group, "")).unwrap();
                self.needed.remove(&path(group, LINK_SUFFIX));
            }
            ReplaceJournal => {
                replace(&journal, &vec![1; PART_COUNT * PART_SIZE]);
                let parts = (0..PART_COUNT as u32).collect();
                self.needed.insert(journal, parts);
            }
            Rebuild(group) => replace(&path(group, ""), &[9; SECTOR_SIZE]),
            KeepAsLost(group) => {
                let (link, lost) = (path(group, LINK_SUFFIX), path(group, ".lost.journal"));
                std::fs::rename(&link, &lost).unwrap();
                self.needed.remove(&link);
                self.needed.insert(lost, vec![group]);
            }
        }
    }

    fn check(&self) {
        for (path, parts) in &self.needed {
            let is_whole = parts.iter().all(|part| is_intact(path, *part));
            assert!(is_whole, "{path:?} after {:?}", self.interruptions);
        }
    }
}

fn is_intact(path: &Path, part: u32) -> bool {
    let (file, mut bytes) = (std::fs::File::open(path).unwrap(), vec![0; PART_SIZE]);
    let position = u64::from(part) * PART_SIZE as u64;
    file.read_exact_at(&mut bytes, position).unwrap();
    bytes == [1; PART_SIZE]
}

/// Returns the number of the sweep's calls, and whether it freed the unused part of group 0's file.
fn sweep(before: &[Change], interruptions: [(usize, &'static [Change]); 2]) -> (usize, bool) {
    let home = tempfile::tempdir().unwrap();
    let directory = Directory::open(home.path(), Access::BufferedForDevelopmentOnly).unwrap();
    let mut run =
        Run { home: home.path().into(), needed: BTreeMap::new(), call_count: 0, interruptions };
    (1..JOURNAL_FILE_COUNT).for_each(|slot| replace(&run.home.join(journal_name(slot)), &[]));
    run.apply(ReplaceJournal);
    before.iter().for_each(|change| run.apply(*change));
    RUN.set(Some(run));
    directory.sweep();
    let run = RUN.take().unwrap();
    run.check();
    let link = run.home.join(relative_path(GroupId(0), 0, LINK_SUFFIX));
    (run.call_count, !is_intact(&link, PART_COUNT as u32 - 1))
}

#[test]
fn no_order_of_changes_makes_a_sweep_free_needed_blocks() {
    let (open, closed) = (&[Link(0), Link(1)], &[Link(0), Link(1), ReplaceJournal]);
    let scenarios: [(&[Change], &[Change], &[Change]); 5] = [
        // A failed link is repeated.
        (open, &[Delete(1)], &[Link(1)]),
        // The file gets a name that the sweep has not listed.
        (open, &[Link(2)], &[ReplaceJournal]),
        // It also loses a listed one, which then refers to another file.
        (open, &[Link(2), Delete(1), ReplaceJournal], &[Link(1)]),
        (open, &[Delete(1)], &[Link(1), Link(2), ReplaceJournal]),
        (closed, &[Rebuild(1)], &[KeepAsLost(1)]),
    ];
    let (call_count, has_freed) = sweep(closed, [(0, &[]); 2]);
    assert!(has_freed);
    for (before, first, second) in scenarios {
        for first_at in 0..call_count {
            for second_at in first_at..=call_count {
                sweep(before, [(first_at, first), (second_at, second)]);
            }
        }
    }
}
