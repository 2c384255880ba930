//! A member of a group, or a tool, that sends each request by hand.

use bytes::Bytes;
use kafka_protocol::ResponseError as Code;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    ConsumerGroupHeartbeatRequest, HeartbeatRequest, JoinGroupRequest, JoinGroupResponse,
    ListGroupsRequest, OffsetCommitRequest, OffsetDeleteRequest, OffsetFetchRequest,
    SyncGroupRequest,
};
use kafka_protocol::protocol::StrBytes;

use super::{Raw, text};
use crate::wait::eventually;

/// In the format of the `consumer` protocol: the topic `t`.
pub const SUBSCRIPTION: &[u8] = b"\0\0\0\0\0\x01\0\x01t\xff\xff\xff\xff";
pub const LEADER_EPOCH: i32 = 5;

pub struct Member {
    pub raw: Raw,
    pub group: &'static str,
    pub id: StrBytes,
    pub instance: Option<StrBytes>,
    pub generation: i32,
    pub subscription: Bytes,
    pub session_ms: i32,
    pub join_version: i16,
    pub leader_epoch: i32,
    pub assignor: &'static str,
}

pub fn result(code: i16) -> Result<(), Code> {
    Code::try_from_code(code).map_or(Ok(()), Err)
}

/// Whether the listener coordinates the groups, and has loaded them.
pub fn coordinates(raw: &mut Raw, group: &str) -> bool {
    let request = HeartbeatRequest::default().with_group_id(text(group));
    result(raw.call(4, &request).error_code) == Err(Code::UnknownMemberId)
}

impl Member {
    /// Waits until the listener coordinates the groups.
    pub fn new(mut raw: Raw, group: &'static str, instance: Option<&str>) -> Self {
        eventually("the listener coordinates", || coordinates(&mut raw, group));
        Self {
            raw,
            group,
            id: text(""),
            instance: instance.map(text),
            generation: -1,
            subscription: SUBSCRIPTION.into(),
            session_ms: 120_000,
            join_version: 9,
            assignor: "range",
            leader_epoch: LEADER_EPOCH,
        }
    }

    pub fn send_join(&mut self) {
        let protocol = JoinGroupRequestProtocol::default()
            .with_name(text(self.assignor))
            .with_metadata(self.subscription.clone());
        let request = JoinGroupRequest::default()
            .with_group_id(text(self.group))
            .with_session_timeout_ms(self.session_ms)
            .with_rebalance_timeout_ms(120_000)
            .with_member_id(self.id.clone())
            .with_group_instance_id(self.instance.clone())
            .with_protocol_type(text("consumer"))
            .with_protocols(vec![protocol]);
        self.raw.send(self.join_version, &request);
    }

    pub fn receive_join(&mut self) -> Result<JoinGroupResponse, Code> {
        let response = self.raw.receive::<JoinGroupRequest>(self.join_version).unwrap();
        (self.id, self.generation) = (response.member_id.clone(), response.generation_id);
        result(response.error_code).map(|()| response)
    }

    /// Repeats the request if the coordinator asks for the id.
    pub fn join(&mut self) -> Result<JoinGroupResponse, Code> {
        self.send_join();
        match self.receive_join() {
            Err(Code::MemberIdRequired) => self.join(),
            joined => joined,
        }
    }

    /// Assigns `assignment` to the members in `joined`, and returns the member's own.
    pub fn sync(&mut self, joined: &JoinGroupResponse, assignment: &'static str) -> Bytes {
        self.try_sync(joined, assignment).unwrap()
    }

    pub fn try_sync(
        &mut self,
        joined: &JoinGroupResponse,
        assignment: &'static str,
    ) -> Result<Bytes, Code> {
        let assignments = joined.members.iter().map(|it| {
            SyncGroupRequestAssignment::default()
                .with_member_id(it.member_id.clone())
                .with_assignment(assignment.into())
        });
        let request = SyncGroupRequest::default()
            .with_group_id(text(self.group))
            .with_generation_id(self.generation)
            .with_member_id(self.id.clone())
            .with_group_instance_id(self.instance.clone())
            .with_assignments(assignments.collect());
        let response = self.raw.call(5, &request);
        result(response.error_code).map(|()| response.assignment)
    }

    pub fn join_and_sync(&mut self, assignment: &'static str) -> Bytes {
        let joined = self.join().unwrap();
        self.sync(&joined, assignment)
    }

    pub fn heartbeat(&mut self) -> Result<(), Code> {
        let request = HeartbeatRequest::default()
            .with_group_id(text(self.group))
            .with_generation_id(self.generation)
            .with_member_id(self.id.clone())
            .with_group_instance_id(self.instance.clone());
        result(self.raw.call(4, &request).error_code)
    }

    /// Commits to partition 0.
    pub fn commit(&mut self, version: i16, topic: &str, offset: i64) -> Result<(), Code> {
        let partition = OffsetCommitRequestPartition::default()
            .with_committed_offset(offset)
            .with_committed_leader_epoch(self.leader_epoch);
        let topic = OffsetCommitRequestTopic::default()
            .with_name(text(topic))
            .with_partitions(vec![partition]);
        let request = OffsetCommitRequest::default()
            .with_group_id(text(self.group))
            .with_generation_id_or_member_epoch(self.generation)
            .with_member_id(self.id.clone())
            .with_group_instance_id(self.instance.clone())
            .with_topics(vec![topic]);
        result(self.raw.call(version, &request).topics[0].partitions[0].error_code)
    }

    /// All of the group's offsets, as `TOPIC=OFFSET`.
    pub fn offsets(&mut self) -> Vec<String> {
        let request =
            OffsetFetchRequest::default().with_group_id(text(self.group)).with_topics(None);
        let response = self.raw.call(7, &request);
        result(response.error_code).unwrap();
        let topics = response.topics.iter();
        topics.map(|it| format!("{}={}", it.name.0, it.partitions[0].committed_offset)).collect()
    }

    pub fn delete_offset(&mut self, topic: &str) -> Result<(), Code> {
        let topic = OffsetDeleteRequestTopic::default()
            .with_name(text(topic))
            .with_partitions(vec![OffsetDeleteRequestPartition::default()]);
        let request =
            OffsetDeleteRequest::default().with_group_id(text(self.group)).with_topics(vec![topic]);
        let response = self.raw.call(0, &request);
        result(response.error_code)?;
        result(response.topics[0].partitions[0].error_code)
    }
}

/// The groups with these states and types, as `NAME STATE TYPE`.
pub fn listed(raw: &mut Raw, states: &[&str], types: &[&str]) -> Vec<String> {
    let request = ListGroupsRequest::default()
        .with_states_filter(states.iter().map(|it| text(it)).collect())
        .with_types_filter(types.iter().map(|it| text(it)).collect());
    let groups = raw.call(5, &request).groups.into_iter();
    groups.map(|it| format!("{} {} {}", it.group_id.0, it.group_state, it.group_type)).collect()
}

/// Joins the group `g` with the protocol of KIP-848, and subscribes to `t`.
pub fn join(member: &str) -> ConsumerGroupHeartbeatRequest {
    ConsumerGroupHeartbeatRequest::default()
        .with_group_id(text("g"))
        .with_member_id(text(member))
        .with_rebalance_timeout_ms(120_000)
        .with_subscribed_topic_names(Some(vec![text("t")]))
        .with_topic_partitions(Some(Vec::new()))
}
