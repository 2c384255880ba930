//! JoinGroup, SyncGroup, Heartbeat and LeaveGroup.

use std::cell::RefCell;
use std::net::IpAddr;
use std::time::Instant;

use kafka_protocol::messages::join_group_response::JoinGroupResponseMember;
use kafka_protocol::messages::leave_group_response::MemberResponse;
use kafka_protocol::messages::{
    HeartbeatResponse, JoinGroupResponse, LeaveGroupResponse, SyncGroupResponse,
};
use ringwood_net::clock;

use super::owner;
use crate::coordinator::Coordinator;
use crate::coordinator::classic::member::{Joined, Profile, Reply};
use crate::coordinator::classic::membership::Join;
use crate::coordinator::table::Groups;
use crate::security::access::{Operation, User};
use crate::wire::group::{Caller, Identity, JoinRequest, SyncRequest};
use crate::wire::request::Header;
use crate::wire::{Code, code, text};

/// Removes a new member if its JoinGroup is dropped without an answer.
struct Joining<'a> {
    groups: &'a RefCell<Groups>,
    group: &'a str,
    member: &'a str,
}

impl Drop for Joining<'_> {
    fn drop(&mut self) {
        let groups = &mut *self.groups.borrow_mut();
        let member =
            groups.by_name.get(self.group).and_then(|it| it.membership.members.get(self.member));
        if member.is_some_and(|it| it.has_given_up()) {
            let (member, instance) = (self.member.into(), None);
            let _ = groups.leave(self.group, &[Identity { member, instance }], Instant::now());
        }
    }
}

impl Coordinator {
    /// Runs a request of a member.
    async fn as_member<T>(
        &self,
        user: &User,
        group: &str,
        run: impl FnOnce(&mut Groups) -> Result<T, Code>,
    ) -> Result<T, Code> {
        user.check_group(Operation::Read, group)?;
        self.with(run).await
    }

    /// Runs a request that waits for the other members. The user may lose the grant meanwhile.
    async fn in_rebalance<T>(
        &self,
        user: &User,
        group: &str,
        run: impl FnOnce(&mut Groups) -> Result<Reply<T>, Code>,
    ) -> Result<T, Code> {
        let reply = self.as_member(user, group, run).await?;
        let result = reply.await.map_err(|_| Code::NotCoordinator)?;
        self.as_member(user, group, |_| result).await
    }

    pub(super) async fn join_group(
        &self,
        user: &User,
        header: &Header,
        peer: IpAddr,
        request: JoinRequest,
    ) -> JoinGroupResponse {
        let (group, given_id) = (&request.group.clone(), request.identity.member.clone());
        let join = describe_joiner(header, peer, request);
        let (id, protocol_type) = (join.member.clone(), join.protocol_type.clone());
        let delay = self.options.initial_rebalance_delay;
        let _joining = Joining { groups: &self.groups, group, member: &id };
        let run = |it: &mut Groups| it.join(group, &owner(user), join, delay, Instant::now());
        match self.in_rebalance(user, group, run).await {
            Ok(joined) => join_response(joined)
                .with_member_id(text(&id))
                .with_protocol_type(Some(text(&protocol_type))),
            Err(code) => JoinGroupResponse::default()
                .with_error_code(code.code())
                .with_protocol_name((header.version < 7).then(|| text("")))
                .with_member_id(text(match code {
                    Code::MemberIdRequired => &id,
                    _ => &given_id,
                })),
        }
    }

    pub(super) async fn sync_group(&self, user: &User, sync: SyncRequest) -> SyncGroupResponse {
        let group = &sync.caller.group.clone();
        let run = |groups: &mut Groups| groups.sync(&owner(user), sync, Instant::now());
        match self.in_rebalance(user, group, run).await {
            Ok(synced) => SyncGroupResponse::default()
                .with_protocol_type(Some(text(&synced.protocol_type)))
                .with_protocol_name(Some(text(&synced.protocol)))
                .with_assignment(synced.assignment),
            Err(code) => SyncGroupResponse::default().with_error_code(code.code()),
        }
    }

    pub(super) async fn heartbeat(&self, user: &User, caller: &Caller) -> HeartbeatResponse {
        let result =
            self.as_member(user, &caller.group, |groups| groups.heartbeat(caller, Instant::now()));
        HeartbeatResponse::default().with_error_code(code(&result.await))
    }

    pub(super) async fn leave_group(
        &self,
        user: &User,
        version: i16,
        group: &str,
        members: &[Identity],
    ) -> LeaveGroupResponse {
        let run = |groups: &mut Groups| groups.leave(group, members, Instant::now());
        let response = LeaveGroupResponse::default();
        let results = match self.as_member(user, group, run).await {
            Err(code) => return response.with_error_code(code.code()),
            Ok(results) if version < 3 => return response.with_error_code(code(&results[0])),
            Ok(results) => results,
        };
        let members = members.iter().zip(results).map(|(it, result)| {
            MemberResponse::default()
                .with_member_id(text(&it.member))
                .with_group_instance_id(it.instance.as_deref().map(text))
                .with_error_code(code(&result))
        });
        response.with_members(members.collect())
    }
}

/// Chooses an id if the member has none. Clients recognise a static leader by the prefix of its id.
fn describe_joiner(header: &Header, peer: IpAddr, request: JoinRequest) -> Join {
    let Identity { mut member, instance } = request.identity;
    let is_new = member.is_empty();
    if is_new {
        let prefix = instance.as_ref().unwrap_or(&header.client);
        member = format!("{prefix:.255}-{:016x}", clock::random_u64());
    }
    Join {
        member,
        is_new,
        confirms_id: header.version >= 4,
        can_skip_assignment: header.version >= 9,
        protocol_type: request.protocol_type,
        profile: Profile {
            instance,
            client: header.client.clone(),
            host: format!("/{peer}"),
            protocols: request.protocols,
            session_timeout: request.session_timeout,
            rebalance_timeout: request.rebalance_timeout,
        },
    }
}

fn join_response(joined: Joined) -> JoinGroupResponse {
    let members = joined.members.into_iter().map(|it| {
        JoinGroupResponseMember::default()
            .with_member_id(text(&it.member))
            .with_group_instance_id(it.instance.as_deref().map(text))
            .with_metadata(it.metadata)
    });
    JoinGroupResponse::default()
        .with_generation_id(joined.generation)
        .with_protocol_name(Some(text(&joined.protocol)))
        .with_leader(text(&joined.leader))
        .with_skip_assignment(joined.skips_assignment)
        .with_members(members.collect())
}
