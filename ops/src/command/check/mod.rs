//! `check perf`: compares the nodes' stage timings before and after a short load, or a period of
//! existing traffic.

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
use ringwood_core::id::{GroupId, Nanos};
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
use crate::command::unasked::{Unasked, print_steps};
use findings::Disk;

/// The default log for test records, used only if it is empty and the first that `init` made.
const LOG: &str = "log-0";

const RECORD_SIZE: usize = 256;

/// A shorter load would mostly measure warm-up.
const APPEND_MIN: Duration = Duration::from_secs(2);

/// How long existing traffic is observed.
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
/// Test records go to the log named by --log, or else to log-0 if it is empty. A log that was empty
/// is trimmed afterwards. Without a log to use, the check only observes existing traffic for 5 s,
/// and refuses --slo.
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

    /// Log for the test records, even if it is not empty [default: log-0, if empty]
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
    if args.flags.dry_run {
        let test_log = TestLog::choose(&connect::open(global).await?, &args).await?;
        let step = test_log.map(|it| format!("append test records to {}", it.log));
        return print_steps(global, step.as_slice());
    }
    let mut stop = Stop::listen()?;
    let mut test_log = None;
    let report = tokio::select! {
        report = check(&args, global, &mut test_log) => report?,
        _ = stop.requested() => {
            if let Some(TestLog { log, is_empty: true, .. }) = test_log {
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

/// Sets `test_log` to the chosen log, so that the caller can name it after an interruption.
async fn check(
    args: &Perf,
    global: &Global,
    test_log: &mut Option<TestLog>,
) -> Result<Report, Failure> {
    let environment = Environment::look();
    let client = connect::open(global).await?;
    *test_log = TestLog::choose(&client, args).await?;
    let first_log = client.cluster().logs.first().map(|it| it.name.clone());
    let log = test_log.as_ref().map(|it| it.log.clone()).or(first_log);
    let client_rtt = causes::round_trip(&client, &log.unwrap_or_default()).await;
    let before = Snapshot::take(&client).await;
    let load = match test_log {
        Some(test_log) => Some(test_log.append(&client, args, global).await?),
        None => {
            tokio::time::sleep(WATCH).await;
            None
        }
    };
    let after = Snapshot::take(&client).await;
    let tally = load.as_ref().map(|(_, measured)| &measured.tally);
    let causes = Causes::new(&before, &after, tally, client_rtt);
    let breakdown = Causes::breakdown(causes.as_ref(), &before, &after, tally);
    let disks = after.statuses.iter().filter_map(|node| disk(&before.statuses, node));
    let disks: Vec<Disk> = disks.collect();
    let run = match (test_log, load) {
        (Some(test_log), Some((plan, measured))) => {
            test_log.clear(&client, &measured).await;
            let logs = slice::from_ref(&test_log.log);
            let run = Run::new(&plan, logs, &measured, command_line(), environment);
            Some(run)
        }
        _ => None,
    };
    let survey = connect::merge_reports(&client, after.statuses);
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
    /// Whether it was empty before the test.
    is_empty: bool,
}

impl TestLog {
    /// Chooses `--log`, or the default log if it is empty, and prints the choice.
    async fn choose(client: &Client, args: &Perf) -> Result<Option<Self>, Failure> {
        if let Some(log) = &args.log {
            connect::require_log(client, log).await?;
        }
        let name = args.log.as_deref().unwrap_or(LOG);
        let span = show_duration(duration(args));
        let load = format!("{} records/s of {RECORD_SIZE} B for {span}", args.rate);
        let (why, is_led) = match Self::find(client, name).await {
            // Any other is the first partition of a topic that an application has created.
            Ok(_) if args.log.is_none() && client.log_id(LOG) != Some(GroupId(1)) => {
                (format!("{name} may be an application's"), true)
            }
            Ok(test_log) if test_log.is_empty => {
                output::message(format!("appending to {name}: {load}, trimmed afterwards"));
                return Ok(Some(test_log));
            }
            Ok(test_log) if args.log.is_some() => {
                output::message(format!("appending to {name}: {load}, which will stay in the log"));
                return Ok(Some(test_log));
            }
            Ok(_) => (format!("{name} is not empty"), true),
            Err(FetchError::UnknownLog) => (format!("{name} does not exist"), true),
            Err(error) => (format!("{name}: {error}"), false),
        };
        // Without a leader, the objective fails without any appends.
        if is_led && args.slo.is_some() {
            let failure = Failure::new(Exit::Refused, format!("{why}, and --slo needs appends"));
            return Err(failure.fix(format!("use --log to choose a log for {load}")));
        }
        output::message(format!(
            "{why}: appending nothing, observing existing traffic for {}\n  \
             use --log to choose a log for {load}",
            show_duration(WATCH)
        ));
        Ok(None)
    }

    async fn find(client: &Client, log: &str) -> Result<Self, FetchError> {
        let end = client.end_offset(log).await?;
        let mode = ReadMode::Linearizable;
        let fetched = client.fetch(log, end, 0, Duration::ZERO, mode).await?;
        Ok(Self {
            log: log.to_string(),
            end: fetched.end_offset,
            is_empty: fetched.first_offset == fetched.end_offset,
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
        if !self.is_empty {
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
