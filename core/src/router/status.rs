//! Merges the status of all shards into one status of the node.

use std::collections::BTreeMap;

use crate::frame::client::Status;
use crate::frame::status_request::Wish;
use crate::id::{ConnectionId, ShardId};
use crate::limits::SURVEY_COUNT_MAX;
use crate::shard::limit_alarms;

/// A status request that waits for the shards' answers.
#[derive(Debug)]
struct Survey {
    connection: ConnectionId,
    request: u64,
    wish: Wish,
    shard_count: usize,
    answers: BTreeMap<ShardId, Status>,
}

/// The status requests in progress on one shard.
#[derive(Debug)]
pub(super) struct Surveys {
    pending: BTreeMap<u64, Survey>,
    next_id: u64,
    /// Scrub passes of the node. One is complete when every shard has completed one.
    scrub_passes: u64,
    /// Each shard's pass count when the node's current pass began.
    scrub_baselines: Vec<u64>,
}

impl Surveys {
    pub(super) fn new(shard_count: u16) -> Self {
        Self {
            pending: BTreeMap::new(),
            next_id: 0,
            scrub_passes: 0,
            scrub_baselines: vec![0; shard_count.into()],
        }
    }

    pub(super) fn grow(&mut self, shard_count: u16) {
        self.scrub_baselines.resize(shard_count.into(), 0);
    }

    /// Returns the id that the shards answer with; `None` if too many requests wait.
    pub(super) fn begin(
        &mut self,
        connection: ConnectionId,
        request: u64,
        wish: Wish,
    ) -> Option<u64> {
        if self.pending.len() >= SURVEY_COUNT_MAX {
            return None;
        }
        self.next_id += 1;
        let survey = Survey {
            connection,
            request,
            wish,
            shard_count: self.scrub_baselines.len(),
            answers: BTreeMap::new(),
        };
        self.pending.insert(self.next_id, survey);
        Some(self.next_id)
    }

    /// Adds a shard's answer. Returns the reply once all shards have answered.
    pub(super) fn add(&mut self, from: ShardId, status: Status) -> Option<(ConnectionId, Status)> {
        let id = status.request;
        let Survey { answers, shard_count, .. } = self.pending.get_mut(&id)?;
        answers.insert(from, status);
        if answers.len() < *shard_count {
            return None;
        }
        let survey = self.pending.remove(&id)?;
        let answers: Vec<Status> = survey.answers.into_values().collect();
        self.count_scrub_passes(&answers, survey.wish);
        let mut merged = Status {
            request: survey.request,
            scrub_passes: self.scrub_passes,
            alarms: merge_alarms(&answers),
            ..answers.into_iter().reduce(merge)?
        };
        merged.groups.sort_by_key(|group| group.group);
        merged.progress.sort_by_key(|replica| replica.group);
        Some((survey.connection, merged))
    }

    fn count_scrub_passes(&mut self, answers: &[Status], wish: Wish) {
        let shards = answers.iter().zip(&self.scrub_baselines);
        let completed =
            shards.map(|(status, baseline)| status.scrub_passes - baseline).min().unwrap_or(0);
        self.scrub_passes += completed;
        for (status, baseline) in answers.iter().zip(&mut self.scrub_baselines) {
            *baseline = match wish {
                Wish::Scrub => status.scrub_passes,
                Wish::Status | Wish::AcceptLoss(_) => *baseline + completed,
            };
        }
    }
}

/// Adds up counters, and takes the worse of two measurements.
fn merge(mut node: Status, shard: Status) -> Status {
    if shard.timeout_ns > node.timeout_ns && !shard.groups.is_empty() {
        (node.timeout_ns, node.timeout_reason) = (shard.timeout_ns, shard.timeout_reason);
    }
    node.scrub_done += shard.scrub_done;
    node.scrub_total += shard.scrub_total;
    node.damage_found += shard.damage_found;
    node.damage_healed += shard.damage_healed;
    for other in shard.peers {
        match node.peers.iter_mut().find(|peer| peer.node == other.node) {
            Some(peer) => {
                peer.rtt_ns = peer.rtt_ns.max(other.rtt_ns);
                peer.connected &= other.connected;
            }
            None => node.peers.push(other),
        }
    }
    for other in shard.stages {
        match node.stages.iter_mut().find(|stage| stage.stage == other.stage) {
            Some(stage) => {
                stage.count += other.count;
                stage.sum_ns = stage.sum_ns.wrapping_add(other.sum_ns);
                stage.p50_ns = stage.p50_ns.max(other.p50_ns);
                stage.p99_ns = stage.p99_ns.max(other.p99_ns);
            }
            None => node.stages.push(other),
        }
    }
    node.groups.extend(shard.groups);
    node.progress.extend(shard.progress);
    node
}

/// An alarm that all shards raise appears once. Any other alarm names its shard.
fn merge_alarms(answers: &[Status]) -> Vec<Vec<u8>> {
    let mut alarms = Vec::new();
    for (shard, status) in answers.iter().enumerate() {
        for alarm in &status.alarms {
            if !answers.iter().all(|other| other.alarms.contains(alarm)) {
                alarms.push([format!("shard {shard}: ").as_bytes(), alarm].concat());
            } else if shard == 0 {
                alarms.push(alarm.clone());
            }
        }
    }
    limit_alarms(&mut alarms);
    alarms
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ask(surveys: &mut Surveys, wish: Wish, [first, second]: [Status; 2]) -> Status {
        let request = surveys.begin(ConnectionId(1), 77, wish).unwrap();
        assert!(surveys.add(ShardId(1), Status { request, ..second }).is_none());
        let (_, merged) = surveys.add(ShardId(0), Status { request, ..first }).unwrap();
        assert_eq!(merged.request, 77);
        merged
    }

    #[test]
    fn a_requested_scrub_is_complete_when_the_last_shard_is() {
        let mut surveys = Surveys::new(2);
        let mut passes = |wish, passes: [u64; 2]| {
            let answers = passes.map(|scrub_passes| Status { scrub_passes, ..Status::default() });
            ask(&mut surveys, wish, answers).scrub_passes
        };
        assert_eq!(passes(Wish::Scrub, [0, 1]), 0);
        assert_eq!(passes(Wish::Status, [1, 1]), 0);
        assert_eq!(passes(Wish::Status, [1, 2]), 1);
    }

    #[test]
    fn an_alarm_names_its_shard_unless_all_raise_it() {
        let status = |alarms: &[&str]| Status {
            alarms: alarms.iter().map(|text| text.as_bytes().to_vec()).collect(),
            ..Status::default()
        };
        let answers = [status(&["disk full"]), status(&["disk full", "journal full"])];
        let merged = ask(&mut Surveys::new(2), Wish::Status, answers);
        assert_eq!(merged.alarms, status(&["disk full", "shard 1: journal full"]).alarms);
    }
}
