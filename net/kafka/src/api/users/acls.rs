//! DescribeAcls, CreateAcls and DeleteAcls. They never show grants, so a tool that reconciles ACLs leaves those alone.

use std::collections::BTreeMap;

use kafka_protocol::messages::create_acls_response::AclCreationResult;
use kafka_protocol::messages::delete_acls_response::{
    DeleteAclsFilterResult, DeleteAclsMatchingAcl,
};
use kafka_protocol::messages::describe_acls_response::{AclDescription, DescribeAclsResource};
use kafka_protocol::messages::{CreateAclsResponse, DeleteAclsResponse, DescribeAclsResponse};
use ringwood_core::catalog::access::acl::{Acl, WILDCARD};
use ringwood_core::catalog::access::{AccessChange, Policy};

use super::{Entry, commit_entries, invalid};
use crate::cluster::Cluster;
use crate::security::access::{Kind, Operation, User};
use crate::wire::access::Binding;
use crate::wire::{Code, Error, status, text};

/// In each numeric field of a filter.
const ANY: i8 = 1;
/// The pattern type that finds all ACLs which apply to a name.
const MATCH: i8 = 2;
const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;
const ALLOW: i8 = 3;
const USER_PREFIX: &str = "User:";
/// ACLs that one request may delete.
const DELETED_COUNT_MAX: usize = 10_000;

fn pattern(is_prefix: bool) -> i8 {
    if is_prefix { PREFIXED } else { LITERAL }
}

impl Binding {
    fn user(&self) -> Option<&str> {
        self.principal.as_ref()?.strip_prefix(USER_PREFIX)
    }

    /// Refuses what would not be enforced.
    fn creation(&self) -> Entry {
        if self.permission != ALLOW {
            return Err(invalid("only ALLOW is supported; whatever no ACL allows is denied"));
        } else if self.host.as_deref() != Some(WILDCARD) {
            return Err(invalid("an ACL cannot be limited to a host; use '*'"));
        } else if ![LITERAL, PREFIXED].contains(&self.pattern) {
            return Err(invalid("the pattern type must be LITERAL or PREFIXED"));
        }
        let kind = Kind::LIST.into_iter().find(|it| *it as i8 == self.kind);
        let operation = Operation::LIST.into_iter().find(|it| *it as i8 == self.operation);
        let acl = Acl {
            user: self.user().ok_or_else(|| invalid("the principal must be User:NAME"))?,
            kind: kind.ok_or_else(|| {
                invalid("only topics, groups, transactional ids and the cluster have ACLs")
            })?,
            name: self.name.as_deref().unwrap_or_default(),
            is_prefix: self.pattern == PREFIXED,
            operation: operation.ok_or_else(|| invalid("the operation is not supported"))?,
        };
        let change = AccessChange::AddAcl(acl.owned());
        change.validate().map_err(invalid)?;
        Ok(vec![change])
    }

    fn find<'a>(&'a self, policy: &'a Policy) -> impl Iterator<Item = Acl<&'a str>> {
        let is_possible = [ANY, ALLOW].contains(&self.permission)
            && self.host.as_ref().is_none_or(|it| it == WILDCARD)
            && self.principal.is_some() == self.user().is_some();
        policy.acls(self.user()).filter(move |acl| {
            let has_name = self.name.as_deref().is_none_or(|name| match self.pattern {
                MATCH if acl.is_prefix => name.starts_with(acl.name),
                MATCH => [name, WILDCARD].contains(&acl.name),
                _ => name == acl.name,
            });
            is_possible
                && has_name
                && [ANY, acl.kind as i8].contains(&self.kind)
                && [ANY, MATCH, pattern(acl.is_prefix)].contains(&self.pattern)
                && [ANY, acl.operation as i8].contains(&self.operation)
        })
    }
}

fn check_acl_request(user: &User, version: i16, operation: Operation) -> Result<(), Error> {
    if user.security().server_config().is_none() {
        let cause = "without TLS every client has all rights; start the nodes with --tls-cert";
        return Err(Error::new(Code::SecurityDisabled, cause));
    } else if version == 0 {
        let cause = "ACLs need a client for Kafka 2.0 or later";
        return Err(Error::new(Code::UnsupportedVersion, cause));
    }
    Ok(user.check_cluster(operation)?)
}

pub(super) fn describe_acls(user: &User, version: i16, filter: &Binding) -> DescribeAclsResponse {
    let mut response = DescribeAclsResponse::default();
    let allowed = check_acl_request(user, version, Operation::Describe);
    (response.error_code, response.error_message) = status(&allowed);
    if allowed.is_err() {
        return response;
    }
    let (policy, mut resources) = (user.security().policy(), BTreeMap::<_, Vec<_>>::new());
    for acl in filter.find(&policy) {
        let described = AclDescription::default()
            .with_principal(format!("{USER_PREFIX}{}", acl.user).into())
            .with_host(WILDCARD.into())
            .with_operation(acl.operation as i8)
            .with_permission_type(ALLOW);
        let resource = resources.entry((acl.kind, acl.name, acl.is_prefix));
        resource.or_insert_with(|| Vec::with_capacity(1)).push(described);
    }
    let resources = resources.into_iter().map(|((kind, name, is_prefix), acls)| {
        DescribeAclsResource::default()
            .with_resource_type(kind as i8)
            .with_resource_name(text(name))
            .with_pattern_type(pattern(is_prefix))
            .with_acls(acls)
    });
    response.with_resources(resources.collect())
}

pub(super) async fn create_acls(
    cluster: &Cluster,
    user: &User,
    version: i16,
    acls: &[Binding],
) -> CreateAclsResponse {
    let allowed = check_acl_request(user, version, Operation::Alter);
    let mut entries =
        Vec::from_iter(acls.iter().map(|it| allowed.clone().and_then(|()| it.creation())));
    // Without its DENY, the rest of a request would allow more than it does in Kafka.
    if acls.iter().any(|it| it.permission != ALLOW) {
        let cause = "the request also has a DENY, which is not supported";
        entries.iter_mut().filter(|it| it.is_ok()).for_each(|it| *it = Err(invalid(cause)));
    }
    commit_entries(cluster, user, &mut entries, false).await;
    let results = entries.iter().map(status).map(|(code, message)| {
        AclCreationResult::default().with_error_code(code).with_error_message(message)
    });
    CreateAclsResponse::default().with_results(results.collect())
}

pub(super) async fn delete_acls(
    cluster: &Cluster,
    user: &User,
    version: i16,
    filters: &[Binding],
) -> DeleteAclsResponse {
    let mut allowed = check_acl_request(user, version, Operation::Alter);
    if allowed.is_ok() {
        allowed = cluster.catch_up().await;
    }
    let (policy, mut entries, mut room) = (user.security().policy(), Vec::new(), DELETED_COUNT_MAX);
    for filter in filters {
        entries.push(allowed.clone().and_then(|()| {
            let found = filter.find(&policy).take(room + 1);
            let found = Vec::from_iter(found.map(|it| AccessChange::RemoveAcl(it.owned())));
            let too_many =
                || invalid(format!("one request can delete only {DELETED_COUNT_MAX} ACLs"));
            room = room.checked_sub(found.len()).ok_or_else(too_many)?;
            Ok(found)
        }));
        // A filter may scan all ACLs.
        tokio::task::yield_now().await;
    }
    commit_entries(cluster, user, &mut entries, false).await;
    let results = entries.iter().map(|entry| {
        let mut result = DeleteAclsFilterResult::default();
        (result.error_code, result.error_message) = status(entry);
        result.with_matching_acls(entry.iter().flatten().filter_map(deleted).collect())
    });
    DeleteAclsResponse::default().with_filter_results(results.collect())
}

fn deleted(change: &AccessChange) -> Option<DeleteAclsMatchingAcl> {
    let AccessChange::RemoveAcl(acl) = change else {
        return None;
    };
    let deleted = DeleteAclsMatchingAcl::default()
        .with_error_message(None)
        .with_resource_type(acl.kind as i8)
        .with_resource_name(text(&acl.name))
        .with_pattern_type(pattern(acl.is_prefix))
        .with_principal(format!("{USER_PREFIX}{}", acl.user).into())
        .with_host(WILDCARD.into())
        .with_operation(acl.operation as i8)
        .with_permission_type(ALLOW);
    Some(deleted)
}
