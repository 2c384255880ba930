//! Large loads, and the limits beyond them.

use super::super::classic::membership::MEMBER_COUNT_MAX;
use super::super::quota::GROUP_STATE_MAX;
use super::*;

#[test]
fn ten_thousand_groups_fit_one_user_and_survive_a_snapshot_and_a_failover() {
    let mut rig = Rig::new();
    rig.user = Some("alice".into());
    for number in 0..10_000 {
        rig.group = format!("group-{number}");
        answer(rig.join(first("a")));
        answer(rig.sync("a"));
        rig.commit("a", "orders", 3, &committed(number, 0)).unwrap();
    }
    rig.fail_over();
    assert!(rig.first_offset > 0);
    assert_eq!(rig.groups.by_name.len(), 10_000);
    assert_eq!((rig.heartbeat("a"), rig.offset("orders")), (Ok(()), Some(9999)));
}

#[test]
fn large_groups_survive_a_failover_whole() {
    for (member_count, topic_count) in [(2000, 10), (300, 1000)] {
        let topics = (0..topic_count).flat_map(|it| format!("\0\x0ctopic-{it:06}").into_bytes());
        let subscription = topics.collect();
        let join = |number| with_metadata(first(&format!("m{number}")), &subscription);
        let mut rig = Rig::new();
        rig.form((0..member_count).map(join).collect());
        let before = rig.durable_state();
        rig.fail_over();
        assert_eq!(rig.members().len(), member_count);
        assert!(rig.durable_state() == before);
    }
}

#[test]
fn pending_ids_count_as_members() {
    let mut rig = Rig::new();
    let mut ask = |number| {
        let mut join = first(&format!("m{number}"));
        join.confirms_id = true;
        rig.join(join).unwrap_err()
    };
    assert!((0..MEMBER_COUNT_MAX).all(|number| ask(number) == Code::MemberIdRequired));
    assert_eq!(ask(MEMBER_COUNT_MAX), Code::GroupMaxSizeReached);
    rig.join(again("m0")).unwrap();
}

/// Creates groups until that is refused, and returns how many.
fn fill(rig: &mut Rig, user: Option<&str>) -> usize {
    let metadata = vec![0; 1 << 20].into();
    rig.user = user.map(String::from);
    let accepted = (0..).take_while(|number| {
        rig.group = format!("{user:?}{number}");
        let result = rig.join(with_metadata(first("a"), &metadata));
        assert!(matches!(result, Ok(_) | Err(Code::GroupMaxSizeReached)));
        result.is_ok()
    });
    accepted.count()
}

#[test]
fn a_user_leaves_memory_for_the_others() {
    let mut rig = Rig::new();
    let counts = ["alice", "bob", "carol"].map(|user| fill(&mut rig, Some(user)));
    assert_eq!(counts, [62, 22, 7]);
    // Enlarging another user's group counts against one's own share.
    (rig.user, rig.group) = (Some("alice".into()), "Some(\"carol\")0".into());
    assert_eq!(rig.join(first("b")).unwrap_err(), Code::GroupMaxSizeReached);
    rig.user = Some("dave".into());
    rig.join(first("b")).unwrap();
    assert!(rig.groups.size() <= GROUP_STATE_MAX);
}

#[test]
fn existing_groups_keep_working_when_memory_is_full() {
    let mut rig = Rig::with_members(&["a-1"]);
    rig.commit("a-1", "t", 1, &committed(1, 0)).unwrap();
    assert_eq!(fill(&mut rig, None), 83);
    rig.group = "g".into();
    // Only existing groups can use the rest.
    let mut count = 0;
    while rig.commit("a-1", &format!("u{count}"), 1, &committed(1, 4000)) == Ok(()) {
        count += 1;
    }
    assert!((3000..3500).contains(&count), "{count}");
    let refused = rig.commit("a-1", "t", 100, &committed(2, 0));
    assert_eq!(refused, Err(Code::InvalidCommitOffsetSize));
    let refusal = rig.groups.refusal.take().unwrap();
    assert_eq!(refusal.subject, "consumer group \"g\"");

    assert_eq!(rig.heartbeat("a-1"), Ok(()));
    answer(rig.join(first("a-2")));
    answer(rig.join(again("a-2")));
    answer(rig.sync("a-2"));
    assert_eq!(rig.commit("a-2", "t", 1, &committed(3, 0)), Ok(()));
    assert_eq!(rig.offset("t"), Some(3));
}
