//! Answers the requests about ACLs, passwords and quotas, and commits their changes.

mod acls;
mod passwords;
mod quotas;

use ringwood_core::catalog::access::AccessChange;
use ringwood_net::client::admin::Change;

use crate::cluster::Cluster;
use crate::security::access::User;
use crate::wire::access::Request;
use crate::wire::legacy::encode_as;
use crate::wire::request::Header;
use crate::wire::{Code, Error, Frame, encode};

/// Changes that fit in one catalog request, with the longest names.
const BATCH_COUNT_MAX: usize = 1000;

/// The changes for one entry of a request, or why it has failed.
type Entry = Result<Vec<AccessChange>, Error>;

fn invalid(cause: impl ToString) -> Error {
    Error::new(Code::InvalidRequest, cause)
}

pub(crate) async fn answer_access(
    cluster: &Cluster,
    header: &Header,
    request: Request,
    user: &User,
) -> Option<Frame> {
    // An error about ACLs has the same layout in versions 0 and 1.
    let (version, layout) = (header.version, header.version.max(1));
    match request {
        Request::DescribeAcls(filter) => {
            encode_as(header, layout, acls::describe_acls(user, version, &filter))
        }
        Request::CreateAcls(acls) => {
            encode_as(header, layout, acls::create_acls(cluster, user, version, &acls).await)
        }
        Request::DeleteAcls(filters) => {
            encode_as(header, layout, acls::delete_acls(cluster, user, version, &filters).await)
        }
        Request::DescribeQuotas { components, is_strict } => {
            encode(header, quotas::describe_quotas(user, &components, is_strict))
        }
        Request::AlterQuotas { entries, is_dry_run } => {
            encode(header, quotas::alter_quotas(cluster, user, entries, is_dry_run).await)
        }
        Request::DescribePasswords(names) => {
            encode(header, passwords::describe_passwords(user, &names))
        }
        Request::AlterPasswords(edits) => {
            encode(header, passwords::alter_passwords(cluster, user, &edits).await)
        }
    }
}

/// Commits the valid entries in batches. If one batch fails, its entries and all later ones get the error.
async fn commit_entries(cluster: &Cluster, user: &User, entries: &mut [Entry], is_dry_run: bool) {
    let changes = entries
        .iter()
        .enumerate()
        .flat_map(|(at, entry)| entry.iter().flatten().map(move |it| (at, it.clone())));
    for batch in Vec::from_iter(changes).chunks(BATCH_COUNT_MAX) {
        let change = Change::Access(batch.iter().map(|it| it.1.clone()).collect());
        let Err(Error(code, cause)) = cluster.change(user, &change, is_dry_run).await else {
            continue;
        };
        let code = match code {
            Code::RequestTimedOut => code,
            Code::TopicAuthorizationFailed => Code::ClusterAuthorizationFailed,
            _ => Code::PolicyViolation,
        };
        let failed = entries[batch[0].0..].iter_mut().filter(|it| it.is_ok());
        return failed.for_each(|it| *it = Err(Error::new(code, &cause)));
    }
}
