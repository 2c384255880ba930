//! Tests against a real temporary directory.

use std::panic::{AssertUnwindSafe, catch_unwind};

use ringwood_core::id::GroupId;
use ringwood_core::shard::SegmentWriteId;
use ringwood_testing::skip;

use super::*;
use crate::ring::{IoBackend, Outcome, Ring, RingOptions, Token, WriteMode};

const FILE_SIZE: u64 = 2 << 20;

/// A temporary directory, removed on drop.
struct TempDir(PathBuf);

impl TempDir {
    fn new(name: &str) -> Self {
        let number = crate::clock::random_u64();
        Self(std::env::temp_dir().join(format!("ringwood-{name}-{number:016x}")))
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

/// Opens a directory with direct I/O, or buffered if the file system lacks it.
fn directory(temp: &TempDir) -> Directory {
    match Directory::create(&temp.0, Access::Direct) {
        Err(error @ (DiskError::NotDirect { .. } | DiskError::Volatile { .. })) => {
            println!("buffered only: {error}");
            Directory::create(&temp.0, Access::BufferedForDevelopmentOnly).unwrap()
        }
        other => other.unwrap(),
    }
}

#[test]
fn opening_creates_nothing() {
    let temp = TempDir::new("missing");
    let refused = Directory::open(&temp.0, Access::default());
    assert!(matches!(refused, Err(DiskError::Missing { .. })), "{refused:?}");
    assert!(!temp.0.exists());
    let directory = directory(&temp);
    assert!(matches!(directory.open_journal(1, FILE_SIZE), Err(DiskError::Missing { .. })));
    assert!(matches!(directory.open_segment(GroupId(1), 0), Err(DiskError::Missing { .. })));
    assert!(matches!(directory.read_small("identity", 10), Err(DiskError::Missing { .. })));
}

#[test]
fn a_locked_directory_is_refused_with_the_holders_pid() {
    let temp = TempDir::new("lock");
    let first = directory(&temp);
    let child = first.child("shard-0").unwrap();
    for first in [Some(first), None] {
        let refused = Directory::open(&temp.0, child.access());
        let Err(DiskError::Locked { holder, .. }) = refused else { panic!("{refused:?}") };
        assert_eq!(holder, Some(std::process::id()));
        drop(first);
    }
    drop(child);
    Directory::open(&temp.0, Access::BufferedForDevelopmentOnly).unwrap();
}

#[test]
fn tmpfs_is_refused_without_buffered_io() {
    let path = Path::new("/dev/shm").join(format!("ringwood-{:x}", crate::clock::random_u64()));
    let temp = TempDir(path);
    match Directory::create(&temp.0, Access::Direct) {
        Err(DiskError::Volatile { kind: "tmpfs", .. }) => {}
        other => return skip(format!("needs a tmpfs at /dev/shm: {other:?}")),
    }
    assert_eq!(std::fs::read_dir(&temp.0).unwrap().count(), 0, "nothing was changed");
    let directory = Directory::open(&temp.0, Access::BufferedForDevelopmentOnly).unwrap();
    directory.create_journal(1, FILE_SIZE).unwrap();
    directory.calibrate().unwrap();
}

#[test]
fn journal_files_are_created_once_and_partial_ones_are_replaced() {
    let temp = TempDir::new("journal");
    let directory = directory(&temp);
    // A partly filled file, as a power failure would leave it.
    std::fs::write(temp.0.join("journal-1.new"), vec![9; 1000]).unwrap();
    directory.create_journal(2, FILE_SIZE).unwrap();
    let files = directory.open_journal(2, FILE_SIZE).unwrap();
    for file in &files {
        assert_eq!(size(file).unwrap(), FILE_SIZE);
        let bytes = read(file, FILE_SIZE - 8192, 16384).unwrap();
        assert!(bytes.len() == 8192 && bytes.iter().all(|byte| *byte == 0));
        // The file is not sparse.
        let blocks = rustix::fs::fstat(file).unwrap().st_blocks;
        assert!(u64::try_from(blocks).unwrap() * 512 >= FILE_SIZE);
    }
    assert!(!temp.0.join("journal-1.new").exists());
    std::fs::write(temp.0.join("journal-0"), vec![7; 4096]).unwrap();
    for refused in [
        directory.create_journal(2, FILE_SIZE).unwrap_err(),
        directory.open_journal(2, FILE_SIZE).unwrap_err(),
    ] {
        assert!(matches!(refused, DiskError::Size { found: 4096, expected: FILE_SIZE, .. }));
    }
    assert_eq!(std::fs::read(temp.0.join("journal-0")).unwrap(), vec![7; 4096]);
}

#[test]
fn direct_writes_are_visible_to_ring_and_blocking_reads() {
    let temp = TempDir::new("direct");
    let directory = directory(&temp);
    if directory.access() != Access::Direct {
        return skip("needs a disk with direct I/O");
    }
    directory.create_journal(1, FILE_SIZE).unwrap();
    let file = directory.open_journal(1, FILE_SIZE).unwrap().remove(0);
    assert!(file.is_direct());
    let mut ring = Ring::with_backend(&RingOptions::default(), IoBackend::Auto).unwrap();
    let mut run = AlignedBuffer::zeroed(1 << 20);
    crate::clock::fill_random(run.as_mut_slice());
    let run = run.into_bytes(1 << 20);
    for mode in [WriteMode::Plain, WriteMode::Durable, WriteMode::DurableBySync] {
        let pieces = [run.slice(..4096), run.slice(4096..65536), run.slice(65536..)];
        ring.write(Token(1), &file, 8192, pieces, mode);
        ring.read(Token(2), &file, 0, 4096);
        let mut completions = Vec::new();
        while ring.in_flight() > 0 {
            ring.submit_and_wait(None, &mut completions).unwrap();
        }
        assert!(completions.iter().all(|completion| completion.result.is_ok()));
        assert_eq!(read(&file, 8192, 1 << 20).unwrap(), run);
        ring.read(Token(3), &file, 8192 + 4096, 100_000);
        completions.clear();
        ring.submit_and_wait(None, &mut completions).unwrap();
        let Ok(Outcome::Read(bytes)) = &completions[0].result else { panic!("{completions:?}") };
        assert_eq!(*bytes, run[4096..104_096]);
    }
}

#[test]
fn an_unaligned_direct_write_panics() {
    let temp = TempDir::new("unaligned");
    let directory = directory(&temp);
    if directory.access() != Access::Direct {
        return skip("needs a disk with direct I/O");
    }
    directory.create_journal(1, FILE_SIZE).unwrap();
    let file = directory.open_journal(1, FILE_SIZE).unwrap().remove(0);
    let mut ring = Ring::with_backend(&RingOptions::default(), IoBackend::Auto).unwrap();
    let short = [Bytes::from_static(b"short")];
    let write = AssertUnwindSafe(|| ring.write(Token(1), &file, 0, short, WriteMode::Plain));
    let panic = catch_unwind(write).unwrap_err();
    assert_eq!(panic.downcast_ref(), Some(&"a direct write is aligned"));
}

/// A sector for a segment that is not open.
fn sector(group: u32, number: u32, position: u64) -> SegmentWrite {
    SegmentWrite {
        write: SegmentWriteId(1),
        group: GroupId(group),
        number,
        position,
        buffer: AlignedBuffer::zeroed(4096).into_bytes(4096),
        file: None,
    }
}

/// Writes one sector to each segment in a batch, and returns their sizes.
fn store(directory: &Directory, segments: &[(u32, u32)], position: u64) -> Vec<u64> {
    let writes = segments.iter();
    let writes = writes.map(|(group, number)| sector(*group, *number, position));
    let stored = directory.store_together(writes.collect());
    stored.synced.unwrap();
    let sizes = stored.writes.into_iter().map(|write| size(&write.result.unwrap()));
    sizes.map(Result::unwrap).collect()
}

#[test]
fn segments_are_found_again_in_order() {
    let temp = TempDir::new("segments");
    let directory = directory(&temp);
    assert!(directory.segments(GroupId(3)).unwrap().is_empty());
    assert_eq!(store(&directory, &[(3, 12), (3, 0), (3, 1), (0, 5)], 0), [4096; 4]);
    std::fs::write(temp.0.join("log-3/segment-x"), b"not ours").unwrap();
    assert_eq!(directory.groups().unwrap(), [GroupId(0), GroupId(3)]);
    assert_eq!(directory.segments(GroupId(3)).unwrap(), [0, 1, 12]);
    assert!(temp.0.join("log-3/segment-00000012").exists());
    // An existing segment is not truncated.
    assert_eq!(store(&directory, &[(3, 12)], 4096), [8192]);
    for _ in 0..2 {
        directory.remove_segments(GroupId(3), 12).unwrap();
        assert_eq!(directory.segments(GroupId(3)).unwrap(), [12]);
    }
    assert!(temp.0.join("log-3/segment-x").exists());
    directory.remove_segments(GroupId(9), 4).unwrap();
    assert_eq!(directory.segments(GroupId(0)).unwrap(), [5]);
}

#[test]
fn a_failed_write_does_not_fail_its_batch() {
    let temp = TempDir::new("together");
    let directory = directory(&temp);
    // Enough that they share a sync.
    let segments: Vec<(u32, u32)> = (0..80).map(|group| (group, 0)).collect();
    assert_eq!(store(&directory, &segments, 0), [4096; 80]);
    directory.sync_names().unwrap();
    std::fs::write(temp.0.join("log-99"), b"no directory").unwrap();
    let writes = [7, 99, 8].map(|group| sector(group, 0, 4096));
    let stored = directory.store_together(writes.into());
    stored.synced.unwrap();
    let failed: Vec<bool> = stored.writes.iter().map(|write| write.result.is_err()).collect();
    assert_eq!(failed, [false, true, false]);
}

#[test]
fn a_truncated_persist_record_is_recreated() {
    let temp = TempDir::new("persist");
    let directory = directory(&temp);
    let path = temp.0.join(PERSIST_FILE);
    for cut in [None, Some(0), Some(4096)] {
        if let Some(size) = cut {
            let file = std::fs::OpenOptions::new().write(true).open(&path).unwrap();
            file.set_len(size).unwrap();
        }
        drop(directory.open_persist().unwrap());
        let size = std::fs::metadata(&path).unwrap().len();
        assert_eq!(size, PERSIST_FILE_SIZE as u64);
    }
}

#[test]
fn a_small_file_is_replaced_atomically() {
    let temp = TempDir::new("small");
    let directory = directory(&temp);
    directory.replace_small("identity", b"first and longer").unwrap();
    directory.replace_small("identity", b"second").unwrap();
    assert_eq!(directory.read_small("identity", 6).unwrap(), b"second");
    let refused = directory.read_small("identity", 5);
    assert!(matches!(refused, Err(DiskError::Size { .. })), "{refused:?}");
}

#[test]
fn calibration_chooses_by_measurement_and_leaves_no_file() {
    let temp = TempDir::new("calibration");
    let directory = directory(&temp);
    let calibration = directory.calibrate().unwrap();
    println!("{calibration}");
    let is_clearly_quicker = calibration.by_sync_median.0 * 5 <= calibration.durable_median.0 * 4;
    assert_eq!(calibration.mode == WriteMode::DurableBySync, is_clearly_quicker);
    assert!(calibration.durable_median.0 > 0);
    assert!(!temp.0.join("calibration").exists());
    let space = directory.space().unwrap();
    assert!(space.free_size > 0 && space.free_size <= space.total_size);
}
