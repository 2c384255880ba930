//! The enum codes in frame bodies.
//!
//! Codes are only ever added, and an unknown one decodes as `None`. Zero means "not applicable",
//! except in [`ReadMode`], where it is the default.

/// Defines an enum with wire codes and names: `Name(width) { Variant = number "name", }`.
macro_rules! codes {
    ($(#[$doc:meta])* $name:ident($width:ty) {
        $($(#[$variant_doc:meta])* $variant:ident = $code:literal $word:literal,)*
    }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[repr($width)]
        pub enum $name {
            $($(#[$variant_doc])* $variant = $code,)*
        }

        impl $name {
            /// Every value, in the order of definition.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// Decodes a wire code; `None` if it is unknown.
            #[must_use]
            pub const fn from_code(code: $width) -> Option<Self> {
                match code {
                    $($code => Some(Self::$variant),)*
                    _ => None,
                }
            }

            /// The wire code.
            #[must_use]
            pub const fn code(self) -> $width {
                self as $width
            }

            /// The stable name used in text and JSON output.
            #[must_use]
            pub const fn word(self) -> &'static str {
                match self {
                    $(Self::$variant => $word,)*
                }
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(self.word())
            }
        }
    };
}
pub(super) use codes;

codes! {
    /// How an append ended.
    Outcome(u8) {
        /// Durably stored at the given offset.
        Committed = 1 "committed",
        /// This attempt stored nothing and never will.
        NotCommitted = 2 "not_committed",
        /// Not yet known. Retry with the same sequence to find out.
        Unknown = 3 "unknown",
    }
}

codes! {
    /// Why an append is not in the log.
    NotCommittedReason(u8) {
        /// This node does not lead the log; the leader is named if known.
        NotLeader = 1 "not_leader",
        /// This node holds no such log.
        UnknownLog = 2 "unknown_log",
        /// A record or the whole append is over the limit.
        RecordTooLarge = 3 "record_too_large",
        /// Earlier appends from this producer are missing.
        SequenceGap = 4 "sequence_gap",
        /// A newer epoch of this producer has written.
        Fenced = 5 "fenced",
        /// The sequence is older than the deduplication window.
        WindowPassed = 6 "window_passed",
        /// A limit was reached. Retry after the given delay.
        Overloaded = 7 "overloaded",
        /// The payload does not match its checksum or record count.
        Malformed = 8 "malformed",
        /// The leader's disk is full.
        DiskFull = 9 "disk_full",
        /// The node is shutting down.
        Stopping = 10 "stopping",
        /// Leadership is being handed over; the next leader is named if known.
        Transferring = 11 "transferring",
        /// The producer may have been evicted after storing an earlier attempt. Duplicates can be
        /// detected only from the given offset on.
        Forgotten = 12 "forgotten",
    }
}

codes! {
    /// The durability level of an acknowledged append.
    Durability(u8) {
        /// Synced on a majority of the log's voters.
        Quorum = 1 "quorum",
    }
}

codes! {
    /// How a fetch ended.
    FetchOutcome(u8) {
        /// Blocks follow, or the end was reached and the wait ran out.
        Ok = 1 "ok",
        /// This node does not lead the log and the mode asked for the leader.
        NotLeader = 2 "not_leader",
        /// This node holds no such log.
        UnknownLog = 3 "unknown_log",
        /// The offset lies past the log's end.
        BeyondEnd = 4 "beyond_end",
        /// The offset lies below the oldest record kept.
        Trimmed = 5 "trimmed",
        /// A limit was reached. Retry after the given delay.
        Busy = 6 "busy",
        /// The blocks asked for are damaged on this node.
        Damaged = 7 "damaged",
    }
}

codes! {
    /// The consistency level of a fetch.
    ReadMode(u8) {
        /// Committed records, as the leader knows them.
        Committed = 0 "committed",
        /// Includes every append acknowledged before the fetch. A quorum first confirms the leader.
        Linearizable = 1 "linearizable",
        /// Committed records from any replica, which may lag.
        AnyReplica = 2 "any_replica",
    }
}

codes! {
    /// How a request to hand over leadership ended.
    TransferOutcome(u8) {
        /// The hand-over is under way.
        Started = 1 "started",
        /// The node named leads.
        Done = 2 "done",
        /// This node does not lead the group; the leader is named if known.
        NotLeader = 3 "not_leader",
        /// This node holds no such group.
        UnknownLog = 4 "unknown_log",
        /// The target is not a voter of the group.
        NotVoter = 5 "not_voter",
        /// Another hand-over of the group is under way.
        Busy = 6 "busy",
        /// The node named did not take over in time; the old leader goes on.
        TimedOut = 7 "timed_out",
    }
}

codes! {
    /// How a request for lost blocks ended.
    BlockOutcome(u8) {
        /// The payload holds the blocks, or a prefix of them.
        Found = 1 "found",
        /// This node never had them, or has different blocks at those indexes.
        Absent = 2 "absent",
        /// This node has lost them too.
        Lost = 3 "lost",
        /// The first block was trimmed. The payload holds the first segment's head, if that is
        /// intact.
        Trimmed = 4 "trimmed",
        /// A limit was reached. Retry later or at another node.
        Busy = 5 "busy",
    }
}

codes! {
    /// How a request to move a log's start ended.
    TrimOutcome(u8) {
        /// The log starts at or after the requested offset.
        Done = 1 "done",
        /// This node does not lead the group; the leader is named if known.
        NotLeader = 2 "not_leader",
        /// This node holds no such group.
        UnknownLog = 3 "unknown_log",
        /// The offset lies past the last committed record.
        BeyondEnd = 4 "beyond_end",
        /// Not now: another trim is under way, or the leader is new or full.
        Busy = 5 "busy",
    }
}

codes! {
    /// Which measurement set the election timeout.
    TimeoutReason(u8) {
        /// Nothing is measured yet: the default holds.
        Unmeasured = 1 "unmeasured",
        /// Round trips to the nearest quorum.
        Rtt = 2 "rtt",
        /// Gaps between heartbeats that arrived.
        HeartbeatGap = 3 "heartbeat_gap",
        /// Stalls of the shard itself.
        Stall = 4 "stall",
        /// All measurements lie below the least timeout allowed.
        Floor = 5 "floor",
        /// A measurement lies above the greatest timeout allowed.
        Ceiling = 6 "ceiling",
        /// The higher minimum for an idle shard applies.
        Rest = 7 "rest",
    }
}

codes! {
    /// A stage of an append's latency.
    Stage(u8) {
        /// Leader: from receiving the append to submitting its write and sends.
        LeaderTurn = 1 "leader_turn",
        /// From then until the leader's write is durable. Concurrent with `Quorum`.
        LeaderDisk = 2 "leader_disk",
        /// From that submission until a majority has confirmed durability.
        Quorum = 3 "quorum",
        /// From commit to submitting the acknowledgement.
        Acknowledge = 4 "acknowledge",
        /// Follower: from receiving the block to submitting its write.
        FollowerTurn = 5 "follower_turn",
        /// From then until the write is durable.
        FollowerDisk = 6 "follower_disk",
        /// From then to submitting the reply.
        FollowerAnswer = 7 "follower_answer",
    }
}

codes! {
    /// A replica's role or condition.
    ReplicaState(u8) {
        /// Decides what is committed.
        Leader = 1 "leader",
        /// Follows a leader.
        Follower = 2 "follower",
        /// Asks for votes.
        Candidate = 3 "candidate",
        /// Catching up from before the leader's in-memory tail.
        CatchUp = 4 "catch_up",
        /// May have lost acknowledged state, and counts as absent until it recovers.
        Unsure = 5 "unsure",
        /// Not reached.
        Absent = 6 "absent",
        /// Differs from the other replicas, and stops participating once it detects that.
        Diverged = 7 "diverged",
    }
}

codes! {
    /// Why the sender is closing the connection.
    RefusedReason(u16) {
        /// The bytes are not a Ringwood frame.
        NotAFrame = 1 "not_a_frame",
        /// A frame is damaged, oversized or malformed.
        BadFrame = 2 "bad_frame",
        /// No version in common.
        UnsupportedVersion = 3 "unsupported_version",
        /// The frame kind is unknown or not allowed on this connection.
        UnexpectedKind = 4 "unexpected_kind",
        /// The frame belongs to another cluster.
        WrongCluster = 5 "wrong_cluster",
        /// The hello is missing or repeated.
        HelloMisplaced = 6 "hello_misplaced",
        /// The calling node is not a member.
        UnknownNode = 7 "unknown_node",
        /// The node is known under another incarnation: its directory was emptied or swapped.
        WrongIncarnation = 8 "wrong_incarnation",
        /// There is no such lane or shard.
        UnknownLane = 9 "unknown_lane",
        /// Too many connections, or too much memory in use.
        Overloaded = 10 "overloaded",
        /// The receiver is not reading its replies.
        SlowReader = 11 "slow_reader",
        /// The node is shutting down.
        Stopping = 12 "stopping",
        /// A handshake, frame or idle timeout expired.
        TimedOut = 13 "timed_out",
        /// The node's directory is older than its peers recorded: a backup or a copy.
        StaleDirectory = 14 "stale_directory",
        /// The directory's history differs from what its peers recorded: a copy or a backup.
        CopiedDirectory = 15 "copied_directory",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    macro_rules! assert_codes {
        ($($name:ident($width:ty)),*) => {$(
            let mut known = 0;
            for code in <$width>::MIN..=<$width>::MAX {
                if let Some(value) = $name::from_code(code) {
                    assert_eq!(value.code(), code);
                    assert_eq!(value as $width, code);
                    assert!(value.word().bytes().all(|b| b.is_ascii_lowercase() || b == b'_'));
                    known += 1;
                }
            }
            assert_eq!(known, $name::ALL.len(), stringify!($name));
            let mut words: Vec<_> = $name::ALL.iter().map(|value| value.word()).collect();
            words.sort_unstable();
            words.dedup();
            assert_eq!(words.len(), known, "two values of {} share a word", stringify!($name));
        )*};
    }

    #[test]
    fn every_code_reads_back_and_no_other_does() {
        assert_codes!(
            Outcome(u8),
            NotCommittedReason(u8),
            Durability(u8),
            FetchOutcome(u8),
            ReadMode(u8),
            TransferOutcome(u8),
            BlockOutcome(u8),
            TrimOutcome(u8),
            TimeoutReason(u8),
            Stage(u8),
            ReplicaState(u8),
            RefusedReason(u16)
        );
    }

    #[test]
    fn only_the_default_read_mode_has_code_zero() {
        assert_eq!(Outcome::from_code(0), None);
        assert_eq!(NotCommittedReason::from_code(0), None);
        assert_eq!(FetchOutcome::from_code(0), None);
        assert_eq!(RefusedReason::from_code(0), None);
        assert_eq!(ReadMode::from_code(0), Some(ReadMode::Committed));
    }
}
