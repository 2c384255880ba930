//! The assignors, patterns and embedded formats. `group::tests` has the protocol.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use fastrand::Rng;
use ringwood_core::id::GroupId;

use super::Topics;
use super::assignor::{Assignor, Reader};
use crate::wire::Code;
use crate::wire::consumer::{Part, decode_assignment, encode_assignment, subscription};

type Member = (BTreeSet<GroupId>, BTreeSet<Part>);

fn random_counts(rng: &mut Rng) -> BTreeMap<GroupId, i32> {
    let ids = 1..rng.u32(2..7);
    ids.map(|id| (GroupId(id), rng.i32(1..30))).collect()
}

/// Checks that each subscribed partition goes to one subscriber. Returns how many have left a member.
fn assign(assignor: Assignor, counts: &BTreeMap<GroupId, i32>, members: &mut [Member]) -> usize {
    let readers = Vec::from_iter(
        members.iter().map(|(topics, target)| Reader { topics: topics.clone(), target }),
    );
    let (targets, mut moved) = (assignor.assign(counts, &readers), 0);
    let mut given = targets.concat();
    given.sort_unstable();
    let topics = BTreeSet::from_iter(members.iter().flat_map(|it| it.0.clone()));
    let all = topics.iter().flat_map(|id| (0..counts[id]).map(|index| (*id, index)));
    assert_eq!(given, Vec::from_iter(all));
    for ((topics, old), new) in members.iter_mut().zip(targets) {
        assert!(new.iter().all(|it| topics.contains(&it.0)));
        moved += old.iter().filter(|it| !new.contains(it)).count();
        *old = BTreeSet::from_iter(new);
    }
    moved
}

#[test]
fn uniform_moves_only_what_a_new_member_needs() {
    for seed in 0..50 {
        let rng = &mut Rng::with_seed(seed);
        let counts = random_counts(rng);
        let (total, mut members) = (counts.values().sum::<i32>() as usize, Vec::new());
        for _ in 0..20 {
            let mut expected = 0;
            if members.len() > 1 && rng.u8(..3) == 0 {
                members.remove(rng.usize(..members.len()));
            } else {
                members.push((counts.keys().copied().collect(), BTreeSet::new()));
                expected = total / members.len() * usize::from(members.len() > 1);
            }
            let moved = assign(Assignor::Uniform, &counts, &mut members);
            assert_eq!(moved, expected, "seed {seed}");
            let share = total / members.len();
            assert!(members.iter().all(|it| (share..=share + 1).contains(&it.1.len())));
        }
    }
}

#[test]
fn uniform_evens_out_different_subscriptions_and_then_moves_nothing() {
    for seed in 0..200 {
        let rng = &mut Rng::with_seed(seed);
        let counts = random_counts(rng);
        let mut members = vec![Member::default(); rng.usize(1..9)];
        for _ in 0..10 {
            let at = rng.usize(..members.len());
            members[at].0 = counts.keys().copied().filter(|_| rng.bool()).collect();
            assign(Assignor::Uniform, &counts, &mut members);
            for (topics, target) in &members {
                let fuller = members.iter().filter(|it| it.1.len() > target.len() + 1);
                let mut parts = fuller.flat_map(|it| &it.1);
                assert!(parts.all(|it| !topics.contains(&it.0)), "seed {seed}");
            }
            assert_eq!(assign(Assignor::Uniform, &counts, &mut members), 0);
        }
    }
}

#[test]
fn range_splits_topics_of_equal_size_alike() {
    let counts = BTreeMap::from([(GroupId(1), 4), (GroupId(2), 4)]);
    let mut members = vec![(counts.keys().copied().collect(), BTreeSet::new()); 3];
    assign(Assignor::Range, &counts, &mut members);
    let indexes = members.iter().map(|it| it.1.iter().map(|it| it.1).collect());
    let expected = [vec![0, 1, 0, 1], vec![2, 2], vec![3, 3]];
    assert_eq!(indexes.collect::<Vec<Vec<i32>>>(), expected);
}

#[test]
fn patterns_match_whole_names_of_topics() {
    let logs = "a.b-0 a.b-1 a.b-3 axb-0 B7-0 gap-1 plain a.b-0@kept".split(' ');
    let topics = Topics::new(1, (1..).map(GroupId).zip(logs));
    assert_eq!(topics.get("a.b").map(|it| (it.id.0, it.count)), Some((1, 2)));
    for (pattern, expected) in [
        (".*", "B7 a.b axb"),
        ("", ""),
        ("a", ""),
        ("a|axb", "axb"),
        ("(^a.*)|(^z)", "a.b axb"),
        (r"\Qa.\E.", "a.b"),
        (r"\\Q|a\.b", "a.b"),
        (r"(?i)b\d", "B7"),
        (r"[\w-.]{3}", "a.b axb"),
        (r"B[\d-_]|[a-c-x]+", "B7 axb"),
        (r"a[[x]b|B[&&7~~]|a{", "B7 axb"),
        (r"\141[^]x]\x{62}|[[:upper:]][]7]", "B7 a.b"),
    ] {
        assert_eq!(topics.matching(pattern).unwrap().join(" "), expected);
    }
    for pattern in ["a)(b", "[", "\\", "(?=a)", "(a{1000}){1000}"] {
        let code = topics.matching(pattern).unwrap_err().0;
        assert_eq!(code, Code::InvalidRegularExpression, "{pattern}");
    }
    let (mut rng, pieces) = (Rng::with_seed(1), "\\ Q E é ( ) .* [ ] { } - :".split(' '));
    let results = (0..500).map(|_| {
        let pattern =
            String::from_iter((0..5).flat_map(|_| rng.choice(Vec::from_iter(pieces.clone()))));
        topics.matching(&pattern).is_ok()
    });
    assert_eq!(BTreeSet::from_iter(results).len(), 2);
}

#[test]
fn classic_assignments_round_trip_and_damage_is_survived() {
    for seed in 0..200 {
        let rng = &mut Rng::with_seed(seed);
        let topics = ["a", "bb", "ccc"].map(|it| (it, vec![rng.i32(..); rng.usize(..4)]));
        let bytes = encode_assignment(&BTreeMap::from(topics.clone()));
        let named = topics.map(|(name, indexes)| (name.to_owned(), indexes));
        assert_eq!(decode_assignment(&bytes), Some((named.into(), false)));
        assert_eq!(decode_assignment(&bytes.slice(..rng.usize(1..bytes.len()))), None);
        let mut damaged = bytes.to_vec();
        damaged[rng.usize(..bytes.len())] = rng.u8(..);
        let damaged = Bytes::from(damaged);
        let _ = (decode_assignment(&damaged), subscription(&damaged));
    }
}
