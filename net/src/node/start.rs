//! Starts a node: opens its directory, listens, and launches its threads.

use std::net::{IpAddr, SocketAddr, ToSocketAddrs, UdpSocket};
use std::sync::Mutex;
use std::time::Duration;

use ringwood_core::frame::header::ClusterTag;
use ringwood_core::gossip::is_label;
use ringwood_core::id::ShardId;
use ringwood_core::shard::{self, Config, Shape};
use rustix::process::Resource;

use super::check::Checked;
use super::entrances::Entrances;
use super::{Node, NodeBuilder, backend, cores_for, memory, plaintext};
use crate::clock::NodeClocks;
use crate::config;
use crate::config::{ConfigError, Founding, Identity, catalog_file, migrate};
use crate::control::{ControlThread, Setup, ask_before_start};
use crate::disk::Directory;
use crate::failure::StartError;
use crate::gossip::board::Board;
use crate::gossip::service::{self, Service};
use crate::notices::Notices;
use crate::ring::{IoError, Socket};
use crate::security::Security;
use crate::security::self_check::PortName;
use crate::security::served::host_of;
use crate::shards::threads::Threads;
use crate::shards::{cores, launch};
use crate::transport::conn::Budget;

/// How long to wait for a killed process's port to be released.
const BIND_TIMEOUT: Duration = Duration::from_secs(1);

impl NodeBuilder {
    fn shard_setup(&self) -> shard::Setup {
        self.timing.setup(self.balances_leaders, self.awaits_founders)
    }

    /// Recovers the journal, starts listening and connects to the peers. It blocks meanwhile, and raises the
    /// process's soft limit of open files to the hard limit.
    ///
    /// # Errors
    /// If startup fails. The logs are then unchanged.
    pub fn start(self) -> Result<Node, StartError> {
        raise_descriptor_limit();
        if let Some(layout) = &self.layout
            && (!self.dir.exists() || config::is_unused(&self.dir).unwrap_or(false))
        {
            config::init(&self.dir, layout)?;
        }
        let founding = Founding::read(&self.dir)?;
        // Lock first, so that a second process changes nothing.
        let directory = Directory::open(&self.dir, self.access)?;
        let Checked {
            catalog,
            addresses,
            relayed,
            topology,
            identity,
            key,
            address,
            history,
            reach,
            warnings,
        } = self.check_against(&founding)?;
        let shard_setup = self.shard_setup();
        let tls_mode = self.mode_in_use();
        let shard_count = usize::from(topology.shard_count);
        let shares = self.memory.divide_or_least(shard_count);
        let cpus = self.cpus.unwrap_or_else(|| match shard_count {
            1 => Vec::new(),
            _ => cores_for(0, 1, shard_count * cores::per_shard(self.is_polled)),
        });
        let absolute_dir = std::path::absolute(&self.dir).unwrap_or_else(|_| self.dir.clone());
        let has_tls = self.tls.is_some();
        let (notices, notices_received) = Notices::new();
        let security = Security::new(
            self.tls,
            self.tls_mode,
            catalog.policy().clone(),
            key.as_ref(),
            notices.clone(),
            NodeClocks::new(identity.node, topology.nodes.len()),
        );
        security.advertise(PortName::Node, identity.address().to_owned());
        if founding.needs_migration() {
            let older =
                migrate::older_peers(&identity, security.dialling()).map_err(StartError::Thread)?;
            if !older.is_empty() {
                return Err(migrate::refusal(&self.dir, &older).into());
            }
        }
        let restored = config::restore(&self.dir)?;
        migrate::store(&self.dir, &catalog)?;
        let refusal = ask_before_start(&catalog, &identity, &addresses, security.dialling());
        if let Some(reason) = refusal.map_err(StartError::Thread)? {
            // Without the marker, the next start asks again.
            let _ = catalog_file::exclude(&self.dir, &reason);
            return Err(ConfigError::unusable(&self.dir, reason).into());
        }
        let is_address_chosen = self.listener.is_some() || self.listen.is_some();
        let listener = match self.listener {
            Some(listener) => listener,
            None => listen_on(address)?,
        };
        let address = local_address(&listener)?;
        let (io_backend, probe) = backend::choose(self.io_backend, &self.ring)?;
        let calibration = directory.calibrate_on(io_backend)?;
        let memory = self.locks_memory.then(memory::lock);
        restored.into_iter().chain(warnings).for_each(|text| notices.report(text));
        if !is_address_chosen && let Some(text) = loopback_warning(identity.address(), address) {
            notices.report(text);
        }
        if let Some(cause) = probe.fallback_cause() {
            notices.report(format!("using epoll, because {cause}"));
        }

        match history.record(&self.dir, tls_mode) {
            Ok(()) => {}
            Err(error) if plaintext::is_disk_full(&error) => notices.report(format!(
                "cannot record whether this node requires TLS: {error}; free some space, and restart the node"
            )),
            Err(error) => return Err(ConfigError::Io { path: self.dir, error }.into()),
        }

        let tls_listener = has_tls.then(|| listener.clone());
        let listener = (!has_tls).then_some(listener);
        let board = Board::new(ClusterTag::of(identity.cluster));
        let has_joined = founding.identity.logs.is_empty();
        let plan = launch::Plan {
            config: Config {
                cluster: identity.cluster,
                cluster_name: identity.cluster_name.clone(),
                me: identity.node,
                incarnation: identity.incarnation,
                start: 0,
                shard: ShardId(0),
                voters: if has_joined { Vec::new() } else { founding.identity.voters },
                logs: founding.identity.logs,
                seed: 0,
                version: env!("CARGO_PKG_VERSION").to_owned(),
                storage: match memory {
                    None => calibration.to_string(),
                    Some(memory) => format!("{calibration}; {memory}"),
                } + &backend::status_suffix(&probe),
            },
            founding: founding.placement,
            shape: Shape { arena_count: shares.arena_count, ..self.shape },
            timing: self.timing,
            setup: shard_setup,
            root: directory,
            node_name: identity.node_name.clone(),
            set_aside_place: self.set_aside_place,
            calibration: calibration.clone(),
            ring: self.ring,
            io_backend,
            is_polled: self.is_polled,
            cpus,
            relayed,
            board: board.clone(),
            security: security.clone(),
            budget: Budget::new(shares.clients, shard_count),
            read_cache: shares.read_cache,
            notices: notices.clone(),
        };
        let (threads, events) = Threads::start(&identity.node_name, plan, &topology, listener)?;
        let entrances = Entrances::open(address, tls_listener, &security, &threads, shares.clients);
        let entrances = entrances.map_err(StartError::Thread)?;
        let rack = if self.rack.is_empty() {
            catalog.rack_of(identity.node).to_owned()
        } else {
            self.rack
        };
        let setup = Setup {
            dir: self.dir,
            identity: Identity { logs: Vec::new(), ..identity.clone() },
            addresses,
            listening: address,
            security: security.clone(),
            rack: rack.clone(),
            shards: threads.shards.clone(),
            notices: notices.clone(),
        };
        let control = ControlThread::start(setup, catalog, events).map_err(StartError::Thread)?;
        let gossip = Service::start(service::Plan {
            identity: identity.clone(),
            dir: absolute_dir.clone(),
            address,
            rack,
            key,
            board: board.clone(),
            notices: notices.clone(),
            shards_stopping: threads.stopping.clone(),
        });
        Ok(Node {
            id: identity.node,
            control,
            threads,
            security,
            reach,
            _entrances: entrances,
            gossip: Mutex::new(Some(gossip)),
            board,
            address,
            dir: absolute_dir,
            name: identity.node_name,
            storage: calibration.to_string(),
            memory,
            listener_memory: shares.listener,
            io_backend: probe.backend(),
            notices: notices_received,
            notifier: notices.notifier(),
        })
    }

    /// Unless an address is given, a node takes the first of its own addresses that this machine has.
    pub(super) fn listen_address(&self, identity: &Identity) -> Result<SocketAddr, StartError> {
        if let Some(listener) = &self.listener {
            return local_address(listener);
        }
        if let Some(address) = self.listen {
            return Ok(address);
        }
        let own = identity.address();
        let resolved = own.to_socket_addrs().map(Vec::from_iter);
        let is_local = |it: &SocketAddr| UdpSocket::bind((it.ip(), 0)).is_ok();
        let local = resolved.iter().flatten().copied().find(is_local);
        if let Some(fallback) = self.listen_fallback {
            let usable = local.filter(|it| loopback_warning(own, *it).is_none());
            return Ok(usable.unwrap_or(fallback));
        }
        let unresolved = |error| StartError::Resolve {
            node: identity.node_name.clone(),
            address: own.into(),
            error,
        };
        // Binding an address of another machine fails with the cause.
        let first = resolved.map_err(unresolved)?.first().copied();
        local.or(first).ok_or_else(|| {
            unresolved(std::io::Error::other("the host name resolves to no address"))
        })
    }

    /// Validates the settings that do not name a voter.
    pub(super) fn check(&self, shard_count: usize) -> Result<(), String> {
        self.timing.check()?;
        if !is_label(&self.rack) {
            return Err(format!(
                "rack {:?} is invalid; use up to 64 ASCII characters, without spaces",
                self.rack
            ));
        }
        self.memory.divide(shard_count)?;
        let cpus = self.cpus.as_deref().unwrap_or_default();
        let allowed = cores::allowed();
        if let Some(cpu) = cpus.iter().find(|cpu| !allowed.contains(cpu)) {
            return Err(format!("this process may not run on CPU {cpu}; choose from {allowed:?}"));
        }
        let has_duplicate = cpus.iter().enumerate().any(|(at, cpu)| cpus[..at].contains(cpu));
        if self.is_polled && (has_duplicate || (1..2 * shard_count).contains(&cpus.len())) {
            return Err(format!(
                "polled mode needs {} different CPUs, two for each shard, and the CPUs are {cpus:?}",
                2 * shard_count
            ));
        }
        if has_duplicate || (1..shard_count).contains(&cpus.len()) {
            return Err(format!(
                "the node has {shard_count} shards, and the CPUs are {cpus:?}; give each shard its own CPU"
            ));
        }
        Ok(())
    }
}

/// Raises the soft descriptor limit to the hard limit. Each connection and segment needs one.
pub fn raise_descriptor_limit() {
    let mut limit = rustix::process::getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    // On failure the old limit applies, and accepting pauses when it is reached.
    let _ = rustix::process::setrlimit(Resource::Nofile, limit);
}

/// A warning if the name in a node's `address` has led it to listen on loopback. Debian's `/etc/hosts` gives a
/// machine's own name as 127.0.1.1.
#[must_use]
pub fn loopback_warning(address: &str, listening: SocketAddr) -> Option<String> {
    let host = host_of(address).trim_end_matches('.').to_ascii_lowercase();
    let is_meant = host.parse::<IpAddr>().is_ok() || host.rsplit('.').next() == Some("localhost");
    if is_meant || !listening.ip().to_canonical().is_loopback() {
        return None;
    }
    Some(format!(
        "this node's name {host} leads to the loopback address {}, so other machines cannot reach the node; correct /etc/hosts, or give --listen 0.0.0.0:{}",
        listening.ip(),
        listening.port()
    ))
}

fn local_address(listener: &Socket) -> Result<SocketAddr, StartError> {
    let unknown = ([0, 0, 0, 0], 0).into();
    listener.local_address().map_err(|error| StartError::Listen { address: unknown, error })
}

/// Binds with retries. The kernel releases a killed process's listener only after tearing down its
/// io_uring, shortly after the process exits.
pub(crate) fn listen_on(address: SocketAddr) -> Result<Socket, StartError> {
    let begun = std::time::Instant::now();
    loop {
        match Socket::listen(address) {
            Ok(socket) => return Ok(socket),
            Err(IoError::AddressInUse) if begun.elapsed() < BIND_TIMEOUT => {
                std::thread::sleep(Duration::from_millis(20));
            }
            Err(IoError::AddressInUse) => return Err(StartError::PortInUse { address }),
            Err(error) => return Err(StartError::Listen { address, error }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_name_that_leads_to_loopback_by_surprise_gets_a_warning() {
        for (address, listening, warns) in [
            ("h1.test:7401", "127.0.1.1:7401", true),
            ("h1:7401", "[::1]:7401", true),
            ("h1.test:7401", "192.0.2.1:7401", false),
            ("127.0.1.1:7401", "127.0.1.1:7401", false),
            ("[::1]:7401", "[::1]:7401", false),
            ("LocalHost.:7401", "127.0.0.1:7401", false),
            ("n1.localhost:7401", "127.0.0.1:7401", false),
        ] {
            let warning = loopback_warning(address, listening.parse().unwrap());
            assert_eq!(warning.is_some(), warns, "{address}");
        }
    }

    /// The simulator and the scripted tests start from `Setup::default`.
    #[test]
    fn a_node_without_options_has_the_default_setup() {
        assert_eq!(Node::builder("").shard_setup(), shard::Setup::default());
    }
}
