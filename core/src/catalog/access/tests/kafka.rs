//! ACLs, quotas, and the passwords that Kafka clients set.

use super::*;
use crate::catalog::access::acl::{CLUSTER_NAME, Kind, Operation};
use crate::topology::Level;

fn acl(user: &str, operation: Operation, kind: Kind, name: &str) -> Acl {
    Acl { user, kind, name, is_prefix: false, operation }.owned()
}

fn access(
    catalog: &mut Catalog,
    changes: impl IntoIterator<Item = AccessChange>,
) -> Result<(), Check> {
    change(catalog, &Change::Access(Vec::from_iter(changes))).map_err(|it| it.check)
}

fn verifier(mechanism: &str) -> Verifier {
    Verifier {
        mechanism: mechanism.into(),
        iterations: 1,
        salt: vec![1],
        stored_key: vec![2],
        server_key: vec![3],
    }
}

fn password(user: &str, mechanism: &str, is_delegated: bool) -> AccessChange {
    AccessChange::SetVerifier {
        user: user.into(),
        mechanism: mechanism.into(),
        verifier: Some(verifier(mechanism)),
        is_delegated,
    }
}

#[test]
fn acls_read_back_and_allow_what_a_scan_of_them_allows() {
    let mut random = SplitMix64::seed_from_u64(1);
    let mut below = |count: usize| random.next_u32() as usize % count;
    let (mut policy, mut model) = (Policy::default(), BTreeSet::new());
    policy.change(&password("bob", "a", false));
    let mut allowed_count = 0;
    for _ in 0..5000 {
        let [new, asked] = [3, 5].map(|size| {
            let name = String::from_iter((0..=below(size)).map(|_| ['a', 'é', 'è', '*'][below(4)]));
            let (user, operation) = (["bob", "eve", "*"][below(3)], Operation::LIST[below(3)]);
            Acl { is_prefix: below(3) > 0, ..acl(user, operation, Kind::LIST[below(2)], &name) }
        });
        model.insert(new.clone());
        policy.change(&AccessChange::AddAcl(new));
        if let Some(old) = model.iter().nth(below(50)).cloned().filter(|_| model.len() > 30) {
            model.remove(&old);
            policy.change(&AccessChange::RemoveAcl(old));
        }
        assert_eq!(BTreeSet::from_iter(policy.acls(None).map(|it| it.owned())), model);
        let expected = model.iter().any(|it| {
            let matches = match it.is_prefix {
                true => asked.name.starts_with(&it.name),
                false => it.name == asked.name || it.name == "*",
            };
            matches
                && it.user != "eve"
                && it.kind == asked.kind
                && [Operation::All, asked.operation].contains(&it.operation)
        });
        let permits =
            |user| policy.permits(&principal(user), asked.operation, asked.kind, &asked.name);
        assert_eq!((permits("bob"), permits("unknown")), (expected, false));
        assert!(!policy.allows(&principal("bob"), Need::Status));
        allowed_count += usize::from(expected);
    }
    assert!((500..4500).contains(&allowed_count), "{allowed_count}");
}

#[test]
fn quotas_follow_kafkas_precedence() {
    use Selector::{Absent, Default, Named};
    let (bob, app) = (|| Named("bob".into()), || Named("app".into()));
    let order = [
        (bob(), app()),
        (bob(), Default),
        (bob(), Absent),
        (Default, app()),
        (Default, Default),
        (Default, Absent),
        (Absent, app()),
        (Absent, Default),
    ];
    let (mut policy, direction) = (Policy::default(), Direction::Fetch);
    for (rate, (user, client)) in (1..).zip(order.into_iter().rev()) {
        let expected = Quota {
            bytes_per_second: rate,
            is_per_user: user != Absent,
            is_per_client: client != Absent,
        };
        policy.set_quota(&Entity { user, client }, direction, Some(rate));
        assert_eq!(policy.quota(direction, &principal("bob"), "app"), Some(expected));
    }
    assert_eq!(policy.quota(Direction::Produce, &principal("bob"), "app"), None);
    assert_eq!(policy.quota(direction, &Principal::Anonymous, "").unwrap().bytes_per_second, 4);
}

#[test]
fn a_delegates_password_never_leads_to_a_grant() {
    let catalog = &mut catalog();
    let alter = acl("tool", Operation::Alter, Kind::Cluster, CLUSTER_NAME);
    access(catalog, [AccessChange::AddAcl(alter)]).unwrap();
    for (sender, user, is_delegated, is_allowed) in [
        ("node", Some("tool"), true, true),
        ("node", Some("tool"), false, false),
        ("node", Some("all"), true, false),
        ("tool", None, true, false),
    ] {
        let change = Change::Access(vec![password("bob", "a", is_delegated)]);
        let request = json!({"apply": {"id": 1, "guard": {"seen": 0, "deadline": 0}, "change": change, "on_behalf_of": user}});
        let request = serde_json::from_value(request).unwrap();
        assert_eq!(catalog.policy.authorise(principal(sender), &request).is_ok(), is_allowed);
    }
    assert_eq!(access(catalog, [password("admin", "a", true)]), Err(Check::Denied));
    access(catalog, ["a", "b"].map(|it| password("bob", it, true))).unwrap();
    let grant = Change::Grant { user: "bob".into(), grants: vec![Grant::cluster(Right::Admin)] };
    let set_all =
        |user: &str| Change::SetPassword { user: user.into(), verifiers: vec![verifier("a")] };
    for reset in [Change::Access(vec![password("bob", "a", false)]), set_all("bob")] {
        assert!(change(catalog, &grant).is_err());
        let serial = catalog.policy.serial("bob");
        change(catalog, &reset).unwrap();
        assert_ne!(catalog.policy.serial("bob"), serial);
    }
    change(catalog, &grant).unwrap();
    for name in ["oauth:bob", "*", "ANONYMOUS"] {
        assert!(change(catalog, &set_all(name)).is_err());
        assert!(catalog.policy.verifier(name, "a").is_none());
        assert!(access(catalog, [password(name, "a", false)]).is_err());
    }
}

#[test]
fn the_defaults_for_topics_need_the_right_to_configure_the_cluster() {
    let catalog = &mut catalog();
    let acls = [
        acl("tool", Operation::AlterConfigs, Kind::Cluster, CLUSTER_NAME),
        acl("owner", Operation::AlterConfigs, Kind::Topic, "*"),
    ];
    access(catalog, acls.map(AccessChange::AddAcl)).unwrap();
    for (user, is_allowed) in [("tool", true), ("owner", false)] {
        let change = json!({"set_topic_defaults": {"partitions": 2}});
        let request = json!({"apply": {"id": 1, "guard": {"seen": 0, "deadline": 0}, "change": change, "on_behalf_of": user}});
        let request = serde_json::from_value(request).unwrap();
        assert_eq!(catalog.policy.authorise(principal("node"), &request).is_ok(), is_allowed);
    }
}

#[test]
fn a_connection_does_not_pass_to_a_new_user_of_the_same_name() {
    let (mut catalog, mut guard) = (catalog(), guard());
    let connect = || Remote::new(Credential::Accepted(principal("reader")));
    let (mut old, request) = (connect(), frame(&StatusRequest::default()));
    assert!(passes(&guard, &mut old, false, &request));
    change(&mut catalog, &Change::DeleteUser("reader".into())).unwrap();
    let (user, grants) = ("reader".into(), vec![Grant::cluster(Right::Admin)]);
    change(&mut catalog, &Change::Grant { user, grants }).unwrap();
    guard.update(Arc::new(catalog.topology.clone()), catalog.policy.clone());
    assert!(!passes(&guard, &mut old, false, &request));
    assert!(passes(&guard, &mut connect(), false, &request));
}

#[test]
fn a_thousand_users_of_a_hundred_acls_fit_and_the_limits_hold() {
    let catalog = &mut catalog();
    let acls = |users: usize, each: usize, size: usize| {
        (0..users * each).map(move |at| {
            let (user, name) = (format!("u{}", at / each), format!("{at:0size$}"));
            AccessChange::AddAcl(acl(&user, Operation::Read, Kind::Topic, &name))
        })
    };
    assert_eq!(access(catalog, acls(1, 1025, 8)), Err(Check::Limit));
    assert_eq!(access(catalog, acls(USER_COUNT_MAX, 1, 8)), Err(Check::Limit));
    access(catalog, acls(1000, 100, 64)).unwrap();
    assert_eq!(access(catalog, acls(100, 100, 65)), Err(Check::Limit));
    assert!(Catalog::decode(&catalog.encode()).as_ref() == Some(catalog));
    catalog.topology.level = Level::V2;
    assert_eq!(access(catalog, acls(1, 1, 8)), Err(Check::NotUpgraded));
}

/// Samples of stored data, which later releases must read.
#[test]
fn the_stored_forms_stay() {
    let changes = r#"[
        {"add_acl": {"user": "u", "kind": "transactional_id", "name": "t", "is_prefix": true, "operation": "write"}},
        {"remove_acl": {"user": "v", "kind": "topic", "name": "t", "is_prefix": false, "operation": "all"}},
        {"set_verifier": {"user": "u", "mechanism": "m", "is_delegated": true, "verifier": VERIFIER}},
        {"set_quota": {"entity": {"user": {"named": "u"}, "client": "default"}, "direction": "fetch", "rate": 9}}]"#;
    let state = r#"{"last_serial": 1,
        "policy": {"u": {"grants": [], "verifiers": [VERIFIER], "delegated": ["m"], "serial": 1,
            "acls": {"transactional_id": {"literal": {}, "prefixed": {"t": 16}}}}},
        "quotas": [{"entity": {"user": {"named": "u"}, "client": "default"}, "direction": "fetch", "bytes_per_second": 9}]}"#;
    let [changes, state] =
        [changes, state].map(|it| it.replace("VERIFIER", &json!(verifier("m")).to_string()));
    let mut policy = Policy::default();
    policy.users.clear();
    for change in serde_json::from_str::<Vec<AccessChange>>(&changes).unwrap() {
        policy.change(&change);
    }
    assert_eq!(policy, serde_json::from_str(&state).unwrap());
}
