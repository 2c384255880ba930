//! The flags of `bench`, their checks, and the load that they describe.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use ringwood_bench::kafka::Compression;
use ringwood_bench::objective::Objective;
use ringwood_bench::payload::Payload;
use ringwood_bench::readers::ReadFrom;
use ringwood_bench::schedule::{Arrivals, RATE_MAX};
use ringwood_bench::stamp::STAMP_SIZE;
use ringwood_bench::sweep::Ladder;
use ringwood_bench::workload::{Mode, Plan};
use ringwood_core::limits::GROUP_COUNT_MAX;
use ringwood_net::ring::SpinMode;
use ringwood_ops::cli::address;
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::{Global, parse_log_name};
use ringwood_ops::cli::units::{count_in, parse_duration};

use super::parse::{
    ArrivalPattern, parse_arrivals, parse_ladder, parse_objective, parse_payload, parse_read_from,
};
use super::target::parse_batch_size;

use super::{
    DURATION_MAX, GRACE, brokers, compare, failover, gossip, levers, parse_positive_duration,
    reads, report,
};

/// Higher concurrency only lengthens queues.
const CONCURRENCY_MAX: u64 = 1 << 20;

/// Measure append latency and throughput
///
/// The default is an open loop: appends follow a fixed schedule, and latency counts from the
/// scheduled time, which avoids coordinated omission. --closed keeps a fixed number of appends in
/// flight instead, which understates stalls. The records go to a scratch log, unless --log
/// names another. Ctrl-C ends the run, and prints and saves what it has measured.
///
/// Latency rows:
///   response  scheduled to acknowledged
///   service   sent to acknowledged
///   slip      scheduled to sent: the load generator's own delay
///   delivery  scheduled to received by a subscriber, which follows all logs (--subscribers)
///   reader    scheduled to received by a reader that follows one log (--readers; records from 16 B)
///   hiccup    delays of a thread that only sleeps: the machine's stalls, not Ringwood's
///
/// A run is marked invalid if errors or a lasting backlog keep it below 99.9 % of its rate, if slip
/// is most of p50 or p99 response, if the generator ran out of CPU, or if a subscriber missed a
/// record. Less slip, or halves of a run that differ, give a caution. ~ marks a percentile with
/// fewer than 100 samples above it.
///
/// --floor needs no cluster. It measures the lowest latency that this machine allows a durable
/// append: two loopback round trips plus one of three concurrent 4 KiB durable writes.
#[derive(Debug, clap::Args)]
#[command(
    verbatim_doc_comment,
    args_conflicts_with_subcommands = true,
    after_help = "\
Examples:
  ringwood bench --rate 20000 --duration 30s
  ringwood bench --log probes --rate 50k
  ringwood bench --closed --concurrency 1
  ringwood bench --closed --concurrency 1024 --payload 1KiB -o json | jq .acked_per_s
  ringwood bench --closed --concurrency 1024 --arrivals bursts:64
  ringwood bench --rate 20000 --arrivals poisson --seed 7 --repeats 5
  ringwood bench --sweep rate=10k..1M:x1.5 --duration 5s
  ringwood bench --payload 64..4KiB:lognormal --producers 4 --hdr-log run.hlog
  ringwood bench --logs 100 --payload 1KiB --subscribers 4
  ringwood bench --rate 2000 --readers 1 --read-from start
  ringwood bench --kafka 127.0.0.1:9092 --logs 6 --closed --concurrency 4096 --readers 6
  ringwood bench --kafka 127.0.0.1:9092 --rate 2000000 --prepared 1000 --json-records --compression zstd
  ringwood bench --kafka kafka-1:9093 --tls-ca ca.crt --sasl scram-sha-512 --sasl-user alice
  ringwood bench --slo p99=5ms --rate 20000
  ringwood bench --floor --dir /var/lib/ringwood"
)]
pub(crate) struct Args {
    #[command(subcommand)]
    pub(super) subcommand: Option<Subcommand>,

    /// Appends per second, 1 to 100000000
    #[arg(long, value_name = "N", default_value = "10000")]
    #[arg(value_parser = count_in::<u64>(1..=RATE_MAX))]
    pub(crate) rate: u64,

    /// Arrival pattern: even, poisson (not with --closed), or bursts:N with N from 1 to 1048576
    #[arg(long, value_name = "HOW", default_value = "even", value_parser = parse_arrivals)]
    pub(super) arrivals: ArrivalPattern,

    /// Random seed; the same seed gives the same schedule and record sizes
    #[arg(long, value_name = "N", default_value = "1")]
    pub(super) seed: u64,

    /// Closed loop: keep --concurrency appends in flight instead of following a schedule
    #[arg(long, conflicts_with = "rate")]
    pub(super) closed: bool,

    /// Appends to keep in flight, 1 to 1048576
    #[arg(long, value_name = "N", default_value = "1", requires = "closed")]
    #[arg(value_parser = count_in::<usize>(1..=CONCURRENCY_MAX))]
    pub(super) concurrency: usize,

    /// Record size, 0 to 1MiB, or a distribution: 64..4KiB, 64..4KiB:lognormal, 64=9,4KiB=1
    /// (weights)
    #[arg(long, value_name = "SIZE", default_value = "256", value_parser = parse_payload)]
    pub(super) payload: Payload,

    /// Number of appending clients, each with its own connections, 1 to 256
    #[arg(long, value_name = "N", default_value = "1")]
    #[arg(value_parser = count_in::<usize>(1..=256))]
    pub(super) producers: usize,
    /// Append with this fencing token; a log given with --log then refuses appends without one
    #[arg(long, value_name = "TOKEN", conflicts_with = "floor")]
    pub(super) fence: Option<u64>,

    /// Busy-poll for replies to cut latency: adaptive, never, or always (for up to 1 ms after each
    /// append; uses up to a full core)
    #[arg(long, value_name = "WHEN", default_value = "adaptive", value_parser = crate::command::serve::parse_spin)]
    #[arg(conflicts_with_all = ["kafka", "floor"])]
    pub(super) spin: SpinMode,

    /// Number of subscribers, each following all of the logs, 0 to 256
    ///
    /// After the load, the run waits for their last records until none has arrived for --timeout
    /// (30s by default). A missing record counts with its age at that time.
    #[arg(long, value_name = "N", default_value = "0", conflicts_with_all = ["prepared", "floor"])]
    #[arg(value_parser = count_in::<usize>(0..=256))]
    pub(super) subscribers: usize,

    /// Number of concurrent readers, each reading one of the logs, 0 to 256
    #[arg(long, value_name = "N", default_value = "0")]
    #[arg(value_parser = count_in::<usize>(0..=256))]
    pub(super) readers: usize,

    /// Where readers begin: start (reread the whole log in a loop) or end (follow new records)
    #[arg(long, value_name = "WHERE", default_value = "end", requires = "readers")]
    #[arg(value_parser = parse_read_from)]
    pub(super) read_from: ReadFrom,

    /// Write response times to FILE as an HdrHistogram interval log, in nanoseconds
    #[arg(long, value_name = "FILE", conflicts_with_all = ["repeats", "sweep", "slo"])]
    pub(super) hdr_log: Option<PathBuf>,

    /// How long to measure
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_positive_duration)]
    pub(super) duration: Duration,

    /// Unmeasured load before the measurement
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = parse_duration)]
    pub(super) warmup: Duration,

    /// Logs to append to, round-robin; the records stay in them [default: a scratch log, deleted afterwards]
    #[arg(long, value_name = "LOG,..", value_delimiter = ',')]
    #[arg(value_parser = parse_log_name)]
    pub(super) log: Vec<String>,

    /// No effect: this is the default without --log
    #[arg(long = "scratch", id = "scratch", hide = true, conflicts_with_all = ["log", "floor"])]
    _scratch: bool,

    /// Append to N scratch logs
    #[arg(long, value_name = "N", conflicts_with_all = ["log", "floor"])]
    #[arg(value_parser = count_in::<usize>(1..=GROUP_COUNT_MAX as u64))]
    pub(super) logs: Option<usize>,

    /// Use the Kafka protocol, with these brokers of any cluster; the log T-N is partition N of topic T
    #[arg(long, value_name = "HOST:PORT,..", value_delimiter = ',', value_parser = address::parse_kafka)]
    #[arg(conflicts_with_all = ["fence", "floor"])]
    pub(super) kafka: Vec<String>,

    #[command(flatten)]
    pub(super) sasl: brokers::Sasl,

    /// Size at which a Kafka batch ends, up to 1MiB
    #[arg(long, value_name = "SIZE", default_value = "256KiB", requires = "kafka", value_parser = parse_batch_size)]
    pub(super) batch_size: usize,

    /// Send Kafka batches of N records, 1 to 65536, that are built before the run
    ///
    /// The generator then does no work per record. --rate and --concurrency still count records, and
    /// are rounded up to whole batches. Each batch is one latency sample, and readers time none.
    #[arg(long, value_name = "N", requires = "kafka", conflicts_with_all = ["batch_size", "slo"])]
    #[arg(value_parser = count_in::<usize>(1..=1 << 16))]
    pub(super) prepared: Option<usize>,

    /// Fill prepared batches with JSON-like text, which compresses, instead of random bytes
    #[arg(long, requires = "prepared")]
    pub(super) json_records: bool,

    /// Compress prepared batches: none, gzip, snappy, lz4 or zstd
    ///
    /// Readers do not decompress, so their bytes per second are compressed bytes.
    #[arg(long, value_name = "CODEC", default_value = "none", requires = "prepared")]
    pub(super) compression: Compression,

    /// Repeat the run N times, 1 to 100, and report median and range
    #[arg(long, value_name = "N", default_value = "1")]
    #[arg(value_parser = count_in::<usize>(1..=100))]
    pub(super) repeats: usize,

    /// Exit with 4 if a run is invalid
    #[arg(long, conflicts_with_all = ["sweep", "slo", "floor"])]
    pub(super) fail_if_invalid: bool,

    /// Measure at increasing rates and find the knee, where rate / p99 is greatest
    ///
    /// The step is xFACTOR or +STEP. Stops after two consecutive runs miss their rate.
    #[arg(long, value_name = "rate=FIRST..LAST:xFACTOR", value_parser = parse_ladder)]
    #[arg(conflicts_with_all = ["rate", "closed", "repeats"])]
    pub(crate) sweep: Option<Ladder>,

    /// Find the highest rate that meets a latency objective, such as p99=5ms
    ///
    /// Accepts p50, p90, p99, p99.9 and p99.99, and starts at --rate. Each run lasts until it has
    /// enough samples; rates that need over a minute are skipped. With --subscribers, delivery must
    /// meet the objective too.
    #[arg(long, value_name = "PERCENTILE=DURATION", value_parser = parse_objective)]
    #[arg(conflicts_with_all = ["sweep", "closed", "repeats"])]
    pub(super) slo: Option<Objective>,

    /// Measure this machine's latency floor instead of a cluster
    #[arg(long)]
    #[arg(conflicts_with_all = ["rate", "arrivals", "seed", "closed", "payload", "duration", "warmup", "log", "repeats", "sweep", "slo", "producers", "readers", "hdr_log"])]
    pub(super) floor: bool,

    /// Directory for --floor, on the disk to measure
    #[arg(long, value_name = "DIR", default_value = ".", requires = "floor")]
    pub(super) dir: PathBuf,
}

#[derive(Debug, clap::Subcommand)]
pub(super) enum Subcommand {
    Compare(compare::Args),
    Failover(failover::Args),
    Gossip(gossip::Args),
    Levers(levers::Args),
    Reads(reads::Args),
    Report(report::Args),
}

impl Args {
    /// Rejects flag combinations that clap cannot check.
    pub(super) fn check(&self) -> Result<(), Failure> {
        let is_short = |size: &usize| *size < STAMP_SIZE;
        if self.subscribers > 0 && self.payload.sizes(self.seed).iter().any(is_short) {
            let cause =
                format!("--subscribers cannot time records of less than {STAMP_SIZE} bytes");
            return Err(
                Failure::new(Exit::Usage, cause).fix("raise the smallest size in --payload")
            );
        }
        let mut seen = BTreeSet::new();
        if let Some(log) = self.log.iter().find(|it| self.subscribers > 0 && !seen.insert(*it)) {
            let cause =
                format!("--log names {log} twice, so --subscribers would miscount its records");
            return Err(Failure::new(Exit::Usage, cause).fix("name each log once"));
        }
        let cause = match self.arrivals {
            ArrivalPattern::Poisson if self.closed => {
                "--arrivals poisson cannot be used with --closed"
            }
            ArrivalPattern::Bursts(size) if self.closed && size > self.concurrency as u64 => {
                "the burst size exceeds --concurrency"
            }
            _ => return Ok(()),
        };
        let fix = "use --arrivals bursts:N with N up to --concurrency, or omit --closed";
        Err(Failure::new(Exit::Usage, cause).fix(fix))
    }

    /// Whether the clients poll for replies. The generator then needs no more than its default.
    pub(super) fn polls(&self) -> bool {
        self.spin == SpinMode::Always
    }

    /// A closed loop ignores `rate_per_s`.
    pub(crate) fn plan(&self, rate_per_s: u64, global: &Global) -> Plan {
        let batch = self.prepared.unwrap_or(1);
        Plan {
            mode: match self.closed {
                true => Mode::Closed {
                    concurrency: self.concurrency.next_multiple_of(batch),
                    burst_size: match self.arrivals {
                        ArrivalPattern::Bursts(size) => size as usize,
                        ArrivalPattern::Even | ArrivalPattern::Poisson => 1,
                    },
                },
                false => Mode::Open {
                    rate_per_s: rate_per_s.next_multiple_of(batch as u64),
                    arrivals: match self.arrivals {
                        ArrivalPattern::Even => Arrivals::Even,
                        ArrivalPattern::Poisson => Arrivals::Poisson { seed: self.seed },
                        ArrivalPattern::Bursts(size) => Arrivals::Bursts { size },
                    },
                },
            },
            payload: self.payload.clone(),
            seed: self.seed,
            warmup: self.warmup.min(DURATION_MAX),
            duration: self.duration.min(DURATION_MAX),
            drain: global.append_timeout() + GRACE,
            log_count: self.log.len(),
            producer_count: self.producers,
            spin: if self.polls() { <_>::default() } else { self.spin },
        }
    }
}
