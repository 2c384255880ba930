//! What the next coordinator finds in the log.

use super::*;

/// As release 0.1.1 writes them.
const RELEASED_RECORDS: [&str; 4] = [
    r#"{"offsets":["gone",[[["t",0],{"log":1,"offset":1,"metadata":""}]]]}"#,
    r#"{"members":["g",{"state":"Stable","protocol_type":"consumer","protocol":"range","members":{"a-1":{"instance":"a","client":"c","host":"/127.0.0.1","assignment":[111,107],"protocols":[["range",[1]]],"session_timeout":{"secs":10,"nanos":0},"rebalance_timeout":{"secs":30,"nanos":0}}},"generation":7,"leader":"a-1"}]}"#,
    r#"{"offsets":["g",[[["t",0],{"log":1,"offset":42,"metadata":"note"}]]]}"#,
    r#"{"deleted":"gone"}"#,
];

fn released() -> Rig {
    let mut rig = Rig::new();
    rig.log = RELEASED_RECORDS.map(Vec::from).into();
    rig.reload();
    rig
}

#[test]
fn released_records_load_and_are_written_back_unchanged() {
    let mut rig = released();
    assert_eq!((rig.groups.by_name.len(), rig.offset("t")), (1, Some(42)));
    assert_eq!(answer(rig.sync("a-1")).assignment, "ok");
    rig.groups.backlog.add_members("g");
    rig.write_all();
    rig.groups.backlog.add_offsets("g", [&Partition::new("t", 0)]);
    rig.write_all();
    assert_eq!(rig.log[4..], rig.log[1..3]);
}

#[test]
fn retention_counts_from_the_last_use_and_never_from_before_it_was_set() {
    let mut rig = released();
    rig.pass(1000);
    rig.fail_over();
    rig.retention = Some(Duration::from_secs(200));
    rig.pass(190);
    assert_eq!(rig.offset("t"), Some(42));

    rig.commit("", "t", 1, &committed(43, 0)).unwrap();
    rig.fail_over();
    rig.pass(190);
    answer(rig.join(first("a")));
    answer(rig.sync("a"));
    for _ in 0..300 {
        rig.heartbeat("a").unwrap();
        rig.pass(1);
    }
    rig.leave("a", None).unwrap();
    // Failovers do not restart the count.
    for _ in 0..2 {
        rig.pass(100);
        rig.fail_over();
        assert_eq!(rig.offset("t"), Some(43));
    }
    rig.pass(1);
    rig.fail_over();
    assert!(rig.groups.by_name.is_empty());
}

#[test]
fn a_group_whose_topics_were_deleted_frees_its_memory() {
    let mut rig = Rig::new();
    rig.commit("", "t", 100, &committed(1, 0)).unwrap();
    rig.pass(1000);
    assert_eq!(rig.offset("t"), Some(1));
    rig.deleted_log = Some(GroupId(1));
    rig.pass(1);
    rig.write_all();
    assert_eq!(rig.groups.size(), 0);
}

#[test]
fn a_group_of_several_records_is_replaced_whole_or_not_at_all() {
    let mut random = fastrand::Rng::with_seed(1);
    let mut join = |id: &str| {
        let metadata = std::iter::repeat_with(|| random.u8(..)).take(500_000);
        with_metadata(first(id), &metadata.collect())
    };
    let mut rig = Rig::new();
    rig.form(vec![join("a-1"), join("b-1")]);
    rig.write_all();
    let (before, log) = (rig.durable_state(), rig.log.clone());
    answer(rig.join(join("b-2")));
    let after = rig.durable_state();
    let batch = rig.groups.backlog.take_batch(&rig.groups.by_name);
    assert_eq!(batch.len(), 3);
    for written in [&[0][..], &[0, 1], &[0, 2], &[1, 2], &[0, 1, 2], &[0, 0, 1, 2]] {
        rig.log.clone_from(&log);
        rig.log.extend(written.iter().map(|at| batch[*at].clone()));
        rig.reload();
        let is_complete = written.ends_with(&[0, 1, 2]);
        let expected = if is_complete { &after } else { &before };
        assert!(rig.durable_state() == *expected, "{written:?}");
    }
}

fn random_request(rig: &mut Rig, random: &mut fastrand::Rng, step: usize) {
    let membership = rig.groups.by_name.get(&rig.group).map(|it| &it.membership);
    let ids = membership.iter().flat_map(|it| it.members.keys().chain(it.pending.keys()));
    let id = &random.choice(Vec::from_iter(ids.cloned())).unwrap_or_default();
    let topic = ["t", "u"][random.usize(..2)];
    let _ = match random.u8(..16) {
        0 => rig.join(first(&format!("s{}-{step}", random.u8(..2)))).map(drop),
        1 => {
            let mut join = offering(&format!("d{step}"), &["sticky", "range"]);
            join.confirms_id = random.bool();
            rig.join(join).map(drop)
        }
        2..6 => rig.join(again(id)).map(drop),
        6..9 => rig.sync(id).map(drop),
        9 => rig.heartbeat(id),
        10 => rig.leave(id, None),
        11..14 => {
            let value = committed(step as i64, [0, 4000][random.usize(..2)]);
            rig.commit(id, topic, random.i32(1..40), &value)
        }
        14 => {
            let partition = Partition::new(topic, random.i32(0..3));
            rig.groups.delete_offsets(&rig.group, &[partition], rig.now).map(drop)
        }
        _ => rig.groups.delete(&rig.group, rig.now),
    };
}

/// A group in its join phase may return to the end of its last rebalance.
fn assert_recovered(rig: &mut Rig) {
    let before = rig.durable_state();
    rig.reload();
    let after = rig.durable_state();
    for name in before.keys().chain(after.keys()) {
        let [before, after] = [&before, &after].map(|it| it.get(name));
        match before.zip(after) {
            Some((before, after)) if before.roles.is_none() => {
                assert!(before.generation == after.generation && before.offsets == after.offsets);
            }
            _ => assert!(before == after, "{name}: {before:?} became {after:?}"),
        }
    }
}

#[test]
fn the_log_gives_the_state_in_memory_whenever_a_coordinator_fails() {
    let (mut trimmed_count, mut stable_count) = (0, 0);
    for seed in 0..8 {
        println!("seed {seed}");
        let (mut rig, random) = (Rig::new(), &mut fastrand::Rng::with_seed(seed));
        rig.initial_delay = Duration::from_secs(seed % 2);
        for step in 0..1000 {
            rig.group = format!("g{}", random.u8(..6));
            rig.user = random.bool().then(|| "alice".into());
            random_request(&mut rig, random, step);
            match random.u8(..64) {
                0..6 => rig.pass(random.u64(..8)),
                6..12 => rig.write_batch(),
                12 | 13 => {
                    rig.write_all();
                    let written = rig.durable_state();
                    stable_count += written.values().filter(|it| it.roles.is_some()).count();
                    assert_recovered(&mut rig);
                    // The next coordinator fails too, perhaps in the middle of a snapshot.
                    let mut batch = rig.writer.next_batch(&mut rig.groups);
                    batch.truncate(random.usize(..=batch.len()));
                    rig.log.extend(batch);
                    assert_recovered(&mut rig);
                }
                _ => {}
            }
        }
        trimmed_count += usize::from(rig.first_offset > 0);
        rig.pass(3 * REBALANCE_SECONDS);
        for name in Vec::from_iter(rig.groups.by_name.keys().cloned()) {
            rig.groups.delete(&name, rig.now).expect("every member has expired");
        }
        rig.write_all();
        assert_eq!(rig.groups.size(), 0);
    }
    assert!(trimmed_count > 0 && stable_count > 0);
}

#[test]
fn a_takeover_restarts_a_rebalance_and_at_first_expires_no_member() {
    let mut rig = Rig::with_members(&["a"]);
    rig.join(first("b")).unwrap();
    answer(rig.join(again("a")));
    rig.fail_over();
    // The successor has read the records long before.
    rig.now += Duration::from_secs(10 * REBALANCE_SECONDS);
    rig.groups.take_over(rig.now, Duration::from_secs(SESSION_SECONDS + 5));
    rig.pass(SESSION_SECONDS + 4);
    assert_eq!(rig.members(), ["a", "b"]);
    rig.heartbeat("a").unwrap();
    rig.pass(1);
    assert_eq!(rig.members(), ["a"]);

    rig.join(first("b")).unwrap();
    answer(rig.join(again("a")));
    rig.fail_over();
    rig.now += Duration::from_secs(10 * REBALANCE_SECONDS);
    rig.groups.take_over(rig.now, Duration::ZERO);
    rig.pass(1);
    assert_eq!(rig.members(), ["a", "b"]);
}

#[test]
fn a_change_after_a_cut_starts_a_batch() {
    let mut rig = Rig::new();
    rig.commit("", "t", 1, &committed(1, 0)).unwrap();
    rig.groups.backlog.add_cut();
    rig.group = "other".into();
    rig.commit("", "t", 2048, &committed(1, 0)).unwrap();
    let sizes = [(); 2].map(|()| rig.writer.next_batch(&mut rig.groups).len());
    assert_eq!(sizes, [1, 64]);
}

#[test]
fn a_clock_that_is_ahead_neither_expires_offsets_nor_keeps_them_for_good() {
    for leads in [[0, 1 << 30], [1 << 30, 0]] {
        let mut rig = released();
        rig.pass(1000);
        rig.commit("", "t", 1, &committed(43, 0)).unwrap();
        rig.retention = Some(Duration::from_secs(200));
        for lead in leads {
            rig.clock_lead = lead;
            rig.pass(95);
            rig.fail_over();
            assert_eq!(rig.offset("t"), Some(43));
        }
        rig.pass(200);
        assert!(rig.groups.by_name.is_empty());
    }
}
