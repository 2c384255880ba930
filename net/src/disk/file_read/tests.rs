use std::path::Path;

use ringwood_core::id::GroupId;
use ringwood_core::pack::Segment;

use super::*;
use crate::disk::{Access, Directory, LINK_SUFFIX};
use crate::ring::{IoBackend, Outcome, Ring, RingOptions, Token};

const SEGMENT: Segment = (GroupId(1), 0);
const HEAD_SIZE: usize = 4 * SECTOR_SIZE;

/// Runs a read to its end. `perform` does the file reads.
fn run(
    mut read: FileRead,
    packs: &Packs,
    mut perform: impl FnMut(&File, u64, usize) -> Result<Bytes, IoError>,
) -> Result<ReadBuffer, IoError> {
    loop {
        // Parts may complete in any order.
        for part in (0..PART_COUNT_MAX).rev() {
            while let Some((file, position, size)) = read.request(part) {
                let result = perform(file, position, size);
                read.on_read(part, result);
            }
        }
        if let Some(result) = read.advance(packs)? {
            return Ok(result);
        }
    }
}

pub(in crate::disk) fn finish(read: FileRead, packs: &Packs) -> ReadBuffer {
    run(read, packs, crate::disk::read_plain).unwrap()
}

/// A linked segment whose blocks lie between those of other logs.
struct Linked {
    directory: Directory,
    packs: Packs,
    /// What it must read as.
    expected: Vec<u8>,
}

impl Linked {
    fn new(path: &Path, access: Access) -> Self {
        let directory = Directory::open(path, access).unwrap();
        let journal: Vec<u8> = (0..4 << 20).map(|at| (at % 251 + 1) as u8).collect();
        let (mut map, mut expected) = (ExtentMap::default(), vec![9; HEAD_SIZE]);
        let mut at = 0;
        for gap in [96, 70_000, 4_000].into_iter().cycle().take(60) {
            at += gap;
            assert!(map.push(at as u64, 30_016));
            expected.extend(&journal[at..][..30_016]);
            at += 30_016;
        }
        let mut own = vec![9; HEAD_SIZE];
        own.extend(map.encode(HEAD_SIZE as u32).unwrap());
        let size = expected.len().next_multiple_of(SECTOR_SIZE);
        for file in [&mut own, &mut expected] {
            file.resize(size, 0);
            file.extend([7; SECTOR_SIZE]);
        }
        let path = directory.segment_path(SEGMENT.0, SEGMENT.1);
        std::fs::create_dir(path.parent().unwrap()).unwrap();
        std::fs::write(&path, own).unwrap();
        let linked = Self { packs: Packs::open(&directory).unwrap(), directory, expected };
        std::fs::write(linked.journal_path(), journal).unwrap();
        linked
    }

    fn journal_path(&self) -> String {
        let path = self.directory.segment_path(SEGMENT.0, SEGMENT.1);
        format!("{}{LINK_SUFFIX}", path.display())
    }

    fn read(&self, position: usize, size: usize) -> FileRead {
        let file = self.directory.open_segment(SEGMENT.0, SEGMENT.1).unwrap();
        FileRead::new(Overlay::new(file, Some(SEGMENT)), position as u64, size)
    }

    fn whole(&self) -> FileRead {
        self.read(0, self.expected.len())
    }
}

#[test]
fn a_linked_segment_is_read_as_slices_of_the_rings_buffers() {
    let dir = tempfile::tempdir_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
    let linked = Linked::new(dir.path(), Access::Direct);
    let mut ring = Ring::with_backend(&RingOptions::default(), IoBackend::Auto).unwrap();
    let end = linked.expected.len();
    for position in (0..end).step_by(37 * SECTOR_SIZE) {
        let mut buffers = Vec::new();
        let read = linked.read(position, 1 << 20);
        let result = run(read, &linked.packs, |file, position, size| {
            let mut done = Vec::new();
            ring.read(Token(1), file, position, size);
            ring.submit_and_wait(None, &mut done).unwrap();
            let Outcome::Read(bytes) = done.remove(0).result? else { panic!("not a read") };
            buffers.push(bytes.clone());
            Ok(bytes)
        });
        let result = result.unwrap();
        let expected = &linked.expected[position..end.min(position + (1 << 20))];
        assert!(result.slices.concat() == expected, "from {position}");
        for slice in &result.slices {
            let holds = |buffer: &Bytes| buffer.as_ptr_range().contains(&slice.as_ptr());
            assert!(buffers.iter().any(holds), "a slice was copied");
        }
        // The large gaps are not read.
        let is_used = |buffer: &&Bytes| {
            result.slices.iter().any(|it| buffer.as_ptr_range().contains(&it.as_ptr()))
        };
        assert!(buffers.iter().filter(is_used).map(Bytes::len).sum::<usize>() < 3 << 19);
    }
}

#[test]
fn a_lost_journal_file_does_not_shorten_a_linked_segment() {
    let dir = tempfile::tempdir().unwrap();
    let mut linked = Linked::new(dir.path(), Access::BufferedForDevelopmentOnly);
    let journal = std::fs::File::options().write(true).open(linked.journal_path());
    journal.unwrap().set_len(96 + 10_000).unwrap();
    let end = linked.expected.len() - SECTOR_SIZE;
    linked.expected[HEAD_SIZE + 10_000..end].fill(0);
    assert!(finish(linked.whole(), &linked.packs).slices.concat() == linked.expected);

    std::fs::remove_file(linked.journal_path()).unwrap();
    let own = std::fs::read(linked.directory.segment_path(SEGMENT.0, SEGMENT.1));
    assert!(finish(linked.whole(), &linked.packs).slices.concat() == own.unwrap());
}

#[test]
fn a_bad_sector_reads_as_zeros_and_a_shortage_does_not() {
    let dir = tempfile::tempdir().unwrap();
    let mut linked = Linked::new(dir.path(), Access::BufferedForDevelopmentOnly);
    let read = |linked: &Linked, error| {
        run(linked.whole(), &linked.packs, |file, position, size| {
            let is_bad = position < 2 * SECTOR && position + size as u64 > SECTOR;
            match file.link().is_none() && is_bad {
                true => Err(error),
                false => crate::disk::read_plain(file, position, size),
            }
        })
    };
    let shortage = read(&linked, IoError::NoMemory);
    assert_eq!(shortage.err(), Some(IoError::NoMemory));
    linked.expected[HEAD_SIZE + SECTOR_SIZE - 96..][..SECTOR_SIZE].fill(0);
    assert!(read(&linked, IoError::Device).unwrap().slices.concat() == linked.expected);
}
