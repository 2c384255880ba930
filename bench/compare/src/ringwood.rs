//! The Ringwood target: three processes of the real binary, and the client library.
//!
//! Retention is limited to 1 GiB, so that a long comparison does not fill the disk.

use std::path::Path;

use ringwood_bench::target::ClusterTarget;
use ringwood_net::client::Client;
use ringwood_net::client::admin::{Change, LogOptions};
use ringwood_net::{Layout, VoterAddress};

use crate::failure::{Failure, io};
use crate::rival::{Ports, nodes};
use crate::servers::{Servers, command};

/// The retention limit, divided among all logs.
const RETAINED_SIZE: u64 = 1 << 30;

/// A running Ringwood cluster.
#[derive(Debug)]
pub(crate) struct Ringwood {
    pub(crate) target: ClusterTarget,
    #[expect(dead_code, reason = "dropping it stops the servers")]
    servers: Servers,
}

impl Ringwood {
    /// Starts three nodes of `program`, and waits until every log accepts appends.
    pub(crate) async fn start(
        program: &Path,
        dir: &Path,
        ports: Ports,
        log_count: usize,
    ) -> Result<Self, Failure> {
        if !program.is_file() {
            return Err(Failure::NotBuilt(program.to_owned()));
        }
        let program = program.canonicalize().map_err(io("the binary"))?;
        let mut servers = Servers::new(dir, ports)?;
        let address = |number| format!("127.0.0.1:{}", ports.client(number));
        let voters = nodes().map(|(number, name)| VoterAddress { name, address: address(number) });
        let voters: Vec<_> = voters.collect();
        let logs: Vec<_> = (0..log_count).map(|number| format!("log-{number}")).collect();
        for (_, name) in nodes() {
            let home = servers.home().join(&name);
            let layout = Layout {
                cluster: "compare".into(),
                node: name.clone(),
                voters: voters.clone(),
                logs: logs.clone(),
            };
            ringwood_net::init(&home, &layout)?;
            let mut command = command(&program)?;
            command.arg("serve").arg(home);
            servers.start(&name, command)?;
        }
        let client = servers
            .wait_for(async || {
                let endpoints = nodes().map(|(number, _)| address(number));
                let client = Client::builder().endpoints(endpoints).connect().await;
                let client = client.map_err(|error| error.to_string())?;
                let options = LogOptions::default().retain_size(Some(RETAINED_SIZE / log_count as u64));
                let limited = client.apply(&Change::AlterLogs(logs.clone(), options)).await;
                limited.map_err(|error| error.to_string())?;
                for log in &logs {
                    let outcome = client.append(log, "ready").await;
                    outcome.offset().ok_or_else(|| outcome.to_string())?;
                }
                Ok::<_, String>(client)
            })
            .await?;
        Ok(Self { target: ClusterTarget::new(vec![client], logs), servers })
    }
}
