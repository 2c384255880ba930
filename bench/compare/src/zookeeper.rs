//! The ZooKeeper target: each record overwrites one znode, alone or batched in a `multi`.
//!
//! An overwrite is its cheapest durable operation; a znode per record would stay in its memory.
//! Requests go to the leader.

use std::error::Error;
use std::path::Path;
use std::process::Command;

use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use zookeeper_client::{Acls, Client, CreateMode};

use crate::failure::Failure;
use crate::requests::{Requests, Shape, Store};
use crate::rival::{Durability, Ports, Rival, SystemInfo, nodes};
use crate::servers::{Servers, command, find};

const INSTALL: &str = "apt-get install zookeeper";

/// Tuning from the administrator's guide. The default limit of 1,000 outstanding requests is below
/// the window. Worker threads are disabled, because handing requests between threads is a loss on
/// few cores.
const OPTIONS: [&str; 4] = [
    "-Xmx1g",
    "-Dzookeeper.globalOutstandingLimit=100000",
    "-Dzookeeper.commitProcessor.numWorkerThreads=0",
    "-Dzookeeper.nio.numWorkerThreads=0",
];

/// The znode that the records overwrite.
const PATH: &str = "/log";

/// Starts a cluster whose client sends requests of this shape.
pub(crate) async fn start(
    dir: &Path,
    ports: Ports,
    shape: Shape,
) -> Result<Rival<Requests>, Failure> {
    let jar = find("zookeeper.jar", &["/usr/share/java"], INSTALL)?;
    let java = find("java", &[], "apt-get install default-jre-headless")?;
    let mut servers = Servers::new(dir, ports)?;
    for (number, name) in nodes() {
        let home = servers.home().join(&name);
        let mut config = format!(
            "dataDir={}\nclientPort={}\nclientPortAddress=127.0.0.1\n\
             tickTime=2000\ninitLimit=10\nsyncLimit=5\nadmin.enableServer=false\n",
            home.display(),
            ports.client(number)
        );
        for (number, _) in nodes() {
            let (peer, election) = (ports.peer(number), ports.other(number));
            config.push_str(&format!(
                "server.{}=127.0.0.1:{peer}:{election}\n",
                number + 1
            ));
        }
        servers.write(&format!("{name}/myid"), &(number + 1).to_string())?;
        let config = servers.write(&format!("{name}.cfg"), &config)?;
        let mut command: Command = command(&java)?;
        command.args(OPTIONS).arg("-cp");
        command.arg(&jar);
        command
            .arg("org.apache.zookeeper.server.quorum.QuorumPeerMain")
            .arg(config);
        servers.start(&name, command)?;
    }
    let (port, version) = servers.wait_for(async || find_leader(ports).await).await?;
    let client = servers
        .wait_for(async || {
            let client = Client::connect(&format!("127.0.0.1:{port}")).await?;
            let options = CreateMode::Persistent.with_acls(Acls::anyone_all());
            client.mkdir(PATH, &options).await?;
            Ok::<_, zookeeper_client::Error>(client)
        })
        .await?;
    Ok(Rival {
        target: Requests::new(&ZooKeeper { client }, shape),
        info: SystemInfo {
            version,
            durability: Durability::Synced,
            settings: format!(
                "forceSync=yes, globalOutstandingLimit=100000, no worker threads; one session with the \
                 leader, {} requests in flight, {}",
                shape.request_count_max,
                match shape.record_count_max {
                    1 => "a setData each".to_owned(),
                    count => format!("multis of up to {count} setData"),
                }
            ),
        },
        servers,
    })
}

/// Finds the leader's port and version, by sending `srvr` to every node.
async fn find_leader(ports: Ports) -> Result<(u16, String), Box<dyn Error + Send + Sync>> {
    let mut leader = None;
    for (number, name) in nodes() {
        let port = ports.client(number);
        let mut stream = TcpStream::connect(("127.0.0.1", port)).await?;
        stream.write_all(b"srvr").await?;
        let mut text = String::new();
        stream.read_to_string(&mut text).await?;
        let value = |key: &str| text.lines().find_map(|line| line.strip_prefix(key));
        let mode = value("Mode: ").ok_or_else(|| format!("{name} says: {text}"))?;
        if mode == "leader" {
            let version = value("Zookeeper version: ").unwrap_or("unknown");
            let version = version.split(['-', ',']).next().unwrap_or_default();
            leader = Some((port, version.to_owned()));
        }
    }
    leader.ok_or_else(|| "no leader".into())
}

#[derive(Clone, Debug)]
struct ZooKeeper {
    client: Client,
}

impl Store for ZooKeeper {
    async fn store(&self, records: Vec<Bytes>) -> Result<(), Box<dyn Error + Send + Sync>> {
        if let [only] = &records[..] {
            self.client.set_data(PATH, only, None).await?;
            return Ok(());
        }
        let mut writer = self.client.new_multi_writer();
        for record in &records {
            writer.add_set_data(PATH, record, None)?;
        }
        writer.commit().await?;
        Ok(())
    }
}
