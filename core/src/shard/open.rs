//! Opens a shard: recovers the journal, reads the segment headers, and starts each group as a
//! follower.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use super::common::Context;
use super::config::{Config, Setup, node_tag};
use super::effects::{MISSING, Read, Source};
use super::lifecycle::Lifecycle;
use super::peers::{Handshake, Identities, PeersState};
use super::reader::ReaderState;
use super::repair::RepairState;
use super::replicas::{Quiescence, ReplicasState, SegmentMap};
use super::replication::{Balancer, ReplicationState};
use super::requests::RequestsState;
use super::shape::Shape;
use super::storage::{DurableMarker, HeadForeign, Heads, StorageState};
use super::transfer::TransferState;
use super::{Shard, Shutdown};
use crate::bugs::{self, Bug};
use crate::id::{GroupId, Index, Lsn, Nanos};
use crate::log::arena::Arenas;
use crate::log::journal::Journal;
use crate::log::persist::{PERSIST_FILE_SIZE, PersistRecord};
use crate::log::pins::{PINS_FILE_SIZE_MAX, PinsDamaged, PinsFile, Start};
use crate::log::recovery::{
    self, DiskFault, Finding, GroupRecovered, Identity, Recovered, RecoveryError,
};
use crate::placement::Placement;
use crate::topology::{CATALOG, Log, Settings, Topology};

/// Why a shard cannot open. Nothing on disk was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenError {
    /// The journal cannot be used.
    Journal(RecoveryError),
    /// A segment has a valid header of another log or node.
    Segment {
        /// The log's group.
        group: GroupId,
        /// Number of the segment.
        number: u32,
    },
    /// The pins file is unreadable, corrupt in both copies, or another node's.
    Pins {
        /// The read error; `None` if the content is wrong.
        fault: Option<DiskFault>,
    },
}

impl fmt::Display for OpenError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Journal(error) => error.fmt(f),
            Self::Pins { fault: Some(fault) } => {
                write!(f, "cannot read the pins file: errno {}", fault.errno)
            }
            Self::Pins { fault: None } => f.write_str(
                "the pins file is damaged or belongs to another node; restore it, or replace \
                 the node with `ringwood member replace`",
            ),
            Self::Segment { group, number } => {
                write!(f, "segment {number} of group {group} belongs to another node or log")
            }
        }
    }
}

impl std::error::Error for OpenError {}

impl Shard {
    /// Opens shard `config.shard` of a node, with the nodes and logs of a topology. `placement` and the lists
    /// in `config` are only the cluster's founding data. The journal must have been created with `shape.ring`.
    ///
    /// # Errors
    /// If the data on disk cannot be used.
    pub fn open(
        now: Nanos,
        mut config: Config,
        placement: &Placement,
        topology: Arc<Topology>,
        shape: Shape,
        setup: Setup,
        read: &mut Read<'_>,
    ) -> Result<Self, OpenError> {
        let handshake = Handshake::new(&config, placement);
        let balancer = Balancer::new(now, config.me, config.shard);
        let is_own = |group: GroupId| placement.shard_of(group) == config.shard;
        config.logs.retain(|log| is_own(log.group));
        let logs = topology.logs_of(config.me, config.shard);
        let held: Vec<GroupId> = logs.map(|(group, _)| group).collect();
        shape.assert_valid();
        let shape = shape.for_logs(held.len());

        let identity = Identity { ring: shape.ring, node_tag: node_tag(&config) };
        // A missing or corrupt marker only weakens the detection of loss.
        let record = read(Source::Persist, 0, PERSIST_FILE_SIZE).unwrap_or_default();
        let record = PersistRecord::newest(&record, identity.node_tag);
        let (recorded, _) = record.clone().unwrap_or_default();
        let mut read_journal =
            |slot, position, size| read(Source::Journal { slot }, position, size);
        let recovered = recovery::recover_recorded(&identity, &recorded, &mut read_journal);
        let recovered = recovered.map_err(OpenError::Journal)?;
        if let Some(lost) = lost(&topology, &shape, &recovered) {
            return Err(OpenError::Journal(lost));
        }
        let Recovered { mut journal, mut groups, possible_loss, findings, .. } = recovered;
        if let Some((&group, _)) = groups.range(topology.next_group..).next() {
            // The topology is older than the journal, whose newer logs would be overwritten.
            return Err(OpenError::Journal(RecoveryError::Contradiction {
                group,
                index: Index(0),
            }));
        }
        for (group, log) in topology.logs.iter().filter(|(_, log)| log.shard == config.shard) {
            // A log that has moved may have left a tombstone here.
            let may_be_lost = log.holders.contains(&config.me) || log.epoch > 0;
            if possible_loss.is_any() && may_be_lost && !journal.has_group(*group) {
                journal.possible_loss(*group, possible_loss);
            }
        }
        let has_served = groups.values().any(|group| group.tail.last_index() > Index(0));
        let pins = read_pins(identity.node_tag, &config, read)?;
        // A generation is never reused, even if the journal has lost its last one.
        journal.raise_generation(pins.first().generation());
        let start = Start { generation: journal.generation() + 1, number: config.start };

        let cluster_identity = topology.identity;
        let identities = Identities::open(pins, start, journal.head());
        let marker = DurableMarker::open(now, record, identity.node_tag);
        let generation = journal.generation();
        let mut journal =
            Journal::open_in(journal, Arenas::new(shape.arena_size, shape.arena_count));
        journal.cache.set_limit(shape.read_cache_size_min());
        journal.limit_writes(shape.journal_writes_max);
        if !bugs::is_on(Bug::CatalogWithoutReserve) {
            journal.prioritize(CATALOG);
        }
        let mut shard = Self {
            lifecycle: Lifecycle::default(),
            cx: Context::new(now, config, Arc::clone(&topology), shape),
            replicas: ReplicasState::new(now, journal, Quiescence::new(now, generation)),
            peers: PeersState::new(now, handshake, identities, cluster_identity),
            reader: ReaderState::default(),
            storage: StorageState::new(&shape, marker),
            requests: RequestsState::default(),
            transfer: TransferState::new(now, generation),
            repair: RepairState::new(now, &shape.ring, &findings),
            replication: ReplicationState::new(now, balancer),
            shutdown: Shutdown::Running,
            checked_version: 0,
            gathers_until: None,
            upkeep: Default::default(),
        };
        // A cluster that has served needs only a majority, even if it has no catalog yet.
        let is_new = !topology.is_founded() && !has_served;
        if setup.awaits_founders && is_new {
            shard.peers.awaited_founders = shard.cx.config.voters.iter().map(|it| it.id).collect();
        }
        shard.peers().update_links();
        for group in held {
            let found = groups.remove(&group).filter(|it| {
                !bugs::is_on(Bug::LogWithoutCheckpointLost) || it.checkpoint.is_some()
            });
            match found {
                Some(found) => shard.open_group(group, &topology.logs[&group], found, read)?,
                None => _ = shard.add_empty_replica(group, &topology.logs[&group]),
            }
        }
        for (group, found) in groups.into_iter().filter(|_| topology.is_founded()) {
            shard.open_for_deletion(group, found);
        }
        shard.apply(setup);
        Ok(shard)
    }

    /// Lets retention begin at this revision of the catalog, and the wall clock date new segments.
    pub(super) fn confirm_settings(&mut self, revision: u64) {
        self.requests.settings = Settings::Needs(revision);
        self.cx.is_clock_checked = true;
    }

    fn apply(&mut self, setup: Setup) {
        self.upkeep.is_deferred = setup.has_short_turns;
        self.cx.writes_batches = setup.writes_batches;
        if !setup.awaits_catalog {
            self.confirm_settings(0);
        }
        if !setup.balances_leaders {
            self.replication.balancer.disable();
        }
        let (min, max) = setup.election_timeouts;
        self.peers.liveness.set_bounds(min, max);
        self.cx.read_lease = setup.read_lease;
        for slot in self.replicas.groups.slots() {
            self.replicas.groups[slot].extend_lease_promise(self.cx.now.after(setup.read_lease));
        }
        // An earlier process may have shared the files before the open one.
        let open_file = self.cx.shape.ring.file_of(self.replicas.journal.last_lsn());
        self.storage.set_sharing(setup.shared_percent_min, open_file);
    }

    fn open_group(
        &mut self,
        group: GroupId,
        log: &Arc<Log>,
        found: GroupRecovered,
        read: &mut Read<'_>,
    ) -> Result<(), OpenError> {
        let (config, origin) = (&self.cx.config, self.first_segment(group));
        let mut lost = Vec::new();
        let segments = match &found.checkpoint {
            None => SegmentMap::recovered(&[], 0, 0, origin),
            Some(checkpoint) => {
                // After a snapshot, a log has no segment until its first write.
                let is_begun = checkpoint.segment_size > 0;
                let next_number = checkpoint.segment + u32::from(is_begun);
                let heads = Heads::read(config, checkpoint, origin, next_number, read);
                let heads =
                    heads.map_err(|HeadForeign(number)| OpenError::Segment { group, number })?;
                lost = heads.lost;
                let (size, sum) = (checkpoint.segment_size, checkpoint.blocks_sum);
                SegmentMap::recovered(&heads.headers, size, sum, next_number)
            }
        };
        let slot = self.add_replica(group, log, found, segments);
        if bugs::is_on(Bug::CorruptHeaderDeletesSegments)
            && let Some(head) = lost.last()
        {
            self.replicas.groups[slot].schedule_removal(head.number + 1, Lsn(0));
        }

        for head in lost {
            self.repair().on_head_lost(slot, head);
        }
        Ok(())
    }

    /// Loads a replica that the topology has dropped. It keeps its blocks until its tombstone is durable.
    fn open_for_deletion(&mut self, group: GroupId, found: GroupRecovered) {
        let deleted = || Arc::new(Log::new("", self.cx.config.shard, vec![self.cx.config.me]));
        let log = self.cx.topology.logs.get(&group).cloned().unwrap_or_else(deleted);
        let next = found.checkpoint.as_ref().map_or(self.first_segment(group), |it| it.segment + 1);
        let slot = self.add_replica(group, &log, found, SegmentMap::recovered(&[], 0, 0, next));
        self.replicas.groups[slot].cancel_removal();
        self.retire(slot);
    }
}

/// The error for lost acknowledged data, if no other node could restore it.
fn lost(topology: &Topology, shape: &Shape, recovered: &Recovered) -> Option<RecoveryError> {
    let mut groups = recovered.groups.values();
    let is_sure =
        !recovered.possible_loss.is_any() && groups.all(|group| !group.possible_loss.is_any());
    let is_accepted = |log: &Arc<Log>| log.is_forced && log.settled.epoch < log.epoch;
    if topology.nodes.len() > 1 || is_sure || topology.logs.values().any(is_accepted) {
        return None;
    }
    let lost = recovered.findings.iter().find_map(|finding| match finding {
        Finding::Salvaged { lsn } | Finding::Gap { from: lsn, .. } => Some(*lsn),
        _ => None,
    });
    let lost = lost.unwrap_or(recovered.journal.head());
    let (slot, position) = shape.ring.locate(lost);
    Some(RecoveryError::Damaged { slot, position })
}

/// Reads the pins file. A missing file counts as empty: peers that knew the
/// directory will then refuse it.
fn read_pins(node_tag: u32, config: &Config, read: &mut Read<'_>) -> Result<PinsFile, OpenError> {
    let bytes = match read(Source::Pins, 0, PINS_FILE_SIZE_MAX) {
        Ok(bytes) => bytes,
        Err(fault) if fault.errno == MISSING => Bytes::new(),
        Err(fault) => return Err(OpenError::Pins { fault: Some(fault) }),
    };
    let founding = config.logs.iter().map(|log| log.group).collect();
    PinsFile::read(&bytes, node_tag, founding)
        .map_err(|PinsDamaged| OpenError::Pins { fault: None })
}
