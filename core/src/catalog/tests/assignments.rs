//! Spare replicas, manual assignments and reassignments.

use super::*;

fn nodes(ids: &[u64]) -> Vec<NodeId> {
    ids.iter().copied().map(NodeId).collect()
}

fn assigned(name: &str, ids: &[u64]) -> Change {
    let options = LogOptions::default().compact(true);
    Change::CreateLogs(vec![name.into()], options).with_assignment(vec![nodes(ids)])
}

fn reassign(name: &str, ids: &[u64]) -> Change {
    Change::Reassign([(name.into(), nodes(ids))].into())
}

impl Cluster {
    fn named(&self, name: &str) -> &Log {
        let mut logs = self.state().topology.logs.values();
        logs.find(|it| it.name == name).unwrap()
    }

    fn listed(&self, name: &str) -> Vec<u64> {
        let listed = self.named(name).listed_replicas(None);
        listed.iter().map(|it| it.0).collect()
    }
}

#[test]
fn a_factor_of_two_reads_back_through_member_changes_and_a_restore() {
    let mut cluster = Cluster::new(4, 0);
    let options = LogOptions::default().replicas(3).spare(true);
    cluster.finish(Change::CreateLogs(vec!["a".into()], options));
    cluster.finish(assigned("b", &[2, 1]));
    assert_eq!(cluster.listed("b"), [2, 1]);
    let leader = cluster.named("a").voters[2];
    assert_eq!(cluster.named("a").listed_replicas(Some(leader))[0], leader);
    cluster.change(Change::RemoveMembers(names("n", [2]))).unwrap();
    while !cluster.state().is_settled() {
        assert_eq!(["a", "b"].map(|it| cluster.listed(it).len()), [2, 2]);
        cluster.report();
    }
    assert_eq!(cluster.listed("b")[0], 1);
    let voters = [7, 8, 9].map(|id| Voter {
        id: NodeId(id),
        name: format!("n{id}"),
        address: String::new(),
    });
    let restored = cluster.state().restored(
        &voters,
        1,
        &Spread::default(),
        &BTreeMap::new(),
        UnixSeconds(1),
        String::new(),
    );
    for (_, log) in restored.user_logs().chain(cluster.state().user_logs()) {
        assert_eq!((log.voters.len(), log.listed_replicas(None).len()), (3, 2));
    }
    cluster.finish(Change::AlterLogs(vec!["b".into()], LogOptions::default().replicas(3)));
    assert_eq!(cluster.listed("b"), [1, 3, 4]);
}

#[test]
fn balancing_leaves_assigned_logs_where_they_are() {
    let mut cluster = Cluster::new(5, 0);
    for name in names("log", 0..6) {
        cluster.finish(assigned(&name, &[3, 1, 2]));
    }
    assert_eq!(cluster.finish(Change::BalanceReplicas).logs_moved, 0);
}

#[test]
fn bad_assignments_are_refused_and_level_2_stores_none() {
    let mut cluster = Cluster::new(3, 1);
    cluster.change(register(4, 4, 4, "")).unwrap();
    for ids in [&[1, 1][..], &[4], &[9], &[1; 8]] {
        for change in [assigned("a", ids), reassign("log0", ids)] {
            assert_eq!(cluster.change(change), Err(Check::Invalid), "{ids:?}");
        }
    }
    let uneven = Change::CreateLogs(names("a", 0..2), LogOptions::default());
    let uneven = uneven.with_assignment(vec![nodes(&[1]), nodes(&[1, 2])]);
    assert_eq!(cluster.change(uneven), Err(Check::Invalid));
    assert_eq!(cluster.change(reassign("log0", &[])), Err(Check::NotFound));
    cluster.health.down.insert(NodeId(2));
    assert_eq!(cluster.change(reassign("log0", &[2])), Err(Check::NoMajority));
    cluster.change(replace(2, 4)).unwrap();
    assert_eq!(cluster.change(reassign("log0", &[1])), Err(Check::Conflict));

    let mut state = Cluster::new(3, 1).state().clone();
    state.topology.level = Level::V2;
    let plan = |change| state.plan(&change, &Health::default()).map(|it| it.1);
    for change in [assigned("a", &[1]), reassign("log0", &[1])] {
        assert_eq!(plan(change).unwrap_err().check, Check::NotUpgraded);
    }
    let [spared, plain] = [true, false].map(|it| LogOptions::default().replicas(3).spare(it));
    let create = |options| plan(Change::CreateLogs(vec!["a".into()], options));
    assert_eq!(create(spared), create(plain));
}

/// The logs are large, so that most of their moves wait. Reports arrive between a plan and its entry.
#[test]
fn each_log_ends_on_its_last_assignment_that_was_not_cancelled() {
    let (mut cancelled_count, mut outdated_count) = (0, 0);
    for seed in 0..150 {
        let mut random = SplitMix64::seed_from_u64(seed);
        let mut draw = |count: u64| random.next_u64() % count;
        let (mut cluster, logs) = (Cluster::new(5, 0), names("log", 0..5));
        // Each log's assignment, and the one that it is moving to.
        let mut model: BTreeMap<&str, (Vec<u64>, Option<Vec<u64>>)> = BTreeMap::new();
        for name in &logs {
            cluster.finish(assigned(name, &[1, 2, 3]));
            model.insert(name, (vec![1, 2, 3], None));
        }
        cluster.health.sizes = (1..=10).map(|it| (GroupId(it), 1 << 30)).collect();
        for step in 0..=40 {
            let name = logs[draw(5) as usize].as_str();
            let (first, stride) = (draw(5), 1 + draw(4));
            let ids = Vec::from_iter((0..draw(5)).map(|at| 1 + (first + at * stride) % 5));
            let running = cluster.state().running().filter(|_| draw(15) == 0);
            let change = running.map_or(reassign(name, &ids), |it| Change::Cancel(it.id));
            let planned = cluster.state().plan(&change, &cluster.health);
            match step {
                40 => cluster.settle(),
                _ if draw(3) == 0 => cluster.report(),
                _ => {}
            }
            for (name, (now, next)) in &mut model {
                let log = cluster.named(name);
                if log.reassignment.is_none() {
                    let is_new = next.take().map(|it| *now = it).is_some();
                    assert_eq!(log.assigned, nodes(now), "seed {seed}");
                    let kept = &cluster.state().topology.logs[&log.kept.unwrap()];
                    if is_new || step == 40 {
                        assert_eq!(cluster.listed(name), *now, "seed {seed}");
                        let count = now.len() + usize::from(now.len() == 2);
                        assert_eq!((log.holders.len(), log.wanted), (count, Some(count as u8)));
                        assert_eq!(kept.holders, log.holders, "seed {seed}");
                    }
                } else {
                    assert!(cluster.listed(name).starts_with(next.as_ref().unwrap()));
                }
            }
            match planned.map(|it| cluster.commit(it.1.unwrap())) {
                Ok(Ok(_)) if matches!(change, Change::Cancel(_)) => {
                    model.values_mut().for_each(|it| it.1 = None);
                }
                Ok(Ok(_)) => {
                    cancelled_count += usize::from(ids.is_empty());
                    model.get_mut(name).unwrap().1 = Some(ids).filter(|it| !it.is_empty());
                }
                Ok(Err(_)) => outdated_count += 1,
                Err(refusal) => assert_eq!(refusal.check, Check::NotFound, "{refusal}"),
            }
            // One that needs no move is complete at once.
            for (name, (now, next)) in &mut model {
                if let Some(ids) = next.take_if(|_| cluster.named(name).reassignment.is_none()) {
                    *now = ids;
                }
            }
        }
    }
    assert!(cancelled_count > 100 && outdated_count > 20, "{cancelled_count} {outdated_count}");
}

#[test]
fn moving_a_replica_changes_nothing_else() {
    let mut cluster = Cluster::new(4, 0);
    let options = LogOptions::default().replicas(2).compact(true);
    cluster.finish(Change::CreateLogs(vec!["a".into()], options));
    cluster.finish(assigned("b", &[2, 1]));
    for name in ["a", "b"] {
        let change = Change::MoveReplica(name.into(), NodeId(2), NodeId(4));
        cluster.change(change).unwrap();
    }
    cluster.settle();
    assert_eq!(["a", "b"].map(|it| cluster.listed(it)), [[1, 4], [4, 1]]);
    let (a, b) = (cluster.named("a"), cluster.named("b"));
    assert!(a.is_pinned && a.assigned.is_empty() && !a.has_spare && b.has_spare);
    assert_eq!([a.wanted, b.wanted], [Some(2), Some(3)]);
    assert_eq!(cluster.holders(a.kept.unwrap().0), [1, 4]);
    assert_eq!(cluster.finish(Change::BalanceReplicas).logs_moved, 0);
}
