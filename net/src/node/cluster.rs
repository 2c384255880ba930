//! A cluster in one process, on loopback, for development and tests. Each node has its own threads,
//! sockets and directory.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use ringwood_core::limits::VOTER_COUNT_MAX;

use crate::client::{Client, ConnectError};
use crate::config::{
    self, ConfigError, IDENTITY_COPY_FILE, IDENTITY_FILE, Identity, Layout, VoterAddress,
};
use crate::failure::{NodeFailure, StartError};
use crate::node::{Node, NodeBuilder, cores_for, listen_on};

/// Settings for an in-process [`Cluster`].
#[derive(Clone, Debug)]
pub struct ClusterOptions {
    /// The cluster's name.
    pub cluster: String,
    /// Voters, named `node-1` and so on.
    pub node_count: usize,
    /// The first of the nodes' consecutive ports, or 0 for any free ports.
    pub first_port: u16,
    /// Names of the logs.
    pub logs: Vec<String>,
    /// Use the page cache instead of direct I/O. For development only.
    pub buffered_io: bool,
}

impl Default for ClusterOptions {
    /// Three nodes on any ports, sixteen logs.
    fn default() -> Self {
        Self {
            cluster: "dev".to_owned(),
            node_count: 3,
            first_port: 0,
            logs: default_logs(),
            buffered_io: false,
        }
    }
}

/// The default log names: `log-0` to `log-15`.
#[must_use]
pub fn default_logs() -> Vec<String> {
    (0..16).map(|number| format!("log-{number}")).collect()
}

/// An embedded cluster. Dropping it stops its nodes.
#[derive(Debug)]
#[must_use = "dropping a cluster stops it, and discards its failures"]
pub struct Cluster {
    dir: PathBuf,
    options: ClusterOptions,
    shard_count: usize,
    voters: Vec<VoterAddress>,
    nodes: Vec<Option<Node>>,
    builders: Vec<NodeBuilder>,
}

impl Cluster {
    /// Creates or reopens a cluster, with one subdirectory of `dir` per node, and starts it.
    ///
    /// # Errors
    /// If a node fails to start. The others are then stopped.
    pub fn start(dir: &Path, options: ClusterOptions) -> Result<Self, StartError> {
        let shard_count = stored_shard_count(dir).unwrap_or(1);
        Self::start_sharded(dir, options, shard_count)
    }

    /// Like [`start`](Self::start), with `shard_count` threads per node.
    ///
    /// # Errors
    /// Also if the count is out of range, or `dir` holds a cluster with another count.
    pub fn start_sharded(
        dir: &Path,
        options: ClusterOptions,
        shard_count: usize,
    ) -> Result<Self, StartError> {
        Self::start_with(dir, options, shard_count, |_, builder| builder)
    }

    /// Like [`start_sharded`](Self::start_sharded). `configure` gets each node's position and builder.
    ///
    /// # Errors
    /// See [`start_sharded`](Self::start_sharded).
    pub fn start_with(
        dir: &Path,
        options: ClusterOptions,
        shard_count: usize,
        configure: impl Fn(usize, NodeBuilder) -> NodeBuilder,
    ) -> Result<Self, StartError> {
        if !(1..=VOTER_COUNT_MAX).contains(&options.node_count) {
            return Err(ConfigError::Count {
                what: "nodes",
                count: options.node_count,
                count_max: VOTER_COUNT_MAX,
            }
            .into());
        }
        check_shard_count(dir, shard_count)?;
        // Bind first, because every node needs all the addresses.
        let mut listeners = Vec::with_capacity(options.node_count);
        let mut voters = Vec::with_capacity(options.node_count);
        for number in 0..options.node_count {
            let port = match options.first_port {
                0 => 0,
                first => port_of(first, number)?,
            };
            let listener = listen_on((Ipv4Addr::LOCALHOST, port).into())?;
            let address = listener.local_address().map_err(|error| StartError::Listen {
                address: (Ipv4Addr::LOCALHOST, port).into(),
                error,
            })?;
            voters.push(VoterAddress { name: node_name(number), address: address.to_string() });
            listeners.push(listener);
        }
        let mut cluster = Self {
            dir: dir.to_owned(),
            nodes: Vec::new(),
            builders: Vec::new(),
            voters,
            options,
            shard_count,
        };
        // If all directories are new, no node has records to protect, and the caller may stop one at once.
        let has_old_node = (0..cluster.options.node_count).any(|it| cluster.is_initialised(it));
        for number in 0..cluster.options.node_count {
            cluster.init_node(number)?;
            let mut builder = configure(number, cluster.builder(number));
            builder.awaits_founders = has_old_node;
            cluster.builders.push(builder);
        }
        // Start in parallel, because a new node spends time zero-filling its journal.
        let started: Vec<Result<Node, StartError>> = std::thread::scope(|scope| {
            let starting: Vec<_> = listeners
                .into_iter()
                .enumerate()
                .map(|(number, listener)| {
                    let builder = cluster.builders[number].clone().listener(listener);
                    scope.spawn(move || builder.start())
                })
                .collect();
            starting
                .into_iter()
                .map(|thread| thread.join().expect("a start does not panic"))
                .collect()
        });
        for node in started {
            cluster.nodes.push(Some(node?));
        }
        Ok(cluster)
    }

    /// `HOST:PORT` of every node, running or not.
    #[must_use]
    pub fn endpoints(&self) -> Vec<String> {
        self.voters.iter().map(|voter| voter.address.clone()).collect()
    }

    /// Connects a client with the default settings. For others, such as TLS, use [`Client::builder`].
    ///
    /// # Errors
    /// If no node answers.
    pub async fn connect(&self) -> Result<Client, ConnectError> {
        let builder = Client::builder().cluster(&self.options.cluster);
        builder.endpoints(self.endpoints()).connect().await
    }

    /// The nodes; `None` for a stopped one.
    #[must_use]
    pub fn nodes(&self) -> &[Option<Node>] {
        &self.nodes
    }

    /// Position of the node with this name.
    #[must_use]
    pub fn position(&self, name: &str) -> Option<usize> {
        self.voters.iter().position(|voter| voter.name == name)
    }

    /// Stops one node, if it is running.
    ///
    /// # Errors
    /// See [`Node::stop`].
    pub fn stop_node(&mut self, position: usize) -> Result<(), NodeFailure> {
        self.nodes[position].take().map_or(Ok(()), Node::stop)
    }

    /// Restarts a stopped node on the same port.
    ///
    /// # Errors
    /// If the node fails to start.
    pub fn start_node(&mut self, position: usize) -> Result<(), StartError> {
        assert!(self.nodes[position].is_none(), "the node is already running");
        self.nodes[position] = Some(self.builders[position].clone().start()?);
        Ok(())
    }

    /// Stops all nodes.
    ///
    /// # Errors
    /// The first error from [`Node::stop`].
    pub fn stop(mut self) -> Result<(), NodeFailure> {
        let mut result = Ok(());
        for position in 0..self.nodes.len() {
            let stopped = self.stop_node(position);
            if result.is_ok() {
                result = stopped;
            }
        }
        result
    }

    fn is_initialised(&self, number: usize) -> bool {
        let dir = self.node_dir(number);
        dir.join(IDENTITY_FILE).exists() || dir.join(IDENTITY_COPY_FILE).exists()
    }

    fn init_node(&self, number: usize) -> Result<(), ConfigError> {
        if self.is_initialised(number) {
            return Ok(());
        }
        let layout = Layout {
            cluster: self.options.cluster.clone(),
            node: node_name(number),
            voters: self.voters.clone(),
            logs: self.options.logs.clone(),
        };
        config::init_sharded(&self.node_dir(number), &layout, self.shard_count)
    }

    fn node_dir(&self, number: usize) -> PathBuf {
        self.dir.join(node_name(number))
    }

    fn builder(&self, number: usize) -> NodeBuilder {
        let port = self.voters[number].address.parse::<SocketAddr>();
        Node::builder(self.node_dir(number))
            .expect_name(node_name(number))
            .voters(self.voters.clone())
            .listen(port.expect("it was an address when it was listened on"))
            .cpus(cores_for(number, self.options.node_count, self.shard_count))
            .buffered_io(self.options.buffered_io)
    }
}

/// The shard count of the cluster below `dir`, if there is one.
#[doc(hidden)]
#[must_use]
pub fn stored_shard_count(dir: &Path) -> Option<usize> {
    let (_, placement) = Identity::read_placed(&dir.join(node_name(0))).ok()?;
    Some(placement.shard_count().into())
}

/// Refuses a shard count that differs from that of the cluster below `dir`.
#[doc(hidden)]
pub fn check_shard_count(dir: &Path, shard_count: usize) -> Result<(), ConfigError> {
    match stored_shard_count(dir) {
        Some(stored) if stored != shard_count => {
            let why = format!(
                "its shard count is {stored}, not {shard_count}; use {stored}, or another directory"
            );
            Err(ConfigError::unusable(dir, why))
        }
        _ => Ok(()),
    }
}

fn node_name(number: usize) -> String {
    format!("node-{}", number + 1)
}

fn port_of(first: u16, number: usize) -> Result<u16, ConfigError> {
    let port = usize::from(first) + number;
    u16::try_from(port).map_err(|_| ConfigError::Address {
        node: node_name(number),
        address: format!("127.0.0.1:{port}"),
    })
}
