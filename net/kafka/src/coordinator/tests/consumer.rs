//! The `consumer` protocol, request by request.

use std::collections::BTreeSet;

use bytes::BufMut;

use super::*;
use crate::coordinator::consumer::{Answer, Consumers, Sender, Topics};
use crate::wire::consumer::{
    Heartbeat, JOIN, LEAVE, PARK, Part, decode_assignment, encode_assignment,
};

/// The topics `t`, `u` and so on, with these numbers of partitions. Their ids count from 1.
pub(super) fn topics(revision: u64, counts: &[i32]) -> Topics {
    let logs = (1..).zip('t'..).zip(counts).flat_map(|((id, name), count)| {
        (0..*count).map(move |index| (GroupId(id), format!("{name}-{index}")))
    });
    let logs = Vec::from_iter(logs);
    Topics::new(revision, logs.iter().map(|it| (it.0, it.1.as_str())))
}

pub(super) fn topic_name(id: GroupId) -> String {
    char::from(b's' + id.0 as u8).into()
}

/// A classic subscription of a member that keeps these partitions.
pub(super) fn keeping(names: &BTreeSet<String>, kept: &BTreeSet<Part>) -> Bytes {
    let mut out = vec![0, 1];
    out.put_u32(names.len() as u32);
    for name in names {
        out.put_u16(name.len() as u16);
        out.put_slice(name.as_bytes());
    }
    out.put_i32(-1);
    let kept = assignment(kept);
    out.put_slice(&kept[2..kept.len() - 4]);
    out.into()
}

pub(super) fn assignment(parts: &BTreeSet<Part>) -> Bytes {
    let named = Vec::from_iter(parts.iter().map(|it| (topic_name(it.0), it.1)));
    let mut topics: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    for (name, index) in &named {
        topics.entry(name).or_default().push(*index);
    }
    encode_assignment(&topics)
}

fn of_t(indexes: &[i32]) -> BTreeSet<Part> {
    indexes.iter().map(|it| (GroupId(1), *it)).collect()
}

fn brief(member: &str, epoch: i32) -> Heartbeat {
    Heartbeat {
        group: "g".into(),
        member: member.into(),
        epoch,
        instance: instance(member),
        ..Heartbeat::default()
    }
}

fn owning(member: &str, epoch: i32, indexes: &[i32]) -> Heartbeat {
    Heartbeat { owned: Some(of_t(indexes)), ..brief(member, epoch) }
}

pub(super) fn joining(member: &str) -> Heartbeat {
    Heartbeat {
        rebalance_timeout: Some(Duration::from_secs(REBALANCE_SECONDS)),
        names: Some(["t".into()].into()),
        ..owning(member, JOIN, &[])
    }
}

impl Rig {
    /// The user may not read the topic `w`.
    pub(super) fn beat_in(&mut self, topics: &Topics, request: &Heartbeat) -> Result<Answer, Code> {
        let sender = Sender {
            client: "client",
            host: "/127.0.0.1",
            session_timeout: Duration::from_secs(SESSION_SECONDS),
            topics,
            may_read: &|name| name != "w",
        };
        let result = self.groups.consumer_heartbeat(&self.user, request, &sender, self.now);
        result.map_err(|it| it.0)
    }

    /// A moment later, with four partitions in `t`. Returns the epoch and the new assignment.
    fn beat(&mut self, request: &Heartbeat) -> Result<(i32, Option<Vec<i32>>), Code> {
        self.now += Duration::from_millis(10);
        let answer = self.beat_in(&topics(1, &[4]), request)?;
        let indexes = |parts: Vec<Part>| parts.iter().map(|it| it.1).collect();
        Ok((answer.epoch, answer.assignment.map(indexes)))
    }

    fn consumers(&self) -> &Consumers {
        self.membership().consumers.as_ref().unwrap()
    }

    fn commit_in(&mut self, member: &str, epoch: i32, index: i32) -> Result<(), Code> {
        let caller = Caller { generation: epoch, ..self.caller(member) };
        let commits = [(Partition::new("t", index), committed(1, 0))].into();
        self.groups.commit(&self.user, &caller, commits, self.now)
    }

    /// `a` is in epoch 2, and is told to give up 2 and 3 to `b`, which is in epoch 3.
    fn with_revocation(a: &str) -> Self {
        let mut rig = Self::new();
        assert_eq!(rig.beat(&joining(a)), Ok((2, Some(vec![0, 1, 2, 3]))));
        assert_eq!(rig.beat(&joining("b")), Ok((3, Some(vec![]))));
        assert_eq!(rig.beat(&brief(a, 2)), Ok((2, Some(vec![0, 1]))));
        rig
    }
}

#[test]
fn a_partition_moves_only_after_its_owner_has_released_it() {
    let mut rig = Rig::with_revocation("a");
    rig.fail_over();
    assert_eq!(rig.beat(&owning("a", 2, &[0, 1, 2])), Ok((2, Some(vec![0, 1]))));
    assert_eq!(rig.beat(&brief("b", 3)), Ok((3, None)));
    assert_eq!(rig.commit_in("a", 2, 3), Ok(()));
    assert_eq!(rig.beat(&owning("a", 2, &[0, 1])), Ok((3, None)));
    assert_eq!(rig.consumers().state(), "Reconciling");
    assert_eq!(rig.beat(&brief("b", 3)), Ok((4, Some(vec![2, 3]))));
    // The reply was lost.
    assert_eq!(rig.beat(&owning("b", 3, &[])), Ok((4, Some(vec![2, 3]))));
    assert_eq!(rig.beat(&brief("a", 3)), Ok((4, None)));
    assert_eq!(rig.consumers().state(), "Stable");
    assert_eq!(rig.beat(&brief("a", 2)), Err(Code::FencedMemberEpoch));
    assert_eq!(rig.beat(&brief("a", 5)), Err(Code::FencedMemberEpoch));

    assert_eq!(rig.commit_in("a", 2, 1), Ok(()));
    assert_eq!(rig.commit_in("a", 2, 3), Err(Code::StaleMemberEpoch));
    assert_eq!(rig.commit_in("b", 3, 3), Err(Code::StaleMemberEpoch));
    assert_eq!(rig.commit_in("", -1, 3), Err(Code::UnknownMemberId));
}

#[test]
fn a_member_that_is_silent_or_keeps_its_partitions_is_removed() {
    for (is_silent, seconds) in [(true, SESSION_SECONDS), (false, REBALANCE_SECONDS)] {
        let mut rig = Rig::with_revocation("a");
        for _ in 0..seconds {
            assert_eq!(rig.beat(&brief("b", 3)), Ok((3, None)));
            if !is_silent {
                rig.beat(&brief("a", 2)).unwrap();
            }
            rig.now -= Duration::from_millis(if is_silent { 9 } else { 19 });
            rig.pass(1);
        }
        assert_eq!(rig.beat(&brief("b", 3)), Ok((4, Some(vec![0, 1, 2, 3]))));
        assert_eq!(rig.beat(&brief("a", 2)), Err(Code::UnknownMemberId));
    }
}

#[test]
fn a_static_member_gets_its_partitions_back_and_holds_up_nobody() {
    let mut rig = Rig::with_revocation("a-1");
    assert_eq!(rig.beat(&joining("a-2")), Err(Code::UnreleasedInstanceId));
    assert_eq!(rig.beat(&brief("a-1", PARK)), Ok((PARK, None)));
    rig.fail_over();
    assert_eq!(rig.beat(&brief("b", 3)), Ok((4, Some(vec![2, 3]))));
    assert_eq!(rig.commit_in("a-1", 2, 0), Err(Code::StaleMemberEpoch));
    assert_eq!(rig.beat(&joining("a-2")), Ok((4, Some(vec![0, 1]))));
    assert_eq!(rig.beat(&brief("a-1", 2)), Err(Code::FencedInstanceId));
    assert_eq!(rig.leave("", Some("a")), Ok(()));
    assert_eq!(rig.beat(&brief("b", 4)), Ok((5, Some(vec![0, 1, 2, 3]))));
}

#[test]
fn a_pattern_follows_the_topics_that_its_user_may_read() {
    let mut rig = Rig::new();
    for id in ["a", "b"] {
        let request = Heartbeat { names: None, pattern: Some("[u-z]".into()), ..joining(id) };
        assert_eq!(rig.beat(&request).unwrap().1, Some(vec![]));
    }
    let (later, mut given) = (topics(2, &[4, 1, 1, 1]), Vec::new());
    for id in ["a", "b", "a", "b", "a", "b"] {
        rig.now += Duration::from_millis(500);
        let request = brief(id, rig.consumers().members[id].epoch);
        given.extend(rig.beat_in(&later, &request).unwrap().assignment);
    }
    // The first member that saw the topics did not get both.
    assert_eq!(given, [[(GroupId(2), 0)], [(GroupId(3), 0)]]);
}

#[test]
fn a_change_of_one_member_writes_only_that_member() {
    let (mut rig, topics) = (Rig::new(), topics(1, &[1000]));
    for member in 0..100 {
        rig.beat_in(&topics, &joining(&member.to_string())).unwrap();
    }
    rig.write_all();
    rig.beat_in(&topics, &brief("7", LEAVE)).unwrap();
    let (count, size) = (rig.log.len(), rig.groups.usage.total());
    rig.fail_over();
    assert!(rig.log[count..].concat().len() < 200);
    assert_eq!(rig.consumers().members.len(), 99);
    assert_eq!(rig.groups.usage.total(), size);
    // Earlier releases see that the group is in use.
    let whole: serde_json::Value = serde_json::from_slice(&rig.log[count - 1]).unwrap();
    assert_eq!(whole["members"][1]["members"]["8"]["client"], "client");

    assert_eq!(rig.groups.delete("g", rig.now), Err(Code::NonEmptyGroup));
    rig.groups.drop_members(rig.now);
    assert_eq!(rig.beat(&brief("8", 2)), Err(Code::UnknownMemberId));
}

#[test]
fn a_group_too_large_for_a_record_survives_and_memory_is_limited() {
    let (mut rig, mut count) = (Rig::new(), 0);
    let names = BTreeSet::from_iter((0..30).map(|it| format!("{it:030000}")));
    let refusal = loop {
        let request = Heartbeat { names: Some(names.clone()), ..joining(&count.to_string()) };
        match rig.beat(&request) {
            Ok(_) => count += 1,
            Err(code) => break code,
        }
        if count == 2 {
            rig.fail_over();
            assert_eq!(rig.consumers().members.len(), 2);
        }
        assert!(count < 200);
    };
    assert_eq!(refusal, Code::GroupMaxSizeReached);
    assert_eq!(rig.beat(&brief("0", LEAVE)), Ok((LEAVE, None)));
}

#[test]
fn a_classic_member_keeps_its_partitions_and_commits_through_both_migrations() {
    let mut rig = Rig::new();
    let rejoin = |kept| with_metadata(again("a"), &keeping(&["t".into()].into(), &of_t(kept)));
    let caller = |rig: &Rig, generation| Caller { generation, ..rig.caller("a") };
    let sync = |rig: &mut Rig, generation, given: Bytes| {
        let request = SyncRequest {
            caller: caller(rig, generation),
            protocol_type: None,
            protocol: None,
            assignments: [("a".into(), given)].into(),
        };
        decode_assignment(&answer(rig.groups.sync(&None, request, rig.now)).assignment)
            .map(|it| it.0)
    };
    let mut custom = Join { is_new: true, ..rejoin(&[]) };
    custom.profile.protocols[0].name = "custom".into();
    answer(rig.join(custom));
    sync(&mut rig, 1, Bytes::from_static(b"\0\0\0\0\0\0\0\0\0\x01x"));
    assert_eq!(rig.beat(&joining("b")), Err(Code::GroupIdNotFound));
    answer(rig.join(rejoin(&[])));
    sync(&mut rig, 2, assignment(&of_t(&[0, 1, 2, 3])));

    assert_eq!(rig.beat(&joining("b")), Ok((3, Some(vec![]))));
    rig.fail_over();
    let beat = rig.groups.heartbeat(&caller(&rig, 2), rig.now);
    assert_eq!(beat, Err(Code::RebalanceInProgress));
    assert_eq!(rig.commit_in("a", 2, 3), Ok(()));
    assert_eq!(answer(rig.join(rejoin(&[0, 1, 2, 3]))).generation, 3);
    assert_eq!(sync(&mut rig, 3, Bytes::new()), Some(vec![("t".into(), vec![0, 1])]));
    assert_eq!(rig.beat(&brief("b", 3)), Ok((3, None)));
    assert_eq!(answer(rig.join(rejoin(&[0, 1]))).generation, 4);
    assert_eq!(rig.beat(&brief("b", 3)), Ok((4, Some(vec![2, 3]))));
    assert_eq!(rig.commit_in("a", 3, 0), Err(Code::IllegalGeneration));
    let other = rig.join(offering("c", &["other"]));
    assert_eq!(other.err(), Some(Code::InconsistentGroupProtocol));

    rig.beat(&joining("b")).unwrap();
    rig.beat(&brief("b", LEAVE)).unwrap();
    rig.fail_over();
    assert_eq!(rig.membership().status(), ("classic", "PreparingRebalance".into()));
    assert_eq!(rig.commit_in("a", 4, 0), Ok(()));
    let joined = answer(rig.join(rejoin(&[0, 1])));
    assert_eq!((joined.generation, &*joined.leader), (6, "a"));
    assert_eq!(rig.commit_in("a", 4, 0), Err(Code::IllegalGeneration));
}

#[test]
fn only_a_downgrade_refuses_the_commit_of_another_members_partition() {
    let mut rig = Rig::new();
    // Nobody has partition 3.
    let rebalance = |rig: &mut Rig, join: fn(&str) -> Join| {
        rig.initial_delay = Duration::from_secs(1);
        for member in ["a", "c"] {
            let subscription = keeping(&["t".into()].into(), &of_t(&[]));
            drop(rig.join(with_metadata(join(member), &subscription)).unwrap());
        }
        rig.pass(2);
        let given = [("a", of_t(&[0, 1])), ("c", of_t(&[2]))];
        let request = SyncRequest {
            caller: rig.caller(&rig.membership().leader),
            protocol_type: None,
            protocol: None,
            assignments: given.map(|(id, parts)| (id.into(), assignment(&parts))).into(),
        };
        answer(rig.groups.sync(&None, request, rig.now));
        rig.membership().generation
    };
    let generation = rebalance(&mut rig, first);
    assert_eq!(rig.commit_in("a", generation, 2), Ok(()));

    rig.beat(&joining("b")).unwrap();
    rig.beat(&brief("b", LEAVE)).unwrap();
    assert_eq!(rig.membership().status().0, "classic");
    let verdicts = [0, 2, 3].map(|index| rig.commit_in("a", generation, index));
    assert_eq!(verdicts, [Ok(()), Err(Code::IllegalGeneration), Ok(())]);

    let generation = rebalance(&mut rig, again);
    assert_eq!(rig.commit_in("a", generation, 2), Ok(()));
}

#[test]
fn a_classic_static_member_restarts_with_a_rebalance_if_partitions_would_stay_unread() {
    let join = |id, topic: &str, kept| {
        with_metadata(first(id), &keeping(&[topic.into()].into(), &of_t(kept)))
    };
    let cases: [(&[i32], _); 3] = [(&[0, 1], "t"), (&[0], "t"), (&[0, 1], "u")];
    let generations = cases.map(|(assigned, topic)| {
        let mut rig = Rig::new();
        rig.form(vec![join("a-1", "t", &[0, 1])]);
        let group = &mut rig.groups.by_name.get_mut("g").unwrap().membership;
        group.members.get_mut("a-1").unwrap().assignment = assignment(&of_t(assigned));
        answer(rig.join(join("a-2", topic, &[]))).generation
    });
    assert_eq!(generations, [1, 2, 2]);
}

/// The targets are not computed again within the same instant.
#[test]
fn a_member_that_joins_with_other_topics_gets_none_of_its_former_ones() {
    let topics = topics(1, &[2, 2]);
    for (old, new) in [("a-1", "a-2"), ("a", "a")] {
        let mut rig = Rig::new();
        let mut beat = |request| rig.beat_in(&topics, &request).unwrap().assignment;
        assert_eq!(beat(joining(old)), Some(Vec::from_iter(of_t(&[0, 1]))));
        if old != new {
            beat(brief(old, PARK));
        }
        let names = Some(["u".into()].into());
        assert_eq!(beat(Heartbeat { names, ..joining(new) }), Some(vec![]));
    }
}
