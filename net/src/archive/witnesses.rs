//! Asks other nodes whether they find an object, and answers that question.

use std::io::{self};
use std::rc::Rc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use ringwood_core::archive::{Comparison, Confirmation, Likeness, Link, Tier};
use ringwood_core::catalog::call::Local;
use ringwood_core::id::NodeId;
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, oneshot};

use super::health::Subject;
use super::{Folder, Search, Service};
use crate::threading::lock;

/// After this time without an answer, a confirmation asks further nodes, and a comparison may end.
const SILENCE_MAX: Duration = Duration::from_secs(2);

impl Service {
    pub(super) async fn answer_searches(
        self: &Rc<Self>,
        mut searches: mpsc::UnboundedReceiver<Search>,
    ) {
        while let Some((location, path, size, reply)) = searches.recv().await {
            let it = Rc::clone(self);
            tokio::task::spawn_local(async move {
                reply.send(it.look_up(&location, &path, size).await)
            });
        }
    }

    /// A store that is not mounted, or is known to be an old copy, gives no answer.
    async fn look_up(&self, location: &str, path: &str, size: u64) -> Option<bool> {
        let folder = self.folder().await.ok().filter(|it| it.location == location)?;
        if folder.has_whole(path, size).await.ok()? {
            return Some(true);
        }
        let (newest, _) = folder.claims().await.ok()?;
        (!self.topology().archive.as_ref()?.has_outgrown(newest)).then_some(false)
    }

    async fn ask<T: DeserializeOwned>(
        &self,
        node: NodeId,
        request: Local,
    ) -> io::Result<Option<T>> {
        let (reply, answer) = oneshot::channel();
        let _ = self.setup.peers.send((node, request, reply));
        Ok(serde_json::from_value(answer.await.map_err(io::Error::other)??)?)
    }

    /// Whether the node's search for an object has the same result as this node's.
    async fn agrees(
        &self,
        node: NodeId,
        folder: &Folder,
        path: &str,
        size: u64,
        own: bool,
    ) -> Option<bool> {
        let request = Local::FindObject(folder.location.clone(), path.into(), size);
        Some(self.ask::<bool>(node, request).await.ok()?? == own)
    }

    /// See [`Host::confirm`](ringwood_core::archive::Host::confirm).
    pub(super) async fn confirm(
        &self,
        folder: &Folder,
        tier: &Tier,
        link: &Link,
        has_read: bool,
    ) -> Result<bool, String> {
        let (path, size) = (&folder.object(tier.group, &link.name()), link.stored_size());
        if !has_read && !folder.has_whole(path, size).await? {
            // A directory that is not mounted is an outage, and not damage.
            return folder.claims().await.map(|_| false);
        }
        let mut search = Confirmation::new(tier, link, self.setup.me, &self.unhelpful.borrow());
        let upload = Some(Subject::Upload(tier.group));
        if search.needs_witness() && !self.compare(folder, path, size, true, upload).await? {
            return Err(format!("no other node finds {}/{path}", folder.location));
        }
        let mut answers = FuturesUnordered::new();
        while !search.has_majority() {
            while let Some(node) = search.next_node() {
                self.unhelpful.borrow_mut().insert(node);
                answers
                    .push(async move { (node, self.agrees(node, folder, path, size, true).await) });
            }
            match self.setup.links.wait(SILENCE_MAX, answers.next()).await {
                Ok(Some((node, Some(true)))) => {
                    self.unhelpful.borrow_mut().remove(&node);
                    search.on_found(node);
                }
                Ok(Some(_)) | Err(_) => search.on_doubt(),
                Ok(None) => {
                    self.compare(folder, path, size, true, None).await?;
                    return Err(format!(
                        "no majority of the replicas of log {} finds {}/{path}, so its records stay on the disks",
                        tier.log.name, folder.location
                    ));
                }
            }
        }
        Ok(true)
    }

    pub(super) async fn find_and_compare(
        &self,
        path: &str,
        size: u64,
        waiting: Option<Subject>,
    ) -> Result<(), String> {
        let folder = self.folder().await?;
        let own = folder.has_whole(path, size).await?;
        self.compare(&folder, path, size, own, waiting).await.map(drop)
    }

    /// Fails if most nodes that answer disagree with this node about an object. That becomes its
    /// [`difference`](super::Standing::difference), which only an answer ends. Returns false if all others are silent.
    ///
    /// `waiting` is the work that cannot go on without agreement. The other nodes then get all the time that their
    /// store may take.
    pub(super) async fn compare(
        &self,
        folder: &Folder,
        path: &str,
        size: u64,
        own: bool,
        waiting: Option<Subject>,
    ) -> Result<bool, String> {
        let (mut comparison, nodes) =
            Comparison::new(self.setup.me, self.topology().nodes.keys().copied());
        let ask = |node| self.agrees(node, folder, path, size, own);
        let mut answers = FuturesUnordered::from_iter(nodes.into_iter().map(ask));
        while comparison.is_open() {
            match self.setup.links.wait(SILENCE_MAX, answers.next()).await {
                Ok(answer) => comparison.on_answer(answer.expect("an answer is awaited")),
                Err(_) => {
                    comparison.on_silence(waiting.is_some());
                    if let Some(subject) = waiting {
                        self.prolong_failure(subject);
                    }
                }
            }
        }
        let difference = &mut lock(&self.setup.standing).difference;
        match comparison.likeness() {
            Likeness::Same => {
                difference.take_if(|it| it.0 == path);
                return Ok(true);
            }
            Likeness::Unknown if difference.is_none() => return Ok(false),
            Likeness::Unknown => {}
            Likeness::Other => *difference = Some((path.into(), size)),
        }
        Err(format!(
            "the other nodes find another store at {}; check the mounts, links and addresses that lead there",
            folder.location
        ))
    }
}
