//! Passes the inputs to a shard that come from its node's other threads. Each kind is run, or skipped by name with the reason.

use super::World;
use super::network::Party;
use super::turn::Crashed;
use crate::bugs::{self, Bug};
use crate::clocks::{Clocks, TimeBounds};
use crate::frame::Lane;
use crate::id::Nanos;
use crate::log::WriteId;
use crate::shard::{Input, Slab};
use crate::sim::check::trims;

/// If a shard's memory limits change, they last for this many journal writes. Those fill one or two slabs.
const LIMIT_WRITE_COUNT: u64 = 64;

impl World<'_> {
    pub(super) fn tell(&mut self, node: Party, input: Input<'_>) -> Result<(), Crashed> {
        let skipped = match input {
            Input::Frame { .. }
            | Input::FrameCut { .. }
            | Input::ConnectionClosed(_)
            | Input::PeerConnected(_)
            | Input::StreamRefused { .. }
            | Input::ConnectionRefused { .. }
            | Input::PeerLost(_)
            | Input::PeerRefused(_)
            | Input::Stored(_)
            | Input::PinsStored
            | Input::PersistStored
            | Input::SegmentStored(_)
            | Input::SegmentRefused(..)
            | Input::Loaded { .. }
            | Input::Date(_)
            | Input::Stop
            | Input::TurnEnd => Some("`step` passes it through the router"),
            Input::Performed => Some("it only changes metrics"),
            Input::Message(..)
            | Input::LinkRefused { .. }
            | Input::Topology(_)
            | Input::Learn(_)
            | Input::ColdRead(..)
            | Input::Offer(..)
            | Input::SpansRead(..)
            | Input::LoadSkipped(_)
            | Input::Slab(_)
            | Input::ReadCacheSize(_)
            | Input::ReplyRoom(..)
            | Input::LinkRoom(..)
            | Input::Import(..) => None,
            Input::CatalogRead(_) => Some("`read_catalog` passes it, without counting a step"),
            Input::Time(..) => Some("`pass_time` passes it, without counting a step"),
            Input::ShareDeclined(_) => Some("`Input::SegmentRefused` has the same handler"),
            Input::CertificateExpired | Input::HandOver | Input::Rebalance => {
                Some("it only hands leadership over")
            }
            Input::CannotShare => Some("it only selects copying, which a quarter of the seeds use"),
            Input::Expanded(..) => Some("no client stores Kafka batches"),
            Input::OffersFileChecks | Input::FilesChecked(_) => {
                Some("the tests of the disk's shared files run the check")
            }
            Input::SharedUsage(_) => Some("it only changes metrics"),
            Input::ArchiveAlarms(_)
            | Input::OutsiderAlarms(_)
            | Input::CertificateAlarm(_)
            | Input::SlowFrame => Some("it only changes a status"),
        };
        if let Some(reason) = skipped {
            unreachable!("{input:?} is not simulated: {reason}");
        }
        self.checked(node, |now, it| it.shard.step(now, input, &mut it.effects))
    }

    /// Passes on what a node's worker thread would report at about the time of a journal write: an ordered slab, which the
    /// allocator sometimes refuses, and new limits for the shard's memory.
    pub(super) fn report_memory(&mut self, node: Party, write: WriteId) -> Result<(), Crashed> {
        if let Some(size) = self.process(node).ordered_slabs.pop() {
            let slab = if write.0.is_multiple_of(7) { None } else { Slab::new(size) };
            self.tell(node, Input::Slab(slab))?;
        }
        if self.burst_swarm.changes_memory_limits() && write.0.is_multiple_of(LIMIT_WRITE_COUNT) {
            let period = write.0 / LIMIT_WRITE_COUNT;
            self.tell(node, Input::ReadCacheSize(self.burst_swarm.read_cache_size(period)))?;
            self.tell(node, Input::ReplyRoom(None, self.burst_swarm.reply_room(period)))?;
        }
        Ok(())
    }

    /// Reports the rooms of a fixed window. A simulated stream can drop and repeat frames, so receipts could not count its bytes.
    /// Like any fault, the window ends with the burst, because the deadlines for recovery do not depend on the backlog.
    pub(super) fn report_link_rooms(&mut self, node: Party) -> Result<(), Crashed> {
        let Some(window) = self.burst_swarm.link_window() else {
            return Ok(());
        };
        for at in 0..self.process(node).links.len() {
            let stream = self.process(node).links[at].stream().filter(|_| self.in_burst);
            let stream = stream.and_then(|it| self.network.find(it));
            let room =
                stream.map_or(u64::MAX, |it| window.saturating_sub(it.in_flight_size() as u64));
            let link = &mut self.process(node).links[at];
            if link.lane != Lane::Control && link.room.replace(room) != Some(room) {
                let input = Input::LinkRoom(link.id, link.lane, room);
                self.tell(node, input)?;
            }
        }
        Ok(())
    }

    /// Ends the pause of retention that follows a start, or limits it to a topology that lags.
    pub(super) fn read_catalog(&mut self, node: Party) {
        let revision = self.operator.as_ref().map_or(0, |it| it.topology().restriction_revision);
        let now = self.now;
        let it = self.process(node);
        it.catalog_at = Nanos(u64::MAX);
        let input = Input::CatalogRead(revision);
        it.shard.step(it.clock.local(now), input, &mut it.effects);
    }

    /// Tombstones, tokens and certificates expire by a node's bounds, so one wrong clock must not move them.
    pub(super) fn merge_clocks(&mut self, node: Party, clocks: Clocks) {
        let now = self.now;
        let own = trims::date(&self.swarm, node, now).0 * 1000;
        let voters = Vec::from_iter(self.nodes.iter().map(|machine| machine.id));
        // A machine that rejoins with a new id counts as two clocks until its last report has expired.
        let keeps_ids = self.operator.is_none();
        let process = self.process(node);
        let local = process.clock.local(now);
        process.time.merge(local, own, clocks);
        if let Some(bounds) = process.time.log_bounds(local, own, &voters) {
            trims::check_dates(bounds, now);
        }
        if let Some(bounds) = process.time.bounds(local, own) {
            trims::check_dates(if keeps_ids { bounds } else { bounds.including(own) }, now);
        }
    }

    /// As in a real host, the shard gets the node's time just before a date and before the catalog.
    pub(super) fn pass_time(&mut self, node: Party) {
        let now = self.now;
        let own = trims::date(&self.swarm, node, now).0 * 1000;
        let process = self.process(node);
        let local = process.clock.local(now);
        // The peers' clocks would hide a leader's trust in its own vote.
        let bounds = if bugs::is_on(Bug::OneClockExpiresRecords) {
            Some(TimeBounds::of_one_clock(own))
        } else {
            process.time.bounds(local, own)
        };
        process.shard.step(local, Input::Time(own, bounds), &mut process.effects);
    }
}
