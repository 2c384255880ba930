//! One long poll per log, shared by all consumers that wait at its end. An idle partition thus costs
//! a fetch no read, and no connection holds records between its requests.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use ringwood_core::id::GroupId;
use ringwood_net::client::{Client, Parts, ReadMode};
use tokio::sync::mpsc::UnboundedSender;

/// What a poll reads. A consumer reads any more itself.
const POLL_SIZE: u32 = 64 << 10;
const POLL_WAIT: Duration = Duration::from_secs(1);

/// A partition's position in its request, and the new records. `None` if the poll has failed.
pub(crate) type Arrival = (usize, Option<Rc<Parts>>);

#[derive(Clone)]
pub(crate) struct Tails {
    client: Client,
    by_log: Rc<RefCell<BTreeMap<GroupId, Tail>>>,
}

struct Tail {
    offsets: Range<u64>,
    waiters: Vec<(UnboundedSender<Arrival>, usize)>,
    /// A consumer has asked for it during the present poll.
    is_used: bool,
}

impl Tails {
    pub(crate) fn new(client: &Client) -> Self {
        Self {
            client: client.clone(),
            by_log: Rc::default(),
        }
    }

    /// The log's offsets, if a poll is waiting at its end.
    pub(crate) fn offsets(&self, group: GroupId) -> Option<Range<u64>> {
        let mut by_log = self.by_log.borrow_mut();
        let tail = by_log.get_mut(&group)?;
        tail.is_used = true;
        Some(tail.offsets.clone())
    }

    /// Starts a poll at the end of these offsets, unless the log has one.
    pub(crate) fn follow(&self, log: &str, group: GroupId, offsets: Range<u64>) {
        self.by_log.borrow_mut().entry(group).or_insert_with(|| {
            tokio::task::spawn_local(self.clone().poll(log.to_owned(), group, offsets.end));
            Tail {
                offsets,
                waiters: Vec::new(),
                is_used: false,
            }
        });
    }

    /// Sends one arrival to `waiter`. Returns false if no poll would see the record at offset `next`.
    pub(crate) fn subscribe(
        &self,
        group: GroupId,
        next: u64,
        waiter: &UnboundedSender<Arrival>,
        position: usize,
    ) -> bool {
        let mut by_log = self.by_log.borrow_mut();
        let Some(tail) = by_log.get_mut(&group).filter(|it| it.offsets.end <= next) else {
            return false;
        };
        if tail.waiters.len() == tail.waiters.capacity() {
            tail.waiters.retain(|(waiter, _)| !waiter.is_closed());
        }
        tail.waiters.push((waiter.clone(), position));
        true
    }

    /// Ends when it fails, when its consumers are gone, or when they have fallen behind.
    async fn poll(self, log: String, group: GroupId, mut end: u64) {
        loop {
            let poll =
                self.client
                    .fetch_parts(&log, end, POLL_SIZE, POLL_WAIT, ReadMode::Committed);
            let read = poll
                .await
                .ok()
                .filter(|_| self.client.log_id(&log) == Some(group));
            let mut by_log = self.by_log.borrow_mut();
            let tail = by_log.get_mut(&group).expect("only this task removes it");
            tail.waiters.retain(|(waiter, _)| !waiter.is_closed());
            let is_idle = read.as_ref().is_some_and(|it| it.parts.is_empty());
            let is_wanted = !tail.waiters.is_empty() || is_idle && tail.is_used;
            let read = read.map(Rc::new);
            if !is_idle {
                for (waiter, position) in tail.waiters.drain(..) {
                    let _ = waiter.send((position, read.clone()));
                }
            }
            let Some(read) = read.filter(|_| is_wanted) else {
                by_log.remove(&group);
                return;
            };
            end = if is_idle { end } else { read.end_offset };
            (tail.offsets, tail.is_used) = (read.first_offset..end, false);
        }
    }
}
