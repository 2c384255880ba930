//! Finds the object before damaged ones. That takes a listing and a whole download, so the result is shared.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use ringwood_core::archive::{Link, newest_intact};
use ringwood_core::id::GroupId;
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;

use super::Service;

/// An object that is put back is found after this time.
const RESULT_AGE_MAX: Duration = Duration::from_secs(30);

type Found = Result<Option<Link>, String>;
type Search = watch::Receiver<Option<(Instant, Found)>>;

#[derive(Default)]
pub(super) struct Salvages {
    /// By the id of the damaged object.
    searches: RefCell<BTreeMap<u64, Search>>,
    /// Held by the one search that runs, which bounds their memory.
    turn: Mutex<()>,
}

impl Service {
    /// The search goes on if the caller gives up.
    pub(super) async fn salvage(self: &Rc<Self>, group: GroupId, before: Link) -> Found {
        let start = || {
            let (service, (done, search)) = (Rc::clone(self), watch::channel(None));
            tokio::task::spawn_local(async move {
                let found = service.search(group, before).await;
                done.send_replace(Some((Instant::now(), found)));
            });
            search
        };
        let mut search = {
            let searches = &mut *self.salvages.searches.borrow_mut();
            let is_valid =
                |(at, found): &(Instant, Found)| found.is_ok() && at.elapsed() < RESULT_AGE_MAX;
            searches.retain(|_, it| it.borrow().as_ref().is_none_or(is_valid));
            searches.entry(before.id).or_insert_with(start).clone()
        };
        let done = search.wait_for(Option::is_some).await.ok();
        done.and_then(|it| it.clone()).ok_or("the node is stopping")?.1
    }

    async fn search(&self, group: GroupId, before: Link) -> Found {
        let _turn = self.salvages.turn.lock().await;
        let folder = self.folder().await?;
        let names = folder.store.list(folder.log(group)).await?;
        let read = async |name, range| self.download(group, name, range).await;
        let found = newest_intact(&names, |it| it.precedes(&before), read).await?;
        // A directory that is not mounted is an outage, and not damage.
        folder.claims().await.map(|_| found)
    }
}
