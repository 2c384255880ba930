//! The options of a run. The module [`draw`](super::draw) derives them from a seed.
//!
//! Each seed enables only some kinds of fault (swarm testing), because faults mask each other and a cluster
//! under constant faults makes no progress. A weight or rate of zero disables the fault.

use std::fmt;

use super::display::DisplayValue as _;
use super::schedule;
use crate::id::Nanos;
use crate::shard::Shape;

pub(super) const MILLI: u64 = 1_000_000;

/// The maximum election timeout, whatever the latency.
pub(crate) const ELECTION_TIMEOUT_MAX: Nanos = Nanos(3_000 * MILLI);

/// One option of a run, for display.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Choice {
    /// Its name.
    pub name: &'static str,
    /// Its value.
    pub value: String,
    /// Whether it enables a fault, which `without` can disable.
    pub is_trouble: bool,
}

/// One fault of a run, for display.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The number to pass to `without` to omit this fault.
    pub number: u32,
    /// Virtual time of the fault.
    pub at: Nanos,
    /// The name of its kind.
    pub kind: String,
}

macro_rules! trouble {
    ($name:ident, $off:expr) => {
        stringify!($name)
    };
}

// `= value` marks an option as a fault, and gives the value that disables it.
macro_rules! options {
    ($($(#[$doc:meta])* $name:ident: $type:ty $(= $off:expr)?,)*) => {
        /// The options of one run.
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct Swarm {
            $($(#[$doc])* pub $name: $type,)*
        }

        impl Swarm {
            /// Every option, in the order of their definition.
            #[must_use]
            pub fn options(&self) -> Vec<Choice> {
                vec![$(Choice {
                    name: stringify!($name),
                    value: self.$name.display(),
                    is_trouble: false $(|| self.$name != $off)?,
                },)*]
            }

            /// Names of the fault options, which `without` can disable.
            #[must_use]
            pub fn troubles() -> Vec<&'static str> {
                [$($(trouble!($name, $off),)?)*].to_vec()
            }

            /// The same run without the named fault option, or without the fault of that number. Returns
            /// `None` if that changes nothing.
            #[must_use]
            pub fn without(&self, name: &str) -> Option<Self> {
                let mut less = self.clone();
                match name {
                    $($(stringify!($name) => less.$name = $off,)?)*
                    _ => match name.parse() {
                        Ok(number) if !less.skipped.contains(&number) => less.skipped.push(number),
                        _ => {}
                    },
                }
                (less != *self).then_some(less)
            }

            /// Disables all fault options.
            pub(crate) fn disable_faults(&mut self) {
                $($(self.$name = $off;)?)*
                // Give clients enough time to reread a whole log.
                let timeout = self.client_patience.max(self.election_timeout());
                self.client_patience = timeout.max(Nanos(500 * MILLI));
            }
        }

        impl fmt::Display for Swarm {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                $(writeln!(f, "  {:<22} {}", stringify!($name), self.$name.display())?;)*
                Ok(())
            }
        }
    };
}

options! {
    /// The seed for all random choices.
    seed: u64,
    /// Number of nodes, all initially voters.
    node_count: usize,
    /// Number of logs per shard.
    group_count: u32,
    /// Clients that append.
    producer_count: usize,
    /// Clients that read, and occasionally request a leadership transfer.
    reader_count: usize,
    /// Length of the period that contains all bursts.
    fault_span: Nanos,
    /// Interval between the starts of bursts.
    burst_every: Nanos,
    /// How long a burst lasts.
    burst_span: Nanos,
    /// Number of faults per burst.
    fault_count: u32,
    /// Faults left out, by number.
    skipped: Vec<u32>,
    /// Minimum number of appends acknowledged in each burst and its recovery.
    quota: u64,
    /// Buffer and file sizes of every shard.
    shape: Shape,

    /// Minimum one-way network latency.
    delay: Nanos,
    /// Maximum uniform jitter added to `delay`.
    delay_spread: Nanos,
    /// Mean of an additional, roughly exponential delay.
    tail: Nanos = Nanos(0),
    /// Frames with a long extra delay, per mille.
    slow_per_mille: u32 = 0,
    /// Maximum of that extra delay.
    slow_span: Nanos,
    /// Frames lost, per mille.
    drop_per_mille: u32 = 0,
    /// Frames that arrive twice, per mille.
    duplicate_per_mille: u32 = 0,
    /// Frames that overtake the one before, per mille.
    reorder_per_mille: u32 = 0,
    /// Frames that arrive in two pieces, per mille.
    split_per_mille: u32 = 0,
    /// Frames that arrive damaged, per mille.
    corrupt_per_mille: u32 = 0,
    /// Maximum bytes in flight per connection and direction. Excess frames are dropped.
    queue_size_max: usize = 16 << 20,
    /// Whether client connections also drop, duplicate and reorder frames.
    client_faults: bool = false,
    /// Whether frames blocked by a partition are retransmitted, as in TCP, instead of dropped.
    retransmit: bool,

    /// Weight of partitions among the fault kinds.
    partition: u32 = 0,
    /// Mean duration of a partition.
    partition_span: Nanos,
    /// Weight of one-way partitions.
    one_way: u32 = 0,
    /// Weight of random connectivity graphs.
    graph: u32 = 0,
    /// Weight of flapping links.
    flap: u32 = 0,
    /// Weight of pauses in the delivery to a node.
    clog: u32 = 0,
    /// Weight of limits on a node's receive rate.
    slow_receiver: u32 = 0,
    /// Weight of connection resets, and of misrouted connections.
    reset: u32 = 0,
    /// Weight of half-open connections.
    half_open: u32 = 0,
    /// Weight of connection evictions by a node.
    turn_away: u32 = 0,

    /// Weight of crashes of one process.
    crash: u32 = 0,
    /// Weight of simultaneous crashes of all processes.
    crash_all: u32 = 0,
    /// Weight of crashes followed by another during recovery.
    crash_twice: u32 = 0,
    /// Weight of crashes at a disk completion.
    crash_at_completion: u32 = 0,
    /// Crashes a process at this disk completion, counted from the start of the run. No seed sets it; it is
    /// for tests that try every crash point.
    crash_after: u64 = 0,
    /// The node that `crash_after` applies to.
    crash_after_node: usize,
    /// Weight of graceful stops.
    stop: u32 = 0,
    /// Whether a node stops gracefully in the fault-free period after each burst.
    calm_stop: bool = false,
    /// Mean time until a restart.
    restart_span: Nanos,
    /// Crashes with power loss, per mille.
    power_per_mille: u32,
    /// Weight of event loop stalls.
    stall: u32 = 0,
    /// Mean duration of a stall.
    stall_span: Nanos,
    /// Weight of freezes, which last two election timeouts on average.
    freeze: u32 = 0,
    /// Weight of CPU starvation.
    starve: u32 = 0,
    /// Weight of forward clock jumps.
    clock_jump: u32 = 0,
    /// Maximum drift of a clock from true time, in parts per 1024.
    drift: i64 = 0,
    /// Shortest pause between two turns of a loop.
    turn_span: Nanos,
    /// Longest pause between two turns of a loop.
    sleep_span: Nanos,
    /// Maximum backoff before redialling a peer.
    redial_span: Nanos,

    /// Minimum disk latency.
    store_delay: Nanos,
    /// Maximum uniform jitter added to `store_delay`.
    store_spread: Nanos,
    /// Disk operations with a long extra delay, per mille.
    stuck_per_mille: u32 = 0,
    /// Maximum of that extra delay, and the mean duration of a disk stall.
    stuck_span: Nanos,
    /// Weight of full disks, which refuse segment writes.
    full: u32 = 0,
    /// Mean time for which a disk stays full.
    full_span: Nanos,
    /// Weight of filling all disks and then crashing all processes.
    squeeze: u32 = 0,
    /// Weight of read and write errors.
    disk_error: u32 = 0,
    /// Weight of disk stalls.
    disk_stall: u32 = 0,
    /// Weight of corruption of durable data while the process is down.
    damage: u32 = 0,
    /// Weight of corruption and lost writes while the process runs.
    rot: u32 = 0,
    /// Weight of two partitions in a row, with corruption of the node common to both majorities.
    relay: u32 = 0,
    /// Corruption targets the last journal writes, whose durability is not yet recorded. No seed sets it,
    /// because recovery cannot distinguish that from a write that never completed.
    damage_last: bool = false,
    /// Whether a segment is corrupted before the final audit.
    segment_damage: bool = false,
    /// Whether all disks are corrupted at once after the audit.
    ruin: bool = false,
    /// Whether a minority stays partitioned after a burst until the majority makes progress.
    minority_late: bool = false,
    /// Whether the run ends with a fault-free period in which messages are counted.
    is_watched: bool,

    /// A producer's pause between appends.
    append_every: Nanos,
    /// The clients' pause between requests in fault-free periods.
    quiet_append_every: Nanos,
    /// Maximum number of appends that a producer creates at once.
    volley: u64,
    /// Maximum number of appends in flight per producer.
    window: usize,
    /// Maximum number of records per append.
    record_count_max: u64,
    /// Maximum size of a record, excluding its identifying prefix.
    record_size_max: u64,
    /// Request timeout, after which a client tries another node.
    client_patience: Nanos,
    /// Appends before which a producer starts a new epoch, per mille.
    epoch_per_mille: u32 = 0,
    /// Refused appends that a producer replaces with different records, per mille.
    replace_per_mille: u32 = 0,
    /// A reader's pause between reads.
    read_every: Nanos,
    /// Reader requests that are leadership transfers, per mille.
    transfer_per_mille: u32 = 0,
    /// Reader requests that are trims, per mille.
    trim_per_mille: u32 = 0,
    /// Retention limit in bytes of segments; 0 keeps everything.
    retained_size: u64 = 0,
    /// Retention limit in seconds; 0 keeps everything. With a limit, one node's wall clock is wrong.
    retained_age_s: u64 = 0,
    /// Whether Raft's full state check runs after every step instead of periodically.
    check_all: bool,
}

impl Swarm {
    /// The faults of the run, in the order in which they come.
    #[must_use]
    pub fn faults(&self) -> Vec<Fault> {
        let bursts = schedule::bursts(self).into_iter();
        let planned = bursts.flat_map(|burst| burst.faults);
        planned
            .map(|fault| Fault { number: fault.number, at: fault.at, kind: fault.kind.to_string() })
            .collect()
    }

    /// The highest fault number, including omitted faults. Numbers start at 1.
    #[must_use]
    pub fn fault_number_max(&self) -> u32 {
        let burst_count = schedule::bursts(self).len() as u32;
        burst_count * self.fault_count
    }

    /// The approximate election timeout on this network.
    pub(crate) fn election_timeout(&self) -> Nanos {
        let round_trip = 2 * (self.delay.0 + self.delay_spread.0);
        Nanos((10 * round_trip).clamp(30 * MILLI, ELECTION_TIMEOUT_MAX.0))
    }

    /// Whether an operator changes logs and members, as in half of the seeds with faults. Shrinking omits it
    /// as fault number 0.
    pub(crate) fn has_changes(&self) -> bool {
        self.seed.is_multiple_of(2)
            && self.node_count >= 3
            && self.fault_count > 0
            && !self.skipped.contains(&0)
    }

    /// Whether nodes join the frames of a turn into batches. Without them, the network can drop and
    /// reorder single messages.
    pub(crate) fn has_batches(&self) -> bool {
        self.seed % 5 == 4
    }

    /// The share of a journal file that logs must fill for it to be shared. Simulated flushes are mostly
    /// padding, so it is far below that of a real node.
    pub(crate) fn shared_percent_min(&self) -> Option<u64> {
        [None, Some(2), Some(10), Some(2)][(self.seed / 2 % 4) as usize]
    }

    /// Whether turns may be short, as they are in a node.
    pub(crate) fn defers_upkeep(&self) -> bool {
        !(self.seed / 7).is_multiple_of(3)
    }

    /// The size of a shard's read cache after it has changed `period` times. Only the last three hold a slab.
    pub(crate) fn read_cache_size(&self, period: u64) -> usize {
        [0, 64 << 10, 256 << 10, 768 << 10, 2 << 20][((self.seed / 3 + 3 * period) % 5) as usize]
    }

    /// Whether the cache's size and the room for replies change while a node runs.
    pub(crate) fn changes_memory_limits(&self) -> bool {
        self.seed % 7 >= 4
    }

    /// The room for fetch replies after it has changed `period` times.
    pub(crate) fn reply_room(&self, period: u64) -> usize {
        if period.is_multiple_of(3) { 1 } else { usize::MAX }
    }

    /// Whether a shard has room for only one fetch reply at a time, so that the others wait in line.
    pub(crate) fn serves_one_fetch(&self) -> bool {
        self.seed % 17 == 16
    }

    /// The bytes in flight at which a link between nodes has no room during a burst, if the hosts report that.
    pub(crate) fn link_window(&self) -> Option<u64> {
        match self.seed % 19 {
            15 | 16 => Some(64 << 10),
            17 => Some(8 << 10),
            18 => Some(1 << 10),
            _ => None,
        }
    }

    /// Whether small segment writes go into packs. A real shard needs far more logs for that.
    pub(crate) fn has_packs(&self) -> bool {
        self.seed % 13 >= 10
    }

    /// The read lease of every node; 0 unless the clocks are good enough.
    pub(crate) fn read_lease(&self) -> Nanos {
        let factor = if self.freeze > 0 { 12 } else { 4 };
        let is_on = self.drift <= 10 && self.clock_jump == 0 && self.seed % 3 == 2;
        Nanos(if is_on {
            (factor * self.election_timeout().0).min(ELECTION_TIMEOUT_MAX.0)
        } else {
            0
        })
    }
}
