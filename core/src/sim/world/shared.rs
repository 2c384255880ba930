//! Runs the real logic of shared files on the simulated disk, in place of the worker threads of a node.
//!
//! Each call runs at one disk completion. A crash at that completion ends it after any of its file operations.

use super::disk::shared::Limit;
use super::network::Party;
use super::node::{Arrival, DiskTrigger};
use super::{DiskOperation, Event, PendingRead, World};
use crate::id::Nanos;
use crate::pack::{PackWrite, Segment};
use crate::shard::{SegmentWriteId, Share, Source, SpanPart};
use crate::shared::{Name, Next, ReadDisk};

/// Runs are too short for the real delay of copies, so this clock is faster.
const TIME_FACTOR: u64 = 16;
const PAUSE: Nanos = Nanos::from_millis(100);
const COPY_SIZE: u64 = 32 << 10;

/// A call that a worker thread would make.
#[derive(Debug)]
pub(crate) enum SharedTask {
    Share(Share),
    MakeFree(PackWrite),
    Detach(SegmentWriteId, Segment),
    Maintain,
}

impl World<'_> {
    pub(super) fn begin_shared_task(&mut self, node: Party, task: SharedTask) {
        self.schedule_completion(node, DiskOperation::Shared(Box::new(task)));
    }

    /// Performs a joint read in place of a fetch's read, if a node would. Simulated files are too small for the cache's
    /// size to limit that.
    pub(super) fn read_jointly(
        &mut self,
        node: Party,
        read: &PendingRead,
    ) -> Option<Vec<SpanPart>> {
        let Source::Segment { group, number } = read.source else {
            return None;
        };
        let machine = &mut self.nodes[node];
        let (process, disk) = (machine.process.as_mut()?, &machine.disk);
        process.shard.query().read_capacity(read.load)?;
        let spans = disk.shared_files().cached((group, number))?;
        let spans = &spans[spans.partition_point(|it| it.range().end <= read.position)..];
        process.announcements.announce(self.now, spans, usize::MAX);
        let mut joint = process.announcements.take(self.now, spans.first()?)?;
        let mut parts = Vec::new();
        for (position, size) in Vec::from_iter(joint.requests()) {
            let mut bytes = vec![0; size];
            let _ = ReadDisk::read(disk, Name::Shared(joint.file()), position, &mut bytes);
            parts.extend(joint.on_read(&process.shard.place_read(read.load, bytes.into())));
        }
        Some(parts)
    }

    /// Starts the background work, unless it is running or has no file.
    pub(super) fn maintain_shared_files(&mut self, node: Party) {
        if self.nodes[node].disk.shared_files().has_files()
            && !std::mem::replace(&mut self.process(node).is_maintaining, true)
        {
            self.begin_shared_task(node, SharedTask::Maintain);
        }
    }

    pub(super) fn end_shared_task(&mut self, node: Party, task: SharedTask) {
        let machine = &mut self.nodes[node];
        let crashes = matches!(machine.trigger, Some(DiskTrigger::Crash(0)));
        let (disk, generation) = (&mut machine.disk, machine.generation);
        disk.limit =
            Limit { is_full: machine.is_full, change_count: crashes.then(|| self.rng.below(5)) };
        let (files, mut next) = (disk.shared_files(), Ok(Next::Now));
        let is_done = match &task {
            SharedTask::Share(share) => {
                let is_packed = |it: &crate::shared::Span| {
                    disk.pack_index.locate(it.segment, it.range().start).is_some()
                };
                !share.spans.iter().any(is_packed) && disk.share(share)
            }
            SharedTask::MakeFree(it) => files.make_free(disk, it.segment, it.position).is_ok(),
            SharedTask::Detach(_, segment) => files.detach(disk, *segment).is_ok(),
            SharedTask::Maintain => {
                let free_size = if machine.is_full { 0 } else { u64::MAX };
                next = files.maintain(disk, Nanos(TIME_FACTOR * self.now.0), free_size, COPY_SIZE);
                true
            }
        };
        if self.fire_trigger(node, None) {
            return;
        }
        let stored = |write| Arrival::SegmentStored(write, is_done);
        match task {
            SharedTask::MakeFree(write) if is_done => self.write_segment(node, write),
            SharedTask::Detach(write, segment) if is_done => {
                self.rename_segment(node, write, segment)
            }
            SharedTask::Share(Share { write, .. })
            | SharedTask::MakeFree(PackWrite { write, .. })
            | SharedTask::Detach(write, _) => self.arrive(node, generation, stored(write)),
            SharedTask::Maintain => self.process(node).is_maintaining = false,
        }
        match next {
            Ok(Next::Now | Next::Copy) => self.maintain_shared_files(node),
            Ok(Next::Later) | Err(_) => {
                self.process(node).is_maintaining = true;
                let operation = DiskOperation::Shared(Box::new(SharedTask::Maintain));
                let event = Event::Completion { node, generation, operation };
                self.schedule(self.now.after(PAUSE), event);
            }
            Ok(Next::Never) => {}
        }
    }
}
