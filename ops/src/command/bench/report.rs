//! `bench report`: runs a standard suite on a local cluster, or reads saved results.
//! `ringwood-bench` renders the page.

use std::fmt::Display;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use clap::{Args as _, Command, FromArgMatches};
use ringwood_bench::annotated::Annotated;
use ringwood_bench::control::Control;
use ringwood_bench::environment::Environment;
use ringwood_bench::findings::{Document, Findings};
use ringwood_bench::floor::{self, FloorOptions};
use ringwood_bench::floor_report::FloorReport;
use ringwood_bench::html::Html;
use ringwood_net::client::Client;
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::Global;
use ringwood_ops::cli::signals::Stop;
use ringwood_ops::cli::{address, output, tls};
use ringwood_ops::local::children::{Children, ChildrenOptions};
use ringwood_ops::local::home::{Scratch, addresses};
use ringwood_ops::remote::connect;

use crate::command::bench::target::Target;
use crate::command::bench::{self, Bench, brokers};
use crate::command::dev;

/// The default log of `bench`.
const LOG: &str = "log-0";

/// An unreported load that lets the disk settle after the journals are created.
const WARM_UP: &str = "--closed --concurrency 64 --warmup 0s --duration 5s";

/// A benchmark suite, as `bench` arguments.
struct Suite {
    /// The floor and single-append latency both drift, so they are measured in consecutive pairs.
    pair_count: usize,
    floor_round_count: usize,
    /// Long enough for a p99.
    one_in_flight: &'static str,
    others: [&'static str; 5],
}

const FULL: Suite = Suite {
    pair_count: 5,
    floor_round_count: 11,
    one_in_flight: "--closed --concurrency 1 --duration 20s",
    others: [
        "--rate 1000 --duration 30s",
        "--rate 10000 --duration 30s",
        "--rate 50000 --duration 30s",
        "--closed --concurrency 1024 --duration 20s",
        "--sweep rate=2k..2M:x1.5 --duration 8s",
    ],
};

const QUICK: Suite = Suite {
    pair_count: 3,
    floor_round_count: 5,
    one_in_flight: "--closed --concurrency 1 --warmup 1s --duration 12s",
    others: [
        "--rate 1000 --warmup 1s --duration 12s",
        "--rate 10000 --warmup 1s --duration 10s",
        "--rate 50000 --warmup 1s --duration 10s",
        "--closed --concurrency 1024 --warmup 1s --duration 8s",
        "--sweep rate=2k..2M:x2 --warmup 1s --duration 5s",
    ],
};

/// The loads of `--kafka`, with their number of partitions. Each gets a topic of its own.
const KAFKA: [(usize, &str); 8] = [
    (1, "--closed --concurrency 1 --readers 1"),
    (1, "--rate 1000 --readers 1"),
    (6, "--rate 50000 --readers 6"),
    (100, "--rate 5000 --payload 1KiB --subscribers 4"),
    (100, "--closed --concurrency 64000 --prepared 64"),
    (6, "--closed --concurrency 15000 --prepared 250 --payload 1KiB"),
    (6, "--closed --concurrency 60000 --prepared 1000 --json-records --compression zstd"),
    (6, "--sweep rate=8k..8M:x4 --prepared 64"),
];

/// Benchmark this machine and write an HTML report
///
/// Starts three node processes and measures single-append latency against the machine's floor (see
/// 'bench --help'), several fixed rates, 1,024 appends in flight, and a rate sweep. The report is
/// one self-contained file, updated after each measurement. Takes about ten minutes and up to 15
/// GiB of temporary disk space; --quick halves both.
///
/// --kafka measures a running Kafka cluster instead: latency, delivery, large and compressed
/// batches, and a sweep. Each load creates a topic named ringwood-bench-..., and deletes it
/// afterwards.
///
/// --from builds the report from saved output of 'bench -o json' or 'bench report -o json'. Each
/// run with one append in flight is compared with the floor measurement that precedes it.
#[derive(Debug, clap::Args)]
#[command(
    verbatim_doc_comment,
    after_help = "\
Examples:
  ringwood bench report --quick
  ringwood bench report --dir /var/lib --html disk-b.html -o json > disk-b.json
  ringwood bench report --quick --kafka 127.0.0.1:9092
  ringwood bench report --from floor.json run.json sweep.json"
)]
pub(crate) struct Args {
    /// Use fewer and shorter runs
    #[arg(long)]
    quick: bool,

    /// Path of the HTML report
    #[arg(long, value_name = "FILE", default_value = "ringwood-bench.html")]
    html: PathBuf,

    /// Directory for temporary node data, on the disk to measure [default: /var/tmp]
    #[arg(long)]
    dir: Option<PathBuf>,

    /// Measure these Kafka brokers, of any cluster, instead of starting nodes
    #[arg(long, value_name = "HOST:PORT,..", value_delimiter = ',', value_parser = address::parse_kafka)]
    #[arg(conflicts_with_all = ["dir", "from"])]
    kafka: Vec<String>,

    #[command(flatten)]
    sasl: brokers::Sasl,

    /// Read results from these JSON files instead of measuring
    #[arg(long, value_name = "FILE", num_args = 1.., conflicts_with_all = ["quick", "dir"])]
    from: Vec<PathBuf>,

    /// Include a comparison with other systems: the output of 'ringwood-compare -o json'
    #[arg(long, value_name = "FILE")]
    rivals: Option<PathBuf>,
}

pub(crate) async fn run(args: Args, global: &Global) -> Result<Exit, Failure> {
    let mut page =
        Page { path: args.html.clone(), findings: Findings::default(), is_written: false };
    // Read the inputs first, so that a bad file fails before the run.
    for path in &args.from {
        let documents = read(path, "ringwood bench -o json")?.into_iter();
        documents.for_each(|document| page.findings.add(document));
    }
    if let Some(path) = &args.rivals {
        page.findings.add(read_rivals(path)?);
    }
    let measured = if !args.kafka.is_empty() {
        page.check_writable()?;
        measure_kafka(&args, global, &mut page).await
    } else if args.from.is_empty() {
        page.check_writable()?;
        let suite = if args.quick { &QUICK } else { &FULL };
        measure(suite, args.dir.as_deref(), global, &mut page).await
    } else {
        page.write()
    };
    let exit = match measured {
        Err(failure) if failure.exit() == Exit::Interrupted && page.is_written => Exit::Interrupted,
        measured => measured.map(|()| Exit::Ok)?,
    };
    bench::print(global.output, &page.findings)?;
    output::message(format!("wrote {}", page.path.display()));
    Ok(exit)
}

/// The results so far, and the path of the report.
struct Page {
    path: PathBuf,
    findings: Findings,
    is_written: bool,
}

impl Page {
    /// Rewrites the page, so that an interrupted run keeps its results.
    fn add(&mut self, document: Annotated<Document>) -> Result<(), Failure> {
        self.findings.add(document);
        self.write()
    }

    /// Checks that the path is writable, without changing an existing report.
    fn check_writable(&self) -> Result<(), Failure> {
        let existed = self.path.exists();
        let file = File::options().append(true).create(true).open(&self.path);
        file.map_err(|error| self.refused(&error))?;
        if !existed {
            std::fs::remove_file(&self.path).map_err(|error| self.refused(&error))?;
        }
        Ok(())
    }

    fn write(&mut self) -> Result<(), Failure> {
        self.is_written = true;
        let html = Html(&self.findings).to_string();
        std::fs::write(&self.path, html).map_err(|error| self.refused(&error))
    }

    fn refused(&self, error: &io::Error) -> Failure {
        Failure::new(Exit::Refused, format!("{}: {error}", self.path.display()))
            .fix("set --html to a writable path")
    }
}

/// Reads the saved output of the command `printer`.
pub(super) fn read(path: &Path, printer: &str) -> Result<Vec<Annotated<Document>>, Failure> {
    let text =
        ringwood_net::text::read(path).map_err(|error| read_failure(path, error, printer))?;
    Document::read(&text).map_err(|error| read_failure(path, error, printer))
}

fn read_rivals(path: &Path) -> Result<Annotated<Document>, Failure> {
    let printer = "ringwood-compare -o json";
    match <[_; 1]>::try_from(read(path, printer)?) {
        Ok([rivals]) if matches!(rivals.document, Document::Comparison(_)) => Ok(rivals),
        _ => Err(read_failure(path, "not a comparison with other systems", printer)),
    }
}

fn read_failure(path: &Path, cause: impl Display, printer: &str) -> Failure {
    Failure::new(Exit::Refused, format!("{}: {cause}", path.display()))
        .fix(format!("give a file with the output of '{printer}'"))
}

async fn measure(
    suite: &Suite,
    dir: Option<&Path>,
    global: &Global,
    page: &mut Page,
) -> Result<(), Failure> {
    let mut stop = Stop::listen()?;
    // Read the load average before adding to it.
    let environment = Environment::look();
    // Declared before the nodes, so that it is dropped after them.
    let scratch = Scratch::make(dir)?;
    let addresses = addresses(0, 3)?;
    let options = ChildrenOptions::new("bench", scratch.path(), addresses.clone());
    output::message(format!("three nodes in {}, removed afterwards", scratch.path().display()));
    let mut children = Children::start(&options).await?;
    let global = Global {
        endpoints: addresses,
        // The TLS flags are for --kafka.
        tls: tls::Files::default(),
        ..global.clone()
    };
    let measured = async {
        dev::wait_for_leaders(global.endpoints.clone(), &[]).await;
        let cluster = Cluster {
            client: connect::open(&global).await?,
            global: &global,
            environment,
            disk: scratch.path().parent().expect("a scratch directory has a parent"),
        };
        cluster.measure_all(suite, page).await
    };
    let ended = tokio::select! {
        measured = measured => measured,
        never = children.watch() => never,
        _ = stop.requested() => Err(Failure::new(Exit::Interrupted, "interrupted")),
    };
    children.stop().await;
    ended
}

async fn measure_kafka(args: &Args, global: &Global, page: &mut Page) -> Result<(), Failure> {
    let cluster = brokers::open(&args.kafka, &args.sasl, global).await?;
    let (mut stop, environment) = (Stop::listen()?, Environment::look());
    let brokers = args.kafka.join(",");
    let times = match args.quick {
        true => "--warmup 1s --duration 4s",
        false => "--duration 15s",
    };
    for (partition_count, load) in KAFKA {
        let line = format!("--kafka {brokers} --logs {partition_count} {load} {times}");
        let command = format!("ringwood bench {line}");
        output::message(&command);
        let mut args = parse(&line);
        args.log = super::scratch::names(partition_count);
        let bench = Bench {
            target: Target::kafka(&cluster, &args, true).await?,
            control: Control::default(),
            environment: environment.clone(),
            command,
            args: &args,
            global,
        };
        let document = tokio::select! {
            document = run_load(&bench) => document,
            _ = stop.requested() => Err(Failure::new(Exit::Interrupted, "interrupted")),
        };
        if let Target::Kafka(target) = &bench.target {
            let deleted = target.cluster().delete_topics().await;
            deleted.map_err(|error| Failure::new(Exit::Refused, error))?;
        }
        page.add(document?)?;
    }
    Ok(())
}

/// Runs a sweep or a single load.
async fn run_load(bench: &Bench<'_>) -> Result<Annotated<Document>, Failure> {
    if let Some(ladder) = &bench.args.sweep {
        let sweep = bench.run_sweep(ladder).await?;
        return Ok(sweep.map(Box::new).map(Document::Sweep));
    }
    let plan = bench.args.plan(bench.args.rate, bench.global);
    Ok(bench.measure(&plan).await?.map(Box::new).map(Document::Run))
}

struct Cluster<'a> {
    client: Client,
    global: &'a Global,
    environment: Environment,
    disk: &'a Path,
}

impl Cluster<'_> {
    async fn measure_all(&self, suite: &Suite, page: &mut Page) -> Result<(), Failure> {
        self.load(WARM_UP).await?;
        for _ in 0..suite.pair_count {
            page.add(self.floor(suite.floor_round_count).await?)?;
            page.add(self.load(suite.one_in_flight).await?)?;
        }
        for line in suite.others {
            page.add(self.load(line).await?)?;
        }
        Ok(())
    }

    async fn floor(&self, round_count: usize) -> Result<Annotated<Document>, Failure> {
        let command = format!("ringwood bench --floor --dir {}", self.disk.display());
        output::message(&command);
        let mut options = FloorOptions::new(self.disk);
        options.round_count = round_count;
        let measuring = options.clone();
        // Keeps this thread free to handle Ctrl-C.
        let floor = tokio::task::spawn_blocking(move || floor::measure(&measuring)).await;
        let floor = floor.map_err(|panic| Failure::new(Exit::Internal, panic))?;
        let floor = floor.map_err(bench::floor_failure)?;
        let environment = self.environment.clone();
        let report = FloorReport::new(&floor, &options, command, environment);
        Ok(Annotated::new(Document::Floor(Box::new(report))))
    }

    /// Runs the equivalent of `ringwood bench` with these arguments.
    async fn load(&self, line: &str) -> Result<Annotated<Document>, Failure> {
        let command = format!("ringwood bench {line}");
        output::message(&command);
        let mut args = parse(line);
        args.log = vec![LOG.to_string()];
        let bench = Bench {
            target: Target::native(vec![self.client.clone()], args.log.clone()),
            control: Control::default(),
            environment: self.environment.clone(),
            command,
            args: &args,
            global: self.global,
        };
        let mut document = run_load(&bench).await?;
        if let Document::Run(run) = &mut document.document {
            let cores = self.environment.cores;
            let shared = format!("three nodes and the load generator share {cores} cores");
            run.cautions.push(shared);
        }
        connect::trim_all(&self.client, LOG).await?;
        Ok(document)
    }
}

fn parse(line: &str) -> bench::Args {
    let command = bench::Args::augment_args(Command::new("bench").no_binary_name(true));
    let matches = command.try_get_matches_from(line.split(' '));
    matches
        .and_then(|matches| bench::Args::from_arg_matches(&matches))
        .expect("the built-in arguments are valid")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suite_arguments_are_valid_bench_flags() {
        parse(WARM_UP);
        for (_, load) in KAFKA {
            parse(&format!("--kafka localhost:9092 {load}"));
        }
        for suite in [FULL, QUICK] {
            let all = suite.others.into_iter().chain([suite.one_in_flight]);
            let loads: Vec<bench::Args> = all.map(parse).collect();
            assert_eq!(loads.iter().filter(|load| load.sweep.is_some()).count(), 1);
        }
    }
}
