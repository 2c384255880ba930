use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng};

use ringwood_core::pack::format::DATA_AT;
use ringwood_core::topology::CATALOG;

use super::*;
use crate::disk::Access;
use crate::disk::file_read::FileRead;
use crate::disk::file_read::tests::finish;
use crate::disk::overlay::Overlay;

const SECTOR: usize = 4096;

/// The group of a test's log. Group 0 is the catalog, which is never packed.
fn log(number: u32) -> GroupId {
    // Multiples of a Fibonacci number are first merged after almost a whole interval.
    GroupId(4181 * (1 + number))
}

/// Packs, and what each segment must read as.
struct Model {
    directory: Directory,
    packs: Packs,
    expected: BTreeMap<Segment, Vec<u8>>,
}

impl Model {
    /// Segments of one sector each.
    fn new(path: &Path, count: u32) -> Self {
        let directory = Directory::open(path, Access::BufferedForDevelopmentOnly).unwrap();
        let mut model =
            Self { packs: Packs::open(&directory).unwrap(), directory, expected: BTreeMap::new() };
        model.store((0..count).map(|group| (group, 0, vec![1; SECTOR])));
        model
    }

    fn store(&mut self, writes: impl Iterator<Item = (u32, usize, Vec<u8>)>) {
        let write = |(group, position, bytes): (u32, usize, Vec<u8>)| {
            let expected = self.expected.entry((log(group), 0)).or_default();
            expected.truncate(position);
            expected.extend(&bytes);
            PackWrite {
                write: SegmentWriteId(0),
                segment: (log(group), 0),
                position: position as u64,
                buffer: bytes.into(),
            }
        };
        let writes: Vec<_> = writes.map(write).collect();
        self.packs.store(&self.directory, &writes).unwrap();
    }

    fn end(&self, group: u32) -> usize {
        self.expected[&(log(group), 0)].len()
    }

    fn append(&mut self, groups: Range<u32>, byte: u8) {
        let writes = groups.map(|group| (group, self.end(group), vec![byte; SECTOR]));
        self.store(writes.collect::<Vec<_>>().into_iter());
    }

    fn restart(&mut self) {
        self.packs = Packs::open(&self.directory).unwrap();
    }

    fn read(&self, segment: Segment, at: usize, size: usize) -> Bytes {
        let file = self.directory.open_segment(segment.0, segment.1).unwrap();
        let own = || crate::disk::read(&file, at as u64, size);
        let bytes = self.packs.read(segment, (at as u64, size), own).unwrap();
        let read = FileRead::new(Overlay::new(file.clone(), Some(segment)), at as u64, size);
        assert!(finish(read, &self.packs).slices.concat() == bytes);
        bytes
    }

    fn check(&self, from_end: usize) {
        for (segment, expected) in &self.expected {
            let at = expected.len().saturating_sub(from_end);
            let found = self.read(*segment, at, expected.len() - at);
            assert!(found == expected[at..], "{segment:?}");
        }
    }

    fn file_size(&self, group: u32) -> usize {
        let path = self.directory.segment_path(log(group), 0);
        std::fs::metadata(path).unwrap().len() as usize
    }

    fn pack_paths(&self) -> Vec<std::path::PathBuf> {
        let entries = std::fs::read_dir(self.directory.path().join(PACKS_DIRECTORY)).unwrap();
        let mut paths: Vec<_> = entries.map(|entry| entry.unwrap().path()).collect();
        paths.retain(|path| !path.to_string_lossy().contains("spare-"));
        paths.sort();
        paths
    }
}

#[test]
fn small_writes_share_one_file_until_they_add_up() {
    let dir = tempfile::tempdir().unwrap();
    let mut model = Model::new(dir.path(), 32);
    for round in 1..16 {
        model.append(0..32, round);
        assert_eq!(model.pack_paths().len(), usize::from(round));
    }
    assert!((0..32).all(|group| model.file_size(group) == SECTOR));
    (16..32).for_each(|round| model.append(0..32, round));
    assert!((0..32).all(|group| model.file_size(group) > 16 * SECTOR));
    assert!(model.pack_paths().len() < 17);
    model.check(usize::MAX);
}

#[test]
fn reads_match_a_model_through_overwrites_merges_and_restarts() {
    for seed in 0..6 {
        let mut rng = SplitMix64::seed_from_u64(seed);
        let mut below = |bound: usize| rng.next_u32() as usize % bound;
        let dir = tempfile::tempdir().unwrap();
        let mut model = Model::new(dir.path(), 4);
        let mut last = [SECTOR; 4];
        for round in 2..60 {
            let mut writes = Vec::new();
            for (group, last) in (0..).zip(&mut last[..1 + below(4)]) {
                // After a crash, the last write is repeated with other data.
                if below(5) > 0 {
                    *last = model.end(group);
                }
                let size = SECTOR * [1, 1, 2, 5, 1, 1, 2, 20][below(8)];
                let mut bytes = vec![round; size - below(SECTOR + 1)];
                bytes.resize(size, 0);
                writes.push((group, *last, bytes));
            }
            model.store(writes.into_iter());
            match below(8) {
                0 | 1 => model.restart(),
                2 => model.packs.unpack(&model.directory, (log(0), 0)).unwrap(),
                _ => {}
            }
            model.check(1 + below(200_000));
        }
    }
}

#[test]
fn a_replaced_segment_does_not_get_its_old_writes_back() {
    let dir = tempfile::tempdir().unwrap();
    let mut model = Model::new(dir.path(), 2);
    model.append(0..2, 2);
    let segment = (log(0), 0);
    model.packs.unpack(&model.directory, segment).unwrap();
    assert_eq!(model.file_size(0), 2 * SECTOR);
    let rebuilt = vec![9; 3 * SECTOR];
    std::fs::write(model.directory.segment_path(log(0), 0), &rebuilt).unwrap();
    model.expected.insert(segment, rebuilt);
    model.restart();
    model.check(usize::MAX);
}

#[test]
fn packs_are_deleted_with_their_last_segment() {
    let dir = tempfile::tempdir().unwrap();
    let mut model = Model::new(dir.path(), 2);
    (2..5).for_each(|round| model.append(0..2, round));
    for (group, count) in [(0, 3), (1, 0)] {
        assert!(model.packs.forget(log(group), 1));
        model.store([].into_iter());
        assert_eq!(model.pack_paths().len(), count);
    }
}

#[test]
fn a_read_survives_the_merge_and_deletion_of_its_packs() {
    let dir = tempfile::tempdir().unwrap();
    let mut model = Model::new(dir.path(), 1);
    (2..8).for_each(|round| model.append(0..1, round));
    let segment = (log(0), 0);
    let file = model.directory.open_segment(log(0), 0).unwrap();
    let mut read = FileRead::new(Overlay::new(file, Some(segment)), 0, model.end(0));
    assert!(read.advance(&model.packs).unwrap().is_none());
    let packs = model.pack_paths();
    model.packs.unpack(&model.directory, segment).unwrap();
    // The next batch deletes what the merge has emptied.
    model.store([].into_iter());
    assert!(packs.iter().all(|pack| !pack.exists()));
    assert!(finish(read, &model.packs).slices.concat() == model.expected[&segment]);
}

#[test]
fn only_a_fetch_reads_a_pack_through_the_page_cache() {
    let dir = tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
    let mut model = Model::new(dir.path(), 1);
    model.append(0..1, 2);
    drop(model.directory);
    let directory = Directory::open(dir.path(), Access::Direct).unwrap();
    for is_for_fetch in [false, true] {
        let mut overlay =
            Overlay::new(directory.open_segment(log(0), 0).unwrap(), Some((log(0), 0)));
        overlay.is_for_fetch = is_for_fetch;
        let mut read = FileRead::new(overlay, SECTOR as u64, SECTOR);
        assert!(read.advance(&model.packs).unwrap().is_none());
        assert_eq!(read.request(0).unwrap().0.is_direct(), !is_for_fetch);
        assert!(finish(read, &model.packs).slices.concat() == [2; SECTOR]);
    }
}

#[test]
fn a_new_pack_overwrites_a_deleted_one_unless_that_is_being_read() {
    for is_reading in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let mut model = Model::new(dir.path(), 2);
        model.append(0..1, 2);
        (3..7).for_each(|round| model.append(1..2, round));
        let (segment, first) = ((log(0), 0), model.pack_paths().remove(0));
        // It keeps the inode's number from being used again.
        let old = std::fs::File::open(first).unwrap();
        let file = model.directory.open_segment(log(0), 0).unwrap();
        let mut read = FileRead::new(Overlay::new(file, Some(segment)), 0, model.end(0));
        assert!(!is_reading || read.advance(&model.packs).unwrap().is_none());
        model.packs.unpack(&model.directory, segment).unwrap();
        (7..9).for_each(|round| model.append(1..2, round));
        let new = model.pack_paths().pop().unwrap().metadata().unwrap();
        assert_eq!(new.ino() == old.metadata().unwrap().ino(), !is_reading);
        assert!(finish(read, &model.packs).slices.concat() == model.expected[&segment]);
        model.restart();
        model.check(usize::MAX);
    }
}

#[test]
fn a_missing_or_short_pack_reads_as_zeros() {
    let dir = tempfile::tempdir().unwrap();
    let mut model = Model::new(dir.path(), 1);
    (2..6).for_each(|round| model.append(0..1, round));
    let packs = model.pack_paths();
    std::fs::remove_file(&packs[0]).unwrap();
    let short = std::fs::File::options().write(true).open(&packs[1]);
    short.unwrap().set_len(DATA_AT as u64).unwrap();
    model.expected.first_entry().unwrap().get_mut()[SECTOR..3 * SECTOR].fill(0);
    model.check(usize::MAX);
}

#[test]
fn the_catalog_is_never_packed() {
    let dir = tempfile::tempdir().unwrap();
    let model = Model::new(dir.path(), 0);
    for position in [0, SECTOR as u64] {
        let write = PackWrite {
            write: SegmentWriteId(0),
            segment: (CATALOG, 0),
            position,
            buffer: vec![1; SECTOR].into(),
        };
        model.packs.store(&model.directory, &[write]).unwrap();
    }
    assert!(!lock(&model.packs.index).pieces.holds((CATALOG, 0)));
}

#[test]
fn a_quiet_log_does_not_keep_later_packs_for_ever() {
    let dir = tempfile::tempdir().unwrap();
    let mut model = Model::new(dir.path(), 3);
    model.append(0..3, 2);
    model.directory.remove_segments(log(2), 1).unwrap();
    model.expected.remove(&(log(2), 0));
    // A pack without a valid header, which makes the packs too large.
    let path = model.directory.path().join(PACKS_DIRECTORY).join(pack_name(1));
    std::fs::File::create(path).unwrap().set_len(1 << 30).unwrap();
    model.restart();
    model.append(1..2, 3);
    assert_eq!((model.file_size(0), model.pack_paths().len()), (2 * SECTOR, 1));
    assert!(model.directory.segments(log(2)).unwrap().is_empty());
    model.restart();
    model.check(usize::MAX);
}

#[test]
fn one_corrupt_header_loses_nothing_and_a_lost_pack_only_its_own_writes() {
    let dir = tempfile::tempdir().unwrap();
    let mut model = Model::new(dir.path(), 1);
    (2..5).for_each(|round| model.append(0..1, round));
    let path = &model.pack_paths()[1];
    let mut pack = std::fs::read(path).unwrap();
    for copy in 0..2 {
        pack[copy * DATA_AT / 2 + 20] ^= 1;
        std::fs::write(path, &pack).unwrap();
        model.restart();
        if copy == 1 {
            model.expected.first_entry().unwrap().get_mut()[2 * SECTOR..3 * SECTOR].fill(0);
        }
        model.check(usize::MAX);
    }
    model.packs.unpack(&model.directory, (log(0), 0)).unwrap();
    model.check(usize::MAX);
}

#[test]
fn only_a_pack_that_cannot_be_read_is_set_aside() {
    // No header is left, the data is cut off, or the pack is whole.
    for size in [Some(8), Some(DATA_AT as u64), None] {
        let dir = tempfile::tempdir().unwrap();
        let mut model = Model::new(dir.path(), 2);
        model.append(0..2, 2);
        let pack = model.pack_paths().remove(0);
        if let Some(size) = size {
            std::fs::File::options().write(true).open(&pack).unwrap().set_len(size).unwrap();
        }
        model.restart();
        for _ in 0..2 {
            let writes = (0..2).map(|group| (group, model.end(group), vec![3; 32 * SECTOR]));
            model.store(writes.collect::<Vec<_>>().into_iter());
        }
        assert!(!pack.exists());
        let entries = crate::disk::evidence::list(&dir.path().join("set-aside")).unwrap();
        let name = pack.strip_prefix(dir.path()).unwrap();
        let kept = entries.first().map(|entry| entry.join(name).metadata().unwrap().len());
        assert_eq!(kept, size);
    }
}

#[test]
fn a_pack_is_set_aside_if_a_segments_file_is_lost_but_not_if_the_segment_is_deleted() {
    for is_deleted in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let mut model = Model::new(dir.path(), 1);
        model.append(0..1, 2);
        let pack = model.pack_paths().remove(0);
        let batch = Batch::evict(&lock(&model.packs.index).pieces);
        if is_deleted {
            model.packs.forget(log(0), 1);
        }
        std::fs::remove_file(model.directory.segment_path(log(0), 0)).unwrap();
        model.packs.run(&model.directory, &mut lock(&model.packs.writer), batch, |_| true).unwrap();
        assert!(!pack.exists());
        assert_eq!(dir.path().join("set-aside").exists(), !is_deleted);
    }
}
