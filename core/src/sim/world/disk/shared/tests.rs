//! Runs random work on shared files, and ends the process after each of its file operations in turn.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::*;
use crate::bugs::{self, Bug};
use crate::id::Nanos;
use crate::log::ring::Ring;
use crate::log::segment::link::ExtentMap;
use crate::shared::{Covered, Findings, Next, Span};
use crate::sim::rng::Rng;

const GROUPS: [GroupId; 3] = [GroupId(1), GroupId(2), GroupId(3)];
const FILE_SIZE: usize = 16 * SECTOR_SIZE;
const PLENTY: u64 = 1 << 40;

/// Stands in for a shard. It knows what its checkpoints cover.
struct Model {
    disk: Disk,
    rng: Rng,
    now: Nanos,
    next_file: u64,
    segments: BTreeMap<Segment, Vec<u8>>,
    loses_checkpoints: bool,
    /// A table or a map is lost, so a file may be declined.
    has_lost_list: bool,
}

impl Model {
    fn new(seed: u64) -> Self {
        let ring = Ring { file_size: FILE_SIZE as u64, ..Ring::STANDARD };
        let mut model = Self {
            disk: Disk::new(&ring),
            rng: Rng::new(seed),
            now: Nanos(0),
            next_file: 0,
            segments: BTreeMap::new(),
            loses_checkpoints: true,
            has_lost_list: false,
        };
        model.restart();
        for group in GROUPS {
            model.append((group, 0)).unwrap();
        }
        model
    }

    fn restart(&mut self) {
        let limit = self.disk.limit;
        self.disk.open_shared();
        self.disk.limit = limit;
        self.disk.shared_files().expect(GROUPS);
        for group in GROUPS {
            let first = self.segments.keys().find(|it| it.0 == group);
            self.disk.remove_segments(group, first.map_or(0, |it| it.1));
        }
    }

    fn active(&self, group: GroupId) -> Segment {
        *self.segments.keys().rfind(|it| it.0 == group).unwrap()
    }

    fn noise(&mut self, size: usize) -> Vec<u8> {
        let start = self.rng.below(251) as usize;
        (start..start + size).map(|it| 1 + (it % 251) as u8).collect()
    }

    fn append(&mut self, segment: Segment) -> Result<(), Refused> {
        let (files, bytes) = (self.disk.shared_files(), self.noise(SECTOR_SIZE));
        let position = self.segments.get(&segment).map_or(0, Vec::len);
        if !files.is_free(segment, position as u64) {
            files.make_free(&mut self.disk, segment, position as u64)?;
        }
        let file = self.disk.segments.entry((segment.0.0, segment.1));
        file.or_default().put(position, &bytes, true);
        self.segments.entry(segment).or_default().extend(bytes);
        Ok(())
    }

    /// A crash may lose the checkpoints of some logs.
    fn share(&mut self) -> Result<(), Refused> {
        let journal = self.noise(FILE_SIZE);
        self.disk.journal[0].put(0, &journal, true);
        let end = |group| ExtentMap::at(self.segments[&self.active(group)].len() as u64);
        let (mut maps, mut blocks, mut at) = (GROUPS.map(end), GROUPS.map(|_| Vec::<u8>::new()), 0);
        for log in (0..GROUPS.len()).cycle() {
            let size = 16 * self.rng.between(1, 600) as usize;
            let Some(block) = journal.get(at..at + size) else {
                break;
            };
            assert!(maps[log].push(at as u64, size as u64));
            blocks[log].extend(block);
            at += size;
        }
        let span = |(group, map)| Span {
            segment: self.active(group),
            file: self.next_file,
            map: Arc::new(map),
        };
        let spans = Vec::from_iter(GROUPS.into_iter().zip(maps).map(span));
        self.next_file += 1 + self.rng.below(2);
        if !self.disk.shared_files().add(&mut self.disk, 0, &spans)? {
            assert!(self.has_lost_list, "the file is declined");
            return Ok(());
        }
        let is_cut = self.loses_checkpoints && self.rng.one_in(4);
        for (span, blocks) in spans.iter().zip(blocks) {
            if !is_cut || self.rng.one_in(2) {
                let known = self.segments.get_mut(&span.segment).unwrap();
                known.extend(blocks);
                known.resize(span.range().end as usize, 0);
            }
        }
        if is_cut { Err(Refused) } else { Ok(()) }
    }

    fn trim(&mut self, group: GroupId) {
        let below = self.active(group).1;
        self.segments.retain(|it, _| it.0 != group || it.1 == below);
        self.disk.remove_segments(group, below);
    }

    fn rebuild(&mut self, segment: Segment) -> Result<(), Refused> {
        self.disk.shared_files().detach(&mut self.disk, segment)?;
        self.disk.begin_change(true)?;
        let bytes = self.noise(self.segments[&segment].len());
        let mut file = File::default();
        file.put(0, &bytes, true);
        self.disk.segments.insert((segment.0.0, segment.1), file);
        self.segments.insert(segment, bytes);
        Ok(())
    }

    fn maintain(&mut self, free_size: u64) -> Result<Next, Refused> {
        self.now = self.now.after(Nanos::from_millis(2_000));
        let files = self.disk.shared_files();
        files.maintain(&mut self.disk, self.now, free_size, 4 * SECTOR_SIZE as u64)
    }

    fn settle(&mut self, free_size: u64) {
        assert!((0..10_000).any(|_| self.maintain(free_size) == Ok(Next::Never)));
    }

    fn step(&mut self) -> Result<(), Refused> {
        let group = self.rng.pick(&GROUPS);
        let active = self.active(group);
        match self.rng.below(12) {
            0..=3 => self.share(),
            4 | 5 => self.append(active),
            6 | 7 => self.append((group, active.1 + 1)),
            8 => self.rebuild(active),
            9 => {
                self.trim(group);
                Ok(())
            }
            kind => (0..12).try_for_each(|_| self.maintain(kind % 2 * PLENTY).map(drop)),
        }
    }

    fn covered(&self) -> Covered {
        self.segments.iter().map(|it| (*it.0, it.1.len() as u64)).collect()
    }

    /// The lists that stay damaged.
    fn repair(&mut self, is_verified: bool) -> Vec<Name> {
        let (files, covered) = (self.disk.shared_files(), self.covered());
        let found = files.repair(&mut self.disk, &covered, is_verified).unwrap();
        Vec::from_iter(found.lists.into_iter().filter(|it| !it.1).map(|it| it.0))
    }

    fn is_readable(&mut self) -> bool {
        self.segments.clone().iter().all(|(&(group, number), expected)| {
            let source = Source::Segment { group, number };
            let found = self.disk.read(source, 0, expected.len(), &mut Rng::new(0));
            found.is_ok_and(|it| it == expected)
        })
    }

    fn check(&mut self) {
        // No crash state looks like damage.
        let found = self.disk.shared_files().check(&self.disk, &self.covered());
        assert_eq!(found, Ok(Findings::default()));
        for (&(group, number), expected) in &self.segments {
            let source = Source::Segment { group, number };
            let found = self.disk.read(source, 0, expected.len(), &mut Rng::new(0));
            assert!(found.unwrap() == expected, "{source:?}");
            // Readers search them.
            let spans = self.disk.shared_files().load(&self.disk, (group, number));
            let are_apart = |a: &Span, b: &Span| a.range().end <= b.range().start;
            assert!(spans.unwrap().is_sorted_by(are_apart));
        }
    }

    /// The bytes of the shared files, and those that segments have in them.
    fn sizes(&self) -> (u64, u64) {
        let size = |file| ReadDisk::size(&self.disk, Name::Shared(file)).unwrap();
        let spans = |segment: &Segment| self.disk.shared_files().load(&self.disk, *segment);
        let spans = self.segments.keys().flat_map(|it| spans(it).unwrap().to_vec());
        let live = spans.filter(|it| size(it.file).is_some());
        let sizes = (0..self.next_file).filter_map(size);
        (sizes.sum(), live.map(|it| it.map.size()).sum())
    }
}

/// Returns whether the process got to end after that many file operations.
fn run(seed: u64, change_count: u64) -> bool {
    let (mut model, mut has_ended) = (Model::new(seed), false);
    model.disk.limit.change_count = Some(change_count);
    for _ in 0..30 {
        if model.step().is_err() {
            let count = &mut model.disk.limit.change_count;
            has_ended |= count.take_if(|it| *it == 0).is_some();
            model.restart();
        }
        model.check();
    }
    model.disk.limit.change_count = None;
    model.settle(PLENTY);
    model.check();
    let (size, live_size) = model.sizes();
    assert!(4 * size <= 5 * live_size, "{size} for {live_size}");
    assert_eq!(model.disk.shared_files().usage().live_size, live_size);
    has_ended
}

#[test]
fn checkpointed_spans_survive_every_crash_state_and_the_space_returns() {
    let state_count = |seed| (0..).take_while(|count| run(seed, *count)).count();
    assert!((0..8).map(state_count).sum::<usize>() > 200);
}

#[test]
fn each_ordering_rule_is_needed() {
    for bug in [
        Bug::TableLeavesBeforeMap,
        Bug::SpanSurvivesOverwrite,
        Bug::SpansSurviveReplacement,
        Bug::SharedFileDeletedBeforeCopy,
    ] {
        bugs::inject(Some(bug));
        let fails = |seed| catch_unwind(AssertUnwindSafe(|| run(seed, u64::MAX))).is_err();
        assert!((0..8).any(fails), "{bug:?}");
    }
}

/// Six files, in which all logs have their first segment.
fn filled() -> Model {
    let mut model = Model::new(1);
    while ReadDisk::shared_files(&model.disk).unwrap().len() < 12 {
        if model.share().is_err() {
            model.restart();
        }
    }
    model
}

fn delete_first_segment(model: &mut Model, group: GroupId) {
    model.append((group, 1)).unwrap();
    model.trim(group);
}

#[test]
fn a_trim_frees_a_full_disk() {
    let mut model = filled();
    let (before, _) = model.sizes();
    delete_first_segment(&mut model, GROUPS[0]);
    model.disk.limit.is_full = true;
    for _ in 0..20 {
        let _ = model.maintain(0);
    }
    model.check();
    assert!(model.sizes().0 < before / 16 * 15);
    // The freed space is enough for copies, which free the rest.
    model.disk.limit.is_full = false;
    model.settle(0);
    model.check();
    let (size, live_size) = model.sizes();
    assert!(16 * size <= 17 * live_size);
}

#[test]
fn a_repair_reclaims_the_spans_of_a_rebuilt_segment_but_copies_no_held_file() {
    let mut model = checkpointed();
    model.rebuild((GROUPS[0], 0)).unwrap();
    model.restart();
    let files = model.disk.shared_files();
    assert!((0..1_000).any(|_| files.reclaim(&mut model.disk, |file| file == 0) == Ok(false)));
    model.check();
    assert!(model.disk.shared.contains_key(&Name::Shared(0)));
    let (size, live_size) = model.sizes();
    assert!(size <= live_size + live_size / 16 + FILE_SIZE as u64 / 2, "{size} for {live_size}");
}

#[test]
fn a_lost_map_or_segment_is_no_reason_to_delete_its_blocks() {
    for is_map in [true, false] {
        let mut model = filled();
        let (segment, mut kept) = ((GROUPS[2], 0), File::default());
        model.settle(PLENTY);
        let map = model.disk.shared.remove(&Name::Map(segment)).unwrap();
        if !is_map {
            kept = model.disk.segments.remove(&(3, 0)).unwrap();
        }
        model.restart();
        delete_first_segment(&mut model, GROUPS[0]);
        delete_first_segment(&mut model, GROUPS[1]);
        model.settle(0);
        model.disk.shared.insert(Name::Map(segment), map);
        model.disk.segments.entry((3, 0)).or_insert(kept);
        model.restart();
        model.check();
    }
}

#[test]
fn an_overwritten_span_of_a_deleted_file_hides_no_later_span() {
    let mut model = filled();
    let segment = (GROUPS[2], 0);
    delete_first_segment(&mut model, GROUPS[0]);
    delete_first_segment(&mut model, GROUPS[1]);
    model.settle(PLENTY);
    model.restart();
    assert!(!model.disk.shared_files().has_files());
    // No checkpoint had covered the map's first span.
    model.segments.get_mut(&segment).unwrap().truncate(SECTOR_SIZE);
    model.append(segment).unwrap();
    while model.share().is_err() {}
    model.check();
}

#[test]
fn after_a_clean_scrub_a_restart_loses_nothing() {
    let mut clean_count = 0;
    for seed in 0..120 {
        let mut model = Model::new(seed);
        for _ in 0..20 {
            model.step().unwrap_or_else(|_| model.restart());
        }
        // Memory may or may not have the list that is lost.
        if model.rng.one_in(2) {
            model.check();
        }
        let is_list = |it: &&Name| matches!(it, Name::Table(_) | Name::Map(_));
        let lists = Vec::from_iter(model.disk.shared.keys().filter(is_list).copied());
        let Some(name) = (!lists.is_empty()).then(|| model.rng.pick(&lists)) else {
            continue;
        };
        let intact = model.disk.shared.remove(&name).unwrap();
        if model.rng.one_in(2) {
            model.disk.put(name, &[0; 2 * SECTOR_SIZE]).unwrap();
        }
        if model.rng.one_in(3) {
            model.restart();
        }
        model.repair(false);
        if model.is_readable() {
            assert_eq!(model.repair(true), [], "seed {seed}");
            clean_count += 1;
        } else {
            // Nothing that the list names is deleted meanwhile.
            model.disk.shared.insert(name, intact);
        }
        model.restart();
        model.settle(0);
        model.check();
    }
    assert!(clean_count > 40, "{clean_count}");
}

#[test]
fn a_missing_shared_file_is_noticed() {
    for loses_table in [false, true] {
        let mut model = filled();
        model.settle(PLENTY);
        model.disk.lose_shared(Name::Shared(0));
        if loses_table {
            model.disk.lose_shared(Name::Table(0));
        }
        model.restart();
        let found = model.disk.shared_files().check(&model.disk, &model.covered());
        let files = Vec::from_iter(found.unwrap().lost_spans.iter().map(|it| it.file));
        assert_eq!(files, [0; 3]);
    }
}

#[test]
fn a_file_is_kept_until_its_lost_table_is_back() {
    let mut model = filled();
    let is_table = |name: &Name, _: &mut File| matches!(name, Name::Table(_));
    let tables = Vec::from_iter(model.disk.shared.extract_if(.., is_table));
    model.restart();
    model.settle(0);
    assert!(model.disk.shared_files().usage().damaged_count > 0);
    model.disk.shared.extend(tables);
    model.restart();
    model.check();
}

/// Six files whose checkpoints are all durable. The maps lack the spans of the newest.
fn checkpointed() -> Model {
    let mut model = Model::new(1);
    model.loses_checkpoints = false;
    (0..6).for_each(|_| model.share().unwrap());
    model
}

fn newest_file(model: &Model) -> u64 {
    ReadDisk::shared_files(&model.disk).unwrap().into_iter().max().unwrap()
}

/// Takes a list away, and returns it.
fn lose(model: &mut Model, name: Name) -> File {
    model.has_lost_list = true;
    model.disk.shared.remove(&name).unwrap()
}

/// Does the work that writes maps.
fn work(model: &mut Model) {
    for _ in 0..4 {
        model.share().unwrap();
        model.settle(0);
    }
}

#[test]
fn a_list_that_is_put_back_after_further_work_restores_its_spans() {
    for is_table in [true, false] {
        for restarts_first in [true, false] {
            let mut model = checkpointed();
            let name =
                if is_table { Name::Table(newest_file(&model)) } else { Name::Map((GROUPS[0], 0)) };
            let intact = lose(&mut model, name);
            if restarts_first {
                model.restart();
            }
            work(&mut model);
            model.disk.shared.insert(name, intact);
            model.restart();
            delete_first_segment(&mut model, GROUPS[1]);
            delete_first_segment(&mut model, GROUPS[2]);
            model.settle(0);
            model.check();
        }
    }
}

#[test]
fn a_table_that_is_put_back_while_the_node_runs_is_used_after_a_check() {
    let mut model = checkpointed();
    let name = Name::Table(newest_file(&model));
    let intact = lose(&mut model, name);
    model.restart();
    work(&mut model);
    model.disk.shared.insert(name, intact);
    assert_eq!(model.repair(false), []);
    model.has_lost_list = false;
    work(&mut model);
    model.check();
}

#[test]
fn a_span_is_cancelled_without_a_map_while_a_list_is_lost() {
    for is_table in [true, false] {
        let mut model = checkpointed();
        let (file, covered) = (newest_file(&model), model.segments.clone());
        // A crash loses the checkpoints of one more file.
        model.share().unwrap();
        model.segments = covered;
        let name = if is_table { Name::Table(file) } else { Name::Map((GROUPS[0], 0)) };
        let intact = lose(&mut model, name);
        model.restart();
        for group in GROUPS {
            model.append((group, 0)).unwrap();
        }
        model.disk.shared.insert(name, intact);
        model.restart();
        model.check();
    }
}

#[test]
fn sharing_resumes_once_a_lost_list_is_rebuilt_or_not_needed() {
    for is_table in [true, false] {
        let mut model = checkpointed();
        let name =
            if is_table { Name::Table(newest_file(&model)) } else { Name::Map((GROUPS[0], 0)) };
        lose(&mut model, name);
        model.restart();
        work(&mut model);
        for group in GROUPS {
            model.rebuild((group, 0)).unwrap();
        }
        model.repair(false);
        assert_eq!(model.repair(true), []);
        model.has_lost_list = false;
        work(&mut model);
        model.check();
    }
}

#[test]
fn a_check_notices_a_map_that_an_older_one_has_replaced() {
    let mut model = checkpointed();
    let name = Name::Map((GROUPS[0], 0));
    let older = model.disk.shared[&name].content.clone();
    work(&mut model);
    // Memory has the spans, so reads succeed.
    model.check();
    model.disk.insert(name, older);
    let found = model.disk.shared_files().check(&model.disk, &model.covered()).unwrap();
    assert_eq!(Vec::from_iter(found.lists), [(name, false)]);
    assert_eq!(model.repair(false), []);
    model.restart();
    model.check();
}

#[test]
fn a_file_that_was_away_with_its_table_is_kept_when_it_returns() {
    let mut model = checkpointed();
    let file = newest_file(&model);
    let away = [Name::Shared(file), Name::Table(file)].map(|name| (name, lose(&mut model, name)));
    model.restart();
    work(&mut model);
    let content = away[0].1.content.0.clone();
    model.disk.shared.extend(away);
    model.restart();
    model.settle(0);
    assert!(model.disk.shared[&Name::Shared(file)].content.0 == content);
}

#[test]
fn no_failed_read_makes_the_background_work_lose_a_block() {
    for (seed, is_damage) in [(2, true), (3, true), (4, true), (2, false)] {
        for read_count in 0.. {
            let mut model = Model::new(seed);
            for _ in 0..5 {
                model.share().unwrap_or_else(|_| model.restart());
            }
            model.rebuild((GROUPS[1], 0)).unwrap();
            delete_first_segment(&mut model, GROUPS[0]);
            model.restart();
            model.disk.read_fault = ReadFault { read_count: Some(read_count).into(), is_damage };
            for _ in 0..40 {
                let _ = model.maintain(0);
            }
            let has_struck = model.disk.read_fault.read_count.take().is_none();
            model.restart();
            assert!(model.is_readable(), "seed {seed}, read {read_count}");
            if !has_struck {
                assert!(read_count > 20);
                break;
            }
        }
    }
}
