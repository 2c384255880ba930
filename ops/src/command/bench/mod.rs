//! `bench`: turns flags into a load for `ringwood-bench`, and prints the report. The client and the
//! load generator share this thread.

mod args;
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
pub(super) mod scratch;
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
use ringwood_bench::objective::{Objective, Search};
use ringwood_bench::readers::{Group, Readers};
use ringwood_bench::repeats::Repeats;
use ringwood_bench::report::Report;
use ringwood_bench::schedule::Window;
use ringwood_bench::sweep::{Ladder, Sweep};
use ringwood_bench::workload::Plan;
use ringwood_net::client::NotCommittedReason;
use ringwood_net::clock;
use ringwood_net::disk::DiskError;
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::Global;
use ringwood_ops::cli::output::{self, Output};
use ringwood_ops::cli::signals::Stop;
use ringwood_ops::cli::units::parse_duration;
use ringwood_ops::cli::{refusal, signals};
use ringwood_ops::remote::connect;
use serde::Serialize;

pub(crate) use self::args::Args;
use self::args::Subcommand;
use self::target::{Connection, Target};

pub(super) const DURATION_MAX: Duration = Duration::from_secs(86_400);

/// How long a step of a search may take, unless --duration is longer.
const STEP_DURATION_MAX: Duration = Duration::from_secs(60);

/// A run does not wait longer for a leader, to time the round trip.
const ROUND_TRIP_TIMEOUT: Duration = Duration::from_secs(2);

/// Added to the append timeout when waiting for the last outcomes.
pub(super) const GRACE: Duration = Duration::from_secs(5);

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
    let listen = || Stop::listen().inspect(|_| exits_at_once.store(false, Ordering::SeqCst));
    if args.log.is_empty() {
        args.log = scratch::names(args.logs.unwrap_or(1));
        return scratch::run(connection, &args, global, environment, listen()?).await;
    }
    let target = Target::open(connection, &args, global).await?;
    Bench::new(target, &args, global, environment).run(&mut listen()?).await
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
            Some(cause) => Err(Failure::new(Exit::Unhealthy, format!("a run is invalid: {cause}"))
                .fix("lower the rate, or give the load generator more CPU")),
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
            Some(path) => {
                Some((path, File::create(path).map_err(|error| log_failure(path, &error))?))
            }
            None => None,
        };
        let round_trip = tokio::select! {
            round_trip = self.target.round_trip(&self.args.log[0]) => round_trip,
            () = self.sleep(ROUND_TRIP_TIMEOUT) => None,
        };
        let readers = Group::Readers(self.args.readers, self.args.read_from);
        let readers = self.start(readers).await?;
        let subscribers = self.start(Group::Subscribers(self.args.subscribers)).await?;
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
        let ledgers = readers.iter().chain(&subscribers).filter_map(Readers::ledger);
        let ledgers = Vec::from_iter(ledgers);
        let batch = self.args.prepared.unwrap_or(1) as u64;
        let progress = progress::show(plan, &self.control, batch);
        let run = self.target.run(plan, &ledgers, &self.control);
        let (measured, (before, epochs)) = tokio::try_join!(run, warm).map_err(timer_failure)?;
        drop(progress);
        let hiccups = meter.end();
        let (readers, subscribers) = tokio::join!(self.finish(readers), self.finish(subscribers));
        if measured.window.duration().is_zero() {
            return Err(Failure::new(Exit::Interrupted, "interrupted during the warm-up"));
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
        Some(readers?.finish(self.global.append_timeout(), &self.control).await)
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

#[expect(clippy::needless_pass_by_value, reason = "map_err passes the error by value")]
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
        // The usual fix names `--buffered-io`, which `bench` does not have.
        FloorError::Disk(DiskError::Volatile { .. } | DiskError::NotDirect { .. }) => {
            Failure::new(Exit::Refused, error).fix("use a directory on ext4 or xfs")
        }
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
