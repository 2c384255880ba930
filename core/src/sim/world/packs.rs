//! Runs the real pack logic on the simulated disk, in place of the worker threads of a node.
//!
//! Each step of a batch is a disk operation of its own, so a crash, an error or a full disk can interrupt
//! a batch anywhere.

use std::collections::VecDeque;

use bytes::Bytes;

use super::disk::Target;
use super::network::Party;
use super::node::Arrival;
use super::shared::SharedTask;
use super::{DiskOperation, Event, World};
use crate::id::{GroupId, Nanos};
use crate::limits::{PACK_LOG_COUNT_MIN, SECTOR_SIZE};
use crate::pack::format::Entry;
use crate::pack::{Batch, PackWrite, Queue, Segment, Step};
use crate::shard::{SegmentWriteId, Source};

/// Simulated logs write far less at a time than real ones, and could not keep up with the real wait.
const WAIT_MAX: Nanos = Nanos::from_millis(1);

/// What a batch is for.
#[derive(Debug)]
enum Goal {
    Store(Vec<SegmentWriteId>),
    Replace(SegmentWriteId, Segment),
}

/// What a step does to the index or the files, besides its writes.
#[derive(Debug)]
enum Change {
    None,
    Add(u64, u64, Vec<Entry>),
    Delete(u64),
}

#[derive(Debug)]
struct Running {
    goal: Goal,
    batch: Batch,
    /// The current step's disk writes, and their segments.
    writes: Vec<(u64, Option<Segment>)>,
    change: Change,
}

/// A process's packs.
#[derive(Debug)]
pub(crate) struct PackHost {
    queue: Queue,
    /// When the last `Event::Packs` was scheduled for.
    timer: Option<Nanos>,
    replacements: VecDeque<(SegmentWriteId, Segment)>,
    running: Option<Running>,
}

impl PackHost {
    pub(crate) fn new() -> Self {
        Self {
            queue: Queue::new(WAIT_MAX),
            timer: None,
            replacements: VecDeque::new(),
            running: None,
        }
    }
}

impl World<'_> {
    /// Queues a segment write if it belongs in a batch, and otherwise submits it.
    pub(super) fn write_segment(&mut self, node: Party, write: PackWrite) {
        let (now, machine) = (self.now, &mut self.nodes[node]);
        let (disk, (group, number)) = (&mut machine.disk, write.segment);
        if let Some(written) = &mut disk.written {
            // A copy, because the shard reuses a buffer once nothing refers to it.
            let buffer = Some(Bytes::copy_from_slice(&write.buffer));
            written.on_write(write.write, write.segment, write.position, buffer);
        }
        // Some processes have too few logs to start packs, but must use those that exist.
        let starts_packs = self.swarm.has_packs() && !machine.generation.is_multiple_of(4);
        let log_count = PACK_LOG_COUNT_MIN - usize::from(!starts_packs);
        if !disk.shared_files().is_free(write.segment, write.position) {
            self.begin_shared_task(node, SharedTask::MakeFree(write));
        } else if disk.pack_index.wants(
            write.segment,
            write.position,
            write.buffer.len(),
            log_count,
        ) {
            self.process(node).packs.queue.push(now, write);
            self.advance_packs(node);
        } else {
            let target = Target::File(Source::Segment { group, number });
            let number = disk.write(target, write.position, [write.buffer]);
            self.schedule_completion(node, DiskOperation::Segment(number, write.write));
        }
    }

    /// Replaces a segment by its rebuilt file, after unpacking it if necessary.
    pub(super) fn replace_segment(&mut self, node: Party, write: SegmentWriteId, segment: Segment) {
        if self.nodes[node].disk.pack_index.holds(segment) {
            self.process(node).packs.replacements.push_back((write, segment));
            self.advance_packs(node);
        } else {
            self.detach_segment(node, write, segment);
        }
    }

    fn detach_segment(&mut self, node: Party, write: SegmentWriteId, segment: Segment) {
        match self.nodes[node].disk.shared_files().has_files() {
            true => self.begin_shared_task(node, SharedTask::Detach(write, segment)),
            false => self.rename_segment(node, write, segment),
        }
    }

    pub(super) fn rename_segment(&mut self, node: Party, write: SegmentWriteId, segment: Segment) {
        let disk = &mut self.nodes[node].disk;
        if let Some(written) = &mut disk.written {
            written.on_write(write, segment, 0, None);
        }
        let number = disk.replace(segment.0, segment.1);
        self.schedule_completion(node, DiskOperation::Segment(number, write));
    }

    /// Call it before a group's segments below a number are deleted.
    pub(super) fn forget_packed(&mut self, node: Party, group: GroupId, below: u32) {
        let machine = &mut self.nodes[node];
        let packs = &mut machine.process.as_mut().expect("the process is running").packs;
        // A merge in progress writes to a file without a name.
        let is_deleted = |(_, segment): &mut (u64, Option<Segment>)| {
            segment.is_some_and(|(of, number)| of == group && number < below)
        };
        if let Some(running) = &mut packs.running {
            let deleted = running.writes.extract_if(.., is_deleted);
            deleted.for_each(|(number, _)| machine.disk.refuse(number));
        }
        if machine.disk.pack_index.forget(group, below) {
            packs.queue.expedite();
        }
    }

    /// Starts the next batch if it is due.
    pub(super) fn advance_packs(&mut self, node: Party) {
        let (now, machine) = (self.now, &mut self.nodes[node]);
        let Some(process) = machine.process.as_mut().filter(|it| !it.is_exiting) else {
            return;
        };
        let (packs, index) = (&mut process.packs, &machine.disk.pack_index);
        if packs.running.is_some() {
            return;
        }
        if let Some((write, segment)) = packs.replacements.pop_front() {
            let batch = Batch::unpack(index, segment);
            self.begin_pack_step(node, Goal::Replace(write, segment), batch);
        } else if let Some(writes) = packs.queue.take(now) {
            let batch = Batch::store(index, &writes);
            let writes = writes.iter().map(|it| it.write).collect();
            self.begin_pack_step(node, Goal::Store(writes), batch);
        } else if let Some(due) = packs.queue.deadline()
            && packs.timer.replace(due) != Some(due)
        {
            self.schedule(due, Event::Packs { node });
        }
    }

    fn begin_pack_step(&mut self, node: Party, goal: Goal, mut batch: Batch) {
        let disk = &mut self.nodes[node].disk;
        let mut writes = Vec::new();
        let change = match batch.next_step(&disk.pack_index) {
            None => return self.end_batch(node, goal, true),
            Some(Step::Merge(merges)) => {
                for merge in merges {
                    let (group, number) = merge.segment;
                    let source = Source::Segment { group, number };
                    if merge.may_create() || disk.has_file(source) {
                        let Ok(runs) = merge.runs(disk.pack_reader());
                        writes.extend(runs.into_iter().map(|(position, bytes)| {
                            let number = disk.write(Target::File(source), position, [bytes.into()]);
                            (number, Some(merge.segment))
                        }));
                    }
                }
                Change::None
            }
            Some(Step::Write(pack)) => {
                let mut bytes = Vec::new();
                let entries = pack.encode(&mut bytes);
                bytes.resize(bytes.len().next_multiple_of(SECTOR_SIZE), 0);
                let change = Change::Add(pack.number, bytes.len() as u64, entries);
                let number = disk.write(Target::Pack(pack.number), 0, [Bytes::from(bytes)]);
                writes.push((number, None));
                change
            }
            Some(Step::Delete(number)) => Change::Delete(number),
        };
        self.process(node).packs.running = Some(Running { goal, batch, writes, change });
        self.schedule_completion(node, DiskOperation::PackStep);
    }

    /// A disk write of the current step, for a fault to hit.
    pub(super) fn pack_write_number(&mut self, node: Party) -> Option<u64> {
        let running = self.process(node).packs.running.as_ref()?;
        running.writes.first().map(|(number, _)| *number)
    }

    pub(super) fn end_pack_step(&mut self, node: Party) {
        let running = self.process(node).packs.running.take();
        let Running { goal, batch, writes, change } = running.expect("a step is in progress");
        let machine = &mut self.nodes[node];
        let disk = &mut machine.disk;
        if machine.is_full && !writes.is_empty() {
            for (number, _) in writes {
                disk.abort(number, &mut self.rng);
            }
            if let Change::Add(number, ..) = change {
                disk.delete_pack(number);
            }
            self.marks.disk_full += 1;
            return self.end_batch(node, goal, false);
        }
        writes.iter().for_each(|(number, _)| disk.complete(*number));
        match change {
            Change::None => {}
            Change::Add(number, size, entries) => disk.pack_index.add(number, size, &entries),
            Change::Delete(number) => {
                disk.delete_pack(number);
                disk.pack_index.remove(number);
                disk.deleted_pack_count += 1;
            }
        }
        self.begin_pack_step(node, goal, batch);
    }

    fn end_batch(&mut self, node: Party, goal: Goal, is_stored: bool) {
        let writes = match goal {
            Goal::Store(writes) => writes,
            Goal::Replace(write, _) if !is_stored => vec![write],
            Goal::Replace(write, segment) => {
                self.detach_segment(node, write, segment);
                Vec::new()
            }
        };
        let generation = self.nodes[node].generation;
        for write in writes {
            if is_stored {
                self.on_segment_stored(node, write);
            }
            self.arrive(node, generation, Arrival::SegmentStored(write, is_stored));
        }
        // An exiting process waits for the disk.
        self.schedule_turn(node, self.now);
        self.advance_packs(node);
    }

    pub(super) fn on_segment_stored(&mut self, node: Party, write: SegmentWriteId) {
        self.marks.segment_writes += 1;
        self.nodes[node].disk.on_segment_stored(write);
    }
}

#[cfg(test)]
mod tests {
    use crate::sim::plan::swarm::Swarm;
    use crate::sim::report::trace::Trace;
    use crate::sim::{World, play};

    #[test]
    fn runs_with_faults_write_and_delete_packs() {
        let uses_packs = |swarm: &Swarm| {
            let mut world = World::new(swarm.clone(), Trace::new(None));
            play(&mut world);
            let mut disks = world.nodes.iter().map(|node| &node.disk);
            world.marks.crashes > 0 && disks.any(|disk| disk.deleted_pack_count > 0)
        };
        let swarms = (0..200).map(Swarm::new).filter(Swarm::has_packs);
        assert_eq!(swarms.filter(uses_packs).take(2).count(), 2);
    }
}
