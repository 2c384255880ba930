//! `check perf`: compares the nodes' stage timings before and after a short load.

mod findings;

use std::slice;
use std::time::Duration;

use ringwood_bench::breakdown::{Breakdown, StageSpan};
use ringwood_bench::causes::{self, Causes, Snapshot, Split};
use ringwood_bench::environment::{Environment, command_line};
use ringwood_bench::histogram::Share;
use ringwood_bench::objective::Objective;
use ringwood_bench::payload::Payload;
use ringwood_bench::report::Report as Run;
use ringwood_bench::schedule::Arrivals;
use ringwood_bench::target::ClusterTarget;
use ringwood_bench::workload::{Measured, Mode, Plan};
use ringwood_core::frame::code::Stage;
use ringwood_core::id::Nanos;
use ringwood_net::client::admin::{Change, LogOptions};
use ringwood_net::client::{Client, FetchError, NodeReport, ReadMode};
use ringwood_net::ring::SpinMode;
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::finding::{self, Finding, State};
use ringwood_ops::cli::flags::{Global, parse_log_name};
use ringwood_ops::cli::output;
use ringwood_ops::cli::signals::Stop;
use ringwood_ops::cli::units::{count_in, show_duration};
use ringwood_ops::remote::connect;
use serde::Serialize;

use crate::command::bench;
use crate::command::bench::parse::parse_objective;
use crate::command::bench::scratch;
use crate::command::unasked::{Unasked, print_steps};
use findings::Disk;

const RECORD_SIZE: usize = 256;

/// A shorter load would mostly measure warm-up.
const APPEND_MIN: Duration = Duration::from_secs(2);

/// How long existing traffic is observed, if the log of `--log` cannot take test records.
const WATCH: Duration = Duration::from_secs(5);

/// Check a running cluster
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    subcommand: Subcommand,
}

#[derive(Debug, clap::Subcommand)]
enum Subcommand {
    Perf(Perf),
}

/// Measure append latency and find the bottleneck
///
/// Appends 256 B test records until there are enough samples for p99 (11 s by default), then splits
/// the latency into disk, network and CPU time: for all appends (bottleneck), and for the slowest
/// 1 % (slowest). Each problem is listed with a cause and a fix.
///
/// Test records go to a scratch log, which is deleted afterwards. With --log, they stay in that log,
/// unless it was empty.
///
/// Exits with 4 if --slo is not met or a log has no leader.
#[derive(Debug, clap::Args)]
#[command(
    verbatim_doc_comment,
    after_help = "\
Examples:
  ringwood check perf
  ringwood check perf --slo p99=5ms --log probes
  ringwood check perf -o json | jq -r '.findings[] | select(.check == \"bottleneck\") | .finding'"
)]
struct Perf {
    /// Latency objective, such as p99=5ms
    ///
    /// Accepts p50, p90, p99, p99.9 and p99.99. At the default rate, p99.9 takes 110 s and p99.99
    /// takes 18 minutes.
    #[arg(long, value_name = "PERCENTILE=DURATION", value_parser = parse_objective)]
    slo: Option<Objective>,

    /// Existing log for the test records [default: a scratch log]
    #[arg(long, value_parser = parse_log_name)]
    log: Option<String>,

    /// Appends per second, 1 to 100000
    #[arg(long, value_name = "N", default_value = "1000")]
    #[arg(value_parser = count_in::<u64>(1..=100_000))]
    rate: u64,

    #[command(flatten)]
    flags: Unasked,
}

/// The document of `check perf -o json`. Fields are only ever added.
#[derive(Debug, Serialize)]
struct Report {
    schema: &'static str,
    /// The worst of all findings: "ok", "warn" or "bad".
    state: State,
    findings: Vec<Finding>,
    /// Latency by stage; null if too few appends were timed.
    breakdown: Option<Breakdown>,
    /// Latency by cause and node; null in the same case.
    causes: Option<Causes>,
    /// The test load; null if nothing was appended.
    run: Option<Run>,
}

pub(crate) async fn run(args: Args, global: &Global) -> Result<Exit, Failure> {
    let Subcommand::Perf(args) = args.subcommand;
    let environment = Environment::look();
    let client = connect::open(global).await?;
    let Some(log) = &args.log else {
        return run_on_scratch_log(&client, &args, global, environment).await;
    };
    let test_log = TestLog::open(&client, log, &args).await?;
    if args.flags.dry_run {
        let step = test_log.map(|it| format!("append test records to {}", it.log));
        return print_steps(global, step.as_slice());
    }
    let mut stop = Stop::listen()?;
    let report = tokio::select! {
        report = check(&client, test_log.as_ref(), &args, global, environment) => report?,
        _ = stop.requested() => {
            if test_log.as_ref().is_some_and(|it| it.is_trimmed) {
                output::message(format!(
                    "the test records remain in {log}\n  \
                     fix: delete them with 'ringwood log trim {log} --before END', taking END \
                     from 'ringwood status'"
                ));
            }
            return Ok(Exit::Interrupted);
        }
    };
    finding::conclude(&report, &report.findings, global.output)
}

async fn run_on_scratch_log(
    client: &Client,
    args: &Perf,
    global: &Global,
    environment: Environment,
) -> Result<Exit, Failure> {
    let logs = scratch::names(1);
    if args.flags.dry_run {
        let change = Change::CreateLogs(logs, LogOptions::default());
        client.plan(&change).await.map_err(connect::catalog_failure)?;
        return print_steps(
            global,
            &["append test records to a scratch log, and delete it".into()],
        );
    }
    let mut stop = Stop::listen()?;
    let test_log = TestLog { log: logs[0].clone(), end: 0, is_trimmed: false };
    let measure = async {
        scratch::await_leaders(client, &logs).await?;
        output::message(format!("appending {}", load_text(args)));
        check(client, Some(&test_log), args, global, environment).await
    };
    let work = async {
        tokio::select! {
            report = measure => {
                let report = report?;
                finding::conclude(&report, &report.findings, global.output)
            }
            _ = stop.requested() => Ok(Exit::Interrupted),
        }
    };
    scratch::with_logs(client, &logs, work).await
}

/// Without a test log, it observes the existing traffic.
async fn check(
    client: &Client,
    test_log: Option<&TestLog>,
    args: &Perf,
    global: &Global,
    environment: Environment,
) -> Result<Report, Failure> {
    let first_log = client.cluster().logs.first().map(|it| it.name.clone());
    let log = test_log.map(|it| it.log.clone()).or(first_log);
    let client_rtt = causes::round_trip(client, &log.unwrap_or_default()).await;
    let before = Snapshot::take(client).await;
    let load = match test_log {
        Some(test_log) => Some(test_log.append(client, args, global).await?),
        None => {
            tokio::time::sleep(WATCH).await;
            None
        }
    };
    let after = Snapshot::take(client).await;
    let tally = load.as_ref().map(|(_, measured)| &measured.tally);
    let causes = Causes::new(&before, &after, tally, client_rtt);
    let breakdown = Causes::breakdown(causes.as_ref(), &before, &after, tally);
    let disks = after.statuses.iter().filter_map(|node| disk(&before.statuses, node));
    let disks: Vec<Disk> = disks.collect();
    let run = match (test_log, load) {
        (Some(test_log), Some((plan, measured))) => {
            test_log.clear(client, &measured).await;
            let logs = slice::from_ref(&test_log.log);
            let run = Run::new(&plan, logs, &measured, command_line(), environment);
            Some(run)
        }
        _ => None,
    };
    let survey = connect::merge_reports(client, after.statuses);
    let older = || breakdown.as_ref().map(Split::from);
    let all = causes.as_ref().map(|it| it.all.clone()).or_else(older);
    let mut findings = vec![
        findings::cluster(&survey),
        findings::disk(&disks),
        findings::network(&survey, client_rtt),
        findings::processor(breakdown.as_ref()),
        findings::replication(&survey, breakdown.as_ref()),
        findings::bottleneck("bottleneck", all.as_ref()),
    ];
    let slowest = causes.as_ref().map(|it| &it.slowest);
    findings.extend(slowest.map(|it| findings::bottleneck("slowest", Some(it))));
    findings.extend(findings::end_to_end(run.as_ref(), args.slo));
    Ok(Report {
        schema: "ringwood.check.perf/v1",
        state: finding::worst(&findings),
        findings,
        breakdown,
        causes,
        run,
    })
}

/// The log that receives the test records.
struct TestLog {
    log: String,
    /// End offset before the test.
    end: u64,
    /// Whether the test records are trimmed afterwards, because the log had no others.
    is_trimmed: bool,
}

impl TestLog {
    /// Says what will happen to the log of `--log`. `None` if it does not answer, which the findings explain.
    async fn open(client: &Client, name: &str, args: &Perf) -> Result<Option<Self>, Failure> {
        connect::require_log(client, name).await?;
        let test_log = match Self::find(client, name).await {
            Ok(test_log) => test_log,
            Err(error) => {
                let span = show_duration(WATCH);
                output::message(format!(
                    "{name}: {error}: appending nothing, observing existing traffic for {span}"
                ));
                return Ok(None);
            }
        };
        let fate =
            if test_log.is_trimmed { "trimmed afterwards" } else { "which will stay in the log" };
        output::message(format!("appending to {name}: {}, {fate}", load_text(args)));
        Ok(Some(test_log))
    }

    async fn find(client: &Client, log: &str) -> Result<Self, FetchError> {
        let end = client.end_offset(log).await?;
        let mode = ReadMode::Linearizable;
        let fetched = client.fetch(log, end, 0, Duration::ZERO, mode).await?;
        Ok(Self {
            log: log.to_string(),
            end: fetched.end_offset,
            is_trimmed: fetched.first_offset == fetched.end_offset,
        })
    }

    async fn append(
        &self,
        client: &Client,
        args: &Perf,
        global: &Global,
    ) -> Result<(Plan, Measured), Failure> {
        let target = ClusterTarget::new(vec![client.clone()], vec![self.log.clone()]);
        let plan = Plan {
            mode: Mode::Open { rate_per_s: args.rate, arrivals: Arrivals::Even },
            payload: Payload::fixed(RECORD_SIZE).expect("a valid record size"),
            seed: 1,
            // `clear` needs every append counted, to detect other producers' records.
            warmup: Duration::ZERO,
            duration: duration(args),
            drain: global.append_timeout() + bench::GRACE,
            log_count: 1,
            producer_count: 1,
            spin: SpinMode::default(),
        };
        let measured = target.run(&plan).await;
        Ok((plan, measured.map_err(bench::timer_failure)?))
    }

    /// Trims the test records, if the log contains no others.
    async fn clear(&self, client: &Client, measured: &Measured) {
        if !self.is_trimmed {
            return;
        }
        let end = self.end + measured.tally.acked_count;
        let trimmed = match client.end_offset(&self.log).await {
            Ok(found) if found == end => client.trim(&self.log, end).await.is_ok(),
            _ => false,
        };
        if !trimmed {
            output::message(format!("the test records remain in {}", self.log));
        }
    }
}

fn load_text(args: &Perf) -> String {
    format!("{} records/s of {RECORD_SIZE} B for {}", args.rate, show_duration(duration(args)))
}

/// The time needed to collect enough samples for the percentile.
fn duration(args: &Perf) -> Duration {
    let objective = args.slo.unwrap_or(Objective { share: Share::P99, limit: Nanos(u64::MAX) });
    objective.duration_min(args.rate).max(APPEND_MIN)
}

/// A node's write latency, or `None` if it has too few samples.
fn disk(before: &[NodeReport], node: &NodeReport) -> Option<Disk> {
    let status = node.result.as_ref().ok()?;
    // A node can be both leader and follower; use the role with more samples.
    let spans = [Stage::LeaderDisk, Stage::FollowerDisk]
        .into_iter()
        .filter_map(|stage| StageSpan::between(stage, before, slice::from_ref(node)));
    Some(Disk {
        node: node.name.clone(),
        write: spans.max_by_key(|span| span.count)?,
        at_start: String::from_utf8_lossy(&status.storage).into_owned(),
    })
}
