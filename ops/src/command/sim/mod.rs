//! `sim`: selects seeds for `ringwood_core::sim`, shows progress, and reports failures.

mod campaign;
mod scenarios;
mod trace;
mod web;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

#[cfg(feature = "bugs")]
use ringwood_core::bugs::Bug;
use ringwood_core::id::Nanos;
use ringwood_core::sim::{self, Failure, Report, Shrunk, Swarm};
use ringwood_ops::cli::exit::{self, Exit};
use ringwood_ops::cli::flags::Global;
use ringwood_ops::cli::output::{self, Output, Wide};
use ringwood_ops::cli::units::{count_in, parse_duration, show_duration};
use ringwood_ops::cli::{address, panics, signals};
use serde::Serialize;

use super::http::parse_host;
use super::init::parse_shards;
use campaign::{Campaign, Totals};
use trace::{JsonLines, Subject, TextTrace};

/// The default; takes about a minute.
const SEED_COUNT: u64 = 500;

/// Runs allowed for shrinking a failure.
const SHRINK_COUNT_MAX: u32 = 300;

/// Trace lines printed for a failure.
const LAST_LINE_COUNT: usize = 40;

/// Run deterministic cluster simulations with fault injection
///
/// Each seed runs the production code with simulated disks, clocks, network and clients, under its
/// own mix of crashes, power cuts, torn writes, partitions, packet loss and stalls. Invariants are
/// checked after every event, and the cluster must recover when the faults stop. A seed gives the
/// same run on any machine.
///
/// A failing seed is shrunk. The report shows the violated invariant, the faults needed, the end of
/// the trace and a replay command, and the exit code is 1. The full trace is saved as JSON lines
/// (ringwood.trace/v1).
///
/// Scenarios are scripted fault sequences. Some run a second time with elections that need no
/// majority, for comparison.
#[derive(Debug, clap::Args)]
#[command(
    verbatim_doc_comment,
    after_help = "\
Examples:
  ringwood sim                              500 seeds from a random start
  ringwood sim --web                        watch Raft in a browser, and break it
  ringwood sim --seeds 5000 --seed 1        seeds 1 to 5000
  ringwood sim --seeds 5000 --all-marks     also require full coverage
  ringwood sim --seed 17 --trace | less -S  trace one seed
  ringwood sim --seed 17 --without crash
  ringwood sim --scenario two-coasts        a partition like GitHub's in 2018
  ringwood sim --seeds 100 --nodes 5 --minutes 1 -o json | jq .marks"
)]
pub(crate) struct Args {
    /// Number of seeds to run [default: 500; 1 if --seed is given]
    #[arg(long, value_name = "N")]
    #[arg(value_parser = count_in::<u64>(1..))]
    seeds: Option<u64>,

    /// First seed [default: random]
    #[arg(long, value_name = "S", group = "one")]
    seed: Option<u64>,

    /// Long runs only: ten simulated minutes with bursts of faults [default: 4 of 5 runs]
    #[arg(long, conflicts_with = "quick")]
    whole: bool,

    /// Short runs only: one or two simulated seconds of dense faults
    #[arg(long)]
    quick: bool,

    /// Simulated minutes of faults per run [default: chosen by the seed]
    #[arg(long, value_name = "M", conflicts_with = "span")]
    #[arg(value_parser = count_in::<u64>(1..=1440))]
    minutes: Option<u64>,

    /// Like --minutes, as a duration
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    span: Option<Duration>,

    /// Number of nodes [default: chosen by the seed]
    #[arg(long, value_name = "N")]
    #[arg(value_parser = count_in::<usize>(1..=7))]
    nodes: Option<usize>,

    /// Shards per node
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = parse_shards)]
    #[arg(conflicts_with_all = ["scenario", "list", "all_marks"])]
    shards: u16,

    /// Disable a kind of fault by name, or a single fault by number
    #[arg(long, value_name = "OPTION")]
    without: Vec<String>,

    /// Fail unless every coverage mark is reached; doubles the seed count once if needed
    #[arg(long, conflicts_with_all = ["trace", "scenario", "list"])]
    all_marks: bool,

    /// Inject a known bug
    #[cfg(feature = "bugs")]
    #[arg(long, hide = true, value_name = "NAME", conflicts_with_all = ["scenario", "list"])]
    bug: Option<String>,

    /// Print every event of one seed or scenario
    #[arg(long, conflicts_with = "seeds", requires = "one")]
    trace: bool,

    /// Run a built-in scenario or a script file
    #[arg(long, value_name = "NAME", group = "one")]
    #[arg(conflicts_with_all = ["seeds", "whole", "quick", "minutes", "span", "nodes", "without", "threads"])]
    scenario: Option<String>,

    /// List the built-in scenarios
    #[arg(long, conflicts_with_all = ["one", "seeds", "whole", "quick", "minutes", "span", "nodes", "without", "threads"])]
    list: bool,

    /// Number of parallel runs [default: one per core]
    #[arg(long, value_name = "N")]
    #[arg(value_parser = count_in::<usize>(1..=1024))]
    threads: Option<usize>,

    /// Serve an interactive simulator to a browser [default: a free port on 127.0.0.1]
    #[arg(long, value_name = "HOST:PORT", num_args = 0..=1, default_missing_value = "127.0.0.1:0", value_parser = |it: &str| address::socket(it, address::HTTP_PORT))]
    #[arg(conflicts_with_all = ["one", "list", "trace", "seeds", "whole", "quick", "minutes", "span", "nodes", "shards", "without", "all_marks", "threads"])]
    web: Option<SocketAddr>,

    /// Domain names by which --web is reached; others are refused
    #[arg(long, requires = "web", value_name = "NAME,..", value_delimiter = ',', value_parser = parse_host)]
    http_host: Vec<String>,
}

pub(crate) async fn run(args: &Args, global: &Global) -> Result<Exit, exit::Failure> {
    if let Some(address) = args.web {
        return web::run(address, args.http_host.clone()).await;
    }
    let interrupted = if args.is_campaign() {
        signals::flag_on_interrupt()?
    } else {
        signals::exit_on_interrupt()?;
        Arc::default()
    };
    if args.list {
        return scenarios::list(global.output);
    }
    if let Some(name) = &args.scenario {
        return scenarios::play(name, args.trace, global.output);
    }
    let overrides = args.overrides()?;
    overrides.inject_bug();
    if args.trace {
        let seed = args.seed.expect("clap requires --seed");
        let swarm = overrides.swarm_for(seed);
        let play = |sink: sim::Sink<'_>| sim::run_sharded(&swarm, args.shards, Some(sink));
        return trace::print(Subject::Seed(&swarm), global.output, play, pass_summary);
    }
    let mut campaign = Campaign {
        first: args.seed.unwrap_or_else(random_seed),
        count: args.seeds.unwrap_or(if args.seed.is_some() { 1 } else { SEED_COUNT }),
        thread_count: args
            .threads
            .unwrap_or_else(|| thread::available_parallelism().map_or(1, std::num::NonZero::get)),
    };
    if args.seed.is_none() {
        // Printed first, so that even a crashed campaign can be replayed.
        output::message(format_args!("starting at seed {}", campaign.first));
    }
    let mut totals = campaign.play(&overrides, &interrupted);
    let is_complete = totals.failure.is_none() && totals.seed_count == campaign.count;
    if args.all_marks && is_complete && !totals.unreached_marks().is_empty() {
        // Some marks are reached by only one seed in a thousand.
        output::message("some coverage marks were not reached; doubling the seed count");
        let first = campaign.first.wrapping_add(campaign.count);
        totals.join(Campaign { first, ..campaign }.play(&overrides, &interrupted));
        campaign.count *= 2;
    }
    let found = totals.failure.as_ref().map(|failure| ShrunkFailure::new(&overrides, failure));
    let found = found.transpose()?;
    let _ = match global.output {
        Output::Json => output::print_json(&document(&campaign, &totals, found.as_ref()))?,
        Output::Table => output::print(&page(&campaign, &totals, found.as_ref()))?,
    };
    if found.is_none() && totals.seed_count < campaign.count {
        return Ok(Exit::Interrupted);
    }
    let unreached_marks = totals.unreached_marks();
    if found.is_none() && args.all_marks && !unreached_marks.is_empty() {
        let cause = format!("marks not reached: {}", unreached_marks.join(", "));
        return Err(exit::Failure::new(Exit::Internal, cause)
            .fix("run more seeds; if that does not help, the simulator has a coverage gap"));
    }
    Ok(if found.is_some() { Exit::Internal } else { Exit::Ok })
}

/// How long the runs are.
#[derive(Clone, Copy, Debug)]
enum Size {
    /// Chosen by the seed.
    Mixed,
    Whole,
    Quick,
}

/// Command-line overrides for every run.
#[derive(Debug)]
struct Overrides {
    size: Size,
    span: Option<Nanos>,
    node_count: Option<usize>,
    shard_count: u16,
    without: Vec<String>,
    #[cfg(feature = "bugs")]
    bug: Option<Bug>,
}

impl Args {
    /// Whether the output is totals over seeds, rather than a trace or scenario.
    fn is_campaign(&self) -> bool {
        !self.list && self.scenario.is_none() && !self.trace
    }

    fn overrides(&self) -> Result<Overrides, exit::Failure> {
        for name in &self.without {
            check_fault_name(name)?;
        }
        let minutes = self.minutes.map(|minutes| Duration::from_secs(60 * minutes));
        let span = self.span.or(minutes);
        let overrides = Overrides {
            size: match (self.whole, self.quick) {
                (true, _) => Size::Whole,
                (_, true) => Size::Quick,
                _ => Size::Mixed,
            },
            span: span.map(|span| Nanos(u64::try_from(span.as_nanos()).unwrap_or(u64::MAX))),
            node_count: self.nodes,
            shard_count: self.shards,
            without: self.without.clone(),
            #[cfg(feature = "bugs")]
            bug: self.bug.as_deref().map(find_bug).transpose()?,
        };
        if let Some(seed) = self.seed
            && self.seeds.is_none_or(|count| count == 1)
        {
            overrides.check_numbers(seed)?;
        }
        Ok(overrides)
    }
}

#[cfg(feature = "bugs")]
fn find_bug(name: &str) -> Result<Bug, exit::Failure> {
    Bug::named(name).ok_or_else(|| exit::Failure::new(Exit::Usage, format!("unknown bug '{name}'")))
}

/// Accepts a kind of fault, or a fault number.
fn check_fault_name(name: &str) -> Result<(), exit::Failure> {
    let fault_kinds = Swarm::troubles();
    if name.parse::<u32>().is_ok() || fault_kinds.contains(&name) {
        return Ok(());
    }
    let mut options = Swarm::new(0).options().into_iter();
    let cause = if options.any(|choice| choice.name == name) {
        format!("'{name}' is not a fault and cannot be disabled")
    } else {
        format!("unknown kind of fault '{name}'")
    };
    let fix = format!("use a fault's number, or one of: {}", fault_kinds.join(", "));
    Err(exit::Failure::new(Exit::Usage, cause).fix(fix))
}

impl Overrides {
    /// Injects the requested bug on this thread, if the `bugs` feature is on.
    fn inject_bug(&self) {
        #[cfg(feature = "bugs")]
        ringwood_core::bugs::inject(self.bug);
    }

    /// Checks that the fault numbers in `--without` exist.
    fn check_numbers(&self, seed: u64) -> Result<(), exit::Failure> {
        let number_max = self.swarm_for(seed).fault_number_max();
        let mut numbers = self.without.iter().filter_map(|name| name.parse().ok());
        let Some(beyond) = numbers.find(|number: &u32| *number > number_max) else {
            return Ok(());
        };
        let cause = format!("seed {seed} has no fault number {beyond}");
        let fix = match number_max {
            0 => "omit the number; this seed has no faults".to_owned(),
            last => format!("use a number from 1 to {last}"),
        };
        Err(exit::Failure::new(Exit::Usage, cause).fix(fix))
    }

    /// A seed's configuration with the overrides applied.
    fn swarm_for(&self, seed: u64) -> Swarm {
        let mut swarm = match self.size {
            Size::Mixed => Swarm::mixed(seed),
            Size::Whole => Swarm::whole(seed),
            Size::Quick => Swarm::new(seed),
        };
        swarm.fault_span = self.span.unwrap_or(swarm.fault_span);
        swarm.node_count = self.node_count.unwrap_or(swarm.node_count);
        self.without.iter().fold(swarm, |swarm, name| swarm.without(name).unwrap_or(swarm))
    }
}

/// A first seed from the clock, so that campaigns differ.
fn random_seed() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let nanos = now.unwrap_or_default().as_nanos() as u64;
    // Mix the low bits, which vary most, and keep ten digits for readability.
    (nanos ^ (nanos >> 31)).wrapping_mul(0x9e37_79b9_7f4a_7c15) % 10_000_000_000
}

fn pass_summary(report: &Report) -> String {
    format!(
        "\npassed after {} events, recovered within {}, trace {:032x}\n",
        report.event_count,
        show_duration(Duration::from_nanos(report.heal_span.0)),
        report.trace_sum
    )
}

/// A shrunk failure with its trace and replay command.
struct ShrunkFailure {
    /// The original failure.
    original: Failure,
    shrunk: Shrunk,
    /// Kinds of fault that shrinking removed.
    unneeded: Vec<&'static str>,
    last_lines: Vec<String>,
    /// The full trace, as JSON lines.
    path: PathBuf,
    command: String,
}

impl ShrunkFailure {
    fn new(overrides: &Overrides, original: &Failure) -> Result<Self, exit::Failure> {
        let swarm = overrides.swarm_for(original.seed);
        let shrunk = panics::expected(|| {
            sim::shrink_sharded(&swarm, overrides.shard_count, original, SHRINK_COUNT_MAX)
        });
        let unneeded: Vec<_> = swarm
            .options()
            .iter()
            .zip(shrunk.swarm.options())
            .filter(|(before, after)| before.is_trouble && !after.is_trouble)
            .map(|(before, _)| before.name)
            .collect();
        let mut command = format!("{} sim --seed {}", output::program(), original.seed);
        match overrides.size {
            Size::Mixed => {}
            Size::Whole => command += " --whole",
            Size::Quick => command += " --quick",
        }
        if let Some(node_count) = overrides.node_count {
            command += &format!(" --nodes {node_count}");
        }
        if overrides.shard_count > 1 {
            command += &format!(" --shards {}", overrides.shard_count);
        }
        for name in overrides.without.iter().map(String::as_str).chain(unneeded.iter().copied()) {
            command += &format!(" --without {name}");
        }
        for fault in &shrunk.swarm.skipped {
            command += &format!(" --without {fault}");
        }
        #[cfg(feature = "bugs")]
        if let Some(bug) = overrides.bug {
            command += &format!(" --bug {bug:?}");
        }
        command += &format!(" --span {}ns --trace", shrunk.swarm.fault_span.0);
        let path = std::env::temp_dir().join(format!("ringwood-sim-{}.trace.jsonl", original.seed));
        let last_lines =
            save_trace(&shrunk.swarm, overrides.shard_count, &path).map_err(|error| {
                let cause = format!("cannot write the trace to {}: {error}", path.display());
                exit::Failure::new(Exit::Internal, format!("{original}\n{cause}"))
                    .fix(format!("free disk space or set TMPDIR, then run: {command}"))
            })?;
        Ok(Self { original: original.clone(), shrunk, unneeded, last_lines, path, command })
    }
}

/// Replays a run, saves its trace, and returns the last lines as text.
fn save_trace(swarm: &Swarm, shard_count: u16, path: &std::path::Path) -> io::Result<Vec<String>> {
    let mut file = BufWriter::new(File::create(path)?);
    let mut trace = TextTrace::new(swarm.node_count);
    let mut last = std::collections::VecDeque::with_capacity(LAST_LINE_COUNT);
    let mut lines = JsonLines::begin(&mut file, Subject::Seed(swarm));
    let played = panics::expected(|| {
        sim::run_sharded(
            swarm,
            shard_count,
            Some(&mut |record| {
                lines.add(record);
                if last.len() == LAST_LINE_COUNT {
                    last.pop_front();
                }
                last.push_back(trace.line(record));
            }),
        )
    });
    lines.end()?;
    file.flush()?;
    assert!(played.is_err(), "a failing seed must fail again on replay");
    Ok(last.into())
}

fn page(campaign: &Campaign, totals: &Totals, found: Option<&ShrunkFailure>) -> String {
    let mut page = String::new();
    if let Some(found) = found {
        let failure = &found.shrunk.failure;
        page += &format!("seed {} violates: {}\n", found.original.seed, failure.invariant);
        if !failure.detail.is_empty() {
            page += &format!("{}\n", failure.detail);
        }
        page += &format!(
            "at simulated time {}, event {}; shrunk in {} runs\n\n",
            show_duration(Duration::from_nanos(failure.at.0)),
            failure.event,
            found.shrunk.run_count
        );
        page += &format!("options:\n{}\n", found.shrunk.swarm);
        let faults = found.shrunk.swarm.faults();
        page += &format!("faults: {}\n", faults.len());
        for fault in faults {
            let millis = fault.at.0 as f64 / 1e6;
            page += &format!("  {:>4} {millis:>12.3} ms  {}\n", fault.number, fault.kind);
        }
        page.push('\n');
        if !found.unneeded.is_empty() {
            page += &format!("not needed to reproduce: {}\n\n", found.unneeded.join(", "));
        }
        page += &format!("last {} lines of the trace:\n", found.last_lines.len());
        for line in &found.last_lines {
            page += &format!("{line}\n");
        }
        page +=
            &format!("\nfull trace: {}\nreplay:     {}\n\n", found.path.display(), found.command);
    }
    let mut table = output::table(&["COVERAGE MARK", "COUNT"]);
    for (name, count) in totals.marks.list() {
        table.add_row([name.replace('_', " "), count.to_string()]);
    }
    page += &output::table_text(&mut table);
    page += &format!(
        "\n{} seeds from {}: {}\n{:.1} seeds/s on {} threads, {} simulated, {} events, trace {:032x}\n",
        totals.seed_count,
        campaign.first,
        if found.is_some() {
            "one failed"
        } else if totals.seed_count < campaign.count {
            "all passed until interrupted"
        } else {
            "all passed"
        },
        totals.seeds_per_s(),
        campaign.thread_count,
        show_duration(totals.simulated),
        totals.event_count,
        totals.trace_sum,
    );
    let unreached_marks = totals.unreached_marks();
    if !unreached_marks.is_empty() {
        page += &format!("marks not reached: {}\n", unreached_marks.join(", "));
    }
    page
}

/// The document of `sim -o json`. Fields are only ever added.
#[derive(Serialize)]
struct Document {
    schema: &'static str,
    first_seed: Wide,
    seeds: Wide,
    threads: usize,
    wall_s: f64,
    seeds_per_s: f64,
    simulated_s: f64,
    events: Wide,
    trace_sum: String,
    marks: BTreeMap<&'static str, Wide>,
    failure: Option<FailureDocument>,
}

#[derive(Serialize)]
struct FailureDocument {
    seed: Wide,
    invariant: String,
    detail: String,
    at_us: Wide,
    event: Wide,
    options: BTreeMap<&'static str, String>,
    faults: Vec<FaultDocument>,
    not_needed: Vec<&'static str>,
    trace: String,
    again: String,
}

#[derive(Serialize)]
struct FaultDocument {
    number: u32,
    at_ns: Wide,
    kind: String,
}

fn document(campaign: &Campaign, totals: &Totals, found: Option<&ShrunkFailure>) -> Document {
    Document {
        schema: "ringwood.sim/v1",
        first_seed: Wide(campaign.first),
        seeds: Wide(totals.seed_count),
        threads: campaign.thread_count,
        wall_s: totals.wall.as_secs_f64(),
        seeds_per_s: totals.seeds_per_s(),
        simulated_s: totals.simulated.as_secs_f64(),
        events: Wide(totals.event_count),
        trace_sum: format!("{:032x}", totals.trace_sum),
        marks: totals.marks.list().into_iter().map(|(name, count)| (name, Wide(count))).collect(),
        failure: found.map(|found| FailureDocument {
            seed: Wide(found.original.seed),
            invariant: found.shrunk.failure.invariant.clone(),
            detail: found.shrunk.failure.detail.clone(),
            at_us: Wide(found.shrunk.failure.at.0 / 1_000),
            event: Wide(found.shrunk.failure.event),
            options: trace::options(&found.shrunk.swarm),
            faults: found
                .shrunk
                .swarm
                .faults()
                .into_iter()
                .map(|fault| FaultDocument {
                    number: fault.number,
                    at_ns: Wide(fault.at.0),
                    kind: fault.kind,
                })
                .collect(),
            not_needed: found.unneeded.clone(),
            trace: found.path.display().to_string(),
            again: found.command.clone(),
        }),
    }
}
