//! Heartbeats: one per link, covering the groups that are not quiescent.

use super::Replication;
use crate::frame::Lane;
use crate::frame::extension::{self, GroupTerm, Terms};
use crate::frame::peer::{
    ArchivedHeartbeat, ArchivedHeartbeatAck, Beat, BeatAck, Heartbeat, HeartbeatAck,
};
use crate::id::{GroupId, Index, Nanos, NodeId, Term};
use crate::limits::GROUP_COUNT_MAX;
use crate::shard::common::Slot;
use crate::shard::peers::PeerTimings;
use crate::topology::CATALOG;
use crate::{InlineVec, raft};

impl Replication<'_> {
    pub(crate) fn on_heartbeat(&mut self, from: NodeId, body: &ArchivedHeartbeat) {
        let now = self.cx.now;
        let timings = PeerTimings {
            sent_at: Nanos(body.sent_at.to_native()),
            timeout: Nanos(body.timeout.to_native()),
            interval: Nanos(body.interval.to_native()),
            write_span: Nanos(body.write_span.to_native().max(body.write_age.to_native())),
        };
        self.peers.liveness.on_heartbeat(now, from, timings);
        self.on_write_span(from, timings.write_span);
        let epoch = body.epoch.to_native();
        self.replicas().on_peer_epoch(from, Some(epoch));
        self.replicas.quiescence.on_heartbeat(now, from);
        let mut acks = Vec::with_capacity(body.beats.len());
        for beat in body.beats.iter() {
            let group = beat.group.to_native();
            let Some(slot) = self.replicas.active_slot(GroupId(group)) else {
                continue;
            };
            let beat = raft::Beat {
                term: Term(beat.term.to_native()),
                commit: Index(beat.commit.to_native()),
                durable: Index(beat.durable.to_native()),
                round: beat.round.to_native(),
            };
            let mut ack = None;
            self.replicas().pass_to_raft(slot, beat.term, |raft, out| {
                ack = Some(raft.on_beat(now, from, &beat, out));
            });
            let Some(ack) = ack else { continue };
            self.replicas.groups[slot].on_beat_answered(&ack, now.after(self.cx.read_lease));
            let replica = &mut self.replicas.groups[slot];
            if replica.raft().leader() == Some(from) {
                replica.on_leader_commit(beat.commit);
                self.replicas.quiescence.follow(slot, from, epoch);
            }
            acks.push(BeatAck {
                group,
                term: ack.term.0,
                round: ack.round,
                durable: ack.durable.0,
                commit: replica.raft().commit().0,
            });
        }
        // The reply waits for no write: a vote for a later term is sent only once it is durable,
        // and `durable` covers only durable blocks.
        let fragments = self.transfer().fragments_for(from);
        let frame = self.cx.encoder.frame(&HeartbeatAck {
            echo: body.sent_at.to_native(),
            epoch: self.replicas.quiescence.epoch(),
            acks,
            fragments,
        });
        self.cx.send(from, Lane::Control, frame);
    }

    pub(crate) fn on_heartbeat_ack(&mut self, from: NodeId, body: &ArchivedHeartbeatAck) {
        let now = self.cx.now;
        let late = self.cx.lateness();
        let sent_at = Nanos(body.echo.to_native());
        self.peers.liveness.on_echo(now, late, from, sent_at);
        self.replicas().on_peer_epoch(from, Some(body.epoch.to_native()));
        self.replicas.quiescence.on_answer(now, from);
        self.transfer.on_fragments(from, &body.fragments);
        let read_lease = self.peers.read_lease_of(from);
        for body_ack in body.acks.iter() {
            let Some(slot) = self.replicas.active_slot(GroupId(body_ack.group.to_native())) else {
                continue;
            };
            let ack = raft::BeatAck {
                term: Term(body_ack.term.to_native()),
                round: body_ack.round.to_native(),
                durable: Index(body_ack.durable.to_native()),
            };
            self.replicas().pass_reply(slot, from, ack.term, |raft, out| {
                raft.on_beat_ack(now, from, &ack, out)
            });
            self.replicas.groups[slot].on_beat_acknowledged(from, &ack, read_lease);
            let raft = self.replicas.groups[slot].raft();
            if let Some(beat) = raft.beat()
                && ack.term == beat.term
            {
                let knows_all = ack.round == beat.round
                    && [ack.durable, beat.durable, beat.commit] == [raft.last(); 3]
                    && body_ack.commit.to_native() == beat.commit.0;
                self.replicas.quiescence.ack(slot, from, knows_all.then_some(beat), sent_at);
            }
        }
    }

    /// Followers learn of a commit from the next append or heartbeat. An idle node sends neither for long, so its
    /// followers' readers would wait.
    pub(crate) fn announce_commit(&mut self, slot: Slot) {
        let group = &self.replicas.groups[slot];
        if self.peers.liveness.is_idle(self.cx.now)
            && group.raft().is_leader()
            && group.id() != CATALOG
        {
            self.replicas.groups.set_beat_urgent(slot);
            self.peers.liveness.heartbeat_now(self.cx.now);
        }
    }

    /// Tells the peers of the terms that groups have entered in this turn.
    pub(crate) fn report_terms(&mut self) {
        let slots = std::mem::take(&mut self.replicas.quiescence.unreported);
        for slots in slots.chunks(GROUP_COUNT_MAX) {
            let groups = slots.iter().map(|slot| &self.replicas.groups[*slot]);
            let terms =
                groups.map(|group| GroupTerm { term: group.raft().term().0, group: group.id().0 });
            let terms = terms.collect();
            let frame =
                self.cx.encoder.extension_frame(&extension::Message::Terms(Terms { terms }));
            for peer in self.peers.nodes() {
                self.cx.send(*peer, Lane::Control, frame.clone());
            }
        }
    }

    pub(crate) fn on_terms(&mut self, from: NodeId, body: &Terms) {
        for GroupTerm { term, group } in &body.terms {
            if let Some(slot) = self.replicas.groups.find(GroupId(*group)) {
                self.replicas.quiescence.on_term_reported(slot, from, Term(*term));
            }
        }
    }

    /// Sends nothing while the journal is full. Otherwise a hung disk would keep a leader that can
    /// neither commit nor step down.
    pub(crate) fn send_heartbeats(&mut self) {
        let now = self.cx.now;
        if self.replicas.journal.open_lsn().is_none() {
            return;
        }

        let (is_unsure, durable) =
            (self.replicas().is_loss_durable(), self.replicas.journal.durable());
        let durable = self.replicas().reportable_lsn(durable);
        let heartbeat = Heartbeat {
            sent_at: now.0,
            timeout: 0,
            interval: 0,
            write_age: self.replication.stall.writes.age(now).0,
            write_span: self.reported_write_span().0,
            epoch: self.replicas.quiescence.epoch(),
            durable_through: 0,
            is_unsure: u8::from(is_unsure),
            beats: Vec::new(),
        };
        for (place, mut beats) in self.pending_beats().into_iter().enumerate() {
            // The catalog can make one beat too many for a frame. It is sent once another
            // group is quiescent.
            beats.truncate(GROUP_COUNT_MAX);
            let peer = self.peers.nodes()[place];
            if !self.peers.liveness.take_link_due(now, peer, !beats.is_empty()) {
                continue;
            }
            let pace = self.peers.liveness.pace(peer);
            let may_report = is_unsure || self.peers.has_reported(peer);
            let frame = self.cx.encoder.frame(&Heartbeat {
                timeout: pace.shortest.0,
                interval: pace.interval.0,
                durable_through: if may_report { durable.0 } else { 0 },
                beats,
                ..heartbeat
            });
            self.cx.send(peer, Lane::Control, frame);
        }
    }

    /// For each connected peer, the beats that it has not acknowledged.
    fn pending_beats(&mut self) -> InlineVec<Vec<Beat>> {
        let peers = self.peers.nodes();
        let mut pending_beats = InlineVec::from_elem(Vec::new(), peers.len());
        let connected: InlineVec<bool> =
            peers.iter().map(|peer| self.peers.liveness.is_connected(*peer)).collect();
        let version = self.replicas.quiescence.version();
        for slot in self.replicas.groups.take_due_beats(version) {
            // A beat reports the durable index, so a block whose acknowledgement is lost makes a new one.
            self.replicas.groups.pass_durable(slot);
            let group = &self.replicas.groups[slot];
            let (mut is_quiescent, mut is_urgent) = (true, false);
            if let Some(beat) = group.raft().beat() {
                for peer in group.raft().membership().others() {
                    if let Ok(place) = peers.binary_search(&peer)
                        && connected[place]
                        && !self.replicas.quiescence.knows(slot, peer, &beat)
                    {
                        is_quiescent = false;
                        is_urgent |= !self.replicas.quiescence.follows(slot, peer)
                            || group.raft().progress(peer).is_none_or(|it| it.round() < beat.round);
                        pending_beats[place].push(Beat {
                            group: group.id().0,
                            term: beat.term.0,
                            commit: beat.commit.0,
                            durable: beat.durable.0,
                            round: beat.round,
                        });
                    }
                }
            }
            if is_quiescent {
                self.replicas.groups.set_quiescent(slot);
            } else if is_urgent {
                self.replicas.groups.set_beat_urgent(slot);
            }
        }
        pending_beats
    }
}
