//! Answers the requests about groups, within the user's rights.

mod admin;
mod consumer;
mod find;
mod members;
mod offsets;

use std::net::IpAddr;

use ringwood_core::catalog::access::Principal;

use super::quota::Owner;
use crate::coordinator::Coordinator;
use crate::security::access::User;
use crate::wire::group::Request;
use crate::wire::legacy::encode_as;
use crate::wire::request::Header;
use crate::wire::{Frame, encode};

impl Coordinator {
    pub(crate) async fn answer_group(
        &self,
        header: &Header,
        peer: IpAddr,
        request: Request,
        user: &User,
    ) -> Option<Frame> {
        let version = header.version;
        match request {
            Request::JoinGroup(join) => {
                encode(header, self.join_group(user, header, peer, join).await)
            }
            Request::SyncGroup(sync) => encode(header, self.sync_group(user, sync).await),
            Request::Heartbeat(caller) => encode(header, self.heartbeat(user, &caller).await),
            Request::LeaveGroup { group, members } => {
                encode(header, self.leave_group(user, version, &group, &members).await)
            }
            Request::OffsetCommit(caller, topics) => {
                let response = self.commit_offsets(user, version, &caller, topics).await;
                encode_as(header, version.max(2), response)
            }
            Request::OffsetFetch { groups, members, needs_stable } => {
                let response = self.fetch_offsets(user, version, groups, &members, needs_stable);
                encode_as(header, version.max(1), response.await)
            }
            Request::OffsetDelete { group, topics } => {
                encode(header, self.delete_offsets(user, &group, topics).await)
            }
            Request::ListGroups { states, types } => {
                encode(header, self.list_groups(user, &states, &types).await)
            }
            Request::DescribeGroups { names, wants_operations } => {
                let response = self.describe_groups(user, version, &names, wants_operations);
                encode(header, response.await)
            }
            Request::DeleteGroups(names) => encode(header, self.delete_groups(user, &names).await),
            Request::ConsumerHeartbeat(request) => {
                let response = self.consumer_heartbeat(user, header, peer, *request);
                encode(header, response.await)
            }
            Request::DescribeConsumers { names, wants_operations } => {
                let response = self.describe_consumers(user, &names, wants_operations);
                encode(header, response.await)
            }
            Request::OtherHeartbeat => self.refuse_group_type(header, peer),
        }
    }
}

pub(super) fn owner(user: &User) -> Owner {
    match &*user.principal {
        Principal::User(name) => Some(name.clone()),
        _ => None,
    }
}
