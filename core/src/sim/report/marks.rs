//! Coverage counters. A passing seed is only evidence for the situations that it reached.

use std::fmt;

macro_rules! marks {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// Counts of what happened.
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub struct Marks {
            $($(#[$doc])* pub $name: u64,)*
        }

        impl Marks {
            /// Adds the counts of another run.
            pub fn add(&mut self, other: &Self) {
                $(self.$name += other.$name;)*
            }

            /// Every count with its name.
            #[must_use]
            pub fn list(&self) -> Vec<(&'static str, u64)> {
                vec![$((stringify!($name), self.$name),)*]
            }
        }
    };
}

marks! {
    /// Inputs stepped.
    steps,
    /// Ends of turns.
    turns,
    /// Frames that arrived.
    frames,
    /// Frames that got lost.
    dropped,
    /// Frames that arrived twice.
    duplicated,
    /// Frames that overtook another.
    reordered,
    /// Frames damaged on their way.
    corrupted,
    /// Corrupted frames, blocks and appends that their receiver rejected.
    corruptions_refused,
    /// Frames dropped because a connection's queue was full.
    queue_full,
    /// Faults of all kinds.
    faults,
    /// Partitions begun.
    partitions,
    /// One-way partitions.
    one_way_cuts,
    /// Random connectivity graphs applied.
    graphs,
    /// Flapping-link faults.
    flaps,
    /// Pauses in the delivery to a node.
    clogs,
    /// Limits on a node's receive rate.
    slow_receivers,
    /// Connections left half-open.
    half_open,
    /// Connections broken.
    links_lost,
    /// Frames truncated by the end of their connection.
    frames_cut,
    /// Dials refused by a machine whose process was gone.
    dials_refused,
    /// Connections that a node evicted.
    turned_away,
    /// Link refusals that nodes received from peers.
    links_refused,
    /// Processes asked to stop.
    stops,
    /// Graceful stops that drained in time.
    stops_in_peace,
    /// Processes that crashed.
    crashes,
    /// Crashes within a turn.
    crashes_within_turn,
    /// Crashes before a process heard that a read or write was done.
    crashes_at_completion,
    /// Crashes of a process that had not finished its recovery.
    crashes_in_recovery,
    /// Crashes with power loss.
    power_losses,
    /// Restarts that found a journal.
    recoveries,
    /// Restarts that recovered journal writes not yet reported complete.
    recoveries_beyond_promise,
    /// Restarts that lost journal writes in flight.
    recoveries_with_loss,
    /// Event loop stalls.
    stalls,
    /// Process freezes.
    freezes,
    /// Event loops starved of CPU time.
    starvations,
    /// Clocks that jumped ahead.
    clock_jumps,
    /// Disk stalls.
    disk_stalls,
    /// Reads and writes that failed.
    disk_errors,
    /// Failed reads after which the process continued.
    reads_failed,
    /// Starts that continued despite unreadable journal sectors.
    starts_misread,
    /// Corruptions of durable journal data.
    damages,
    /// Such corruptions under a running process.
    damages_in_use,
    /// Faults with two partitions in a row that share one node.
    relays,
    /// Writes reported complete but not stored.
    writes_lost,
    /// Replicas that restarted unsure after losing data.
    losses_doubted,
    /// Writes of the durable-LSN marker.
    records_persisted,
    /// Nodes that fully recovered from corruption.
    damages_healed,
    /// Nodes that refused to start because of corruption.
    damages_refused,
    /// Reads refused because of corruption.
    damages_told,
    /// Disk completions reordered within a turn.
    completions_swapped,
    /// Simultaneous corruptions of all disks.
    ruins,
    /// Faults that fill all disks and then crash all processes.
    squeezes,
    /// Leaders elected.
    elections,
    /// Leaders elected while their journal was full.
    no_ops_under_pressure,
    /// Minorities kept partitioned after a burst.
    minorities_late,
    /// Fault-free periods checked for elections and excess traffic.
    calms_watched,
    /// Terms in which more than one node stood for election.
    split_votes,
    /// Leaders elected while another node still considered itself leader.
    rival_leaders,
    /// Blocks committed before they were durable on the leader.
    decided_ahead_of_disk,
    /// Blocks committed by the leader of a later term.
    decided_in_later_term,
    /// Blocks truncated on conflict.
    truncations,
    /// Leadership transfers requested.
    transfers,
    /// Journal wrap-arounds.
    wraps,
    /// Segment writes done.
    segment_writes,
    /// Segments begun after a group's first.
    segment_rolls,
    /// Segment writes refused for want of space.
    disk_full,
    /// Reads of files.
    loads,
    /// Frames of blocks on the bulk lane.
    catch_ups,
    /// Followers that were told to get blocks from another replica.
    referrals,
    /// Catch-up chunks fetched from such a replica.
    chunks_pulled,
    /// Blocks completed by resuming after a connection closed partway through them.
    fragments_joined,
    /// Catch-ups from another replica whose end was reported to the leader.
    referrals_ended,
    /// Blocks committed.
    committed,
    /// Appends acknowledged to their producer.
    acked,
    /// Duplicate acknowledgements.
    acked_twice,
    /// Appends sent again.
    retries,
    /// Appends answered "unknown".
    unknown,
    /// Appends answered "not committed".
    refused,
    /// Appends refused because of overload.
    overloaded,
    /// Refused appends replaced by others with the same sequence number.
    replaced,
    /// New producer epochs.
    epochs,
    /// Reads that returned blocks or the end.
    reads,
    /// Linearizable reads answered.
    reads_linearizable,
    /// Committed trims that moved a log's start.
    trims,
    /// Such trims in runs where only retention trims.
    trims_retained,
    /// Reads answered "trimmed".
    trims_told,
    /// Segments deleted.
    segments_removed,
    /// Segment deletions undone by a crash.
    removals_undone,
    /// Snapshots installed by replicas that fell behind the leader's start.
    restores,
    /// Snapshot installations interrupted by a crash before they were durable.
    restores_cut,
    /// Replicas recovered from an installed snapshot.
    restores_found,
}

impl fmt::Display for Marks {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut separator = "";
        for (name, count) in self.list() {
            write!(f, "{separator}{name} {count}")?;
            separator = ", ";
        }
        Ok(())
    }
}
