//! `bench`: turns flags into a load for `ringwood-bench`, and prints the report. The client and the
//! load generator share this thread.

mod brokers;
mod compare;
mod failover;
mod frozen_disk;
mod gossip;
mod levers;
pub(super) mod parse;
mod progress;
mod reads;
mod report;
mod scratch;
mod target;

use std::fmt::Display;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};

use ringwood_bench::annotated::Annotated;
use ringwood_bench::causes::Causes;
use ringwood_bench::control::Control;
use ringwood_bench::delivery::Received;
use ringwood_bench::environment::{Environment, command_line};
use ringwood_bench::floor::{self, FloorError, FloorOptions};
use ringwood_bench::floor_report::FloorReport;
use ringwood_bench::hiccups::Meter;
use ringwood_bench::intervals::Intervals;
use ringwood_bench::kafka::Compression;
use ringwood_bench::objective::{Objective, Search};
use ringwood_bench::payload::Payload;
use ringwood_bench::readers::{Group, ReadFrom, Readers};
use ringwood_bench::repeats::Repeats;
use ringwood_bench::report::Report;
use ringwood_bench::schedule::{Arrivals, RATE_MAX, Window};
use ringwood_bench::stamp::STAMP_SIZE;
use ringwood_bench::sweep::{Ladder, Sweep};
use ringwood_bench::workload::{Mode, Plan};
use ringwood_core::limits::GROUP_COUNT_MAX;
use ringwood_net::client::NotCommittedReason;
use ringwood_net::clock;
use ringwood_net::ring::SpinMode;
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::{Global, parse_log_name};
use ringwood_ops::cli::output::{self, Output};
use ringwood_ops::cli::signals::Stop;
use ringwood_ops::cli::units::{count_in, parse_duration};
use ringwood_ops::cli::{address, refusal, signals};
use ringwood_ops::remote::connect;
use serde::Serialize;

use self::target::{Connection, Target, parse_batch_size};
use crate::command::bench::parse::{
    ArrivalPattern, parse_arrivals, parse_ladder, parse_objective, parse_payload, parse_read_from,
};

/// Higher concurrency only lengthens queues.
const CONCURRENCY_MAX: u64 = 1 << 20;

pub(super) const DURATION_MAX: Duration = Duration::from_secs(86_400);

/// How long a step of a search may take, unless --duration is longer.
const STEP_DURATION_MAX: Duration = Duration::from_secs(60);

/// A run does not wait longer for a leader, to time the round trip.
const ROUND_TRIP_TIMEOUT: Duration = Duration::from_secs(2);

/// Added to the append timeout when waiting for the last outcomes.
pub(super) const GRACE: Duration = Duration::from_secs(5);

/// Measure append latency and throughput
///
/// The default is an open loop: appends follow a fixed schedule, and latency counts from the
/// scheduled time, which avoids coordinated omission. --closed keeps a fixed number of appends in
/// flight instead, which understates stalls. The records stay in the log, unless it is a
/// scratch log. Ctrl-C ends the run, and prints and saves what it has measured.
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
  ringwood bench --scratch --rate 50k
  ringwood bench --closed --concurrency 1
  ringwood bench --closed --concurrency 1024 --payload 1KiB -o json | jq .acked_per_s
  ringwood bench --closed --concurrency 1024 --arrivals bursts:64
  ringwood bench --rate 20000 --arrivals poisson --seed 7 --repeats 5
  ringwood bench --sweep rate=10k..1M:x1.5 --duration 5s
  ringwood bench --payload 64..4KiB:lognormal --producers 4 --hdr-log run.hlog
  ringwood bench --scratch --logs 100 --payload 1KiB --subscribers 4
  ringwood bench --rate 2000 --readers 1 --read-from start
  ringwood bench --kafka 127.0.0.1:9092 --logs 6 --closed --concurrency 4096 --readers 6
  ringwood bench --kafka 127.0.0.1:9092 --rate 2000000 --prepared 1000 --json-records --compression zstd
  ringwood bench --kafka kafka-1:9093 --tls-ca ca.crt --sasl scram-sha-512 --sasl-user alice
  ringwood bench --slo p99=5ms --rate 20000
  ringwood bench --floor --dir /var/lib/ringwood"
)]
pub(crate) struct Args {
    #[command(subcommand)]
    subcommand: Option<Subcommand>,

    /// Appends per second, 1 to 100000000
    #[arg(long, value_name = "N", default_value = "10000")]
    #[arg(value_parser = count_in::<u64>(1..=RATE_MAX))]
    pub(super) rate: u64,

    /// Arrival pattern: even, poisson (not with --closed), or bursts:N with N from 1 to 1048576
    #[arg(long, value_name = "HOW", default_value = "even", value_parser = parse_arrivals)]
    arrivals: ArrivalPattern,

    /// Random seed; the same seed gives the same schedule and record sizes
    #[arg(long, value_name = "N", default_value = "1")]
    seed: u64,

    /// Closed loop: keep --concurrency appends in flight instead of following a schedule
    #[arg(long, conflicts_with = "rate")]
    closed: bool,

    /// Appends to keep in flight, 1 to 1048576
    #[arg(long, value_name = "N", default_value = "1", requires = "closed")]
    #[arg(value_parser = count_in::<usize>(1..=CONCURRENCY_MAX))]
    concurrency: usize,

    /// Record size, 0 to 1MiB, or a distribution: 64..4KiB, 64..4KiB:lognormal, 64=9,4KiB=1
    /// (weights)
    #[arg(long, value_name = "SIZE", default_value = "256", value_parser = parse_payload)]
    payload: Payload,

    /// Number of appending clients, each with its own connections, 1 to 256
    #[arg(long, value_name = "N", default_value = "1")]
    #[arg(value_parser = count_in::<usize>(1..=256))]
    producers: usize,
    /// Append with this fencing token; a log given with --log then refuses appends without one
    #[arg(long, value_name = "TOKEN", conflicts_with = "floor")]
    fence: Option<u64>,

    /// Busy-poll for replies to cut latency: adaptive, never, or always (for up to 1 ms after each
    /// append; uses up to a full core)
    #[arg(long, value_name = "WHEN", default_value = "adaptive", value_parser = super::serve::parse_spin)]
    #[arg(conflicts_with_all = ["kafka", "floor"])]
    spin: SpinMode,

    /// Number of subscribers, each following all of the logs, 0 to 256
    ///
    /// After the load, the run waits for their last records until none has arrived for --timeout
    /// (30s by default). A missing record counts with its age at that time.
    #[arg(long, value_name = "N", default_value = "0", conflicts_with_all = ["prepared", "floor"])]
    #[arg(value_parser = count_in::<usize>(0..=256))]
    subscribers: usize,

    /// Number of concurrent readers, each reading one of the logs, 0 to 256
    #[arg(long, value_name = "N", default_value = "0")]
    #[arg(value_parser = count_in::<usize>(0..=256))]
    readers: usize,

    /// Where readers begin: start (reread the whole log in a loop) or end (follow new records)
    #[arg(
        long,
        value_name = "WHERE",
        default_value = "end",
        requires = "readers"
    )]
    #[arg(value_parser = parse_read_from)]
    read_from: ReadFrom,

    /// Write response times to FILE as an HdrHistogram interval log, in nanoseconds
    #[arg(long, value_name = "FILE", conflicts_with_all = ["repeats", "sweep", "slo"])]
    hdr_log: Option<PathBuf>,

    /// How long to measure
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_positive_duration)]
    duration: Duration,

    /// Unmeasured load before the measurement
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = parse_duration)]
    warmup: Duration,

    /// Logs to append to, round-robin [default: log-0, unless an application may use it]
    #[arg(long, value_name = "LOG,..", value_delimiter = ',')]
    #[arg(value_parser = parse_log_name)]
    log: Vec<String>,

    /// Append to a new log, or to --logs N new ones, and delete them afterwards
    ///
    /// Without --log, this is the default with --fence, and wherever log-0 could be an application's.
    #[arg(long, conflicts_with_all = ["log", "floor"])]
    scratch: bool,

    /// Append to N logs, log-0 to log-(N-1); missing ones are created
    #[arg(long, value_name = "N", conflicts_with_all = ["log", "floor"])]
    #[arg(value_parser = count_in::<usize>(1..=GROUP_COUNT_MAX as u64))]
    logs: Option<usize>,

    /// Use the Kafka protocol, with these brokers of any cluster; the log T-N is partition N of topic T
    #[arg(long, value_name = "HOST:PORT,..", value_delimiter = ',', value_parser = address::parse_kafka)]
    #[arg(conflicts_with_all = ["fence", "floor"])]
    kafka: Vec<String>,

    #[command(flatten)]
    sasl: brokers::Sasl,

    /// Size at which a Kafka batch ends, up to 1MiB
    #[arg(long, value_name = "SIZE", default_value = "256KiB", requires = "kafka", value_parser = parse_batch_size)]
    batch_size: usize,

    /// Send Kafka batches of N records, 1 to 65536, that are built before the run
    ///
    /// The generator then does no work per record. --rate and --concurrency still count records, and
    /// are rounded up to whole batches. Each batch is one latency sample, and readers time none.
    #[arg(long, value_name = "N", requires = "kafka", conflicts_with_all = ["batch_size", "slo"])]
    #[arg(value_parser = count_in::<usize>(1..=1 << 16))]
    prepared: Option<usize>,

    /// Fill prepared batches with JSON-like text, which compresses, instead of random bytes
    #[arg(long, requires = "prepared")]
    json_records: bool,

    /// Compress prepared batches: none, gzip, snappy, lz4 or zstd
    ///
    /// Readers do not decompress, so their bytes per second are compressed bytes.
    #[arg(
        long,
        value_name = "CODEC",
        default_value = "none",
        requires = "prepared"
    )]
    compression: Compression,

    /// Repeat the run N times, 1 to 100, and report median and range
    #[arg(long, value_name = "N", default_value = "1")]
    #[arg(value_parser = count_in::<usize>(1..=100))]
    repeats: usize,

    /// Exit with 4 if a run is invalid
    #[arg(long, conflicts_with_all = ["sweep", "slo", "floor"])]
    fail_if_invalid: bool,

    /// Measure at increasing rates and find the knee, where rate / p99 is greatest
    ///
    /// The step is xFACTOR or +STEP. Stops after two consecutive runs miss their rate.
    #[arg(long, value_name = "rate=FIRST..LAST:xFACTOR", value_parser = parse_ladder)]
    #[arg(conflicts_with_all = ["rate", "closed", "repeats"])]
    pub(super) sweep: Option<Ladder>,

    /// Find the highest rate that meets a latency objective, such as p99=5ms
    ///
    /// Accepts p50, p90, p99, p99.9 and p99.99, and starts at --rate. Each run lasts until it has
    /// enough samples; rates that need over a minute are skipped. With --subscribers, delivery must
    /// meet the objective too.
    #[arg(long, value_name = "PERCENTILE=DURATION", value_parser = parse_objective)]
    #[arg(conflicts_with_all = ["sweep", "closed", "repeats"])]
    slo: Option<Objective>,

    /// Measure this machine's latency floor instead of a cluster
    #[arg(long)]
    #[arg(conflicts_with_all = ["rate", "arrivals", "seed", "closed", "payload", "duration", "warmup", "log", "repeats", "sweep", "slo", "producers", "readers", "hdr_log"])]
    floor: bool,

    /// Directory for --floor, on the disk to measure
    #[arg(long, value_name = "DIR", default_value = ".", requires = "floor")]
    dir: PathBuf,
}

#[derive(Debug, clap::Subcommand)]
enum Subcommand {
    Compare(compare::Args),
    Failover(failover::Args),
    Gossip(gossip::Args),
    Levers(levers::Args),
    Reads(reads::Args),
    Report(report::Args),
}

impl Args {
    /// Rejects flag combinations that clap cannot check.
    fn check(&self) -> Result<(), Failure> {
        let is_short = |size: &usize| *size < STAMP_SIZE;
        if self.subscribers > 0 && self.payload.sizes(self.seed).iter().any(is_short) {
            let cause =
                format!("--subscribers cannot time records of less than {STAMP_SIZE} bytes");
            return Err(
                Failure::new(Exit::Usage, cause).fix("raise the smallest size in --payload")
            );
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
    fn polls(&self) -> bool {
        self.spin == SpinMode::Always
    }

    /// A closed loop ignores `rate_per_s`.
    pub(super) fn plan(&self, rate_per_s: u64, global: &Global) -> Plan {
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
            spin: if self.polls() {
                <_>::default()
            } else {
                self.spin
            },
        }
    }
}

pub(crate) async fn run(mut args: Args, global: &Global) -> Result<Exit, Failure> {
    match args.subcommand.take() {
        Some(Subcommand::Compare(args)) => return compare::run(&args, global),
        Some(Subcommand::Failover(args)) => return failover::run(&args, global).await,
        Some(Subcommand::Gossip(args)) => return gossip::run(&args, global),
        Some(Subcommand::Levers(args)) => return levers::run(&args, global).await,
        Some(Subcommand::Reads(args)) => return reads::run(&args, global).await,
        Some(Subcommand::Report(args)) => return report::run(args, global).await,
        None => {}
    }
    args.check()?;
    let exits_at_once = signals::exit_on_interrupt_while()?;
    // Read the load average before adding to it.
    let environment = Environment::look();
    if args.floor {
        return run_floor(args.dir, global.output, environment);
    }
    let connection = match &args.kafka[..] {
        [] => Connection::Native(connect::open_for_load(global, args.polls()).await?),
        kafka => {
            target::partitions(&args.log)?;
            Connection::Kafka(brokers::open(kafka, &args.sasl, global).await?)
        }
    };
    if args.log.is_empty() {
        scratch::choose_logs(&connection, &mut args).await?;
    }
    let listen = || Stop::listen().inspect(|_| exits_at_once.store(false, Ordering::SeqCst));
    if args.scratch {
        return scratch::run(connection, &args, global, environment, listen()?).await;
    }
    let target = Target::open(connection, &args, global).await?;
    Bench::new(target, &args, global, environment)
        .run(&mut listen()?)
        .await
}

/// A target cluster and the benchmark settings.
pub(super) struct Bench<'a> {
    target: Target,
    control: Control,
    pub(super) environment: Environment,
    /// The command that reproduces the measurement.
    pub(super) command: String,
    pub(super) args: &'a Args,
    pub(super) global: &'a Global,
}

impl<'a> Bench<'a> {
    fn new(target: Target, args: &'a Args, global: &'a Global, environment: Environment) -> Self {
        Self {
            target,
            control: Control::default(),
            environment,
            command: command_line(),
            args,
            global,
        }
    }

    /// After a signal, it prints what it has measured.
    async fn run(&self, stop: &mut Stop) -> Result<Exit, Failure> {
        let mut work = pin!(async {
            match (&self.args.sweep, self.args.slo) {
                (Some(ladder), _) => self.sweep(ladder).await,
                (None, Some(objective)) => self.search(objective).await,
                (None, None) => self.repeat().await,
            }
        });
        let result = tokio::select! {
            result = &mut work => result,
            _ = stop.requested() => {
                self.control.stop();
                work.await.err().into_iter().for_each(output::message);
                return Ok(Exit::Interrupted);
            }
        };
        match result {
            Err(failure) => Err(self.target.explain(failure, self.args).await),
            result => result,
        }
    }

    /// Adds a run to a series, and returns whether to go on. An interrupted run is not comparable with
    /// the others, so it counts only if there are none.
    async fn add_run(
        &self,
        plan: &Plan,
        runs: &mut Annotated<Vec<Report>>,
    ) -> Result<bool, Failure> {
        match self.measure(plan).await {
            _ if self.control.is_stopped() && !runs.document.is_empty() => {
                output::message(format!("interrupted after {} runs", runs.document.len()));
            }
            run => runs.push(run?),
        }
        Ok(!self.control.is_stopped())
    }

    async fn repeat(&self) -> Result<Exit, Failure> {
        let plan = self.args.plan(self.args.rate, self.global);
        let mut runs = Annotated::new(Vec::new());
        while runs.document.len() < self.args.repeats && self.add_run(&plan, &mut runs).await? {}
        let exit = acked(&runs.document);
        let invalid = runs.document.iter().find_map(|run| run.invalid.clone());
        match self.args.repeats {
            1 => self.print(&runs.map(|mut runs| runs.remove(0)))?,
            _ => self.print(&runs.map(Repeats::new))?,
        }
        match invalid.filter(|_| self.args.fail_if_invalid && exit.is_ok()) {
            Some(cause) => Err(
                Failure::new(Exit::Unhealthy, format!("a run is invalid: {cause}"))
                    .fix("lower the rate, or give the load generator more CPU"),
            ),
            None => exit,
        }
    }

    async fn sweep(&self, ladder: &Ladder) -> Result<Exit, Failure> {
        let sweep = self.run_sweep(ladder).await?;
        self.print(&sweep)?;
        acked(&sweep.document.runs)
    }

    pub(super) async fn run_sweep(&self, ladder: &Ladder) -> Result<Annotated<Sweep>, Failure> {
        let mut runs = Annotated::new(Vec::new());
        while let Some(rate) = ladder.next(&runs.document) {
            output::message(format!("at {rate}/s"));
            let plan = self.args.plan(rate, self.global);
            if !self.add_run(&plan, &mut runs).await? {
                break;
            }
        }
        Ok(runs.map(Sweep::new))
    }

    async fn search(&self, objective: Objective) -> Result<Exit, Failure> {
        let longest = self.args.duration.max(STEP_DURATION_MAX);
        let mut search = Search::new(self.args.rate, objective.rate_min(longest));
        let mut runs = Annotated::new(Vec::new());
        while let Some(rate) = search.next() {
            output::message(format!("at {rate}/s"));
            let mut plan = self.args.plan(rate, self.global);
            plan.duration = plan.duration.max(objective.duration_min(rate));
            let run = self.measure(&plan).await;
            if self.control.is_stopped() {
                output::message("interrupted, so the search is incomplete");
                match runs.document.is_empty() {
                    true => self.print(&run?)?,
                    false => self.print(&objective.report(search, runs))?,
                }
                return Ok(Exit::Interrupted);
            }
            let run = run?;
            // If nothing is acknowledged, a lower rate will not help.
            if run.document.acked == 0 {
                self.print(&run)?;
                return Err(nothing_acked(&run.document));
            }
            search.learn(rate, objective.missed_by_annotated(&run).is_none());
            runs.push(run);
        }
        let report = objective.report(search, runs);
        self.print(&report)?;
        match search.held() {
            Some(_) => Ok(Exit::Ok),
            None => Err(Failure::new(Exit::Unhealthy, report.document.verdict())
                .fix("run 'ringwood bench --floor' to see this machine's lowest possible latency")),
        }
    }

    pub(super) async fn measure(&self, plan: &Plan) -> Result<Annotated<Report>, Failure> {
        // Create the file first, so that a bad path fails before the run.
        let log = match &self.args.hdr_log {
            Some(path) => Some((
                path,
                File::create(path).map_err(|error| log_failure(path, &error))?,
            )),
            None => None,
        };
        let round_trip = tokio::select! {
            round_trip = self.target.round_trip(&self.args.log[0]) => round_trip,
            () = self.sleep(ROUND_TRIP_TIMEOUT) => None,
        };
        let readers = Group::Readers(self.args.readers, self.args.read_from);
        let readers = self.start(readers).await?;
        let subscribers = self
            .start(Group::Subscribers(self.args.subscribers))
            .await?;
        let window = Window::new(clock::now(), plan.warmup, plan.duration);
        if let Some(readers) = &readers {
            readers.count_in(window);
        }
        let meter = Meter::start(window).map_err(timer_failure)?;
        let started = SystemTime::now();
        let warm = async {
            self.sleep(plan.warmup).await;
            let before = (self.target.snapshot().await, self.target.epochs().await);
            // At a low rate, the last append comes well before the end of the readers' window.
            let rest = window.until.since(clock::now());
            self.sleep(Duration::from_nanos(rest.0)).await;
            Ok(before)
        };
        let ledgers = readers
            .iter()
            .chain(&subscribers)
            .filter_map(Readers::ledger);
        let ledgers = Vec::from_iter(ledgers);
        let batch = self.args.prepared.unwrap_or(1) as u64;
        let progress = progress::show(plan, &self.control, batch);
        let run = self.target.run(plan, &ledgers, &self.control);
        let (measured, (before, epochs)) = tokio::try_join!(run, warm).map_err(timer_failure)?;
        drop(progress);
        let hiccups = meter.end();
        let (readers, subscribers) = tokio::join!(self.finish(readers), self.finish(subscribers));
        if measured.window.duration().is_zero() {
            return Err(Failure::new(
                Exit::Interrupted,
                "interrupted during the warm-up",
            ));
        }
        if let Some((path, file)) = log {
            let intervals = &measured.tally.intervals;
            let written = write_log(file, intervals, started + plan.warmup);
            written.map_err(|error| log_failure(path, &error))?;
        }
        let after = self.target.snapshot().await;
        let causes = Causes::new(&before, &after, Some(&measured.tally), round_trip);
        let breakdown = Causes::breakdown(causes.as_ref(), &before, &after, Some(&measured.tally));
        let environment = self.environment.clone();
        let logs = &self.args.log;
        let report = Report::new(plan, logs, &measured, self.command.clone(), environment)
            .with_breakdown(breakdown);
        let mut report = Annotated::new(report);
        match &self.target {
            Target::Native(..) => report.causes.push(causes),
            Target::Kafka(target) => target.complete(&mut report.document, epochs).await,
        }
        let (readers, subscribers) = (readers.as_ref(), subscribers.as_ref());
        report.add_latencies(&measured.tally, readers, subscribers, Some(hiccups));
        Ok(report)
    }

    async fn start(&self, group: Group) -> Result<Option<Readers>, Failure> {
        tokio::select! {
            readers = self.target.start_readers(group, self.args, self.global) => readers,
            () = self.control.stopped() => Ok(None),
        }
    }

    async fn finish(&self, readers: Option<Readers>) -> Option<Received> {
        Some(
            readers?
                .finish(self.global.append_timeout(), &self.control)
                .await,
        )
    }

    async fn sleep(&self, span: Duration) {
        let _ = tokio::time::timeout(span, self.control.stopped()).await;
    }

    fn print(&self, report: &(impl Serialize + Display)) -> Result<(), Failure> {
        print(self.global.output, report)
    }
}

pub(super) fn print(output: Output, report: &(impl Serialize + Display)) -> Result<(), Failure> {
    // A closed pipe does not change the exit code.
    let _ = match output {
        Output::Json => output::print_json(report)?,
        Output::Table => output::print(&format!("{report}\n"))?,
    };
    Ok(())
}

#[expect(
    clippy::needless_pass_by_value,
    reason = "map_err passes the error by value"
)]
pub(super) fn timer_failure(error: io::Error) -> Failure {
    let cause = format!("the load generator's timer failed: {error}");
    Failure::new(Exit::Internal, cause)
}

/// Fails if any run had no acknowledged append.
fn acked(runs: &[Report]) -> Result<Exit, Failure> {
    match runs.iter().find(|run| run.acked == 0) {
        Some(none) => Err(nothing_acked(none)),
        None => Ok(Exit::Ok),
    }
}

fn run_floor(dir: PathBuf, output: Output, environment: Environment) -> Result<Exit, Failure> {
    let options = FloorOptions::new(dir);
    let floor = floor::measure(&options).map_err(floor_failure)?;
    let report = FloorReport::new(&floor, &options, command_line(), environment);
    print(output, &report)?;
    Ok(Exit::Ok)
}

fn nothing_acked(report: &Report) -> Failure {
    let count = |name: &str| report.errors_by.get(name).copied().unwrap_or(0);
    let exit = if count("unknown") > 0 {
        Exit::Unknown
    } else if count(NotCommittedReason::NotLeader.word()) > 0 {
        Exit::NoLeader
    } else {
        Exit::Refused
    };
    Failure::new(exit, "no append was acknowledged")
        .fix("run 'ringwood status' to check that a majority of nodes is up")
}

pub(crate) fn floor_failure(error: FloorError) -> Failure {
    match error {
        FloorError::Disk(error) => refusal::of_disk(&error),
        FloorError::NoDirectory(_) => {
            Failure::new(Exit::Refused, error).fix("set --dir to an existing directory")
        }
        FloorError::Ring(error) => Failure::new(Exit::Refused, error),
        FloorError::Io { .. } | FloorError::Silent { .. } => Failure::new(Exit::Internal, error),
    }
}

fn log_failure(path: &Path, error: &io::Error) -> Failure {
    Failure::new(Exit::Refused, format!("{}: {error}", path.display()))
        .fix("set --hdr-log to a writable path")
}

fn write_log(file: File, intervals: &Intervals, started: SystemTime) -> io::Result<()> {
    let mut out = BufWriter::new(file);
    let comment = format!("response of '{}', nanoseconds", command_line());
    intervals.write(&mut out, started, &comment)?;
    out.flush()
}

pub(super) fn parse_positive_duration(text: &str) -> Result<Duration, String> {
    match parse_duration(text)? {
        Duration::ZERO => Err("the duration must be greater than zero".into()),
        duration => Ok(duration),
    }
}
