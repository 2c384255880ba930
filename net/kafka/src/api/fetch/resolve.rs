//! Finds a partition's log, checks the consumer's right and epochs, and chooses the replica.

use std::rc::Rc;

use ringwood_core::client::Isolation;
use ringwood_core::id::GroupId;
use tokio::time::Instant;

use super::planner::{Event, Unresolved};
use super::session::Resolution;
use super::{Consumer, Target};
use crate::api::offsets_topic::{NO_EPOCH, find_viewed_log};
use crate::cluster::racks::Replica;
use crate::cluster::survey::View;
use crate::cluster::tails::Source;
use crate::security::access::{Operation, User};
use crate::topic::names::{OFFSETS_TOPIC, log_name};
use crate::wire::Code;
use crate::wire::batch::Format;
use crate::wire::request::Fetch;

/// What the partitions of one topic have in common.
enum Topic {
    Logs { name: String, format: Format },
    View(GroupId),
    Failed(Code),
}

impl Consumer<'_> {
    /// The request began at `asked_at`.
    pub(super) async fn resolve(
        &self,
        user: &User,
        request: &Fetch,
        asked_at: Instant,
        partitions: Vec<Unresolved>,
        on_event: impl Fn(Event),
    ) {
        // See `Cluster::replica_in`.
        let mut view = None;
        for of_topic in partitions.chunk_by(|a, b| Rc::ptr_eq(&a.topic, &b.topic)) {
            let topic = self.find_topic(user, request, of_topic).await;
            for partition in of_topic {
                let resolution = match &topic {
                    Topic::Logs { name, format } => {
                        let found =
                            self.find_log(request, asked_at, name, *format, partition, &mut view);
                        found.await.unwrap_or_else(Resolution::Failed)
                    }
                    Topic::View(log) if partition.index == 0 => of_view(*log),
                    Topic::View(_) => Resolution::Failed(Code::UnknownTopicOrPartition),
                    Topic::Failed(code) => Resolution::Failed(*code),
                };
                let offsets = match &resolution {
                    Resolution::Log { target, .. } => self.cluster.tails().offsets(target.source),
                    _ => None,
                };
                on_event(Event::Resolved(partition.number, resolution, offsets));
            }
        }
    }

    async fn find_topic(&self, user: &User, request: &Fetch, partitions: &[Unresolved]) -> Topic {
        let cluster = self.cluster;
        let topic = &partitions[0].topic;
        if let Some(log) = find_viewed_log(cluster, user, Operation::Read, topic).await {
            return Topic::View(log);
        }
        let name = match cluster.resolve(topic).await {
            Ok(name) => name,
            Err(code) => return Topic::Failed(code),
        };
        if let Err(code) = user.check_topic(Operation::Read, &name) {
            return Topic::Failed(code);
        }
        cluster.expect_named(partitions.iter().map(|it| log_name(&name, it.index))).await;
        let rules = cluster.rules(&name).await.unwrap_or_default();
        let format = Format {
            has_append_times: rules.has_append_times,
            is_uncompressed: rules.is_uncompressed,
            reads_zstd: request.reads_zstd,
            leader_epoch: 0,
            batch_size_max: rules.batch_size_max(),
        };
        Topic::Logs { name, format }
    }

    async fn find_log(
        &self,
        request: &Fetch,
        asked_at: Instant,
        topic: &str,
        mut format: Format,
        partition: &Unresolved,
        view: &mut Option<View>,
    ) -> Result<Resolution, Code> {
        let cluster = self.cluster;
        let log = log_name(topic, partition.index);
        let group = cluster.client().log_id(&log).ok_or(Code::UnknownTopicOrPartition)?;
        let state = cluster.log_of_group(group).await;
        let known_epoch = partition.position.leader_epoch;
        let mut cut = Ok(None);
        if let Some(state) = &state {
            let epochs = (known_epoch, partition.position.fetched_epoch);
            cut = cluster.check_epochs((group, state), epochs, asked_at.into_std()).await;
            format.leader_epoch = state.record_epoch();
        }
        if request.follows_leaders
            && known_epoch >= 0
            && let Some((leader, epoch)) = cluster.other_leader(group)
            && known_epoch < epoch
        {
            return Ok(Resolution::Moved(leader, epoch));
        }
        let cut = cut?;
        let mut replica = Replica::Leader;
        if let Some(state) = state.as_ref().filter(|_| !request.rack.is_empty()) {
            replica = cluster.replica_in(&request.rack, (group, state), view).await;
        }
        let isolation =
            if request.is_committed_only { Isolation::Committed } else { Isolation::Uncommitted };
        let source = Source { log: group, isolation, is_local: replica == Replica::Own };
        let is_led_here = cluster.tails().subscribes(source);
        let is_costly = !is_led_here && !source.is_local || cluster.has_changed_records(group);
        let topic = topic.to_owned();
        let target = Target { topic, log, source, replica, format, is_view: false, is_costly };
        let is_lasting = is_led_here && request.rack.is_empty() && !is_costly && state.is_some();
        Ok(Resolution::Log { target: Rc::new(target), cut, is_lasting })
    }
}

fn of_view(log: GroupId) -> Resolution {
    let target = Target {
        topic: OFFSETS_TOPIC.to_owned(),
        log: String::new(),
        source: Source { log, isolation: Isolation::None, is_local: false },
        replica: Replica::Leader,
        format: Format { leader_epoch: NO_EPOCH, ..Format::default() },
        is_view: true,
        is_costly: false,
    };
    Resolution::Log { target: Rc::new(target), cut: None, is_lasting: false }
}
