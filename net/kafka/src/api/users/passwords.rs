//! DescribeUserScramCredentials and AlterUserScramCredentials.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use kafka_protocol::messages::alter_user_scram_credentials_response::AlterUserScramCredentialsResult;
use kafka_protocol::messages::describe_user_scram_credentials_response::{
    CredentialInfo, DescribeUserScramCredentialsResult,
};
use kafka_protocol::messages::{
    AlterUserScramCredentialsResponse, DescribeUserScramCredentialsResponse,
};
use ringwood_core::catalog::access::{AccessChange, Need, Principal};

use super::{Entry, commit_entries};
use crate::cluster::Cluster;
use crate::security::access::{Operation, User};
use crate::security::scram::{MECHANISMS, Mechanism};
use crate::wire::access::PasswordEdit;
use crate::wire::{Code, Error, status, text};

/// Kafka's limits.
const ITERATIONS: RangeInclusive<i32> = 4096..=16_384;

/// The mechanisms with Kafka's numbers.
fn numbered() -> impl Iterator<Item = (i8, Mechanism)> {
    (1..).zip(MECHANISMS)
}

/// One item for each user, or an error if the request repeats the user.
fn by_user<'a, T>(
    items: impl Iterator<Item = (&'a str, T)>,
) -> BTreeMap<&'a str, Result<T, Error>> {
    let mut users = BTreeMap::new();
    for (user, item) in items {
        let repeated = || Error::new(Code::DuplicateResource, "the request names the user twice");
        users.entry(user).and_modify(|it| *it = Err(repeated())).or_insert(Ok(item));
    }
    users
}

fn not_found() -> Error {
    Error::new(Code::ResourceNotFound, "the user has no such password")
}

fn unacceptable(cause: impl ToString) -> Error {
    Error::new(Code::UnacceptableCredential, cause)
}

/// Says with which mechanisms these users, or all who have a password, can log in.
pub(super) fn describe_passwords(
    user: &User,
    names: &[String],
) -> DescribeUserScramCredentialsResponse {
    let response = DescribeUserScramCredentialsResponse::default().with_error_message(None);
    if let Err(code) = user.check_cluster(Operation::Describe) {
        return response.with_error_code(code.code());
    }
    let policy = user.security().policy();
    let infos = |name| {
        let infos = numbered().filter_map(|(number, mechanism)| {
            let iterations = policy.verifier(name, mechanism.name)?.iterations;
            let info = CredentialInfo::default().with_mechanism(number);
            Some(info.with_iterations(iterations.cast_signed()))
        });
        (name, Some(Vec::from_iter(infos)).filter(|it| !it.is_empty()))
    };
    let users = match names {
        [] => by_user(policy.user_names().map(infos).filter(|it| it.1.is_some())),
        _ => by_user(names.iter().map(String::as_str).map(infos)),
    };
    let results = users.into_iter().map(|(name, infos)| {
        let infos = infos.and_then(|it| it.ok_or_else(not_found));
        let mut result = DescribeUserScramCredentialsResult::default().with_user(text(name));
        (result.error_code, result.error_message) = status(&infos);
        result.with_credential_infos(infos.unwrap_or_default())
    });
    response.with_results(results.collect())
}

pub(super) async fn alter_passwords(
    cluster: &Cluster,
    user: &User,
    edits: &[PasswordEdit],
) -> AlterUserScramCredentialsResponse {
    let allowed = match user.check_cluster(Operation::Alter) {
        Ok(()) => cluster.catch_up().await,
        Err(code) => Err(code.into()),
    };
    let edits = by_user(edits.iter().map(|it| (it.user.as_str(), it)));
    let entries =
        edits.values().map(|edit| password_change(user, allowed.clone().and(edit.clone())?));
    let mut entries = Vec::from_iter(entries);
    commit_entries(cluster, user, &mut entries, false).await;
    let results = edits.keys().zip(&entries).map(|(name, entry)| {
        let mut result = AlterUserScramCredentialsResult::default().with_user(text(name));
        (result.error_code, result.error_message) = status(entry);
        result
    });
    AlterUserScramCredentialsResponse::default().with_results(results.collect())
}

fn password_change(author: &User, edit: &PasswordEdit) -> Entry {
    let (policy, user) = (author.security().policy(), &edit.user);
    let mechanism = numbered().find(|it| it.0 == edit.mechanism);
    let (_, mechanism) = mechanism.ok_or(Code::UnsupportedSaslMechanism)?;
    let verifier = match &edit.salted {
        Some(it) if !ITERATIONS.contains(&it.iterations) => {
            let (min, max) = ITERATIONS.into_inner();
            return Err(unacceptable(format!("use {min} to {max} iterations")));
        }
        Some(it) => {
            Some(mechanism.salted_verifier(&it.password, &it.salt, it.iterations.cast_unsigned()))
        }
        None => None,
    };
    let is_delegated = !author.is_admin();
    let change = AccessChange::SetVerifier {
        user: user.clone(),
        mechanism: mechanism.name.into(),
        verifier,
        is_delegated,
    };
    change.validate().map_err(unacceptable)?;
    // The catalog checks it again, but would refuse the other users of the request too.
    if is_delegated && policy.allows(&Principal::User(user.clone()), Need::Status) {
        author.report_denial(&change);
        let cause =
            format!("user {user} has grants, so only an administrator may change its password");
        return Err(Error::new(Code::ClusterAuthorizationFailed, cause));
    }
    if edit.salted.is_none() && policy.verifier(user, mechanism.name).is_none() {
        return Err(not_found());
    }
    Ok(vec![change])
}
