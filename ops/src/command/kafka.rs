//! The Kafka flags of `serve` and `dev`.

mod certificate;
mod keys;
mod listeners;
mod oauth;
mod pinned;
mod tokens;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ringwood_core::limits::GROUP_COUNT_MAX;
use ringwood_kafka::port::{DEFAULT, Port};
use ringwood_kafka::{Listener, ListenerBuilder};
use ringwood_net::Node;
use ringwood_net::security::self_check::PortName;
use ringwood_ops::cli::address;
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::units::{parse_age, parse_count, parse_duration, parse_size};

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Kafka")]
pub(crate) struct Flags {
    /// Also serve Kafka clients, on this address
    #[arg(long, value_name = "HOST:PORT", value_parser = |it: &str| address::socket(it, address::KAFKA_PORT))]
    kafka: Option<SocketAddr>,
    /// Address that Kafka clients are told to use [default: that of --kafka]
    #[arg(long, requires = "kafka", value_name = "HOST:PORT", value_parser = address::parse_kafka)]
    kafka_advertise: Option<String>,
    /// Create a topic when a client first asks for it
    #[arg(long, requires = "kafka")]
    kafka_auto_create: bool,
    /// Partitions of a topic whose creator gives no count, unless 'cluster set' has given a default
    #[arg(long, requires = "kafka", value_name = "N", default_value_t = 1, value_parser = parse_partitions)]
    kafka_partitions: u16,
    /// How long a new consumer group waits for more members; 0 for no wait [default: 3s]
    #[arg(long, requires = "kafka", value_name = "TIME", value_parser = parse_delay)]
    kafka_initial_rebalance_delay: Option<Duration>,
    /// How long a consumer with group.protocol=consumer may be silent; set on every node [default: 45s]
    #[arg(long, requires = "kafka", value_name = "TIME", value_parser = parse_session_timeout)]
    kafka_session_timeout: Option<Duration>,
    /// Delete the offsets of a consumer group that has had no members for this long, such as 7d [default: never]
    #[arg(long, requires = "kafka", value_name = "TIME", value_parser = parse_age)]
    kafka_offset_retention: Option<Duration>,
    /// Longest transaction.timeout.ms that a producer may ask for; set on every node [default: 15min]
    #[arg(long, requires = "kafka", value_name = "TIME", value_parser = parse_transaction_timeout)]
    kafka_transaction_max_timeout: Option<Duration>,
    /// Memory for consumer groups and their offsets; set on every node [default: 96MiB]
    #[arg(long, requires = "kafka", value_name = "SIZE", value_parser = parse_memory)]
    kafka_group_memory: Option<usize>,
    /// Memory for transactional ids and open transactions; set on every node [default: 96MiB]
    #[arg(long, requires = "kafka", value_name = "SIZE", value_parser = parse_memory)]
    kafka_transaction_memory: Option<usize>,
    #[command(flatten)]
    listeners: listeners::Flags,
    #[command(flatten)]
    oauth: oauth::Flags,
}

/// The listeners that the flags describe, before they are bound.
pub(super) struct Plan {
    /// The default one is the first.
    pub(super) ports: Vec<Port>,
    pub(super) certificates: Vec<Arc<certificate::Served>>,
    pub(super) provider: Option<oauth::Provider>,
}

impl Plan {
    /// The addresses of the listeners without logins of their own. They accept plaintext if the node does.
    pub(super) fn inheriting_addresses(&self) -> Vec<SocketAddr> {
        let ports = self.ports.iter().filter(|it| it.methods.is_none());
        ports.map(|it| it.address).collect()
    }

    /// Keeps the certificates and the provider's keys current, for as long as this runtime runs.
    pub(super) fn follow(self, node: &Node, listener: &Listener) {
        for port in self.ports.iter().filter(|it| it.has_tls() && it.certificate.is_none()) {
            node.security().advertise(PortName::Kafka(port.name.clone()), port.advertised());
        }
        tokio::spawn(certificate::follow(self.certificates, node.security()));
        if let Some(provider) = self.provider {
            provider.verifier.clocks.get_or_init(|| node.security().clocks().clone());
            tokio::spawn(provider.follow(listener.counters()));
        }
    }
}

fn parse_delay(text: &str) -> Result<Duration, String> {
    match text.trim() {
        "0" => Ok(Duration::ZERO),
        text => parse_duration(text),
    }
}

fn parse_session_timeout(text: &str) -> Result<Duration, String> {
    let timeout = parse_duration(text)?;
    let fits = (1000..=1_800_000).contains(&timeout.as_millis());
    fits.then_some(timeout).ok_or("expected 1s to 30min".into())
}

fn parse_transaction_timeout(text: &str) -> Result<Duration, String> {
    let timeout = parse_duration(text)?;
    let fits = (1..=i32::MAX as u128).contains(&timeout.as_millis());
    fits.then_some(timeout).ok_or("expected 1ms to 24d".into())
}

fn parse_memory(text: &str) -> Result<usize, String> {
    let size = Some(parse_size(text)?).filter(|it| (1 << 20..=1 << 40).contains(it));
    size.map(|it| it as usize).ok_or("expected 1MiB to 1TiB".into())
}

pub(super) fn parse_partitions(text: &str) -> Result<u16, String> {
    let count =
        parse_count(text).ok().filter(|count| (1..=GROUP_COUNT_MAX).contains(&usize::from(*count)));
    count.ok_or_else(|| format!("expected 1 to {GROUP_COUNT_MAX} partitions"))
}

impl Flags {
    /// The listeners' certificates and keys, which a running node reloads.
    pub(super) fn tls_files(&self) -> Vec<PathBuf> {
        self.listeners.files()
    }

    pub(super) fn oauth_ca_file(&self) -> Option<PathBuf> {
        self.oauth.ca_file()
    }

    pub(super) fn plan(&self, has_tls: bool) -> Result<Option<Plan>, Failure> {
        let Some(address) = self.kafka else {
            return Ok(None);
        };
        let default =
            Port { advertised: self.kafka_advertise.clone(), ..Port::new(DEFAULT, address) };
        let provider = self.oauth.provider(has_tls)?;
        let mut ports = self.listeners.ports(default, has_tls, provider.is_some())?;
        Ok(Some(Plan {
            certificates: self.listeners.add_certificates(&mut ports)?,
            ports,
            provider,
        }))
    }

    pub(super) fn bind(&self, plan: &Plan) -> Result<ListenerBuilder, Failure> {
        let (default, others) = (&plan.ports[0], &plan.ports[1..]);
        let mut builder = Listener::bind_port(default.clone()).map_err(unbound(default.address))?;
        for port in others {
            builder = builder.add_port(port.clone()).map_err(unbound(port.address))?;
        }
        if let Some(provider) = &plan.provider {
            builder = builder.tokens(provider.verifier.clone());
        }
        builder = builder
            .auto_create(self.kafka_auto_create)
            .partitions(self.kafka_partitions)
            .offset_retention(self.kafka_offset_retention);
        if let Some(delay) = self.kafka_initial_rebalance_delay {
            builder = builder.initial_rebalance_delay(delay);
        }
        if let Some(timeout) = self.kafka_session_timeout {
            builder = builder.session_timeout(timeout);
        }
        if let Some(timeout) = self.kafka_transaction_max_timeout {
            builder = builder.transaction_max_timeout(timeout);
        }
        if let Some(size) = self.kafka_group_memory {
            builder = builder.group_memory(size);
        }
        if let Some(size) = self.kafka_transaction_memory {
            builder = builder.transaction_memory(size);
        }
        Ok(builder)
    }

    /// The least and the most memory of the listener.
    pub(crate) fn memory_bounds(&self) -> (usize, usize) {
        match self.kafka {
            Some(_) => ringwood_kafka::memory_bounds(
                self.kafka_group_memory,
                self.kafka_transaction_memory,
            ),
            None => (0, 0),
        }
    }
}

pub(super) fn bind(address: SocketAddr) -> Result<ListenerBuilder, Failure> {
    Listener::bind(address).map_err(unbound(address))
}

fn unbound(address: SocketAddr) -> impl Fn(std::io::Error) -> Failure {
    move |error| {
        Failure::new(
            Exit::Refused,
            format!("cannot listen for Kafka clients on {address}: {error}"),
        )
        .fix("use a free port of this machine")
    }
}

pub(super) fn start(builder: ListenerBuilder, node: &Node) -> Result<Listener, Failure> {
    builder.start(node).map_err(|error| {
        Failure::new(Exit::Refused, error).fix("check --kafka and --kafka-advertise")
    })
}
