//! Serves fetches of archived records. A fetch never waits long for the store: it starts the downloads
//! that it needs, and its client asks again.

use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use ringwood_core::archive::{Chain, Error, Link, Objects, Piece, Want};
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
/// Read-ahead asks for about this much at a time, because a store's cost is mostly per request.
const REQUEST_SIZE: u64 = 8 << 20;
/// It starts no request beyond these bytes and requests.
const READ_AHEAD_SIZE: u64 = 16 << 20;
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
    is_read: bool,
    used_at: Instant,
}

/// A log's objects, through the cache.
struct Cached<'a>(&'a Rc<Service>, GroupId);

impl Entry {
    fn is_older(&self, age: Duration) -> bool {
        (self.download.borrow().as_ref()).is_some_and(|(at, _)| at.elapsed() > age)
    }

    fn awaits_reader(&self) -> bool {
        !self.is_read && !self.is_older(UNREAD_AGE_MAX)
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
            let Some((&key, _)) = done.min_by_key(|(_, it)| it.used_at) else {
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
    /// Downloads adjacent ranges in one request, from the first that the cache lacks to the next that it has.
    fn start(
        &self,
        object: Link,
        ranges: impl Iterator<Item = Range<u64>>,
        unread_max: u64,
    ) -> Option<()> {
        let mut cache = self.0.cache.borrow_mut();
        let is_known = |it: &Range<u64>| cache.0.contains_key(&(object.id, it.start));
        let ranges = Vec::from_iter(ranges.skip_while(is_known).take_while(|it| !is_known(it)));
        let Some(all) =
            (ranges.first().zip(ranges.last())).map(|(first, last)| first.start..last.end)
        else {
            return Some(());
        };
        let size_of = |it: &Range<u64>| ENTRY_SIZE_MIN.max(it.end - it.start);
        (cache.make_room(ranges.iter().map(size_of).sum(), unread_max)).then_some(())?;
        let (mut parts, service, group) = (Vec::new(), Rc::clone(self.0), self.1);
        for range in ranges {
            let (done, download) = watch::channel(None);
            let entry = Entry {
                download,
                size: size_of(&range),
                is_read: false,
                used_at: Instant::now(),
            };
            cache.0.insert((object.id, range.start), entry);
            parts.push(((range.end - range.start) as usize, done));
        }
        spawn_local(async move {
            let mut result = service.download(group, &object, all).await;
            service.note(Subject::Read, result.as_ref().err().cloned());
            for (size, done) in parts {
                // A copy, so that each entry frees its own memory.
                let part = (result.as_mut().ok())
                    .map(|it| it.split_to(size.min(it.len())).to_vec().into());
                done.send_replace(Some((Instant::now(), part)));
            }
        });
        Some(())
    }

    async fn read_ahead(&self, chain: &Chain<'_, Self>, mut want: Want) -> Option<()> {
        let (mut size, mut count) = (0, 0);
        loop {
            let (link, pieces) = chain.locate(want).await.ok()??;
            let request = |it: &Piece| it.range().start / REQUEST_SIZE;
            for run in pieces.chunk_by(|a, b| request(a) == request(b)) {
                (size < READ_AHEAD_SIZE && count <= READ_AHEAD_COUNT).then_some(())?;
                self.start(link, run.iter().map(Piece::range), UNREAD_SIZE_MAX / 2)?;
                size += run[run.len() - 1].range().end - run[0].range().start;
                count += 1;
            }
            want = Want::Offset(link.end);
        }
    }
}

impl Objects for Cached<'_> {
    type Cause = ();

    async fn read(&self, object: &Link, range: Range<u64>) -> Result<Bytes, ()> {
        let key = (object.id, range.start);
        self.start(*object, std::iter::once(range), UNREAD_SIZE_MAX)
            .ok_or(())?;
        let mut download = self.0.cache.borrow().0[&key].download.clone();
        let done = download
            .wait_for(Option::is_some)
            .await
            .map_err(drop)?
            .clone();
        let mut cache = self.0.cache.borrow_mut();
        (cache.0.entry(key)).and_modify(|it| (it.is_read, it.used_at) = (true, Instant::now()));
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
