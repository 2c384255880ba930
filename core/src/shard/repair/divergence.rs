//! Detects replicas whose committed blocks differ.
//!
//! Each replica announces the checksum of its last committed block, which covers the whole log
//! through the checksum chain. On a mismatch it polls all members at that index:
//!
//! - if a majority has its checksum, it continues;
//! - if a majority has another, it stops, across restarts, until its directory is replaced;
//! - if no majority is possible, it stops until there is one.
//!
//! It also bisects with each differing peer to find the first differing block.

use std::fmt::Write as _;

use super::Repair;
use super::unread::Priority;
use crate::frame::Lane;
use crate::frame::peer::{ArchivedBlockSums, BlockSum, BlockSums};
use crate::id::{GroupId, Index, Nanos, NodeId};
use crate::log::block::blocks;
use crate::shard::common::{Cursor, Slot, SlotSet};
use crate::shard::reader::{ChecksumReport, Job, Purpose, ReadResult, Want};
use crate::shard::replicas::Stopped;

/// The interval between announcements for logs that grow.
const INTERVAL: Nanos = Nanos::from_millis(1_000);

/// Idle logs are announced this often, in case a message was lost.
const REPEAT_INTERVAL: Nanos = Nanos::from_millis(10_000);

/// With more logs, both intervals grow in proportion, which keeps the cost constant.
const ROUND_LOG_COUNT: usize = 1_000;

/// Allows for one disk read at the peer.
const QUERY_TIMEOUT: Nanos = Nanos::from_millis(500);

/// Unanswered queries in a row before the bisection is abandoned.
const TRY_COUNT_MAX: u8 = 3;

#[derive(Clone, Copy, Debug)]
struct PeerAgreement {
    node: NodeId,
    /// The peer's log matches through this block.
    agreed: Index,
    agreed_sum: u32,
    /// The lowest index known to differ; above `agreed`.
    differs: Option<Index>,
    /// An announced block that is not committed here yet.
    deferred: Option<(Index, u32)>,
    /// The index and deadline of the open bisection query.
    query: Option<(Index, Nanos)>,
    try_count: u8,
}

/// The members' checksums at an index where some differ.
#[derive(Debug)]
struct Poll {
    index: Index,
    sum: u32,
    sums: Vec<(NodeId, u32)>,
    due: Nanos,
}

/// How one log's replicas compare with this one.
#[derive(Debug, Default)]
pub(crate) struct Agreement {
    peers: Vec<PeerAgreement>,
    /// Some peer's announcement waits for a commit here.
    has_deferred: bool,
    poll: Option<Poll>,
    /// There is work at the end of the turn.
    is_due: bool,
}

/// When the next announcement is due: of logs that grew, and of all logs.
#[derive(Debug)]
pub(super) struct Rounds {
    next: Nanos,
    all: Nanos,
    /// The logs with commits since the last announcement.
    pub(super) grown: SlotSet,
}

impl Rounds {
    pub(super) fn new(now: Nanos) -> Self {
        Self {
            next: now.after(INTERVAL),
            all: now.after(REPEAT_INTERVAL),
            grown: SlotSet::default(),
        }
    }

    pub(super) fn deadline(&self) -> Nanos {
        match self.grown.next(&mut Cursor::default()) {
            Some(_) => self.next,
            None => self.all.max(self.next),
        }
    }
}

impl Agreement {
    /// Forgets all comparisons, which were about the log before a snapshot.
    pub(super) fn reset(&mut self) {
        (self.peers, self.poll) = (Vec::new(), None);
    }

    pub(super) fn retain(&mut self, members: &[NodeId]) {
        self.peers.retain(|peer| members.contains(&peer.node));
    }

    pub(super) fn on_committed(&mut self) {
        self.is_due |= self.has_deferred;
    }

    pub(crate) fn is_due(&self) -> bool {
        self.is_due
    }

    #[cfg(feature = "sim")]
    pub(crate) fn has_no_difference(&self) -> bool {
        self.peers.iter().all(|peer| peer.differs.is_none())
    }

    pub(crate) fn differs(&self, node: NodeId) -> bool {
        let mut peers = self.peers.iter();
        peers.any(|peer| peer.node == node && peer.differs.is_some())
    }

    /// The last committed block known to match at a peer; `None` if the peer differs anywhere.
    pub(crate) fn agreed(&self, node: NodeId) -> Option<(Index, u32)> {
        let mut peers = self.peers.iter();
        let peer = peers.find(|peer| peer.node == node && peer.differs.is_none())?;
        (peer.agreed > Index(0)).then_some((peer.agreed, peer.agreed_sum))
    }

    fn peer(&mut self, node: NodeId) -> &mut PeerAgreement {
        let at = self.peers.iter().position(|peer| peer.node == node);
        let at = at.unwrap_or_else(|| {
            self.peers.push(PeerAgreement {
                node,
                agreed: Index(0),
                agreed_sum: 0,
                differs: None,
                deferred: None,
                query: None,
                try_count: 0,
            });
            self.peers.len() - 1
        });
        &mut self.peers[at]
    }

    pub(super) fn deadline(&self) -> Option<Nanos> {
        // While a query or a poll is open, the agreement is visited in every turn.
        if !self.is_due {
            return None;
        }
        let query = self.peers.iter().filter_map(|peer| Some(peer.query?.1));
        query.chain(self.poll.as_ref().map(|poll| poll.due)).min()
    }

    /// Whether the first differing block is known.
    fn is_exact(&self) -> bool {
        let range = self.range();
        range.is_some_and(|(first, last, _)| first == last)
    }

    /// The range that holds the first differing block, and the peers that differ.
    fn range(&self) -> Option<(Index, Index, Vec<NodeId>)> {
        let differing = self.peers.iter().filter(|peer| peer.differs.is_some());
        let last = differing.clone().filter_map(|peer| peer.differs).min()?;
        let agreed = differing.clone().map(|peer| peer.agreed);
        let agreed = agreed.filter(|index| *index < last).max()?;
        let nodes = differing.map(|peer| peer.node).collect();
        Some((agreed.next(), last, nodes))
    }
}

impl PeerAgreement {
    /// Records a comparison. Returns true for the first mismatch.
    fn note(&mut self, index: Index, sum: u32, is_same: bool) -> bool {
        if self.query.is_some_and(|(query, _)| query == index) {
            (self.query, self.try_count) = (None, 0);
        }
        if is_same {
            if index > self.agreed {
                (self.agreed, self.agreed_sum) = (index, sum);
            }
            // The peer's directory may have been replaced.
            self.differs = self.differs.filter(|differs| *differs > index);
            return false;
        }
        let is_new = self.differs.is_none();
        self.differs = Some(self.differs.map_or(index, |differs| differs.min(index)));
        if self.agreed >= index {
            self.agreed = Index(0);
        }
        is_new
    }
}

impl Poll {
    fn note(&mut self, node: NodeId, sum: u32) {
        match self.sums.iter_mut().find(|(at, _)| *at == node) {
            Some((_, announced)) => *announced = sum,
            None => self.sums.push((node, sum)),
        }
    }
}

impl Repair<'_> {
    pub(crate) fn on_block_sums(&mut self, from: NodeId, body: &ArchivedBlockSums) {
        for entry in body.sums.iter() {
            let group = GroupId(entry.group.to_native());
            let Some(slot) = self.replicas.groups.find(group) else {
                continue;
            };
            let report = ChecksumReport {
                from,
                index: Index(entry.index.to_native()),
                sum: (entry.is_told == 1).then_some(entry.sum.to_native()),
                is_asked: entry.is_asked == 1,
            };
            if report.index == Index(0) {
                self.cx.peer_fault_count += 1;
                continue;
            }
            self.on_report(slot, report);
        }
    }

    fn on_report(&mut self, slot: Slot, report: ChecksumReport) {
        let group = &self.replicas.groups[slot];
        if report.index > group.raft().commit() {
            // Keeps the oldest, or a replica that always lags would never compare.
            if let Some(sum) = report.sum {
                let peer = self.repair.agreements[slot].peer(report.from);
                peer.deferred.get_or_insert((report.index, sum));
                self.repair.agreements[slot].has_deferred = true;
            }
            return;
        }
        if let Some(own) = group.sum_at(report.index) {
            self.repair.unread.cancel_routine(slot, report.from);
            self.compare(slot, report, own);
            return;
        }
        let agreement = &self.repair.agreements[slot];
        let is_disputed = agreement.poll.is_some() || agreement.differs(report.from);
        let priority = match report.is_asked || is_disputed {
            true => Priority::Urgent,
            false => Priority::Routine,
        };
        self.repair.unread.push(priority, slot, report);
    }

    fn read_for_comparison(&mut self) {
        while let Some((slot, report)) = self.repair.unread.take(self.cx.now) {
            // Peers repeat their reports, so a busy shard may drop them.
            if self.reader.is_busy() || report.index < self.replicas.groups[slot].first_kept() {
                continue;
            }
            self.repair.unread.on_read_started();
            let job = Job::new(&self.cx.shape, Want::Index(report.index), report.index, 1);
            let purpose = Purpose::Compare(report);
            if let Some(result) = self.reader().read_blocks(slot, purpose, job) {
                self.on_compare_read(slot, report, &result);
            }
        }
    }

    pub(crate) fn on_compare_read(
        &mut self,
        slot: Slot,
        report: ChecksumReport,
        result: &ReadResult,
    ) {
        self.replicas.groups.wake(slot);
        self.repair.unread.on_read_ended(self.cx.now);
        let ReadResult::Found(found) = result else {
            return;
        };
        if report.index < self.replicas.groups[slot].first_kept() {
            return; // Trimmed, or replaced by a snapshot, during the read.
        }
        let block = found.slices.first().and_then(|slice| blocks(slice).next());
        let block = block.expect("a block was found").expect("it is valid");
        assert_eq!(block.header().index, report.index, "wrong block");
        self.compare(slot, report, block.header().sum);
    }

    fn compare(&mut self, slot: Slot, report: ChecksumReport, own: u32) {
        let ChecksumReport { from, index, .. } = report;
        let group = &self.replicas.groups[slot];
        let is_comparable = !group.is_retired() && group.raft().membership().is_other(from);
        if report.is_asked {
            let answer = announced(group.id(), index, own);
            self.send_checksums(&[from], vec![answer]);
        }
        let Some(sum) = report.sum.filter(|_| is_comparable) else {
            return;
        };
        let agreement = &mut self.repair.agreements[slot];
        if let Some(poll) = agreement.poll.as_mut().filter(|poll| poll.index == index) {
            poll.note(from, sum);
        }
        let was_exact = agreement.is_exact();
        let is_new = agreement.peer(from).note(index, own, sum == own);
        let is_found = agreement.is_exact() && !was_exact;
        agreement.is_due |= agreement.poll.is_some() || agreement.differs(from);
        if agreement.is_due {
            self.replicas.groups.wake(slot);
        }
        let is_final = self.replicas.groups[slot].stopped() == Some(Stopped::Minority);
        if is_new && !is_final && agreement.poll.is_none() {
            agreement.poll = Some(Poll {
                index,
                sum: own,
                sums: vec![(from, sum)],
                due: self.cx.now.after(QUERY_TIMEOUT),
            });
            self.send_poll(slot);
        }
        if is_new || is_found {
            let text = self.agreement_alarm(slot);
            self.cx.notice(text.expect("a peer differs"));
        }
    }

    fn send_poll(&mut self, slot: Slot) {
        let group = &self.replicas.groups[slot];
        let poll = self.repair.agreements[slot].poll.as_ref().expect("a peer differs");
        let entry = BlockSum { is_asked: 1, ..announced(group.id(), poll.index, poll.sum) };
        let others: Vec<NodeId> = group.raft().membership().others().collect();
        self.send_checksums(&others, vec![entry]);
    }

    fn send_checksums(&mut self, to: &[NodeId], sums: Vec<BlockSum>) {
        let frame = self.cx.encoder.frame(&BlockSums { sums });
        for peer in to {
            self.cx.send(*peer, Lane::Control, frame.clone());
        }
    }

    pub(crate) fn advance_agreement(&mut self) {
        self.announce_checksums();
        self.read_for_comparison();
        let mut cursor = Cursor::default();
        while let Some(slot) = self.replicas.groups.next_awake(&mut cursor) {
            if self.repair.agreements[slot].is_due {
                self.repair.agreements[slot].is_due = false;
                self.compare_deferred(slot);
                self.decide_poll(slot);
                self.bisect(slot);
                let agreement = &mut self.repair.agreements[slot];
                let mut peers = agreement.peers.iter();
                agreement.has_deferred = peers.clone().any(|peer| peer.deferred.is_some());
                agreement.is_due =
                    agreement.poll.is_some() || peers.any(|peer| peer.query.is_some());
            }
        }
    }

    fn announce_checksums(&mut self) {
        let now = self.cx.now;
        if now < self.repair.rounds.next {
            return;
        }
        let (rounds, groups) = (&mut self.repair.rounds, &self.replicas.groups);
        let factor = (groups.len() / ROUND_LOG_COUNT).max(1) as u64;
        if now >= rounds.all {
            rounds.all = now.after(Nanos(REPEAT_INTERVAL.0 * factor));
            let slots = groups.slots().into_iter();
            slots.for_each(|slot| rounds.grown.insert(slot));
        }
        let (mut sums, mut cursor) = (Vec::new(), Cursor::default());
        while let Some(slot) = rounds.grown.next(&mut cursor) {
            rounds.grown.remove(slot);
            let (group, index) = (&groups[slot], groups[slot].raft().commit());
            sums.extend(group.sum_at(index).map(|sum| announced(group.id(), index, sum)));
        }
        if !sums.is_empty() {
            rounds.next = now.after(Nanos(INTERVAL.0 * factor));
            let peers = self.peers.nodes().to_vec();
            self.send_checksums(&peers, sums);
        }
    }

    fn compare_deferred(&mut self, slot: Slot) {
        let group = &mut self.replicas.groups[slot];
        let commit = group.raft().commit();
        let mut reports = Vec::new();
        for peer in &mut self.repair.agreements[slot].peers {
            if let Some((index, sum)) = peer.deferred.take_if(|(index, _)| *index <= commit) {
                reports.push(ChecksumReport {
                    from: peer.node,
                    index,
                    sum: Some(sum),
                    is_asked: false,
                });
            }
        }
        for report in reports {
            self.on_report(slot, report);
        }
    }

    fn decide_poll(&mut self, slot: Slot) {
        let now = self.cx.now;
        let agreement = &self.repair.agreements[slot];
        let Some(poll) = &agreement.poll else { return };
        let members = self.replicas.groups[slot].raft().membership();
        let has = |sum| move |node| poll.sums.contains(&(node, sum));
        let is_held = |(_, sum): &(NodeId, u32)| members.is_quorum(has(*sum));
        let is_silent = |peer: &NodeId| poll.sums.iter().all(|(node, _)| node != peer);
        if members.is_quorum_with_me(has(poll.sum)) {
            self.repair.agreements[slot].poll = None;
            self.replicas.groups[slot].on_agreed();
        } else if poll.sums.iter().any(is_held) {
            self.repair.agreements[slot].poll = None;
            let group = self.replicas.groups[slot].id();
            self.peers().mark_diverged(group);
            self.stop_replica(slot, Stopped::Minority);
        } else if now >= poll.due || !members.others().any(|peer| is_silent(&peer)) {
            // A live peer that lags will answer when it has caught up.
            let is_open = members
                .others()
                .filter(is_silent)
                .any(|peer| self.peers.liveness.is_heard(now, peer));
            if now >= poll.due {
                self.send_poll(slot);
                let poll = self.repair.agreements[slot].poll.as_mut();
                poll.expect("checked above").due = now.after(INTERVAL);
            }
            if !is_open {
                self.stop_replica(slot, Stopped::Split);
            }
        }
    }

    fn stop_replica(&mut self, slot: Slot, stopped: Stopped) {
        if self.replicas.groups[slot].stopped() == Some(stopped) {
            return;
        }
        self.replicas().stop_diverged(slot, stopped);
        let text = self.agreement_alarm(slot);
        self.cx.notice(text.expect("it has stopped"));
    }

    fn bisect(&mut self, slot: Slot) {
        let now = self.cx.now;
        let first = self.replicas.groups[slot].first_kept();
        for at in 0..self.repair.agreements[slot].peers.len() {
            let group = &mut self.replicas.groups[slot];
            let peer = &mut self.repair.agreements[slot].peers[at];
            let Some(differs) = peer.differs else {
                peer.query = None;
                continue;
            };
            let below = peer.agreed.max(Index(first.0.saturating_sub(1)));
            let is_waiting = peer.query.is_some_and(|(_, until)| now < until);
            if is_waiting {
                continue;
            }
            peer.query = None;
            let middle = Index(below.0 + differs.0.saturating_sub(below.0) / 2);
            if middle <= below || peer.try_count >= TRY_COUNT_MAX {
                continue;
            }
            peer.query = Some((middle, now.after(QUERY_TIMEOUT)));
            peer.try_count += 1;
            let entry = BlockSum {
                index: middle.0,
                group: group.id().0,
                is_asked: 1,
                ..BlockSum::default()
            };
            let to = peer.node;
            self.send_checksums(&[to], vec![entry]);
        }
    }

    pub(super) fn agreement_alarm(&self, slot: Slot) -> Option<String> {
        let agreement = &self.repair.agreements[slot];
        let mut text = format!("log {}: ", self.replicas.groups[slot].name());
        match agreement.range() {
            Some((first, last, nodes)) => {
                let _ = match first == last {
                    true => write!(text, "block {first} differs from the one on "),
                    false => write!(text, "blocks {first} to {last} differ from those on "),
                };
                for (at, node) in nodes.iter().enumerate() {
                    let comma = if at > 0 { ", " } else { "" };
                    let _ = write!(text, "{comma}{}", self.cx.topology.name_of(*node));
                }
            }
            None if self.replicas.groups[slot].is_stopped() => {
                text.push_str("this replica has diverged")
            }
            None => return None,
        }
        text.push_str(match self.replicas.groups[slot].stopped() {
            Some(Stopped::Minority) => {
                "; the majority has different data, so this replica has stopped: replace \
                 its directory"
            }
            Some(Stopped::Split) => "; no version has a majority, so this replica has stopped",
            None => "",
        });
        Some(text)
    }

    /// Repeats all checksums and queries, which a reconnected peer may have missed.
    pub(crate) fn resend_checksums(&mut self) {
        for (slot, agreement) in self.repair.agreements.iter_mut() {
            self.replicas.groups.wake(slot);
            self.repair.rounds.grown.insert(slot);
            agreement.is_due = true;
            for peer in &mut agreement.peers {
                peer.try_count = 0;
            }
        }
    }
}

fn announced(group: GroupId, index: Index, sum: u32) -> BlockSum {
    BlockSum { index: index.0, group: group.0, sum, is_told: 1, is_asked: 0 }
}
