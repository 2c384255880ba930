//! DescribeClientQuotas and AlterClientQuotas.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::describe_client_quotas_response::{EntityData, EntryData, ValueData};
use kafka_protocol::messages::{
    AlterClientQuotasResponse, DescribeClientQuotasResponse,
    alter_client_quotas_response as altered,
};
use ringwood_core::catalog::access::{AccessChange, Direction, Entity, QuotaRule, Selector};

use super::{Entry, commit_entries, invalid};
use crate::cluster::Cluster;
use crate::security::access::{Operation, User};
use crate::wire::access::{Component, QuotaEdit};
use crate::wire::{Code, Error, status, text};

const USER: &str = "user";
const CLIENT: &str = "client-id";
/// No quota has this entity type, but tools ask for it.
const IP: &str = "ip";
const PRODUCE: &str = "producer_byte_rate";
const FETCH: &str = "consumer_byte_rate";
const MATCH_NAME: i8 = 0;
const MATCH_DEFAULT: i8 = 1;
const MATCH_ANY: i8 = 2;

fn parts(entity: &Entity) -> impl Iterator<Item = (&'static str, Option<&str>)> {
    let all = [(USER, &entity.user), (CLIENT, &entity.client)].into_iter();
    all.filter(|it| *it.1 != Selector::Absent).map(|(kind, it)| (kind, it.name()))
}

fn check_filter(components: &[Component]) -> Result<(), Error> {
    let mut seen = BTreeSet::new();
    for Component { kind, matching, name } in components {
        if kind.is_empty() || !seen.insert(kind.as_str()) {
            return Err(invalid("an entity type is empty, or given twice"));
        } else if ![USER, CLIENT, IP].contains(&kind.as_str()) {
            return Err(Error::new(
                Code::UnsupportedVersion,
                format!("there is no entity type {kind:.64}"),
            ));
        } else if !matches!(
            (*matching, name),
            (MATCH_NAME, Some(_)) | (MATCH_DEFAULT | MATCH_ANY, None)
        ) {
            return Err(invalid("an exact match needs a name, and the other two take none"));
        }
    }
    match seen.contains(IP) && seen.len() > 1 {
        true => Err(invalid("an address cannot be combined with a user or a client id")),
        false => Ok(()),
    }
}

/// Takes the quotas of one entity.
fn described(rules: &[QuotaRule]) -> EntryData {
    let entity = parts(&rules[0].entity).map(|(kind, name)| {
        EntityData::default().with_entity_type(kind.into()).with_entity_name(name.map(text))
    });
    let values = rules.iter().map(|it| {
        let key = match it.direction {
            Direction::Produce => PRODUCE,
            Direction::Fetch => FETCH,
        };
        ValueData::default().with_key(key.into()).with_value(it.bytes_per_second as f64)
    });
    EntryData::default().with_entity(entity.collect()).with_values(values.collect())
}

impl QuotaEdit {
    fn changes(&self) -> Entry {
        let mut entity = Entity { user: Selector::Absent, client: Selector::Absent };
        for (kind, name) in &self.entity {
            let part = match kind.as_str() {
                USER => &mut entity.user,
                CLIENT => &mut entity.client,
                _ => return Err(invalid("only users and client ids have quotas")),
            };
            *part = name.clone().map_or(Selector::Default, Selector::Named);
        }
        let (mut changes, mut seen) = (Vec::new(), BTreeSet::new());
        for (key, value) in &self.values {
            let direction = match key.as_str() {
                _ if !seen.insert(key) => return Err(invalid(format!("{key:.64} is given twice"))),
                PRODUCE => Direction::Produce,
                FETCH => Direction::Fetch,
                _ if value.is_none() => continue,
                _ => {
                    return Err(invalid(format!(
                        "{key:.64} is not supported, only {PRODUCE} and {FETCH}"
                    )));
                }
            };
            if value.is_some_and(|it| it.fract() != 0.0 || !(1.0..=i64::MAX as f64).contains(&it)) {
                return Err(invalid(format!("{key} must be a whole number from 1 to 2^63")));
            }
            let (entity, rate) = (entity.clone(), value.map(|it| it as u64));
            let change = AccessChange::SetQuota { entity, direction, rate };
            change.validate().map_err(invalid)?;
            changes.push(change);
        }
        Ok(changes)
    }
}

/// Any grant shows the quotas that name no other user.
pub(super) fn describe_quotas(
    user: &User,
    components: &[Component],
    is_strict: bool,
) -> DescribeClientQuotasResponse {
    let mut response = DescribeClientQuotasResponse::default();
    let allowed = user.check_status(Operation::DescribeConfigs).map_err(Error::from);
    let allowed = allowed.and_then(|()| check_filter(components));
    (response.error_code, response.error_message) = status(&allowed);
    if allowed.is_err() {
        return response.with_entries(None);
    }
    let (sees_all, own) = (user.on_cluster(Operation::DescribeConfigs), user.principal.author());
    let is_listed = |entity: &Entity| {
        let matches = |it: &Component| {
            parts(entity).any(|(kind, name)| {
                kind == it.kind && (it.matching == MATCH_ANY || name == it.name.as_deref())
            })
        };
        components.iter().all(matches)
            && (!is_strict || parts(entity).count() == components.len())
            && (sees_all || [None, own.as_deref()].contains(&entity.user.name()))
    };
    let policy = user.security().policy();
    let entities = policy.quotas().chunk_by(|a, b| a.entity == b.entity);
    let entries = entities.filter(|it| is_listed(&it[0].entity)).map(described);
    response.with_entries(Some(entries.collect()))
}

pub(super) async fn alter_quotas(
    cluster: &Cluster,
    user: &User,
    edits: Vec<QuotaEdit>,
    is_dry_run: bool,
) -> AlterClientQuotasResponse {
    let (allowed, mut by_entity) = (user.check_cluster(Operation::AlterConfigs), BTreeMap::new());
    for edit in edits {
        let entity = BTreeMap::from_iter(edit.entity.clone());
        let entry = match allowed {
            Err(code) => Err(code.into()),
            Ok(()) if by_entity.contains_key(&entity) => {
                Err(invalid("the request names the entity twice"))
            }
            Ok(()) => edit.changes(),
        };
        by_entity.insert(entity, entry);
    }
    let (entities, mut entries): (Vec<_>, Vec<_>) = by_entity.into_iter().unzip();
    commit_entries(cluster, user, &mut entries, is_dry_run).await;
    let results = entities.into_iter().zip(&entries).map(|(entity, entry)| {
        let parts = entity.into_iter().map(|(kind, name)| {
            altered::EntityData::default()
                .with_entity_type(kind.into())
                .with_entity_name(name.map(Into::into))
        });
        let mut result = altered::EntryData::default().with_entity(parts.collect());
        (result.error_code, result.error_message) = status(entry);
        result
    });
    AlterClientQuotasResponse::default().with_entries(results.collect())
}
