//! A store of objects, and a cluster's folder in it. The binary implements the store, so that programs
//! which embed a node need no HTTP client.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use ringwood_core::id::{GroupId, NodeId};
use ringwood_core::topology::Claim;

/// The retries of a probe's request, and the whole probe. Another node waits two seconds for it.
const PROBE_RETRY_TIME: Duration = Duration::from_millis(800);
const PROBE_TIMEOUT: Duration = Duration::from_millis(1800);
const LISTING_COUNT_MAX: usize = 64;

/// A request. Its error is a message for the operator.
pub type Pending<'a, T> = LocalBoxFuture<'a, Result<T, String>>;

/// Takes a location, whether to create a missing directory, and for how long failed requests are repeated.
type Opener = fn(String, bool, Duration) -> Pending<'static, Box<dyn Store>>;

static OPENER: OnceLock<Opener> = OnceLock::new();

pub trait Store {
    /// Writes an object atomically and durably.
    fn put(&self, name: String, bytes: Vec<u8>) -> Pending<'_, ()>;

    /// Returns fewer bytes if the object is missing or truncated.
    fn read(&self, name: String, range: Range<u64>) -> Pending<'_, Bytes>;

    /// The names of a folder's objects and folders.
    fn list(&self, folder: String) -> Pending<'_, Vec<String>>;

    /// Deletes an object or an empty folder, if it exists.
    fn delete(&self, name: String) -> Pending<'_, ()>;
}

/// Lets all nodes of this process use an archive.
pub fn set_opener(opener: Opener) {
    let _ = OPENER.set(opener);
}

pub(super) struct Folder {
    pub(super) location: String,
    pub(super) id: u64,
    pub(super) store: Box<dyn Store>,
}

impl Folder {
    pub(super) async fn open(
        location: &str,
        id: u64,
        creates: bool,
        retry_time: Duration,
    ) -> Result<Self, String> {
        let open = OPENER
            .get()
            .ok_or("an embedded node cannot use an archive")?;
        Ok(Self {
            store: open(location.into(), creates, retry_time).await?,
            location: location.into(),
            id,
        })
    }

    pub(super) fn path(&self, name: impl std::fmt::Display) -> String {
        format!("{:016x}/{name}", self.id)
    }

    pub(super) fn log(&self, group: GroupId) -> String {
        self.path(format_args!("logs/{}", group.0))
    }

    pub(super) fn object(&self, group: GroupId, name: &str) -> String {
        format!("{}/{name}", self.log(group))
    }

    pub(super) fn claim(&self, claim: Claim) -> String {
        self.path(format_args!("claims/{claim}"))
    }

    pub(super) async fn put_claim(&self, claim: Claim) -> Result<(), String> {
        self.store.put(self.claim(claim), b"\n".to_vec()).await
    }

    /// The newest claim and the others. Without any, this is not the archive, or it is not mounted.
    pub(super) async fn claims(&self) -> Result<(Claim, Vec<Claim>), String> {
        let names = self.store.list(self.path("claims")).await?;
        let mut claims = Vec::from_iter(names.iter().filter_map(|it| Claim::parse(it)));
        claims.sort_unstable();
        let newest = claims.pop().ok_or_else(|| {
            format!(
                "{}/{} is missing; all nodes must share that storage",
                self.location,
                self.path("claims")
            )
        });
        Ok((newest?, claims))
    }
}

/// Checks that this node finds the cluster's folder, and may write, read and delete there.
pub(crate) async fn probe(
    location: &str,
    id: u64,
    creates: bool,
    me: NodeId,
) -> Result<(), String> {
    let probe = async {
        let folder = Folder::open(location, id, creates, PROBE_RETRY_TIME).await?;
        if creates {
            return folder.put_claim(Claim::default()).await;
        }
        folder.claims().await?;
        let name = folder.path(format_args!("probe-{}", me.0));
        folder.store.put(name.clone(), vec![0]).await?;
        folder.store.read(name.clone(), 0..1).await?;
        folder.store.delete(name).await
    };
    let result = tokio::time::timeout(PROBE_TIMEOUT, probe).await;
    result.unwrap_or_else(|_| Err(format!("{location} did not answer in time")))
}

/// Checks that a new location has all objects of the old one. An old one that has gone is no obstacle.
pub(crate) async fn check_copy(old: &str, new: &str, id: u64) -> Result<(), String> {
    let open = |location| Folder::open(location, id, false, PROBE_RETRY_TIME);
    let list = async {
        let old = open(old).await?;
        Ok::<_, String>((old.store.list(old.path("logs")).await?, old))
    };
    let Ok(Ok((logs, old))) = tokio::time::timeout(PROBE_TIMEOUT, list).await else {
        return Ok(());
    };
    let (old, new) = (&old, &open(new).await?);
    let check = |log: String| async move {
        let path = old.path(format_args!("logs/{log}"));
        let copied = BTreeSet::from_iter(new.store.list(path.clone()).await?);
        let names = old.store.list(path.clone()).await?;
        // An unfinished write has '#' in its name.
        match names
            .iter()
            .find(|it| !it.contains('#') && !copied.contains(*it))
        {
            Some(name) => Err(format!("{} lacks {path}/{name}", new.location)),
            None => Ok(()),
        }
    };
    stream::iter(logs)
        .map(check)
        .buffer_unordered(LISTING_COUNT_MAX)
        .try_collect()
        .await
}
