//! Cluster-wide safety invariants, checked after every step of any node.
//!
//! The oracle keeps each group's append-only sequence of committed blocks, and a ledger per disk. Each check
//! examines only what the step changed. A block's checksum covers its header, its appends' checksums and the
//! previous block's checksum, so equal checksums imply equal log prefixes.

mod frames;
mod members;

use std::collections::BTreeMap;

use bytes::Bytes;

use self::members::Disks;
use super::archive::{Backup, KeptBlocks};
use super::journal::{self, Appended, Content};
use super::ledger::Ledger;
use super::trims::TrimHistory;
use crate::id::{GroupId, Index, Nanos, NodeId, Term};
use crate::log::block::Block;
use crate::log::producers::SEQUENCE_RESTORED;
use crate::log::{Base, Store};
use crate::raft::{Configuration, Faults, Raft, Role, invariants};
use crate::shard::Shard;
use crate::sim::plan::swarm::Swarm;
use crate::sim::report::marks::Marks;
use crate::sim::world::network::Party;
use crate::sim::world::node::node_id;

/// Steps between full checks of a replica's state, unless `check_all` is set.
const CHECK_EVERY: u64 = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Committed {
    pub(crate) sum: u32,
    /// Offset after its last record.
    pub(crate) end_offset: u64,
    /// Term of the leader that committed it.
    term: Term,
}

/// The oracle's global view of one group.
#[derive(Debug, Default)]
struct GroupRecord {
    /// By the index and checksum of their blocks.
    configurations: BTreeMap<(Index, u32), Configuration>,
    committed: Vec<Committed>,
    leaders: BTreeMap<Term, Party>,
    /// The latest term with a candidate, its first candidate, and whether there was a second.
    candidate: (Term, Party, bool),
    /// Block checksums by index and term, to check log matching.
    sums: Vec<BTreeMap<Term, u32>>,
    /// Contents of written but uncommitted blocks, by index and checksum.
    contents: BTreeMap<(Index, u32), Content>,
    /// Each producer's committed epoch and next sequence number.
    producers: BTreeMap<u64, (u32, u64)>,
    /// The history of the log's start offset.
    trim_history: TrimHistory,
    /// Only for a tiered or restored log.
    blocks: Option<KeptBlocks>,
}

impl GroupRecord {
    fn new(swarm: &Swarm) -> Self {
        let all: Vec<_> = (0..swarm.node_count).map(node_id).collect();
        Self {
            trim_history: TrimHistory::new(swarm),
            configurations: [(
                (Index(0), 0),
                Configuration::new(&all, &[], &[]).expect("valid voters"),
            )]
            .into(),
            ..Self::default()
        }
    }

    /// Records a commit, and asserts that each producer's appends occur once, in order and without gaps.
    fn on_commit(&mut self, index: Index, sum: u32, marks: &mut Marks) {
        let committed = self.contents.remove(&(index, sum));
        self.trim_history.on_commit(index, committed.as_ref(), marks);
        let trim = committed.as_ref().and_then(|it| it.trim);
        if let Some(blocks) = &mut self.blocks
            && let Some(archived) = blocks.on_commit(index, sum, trim)
        {
            self.trim_history.on_archived(index, archived, marks);
        }
        let appends = committed.into_iter().flat_map(|content| content.appends);
        for append in appends.filter(|it| it.sequence != SEQUENCE_RESTORED.0) {
            let Appended { producer, epoch, sequence, record_count } = append;
            let known = self.producers.entry(producer).or_insert((epoch, 0));
            assert!(epoch >= known.0, "an append of a fenced producer epoch is committed");
            if epoch > known.0 {
                *known = (epoch, 0);
            }
            assert!(
                sequence == known.1,
                "an append is committed twice or out of order: {append:?}, next is {}",
                known.1
            );
            known.1 += u64::from(record_count);
        }
        // Other blocks written at this index can never commit.
        self.contents = self.contents.split_off(&(index.next(), 0));
    }
}

/// A summary of a replica, used to skip the checks if a step changed nothing. The last checksum covers the
/// whole log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Summary {
    role: Role,
    term: Term,
    commit: Index,
    durable: Index,
    last: Index,
    last_sum: u32,
    start: u64,
    is_open: bool,
    /// The node's `Ledger::write_count`.
    writes: u64,
}

/// One replica as it was after its last step.
#[derive(Debug, Default)]
struct Replica {
    sums: Vec<u32>,
    base: Index,
    /// The first offset that it serves.
    start: u64,
    commit: Index,
    term: Term,
    /// The last term in which it was leader.
    led: Term,
    seen: Option<invariants::Seen>,
    /// Steps until the next full check.
    steps_left: u64,
    summary: Option<Summary>,
}

/// Checks the safety invariants of a run.
#[derive(Debug)]
pub(crate) struct Oracle {
    groups: Vec<GroupId>,
    ids: Vec<NodeId>,
    wiped: Vec<(NodeId, Ledger)>,
    check_every: u64,
    records: Vec<GroupRecord>,
    /// By group: the most recently elected node, while it still considers itself leader.
    leading: Vec<Option<Party>>,
    /// By node, then by group.
    replicas: Vec<Vec<Replica>>,
    pub(crate) ledgers: Vec<Ledger>,
}

impl Oracle {
    pub(crate) fn new(groups: &[GroupId], swarm: &Swarm) -> Self {
        let node_count = swarm.node_count;
        Self {
            groups: groups.to_vec(),
            ids: (0..node_count).map(node_id).collect(),
            wiped: Vec::new(),
            check_every: if swarm.check_all { 1 } else { CHECK_EVERY },
            records: groups.iter().map(|_| GroupRecord::new(swarm)).collect(),
            leading: vec![None; groups.len()],
            replicas: (0..node_count)
                .map(|_| groups.iter().map(|_| Replica::default()).collect())
                .collect(),
            ledgers: (0..node_count).map(|_| Ledger::new(groups, swarm.shape.ring)).collect(),
        }
    }

    /// The committed blocks of a group.
    pub(crate) fn committed(&self, group: usize) -> &[Committed] {
        &self.records[group].committed
    }

    /// The history of a group's start offset, from its committed trims.
    pub(crate) fn trim_history(&self, group: usize) -> &TrimHistory {
        &self.records[group].trim_history
    }

    /// See [`TrimHistory::check_ages`].
    pub(crate) fn check_ages(&mut self, now: Nanos) {
        for record in &mut self.records {
            // A single replica has only its own clock.
            if record.configurations.values().all(|it| it.voters().len() > 1) {
                record.trim_history.check_ages(now);
            }
        }
    }

    /// Asserts that a leader with a valid lease has no successor.
    pub(crate) fn check_lease(&self, holder: &Raft) {
        let leaders = &self.records[self.group(holder.group().0)].leaders;
        assert!(
            leaders.keys().next_back() == Some(&holder.term()),
            "a leader is elected while its predecessor holds a lease"
        );
    }

    /// Offset after the last committed record of a group.
    pub(crate) fn end_offset(&self, group: usize) -> u64 {
        self.records[group].committed.last().map_or(0, |last| last.end_offset)
    }

    /// Records a journal write: its batches in the node's ledger, and its blocks as candidates for commit.
    pub(crate) fn on_store(&mut self, node: Party, store: &Store) {
        let read = store.runs.iter().map(|bytes| journal::read(bytes)).collect();
        self.ledgers[node].on_store(store.write, store.opens_generation, read);
        for bytes in &store.runs {
            if self.records.iter().any(|it| it.blocks.is_some()) {
                self.keep_written(bytes);
            }
            for content in journal::contents(bytes) {
                let group = self.group(content.group.0);
                let record = &mut self.records[group];
                if content.index.0 > record.committed.len() as u64 {
                    let key = (content.index, content.sum);
                    record.contents.insert(key, content);
                }
            }
        }
    }

    /// Keeps the blocks of a log that has none yet. With a backup, the log is restored from that.
    pub(crate) fn keep_blocks(&mut self, group: GroupId, backup: Option<Backup>) {
        let group = self.group(group.0);
        if backup.is_some() {
            self.records[group].trim_history.allow_trims();
        }
        self.records[group].blocks = Some(KeptBlocks::new(backup));
    }

    fn keep_written(&mut self, batch: &[u8]) {
        for block in journal::items(batch).filter_map(|it| Block::check(it).ok()) {
            let group = self.group(block.header().group.0);
            if let Some(blocks) = &mut self.records[group].blocks {
                blocks.on_written(&block);
            }
        }
    }

    /// The committed blocks of records of a log whose blocks are kept.
    pub(crate) fn record_blocks(&self, group: GroupId) -> &[Bytes] {
        let blocks = self.records[self.group(group.0)].blocks.as_ref();
        &blocks.expect("its blocks are kept").records
    }

    /// Records the end of a node's process.
    pub(crate) fn on_crash(&mut self, node: Party) {
        self.ledgers[node].on_crash();
        for leading in &mut self.leading {
            *leading = leading.filter(|leader| *leader != node);
        }
    }

    /// Checks what a new process recovered, and forgets its predecessor's volatile state.
    pub(crate) fn on_opened(&mut self, node: Party, shard: &Shard, marks: &mut Marks) {
        self.ledgers[node].on_recovered(shard.stored_rafts(), marks);
        self.ledgers[node].on_votes_found(|group| shard.inherited_vote(group));
        self.replicas[node].fill_with(Replica::default);
        for raft in shard.rafts() {
            self.begin(node, self.group(raft.group().0), raft);
        }
        self.check(node, shard, marks);
    }

    /// Starts tracking a replica from its base, which must be committed.
    fn begin(&mut self, node: Party, group: usize, raft: &Raft) {
        let base = raft.tail().base();
        if base.index > Index(0) {
            let is_valid = self.is_committed(group, &base);
            assert!(is_valid, "a segment holds an uncommitted block: {base:?}");
        }
        self.replicas[node][group] = Replica {
            sums: sums_below(&base),
            base: base.index,
            commit: base.index,
            term: raft.term(),
            ..Replica::default()
        };
    }

    /// Whether a log's base block is committed.
    fn is_committed(&self, group: usize, base: &Base) -> bool {
        let record = self.records[group].committed.get(base.index.0 as usize - 1);
        record.is_some_and(|record| record.sum == base.sum)
    }

    /// Checks a node's replicas after a step.
    pub(crate) fn check(&mut self, node: Party, shard: &Shard, marks: &mut Marks) {
        if shard.is_open() {
            self.ledgers[node].track_rebuild(shard.rafts());
        }
        for (replica, group) in self.replicas[node].iter_mut().zip(&self.groups) {
            if replica.summary.is_some() && !shard.query().has_replica(*group) {
                *replica = Replica::default();
            }
        }
        for (at, raft) in shard.rafts().enumerate() {
            let group = self.group(raft.group().0);
            if self.check_state(node, group, raft) {
                shard.assert_bounded();
            }
            let summary = Summary {
                role: raft.role(),
                term: raft.term(),
                commit: raft.commit(),
                durable: raft.durable(),
                last: raft.last(),
                last_sum: raft.tail().last_sum(),
                start: shard.start_of(at),
                is_open: shard.is_open(),
                writes: self.ledgers[node].write_count(),
            };
            let before = &mut self.replicas[node][group].summary;
            if *before == Some(summary) {
                continue;
            }
            *before = Some(summary);
            let elections = marks.elections;
            self.check_replica(node, group, raft, marks);
            self.check_members(node, group, raft);
            if marks.elections > elections {
                marks.no_ops_under_pressure += u64::from(shard.is_journal_full());
            }
            self.check_start(node, group, summary.start);
            if shard.is_open() {
                self.check_durable(node, group, raft);
            }
        }
    }

    /// Checks a replica's base, log, leadership and commit index.
    fn check_replica(&mut self, node: Party, group: usize, raft: &Raft, marks: &mut Marks) {
        self.check_base(node, group, raft, marks);
        self.check_blocks(node, group, raft, marks);
        self.check_leader(node, group, raft, marks);
        self.check_commit(node, group, raft, marks);
    }

    /// Asserts that the disk has everything that the replica reports as durable.
    fn check_durable(&self, node: Party, group: usize, raft: &Raft) {
        let disk = &self.ledgers[node];
        // If the disk has the last block, it has all earlier ones.
        if disk.has(group, raft.last(), raft.tail().last_sum()) {
            return;
        }
        let durable = raft.durable();
        let is_there = if durable < raft.tail().base().index {
            // A snapshot is being installed. The old log's checksums are gone, so compare only the index.
            disk.index(group) >= durable
        } else {
            disk.has(group, durable, sum_at(raft, durable))
        };
        assert!(is_there, "block {durable} is reported durable but is not on disk");
    }

    /// Asserts that an installed snapshot ends at a committed block beyond the replica's commit index.
    fn check_base(&mut self, node: Party, group: usize, raft: &Raft, marks: &mut Marks) {
        let base = raft.tail().base();
        let replica = &self.replicas[node][group];
        if raft.durable() < base.index && replica.base < base.index {
            assert!(base.index > replica.commit, "a snapshot replaces committed blocks");
            let is_valid = self.is_committed(group, &base);
            assert!(is_valid, "a snapshot ends at an uncommitted block: {base:?}");
            let replica = &mut self.replicas[node][group];
            replica.sums = sums_below(&base);
            replica.commit = base.index;
            marks.restores += 1;
        }
        self.replicas[node][group].base = base.index;
    }

    /// Asserts that a replica's start offset was committed, reflects the trims up to its commit index, and
    /// never decreases.
    fn check_start(&mut self, node: Party, group: usize, start: u64) {
        let replica = &mut self.replicas[node][group];
        assert!(start >= replica.start, "a log's start offset decreases");
        replica.start = start;
        let trim_history = &self.records[group].trim_history;
        let least = trim_history.start_at(replica.commit);
        assert!(start >= least, "a replica starts at {start} despite a committed trim to {least}");
        assert!(trim_history.is_local_start(start), "no committed trim starts the log at {start}");
    }

    /// Log matching (thesis 3.5): blocks with the same index and term are identical on all replicas.
    fn check_blocks(&mut self, node: Party, group: usize, raft: &Raft, marks: &mut Marks) {
        let replica = &mut self.replicas[node][group];
        let tail = raft.tail();
        let (base, last) = (tail.base().index, tail.last_index());
        let mut same = last;
        while same > base {
            let entry = tail.entry(same).expect("the tail is dense");
            if replica.sums.get(same.0 as usize - 1) == Some(&entry.sum) {
                break;
            }
            same = Index(same.0 - 1);
        }
        let kept = same.0 as usize;
        if kept < replica.sums.len() {
            marks.truncations += (replica.sums.len() - kept) as u64;
            assert!(same >= replica.commit, "a committed block is truncated");
            replica.sums.truncate(kept);
        }
        for index in kept as u64 + 1..=last.0 {
            let entry = tail.entry(Index(index)).expect("the tail is dense");
            replica.sums.push(entry.sum);
            let at = index as usize - 1;
            let sums = &mut self.records[group].sums;
            if sums.len() <= at {
                sums.resize(at + 1, BTreeMap::new());
            }
            let sum = *sums[at].entry(entry.term).or_insert(entry.sum);
            assert!(sum == entry.sum, "two blocks have index {index} and term {}", entry.term);
        }
    }

    /// Election safety and leader completeness (thesis 3.4, 3.6).
    fn check_leader(&mut self, node: Party, group: usize, raft: &Raft, marks: &mut Marks) {
        let replica = &mut self.replicas[node][group];
        let term = raft.term();
        assert!(term >= replica.term, "a term decreases");
        replica.term = term;
        if raft.role() == Role::Candidate {
            let candidate = &mut self.records[group].candidate;
            if term > candidate.0 {
                *candidate = (term, node, false);
            } else if term == candidate.0 && node != candidate.1 && !candidate.2 {
                candidate.2 = true;
                marks.split_votes += 1;
            }
        }
        if !raft.is_leader() {
            let leading = &mut self.leading[group];
            *leading = leading.filter(|leader| *leader != node);
            return;
        }
        if replica.led == term {
            return;
        }
        replica.led = term;
        marks.elections += 1;
        marks.rival_leaders += u64::from(self.leading[group].is_some_and(|leader| leader != node));
        self.leading[group] = Some(node);
        let key = self.configuration_key(group, raft);
        let record = &mut self.records[group];
        let first = *record.leaders.entry(term).or_insert(node);
        assert!(first == node, "two leaders of term {term}: {first} and {node}");
        let disks = Disks { ids: &self.ids, current: &self.ledgers, wiped: &self.wiped };
        if let Err(count) = disks.quorum(&record.configurations[&key], |disk| {
            disk.has_voted(group, term, self.ids[node])
        }) {
            panic!("a leader of term {term} is elected with only {count} durable votes");
        }
        // Votes can arrive after a later leader has committed more, so only earlier terms' commits are
        // required.
        let before = record.committed.partition_point(|block| block.term < term);
        let Some(last) = before.checked_sub(1).map(|at| record.committed[at]) else {
            return;
        };
        let index = Index(before as u64);
        assert!(raft.last() >= index, "a leader lacks committed blocks");
        if index >= raft.tail().base().index {
            assert!(
                sum_at(raft, index) == last.sum,
                "a leader's block {index} differs from the committed one"
            );
        }
    }

    /// Asserts that replicas agree on committed blocks, and that each is on a quorum of disks.
    fn check_commit(&mut self, node: Party, group: usize, raft: &Raft, marks: &mut Marks) {
        let key = self.configuration_key(group, raft);
        let disks = Disks { ids: &self.ids, current: &self.ledgers, wiped: &self.wiped };
        let replica = &mut self.replicas[node][group];
        assert!(raft.commit() >= replica.commit, "a commit index decreases");
        let record = &mut self.records[group];
        let mut is_first = false;
        for index in replica.commit.0 + 1..=raft.commit().0 {
            let at = index as usize - 1;
            let sum = replica.sums.get(at).copied();
            let sum = sum.unwrap_or_else(|| panic!("committed block {index} is missing"));
            if let Some(known) = record.committed.get(at) {
                assert!(known.sum == sum, "two blocks are committed at {index}");
                continue;
            }
            assert!(raft.is_leader(), "a follower commits a block before its leader");
            if let Err(count) = disks
                .quorum(&record.configurations[&key], |disk| disk.counts(group, Index(index), sum))
            {
                panic!("block {index} is committed on only {count} disks");
            }
            let is_here = self.ledgers[node].has(group, Index(index), sum);
            marks.decided_ahead_of_disk += u64::from(!is_here);
            let entry = raft.tail().entry(Index(index)).expect("the block is in the tail");
            marks.decided_in_later_term += u64::from(entry.term < raft.term());
            let end_offset = entry.next_offset().0;
            let term = raft.term();
            is_first = true;
            record.committed.push(Committed { sum, end_offset, term });
            marks.committed += 1;
            record.on_commit(Index(index), sum, marks);
        }
        // Blocks of older terms are committed by one of this term above them (thesis 3.6.2).
        let is_own = raft.tail().term_at(raft.commit()) == Some(raft.term());
        assert!(is_own || !is_first, "a leader commits by counting a block of an older term");
        replica.commit = raft.commit();
    }

    /// Checks Raft's internal invariants every `check_every` steps, because that scans the log tail. Returns
    /// whether it did.
    fn check_state(&mut self, node: Party, group: usize, raft: &Raft) -> bool {
        let replica = &mut self.replicas[node][group];
        if replica.steps_left > 0 {
            replica.steps_left -= 1;
            return false;
        }
        replica.steps_left = self.check_every - 1;
        if let Some(seen) = &replica.seen {
            invariants::check(seen, raft);
        }
        replica.seen = Some(invariants::Seen::of(raft));
        true
    }

    pub(crate) fn group(&self, group: u32) -> usize {
        self.groups.iter().position(|known| known.0 == group).expect("a group of this cluster")
    }

    /// Asserts that no node detected diverged replicas or a protocol violation.
    pub(crate) fn check_faults<'s>(&self, shards: impl Iterator<Item = &'s Shard>) {
        let shards = shards.inspect(|shard| {
            assert!(shard.has_no_divergence(), "a node reports diverged replicas");
        });
        let rafts = shards.flat_map(Shard::rafts);
        rafts.map(Raft::faults).for_each(assert_no_faults);
    }

    /// Whether there are `expected` shards and each replica has committed and stored exactly the committed
    /// log.
    pub(crate) fn has_converged<'s>(
        &self,
        shards: impl Iterator<Item = &'s Shard>,
        expected: usize,
    ) -> bool {
        let mut count = 0;
        for shard in shards {
            count += 1;
            for raft in shard.rafts() {
                let group = self.group(raft.group().0);
                let end = Index(self.records[group].committed.len() as u64);
                if raft.commit() != end || raft.last() != end || raft.durable() != end {
                    return false;
                }
            }
        }
        count == expected
    }
}

fn assert_no_faults(faults: &Faults) {
    assert!(faults.disagreement_count == 0, "a replica reports conflicting committed blocks");
    assert!(faults.malformed_count == 0, "a replica reports a malformed message");
}

/// Checksums of the blocks up to `base`. Only the last is known; the others are 0.
fn sums_below(base: &Base) -> Vec<u32> {
    let mut sums = vec![0; base.index.0 as usize];
    if let Some(last) = sums.last_mut() {
        *last = base.sum;
    }
    sums
}

/// The checksum of a block in a replica's tail or at its base; otherwise 0.
fn sum_at(raft: &Raft, index: Index) -> u32 {
    let tail = raft.tail();
    if index == tail.base().index {
        tail.base().sum
    } else {
        tail.entry(index).map_or(0, |e| e.sum)
    }
}

#[cfg(test)]
mod tests;
