//! Turns the nodes' status replies into one row per node and per log.

use std::collections::{BTreeMap, HashMap};

use ringwood_core::frame::client::{ReplicaStatus, Status};
use ringwood_core::frame::code::{ReplicaState, Stage, TimeoutReason};
use ringwood_core::shard::observe::Cause;
use ringwood_net::client::{LogReports, ReplicaReports};

use super::Backpressure;
use super::{Answer, Log, Node, Replica, Role, Scrub, StageSpan, gossip};
use crate::cli::output::Wide;

/// Combines the nodes' answers into one entry per node and one per log.
///
/// `logs` holds group ids and names in display order.
pub(super) fn merge(logs: &[(u32, String)], answers: &[Answer]) -> (Vec<Node>, Vec<Log>) {
    let mut reports = LogReports::by_group(answers.iter().flat_map(|it| &it.status));
    let index = Index::new(answers);
    let logs = logs
        .iter()
        .map(|(group, name)| log(*group, name, &reports.remove(group).unwrap_or_default(), &index))
        .collect();
    let nodes = answers.iter().map(|answer| node(answer, &index)).collect();
    (nodes, logs)
}

fn node(answer: &Answer, index: &Index<'_>) -> Node {
    let status = answer.status.as_ref().ok();
    let rtt = |status: &Status| {
        let measured = status.peers.iter().filter(|peer| peer.rtt_ns > 0 && peer.connected == 1);
        // Rounded up, so that a measured RTT is never zero.
        measured.map(|peer| (index.name_of(peer.node), peer.rtt_ns.div_ceil(1000))).collect()
    };
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let mut node = Node {
        id: Wide(answer.id),
        name: answer.name.clone(),
        address: answer.address.clone(),
        incarnation: status.map(|status| Wide(status.incarnation)),
        version: status.map(|status| text(&status.version)),
        reachable: status.is_some(),
        shards: None,
        disk_available_bytes: None,
        disk_size_bytes: None,
        state: None,
        gossip: gossip::NodeGossip::default(),
        unfit: <_>::default(),
        is_receiving: status
            .iter()
            .flat_map(|it| &it.stages)
            .any(|it| it.stage == Status::RECEIVING),
        error: answer.status.as_ref().err().cloned(),
        timeout_us: status.map(|status| status.timeout_ns / 1000),
        timeout_reason: status.map(|status| {
            TimeoutReason::from_code(status.timeout_reason).map_or("unknown", TimeoutReason::word)
        }),
        rtt_us: status.map(rtt).unwrap_or_default(),
        storage: None,
        io_backend: None,
        io_backend_reason: None,
        polled_mode: None,
        scrub: status.map(|status| Scrub {
            done_bytes: status.scrub_done,
            total_bytes: status.scrub_total,
            passes: status.scrub_passes,
            damage_found: status.damage_found,
            damage_healed: status.damage_healed,
        }),
        stages: status.map(stages).unwrap_or_default(),
        backpressure: status.map(backpressure).unwrap_or_default(),
        alarms: status.map_or(Vec::new(), |s| s.alarms.iter().map(|alarm| text(alarm)).collect()),
    };
    if let Some(status) = status {
        node.set_storage(&text(&status.storage));
    }
    node
}

fn backpressure(status: &Status) -> BTreeMap<&'static str, Backpressure> {
    let seen = Cause::ALL.into_iter().filter_map(|cause| {
        let it = status.stages.iter().find(|it| it.stage == cause as u8)?;
        let totals = Backpressure {
            appends: it.count,
            total_ms: it.sum_ns / 1_000_000,
            recent_percent: it.p50_ns / 10_000_000,
        };
        Some((cause.word(), totals))
    });
    seen.collect()
}

fn stages(status: &Status) -> BTreeMap<&'static str, StageSpan> {
    let known = status.stages.iter().filter_map(|stage| {
        let span = StageSpan {
            count: stage.count,
            sum_ns: stage.sum_ns,
            p50_ns: stage.p50_ns,
            p99_ns: stage.p99_ns,
        };
        Some((Stage::from_code(stage.stage)?.word(), span))
    });
    known.collect()
}

fn log(group: u32, name: &str, reports: &LogReports<'_>, index: &Index<'_>) -> Log {
    let leader = reports.leader.map(|it| it.0);
    // Trust followers only about an unreachable leader: they may name one that has stepped down.
    let named = reports
        .own()
        .filter(|it| it.term == reports.term)
        .map(|it| it.leader)
        .find(|id| *id != 0 && index.answer(*id).is_none_or(|it| it.status.is_err()));
    let most_committed = reports.own().max_by_key(|it| it.commit);
    let holders = reports.replicas.iter();
    let mut positions: Vec<usize> =
        holders.filter_map(|it| index.positions.get(&it.node.0).copied()).collect();
    if leader.is_none() {
        // Any unreachable node may have a replica.
        positions.extend(&index.unreachable);
    }
    positions.sort_unstable();
    positions.dedup();
    let replica = |position: usize| {
        let answer = &index.answers[position];
        let found = reports.replicas.iter().find(|it| it.node.0 == answer.id);
        replica(&answer.name, found, leader == Some(answer.id))
    };
    Log {
        name: name.to_string(),
        group,
        shard: 0,
        retention: None,
        term: most_committed.and(Some(Wide(reports.term))),
        leader: leader.or(named).map(|id| index.name_of(id)),
        commit: most_committed.map(|it| Wide(it.commit)),
        end_offset: most_committed.map(|it| Wide(it.end_offset)),
        first_offset: reports.own().map(|it| it.first_offset).max().map(Wide),
        size_bytes: None,
        replicas: positions.into_iter().map(replica).collect(),
    }
}

fn replica(name: &str, reports: Option<&ReplicaReports<'_>>, is_leader: bool) -> Replica {
    let state = match reports.map(ReplicaReports::state) {
        _ if is_leader => ReplicaState::Leader,
        // A stale leader does not take part in the current term.
        None | Some(ReplicaState::Leader) => ReplicaState::Absent,
        Some(state) => state,
    };
    let (own, progress) = reports.map_or((None, None), |it| (it.own, it.progress));
    // Zero means that the leader has not heard from it in this term.
    let acknowledged = progress.map(|it| it.durable).filter(|durable| *durable > 0);
    let lag = progress.and_then(ReplicaStatus::known_lag);
    Replica {
        node: name.into(),
        role: Role::Voter,
        state,
        durable: own.map(|it| it.durable).or(acknowledged).map(Wide),
        lag_bytes: lag.or(is_leader.then_some(0)).map(Wide),
        retention: None,
    }
}

/// Finds answers by node id.
struct Index<'a> {
    answers: &'a [Answer],
    positions: HashMap<u64, usize>,
    unreachable: Vec<usize>,
}

impl<'a> Index<'a> {
    fn new(answers: &'a [Answer]) -> Self {
        let all = || answers.iter().enumerate();
        Self {
            answers,
            positions: all().map(|(at, it)| (it.id, at)).collect(),
            unreachable: all().filter(|(_, it)| it.status.is_err()).map(|(at, _)| at).collect(),
        }
    }

    fn answer(&self, id: u64) -> Option<&'a Answer> {
        self.positions.get(&id).map(|at| &self.answers[*at])
    }

    fn name_of(&self, id: u64) -> String {
        self.answer(id).map_or_else(|| id.to_string(), |it| it.name.clone())
    }
}
