//! Reads from this node's replica while another node leads, for consumers in its rack (KIP-392).
//!
//! A replica returns only committed records, but it may lag, or be cut off without knowing. So a read counts only
//! if the replica has reached the highest end that this thread has seen, and the leader is asked for its end
//! once a second. Only the leader says that an offset is out of range.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use ringwood_core::id::GroupId;
use ringwood_core::limits::GROUP_COUNT_MAX;
use ringwood_net::client::{Client, FetchError, Page, ReadRequest};
use tokio::time::{Instant, sleep, timeout};

use super::partition::Partition;
use crate::metrics::Counters;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long a read waits for the replica, and how often it looks.
const LAG_MAX: Duration = Duration::from_millis(500);
const RETRY_PAUSE: Duration = Duration::from_millis(2);
/// After the replica has failed a read, the leader serves its consumers for this long.
const DISTRUST_TIME: Duration = Duration::from_secs(5);

#[derive(Clone)]
pub(crate) struct Follower {
    client: Client,
    counters: Arc<Counters>,
    by_log: Rc<RefCell<BTreeMap<GroupId, Known>>>,
}

#[derive(Clone, Copy, Default)]
struct Known {
    end: u64,
    checked_at: Option<Instant>,
    failed_at: Option<Instant>,
}

fn is_within(at: Option<Instant>, time: Duration) -> bool {
    at.is_some_and(|at| at.elapsed() < time)
}

impl Follower {
    pub(crate) fn new(client: &Client, counters: &Arc<Counters>) -> Self {
        Self { client: client.clone(), counters: Arc::clone(counters), by_log: Rc::default() }
    }

    fn update(&self, log: GroupId, change: impl FnOnce(&mut Known)) -> Known {
        let mut by_log = self.by_log.borrow_mut();
        if by_log.len() > GROUP_COUNT_MAX {
            by_log.clear();
        }
        let known = by_log.entry(log).or_default();
        change(known);
        *known
    }

    /// No later read reports a lower end than this one.
    fn on_end(&self, log: GroupId, end: u64) {
        self.update(log, |it| it.end = it.end.max(end));
    }

    /// Like [`Partition::read`], which it falls back on. The first request starts at once.
    pub(crate) fn read(
        &self,
        partition: Partition<'_>,
        request: ReadRequest,
    ) -> LocalBoxFuture<'static, Result<Page, FetchError>> {
        let (this, log, id) = (self.clone(), partition.log.to_owned(), partition.id);
        let known = self.update(id, |_| {});
        let is_trusted = !is_within(known.failed_at, DISTRUST_TIME);
        let is_due = request.from > known.end || !is_within(known.checked_at, CHECK_INTERVAL);
        let check = (is_trusted && is_due).then(|| partition.recent_ends());
        let mut local = is_trusted.then(|| partition.read_replica(request));
        async move {
            let (partition, mut end) = (Partition::new(&this.client, &log, id), known.end);
            if let Some(check) = check {
                end = end.max(check.await?.end);
                this.update(id, |it| it.checked_at = Some(Instant::now()));
                this.on_end(id, end);
            }
            let (began_at, lag_max) = (Instant::now(), this.client.with_distance(LAG_MAX));
            while let Some(read) = local.take().filter(|_| request.from <= end) {
                match timeout(request.wait + lag_max, read).await {
                    Ok(Ok(page)) if page.bounds.end >= end => {
                        this.on_end(id, page.bounds.end);
                        let size = page.reply_size() as u64;
                        this.counters.follower_bytes.fetch_add(size, Ordering::Relaxed);
                        return Ok(page);
                    }
                    Ok(Ok(_) | Err(FetchError::BeyondEnd { .. }))
                        if began_at.elapsed() < lag_max =>
                    {
                        sleep(RETRY_PAUSE).await;
                        local = Some(partition.read_replica(request));
                    }
                    Ok(Err(error @ FetchError::Unavailable)) => return Err(error),
                    Ok(Err(FetchError::Trimmed { .. })) => {}
                    _ => _ = this.update(id, |it| it.failed_at = Some(Instant::now())),
                }
            }
            let page = partition.read(request).await?;
            this.on_end(id, page.bounds.end);
            Ok(page)
        }
        .boxed_local()
    }
}
