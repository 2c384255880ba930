//! Creates a node's data directory from a backup.

use std::path::Path;

use ringwood_core::compaction::Restoration;
use ringwood_core::id::{GroupId, Index, Offset, ShardId, Term, UnixSeconds};
use ringwood_core::log::block::Block;
use ringwood_core::log::checkpoint::Checkpoint;
use ringwood_core::log::offline::image::{LogImage, SegmentPart, write_journal};
use ringwood_core::log::recovery;
use ringwood_core::log::segment::{SegmentHeader, StatePlace};
use ringwood_core::log::transactions::OpenTransaction;
use ringwood_core::shard::{Shape, directory_tag, shard_tag};

use crate::config::from_backup::Restored;
pub use crate::config::from_backup::Source;
use crate::config::{Layout, shard_directory, writable_base};
use crate::disk::{Access, Directory, DiskError, disk_space, write_all};
use crate::failure::StartError;

const SHAPE: Shape = Shape::STANDARD;

/// A directory that is being restored. Unless it is finished, dropping it deletes its files.
#[derive(Debug)]
pub struct Restore {
    node: Restored,
    root: Directory,
    /// By shard.
    checkpoints: Vec<Vec<Checkpoint>>,
}

/// A log that is being restored.
#[derive(Debug)]
pub struct LogRestore<'a> {
    files: Segments,
    image: LogImage,
    /// For a kept log.
    kept: Option<Restoration>,
    checkpoints: &'a mut Vec<Checkpoint>,
}

#[derive(Debug)]
struct Segments {
    directory: Directory,
    group: GroupId,
    /// The one that has been written to and is not durable yet.
    active: Option<u32>,
}

impl Restore {
    /// Locks a directory that is new, empty, or left by an unfinished restore.
    pub fn begin(
        dir: &Path,
        layout: &Layout,
        shard_count: u16,
        source: Source<'_>,
    ) -> Result<Self, StartError> {
        let node = Restored::new(layout, shard_count, source)?;
        let access = Access::BufferedForDevelopmentOnly;
        if Restored::is_unfinished(dir) {
            let _lock = Directory::open(dir, access)?;
            Restored::clear(dir)?;
        }
        Restored::mark(dir)?;
        Ok(Self {
            node,
            root: Directory::open(dir, access)?,
            checkpoints: vec![Vec::new(); shard_count.into()],
        })
    }

    /// Checks what [`begin`](Self::begin) does, and returns the logs whose records the node would get.
    pub fn plan(
        dir: &Path,
        layout: &Layout,
        shard_count: u16,
        source: Source<'_>,
    ) -> Result<Vec<GroupId>, StartError> {
        let node = Restored::new(layout, shard_count, source)?;
        if !Restored::is_unfinished(dir) {
            crate::config::check_init(dir, None)?;
        }
        let logs = node.catalog.topology().logs.iter();
        let held = logs
            .filter(|(_, it)| it.voters.contains(&node.identity.node) && it.restoring.is_none());
        Ok(held.map(|(group, _)| *group).collect())
    }

    /// The free bytes that the journals would leave for records in this directory.
    #[must_use]
    pub fn room(dir: &Path, shard_count: u16) -> Option<u64> {
        let journal_size = u64::from(SHAPE.ring.file_count) * SHAPE.ring.file_size;
        let (free_size, _) = disk_space(&writable_base(dir).ok()?)?;
        Some(free_size.saturating_sub(u64::from(shard_count) * journal_size))
    }

    /// Begins a log whose first block starts at `first_offset`, and whose blocks take about `size` bytes.
    pub fn log(
        &mut self,
        group: GroupId,
        first_offset: u64,
        size: u64,
    ) -> Result<LogRestore<'_>, DiskError> {
        let topology = self.node.catalog.topology();
        let log = &topology.logs[&group];
        let header = SegmentHeader {
            cluster: self.node.identity.cluster,
            node_tag: self.tag(log.shard),
            group,
            segment: 0,
            first_index: Index(1),
            first_offset: Offset(first_offset),
            previous_term: Term(0),
            previous_sum: 0,
            previous_size: 0,
            // No peer has checked this host's clock. The running node dates the records with its next segment.
            made_at: UnixSeconds(0),
            state: StatePlace::NONE,
        };
        let segment_size = SHAPE.segment_size(log, size);
        Ok(LogRestore {
            files: Segments { directory: self.directory(log.shard)?, group, active: None },
            image: LogImage::new(header, log.voters.clone(), segment_size, topology.logs.len()),
            kept: log.is_kept().then(Restoration::default),
            checkpoints: &mut self.checkpoints[usize::from(log.shard.0)],
        })
    }

    /// Writes the journals, and then the files without which the node cannot start.
    pub fn finish(self) -> Result<(), StartError> {
        let ring = SHAPE.ring;
        for (shard, checkpoints) in (0..).map(ShardId).zip(&self.checkpoints) {
            let directory = self.directory(shard)?;
            directory.create_journal(ring.file_count, ring.file_size)?;
            directory.open_pins()?;
            directory.open_persist()?;
            let files = directory.open_journal(ring.file_count, ring.file_size)?;
            let node_tag = self.tag(shard);
            let identity = recovery::Identity { ring, node_tag };
            write_journal(&identity, checkpoints, |store| {
                let file = &files[store.slot as usize];
                write_all(file, &store.runs.concat(), store.position, directory.path())?;
                rustix::fs::fdatasync(file).map_err(DiskError::io("syncing", directory.path()))
            })?;
        }
        Ok(self.node.commit(self.root.path())?)
    }

    fn directory(&self, shard: ShardId) -> Result<Directory, DiskError> {
        shard_directory(shard).map_or_else(|| self.root.duplicate(), |name| self.root.child(&name))
    }

    fn tag(&self, shard: ShardId) -> u32 {
        let it = &self.node.identity;
        shard_tag(directory_tag(it.cluster, it.node, it.incarnation), shard)
    }
}

impl Drop for Restore {
    fn drop(&mut self) {
        if Restored::is_unfinished(self.root.path()) {
            // The next attempt deletes what remains.
            let _ = Restored::clear(self.root.path());
        }
    }
}

impl LogRestore<'_> {
    /// Writes the blocks that continue the log.
    pub fn push(&mut self, blocks: &[Block<'_>]) -> Result<(), DiskError> {
        for block in blocks {
            self.image.push(block);
            self.kept.iter_mut().for_each(|it| it.push(block));
        }
        self.files.write(self.image.take_parts())
    }

    /// See [`LogImage::finish`].
    pub fn finish(
        mut self,
        start: u64,
        fence: u64,
        open: &[OpenTransaction],
        committed: &[u64],
    ) -> Result<(), DiskError> {
        if let Some(manifest) = self.kept.and_then(Restoration::finish) {
            self.image.push_messages(&manifest);
        }
        let (parts, checkpoint) = self.image.finish(Offset(start), fence, open, committed);
        self.files.write(parts)?;
        self.checkpoints.extend(checkpoint);
        self.files.activate(None)
    }
}

impl Segments {
    fn write(&mut self, parts: Vec<SegmentPart>) -> Result<(), DiskError> {
        for part in parts {
            self.activate(Some(part.segment))?;
            self.directory.mend_segment(self.group, part.segment, part.position, &part.bytes)?;
        }
        Ok(())
    }

    /// Makes the active segment durable, unless it is this one.
    fn activate(&mut self, segment: Option<u32>) -> Result<(), DiskError> {
        match std::mem::replace(&mut self.active, segment) {
            Some(done) if segment != Some(done) => {
                self.directory.replace_segment(self.group, done, false)
            }
            _ => Ok(()),
        }
    }
}
