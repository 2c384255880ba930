mod archive;
mod assignments;
mod defaults;
mod epochs;
mod healing;
mod lineage;
mod placement;
mod recorded;
mod rule;
mod topics;

use std::time::Duration;

use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};

use super::*;
use crate::gossip::State;
use crate::id::Nanos;
use crate::placement::Placement;
use crate::shard::Voter;
use crate::topology::Settled;

/// A catalog with its log. Node `nK` has id K.
struct Cluster {
    follower: Follower,
    records: Vec<Vec<u8>>,
    health: Health,
}

fn founding(count: u64) -> Catalog {
    let voter = |id| Voter { id: NodeId(id), name: format!("n{id}"), address: format!("h:{id}") };
    let voters: Vec<_> = (1..=count).map(voter).collect();
    let mut catalog = Catalog::founding(Topology::founding(&voters, &[], &Placement::SINGLE));
    catalog.enable();
    catalog
}

fn names(prefix: &str, range: impl IntoIterator<Item = u64>) -> Vec<String> {
    range.into_iter().map(|number| format!("{prefix}{number}")).collect()
}

fn replace(old: u64, new: u64) -> Change {
    Change::ReplaceMember { old: format!("n{old}"), new: format!("n{new}") }
}

fn register(id: u64, name: u64, port: u64, rack: &str) -> Change {
    Change::Register {
        node: NodeId(id),
        name: format!("n{name}"),
        address: format!("h:{port}"),
        rack: rack.into(),
    }
}

impl Cluster {
    fn new(node_count: u64, log_count: u64) -> Self {
        let follower = Follower::new(founding(node_count.min(3)));
        let mut it = Self { follower, records: Vec::new(), health: Health::default() };
        it.commit(it.state().found(it.state().topology())).unwrap();
        for id in 4..=node_count {
            it.change(register(id, id, id, "")).unwrap();
        }
        it.finish(Change::AddMembers(names("n", 4..=node_count)));
        it.finish(Change::CreateLogs(names("log", 0..log_count), LogOptions::default()));
        it
    }

    fn state(&self) -> &Catalog {
        self.follower.catalog()
    }

    fn append(&mut self, record: Vec<u8>) -> Applied {
        let applied = self.follower.apply(NodeId(1), self.records.len() as u64, &record);
        self.records.push(record);
        applied.unwrap()
    }

    fn commit(&mut self, action: Action) -> Result<Outcome, Refusal> {
        let entry = self.state().entry(self.records.len() as u64, UnixSeconds(1), action);
        let Applied::Entry(_, result) = self.append(entry.encode()) else { panic!("not applied") };
        result
    }

    fn change(&mut self, change: Change) -> Result<Plan, Check> {
        let (plan, action) = self.state().plan(&change, &self.health).map_err(|it| it.check)?;
        self.commit(action.unwrap()).expect("a fresh plan applies");
        Ok(plan)
    }

    /// One round of reports from the nodes that are up.
    fn report(&mut self) {
        let (state, mut actions) = (self.state(), Vec::new());
        for &node in state.members.keys().filter(|it| !self.health.down.contains(it)) {
            let led = state
                .topology
                .logs
                .iter()
                .filter(|(_, log)| log.voters.contains(&node) && log.epoch > log.settled.epoch);
            let settled = led
                .map(|(group, log)| (*group, Settled { epoch: log.epoch, ..Settled::default() }))
                .collect();
            actions.push(Action::Progress { node, applied: state.topology.revision, settled });
        }
        for action in actions {
            self.commit(action).unwrap();
        }
    }

    fn settle(&mut self) {
        for _ in 0..100 {
            if self.state().is_settled() {
                return;
            }
            self.report();
        }
        panic!("the moves do not finish");
    }

    fn finish(&mut self, change: Change) -> Plan {
        let plan = self.change(change).unwrap();
        self.settle();
        plan
    }

    fn loads(&self) -> Vec<usize> {
        let overview = self.state().overview(self.state().topology(), &BTreeMap::new());
        overview.members.iter().map(|it| it.replicas).collect()
    }

    fn holders(&self, group: u32) -> Vec<u64> {
        self.state().topology.logs[&GroupId(group)].holders.iter().map(|it| it.0).collect()
    }
}

#[test]
fn logs_spread_evenly_over_nodes_racks_and_shards() {
    let mut cluster = Cluster::new(12, 0);
    for id in 1..=12 {
        let (address, rack) = (format!("h:{id}"), format!("r{}", (id - 1) / 4));
        cluster.commit(Action::Announce { node: NodeId(id), address, rack }).unwrap();
    }
    cluster.finish(Change::SetShards(2));
    cluster.finish(Change::CreateLogs(names("log", 0..1000), LogOptions::default()));
    assert_eq!(cluster.loads(), [250; 12]);
    assert_eq!(cluster.holders(0).len(), 5);
    for group in 1..=1000 {
        assert!(cluster.holders(group).iter().map(|id| (id - 1) / 4).eq(0..3));
    }
    for id in 1..=12 {
        assert_eq!(cluster.state().topology.logs_of(NodeId(id), ShardId(1)).count(), 125);
    }
}

#[test]
fn growing_and_shrinking_move_only_what_they_must() {
    let mut cluster = Cluster::new(3, 400);
    cluster.change(register(4, 4, 4, "")).unwrap();
    assert_eq!(cluster.loads(), [400, 400, 400, 0]);
    assert_eq!(cluster.finish(Change::AddMembers(names("n", [4]))).logs_moved, 300);
    assert_eq!(cluster.loads(), [300; 4]);
    assert_eq!(cluster.finish(Change::RemoveMembers(names("n", [1]))).logs_moved, 301);
    assert_eq!((cluster.loads(), cluster.holders(0)), (vec![400; 3], vec![2, 3, 4]));
}

#[test]
fn unsafe_changes_are_refused() {
    let mut cluster = Cluster::new(3, 2);
    assert_eq!(cluster.change(Change::RemoveMembers(names("n", [1]))), Err(Check::TooFewNodes));
    assert_eq!(cluster.change(register(9, 1, 9, "")), Err(Check::Duplicate));
    assert_eq!(cluster.change(register(9, 9, 1, "")), Err(Check::Duplicate));
    assert_eq!(cluster.change(replace(1, 4)), Err(Check::NotFound));
    assert_eq!(cluster.change(replace(1, 2)), Err(Check::TooFewNodes));
    cluster.change(register(4, 4, 4, "")).unwrap();
    assert_eq!(cluster.change(replace(4, 1)), Err(Check::Invalid));
    cluster.health.down = [NodeId(4)].into();
    assert_eq!(cluster.change(replace(1, 4)), Err(Check::Unreachable));
    cluster.health.down = [NodeId(1)].into();
    assert_eq!(
        cluster.change(Change::CreateLogs(names("x", 0..10_239), LogOptions::default())),
        Err(Check::Limit)
    );
    assert_eq!(
        cluster.state().check_stop(&names("n", [2]), cluster.health.clone()).unwrap_err().check,
        Check::NoMajority
    );
    cluster.health.unfit = [(CATALOG, NodeId(3))].into();
    assert_eq!(cluster.change(replace(1, 4)), Err(Check::NoMajority));
    cluster.health.unfit.clear();
    let plan = cluster.change(replace(1, 4)).unwrap();
    assert_eq!(plan.failures_tolerated, Tolerance { before: 0, during: 0, after: 1 });
    assert_eq!(cluster.change(Change::RemoveMembers(names("n", [2]))), Err(Check::Conflict));
    assert_eq!(
        Cluster::new(1, 0).change(Change::RemoveMembers(names("n", [1]))),
        Err(Check::TooFewNodes)
    );
}

#[test]
fn a_repeated_replacement_points_to_the_history_before_it_advises_a_new_directory() {
    let cluster = Cluster::new(3, 2);
    let refusal = cluster.state().plan(&replace(3, 3), &cluster.health).unwrap_err();
    assert!(refusal.fix.starts_with("if 'ringwood member history' lists"), "{}", refusal.fix);
}

#[test]
fn a_retried_edit_applies_once_and_a_stale_plan_never() {
    let mut cluster = Cluster::new(4, 1);
    let (_, stale) =
        cluster.state().plan(&Change::RemoveMembers(names("n", [4])), &cluster.health).unwrap();
    cluster.change(Change::CreateLogs(names("new", [1]), LogOptions::default())).unwrap();
    let retry = cluster.records.last().unwrap().clone();
    assert!(matches!(cluster.append(retry), Applied::Entry(_, Ok(Outcome::Done))));
    assert_eq!(cluster.state().user_logs().count(), 2);
    assert_eq!(cluster.commit(stale.unwrap()), Err(Refusal::outdated()));
}

#[test]
fn new_logs_avoid_suspect_and_drained_nodes() {
    let mut cluster = Cluster::new(5, 0);
    cluster.finish(Change::Drain("n2".into()));
    cluster.health.suspect = [NodeId(1)].into();
    cluster.finish(Change::CreateLogs(names("log", 0..4), LogOptions::default()));
    assert_eq!(cluster.loads(), [0, 0, 4, 4, 4]);
}

#[test]
fn recovery_keeps_what_it_can_and_shuts_the_others_out() {
    let mut cluster = Cluster::new(9, 3);
    let mut recovered = cluster.state().clone();
    let recovery = recovered.recover(UnixSeconds(2), NodeId(1), &names("n", [4, 5])).unwrap();
    assert_eq!(recovery.forced, [(GroupId(1), "log0".into(), "n1".into())]);
    assert_eq!((recovery.intact, recovery.lost), (names("log", [1]), names("log", [2])));
    let mut first = Follower::new(recovered);
    first.attach(0, UnixSeconds(3));
    let install = |cluster: &Cluster, id| {
        Follower::new(cluster.state().clone()).install(NodeId(id), first.catalog().clone())
    };
    assert_eq!([install(&cluster, 4), install(&cluster, 2)], [Ok(true), Err(FollowError::ShutOut)]);
    cluster.finish(Change::CreateLogs(names("late", [0]), LogOptions::default()));
    assert_eq!(install(&cluster, 4), Err(FollowError::RecoveredFromOlder));
}

#[test]
fn tokens_rise_with_each_recovery_from_a_copy_and_with_wrong_clocks() {
    let recovered = |from: &Catalog, time| {
        let mut state = from.clone();
        state.recover(UnixSeconds(time), NodeId(1), &[]).unwrap();
        state
    };
    let cluster = Cluster::new(3, 1);
    let [first, second, ahead] =
        [1_800_000_000, 1_800_000_060, u64::MAX].map(|time| recovered(cluster.state(), time));
    assert!(second.last_token() > first.last_token() + 60 * 100);
    assert!(recovered(&ahead, 0).last_token() > ahead.last_token() + (1 << 39));
}

#[test]
fn a_reader_behind_the_trim_point_continues_from_a_snapshot() {
    let mut cluster = Cluster::new(3, 8000);
    let (first, parts) = (cluster.state().offset(), cluster.state().snapshot_records());
    assert!(parts.len() > 1);
    for (number, part) in (0..).zip(parts) {
        cluster.change(Change::DeleteLogs(names("log", [number]))).unwrap();
        cluster.append(part);
    }
    let mut reader = Follower::new(founding(3));
    reader.on_trimmed(first);
    let mut at = first;
    while let Some(record) = cluster.records.get(at as usize) {
        at = if reader.apply(NodeId(2), at, record).unwrap() == Applied::Snapshot {
            first
        } else {
            at + 1
        };
    }
    assert!(reader.catalog() == cluster.state());
    assert_eq!(reader.apply(NodeId(2), reader.position(), b"other"), Err(FollowError::Rewound));
}

#[test]
fn random_commands_keep_every_log_fully_placed_and_mutated_records_never_panic() {
    for seed in 0..30 {
        let mut random = SplitMix64::seed_from_u64(seed);
        let mut below = |bound: u64| random.next_u64() % bound;
        let mut cluster = Cluster::new(4, 5);
        for step in 0..100 {
            let (node, log) = (1 + below(8), names("log", [below(8)]));
            let options = LogOptions::default().replicas(below(6) as usize);
            let change = match below(9) {
                0 | 1 => {
                    register(100 + step, node, 1 + below(12), ["", "a", "b"][below(3) as usize])
                }
                2 => Change::AddMembers(names("n", [node])),
                3 => Change::RemoveMembers(names("n", [node])),
                4 => replace(node, 1 + below(8)),
                5 => Change::CreateLogs(log, options),
                6 => Change::AlterLogs(log, options),
                7 => Change::DeleteLogs(log),
                _ => Change::Cancel(cluster.state().running().map_or(0, |it| it.id)),
            };
            cluster.health.down =
                cluster.state().members.keys().copied().filter(|_| below(8) == 0).collect();
            if cluster.change(change).is_err() {
                cluster.report();
            }
            let topology = cluster.state().topology();
            for log in topology.logs.values() {
                assert!(
                    !log.voters.is_empty() && log.voters.iter().all(|it| log.holders.contains(it)),
                    "seed {seed}"
                );
                assert!(
                    log.holders.iter().all(|it| topology.nodes.contains_key(it)),
                    "seed {seed}"
                );
            }
        }
        cluster.health.down.clear();
        cluster.settle();
        assert_eq!(Catalog::decode(&cluster.state().encode()).as_ref(), Some(cluster.state()));
        let mut reader = Follower::new(founding(3));
        for (offset, mut record) in (0..).zip(cluster.records) {
            let mut copy = Follower::new(reader.catalog().clone());
            reader.apply(NodeId(1), offset, &record).unwrap();
            let at = below(record.len() as u64) as usize;
            record[at] = b'0' + below(10) as u8;
            let moved = copy.apply(NodeId(1), offset, &record).is_ok();
            assert_eq!(copy.catalog().offset(), offset + u64::from(moved));
        }
    }
}

#[test]
fn an_unreadable_entry_stops_the_follower_in_front_of_it() {
    let mut cluster = Cluster::new(3, 1);
    let before = cluster.state().clone();
    let entry = |action: &str| format!(r#"{{"id":9,"era":0,"time":1,"action":{action}}}"#);
    for record in [
        "not an entry".to_owned(),
        entry(r#"{"compact":{}}"#),
        entry(r#"{"edit":{"version":2,"summary":"","edit":{"set_level":{"level":200}}}}"#),
    ] {
        let applied = cluster.follower.apply(NodeId(1), before.offset(), record.as_bytes());
        assert_eq!(applied, Err(FollowError::Unreadable), "{record}");
        assert_eq!(cluster.state(), &before);
    }
}

/// The entries and the state are stored, so these files must keep their meaning.
#[test]
fn golden_entries_give_the_golden_state() {
    let mut follower = Follower::new(founding(3));
    for (offset, line) in (0..).zip(include_str!("../../tests/golden/catalog_entries.txt").lines())
    {
        assert!(
            matches!(
                follower.apply(NodeId(1), offset, line.as_bytes()),
                Ok(Applied::Entry(_, Ok(_)))
            ),
            "{line}"
        );
    }

    assert_eq!(
        Catalog::decode(include_bytes!("../../tests/golden/catalog_state.txt")).as_ref(),
        Some(follower.catalog())
    );
}

/// The entries continue from the golden state. Three are stale or repeated, and leave no decision.
#[test]
fn golden_requests_give_the_golden_decisions() {
    let state = Catalog::decode(include_bytes!("../../tests/golden/catalog_state.txt")).unwrap();
    let mut follower = Follower::new(state);
    for line in include_str!("../../tests/golden/catalog_entries_2.txt").lines() {
        let offset = follower.catalog().offset();
        follower.apply(NodeId(1), offset, line.as_bytes()).unwrap();
    }
    let state = follower.catalog();
    assert_eq!(
        serde_json::to_string(&state.decisions).unwrap(),
        include_str!("../../tests/golden/catalog_decisions.txt").trim_end()
    );
    assert_eq!((state.leases().get("l"), state.user_logs().count()), (None, 0));
    assert_eq!(Catalog::decode(&state.encode()).as_ref(), Some(state));
}

#[test]
fn the_state_of_an_earlier_cluster_with_the_same_names_is_refused() {
    let earlier = Cluster::new(5, 3);
    let mut current = founding(3);
    current.apply(current.entry(77, UnixSeconds(1), current.found(current.topology()))).unwrap();
    assert_eq!(
        Follower::new(current).install(NodeId(1), earlier.state().clone()),
        Err(FollowError::OtherFounding)
    );
}
