//! The order in which the components run when a journal write completes and when a turn ends.

use super::common::{Cursor, Slot, earliest};
use super::effects::Effect;
use super::replicas::{Group, Replicas};
use super::storage::Storage;
use super::{Shard, Shutdown};
use crate::frame::Lane;
use crate::frame::extension::Message;
use crate::id::Nanos;
use crate::log::journal::WriteId;

/// The turn interval until the first flush after startup is durable.
const OPENING_INTERVAL: Nanos = Nanos::from_millis(50);

/// While the journal grows by this many bytes per second, a write batch below this size waits for the write in
/// flight. The wait is short, because followers must get their blocks even if this disk stalls.
const GATHER_RATE_MIN: u64 = 12 << 20;
const GATHER_SIZE: usize = 32 << 10;
const GATHER_TIME_MAX: Nanos = Nanos::from_millis(2);

impl Shard {
    pub(super) fn on_stored(&mut self, write: WriteId) {
        let now = self.cx.now;
        let late = self.cx.lateness();
        let span = self.replication.writes().stored(now, late, write);
        let before = self.replicas.journal.durable();
        let durable = self.replicas.journal.stored(write);
        assert!(durable >= before, "the durable prefix never shrinks");
        self.cx.pace.on_journal_write(now, span, before..durable);
        if durable == before {
            return;
        }
        self.storage.marker.on_durable(now, durable);
        if let Some((times, leaders)) = self.cx.stages.on_durable(now, durable) {
            let frame = self.cx.encoder.extension_frame(&Message::FollowerTimes(times));
            for leader in leaders {
                self.cx.send(leader, Lane::Control, frame.clone());
            }
        }
        self.replicas().on_journal_durable(durable);
        self.route_events();
        self.replicas().release_held(durable);
        // The rest is no part of an append.
        self.replicas.groups.defer_waking(false);
        self.storage().settle_relocated(durable);
        self.repair().settle_repairs(durable);
        if !self.is_turn_short(now) {
            self.repair().settle_gaps(durable);
            self.storage().on_checkpoints_durable(durable);
            self.storage().remove_segments(durable);
        }
    }

    pub(super) fn on_short_turn_end(&mut self) {
        self.replicas().close_block();
        self.flush_groups();
        if !self.keeps_gathering() {
            self.replicas.journal.seal();
            self.send_replicates();
        }
        self.store_sealed();
        self.finish_turn();
        let own = earliest([self.requests.deadline(), self.gathers_until]);
        let is_idle = self.replicas.groups.are_all_asleep() && !self.transfer.rooms.has_turn();
        self.cx.deadline = match is_idle {
            true => own.map_or(self.upkeep.short_until, |it| it.min(self.upkeep.short_until)),
            false => self.cx.now,
        };
    }

    /// Returns whether a group has woken, which the next turn must visit.
    fn finish_turn(&mut self) -> bool {
        self.requests().release_acks();
        self.requests.end_turn();
        self.cx.finish_batches();
        if self.replicas.replicates.is_empty() {
            self.transfer.rooms.on_handed_over();
        }
        self.cx.stages.on_turn_end();
        self.report_news();
        self.end_activity()
    }

    /// Tells the host the state at the turn's end, however often it has changed.
    #[inline]
    fn report_news(&mut self) {
        if std::mem::take(&mut self.peers.has_clock_news) {
            self.cx.effects.push(Effect::Clocks(Box::new(self.cx.clocks.clone())));
        }
        while !self.replicas.leadership.is_empty()
            && let Some((group, (term, is_leader))) = self.replicas.leadership.pop_first()
        {
            self.cx.effects.push(Effect::Leadership(group, term, is_leader));
        }
    }

    /// Timers fire only here, after all inputs, so a late loop does not take its own delay for a
    /// peer's silence.
    pub(super) fn on_turn_end(&mut self) {
        let now = self.cx.now;
        self.peers().store_pins();
        if !self.is_open() {
            self.store_sealed();
            self.cx.deadline = now.after(OPENING_INTERVAL);
            return;
        }
        self.peers.liveness.on_stall(now, self.cx.lateness());
        self.cx.pace.advance(now, self.replicas.journal.is_writing());
        self.replication().answer_vote_requests();
        self.route_events();
        self.peers().retune();
        self.replicas.groups.defer_waking(self.may_defer());
        self.replicas().close_block();
        self.replicas.groups.defer_waking(false);
        self.advance_lifecycle();
        self.wake_due();
        self.advance_groups();
        self.advance_shutdown();
        self.advance_background();
        self.flush_groups();
        self.replication().report_terms();
        if self.peers.liveness.take_heartbeat_due(now) {
            self.replication().send_heartbeats();
        }
        self.seal_and_send();
        self.requests().serve_queue();
        self.reader().advance_read_ahead();
        self.route_events();
        let has_woken = self.finish_turn();
        self.reader().resize_cache();
        let deadline = self.next_deadline();
        let has_work = has_woken || self.transfer.rooms.has_turn();
        self.plan_upkeep(if has_work { now } else { deadline });
    }

    fn advance_groups(&mut self) {
        let mut election_count = 0;
        let mut cursor = Cursor::default();
        while let Some(slot) = self.replicas.groups.next_awake(&mut cursor) {
            if self.replicas.groups[slot].is_retired() {
                continue;
            }
            self.replication().maybe_tick(slot, &mut election_count);
            self.route_events();
            self.replicas().maybe_put_no_op(slot);
            if self.replicas.groups[slot].has_member_work() {
                self.replication().hand_over_if_departing(slot);
                self.replicas().advance_members(slot);
            }
            self.storage().update_loss_flags(slot);
            self.requests().wake_waiting(slot);
            borrow!(self, Storage).advance_segments(slot, &self.repair);
        }
        self.route_events();
        borrow!(self, Storage).advance_sharing(&self.repair);
        borrow!(self, Storage).advance_write_queue(&self.repair);
        let announced = self.peers.cluster_state().access_revision;
        if let Some(aged) = self.requests().maybe_retain(announced) {
            self.peers().report_clocks(aged);
            if self.replication.declines_leadership {
                self.peers().decline_leadership();
            }
        }
    }

    pub(super) fn begin_hand_over(&mut self) {
        if !std::mem::replace(&mut self.replication.declines_leadership, true) {
            self.peers().decline_leadership();
            self.replication().hand_over_all();
        }
    }

    fn advance_shutdown(&mut self) {
        if self.shutdown == Shutdown::Draining && !self.requests.has_pending_appends() {
            self.replication().hand_over_all();
            self.shutdown = Shutdown::HandingOver;
        }
        if self.shutdown == Shutdown::HandingOver {
            self.replication().retarget_all();
            self.route_events();
            if !self.replicas.groups.iter().any(Group::is_transferring) {
                self.peers().refuse_clients();
                self.storage.marker.expedite();
                self.shutdown = Shutdown::Done;
            }
        }
    }

    fn advance_background(&mut self) {
        let journal = &self.replicas.journal;
        if let Some((position, sector)) = self.storage.marker.next_write(&self.cx, journal) {
            self.replication.writes().marker_since = Some(self.cx.now);
            self.cx.effects.push(Effect::StorePersist { position, sector });
        }
        self.transfer().expire_fetches();
        self.route_events();
        self.replication().advance_pulls();
        self.repair().advance_repairs();
        self.replication().advance_stall();
        self.replication().advance_links();
        self.replication().advance_fullness();
        self.replication().report_intake();
        if self.shutdown == Shutdown::Running {
            self.replication().balance_leaders();
        }
        self.repair().advance_rebuilds();
        self.repair().advance_gaps();
        self.repair().advance_agreement();
        self.route_events();
    }

    /// Lets each changed group decide what to send. Those that have waited for a link go first.
    fn flush_groups(&mut self) {
        self.replicas.groups.defer_waking(self.may_defer());
        while let Some(turn) = self.transfer.rooms.begin_turn() {
            self.flush_group(turn.slot());
            self.transfer.rooms.end_turn(turn);
        }
        let mut cursor = Cursor::default();
        while let Some(slot) = self.replicas.groups.next_active(&mut cursor) {
            let group = &self.replicas.groups[slot];
            if group.is_dirty() {
                if group.raft().needs_flush() {
                    self.flush_group(slot);
                }
                self.replicas.groups[slot].on_flushed();
            }
        }
        self.replicas.groups.defer_waking(false);
    }

    fn flush_group(&mut self, slot: Slot) {
        let now = self.cx.now;
        let mut links = self.transfer.rooms.of(slot);
        borrow!(self, Replicas).notify_raft(slot, |raft, out| raft.flush_to(now, &mut links, out));
        self.route_events();
    }

    fn send_replicates(&mut self) {
        self.replicas.groups.defer_waking(self.may_defer());
        self.replication().send_replicates();
        self.replicas.groups.defer_waking(false);
        self.route_events();
    }

    /// Whether the open write batch waits for the write in flight. Each batch is padded to a sector, so a fast
    /// stream of small ones would keep its file from being shared. Readers cannot see an open batch.
    fn keeps_gathering(&mut self) -> bool {
        let (now, journal) = (self.cx.now, &self.replicas.journal);
        let gathers = journal.is_writing()
            && (1..GATHER_SIZE).contains(&journal.open_size())
            && self.cx.pace.journal_rate() >= GATHER_RATE_MIN
            && !self.reader.is_reading()
            && self.transfer.deadline().is_none();
        let until = self.gathers_until.unwrap_or(now.after(GATHER_TIME_MAX));
        self.gathers_until = Some(until).filter(|it| gathers && now < *it);
        self.gathers_until.is_some()
    }

    fn seal_and_send(&mut self) {
        borrow!(self, Storage).reclaim_journal(&self.repair);
        if self.keeps_gathering() {
            return self.store_sealed();
        }
        self.replicas.journal.seal();
        self.repair().advance_scrub();
        self.replication().report_takeovers();
        self.send_replicates();
        if self.replicas.journal.is_writing() {
            self.replicas.note_write(self.cx.now);
        }
        // A chunk that is in memory completes at once, and may make the next one due.
        let mut has_sent = false;
        while self.transfer().advance_chunks() {
            self.route_events();
            has_sent = true;
        }
        if has_sent {
            self.send_replicates();
        }
        self.store_sealed();
    }

    /// Submits sealed flushes, up to the limit of writes in flight.
    fn store_sealed(&mut self) {
        let now = self.cx.now;
        // The host may send to the followers before it starts the write.
        self.cx.finish_batches();
        while self.peers.is_access_stored()
            && let Some(store) = self.replicas.journal.next_store()
        {
            self.replication.writes().submit(now, store.write);
            self.peers.liveness.on_work(now);
            self.replicas.note_write(now);
            self.cx.counters.journal_writes += 1;
            self.cx.counters.journal_bytes +=
                store.runs.iter().map(|run| run.len() as u64).sum::<u64>();
            self.cx.effects.push(Effect::Store(store));
        }
    }

    fn next_deadline(&mut self) -> Nanos {
        let groups = self.settle_groups().min(self.peers.liveness.deadline());
        let others = earliest([
            self.reader().read_ahead_deadline(),
            self.storage.deadline(),
            self.requests.deadline(),
            self.requests.line_deadline(),
            self.gathers_until,
            self.transfer.deadline(),
            self.repair.deadline(),
            self.replication.deadline(),
        ]);
        others.map_or(groups, |others| groups.min(others))
    }
}
