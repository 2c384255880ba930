//! ConsumerGroupHeartbeat and ConsumerGroupDescribe, and the refusal of share and streams groups.

use std::cell::Ref;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::time::Instant;

use kafka_protocol::messages::consumer_group_describe_response::{
    self as describe, DescribedGroup,
};
use kafka_protocol::messages::consumer_group_heartbeat_response::{Assignment, TopicPartitions};
use kafka_protocol::messages::{
    ApiKey, ConsumerGroupDescribeResponse, ConsumerGroupHeartbeatResponse,
    ShareGroupHeartbeatResponse, StreamsGroupHeartbeatResponse,
};
use ringwood_net::clock;

use super::owner;
use crate::coordinator::Coordinator;
use crate::coordinator::consumer::{Answer, Consumers, Sender, Topics};
use crate::coordinator::table::Groups;
use crate::security::access::{Operation, User};
use crate::wire::consumer::{Heartbeat, JOIN, PARK, Part};
use crate::wire::request::Header;
use crate::wire::{Code, Error, Frame, encode, status, text};

impl Coordinator {
    fn subscribable(&self) -> Ref<'_, Topics> {
        let topology = self.cluster.topology();
        if self.topics.borrow().revision != Some(topology.revision) {
            let logs = topology.logs.iter().map(|(id, it)| (*id, it.name.as_str()));
            self.topics.replace(Topics::new(topology.revision, logs));
        }
        self.topics.borrow()
    }

    fn check_subscribable(&self, user: &User, topic: &str) -> Result<(), Code> {
        let view = self.cluster.viewed_log(topic).filter(|_| user.on_view(Operation::Describe));
        view.map_or_else(|| user.check_topic(Operation::Describe, topic), |_| Ok(()))
    }

    pub(super) async fn consumer_heartbeat(
        &self,
        user: &User,
        header: &Header,
        peer: IpAddr,
        mut request: Heartbeat,
    ) -> ConsumerGroupHeartbeatResponse {
        if header.version == 0 && request.epoch == JOIN && request.member.is_empty() {
            request.member = format!("{:.255}-{:016x}", header.client, clock::random_u64());
        }
        let result = self.run_heartbeat(user, header, peer, &request).await;
        let counter = match result {
            Ok(_) => &self.counters.heartbeats,
            Err(Error(
                Code::FencedMemberEpoch | Code::FencedInstanceId | Code::UnknownMemberId,
                _,
            )) => &self.counters.fenced_heartbeats,
            Err(_) => &self.counters.refused_heartbeats,
        };
        // A client that looks for the coordinator is not refused.
        let is_final = !result.as_ref().is_err_and(|it| it.0.is_retriable());
        counter.fetch_add(is_final.into(), Ordering::Relaxed);
        let mut response = ConsumerGroupHeartbeatResponse::default();
        (response.error_code, response.error_message) = status(&result);
        let Ok(answer) = result else {
            return response;
        };
        let assignment = |parts: Vec<Part>| {
            let topics = parts.chunk_by(|a, b| a.0 == b.0).map(|parts| {
                TopicPartitions::default()
                    .with_topic_id(self.cluster.id_of_group(parts[0].0))
                    .with_partitions(parts.iter().map(|it| it.1).collect())
            });
            Assignment::default().with_topic_partitions(topics.collect())
        };
        response
            .with_member_id(Some(text(&request.member)))
            .with_member_epoch(answer.epoch)
            .with_heartbeat_interval_ms(answer.interval.as_millis() as i32)
            .with_assignment(answer.assignment.map(assignment))
    }

    async fn run_heartbeat(
        &self,
        user: &User,
        header: &Header,
        peer: IpAddr,
        request: &Heartbeat,
    ) -> Result<Answer, Error> {
        user.check_group(Operation::Read, &request.group)?;
        for topic in request.names.iter().flatten() {
            self.check_subscribable(user, topic)?;
        }
        let run = |groups: &mut Groups| {
            let sender = Sender {
                client: &header.client,
                host: &format!("/{peer}"),
                session_timeout: self.options.session_timeout,
                topics: &self.subscribable(),
                may_read: &|it| {
                    self.cluster.viewed_log(it).is_some() && user.on_view(Operation::Describe)
                        || user.sees_offsets(it)
                },
            };
            Ok(groups.consumer_heartbeat(&owner(user), request, &sender, Instant::now()))
        };
        self.with(run).await?
    }

    pub(super) async fn describe_consumers(
        &self,
        user: &User,
        names: &[String],
        wants_operations: bool,
    ) -> ConsumerGroupDescribeResponse {
        let describe = |groups: Result<&Groups, Code>, name: &str| {
            let groups = user.check_group(Operation::Describe, name).and(groups)?;
            let group = groups.by_name.get(name);
            let group = group.and_then(|it| it.membership.consumers.as_ref());
            // Clients then ask with DescribeGroups.
            let cause = format!("there is no group {name:.200} with the consumer protocol");
            let group = group.ok_or(Error::new(Code::GroupIdNotFound, cause))?;
            let mut group = self.described_consumers(user, group)?;
            if wants_operations {
                group.authorized_operations = user.group_operations(name);
            }
            Ok(group)
        };
        let describe_all = |groups: Result<&Groups, Code>| {
            let mut seen = BTreeSet::new();
            let all = names.iter().filter(|name| seen.insert(*name)).map(|name| {
                let result: Result<DescribedGroup, Error> = describe(groups, name);
                let (code, message) = status(&result);
                result
                    .unwrap_or_default()
                    .with_group_id(text(name))
                    .with_error_code(code)
                    .with_error_message(message)
            });
            ConsumerGroupDescribeResponse::default().with_groups(all.collect())
        };
        let response = self.peek(|groups| describe_all(Ok(groups)));
        response.await.unwrap_or_else(|code| describe_all(Err(code)))
    }

    /// As in Kafka, the user must be allowed to see all assigned topics.
    fn described_consumers(&self, user: &User, group: &Consumers) -> Result<DescribedGroup, Code> {
        let name = group.namer();
        let assignment = |topics: BTreeMap<&str, Vec<i32>>| {
            let topics = topics.into_iter().map(|(name, indexes)| {
                self.check_subscribable(user, name)?;
                let id = group.topic_id(name).map(|it| self.cluster.id_of_group(it));
                Ok(describe::TopicPartitions::default()
                    .with_topic_id(id.unwrap_or_default())
                    .with_topic_name(text(name))
                    .with_partitions(indexes))
            });
            let topics = topics.collect::<Result<_, Code>>()?;
            Ok::<_, Code>(describe::Assignment::default().with_topic_partitions(topics))
        };
        let members = group.members.iter().map(|(id, member)| {
            let it = &member.details;
            Ok(describe::Member::default()
                .with_member_id(text(id))
                .with_instance_id(it.instance.as_deref().map(text))
                .with_rack_id(it.rack.as_deref().map(text))
                .with_member_epoch(if member.is_parked { PARK } else { member.epoch })
                .with_client_id(text(&it.client))
                .with_client_host(text(&it.host))
                .with_subscribed_topic_names(it.names.iter().map(|it| text(it)).collect())
                .with_subscribed_topic_regex(Some(text(&it.pattern)))
                .with_assignment(assignment(name(&mut member.owned()))?)
                .with_target_assignment(assignment(name(&mut member.target.iter()))?)
                .with_member_type(i8::from(!it.is_classic())))
        });
        Ok(DescribedGroup::default()
            .with_group_state(group.state().into())
            .with_group_epoch(group.epoch.saturating_add(group.needs_targets.into()))
            .with_assignment_epoch(group.epoch)
            .with_assignor_name(group.assignor().name().into())
            .with_members(members.collect::<Result<_, Code>>()?))
    }

    /// Answers as a Kafka broker does on which these groups are turned off.
    pub(super) fn refuse_group_type(&self, header: &Header, peer: IpAddr) -> Option<Frame> {
        let refuse = |cause| {
            self.log.report(peer, &format!("refused a request: {cause}"));
            self.counters.refused_heartbeats.fetch_add(1, Ordering::Relaxed);
            Some(text(cause))
        };
        let code = Code::UnsupportedVersion.code();
        if header.key == ApiKey::StreamsGroupHeartbeat {
            let message = refuse("Ringwood has no streams groups; set group.protocol=classic");
            let response = StreamsGroupHeartbeatResponse::default().with_error_code(code);
            encode(header, response.with_error_message(message))
        } else {
            let message = refuse("Ringwood has no share groups; use a consumer group");
            let response = ShareGroupHeartbeatResponse::default().with_error_code(code);
            encode(header, response.with_error_message(message))
        }
    }
}
