//! `serve`: runs one node until it is stopped or fails.

mod check;
mod next_start;
mod retention;
#[cfg(test)]
mod settings_tests;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ringwood_bench::environment::IS_DEBUG_BUILD;
use ringwood_net::disk::storage_warning;
use ringwood_net::ring::{IoBackend, Lever, RingOptions, SpinMode};
use ringwood_net::{Node, NodeBuilder, VoterAddress};
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::parse_name;
use ringwood_ops::cli::signals::{Hangup, Stop};
use ringwood_ops::cli::units::{parse_duration, parse_size};
use ringwood_ops::cli::{address, logging, output, refusal, settings};
use ringwood_ops::offline::put_back;
use rustix::process::{Pid, Signal, getppid, set_parent_process_death_signal};
use sd_notify::NotifyState;

use super::init::parse_voter;
use super::{http, kafka, set_aside, tls};

/// The node is polled for failure, because a blocking wait would prevent stopping it.
const CHECK_INTERVAL: Duration = Duration::from_millis(300);

/// Run one node
///
/// Prints 'ready' and the node's address once it listens. Stops on SIGTERM, SIGHUP or Ctrl-C. A
/// second Ctrl-C exits immediately; acknowledged records are safe either way.
///
/// Every option can also come from a variable, such as RINGWOOD_SERVE_TLS_CERT for --tls-cert, or
/// from the file of --config. A flag overrides a variable, and a variable overrides the file.
#[derive(Debug, clap::Args)]
#[command(
    verbatim_doc_comment,
    after_help = "\
Examples:
  ringwood serve /var/lib/ringwood
  ringwood serve /var/lib/ringwood --listen 0.0.0.0:7401 --tls-cert certs/node-1.crt
  ringwood serve --config /etc/ringwood/ringwood.toml --poll=false --unset kafka
  ringwood serve --config /etc/ringwood/ringwood.toml --check"
)]
pub(crate) struct Args {
    /// Data directory created by 'init'
    dir: PathBuf,

    /// Address to listen on [default: this node's voter address]
    #[arg(long, value_name = "HOST:PORT", value_parser = |it: &str| address::socket(it, address::NODE_PORT))]
    listen: Option<SocketAddr>,

    /// Address to listen on without --listen, if the voter address is not this machine's; for containers
    #[arg(long, hide = true, value_name = "HOST:PORT", value_parser = |it: &str| address::socket(it, address::NODE_PORT))]
    listen_fallback: Option<SocketAddr>,

    /// Refuse to start unless DIR belongs to this node
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    node: Option<String>,

    /// New addresses of voters that have moved since 'init'
    #[arg(long, value_name = "NAME=HOST:PORT,..", value_delimiter = ',')]
    #[arg(value_parser = parse_voter)]
    voters: Vec<VoterAddress>,

    /// Addresses for peer connections only, such as relays that clients bypass
    #[arg(long, value_name = "NAME=HOST:PORT,..", hide = true)]
    #[arg(value_delimiter = ',', value_parser = parse_voter)]
    dial: Vec<VoterAddress>,

    #[command(flatten)]
    retention: retention::Flags,

    /// Encrypt gossip with this key (create it with 'openssl rand -hex 32'); set on every node [default with TLS: gossip.key beside the certificate]
    #[arg(long, value_name = "FILE")]
    gossip_key_file: Option<PathBuf>,

    /// Rack or zone of this node, over which replicas are spread
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    rack: Option<String>,

    /// Use the page cache, for file systems without direct I/O (development only)
    #[arg(long)]
    buffered_io: bool,

    /// auto, io_uring or epoll; auto uses io_uring where it is allowed
    #[arg(long, value_name = "BACKEND", default_value = "auto")]
    #[arg(env = "RINGWOOD_IO_BACKEND", hide_env_values = true)]
    io_backend: IoBackend,

    /// Busy-poll before sleeping to cut latency: adaptive, never, or always (uses a full core per
    /// shard)
    #[arg(long, value_name = "WHEN", default_value = "adaptive", value_parser = parse_spin)]
    spin: SpinMode,

    /// Polled mode: no system calls under steady load, at the cost of two busy cores per shard
    ///
    /// A kernel thread submits each shard's I/O. --cpus then lists two CPUs per shard.
    #[arg(long)]
    poll: bool,

    /// CPUs to pin the shards to, such as 0-3 or 2,4; or 'none' [default: the first ones, if the node has several shards and enough CPUs]
    #[arg(long, value_name = "LIST", value_parser = parse_cpus)]
    cpus: Option<CpuList>,

    /// Disable automatic leader balancing
    #[arg(long)]
    no_balance: bool,

    /// What SIGHUP does: stop the node, or reload its TLS files and keep it running
    #[arg(
        long,
        value_name = "ACTION",
        default_value = "stop",
        ignore_case = true,
        hide_possible_values = true
    )]
    on_hangup: OnHangup,

    #[command(flatten)]
    set_aside: set_aside::Flags,

    /// Shortest election timeout, whatever is measured; 30ms to 3s
    #[arg(long, value_name = "DURATION", default_value = "30ms", value_parser = parse_duration)]
    election_timeout_min: Duration,

    /// Longest election timeout, whatever is measured; 30ms to 3s
    #[arg(long, value_name = "DURATION", default_value = "3s", value_parser = parse_duration)]
    election_timeout_max: Duration,

    /// Allow lease reads, with leases of 10ms to 10s, which can delay a failover by as much; set on every node
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    read_lease: Option<Duration>,

    /// Memory for the whole node, from which its caches and buffers are sized [default: the container's limit, or the machine's memory]
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    memory: Option<u64>,

    /// Memory for the incomplete requests and unsent replies of all clients; at least 16MiB [default: 256MiB, or less if --memory is small]
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    client_memory: Option<u64>,

    /// Memory for recently written and read records, taken only when used; each shard gets at least 16MiB [default: a share of --memory]
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    read_cache: Option<u64>,

    /// Disable `io_uring` features, for benchmarks
    #[arg(long, value_name = "LEVER,..", hide = true, value_delimiter = ',')]
    without: Vec<Lever>,

    /// Allow only one journal write in flight, for benchmarks
    #[arg(long, hide = true)]
    one_write: bool,

    /// Replicate blocks only after the leader's own write, for benchmarks
    #[arg(long, hide = true)]
    send_late: bool,

    /// Exit when this parent process exits
    #[arg(long, value_name = "PID", hide = true, value_parser = parse_pid)]
    die_with: Option<Pid>,
    #[command(flatten)]
    pub(crate) settings: settings::Flags,
    #[command(flatten)]
    tls: tls::Flags,
    #[command(flatten)]
    kafka: kafka::Flags,
    #[command(flatten)]
    http: http::Flags,
    #[command(flatten)]
    pub(crate) logging: logging::Flags,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum OnHangup {
    Stop,
    Reload,
}

/// One value to clap, which would treat a field of type `Vec` as a repeated flag.
type CpuList = Vec<usize>;

fn parse_cpus(text: &str) -> Result<CpuList, String> {
    if text.trim().eq_ignore_ascii_case("none") {
        return Ok(Vec::new());
    }
    let range = |item: &str| {
        let (first, last) = item.split_once('-').unwrap_or((item, item));
        let [first, last] =
            [first, last].map(|cpu| cpu.trim().parse::<u16>().ok().map(usize::from));
        Some(first?..=last?).filter(|range| !range.is_empty())
    };
    let ranges: Option<Vec<_>> =
        text.split(',').filter(|item| !item.trim().is_empty()).map(range).collect();
    let ranges = ranges
        .filter(|ranges| !ranges.is_empty())
        .ok_or("expected CPU numbers such as 0-3 or 2,4; or 'none'")?;
    Ok(ranges.into_iter().flatten().collect())
}

pub(super) fn parse_spin(text: &str) -> Result<SpinMode, String> {
    match text.to_ascii_lowercase().as_str() {
        "adaptive" => Ok(SpinMode::default()),
        "never" => Ok(SpinMode::Never),
        "always" => Ok(SpinMode::Always),
        _ => Err("expected adaptive, never or always".into()),
    }
}

fn builder(args: &Args, kafka: Option<&kafka::Plan>) -> Result<NodeBuilder, Failure> {
    args.retention.refuse()?;
    let mut ring = RingOptions { spin: args.spin, ..RingOptions::default() };
    ring.setup.without = args.without.clone();
    let mut builder = Node::builder(&args.dir)
        .ring(ring)
        .io_backend(args.io_backend)
        .poll(args.poll)
        .buffered_io(args.buffered_io)
        .dial(args.dial.clone())
        .balance_leaders(!args.no_balance)
        .election_timeout_min(args.election_timeout_min)
        .election_timeout_max(args.election_timeout_max)
        .read_lease(args.read_lease.unwrap_or_default())
        .rack(args.rack.clone().unwrap_or_default())
        .set_aside_in(args.set_aside.place())
        .own_process(args.kafka.memory_bounds())
        .other_ports(kafka.map(kafka::Plan::inheriting_addresses).unwrap_or_default())
        .lock_memory();
    if let Some(size) = args.memory {
        builder = builder.memory(usize::try_from(size).unwrap_or(usize::MAX));
    }
    if let Some(cpus) = args.cpus.clone() {
        builder = builder.cpus(cpus);
    }
    if let Some(size) = args.client_memory {
        builder = builder.client_memory(usize::try_from(size).unwrap_or(usize::MAX));
    }
    if let Some(size) = args.read_cache {
        builder = builder.read_cache(usize::try_from(size).unwrap_or(usize::MAX));
    }
    builder = args.tls.apply(builder, args.gossip_key_file.as_deref())?;
    if let Some(path) = &args.gossip_key_file {
        builder = builder.gossip_key_file(path);
    }
    if args.one_write {
        builder = builder.one_write();
    }
    if args.send_late {
        builder = builder.send_late();
    }
    if let Some(address) = args.listen {
        builder = builder.listen(address);
    }
    if let Some(address) = args.listen_fallback {
        builder = builder.listen_fallback(address);
    }
    if let Some(name) = &args.node {
        builder = builder.expect_name(name);
    }
    if !args.voters.is_empty() {
        builder = builder.voters(args.voters.clone());
    }
    Ok(builder)
}

pub(crate) async fn run(args: Args) -> Result<Exit, Failure> {
    if args.settings.check {
        args.settings.notes.iter().for_each(output::message);
        return check::run(&args).await;
    }
    let mut stop = Stop::listen()?;
    let mut hangup = stop.take_hangup();
    if let Some(parent) = args.die_with
        && !is_bound_to(parent)?
    {
        return Ok(Exit::Interrupted);
    }
    if args.die_with.is_none() {
        args.settings.notes.iter().for_each(output::message);
    }

    let plan = args.kafka.plan(args.tls.is_on())?;
    let kafka = plan.as_ref().map(|it| args.kafka.bind(it)).transpose()?;
    let ports = Vec::from_iter(kafka.iter().flat_map(|it| it.ports().cloned()));
    let http = args.http.bind()?;
    let builder = builder(&args, plan.as_ref())?;
    let watch = next_start::Watch::new(&args);
    // A stalled disk can block startup, and must not block signal handling.
    let dir = args.dir.clone();
    let mut starting = tokio::task::spawn_blocking(move || {
        // The node can run without those blocks, and its start reports what keeps it from running.
        if let Err(failure) = put_back::run(&dir) {
            output::message(format!("warning: set-aside data was not examined: {failure}"));
        }
        builder.start()
    });
    let node = tokio::select! {
        started = &mut starting => match started {
            Ok(started) => started.map_err(refusal::of_start)?,
            Err(panic) => return Err(Failure::new(Exit::Internal, panic)),
        },
        // Startup is safe to interrupt at any point.
        () = await_stop(&mut stop, &mut hangup, args.on_hangup) => return Ok(Exit::Ok),
    };
    let kafka = kafka.map(|builder| kafka::start(builder, &node)).transpose()?;
    if let Some((plan, listener)) = plan.zip(kafka.as_ref()) {
        plan.follow(&node, listener);
    }
    if let Some(watch) = watch {
        tokio::spawn(watch.run(node.security()));
    }
    let http = http.map(|bound| bound.start(&node, kafka.as_ref())).transpose()?;
    // Children of `dev` would all print the same lines.
    if args.die_with.is_none() {
        output::message(format!("storage: {}", node.storage()));
        warn_of_storage(&args.dir);
        warn_of_debug_build();
        tls::warn_of_plaintext(&node, &ports);
        if let Some(memory) = node.memory() {
            output::message(memory);
        }
        output::message(format!("ring: {}", node.uring().trim_end()));
        output::message(format!("shards: {}", node.shard_count()));
        if let Some(listener) = &kafka {
            output::message(format!("kafka: {}", listener.advertised()));
            for port in &ports[1..] {
                output::message(format!("kafka '{}': {}", port.name, port.advertised()));
            }
        }
        if let Some(server) = &http {
            output::message(format!("http: {}", server.url()));
        }
    }
    if let (Some(server), Some(_)) = (&http, args.die_with) {
        let _ = output::print(&format!("http {}\n", server.url()))?;
    }
    let _ = output::print(&format!("ready {} {}\n", node.address(), node.name()))?;
    notify_supervisor(NotifyState::Ready);
    while node.is_running() {
        logging::log_notices(&node);
        tokio::select! {
            () = await_stop(&mut stop, &mut hangup, args.on_hangup) => break,
            () = tokio::time::sleep(CHECK_INTERVAL) => {}
        }
    }
    logging::log_notices(&node);
    notify_supervisor(NotifyState::Stopping);
    drop(http);
    // The listener first answers what it has accepted, which a single client can delay.
    if kafka.is_some() {
        node.hand_over().await;
    }
    let _ = tokio::task::spawn_blocking(|| drop(kafka)).await;
    if let Some(reason) = node.exclusion() {
        return Err(refusal::refused(reason));
    }
    // Keeps this thread free to handle a second Ctrl-C.
    let stopped = tokio::task::spawn_blocking(|| node.stop()).await;
    match stopped {
        Ok(Ok(())) => Ok(Exit::Ok),
        Ok(Err(failure)) => Err(Failure::new(Exit::Internal, failure)),
        Err(panic) => Err(Failure::new(Exit::Internal, panic)),
    }
}

/// Waits for a signal that stops the node. Cancel safe.
async fn await_stop(stop: &mut Stop, hangup: &mut Hangup, on_hangup: OnHangup) {
    loop {
        tokio::select! {
            _ = stop.requested() => return,
            () = hangup.received() => {}
        }
        if on_hangup == OnHangup::Stop {
            output::message(
                "warning: stopping on SIGHUP\n  fix: a renewal needs no signal; to keep running after one, use --on-hangup reload",
            );
            return;
        }
        // The node reads them every second in any case, and logs the result.
        output::message(
            "SIGHUP: changed TLS files are reloaded within a second; other settings need a restart",
        );
    }
}

/// Tells systemd, if it started this process with `Type=notify`.
fn notify_supervisor(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        output::message(format!("warning: cannot notify systemd: {error}"));
    }
}

/// Prints the known risks of the file system that holds `dir`.
pub(super) fn warn_of_storage(dir: &Path) {
    if let Some(warning) = storage_warning(dir) {
        output::message(format!("warning: {}\n  fix: {}", warning.cause, warning.fix));
    }
}

pub(crate) fn warn_of_debug_build() {
    if IS_DEBUG_BUILD {
        output::message(
            "warning: this debug build is slow, and not for measuring; install the optimised one with: cargo install --locked --path ops",
        );
    }
}

/// Has the kernel kill this process when its parent exits. Returns false if it already has. The
/// kernel watches the parent *thread*, so `dev` spawns children from its main thread.
pub(super) fn is_bound_to(parent: Pid) -> Result<bool, Failure> {
    set_parent_process_death_signal(Some(Signal::KILL)).map_err(|error| {
        Failure::new(Exit::Internal, format!("cannot watch the parent: {error}"))
    })?;
    Ok(getppid() == Some(parent))
}

pub(super) fn parse_pid(text: &str) -> Result<Pid, String> {
    let number = text.parse().map_err(|_| "not a number")?;
    Pid::from_raw(number).filter(|_| number > 0).ok_or_else(|| "not a process id".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_lists_are_read_as_people_type_them() {
        for seed in 0..500 {
            let (first, last, single) = (seed % 7, seed % 7 + seed % 5, seed);
            let (space, end) = (" ".repeat(seed % 3), ",".repeat(seed % 2));
            let text = format!("{space}{first}{space}-{last},{space}{single}{end}");
            assert_eq!(parse_cpus(&text), Ok((first..=last).chain([single]).collect()));
        }
        assert_eq!(parse_cpus("None"), Ok(vec![]));
        for text in ["", ",", "3-1", "-1", "a", "0-99999999999"] {
            assert!(parse_cpus(text).is_err(), "{text}");
        }
    }
}
