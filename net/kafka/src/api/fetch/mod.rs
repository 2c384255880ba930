//! Fetch. Readers see only replicated records, so the high watermark is the log's end. With
//! `read_committed` they stop at the stable end, and are told which transactions to leave out.

mod entry;
pub(crate) mod session;

use std::collections::{BTreeSet, VecDeque};
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::TryFutureExt;
use futures_util::future::{Either, OptionFuture};
use kafka_protocol::messages::FetchResponse;
use kafka_protocol::messages::fetch_response::FetchableTopicResponse;
use ringwood_core::bugs::{self, Bug};
use ringwood_core::client::{Fragments, Isolation, Part};
use ringwood_core::id::GroupId;
use ringwood_core::limits::FETCH_SIZE_MAX;
use ringwood_net::client::{Ends, FetchError, Page};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use self::entry::Entry;
use crate::budget::Budget;
use crate::budget::Charge;
use crate::cluster::Cluster;
use crate::cluster::partition::{Partition, request};
use crate::cluster::racks::Replica;
use crate::cluster::survey::View;
use crate::cluster::tails::{Alarm, Offsets, Source};
use crate::metrics::Counters;
use crate::security::access::{Operation, User};
use crate::topic::names::log_name;
use crate::wire::request::{Fetch, Position};
use crate::wire::slices::Slices;
use crate::wire::{Code, batch, code_of, text};

/// A response takes at most this part of the memory that is left for records. Responses therefore
/// shrink as slow consumers use it up.
pub(crate) const MEMORY_DIVISOR: usize = 8;
/// The most that a first record takes of the reserve for small records.
const SMALL_RECORD_SIZE_MAX: usize = 2 << 20;
/// Partitions that one request reads at a time. Beyond the least, only while all their records would fit.
const PARALLEL_COUNT_MIN: usize = 4;
const PARALLEL_COUNT_MAX: usize = 16;
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(30);
/// How long a partition that has a quorum, but does not answer, may delay the others.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
/// A partition that waits for the archive is read again after a pause, which doubles up to the second.
const COLD_PAUSE_MIN: Duration = Duration::from_millis(2);
const COLD_PAUSE_MAX: Duration = Duration::from_millis(100);

/// A response, and in the order of its partitions their records and where they were read.
#[derive(Default)]
pub(crate) struct Fetched {
    pub(crate) response: FetchResponse,
    pub(crate) records: Vec<Slices>,
    /// It lacks `__consumer_offsets`, which comes last.
    sources: Vec<Source>,
    /// The alarm has ended its wait for more records.
    pub(crate) is_interrupted: bool,
}

/// The state of one connection.
pub(crate) struct Fetcher<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) budget: &'a Budget,
    pub(super) counters: &'a Counters,
    /// The first log that the memory limit kept out of the last response. Clients rotate their
    /// partitions only for their own limits.
    resume_at: Option<GroupId>,
}

/// A response in the making.
struct Response<'a> {
    cluster: &'a Cluster,
    budget: &'a Budget,
    counters: &'a Counters,
    request: &'a Fetch,
    asked_at: Instant,
    /// See [`Cluster::replica_in`].
    view: Option<View>,
    isolation: Isolation,
    /// In the order of the request.
    partitions: Vec<Entry>,
    memory: &'a mut Charge,
    size: usize,
    /// The memory of the records, with the whole of each page that a slice refers to.
    memory_size: usize,
    size_max: usize,
    /// A partition has an error or records that do not fit, so waiting would gain nothing.
    is_final: bool,
    left_out: Option<GroupId>,
    /// It has left out a large record for lack of memory.
    lacks_memory: bool,
}

impl<'a> Fetcher<'a> {
    pub(crate) fn new(cluster: &'a Cluster, budget: &'a Budget, counters: &'a Counters) -> Self {
        Self {
            cluster,
            budget,
            counters,
            resume_at: None,
        }
    }

    /// Charges the records to `memory`. The alarm ends a wait for records.
    pub(super) async fn fetch(
        &mut self,
        user: &User,
        request: Fetch,
        alarm: Option<&Alarm>,
        memory: &mut Charge,
    ) -> Fetched {
        let (cluster, asked_at) = (self.cluster, Instant::now());
        let deadline = asked_at + request.wait.min(WAIT_MAX);
        *memory = self.budget.admit_records(&user.owner).await;
        let mut response = Response {
            cluster,
            budget: self.budget,
            counters: self.counters,
            request: &request,
            asked_at,
            view: None,
            isolation: match request.is_committed_only {
                true => Isolation::Committed,
                false => Isolation::Uncommitted,
            },
            partitions: Vec::new(),
            memory,
            size: 0,
            memory_size: 0,
            size_max: request.size_max,
            is_final: false,
            left_out: None,
            lacks_memory: false,
        };
        let mut names = Vec::new();
        for (topic, partitions) in &request.topics {
            let name = cluster.resolve(topic).await;
            let name =
                name.and_then(|name| user.check_topic(Operation::Read, &name).map(|()| name));
            response.add_topic(&name, partitions).await;
            names.push(name);
        }
        let first = response
            .partitions
            .iter()
            .position(|it| Some(it.group) == self.resume_at);
        let is_interrupted = response
            .fill(first.unwrap_or(0), request.size_min, deadline, alarm)
            .await;
        if response.lacks_memory && response.size == 0 && request.size_min > 0 {
            // Otherwise the consumer would ask again at once.
            let _ = timeout_at(deadline, self.budget.records.admit(&user.owner)).await;
        }
        response.update_ends();
        self.resume_at = response.left_out;
        let current = user.await_revocations().await;

        let sources = Vec::from_iter(
            response
                .partitions
                .iter()
                .map(|it| it.source(response.isolation)),
        );
        let (mut partitions, mut records) = (response.partitions.into_iter(), Vec::new());
        let mut leaders = BTreeSet::new();
        let topics = request
            .topics
            .iter()
            .zip(names)
            .map(|((topic, wanted), name)| {
                // The grant may have been revoked during the wait.
                let denied = name
                    .ok()
                    .and_then(|name| user.check_topic(Operation::Read, &name).and(current).err());
                let partitions = wanted.iter().zip(&mut partitions).map(|((index, _), it)| {
                    let mut it = denied.map_or(it, Entry::failed);
                    leaders.extend(it.leader.map(|(node, _)| node));
                    records.push(std::mem::take(&mut it.records));
                    it.into_data().with_partition_index(*index)
                });
                let (name, id) = topic.fields();
                FetchableTopicResponse::default()
                    .with_topic(text(name))
                    .with_topic_id(id)
                    .with_partitions(partitions.collect())
            });
        let mut response = FetchResponse::default().with_responses(topics.collect());
        for node in leaders {
            cluster.add_endpoint(&mut response, node);
        }
        let copied: usize = records.iter().map(|it| it.copied.len()).sum();
        let shared: usize = records.iter().map(Slices::shared_size).sum();
        (self.counters.copied).fetch_add(copied as u64, Ordering::Relaxed);
        (self.counters.shared).fetch_add(shared as u64, Ordering::Relaxed);
        Fetched {
            response,
            records,
            sources,
            is_interrupted,
        }
    }
}

impl Response<'_> {
    async fn add_topic(&mut self, name: &Result<String, Code>, wanted: &[(i32, Position)]) {
        let (cluster, mut format) = (self.cluster, batch::Format::default());
        if let Ok(name) = name {
            cluster
                .expect_named(wanted.iter().map(|it| log_name(name, it.0)))
                .await;
            let rules = cluster.rules(name).await.unwrap_or_default();
            format = batch::Format {
                has_append_times: rules.has_append_times,
                is_uncompressed: rules.is_uncompressed,
                reads_zstd: self.request.reads_zstd,
                ..format
            };
        }
        for &(index, position) in wanted {
            let partition = match name {
                Ok(name) => self.entry(log_name(name, index), position, format).await,
                Err(code) => Err(*code),
            };
            let partition = partition.unwrap_or_else(Entry::failed);
            self.is_final |= !partition.is_readable() || partition.is_redirected();
            self.partitions.push(partition);
        }
    }

    /// Checks the consumer's epochs, and chooses the replica.
    async fn entry(
        &mut self,
        log: String,
        position: Position,
        mut format: batch::Format,
    ) -> Result<Entry, Code> {
        let (cluster, known) = (self.cluster, position.leader_epoch);
        let group = (cluster.client().log_id(&log)).ok_or(Code::UnknownTopicOrPartition)?;
        let state = cluster.log_of_group(group).await;
        let mut cut = Ok(None);
        if let Some(state) = &state {
            let (epochs, asked_at) = ((known, position.fetched_epoch), self.asked_at.into_std());
            cut = cluster.check_epochs((group, state), epochs, asked_at).await;
            format.leader_epoch = state.record_epoch();
        }
        let may_follow = self.request.follows_leaders && known >= 0;
        let leader = may_follow.then(|| cluster.other_leader(group)).flatten();
        let mut it = Entry {
            log,
            group,
            format,
            ..Entry::at(position, leader, cut)
        };
        if it.leader.is_some() {
            self.counters.leader_hints.fetch_add(1, Ordering::Relaxed);
        } else if it.divergence.is_some() {
            self.counters.rewinds.fetch_add(1, Ordering::Relaxed);
        } else if let Some(state) =
            state.filter(|_| it.is_readable() && !self.request.rack.is_empty())
        {
            it.replica =
                (cluster.replica_in(&self.request.rack, (group, &state), &mut self.view)).await;
        }
        Ok(it)
    }

    /// Reads, starting with the partition at `first`, and waits until there are `size_min` bytes, or the
    /// memory of its records is needed. Returns whether the alarm came first.
    async fn fill(
        &mut self,
        first: usize,
        size_min: usize,
        deadline: Instant,
        alarm: Option<&Alarm>,
    ) -> bool {
        let (tails, will_wait) = (
            self.cluster.tails(),
            size_min > 0 && Instant::now() < deadline,
        );
        let mut watched: Vec<usize> = (first..self.partitions.len()).chain(0..first).collect();
        watched.retain(|at| self.partitions[*at].is_readable());
        let mut unread = Vec::new();
        for &at in &watched {
            let it = &mut self.partitions[at];
            match tails.offsets(it.source(self.isolation), it.next) {
                Some(offsets) if will_wait => it.set_offsets(offsets),
                _ => unread.push(at),
            }
        }
        let (waiter, mut arrivals) = mpsc::unbounded_channel();
        let (mut pause, mut is_stalled) = (COLD_PAUSE_MIN, false);
        let mut stalled = pin!(ringwood_net::memory::wanted_back());
        loop {
            self.read_all(&unread).await;
            self.describe_cold(&unread, deadline).await;
            let is_done = self.is_final
                || self.size >= size_min
                || Instant::now() >= deadline
                || self.size > 0 && (is_stalled || !self.budget.allows_waiting(self.memory));
            if is_done || alarm.is_some_and(Alarm::has_rung) {
                return !is_done;
            }
            // A partition without a poll to wait for is read again, which starts one.
            let subscribe = |at: &mut usize| {
                let it = &self.partitions[*at];
                tails.subscribe(it.source(self.isolation), it.next, &waiter, *at)
            };
            watched.extract_if(.., subscribe).for_each(drop);
            unread = watched.clone();
            let until = match unread.is_empty() {
                true => deadline,
                false => deadline.min(Instant::now() + pause),
            };
            pause = COLD_PAUSE_MAX.min(2 * pause);
            let has_records = self.size > 0;
            let arrival = async {
                tokio::select! {
                    biased;
                    arrival = arrivals.recv() => arrival,
                    Some(()) = OptionFuture::from(alarm.map(Alarm::wait)) => None,
                    () = &mut stalled, if has_records => {
                        is_stalled = true;
                        None
                    }
                }
            };
            if unread.iter().all(|at| self.partitions[*at].is_cold)
                && let Ok(Some(arrival)) = timeout_at(until, arrival).await
            {
                let rest = std::iter::from_fn(|| arrivals.try_recv().ok());
                for (at, read) in [arrival].into_iter().chain(rest) {
                    watched.push(at);
                    match read {
                        Some(read) => self.add(at, &read),
                        None => unread.push(at),
                    }
                }
            }
        }
    }

    /// Records behind an open transaction end no wait, but they raise the high watermark.
    fn update_ends(&mut self) {
        let (tails, isolation) = (self.cluster.tails(), self.isolation);
        for it in (self.partitions.iter_mut()).filter(|_| isolation == Isolation::Committed) {
            if let Some((end, offsets)) = tails.end(it.source(isolation)).zip(it.offsets.as_mut()) {
                offsets.end = offsets.end.max(end);
            }
        }
    }

    /// Gives the partitions that wait for the archive their ends, which consumers need for their lag.
    async fn describe_cold(&mut self, positions: &[usize], deadline: Instant) {
        let lacks_ends =
            |at: &&usize| self.partitions[**at].is_cold && self.partitions[**at].offsets.is_none();
        let ask = |at: &usize| {
            (
                *at,
                self.cluster
                    .client()
                    .recent_ends(self.partitions[*at].group),
            )
        };
        for (at, ends) in Vec::from_iter(positions.iter().filter(lacks_ends).map(ask)) {
            if let Ok(Ok(Ends {
                stable_end, end, ..
            })) = timeout_at(deadline + COLD_PAUSE_MAX, ends).await
            {
                self.partitions[at].set_offsets(Offsets {
                    first: None,
                    stable_end,
                    end,
                });
            }
        }
    }

    /// The bytes that the response may still take.
    fn room(&self) -> usize {
        let memory_max = self.memory.available() / MEMORY_DIVISOR;
        (self.size_max.saturating_sub(self.size)).min(memory_max.saturating_sub(self.memory_size))
    }

    /// Adds what the partitions have now, in order: the first record is included whatever its size.
    async fn read_all(&mut self, positions: &[usize]) {
        let (cluster, mut positions) = (self.cluster, positions.iter().copied().peekable());
        let (slots, mut reads) = (&self.budget.reads, VecDeque::new());
        loop {
            while reads.len() < PARALLEL_COUNT_MAX
                && let Some(&at) = positions.peek()
            {
                let (it, room) = (&self.partitions[at], self.room());
                let coming_size = (reads.len() + 1) * it.size_max.min(FETCH_SIZE_MAX as usize);
                if reads.len() >= PARALLEL_COUNT_MIN && self.size <= room && coming_size > room {
                    break;
                }
                let slot = match reads.is_empty() {
                    true => slots.acquire().await.ok(),
                    false => slots.try_acquire().ok(),
                };
                let Some(slot) = slot else { break };
                let partition = Partition::new(cluster.client(), &it.log, it.group);
                // A response that is nearly full needs only the partition's end. Before a consumer is sent
                // to a replica, a small read checks its offset.
                let read = if self.size > self.room() && !it.is_redirected() {
                    Either::Left(partition.recent_ends().map_ok(Either::Left))
                } else {
                    let size = if it.is_redirected() {
                        1
                    } else {
                        it.size_max.min(self.room())
                    };
                    let request = request(it.next, size, self.isolation);
                    let read = (cluster.tails()).read(&it.log, it.source(self.isolation), request);
                    Either::Right(Box::pin(read).map_ok(Either::Right))
                };
                reads.push_back((at, timeout_at(Instant::now() + READ_TIMEOUT, read), slot));
                positions.next();
            }
            let Some((at, read, _slot)) = reads.pop_front() else {
                return;
            };
            let (log, group) = (self.partitions[at].log.clone(), self.partitions[at].group);
            let partition = Partition::new(cluster.client(), &log, group);
            let read = async {
                Ok(match read.await.unwrap_or(Err(FetchError::TimedOut))? {
                    Either::Right(page)
                        if page.fragments().is_some_and(|it| self.reserve(at, it)) =>
                    {
                        Either::Right(Box::pin(partition.complete(page)).await?)
                    }
                    read => read,
                })
            };
            let result = match cluster.unless_leaderless(&log, read).await {
                _ if !partition.is_current() => Err(FetchError::UnknownLog),
                result => result.unwrap_or(Err(FetchError::TimedOut)),
            };
            let it = &mut self.partitions[at];
            it.is_cold = matches!(result, Err(FetchError::Unavailable));
            match result {
                Err(FetchError::Unavailable) => self.memory.set(self.memory_size),
                Ok(Either::Right(page)) if page.fragments().is_some() || it.is_redirected() => {
                    it.set_offsets(Offsets::of(&page));
                    self.on_full(at);
                }
                Ok(Either::Right(page)) => self.add(at, &page),
                Ok(Either::Left(ends)) => {
                    if it.replica == Replica::Own {
                        cluster.tails().follower.on_end(it.group, ends.end);
                    }
                    it.set_offsets(Offsets {
                        first: None,
                        stable_end: ends.stable_end,
                        end: ends.end,
                    });
                    self.on_full(at);
                }
                Err(error) => {
                    it.on_failure(code_of(error));
                    self.is_final = true;
                    self.memory.set(self.memory_size);
                }
            }
        }
    }

    /// Charges a large record before it is read. Returns false if the response does not take it.
    fn reserve(&mut self, at: usize, large: Fragments) -> bool {
        let (size, size_max) = (large.body_size(), self.partitions[at].size_max);
        if self.partitions[at].is_redirected() {
            return false;
        }
        let is_first = self.size == 0 && self.budget.allows_large(self.memory);
        let is_taken = is_first || size <= self.room().min(size_max);
        self.lacks_memory |= !is_taken;
        if is_taken {
            self.memory.set(self.memory_size + size);
        }
        is_taken
    }

    fn add(&mut self, at: usize, read: &Page) {
        let (room, it) = (self.room(), &mut self.partitions[at]);
        let (before, from, mut is_cut) = (it.records.len(), it.next, false);
        let (shared_before, memory_before) = (it.records.shared_size(), it.records.memory_size());
        let mut limit = batch::Limit {
            size: it.size_max.min(before + room),
            needs_one: self.size == 0 && self.memory.available() > 0,
        };
        let (kept, mut parts) = (read.kept_records(), &[][..]);
        match kept.last().map(|it| it.offsets().end) {
            Some(end) => {
                it.next = batch::append_kept(kept, from, limit, it.format, &mut it.records);
                is_cut = it.next < end;
            }
            None => parts = read.parts().expect("the read has validated them"),
        }
        for part in parts.iter().filter(|part| part.end() > from) {
            // After kept records, the main log may start inside a batch. Its offsets would go back.
            if before > 0 && matches!(part, Part::Batch { offset, .. } if *offset < it.next) {
                is_cut = true;
                break;
            }
            if bugs::is_on(Bug::FetchSkipsBatch) && part.end() % 100 == 0 && it.next > from {
                it.next = part.end();
                continue;
            }
            it.next = batch::append(part, it.next, limit, it.format, &mut it.records);
            (is_cut, limit.needs_one) = (it.next < part.end(), false);
            if is_cut {
                break;
            }
        }
        // A kept or decompressed record shows its size only now.
        if self.size == 0
            && it.records.len() > SMALL_RECORD_SIZE_MAX
            && self.budget.is_reserve(self.memory)
        {
            (it.records, it.next, is_cut, self.lacks_memory) =
                (Slices::default(), from, true, true);
        }
        let aborted = read.aborted.iter().filter(|marker| marker.offset >= from);
        let aborted = aborted.map(|it| (it.transaction.first_offset, it.transaction.producer));
        let aborted =
            aborted.filter(|it| !bugs::is_on(Bug::FetchOmitsEarlierAbort) || it.0 >= from);
        it.aborted
            .extend(aborted.filter(|(first_offset, _)| from.max(*first_offset) < it.next));
        let offsets = Offsets::of(read);
        it.set_offsets(offsets);
        self.size += it.records.len() - before;
        if it.records.shared_size() > shared_before {
            it.records.retained_size += read.reply_size();
        }
        self.memory_size += it.records.memory_size() - memory_before;
        self.memory.set(self.memory_size);
        if is_cut {
            self.on_full(at);
        } else if it.next >= offsets.readable_end(self.isolation) {
            self.cluster
                .tails()
                .follow(&it.log, it.source(self.isolation), offsets);
        }
    }

    fn on_full(&mut self, at: usize) {
        let it = &self.partitions[at];
        let is_own_limit = self.memory.available() / MEMORY_DIVISOR < self.size_max
            && self.room() < it.size_max.max(self.size);
        let end = it.offsets.map(|it| it.readable_end(self.isolation));
        if is_own_limit && it.records.is_empty() && end > Some(it.next) {
            self.left_out.get_or_insert(it.group);
        }
        self.is_final = true;
    }
}
