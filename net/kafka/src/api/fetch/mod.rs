//! Fetch. Readers see only replicated records, so the high watermark is the log's end. With
//! `read_committed` they stop at the stable end, and are told which transactions to leave out.

mod entry;
mod pace;
mod reads;
mod remainders;
pub(crate) mod session;

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::OptionFuture;
use kafka_protocol::messages::FetchResponse;
use kafka_protocol::messages::fetch_response::FetchableTopicResponse;
use ringwood_core::client::Isolation;
use ringwood_core::id::GroupId;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use self::entry::{Entry, Lag};
use self::pace::Pace;
pub(crate) use self::reads::MEMORY_DIVISOR;
use self::remainders::Remainders;
use crate::budget::{Budget, Charge, Owner};
use crate::cluster::Cluster;
use crate::cluster::survey::View;
use crate::cluster::tails::{Alarm, Offsets, Source};
use crate::metrics::Counters;
use crate::security::access::{Operation, User};
use crate::topic::names::log_name;
use crate::wire::fetch::Quiet;
use crate::wire::request::{Fetch, Position};
use crate::wire::slices::Slices;
use crate::wire::{Code, batch, text};

pub(crate) const WAIT_MAX: Duration = Duration::from_secs(30);
/// How long the leader of a slow partition may take to name its ends.
const ENDS_TIMEOUT: Duration = Duration::from_secs(2);
/// A partition that waits for the archive is read again after a pause, which doubles up to the second.
const COLD_PAUSE_MIN: Duration = Duration::from_millis(2);
const COLD_PAUSE_MAX: Duration = Duration::from_millis(100);
/// A connection forgets its lags beyond this many logs, unless its requests list about as many.
const LAG_COUNT_MAX: usize = 4096;

/// A response, and in the order of its partitions their records and where they were read.
#[derive(Default)]
pub(crate) struct Fetched {
    pub(crate) response: FetchResponse,
    pub(crate) records: Vec<Slices>,
    /// The further partitions that an implicit session lists.
    pub(crate) quiet: Vec<Quiet>,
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
    history: History,
}

/// What a connection's earlier responses tell about its next one.
#[derive(Default)]
struct History {
    /// Its number in the lines of readers.
    consumer: u64,
    lags: BTreeMap<GroupId, Lag>,
    /// The last response has not reached the ends of all its partitions.
    is_behind: bool,
    /// The last block that exceeded its partition's limit held batches that fit, so such blocks are worth reading.
    has_large_blocks: bool,
    /// The first log whose records it has left out. The next response starts there, so each partition advances.
    resume_at: Option<GroupId>,
    remainders: Remainders,
    /// Since its last records from outside the reserve, the consumer has had a response that tests whether it reads.
    is_probed: bool,
    pace: Pace,
}

/// A response in the making.
struct Response<'a> {
    cluster: &'a Cluster,
    budget: &'a Budget,
    counters: &'a Counters,
    request: &'a Fetch,
    owner: &'a Owner,
    history: &'a mut History,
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
    /// The most that the reads in flight return.
    coming_size: usize,
    /// The memory that its turn has granted; 0 without a turn.
    granted_size: usize,
    /// The size of a large record that needs a turn of its own.
    large_size: usize,
    /// A partition has an error or records that do not fit, so waiting would gain nothing.
    is_final: bool,
}

impl<'a> Fetcher<'a> {
    pub(crate) fn new(cluster: &'a Cluster, budget: &'a Budget, counters: &'a Counters) -> Self {
        Self {
            cluster,
            budget,
            counters,
            history: History { consumer: budget.new_consumer(), ..History::default() },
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
        self.history.pace.on_request(asked_at);
        let deadline = asked_at + request.wait.min(WAIT_MAX);
        let mut response = Response {
            cluster,
            budget: self.budget,
            counters: self.counters,
            request: &request,
            owner: &user.owner,
            history: &mut self.history,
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
            coming_size: 0,
            granted_size: 0,
            large_size: 0,
            is_final: false,
        };
        let mut names = Vec::new();
        for (topic, partitions) in &request.topics {
            let name = cluster.resolve(topic).await;
            let name =
                name.and_then(|name| user.check_topic(Operation::Read, &name).map(|()| name));
            response.add_topic(&name, partitions).await;
            names.push(name);
        }
        let resumes = |it: &Entry| Some(it.group) == response.history.resume_at;
        let first = response.partitions.iter().position(resumes).unwrap_or(0);
        let is_interrupted = response.fill(first, request.size_min, deadline, alarm).await;
        response.update_ends();
        response.update_history(first);
        let current = user.await_revocations().await;
        if !is_interrupted {
            response.history.pace.on_response(Instant::now(), response.size);
        }

        let sources =
            Vec::from_iter(response.partitions.iter().map(|it| it.source(response.isolation)));
        let (mut partitions, mut records) = (response.partitions.into_iter(), Vec::new());
        let mut leaders = BTreeSet::new();
        let topics = request.topics.iter().zip(names).map(|((topic, wanted), name)| {
            // The grant may have been revoked during the wait.
            let denied = name
                .ok()
                .and_then(|name| user.check_topic(Operation::Read, &name).and(current).err());
            let partitions = wanted.iter().zip(&mut partitions).map(|((index, _), it)| {
                let mut it = denied.map_or(it, Entry::failed);
                leaders.extend(it.leader.map(|(node, _)| node));
                records.push(std::mem::take(&mut it.records));
                let mut data = it.into_data();
                data.partition_index = *index;
                data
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
        self.counters.copied.fetch_add(copied as u64, Ordering::Relaxed);
        self.counters.shared.fetch_add(shared as u64, Ordering::Relaxed);
        Fetched { response, records, quiet: Vec::new(), sources, is_interrupted }
    }
}

impl Response<'_> {
    async fn add_topic(&mut self, name: &Result<String, Code>, wanted: &[(i32, Position)]) {
        let (cluster, mut format) = (self.cluster, batch::Format::default());
        if let Ok(name) = name {
            cluster.expect_named(wanted.iter().map(|it| log_name(name, it.0))).await;
            let rules = cluster.rules(name).await.unwrap_or_default();
            format = batch::Format {
                has_append_times: rules.has_append_times,
                is_uncompressed: rules.is_uncompressed,
                reads_zstd: self.request.reads_zstd,
                ..format
            };
        }
        self.partitions.reserve(wanted.len());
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
        let group = cluster.client().log_id(&log).ok_or(Code::UnknownTopicOrPartition)?;
        let state = cluster.log_of_group(group).await;
        let mut cut = Ok(None);
        if let Some(state) = &state {
            let (epochs, asked_at) = ((known, position.fetched_epoch), self.asked_at.into_std());
            cut = cluster.check_epochs((group, state), epochs, asked_at).await;
            format.leader_epoch = state.record_epoch();
        }
        let may_follow = self.request.follows_leaders && known >= 0;
        let leader = may_follow.then(|| cluster.other_leader(group)).flatten();
        // A read from a kept log cannot be limited exactly, so it never shares the room.
        let unknown = || match cluster.client().has_kept_log(&log) {
            true => Lag::Behind,
            false => Lag::Unknown,
        };
        let mut it = Entry {
            lag: self.history.lags.get(&group).copied().unwrap_or_else(unknown),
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
                cluster.replica_in(&self.request.rack, (group, &state), &mut self.view).await;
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
        let (tails, will_wait) = (self.cluster.tails(), size_min > 0 && Instant::now() < deadline);
        let mut watched: Vec<usize> = (first..self.partitions.len()).chain(0..first).collect();
        watched.retain(|at| self.partitions[*at].is_readable());
        let mut unread = Vec::new();
        for &at in &watched {
            let it = &mut self.partitions[at];
            let source = it.source(self.isolation);
            let page = alarm.and_then(|alarm| alarm.take_page(source, it.next));
            if let Some(page) = page.filter(|_| !it.is_redirected()) {
                self.choose_memory();
                self.partitions[at].lag = Lag::AtEnd;
                self.is_final |= self.add(at, &page);
                continue;
            }
            match tails.offsets(source, it.next) {
                Some(offsets) if will_wait => it.set_offsets(offsets),
                _ => unread.push(at),
            }
        }
        let (waiter, mut arrivals) = mpsc::unbounded_channel();
        let (mut pause, mut is_stalled) = (COLD_PAUSE_MIN, false);
        let mut stalled = pin!(ringwood_net::memory::wanted_back());
        loop {
            self.read_all(&unread).await;
            self.describe_slow(&unread).await;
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
            if unread.iter().all(|at| self.partitions[*at].is_slow)
                && let Ok(Some(arrival)) = timeout_at(until, arrival).await
            {
                let rest = std::iter::from_fn(|| arrivals.try_recv().ok());
                self.choose_memory();
                for (at, read) in [arrival].into_iter().chain(rest) {
                    watched.push(at);
                    self.partitions[at].lag = Lag::AtEnd;
                    match read {
                        Some(read) => self.is_final |= self.add(at, &read),
                        None => unread.push(at),
                    }
                }
            }
        }
    }

    /// Records behind an open transaction end no wait, but they raise the high watermark.
    fn update_ends(&mut self) {
        let (tails, isolation) = (self.cluster.tails(), self.isolation);
        for it in self.partitions.iter_mut().filter(|_| isolation == Isolation::Committed) {
            if let Some((end, offsets)) = tails.end(it.source(isolation)).zip(it.offsets.as_mut()) {
                offsets.end = offsets.end.max(end);
            }
        }
    }

    fn update_history(&mut self, first: usize) {
        self.history.is_probed &= self.size == 0 || self.is_passing();
        let (history, (last, rest)) = (&mut *self.history, self.partitions.split_at(first));
        (history.is_behind, history.resume_at) = (false, None);
        if history.lags.len() > LAG_COUNT_MAX.max(2 * self.partitions.len()) {
            history.lags.clear();
        }
        for it in rest.iter().chain(last).filter(|it| it.offsets.is_some()) {
            let has_more = it.has_more(self.isolation);
            history.lags.insert(it.group, if has_more { Lag::Behind } else { Lag::AtEnd });
            history.is_behind |= has_more;
            if has_more && it.records.is_empty() && !it.is_slow {
                history.resume_at.get_or_insert(it.group);
            }
        }
    }

    /// Gives the slow partitions their ends, which consumers need for their lag.
    async fn describe_slow(&mut self, positions: &[usize]) {
        let (client, partitions) = (self.cluster.client(), &mut self.partitions);
        let lacks_ends =
            |at: &&usize| partitions[**at].is_slow && partitions[**at].offsets.is_none();
        let ask = |at: &usize| (*at, client.recent_ends(partitions[*at].group));
        let mut deadline = None;
        for (at, ends) in Vec::from_iter(positions.iter().filter(lacks_ends).map(ask)) {
            let wait = client.with_distance(ENDS_TIMEOUT);
            let deadline = *deadline.get_or_insert_with(|| Instant::now() + wait);
            if let Ok(Ok(ends)) = timeout_at(deadline, ends).await {
                partitions[at].set_offsets(Offsets::of_ends(&ends));
            }
        }
    }
}
