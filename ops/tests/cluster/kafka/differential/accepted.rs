//! The accepted differences between Ringwood's Fetch and Kafka's. docs/internals/testing.md has the same list.
//!
//! Producer ids, producer and leader epochs, the timestamps of markers and the values of session ids are not compared, because
//! each broker chooses its own.

/// Each comment gives the condition, and then the reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Accepted {
    /// Kafka ends a partition with a part of a batch, and Ringwood does not. Ringwood can give those bytes of the
    /// response's limit to later partitions.
    ///
    /// Clients discard a partial batch.
    PartialBatch,
    /// Ringwood leaves out a batch that fits in a limit, but would not if each batch had a block's headers, and each
    /// transactional one began its transaction. It is never the response's first batch.
    ///
    /// Ringwood's reads count stored bytes.
    BlockHeaders,
    /// Ringwood leaves out a batch that would take the response beyond 8 MiB.
    ///
    /// That bounds the memory of a response.
    ResponseSize,
    /// Ringwood leaves out a batch that would not fit in the response if each earlier partition whose next batch does
    /// not fit had used its whole limit.
    ///
    /// The room is divided before the sizes of the batches are known. In Kafka, a partial batch uses that room.
    UnusedLimit,
    /// The batches, or the order of an incremental response, differ because Ringwood starts with the partitions that
    /// its previous response on the connection has left out.
    ///
    /// Each partition then advances, also for a client without a session that keeps its order.
    LeftOutGoFirst,
    /// The batches or the order of an incremental response differ, and follow from Ringwood's earlier responses.
    ///
    /// Both move a partition that gets records to the end of the session, but Ringwood also does so when it opens one.
    OtherRotation,
    /// Ringwood answers `FETCH_SESSION_ID_NOT_FOUND` on another connection, or after a full request on the same one.
    ///
    /// A session belongs to its connection. Clients open another.
    DisplacedSession,
    /// Kafka's list of aborted transactions is null, and Ringwood's is empty.
    ///
    /// Clients treat both alike.
    EmptyAbortedList,
    /// Only one system lists an aborted transaction, and none of the batches that both return has records of it.
    ///
    /// Kafka lists those that overlap a range from its sparse index. Clients use a list only for its own response.
    AbortsWithoutRecords,
    /// Ringwood lists the aborted transactions by their first offsets, and Kafka by their markers.
    ///
    /// That is the order in which a client needs them.
    AbortsByFirstOffset,
    /// A partition that does not exist keeps its place in Ringwood's response, and comes last in Kafka's.
    ///
    /// Clients look partitions up by name.
    UnknownInPlace,
    /// A session has no partitions, and only one system opens or keeps it.
    ///
    /// The broker decides whether there is a session.
    EmptySession,
    /// Below version 10, Ringwood decompresses batches with zstd, and counts their larger size.
    ///
    /// Such a client cannot read zstd.
    DecompressedZstd,
    /// Kafka's last stable offset is below the log's start, and Ringwood's is the start.
    ///
    /// After DeleteRecords inside an open transaction, Kafka rounds the start down to a batch. Neither returns records.
    StableAtStart,
}
