//! The RabbitMQ target: each record is a persistent message to a quorum queue, with publisher
//! confirms.
//!
//! Erlang nodes find each other through the epmd daemon, which would outlive them. So a private
//! epmd is started first and stopped with the nodes. The client connects to the queue's leader.

use std::error::Error;
use std::path::Path;
use std::process::Command;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use lapin::options::{BasicPublishOptions, ConfirmSelectOptions, QueueDeclareOptions};
use lapin::types::{AMQPValue, FieldTable};
use lapin::{BasicProperties, Channel, Connection, ConnectionProperties, PublisherConfirm};
use ringwood_bench::target::Target;
use ringwood_net::client::Outcome;
use tokio::net::TcpStream;

use crate::failure::Failure;
use crate::requests::outcome;
use crate::rival::{Durability, Ports, Rival, SystemInfo, nodes};
use crate::servers::{Servers, command, find};

const INSTALL: &str = "apt-get install rabbitmq-server";

/// The location of Debian's real scripts. The wrappers on the PATH insist on the rabbitmq user.
const SCRIPTS: &str = "/usr/lib/rabbitmq/bin";

/// Name of the queue.
const LOG: &str = "log";

/// The shared secret of the Erlang nodes.
const COOKIE: &str = "compare";

/// The AMQP delivery mode of a message that is stored on disk.
const PERSISTENT: u8 = 2;

/// Starts a cluster and declares the queue.
pub(crate) async fn start(dir: &Path, ports: Ports) -> Result<Rival<Queue>, Failure> {
    let program = find("rabbitmq-server", &[SCRIPTS], INSTALL)?;
    let control = find("rabbitmqctl", &[SCRIPTS], INSTALL)?;
    let epmd = find("epmd", &[], INSTALL)?;
    let mut servers = Servers::new(dir, ports)?;
    let mut names = command(&epmd)?;
    names.args([
        "-address",
        "127.0.0.1",
        "-port",
        &ports.other(0).to_string(),
    ]);
    servers.start("epmd", names)?;
    // Wait for epmd, or a node would start its own, which would outlive this process.
    let names = ("127.0.0.1", ports.other(0));
    servers
        .wait_for(async || TcpStream::connect(names).await)
        .await?;

    let mut config = "cluster_formation.peer_discovery_backend = classic_config\n".to_owned();
    for (number, name) in nodes() {
        let key = format!("cluster_formation.classic_config.nodes.{}", number + 1);
        config.push_str(&format!("{key} = {name}@localhost\n"));
    }
    let config = servers.write("rabbitmq.conf", &config)?;
    let plugins = servers.write("enabled_plugins", "[].\n")?;
    // Disable the schedulers' busy-waiting, as RabbitMQ's guide recommends for shared cores.
    let erlang = format!(
        "-setcookie {COOKIE} -kernel inet_dist_use_interface {{127,0,0,1}} \
         +sbwt none +sbwtdcpu none +sbwtdio none"
    );
    for (number, name) in nodes() {
        let mut command = command(&program)?;
        in_cluster(&mut command, servers.home(), ports);
        command
            .env("RABBITMQ_NODENAME", format!("{name}@localhost"))
            .env("RABBITMQ_CONFIG_FILE", &config)
            .env("RABBITMQ_ENABLED_PLUGINS_FILE", &plugins)
            .env("RABBITMQ_NODE_IP_ADDRESS", "127.0.0.1")
            .env("RABBITMQ_NODE_PORT", ports.client(number).to_string())
            .env("RABBITMQ_DIST_PORT", ports.peer(number).to_string())
            .env("RABBITMQ_MNESIA_BASE", servers.home().join(&name))
            .env("RABBITMQ_LOG_BASE", servers.home().join(&name))
            .env("RABBITMQ_LOGS", "-")
            .env("RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS", &erlang)
            // This makes the script exec the server, instead of supervising it.
            .env("RUNNING_UNDER_SYSTEMD", "true");
        servers.start(&name, command)?;
    }
    servers.wait_for(async || listen(ports).await).await?;

    let home = servers.home().to_owned();
    // Wait for all nodes: a queue declared earlier would permanently lack a replica.
    let all = nodes().count().to_string();
    let complete = ["await_online_nodes", &all, "--timeout", "5"];
    servers
        .wait_for(async || rabbitmqctl(&control, &complete, &home, ports).await)
        .await?;
    let version = servers
        .wait_for(async || rabbitmqctl(&control, &["version"], &home, ports).await)
        .await?;
    let queue = servers.wait_for(async || open(ports).await).await?;
    Ok(Rival {
        target: queue,
        info: SystemInfo {
            version,
            durability: Durability::Synced,
            settings: "quorum queue, persistent messages, publisher confirms; +sbwt none; \
                       connected to the queue's leader"
                .into(),
        },
        servers,
    })
}

/// Sets the environment that isolates this cluster from any other RabbitMQ on the machine.
fn in_cluster(command: &mut Command, home: &Path, ports: Ports) {
    command
        .env("HOME", home)
        .env("RABBITMQ_CONF_ENV_FILE", "/dev/null")
        .env("ERL_EPMD_ADDRESS", "127.0.0.1")
        .env("ERL_EPMD_PORT", ports.other(0).to_string());
}

/// Runs `rabbitmqctl` against the first node, and returns its output.
async fn rabbitmqctl(
    control: &Path,
    arguments: &[&str],
    home: &Path,
    ports: Ports,
) -> Result<String, Box<dyn Error + Send + Sync>> {
    let mut command = command(control)?;
    in_cluster(&mut command, home, ports);
    command
        .args(["--quiet", "--erlang-cookie", COOKIE])
        .args(["--node", "node-1@localhost"])
        .args(arguments);
    let mut command = tokio::process::Command::from(command);
    let output = command.kill_on_drop(true).output().await?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned()),
        false => Err(String::from_utf8_lossy(&output.stderr).into()),
    }
}

/// Checks that all nodes accept connections, which they do once they have joined the cluster.
async fn listen(ports: Ports) -> std::io::Result<()> {
    for (number, _) in nodes() {
        TcpStream::connect(("127.0.0.1", ports.client(number))).await?;
    }
    Ok(())
}

async fn open(ports: Ports) -> lapin::Result<Queue> {
    let address = format!("amqp://guest:guest@127.0.0.1:{}/%2f", ports.client(0));
    let connection = Connection::connect(&address, ConnectionProperties::default()).await?;
    let channel = connection.create_channel().await?;
    let mut kind = FieldTable::default();
    kind.insert(
        "x-queue-type".into(),
        AMQPValue::LongString("quorum".into()),
    );
    let options = QueueDeclareOptions {
        durable: true,
        ..QueueDeclareOptions::default()
    };
    channel.queue_declare(LOG.into(), options, kind).await?;
    channel
        .confirm_select(ConfirmSelectOptions::default())
        .await?;
    Ok(Queue {
        channel,
        _connection: connection,
    })
}

/// A target that relies on the client's own pipelining.
#[derive(Debug)]
pub(crate) struct Queue {
    channel: Channel,
    /// Keeps the connection open.
    _connection: Connection,
}

impl Target for Queue {
    type Pending = BoxFuture<'static, Outcome>;

    async fn offer(&self, _lane: usize, record: Bytes) -> Self::Pending {
        let properties = BasicProperties::default().with_delivery_mode(PERSISTENT);
        let options = BasicPublishOptions::default();
        let sent = self
            .channel
            .basic_publish("".into(), LOG.into(), options, &record, properties);
        let sent = sent.await;
        async move { outcome(confirmed(sent).await) }.boxed()
    }
}

async fn confirmed(
    sent: lapin::Result<PublisherConfirm>,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    match sent?.await?.is_ack() {
        true => Ok(()),
        false => Err("the broker refused a message".into()),
    }
}
