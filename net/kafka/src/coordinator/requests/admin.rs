//! ListGroups, DescribeGroups and DeleteGroups.

use std::collections::BTreeSet;
use std::time::Instant;

use kafka_protocol::messages::delete_groups_response::DeletableGroupResult;
use kafka_protocol::messages::describe_groups_response::{DescribedGroup, DescribedGroupMember};
use kafka_protocol::messages::list_groups_response::ListedGroup;
use kafka_protocol::messages::{DeleteGroupsResponse, DescribeGroupsResponse, ListGroupsResponse};

use crate::coordinator::Coordinator;
use crate::coordinator::classic::membership::{Membership, State};
use crate::coordinator::table::Groups;
use crate::security::access::{Operation, User};
use crate::wire::{Code, code, text};

impl Coordinator {
    pub(super) async fn list_groups(
        &self,
        user: &User,
        states: &[String],
        types: &[String],
    ) -> ListGroupsResponse {
        let states: BTreeSet<String> = states.iter().map(|it| it.trim().to_lowercase()).collect();
        let types: BTreeSet<String> = types.iter().map(|it| it.to_lowercase()).collect();
        let sees_all = user.on_cluster(Operation::Describe);
        let listed = self.peek(|groups| {
            let all = groups.by_name.iter();
            all.filter(|(name, _)| sees_all || user.on_group(Operation::Describe, name))
                .map(|(name, it)| listed(name, &it.membership))
                .filter(|it| types.is_empty() || types.contains(it.group_type.as_str()))
                .filter(|it| states.is_empty() || states.contains(&it.group_state.to_lowercase()))
                .collect()
        });
        match listed.await {
            // Clients ask every broker for the groups that it coordinates.
            Err(Code::NotCoordinator) => ListGroupsResponse::default(),
            listed => ListGroupsResponse::default()
                .with_error_code(code(&listed))
                .with_groups(listed.unwrap_or_default()),
        }
    }

    pub(super) async fn describe_groups(
        &self,
        user: &User,
        version: i16,
        names: &[String],
        wants_operations: bool,
    ) -> DescribeGroupsResponse {
        let describe_all = |groups: Result<&Groups, Code>| {
            let mut seen = BTreeSet::new();
            let all = names.iter().filter(|name| seen.insert(*name)).map(|name| {
                let found = user.check_group(Operation::Describe, name).and(groups);
                let mut group = match found.map(|groups| groups.by_name.get(name)) {
                    Ok(Some(it)) if it.membership.consumers.is_none() => described(&it.membership),
                    Ok(_) => missing(name, version),
                    Err(code) => DescribedGroup::default().with_error_code(code.code()),
                };
                if wants_operations && group.error_code == 0 {
                    group.authorized_operations = user.group_operations(name);
                }
                group.with_group_id(text(name))
            });
            DescribeGroupsResponse::default().with_groups(all.collect())
        };
        let response = self.peek(|groups| describe_all(Ok(groups)));
        response.await.unwrap_or_else(|code| describe_all(Err(code)))
    }

    pub(super) async fn delete_groups(
        &self,
        user: &User,
        names: &[String],
    ) -> DeleteGroupsResponse {
        let delete_all = |delete: &mut dyn FnMut(&str) -> Result<(), Code>| {
            let mut seen = BTreeSet::new();
            let results = names.iter().filter(|name| seen.insert(*name)).map(|name| {
                let result =
                    user.check_group(Operation::Delete, name).and_then(|()| delete(name)).inspect(
                        |()| user.report_change(format_args!("request to delete group {name}")),
                    );
                DeletableGroupResult::default()
                    .with_group_id(text(name))
                    .with_error_code(code(&result))
            });
            DeleteGroupsResponse::default().with_results(results.collect())
        };
        let response = self.with(|it| Ok(delete_all(&mut |name| it.delete(name, Instant::now()))));
        response.await.unwrap_or_else(|code| delete_all(&mut |_| Err(code)))
    }
}

fn listed(name: &str, group: &Membership) -> ListedGroup {
    let (protocol, state) = group.status();
    ListedGroup::default()
        .with_group_id(text(name))
        .with_protocol_type(text(&group.protocol_type))
        .with_group_state(state.into())
        .with_group_type(protocol.into())
}

fn missing(name: &str, version: i16) -> DescribedGroup {
    let dead = DescribedGroup::default().with_group_state("Dead".into());
    match version {
        ..6 => dead,
        _ => dead.with_error_code(Code::GroupIdNotFound.code()).with_error_message(Some(
            format!("there is no group {name:.200} with the classic protocol").into(),
        )),
    }
}

/// The protocol, subscriptions and assignments are shown only for a stable group, as in Kafka.
fn described(group: &Membership) -> DescribedGroup {
    let is_stable = group.state == State::Stable;
    let members = group.members.iter().map(|(id, it)| {
        let member = DescribedGroupMember::default()
            .with_member_id(text(id))
            .with_group_instance_id(it.profile.instance.as_deref().map(text))
            .with_client_id(text(&it.profile.client))
            .with_client_host(text(&it.profile.host));
        match it.profile.metadata(&group.protocol).filter(|_| is_stable) {
            None => member,
            Some(metadata) => member
                .with_member_metadata(metadata.clone())
                .with_member_assignment(it.assignment.clone()),
        }
    });
    DescribedGroup::default()
        .with_group_state(format!("{:?}", group.state).into())
        .with_protocol_type(text(&group.protocol_type))
        .with_protocol_data(text(if is_stable { &group.protocol } else { "" }))
        .with_members(members.collect())
}
