//! `bench levers`: alternates load between two local clusters, one with an optimisation ("lever")
//! disabled. `ringwood-bench` analyses and formats the results.

use std::path::{Path, PathBuf};
use std::time::Duration;

use ringwood_bench::environment::{Environment, command_line};
use ringwood_bench::levers::{Gain, LeverReport, Levers, Round, Side};
use ringwood_bench::payload::Payload;
use ringwood_bench::report::Report;
use ringwood_bench::target::ClusterTarget;
use ringwood_bench::workload::{DRAIN, Mode, Plan};
use ringwood_net::client::Client;
use ringwood_net::ring::{Lever, Ring, RingOptions, SpinMode};
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::Global;
use ringwood_ops::cli::output;
use ringwood_ops::cli::signals::Stop;
use ringwood_ops::cli::units::count_in;
use ringwood_ops::local::children::{Children, ChildrenOptions};
use ringwood_ops::local::home::{Scratch, addresses};
use ringwood_ops::remote::connect;
use tokio::time::timeout;

use crate::command::{bench, dev};

const LOG: &str = "log-0";

/// A latency-bound and a throughput-bound load.
const IN_FLIGHT: [usize; 2] = [1, 1_024];

/// Concurrency of the unreported warm-up.
const WARM_UP_IN_FLIGHT: usize = 64;

/// Lets one cluster's background writes finish before the other is measured.
const PAUSE: Duration = Duration::from_millis(500);

/// Time allowed for electing leaders.
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// Levers other than `io_uring` features, with the `serve` flags that disable them.
const OTHERS: [(&str, &[&str]); 3] = [
    ("Spinning", &["--spin", "never"]),
    ("TwoWrites", &["--one-write"]),
    ("EarlySend", &["--send-late"]),
];

/// Measure the gain from each optional optimisation ("lever")
///
/// For each lever, starts two three-node clusters, one with it and one without. Loads them
/// alternately with 256 B records, at 1 and 1,024 appends in flight. Reports the improvement in
/// throughput, p50 latency and CPU time per append. Disabling SingleIssuer also disables
/// DeferTaskrun.
///
/// Takes three minutes per lever and up to 10 GiB of temporary disk space. Ctrl-C stops early and
/// reports the completed levers.
#[derive(Debug, clap::Args)]
#[command(
    verbatim_doc_comment,
    after_help = "\
Examples:
  ringwood bench levers
  ringwood bench levers --lever Spinning,DeferTaskrun --rounds 15
  ringwood bench levers -o json | jq '.levers[] | select(.pays | not) | .lever'"
)]
pub(crate) struct Args {
    /// io_uring features as 'serve' prints them, or Spinning, TwoWrites, EarlySend [default: all in
    /// use]
    #[arg(long, value_name = "LEVER,..", value_delimiter = ',', value_parser = parse_lever)]
    lever: Vec<String>,

    /// Rounds per lever, 1 to 100; each restarts both clusters
    #[arg(long, value_name = "N", default_value = "9")]
    #[arg(value_parser = count_in::<usize>(1..=100))]
    rounds: usize,

    /// Duration of each load
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = bench::parse_positive_duration)]
    duration: Duration,

    /// Directory for temporary node data, on the disk to measure [default: /var/tmp]
    #[arg(long)]
    dir: Option<PathBuf>,
}

fn parse_lever(text: &str) -> Result<String, String> {
    match OTHERS.iter().find(|(name, _)| *name == text) {
        Some((name, _)) => Ok((*name).into()),
        None => text.parse().map(|lever: Lever| format!("{lever:?}")),
    }
}

/// The requested levers, or all in use. Rejects unused ones: disabling them changes nothing.
fn levers(requested: &[String]) -> Result<Vec<String>, Failure> {
    let ring = Ring::new(&RingOptions::default());
    let ring = ring.map_err(|error| Failure::new(Exit::Refused, error))?;
    let used = Lever::ALL.into_iter();
    let used = used.filter(|lever| ring.probe().uses(*lever));
    let names = used.map(|lever| format!("{lever:?}"));
    let names: Vec<String> = names.chain(OTHERS.map(|(name, _)| name.into())).collect();
    if let Some(unused) = requested.iter().find(|lever| !names.contains(lever)) {
        let cause = format!("{unused} is not in use on this machine");
        return Err(Failure::new(Exit::Refused, cause).fix("run 'ringwood doctor' to see why"));
    }
    Ok(if requested.is_empty() { names } else { requested.to_vec() })
}

/// The `serve` flags that disable a lever.
fn disabling_args(lever: &str) -> Vec<String> {
    let other = OTHERS.iter().find(|(name, _)| *name == lever);
    let of_ring = ["--without", lever];
    let args = other.map_or(&of_ring[..], |(_, args)| args);
    args.iter().map(|arg| (*arg).into()).collect()
}

/// Also reports the completed levers of an interrupted run.
pub(crate) async fn run(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let mut stop = Stop::listen()?;
    // Read the load average before adding to it.
    let environment = Environment::look();
    let names = levers(&args.lever)?;
    let bench = Bench {
        dirs: [Scratch::make(args.dir.as_deref())?, Scratch::make(args.dir.as_deref())?],
        payload: Payload::fixed(256).expect("a valid record size"),
        duration: args.duration.min(bench::DURATION_MAX),
        environment,
    };
    let mut reports = Vec::new();
    let mut result = Ok(Exit::Ok);
    'all: for lever in names {
        let mut rounds = IN_FLIGHT.map(|_| Vec::new());
        for number in 1..=args.rounds {
            output::message(format!("{lever}, {number} of {}", args.rounds));
            match bench.round(&lever, number, &mut stop).await {
                Ok(Some(round)) => {
                    rounds.iter_mut().zip(round).for_each(|(all, one)| all.push(one));
                }
                Ok(None) => {
                    result = Ok(Exit::Interrupted);
                    break 'all;
                }
                Err(failure) => {
                    result = Err(failure);
                    break 'all;
                }
            }
        }
        let gains = IN_FLIGHT.into_iter().zip(rounds);
        let gains = gains.map(|(in_flight, rounds)| Gain::new(in_flight, rounds));
        reports.push(LeverReport::new(lever, gains.collect()));
    }
    if !reports.is_empty() {
        let (payload, environment) = (bench.payload.to_string(), bench.environment);
        let report = Levers::new(payload, reports, command_line(), environment);
        bench::print(global.output, &report)?;
    }
    result
}

struct Bench {
    /// One per cluster.
    dirs: [Scratch; 2],
    payload: Payload,
    duration: Duration,
    environment: Environment,
}

impl Bench {
    /// Runs both loads on both clusters. Returns `None` if interrupted.
    async fn round(
        &self,
        lever: &str,
        number: usize,
        stop: &mut Stop,
    ) -> Result<Option<[Round; 2]>, Failure> {
        // Adaptive state, leader placement, file placement and run order matter more than most
        // levers, so each round restarts the clusters and swaps their roles.
        let is_with_first = number.is_multiple_of(2);
        let mut args = [Vec::new(), disabling_args(lever)];
        if !is_with_first {
            args.reverse();
        }
        let [first, second] = args;
        let first = Cluster::start(self.dirs[0].path(), first).await?;
        let second = match Cluster::start(self.dirs[1].path(), second).await {
            Ok(second) => second,
            Err(failure) => {
                first.children.stop().await;
                return Err(failure);
            }
        };
        let measured = tokio::select! {
            measured = self.measure(&first, &second) => measured.map(Some),
            _ = stop.requested() => Ok(None),
        };
        first.children.stop().await;
        second.children.stop().await;
        let round = |[first, second]: [Side; 2]| match is_with_first {
            true => Round { with: first, without: second },
            false => Round { with: second, without: first },
        };
        Ok(measured?.map(|loads| loads.map(round)))
    }

    /// Returns the results by load, then by cluster.
    async fn measure(&self, first: &Cluster, second: &Cluster) -> Result<[[Side; 2]; 2], Failure> {
        for cluster in [first, second] {
            self.load(cluster, WARM_UP_IN_FLIGHT).await?;
        }
        let [one, many] = IN_FLIGHT;
        Ok([self.load_both(first, second, one).await?, self.load_both(first, second, many).await?])
    }

    /// Measures in ABBA order, so that each cluster runs once after the other's disk activity.
    async fn load_both(
        &self,
        first: &Cluster,
        second: &Cluster,
        concurrency: usize,
    ) -> Result<[Side; 2], Failure> {
        let before = self.load(first, concurrency).await?;
        let between =
            [self.load(second, concurrency).await?, self.load(second, concurrency).await?];
        let after = self.load(first, concurrency).await?;
        Ok([Side::mean([before, after]), Side::mean(between)])
    }

    async fn load(&self, cluster: &Cluster, concurrency: usize) -> Result<Side, Failure> {
        let plan = Plan {
            mode: Mode::closed(concurrency),
            payload: self.payload.clone(),
            seed: 1,
            warmup: Duration::ZERO,
            duration: self.duration,
            drain: DRAIN,
            log_count: 1,
            producer_count: 1,
            spin: SpinMode::default(),
        };
        let logs = [LOG.to_string()];
        let target = ClusterTarget::new(vec![cluster.client.clone()], logs.to_vec());
        let before = cluster.children.cpu_time()?;
        let measured = target.run(&plan).await;
        let measured = measured.map_err(bench::timer_failure)?;
        let cpu = cluster.children.cpu_time()?.saturating_sub(before);
        let environment = self.environment.clone();
        let report = Report::new(&plan, &logs, &measured, command_line(), environment);
        connect::trim_all(&cluster.client, LOG).await?;
        tokio::time::sleep(PAUSE).await;
        Ok(Side::new(&report, cpu))
    }
}

struct Cluster {
    children: Children,
    client: Client,
}

impl Cluster {
    async fn start(dir: &Path, args: Vec<String>) -> Result<Self, Failure> {
        let addresses = addresses(0, 3)?;
        let options =
            ChildrenOptions { args, ..ChildrenOptions::new("levers", dir, addresses.clone()) };
        let children = Children::start(&options).await?;
        let led = timeout(LEADER_TIMEOUT, dev::wait_for_leaders(addresses.clone(), &[])).await;
        let opened = match led {
            Ok(()) => connect::open_at(&addresses).await.map_err(|error| error.to_string()),
            Err(_) => Err("the benchmark cluster did not elect leaders in time".to_string()),
        };
        match opened {
            Ok(client) => Ok(Self { children, client }),
            Err(error) => {
                children.stop().await;
                Err(Failure::new(Exit::Unreachable, error))
            }
        }
    }
}
