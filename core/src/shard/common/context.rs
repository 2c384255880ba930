//! What every component gets: the time, the configuration, the effect list and counters.

use super::backpressure::Backpressure;
use super::batches::{Batches, Recipient};
use super::counters::Counters;
use super::elections::Elections;
use super::encoder::Encoder;
use super::pace::Pace;
use super::stages::Stages;
use crate::clocks::{self, Clocks, TimeBounds};
use crate::frame::Lane;
use crate::frame::extension::batch::BatchWriter;
use crate::frame::message::Body;
use crate::id::{ConnectionId, Nanos, NodeId, UnixSeconds};
use crate::shard::{Config, Effect, Effects, Outgoing, Shape};
use crate::topology::Topology;
use bytes::Bytes;
use std::sync::Arc;

#[derive(Debug)]
pub(crate) struct Context {
    pub(crate) config: Config,
    pub(crate) topology: Arc<Topology>,
    pub(crate) shape: Shape,
    /// The read lease that this node grants to leaders; 0 for none.
    pub(crate) read_lease: Nanos,
    /// Monotonic time of the current input.
    pub(crate) now: Nanos,
    /// Wall-clock time from the latest `Input::Date`.
    pub(crate) date: UnixSeconds,
    /// When that input came.
    pub(crate) dated_at: Nanos,
    /// The node has asked its peers for the time since its start. Until then, it may be about to hear that its
    /// clock is wrong.
    pub(crate) is_clock_checked: bool,
    /// The peers' wall clocks.
    pub(crate) clocks: Clocks,
    /// The latest `Input::Time`, and when it came. The node also hears the peers that share no log with this shard.
    node_time: Option<(TimeBounds, Nanos)>,
    /// The milliseconds by which this node's clock is ahead of its peers'; negative if it is behind.
    pub(crate) clock_offset: i64,
    /// When the next turn is due.
    pub(crate) deadline: Nanos,
    /// The caller's list, for the duration of one input.
    pub(crate) effects: Effects,
    pub(crate) encoder: Encoder,
    /// See [`Setup::writes_batches`](crate::shard::Setup::writes_batches).
    pub(crate) writes_batches: bool,
    batches: Batches,
    pub(crate) pace: Pace,
    pub(crate) backpressure: Backpressure,
    pub(crate) stages: Stages,
    pub(crate) counters: Counters,
    pub(crate) elections: Elections,
    /// Frames from peers with corrupt blocks or impossible values.
    pub(crate) peer_fault_count: u64,
}

impl Context {
    pub(crate) fn new(now: Nanos, config: Config, topology: Arc<Topology>, shape: Shape) -> Self {
        Self {
            encoder: Encoder::new(config.cluster),
            writes_batches: false,
            batches: Batches::default(),
            stages: Stages::new(now, config.me),
            config,
            topology,
            shape,
            now,
            date: UnixSeconds(0),
            dated_at: now,
            is_clock_checked: false,
            clocks: Clocks::default(),
            node_time: None,
            clock_offset: 0,
            deadline: now,
            read_lease: Nanos(0),
            effects: Effects::default(),
            pace: Pace::new(now),
            backpressure: Backpressure::default(),
            counters: Counters::default(),
            elections: Elections::new(),
            peer_fault_count: 0,
        }
    }

    pub(crate) fn set_date(&mut self, date: UnixSeconds) {
        (self.date, self.dated_at) = (date, self.now);
    }

    pub(crate) fn set_node_time(&mut self, own: u64, bounds: Option<TimeBounds>) {
        self.clock_offset = bounds.map_or(0, |bounds| bounds.offset(own));
        self.node_time = bounds.map(|bounds| (bounds, self.now));
    }

    /// See [`clocks::NodeTime::bounds`]. `None` until the node has asked its peers.
    pub(crate) fn node_time(&self) -> Option<TimeBounds> {
        let (bounds, at) = self.node_time.filter(|_| self.is_clock_checked)?;
        Some(bounds.after(self.now.since(at)))
    }

    /// The bounds for the records of any replica. They contain this node's own time, because a replica may become
    /// its log's only one.
    fn replica_time(&self) -> Option<TimeBounds> {
        Some(self.node_time()?.including(self.time()?))
    }

    /// The date of a new segment, or 0 for none.
    pub(crate) fn segment_date(&self) -> UnixSeconds {
        UnixSeconds(self.replica_time().map_or(0, TimeBounds::latest) / 1000)
    }

    /// The date by which segments expire, or 0 if only running time counts.
    pub(crate) fn expiry_date(&self) -> UnixSeconds {
        UnixSeconds(self.replica_time().map_or(0, TimeBounds::earliest) / 1000)
    }

    /// This node's wall clock in milliseconds. It lags by less than a second.
    pub(crate) fn time(&self) -> Option<u64> {
        let time = self.date.0.saturating_mul(1000);
        (time > 0).then(|| clocks::advance(time, self.now.since(self.dated_at)))
    }

    /// How far the event loop is behind its deadline.
    pub(crate) fn lateness(&self) -> Nanos {
        self.now.since(self.deadline)
    }

    /// Adds an effect for a connection, behind the messages that wait in that connection's batch.
    pub(crate) fn push_in_order(&mut self, effect: Effect) {
        if !self.batches.is_empty()
            && let Some(to) = Recipient::of(&effect)
        {
            self.batches.finish(to, &mut self.encoder, &mut self.effects);
        }
        self.effects.push(effect);
    }

    /// Turns all batches into effects.
    #[inline]
    pub(crate) fn finish_batches(&mut self) {
        if !self.batches.is_empty() {
            self.batches.finish_all(&mut self.encoder, &mut self.effects);
        }
    }

    pub(crate) fn send(&mut self, to: NodeId, lane: Lane, frame: Outgoing) {
        self.push_in_order(Effect::Send { to, lane, frame });
    }

    /// Sends an AppendEntries or its acknowledgement, in a batch if possible. The bulk lane's chunks gain nothing from one.
    #[inline]
    pub(crate) fn send_batched<B: Body>(
        &mut self,
        to: NodeId,
        lane: Lane,
        body: &B,
        payload: &[Bytes],
    ) {
        if lane != Lane::Bulk && self.writes_batches && BatchWriter::takes(payload) {
            let to = Recipient::Peer(to, lane);
            self.batches.push(to, body, payload, &mut self.encoder, &mut self.effects);
        } else {
            let frame = self.encoder.frame_with_blocks(body, payload.iter().cloned().collect());
            self.send(to, lane, frame);
        }
    }

    /// Answers an append that has arrived in a batch, which shows that its client reads batches.
    #[inline]
    pub(crate) fn reply_batched<B: Body>(&mut self, connection: ConnectionId, body: &B) {
        if self.writes_batches {
            let to = Recipient::Client(connection);
            self.batches.push(to, body, &[], &mut self.encoder, &mut self.effects);
        } else {
            self.reply(connection, body);
        }
    }

    pub(crate) fn reply<B: Body>(&mut self, connection: ConnectionId, body: &B) {
        let frame = self.encoder.frame(body);
        self.reply_frame(connection, frame);
    }

    pub(crate) fn reply_frame(&mut self, connection: ConnectionId, frame: Outgoing) {
        self.push_in_order(Effect::Reply { connection, frame, or_busy: None });
    }

    /// Writes a line to the node's log.
    pub(crate) fn notice(&mut self, text: String) {
        self.effects.push(Effect::Notice(text));
    }
}

/// The earliest of some deadlines.
pub(crate) fn earliest<const N: usize>(deadlines: [Option<Nanos>; N]) -> Option<Nanos> {
    let times = deadlines.iter().map(|at| at.map_or(u64::MAX, |at| at.0));
    times.min().filter(|at| *at < u64::MAX).map(Nanos)
}
