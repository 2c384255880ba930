//! Checks a store for `cluster set`, and finds out whether a node is cut off from it.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use ringwood_core::archive::Name;
use ringwood_core::id::{GroupId, NodeId};
use ringwood_core::topology::{Archive, Claim};

use super::store::Folder;

/// How long the store may fail a request.
const RETRY_TIME: Duration = Duration::from_millis(800);
/// The time for one request, with a new TLS connection to another continent.
const TIMEOUT: Duration = Duration::from_secs(4);
const PARALLEL_COUNT_MAX: usize = 64;
/// Lets nodes probe a folder that has lost its claims. No cluster commits it, so none uploads there.
const PLACEHOLDER: Claim = Claim { number: 0, random: 1 };

/// The claim for a folder that has none.
fn first_claim(is_used: bool) -> Claim {
    if is_used { PLACEHOLDER } else { Claim::default() }
}

async fn in_time<T>(
    location: &str,
    check: impl Future<Output = Result<T, String>>,
) -> Result<T, String> {
    let result = tokio::time::timeout(TIMEOUT, check).await;
    result.unwrap_or_else(|_| Err(format!("{location} did not answer in time")))
}

/// Checks that this node finds the cluster's folder, and may write, read and delete there. Returns the newest claim.
pub(crate) async fn probe(location: &str, id: u64, me: NodeId) -> Result<Claim, String> {
    let folder = Folder::for_checks(location, id, false).await?;
    let (newest, _) = in_time(location, folder.claims()).await?;
    in_time(location, folder.store.put(folder.probe(me), vec![0])).await?;
    in_time(location, folder.has(folder.probe(me))).await?;
    in_time(location, folder.store.delete(vec![folder.probe(me)])).await?;
    Ok(newest)
}

impl Folder {
    pub(crate) async fn for_checks(location: &str, id: u64, creates: bool) -> Result<Self, String> {
        in_time(location, Self::open(location, id, creates, RETRY_TIME)).await
    }

    /// The archive's folder, if it answers and has a claim.
    pub(crate) async fn if_present(archive: &Archive) -> Option<Self> {
        let it = Self::for_checks(&archive.location, archive.id, false).await.ok()?;
        in_time(&it.location, it.claims()).await.ok().map(|_| it)
    }

    /// Tries to delete a new folder that has only been probed.
    pub(crate) async fn remove_unused(&self, nodes: &[NodeId]) {
        let mut names = Vec::from_iter(nodes.iter().map(|it| self.probe(*it)));
        names.extend([self.claim(Claim::default()), self.path("claims")]);
        names.push(format!("{:016x}", self.id));
        let _ = in_time(&self.location, self.store.delete(names)).await;
    }

    /// Its newest claim, or else the one that [`prepare_probes`](Self::prepare_probes) writes.
    pub(crate) async fn newest_claim(&self, is_used: bool) -> Result<Claim, String> {
        let newest = in_time(&self.location, self.list_claims()).await?.pop();
        Ok(newest.unwrap_or(first_claim(is_used)))
    }

    fn probe(&self, node: NodeId) -> String {
        self.path(format_args!("probe-{}", node.0))
    }

    /// Writes a claim if there is none, and for each node the object that its [`probe`] deletes.
    pub(crate) async fn prepare_probes(
        &self,
        nodes: &[NodeId],
        is_used: bool,
    ) -> Result<(), String> {
        let location = &self.location;
        if in_time(location, self.list_claims()).await?.is_empty() {
            in_time(location, self.put_claim(first_claim(is_used))).await?;
        }
        let put = |it: &NodeId| in_time(location, self.store.put(self.probe(*it), vec![0]));
        let puts = stream::iter(nodes).map(put);
        puts.buffer_unordered(PARALLEL_COUNT_MAX).try_collect().await
    }

    /// Whether the node has probed this very store, and not a copy under the same name.
    pub(crate) async fn is_probed_by(&self, node: NodeId) -> Result<bool, String> {
        Ok(!in_time(&self.location, self.has(self.probe(node))).await?)
    }

    /// Makes a copy of the archive usable, whose own claims have been replaced since it was made.
    pub(crate) async fn adopt(&self, archive: &Archive) -> Result<(), String> {
        in_time(&self.location, async {
            self.put_claim(archive.claims.last().copied().unwrap_or_default()).await?;
            self.store.delete(vec![self.claim(PLACEHOLDER)]).await
        })
        .await
    }

    /// Checks that it has the records of these logs up to their archived ends, and all their objects in `old`.
    pub(crate) async fn check_objects(
        &self,
        ends: &BTreeMap<GroupId, u64>,
        old: Option<&Self>,
    ) -> Result<(), String> {
        let check = |(&group, &end)| async move {
            let (path, location) = (self.log(group), &self.location);
            let sizes = self.store.sizes(path.clone()).await?;
            // An unfinished write has '#' in its name.
            let parse = |it: &String| Name::parse(it).filter(|_| !it.contains('#'));
            if let Some(old) = old {
                let wanted = old.store.sizes(path.clone()).await?;
                let mut wanted = wanted.iter().filter(|it| parse(it.0).is_some());
                if let Some((name, _)) = wanted.find(|it| sizes.get(it.0) < Some(it.1)) {
                    return Err(format!("{location} lacks {path}/{name}, or a part of it"));
                }
            }
            let names = sizes.iter().filter(|it| *it.1 > 0);
            match names.filter_map(|it| parse(it.0)).any(|it| it.end >= end) {
                true => Ok(()),
                false => {
                    Err(format!("{location} lacks the object of {path} that ends at offset {end}"))
                }
            }
        };
        let checks = stream::iter(ends).map(check);
        checks.buffer_unordered(PARALLEL_COUNT_MAX).try_collect().await
    }
}
