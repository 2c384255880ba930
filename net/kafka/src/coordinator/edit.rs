//! Moves a group's offsets or deletes it, for the command line.
//!
//! The coordinator makes the change. If there is none that can, the editor is the log's only writer for a
//! moment. It takes a lease, whose token exceeds the coordinator's, and fences the log with that before it
//! reads. So it cannot miss a member, and a later coordinator either reads its records or has fenced them out.
//!
//! Coordinators resign when they see the lease, and the editor waits for that. The next one loads the groups once the lease is free.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ringwood_core::id::NodeId;
use ringwood_core::topology::RestorePoint;
use ringwood_net::client::admin::LogOptions;
use ringwood_net::client::lease::LeaseError;
use ringwood_net::client::{AppendError, Batch, CatalogError, Client, FetchError};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::Coordinator;
use super::calls::{Call, decode_answer};
use super::election::COORDINATOR_TTL;
use super::offsets::{Committed, Partition};
use super::store::{self, LOG};
use super::table::Groups;
use crate::RETRY_PAUSE;
use crate::cluster::survey::COORDINATOR_LEASE;
use crate::topic::names::log_name;
use crate::wire::Code;
use crate::wire::group::Caller;

pub(super) const EDIT_LEASE: &str = "kafka/edit";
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

/// A [`GroupEdit`] in a call.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Edit {
    Seek(Vec<Seek>),
    Delete,
}

/// A new offset, which is set only if the committed one is still `old`.
#[doc(hidden)]
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Seek {
    pub topic: String,
    pub partition: i32,
    pub old: Option<u64>,
    pub new: u64,
}

/// Why a group was not changed. Only `Append`, `Incomplete` and `Unconfirmed` can have had an effect.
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
    /// The coordinator has kept its role.
    NoHandover,
    Catalog(CatalogError),
    Read(FetchError),
    Append(AppendError),
    /// Some of the offsets are stored.
    Incomplete(AppendError),
    /// The coordinator has failed after it got the request.
    Unconfirmed,
}

impl From<LeaseError> for EditError {
    fn from(error: LeaseError) -> Self {
        match error {
            LeaseError::Catalog(error) => Self::Catalog(error),
            _ => Self::NoHandover,
        }
    }
}

impl From<Code> for EditError {
    fn from(code: Code) -> Self {
        match code {
            Code::GroupIdNotFound => Self::NotFound,
            Code::UnstableOffsetCommit => Self::HasTransaction,
            Code::InvalidUpdateVersion => Self::Changed,
            Code::InvalidGroupId => Self::InvalidName,
            Code::InvalidCommitOffsetSize => Self::NoMemory,
            Code::RequestTimedOut | Code::UnknownServerError => Self::Unconfirmed,
            _ => Self::HasMembers,
        }
    }
}

impl Coordinator {
    /// [`Code::NotCoordinator`] means that nothing has changed.
    pub(super) async fn edit_as_coordinator(&self, name: &str, edit: &Edit) -> Result<(), Code> {
        // The caller may know a newer topic.
        self.cluster.refresh().await;
        let mut is_changed = false;
        let change = self.with(|groups| {
            groups.backlog.add_cut();
            let epoch = self.cluster.restore_epoch(self.cluster.topology().logs.keys());
            apply(self.cluster.client(), groups, name, edit, epoch).inspect(|()| is_changed = true)
        });
        match change.await {
            Err(_) if is_changed => Err(Code::RequestTimedOut),
            Err(Code::CoordinatorLoadInProgress) => Err(Code::NotCoordinator),
            result => result,
        }
    }
}

/// Changes a group that has no members.
pub async fn edit_group(client: &Client, name: &str, edit: GroupEdit<'_>) -> Result<(), EditError> {
    let edit = || match edit {
        GroupEdit::Seek(seeks) => Edit::Seek(seeks.to_vec()),
        GroupEdit::Delete => Edit::Delete,
    };
    let (call, start) = (Call::Edit(name.into(), edit()).encode(), Instant::now());
    while start.elapsed() < COORDINATOR_TTL {
        let leases = client.leases_with_prefix(COORDINATOR_LEASE).await?;
        let Some(node) = leases.first().and_then(|it| it.holder.parse().ok()) else {
            break;
        };
        let answer = client.call_listener(NodeId(node), call.clone()).await;
        match answer.as_ref().map(decode_answer) {
            Ok(Err(Code::UnsupportedVersion)) | Err(CatalogError::Refused(_)) => break,
            Err(CatalogError::Unknown) => return Err(EditError::Unconfirmed),
            Ok(Err(Code::NotCoordinator)) | Err(_) => sleep(RETRY_PAUSE).await,
            Ok(result) => return Ok(result?),
        }
    }
    edit_log(client, name, &edit()).await
}

/// The requests of all groups wait meanwhile.
async fn edit_log(client: &Client, name: &str, edit: &Edit) -> Result<(), EditError> {
    if client.log_id(LOG).is_none() {
        // A coordinator may create it at the same time.
        let created = client.create_logs([LOG], LogOptions::default()).await;
        if client.refresh().await.is_err() || client.log_id(LOG).is_none() {
            created.map_err(EditError::Catalog)?;
        }
    }
    let handover = timeout(HANDOVER_TIMEOUT, async {
        // `campaign` would not report that the catalog has no quorum.
        let lease = match client.acquire_lease(EDIT_LEASE, "editor", COORDINATOR_TTL).await {
            Err(LeaseError::Refused(_)) => {
                client.campaign(EDIT_LEASE, "editor", COORDINATOR_TTL).await?
            }
            acquired => acquired?,
        };
        // A list of leases is linearizable, so it cannot miss a coordinator.
        while client
            .leases_with_prefix(COORDINATOR_LEASE)
            .await?
            .iter()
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

async fn write(client: &Client, token: u64, name: &str, edit: &Edit) -> Result<(), EditError> {
    client.fence(LOG, token).await.map_err(|error| match error {
        // A fence changes no group, so its outcome does not matter.
        AppendError::Unknown(_) => EditError::Read(FetchError::TimedOut),
        error => EditError::Append(error),
    })?;
    let mut groups = store::load(client).await.map_err(EditError::Read)?;
    // It must be below the epoch of any later recovery. Only administrators can read the catalog.
    let restore_epoch = match client.catalog().await {
        Ok(it) => it.topology().logs.values().fold(0, |max, it| it.record_epoch().max(max)),
        Err(_) => RestorePoint::epoch_at(ringwood_net::clock::date()),
    };
    apply(client, &mut groups, name, edit, restore_epoch)?;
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
    edit: &Edit,
    restore_epoch: i32,
) -> Result<(), Code> {
    let group = groups.by_name.get(name);
    if group.is_some_and(|it| it.membership.has_members()) {
        return Err(Code::NonEmptyGroup);
    }
    if groups.transactions.pending_offsets().any(|it| it.0 == name) {
        return Err(Code::UnstableOffsetCommit);
    }
    match edit {
        Edit::Delete => groups.delete(name, Instant::now()),
        Edit::Seek(seeks) => {
            let mut commits = BTreeMap::new();
            for seek in seeks {
                let log = client.log_id(&log_name(&seek.topic, seek.partition));
                let log = log.ok_or(Code::InvalidUpdateVersion)?;
                let partition = Partition::new(&seek.topic, seek.partition);
                let old = group.and_then(|it| it.offsets.all().get(&partition));
                if old.and_then(|it| it.offset_in(Some(log))) != seek.old {
                    return Err(Code::InvalidUpdateVersion);
                }
                let committed = Committed {
                    log,
                    offset: seek.new as i64,
                    metadata: String::new(),
                    leader_epoch: None,
                    order: 0,
                    time: 0,
                    restore_epoch,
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
    }
}
