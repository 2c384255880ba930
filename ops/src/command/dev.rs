//! `dev`: runs a local cluster of real nodes, in this process or as child processes.

use std::path::PathBuf;
use std::time::Duration;

use ringwood_core::limits::VOTER_COUNT_MAX;
use ringwood_net::client::Client;
use ringwood_net::client::admin::Change;
use ringwood_net::cluster::{check_shard_count, default_logs, stored_shard_count};
use ringwood_net::node::core_count;
use ringwood_net::ring::IoBackend;
use ringwood_net::security::Tls;
use ringwood_net::{Cluster, ClusterOptions, Node};
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::signals::Stop;
use ringwood_ops::cli::{logging, output, profile, refusal};
use ringwood_ops::local::children::{Children, ChildrenOptions};
use ringwood_ops::local::home::{Home, addresses};
use ringwood_ops::local::secure::Secure;
use ringwood_ops::remote::connect;
use ringwood_ops::web::Audience;
use tokio::time::Instant;

use super::init::parse_shards;
use super::{http, kafka};

/// Interval between progress messages while waiting for leaders.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// How often nodes are asked whether all logs have a leader.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How often embedded nodes are checked for failure.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Run a local cluster for development
///
/// Nodes listen on PORT, PORT+1, ... and serve log-0 to log-15. Prints 'ready' and the endpoints
/// once every log has a leader. Stops on SIGTERM, SIGHUP or Ctrl-C; a second Ctrl-C exits
/// immediately. Without --dir, the data is deleted when the cluster stops.
#[derive(Debug, clap::Args)]
#[command(
    verbatim_doc_comment,
    after_help = "\
Examples:
  ringwood dev                             three nodes with temporary data
  ringwood dev --dir try                   keep the data in ./try, or reopen it
  ringwood dev --dir try --processes       one process per node, to test failures
  ringwood dev --nodes 5 --port 0          five nodes on any free ports"
)]
pub(crate) struct Args {
    /// Number of nodes [default: 3, or as many as DIR has]
    #[arg(long, value_name = "N")]
    nodes: Option<usize>,

    /// Threads per node [default: cores / nodes, from 1 to 16; or as many as DIR has]
    #[arg(long, value_name = "N", value_parser = parse_shards)]
    shards: Option<u16>,

    /// Keep the data in this directory, created if missing [default: a temporary one under /var/tmp]
    #[arg(long)]
    dir: Option<PathBuf>,

    /// Port of the first node; 0 picks free ports
    #[arg(long, default_value_t = 7401)]
    port: u16,

    /// Also serve Kafka clients, on this port and the following ones; topics are created on first use
    #[arg(long, value_name = "PORT")]
    kafka_port: Option<u16>,
    /// Partitions of a topic that is created on first use
    #[arg(long, requires = "kafka_port", value_name = "N", default_value_t = 1, value_parser = kafka::parse_partitions)]
    kafka_partitions: u16,
    /// Serve metrics and the console on this port and the following ones; 0 picks free ports
    #[arg(long, value_name = "PORT", default_value_t = 0)]
    http_port: u16,
    /// Use TLS and grants, with certificates in DIR/certs; the cluster then stays secure
    #[arg(long)]
    secure: bool,
    /// Run each node in its own process
    #[arg(long)]
    processes: bool,

    /// Use the page cache, for file systems without direct I/O (development only)
    #[arg(long)]
    buffered_io: bool,

    /// auto, io_uring or epoll; auto uses io_uring where it is allowed
    #[arg(long, value_name = "BACKEND", default_value = "auto")]
    #[arg(env = "RINGWOOD_IO_BACKEND", hide_env_values = true)]
    io_backend: IoBackend,

    #[command(flatten)]
    pub(crate) logging: logging::Flags,
}

pub(crate) async fn run(args: Args) -> Result<Exit, Failure> {
    let mut stop = Stop::listen()?;
    check(&args)?;
    let home = Home::open_or_create(args.dir.as_deref(), args.nodes)?;
    super::serve::warn_of_storage(&home.path);
    let brokers =
        args.kafka_port.map_or(Ok(Vec::new()), |port| addresses(port, home.node_count))?;
    let pages = match args.http_port {
        0 => vec!["127.0.0.1:0".to_owned(); home.node_count],
        port => addresses(port, home.node_count)?,
    };
    let secure = Secure::prepare(&home, args.secure)?;
    let secure = secure.as_ref();
    let mut nodes = Nodes::start(&args, &home, &brokers, &pages, secure).await?;
    let mut listeners = Vec::new();
    let mut servers = Vec::new();
    if let Nodes::Embedded(cluster) = &nodes {
        for (node, address) in cluster.nodes().iter().flatten().zip(&brokers) {
            let builder = kafka::bind(address.parse().expect("a loopback address"))?;
            listeners.push(kafka::start(
                builder
                    .auto_create(true)
                    .partitions(args.kafka_partitions)
                    .initial_rebalance_delay(Duration::ZERO),
                node,
            )?);
        }
        for (at, (node, address)) in cluster.nodes().iter().flatten().zip(&pages).enumerate() {
            let mut bound = http::bind(address.parse().expect("a loopback address"))?;
            bound.audience = Audience::Local;
            servers.push(bound.start(node, listeners.get(at))?);
        }
    }
    let page = match &nodes {
        Nodes::Embedded(_) => servers[0].url().to_string(),
        Nodes::Processes(children) => {
            children.iter().find_map(|it| it.url.clone()).unwrap_or_default()
        }
    };
    super::serve::warn_of_debug_build();
    tokio::select! {
        () = wait_for_leaders_with(nodes.endpoints(), &brokers, secure.map(|it| it.nodes[0].0.clone())) => {
            // A closed pipe does not stop the cluster.
            let _ = output::print(&ready(&nodes, &home, &brokers, &page, secure))?;
            tokio::select! {
                _ = stop.requested() => {}
                failure = nodes.watch() => return Err(failure),
            }
        }
        _ = stop.requested() => {}
        failure = nodes.watch() => return Err(failure),
    }
    drop(servers);
    drop(listeners);
    nodes.stop().await?;
    let (program, dir) = (output::program(), home.path.display());
    output::message(match home.scratch {
        Some(_) => format!("stopped, deleting the data; to keep it, use: {program} dev --dir DIR"),
        None => format!("stopped; reopen with: {program} dev --dir {dir}"),
    });
    Ok(Exit::Ok)
}

fn check(args: &Args) -> Result<(), Failure> {
    let count = args.nodes.unwrap_or(1);
    if count == 0 || count > VOTER_COUNT_MAX {
        return Err(Failure::new(Exit::Usage, format!("cannot run a cluster of {count} nodes"))
            .fix(format!("use --nodes 1 to {VOTER_COUNT_MAX}")));
    }
    let port = args.port.max(args.kafka_port.unwrap_or(0)).max(args.http_port);
    if port > u16::MAX - VOTER_COUNT_MAX as u16 {
        let cause = format!("port {port} is too high: the nodes need consecutive ports");
        return Err(
            Failure::new(Exit::Usage, cause).fix("use a lower --port, or 0 to pick free ports")
        );
    }
    Ok(())
}

/// The nodes, in this process or in one each.
#[derive(Debug)]
enum Nodes {
    Embedded(Cluster),
    Processes(Children),
}

impl Nodes {
    async fn start(
        args: &Args,
        home: &Home,
        brokers: &[String],
        pages: &[String],
        secure: Option<&Secure>,
    ) -> Result<Self, Failure> {
        let shard_count = args.shards.map(usize::from).or_else(|| stored_shard_count(&home.path));
        // A shard without a log would only cost disk space.
        let shard_count = shard_count
            .unwrap_or_else(|| (core_count() / home.node_count).clamp(1, default_logs().len()));
        if args.processes {
            check_shard_count(&home.path, shard_count)
                .map_err(|error| refusal::of_config(&error))?;
            let addresses = addresses(args.port, home.node_count)?;
            let kafka_args = |address| {
                vec![
                    format!("--kafka={address}"),
                    "--kafka-auto-create".into(),
                    "--kafka-initial-rebalance-delay=0".into(),
                    format!("--kafka-partitions={}", args.kafka_partitions),
                ]
            };
            let node_args = pages.iter().enumerate().map(|(position, page)| {
                let mut words = brokers.get(position).map_or_else(Vec::new, kafka_args);
                words.push(format!("--http={page}"));
                words.push("--http-records=local".into());
                words.extend(args.logging.to_args());
                if args.io_backend != IoBackend::Auto {
                    words.push(format!("--io-backend={}", args.io_backend));
                }
                words.extend(secure.map(|it| it.serve_arg(position)));
                words
            });
            let options = ChildrenOptions {
                node_args: node_args.collect(),
                buffered_io: args.buffered_io,
                shard_count,
                ..ChildrenOptions::new("dev", &home.path, addresses)
            };
            return Children::start(&options).await.map(Self::Processes);
        }
        let options = ClusterOptions {
            node_count: home.node_count,
            first_port: args.port,
            cluster: "dev".to_string(),
            logs: default_logs(),
            buffered_io: args.buffered_io,
        };
        Cluster::start_with(&home.path, options, shard_count, |position, builder| {
            let builder = builder.io_backend(args.io_backend);
            match secure.map(|it| it.nodes[position].clone()) {
                Some((tls, gossip_key)) => builder.tls(tls).gossip_key_file(gossip_key),
                None => builder,
            }
        })
        .map(Self::Embedded)
        .map_err(refusal::of_start)
    }

    fn endpoints(&self) -> Vec<String> {
        match self {
            Self::Embedded(cluster) => cluster.endpoints(),
            Self::Processes(children) => children.addresses(),
        }
    }

    /// Reports nodes that exit. Returns once all embedded nodes have failed.
    async fn watch(&mut self) -> Failure {
        match self {
            Self::Embedded(cluster) => watch_embedded(cluster).await,
            Self::Processes(children) => children.watch().await,
        }
    }

    async fn stop(self) -> Result<(), Failure> {
        match self {
            // Keeps this thread free to handle a second Ctrl-C.
            Self::Embedded(cluster) => tokio::task::spawn_blocking(|| cluster.stop())
                .await
                .map_err(|panic| Failure::new(Exit::Internal, panic))?
                .map_err(|failure| Failure::new(Exit::Internal, failure)),
            Self::Processes(children) => {
                children.stop().await;
                Ok(())
            }
        }
    }
}

/// A failed embedded node leaves the others running.
async fn watch_embedded(cluster: &mut Cluster) -> Failure {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        cluster.nodes().iter().flatten().for_each(logging::log_notices);
        let ended = |node: &Option<Node>| node.as_ref().is_some_and(|node| !node.is_running());
        let Some(position) = cluster.nodes().iter().position(ended) else {
            continue;
        };
        let name = format!("node-{}", position + 1);
        if let Err(failure) = cluster.stop_node(position) {
            output::message(format!("error: {name} failed: {failure}"));
        }
        if cluster.nodes().iter().all(Option::is_none) {
            return Failure::new(Exit::Internal, "all nodes have failed")
                .fix("fix the errors above, then start again");
        }
    }
}

/// Waits until every log has a leader. There is no timeout, because a busy disk delays elections.
pub(super) async fn wait_for_leaders(endpoints: Vec<String>, brokers: &[String]) {
    wait_for_leaders_with(endpoints, brokers, None).await;
}

/// Says from time to time what is being waited for.
fn progress() -> impl FnMut(&str) {
    let mut next_message_at = Instant::now() + PROGRESS_INTERVAL;
    move |why| {
        if Instant::now() > next_message_at {
            output::message(format!("waiting for leaders: {why}"));
            next_message_at = Instant::now() + PROGRESS_INTERVAL;
        }
    }
}

async fn wait_for_leaders_with(endpoints: Vec<String>, brokers: &[String], tls: Option<Tls>) {
    let mut say = progress();
    let client = loop {
        match connect::open_at_with(&endpoints, tls.clone()).await {
            Ok(client) => break client,
            Err(error) => say(&error.to_string()),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    // This also waits for the catalog.
    while let Err(error) = client.apply(&Change::Upgrade).await {
        say(&error.to_string());
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    while !brokers.is_empty()
        && !ringwood_kafka::brokers(&client)
            .await
            .is_ok_and(|all| brokers.iter().all(|it| all.values().any(|known| known == it)))
    {
        say("the Kafka listeners have not registered");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    await_leaders(&client).await;
}

/// Like `wait_for_leaders`, for the cluster that a client has chosen.
async fn await_leaders(client: &Client) {
    let mut say = progress();
    loop {
        let survey = connect::survey(client).await;
        if survey.led_count() == survey.logs.len() {
            return;
        }
        say(&survey.reasons.join("; "));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The `ready` line, followed by commands to try.
fn ready(
    nodes: &Nodes,
    home: &Home,
    brokers: &[String],
    page: &str,
    secure: Option<&Secure>,
) -> String {
    let endpoints = nodes.endpoints();
    let mut text = format!("ready {}\n", endpoints.join(","));
    if let Nodes::Processes(children) = nodes {
        for (child, endpoint) in children.iter().zip(&endpoints) {
            text.push_str(&format!("  {} {endpoint} pid {}\n", child.name(), child.pid));
        }
    }
    text.push_str(&format!("  data in {}\n", home.path.display()));
    if home.scratch.is_some() {
        text.push_str("  the data is deleted on exit; to keep it, start with --dir DIR\n");
    }
    text.push_str(&format!("  console at {page}\n"));
    let program = output::program();
    text.push_str("try, in another terminal:\n");
    if profile::selected().is_some() {
        text.push_str(&format!("  unset {}\n", profile::VARIABLE));
    }
    if endpoints.first().is_none_or(|first| first != "127.0.0.1:7401") {
        text.push_str(&format!("  export RINGWOOD_ENDPOINTS={}\n", endpoints.join(",")));
    }
    text.extend(secure.map(Secure::exports));
    for (words, note) in [
        ("append log-0", "  seq 1000 | "),
        ("read log-0 --from 990", "  "),
        ("tail log-0", "  "),
        ("status", "  "),
    ] {
        text.push_str(&format!("{note}{program} {words}\n"));
    }
    if let Some(broker) = brokers.first() {
        let broker = broker.clone() + &secure.map(Secure::kcat_args).unwrap_or_default();
        text += &format!("  echo hello | kcat -b {broker} -P -t greetings\n");
        text += &format!("  kcat -b {broker} -C -t greetings -e\n");
    }
    text
}
