//! Reads a response's partitions, in rounds of concurrent reads. No more is asked for than fits in the response, and
//! its memory is charged first.
//!
//! On a busy thread, each round waits for all other consumers. Partitions that were at their ends therefore divide
//! the room, and are read together. The others take it in their order.

use std::collections::VecDeque;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::Either;
use futures_util::{FutureExt, TryFutureExt};
use ringwood_core::bugs::{self, Bug};
use ringwood_core::client::{Fragments, Part};
use ringwood_core::limits::FETCH_SIZE_MAX;
use ringwood_core::line::Claim;
use ringwood_net::client::{Ends, FetchError, Page};
use tokio::task::unconstrained;

use super::entry::Lag;
use super::remainders::has_room;
use super::{Response, pace};
use crate::cluster::partition::{Partition, request};
use crate::cluster::racks::Replica;
use crate::cluster::tails::Offsets;
use crate::wire::{batch, code_of};

/// A response takes at most this part of the memory that is left for records, unless its turn has granted more.
/// Responses therefore shrink as slow consumers use it up.
pub(crate) const MEMORY_DIVISOR: usize = 8;
/// The most that one read returns, and so what a turn grants.
const READ_SIZE_MAX: usize = FETCH_SIZE_MAX as usize;
/// Room for the headers of a batch's block, which the response leaves out.
const HEADERS_SIZE: usize = 256;
/// Records that the listener encodes may exceed their partition's limit by this part.
const ENCODING_PART: usize = 8;
/// A response is full once its room is less than this part of its size.
const FULL_PART: usize = 8;
const PARALLEL_COUNT_MAX: usize = 256;
/// How long a partition that has a quorum, but does not answer, may delay the others.
const READ_TIMEOUT: Duration = Duration::from_secs(3);

/// One read of a partition.
#[derive(Clone, Copy)]
struct Plan {
    /// `None` if the response needs only the partition's ends.
    size: Option<usize>,
    /// The most that it is expected to return.
    memory_size: usize,
    /// It gets nothing if its first block exceeds the size.
    is_strict: bool,
    /// The size is only its share of the room, so a further round may give it more.
    is_share: bool,
    /// Its block is expected to exceed the partition's limit.
    may_be_cut: bool,
    /// It only checks the offset and gets the ends, because the connection has kept the records.
    uses_remainder: bool,
}

impl Response<'_> {
    /// The bytes that the response may still take.
    fn room(&self) -> usize {
        let memory_max = (self.memory.available() / MEMORY_DIVISOR).max(self.granted_size);
        let size_max = self.request.size_max.min(self.paced_size());
        size_max.saturating_sub(self.size).min(memory_max.saturating_sub(self.memory_size))
    }

    /// Whether it uses the reserve because the line has stood still.
    pub(super) fn is_passing(&self) -> bool {
        self.history.is_probed && self.budget.is_reserve(self.memory)
    }

    /// The limit that the consumer's pace sets.
    fn paced_size(&self) -> usize {
        match self.budget.allows_waiting(self.memory) {
            true => usize::MAX,
            // Consumers that were fast have filled the share, and others of that kind must not fill the reserve too.
            false if self.is_passing() => pace::SIZE_MIN,
            false => self.history.pace.size_max(),
        }
    }

    /// Whether so much memory is free that a first batch of any size needs no turn.
    fn has_ample_memory(&self) -> bool {
        !self.budget.is_reserve(self.memory) && self.memory.free() >= MEMORY_DIVISOR * READ_SIZE_MAX
    }

    fn charge(&mut self) {
        let size = self.memory_size + self.coming_size;
        self.memory.set(size.max(self.granted_size));
    }

    /// Until it has records, a response without a turn can change to the share that has more memory.
    pub(super) fn choose_memory(&mut self) {
        if self.size == 0 && self.granted_size == 0 {
            *self.memory = self.budget.records_without_turn(self.owner);
        }
    }

    /// Adds what the partitions have now. A consumer that was behind waits for its turn first. Any other does
    /// so only if its records do not fit in the memory that is free.
    pub(super) async fn read_all(&mut self, positions: &[usize]) {
        let (mut round, mut count_before) = (positions.to_vec(), usize::MAX);
        let (mut needs_turn, mut turn) = (self.history.is_behind, None);
        while !round.is_empty() {
            let size = self.large_size.max(READ_SIZE_MAX);
            if needs_turn && self.size == 0 && self.granted_size < size {
                turn = self.take_turn(size).await;
            }
            self.choose_memory();
            let is_last = needs_turn && self.size == 0 && self.granted_size == 0;
            // Dividing the room again helps only if far fewer partitions want it.
            let share = (round.len() <= count_before / 2).then(|| self.room() / round.len());
            count_before = round.len();
            round = self.read_round(&round, share).await;
            needs_turn = true;
            if is_last {
                self.is_final = true;
                break;
            }
        }
        if let Some(claim) = turn {
            self.memory.correct_turn(claim, self.size);
        }
        (self.granted_size, self.large_size) = (0, 0);
        self.charge();
        let mut read = positions.iter().map(|at| &self.partitions[*at]);
        self.is_final |= self.size > 0 && read.any(|it| it.has_more(self.isolation) && !it.is_slow);
    }

    async fn take_turn(&mut self, size: usize) -> Option<Claim<u64>> {
        let claim = Claim {
            reader: self.history.consumer,
            size,
            is_at_end: !self.history.is_behind && self.large_size == 0,
        };
        self.granted_size = 0;
        self.charge();
        let (is_large, is_probed) = (self.large_size > 0, self.history.is_probed);
        let turn = self.budget.turn(claim, self.owner, is_large, is_probed).await;
        self.history.is_probed |= turn.is_none();
        *self.memory = turn?;
        self.granted_size = size;
        Some(claim)
    }

    /// Whether blocks above their partitions' limits are worth reading now.
    fn reads_large_blocks(&self) -> bool {
        // Decoded records take about as much again.
        let size = 2 * (self.coming_size + READ_SIZE_MAX);
        let remainders = &self.history.remainders;
        self.history.has_large_blocks
            && (remainders.is_empty() || has_room(self.budget, self.owner, size))
    }

    /// `None` if the read must wait for the results of those before it.
    fn plan(&self, at: usize, share: Option<usize>, is_first: bool) -> Option<Plan> {
        let (it, room) = (&self.partitions[at], self.room());
        let wanted = READ_SIZE_MAX.min(it.size_max.saturating_sub(it.records.len()));
        let free = room.saturating_sub(self.coming_size);
        let has_memory = self.granted_size > 0 || self.has_ample_memory();
        // Only the first batch may exceed the limits, but a block above them may hold batches that fit.
        let remainder = self.history.remainders.get(it.source(self.isolation), it.next);
        let may_be_cut = it.lag == Lag::Behind && self.reads_large_blocks() || remainder.is_some();
        let is_strict =
            it.is_redirected() || !(has_memory && (is_first && self.size == 0 || may_be_cut));
        let needed = if may_be_cut && !is_strict { READ_SIZE_MAX } else { wanted };
        let share = share.filter(|share| is_strict && wanted > *share);
        let (size, is_share) = match (it.lag, share) {
            // Before a consumer is sent to a replica, a read checks its offset.
            _ if it.is_redirected() => (Some(0), false),
            _ if self.size > FULL_PART.saturating_mul(room) => (None, false),
            (Lag::AtEnd, Some(share)) => (Some(share.min(free)), true),
            // Its records may be on the disk, where a small read costs as much as a large one.
            (Lag::Unknown, Some(_)) => (Some(0), true),
            _ if needed > free && self.coming_size > 0 => return None,
            _ => (Some(wanted.min(free)), false),
        };
        Some(Plan {
            size,
            memory_size: size.map_or(0, |it| it + needed - wanted),
            is_strict,
            is_share,
            may_be_cut,
            uses_remainder: remainder.is_some() && size > Some(0),
        })
    }

    /// Returns the partitions that a further round may add to.
    async fn read_round(&mut self, positions: &[usize], share: Option<usize>) -> Vec<usize> {
        let (cluster, mut positions) = (self.cluster, positions.iter().copied().peekable());
        let (mut reads, mut again) = (VecDeque::new(), Vec::new());
        // Once a read has run out of time, so have those that were in flight with it.
        let mut stall_count = 0;
        loop {
            while reads.len() < PARALLEL_COUNT_MAX
                && let Some(&at) = positions.peek()
                && let Some(plan) = self.plan(at, share, reads.is_empty())
            {
                positions.next();
                let it = &self.partitions[at];
                let read = match plan.size {
                    None if it.has_more(self.isolation) => continue,
                    None => {
                        Either::Left(cluster.client().recent_ends(it.group).map_ok(Either::Left))
                    }
                    Some(size) => {
                        let is_empty = size == 0 || plan.uses_remainder;
                        let size = if is_empty { 0 } else { size + HEADERS_SIZE };
                        let mut request = request(it.next, size, self.isolation);
                        request.is_strict = plan.is_strict || plan.uses_remainder;
                        request.reader = self.history.consumer as u16;
                        let source = it.source(self.isolation);
                        let read = cluster.tails().read(&it.log, source, request);
                        Either::Right(Box::pin(read).map_ok(Either::Right))
                    }
                };
                reads.push_back((at, plan, read, stall_count));
                self.coming_size += plan.memory_size;
            }
            self.charge();
            let Some((at, plan, read, stalls_before)) = reads.pop_front() else {
                return again;
            };
            // A slow read is no error. If the leader is gone, the response will lack the partition's ends.
            let read = async {
                let read = if stalls_before < stall_count {
                    unconstrained(read).now_or_never()
                } else {
                    let read = cluster.within(READ_TIMEOUT, read).await;
                    stall_count += u32::from(read.is_none());
                    read
                };
                read.unwrap_or(Err(FetchError::Unavailable))
            };
            let result = self.complete(at, read).await;
            self.coming_size -= plan.memory_size;
            if self.on_read(at, plan, result) {
                again.push(at);
            }
            if self.size == 0 && self.large_size > self.granted_size {
                // The large record stays first while it waits for its turn.
                self.coming_size = 0;
                let rest = reads.into_iter().map(|it| it.0).chain(positions);
                return again.into_iter().chain(rest).collect();
            }
        }
    }

    /// Waits for a read, and then for the fragments of a large record that the response takes.
    async fn complete(
        &mut self,
        at: usize,
        read: impl Future<Output = Result<Either<Ends, Page>, FetchError>>,
    ) -> Result<Either<Ends, Page>, FetchError> {
        let (cluster, it) = (self.cluster, &self.partitions[at]);
        let log = it.log.clone();
        let partition = Partition::new(cluster.client(), &log, it.group);
        let read = async {
            Ok(match read.await? {
                Either::Right(page) if page.fragments().is_some_and(|it| self.reserve(at, it)) => {
                    Either::Right(Box::pin(partition.complete(page)).await?)
                }
                read => read,
            })
        };
        let result = cluster.unless_leaderless(&log, pin!(read)).await;
        match result {
            _ if !partition.is_current() => Err(FetchError::UnknownLog),
            result => result.unwrap_or(Err(FetchError::TimedOut)),
        }
    }

    /// Charges a large record before it is read. Returns false if the response does not take it. Such records
    /// leave half of the share for records to others, and then use their own.
    fn reserve(&mut self, at: usize, large: Fragments) -> bool {
        let (size, it) = (large.body_size(), &self.partitions[at]);
        let room = self.room().saturating_sub(self.coming_size);
        let fits = size <= room.min(it.size_max.saturating_sub(it.records.len()));
        let (is_first, pool) = (self.size == 0, self.budget.records_for(true));
        if it.is_redirected() || !fits && !is_first {
            return false;
        } else if !fits && size > self.granted_size && !self.budget.allows_waiting(self.memory) {
            self.large_size = size;
            if pool.free(self.owner) == 0 {
                return false;
            }
            // Nobody waits for that share, so this is the response's turn.
            self.granted_size = size + self.coming_size;
            *self.memory = pool.charge(self.owner, 0);
        }
        let size = self.memory_size + self.coming_size + size;
        self.memory.set(size.max(self.granted_size));
        true
    }

    /// Returns whether a further round may add to the partition.
    fn on_read(
        &mut self,
        at: usize,
        plan: Plan,
        result: Result<Either<Ends, Page>, FetchError>,
    ) -> bool {
        let (it, before) = (&mut self.partitions[at], self.size);
        it.is_slow = matches!(result, Err(FetchError::Unavailable));
        let (mut is_cut, mut may_be_first) = (false, plan.is_strict);
        match result {
            Err(FetchError::Unavailable) => return false,
            Err(error) => {
                it.on_failure(code_of(error));
                self.is_final = true;
                return false;
            }
            Ok(Either::Left(ends)) => {
                if it.replica == Replica::Own {
                    self.cluster.tails().follower.on_end(it.group, ends.end);
                }
                it.set_offsets(Offsets::of_ends(&ends));
                (self.is_final, is_cut) = (true, true);
            }
            Ok(Either::Right(page)) if page.fragments().is_some() || it.is_redirected() => {
                it.set_offsets(Offsets::of(&page));
                may_be_first = true;
            }
            Ok(Either::Right(ends)) if plan.uses_remainder => {
                let source = it.source(self.isolation);
                let Some(kept) = self.history.remainders.get(source, it.next) else {
                    return true;
                };
                is_cut = self.add(at, &kept.0);
                self.partitions[at].set_offsets(Offsets::of(&ends));
                self.history.remainders.advance(source, &kept.0, self.partitions[at].next);
            }
            Ok(Either::Right(page)) => {
                if page.reply_size() > READ_SIZE_MAX.min(it.size_max + HEADERS_SIZE) {
                    let parts = page.parts().unwrap_or_default();
                    let is_large = |part: &Part| matches!(part, Part::Batch { batch, .. } if batch.bytes().len() > it.size_max);
                    self.history.has_large_blocks = !parts.first().is_some_and(is_large);
                }
                is_cut = self.add(at, &page);
                if is_cut {
                    let (it, budget) = (&self.partitions[at], (self.budget, self.owner));
                    self.history.remainders.keep(budget, it.source(self.isolation), page, it.next);
                }
            }
        }
        let reads_large_blocks = self.reads_large_blocks();
        let (it, added) = (&mut self.partitions[at], self.size - before);
        let is_refused = plan.is_strict && !plan.is_share && added == 0;
        if it.lag == Lag::Unknown || is_refused && it.has_more(self.isolation) {
            it.lag = Lag::Behind;
        }
        it.has_more(self.isolation)
            && match added {
                0 if self.size == 0 && may_be_first => true,
                0 if is_refused => !is_cut && reads_large_blocks && !plan.may_be_cut,
                0 => plan.is_share && !is_cut,
                _ => !is_cut && it.size_max.saturating_sub(it.records.len()) >= added,
            }
    }

    /// Adds a page's records within the limits. Returns whether it has left some out.
    pub(super) fn add(&mut self, at: usize, read: &Page) -> bool {
        let is_free = || !self.budget.is_reserve(self.memory) && self.memory.available() > 0;
        let needs_one = self.size == 0 && (self.granted_size > 0 || is_free());
        let (room, paced_size, it) = (self.room(), self.paced_size(), &mut self.partitions[at]);
        let (before, from, mut is_cut) = (it.records.len(), it.next, false);
        let (shared_before, memory_before) = (it.records.shared_size(), it.records.memory_size());
        let mut limit = batch::Limit { size: it.size_max.min(before + room), needs_one };
        // A block of native records, or a kept chunk, counts as one batch. If it were cut, it would be read again.
        let whole = |limit: batch::Limit, size_max: usize| batch::Limit {
            size: match limit.needs_one {
                true => paced_size,
                false => (size_max + size_max / ENCODING_PART).min(before + room),
            },
            ..limit
        };
        let (kept, mut parts) = (read.kept_records(), &[][..]);
        match kept.last().map(|it| it.offsets().end) {
            Some(end) => {
                if kept.len() == 1 {
                    limit = whole(limit, it.size_max);
                }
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
            let own = match part {
                Part::Messages(_) => whole(limit, it.size_max),
                Part::Batch { .. } | Part::Marker(_) => limit,
            };
            it.next = batch::append(part, it.next, own, it.format, &mut it.records);
            (is_cut, limit.needs_one) = (it.next < part.end(), false);
            if is_cut {
                break;
            }
        }
        let aborted = read.aborted.iter().filter(|marker| marker.offset >= from);
        let aborted = aborted.map(|it| (it.transaction.first_offset, it.transaction.producer));
        let aborted =
            aborted.filter(|it| !bugs::is_on(Bug::FetchOmitsEarlierAbort) || it.0 >= from);
        it.aborted.extend(aborted.filter(|(first_offset, _)| from.max(*first_offset) < it.next));
        let offsets = Offsets::of(read);
        it.set_offsets(offsets);
        self.size += it.records.len() - before;
        if it.records.shared_size() > shared_before {
            it.records.retained_size += read.reply_size();
        }
        self.memory_size += it.records.memory_size() - memory_before;
        if !is_cut && it.next >= offsets.readable_end(self.isolation) {
            self.cluster.tails().follow(&it.log, it.source(self.isolation), offsets);
        }
        self.charge();
        is_cut
    }
}
