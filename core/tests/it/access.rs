//! What grants cover, and what the catalog keeps of passwords, revocations and throttles.

use std::collections::{BTreeMap, BTreeSet};

use ringwood_core::catalog::access::acl::{Kind, Operation};
use ringwood_core::catalog::access::{
    AccessChange, CertificateId, Grant, Need, Principal, Resource, Right, Verifier,
};
use ringwood_core::catalog::{Catalog, Change, Health};
use ringwood_core::id::{NodeId, UnixSeconds};
use ringwood_core::placement::Placement;
use ringwood_core::shard::Voter;
use ringwood_core::topology::Topology;

const TIME: UnixSeconds = UnixSeconds(1);

fn voters() -> [Voter; 1] {
    let (id, name, address) = (NodeId(1), "n1".into(), "h:1".into());
    [Voter { id, name, address }]
}

/// A catalog after these changes, as it is read from disk.
fn after(changes: &[Change]) -> Catalog {
    let mut catalog = Catalog::founding(Topology::founding(&voters(), &[], &Placement::SINGLE));
    catalog.enable();
    catalog.apply(catalog.entry(1, TIME, catalog.found(catalog.topology()))).unwrap();
    for (id, change) in (2..).zip(changes) {
        let action = catalog.plan(change, &Health::default()).unwrap().1.unwrap();
        catalog.apply(catalog.entry(id, TIME, action)).unwrap();
    }
    Catalog::decode(&catalog.encode()).unwrap()
}

fn grant(grants: &[Grant]) -> Change {
    let (user, grants) = ("u".into(), grants.into());
    Change::Grant { user, grants }
}

fn user() -> Principal {
    Principal::User("u".into())
}

fn logs(prefix: &str) -> Grant {
    Grant::new(Right::Read, Resource::Log, prefix)
}

fn topics(prefix: &str) -> Grant {
    Grant::topics(Right::Read, prefix)
}

#[test]
fn a_grant_covers_the_same_topics_on_every_port_or_warns() {
    let all = BTreeSet::from(["t", "t-0", "t-01", "t-1", "t-1-0", "t2-0"]);
    for (it, native, kafka, warns) in [
        (logs("t-1"), "t-1 t-1-0", "t-1", true),
        (logs("t-"), "t-0 t-01 t-1 t-1-0", "t t-1", true),
        (logs("t2"), "t2-0", "t2", false),
        (logs("t").exact(), "t", "", false),
        (topics("t-1"), "t-1-0", "t-1", false),
        (topics("t-"), "t-1-0", "t-1", false),
        (topics("t"), "t-0 t-1 t-1-0 t2-0", "t t-1 t2", true),
        (topics("t").exact(), "t-0 t-1", "t", false),
    ] {
        assert_eq!(it.warning("u", &all).is_some(), warns, "{it}");
        let policy = after(&[grant(&[it])]).policy().clone();
        let (mut logs, mut topics) = (Vec::from_iter(all.clone()), vec!["t", "t-1", "t2"]);
        logs.retain(|it| policy.allows(&user(), Need::On(Right::Read, Resource::Log, it)));
        topics.retain(|it| policy.permits(&user(), Operation::Read, Kind::Topic, it));
        assert_eq!([logs.join(" "), topics.join(" ")], [native, kafka]);
    }
}

#[test]
fn revoking_topics_takes_both_grants_and_revoking_logs_narrows_them() {
    for (named, left) in [(topics("t"), vec![]), (logs("t"), vec![topics("t")])] {
        let revoke = Change::Revoke { user: "u".into(), grants: vec![named] };
        let catalog = after(&[grant(&[logs("t"), topics("t")]), revoke]);
        assert_eq!(catalog.policy().users_seen_by(&user())[0].grants, left);
    }
}

#[test]
fn a_grant_to_describe_shows_offsets_and_allows_nothing_else() {
    let grants = [Resource::Log, Resource::Group].map(|it| Grant::new(Right::Describe, it, ""));
    let policy = after(&[grant(&grants)]).policy().clone();
    assert!(policy.permits_offsets(&user(), "x"));
    for kind in [Kind::Topic, Kind::Group] {
        let mut allowed = Operation::LIST.to_vec();
        allowed.retain(|it| policy.permits(&user(), *it, kind, "x"));
        assert_eq!(allowed, [Operation::Describe, Operation::DescribeConfigs]);
    }
}

#[test]
fn one_mechanism_replaces_a_password_that_was_set_for_both() {
    let verifier = |mechanism: &str| Verifier {
        mechanism: mechanism.into(),
        iterations: 1,
        salt: vec![1],
        stored_key: vec![1],
        server_key: vec![1],
    };
    let set = |mechanism: &str| {
        Change::Access(vec![AccessChange::SetVerifier {
            user: "u".into(),
            mechanism: mechanism.into(),
            verifier: Some(verifier(mechanism)),
            is_delegated: false,
        }])
    };
    let both = Change::SetPassword { user: "u".into(), verifiers: ["a", "b"].map(verifier).into() };
    let changes = [both, set("a"), set("b")];
    let has =
        |count| ["a", "b"].map(|it| after(&changes[..count]).policy().verifier("u", it).is_some());
    assert_eq!([2, 3].map(has), [[true, false], [true, true]]);
}

#[test]
fn a_revoked_certificate_survives_a_recovery_and_a_restore() {
    let id = CertificateId(u128::MAX - 1);
    let mut catalog = after(&[Change::Access(vec![AccessChange::RevokeCertificate(id)])]);
    catalog.recover(TIME, NodeId(1), &[]).unwrap();
    let restored =
        catalog.restored(&voters(), 1, &<_>::default(), &BTreeMap::new(), TIME, String::new());
    assert!(restored.policy().is_revoked(id));
}

#[test]
fn lifting_kafkas_throttle_restores_the_operators_limit() {
    use Change::{LimitMoveRate as Limit, ThrottleMoves as Throttle};
    let [a, b, c] = [1, 2, 3].map(|it| Some(it << 20));
    let (changes, expected): (Vec<_>, Vec<_>) = [
        (Throttle(a), a),
        (Throttle(None), None),
        (Limit(a), a),
        (Throttle(None), a),
        (Throttle(b), b),
        (Throttle(c), c),
        (Throttle(None), a),
        (Throttle(b), b),
        (Limit(c), c),
        (Throttle(None), c),
    ]
    .into_iter()
    .unzip();
    let limits = (1..=changes.len()).map(|it| after(&changes[..it]).topology().move_rate_limit);
    assert_eq!(Vec::from_iter(limits), expected);
}
