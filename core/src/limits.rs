//! The main size and count limits, with their reasons and the relations between them. Many local limits
//! are defined in the modules that use them.
//!
//! A full queue or table applies backpressure; it never grows without bound.

use crate::id::Nanos;

/// The unit of direct I/O and of torn writes. Journal and segment writes are multiples of it.
pub const SECTOR_SIZE: usize = 4096;

/// Alignment of frames, bodies, items and blocks: rkyv's widest field, with room to spare.
pub const FRAME_ALIGN: usize = 16;

/// Largest record a user may append, unless the log's limit is raised.
pub const RECORD_SIZE_MAX: usize = 1 << 20;
/// The highest limit that a log can have. Such a record fits in a Kafka request, and readers hold it in memory.
pub const LARGE_RECORD_SIZE_MAX: usize = 24 << 20;
/// The most that the records of a new Kafka batch may take after decompression.
pub const LARGE_PLAIN_SIZE_MAX: usize = 32 << 20;
/// Largest body of a large append, before and after decompression. Compaction adds a little to a record.
pub const LARGE_BODY_SIZE_MAX: usize = LARGE_PLAIN_SIZE_MAX + (1 << 20);
/// The part of that body that a client puts in one block.
pub const LARGE_FRAGMENT_SIZE: usize = 1 << 20;
/// Largest key of a record. It also counts against the size of the record.
pub const KEY_SIZE_MAX: usize = 64 << 10;
/// Largest total size of a record's headers, counting 8 bytes of overhead for each.
pub const HEADERS_SIZE_MAX: usize = 64 << 10;

/// Largest payload of one append (all its records with their length prefixes).
pub const APPEND_PAYLOAD_SIZE_MAX: usize = RECORD_SIZE_MAX + 4096;

/// Records in one append: bounds a producer window entry and a client's batch.
pub const APPEND_RECORD_COUNT_MAX: usize = 65_536;

/// Largest block: one largest append with its headers, or many small ones.
pub const BLOCK_SIZE_MAX: usize = APPEND_PAYLOAD_SIZE_MAX + 4096;

/// Appends in one block. This keeps a scan of a block short.
pub const BLOCK_APPEND_COUNT_MAX: usize = 4096;

/// Largest write batch (one flush). It holds at least the largest block, a flush header and a vote sector.
pub const RUN_SIZE_MAX: usize = 2 << 20;

/// Size of an arena, the allocation from which write batches are sliced.
pub const ARENA_SIZE: usize = 8 << 20;

/// Arenas per shard. They hold the batches being written, and cache recent ones for readers and peers.
pub const ARENA_COUNT_MAX: usize = 8;

/// A shard gets at least one arena per this many logs: 96 MiB at the maximum log count.
pub const ARENA_LOG_COUNT: usize = 854;

/// Size of a journal file; a power of two.
pub const JOURNAL_FILE_SIZE: u64 = 64 << 20;

/// Files in a shard's journal ring.
pub const JOURNAL_FILE_COUNT: u32 = 4;

/// Concurrent journal writes. Two keep the device busy while the next batch fills; more would only make each
/// write smaller.
pub const JOURNAL_WRITES_MAX: usize = 2;

/// Size at which a segment is closed and the next begun.
pub const SEGMENT_SIZE_MAX: u64 = 64 << 20;

/// Minimum distance in bytes between index entries in a segment's footer. It is half of a reader's read size,
/// so a seek costs about one read.
pub const SEGMENT_POINT_DISTANCE: u64 = 512 << 10;

/// Segment footers cached per log: enough for a few concurrent readers.
pub const SEGMENT_INDEX_COUNT_MAX: usize = 4;

/// Committed bytes of one log that accumulate in the journal before they are written to its segment.
pub const SEGMENT_WRITE_SIZE: usize = 2 << 20;

/// When journal space is reclaimed, a log with fewer pending bytes is relocated within the journal instead of
/// written to its segment. Otherwise 10,000 small logs would cost 10,000 syncs.
pub const SEGMENT_WRITE_SIZE_MIN: usize = SEGMENT_WRITE_SIZE / 32;

/// Logs whose blocks are read concurrently for segment writes.
pub const GATHER_COUNT_MAX: usize = 16;

/// Concurrent segment writes. Each keeps its file open.
pub const SEGMENT_WRITE_COUNT_MAX: usize = 256;

/// A shard with this many logs stores small segment writes in packs. With fewer, the journal holds enough
/// of each log for a write of its own.
pub const PACK_LOG_COUNT_MIN: usize = 512;

/// Small logs are relocated until they fill 1/8 of the journal. This bounds the extra writes.
pub const CARRY_DECIDED_PART: u64 = 8;

/// Largest frame body: fixed fields, and lists bounded by the shard's group count.
pub const FRAME_BODY_SIZE_MAX: usize = 4 << 20;

/// Largest frame payload. An AppendEntries frame carries up to one write batch of blocks.
pub const FRAME_PAYLOAD_SIZE_MAX: usize = RUN_SIZE_MAX;

/// Unacknowledged bytes that a leader may have in flight to one follower.
pub const PEER_WINDOW_SIZE: u64 = 8 << 20;

/// Unacknowledged AppendEntries that a leader may have in flight to one follower.
pub const PEER_WINDOW_COUNT: usize = 256;

/// Uncommitted bytes that a group may have in the journal. Beyond this, it refuses appends.
pub const UNDECIDED_SIZE_MAX: u64 = 16 << 20;

/// Headers that a group keeps in memory for blocks already in segments: about 64 KiB.
pub const TAIL_KEEP_COUNT: u64 = 1024;

/// The limit on those headers over all groups of a shard: about 8 MiB.
pub const TAIL_KEEP_SHARD_COUNT: u64 = 128 * TAIL_KEEP_COUNT;

/// Voters of a group.
pub const VOTER_COUNT_MAX: usize = 7;
/// Recent starts that a node records and reports to peers. A peer that missed more cannot verify that the
/// directory is the one it knew. A supervisor may restart a failing node dozens of times in a night.
pub const START_COUNT_MAX: usize = 64;

/// Groups per shard. This bounds the heartbeat frame and the state rewritten at the start of a journal file.
pub const GROUP_COUNT_MAX: usize = 10_240;

/// Producers in a table of the original format. The least recently active one is evicted first.
pub const PRODUCER_COUNT_MAX: usize = 256;
/// Producers that a log remembers. Its checkpoint must fit in one flush.
pub const LOG_PRODUCER_COUNT_MAX: usize = 12_288;
/// The most bytes that one producer takes in a checkpoint.
pub(crate) const EXTENDED_PRODUCER_SIZE_MAX: usize = 24 + PRODUCER_WINDOW * 17;
/// Open transactions of one log. Each takes 20 bytes in its checkpoint.
pub const LOG_TRANSACTION_COUNT_MAX: usize = 1024;
/// Open transactions of all logs together, which bounds their part of the state rewritten to a journal.
/// The coordinator enforces it.
pub const TRANSACTION_COUNT_MAX: usize = 32_768;
/// The largest encoded state of a log: its producers and transactions, and a sector for everything else.
pub(crate) const LOG_STATE_SIZE_MAX: usize = LOG_PRODUCER_COUNT_MAX * EXTENDED_PRODUCER_SIZE_MAX
    + LOG_TRANSACTION_COUNT_MAX * 20
    + SECTOR_SIZE;

/// Producers tracked over all groups of a shard. They are part of the state rewritten to the journal.
pub const PRODUCER_SHARD_COUNT_MAX: usize = 256_000;

/// Producers that each group tracks on a shard with `group_count` groups.
#[must_use]
pub fn producer_count_max(group_count: usize) -> usize {
    PRODUCER_COUNT_MAX.min(PRODUCER_SHARD_COUNT_MAX / group_count.max(1))
}

/// The deduplication window: appends per producer that can be retried safely, and so be in flight.
pub const PRODUCER_WINDOW: usize = 8;

/// Retries per group that wait for the original append to commit: one for each deduplicated append.
pub const RETRY_COUNT_MAX: usize = PRODUCER_COUNT_MAX * PRODUCER_WINDOW;

/// Reads per group that wait for a quorum to confirm the leader.
pub const READ_PENDING_MAX: usize = 4096;

/// Bytes of blocks in one fetch reply.
pub const FETCH_SIZE_MAX: u32 = 1 << 20;

/// Bytes of blocks sent to readers in one turn. This bounds what a shard queues before any reader can drain
/// it. Later fetches wait in line.
pub const FETCH_TURN_SIZE_MAX: usize = 16 << 20;

/// Fetches that wait at the end of one log.
pub const FETCH_WAITING_MAX: usize = 4096;

/// Concurrent disk reads per shard. Beyond this, clients are told to retry.
pub const LOAD_COUNT_MAX: usize = 256;

/// Bytes of one chunk for a peer that catches up: large enough to be sequential for the disk, small
/// enough not to hold up the sender's other work.
pub const CATCH_UP_SIZE: usize = 1 << 20;

/// The highest catch-up rate while the journal is being written, in bytes per second: one chunk per 16 ms,
/// or 1/16 of a 1 GiB/s disk. An idle shard is not throttled.
pub const CATCH_UP_RATE_MAX: u64 = 64 << 20;

/// Extra catch-up bytes allowed per byte appended to a log that is being copied. The copy then ends however
/// fast the log grows.
pub const CATCH_UP_APPEND_PART: u64 = 2;

/// Catch-up bytes in flight to one peer, over all groups.
pub const CATCH_UP_WINDOW_SIZE: u64 = PEER_WINDOW_SIZE;

/// Catch-up from another follower transfers one chunk per round trip. If a round trip takes longer than the
/// rate limit allows per chunk, the leader is faster, because it pipelines chunks.
pub const REFERRAL_ROUND_TRIP_MAX: Nanos =
    Nanos(CATCH_UP_SIZE as u64 * 1_000_000_000 / CATCH_UP_RATE_MAX);

/// Logs that a follower catches up from other followers at a time, with one chunk each. This bounds the data
/// in flight or waiting for its disk.
pub const PULL_COUNT_MAX: usize = 4;

/// Partly received blocks that a shard keeps; the oldest is evicted first. A broken connection leaves at most
/// one, smaller than the largest block.
pub const FRAGMENT_COUNT_MAX: usize = 8;

/// Block requests per shard that wait for their disk read; further ones are answered as busy. The last one is
/// served before its requester times out.
pub const ANSWER_COUNT_MAX: usize = 32;

/// Bytes queued on one lane to one peer. Beyond this, frames are dropped and Raft resends them. Queued frames
/// pin arenas, and a stuck peer must not pin them all.
pub const PEER_QUEUE_SIZE_MAX: usize = 16 << 20;

/// Concurrent reads of blocks that leave the oldest journal file. Each read returns one write batch, and
/// batches are small if the shard was quiet when it wrote them.
pub const CARRY_READ_MAX: usize = 8;

/// Outstanding requests to peers for lost blocks. Each may return a megabyte, and repair must not fill the
/// lane that catch-up uses.
pub const ASK_COUNT_MAX: usize = 4;

/// Bytes that one fetch of lost blocks collects. A caller that needs more fetches again.
pub const ASK_SIZE_MAX: usize = 16 << 20;

/// Corrupt journal ranges under repair at a time. Further ones are detected again when they are next read.
pub const REPAIR_COUNT_MAX: usize = 256;

/// Bytes per write when a corrupt segment is rebuilt.
pub const MEND_WRITE_SIZE: usize = 1 << 20;

/// Bytes scanned for the next valid block after corruption before the scan yields. A record may contain many
/// lookalike headers of large blocks, and each costs a checksum.
pub const MEND_LOOK_SIZE: usize = 256 << 10;

/// A scrub reads all stored data once per period. Sectors decay within months, and a fault must be found
/// before a second copy fails too. Scrubbing more often would only wear the disk.
pub const SCRUB_PERIOD: Nanos = Nanos::from_millis(24 * 3_600_000);

/// Bytes per second that a scrub may read: a small share of any disk's bandwidth.
pub const SCRUB_RATE_MAX: u64 = 32 << 20;

/// Delay before the first scrub, so that it does not compete with startup.
pub const SCRUB_DELAY: Nanos = Nanos::from_millis(60_000);

/// Segment files a shard keeps open.
pub const SEGMENT_OPEN_MAX: usize = 512;

/// Accepted connections of clients on one shard. Voters have their own: one for each lane.
pub const CLIENT_COUNT_MAX: usize = 4096;

/// Accepted connections that have not sent a hello, counted separately. It allows for all clients of a failed
/// node reconnecting at once, and does not exceed the listen backlog.
pub const STRANGER_COUNT_MAX: usize = 1024;

/// Bytes queued to one client. At this size its fetches are told to retry; beyond it, its connection is
/// closed.
pub const CONNECTION_QUEUE_SIZE_MAX: usize = 8 << 20;

/// A client whose queue is full, and which has read nothing for this long, counts as a slow reader.
pub const READER_PATIENCE: Nanos = Nanos::from_millis(1_500);

/// Shards of a node. Each has a thread, 256 MiB of journal and six connections per peer.
pub const SHARD_COUNT_MAX: usize = 64;

/// Bytes in a shard's queue of forwarded requests and replies: a few of the largest frames. When a
/// sender holds as much again, it stops reading from the clients concerned.
pub const SHARD_QUEUE_SIZE_MAX: usize = 4 << 20;

/// Status requests that wait for the other shards' answers, each normally for one turn.
pub(crate) const SURVEY_COUNT_MAX: usize = 1024;

/// Nodes of a cluster, including those that wait to be added.
pub const NODE_COUNT_MAX: usize = 4096;

/// A node's `HOST:PORT`, in bytes: the longest DNS name and a port.
pub(crate) const ADDRESS_SIZE_MAX: usize = 253 + 6;

/// Name of a cluster, node or founding log, in bytes. It also sizes gossip packets.
pub const NAME_SIZE_MAX: usize = 64;

/// Name of a log that is created at feature level 2, in bytes: a Kafka topic's 249, and room for suffixes.
pub const LOG_NAME_SIZE_MAX: usize = 264;

/// Bytes in the list of logs that every client receives in one frame: about 9,500 of the longest names.
pub(crate) const LOG_LIST_SIZE_MAX: usize = 5 << 19;
/// Bytes that a log takes in that list, besides its name.
pub(crate) const LOG_LIST_ENTRY_SIZE: usize = 12;

// A write batch must hold one largest block, its flush header, a vote sector and padding.
const _: () = assert!(RUN_SIZE_MAX >= BLOCK_SIZE_MAX + 3 * SECTOR_SIZE);
// A block must hold one largest append.
const _: () = assert!(BLOCK_SIZE_MAX >= APPEND_PAYLOAD_SIZE_MAX + 64 + 32);
// Slicing write batches from an arena must not waste most of it.
const _: () = assert!(ARENA_SIZE >= 4 * RUN_SIZE_MAX);
// A journal file must hold many write batches, so that its unused end is a small part of it.
const _: () = assert!(JOURNAL_FILE_SIZE >= 16 * RUN_SIZE_MAX as u64);
// A frame must carry one largest block.
const _: () = assert!(FRAME_PAYLOAD_SIZE_MAX >= BLOCK_SIZE_MAX);
// A window must hold one largest frame, or it could never be sent.
const _: () = assert!(PEER_WINDOW_SIZE >= FRAME_PAYLOAD_SIZE_MAX as u64);
// A full window of chunks must leave room on the lane for one more of another group, and for answers.
const _: () = assert!(CATCH_UP_WINDOW_SIZE as usize + 4 * CATCH_UP_SIZE <= PEER_QUEUE_SIZE_MAX);
// The queue must drain within the requester's timeout of one second.
const _: () = assert!(ANSWER_COUNT_MAX as u64 * (CATCH_UP_SIZE as u64) < CATCH_UP_RATE_MAX);
// Segments being written must not use up all open files.
const _: () = assert!(2 * SEGMENT_WRITE_COUNT_MAX <= SEGMENT_OPEN_MAX);
const _: () = assert!(JOURNAL_FILE_SIZE.is_power_of_two() && SECTOR_SIZE.is_power_of_two());
