//! Creates and opens shards, at startup and when the shard count grows.

use std::collections::BTreeMap;
use std::sync::Arc;

use ringwood_core::frame::header::ClusterTag;
use ringwood_core::id::{NodeId, ShardId};
use ringwood_core::placement::Placement;
use ringwood_core::router::Router;
use ringwood_core::shard::{Config, Input, Setup, Shape, Shard};
use ringwood_core::topology::Topology;

use super::cores::{self, core_count};
use super::timing::Timing;
use crate::clock;
use crate::config::shard_directory;
use crate::disk::files::Files;
use crate::disk::read_retry::ReadRetry;
use crate::disk::{Calibration, Directory, DiskError, SetAsidePlace, journal_name};
use crate::event_loop::Buffers;
use crate::event_loop::mesh::Mesh;
use crate::event_loop::{ControlLink, EventLoop, Job, Network};
use crate::failure::StartError;
use crate::gossip::board::Board;
use crate::notices::Notices;
use crate::ring::{IoBackend, Ring, RingOptions, Socket, SpinMode};
use crate::security::Security;
use crate::transport::conn::{Budget, Connections};
use crate::transport::peers::Peers;
use crate::transport::resolver::{self, Resolver};

/// Holds the number of shards that have a journal, once that exceeds the founding count.
const SHARDS_FILE: &str = "shards";

/// Precedes the cause in the `storage` text of a status. The status frame has no field for it.
pub(crate) const EPOLL_LABEL: &str = "; I/O backend: epoll, ";

/// Precedes the parts of polled mode, at the end of a status's `storage` text.
pub(crate) const POLLED_LABEL: &str = "; polled mode: ";

/// What all shards of a node start from.
#[derive(Debug)]
pub(crate) struct Plan {
    /// Each shard sets its own `shard`, `start` and `seed`.
    pub(crate) config: Config,
    pub(crate) founding: Placement,
    pub(crate) shape: Shape,
    pub(crate) timing: Timing,
    pub(crate) setup: Setup,
    pub(crate) root: Directory,
    pub(crate) node_name: String,
    pub(crate) set_aside_place: SetAsidePlace,
    pub(crate) calibration: Calibration,
    pub(crate) ring: RingOptions,
    pub(crate) io_backend: IoBackend,
    pub(crate) is_polled: bool,
    /// By shard. In polled mode, each shard's CPU is followed by that of its kernel thread.
    pub(crate) cpus: Vec<usize>,
    /// Peers that are dialled only at these addresses.
    pub(crate) relayed: BTreeMap<NodeId, String>,
    pub(crate) board: Arc<Board>,
    pub(crate) security: Security,
    pub(crate) budget: Budget,
    /// Bytes, for all shards together.
    pub(crate) read_cache: usize,
    pub(crate) notices: Notices,
}

/// What differs between shards.
pub(super) struct ShardPlan {
    pub(super) id: ShardId,
    pub(super) topology: Arc<Topology>,
    /// Only shard 0 accepts connections, and only without TLS.
    pub(super) listener: Option<Socket>,
    pub(super) mesh: Mesh,
    pub(super) control: ControlLink,
}

impl Plan {
    fn directory(&self, shard: ShardId) -> Result<Directory, DiskError> {
        shard_directory(shard).map_or_else(|| self.root.duplicate(), |name| self.root.child(&name))
    }

    /// Journals are created before their shards first run. After that, a missing journal is lost data,
    /// and must not be replaced by an empty one.
    pub(super) fn check_journals(&self) -> Result<(), DiskError> {
        let (mut missing, mut has_started) = (None, false);
        for shard in (0..created_count(&self.root, &self.founding)?).map(ShardId) {
            let path = self.root.path().join(shard_directory(shard).unwrap_or_default());
            has_started |= path.exists() && self.directory(shard)?.has_started()?;
            missing = missing.or(Some(path.join(journal_name(0))).filter(|path| !path.exists()));
        }
        match missing {
            Some(path) if has_started => Err(DiskError::Missing { path }),
            _ => Ok(()),
        }
    }

    /// Records that this many shards have journals. Call it before they run.
    pub(super) fn record_created(&self, count: u16) -> Result<(), DiskError> {
        if count > created_count(&self.root, &self.founding)? {
            self.root.replace_small(SHARDS_FILE, format!("{}\n", count).as_bytes())?;
        }
        Ok(())
    }

    /// Sets up the ring and recovers the journal, on the shard's thread.
    pub(super) fn open(&self, own: ShardPlan) -> Result<EventLoop, StartError> {
        let ShardPlan { id, topology, listener, mesh, control } = own;
        let mut options = self.ring.clone();
        if usize::from(topology.shard_count) > core_count() {
            options.spin = SpinMode::Never;
        }
        let notices = match topology.shard_count {
            1 => self.notices.clone(),
            _ => self.notices.of_shard(id),
        };
        let thread_count = cores::per_shard(self.is_polled);
        let cpu_of = |thread| self.cpus.get(usize::from(id.0) * thread_count + thread);
        let mut ring = match self.is_polled {
            true => Ring::polled(&options, self.io_backend, cpu_of(1).copied())?,
            false => Ring::with_backend(&options, self.io_backend)?,
        };
        let mut storage = self.config.storage.clone();
        if let Some(cause) = ring.probe().fallback_cause() {
            storage += &format!("{EPOLL_LABEL}because {cause}");
            notices.report(format!("using epoll, because {cause}"));
        }
        if let Some(report) = ring.poll_report() {
            storage += &format!("{POLLED_LABEL}{report}");
            if !report.inactive.is_empty() {
                notices.report(format!("polled mode: {report}"));
            }
            let (wanted, cores) = (usize::from(topology.shard_count) * thread_count, core_count());
            if wanted >= cores && !report.active.is_empty() {
                notices.report(format!(
                    "polled mode is slow without spare cores: it keeps {wanted} busy, two for each shard, \
                     and this node has {cores} for all its threads and the kernel"
                ));
            }
        }
        let mut files = Files::open(self.directory(id)?, &self.calibration, ring.waker())?;
        let names = Resolver::start(ring.waker(), resolver::look_up).map_err(StartError::Thread)?;
        let buffers = Buffers::start(ring.waker(), self.read_cache).map_err(StartError::Thread)?;
        // After the worker threads have started, so that they do not inherit the pin.
        if let Some(cpu) = cpu_of(0)
            && let Err(error) = cores::pin(*cpu)
        {
            notices.report(format!("cannot pin the thread to CPU {cpu}: {error}"));
        }
        let config = Config {
            shard: id,
            start: clock::random_u64().max(1),
            seed: clock::random_u64(),
            storage,
            ..self.config.clone()
        };
        let now = clock::now();
        let mut retry = ReadRetry::new();
        let mut read = |source, position, size| retry.read(|| files.read(source, position, size));
        let shard = Shard::open(
            now,
            config,
            &self.founding,
            Arc::clone(&topology),
            self.shape,
            self.setup,
            &mut read,
        );
        // A file that cannot be opened explains more than the recovery error that follows from it.
        if let Some(error) = files.take_open_error() {
            return Err(error.into());
        }
        let shard = shard?;
        let groups = topology.logs.keys().copied();
        files.shared.files.expect(groups.filter(|it| shard.query().has_replica(*it)));
        files.remove_deleted_logs(&topology)?;
        // The ring's probe reports whether the kernel accepts the registration.
        let _ = ring.register(shard.memory());
        let network = Network {
            listener,
            connections: Connections::new(
                ClusterTag::of(self.config.cluster),
                self.budget.clone().with_buffers(options.buffer_count),
                |id| Job::Receive(id).token(),
            ),
            peers: Peers::new(self.relayed.clone(), names),
            router: Router::new(id, Placement::of(&topology)),
            mesh,
            control,
            board: Arc::clone(&self.board),
            security: self.security.clone(),
        };
        let mut event_loop = EventLoop::new(ring, shard, network, files, buffers, notices);
        event_loop.follow_topology(now, &topology);
        event_loop.tell(now, Input::OffersFileChecks);
        Ok(event_loop)
    }
}

/// How many shards must have a journal. A damaged record only weakens the check, and is rewritten.
pub(crate) fn created_count(root: &Directory, founding: &Placement) -> Result<u16, DiskError> {
    let recorded = match root.read_small(SHARDS_FILE, 8) {
        Ok(bytes) => String::from_utf8_lossy(&bytes).trim().parse().unwrap_or(0),
        Err(DiskError::Missing { .. } | DiskError::Size { .. }) => 0,
        Err(error) => return Err(error),
    };
    Ok(founding.shard_count().max(recorded))
}
