//! Compares the batches of two responses, and finds the accepted reason why one has more of them.

use ringwood_core::log::block::{
    APPEND_HEADER_SIZE, BLOCK_ALIGN, BLOCK_HEADER_SIZE, RECORD_PREFIX_SIZE,
};

use super::accepted::Accepted;
use super::compare::Verdict;
use super::consumers::Exchange;
use super::response::Batch;
use super::systems::{Both, Partition, Systems};

const ZSTD_SINCE: i16 = 10;
const RESPONSE_SIZE_MAX: usize = 8 << 20;
/// The most that a stored batch takes beside its own bytes.
const HEADERS_SIZE: usize =
    BLOCK_HEADER_SIZE + APPEND_HEADER_SIZE + RECORD_PREFIX_SIZE + BLOCK_ALIGN - 1;
/// What a transactional batch can take in addition, if it begins its transaction.
const BEGIN_SIZE: usize = 144;

fn size(batches: &[Batch]) -> usize {
    batches.iter().map(Batch::size).sum()
}

/// The size of some batches, in each of their forms.
#[derive(Clone, Copy)]
struct Sizes {
    produced: usize,
    returned: usize,
    stored: usize,
}

impl Sizes {
    fn of(returned: &[Batch], produced: &[Batch]) -> Self {
        let mut stored = 0;
        for (returned, produced) in returned.iter().zip(produced) {
            stored += returned.size().max(produced.size()) + HEADERS_SIZE;
            if produced.is_transactional() {
                stored += BEGIN_SIZE;
            }
        }
        Self { produced: size(produced), returned: size(returned), stored }
    }
}

/// A partition that has records to read.
struct Share<'a> {
    partition: Partition,
    limit: usize,
    /// Its place in Ringwood's rotation.
    rank: usize,
    /// Ringwood's previous response has left it out.
    is_left_out: bool,
    /// As Ringwood returns them.
    readable: &'a [Batch],
    /// As they were produced.
    produced: &'a [Batch],
    /// How many of those each response has.
    counts: Both<usize>,
}

impl Share<'_> {
    fn returned(&self) -> &[Batch] {
        &self.readable[..self.counts.ringwood]
    }

    /// Whether Ringwood may serve it before the other.
    fn may_precede(&self, other: &Self) -> bool {
        self.partition != other.partition && (self.is_left_out || self.rank < other.rank)
    }
}

pub(super) fn compare_batches(exchange: &Exchange, systems: &Systems, verdict: &mut Verdict) {
    let Both { ringwood, kafka } = &exchange.responses;
    if ringwood.answers.iter().any(|it| it.partial_size > 0) {
        verdict.fail("Ringwood returns a partial batch", exchange.request.kind);
    }
    if kafka.answers.iter().any(|it| it.partial_size > 0) {
        verdict.accept(Accepted::PartialBatch);
    }
    let mut shares = Vec::new();
    for position in &exchange.positions {
        let partition = position.partition;
        let Some(log) = systems.logs.get(&partition) else { continue };
        let range = log.readable(position.offset, exchange.request.is_committed_only);
        let produced = &log.batches[range.clone()];
        let reads_zstd = exchange.request.version >= ZSTD_SINCE;
        let readable = if reads_zstd { produced } else { &log.batches_without_zstd[range] };
        let returned = ringwood.batches(partition);
        assert!(produced.starts_with(kafka.batches(partition)), "the log is Kafka's: {exchange}");
        if !readable.starts_with(returned) {
            let pair = returned.iter().zip(readable).find(|(ours, theirs)| ours != theirs);
            return verdict.fail("a batch differs", format_args!("{partition:?} {pair:#?}"));
        }
        if !produced.starts_with(returned) {
            verdict.accept(Accepted::DecompressedZstd);
        }
        // Another error than Kafka's is a fault already.
        if ringwood.answer(partition).is_some_and(|it| it.error != 0) && !readable.is_empty() {
            return;
        }
        if !readable.is_empty() {
            let counts = exchange.responses.map(|it| it.batches(partition).len());
            shares.push(Share {
                partition,
                rank: exchange.rotation.iter().position(|it| *it == partition).unwrap(),
                is_left_out: exchange.left_out.contains(&partition),
                limit: position.max_bytes as usize,
                readable,
                produced,
                counts,
            });
        }
    }
    if shares.iter().any(|it| it.counts.ringwood != it.counts.kafka) {
        explain(exchange, &shares, verdict);
    }
}

/// Checks that Ringwood's batches are within the limits, and that each partition stops for a reason.
/// The shares are in Kafka's order.
fn explain(exchange: &Exchange, shares: &[Share<'_>], verdict: &mut Verdict) {
    let response_limit = exchange.request.max_bytes as usize;
    check_limits(shares, response_limit, verdict);
    let mut reordering = None;
    if shares[1..].iter().any(|it| it.is_left_out) {
        reordering = Some(Accepted::LeftOutGoFirst);
    } else if !shares.is_sorted_by_key(|it| it.rank) {
        reordering = Some(Accepted::OtherRotation);
    }
    let kafka = &exchange.responses.kafka;
    let has_left_room = |share: &Share<'_>| {
        let kafka_size = kafka.answer(share.partition).map_or(0, |it| it.size() + it.partial_size);
        size(share.returned()) < kafka_size
    };
    for (at, share) in shares.iter().enumerate() {
        let earlier = &shares[..at];
        if share.counts.ringwood > share.counts.kafka && !earlier.iter().any(has_left_room) {
            // A small batch can shrink when it is decompressed.
            let has_shrunk =
                size(share.returned()) < size(&share.produced[..share.counts.ringwood]);
            match reordering.or(has_shrunk.then_some(Accepted::DecompressedZstd)) {
                Some(reason) => verdict.accept(reason),
                None => verdict.fail("Ringwood returns more batches", share.partition),
            }
        }
        if share.counts.ringwood < share.counts.kafka {
            let mut reason = None;
            // In Kafka's order, no limit applies to the first batch.
            if at > 0 || share.counts.ringwood > 0 {
                reason = shortfall(share, earlier, response_limit);
            }
            let preceding = shares.iter().filter(|it| it.may_precede(share));
            if reason.is_none() && shortfall(share, preceding, response_limit).is_some() {
                reason = reordering;
            }
            match reason {
                Some(reason) => verdict.accept(reason),
                None => verdict.fail("Ringwood returns fewer batches", share.partition),
            }
        }
    }
}

/// Checks that the response has a first batch, and that no other exceeds a limit.
fn check_limits(shares: &[Share<'_>], response_limit: usize, verdict: &mut Verdict) {
    let may_be_first =
        |share: &Share<'_>| share.is_left_out || shares.iter().all(|it| it.rank >= share.rank);
    if !shares.iter().any(|it| may_be_first(it) && it.counts.ringwood > 0) {
        verdict.fail("the first batch is missing", shares[0].partition);
    }
    let total: usize = shares.iter().map(|it| size(it.returned())).sum();
    let batch_count: usize = shares.iter().map(|it| it.counts.ringwood).sum();
    if total > response_limit.min(RESPONSE_SIZE_MAX) && batch_count > 1 {
        verdict.fail("the response exceeds its limit", total);
    }
    let exceeding = shares.iter().filter(|it| size(it.returned()) > it.limit);
    for (number, share) in exceeding.enumerate() {
        if number > 0 || share.counts.ringwood > 1 || !may_be_first(share) {
            verdict.fail("a partition exceeds its limit", share.partition);
        }
    }
}

/// The reason why a partition's next batch does not fit, if the partitions `earlier` are served before it.
fn shortfall<'a>(
    share: &Share<'_>,
    earlier: impl IntoIterator<Item = &'a Share<'a>>,
    response_limit: usize,
) -> Option<Accepted> {
    let with_next = ..=share.counts.ringwood;
    let own = Sizes::of(&share.readable[with_next], &share.produced[with_next]);
    let mut total = own;
    let mut unused = 0;
    for other in earlier {
        let sizes = Sizes::of(other.returned(), &other.produced[..other.counts.ringwood]);
        total.produced += sizes.produced;
        total.returned += sizes.returned;
        total.stored += sizes.stored;
        if other.counts.ringwood < other.readable.len() {
            unused += other.limit.saturating_sub(sizes.stored);
        }
    }
    if total.produced > response_limit {
        // An earlier partition has more than in Kafka's response, where a partial batch has taken the room.
        Some(Accepted::PartialBatch)
    } else if own.returned > share.limit || total.returned > response_limit {
        Some(Accepted::DecompressedZstd)
    } else if own.stored > share.limit || total.stored > response_limit {
        Some(Accepted::BlockHeaders)
    } else if total.stored > RESPONSE_SIZE_MAX {
        Some(Accepted::ResponseSize)
    } else if total.stored + unused > response_limit.min(RESPONSE_SIZE_MAX) {
        Some(Accepted::UnusedLimit)
    } else {
        None
    }
}
