//! Serves fetches of archived records. A fetch never waits long for the store: it starts the downloads
//! that it needs, and its client asks again.

use std::cell::Cell;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use ringwood_core::archive::{Chain, Error, Link, Objects, Piece, Want};
use ringwood_core::id::{GroupId, ShardId};
use ringwood_core::limits::FETCH_SIZE_MAX;
use ringwood_core::shard::{ColdRead, ColdResult};
use tokio::sync::mpsc;
use tokio::task::spawn_local;
use tokio::time::{Instant, timeout};

use super::Service;
use super::cache::{Key, LOADING_SIZE_MIN, Purpose};
use super::health::Subject;
use crate::event_loop::Command;

/// Read-ahead covers this many seconds at the reader's rate, up to these bytes and requests.
const READ_AHEAD_SECONDS: u64 = 2;
const READ_AHEAD_SIZE_MAX: u64 = 32 << 20;
const READ_AHEAD_COUNT_MAX: usize = 16;
/// It is divided into about this many requests, because a store's cost is mostly per request.
const REQUEST_COUNT: u64 = 4;
/// A Kafka listener holds a slot for the fetch meanwhile, which other consumers need.
const WAIT_MAX: Duration = Duration::from_millis(5);

/// A log's objects, through the cache.
struct Cached<'a> {
    service: &'a Rc<Service>,
    group: GroupId,
    purpose: Cell<Purpose>,
    /// The entry that was read last, and the address at which its bytes end.
    last: Cell<(Key, usize)>,
}

impl Cached<'_> {
    /// Downloads adjacent ranges in one request, from the first that the cache lacks to the next that it has.
    fn start(&self, object: Link, ranges: impl Iterator<Item = Range<u64>>) -> Option<()> {
        let mut cache = self.service.cache.borrow_mut();
        let parts = ranges.map(|it| ((object.id, it.start), it.end - it.start));
        let is_known = |it: &(Key, u64)| cache.get(it.0).is_some();
        let parts = Vec::from_iter(parts.skip_while(is_known).take_while(|it| !is_known(it)));
        let Some(&((_, start), _)) = parts.first() else {
            return Some(());
        };
        let senders = cache.add(Instant::now(), self.group, &parts, self.purpose.get())?;
        let (service, group) = (Rc::clone(self.service), self.group);
        spawn_local(async move {
            let all = start..start + parts.iter().map(|it| it.1).sum::<u64>();
            let mut result = service.download(group, object.name(), all).await;
            service.note(Subject::Read, result.as_ref().err().cloned());
            for ((_, size), done) in parts.into_iter().zip(senders) {
                // A copy, so that each entry frees its own memory.
                let part = result
                    .as_mut()
                    .ok()
                    .map(|it| it.split_to(it.len().min(size as usize)).to_vec().into());
                done.send_replace(Some((Instant::now(), part)));
            }
        });
        Some(())
    }

    async fn read_ahead(&self, chain: &Chain<'_, Self>, mut want: Want, rate: u64) -> Option<()> {
        let size_max = READ_AHEAD_SIZE_MAX.min(READ_AHEAD_SECONDS * rate);
        let request_size = (size_max / REQUEST_COUNT).next_power_of_two();
        let (mut size, mut count) = (0, 0);
        self.purpose.set(Purpose::ReadAhead);
        while size < size_max {
            let (link, pieces) = chain.locate(want).await.ok()??;
            let request = |it: &Piece| it.range().start / request_size;
            for run in pieces.chunk_by(|a, b| request(a) == request(b)) {
                (size < size_max && count <= READ_AHEAD_COUNT_MAX).then_some(())?;
                self.start(link, run.iter().map(Piece::range))?;
                size += LOADING_SIZE_MIN.max(run[run.len() - 1].range().end - run[0].range().start);
                count += 1;
            }
            want = Want::Offset(link.end);
        }
        None
    }
}

impl Objects for Cached<'_> {
    type Cause = ();

    async fn read(&self, object: &Link, range: Range<u64>) -> Result<Bytes, ()> {
        let (key, cache) = ((object.id, range.start), &self.service.cache);
        self.start(*object, std::iter::once(range)).ok_or(())?;
        let mut download = cache.borrow().get(key).ok_or(())?;
        let done = download.wait_for(Option::is_some).await.map_err(drop)?.clone();
        let Some((_, Some(bytes))) = done else {
            cache.borrow_mut().on_failure(Instant::now(), object.id);
            return Err(());
        };
        cache.borrow_mut().on_read(Instant::now(), key);
        self.last.set((key, bytes.as_ptr_range().end.addr()));
        Ok(bytes)
    }

    async fn salvage(&self, before: &Link) -> Result<Option<Link>, Error<()>> {
        // The damaged footer is read again after a while, because it may have been put back.
        self.service.cache.borrow_mut().on_failure(Instant::now(), before.id);
        Ok(self.service.salvage(self.group, *before).await.map_err(drop)?)
    }
}

impl Service {
    /// Bypasses the cache.
    pub(super) async fn download(
        &self,
        group: GroupId,
        name: String,
        range: Range<u64>,
    ) -> Result<Bytes, String> {
        let (folder, first) = (self.folder().await?, range.start);
        let size = range.end - first;
        let bytes = folder.store.read(folder.object(group, &name), range).await?;
        self.count(|it| {
            it.downloads += 1;
            it.downloaded_bytes += bytes.len() as u64;
        });
        if (bytes.len() as u64) < size {
            // A directory that is not mounted is an outage, and not damage.
            folder.claims().await?;
        }
        if bytes.is_empty() {
            self.compare(&folder, &folder.object(group, &name), first + 1, false, None).await?;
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
                service.setup.shards.command(shard, Command::ColdRead(Box::new(read), result));
            });
        }
    }

    async fn read(self: &Rc<Self>, read: &ColdRead) -> ColdResult {
        // A search asks for single blocks.
        let purpose = if read.size_max > 1 { Purpose::Fetch } else { Purpose::Search };
        let objects = Cached {
            service: self,
            group: read.group,
            purpose: purpose.into(),
            last: Cell::default(),
        };
        let chain = Chain::new(&objects, read.archived.head, read.archived.start);
        match timeout(WAIT_MAX, chain.read(read.want, read.size_max)).await {
            Ok(Ok(blocks)) => {
                if purpose == Purpose::Fetch && !blocks.is_empty() {
                    let (now, (piece, end)) = (Instant::now(), objects.last.get());
                    let rate = self.cache.borrow().rate(now, read.group);
                    let is_finished = blocks.as_ptr_range().end.addr() == end;
                    self.cache.borrow_mut().on_fetch(now, piece, is_finished);
                    objects.read_ahead(&chain, read.want, rate).now_or_never();
                }
                // A small reply must not keep its whole piece in memory.
                let is_small = blocks.len() < FETCH_SIZE_MAX as usize / 2;
                ColdResult::Blocks(if is_small { blocks.to_vec().into() } else { blocks })
            }
            Ok(Err(Error::Damaged(object))) => {
                self.cache.borrow_mut().on_failure(Instant::now(), object.id);
                self.suspect(read.group, read.want);
                ColdResult::Damaged
            }
            Ok(Err(Error::Request(()))) | Err(_) => ColdResult::Unavailable,
        }
    }
}
