//! `bench failover`: injects leader failures into a local cluster. `ringwood-bench` analyses and
//! formats the results.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use ringwood_bench::environment::{Environment, command_line};
use ringwood_bench::failover::{Failover, Kind, Loss, Trial};
use ringwood_bench::payload::Payload;
use ringwood_bench::relay::Relays;
use ringwood_bench::schedule::Arrivals;
use ringwood_bench::target::ClusterTarget;
use ringwood_bench::witness::{Watch, Witness};
use ringwood_bench::workload::{DRAIN, Mode, Plan};
use ringwood_core::id::Nanos;
use ringwood_net::client::Client;
use ringwood_net::clock;
use ringwood_net::ring::SpinMode;
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::Global;
use ringwood_ops::cli::output;
use ringwood_ops::cli::signals::Stop;
use ringwood_ops::cli::units::{count_in, parse_duration};
use ringwood_ops::local::children::{Children, ChildrenOptions};
use ringwood_ops::local::home::{self, Scratch};
use ringwood_ops::remote::connect;
use ringwood_ops::remote::election::ElectionWatch;
use ringwood_ops::remote::survey::Survey;
use rustix::process::{Pid, Signal, kill_process};

use super::frozen_disk::{self, FrozenDisk};
use crate::command::bench;

const LOG: &str = "log-0";

/// The smallest cluster that tolerates a failure.
const NODE_COUNT: usize = 3;

/// Appends are scheduled for this long around a failure. Late ones are awaited, so a longer gap is
/// still measured in full.
const WINDOW: Duration = Duration::from_secs(1);

/// How often a trial is repeated because a host stall delayed its failure past the load.
const REPEAT_COUNT_MAX: usize = 3;

/// Varies the time of the failure between trials, so that it is not in phase with heartbeats.
const DELAY_STEP_MS: u64 = 37;
const DELAY_MAX_MS: u64 = 100;

/// The nodes' connect timeout.
const RTT_MAX: Duration = Duration::from_secs(1);

/// Time allowed for the cluster to become healthy.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(60);

/// How long nodes remember a slow write. A stalled leader does not transfer to a node that had one.
const SLOW_DISK_MEMORY: Duration = Duration::from_secs(20);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Measure how long appends pause when a leader fails
///
/// Starts three node processes and appends 256 B records at a fixed rate. Each trial removes the
/// leader, waits until all appends are acknowledged, then restores the node and lets it catch up. A
/// trial takes about 4 s. Ctrl-C stops early and reports the completed trials.
///
/// Kinds of failure:
///   kill      SIGKILL the leader
///   freeze    SIGSTOP the leader
///   cut       partition the leader from its peers; clients still reach it
///   stall     freeze the leader's file system; needs root and --disks
///   transfer  request a leadership transfer
///
/// Reports the longest gap between acknowledgements, and the time until a new leader was elected. A
/// percentile with no trial above it has a ~. The row 'no host stall' excludes trials in which the
/// load generator, or a probe write made every 5 ms, was delayed for most of the gap.
///
/// Election timeouts adapt to the last 10 to 20 s, so a longer --warmup is closer to a stable
/// cluster. Stall trials are 20 s apart, because nodes remember a slow disk for that long. With
/// 'cut' or --rtt, peer traffic goes through TCP relays in all trials; client traffic does not.
#[derive(Debug, clap::Args)]
#[command(
    verbatim_doc_comment,
    after_help = "\
Examples:
  ringwood bench failover
  ringwood bench failover --kind kill --trials 200
  ringwood bench failover --kind freeze --warmup 10s --dir /var/lib
  ringwood bench failover --kind freeze,cut --rtt 50ms
  ringwood bench failover --kind stall --disks /mnt/a,/mnt/b,/mnt/c
  ringwood bench failover -o json | jq '.kinds[] | [.kind, .gap.p50_ms]'"
)]
pub(crate) struct Args {
    /// Kinds of failure: kill, freeze, cut, stall, transfer
    #[arg(long, value_name = "KIND,..", default_value = "kill,freeze,transfer")]
    #[arg(value_delimiter = ',', value_parser = parse_kind)]
    kind: Vec<Kind>,

    /// Trials of each kind, 1 to 10000
    #[arg(long, value_name = "N", default_value = "20")]
    #[arg(value_parser = count_in::<u32>(1..=10_000))]
    trials: u32,

    /// Appends per second, 100 to 100000; the shortest measurable gap is 1/rate
    #[arg(long, value_name = "N", default_value = "1000")]
    #[arg(value_parser = count_in::<u64>(100..=100_000))]
    rate: u64,

    /// Unmeasured load before each failure
    #[arg(long, value_name = "DURATION", default_value = "2s", value_parser = parse_duration)]
    warmup: Duration,

    /// Round-trip delay to add between nodes, up to 1s
    #[arg(long, value_name = "DURATION", default_value = "0ms", value_parser = parse_rtt)]
    rtt: Duration,

    /// Directory for temporary node data, on the disk to measure [default: /var/tmp]
    #[arg(long)]
    dir: Option<PathBuf>,

    /// Like --dir, but one per node, each on a dedicated file system
    #[arg(long, value_name = "DIR,DIR,DIR", value_delimiter = ',', conflicts_with = "dir")]
    disks: Vec<PathBuf>,

    /// Port of the first node; 0 picks free ports
    #[arg(long, default_value_t = 7501)]
    #[arg(value_parser = clap::value_parser!(u16).range(..=65_533))]
    port: u16,
}

impl Args {
    /// The load of each trial.
    fn plan(&self) -> Plan {
        Plan {
            mode: Mode::Open { rate_per_s: self.rate, arrivals: Arrivals::Even },
            payload: Payload::fixed(256).expect("a valid record size"),
            seed: 1,
            warmup: self.warmup.min(bench::DURATION_MAX),
            duration: WINDOW,
            drain: DRAIN,
            log_count: 1,
            producer_count: 1,
            spin: SpinMode::default(),
        }
    }

    /// Temporary directories: one per node with `--disks`, otherwise a shared one.
    fn scratches(&self) -> Result<Vec<Scratch>, Failure> {
        if self.kind.contains(&Kind::Stall) || !self.disks.is_empty() {
            if self.disks.len() != NODE_COUNT {
                let cause = format!("--disks needs three directories, got {}", self.disks.len());
                let fix = "give each node a directory on a dedicated file system";
                return Err(Failure::new(Exit::Usage, cause).fix(fix));
            }
            frozen_disk::require_dedicated(&self.disks)?;
            let dirs = self.disks.iter();
            return dirs.map(|dir| Scratch::make(Some(dir))).collect();
        }
        Ok(vec![Scratch::make(self.dir.as_deref())?])
    }

    /// Starts relays only if a delay or partition needs them, since they affect the measurement.
    fn relays(&self, addresses: &[String]) -> Result<Option<Relays>, Failure> {
        if self.rtt.is_zero() && !self.kind.contains(&Kind::Cut) {
            return Ok(None);
        }
        let relays = Relays::start(addresses, self.rtt);
        relays.map(Some).map_err(|error| {
            let cause = format!("cannot start the relays between nodes: {error}");
            Failure::new(Exit::Refused, cause).fix("use --kind kill,freeze,transfer without --rtt")
        })
    }
}

/// Also reports the completed trials of an interrupted run.
pub(crate) async fn run(args: &Args, global: &Global) -> Result<Exit, Failure> {
    let mut stop = Stop::listen()?;
    // Read the load average before adding to it.
    let environment = Environment::look();
    // Declared before the nodes, so that it is dropped after them.
    let scratches = args.scratches()?;
    for scratch in &scratches {
        let path = scratch.path().display();
        output::message(format!("nodes in {path}, removed afterwards"));
    }
    let addresses = home::addresses(args.port, NODE_COUNT)?;
    let mut options = ChildrenOptions {
        relays: args.relays(&addresses)?,
        ..ChildrenOptions::new("failover", scratches[0].path(), addresses)
    };
    if scratches.len() == NODE_COUNT {
        options.homes = scratches.iter().map(|one| one.path().join("node")).collect();
    }
    let disk_probe = match &scratches[..] {
        [shared] => Some(Witness::new(shared.path()).map_err(bench::floor_failure)?),
        _ => None,
    };
    let mut children = Children::start(&options).await?;
    let (plan, mut trials) = (args.plan(), Vec::new());
    let relays = options.relays.as_ref();
    let running = run_trials(&mut children, relays, disk_probe, args, &plan, &mut trials);
    let ended = tokio::select! {
        ended = running => ended.map(|()| Exit::Ok),
        _ = stop.requested() => Ok(Exit::Interrupted),
    };
    children.stop().await;
    if !trials.is_empty() {
        let report = Failover::new(&plan, args.rtt, trials, command_line(), environment);
        bench::print(global.output, &report)?;
    }
    ended
}

/// Runs all trials, each on a healthy cluster.
async fn run_trials(
    children: &mut Children,
    relays: Option<&Relays>,
    disk_probe: Option<Witness>,
    args: &Args,
    plan: &Plan,
    trials: &mut Vec<Trial>,
) -> Result<(), Failure> {
    let client = connect::open_at(&children.addresses()).await;
    let client = client.map_err(|error| Failure::new(Exit::Unreachable, error))?;
    let target = ClusterTarget::new(vec![client.clone()], vec![LOG.to_string()]);
    let mut cluster = Cluster {
        thawed_at: None,
        children,
        relays,
        disk_probe,
        disks: &args.disks,
        client,
        target,
    };
    let is_selected = |kind: &Kind| args.kind.contains(kind);
    for kind in Kind::ALL.into_iter().filter(is_selected) {
        for number in 1..=args.trials {
            cluster.wait_until_healthy().await?;
            let delay_ms = DELAY_STEP_MS * u64::from(number) % DELAY_MAX_MS;
            let delay = Duration::from_millis(delay_ms);
            let mut trial = cluster.run_trial(kind, plan, delay).await?;
            for _ in 0..REPEAT_COUNT_MAX {
                if trial.is_none() {
                    cluster.wait_until_healthy().await?;
                    trial = cluster.run_trial(kind, plan, delay).await?;
                }
            }
            let result = match &trial {
                Some(trial) => trial.to_string(),
                None => "not counted: the load ended before the failure was injected".to_string(),
            };
            let (kind, count) = (kind.word(), args.trials);
            output::message(format!("{kind} {number} of {count}: {result}"));
            trials.extend(trial);
        }
    }
    Ok(())
}

struct Cluster<'a> {
    children: &'a mut Children,
    /// Present for `cut` and `--rtt`.
    relays: Option<&'a Relays>,
    /// Detects stalls of the disk, if the nodes share one.
    disk_probe: Option<Witness>,
    /// One directory per node, for `stall`.
    disks: &'a [PathBuf],
    /// When a disk was last thawed.
    thawed_at: Option<Instant>,
    client: Client,
    target: ClusterTarget,
}

/// An injected leader failure.
struct FailedLeader {
    /// Index of the child process.
    number: usize,
    at: Nanos,
    election: ElectionWatch,
    /// The shortest election timeout of the other nodes.
    timeout: Nanos,
    disk: Option<FrozenDisk>,
}

impl Cluster<'_> {
    /// Runs one trial and restores the node. Returns `None` if the failure missed the measurement
    /// window, as can happen on a busy machine.
    async fn run_trial(
        &mut self,
        kind: Kind,
        plan: &Plan,
        delay: Duration,
    ) -> Result<Option<Trial>, Failure> {
        if kind == Kind::Stall
            && let Some(thawed_at) = self.thawed_at
        {
            tokio::time::sleep_until((thawed_at + SLOW_DISK_MEMORY).into()).await;
        }
        let load = self.target.run(plan);
        let (measured, (watch, failed)) = tokio::join!(load, async {
            tokio::time::sleep(plan.warmup).await;
            let watch = self.disk_probe.as_ref().map(Witness::watch);
            tokio::time::sleep(delay).await;
            (watch, self.fail_leader(kind).await)
        });
        let disk_max = watch.map(Watch::end).transpose().map_err(bench::floor_failure)?;
        let (measured, failed) = (measured.map_err(bench::timer_failure)?, failed?);
        // This can outlast the load: if other disks were slow too, only a long stall moves a
        // leader.
        let elected_at = failed.election.end().await;
        match kind {
            Kind::Kill => self.children.restart(failed.number).await?,
            Kind::Freeze => self.signal(failed.number, Signal::CONT)?,
            Kind::Cut => self.relays().heal(),
            Kind::Stall => {
                drop(failed.disk);
                self.thawed_at = Some(Instant::now());
            }
            Kind::Transfer => {}
        }
        let loss = Loss {
            kind,
            leader: self.name(failed.number),
            timeout: failed.timeout,
            leaderless: elected_at.map(|elected_at| elected_at.since(failed.at)),
            disk_max,
        };
        let is_in_window = measured.window.measures(failed.at);
        Ok(is_in_window.then(|| Trial::new(loss, &measured)))
    }

    async fn fail_leader(&self, kind: Kind) -> Result<FailedLeader, Failure> {
        let survey = self.wait_until_healthy().await?;
        let number = self.leader(&survey).ok_or_else(|| unhealthy(&survey))?;
        let leader = self.name(number);
        let others = || survey.nodes.iter().filter(|node| node.name != leader);
        let timeout = others().filter_map(|node| node.timeout_us).min();
        let timeout = timeout.ok_or_else(|| unhealthy(&survey))?;
        let addresses = others().map(|node| node.address.clone()).collect();
        // Connect before the failure, so that connecting is not measured.
        let election = ElectionWatch::watch(&self.client.cluster(), LOG, addresses).await;
        let election = election.map_err(|error| Failure::new(Exit::Unreachable, error))?;
        let at = clock::now();
        let mut disk = None;
        match kind {
            Kind::Kill => self.signal(number, Signal::KILL)?,
            Kind::Freeze => self.signal(number, Signal::STOP)?,
            Kind::Cut => self.relays().cut_off(number),
            Kind::Stall => {
                let dir = self.disks[number].clone();
                // Must not block the load generator's thread. Cancellation thaws the disk.
                let frozen = tokio::task::spawn_blocking(move || FrozenDisk::freeze(&dir)).await;
                let frozen = frozen.map_err(|panic| Failure::new(Exit::Internal, panic))?;
                disk = Some(frozen?);
            }
            Kind::Transfer => {
                let successor = self.name((number + 1) % NODE_COUNT);
                let transfer = self.client.transfer_leadership(LOG, &successor).await;
                transfer.map_err(|error| {
                    Failure::new(
                        Exit::Refused,
                        format!("leadership transfer to {successor} failed: {error}"),
                    )
                })?;
            }
        }
        Ok(FailedLeader { number, at, election, timeout: Nanos::from_micros(timeout), disk })
    }

    /// The leader's index among the children.
    fn leader(&self, survey: &Survey) -> Option<usize> {
        let log = survey.logs.iter().find(|log| log.name == LOG)?;
        let leader = log.leader.as_deref()?;
        self.children.iter().position(|child| child.name() == leader)
    }

    fn name(&self, number: usize) -> String {
        let child = self.children.iter().nth(number);
        child.expect("a valid child index").name().to_string()
    }

    fn relays(&self) -> &Relays {
        self.relays.expect("relays are started for the cut failure")
    }

    fn signal(&self, number: usize, signal: Signal) -> Result<(), Failure> {
        let child = self.children.iter().nth(number).expect("a valid child index");
        let pid = Pid::from_raw(child.pid.cast_signed()).expect("a pid is positive");
        kill_process(pid, signal).map_err(|error| {
            let cause = format!("cannot signal {}: {error}", child.name());
            Failure::new(Exit::Internal, cause).fix("see the node's messages above")
        })
    }

    async fn wait_until_healthy(&self) -> Result<Survey, Failure> {
        let started = Instant::now();
        loop {
            let survey = connect::survey(&self.client).await;
            if survey.healthy {
                return Ok(survey);
            }
            if started.elapsed() > HEALTH_TIMEOUT {
                return Err(unhealthy(&survey));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

fn unhealthy(survey: &Survey) -> Failure {
    let cause = format!("the cluster did not become healthy: {}", survey.reasons.join("; "));
    Failure::new(Exit::Unhealthy, cause).fix("see the nodes' messages above")
}

fn parse_kind(text: &str) -> Result<Kind, String> {
    let mut kinds = Kind::ALL.into_iter();
    let named = kinds.find(|kind| kind.word() == text);
    named.ok_or_else(|| "expected kill, freeze, cut, stall or transfer".into())
}

fn parse_rtt(text: &str) -> Result<Duration, String> {
    match parse_duration(text)? {
        rtt if rtt <= RTT_MAX => Ok(rtt),
        _ => Err("must be at most 1s, or connections between nodes time out".into()),
    }
}
