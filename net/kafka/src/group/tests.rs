use ringwood_core::id::GroupId;

use super::rebalance::{Joined, Reply, State};
use super::store::Committed;
use super::wire::{Caller, Join};
use super::*;

fn caller(member: &str, generation: i32) -> Caller {
    Caller {
        group: "g".into(),
        generation,
        member: member.into(),
        instance: Some(member[..1].into()),
    }
}

fn join(groups: &mut Groups, member: &str, protocol: &str) -> Result<Reply<Joined>, Code> {
    let (session_timeout, rebalance_timeout) = (Duration::from_secs(10), Duration::from_secs(30));
    let join = Join {
        session_timeout,
        rebalance_timeout,
        protocol_type: "consumer".into(),
        protocols: vec![(protocol.into(), vec![1])],
    };
    groups.change("g", |it| {
        it.join(&caller(member, -1), true, join, "client", "host".into())
    })
}

fn heartbeat(groups: &mut Groups, member: &str, generation: i32) -> Result<(), Code> {
    groups.change("g", |it| {
        it.check(&caller(member, generation), State::PreparingRebalance)
            .map(|_| ())
    })
}

fn replayed(records: Vec<Vec<u8>>) -> Groups {
    let mut groups = Groups::default();
    records.iter().for_each(|record| groups.replay(record));
    groups
}

#[test]
fn a_group_rebalances_and_continues_under_the_next_coordinator() {
    let groups = &mut Groups::default();
    assert_eq!(
        join(groups, "a", "range")
            .unwrap()
            .try_recv()
            .unwrap()
            .unwrap()
            .generation,
        1
    );
    assert_eq!(
        join(groups, "b", "other").unwrap_err(),
        Code::InconsistentGroupProtocol
    );
    let mut second = join(groups, "b", "range").unwrap();
    assert!(second.try_recv().is_err());
    assert_eq!(heartbeat(groups, "a", 1), Err(Code::RebalanceInProgress));
    assert_eq!(
        join(groups, "a", "range")
            .unwrap()
            .try_recv()
            .unwrap()
            .unwrap()
            .members
            .len(),
        2
    );
    assert_eq!(second.try_recv().unwrap().unwrap().members, []);
    let mut assigned = groups
        .change("g", |it| it.sync(&caller("b", 2), Vec::new()))
        .unwrap();
    groups
        .change("g", |it| {
            it.sync(&caller("a", 2), vec![("b".into(), "yours".into())])
        })
        .unwrap();
    assert_eq!(assigned.try_recv().unwrap().unwrap(), "yours");

    let groups = &mut replayed(groups.take_unwritten());
    assert_eq!(
        [heartbeat(groups, "b", 2), heartbeat(groups, "b", 1)],
        [Ok(()), Err(Code::IllegalGeneration)]
    );
    let mut restarted = join(groups, "b2", "range").unwrap();
    assert_eq!(heartbeat(groups, "b", 2), Err(Code::FencedInstanceId));
    // The first member sends heartbeats but never rejoins, and the second then falls silent.
    let start = Instant::now();
    for second in 0..=31 {
        assert_eq!(heartbeat(groups, "a", 2), Err(Code::RebalanceInProgress));
        groups.expire(start + Duration::from_secs(second));
    }
    assert_eq!(restarted.try_recv().unwrap().unwrap().leader, "b2");
    for second in [32, 41, 42] {
        assert_eq!(groups.delete("g"), Err(Code::NonEmptyGroup));
        groups.expire(start + Duration::from_secs(second));
    }
    assert_eq!(groups.delete("g"), Ok(()));
    assert!(replayed(groups.take_unwritten()).by_name.is_empty());
}

#[test]
fn a_snapshot_keeps_the_latest_offsets_of_existing_topics() {
    let mut groups = Groups::default();
    let entry = |topic: &str, offset| {
        (
            (topic.to_owned(), 0),
            Committed {
                log: GroupId(1),
                offset,
                metadata: "m".repeat(4000),
            },
        )
    };
    for offset in 0..200 {
        groups.commit("g", vec![entry("kept", offset), entry("recreated", offset)]);
    }
    groups.take_unwritten();
    let snapshot = groups.snapshot_if_due(|log| Some(GroupId(if log == "kept-0" { 1 } else { 2 })));
    assert_eq!(
        replayed(snapshot.unwrap()).by_name["g"].offsets,
        [entry("kept", 199)].into()
    );
    assert!(groups.snapshot_if_due(|_| None).is_none());
}
