use super::*;
use crate::disk::Access;
use crate::ring::{IoBackend, Ring, RingOptions};

/// Opens a segment, creating it if needed.
fn made(files: &mut Files, ring: &mut Ring, group: GroupId, number: u32) -> File {
    let open = files.segment_to_write(group, number).expect("no fault");
    if let Some(file) = open {
        return file;
    }
    files.store_together(SegmentWrite {
        write: SegmentWriteId(1),
        group,
        number,
        position: 0,
        buffer: Bytes::from(vec![1; 4096]),
        file: None,
    });
    files.store_next();
    let mut completions = Vec::new();
    loop {
        if let Some(mut stored) = files.take_stored() {
            stored.synced.expect("there is room");
            let write = stored.writes.pop().expect("the file was requested");
            assert_eq!((write.group, write.number), (group, number));
            return write.result.expect("there is room");
        }
        let wait = std::time::Duration::from_secs(10);
        let count = ring.submit_and_wait(Some(wait), &mut completions);
        assert!(count.is_ok_and(|count| count > 0), "the loop is woken");
    }
}

/// Files with a limit of three open segments.
fn files(directory: &Arc<Directory>, ring: &Ring) -> Files {
    let files = Files::start(Arc::clone(directory), Vec::new(), WriteMode::Plain, ring.waker());
    let mut files = files.expect("there is room");
    files.open_max = 3;
    files
}

#[test]
fn only_idle_files_are_evicted_oldest_first() {
    let dir = tempfile::tempdir().expect("a directory");
    let access = Access::BufferedForDevelopmentOnly;
    let directory = Arc::new(Directory::open(dir.path(), access).expect("it is there"));
    let mut ring = Ring::with_backend(&RingOptions::default(), IoBackend::Auto).expect("a ring");
    let mut files = files(&directory, &ring);
    let group = GroupId(1);
    // The least recently used segment is still in use by an operation.
    let active = made(&mut files, &mut ring, group, 0);
    for number in 1..6 {
        drop(made(&mut files, &mut ring, GroupId(2), number));
    }
    let begun = std::time::Instant::now();
    let again = made(&mut files, &mut ring, group, 0);
    assert!(begun.elapsed().as_secs() < 1, "the process does not block on its own lock");
    assert!(active.is_shared() && again.is_shared());
    let open: Vec<_> = files.segments.keys().copied().collect();
    assert_eq!(open, [(group, 0), (GroupId(2), 4), (GroupId(2), 5)]);
    drop((active, again));
    let source = |number| Source::Segment { group: GroupId(2), number };
    drop(files.source(source(4)).expect("it is open"));
    drop(files.source(source(1)).expect("it opens again"));
    let open: Vec<_> = files.segments.keys().copied().collect();
    assert_eq!(open, [(group, 0), (GroupId(2), 1), (GroupId(2), 4)]);
    // Deleted segments close at once, and a second deletion queues. Reopening one would block
    // on a remaining reader.
    let read_on = files.source(source(1)).expect("it is open");
    files.remove_segments(GroupId(2), 3);
    let begun = std::time::Instant::now();
    assert!(matches!(files.source(source(1)), Err(DiskError::Missing { .. })));
    assert!(begun.elapsed().as_secs() < 1, "the process does not block on its own lock");
    drop(read_on);
    files.remove_segments(GroupId(2), 5);
    files.remove_segments(group, 1);
    let open: Vec<_> = files.segments.keys().copied().collect();
    assert!(open.is_empty());
    let begun = std::time::Instant::now();
    while files.is_removing {
        files.on_removed(Nanos(0)).expect("no fault");
        assert!(begun.elapsed().as_secs() < 10, "they are deleted");
    }
    assert_eq!(files.directory.segments(GroupId(2)).unwrap(), [5]);
    assert!(files.directory.segments(group).unwrap().is_empty());
}

#[test]
fn an_unopenable_file_is_not_reported_as_missing() {
    let dir = tempfile::tempdir().expect("a directory");
    let access = Access::BufferedForDevelopmentOnly;
    let directory = Arc::new(Directory::open(dir.path(), access).expect("it is there"));
    let ring = Ring::with_backend(&RingOptions::default(), IoBackend::Auto).expect("a ring");
    let mut files = files(&directory, &ring);
    let (group, number) = (GroupId(1), 0);
    let source = Source::Segment { group, number };
    let errno = |files: &mut Files| files.read(source, 0, 4096).expect_err("no file").errno;
    assert_eq!(errno(&mut files), libc::ENOENT);
    let path = directory.segment_path(group, number);
    std::fs::create_dir_all(path).expect("there is room");
    assert_ne!(errno(&mut files), libc::ENOENT);
}

#[test]
fn a_segment_that_is_replaced_is_opened_once() {
    let dir = tempfile::tempdir().expect("a directory");
    let access = Access::BufferedForDevelopmentOnly;
    let directory = Arc::new(Directory::open(dir.path(), access).expect("it is there"));
    let mut ring = Ring::with_backend(&RingOptions::default(), IoBackend::Auto).expect("a ring");
    let mut files = files(&directory, &ring);
    let (group, number) = (GroupId(1), 0);
    let old = made(&mut files, &mut ring, group, number);
    let source = Source::Segment { group, number };
    for is_seen_early in [false, true] {
        directory.mend_segment(group, number, 0, &[7; 4096]).expect("there is room");
        if is_seen_early {
            files.segments.clear();
        }
        files.rebuild(RebuildRequest {
            group,
            number,
            step: RebuildStep::Replace { write: SegmentWriteId(1), keeps_old: false },
        });
        let mut completions = Vec::new();
        let wait = std::time::Duration::from_secs(10);
        let count = ring.submit_and_wait(Some(wait), &mut completions);
        assert!(count.is_ok_and(|count| count > 0), "the loop is woken");
        // The file has been replaced, but the result has not been taken.
        let early = files.source(source).expect("it is there");
        let done = files.take_rebuilt().expect("it is done");
        done.result.expect("there is room");
        let begun = std::time::Instant::now();
        let next = files.source(source).expect("it is there");
        assert!(begun.elapsed().as_secs() < 1, "the process does not block on its own lock");
        assert!(directory.is_segment(group, number, &next));
        assert_eq!(directory.is_segment(group, number, &early), is_seen_early);
    }
    drop(old);
}

#[test]
fn only_deleted_and_replaced_segments_are_detached_and_those_stay_open() {
    let dir = tempfile::tempdir().expect("a directory");
    let access = Access::BufferedForDevelopmentOnly;
    let directory = Arc::new(Directory::open(dir.path(), access).expect("it is there"));
    let mut ring = Ring::with_backend(&RingOptions::default(), IoBackend::Auto).expect("a ring");
    let mut files = files(&directory, &ring);
    let group = GroupId(1);
    for number in 0..3 {
        drop(made(&mut files, &mut ring, group, number));
    }
    let path = |number| directory.segment_path(group, number);
    std::fs::remove_file(path(0)).unwrap();
    std::fs::copy(path(1), path(9)).unwrap();
    std::fs::rename(path(9), path(1)).unwrap();
    // A second name, as a backup makes, changes nothing.
    std::fs::hard_link(path(2), path(8)).unwrap();
    let mut report = ringwood_core::shard::FileReport::default();
    files.add_detached(&mut report);
    let detached = Vec::from_iter(report.detached_segments.iter().map(|(segment, _)| *segment));
    assert_eq!(detached, [(group, 0), (group, 1)]);
    assert_eq!(report.damaged, []);
    while files.close_oldest() {}
    assert_eq!(Vec::from_iter(files.segments.keys().copied()), detached);
}
