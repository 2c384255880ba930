//! What the Kafka listener needs of the catalog: long names, topic settings and reserved room.

use super::*;
use crate::catalog::access::{Grant, KAFKA_GROUPS_LOG, Resource, Right};
use crate::catalog::request::{Guard, Intent, Prepared, Stale};
use crate::lease::{Answer, CLAIM_COUNT_MAX, Command, LeaseRefusal};
use crate::limits::{GROUP_COUNT_MAX, LOG_NAME_SIZE_MAX, RECORD_SIZE_MAX};

fn at_level(level: Level) -> Catalog {
    let mut catalog = founding(3);
    let found = catalog.found_at(level, catalog.topology());
    apply(&mut catalog, found).unwrap();
    catalog
}

fn apply(catalog: &mut Catalog, action: Action) -> Result<Outcome, Refusal> {
    catalog.apply(catalog.entry(catalog.topology.revision, UnixSeconds(1), action))
}

fn plan(catalog: &Catalog, change: &Change) -> Result<Action, Refusal> {
    Ok(catalog.plan(change, &Health::default())?.1.unwrap())
}

fn change(catalog: &mut Catalog, change: &Change) -> Result<Outcome, Refusal> {
    apply(catalog, plan(catalog, change)?)
}

/// The action for a write that was stamped when `seen` requests had been decided.
fn prepare(catalog: &Catalog, seen: u64, intent: Intent<'_>) -> Result<Action, call::CallError> {
    let deadline = Nanos(0);
    match catalog.prepare(deadline, u64::MAX, Guard { seen, deadline }, intent)? {
        Prepared::Propose(_, action) => Ok(*action),
        decided => panic!("{decided:?}"),
    }
}

fn create(names: Vec<String>) -> Change {
    Change::CreateLogs(names, LogOptions::default())
}

fn longest_names(range: std::ops::Range<usize>) -> Vec<String> {
    range.map(|it| format!("{it:x<LOG_NAME_SIZE_MAX$}")).collect()
}

fn settings(pairs: &[(&str, Option<&str>)]) -> SettingChanges {
    let pairs = pairs.iter();
    pairs.map(|(name, value)| ((*name).into(), value.map(String::from))).collect()
}

fn acquire(name: &str) -> Command {
    Command::Acquire {
        name: name.into(),
        claim: 1,
        holder: "h".into(),
        ttl_ms: 1_000,
        queue: false,
    }
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, Refusal>, check: Check, text: &str) {
    let refusal = result.unwrap_err();
    assert!(refusal.check == check && refusal.to_string().contains(text), "{refusal}");
}

#[test]
fn a_long_name_has_a_limit_and_stays_refused_in_an_entry_of_level_1() {
    let (mut old, new) = (at_level(Level::V1), at_level(Level::LATEST));
    let long = plan(&new, &create(longest_names(0..1))).unwrap();
    assert_refused(apply(&mut old, long), Check::NotUpgraded, "64 bytes");
    let too_long = create(vec!["x".repeat(LOG_NAME_SIZE_MAX + 1)]);
    assert_refused(plan(&new, &too_long), Check::Invalid, "1 to 264");
}

#[test]
fn a_lower_level_plans_no_change_until_one_entry_raises_it() {
    assert_eq!(founding(3).raise(), None, "the first entry has the level");
    for level in (1..Level::OLDEST.0).map(Level) {
        let (mut catalog, create) = (at_level(level), create(names("t", 0..1)));
        assert_refused(plan(&catalog, &create), Check::NotUpgraded, "takes no writes");
        let raise = catalog.raise().unwrap();
        apply(&mut catalog, raise.clone()).unwrap();
        assert_eq!((catalog.topology.level, catalog.raise()), (Level::OLDEST, None));
        assert_ne!(catalog.topology.identity, 0);
        change(&mut catalog, &create).unwrap();

        // Every node proposes the entry.
        let before = catalog.clone();
        apply(&mut catalog, raise).unwrap_err();
        assert_eq!(catalog, before);
    }
}

#[test]
fn a_planned_creation_fits_in_its_record_and_all_names_in_a_welcome() {
    let mut catalog = at_level(Level::LATEST);
    let refused = plan(&catalog, &create(longest_names(0..3_700)));
    assert_refused(refused, Check::Limit, "only about 3");
    let is_accepted = |count: &usize| plan(&catalog, &create(longest_names(0..*count))).is_ok();
    let count = 3_499 + Vec::from_iter(3_500..3_700).partition_point(is_accepted);
    let (largest, health) = (create(longest_names(0..count)), Health::default());
    let action = prepare(&catalog, 1, Intent::Change(&largest, &health, None)).unwrap();
    let mut entry = catalog.entry(u64::MAX, UnixSeconds(u64::MAX), action);
    entry.by = Some("\"".repeat(access::USER_NAME_SIZE_MAX));
    assert!(entry.encode().len() <= RECORD_SIZE_MAX);
    catalog.apply(entry).unwrap();

    // Creations do not conflict, so the limit must hold when they are applied.
    let [second, third] = [4_000, 8_000]
        .map(|first| plan(&catalog, &create(longest_names(first..first + 3_000))).unwrap());
    apply(&mut catalog, second).unwrap();
    assert_refused(apply(&mut catalog, third), Check::Limit, "list of all log names");
}

#[test]
fn a_grant_may_name_a_whole_long_log() {
    let grant = |prefix: String| Change::Grant {
        user: "alice".into(),
        grants: vec![Grant::new(Right::Read, Resource::Log, prefix)],
    };
    let catalog = at_level(Level::LATEST);
    plan(&catalog, &grant("x".repeat(LOG_NAME_SIZE_MAX))).unwrap();
    let refused = plan(&catalog, &grant("x".repeat(LOG_NAME_SIZE_MAX + 1)));
    assert_refused(refused, Check::Invalid, "not a valid prefix");
}

#[test]
fn settings_go_to_the_first_log_named_and_granularity_to_all() {
    let mut catalog = at_level(Level::LATEST);
    let options = LogOptions::default().segment_size(Some(5));
    let first = settings(&[("a", Some("1")), ("b", Some("2")), ("c", None)]);
    let created = Change::CreateLogs(names("t", 0..2), options).with_settings(first);
    change(&mut catalog, &created).unwrap();
    let options = LogOptions::default().segment_time(Some(Duration::from_secs(1)));
    let second = settings(&[("a", None), ("c", Some("3"))]);
    let altered = Change::AlterLogs(names("t", 0..2), options).with_settings(second);
    change(&mut catalog, &altered).unwrap();
    let logs = catalog.user_logs().map(|(_, log)| {
        let crate::topology::Granularity { bytes, millis } = log.granularity;
        format!("{bytes:?} {millis:?} {:?}", log.settings)
    });
    let expected = [r#"Some(5) Some(1000) {"b": "2", "c": "3"}"#, "Some(5) Some(1000) {}"];
    assert_eq!(Vec::from_iter(logs), expected);
}

#[test]
fn settings_are_bounded_per_log_and_per_cluster() {
    let mut catalog = at_level(Level::LATEST);
    let topic = |number: u64, size: usize| {
        let value = "v".repeat(size);
        create(names("t", [number])).with_settings(settings(&[("a", Some(&value))]))
    };
    assert_refused(plan(&catalog, &topic(0, 16 << 10)), Check::Limit, "16384");
    let many = names("s", 0..65).into_iter().map(|it| (it, Some(String::new())));
    let many = create(names("t", 0..1)).with_settings(many.collect());
    assert_refused(plan(&catalog, &many), Check::Limit, "65 settings");

    let late = plan(&catalog, &topic(999, 16_000)).unwrap();
    let count = (0..999).take_while(|it| change(&mut catalog, &topic(*it, 16_000)).is_ok());
    assert_eq!(count.count(), (4 << 20) / 16_007);
    let before = catalog.clone();
    assert_refused(apply(&mut catalog, late), Check::Limit, "all topics");
    assert_eq!(catalog, before);
    // A log's present settings do not count against its new ones.
    let same_size = settings(&[("a", Some(&"w".repeat(16_000)))]);
    let alter = Change::AlterLogs(names("t", 0..1), LogOptions::default());
    change(&mut catalog, &alter.with_settings(same_size)).unwrap();
}

#[test]
fn a_full_lease_table_has_room_for_the_listener_from_level_2_on() {
    let mut catalog = at_level(Level::V1);
    for name in names("jobs/", 0..CLAIM_COUNT_MAX as u64) {
        catalog.leases.apply(acquire(&name));
    }
    let is_full = |catalog: &mut Catalog, name| {
        let full = Outcome::Lease(Answer::Refused(LeaseRefusal::TooMany));
        apply(catalog, Action::Lease(acquire(name))) == Ok(full)
    };
    assert!(is_full(&mut catalog, "kafka/a"), "as in release 0.1.1");
    let raise = catalog.raise().unwrap();
    apply(&mut catalog, raise).unwrap();
    assert!(!is_full(&mut catalog, "kafka/a") && is_full(&mut catalog, "kafka"));
    let listed = |prefix| Vec::from_iter(catalog.leases.with_prefix(prefix).map(|it| it.name));
    assert_eq!(listed("kafka/"), ["kafka/a"]);
    assert_eq!(listed("jobs/9999").len(), 11);
}

#[test]
fn the_listeners_lease_requests_do_not_expire_with_the_request_window() {
    let catalog = at_level(Level::LATEST);
    let expired = |command: Command| prepare(&catalog, 0, Intent::Lease(&command)).err();
    let renew = |names: [&str; 2]| Command::RenewAll(names.map(|it| (it.into(), 1)).into());
    assert_eq!(expired(acquire("kafka/a")), None);
    assert_eq!(expired(renew(["kafka/a", "kafka/b"])), None);
    let stale = Some(call::CallError::Stale(Stale::Expired));
    assert_eq!(expired(acquire("jobs/a")), stale);
    assert_eq!(expired(renew(["kafka/a", "jobs/a"])), stale);
}

#[test]
fn the_last_log_is_reserved_while_a_listener_runs() {
    let mut catalog = at_level(Level::LATEST);
    change(&mut catalog, &create(names("a", 1..GROUP_COUNT_MAX as u64))).unwrap();
    let last = create(names("b", 0..1));
    plan(&catalog, &last).unwrap();
    catalog.leases.apply(acquire("kafka/a"));
    assert_refused(plan(&catalog, &last), Check::Limit, "reserved for Kafka");
    change(&mut catalog, &create(vec![KAFKA_GROUPS_LOG.into()])).unwrap();
    assert_refused(plan(&catalog, &last), Check::Limit, "10241 logs, and");
}

/// The entries continue from the golden state.
#[test]
fn golden_entries_give_the_golden_topic() {
    let state = include_bytes!("../../../tests/golden/catalog_state.txt");
    let mut catalog = Catalog::decode(state).unwrap();
    for line in include_str!("../../../tests/golden/catalog_entries_topics.txt").lines() {
        let entry: Entry = serde_json::from_str(line).unwrap();
        assert_eq!(entry.encode(), line.as_bytes());
        catalog.apply(entry).unwrap();
    }
    let logs = catalog.topology.logs.range(GroupId(3)..);
    let logs = logs.map(|(_, log)| serde_json::to_string(log).unwrap() + "\n");
    assert_eq!(String::from_iter(logs), include_str!("../../../tests/golden/catalog_topics.txt"));
}

#[test]
fn golden_entries_of_level_4_give_the_documented_fields() {
    let state = include_bytes!("../../../tests/golden/catalog_state.txt");
    let mut catalog = Catalog::decode(state).unwrap();
    for line in include_str!("../../../tests/golden/catalog_entries_4.txt").lines() {
        let entry: Entry = serde_json::from_str(line).unwrap();
        assert_eq!(String::from_utf8_lossy(&entry.encode()), line);
        catalog.apply(entry).unwrap();
    }
    let state = serde_json::to_string(&catalog).unwrap();
    for field in [
        r#""identity":30"#,
        r#""right":"describe","is_topic":true,"is_exact":true"#,
        r#""revoked_certificates":["000102030405060708090a0b0c0d0e0f"]"#,
        r#""suspended_move_rate":{"limit":null}"#,
        r#""generation":1,"nodes":{"2":{"home":7,"is_confirmed":true,"is_cut_off":true}}"#,
    ] {
        assert!(state.contains(field), "{field} in {state}");
    }
}

#[test]
fn golden_entries_of_level_6_give_the_documented_fields() {
    let state = include_bytes!("../../../tests/golden/catalog_state.txt");
    let mut catalog = Catalog::decode(state).unwrap();
    for line in include_str!("../../../tests/golden/catalog_entries_6.txt").lines() {
        let entry: Entry = serde_json::from_str(line).unwrap();
        assert_eq!(String::from_utf8_lossy(&entry.encode()), line);
        catalog.apply(entry).unwrap();
    }
    let state = serde_json::to_string(&catalog).unwrap();
    let topics = r#""topics":{"t":{"partition_count":2,"retention":{"bytes":null,"seconds":60},"wanted":1,"settings":{"a":"1"}}}"#;
    let defaults = r#""topic_defaults":{"partitions":6,"replicas":2,"retention_ms":60000,"#;
    assert!(state.contains(topics) && state.contains(defaults), "{state}");
    assert!(state.contains(r#""copy_found":"#), "{state}");
}

#[test]
fn the_log_of_groups_takes_no_retention_limit() {
    let (mut catalog, names) = (at_level(Level::LATEST), vec![KAFKA_GROUPS_LOG.to_owned()]);
    change(&mut catalog, &create(names.clone())).unwrap();
    let alter = Change::AlterLogs(names, LogOptions::default().retain_size(Some(1 << 30)));
    assert_refused(plan(&catalog, &alter), Check::Invalid, "would lose offsets");
}
