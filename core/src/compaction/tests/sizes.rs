//! Retention, disk space, and main logs that a recovery has shortened.

use super::*;

fn limited(bytes: Option<u64>, seconds: Option<u64>) -> Policy {
    eager(|log| {
        log.compaction.on = None;
        log.retention = Some(Retention { bytes, seconds });
    })
}

/// Text that does not compress well.
fn noise(world: &World, size: u64) -> String {
    String::from_iter((0..size).map(|_| (b' ' + world.below(95) as u8) as char))
}

fn put_keys(world: &World, keys: Range<u64>) {
    keys.for_each(|key| world.put(&key.to_string(), Some(&noise(world, 30))));
}

fn manifest(world: &World) -> manifest::Manifest {
    finish(Snapshot::load(world)).unwrap().manifest
}

/// Starts a run, and abandons it after this many chunks.
fn interrupt(world: &World, policy: &Policy, chunk_count: usize) {
    let (count, mut cleaner) = (world.kept.borrow().len() + chunk_count, cleaner(9));
    let mut step = Box::pin(cleaner.step(world, world, policy));
    while world.kept.borrow().len() < count {
        assert!(poll(step.as_mut()).is_pending());
    }
}

#[test]
fn retention_applies_to_kept_records_also_with_compaction_off() {
    let (world, mut cleaner) = (World::new(0), cleaner(0));
    for key in 0..40 {
        world.put(&key.to_string(), Some("a value of some size"));
        settle(&world, &mut cleaner, &eager(|_| {}));
        world.pass(1000);
    }
    let mut offsets_with = |bytes, seconds| {
        settle(&world, &mut cleaner, &limited(bytes, seconds));
        world.offsets_read()
    };
    world.put("0", Some("stays beside the first"));
    assert_eq!(offsets_with(None, None), Vec::from_iter(0..41));
    assert_eq!(offsets_with(None, Some(36)), Vec::from_iter(5..41));
    assert_eq!(offsets_with(Some(10_000), None), Vec::from_iter(5..41));
    // The index has two spans.
    assert_eq!(offsets_with(Some(100), None), Vec::from_iter(32..41));
    assert_eq!(offsets_with(Some(1), None), [39, 40]);
}

#[test]
fn a_size_limit_keeps_exactly_the_newest_spans_that_reach_it() {
    for seed in 0..40 {
        let (world, mut cleaner) = (World::new(seed), cleaner(0));
        (cleaner.sizes.index_count, cleaner.sizes.slot_count) = (64, 256);
        let put = |keys: Range<u64>| {
            for key in keys {
                let size = [1, 1, 1, 1, 2000][world.below(5) as usize];
                world.put(&key.to_string(), Some(&noise(&world, size)));
            }
        };
        put(0..60);
        settle(&world, &mut cleaner, &eager(|_| {}));
        put(60..90);
        let spans = manifest(&world).index;
        if seed % 2 == 0 {
            // Release 0.1.2 stores no key, and an estimate of the size.
            let mut old = manifest(&world);
            (old.history, old.size) = (History::Unknown, 1 << 30);
            world.kept.borrow_mut().push(Append::plain(old.encode()));
        }
        let at = world.below(spans.len() as u64 - 1) as usize + 1;
        let limit = (59..90).map(|it| world.extent(it).size).sum::<u64>()
            + spans[at..].iter().map(|it| it.size).sum::<u64>();
        for (limit, span) in [(limit + 1, spans[at - 1]), (limit, spans[at])] {
            settle(&world, &mut cleaner, &limited(Some(limit), None));
            let expected = Vec::from_iter(span.first_offset..90);
            assert_eq!(world.offsets_read(), expected, "seed {seed}");
        }
    }
}

#[test]
fn records_that_compress_well_are_kept_compressed() {
    let (world, row) = (World::new(0), "a row that repeats ".repeat(50));
    (0..3000).for_each(|key| world.put(&key.to_string(), Some(&format!("{key}{row}"))));
    settle(&world, &mut Cleaner::new(0), &eager(|_| {}));
    assert_eq!(world.first.get(), 2999);
    assert!(world.kept_size() < 3000 * row.len() as u64 / 100);
    world.check(0..3000, &finish(world.read_from(0)).unwrap().0, 0);
}

#[test]
fn records_that_compress_by_less_than_half_are_kept_plain() {
    let world = World::new(0);
    // Text of 95 characters compresses by a sixth.
    (0..100).for_each(|key| world.put(&key.to_string(), Some(&noise(&world, 1000))));
    settle(&world, &mut Cleaner::new(0), &eager(|_| {}));
    assert_eq!(world.first.get(), 99);
    assert!(world.kept.borrow().iter().all(|it| matches!(it, Append::Plain(_))));
}

#[test]
fn a_quiet_log_with_a_minimum_lag_grows_by_little_more_than_its_records() {
    let (world, mut cleaner) = (World::new(0), cleaner(0));
    (cleaner.sizes.index_count, cleaner.sizes.slot_count) = (512, 1024);
    cleaner.sizes.waste = u64::MAX;
    put_keys(&world, 0..400);
    settle(&world, &mut cleaner, &eager(|_| {}));
    let policy = eager(|log| {
        log.compaction.lag_min_ms = Some(5000);
        log.compaction.dirty_ppm = Some(1_000_000);
    });
    let before = world.kept_size();
    for _ in 0..100 {
        world.put("0", Some(&noise(&world, 200)));
        world.pass(1000);
        finish(cleaner.step(&world, &world, &policy)).unwrap();
    }
    let grown = world.kept_size() - before;
    assert!((1..100 * 200 / 2).contains(&grown), "{grown}");
}

#[test]
fn a_run_starts_only_if_its_exact_bytes_fit_and_retention_does_not_wait_for_it() {
    let prepare = || {
        let world = World::new(0);
        put_keys(&world, 0..10);
        settle(&world, &mut cleaner(0), &eager(|_| {}));
        world.pass(5000);
        put_keys(&world, 5..15);
        world
    };
    let (roomy, world, policy) = (prepare(), prepare(), eager(|_| {}));
    settle(&roomy, &mut cleaner(0), &policy);
    let (needed, before) = (manifest(&roomy).size, world.kept_size());
    world.disk_size.set(before + needed - 1);
    let mut cleaner = cleaner(0);
    for _ in 0..3 {
        let result = finish(cleaner.step(&world, &world, &policy));
        assert_eq!(result, Err(Error::NoRoom(needed)));
        assert_eq!(world.kept_size(), before);
    }
    world.disk_size.set(before + needed);
    settle(&world, &mut cleaner, &policy);
    assert_eq!(world.offsets_read(), roomy.offsets_read());

    let world = prepare();
    world.disk_size.set(0);
    let policy = eager(|log| log.retention.get_or_insert_default().seconds = Some(4));
    assert!(finish(self::cleaner(0).step(&world, &world, &policy)).is_err());
    assert_eq!(world.offsets_read(), Vec::from_iter(9..20));
}

#[test]
fn interrupted_runs_continue_and_their_space_returns_also_with_compaction_off() {
    for (is_first_run, is_on) in [(false, false), (false, true), (true, false), (true, true)] {
        let (world, policy) = (World::new(0), eager(|_| {}));
        put_keys(&world, 0..11);
        if !is_first_run {
            settle(&world, &mut cleaner(0), &policy);
        }
        put_keys(&world, 10..12);
        let (before, count) = (world.offsets_read(), world.kept.borrow().len());
        for _ in 0..if is_first_run { 1 } else { 4 } {
            interrupt(&world, &policy, 2);
        }
        let policy = eager(|log| log.compaction.on = Some(is_on));
        settle(&world, &mut cleaner(1), &policy);
        let it = manifest(&world);
        assert_eq!(world.kept_size(), it.size + Append::plain(it.encode()).size());
        world.check(0..13, &finish(world.read_from(0)).unwrap().0, 0);
        assert_eq!(world.offsets_read() == before, !is_on);
        if is_on && !is_first_run {
            assert_eq!(it.base, 2 * count as u64, "no chunk was written twice");
        }
    }
}

#[test]
fn a_run_that_loses_its_room_keeps_what_it_has_cleaned() {
    let (world, policy, mut cleaner) = (World::new(0), eager(|_| {}), cleaner(0));
    put_keys(&world, 0..10);
    let mut step = Box::pin(cleaner.step(&world, &world, &policy));
    while poll(step.as_mut()).is_pending() {
        if world.kept.borrow().len() == 4 {
            world.disk_size.set(0);
        }
    }
    assert_eq!((world.first.get(), manifest(&world).end), (4, 4));
    assert_eq!(world.offsets_read(), Vec::from_iter(0..10));
}

#[test]
fn outdated_manifests_do_not_pile_up() {
    let (world, mut cleaner) = (World::new(0), cleaner(0));
    put_keys(&world, 0..10);
    settle(&world, &mut cleaner, &eager(|_| {}));
    // The steps store the ages, and the ratio never starts a run.
    let policy = eager(|log| {
        log.compaction.lag_min_ms = Some(1);
        log.compaction.dirty_ppm = Some(1_000_000);
    });
    for _ in 0..200 {
        world.put("0", Some(&"v".repeat(2000)));
        world.pass(1000);
        finish(cleaner.step(&world, &world, &policy)).unwrap();
    }
    assert!(world.kept_size() < 4 * SMALL.waste, "{}", world.kept_size());
}

#[test]
fn offsets_that_a_recovery_has_freed_are_cleaned_again() {
    // The log may grow past the old end before a cleaner or a trim looks.
    for (unseen_count, is_trimmed) in [(0, false), (3, false), (10, false), (10, true)] {
        let (world, policy) = (World::new(0), eager(|_| {}));
        (0..10).for_each(|key| world.put(&key.to_string(), Some("lost")));
        settle(&world, &mut cleaner(0), &policy);
        world.history.borrow_mut().truncate(4);
        world.first.set(0);
        world.stable_end.set(4);
        let put =
            |keys: Range<u64>| keys.for_each(|key| world.put(&format!("new {key}"), Some("")));
        put(0..unseen_count);
        if is_trimmed {
            assert_eq!(finish(trim(&world, 0)), Ok(0));
        }
        let mut cleaner = cleaner(1);
        settle(&world, &mut cleaner, &policy);
        put(unseen_count..10);
        settle(&world, &mut cleaner, &policy);
        world.check(0..14, &finish(world.read_from(0)).unwrap().0, 0);
    }
}

#[test]
fn a_recovery_that_keeps_a_trim_without_its_manifest_loses_only_the_lost_chunks() {
    // Each record has its own chunk. The second run writes eight, and its manifest.
    for (lost_count, is_freed) in (1..=9).map(|it| (it, false)).chain([(9, true)]) {
        let (world, policy, value) = (World::new(0), eager(|_| {}), "v".repeat(40));
        for keys in [0..5, 5..9] {
            keys.for_each(|key| world.put(&key.to_string(), Some(&value)));
            settle(&world, &mut cleaner(0), &policy);
        }
        world.kept.borrow_mut().truncate(14 - lost_count as usize);
        world.kept_first.set(8 * u64::from(is_freed));
        world.era.set(1);
        let (mut read, mut cut) = (Box::pin(start(&world, 8)), Box::pin(trim(&world, 1)));
        assert!(
            (0..99).all(|_| poll(read.as_mut()).is_pending() && poll(cut.as_mut()).is_pending())
        );
        settle(&world, &mut cleaner(1), &policy);
        let end = if is_freed { 0 } else { 4.max(9 - lost_count) };
        assert_eq!(world.offsets_read(), Vec::from_iter((0..end).chain([8])));
        // A later trim applies to the chunks again.
        world.first.set(9);
        settle(&world, &mut cleaner(2), &policy);
        assert_eq!(finish(start(&world, 9)), Ok(9));
    }
}

#[test]
fn a_second_recovery_does_not_show_the_records_that_the_first_has_discarded() {
    for surviving_count in 1..8 {
        let (world, policy) = (World::new(0), eager(|_| {}));
        (0..10).for_each(|key| world.put(&key.to_string(), Some("first history")));
        settle(&world, &mut cleaner(0), &policy);

        world.history.borrow_mut().truncate(surviving_count as usize);
        world.first.set(surviving_count);
        world.stable_end.set(surviving_count);
        world.era.set(1);
        settle(&world, &mut cleaner(1), &policy);
        let kept_before_run = world.kept.borrow().clone();
        let kept_first = world.kept_first.get();
        (surviving_count..12).for_each(|key| world.put(&format!("new {key}"), Some("")));
        settle(&world, &mut cleaner(1), &policy);

        // The second recovery keeps the run's trim, and loses its output.
        world.kept.replace(kept_before_run);
        world.kept_first.set(kept_first);
        world.era.set(2);
        settle(&world, &mut cleaner(2), &policy);
        assert_eq!(world.offsets_read(), Vec::from_iter((0..surviving_count).chain([11])));
    }
}

#[test]
fn a_run_holds_at_most_two_copies_of_a_large_record() {
    const SIZE: usize = 16 << 20;
    for distinct_size in [SIZE, 1000] {
        let (world, mut cleaner) = (World::new(0), cleaner(0));
        let words = (0..distinct_size / 8).flat_map(|_| world.below(u64::MAX).to_le_bytes());
        let value = Vec::from_iter(words).repeat(SIZE / distinct_size);
        world.append(Some(Message::new(value).with_key("large")));
        // The first run takes it from the main log, and the second from the kept log.
        for keys in [0..2, 2..4] {
            put_keys(&world, keys.clone());
            let run = || settle(&world, &mut cleaner, &eager(|_| {}));
            let peak = allocation_counter::measure(run).bytes_max;
            assert!(peak < 2 * SIZE as u64 + (12 << 20), "{peak} bytes");
            assert_eq!(world.first.get(), keys.end);
        }
        let (records, _) = finish(world.read_from(0)).unwrap();
        assert!(records.first() == world.stored(0).as_ref());
        assert_eq!(world.kept_size() < 1 << 20, distinct_size < SIZE);
    }
}
