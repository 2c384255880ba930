//! Bugs that tests inject, to check that the simulators and the model test catch them.
//!
//! With the feature `bugs`, one bug at a time can be switched on for a thread or a process. Without it, as in
//! every shipped build, the hooks compile to nothing.
//!
//! To add a bug, add a variant and a hook, then run `BUGS_UPDATE=1 cargo test --workspace --test bugs`.
//! List a bug above the shard in `ops/tests/cluster/model/bugs.rs` instead.

macro_rules! bugs {
    ($($(#[doc = $doc:literal])+ $name:ident,)+) => {
        /// An injectable bug. Those taken from other systems cite the original report.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[non_exhaustive]
        pub enum Bug {
            $($(#[doc = $doc])+ $name,)+
        }

        #[cfg(feature = "bugs")]
        impl Bug {
            /// Every bug.
            pub const ALL: &[Self] = &[$(Self::$name,)+];
        }
    };
}

bugs! {
    /// LogCabin #44, NATS c8687fc4d, PySyncObj #169: a leader commits a block of an older term by
    /// counting replicas.
    CommitOldTermByCount,
    /// Xraft #33: a candidate counts a vote from an older term.
    StaleVoteCounted,
    /// NATS #7698: a leader that steps down forgets its vote and votes again in the same term.
    VoteClearedOnStepDown,
    /// NATS f4aca783c: a candidate that lost forgets that it voted for itself.
    VoteClearedOnDefeat,
    /// NATS #7297: a pending AppendEntries is sent with the new term after leadership was lost.
    SendAfterStepDown,
    /// openraft b06cbb37: a refused candidate is stored as voted for.
    RefusedVoteStored,
    /// openraft a48a3282: voters compare term and index separately, so no candidate wins.
    TermAndIndexComparedApart,
    /// hashicorp/raft #609: granting a pre-vote resets the election timer.
    PreVoteResetsTimer,
    /// openraft d6a6d562: a candidate ignores the higher term in a pre-vote rejection.
    PreVoteTermIgnored,
    /// Raft thesis 3.8: a vote is sent before it is durable.
    VoteSentBeforeSync,
    /// Apache Iggy #3824: voters do not compare logs, so committed blocks are lost.
    VoteWithoutLogCheck,
    /// PySyncObj #166: a follower adopts a lower commit index.
    CommitIndexRegresses,
    /// PySyncObj #167, RaftOS #25: reordered replies lower the match index.
    MatchIndexRegresses,
    /// RaftOS #26, openraft 9540c904: an old message truncates blocks that match.
    MatchingSuffixTruncated,
    /// openraft 44381b0c: an index that has moved to segments is treated as a conflict.
    CompactedIndexConflicts,
    /// WRaft #118: a follower behind the leader's tail gets no blocks.
    NoCatchUp,
    /// openraft cecb5de8: a leader counts replies from older terms.
    StaleReplyCounted,
    /// ra 39490978, etcd-io/raft 2e0653d: truncation does not lower the durable index.
    DurableIndexNotTruncated,
    /// openraft a9f696a9: a new leader counts its first block before it is durable.
    NoOpCountedBeforeSync,
    /// Camunda #8324: followers of an idle log never learn the last commit index.
    HeartbeatOmitsCommit,
    /// etcd #741: a leader serves linearizable reads without confirming its leadership.
    ReadWithoutQuorum,
    /// etcd #20418: pending reads succeed when leadership ends.
    ReadSurvivesStepDown,
    /// etcd-io/raft #397: replies to one read round confirm the next.
    ReadRoundReused,
    /// TiKV #9239, openraft 1ef3e574: a new leader serves reads before it commits a block of its
    /// term.
    ReadBeforeOwnCommit,
    /// openraft d60f1e85: a read is confirmed by one voter too few.
    ReadQuorumTooSmall,
    /// openraft 2af491fb: a write that completes before an older one is forgotten.
    EarlyCompletionDropped,
    /// NATS #7567: blocks are acknowledged before they are durable.
    AckBeforeSync,
    /// etcd #14370: a single-node cluster acknowledges before the block is durable.
    SingleNodeAckBeforeSync,
    /// NATS #7549: recovery discards a corrupt acknowledged flush as if it were a torn tail.
    CorruptionTakenForTail,
    /// ra ffe3016a: the durable-LSN marker is one sector ahead of the journal.
    DurableMarkerAhead,
    /// KIP-966: a replica that lost acknowledged blocks still votes.
    UnsureReplicaVotes,
    /// NATS dca7a8763, 860e23645: a node votes although a lost flush may have held a vote.
    LostVoteIgnored,
    /// KAFKA-16541: recovery treats data in the drive's cache as durable.
    NoSyncAfterRecovery,
    /// sled #935: writes are assumed to complete in submission order.
    WritesAssumedOrdered,
    /// Apache Iggy 15fe5dce9: recovery reports a torn tail as corruption.
    TornTailBlocksStart,
    /// etcd #6378: recovery reports a gap between unacknowledged writes as corruption.
    ReorderedTailBlocksStart,
    /// NATS #6888: recovery treats a log without a checkpoint as new.
    LogWithoutCheckpointLost,
    /// ra f68c255a: recovery does not check that each flush follows the previous one.
    JournalGapIgnored,
    /// KAFKA-14104: recovery accepts a flush by its header alone.
    ChecksumNotVerified,
    /// TigerBeetle 2024-12: memory corrupts a block before its checksum is computed.
    BitFlipBeforeChecksum,
    /// NATS 4f202b641: a checkpoint covers a segment write that is still in flight.
    CheckpointBeforeSegmentSync,
    /// NATS #8475, #8456: segments are deleted before the checkpoint that drops them is durable.
    DeleteBeforeCheckpoint,
    /// NATS #7556: segments up to one with a corrupt header are deleted as orphans.
    CorruptHeaderDeletesSegments,
    /// Kafka, ZooKeeper, LogCabin (FAST'17): a corrupt block is not fetched from other replicas.
    CorruptBlockNotFetched,
    /// openraft ac3e5a89: a snapshot is ignored if any block exists at its index.
    ConflictingSnapshotIgnored,
    /// Redpanda #3039: a retry of a stored append is rejected as out of order.
    RetryRejectedOutOfOrder,
    /// KAFKA-14034: a client treats an unknown outcome as not stored.
    UnknownTakenForNotStored,
    /// KIP-890: appends of an older producer epoch are accepted.
    StaleEpochAccepted,
    /// jetcd 0.8.2: an append lost with its connection is resent under a new sequence number.
    LostAppendRenumbered,
    /// Redpanda bc3d761b: a retry older than the deduplication window is stored again.
    OldRetryStoredAgain,
    /// NATS #8370: after a leader change, an append is acknowledged by whatever commits at its
    /// index.
    AppendSurvivesStepDown,
    /// Redis-Raft #52: recovery restores producers only up to the last checkpoint.
    ProducersNotReplayed,
    /// A delayed catalog request is executed after a later one about the same log or lease.
    SupersededRequestApplied,
    /// A catalog request is executed although the results that would show a repeat are forgotten.
    ExpiredRequestApplied,
    /// One node refuses a change, and another accepts a delayed copy of it.
    RefusalNotCommitted,
    /// A node proposes a request after its caller has stopped waiting.
    RequestDeadlineIgnored,
    /// NATS GHSA-38x3-76xf-cq45: a connection without a handshake is treated as a client.
    HandshakeSkipped,
    /// NATS CVE-2026-27889: an out-of-range index from a peer crashes the process.
    PeerIndexUnchecked,
    /// NATS 54b75d512: frames of any kind are buffered before the handshake.
    BuffersBeforeHandshake,
    /// A new leader's no-op is not retried after the journal was full.
    NoOpNotRetried,
    /// A follower that restarts in an idle group never learns how far its log matches.
    RestartedFollowerNotProbed,
    /// Raft is not told of blocks that were copied before the journal filled up.
    CopiedBlocksNotReported,
    /// A follower's quiescence acknowledgement outlives its epoch.
    StaleQuiescence,
    /// Camunda #5116: a node accepts a connection that was meant for another node.
    UncheckedAddressee,
    /// NATS dead24070, efabcbf87: acknowledgements from nodes outside the voter set are counted.
    NonVoterAckCounted,
    /// NATS b26f71513: replaying a membership change leaves the node as the only voter.
    ReplayLeavesOneVoter,
    /// NATS 12fff3a32: the quorum grows only after the change has committed.
    QuorumGrowsLate,
    /// raft-dev 2015: a leader changes members before it commits a block of its term.
    ChangeBeforeOwnCommit,
    /// openraft 6c0ccaf3: a joint configuration commits with a majority of one voter set.
    JointCommitChecksOneHalf,
    /// etcd-io/raft e515a67: installing a snapshot drops the outgoing voters.
    SnapshotDropsJoint,
    /// etcd-io/raft bd3c759: the block that ends the joint phase is proposed repeatedly.
    JointLeftRepeatedly,
    /// NATS #8332, ra #609: a truncated configuration stays in effect.
    TruncatedConfigurationKept,
    /// KAFKA-16531: the quorum check counts the leader in a voter set that excludes it.
    DepartingLeaderCountsItself,
    /// Modelled on NATS #7545: a node that was removed and returns empty helps elect a stale log.
    RecreatedReplicaVotes,
    /// Raft thesis 4.2.3: a removed node's term deposes the leader.
    RemovedNodeRaisesTerm,
    /// An unsure replica asks only voters, and misses its lost vote for a promoted learner.
    UnsureSkipsLearners,
    /// An unsure replica ignores the configurations that others report.
    UnsureTrustsOwnConfiguration,
    /// Raft thesis 6.4.1: a follower votes while its promise to the leader lasts.
    LeasePromiseBroken,
    /// Raft thesis 6.4.1: a leader keeps its lease after it has started a transfer.
    LeaseSurvivesTransfer,
/// A token is checked against the committed token, and not the one at the end of the log.
UncommittedFenceIgnored,
    /// etcd #3068: a node with a full disk stays leader, although the others have room.
    FullNodeKeepsLeading,
    /// Pulsar #15332: the catalog needs journal space like any log, so nothing can be deleted.
    CatalogWithoutReserve,
    /// A full follower never learns of a trim, because it cannot store the blocks before it.
    FullFollowerMissesTrim,
    /// A leader keeps records that no majority has room for, and no trim can commit behind them.
    UnstorableRecordsBlockTrim,
    /// A pack records a merge before the segment's file has the data.
    MergeRecordedBeforeSync,
    /// A rebuilt segment is read with the packed writes of the file that it replaced.
    PiecesSurviveReplacement,
    /// A leader lets records expire by its own clock alone.
    OneClockExpiresRecords,
    /// The Kafka listener leaves about one batch in 100 out of a fetch.
    FetchSkipsBatch,
    /// A Kafka fetch does not list an aborted transaction that began before its offset.
    FetchOmitsEarlierAbort,
    /// The coordinator acknowledges about one offset commit in 20 without storing it.
    OffsetCommitDropped,
    /// The offsets that were sent in an aborted transaction take effect.
    AbortedOffsetsCommitted,
    /// A run of the cleaner loses the last offset of the run before.
    CleanerDropsLastKept,
    /// When archived records expire, the first object that is still needed goes with them.
    ArchiveExpiresNeededObject,
    /// A restore commits the transactions that were open during the backup.
    RestoreCommitsOpenTransactions,
    /// A checkpoint covers a span whose table is not durable yet.
    CheckpointBeforeTableSync,
    /// A table leaves those that a start reads, although its spans are in no map.
    TableLeavesBeforeMap,
    /// A span whose checkpoint was lost hides a later write at its position.
    SpanSurvivesOverwrite,
    /// A rebuilt segment is read with the spans of the file that it replaced.
    SpansSurviveReplacement,
    /// A shared file is deleted before its live spans are copied into their segments.
    SharedFileDeletedBeforeCopy,
    /// A reply continues with cached blocks that are not committed.
    CacheServesUncommitted,
    /// Blocks enter the cache's index before they commit, and stay when they are truncated.
    CacheKeepsTruncated,
    /// The cache keeps trimmed blocks, and a fetch asks it before it checks the log's start.
    CacheServesTrimmed,
    /// Once a log's slabs are reused, a lookup finds the blocks of the next log.
    CacheServesOtherLog,
    /// A Kafka batch counts as a retry although the transaction of the stored batch has ended.
    ReusedSequenceAcknowledged,
    /// A listener forwards a batch whose producer has left.
    AbandonedBatchForwarded,
    /// A listener acknowledges a batch directly behind one that its producer has to send again.
    AcknowledgedBehindFailure,
    /// A partition's held pages are used at any offset that its consumer names.
    FetchKeepsPagesAfterSeek,
    /// A fetch session ignores a changed position.
    FetchIgnoresPosition,
    /// A response's charge leaves out the reads in flight.
    FetchReadsUncharged,
    /// After kept records, a response takes a stored batch that starts below them.
    FetchOffsetsGoBack,
    /// A response lists an aborted transaction, and continues past its marker, which cleaning has removed.
    FetchPassesCleanedMarker,
}

#[cfg(feature = "bugs")]
impl Bug {
    /// Finds a bug by its variant name.
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|bug| format!("{bug:?}") == name)
    }
}

#[cfg(feature = "bugs")]
thread_local! {
    static INJECTED: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

/// Switches one bug on for this thread, and all others off.
#[cfg(feature = "bugs")]
pub fn inject(bug: Option<Bug>) {
    INJECTED.set(bug);
}

/// Once it is set, this bug is on for all threads.
#[cfg(feature = "bugs")]
pub static IN_PROCESS: std::sync::OnceLock<Bug> = std::sync::OnceLock::new();

/// Whether a test has switched this bug on.
#[cfg(feature = "bugs")]
#[must_use]
pub fn is_on(bug: Bug) -> bool {
    INJECTED.get() == Some(bug) || IN_PROCESS.get() == Some(&bug)
}

/// Always false without the feature.
#[cfg(not(feature = "bugs"))]
#[inline(always)]
#[must_use]
pub const fn is_on(_: Bug) -> bool {
    false
}
