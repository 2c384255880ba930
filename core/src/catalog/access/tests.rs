//! Every request kind for every role. A kind that is missing from these tables fails a test.

mod kafka;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::BytesMut;
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::*;
use crate::catalog::call::{Local, Request};
use crate::catalog::{Catalog, Change, Health, LogOptions};
use crate::frame::assembler::{Assembler, TagPolicy};
use crate::frame::client::{
    AcceptLoss, Append, Fetch, ScrubRequest, StatusRequest, Transfer, TrimRequest,
};
use crate::frame::extension::append::{Conditions, Operation};
use crate::frame::greeting::Hello;
use crate::frame::header::ClusterTag;
use crate::frame::message::Body;
use crate::frame::peer::BlockRequest;
use crate::frame::writer::FrameWriter;
use crate::frame::{Gate, Kind, Lane, extension};
use crate::id::{ClusterId, GroupId, NodeId, UnixSeconds};
use crate::lease::Command;
use crate::placement::Placement;
use crate::router::guard::{Credential, Guard, Remote, Verdict};
use crate::shard::{LogName, Voter};
use crate::topology::Topology;

/// Reader, appender and owner have their right on `app`; `all` has admin on every prefix.
const ROLES: &str = "outsider monitor reader appender owner all admin node";
const KNOWN: &str = "monitor reader appender owner all admin node";
const OWNERS: &str = "owner all admin node";
const ADMINS: &str = "admin node";
/// The groups of the logs `app-0`, `other` and `__kafka_groups`, and one that does not exist.
const APP: u32 = 1;
const OTHER: u32 = 2;
const INTERNAL: u32 = 3;
const UNKNOWN: u32 = 4;

fn principal(role: &str) -> Principal {
    match role {
        "node" => Principal::Node("n1".into()),
        user => Principal::User(user.into()),
    }
}

fn change(catalog: &mut Catalog, change: &Change) -> Result<(), Refusal> {
    let action = catalog.plan(change, &Health::default())?.1.unwrap();
    let mut entry = catalog.entry(catalog.topology().revision + 1, UnixSeconds(1), action);
    entry.by = Some("admin".into());
    catalog.apply(entry).map(drop)
}

fn catalog() -> Catalog {
    let voters = [1, 2].map(|id| Voter {
        id: NodeId(id),
        name: format!("n{id}"),
        address: format!("h:{id}"),
    });
    let logs = [(APP, "app-0"), (OTHER, "other"), (INTERNAL, KAFKA_GROUPS_LOG)];
    let logs = logs.map(|(group, name)| LogName { group: GroupId(group), name: name.into() });
    let mut catalog = Catalog::founding(Topology::founding(&voters, &logs, &Placement::SINGLE));
    catalog.enable();
    let found = catalog.entry(1, UnixSeconds(1), catalog.found(catalog.topology()));
    catalog.apply(found).unwrap();
    let on = |right, prefix| {
        [Resource::Log, Resource::Group, Resource::Lease]
            .map(|it| Grant::new(right, it, prefix))
            .to_vec()
    };
    for (user, grants) in [
        ("monitor", vec![Grant::cluster(Right::Read)]),
        ("reader", on(Right::Read, "app")),
        ("appender", on(Right::Append, "app")),
        ("owner", on(Right::Admin, "app")),
        ("all", on(Right::Admin, "")),
    ] {
        change(&mut catalog, &Change::Grant { user: user.into(), grants }).unwrap();
    }
    catalog
}

fn allowed_roles(is_allowed: impl Fn(Principal) -> bool) -> String {
    let roles: Vec<_> = ROLES.split(' ').filter(|it| is_allowed(principal(it))).collect();
    roles.join(" ")
}

fn tag() -> ClusterTag {
    ClusterTag::of(ClusterId(1))
}

fn frame(body: &impl Body) -> BytesMut {
    let mut frame = BytesMut::new();
    FrameWriter::new(tag()).write(body, &mut frame);
    frame
}

fn guard() -> Guard {
    let (mut guard, catalog) = (Guard::new(tag()), catalog());
    guard.update(Arc::new(catalog.topology().clone()), catalog.policy().clone());
    guard
}

fn passes(guard: &Guard, remote: &mut Remote, is_handshake: bool, frame: &[u8]) -> bool {
    let mut assembler = Assembler::new(TagPolicy::Exact(tag()));
    assembler.push(frame);
    guard.check(remote, is_handshake, &assembler.next().unwrap().unwrap()) == Verdict::Allow
}

#[test]
fn a_removed_node_has_no_rights_until_its_name_is_registered_again() {
    let register = |id| Change::Register {
        node: NodeId(id),
        name: "n3".into(),
        address: "h:3".into(),
        rack: String::new(),
    };
    let n3 = Principal::Node("n3".into());
    // Whether a client's handshake, a request on an open connection and a catalog request pass.
    let rights = |catalog: &Catalog| {
        let catalog = Catalog::decode(&catalog.encode()).unwrap();
        let (mut guard, policy) = (Guard::new(tag()), catalog.policy());
        guard.update(Arc::new(catalog.topology().clone()), policy.clone());
        let mut remote = Remote::new(Credential::Accepted(n3.clone()));
        [
            passes(&guard, &mut remote, true, &frame(&Hello::default())),
            passes(&guard, &mut remote, false, &frame(&Fetch::default())),
            policy.authorise(n3.clone(), &Request::Plan(Some(register(9)))).is_ok(),
        ]
    };
    let mut catalog = catalog();
    assert_eq!(rights(&catalog), [true; 3]);
    change(&mut catalog, &register(3)).unwrap();
    let remove = Change::RemoveMembers(vec!["n3".into()]);
    let mut old_level = catalog.clone();
    change(&mut catalog, &remove).unwrap();
    assert_eq!(rights(&catalog), [false; 3]);
    change(&mut catalog, &register(4)).unwrap();
    assert_eq!(rights(&catalog), [true; 3]);

    let action = old_level.plan(&remove, &<_>::default()).unwrap().1.unwrap();
    old_level.topology.level = crate::topology::Level::V1;
    old_level.apply(old_level.entry(9, UnixSeconds(1), action)).unwrap();
    assert_eq!(rights(&old_level), [true; 3], "an entry of level 1 revokes nothing");
}

#[test]
fn every_frame_kind_has_a_rule_for_every_role() {
    let append = |group| frame(&Append { group, ..Append::default() });
    let fence = |group| {
        let mut frame = append(group);
        Conditions { operation: Operation::Fence, ..Conditions::NONE }.extend(&mut frame);
        frame
    };
    let fetch = |group| frame(&Fetch { group, ..Fetch::default() });
    let trim = |group| frame(&TrimRequest { group, ..TrimRequest::default() });
    let transfer = |group| frame(&Transfer { group, ..Transfer::default() });
    let accept_loss = |group| frame(&AcceptLoss { group, request: 0 });
    let blocks = |group| frame(&BlockRequest { group, ..BlockRequest::default() });
    let extension_frame = |message: extension::Message| BytesMut::from(message.frame(tag()));
    let mut table = vec![
        (frame(&StatusRequest::default()), KNOWN),
        (frame(&ScrubRequest::default()), ADMINS),
        (frame(&Fetch { group: OTHER, from: u64::MAX, ..Fetch::default() }), KNOWN),
        (extension_frame(extension::Message::MembersRequest(Default::default())), KNOWN),
        (extension_frame(extension::Message::MetadataRequest(Default::default())), KNOWN),
        // The next test covers its contents.
        (extension_frame(extension::Message::Call(Default::default())), ROLES),
    ];
    let by_log: [(&dyn Fn(u32) -> BytesMut, _, _); 7] = [
        (&append, "appender owner all admin node", "node"),
        (&fence, "appender owner all admin node", "node"),
        (&fetch, "reader owner all admin node", "node"),
        (&trim, OWNERS, "node"),
        (&transfer, OWNERS, ADMINS),
        (&accept_loss, OWNERS, ADMINS),
        (&blocks, OWNERS, ADMINS),
    ];
    for (request, on_app, on_catalog) in by_log {
        let groups = [
            (APP, on_app),
            (OTHER, "all admin node"),
            (INTERNAL, ADMINS),
            (UNKNOWN, ADMINS),
            (0, on_catalog),
        ];
        table.extend(groups.map(|(group, roles)| (request(group), roles)));
    }
    let guard = guard();
    for (row, (frame, expected)) in table.iter().enumerate() {
        let is_allowed =
            |it| passes(&guard, &mut Remote::new(Credential::Accepted(it)), false, frame);
        assert_eq!(allowed_roles(is_allowed), *expected, "row {row}, kind {}", frame[9]);
        for credential in [Credential::Plaintext, Credential::NoCertificate] {
            assert!(!passes(&guard, &mut Remote::new(credential), false, frame));
        }
    }
    let enters = |code: &u8| {
        Kind::from_code(*code).is_some_and(|it| it.enters_on(Lane::Client))
            || extension::Message::body_size_max(*code, Gate::Lane(Lane::Client)).is_some()
    };
    for code in (0..=u8::MAX).filter(enters) {
        assert!(table.iter().any(|(frame, _)| frame[9] == code), "kind {code} is not in the table");
    }
}

/// The variants of an enum, as serde lists them when it meets an unknown one.
fn variants<T: DeserializeOwned + fmt::Debug>() -> BTreeSet<String> {
    let error = serde_json::from_value::<T>(json!("?")).unwrap_err().to_string();
    let names: BTreeSet<_> = error.split('`').skip(3).step_by(2).map(String::from).collect();
    assert!(names.len() > 2, "{error}");
    names
}

fn variant(value: &Value) -> String {
    value
        .as_str()
        .map_or_else(|| value.as_object().unwrap().keys().next().unwrap().clone(), String::from)
}

#[test]
fn every_catalog_request_has_a_rule_for_every_role() {
    const HOLDERS: &str = "appender owner all admin node";
    let acquire = |name| json!({"acquire": {"name": name, "claim": 1, "holder": "h", "ttl_ms": 1, "queue": false}});
    let leases = [
        (acquire("app"), HOLDERS),
        (acquire("other"), "all admin node"),
        (acquire("kafka/coordinator"), ADMINS),
        (json!({"renew": {"name": "app", "owner": {"token": 1}}}), HOLDERS),
        (json!({"release": {"name": "app", "owner": {"token": 1}}}), HOLDERS),
        (json!({"renew_all": [["app", 1]]}), HOLDERS),
        (json!({"renew_all": [["app", 1], ["kafka/broker/1", 2]]}), ADMINS),
        (json!({"renew_all": []}), "node"),
        (json!({"expire": [["app", 1, 1]]}), "node"),
    ];
    let changes = [
        (json!({"create_logs": [["app-1"], {}]}), OWNERS),
        (json!({"create_logs": [["app-1", "x"], {}]}), "all admin node"),
        (json!({"create_logs": [[KAFKA_GROUPS_LOG], {}]}), ADMINS),
        (json!({"alter_logs": [["app-0"], {}]}), OWNERS),
        (json!({"alter_logs": [["@catalog"], {}]}), ADMINS),
        (json!({"create_topic": [["app-1"], {}, {}]}), OWNERS),
        (json!({"create_assigned": [["app-1"], {}, {}, []]}), OWNERS),
        (json!({"reassign": {"app-0": []}}), ADMINS),
        (json!({"alter_topic": [["app-0"], {}, {}]}), OWNERS),
        (json!({"alter_topic": [["@catalog"], {}, {}]}), ADMINS),
        (json!({"delete_logs": ["app-0"]}), OWNERS),
        (json!({"start_epochs": ["app-0"]}), OWNERS),
        (json!({"delete_logs": []}), ADMINS),
        (json!({"add_members": ["n"]}), ADMINS),
        (json!({"remove_members": ["n"]}), ADMINS),
        (json!({"replace_member": {"old": "n", "new": "m"}}), ADMINS),
        (json!("balance_replicas"), ADMINS),
        (json!({"set_address": {"node": "n", "address": "h:1"}}), ADMINS),
        (json!({"drain": "n"}), ADMINS),
        (json!({"undrain": "n"}), ADMINS),
        (json!({"set_shards": 2}), ADMINS),
        (json!({"replace_dead_after": null}), ADMINS),
        (json!({"throttle_moves": null}), ADMINS),
        (json!({"limit_move_rate": null}), ADMINS),
        (json!({"cancel": 1}), ADMINS),
        (json!("upgrade"), ADMINS),
        (json!({"set_archive": ["/a", 1]}), ADMINS),
        (json!({"archive_grace": 1}), ADMINS),
        (json!({"set_topic_defaults": {"partitions": 1}}), ADMINS),
        (json!("take_over_archive"), ADMINS),
        (json!({"abandon_archive": ["/a", 1]}), ADMINS),
        (json!({"grant": {"user": "u", "grants": []}}), ADMINS),
        (json!({"revoke": {"user": "u", "grants": []}}), ADMINS),
        (json!({"access": []}), ADMINS),
        (json!({"delete_user": "u"}), ADMINS),
        (json!({"set_password": {"user": "u", "verifiers": []}}), ADMINS),
        (json!({"register": {"node": 9, "name": "n", "address": "h:1", "rack": ""}}), ADMINS),
        (json!({"replace_dead": [1]}), "node"),
        (json!({"retarget": [1]}), "node"),
        (json!({"heal": [1]}), "node"),
        (json!({"several": []}), ADMINS),
        (json!({"move_replica": ["a", 1, 2]}), ADMINS),
        (json!({"heal_after": null}), ADMINS),
        (json!({"rebuild_members": ["n"]}), ADMINS),
    ];
    let locals = [
        (json!("replicas"), "node"),
        (json!("disk"), "node"),
        (json!("vitals"), "node"),
        (json!("sizes"), "node"),
        (json!("obstacles"), "node"),
        (json!("elections"), "node"),
        (json!("timings"), KNOWN),
        (json!("snapshot"), ADMINS),
        (json!("latest_level"), "node"),
        (json!("lineage"), "node"),
        (json!({"refuses": {"era": 1, "recovered_by": null}}), "node"),
        (json!({"probe_archive": ["/a", 1]}), "node"),
        (json!({"find_object": ["/a", "b", 1]}), "node"),
        (json!("healing"), "node"),
        (json!("outsiders"), "node"),
        (json!("self_check"), "node"),
        (json!("run_age"), "node"),
        (json!("clock"), "node"),
        (json!({"import": {"group": 1, "source": 1, "first": 0, "start": 0, "fence": 0}}), ADMINS),
        (json!({"listener": {}}), ADMINS),
        (json!({"compare": {"revision": 1, "address": "h:1"}}), "node"),
        (json!({"await_revision": 1}), "node"),
        (json!("enable_catalog"), "node"),
        (json!({"mark_level": 2}), "node"),
        (json!("balance_leaders"), "node"),
    ];
    let watch = |name| json!({"watch_lease": {"name": name, "offset": 0, "until": {"held_by": 1}}});
    let for_user = |user| json!({"apply": {"id": 1, "guard": {"seen": 0, "deadline": 0}, "change": {"delete_logs": ["app-0"]}, "on_behalf_of": user}});
    let mut table = vec![
        (json!("overview"), KNOWN),
        (json!("sizes"), KNOWN),
        (json!("archived_parts"), KNOWN),
        (json!("revision"), KNOWN),
        (json!("stamp"), KNOWN),
        (json!({"plan": null}), KNOWN),
        (json!({"operation": 1}), KNOWN),
        (json!({"safe_to_stop": "n"}), KNOWN),
        (json!({"safe_to_stop_all": ["n"]}), KNOWN),
        (json!("balance_leaders"), ADMINS),
        (json!({"check_right": ["admin", "log", "?"]}), "all admin node"),
        (json!("leases"), KNOWN),
        (json!({"leases_with_prefix": "app"}), KNOWN),
        (json!("acls_and_quotas"), KNOWN),
        (json!("users"), KNOWN),
        (watch("app"), "reader appender owner all admin node"),
        (watch("kafka/coordinator"), ADMINS),
        (for_user("owner"), "node"),
        (for_user("reader"), ""),
    ];
    table.extend(leases.iter().map(|(it, roles)| {
        (json!({"lease": {"id": 1, "guard": {"seen": 0, "deadline": 0}, "command": it}}), *roles)
    }));
    table.extend(changes.iter().map(|(it, roles)| (json!({"plan": it}), *roles)));
    table.extend(changes.iter().map(|(it, roles)| {
        (json!({"apply": {"id": 1, "guard": {"seen": 0, "deadline": 0}, "change": it}}), *roles)
    }));
    table.extend(locals.iter().map(|(it, roles)| (json!({"local": it}), *roles)));
    let catalog = catalog();
    for (value, expected) in &table {
        let request: Request = serde_json::from_value(value.clone()).unwrap();
        let is_allowed = |it| catalog.policy().authorise(it, &request).is_ok();
        assert_eq!(allowed_roles(is_allowed), *expected, "{value}");
    }
    let listed =
        |rows: &[(Value, &str)]| rows.iter().map(|(it, _)| variant(it)).collect::<BTreeSet<_>>();
    assert_eq!(listed(&table), variants::<Request>());
    assert_eq!(listed(&changes), variants::<Change>());
    assert_eq!(listed(&leases), variants::<Command>());
    assert_eq!(listed(&locals), variants::<Local>());
}

#[test]
fn a_peer_needs_the_certificate_of_the_node_that_it_claims_to_be() {
    let hello = |node| frame(&Hello { node, ..Hello::default() });
    let guard = guard();
    for (node, expected) in [(0, KNOWN), (1, "node"), (2, "")] {
        let is_allowed =
            |it| passes(&guard, &mut Remote::new(Credential::Accepted(it)), true, &hello(node));
        assert_eq!(allowed_roles(is_allowed), expected);
        for credential in [Credential::Plaintext, Credential::NoCertificate] {
            assert!(!passes(&guard, &mut Remote::new(credential), true, &hello(node)));
        }
    }
    // The claimed node becomes known between the two frames of the handshake.
    let mut remote = Remote::new(Credential::Accepted(principal("node")));
    assert!(passes(&Guard::new(tag()), &mut remote, true, &hello(2)));
    let expect = extension::Expect {
        node: 1,
        incarnation: 0,
        revision: 0,
        read_lease: 0,
        log_count: 0,
        logs_checksum: 0,
        shard_count: 0,
    };
    assert!(!passes(&guard, &mut remote, true, &extension::Message::Expect(expect).frame(tag())));
}

#[test]
fn a_valid_grant_covers_its_prefix_and_no_internal_name() {
    let pieces = ["", "_", "__kafka_groups", "kafka", "/", "a", "*", "@catalog", "\n", "é", "-"];
    let (mut random, mut valid_count) = (SplitMix64::seed_from_u64(1), 0);
    for _ in 0..5000 {
        let mut text =
            || [(); 2].map(|()| pieces[random.next_u32() as usize % pieces.len()]).concat();
        let (prefix, name) = (text(), text());
        for resource in [Resource::Log, Resource::Lease] {
            let grant = Grant::new(Right::Admin, resource, &prefix);
            if grant.validate().is_err() {
                continue;
            }
            valid_count += 1;
            assert!(!prefix.contains(['*', '\n']));
            let user = User { grants: [grant].into(), ..User::default() };
            let is_internal = match resource {
                Resource::Log => ["@catalog", "__kafka_groups"].contains(&&*name),
                _ => name.starts_with("kafka/"),
            };
            assert_eq!(
                user.meets(Need::On(Right::Read, resource, &name)),
                name.starts_with(&prefix) && !is_internal
            );
            assert!(!user.meets(Need::On(Right::Read, Resource::Group, &name)) && !user.is_admin());
        }
    }
    assert!(valid_count > 1000);
}

#[test]
fn the_last_administrator_stays_and_log_changes_do_not_flush_the_history() {
    let mut catalog = catalog();
    let delete = Change::DeleteUser(FIRST_ADMIN.into());
    assert!(change(&mut catalog, &delete).unwrap_err().reason.contains("last administrator"));
    let grants = vec![Grant::cluster(Right::Admin)];
    change(&mut catalog, &Change::Grant { user: "root".into(), grants }).unwrap();
    change(&mut catalog, &delete).unwrap();
    let alter =
        Change::AlterLogs(vec!["other".into()], LogOptions::default().retain_size(Some(1 << 30)));
    for _ in 0..1100 {
        change(&mut catalog, &alter).unwrap();
    }
    let catalog = Catalog::decode(&catalog.encode()).unwrap();
    assert!(!catalog.policy().allows(&principal("admin"), Need::Status));
    assert_eq!(catalog.history.len(), 1024);
    let deletion = catalog.history.iter().find(|it| it.summary == "delete user admin");
    assert_eq!(deletion.unwrap().by.as_deref(), Some("admin"));
}
