//! A three-node cluster with one log, which remembers the acknowledged records and checks every
//! read against them. Disk operations complete at once, so a case takes milliseconds.
//!
//! Damage is observed only through recovery and through what the nodes report.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Deref, DerefMut};

use ringwood_core::frame::client::{AcceptLoss, ScrubRequest, Status, StatusRequest};
use ringwood_core::frame::code::{FetchOutcome, Outcome, ReadMode, TrimOutcome};
use ringwood_core::id::{GroupId, Nanos};
use ringwood_core::log::block::blocks;
use ringwood_core::log::recovery::{Finding, Recovered};
use ringwood_core::shard::Shape;

use crate::support::wire::payload;
use crate::support::{Cluster, Disk, Node};

pub(super) const NODE_COUNT: usize = 3;
pub(super) const GROUP: GroupId = GroupId(1);
/// Long enough for several elections, if any node can be elected.
const APPEND_TIMEOUT: Nanos = Nanos::from_millis(2_000);

pub(super) struct CheckedCluster {
    cluster: Cluster,
    log: Acknowledged,
    pub(super) leader: usize,
    start_errors: Vec<String>,
    /// Number of starts at which recovery found journal damage.
    pub(super) damaged_start_count: u64,
}

#[derive(Clone, Default)]
struct Acknowledged {
    /// The value of each record, indexed by offset.
    records: Vec<Vec<u8>>,
    /// The first offset that was not trimmed.
    first: u64,
}

/// The state of a stopped cluster, from which test cases start.
pub(super) struct Base {
    pub(super) disks: Vec<Disk>,
    log: Acknowledged,
    /// The last leader.
    pub(super) leader: usize,
    now: Nanos,
}

impl Deref for CheckedCluster {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl DerefMut for CheckedCluster {
    fn deref_mut(&mut self) -> &mut Cluster {
        &mut self.cluster
    }
}

/// Whether recovery found damage. Dropping writes not known to be durable, or skipping unneeded
/// data, does not count.
pub(super) fn is_damaged(found: &Recovered) -> bool {
    let is_damage =
        |finding: &Finding| !matches!(finding, Finding::Dropped { .. } | Finding::Skipped { .. });
    !found.is_healed() || found.findings.iter().any(is_damage)
}

impl CheckedCluster {
    /// Starts nodes with empty disks.
    pub(super) fn new() -> Self {
        let mut disk = Disk::new(Shape::SMALL.ring);
        disk.overwritten = Some(BTreeMap::new());
        let mut cluster = Self::on(&Base {
            disks: vec![disk; NODE_COUNT],
            log: Acknowledged::default(),
            leader: 0,
            now: Nanos(0),
        });
        cluster.start_all();
        cluster
    }

    /// Creates stopped nodes from the state in `base`.
    pub(super) fn on(base: &Base) -> Self {
        let node = |number: usize| {
            let mut node =
                Node::new(number, NODE_COUNT, 1, base.disks[number].clone(), Shape::SMALL);
            node.now = base.now;
            node
        };
        Self {
            // Seeding with the time gives every start a new start number.
            cluster: Cluster::of((0..NODE_COUNT).map(node).collect(), base.now.0),
            log: base.log.clone(),
            leader: base.leader,
            start_errors: Vec::new(),
            damaged_start_count: 0,
        }
    }

    /// The state that a crash of all nodes would leave.
    pub(super) fn base(&self) -> Base {
        Base {
            disks: self.nodes.iter().map(|node| node.disk.clone()).collect(),
            log: self.log.clone(),
            leader: self.leader,
            now: self.now,
        }
    }

    pub(super) fn disk(&mut self, node: usize) -> &mut Disk {
        &mut self.nodes[node].disk
    }

    pub(super) fn start_all(&mut self) {
        self.start_nodes(&[0, 1, 2]);
    }

    pub(super) fn start_nodes(&mut self, nodes: &[usize]) {
        for &node in nodes {
            let found = self.disk(node).recover(node);
            self.damaged_start_count += u64::from(found.is_ok_and(|it| is_damaged(&it)));
            let error = self.cluster.start(node).err();
            self.start_errors.extend(error.map(|it| it.to_string()));
        }
        self.run(20);
    }

    /// All nodes' startup errors and closed connections.
    pub(super) fn refusals(&self) -> Vec<String> {
        let closed = self.nodes.iter().flat_map(|node| {
            let text = |connection| format!("node {} closes {connection}", node.config.me);
            node.closed.iter().map(text)
        });
        self.start_errors.iter().cloned().chain(closed).collect()
    }

    /// Runs up to 300 turns, until `take` finds a reply at `node`.
    fn reply<T>(&mut self, node: usize, take: impl Fn(&mut Node) -> Option<T>) -> Option<T> {
        let turn_count = if self.nodes[node].is_running() { 300 } else { 0 };
        (0..turn_count).find_map(|_| {
            self.run(1);
            take(&mut self.nodes[node])
        })
    }

    /// Appends one record at the leader. Returns false if no node commits it in time.
    pub(super) fn append(&mut self, record: &[u8]) -> bool {
        let (offset, end) = (self.log.records.len() as u64, self.now.after(APPEND_TIMEOUT));
        while self.now < end {
            let node = self.leader;
            let request = self.nodes[node].send_append(GROUP.0, (5, 1), offset, &payload(record));
            let reply = self.reply(node, |it| it.client.appends.remove(&request));
            if let Some(reply) = reply.filter(|it| it.outcome == Outcome::Committed.code()) {
                assert_eq!(reply.offset, offset, "records were lost or duplicated");
                self.log.records.push(record.to_vec());
                return true;
            }
            self.leader = (node + 1) % NODE_COUNT;
            self.run(10);
        }
        false
    }

    /// Trims the log below offset `before`, at the leader.
    pub(super) fn trim(&mut self, before: u64) {
        let request = self.cluster.nodes[self.leader].send_trim(GROUP.0, before);
        let reply = self.reply(self.leader, |it| it.client.trims.remove(&request));
        let result = reply.map(|it| (it.outcome, it.first_offset));
        assert_eq!(result, Some((TrimOutcome::Done.code(), before)));
        self.log.first = before;
    }

    /// Sends `AcceptLoss` to every node, as an operator would to resume the log.
    pub(super) fn accept_loss(&mut self) {
        let group = GROUP.0;
        for node in &mut self.nodes {
            node.request(|request| AcceptLoss { request, group }, &[]);
        }
        self.run(100);
    }

    /// Waits for the reply to a status or scrub request.
    fn status_reply(&mut self, node: usize, request: u64) -> Option<Status> {
        let take =
            |it: &mut Node| Some(it.client.status.clone()).filter(|it| it.request == request);
        self.reply(node, take)
    }

    fn status(&mut self, node: usize) -> Option<Status> {
        let request = self.nodes[node].request(|request| StatusRequest { request }, &[]);
        self.status_reply(node, request)
    }

    pub(super) fn alarms(&mut self, node: usize) -> Vec<String> {
        let alarms = self.status(node).map(|_| self.nodes[node].client.alarms());
        alarms.unwrap_or_default()
    }

    /// Runs a full scrub on `node`. Returns how many damaged places it has found and repaired since
    /// it started.
    pub(super) fn scrub(&mut self, node: usize) -> Option<(u64, u64)> {
        let request = self.nodes[node].request(|request| ScrubRequest { request }, &[]);
        let passes = self.status_reply(node, request)?.scrub_passes;
        for _ in 0..200 {
            self.run(20);
            let status = self.status(node)?;
            if status.scrub_passes > passes {
                return Some((status.damage_found, status.damage_healed));
            }
        }
        panic!("the scrub does not end");
    }

    /// Whether `node` serves every acknowledged record.
    pub(super) fn serves_all(&mut self, node: usize) -> bool {
        self.read(node).is_some_and(|refused| refused.is_empty())
    }

    /// Reads and checks a node's whole log, and returns the offsets refused as damaged. Returns
    /// `None` if the node lacks other records or does not reply.
    pub(super) fn read(&mut self, node: usize) -> Option<BTreeSet<u64>> {
        let (mut refused, mut from) = (BTreeSet::new(), self.log.first);
        while (from as usize) < self.log.records.len() {
            let request = self.nodes[node].send_fetch(GROUP.0, from, ReadMode::AnyReplica, 0);
            let (reply, bytes) = self.reply(node, |it| it.client.fetches.remove(&request))?;
            match FetchOutcome::from_code(reply.outcome).expect("a known outcome") {
                FetchOutcome::Ok if !bytes.is_empty() => from = self.check(from, &bytes),
                FetchOutcome::Ok | FetchOutcome::BeyondEnd => return None,
                FetchOutcome::Damaged => {
                    refused.insert(from);
                    from += 1;
                }
                FetchOutcome::Busy => self.run(5),
                other => panic!("a read from {from} fails: {other}"),
            }
        }
        Some(refused)
    }

    /// Checks the blocks of a fetch from offset `from`, and returns the offset after them.
    fn check(&self, from: u64, bytes: &[u8]) -> u64 {
        let mut next = from;
        let records = blocks(bytes).flat_map(|block| block.expect("a valid block").records());
        for (offset, value) in records.filter(|(offset, _)| offset.0 >= from) {
            assert_eq!(offset.0, next, "the offsets have a gap");
            // The log may also hold records that were never acknowledged.
            let acknowledged = self.log.records.get(next as usize);
            assert!(acknowledged.is_none_or(|it| value == it), "record {next} has changed");
            next += 1;
        }
        assert!(next > from, "the reply lacks record {from}");
        next
    }
}
