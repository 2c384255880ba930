//! Frees the parts of linked journal files that no segment needs. Only earlier releases wrote such links.
//!
//! Several logs may have linked one journal file, and it exists until the last of them deletes its segment. A sweep
//! punches holes wherever none of the remaining segments has blocks. It keeps no state, so a crash only
//! delays it. It leaves a file alone unless it has found a segment with a valid map for each of its names.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringwood_core::id::{GroupId, Nanos};
use ringwood_core::limits::JOURNAL_FILE_COUNT;
use ringwood_core::log::segment::link::ExtentMap;
use ringwood_core::shared::holes;
use rustix::fs::{AtFlags, FallocateFlags, OFlags, Stat};
use rustix::io::Errno;

use super::overlay::link::LINK_SUFFIX;
use super::segments::relative_path;
use super::split_read::read_around_errors;
use super::{Directory, DiskError, journal_name};
use crate::clock;
use crate::ring::{File, Waker};
use crate::threading::Worker;

#[cfg(test)]
mod races;

/// The shortest pause between sweeps. Logs with the same retention delete a file's names at about the
/// same time, and it then needs no holes.
const PAUSE_MIN: Nanos = Nanos::from_millis(1_000);

/// The pause is at least this many times as long as the part of a sweep that freed nothing.
const PAUSE_FACTOR: u64 = 50;

/// The files that one sweep shrinks. A stopping node waits for it.
const FILE_COUNT_MAX: usize = 64;

/// A smaller hole is not worth the extent that it adds to the file.
const HOLE_SIZE_MIN: u64 = 16 << 10;

/// A former journal file.
#[derive(Debug, Default)]
struct Linked {
    segments: Vec<(GroupId, u32)>,
    allocated_size: u64,
    /// The size of the segments' holes, which is about that of their blocks in this file.
    needed_size: u64,
}

#[derive(Debug)]
struct Swept {
    has_links: bool,
    /// Another sweep must follow.
    is_partial: bool,
    /// The time taken, except by the files that shrank.
    search_time: Nanos,
}

/// Runs sweeps on a worker thread: at the start, and after changes.
#[derive(Debug)]
pub(super) struct Sweeper {
    worker: Worker<(), Swept>,
    is_due: bool,
    /// False if the last sweep found no linked segment.
    has_links: bool,
    paused_until: Nanos,
}

impl Sweeper {
    pub(super) fn start(directory: Arc<Directory>, waker: Waker) -> std::io::Result<Self> {
        Ok(Self {
            worker: Worker::start("sweeps", 1, waker, move |()| directory.sweep())?,
            is_due: true,
            has_links: true,
            paused_until: Nanos(0),
        })
    }

    /// A linked file has left the journal.
    pub(super) fn on_replaced(&mut self) {
        self.is_due = true;
    }

    /// Segments were deleted or rebuilt.
    pub(super) fn on_deleted(&mut self) {
        self.is_due |= self.has_links;
    }

    pub(super) fn advance(&mut self, now: Nanos) {
        if let Some(swept) = self.worker.take() {
            self.has_links = swept.has_links;
            self.is_due |= swept.is_partial;
            let pause = Nanos(PAUSE_FACTOR * swept.search_time.0);
            self.paused_until = now.after(pause.max(PAUSE_MIN));
        }
        if self.is_due && self.paused_until <= now && self.worker.pending_count() == 0 {
            (self.is_due, self.has_links) = (false, true);
            self.worker.submit(());
        }
    }
}

impl Directory {
    /// Errors cost only space, so they stop nothing. A lack of resources is retried.
    fn sweep(&self) -> Swept {
        let since = |started: Nanos| Nanos(clock::now().0.saturating_sub(started.0));
        let started = clock::now();
        let listed = self.linked_files();
        let is_transient = |error: &DiskError| error.shortage().is_some();
        let mut swept = Swept {
            has_links: !listed.as_ref().is_ok_and(BTreeMap::is_empty),
            is_partial: listed.as_ref().is_err_and(is_transient),
            search_time: since(started),
        };
        // Headers, padding and the sectors that neighbouring blocks share cannot be freed.
        let is_wasteful = |file: &Linked| file.allocated_size > file.needed_size / 4 * 5;
        let mut shrunk_count = 0;
        let files = listed.into_iter().flat_map(BTreeMap::into_values);
        for file in files.filter(is_wasteful) {
            if shrunk_count == FILE_COUNT_MAX {
                swept.is_partial = true;
                break;
            }
            let started = clock::now();
            let size = self.shrink(&file.segments);
            swept.is_partial |= size.as_ref().is_err_and(is_transient);
            match size.is_ok_and(|size| size < file.allocated_size) {
                true => shrunk_count += 1,
                false => swept.search_time.0 += since(started).0,
            }
        }
        swept
    }

    /// The files that segments have linked, by device and inode.
    fn linked_files(&self) -> Result<BTreeMap<(u64, u64), Linked>, DiskError> {
        let mut files: BTreeMap<_, Linked> = BTreeMap::new();
        for group in self.groups()? {
            for number in self.segments_with(group, LINK_SUFFIX)? {
                let stat = |suffix| self.stat(&relative_path(group, number, suffix));
                if let (Ok(link), Ok(segment)) = (stat(LINK_SUFFIX), stat("")) {
                    let file = files.entry(identity(&link)).or_default();
                    file.segments.push((group, number));
                    file.allocated_size = allocated_size(&link);
                    file.needed_size +=
                        (segment.st_size as u64).saturating_sub(allocated_size(&segment));
                }
            }
        }
        Ok(files)
    }

    /// Frees what these segments do not need of their journal file, unless it has any other name. Returns the
    /// file's allocated size.
    fn shrink(&self, segments: &[(GroupId, u32)]) -> Result<u64, DiskError> {
        let link_name =
            |&(group, number): &(GroupId, u32)| relative_path(group, number, LINK_SUFFIX);
        let name = link_name(&segments[0]);
        let path = self.path.join(&name);
        let failed = || DiskError::io("freeing unused parts of", &path);
        let flags = OFlags::WRONLY | OFlags::NONBLOCK;
        may_be_interrupted();
        let file = self.open_at(&name, flags).map_err(failed())?;
        let stat = || {
            may_be_interrupted();
            rustix::fs::fstat(&file).map_err(failed())
        };
        let before = stat()?;
        let is_name = |name: String| self.stat(&name).map(|it| identity(&it) == identity(&before));
        // The order matters. A file that has left the journal gets no new names, so the segments that have
        // one at the end had it when the names were counted, and when their maps were read.
        for slot in 0..JOURNAL_FILE_COUNT {
            if is_name(journal_name(slot))? {
                return Ok(allocated_size(&before));
            }
        }
        let mut is_known = usize::try_from(stat()?.st_nlink) == Ok(segments.len());
        let mut needed = Vec::new();
        for segment in segments {
            let map = self.read_map(*segment)?;
            is_known &= map.is_some() && is_name(link_name(segment))?;
            needed.extend(map.iter().flat_map(ExtentMap::sources));
        }
        for hole in holes(needed, HOLE_SIZE_MIN).into_iter().filter(|_| is_known) {
            let mode = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            may_be_interrupted();
            rustix::fs::fallocate(&file, mode, hole.start, hole.end - hole.start)
                .map_err(failed())?;
        }
        Ok(allocated_size(&stat()?))
    }

    /// Reads a segment's map without the file's lock, which the shard may hold.
    fn read_map(&self, (group, number): (GroupId, u32)) -> Result<Option<ExtentMap>, DiskError> {
        let name = relative_path(group, number, "");
        may_be_interrupted();
        let opened = self.open_at(&name, OFlags::RDONLY | OFlags::NONBLOCK | self.access.flags());
        let file = File::from(opened.map_err(DiskError::io("opening", &self.path.join(name)))?);
        let read = |position, size| read_around_errors(&file, position, size).unwrap_or_default();
        Ok(ExtentMap::find(read))
    }

    fn stat(&self, name: &str) -> Result<Stat, DiskError> {
        let failed =
            |errno: Errno| DiskError::io("reading metadata of", &self.path.join(name))(errno);
        may_be_interrupted();
        rustix::fs::statat(&self.fd, name, AtFlags::empty()).map_err(failed)
    }
}

/// Marks a point at which a test changes the files, as the shard's other threads can.
fn may_be_interrupted() {
    #[cfg(test)]
    races::interrupt();
}

fn identity(stat: &Stat) -> (u64, u64) {
    (stat.st_dev, stat.st_ino)
}

fn allocated_size(stat: &Stat) -> u64 {
    512 * stat.st_blocks as u64
}

#[cfg(test)]
mod tests {
    use ringwood_core::limits::SECTOR_SIZE;

    use super::*;
    use crate::disk::{Access, read};

    const HEAD_SIZE: usize = 4 * SECTOR_SIZE;

    /// The part of the journal file that holds blocks.
    const USED_SIZE: usize = 6 << 20;

    /// Links segment 0 of a group to the first journal file, as release 0.1.4 did.
    fn link_segment(directory: &Directory, group: GroupId, map: &ExtentMap) {
        let path = directory.segment_path(group, 0);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        let head = [vec![9; HEAD_SIZE], map.encode(HEAD_SIZE as u32).unwrap()].concat();
        std::fs::write(&path, head).unwrap();
        let size = (HEAD_SIZE as u64 + map.size()).next_multiple_of(SECTOR_SIZE as u64);
        let file = std::fs::File::options().write(true).open(&path).unwrap();
        file.set_len(size).unwrap();
        let link = format!("{}{LINK_SUFFIX}", path.display());
        std::fs::hard_link(directory.path().join(journal_name(0)), link).unwrap();
    }

    /// A journal whose first file three logs have linked. It is still in its slot.
    struct Fixture {
        directory: Directory,
        /// The blocks of groups 0 to 2.
        blocks: [Vec<u8>; 3],
        home: tempfile::TempDir,
    }

    impl Fixture {
        fn new(seed: u64) -> Self {
            let home = tempfile::tempdir().unwrap();
            let directory =
                Directory::open(home.path(), Access::BufferedForDevelopmentOnly).unwrap();
            let journal: Vec<u8> = (1..=251).collect::<Vec<u8>>().repeat(USED_SIZE / 251);
            for slot in 0..JOURNAL_FILE_COUNT {
                let bytes = if slot == 0 { &journal[..] } else { &[] };
                std::fs::write(home.path().join(journal_name(slot)), bytes).unwrap();
            }
            let mut state = seed;
            let mut below = |limit: usize| {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                (state >> 33) as usize % limit
            };
            let (mut maps, mut blocks) = <([ExtentMap; 3], [Vec<u8>; 3])>::default();
            let mut at = 0;
            for log in (0..3).cycle() {
                let size = 16 * (1 + below(16_000));
                let Some(block) = journal.get(at..at + size) else {
                    break;
                };
                assert!(maps[log].push(at as u64, size as u64));
                blocks[log].extend(block);
                at += size + 16 * below(2) * below(300);
            }
            for (group, map) in (0..).map(GroupId).zip(maps) {
                link_segment(&directory, group, &map);
            }
            Self { directory, blocks, home }
        }

        fn delete(&self, group: u32) {
            self.directory.remove_segments(GroupId(group), 1).unwrap();
        }

        /// Sweeps, checks the blocks of the groups from `first` on, and returns the file's allocated size.
        fn sweep(&self, first: u32) -> usize {
            assert!(!self.directory.sweep().is_partial);
            for (group, blocks) in (0..).zip(&self.blocks).skip(first as usize) {
                let file = self.directory.open_segment(GroupId(group), 0).unwrap();
                assert!(read(&file, HEAD_SIZE as u64, blocks.len()).unwrap() == blocks[..]);
            }
            let name = relative_path(GroupId(2), 0, LINK_SUFFIX);
            allocated_size(&self.directory.stat(&name).unwrap()) as usize
        }
    }

    #[test]
    fn a_deleted_segment_frees_its_part_of_a_shared_file() {
        for seed in 0..4 {
            let fixture = Fixture::new(seed);
            fixture.directory.replace_journal(0).unwrap();
            for group in 0..2 {
                let before = fixture.sweep(group);
                fixture.delete(group);
                let freed = before - fixture.sweep(group + 1);
                let size = fixture.blocks[group as usize].len();
                assert!(freed > size / 10 * 9, "seed {seed}: {freed} of {size}");
            }
        }
    }

    #[test]
    fn a_file_stays_whole_while_any_of_its_names_is_unexplained() {
        let fixture = Fixture::new(0);
        let whole = fixture.sweep(0);
        fixture.delete(0);
        assert_eq!(fixture.sweep(1), whole, "the journal has it");

        let backup = fixture.home.path().join("backup");
        std::fs::hard_link(fixture.home.path().join(journal_name(0)), &backup).unwrap();
        fixture.directory.replace_journal(0).unwrap();
        assert_eq!(fixture.sweep(1), whole, "a backup has it");
        std::fs::remove_file(backup).unwrap();

        let segment = fixture.directory.segment_path(GroupId(1), 0);
        let intact = std::fs::read(&segment).unwrap();
        std::fs::write(&segment, []).unwrap();
        assert_eq!(fixture.sweep(2), whole, "a map is lost");
        std::fs::remove_file(&segment).unwrap();
        assert_eq!(fixture.sweep(2), whole, "a segment is lost");

        std::fs::write(&segment, intact).unwrap();
        assert!(fixture.sweep(1) < whole);
    }
}
