//! Passes each input to the component that handles it.

use super::upkeep::Need;
use super::{Effect, Effects, Input, Shard, Shutdown};
use crate::bugs::{self, Bug};
use crate::frame::code::RefusedReason;
use crate::frame::{Gate, Lane};
use crate::id::{Nanos, NodeId};

impl Shard {
    /// Handles one input. `now` must not decrease.
    pub fn step(&mut self, now: Nanos, input: Input<'_>, effects: &mut Effects) {
        let need = match input {
            Input::Performed => return self.cx.stages.on_performed(now),
            Input::TurnEnd if self.is_turn_short(now) => {
                return self.enter_for(Need::ShortTurn, now, effects, Self::on_short_turn_end);
            }
            Input::ReplyRoom(..) if !self.requests.has_fetches_in_line() => Need::ShortTurn,
            _ => Need::of(&input),
        };
        self.enter_for(need, now, effects, |shard| shard.on_input(input));
    }

    /// Runs a handler with the caller's time and effect list, then routes its events.
    pub(super) fn enter<T>(
        &mut self,
        now: Nanos,
        effects: &mut Effects,
        handler: impl FnOnce(&mut Self) -> T,
    ) -> T {
        self.enter_for(Need::Visit, now, effects, handler)
    }

    pub(super) fn enter_for<T>(
        &mut self,
        need: Need,
        now: Nanos,
        effects: &mut Effects,
        handler: impl FnOnce(&mut Self) -> T,
    ) -> T {
        if need != Need::ShortTurn {
            self.upkeep.short_until = Nanos(0);
        }
        let is_deferred = need != Need::Visit && self.may_defer();
        self.replicas.groups.defer_waking(is_deferred);
        if std::mem::replace(&mut self.cx.now, now) != now {
            self.cx.stages.on_wake(now, self.cx.deadline);
        }
        std::mem::swap(&mut self.cx.effects, effects);
        let result = handler(self);
        self.route_events();
        // One turn can write more than the leaving slabs hold, so the copy cannot wait for the turn's end.
        if self.reader.copier.is_due(&self.replicas.journal.window) {
            self.reader().copy_leaving_blocks();
        }
        self.replicas.groups.defer_waking(false);
        // Only after the inputs of appends and heartbeats is the turn sure to have an end.
        if need == Need::Visit {
            self.cx.finish_batches();
        }
        std::mem::swap(&mut self.cx.effects, effects);
        result
    }

    fn on_input(&mut self, input: Input<'_>) {
        match input {
            Input::Frame { connection, frame } => self.on_frame(connection, frame),
            Input::FrameCut { connection, frame } => self.on_frame_cut(connection, frame),
            Input::ConnectionClosed(connection) => self.peers().on_connection_closed(connection),
            Input::StreamRefused { connection, refusal } => {
                self.peers().on_stream_refused(connection, &refusal)
            }
            Input::ConnectionRefused { connection, reason, detail } => {
                self.peers().refuse(connection, reason, detail)
            }
            Input::LinkRefused { peer, reason, why } => self.on_refused(peer, reason, why),
            Input::PeerLost(peer) => self.peers.liveness.on_connected(peer, false),
            Input::PeerConnected(peer) => {
                self.replication().on_peer_connected(peer);
                self.peers().report_clock(peer, Vec::new());
            }
            Input::PeerRefused(peer) => self.replication().on_peer_refused(peer),
            Input::Stored(write) => self.on_stored(write),
            Input::PinsStored => self.peers.on_pins_stored(),
            Input::PersistStored => {
                self.replication.writes().marker_since = None;
                self.storage.marker.on_stored();
            }
            Input::SegmentStored(_) | Input::SegmentRefused(..)
                if bugs::is_on(Bug::CheckpointBeforeSegmentSync) => {}
            Input::SegmentStored(write) => {
                if !self.repair().on_rebuild_stored(write) {
                    self.storage().on_segment_stored(write);
                }
            }
            Input::SegmentRefused(write, shortage) => {
                if !self.repair().on_rebuild_refused(write, shortage) {
                    self.storage().on_segment_refused(write, shortage);
                }
            }
            Input::Loaded { load, read } => self.reader().on_loaded(load, &read),
            Input::Date(date) => self.cx.set_date(date),
            Input::Stop => {
                self.shutdown = self.shutdown.max(Shutdown::Draining);
                self.requests.stop();
            }
            Input::Message(connection, message) => self.on_extension(connection, message),
            Input::Topology(topology) => {
                let old = std::mem::replace(&mut self.cx.topology, topology);
                self.peers().follow_topology(&old);
                self.transfer.rooms.retain(self.peers.nodes());
                if self.is_open() {
                    self.reconcile();
                }
                self.cx.deadline = self.cx.now;
            }
            Input::Learn(state) => self.peers().learn(state),
            Input::CatalogRead(revision) => self.confirm_settings(revision),
            Input::Time(own, bounds) => self.cx.set_node_time(own, bounds),
            Input::CertificateExpired | Input::HandOver if !self.is_open() => {}
            Input::HandOver => self.begin_hand_over(),
            Input::CertificateExpired => self.peers().report_expired_certificate(),
            Input::Rebalance => {
                self.replication.balancer.force(self.cx.now);
                self.cx.deadline = self.cx.now;
            }
            Input::ReadCacheSize(size) => {
                self.replicas.journal.cache.set_limit(size);
            }
            Input::Slab(slab) => self.replicas.journal.cache.add_slab(slab),
            Input::ReplyRoom(Some(it), _) if self.gate(it) != Some(Gate::Lane(Lane::Client)) => {}
            Input::ReplyRoom(connection, room) => {
                self.requests.set_reply_room(connection, room);
                if room > 0 && self.requests.has_fetches_in_line() {
                    self.cx.deadline = self.cx.now;
                }
            }
            Input::LoadSkipped(load) => self.reader().on_load_skipped(load),
            Input::SpansRead(reads, parts) => self.reader().on_joint_round(reads, parts),
            Input::SlowFrame => self.peers.liveness.slow_frame_at = Some(self.cx.now),
            Input::LinkRoom(peer, lane, room) => self.transfer.rooms.on_report(peer, lane, room),
            Input::ShareDeclined(write) => _ = self.storage().end_round(write, false),
            Input::CannotShare => self.storage.set_sharing(None, 0),
            Input::OffersFileChecks => self.repair().on_file_checks_offered(),
            Input::FilesChecked(report) => self.repair().on_files_checked(report),
            Input::SharedUsage(usage) => self.cx.counters.shared = usage,
            Input::Expanded(reply, blocks) => {
                let payload = blocks.map(|it| [it].into_iter().collect());
                let effect = reply.into_effect(payload, &mut self.cx.encoder);
                self.cx.push_in_order(effect);
            }
            Input::ColdRead(read, result) => self.requests().on_cold_read(read, result),
            Input::Offer(group, offer) => self.requests().on_offer(group, *offer),
            Input::ArchiveAlarms(alarms) => self.requests.archive_alarms = alarms,
            Input::OutsiderAlarms(alarms) => self.requests.outsider_alarms = alarms,
            Input::CertificateAlarm(alarm) => self.requests.certificate_alarm = alarm,
            Input::Import(import, blocks) => {
                let result = self.requests().import(import, blocks);
                self.cx.effects.push(Effect::Imported(result));
            }
            Input::TurnEnd => self.on_turn_end(),
            Input::Performed => {}
        }
    }

    fn on_refused(&mut self, peer: NodeId, code: Option<RefusedReason>, why: &str) {
        // Temporary, as when one of the two has an older topology.
        if code == Some(RefusedReason::Overloaded) {
            return;
        }
        self.peers.liveness.on_refusal(self.cx.now, peer, why);
        self.cx.effects.push(Effect::Refused(peer, why.into()));
        if code == Some(RefusedReason::WrongIncarnation)
            && let Some(why) = self.peers().on_wrong_incarnation(peer)
        {
            self.cx.effects.push(Effect::Exclude(why));
        }
    }
}
