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
use crate::sim::rng::{Chance, mixed};
use crate::sim::world::network::Party;
use crate::sim::world::node::Trap;
use crate::sim::world::{Event, World};

/// How many write batches count as near the end of a journal.
const LAST_COUNT: usize = 8;

impl World<'_> {
    pub(crate) fn fill_disk(&mut self, chance: &mut Chance) {
        let node = self.any_node(chance);
        self.nodes[node].is_full = true;
        let span = chance.about(self.swarm.full_span);
        self.plan_undo(span, Undo::Space(node));
    }

    /// Fills all disks, and crashes all processes once the journals have had time to fill. They restart with
    /// full journals of blocks that are not known to be committed.
    pub(crate) fn squeeze(&mut self, chance: &mut Chance) {
        self.marks.squeezes += 1;
        let span = self.swarm.full_span;
        for node in 0..self.swarm.node_count {
            self.nodes[node].is_full = true;
            self.plan_undo(span, Undo::Space(node));
        }
        let power = chance.per_mille(self.swarm.power_per_mille);
        let until = Nanos(chance.between(span.0 / 4, span.0));
        self.plan_undo(until, Undo::Squeezed { power });
    }

    pub(crate) fn stall_disk(&mut self, chance: &mut Chance) {
        let node = self.any_node(chance);
        self.marks.disk_stalls += 1;
        self.nodes[node].stuck_until = self.now.after(chance.about(self.swarm.stuck_span));
    }

    /// Arms an error or crash at one of a random node's next disk completions.
    pub(crate) fn set_trap(&mut self, chance: &mut Chance, trap: fn(u64) -> Trap) {
        let node = self.any_node(chance);
        self.nodes[node].trap = Some(trap(chance.below(20)));
    }

    /// Crashes a process and corrupts durable data on its disk before the restart.
    pub(crate) fn damage(&mut self, chance: &mut Chance) {
        let node = self.any_node(chance);
        if self.nodes[node].is_damaged || !self.can_damage() {
            return;
        }
        let power = chance.per_mille(self.swarm.power_per_mille);
        self.crash(node, power);
        self.damage_run(node, chance);
    }

    /// Corrupts durable data under a running process, or arranges to lose one of its next writes.
    pub(crate) fn rot(&mut self, chance: &mut Chance) {
        let node = self.any_node(chance);
        let machine = &mut self.nodes[node];
        if machine.is_damaged || machine.process.is_none() {
            return;
        }
        if chance.one_in(3) {
            machine.trap = Some(Trap::Lose(chance.below(20)));
        } else if self.can_damage() && self.damage_run(node, chance) {
            self.nodes[node].is_rotten = true;
            self.marks.damages_in_use += 1;
        }
    }

    /// Crashes all processes and corrupts every disk. No copy need survive, but each node must detect its
    /// loss or have lost nothing.
    pub(crate) fn ruin(&mut self) {
        self.marks.ruins += 1;
        let chance = &mut Chance::new(mixed(self.swarm.seed ^ 0x5255_494e));
        for node in 0..self.swarm.node_count {
            if !self.nodes[node].is_out {
                self.stop(node, false);
                self.damage_run(node, chance);
                self.plan(self.now, Event::Start { node });
            }
        }
    }

    /// May pick a journal range that is unreadable during this start only.
    pub(crate) fn misread(&mut self, node: Party) -> Option<(Source, Range<u64>)> {
        let is_due = self.is_hostile && self.swarm.disk_error > 0 && self.chance.one_in(2);
        if !is_due || !self.nodes[node].is_damaged && !self.can_damage() {
            return None;
        }
        let mut extents = self.oracle.ledgers[node].stored();
        if extents.is_empty() {
            return None;
        }
        // A group's latest state is usually near the end.
        if self.chance.one_in(2) {
            extents.drain(..extents.len().saturating_sub(LAST_COUNT));
        }
        let Extent { lsn, size, .. } = self.chance.pick(&extents);
        let (slot, begin) = self.swarm.shape.ring.locate(lsn);
        let sector_count = (size / SECTOR_SIZE) as u64;
        let (first, count) = match self.chance.one_in(2) {
            true => (0, sector_count),
            false => (self.chance.below(sector_count), 1),
        };
        let begin = begin + first * SECTOR_SIZE as u64;
        let end = begin + count * SECTOR_SIZE as u64;
        Some((Source::Journal { slot }, begin..end))
    }

    /// Records that a process started without the unreadable range.
    pub(crate) fn on_misread(&mut self, node: Party) {
        self.marks.starts_misread += 1;
        self.oracle.ledgers[node].damage();
        self.do_without(node, "something cannot be read at the start");
    }

    /// Whether this read fails. The process continues and treats the data as corrupt, so reads fail only if
    /// the other disks form a majority.
    pub(crate) fn fails_read(&mut self, node: Party) -> bool {
        let machine = &self.nodes[node];
        let is_due = matches!(machine.trap, Some(Trap::Error(0)));
        if !is_due || !machine.is_damaged && !self.can_damage() {
            return false;
        }
        self.marks.reads_failed += 1;
        // If the disk is already corrupt, keep the ledger's recovery state.
        if !machine.is_damaged {
            self.oracle.ledgers[node].damage();
        }
        self.do_without(node, "a read fails");
        let machine = &mut self.nodes[node];
        machine.trap = None;
        machine.is_rotten = true;
        true
    }

    /// Marks a disk as damaged after a read error, which peers cannot distinguish from data loss.
    fn do_without(&mut self, node: Party, why: &str) {
        let machine = &mut self.nodes[node];
        machine.is_misread |= !machine.is_damaged;
        machine.is_damaged = true;
        self.trace
            .say(Lane::Node(node), "damage", format_args!("{why}"));
    }

    /// Corrupts a random durable write batch. Returns false if none is eligible.
    pub(crate) fn damage_run(&mut self, node: Party, chance: &mut Chance) -> bool {
        let ledger = &self.oracle.ledgers[node];
        let extents = if self.swarm.damage_last {
            ledger.unwitnessed()
        } else {
            ledger.witnessed()
        };
        if extents.is_empty() {
            return false;
        }
        self.damage_extent(node, chance.pick(&extents), chance);
        true
    }

    /// Corrupts the given write batch.
    pub(crate) fn damage_extent(&mut self, node: Party, extent: Extent, chance: &mut Chance) {
        let Extent { lsn, size, .. } = extent;
        let end = Lsn(lsn.0 + size as u64);
        let is_witnessed = self.oracle.ledgers[node].is_witnessed(end);
        let which = if is_witnessed { "run" } else { "last run" };
        let (slot, position) = self.swarm.shape.ring.locate(lsn);
        self.oracle.ledgers[node].damage();
        let machine = &mut self.nodes[node];
        machine.is_damaged = true;
        machine.is_misread = false;
        let source = Source::Journal { slot };
        let how = machine.disk.damage(source, position, size, chance);
        self.marks.damages += 1;
        let text = format_args!("{how} in the {which} at {lsn} of {size} bytes");
        self.trace.say(Lane::Node(node), "damage", text);
    }

    /// Completes a journal write, or loses it if `Trap::Lose` is due.
    pub(crate) fn complete_store(&mut self, node: Party, number: u64, write: WriteId) {
        let loses = matches!(self.nodes[node].trap, Some(Trap::Lose(0)));
        let can_lose = loses && !self.nodes[node].is_damaged && self.can_damage();
        let machine = &mut self.nodes[node];
        if loses {
            machine.trap = None;
        }
        if !can_lose {
            return machine.disk.complete(number);
        }
        let end = self.oracle.ledgers[node].end_of(write);
        self.oracle.ledgers[node].damage();
        machine.lost = Some((machine.disk.lose(number, &mut self.chance), end));
        machine.is_damaged = true;
        machine.is_rotten = true;
        self.marks.writes_lost += 1;
        let text = format_args!("a write of runs up to {end} is lost");
        self.trace.say(Lane::Node(node), "damage", text);
    }

    /// After a process ends, restores its lost write unless a later write makes the loss detectable.
    pub(crate) fn spare_lost(&mut self, node: Party) {
        let machine = &mut self.nodes[node];
        let Some((lost, end)) = machine.lost.take() else {
            return;
        };
        if !self.swarm.damage_last && !self.oracle.ledgers[node].is_witnessed(end) {
            machine.disk.put_back(&lost);
            self.oracle.ledgers[node].spare();
            machine.is_damaged = false;
            machine.is_rotten = false;
            let text = format_args!("what was lost is there after all");
            self.trace.say(Lane::Node(node), "damage", text);
        }
    }

    /// Corrupts a random segment: anywhere while its process runs, or in its first sector before a restart.
    /// The node must detect this and rebuild the segment.
    pub(crate) fn damage_segment(&mut self) {
        if !self.wild.segment_damage || !self.can_damage() {
            return;
        }
        let is_sound = |node: &Party| !self.nodes[*node].is_damaged;
        let sound: Vec<Party> = (0..self.swarm.node_count).filter(is_sound).collect();
        let node = self.chance.pick(&sound);
        let machine = &mut self.nodes[node];
        let segments = machine.disk.segments();
        if segments.is_empty() {
            return;
        }
        let (source, mut size) = self.chance.pick(&segments);
        machine.is_damaged = true;
        if self.chance.one_in(2) {
            self.crash(node, false);
            size = SECTOR_SIZE;
        }
        let how = self.nodes[node]
            .disk
            .damage(source, 0, size, &mut self.chance);
        let text = format_args!("{how} in {source:?}");
        self.trace.say(Lane::Node(node), "damage", text);
    }

    /// Whether the cluster can tolerate one more corrupt disk.
    pub(crate) fn can_damage(&self) -> bool {
        let node_count = self.swarm.node_count;
        let sound = self.nodes.iter().filter(|node| !node.is_damaged).count();
        match &self.operator {
            Some(operator) => sound == node_count && operator.tolerates_damage(),
            None => sound > quorum::size(node_count),
        }
    }

    /// After a step, marks a disk as intact if the node has recovered. No segment may be corrupt either,
    /// because a gap in the journal may have moved into a segment, and a restart forgets which.
    pub(crate) fn maybe_mend(&mut self, node: Party) {
        let machine = &mut self.nodes[node];
        let shard = machine.process.iter().map(|process| &process.shard);
        let is_wounded =
            machine.disk.is_wounded() || shard.flat_map(Shard::wounded_segments).next().is_some();
        if !is_wounded && self.oracle.ledgers[node].take_mended() {
            machine.is_damaged = false;
            machine.is_rotten = false;
            machine.is_misread = false;
            self.marks.damages_healed += 1;
            self.trace.say(
                Lane::Node(node),
                "healed",
                format_args!("nothing is doubted"),
            );
        }
    }

    /// Applies an armed trap at a disk completion. Returns true if the process crashed before seeing the
    /// completion.
    pub(crate) fn springs_trap(&mut self, node: usize, number: Option<u64>) -> bool {
        let machine = &mut self.nodes[node];
        let is_error = match &mut machine.trap {
            None => return false,
            Some(Trap::Crash(left) | Trap::Error(left) | Trap::Lose(left)) if *left > 0 => {
                *left -= 1;
                return false;
            }
            Some(Trap::Lose(_)) => return false,
            // Leave read errors to `fails_read`, or to the next write.
            Some(Trap::Error(_)) if number.is_none() => return false,
            Some(Trap::Crash(_)) => false,
            Some(Trap::Error(_)) => true,
        };
        machine.trap = None;
        let (chance, swarm) = (&mut self.chance, &self.swarm);
        if is_error {
            self.marks.disk_errors += 1;
        } else {
            self.marks.crashes_at_completion += 1;
            // The write may have reached the disk without being reported.
            if let Some(number) = number.filter(|_| chance.one_in(2)) {
                machine.disk.complete(number);
            }
        }
        let power = !is_error && chance.per_mille(swarm.power_per_mille);
        let text = if is_error { "fails" } else { "is the last" };
        self.trace.say(
            Lane::Node(node),
            "disk",
            format_args!("a read or write {text}"),
        );
        self.crash(node, power);
        true
    }
}

/// The result of a failed read: either one sector is zeroed, or nothing is returned.
pub(crate) fn without_some(bytes: &[u8], chance: &mut Chance) -> Bytes {
    let sector_count = bytes.len().div_ceil(SECTOR_SIZE) as u64;
    if sector_count < 2 || chance.one_in(2) {
        return Bytes::new();
    }
    let mut bytes = BytesMut::from(bytes);
    let begin = chance.below(sector_count) as usize * SECTOR_SIZE;
    let end = bytes.len().min(begin + SECTOR_SIZE);
    bytes[begin..end].fill(0);
    bytes.freeze()
}

#[cfg(test)]
mod tests {
    use crate::sim::plan::swarm::Swarm;
    use crate::sim::run;

    #[test]
    fn the_atlas_can_aim_at_the_last_run() {
        let mut swarm = Swarm::new(3);
        swarm.calm();
        (swarm.damage, swarm.damage_last) = (1, true);
        swarm.fault_count = 5;
        let mut told = Vec::new();
        // Ignore the result, because recovery may be unable to detect this corruption.
        let _ = run(
            &swarm,
            Some(&mut |record| {
                if record.kind == "damage" {
                    told.push(record.text.to_string());
                }
            }),
        );
        assert!(!told.is_empty(), "a disk was hit");
        let is_last = |text: &String| text.contains("in the last run");
        assert!(told.iter().all(is_last), "{told:?}");
    }
}
