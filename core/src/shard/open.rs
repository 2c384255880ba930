//! Opens a shard: recovers the journal, reads the segment headers, and starts each group as a
//! follower.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use super::common::Context;
use super::config::{Config, LogName, WIRE_VERSION, node_tag};
use super::effects::{MISSING, Read, Source};
use super::peers::{Handshake, Identities, PeersState};
use super::reader::ReaderState;
use super::repair::RepairState;
use super::replicas::{Gaps, Group, Quiescence, Removal, ReplicasState, SegmentMap, Stopped};
use super::replication::{Balancer, ReplicationState};
use super::requests::RequestsState;
use super::shape::Shape;
use super::storage::{DurableMarker, HeadForeign, Heads, StorageState};
use super::transfer::TransferState;
use super::{Shard, Shutdown};
use crate::bugs::{self, Bug};
use crate::frame::v2;
use crate::id::{GroupId, Index, Lsn, Nanos, ShardId};
use crate::limits::{TAIL_KEEP_SHARD_COUNT, producer_count_max};
use crate::log::arena::Arenas;
use crate::log::journal::Journal;
use crate::log::persist::{PERSIST_FILE_SIZE, PersistRecord};
use crate::log::pieces::Pieces;
use crate::log::pins::{PINS_FILE_SIZE_MAX, PinsDamaged, PinsFile, Start};
use crate::log::producers::{ProducerTable, Producers};
use crate::log::recovery::{
    self, DiskFault, Finding, GroupRecovered, Identity, Recovered, RecoveryError,
};
use crate::log::trims::Trims;
use crate::log::{Base, Doubt, HardState, Tail};
use crate::placement::Placement;
use crate::raft::{self, Bounds, Raft};
use crate::topology::{Report, Topology};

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
                "the pins file is damaged or belongs to another node; restore it, or delete \
                 it and run `ringwood unpin` for this node on the other nodes",
            ),
            Self::Segment { group, number } => write!(
                f,
                "segment {number} of group {group} belongs to another node or log"
            ),
        }
    }
}

impl std::error::Error for OpenError {}

impl Shard {
    /// Opens the only shard of a node, with wire version 1. The journal must have been created with
    /// `shape.ring`.
    ///
    /// # Errors
    /// If the data on disk cannot be used.
    pub fn open(
        now: Nanos,
        config: Config,
        shape: Shape,
        read: &mut Read<'_>,
    ) -> Result<Self, OpenError> {
        let config = Config {
            shard: ShardId(0),
            ..config
        };
        let topology = Topology::fixed(&config.voters, &config.logs, &Placement::SINGLE);
        Self::open_with(
            now,
            config,
            &Placement::SINGLE,
            Arc::new(topology),
            WIRE_VERSION,
            shape,
            read,
        )
    }

    /// Opens shard `config.shard` of a node. `config` lists the logs of all shards. The caller must
    /// pass version 2 messages to [`step_v2`](Self::step_v2).
    #[doc(hidden)]
    pub fn open_placed(
        now: Nanos,
        config: Config,
        placement: &Placement,
        shape: Shape,
        read: &mut Read<'_>,
    ) -> Result<Self, OpenError> {
        let topology = Topology::fixed(&config.voters, &config.logs, placement);
        Self::open_in(now, config, placement, Arc::new(topology), shape, read)
    }

    /// Like [`open_placed`](Self::open_placed), with the nodes and logs of a topology. The lists in
    /// `config` are only the cluster's founding data.
    #[doc(hidden)]
    pub fn open_in(
        now: Nanos,
        config: Config,
        founding: &Placement,
        topology: Arc<Topology>,
        shape: Shape,
        read: &mut Read<'_>,
    ) -> Result<Self, OpenError> {
        Self::open_with(now, config, founding, topology, v2::VERSION, shape, read)
    }

    fn open_with(
        now: Nanos,
        mut config: Config,
        placement: &Placement,
        topology: Arc<Topology>,
        wire_version: u8,
        shape: Shape,
        read: &mut Read<'_>,
    ) -> Result<Self, OpenError> {
        let handshake = Handshake::new(&config, placement, wire_version);
        let balancer = Balancer::new(now, config.me, config.shard);
        let is_own = |group: GroupId| placement.shard_of(group) == config.shard;
        config.logs.retain(|log| is_own(log.group));
        let logs = topology.logs_of(config.me, config.shard);
        let logs: Vec<LogName> = logs
            .map(|(group, log)| LogName {
                group,
                name: log.name.clone(),
            })
            .collect();
        shape.assert_valid();
        let shape = shape.for_logs(config.logs.len());

        let identity = Identity {
            ring: shape.ring,
            node_tag: node_tag(&config),
        };
        // A missing or corrupt marker only weakens the detection of loss.
        let record = read(Source::Persist, 0, PERSIST_FILE_SIZE).unwrap_or_default();
        let record = PersistRecord::newest(&record, identity.node_tag);
        let (recorded, _) = record.clone().unwrap_or_default();
        let mut read_journal =
            |slot, position, size| read(Source::Journal { slot }, position, size);
        let recovered = recovery::recover_recorded(&identity, &recorded, &mut read_journal);
        let recovered = recovered.map_err(OpenError::Journal)?;
        if let Some(lost) = lost(&config, &shape, &recovered) {
            return Err(OpenError::Journal(lost));
        }
        let Recovered {
            mut journal,
            mut groups,
            doubt,
            findings,
            ..
        } = recovered;
        for log in &logs {
            if doubt.is_any() && !groups.contains_key(&log.group) {
                journal.doubt(log.group, doubt);
            }
        }
        let pins = read_pins(identity.node_tag, &config, read)?;
        // A generation is never reused, even if the journal has lost its last one.
        journal.raise_life(pins.first().life());
        let start = Start {
            life: journal.life() + 1,
            number: config.start,
        };

        let identities = Identities::open(pins, start, journal.head());
        let marker = DurableMarker::open(now, record, identity.node_tag);
        let generation = journal.life();
        let mut journal =
            Journal::open_in(journal, Arenas::new(shape.arena_size, shape.arena_count));
        journal.limit_writes(shape.journal_writes_max);
        let mut shard = Self {
            reports: vec![Report::Applied(topology.revision)],
            cx: Context::new(now, config, topology, shape),
            replicas: ReplicasState::new(now, journal, Quiescence::new(now, generation)),
            peers: PeersState::new(now, handshake, identities),
            reader: ReaderState::default(),
            storage: StorageState::new(&shape, marker),
            requests: RequestsState::default(),
            transfer: TransferState::new(now, generation),
            repair: RepairState::new(now, &shape.ring, &findings),
            replication: ReplicationState::new(now, balancer),
            shutdown: Shutdown::Running,
            checked_version: 0,
        };
        shard.peers().update_links();
        for log in logs {
            let found = groups.remove(&log.group).filter(|it| {
                !bugs::is_on(Bug::LogWithoutCheckpointLost) || it.checkpoint.is_some()
            });
            shard.open_group(&log, found.unwrap_or_else(|| nothing(doubt)), read)?;
        }
        Ok(shard)
    }

    fn open_group(
        &mut self,
        log: &LogName,
        found: GroupRecovered,
        read: &mut Read<'_>,
    ) -> Result<(), OpenError> {
        let now = self.cx.now;
        let config = &self.cx.config;
        let group = log.group;
        let mut lost = Vec::new();
        let segments = match &found.checkpoint {
            None => SegmentMap::recovered(&[], 0, 0, 0),
            Some(checkpoint) => {
                // After a snapshot, a log has no segment until its first write.
                let is_begun = checkpoint.segment_size > 0;
                let next_number = checkpoint.segment + u32::from(is_begun);
                let heads = Heads::read(config, checkpoint, next_number, read);
                let heads =
                    heads.map_err(|HeadForeign(number)| OpenError::Segment { group, number })?;
                lost = heads.lost;
                let (size, sum) = (checkpoint.segment_size, checkpoint.blocks_sum);
                SegmentMap::recovered(&heads.headers, size, sum, next_number)
            }
        };
        let voters = self.cx.topology.logs[&group].founders.clone();
        let bounds = self.cx.shape.bounds;
        let tail_share = TAIL_KEEP_SHARD_COUNT / config.logs.len().max(1) as u64;
        let raft_config = raft::Config {
            group,
            me: config.me,
            voters,
            seed: config.seed,
            bounds: Bounds {
                tail_keep_count: bounds.tail_keep_count.min(tail_share),
                ..bounds
            },
        };
        let GroupRecovered {
            tail,
            commit,
            mut producers,
            trims,
            pieces,
            hard,
            doubt,
            ..
        } = found;
        let raft = if doubt.is_any() {
            let number = 2 * self.replicas.journal.life();
            Raft::doubting(now, raft_config, hard, tail, commit, doubt, number)
        } else {
            Raft::new(now, raft_config, hard, tail, commit)
        };
        producers.limit(producer_count_max(config.logs.len().max(1)));
        let mut group = Group::new(log, raft, producers, trims, segments);
        group.stopped = self
            .peers()
            .is_marked_diverged(log.group)
            .then_some(Stopped::Minority);
        // The evidence of a gap at the end may be overwritten before the gap is filled.
        group.lost.log = pieces.as_ref().is_some_and(Pieces::ends_in_hole);
        group.gaps = pieces.and_then(|pieces| Gaps::new(now, pieces));
        if bugs::is_on(Bug::CorruptHeaderDeletesSegments)
            && let Some(head) = lost.last()
        {
            group.removal = Some(Removal::new(head.number + 1, Lsn(0)));
        }
        let slot = self.replicas.add_group(group);
        self.storage.add_group(slot);
        self.requests.add_group(slot);
        self.repair.add_group(slot);
        for head in lost {
            self.repair().on_head_lost(slot, head);
        }
        Ok(())
    }
}

/// The error for lost acknowledged data, if no other node could restore it.
fn lost(config: &Config, shape: &Shape, recovered: &Recovered) -> Option<RecoveryError> {
    let mut groups = recovered.groups.values();
    let is_sure = !recovered.doubt.is_any() && groups.all(|group| !group.doubt.is_any());
    if config.voters.len() > 1 || is_sure {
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

/// A group that is not in the journal.
fn nothing(doubt: Doubt) -> GroupRecovered {
    GroupRecovered {
        hard: HardState::default(),
        doubt,
        checkpoint: None,
        tail: Tail::new(Base::default()),
        commit: Index(0),
        producers: Producers::new(ProducerTable::default(), Index(0)),
        trims: Trims::default(),
        pieces: None,
    }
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
