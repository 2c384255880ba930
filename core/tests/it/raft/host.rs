//! A minimal host for one Raft replica, with a disk that loses unsynced writes in a crash. Raft's
//! invariants are checked after every call.

use ringwood_core::id::{GroupId, Index, Lsn, Nanos, NodeId, Offset, Term};
use ringwood_core::log::{Base, Entry, HardState, Place, PossibleLoss, Tail};
use ringwood_core::raft::invariants::{Seen, check};
use ringwood_core::raft::{
    After, AppendRequest, Beat, BeatAck, BlockId, Bounds, Config, Configuration,
    ConfigurationEntry, ConfigurationReport, Message, Outbox, Output, Raft, Report, Role,
    StoredReplica, Timeouts,
};

use super::payload;

/// A message between hosts.
#[derive(Clone, Debug)]
pub(crate) enum Wire {
    Message(Message),
    Report(Report, Box<ConfigurationReport>),
    Append {
        term: Term,
        prev: (Index, Term),
        commit: Index,
        entries: Vec<Entry>,
    },
    Beat(Beat),
    BeatAck(BeatAck),
    /// InstallSnapshot. `prefix` holds the committed blocks that the sender has trimmed.
    Restore {
        term: Term,
        prefix: Vec<Entry>,
    },
}

/// An action of a host, recorded for transcripts and the oracle.
#[derive(Clone, Debug)]
pub(crate) enum Did {
    Output(Output),
    Send { to: NodeId, wire: Wire },
    Pushed { index: Index, entry: Entry },
}

/// A record in a write batch.
#[derive(Clone, Debug)]
enum Item {
    Hard(HardState),
    PossibleLoss(PossibleLoss),
    Block(Index, Entry),
    /// A snapshot that replaces the log with these blocks.
    Restore(Vec<Entry>),
    /// A checkpoint that records that these blocks are in segments.
    Release(Vec<Entry>),
}

#[derive(Clone, Debug, Default)]
struct Run {
    lsn: Lsn,
    items: Vec<Item>,
}

/// The state that survives a crash.
#[derive(Clone, Debug, Default)]
pub(crate) struct Durable {
    pub(crate) hard: HardState,
    /// Entries by index, the first at index 1; those through `checkpoint` are in segments.
    pub(crate) log: Vec<Entry>,
    pub(crate) checkpoint: Index,
    pub(crate) possible_loss: PossibleLoss,
    pub(crate) removed_at: Option<BlockId>,
}

impl Durable {
    fn take(&mut self, item: Item) {
        match item {
            Item::Hard(hard) => self.hard = hard,
            Item::PossibleLoss(possible_loss) => self.possible_loss = possible_loss,
            // A block truncates the log at its index, unless that index is already in a segment.
            Item::Block(index, entry) if index > self.checkpoint => {
                self.log.truncate(index.0 as usize - 1);
                assert_eq!(self.log.len() as u64, index.0 - 1, "the journal has no gap");
                self.log.push(entry);
            }
            Item::Block(..) => {}
            Item::Restore(prefix) => {
                assert!(
                    prefix.len() as u64 > self.checkpoint.0,
                    "a snapshot advances the checkpoint"
                );
                self.checkpoint = Index(prefix.len() as u64);
                self.log = prefix;
            }
            Item::Release(prefix) => {
                let through = prefix.len();
                if through as u64 <= self.checkpoint.0 {
                    return;
                }
                // Keep the blocks after the checkpoint, unless the log conflicts with it.
                let same = |a: &Entry, b: &Entry| (a.term, a.sum) == (b.term, b.sum);
                let is_ours = self
                    .log
                    .get(through - 1)
                    .is_some_and(|entry| same(entry, &prefix[through - 1]));
                let beyond = if is_ours { self.log.split_off(through) } else { Vec::new() };
                self.checkpoint = Index(through as u64);
                self.log = prefix;
                self.log.extend(beyond);
            }
        }
    }

    fn tail(&self) -> Tail {
        let below = self.checkpoint.0 as usize;
        let base = below.checked_sub(1).map(|i| &self.log[i]);
        let mut tail = Tail::new(base.map_or(Base::default(), |entry| Base {
            index: self.checkpoint,
            term: entry.term,
            sum: entry.sum,
            next_offset: Offset(entry.first_offset.0 + u64::from(entry.record_count)),
        }));
        for entry in &self.log[below..] {
            tail.push(*entry);
        }
        tail
    }
}

pub(crate) struct Host {
    pub(crate) config: Config,
    pub(crate) timeouts: Timeouts,
    pub(crate) raft: Option<Raft>,
    pub(crate) durable: Durable,
    /// The disk's contents before each fault or deletion. They still count towards past quorums.
    pub(crate) lost_disks: Vec<Durable>,
    /// Membership changes are enabled, and `config.voters` are the founders.
    pub(crate) can_change: bool,
    sealed: Vec<Run>,
    open: Run,
    held: Vec<(Lsn, NodeId, Wire)>,
    /// The committed entries, from index 1. Stands in for reads from segments and the journal.
    pub(crate) committed: Vec<Entry>,
    /// The trim point. Once a checkpoint covers it, a follower that is behind it gets a snapshot.
    trimmed: Index,
    pub(crate) restore_count: usize,
    /// Whether to send a heartbeat at the end of this turn.
    pub(crate) beat_now: bool,
    pub(crate) did: Vec<Did>,
    /// Makes the next non-empty `Replicate` fail, as if its blocks were no longer in memory.
    pub(crate) miss_next: bool,
    /// Makes the next catch-up read fail.
    pub(crate) fail_next: bool,
    /// Its blocks have one byte, so that it always retransmits without a check for loss.
    pub(crate) has_tiny_blocks: bool,
}

/// The election state, which a pre-vote request must not change.
fn standing(raft: &Raft) -> (HardState, Role, Option<NodeId>, Nanos) {
    (raft.hard_state(), raft.role(), raft.leader(), raft.deadline())
}

pub(crate) fn node(id: u64) -> NodeId {
    NodeId(id)
}

impl Host {
    pub(crate) fn new(now: Nanos, group: GroupId, id: u64, count: u64, seed: u64) -> Self {
        let voters = (1..=count).map(node).collect();
        let mut host = Self {
            config: Config { group, me: node(id), voters, seed, bounds: Bounds::STANDARD },
            timeouts: Timeouts::DEFAULT,
            raft: None,
            durable: Durable::default(),
            lost_disks: Vec::new(),
            can_change: false,
            sealed: Vec::new(),
            open: Run { lsn: Lsn(4096), items: Vec::new() },
            held: Vec::new(),
            committed: Vec::new(),
            trimmed: Index(0),
            restore_count: 0,
            beat_now: false,
            did: Vec::new(),
            miss_next: false,
            fail_next: false,
            has_tiny_blocks: false,
        };
        host.restart(now);
        host
    }

    /// Starts Raft from the durable state.
    pub(crate) fn restart(&mut self, now: Nanos) {
        assert!(self.raft.is_none());
        let (hard, tail) = (self.durable.hard, self.durable.tail());
        let commit = tail.base().index;
        self.committed = self.durable.log[..self.durable.checkpoint.0 as usize].to_vec();
        let mut configurations = vec![self.configuration_in(&self.committed)];
        configurations.extend(tail.entries().filter_map(payload::configuration_of));
        let stored = StoredReplica {
            hard,
            tail,
            commit,
            configurations,
            removed_at: self.durable.removed_at,
            possible_loss: self.durable.possible_loss,
            recovery_number: self.open.lsn.0,
        };
        let mut raft = Raft::open(now, &self.config, stored);
        raft.set_timeouts(self.timeouts);
        assert_eq!(raft.durable(), raft.last(), "what was recovered is durable");
        self.raft = Some(raft);
    }

    /// Loses all volatile state. The oldest `reached` of the write batches in flight survive.
    pub(crate) fn crash(&mut self, reached: usize) {
        self.raft = None;
        self.held.clear();
        self.beat_now = false;
        let runs = std::mem::take(&mut self.sealed);
        for run in runs.into_iter().take(reached) {
            run.items.into_iter().for_each(|item| self.durable.take(item));
        }
        self.open.items.clear();
        self.open.lsn = Lsn(self.open.lsn.0 + 4096);
    }

    pub(crate) fn replace_disk(&mut self, disk: Durable) {
        self.lost_disks.push(std::mem::replace(&mut self.durable, disk));
    }

    /// The last configuration in a log that starts at index 1.
    pub(crate) fn configuration_in(&self, log: &[Entry]) -> ConfigurationEntry {
        let found = (0..log.len())
            .rev()
            .find_map(|i| payload::configuration_of((Index(i as u64 + 1), &log[i])));
        found.unwrap_or_else(|| payload::founding(&self.config.voters))
    }

    /// The configuration at `index`, read from the log instead of asking Raft.
    pub(crate) fn configuration_at(&self, index: Index) -> ConfigurationEntry {
        let last = if self.can_change { index.0 } else { 0 };
        let found = (1..=last)
            .rev()
            .map(Index)
            .find_map(|index| payload::configuration_of((index, &self.entry(index))));
        found.unwrap_or_else(|| self.configuration_in(&[]))
    }

    fn wire(&self, message: Message) -> Wire {
        match message {
            Message::StateReport(report) => {
                Wire::Report(report, Box::new(self.raft().configuration_report()))
            }
            _ => Wire::Message(message),
        }
    }

    pub(crate) fn me(&self) -> NodeId {
        self.config.me
    }

    pub(crate) fn raft(&self) -> &Raft {
        self.raft.as_ref().expect("the host is up")
    }

    pub(crate) fn sealed_count(&self) -> usize {
        self.sealed.len()
    }

    pub(crate) fn call<R>(&mut self, act: impl FnOnce(&mut Raft, &mut Outbox) -> R) -> R {
        let raft = self.raft.as_mut().expect("the host is up");
        let mut out = Outbox { lsn: self.open.lsn, list: Vec::new() };
        let before = Seen::of(raft);
        let result = act(raft, &mut out);
        check(&before, raft);
        out.list.into_iter().for_each(|output| self.perform(output));
        result
    }

    fn perform(&mut self, output: Output) {
        self.did.push(Did::Output(output.clone()));
        match output {
            Output::Persist(hard) => self.open.items.push(Item::Hard(hard)),
            Output::Send { to, message, after: After::Now } => {
                self.did.push(Did::Send { to, wire: self.wire(message) });
            }
            Output::Send { to, message, after: After::Stored(lsn) } => {
                self.held.push((lsn, to, self.wire(message)));
                self.release_held();
            }
            Output::Replicate { to, term, prev_index, prev_term, first, last, commit } => {
                if first <= last && std::mem::take(&mut self.miss_next) {
                    let now = Nanos(0);
                    return self.call(|raft, out| raft.missed(now, to, first, out));
                }
                let entries = (first.0..=last.0).map(|i| self.entry(Index(i))).collect();
                let wire = Wire::Append { term, prev: (prev_index, prev_term), commit, entries };
                self.did.push(Did::Send { to, wire });
            }
            Output::CatchUp { to, next } => self.catch_up(to, next),
            Output::BecameLeader { .. } => {
                self.propose(0);
            }
            Output::Committed { index } => {
                for i in self.committed.len() as u64 + 1..=index.0 {
                    self.committed.push(*self.raft().tail().entry(Index(i)).unwrap());
                }
            }
            Output::PossibleLoss(possible_loss) => {
                self.open.items.push(Item::PossibleLoss(possible_loss))
            }
            Output::BeatNow => self.beat_now = true,
            Output::SteppedDown { .. }
            | Output::Truncated { .. }
            | Output::ReadReady { .. }
            | Output::ReadFailed { .. } => {}
        }
    }

    /// The entry at `index`, from the tail or, if it was compacted, from `committed`.
    pub(crate) fn entry(&self, index: Index) -> Entry {
        let found = self.raft().tail().entry(index).copied();
        found.unwrap_or_else(|| self.committed[index.0 as usize - 1])
    }

    /// Sends a chunk of at most three blocks, or a snapshot if `next` has been trimmed.
    fn catch_up(&mut self, to: NodeId, next: Index) {
        if std::mem::take(&mut self.fail_next) {
            return self.call(|raft, _| raft.catch_up_failed(to));
        }
        let start = self.trimmed.min(self.durable.checkpoint);
        if next <= start {
            let term = self.raft().term();
            let prefix = self.committed[..start.0 as usize].to_vec();
            let wire = Wire::Restore { term, prefix };
            self.did.push(Did::Send { to, wire });
            return self.call(|raft, _| raft.restore_sent(Nanos(0), to, start));
        }
        let last = Index(self.raft().last().0.min(next.0 + 2));
        let prev_index = Index(next.0 - 1);
        let prev_term = match prev_index.0 {
            0 => Term(0),
            _ => self.entry(prev_index).term,
        };
        let entries: Vec<_> = (next.0..=last.0).map(|i| self.entry(Index(i))).collect();
        let size = entries.iter().map(|entry| u64::from(entry.size)).sum();
        let id = BlockId { index: last, term: self.entry(last).term };
        let (term, commit) = (self.raft().term(), self.raft().commit());
        let wire = Wire::Append { term, prev: (prev_index, prev_term), commit, entries };
        self.did.push(Did::Send { to, wire });
        self.call(|raft, out| raft.caught_up(Nanos(0), to, id, size, out));
    }

    /// Proposes a block whose checksum depends on `salt`. A salt of 0 makes a no-op.
    pub(crate) fn propose(&mut self, salt: u32) -> Index {
        self.propose_block(salt, None)
    }

    pub(crate) fn propose_configuration(&mut self, configuration: Configuration) {
        let raft = self.raft();
        assert!(
            self.committed.last().is_some_and(|entry| entry.term == raft.term()),
            "a leader commits in its term before it changes members"
        );
        assert!(
            self.configuration_at(raft.last()).block.index <= raft.commit(),
            "one configuration is uncommitted at a time"
        );
        self.propose_block(payload::encode(&configuration), Some(configuration));
    }

    fn propose_block(&mut self, salt: u32, configuration: Option<Configuration>) -> Index {
        let raft = self.raft();
        let (term, previous) = (raft.term(), raft.tail().last_sum());
        let mixed = previous ^ salt.wrapping_mul(0x9e37_79b9) ^ (term.0 as u32) << 20;
        let entry = Entry {
            term,
            size: if self.has_tiny_blocks { 1 } else { 64 + 16 * (salt % 8) },
            sum: mixed.wrapping_mul(0x85eb_ca6b).rotate_left(13).wrapping_add(1),
            place: Place { lsn: self.open.lsn, offset: 64 },
            first_offset: raft.tail().next_offset(),
            record_count: configuration.as_ref().map_or(u32::from(salt > 0), payload::encode),
        };
        let index = self.call(|raft, out| match configuration {
            Some(configuration) => raft.propose_configuration(entry, configuration, out),
            None => raft.propose(entry),
        });
        self.open.items.push(Item::Block(index, entry));
        self.did.push(Did::Pushed { index, entry });
        index
    }

    /// Handles a message. At most `copy_max` of its blocks are stored, to simulate a full journal.
    pub(crate) fn receive(&mut self, now: Nanos, from: NodeId, wire: Wire, copy_max: usize) {
        match wire {
            Wire::Message(message) => {
                let before = standing(self.raft());
                self.call(|raft, out| raft.step(now, from, message, out));
                // A pre-vote must not delay the receiver's own election (thesis 9.6).
                let binds = !matches!(message, Message::VoteRequest { pre: true, .. });
                assert!(binds || before == standing(self.raft()), "a pre-vote changes no state");
            }
            Wire::Report(report, configurations) => {
                self.call(|raft, out| raft.step_report(now, from, report, *configurations, out));
            }
            Wire::Beat(beat) => {
                let ack = self.call(|raft, out| raft.on_beat(now, from, &beat, out));
                self.did.push(Did::Send { to: from, wire: Wire::BeatAck(ack) });
            }
            Wire::BeatAck(ack) => self.call(|raft, out| raft.on_beat_ack(now, from, &ack, out)),
            Wire::Restore { term, prefix } => self.restore(now, from, term, prefix),
            Wire::Append { term, prev, commit, entries } => {
                let block_id = |(i, entry): (usize, &Entry)| BlockId {
                    index: Index(prev.0.0 + 1 + i as u64),
                    term: entry.term,
                };
                let blocks: Vec<_> = entries.iter().enumerate().map(block_id).collect();
                let request = AppendRequest {
                    term,
                    prev_index: prev.0,
                    prev_term: prev.1,
                    commit,
                    blocks: &blocks,
                };
                let accept = |raft: &mut Raft, out: &mut Outbox| {
                    raft.append_entries(now, from, &request, out)
                };
                let Some(accepted) = self.call(accept) else {
                    return;
                };
                let fresh = entries.iter().zip(&blocks).skip(accepted.skip).take(copy_max);
                let place = Place { lsn: self.open.lsn, offset: 64 };
                let mut copied = Vec::new();
                for (entry, block) in fresh {
                    let entry = Entry { place, ..*entry };
                    self.open.items.push(Item::Block(block.index, entry));
                    self.did.push(Did::Pushed { index: block.index, entry });
                    copied.push(entry);
                }
                let configurations = payload::configurations_after(self.raft().last(), &copied);
                self.call(|raft, out| raft.appended_with(now, &copied, &configurations, out));
            }
        }
    }

    /// Installs `prefix` as a snapshot, if this log needs it.
    fn restore(&mut self, now: Nanos, from: NodeId, term: Term, prefix: Vec<Entry>) {
        let last = prefix.last().expect("the snapshot is not empty");
        let base = Base {
            index: Index(prefix.len() as u64),
            term: last.term,
            sum: last.sum,
            next_offset: Offset(last.first_offset.0 + u64::from(last.record_count)),
        };
        if self.call(|raft, out| raft.offer(now, from, term, &base, out)) {
            let lsn = self.open.lsn;
            self.open.items.push(Item::Restore(prefix.clone()));
            self.committed = prefix;
            self.restore_count += 1;
            let configuration = self.configuration_in(&self.committed);
            self.call(|raft, out| raft.install(Some(from), base, configuration, lsn, out));
        }
    }

    /// Submits the open write batch to the disk, as happens when a turn ends or the batch is full.
    pub(crate) fn seal(&mut self) {
        if !self.open.items.is_empty() {
            let next = Run { lsn: Lsn(self.open.lsn.0 + 4096), items: Vec::new() };
            self.sealed.push(std::mem::replace(&mut self.open, next));
        }
    }

    /// Advances any membership change, flushes Raft, submits the write batch and sends a heartbeat if due.
    pub(crate) fn end_turn(&mut self, now: Nanos) {
        if self.can_change
            && let Some(configuration) = self.call(|raft, out| raft.advance_change(now, out))
        {
            self.propose_configuration(configuration);
        }
        self.call(|raft, out| raft.flush(now, out));
        self.seal();
        if std::mem::take(&mut self.beat_now) {
            self.beat();
        }
    }

    pub(crate) fn beat(&mut self) {
        let Some(beat) = self.raft().beat() else {
            return;
        };
        let me = self.me();
        let members = self.raft().configuration().members().to_vec();
        for to in members.into_iter().filter(|member| *member != me) {
            self.did.push(Did::Send { to, wire: Wire::Beat(beat) });
        }
    }

    fn durable_lsn(&self) -> Lsn {
        self.sealed.first().map_or(self.open.lsn, |run| run.lsn)
    }

    /// Makes the `count` oldest write batches in flight durable.
    pub(crate) fn store(&mut self, now: Nanos, count: usize) {
        let before = self.durable.checkpoint;
        for run in self.sealed.drain(..count) {
            run.items.into_iter().for_each(|item| self.durable.take(item));
        }
        let durable = self.durable_lsn();
        self.call(|raft, out| raft.stored(now, durable, out));
        let checkpoint = self.durable.checkpoint;
        if checkpoint > before {
            self.call(|raft, _| raft.released(checkpoint));
        }
        self.release_held();
    }

    fn release_held(&mut self) {
        let durable = self.durable_lsn();
        for (lsn, to, wire) in std::mem::take(&mut self.held) {
            if durable > lsn {
                self.did.push(Did::Send { to, wire });
            } else {
                self.held.push((lsn, to, wire));
            }
        }
    }

    /// Adds a checkpoint to the open write batch, which moves the blocks through `through` to segments.
    pub(crate) fn release(&mut self, through: Index) {
        let prefix = self.committed[..through.0 as usize].to_vec();
        self.open.items.push(Item::Release(prefix));
    }

    /// Trims the log through `through`. This takes effect once a durable checkpoint covers those blocks.
    pub(crate) fn trim(&mut self, through: Index) {
        self.trimmed = self.trimmed.max(through);
    }
}
