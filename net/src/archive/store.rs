//! A store of objects, and a cluster's folder in it. The binary implements the store, so that programs
//! which embed a node need no HTTP client.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::OnceLock;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use ringwood_core::id::GroupId;
use ringwood_core::topology::Claim;

/// A request. Its error is a message for the operator.
pub type Pending<'a, T> = LocalBoxFuture<'a, Result<T, String>>;

/// Takes a location, whether to create a missing directory, and for how long failed requests are repeated.
type Opener = fn(String, bool, Duration) -> Pending<'static, Box<dyn Store>>;

/// The last bytes of an object that are read. They include a footer's last entry, which is never all zeros.
const END_SIZE: u64 = 256;

static OPENER: OnceLock<Opener> = OnceLock::new();

pub trait Store {
    /// Writes an object atomically and durably.
    fn put(&self, name: String, bytes: Vec<u8>) -> Pending<'_, ()>;

    /// Returns fewer bytes if the object is missing or truncated.
    fn read(&self, name: String, range: Range<u64>) -> Pending<'_, Bytes>;

    /// The names of a folder's objects and folders.
    fn list(&self, folder: String) -> Pending<'_, Vec<String>>;

    /// The sizes of a folder's objects, by name.
    fn sizes(&self, folder: String) -> Pending<'_, BTreeMap<String, u64>>;

    /// Deletes those of the objects and empty folders that exist.
    fn delete(&self, names: Vec<String>) -> Pending<'_, ()>;

    /// False if opening it again would give another directory or other credentials.
    fn is_current(&self) -> Pending<'_, bool>;
}

/// Lets all nodes of this process use an archive.
pub fn set_opener(opener: Opener) {
    let _ = OPENER.set(opener);
}

pub(crate) struct Folder {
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
        let open = OPENER.get().ok_or("an embedded node cannot use an archive")?;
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

    /// The object that has a log's [`Description`](super::Description).
    pub(super) fn description(&self, group: GroupId) -> String {
        self.path(format_args!("names/{}", group.0))
    }

    pub(super) fn claim(&self, claim: Claim) -> String {
        self.path(format_args!("claims/{claim}"))
    }

    pub(super) async fn put_claim(&self, claim: Claim) -> Result<(), String> {
        self.store.put(self.claim(claim), b"\n".to_vec()).await
    }

    /// While this object exists, no copy of the cluster deletes records.
    pub(super) fn dispute(&self) -> String {
        self.path("claims/disputed")
    }

    /// A read is cheaper than a listing, and does not lag.
    pub(super) async fn has(&self, name: String) -> Result<bool, String> {
        Ok(!self.store.read(name, 0..1).await?.is_empty())
    }

    pub(super) async fn has_whole(&self, name: &str, size: u64) -> Result<bool, String> {
        let end = size.saturating_sub(END_SIZE)..size;
        let bytes = self.store.read(name.into(), end).await?;
        Ok(is_end(&bytes, size))
    }

    /// In ascending order.
    pub(super) async fn list_claims(&self) -> Result<Vec<Claim>, String> {
        let names = self.store.list(self.path("claims")).await?;
        let mut claims = Vec::from_iter(names.iter().filter_map(|it| Claim::parse(it)));
        claims.sort_unstable();
        Ok(claims)
    }

    /// The newest claim and the others. Without any, this is not the archive, or it is not mounted.
    pub(super) async fn claims(&self) -> Result<(Claim, Vec<Claim>), String> {
        let mut claims = self.list_claims().await?;
        let newest = claims.pop().ok_or_else(|| {
            format!(
                "{}/{} is missing, or this node finds another store there; all nodes must share one",
                self.location,
                self.path("claims")
            )
        });
        Ok((newest?, claims))
    }
}

/// An interrupted copy leaves an object short, or with zeros at its end.
fn is_end(bytes: &[u8], object_size: u64) -> bool {
    bytes.len() as u64 == object_size.min(END_SIZE) && bytes.iter().any(|it| *it != 0)
}

#[test]
fn an_object_that_ends_early_or_with_zeros_is_not_whole() {
    assert!(is_end(&[1; 256], 9_000) && is_end(&[1, 0], 2));
    assert!(!is_end(&[1; 255], 9_000) && !is_end(&[0; 256], 9_000));
}
