//! Disk faults: full disks, I/O errors, stalls and corruption.
//!
//! A node must detect corruption of durable data, become unsure about what it may have lost, and recover with
//! its peers' help. Corruption is therefore limited to recoverable cases. The intact disks always form a
//! majority, and so hold every acknowledged block. Data is corrupted only if later data on the same disk
//! records it as durable; otherwise it would look like a write that never completed. For the same reason, a
//! lost write is restored if the process ends before writing more. A disk counts as intact again once its
//! node is no longer unsure.

use std::ops::Range;

use bytes::{Bytes, BytesMut};

use super::Undo;
use crate::id::{Lsn, Nanos};
use crate::limits::SECTOR_SIZE;
use crate::log::WriteId;
use crate::raft::quorum;
use crate::shard::{Shard, Source};
use crate::sim::check::ledger::Extent;
use crate::sim::report::trace::Lane;
use crate::sim::rng::{Rng, hash};
use crate::sim::world::disk::Target;
use crate::sim::world::network::Party;
use crate::sim::world::node::DiskTrigger;
use crate::sim::world::{Event, World};

/// How many write batches count as near the end of a journal.
const LAST_COUNT: usize = 8;

impl World<'_> {
    pub(crate) fn fill_disk(&mut self, rng: &mut Rng) {
        let node = self.any_node(rng);
        self.nodes[node].is_full = true;
        let span = rng.about(self.swarm.full_span);
        self.schedule_undo(span, Undo::Space(node));
    }

    /// Fills all disks, and crashes all processes once the journals have had time to fill. They restart with
    /// full journals of blocks that are not known to be committed.
    pub(crate) fn fill_all_disks(&mut self, rng: &mut Rng) {
        self.marks.squeezes += 1;
        let span = self.swarm.full_span;
        for node in 0..self.swarm.node_count {
            self.nodes[node].is_full = true;
            self.schedule_undo(span, Undo::Space(node));
        }
        let power = rng.per_mille(self.swarm.power_per_mille);
        let until = Nanos(rng.between(span.0 / 4, span.0));
        self.schedule_undo(until, Undo::Squeezed { power });
    }

    pub(crate) fn stall_disk(&mut self, rng: &mut Rng) {
        let node = self.any_node(rng);
        self.marks.disk_stalls += 1;
        self.nodes[node].stuck_until = self.now.after(rng.about(self.swarm.stuck_span));
    }

    /// Arms an error or crash at one of a random node's next disk completions.
    pub(crate) fn set_trigger(&mut self, rng: &mut Rng, trigger: fn(u64) -> DiskTrigger) {
        let node = self.any_node(rng);
        self.nodes[node].trigger = Some(trigger(rng.below(20)));
    }

    /// Crashes a process and corrupts durable data on its disk before the restart.
    pub(crate) fn damage(&mut self, rng: &mut Rng) {
        let node = self.any_node(rng);
        if self.nodes[node].is_damaged || !self.can_damage() {
            return;
        }
        let power = rng.per_mille(self.swarm.power_per_mille);
        self.crash(node, power);
        self.damage_batch(node, rng);
    }

    /// Corrupts durable data under a running process, or arranges to lose one of its next writes.
    pub(crate) fn damage_in_use(&mut self, rng: &mut Rng) {
        let node = self.any_node(rng);
        let machine = &mut self.nodes[node];
        if machine.is_damaged || machine.process.is_none() {
            return;
        }
        if rng.one_in(3) {
            machine.trigger = Some(DiskTrigger::Lose(rng.below(20)));
        } else if self.can_damage() && self.damage_batch(node, rng) {
            self.nodes[node].has_latent_damage = true;
            self.marks.damages_in_use += 1;
        }
    }

    /// Crashes all processes and corrupts every disk. No copy need survive, but each node must detect its
    /// loss or have lost nothing.
    pub(crate) fn corrupt_all_disks(&mut self) {
        self.marks.ruins += 1;
        let rng = &mut Rng::new(hash(self.swarm.seed ^ 0x5255_494e));
        for node in 0..self.swarm.node_count {
            if !self.nodes[node].is_permanently_down {
                self.stop(node, false);
                self.damage_batch(node, rng);
                self.schedule(self.now, Event::Start { node });
            }
        }
    }

    /// May pick a journal range that is unreadable during this start only.
    pub(crate) fn misread(&mut self, node: Party) -> Option<(Source, Range<u64>)> {
        let is_due = self.in_burst && self.swarm.disk_error > 0 && self.rng.one_in(2);
        if !is_due || !self.nodes[node].is_damaged && !self.can_damage() {
            return None;
        }
        let mut extents = self.oracle.ledgers[node].stored();
        if extents.is_empty() {
            return None;
        }
        // A group's latest state is usually near the end.
        if self.rng.one_in(2) {
            extents.drain(..extents.len().saturating_sub(LAST_COUNT));
        }
        let Extent { lsn, size, .. } = self.rng.pick(&extents);
        let (slot, begin) = self.swarm.shape.ring.locate(lsn);
        let sector_count = (size / SECTOR_SIZE) as u64;
        let (first, count) = match self.rng.one_in(2) {
            true => (0, sector_count),
            false => (self.rng.below(sector_count), 1),
        };
        let begin = begin + first * SECTOR_SIZE as u64;
        let end = begin + count * SECTOR_SIZE as u64;
        Some((Source::Journal { slot }, begin..end))
    }

    /// Records that a process started without the unreadable range.
    pub(crate) fn on_misread(&mut self, node: Party) {
        self.marks.starts_misread += 1;
        self.oracle.ledgers[node].damage();
        self.mark_unreadable(node, "a journal range is unreadable during recovery");
    }

    /// Whether this read fails. The process continues and treats the data as corrupt, so reads fail only if
    /// the other disks form a majority.
    pub(crate) fn fails_read(&mut self, node: Party) -> bool {
        let machine = &self.nodes[node];
        let is_due = matches!(machine.trigger, Some(DiskTrigger::Error(0)));
        if !is_due || !machine.is_damaged && !self.can_damage() {
            return false;
        }
        self.marks.reads_failed += 1;
        // If the disk is already corrupt, keep the ledger's recovery state.
        if !machine.is_damaged {
            self.oracle.ledgers[node].damage();
        }
        self.mark_unreadable(node, "a read fails");
        let machine = &mut self.nodes[node];
        machine.trigger = None;
        machine.has_latent_damage = true;
        true
    }

    /// Marks a disk as damaged after a read error, which peers cannot distinguish from data loss.
    fn mark_unreadable(&mut self, node: Party, why: &str) {
        let machine = &mut self.nodes[node];
        machine.is_misread |= !machine.is_damaged;
        machine.is_damaged = true;
        self.trace.emit(Lane::Node(node), "damage", format_args!("{why}"));
    }

    /// Corrupts a random durable write batch. Returns false if none is eligible.
    pub(crate) fn damage_batch(&mut self, node: Party, rng: &mut Rng) -> bool {
        let ledger = &self.oracle.ledgers[node];
        let extents =
            if self.swarm.damage_last { ledger.unconfirmed() } else { ledger.confirmed() };
        if extents.is_empty() {
            return false;
        }
        self.damage_extent(node, rng.pick(&extents), rng);
        true
    }

    pub(crate) fn damage_extent(&mut self, node: Party, extent: Extent, rng: &mut Rng) {
        let Extent { lsn, size, .. } = extent;
        let end = Lsn(lsn.0 + size as u64);
        let is_confirmed = self.oracle.ledgers[node].is_confirmed(end);
        let which = if is_confirmed { "run" } else { "last batch" };
        let (slot, position) = self.swarm.shape.ring.locate(lsn);
        self.oracle.ledgers[node].damage();
        let machine = &mut self.nodes[node];
        machine.is_damaged = true;
        machine.is_misread = false;
        let source = Source::Journal { slot };
        let how = machine.disk.damage(Target::File(source), position, size, rng);
        self.marks.damages += 1;
        let text = format_args!("{how} in the {which} at {lsn} of {size} bytes");
        self.trace.emit(Lane::Node(node), "damage", text);
    }

    /// Completes a journal write, or loses it if `DiskTrigger::Lose` is due.
    pub(crate) fn complete_store(&mut self, node: Party, number: u64, write: WriteId) {
        let loses = matches!(self.nodes[node].trigger, Some(DiskTrigger::Lose(0)));
        let can_lose = loses && !self.nodes[node].is_damaged && self.can_damage();
        let machine = &mut self.nodes[node];
        if loses {
            machine.trigger = None;
        }
        if !can_lose {
            return machine.disk.complete(number);
        }
        let end = self.oracle.ledgers[node].end_of(write);
        self.oracle.ledgers[node].damage();
        machine.lost = Some((machine.disk.lose(number, &mut self.rng), end));
        machine.is_damaged = true;
        machine.has_latent_damage = true;
        self.marks.writes_lost += 1;
        let text = format_args!("a write of batches up to {end} is lost");
        self.trace.emit(Lane::Node(node), "damage", text);
    }

    /// After a process ends, restores its lost write unless a later write makes the loss detectable.
    pub(crate) fn undo_undetectable_loss(&mut self, node: Party) {
        let machine = &mut self.nodes[node];
        let Some((lost, end)) = machine.lost.take() else {
            return;
        };
        if !self.swarm.damage_last && !self.oracle.ledgers[node].is_confirmed(end) {
            machine.disk.undo_loss(&lost);
            self.oracle.ledgers[node].undo_damage();
            machine.is_damaged = false;
            machine.has_latent_damage = false;
            let text = format_args!("the lost write is restored");
            self.trace.emit(Lane::Node(node), "damage", text);
        }
    }

    /// Corrupts a random file with parts of segments: anywhere while its process runs, or in its first sector before
    /// a restart, when any but a segment may also be missing. The node must detect this and rebuild the segments.
    pub(crate) fn damage_segment(&mut self) {
        if !self.burst_swarm.segment_damage || !self.can_damage() {
            return;
        }
        let is_intact = |node: &Party| !self.nodes[*node].is_damaged;
        let intact: Vec<Party> = (0..self.swarm.node_count).filter(is_intact).collect();
        let node = self.rng.pick(&intact);
        let machine = &mut self.nodes[node];
        let mut files = machine.disk.packs();
        files.extend(machine.disk.shared_targets());
        if files.is_empty() || self.rng.one_in(3) {
            files = machine.disk.segments();
        }
        if files.is_empty() {
            return;
        }
        let (target, mut size) = self.rng.pick(&files);
        machine.is_damaged = true;
        let is_stopped = self.rng.one_in(2);
        if is_stopped {
            self.crash(node, false);
            size = SECTOR_SIZE;
        }
        let disk = &mut self.nodes[node].disk;
        let mut how = disk.damage(target, 0, size, &mut self.rng);
        if !matches!(target, Target::File(_)) && is_stopped && self.rng.one_in(2) {
            match target {
                Target::Pack(number) => disk.delete_pack(number),
                Target::Shared(name) => disk.lose_shared(name),
                Target::File(_) | Target::Rebuilt { .. } => unreachable!("it is not listed"),
            }
            how = "a total loss";
        }
        let text = format_args!("{how} in {target:?}");
        self.trace.emit(Lane::Node(node), "damage", text);
    }

    /// Whether the cluster can tolerate one more corrupt disk.
    pub(crate) fn can_damage(&self) -> bool {
        let node_count = self.swarm.node_count;
        let intact = self.nodes.iter().filter(|node| !node.is_damaged).count();
        match &self.operator {
            Some(operator) => intact == node_count && operator.tolerates_damage(),
            None => intact > quorum::size(node_count),
        }
    }

    /// After a step, marks a disk as intact if the node has recovered. No segment may be corrupt either,
    /// because a gap in the journal may have moved into a segment, and a restart forgets which.
    pub(crate) fn update_damage(&mut self, node: Party) {
        let machine = &mut self.nodes[node];
        let shard = machine.process.iter().map(|process| &process.shard);
        let has_corrupt_segment = machine.disk.has_corrupt_segment()
            || shard.flat_map(Shard::corrupt_segments).next().is_some();
        // Peers would repair it, so no other checker would notice.
        assert!(
            !has_corrupt_segment || machine.is_damaged || machine.healed_at.is_some(),
            "a segment is corrupt on an intact disk"
        );
        if !has_corrupt_segment && self.oracle.ledgers[node].take_rebuilt() {
            machine.is_damaged = false;
            machine.healed_at = Some(self.now);
            machine.has_latent_damage = false;
            machine.is_misread = false;
            self.marks.damages_healed += 1;
            self.trace.emit(Lane::Node(node), "healed", format_args!("no replica is unsure"));
        }
    }

    /// Applies an armed trap at a disk completion. Returns true if the process crashed before seeing the
    /// completion.
    pub(crate) fn fire_trigger(&mut self, node: usize, number: Option<u64>) -> bool {
        let machine = &mut self.nodes[node];
        let is_error = match &mut machine.trigger {
            None => return false,
            Some(DiskTrigger::Crash(left) | DiskTrigger::Error(left) | DiskTrigger::Lose(left))
                if *left > 0 =>
            {
                *left -= 1;
                return false;
            }
            Some(DiskTrigger::Lose(_)) => return false,
            // Leave read errors to `fails_read`, or to the next write.
            Some(DiskTrigger::Error(_)) if number.is_none() => return false,
            Some(DiskTrigger::Crash(_)) => false,
            Some(DiskTrigger::Error(_)) => true,
        };
        machine.trigger = None;
        let (rng, swarm) = (&mut self.rng, &self.swarm);
        if is_error {
            self.marks.disk_errors += 1;
        } else {
            self.marks.crashes_at_completion += 1;
            // The write may have reached the disk without being reported.
            if let Some(number) = number.filter(|_| rng.one_in(2)) {
                machine.disk.complete(number);
            }
        }
        let power = !is_error && rng.per_mille(swarm.power_per_mille);
        let text = if is_error { "fails" } else { "precedes a crash" };
        self.trace.emit(Lane::Node(node), "disk", format_args!("a read or write {text}"));
        self.crash(node, power);
        true
    }
}

/// The result of a failed read: either one sector is zeroed, or nothing is returned.
pub(crate) fn failed_read(bytes: &[u8], rng: &mut Rng) -> Bytes {
    let sector_count = bytes.len().div_ceil(SECTOR_SIZE) as u64;
    if sector_count < 2 || rng.one_in(2) {
        return Bytes::new();
    }
    let mut bytes = BytesMut::from(bytes);
    let begin = rng.below(sector_count) as usize * SECTOR_SIZE;
    let end = bytes.len().min(begin + SECTOR_SIZE);
    bytes[begin..end].fill(0);
    bytes.freeze()
}

#[cfg(test)]
mod tests {
    use crate::sim::plan::swarm::Swarm;
    use crate::sim::run;

    #[test]
    fn damage_last_corrupts_only_the_last_batches() {
        let mut swarm = Swarm::new(3);
        swarm.disable_faults();
        (swarm.damage, swarm.damage_last) = (1, true);
        swarm.fault_count = 5;
        let mut texts = Vec::new();
        // Ignore the result, because recovery may be unable to detect this corruption.
        let _ = run(
            &swarm,
            Some(&mut |record| {
                if record.kind == "damage" {
                    texts.push(record.text.to_string());
                }
            }),
        );
        assert!(!texts.is_empty(), "no disk was corrupted");
        let is_last = |text: &String| text.contains("in the last batch");
        assert!(texts.iter().all(is_last), "{texts:?}");
    }
}
