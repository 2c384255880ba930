//! Crosses half-broken nodes with the operator's commands, and compares each answer with what the shards then do.

use std::sync::Arc;

use ringwood_core::catalog::{Catalog, Duty, Health};
use ringwood_core::frame::code::Outcome;
use ringwood_core::id::GroupId;
use ringwood_core::shard::observe::ElectionCause;
use ringwood_core::shard::{Input, Shortage, readiness};

use crate::support::{Cluster, id, ids};

const LOG: GroupId = GroupId(1);

/// Each fault of the last node, the reason that `status` gives, and the duties that it prevents.
const FAULTS: [(&str, &str, &str); 8] = [
    ("dead", "node_down", "commit hold lead vote"),
    ("cut off", "broken_link", "commit hold lead vote"),
    ("one link", "broken_link", "commit hold lead vote"),
    ("hung, busy", "disk_hung", "commit hold lead vote"),
    ("hung, idle", "disk_hung", "commit hold lead vote"),
    ("full", "disk_full", "commit hold lead"),
    ("expired", "certificate_expired", "commit hold lead"),
    ("drained", "drained", "lead"),
];

fn drain(cluster: &mut Cluster, node: usize) {
    cluster.publish(|it| Arc::make_mut(it.nodes.get_mut(&id(node)).unwrap()).avoids_leading = true);
}

/// A cluster whose last node has had the fault for ten seconds, and what its nodes report.
fn broken(count: usize, fault: &str) -> (Cluster, Health) {
    let (mut cluster, mut health, bad) = (Cluster::new(count), Health::default(), count - 1);
    cluster.create(&Vec::from_iter(0..count));
    cluster.fill(LOG, 0..1);
    cluster.run(1_000);
    match fault {
        "dead" => cluster.crash(bad),
        "cut off" => cluster.cut.extend((0..bad).map(|it| (bad, it))),
        "one link" => cluster.cut.extend([(0, bad)]),
        "hung, busy" | "hung, idle" => cluster.hung = Some(bad),
        "full" => cluster.nodes[bad].disk.shortage = Some(Shortage::Space),
        "drained" => drain(&mut cluster, bad),
        _ => {}
    }
    cluster.fill(LOG, 1..if fault == "hung, idle" { 1 } else { 30 });
    cluster.run(10_000);
    if fault == "expired" {
        cluster.nodes[bad].step(Input::CertificateExpired);
        cluster.run(10);
    }
    for (at, node) in cluster.nodes.iter_mut().enumerate() {
        match node.is_running() {
            true => _ = health.obstacles.insert(id(at), node.observe().obstacles),
            false => health.down.extend([id(at)]),
        }
    }
    (cluster, health)
}

/// The node that commits an append, if one does within this many milliseconds.
fn committer(cluster: &mut Cluster, millis: usize) -> Option<usize> {
    let mut nodes = (0..cluster.nodes.len()).cycle().take(millis / 20);
    nodes.find(|&node| {
        cluster.send_append(node, LOG, (2, 0), b"record");
        cluster.run(20);
        cluster.take_append_reply().is_some_and(|it| it.outcome == Outcome::Committed.code())
    })
}

#[test]
fn only_the_faulty_node_is_unfit_and_a_safe_stop_leaves_a_log_that_commits() {
    for (fault, reason, duties) in FAULTS {
        for stopped in 0..3 {
            let (mut cluster, health) = broken(3, fault);
            let catalog = Catalog::founding((*cluster.topology).clone());
            let duties = duties.split(' ').chain(["lead_tiered"]).filter(|_| stopped == 2);
            let unfit = duties.map(|it| (it.into(), reason.into())).collect();
            assert_eq!(catalog.unfitness(id(stopped), &health), unfit, "{fault}");
            let answer = catalog.check_stop(&[id(stopped).to_string()], health);
            let is_safe = matches!((fault, stopped), (_, 2) | ("drained", _) | ("one link", 0));
            assert_eq!(answer.is_ok(), is_safe, "{fault}, {stopped}: {answer:?}");
            cluster.crash(stopped);
            // These two work until the journal fills, or a connection ends.
            let works = is_safe || matches!(fault, "full" | "expired");
            let found = committer(&mut cluster, 4_000);
            assert_eq!(found.is_some(), works, "{fault}, {stopped}");
        }
    }
}

#[test]
fn http_probes_pass_only_on_nodes_that_store_what_the_leader_sends() {
    for (fault, reason, duties) in FAULTS {
        let (mut cluster, _) = broken(3, fault);
        cluster.cut.extend(cluster.cut.clone().iter().map(|it| (it.1, it.0)));
        cluster.run(2_000);
        let leader = committer(&mut cluster, 4_000).unwrap();
        for node in 0..if fault == "dead" { 2 } else { 3 } {
            let shards = [cluster.nodes[node].observe()];
            // `/readyz`, and `/readyz/rollout`.
            for (name, duty) in [("vote", Duty::Vote), ("commit", Duty::Commit)] {
                let fails = cluster.cut.contains(&(leader, node))
                    || node == 2 && reason != "broken_link" && duties.contains(name);
                let found = readiness::obstacles(id(node), duty, shards.iter());
                assert_eq!(!found.is_empty(), fails, "{fault}, {node}: {found:?}");
            }
        }
    }
}

#[test]
fn a_leader_that_stops_is_drained_or_loses_its_replica_hands_over_to_a_fit_node() {
    for (fault, ..) in FAULTS {
        for command in ["stop", "drain", "move"] {
            let (mut cluster, _) = broken(5, fault);
            assert_eq!(cluster.leader(LOG), 3);
            match command {
                "stop" => cluster.nodes[3].call(|it, now, out| it.step(now, Input::Stop, out)),
                "drain" => drain(&mut cluster, 3),
                _ => cluster
                    .alter(LOG, |it, epoch| (it.voters, it.epoch) = (ids(&[0, 1, 2, 4]), epoch)),
            }
            cluster.until("a successor", |it| it.leader(LOG) != 3);
            let next = cluster.leader(LOG);
            // With one link missing, the node still reaches a majority.
            assert!(next != 4 || fault == "one link", "{fault}, {command}");
            let election = cluster.nodes[next].query().recent_elections(cluster.now);
            let cause = election.last().map(|it| it.cause);
            assert_eq!(cause, Some(ElectionCause::Transfer), "{fault}, {command}");
            assert!(committer(&mut cluster, 500).is_some(), "{fault}, {command}");
        }
    }
}

#[test]
fn the_node_between_the_ends_of_a_broken_link_leads_until_that_is_repaired() {
    let mut cluster = Cluster::new(3);
    (0..3).for_each(|_| _ = cluster.create(&[0, 1, 2]));
    let leaders = |it: &mut Cluster| [1, 2, 3].map(|log| it.leader(GroupId(log)));
    cluster.run(1_000);
    cluster.cut.extend([(0, 2), (2, 0)]);
    cluster.run(10_000);
    for _ in 0..100 {
        cluster.run(100);
        assert_eq!(leaders(&mut cluster), [1; 3]);
    }
    cluster.cut.clear();
    cluster.until("balance", |it| leaders(it) != [1; 3]);
}
