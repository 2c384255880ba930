use std::sync::Arc;

use ringwood_core::limits::JOURNAL_FILE_SIZE;
use ringwood_core::log::segment::link::ExtentMap;
use ringwood_core::shared::WriteDisk;
use tempfile::TempDir;

use super::*;
use crate::disk::Access;
use crate::disk::evidence::faults::fail_each_read;

const SEGMENT: Segment = (GroupId(1), 0);
const CONTENT: [u8; SECTOR_SIZE] = [7; SECTOR_SIZE];

struct Shard {
    directory: Directory,
    dir: TempDir,
}

impl Shard {
    /// A segment with a span in each of these shared files.
    fn new(files: &[u64]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let directory = Directory::open(dir.path(), Access::BufferedForDevelopmentOnly).unwrap();
        let shard = Self { directory, dir };
        shard.write(&shared_path(Name::Segment(SEGMENT)), &CONTENT);
        files.iter().for_each(|file| shard.add_shared(*file));
        shard
    }

    fn write(&self, name: &str, bytes: &[u8]) {
        let path = self.dir.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }

    fn add_shared(&self, file: u64) {
        let mut map = ExtentMap::at(file * SECTOR_SIZE as u64);
        assert!(map.push(0, SECTOR_SIZE as u64));
        let spans = vec![Span { segment: SEGMENT, file, map: Arc::new(map) }];
        let table = SpanList { next_file: file + 1, spans };
        self.write(&shared_path(Name::Table(file)), &table.encode());
        self.write(&shared_path(Name::Shared(file)), &CONTENT);
    }

    fn entries(&self) -> BTreeSet<PathBuf> {
        list(&self.dir.path().join(SET_ASIDE_DIRECTORY)).unwrap()
    }

    /// Whether the shard or an entry has this shared file, whole.
    fn has_intact(&self, file: u64) -> bool {
        let mut places = self.entries().into_iter().chain([self.dir.path().to_owned()]);
        let name = shared_path(Name::Shared(file));
        places.any(|place| fs::read(place.join(&name)).is_ok_and(|bytes| bytes == CONTENT))
    }
}

/// File 1 is put back after the segment was set aside, and file 3 has later blocks.
fn with_returned_file() -> Shard {
    let shard = Shard::new(&[2]);
    shard.directory.set_aside_segment(SEGMENT, &[]).unwrap();
    shard.add_shared(1);
    shard.add_shared(3);
    shard
}

#[test]
fn no_failed_read_deletes_or_punches_a_file_that_was_put_back() {
    let delete = |shard: &Shard| drop(shard.directory.shared().delete(Name::Shared(1)));
    let everything = Vec::from_iter(std::iter::once(0..JOURNAL_FILE_SIZE));
    let punch = |shard: &Shard| drop(shard.directory.shared().punch(1, &everything));
    fail_each_read(with_returned_file, delete, |shard| assert!(shard.has_intact(1)));
    fail_each_read(with_returned_file, punch, |shard| assert!(shard.has_intact(1)));
}

#[test]
fn a_later_file_is_deleted_beside_an_entry_and_a_stray_file() {
    let shard = with_returned_file();
    shard.write("set-aside/1-log-1-segment-00000000", b"not an entry");
    shard.directory.shared().delete(Name::Shared(3)).unwrap();
    assert!(!shard.has_intact(3));
}

#[test]
fn an_entry_is_whole_or_absent_whichever_read_fails() {
    let prepare = || {
        let shard = Shard::new(&[1]);
        shard.write("journal-0", &CONTENT);
        shard
    };
    let has_all = |shard: &Shard, names: &[String]| {
        for entry in shard.entries() {
            assert!(names.iter().all(|name| entry.join(name).exists()), "{}", entry.display());
        }
    };
    let of_segment = [Name::Shared(1), Name::Table(1), Name::Segment(SEGMENT)].map(shared_path);
    let of_node = [&of_segment[..], &["journal-0".to_owned()]].concat();
    fail_each_read(
        prepare,
        |shard| drop(shard.directory.set_aside_segment(SEGMENT, &[])),
        |shard| has_all(shard, &of_segment),
    );
    fail_each_read(
        prepare,
        |shard| {
            let home = shard.dir.path().join(SET_ASIDE_DIRECTORY);
            drop(shard.directory.set_aside_node(&home, ("note", "text")));
        },
        |shard| has_all(shard, &of_node),
    );
}
