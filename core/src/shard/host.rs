//! What passes between a shard and its host, beyond the released [`Input`](super::Input) and
//! [`Effect`](super::Effect). Hosts match [`Request`] without a wildcard, and the simulator also [`Event`], so
//! a new variant does not compile until each has decided what to do with it.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use super::upkeep::Need;
use super::{
    ColdRead, ColdResult, DeferredReply, Effects, FileCheck, FileReport, LoadId, ReadBuffer, Shard,
    Share, Slab, SpanPart,
};
use crate::archive::{Import, ImportError, Imported, Offer};
use crate::clocks::{Clocks, TimeBounds};
use crate::frame::code::RefusedReason;
use crate::frame::{Gate, Lane, v2};
use crate::id::{ConnectionId, GroupId, Nanos, NodeId, Term};
use crate::log::block::expand::Expansion;
use crate::log::segment::span::Usage;
use crate::topology::{Report, Topology};

/// An input of [`Shard::step_event`].
#[derive(Debug)]
pub enum Event<'a> {
    /// A version 2 message on an accepted connection.
    Message(ConnectionId, &'a v2::Message),
    /// Like `Input::Loaded`, for a result in several slices.
    Loaded(LoadId, &'a ReadBuffer),
    /// The results of some requests of a joint read, and the valid blocks in them.
    SpansRead(&'a [Bytes], &'a [SpanPart]),
    /// A joint read has ended, and this fetch's read was left to it.
    LoadSkipped(LoadId),
    /// Answers [`Request::AllocateSlab`]. `None` means that the allocator has refused.
    Slab(Option<Slab>),
    /// The bytes of further fetch replies that fit in a connection's queue or, without a connection, in the node's
    /// memory. A shard that is never told limits only each turn's replies.
    ReplyRoom(Option<ConnectionId>, usize),
    /// A peer has refused a link, with this code and text. The host has closed the link.
    LinkRefused(NodeId, Lane, Option<RefusedReason>, &'a str),
    /// A topology that the node has stored durably.
    Topology(Arc<Topology>),
    /// What another thread of the node knows. Unlike a topology, it need not be stored yet.
    Learn(v2::ClusterState),
    /// The node has read the catalog to its end. Retention needs the settings of this revision.
    CatalogRead(u64),
    /// The node's wall clock, and its [bounds](crate::clocks::NodeTime::bounds) at that moment. The event is due with
    /// each `Input::Date`, and before `CatalogRead`.
    Time(u64, Option<TimeBounds>),
    /// Due at least once a second while clients refuse the node's certificate. The shard hands over its logs.
    CertificateExpired,
    /// The node will stop, and may serve its clients a little longer. The shard hands over its logs, and takes none back.
    HandOver,
    /// A peer's frame is arriving over a slow link.
    SlowFrame,
    /// The bytes that a peer's data or bulk lane takes beyond the frames of earlier turns. It counts for each turn
    /// until the next report. A shard that is never told sends whatever each log's own window allows.
    LinkRoom(NodeId, Lane, u64),
    /// Balance leaders at once, including logs that were transferred explicitly.
    Rebalance,
    /// A new limit for the cache. It starts at `Shape::read_cache_size_min`.
    ReadCacheSize(usize),
    /// The file system cannot link journal files, so all segments are copied from now on.
    CannotShare,
    /// A journal file has not become a shared file, although there may be space. Its blocks are copied.
    ShareDeclined(super::SegmentWriteId),
    /// The host answers [`Request::CheckFiles`] from now on. The shard asks at once, and with each scrub.
    OffersFileChecks,
    /// The answer; `None` if the host lacked a resource.
    FilesChecked(Option<FileReport>),
    /// The totals of the shared files, for metrics.
    SharedUsage(Usage),
    /// Answers [`Request::Expand`]. `None` tells the client to retry.
    Expanded(DeferredReply, Option<Bytes>),
    /// Answers [`Request::ColdRead`].
    ColdRead(&'a ColdRead, ColdResult),
    /// A result of the archiver. It is committed if it still applies.
    Offer(GroupId, Box<Offer>),
    /// Replaces the alarms about the archive in this shard's status.
    ArchiveAlarms(Vec<String>),
    /// Replaces the alarms about refused outsiders in this shard's status.
    OutsiderAlarms(Vec<String>),
    /// Replaces the alarm that says why clients refuse the node's certificate.
    CertificateAlarm(Option<String>),
    /// Append as many of a backup's blocks as there is room for.
    Import(&'a Import, &'a [u8]),
}

/// Work or news for the host.
#[derive(Debug)]
pub enum Request {
    /// Run the expansion that a fetch waits for.
    Expand(DeferredReply, Expansion),
    /// Read the archived blocks that a fetch waits for.
    ColdRead(Box<ColdRead>),
    /// The result of an [`Event::Import`]. Each has one, in order.
    Imported(Result<Imported, ImportError>),
    /// Allocate a slab of this size and its pages, on another thread.
    AllocateSlab(usize),
    /// Return this slab's pages to the kernel, on another thread.
    FreeSlab(Slab),
    /// Make a journal file a shared file.
    Share(Share),
    /// Check and repair the files that only a start reads.
    CheckFiles(Box<FileCheck>),
    /// Pass this on to the catalog.
    Report(Report),
    /// The peer only needs wire version 1. Dial it again at once.
    Redial(NodeId, Lane),
    /// Tell the operator why this peer refuses links.
    Refused(NodeId, String),
    /// This node has lost its history, and the shard has stopped serving. Stop the node permanently.
    Exclude(String),
    /// An accepted loss is about to cut a replica. Keep a copy of the node's state.
    SetAside,
    /// The readings of the peers' clocks, about once a second.
    Clocks(Box<Clocks>),
    /// This node has gained (true) or lost the leadership of a log. Only the latest change is kept.
    Leadership(GroupId, Term, bool),
}

#[doc(hidden)]
impl Shard {
    /// Like [`step`](Self::step), for an event.
    pub fn step_event(&mut self, now: Nanos, event: Event<'_>, effects: &mut Effects) {
        let need = match event {
            Event::Message(_, v2::Message::FollowerTimes(_))
            | Event::ReadCacheSize(_)
            | Event::Slab(_)
            | Event::CannotShare
            | Event::SlowFrame
            | Event::Time(..)
            | Event::LinkRoom(..)
            | Event::SharedUsage(_)
            | Event::Expanded(..)
            | Event::OutsiderAlarms(_)
            | Event::CertificateAlarm(_)
            | Event::ArchiveAlarms(_) => Need::ShortTurn,
            Event::ReplyRoom(..) if !self.requests.has_fetches_in_line() => Need::ShortTurn,
            _ => Need::Visit,
        };
        self.enter_for(need, now, effects, |shard| shard.on_event(event));
    }

    /// The host takes all requests after each turn, before it performs the effects.
    #[inline]
    pub fn take_request(&mut self) -> Option<Request> {
        if !self.cx.requests.is_empty() {
            self.cx.requests.pop_front()
        } else if std::mem::take(&mut self.peers.has_clock_news) {
            Some(Request::Clocks(Box::new(self.cx.clocks.clone())))
        } else if self.reader.is_cache_due
            && let Some(request) = self.reader().cache_request()
        {
            Some(request)
        } else if self.replicas.leadership.is_empty() {
            None
        } else {
            let (group, (term, is_leader)) = self.replicas.leadership.pop_first()?;
            Some(Request::Leadership(group, term, is_leader))
        }
    }

    /// The cache's memory for a disk read of `size` bytes, if it has room. Only reads for fetches belong there.
    pub fn read_memory(&mut self, size: usize) -> Option<BytesMut> {
        self.replicas.journal.cache.read_memory(size)
    }

    fn on_event(&mut self, event: Event<'_>) {
        match event {
            Event::Message(connection, message) => self.on_v2(connection, message),
            Event::Loaded(load, read) => self.reader().on_loaded(load, read),
            Event::LinkRefused(peer, lane, code, why) => self.on_refused(peer, lane, code, why),
            Event::Topology(topology) => {
                let old = std::mem::replace(&mut self.cx.topology, topology);
                self.peers().follow_topology(&old);
                self.transfer.rooms.retain(self.peers.nodes());
                if self.is_open() {
                    self.reconcile();
                }
                self.cx.deadline = self.cx.now;
            }
            Event::Learn(state) => self.peers().learn(state),
            Event::CatalogRead(revision) => self.confirm_settings(revision),
            Event::Time(own, bounds) => self.cx.set_node_time(own, bounds),
            Event::CertificateExpired | Event::HandOver if !self.is_open() => {}
            Event::HandOver => self.begin_hand_over(),
            Event::CertificateExpired => self.peers().report_expired_certificate(),
            Event::Rebalance => {
                self.replication.balancer.force(self.cx.now);
                self.cx.deadline = self.cx.now;
            }
            Event::ReadCacheSize(size) => {
                self.replicas.journal.cache.set_limit(size);
                self.reader.is_cache_due = true;
            }
            Event::Slab(slab) => self.replicas.journal.cache.add_slab(slab),
            Event::ReplyRoom(Some(it), _) if self.gate(it) != Some(Gate::Lane(Lane::Client)) => {}
            Event::ReplyRoom(connection, room) => {
                self.requests.set_reply_room(connection, room);
                if room > 0 && self.requests.has_fetches_in_line() {
                    self.cx.deadline = self.cx.now;
                }
            }
            Event::LoadSkipped(load) => self.reader().on_load_skipped(load),
            Event::SpansRead(reads, parts) => self.reader().on_joint_round(reads, parts),
            Event::SlowFrame => self.peers.liveness.slow_frame_at = Some(self.cx.now),
            Event::LinkRoom(peer, lane, room) => self.transfer.rooms.on_report(peer, lane, room),
            Event::ShareDeclined(write) => _ = self.storage().end_round(write, false),
            Event::CannotShare => self.storage.set_sharing(None, 0),
            Event::OffersFileChecks => self.repair().on_file_checks_offered(),
            Event::FilesChecked(report) => self.repair().on_files_checked(report),
            Event::SharedUsage(usage) => self.cx.counters.shared = usage,
            Event::Expanded(reply, blocks) => {
                let payload = blocks.map(|it| [it].into_iter().collect());
                let effect = reply.into_effect(payload, &mut self.cx.encoder);
                self.cx.push_in_order(effect);
            }
            Event::ColdRead(read, result) => self.requests().on_cold_read(read, result),
            Event::Offer(group, offer) => self.requests().on_offer(group, *offer),
            Event::ArchiveAlarms(alarms) => self.requests.archive_alarms = alarms,
            Event::OutsiderAlarms(alarms) => self.requests.outsider_alarms = alarms,
            Event::CertificateAlarm(alarm) => self.requests.certificate_alarm = alarm,
            Event::Import(import, blocks) => {
                let result = self.requests().import(import, blocks);
                self.cx.ask(Request::Imported(result));
            }
        }
    }

    fn on_refused(&mut self, peer: NodeId, lane: Lane, code: Option<RefusedReason>, why: &str) {
        let level = self.cx.topology.level;
        if code == Some(RefusedReason::UnexpectedKind) && self.peers.downgrade(peer, lane, level) {
            return self.cx.ask(Request::Redial(peer, lane));
        }
        // Temporary, as when one of the two has an older topology.
        if code == Some(RefusedReason::Overloaded) {
            return;
        }
        self.peers.liveness.on_refusal(self.cx.now, peer, why);
        self.cx.ask(Request::Refused(peer, why.into()));
        if code == Some(RefusedReason::WrongIncarnation)
            && let Some(why) = self.peers().on_wrong_incarnation(peer)
        {
            self.cx.ask(Request::Exclude(why));
        }
    }
}
