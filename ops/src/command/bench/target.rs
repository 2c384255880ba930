//! The system under load: a Ringwood cluster through its own protocol, or any Kafka broker.

use std::io;
use std::sync::Arc;

use ringwood_bench::causes::{self, Snapshot};
use ringwood_bench::control::Control;
use ringwood_bench::kafka::{Batching, Cluster, KafkaTarget, Partition, Prepared, Shape};
use ringwood_bench::ledger::Ledger;
use ringwood_bench::readers::{Group, Readers, StartError};
use ringwood_bench::target::ClusterTarget;
use ringwood_bench::workload::{Measured, Plan};
use ringwood_core::id::Nanos;
use ringwood_net::client::{AppendError, Client};
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::flags::Global;
use ringwood_ops::cli::output;
use ringwood_ops::cli::units::parse_size;
use ringwood_ops::remote::connect;
use ringwood_ops::transfer::failure::append_failure;

use super::{Args, brokers};

/// Kafka's default limit.
const BATCH_SIZE_MAX: u64 = 1 << 20;

/// The cluster, before the logs are chosen.
pub(super) enum Connection {
    Native(Client),
    Kafka(Cluster),
}

pub(super) enum Target {
    /// With its first client.
    Native(ClusterTarget, Client),
    Kafka(KafkaTarget),
}

pub(super) fn parse_batch_size(text: &str) -> Result<usize, String> {
    match parse_size(text)? {
        size @ ..=BATCH_SIZE_MAX => Ok(size as usize),
        _ => Err("a batch holds at most 1MiB".into()),
    }
}

impl Target {
    pub(super) fn native(clients: Vec<Client>, logs: Vec<String>) -> Self {
        let first = clients[0].clone();
        Self::Native(ClusterTarget::new(clients, logs), first)
    }

    pub(super) async fn open(
        connection: Connection,
        args: &Args,
        global: &Global,
    ) -> Result<Self, Failure> {
        let mut clients = match connection {
            Connection::Native(client) => vec![client],
            Connection::Kafka(cluster) => {
                return Self::kafka(&cluster, args, false).await;
            }
        };
        connect::require_logs(&clients[0], args.log.iter().map(String::as_str))?;
        while clients.len() < args.producers {
            clients.push(connect::open_for_load(global, args.polls()).await?);
        }
        let clients = clients.iter().map(|it| it.with_token(args.fence.unwrap_or(0)));
        Ok(Self::native(clients.collect(), args.log.clone()))
    }

    /// With `creates`, it first creates the topics of the logs.
    pub(super) async fn kafka(
        cluster: &Cluster,
        args: &Args,
        creates: bool,
    ) -> Result<Self, Failure> {
        let batching = batching(args)?;
        let cluster = cluster.with(partitions(&args.log)?);
        cluster.prepare(creates).await.map_err(brokers::failure)?;
        Ok(Self::Kafka(KafkaTarget::start(cluster, args.producers, batching)))
    }

    /// The records are owed to the readers of `ledgers`.
    pub(super) async fn run(
        &self,
        plan: &Plan,
        ledgers: &[Arc<Ledger>],
        control: &Control,
    ) -> io::Result<Measured> {
        match self {
            Self::Native(target, _) => target.run_under(plan, ledgers, control).await,
            Self::Kafka(target) => {
                let measured = target.run(plan, ledgers, control).await;
                target
                    .first_error()
                    .inspect(|error| output::message(format!("a producer failed: {error}")));
                measured
            }
        }
    }

    /// Kafka brokers report no stages.
    pub(super) async fn snapshot(&self) -> Snapshot {
        match self {
            Self::Native(_, client) => Snapshot::take(client).await,
            Self::Kafka(_) => Snapshot::default(),
        }
    }

    pub(super) async fn round_trip(&self, log: &str) -> Option<Nanos> {
        match self {
            Self::Native(_, client) => causes::round_trip(client, log).await,
            Self::Kafka(_) => None,
        }
    }

    /// Ringwood's own acknowledgements name their terms instead.
    pub(super) async fn epochs(&self) -> Option<Vec<(i32, i32)>> {
        match self {
            Self::Native(..) => None,
            Self::Kafka(target) => target.epochs().await,
        }
    }

    pub(super) async fn start_readers(
        &self,
        group: Group,
        args: &Args,
        global: &Global,
    ) -> Result<Option<Readers>, Failure> {
        let (count, global) = (group.count(), global.clone());
        let open = async move || {
            let mut clients = Vec::new();
            while clients.len() < count {
                clients.push(connect::open(&global).await?);
            }
            Ok(clients)
        };
        let started = match self {
            _ if count == 0 => return Ok(None),
            Self::Native(..) => Readers::start_native(args.log.clone(), group, open).await,
            Self::Kafka(target) => Readers::start_kafka(target.cluster(), group).await,
        };
        started.map(Some).map_err(|error| match error {
            StartError::Thread(error) => {
                Failure::new(Exit::Internal, format!("cannot start the reader thread: {error}"))
            }
            StartError::Open(failure) => failure,
        })
    }

    /// The report counts a denied append as fenced. Token 0 changes nothing, and tells the two apart.
    pub(super) async fn explain(&self, failure: Failure, args: &Args) -> Failure {
        if failure.exit() == Exit::Refused
            && let Self::Native(_, client) = self
            && let Err(error @ AppendError::Denied) = client.fence(&args.log[0], 0).await
        {
            return append_failure("no append was acknowledged", error);
        }
        failure
    }
}

fn batching(args: &Args) -> Result<Batching, Failure> {
    let Some(record_count) = args.prepared else {
        return Ok(Batching::UpTo(args.batch_size));
    };
    let shape = Shape { record_count, is_json: args.json_records, compression: args.compression };
    let prepared = Prepared::new(shape, &args.payload, args.seed);
    prepared
        .map(Batching::Prepared)
        .map_err(|cause| Failure::new(Exit::Usage, cause).fix("lower --prepared or --payload"))
}

pub(super) fn partitions(logs: &[String]) -> Result<Vec<Partition>, Failure> {
    let partitions: Result<_, String> = logs.iter().map(|log| log.parse()).collect();
    partitions.map_err(|cause| {
        Failure::new(Exit::Usage, cause).fix("give --log as TOPIC-INDEX, such as orders-0")
    })
}
