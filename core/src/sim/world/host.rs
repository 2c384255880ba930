//! Passes events to a shard, and serves its requests. Each kind is run, or skipped by name with the reason.

use super::World;
use super::network::Party;
use super::shared::SharedTask;
use super::turn::Crashed;
use crate::bugs::{self, Bug};
use crate::clocks::{Clocks, TimeBounds};
use crate::frame::Lane;
use crate::id::Nanos;
use crate::log::WriteId;
use crate::shard::{Event, Request, Slab};
use crate::sim::check::trims;

/// If a shard's memory limits change, they last for this many journal writes. Those fill one or two slabs.
const LIMIT_WRITE_COUNT: u64 = 64;

impl World<'_> {
    pub(super) fn tell(&mut self, node: Party, event: Event<'_>) -> Result<(), Crashed> {
        let skipped = match event {
            Event::Message(..)
            | Event::LinkRefused(..)
            | Event::Topology(_)
            | Event::Learn(_)
            | Event::ColdRead(..)
            | Event::Offer(..)
            | Event::SpansRead(..)
            | Event::LoadSkipped(_)
            | Event::Slab(_)
            | Event::ReadCacheSize(_)
            | Event::ReplyRoom(..)
            | Event::LinkRoom(..)
            | Event::Import(..) => None,
            Event::CatalogRead(_) => Some("`read_catalog` passes it, without counting a step"),
            Event::Time(..) => Some("`pass_time` passes it, without counting a step"),
            Event::Loaded(..) => Some("`Input::Loaded` has the same handler"),
            Event::ShareDeclined(_) => Some("`Input::SegmentRefused` has the same handler"),
            Event::CertificateExpired | Event::HandOver | Event::Rebalance => {
                Some("it only hands leadership over")
            }
            Event::CannotShare => Some("it only selects copying, which a quarter of the seeds use"),
            Event::Expanded(..) => Some("no client stores Kafka batches"),
            Event::OffersFileChecks | Event::FilesChecked(_) => {
                Some("the tests of the disk's shared files run the check")
            }
            Event::SharedUsage(_) => Some("it only changes metrics"),
            Event::ArchiveAlarms(_)
            | Event::OutsiderAlarms(_)
            | Event::CertificateAlarm(_)
            | Event::SlowFrame => Some("it only changes a status"),
        };
        if let Some(reason) = skipped {
            unreachable!("{event:?} is not simulated: {reason}");
        }
        self.checked(node, |now, it| it.shard.step_event(now, event, &mut it.effects))
    }

    /// Passes on what a node's worker thread would report at about the time of a journal write: an ordered slab, which the
    /// allocator sometimes refuses, and new limits for the shard's memory.
    pub(super) fn report_memory(&mut self, node: Party, write: WriteId) -> Result<(), Crashed> {
        if let Some(size) = self.process(node).ordered_slabs.pop() {
            let slab = if write.0.is_multiple_of(7) { None } else { Slab::new(size) };
            self.tell(node, Event::Slab(slab))?;
        }
        if self.burst_swarm.changes_memory_limits() && write.0.is_multiple_of(LIMIT_WRITE_COUNT) {
            let period = write.0 / LIMIT_WRITE_COUNT;
            self.tell(node, Event::ReadCacheSize(self.burst_swarm.read_cache_size(period)))?;
            self.tell(node, Event::ReplyRoom(None, self.burst_swarm.reply_room(period)))?;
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
                let event = Event::LinkRoom(link.id, link.lane, room);
                self.tell(node, event)?;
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
        let event = Event::CatalogRead(revision);
        it.shard.step_event(it.clock.local(now), event, &mut it.effects);
    }

    pub(super) fn serve_requests(&mut self, node: Party) {
        while let Some(request) = self.process(node).shard.take_request() {
            match request {
                Request::Share(share) => self.begin_shared_task(node, SharedTask::Share(share)),
                Request::AllocateSlab(size) => self.process(node).ordered_slabs.push(size),
                Request::FreeSlab(mut slab) => assert!(slab.reclaim(), "a slab in use is freed"),
                Request::CheckFiles(_) => unreachable!("the host does not offer that"),
                Request::Report(report) => self.process(node).reports.unsent.push(report),
                Request::ColdRead(read) => self.read_archive(node, read),
                Request::Imported(result) => self.on_imported(node, result),
                Request::Clocks(clocks) => self.merge_clocks(node, *clocks),
                Request::Leadership(group, term, is_leader) => {
                    let mut rafts = self.process(node).shard.rafts();
                    let raft = rafts.find(|it| it.group() == group);
                    let led = raft.filter(|it| it.is_leader()).map(|it| it.term());
                    assert!(
                        raft.is_none() || led == is_leader.then_some(term),
                        "a node is told a role that its replica does not have"
                    );
                }
                Request::Refused(..) => self.marks.links_refused += 1,
                // A wiped machine returns with a new id.
                Request::Exclude(why) => panic!("a node with its own directory is excluded: {why}"),
                // Skipped: a link is dialled again after every refusal, only later.
                Request::Redial(..) => {}
                // Skipped: the shard never reads the copy.
                Request::SetAside => {}
                // Skipped: it only re-encodes records for a reply.
                Request::Expand(..) => unreachable!("no client stores Kafka batches"),
            }
        }
    }

    /// Tombstones, tokens and certificates expire by a node's bounds, so one wrong clock must not move them.
    fn merge_clocks(&mut self, node: Party, clocks: Clocks) {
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
        process.shard.step_event(local, Event::Time(own, bounds), &mut process.effects);
    }
}
