//! Random appends and trims on a single-voter node. The test decides when each journal write,
//! segment write and deletion completes, and when the process crashes.

use std::collections::BTreeMap;
use std::mem::take;

use ringwood_core::frame::code::{Outcome, TrimOutcome};
use ringwood_core::shard::{Effect, Shape};

use crate::log::disk::Rng;
use crate::support::wire::record;
use crate::support::{Disk, File, Node};

pub(crate) const GROUPS: u32 = 2;

pub(crate) struct Workload {
    pub(crate) rng: Rng,
    pub(crate) node: Node,
    /// The group of each pending request, by request id.
    requests: BTreeMap<u64, u32>,
    epoch: u32,
    next_sequence: BTreeMap<u32, u64>,
    /// Set after a refused append, because later sequence numbers would leave a gap.
    needs_epoch: bool,
    /// The offset after the last acknowledged record, by group.
    pub(crate) acknowledged: BTreeMap<u32, u64>,
    /// Each group's first offset after its last acknowledged trim.
    pub(super) trimmed: BTreeMap<u32, u64>,
    /// The reason of each refused append.
    pub(crate) refusals: Vec<u8>,
}

impl Workload {
    pub(crate) fn new(seed: u64) -> Self {
        Self::prepared(seed, |_| {})
    }

    /// `prepare` gets the node before its first start.
    pub(crate) fn prepared(seed: u64, prepare: impl FnOnce(&mut Node)) -> Self {
        let mut node = Node::new(0, 1, GROUPS, Disk::new(Shape::SMALL.ring), Shape::SMALL);
        prepare(&mut node);
        // Crashes during writes to the pins file and the durable-LSN marker are tested separately.
        node.delay(|it| {
            matches!(
                it,
                Effect::Store(_) | Effect::SegmentWrite { .. } | Effect::SegmentRemove { .. }
            )
        });
        let mut workload = Self {
            rng: Rng::new(seed),
            node,
            requests: BTreeMap::new(),
            epoch: 0,
            next_sequence: BTreeMap::new(),
            needs_epoch: false,
            acknowledged: BTreeMap::new(),
            trimmed: BTreeMap::new(),
            refusals: Vec::new(),
        };
        workload.crash();
        workload
    }

    /// Restarts the node with a random subset of the pending pieces on disk, and runs until it leads
    /// its logs.
    pub(crate) fn crash(&mut self) {
        let pieces = self.node.pieces();
        let kept = pieces.iter().filter(|_| self.rng.chance(2));
        self.node.disk = self.node.disk.with(kept);
        self.node.start().expect("a crash leaves a valid disk");
        self.needs_epoch = true;
        for _ in 0..403 {
            self.turn();
            while !self.node.pending.is_empty() {
                self.complete(0);
            }
        }
    }

    pub(crate) fn append(&mut self, group: u32) {
        if take(&mut self.needs_epoch) {
            self.epoch += 1;
            self.next_sequence.clear();
        }
        let size = *self.rng.pick(&[20, 300, 4000, 9000]);
        let payload = record(size, self.rng.below(256) as u8);
        let sequence = self.next_sequence.entry(group).or_default();
        let request = self.node.send_append(group, (5, self.epoch), *sequence, &payload);
        *sequence += 1;
        self.requests.insert(request, group);
    }

    /// Requests a trim to an offset shortly before the log's acknowledged end.
    pub(crate) fn trim(&mut self, group: u32) {
        let end = self.acknowledged.get(&group).copied().unwrap_or_default();
        let before = end.saturating_sub(self.rng.below(20));
        let request = self.node.send_trim(group, before);
        self.requests.insert(request, group);
    }

    pub(crate) fn turn(&mut self) {
        self.node.turn();
        self.observe();
    }

    pub(crate) fn complete(&mut self, at: usize) {
        self.node.complete(at);
        self.observe();
    }

    /// Records the replies, and checks that the node has done nothing unexpected.
    fn observe(&mut self) {
        let node = &mut self.node;
        assert_eq!(node.notices, [""; 0]);
        assert!(node.outbox.is_empty() && node.closed.is_empty());
        assert_eq!((node.disk.failed_read_count, node.disk.rebuild_count), (0, 0));
        // Recovery must find everything without the help of the durable-LSN marker.
        node.disk.files.remove(&File::Marker);
        // A deletion of no file is not a crash point.
        node.pending.retain(|operation| match *operation {
            Effect::SegmentRemove { group, below } => {
                node.disk.segments(group).iter().any(|it| *it < below)
            }
            _ => true,
        });
        for (request, reply) in take(&mut node.client.trims) {
            let group = self.requests.remove(&request).expect("a pending request");
            if reply.outcome == TrimOutcome::Done.code() {
                self.trimmed.insert(group, reply.first_offset);
            }
        }
        for (request, reply) in take(&mut node.client.appends) {
            let group = self.requests.remove(&request).expect("a pending request");
            if reply.outcome == Outcome::Committed.code() {
                let end = self.acknowledged.entry(group).or_default();
                *end = (*end).max(reply.offset + 1);
            } else if reply.outcome == Outcome::NotCommitted.code() {
                self.needs_epoch = true;
                self.refusals.push(reply.reason);
            }
        }
    }
}
