//! Merges the nodes' status replies into one row per node and per log. Where replies disagree, the
//! highest term and the leader's view take precedence.

use std::collections::{BTreeMap, HashMap};

use ringwood_core::frame::client::{GroupStatus, ReplicaStatus, Status};
use ringwood_core::frame::code::{ReplicaState, Stage, TimeoutReason};
use ringwood_net::node::backend::{poll_report, split_storage_text};

use super::{Answer, Log, Node, Replica, Scrub, StageSpan, gossip};
use crate::cli::output::Wide;

/// Combines the nodes' answers into one entry per node and one per log.
///
/// `logs` holds group ids and names in display order.
pub(super) fn merge(logs: &[(u32, String)], answers: &[Answer]) -> (Vec<Node>, Vec<Log>) {
    let mut views = View::by_group(answers);
    let index = Index::new(answers);
    let logs = logs
        .iter()
        .map(|(group, name)| {
            log(
                *group,
                name,
                &views.remove(group).unwrap_or_default(),
                &index,
            )
        })
        .collect();
    let nodes = answers.iter().map(|answer| node(answer, &index)).collect();
    (nodes, logs)
}

fn node(answer: &Answer, index: &Index<'_>) -> Node {
    let status = answer.status.as_ref().ok();
    let rtt = |status: &Status| {
        let measured = status
            .peers
            .iter()
            .filter(|peer| peer.rtt_ns > 0 && peer.connected == 1);
        // Rounded up, so that a measured RTT is never zero.
        measured
            .map(|peer| (index.name_of(peer.node), peer.rtt_ns.div_ceil(1000)))
            .collect()
    };
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let storage = status.map(|status| text(&status.storage));
    let polled_mode = storage.as_deref().and_then(poll_report);
    let storage = storage.as_deref().map(split_storage_text);
    Node {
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
        disconnected: status
            .iter()
            .flat_map(|status| &status.peers)
            .filter(|peer| peer.connected == 0)
            .map(|peer| index.name_of(peer.node))
            .collect(),
        error: answer.status.as_ref().err().cloned(),
        timeout_us: status.map(|status| status.timeout_ns / 1000),
        timeout_reason: status.map(|status| {
            TimeoutReason::from_code(status.timeout_reason).map_or("unknown", TimeoutReason::word)
        }),
        rtt_us: status.map(rtt).unwrap_or_default(),
        storage: storage.map(|(storage, _)| storage.to_owned()),
        io_backend: storage.map(|(_, reason)| reason.map_or("io_uring", |_| "epoll")),
        io_backend_reason: storage.and_then(|(_, reason)| reason.map(String::from)),
        polled_mode,
        scrub: status.map(|status| Scrub {
            done_bytes: status.scrub_done,
            total_bytes: status.scrub_total,
            passes: status.scrub_passes,
            damage_found: status.damage_found,
            damage_healed: status.damage_healed,
        }),
        stages: status.map(stages).unwrap_or_default(),
        alarms: status.map_or(Vec::new(), |s| {
            s.alarms.iter().map(|alarm| text(alarm)).collect()
        }),
    }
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

fn log(group: u32, name: &str, views: &[View<'_>], index: &Index<'_>) -> Log {
    let term = views.iter().map(|view| view.own.term).max();
    let newest = || views.iter().filter(|view| Some(view.own.term) == term);
    let leader = newest().find(|view| view.leads());
    // Trust followers only about an unreachable leader: they may name one that has stepped down.
    let named = newest()
        .map(|view| view.own.leader)
        .find(|id| *id != 0 && index.answer(*id).is_none_or(|it| it.status.is_err()));
    let most_committed = views.iter().max_by_key(|view| view.own.commit);
    let reported = leader.iter().flat_map(|leader| leader.progress);
    let holders = views
        .iter()
        .map(|view| view.node)
        .chain(reported.map(|it| it.node));
    let mut positions: Vec<usize> = holders
        .filter_map(|id| index.positions.get(&id).copied())
        .collect();
    if leader.is_none() {
        // Any unreachable node may have a replica.
        positions.extend(&index.unreachable);
    }
    positions.sort_unstable();
    positions.dedup();
    let replica = |position: usize| {
        let answer = &index.answers[position];
        let own = views.iter().find(|view| view.node == answer.id);
        let reported = leader.and_then(|leader| leader.progress_of(answer.id));
        replica(answer, own, reported, leader)
    };
    Log {
        name: name.to_string(),
        group,
        shard: 0,
        retention: None,
        term: term.map(Wide),
        leader: leader
            .map(|view| view.node)
            .or(named)
            .map(|id| index.name_of(id)),
        commit: most_committed.map(|view| Wide(view.own.commit)),
        end_offset: most_committed.map(|view| Wide(view.own.end_offset)),
        first_offset: most_committed.map(|view| Wide(view.own.first_offset)),
        size_bytes: None,
        replicas: positions.into_iter().map(replica).collect(),
    }
}

/// One node's view of one group.
struct View<'a> {
    node: u64,
    own: &'a GroupStatus,
    progress: &'a [ReplicaStatus],
}

impl<'a> View<'a> {
    fn by_group(answers: &'a [Answer]) -> BTreeMap<u32, Vec<Self>> {
        let mut views: BTreeMap<u32, Vec<Self>> = BTreeMap::new();
        for answer in answers {
            let Ok(status) = &answer.status else { continue };
            let runs = status
                .progress
                .chunk_by(|one, next| one.group == next.group);
            let progress: BTreeMap<_, _> = runs.map(|run| (run[0].group, run)).collect();
            for own in &status.groups {
                let progress = progress.get(&own.group).copied().unwrap_or_default();
                views.entry(own.group).or_default().push(Self {
                    node: answer.id,
                    own,
                    progress,
                });
            }
        }
        views
    }

    fn leads(&self) -> bool {
        self.own.state == ReplicaState::Leader.code()
    }

    fn progress_of(&self, node: u64) -> Option<&'a ReplicaStatus> {
        self.progress
            .iter()
            .find(|reported| reported.group == self.own.group && reported.node == node)
    }
}

/// Combines a replica's own report with its leader's.
fn replica(
    answer: &Answer,
    own: Option<&View<'_>>,
    reported: Option<&ReplicaStatus>,
    leader: Option<&View<'_>>,
) -> Replica {
    let is_leader = leader.is_some_and(|leader| leader.node == answer.id);
    let own_state = own.map(|view| state(view.own.state));
    let reported_state = reported.map(|reported| state(reported.state));
    let state = match (own_state, reported_state) {
        _ if is_leader => ReplicaState::Leader,
        // A stale leader does not take part in the current term.
        (Some(ReplicaState::Leader), reported) => reported.unwrap_or(ReplicaState::Absent),
        // Only the leader knows whether a follower keeps up.
        (Some(ReplicaState::Follower), Some(reported)) => reported,
        (Some(own), _) => own,
        (None, reported) => reported.unwrap_or(ReplicaState::Absent),
    };
    let lag = reported
        .and_then(ReplicaStatus::known_lag)
        .or(is_leader.then_some(0));
    Replica {
        node: answer.name.clone(),
        role: "voter",
        state: state.word(),
        durable: own
            .map(|view| view.own.durable)
            // Zero means that the leader has not heard from it in this term.
            .or(reported
                .map(|reported| reported.durable)
                .filter(|durable| *durable > 0))
            .map(Wide),
        lag_bytes: lag.map(Wide),
        retention: None,
    }
}

/// Treats unknown state codes as unsure.
fn state(code: u8) -> ReplicaState {
    ReplicaState::from_code(code).unwrap_or(ReplicaState::Unsure)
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
            unreachable: all()
                .filter(|(_, it)| it.status.is_err())
                .map(|(at, _)| at)
                .collect(),
        }
    }

    fn answer(&self, id: u64) -> Option<&'a Answer> {
        self.positions.get(&id).map(|at| &self.answers[*at])
    }

    fn name_of(&self, id: u64) -> String {
        self.answer(id)
            .map_or_else(|| id.to_string(), |it| it.name.clone())
    }
}
