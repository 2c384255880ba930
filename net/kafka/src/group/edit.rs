//! Moves a group's offsets or deletes it, straight in the log of groups, so that no listener is needed.
//!
//! An editor is the log's only writer for a moment. It takes a lease, whose token exceeds the
//! coordinator's, and fences the log with that before it reads. So it cannot miss a member, and a later
//! coordinator either reads its records or has fenced them out.
//!
//! A fenced coordinator would still answer from memory. It therefore resigns when it sees the lease, and
//! the editor waits for that. Its successor loads the groups once the lease is free.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ringwood_net::client::admin::LogOptions;
use ringwood_net::client::lease::LeaseError;
use ringwood_net::client::{AppendError, Batch, CatalogError, Client, FetchError};
use tokio::time::{sleep, timeout};

use super::election::COORDINATOR_TTL;
use super::offsets::{Committed, Partition};
use super::store::{self, LOG};
use super::table::Groups;
use crate::RETRY_PAUSE;
use crate::names::log_name;
use crate::survey::COORDINATOR_LEASE;
use crate::wire::Code;
use crate::wire::group::Caller;

const EDIT_LEASE: &str = "kafka/edit";
/// Long enough for the lease of a paused coordinator or editor to expire.
const HANDOVER_TIMEOUT: Duration = COORDINATOR_TTL.saturating_mul(3);
/// The records that always fit in one append.
const APPEND_COUNT: usize = 64;

/// What to do to a group without members.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub enum GroupEdit<'a> {
    /// Creates the group if needed.
    Seek(&'a [Seek]),
    Delete,
}

/// A new offset, which is set only if the committed one is still `old`.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct Seek {
    pub topic: String,
    pub partition: i32,
    pub old: Option<u64>,
    pub new: u64,
}

/// Why a group was not changed. Only `Append` and `Incomplete` can have had an effect.
#[doc(hidden)]
#[derive(Debug)]
pub enum EditError {
    NotFound,
    HasMembers,
    /// An open transaction would overwrite the offsets.
    HasTransaction,
    /// An offset was committed, or a topic deleted, after the caller had looked.
    Changed,
    InvalidName,
    NoMemory,
    /// The coordinator has kept its role, as that of release 0.1.1 does.
    NoHandover,
    Catalog(CatalogError),
    Read(FetchError),
    Append(AppendError),
    /// Some of the offsets are stored.
    Incomplete(AppendError),
}

impl From<LeaseError> for EditError {
    fn from(error: LeaseError) -> Self {
        match error {
            LeaseError::Catalog(error) => Self::Catalog(error),
            _ => Self::NoHandover,
        }
    }
}

/// Changes a group that has no members. The requests of all groups wait meanwhile.
pub async fn edit_group(client: &Client, name: &str, edit: GroupEdit<'_>) -> Result<(), EditError> {
    if client.log_id(LOG).is_none() {
        // A coordinator may create it at the same time.
        let created = client.create_logs([LOG], LogOptions::default()).await;
        if client.refresh().await.is_err() || client.log_id(LOG).is_none() {
            created.map_err(EditError::Catalog)?;
        }
    }
    let handover = timeout(HANDOVER_TIMEOUT, async {
        // `campaign` would not report that the catalog has no quorum.
        let lease = match client
            .acquire_lease(EDIT_LEASE, "editor", COORDINATOR_TTL)
            .await
        {
            Err(LeaseError::Refused(_)) => {
                client
                    .campaign(EDIT_LEASE, "editor", COORDINATOR_TTL)
                    .await?
            }
            acquired => acquired?,
        };
        // A list of leases is linearizable, so it cannot miss a coordinator.
        while (client.leases_with_prefix(COORDINATOR_LEASE).await?.iter())
            .any(|it| it.token < lease.token())
        {
            sleep(RETRY_PAUSE).await;
        }
        Ok(lease)
    });
    let lease = handover.await.unwrap_or(Err(EditError::NoHandover))?;
    let result = write(&client.with_token(lease.token()), lease.token(), name, edit).await;
    // Otherwise the lease expires.
    let _ = lease.release().await;
    result
}

async fn write(
    client: &Client,
    token: u64,
    name: &str,
    edit: GroupEdit<'_>,
) -> Result<(), EditError> {
    client
        .fence(LOG, token)
        .await
        .map_err(|error| match error {
            // A fence changes no group, so its outcome does not matter.
            AppendError::Unknown(_) => EditError::Read(FetchError::TimedOut),
            error => EditError::Append(error),
        })?;
    let (mut groups, _) = store::load(client, 0).await.map_err(EditError::Read)?;
    apply(client, &mut groups, name, edit)?;
    let mut records = Vec::new();
    while !groups.backlog.is_empty() {
        records.extend(groups.backlog.take_batch(&groups.by_name));
    }
    for (index, chunk) in records.chunks(APPEND_COUNT).enumerate() {
        let appended = client.append_batch(LOG, Batch::new(chunk.to_vec())).await;
        appended.map_err(match index {
            0 => EditError::Append,
            _ => EditError::Incomplete,
        })?;
    }
    Ok(())
}

/// Applies the rules of the coordinator, and queues the records.
fn apply(
    client: &Client,
    groups: &mut Groups,
    name: &str,
    edit: GroupEdit<'_>,
) -> Result<(), EditError> {
    let group = groups.by_name.get(name);
    if group.is_some_and(|it| !it.membership.members.is_empty()) {
        return Err(EditError::HasMembers);
    }
    if groups.transactions.pending_offsets().any(|it| it.0 == name) {
        return Err(EditError::HasTransaction);
    }
    let result = match edit {
        GroupEdit::Delete => groups.delete(name, Instant::now()),
        GroupEdit::Seek(seeks) => {
            let mut commits = BTreeMap::new();
            for seek in seeks {
                let log = client.log_id(&log_name(&seek.topic, seek.partition));
                let log = log.ok_or(EditError::Changed)?;
                let partition = Partition::new(&seek.topic, seek.partition);
                let old = group.and_then(|it| it.offsets.all().get(&partition));
                if old.and_then(|it| it.offset_in(Some(log))) != seek.old {
                    return Err(EditError::Changed);
                }
                let committed = Committed {
                    log,
                    offset: seek.new as i64,
                    metadata: String::new(),
                    leader_epoch: None,
                    order: 0,
                    time: 0,
                };
                commits.insert(partition, committed);
            }
            let caller = Caller {
                group: name.into(),
                generation: -1,
                member: String::new(),
                instance: None,
            };
            let owner = group.and_then(|it| it.owner.clone());
            groups.time = super::transaction::now();
            groups.commit(&owner, &caller, commits, Instant::now())
        }
    };
    result.map_err(|code| match code {
        Code::GroupIdNotFound => EditError::NotFound,
        Code::InvalidGroupId => EditError::InvalidName,
        Code::InvalidCommitOffsetSize => EditError::NoMemory,
        _ => EditError::HasMembers,
    })
}

/// Waits until the token of the editor, if there is one, meets a condition.
pub(super) async fn await_editor(client: &Client, condition: impl Fn(Option<u64>) -> bool) {
    let mut editors = client.observe(EDIT_LEASE);
    loop {
        match editors.next().await {
            Ok(lease) if condition(lease.as_ref().map(|it| it.token)) => return,
            Ok(_) => {}
            Err(_) => sleep(RETRY_PAUSE).await,
        }
    }
}
