//! Serves fetches of archived records. A fetch never waits long for the store: it starts the downloads
//! that it needs, and its client asks again.

use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use ringwood_core::archive::{Chain, Error, Link, Objects, Want};
use ringwood_core::id::{GroupId, ShardId};
use ringwood_core::limits::FETCH_SIZE_MAX;
use ringwood_core::shard::{ColdRead, ColdResult};
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_local;
use tokio::time::{Instant, timeout};

use super::Service;
use super::health::Subject;
use crate::event_loop::Command;

/// The bytes of footers and pieces, with those that are being downloaded.
const CACHE_SIZE_MAX: u64 = 96 << 20;
/// What an entry counts at least. That also bounds the requests in flight.
const ENTRY_SIZE_MIN: u64 = 128 << 10;
/// No download starts while this many bytes wait for their reader, and no read-ahead beyond half of it.
const UNREAD_SIZE_MAX: u64 = 64 << 20;
/// After this time, that reader has probably gone.
const UNREAD_AGE_MAX: Duration = Duration::from_secs(2);
/// A failed or damaged download is repeated after this time.
const FAILURE_AGE_MAX: Duration = Duration::from_millis(500);
const READ_AHEAD_COUNT: usize = 8;
/// A Kafka listener holds a slot for the fetch meanwhile, which other consumers need.
const WAIT_MAX: Duration = Duration::from_millis(5);

/// When a download ended, and its bytes unless it failed.
type Download = watch::Receiver<Option<(Instant, Option<Bytes>)>>;

/// By the id of the object, and the position in it.
#[derive(Default)]
pub(super) struct Cache(BTreeMap<(u64, u64), Entry>);

struct Entry {
    download: Download,
    size: u64,
    read_at: Option<Instant>,
}

/// A log's objects, through the cache.
struct Cached<'a>(&'a Rc<Service>, GroupId);

impl Entry {
    fn is_older(&self, age: Duration) -> bool {
        (self.download.borrow().as_ref()).is_some_and(|(at, _)| at.elapsed() > age)
    }

    fn awaits_reader(&self) -> bool {
        self.read_at.is_none() && !self.is_older(UNREAD_AGE_MAX)
    }
}

impl Cache {
    /// Returns false if too many bytes wait for their readers.
    fn make_room(&mut self, size: u64, unread_max: u64) -> bool {
        let unread = self.0.values().filter(|it| it.awaits_reader());
        if unread.map(|it| it.size).sum::<u64>() >= unread_max {
            return false;
        }
        while self.0.values().map(|it| it.size).sum::<u64>() + size > CACHE_SIZE_MAX {
            let done = self.0.iter().filter(|(_, it)| !it.awaits_reader());
            let Some((&key, _)) = done.min_by_key(|(_, it)| it.read_at) else {
                return false;
            };
            self.0.remove(&key);
        }
        true
    }

    /// Lets an object be downloaded again.
    fn on_failure(&mut self, object: &Link) {
        (self.0).retain(|(id, _), it| *id != object.id || !it.is_older(FAILURE_AGE_MAX));
    }
}

impl Cached<'_> {
    fn start(&self, object: Link, range: Range<u64>, unread_max: u64) -> Option<Download> {
        let (mut cache, key) = (self.0.cache.borrow_mut(), (object.id, range.start));
        let size = ENTRY_SIZE_MIN.max(range.end - range.start);
        if !cache.0.contains_key(&key) && cache.make_room(size, unread_max) {
            let ((done, download), service, group) =
                (watch::channel(None), Rc::clone(self.0), self.1);
            spawn_local(async move {
                let result = service.download(group, &object, range).await;
                service.note(Subject::Read, result.as_ref().err().cloned());
                done.send_replace(Some((Instant::now(), result.ok())));
            });
            cache.0.insert(
                key,
                Entry {
                    download,
                    size,
                    read_at: None,
                },
            );
        }
        Some(cache.0.get(&key)?.download.clone())
    }

    async fn read_ahead(&self, chain: &Chain<'_, Self>, mut want: Want) -> Option<()> {
        let mut count = 0;
        while count <= READ_AHEAD_COUNT {
            let (link, pieces) = chain.locate(want).await.ok()??;
            for piece in pieces.iter().take(READ_AHEAD_COUNT + 1 - count) {
                self.start(link, piece.range(), UNREAD_SIZE_MAX / 2)?;
            }
            (want, count) = (Want::Offset(link.end), count + pieces.len().max(1));
        }
        Some(())
    }
}

impl Objects for Cached<'_> {
    type Cause = ();

    async fn read(&self, object: &Link, range: Range<u64>) -> Result<Bytes, ()> {
        let key = (object.id, range.start);
        let mut download = self.start(*object, range, UNREAD_SIZE_MAX).ok_or(())?;
        let done = download
            .wait_for(Option::is_some)
            .await
            .map_err(drop)?
            .clone();
        let mut cache = self.0.cache.borrow_mut();
        (cache.0.entry(key)).and_modify(|it| it.read_at = Some(Instant::now()));
        done.and_then(|(_, bytes)| bytes)
            .ok_or_else(|| cache.on_failure(object))
    }
}

impl Service {
    /// Bypasses the cache.
    pub(super) async fn download(
        &self,
        group: GroupId,
        object: &Link,
        range: Range<u64>,
    ) -> Result<Bytes, String> {
        let (folder, size) = (self.folder().await?, range.end - range.start);
        let bytes = folder
            .store
            .read(folder.object(group, &object.name()), range)
            .await?;
        self.count(|it| {
            it.downloads += 1;
            it.downloaded_bytes += bytes.len() as u64;
        });
        if (bytes.len() as u64) < size {
            // A directory that is not mounted is an outage, and not damage.
            folder.claims().await?;
        }
        Ok(bytes)
    }

    pub(super) async fn serve(
        self: &Rc<Self>,
        mut reads: mpsc::UnboundedReceiver<(ShardId, ColdRead)>,
    ) {
        while let Some((shard, read)) = reads.recv().await {
            let service = Rc::clone(self);
            spawn_local(async move {
                let result = service.read(&read).await;
                (service.setup.shards).command(shard, Command::ColdRead(Box::new(read), result));
            });
        }
    }

    async fn read(self: &Rc<Self>, read: &ColdRead) -> ColdResult {
        let objects = Cached(self, read.group);
        let chain = Chain::new(&objects, read.archived.head, read.archived.start);
        match timeout(WAIT_MAX, chain.read(read.want, read.size_max)).await {
            Ok(Ok(blocks)) => {
                // A search asks for single blocks.
                if read.size_max > 1 {
                    objects.read_ahead(&chain, read.want).now_or_never();
                }
                // A small reply must not keep its whole piece in memory.
                let is_small = blocks.len() < FETCH_SIZE_MAX as usize / 2;
                ColdResult::Blocks(if is_small {
                    blocks.to_vec().into()
                } else {
                    blocks
                })
            }
            Ok(Err(Error::Damaged(object))) => {
                self.cache.borrow_mut().on_failure(&object);
                self.suspect(read.group, read.want);
                ColdResult::Damaged
            }
            Ok(Err(Error::Request(()))) | Err(_) => ColdResult::Unavailable,
        }
    }
}
