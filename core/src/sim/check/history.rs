//! Records what clients sent and received, and checks that it is consistent with a single log.
//!
//! Each record encodes its producer and sequence number, so it can be verified alone. The committed blocks
//! come from the oracle.

use std::collections::BTreeMap;
use std::ops::Range;

use super::linear::Linear;
use super::oracle::{Committed, Oracle};
use super::outcomes::Outcomes;
use crate::client::Outcome;
use crate::log::block::BlockKind;
use crate::log::block::{Append, AppendHeader, Block, records};
use crate::sim::clients::tokens::Tokens;
use crate::sim::rng::hash;

/// Size of the identifying prefix of every record.
pub(crate) const RECORD_SIZE_MIN: usize = 24;

/// A producer id and epoch.
pub(crate) type Identity = (u64, u32);

#[derive(Clone, Copy, Debug)]
struct Sent {
    record_count: u32,
    /// How often the append with this sequence number was replaced after a refusal.
    version: u32,
    /// The offset of the first record, once acknowledged.
    offset: Option<u64>,
    requested_at: u64,
    token: u64,
    /// It was refused for a stale token, so no attempt of it may be stored.
    is_stale: bool,
    /// For a real client's append: the number of its first record.
    first_record: Option<u64>,
}

/// The requests and replies of all clients.
#[derive(Debug, Default)]
pub(crate) struct History {
    /// For each producer epoch: its appends, by first sequence number.
    appends: BTreeMap<Identity, BTreeMap<u64, Sent>>,
    /// By group: the highest committed end offset that any client has seen.
    known_ends: Vec<u64>,
    /// By group: the highest start offset that a trim reply has reported.
    known_starts: Vec<u64>,
    /// By group: the linearizability constraints.
    linear: Vec<Linear>,
    /// By the producer id of each real client.
    outcomes: BTreeMap<u64, Outcomes>,
    /// A logical clock, advanced by requests and replies.
    clock: u64,
    /// Present if the producers use fencing tokens.
    pub(crate) tokens: Option<Tokens>,
}

/// Replaces the contents of `bytes` with the record that the other arguments determine.
pub(crate) fn put_record(
    bytes: &mut Vec<u8>,
    identity: Identity,
    version: u32,
    sequence: u64,
    size: usize,
) {
    bytes.clear();
    bytes.extend_from_slice(&identity.0.to_le_bytes());
    bytes.extend_from_slice(&identity.1.to_le_bytes());
    bytes.extend_from_slice(&version.to_le_bytes());
    bytes.extend_from_slice(&sequence.to_le_bytes());
    let mut word = hash(identity.0 ^ sequence << 20 ^ u64::from(version) << 50);
    while bytes.len() < size {
        let left = (size - bytes.len()).min(8);
        bytes.extend_from_slice(&word.to_le_bytes()[..left]);
        word = word.rotate_left(9) ^ 0x9e37_79b9_7f4a_7c15;
    }
}

/// Like [`put_record`], for a real client's record, which is created before it has an epoch and sequence.
pub(crate) fn put_submitted_record(bytes: &mut Vec<u8>, producer: u64, number: u64, size: usize) {
    put_record(bytes, (producer, 0), 0, number, size);
}

/// The `number` that [`put_submitted_record`] encoded.
pub(crate) fn record_number(record: &[u8]) -> u64 {
    u64::from_le_bytes(record[16..RECORD_SIZE_MIN].try_into().expect("8 bytes"))
}

impl History {
    pub(crate) fn new(group_count: usize) -> Self {
        Self {
            known_ends: vec![0; group_count],
            known_starts: vec![0; group_count],
            linear: vec![Linear::new(); group_count],
            ..Self::default()
        }
    }

    /// Returns a new, unique logical time.
    pub(crate) fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    /// Records a new append, or the replacement of a refused one.
    pub(crate) fn on_append(
        &mut self,
        identity: Identity,
        sequence: u64,
        record_count: u32,
        version: u32,
    ) {
        let sent = Sent {
            record_count,
            version,
            offset: None,
            requested_at: self.tick(),
            token: self.token_of(identity.0),
            is_stale: false,
            first_record: None,
        };
        let before = self.appends.entry(identity).or_default().insert(sequence, sent);
        if let Some(before) = before {
            assert!(before.offset.is_none(), "a producer replaces an acknowledged append");
        }
    }

    /// Records that a real client has sent an append, for the first time or again.
    pub(crate) fn on_attempt(
        &mut self,
        identity: Identity,
        sequence: u64,
        record_count: u32,
        first_record: u64,
    ) {
        let sent = Sent {
            record_count,
            version: 0,
            offset: None,
            requested_at: self.tick(),
            token: 0,
            is_stale: false,
            first_record: Some(first_record),
        };
        let first = self.appends.entry(identity).or_default().entry(sequence).or_insert(sent);
        assert!(
            (first.first_record, first.record_count) == (sent.first_record, record_count),
            "a client reuses sequence {sequence} for other records"
        );
    }

    /// Checks and records the outcome that a real client reported for these records.
    pub(crate) fn on_outcome(
        &mut self,
        group: usize,
        producer: u64,
        records: Range<u64>,
        outcome: Outcome,
        committed: &[Committed],
    ) {
        if let Some(offset) = outcome.offset() {
            self.on_committed(group, offset, records.end - records.start, committed);
        }
        self.outcomes.entry(producer).or_default().add(records, outcome);
    }

    /// Checks and records that a client has learned of `count` committed records at `offset`.
    fn on_committed(&mut self, group: usize, offset: u64, count: u64, committed: &[Committed]) {
        let (end, replied_at) = (offset + count, self.tick());
        let committed_end = committed.last().map_or(0, |last| last.end_offset);
        assert!(end <= committed_end, "an append acknowledged at {offset} is not committed");
        self.linear[group].on_reply(offset, count, replied_at);
        self.known_ends[group] = self.known_ends[group].max(end);
    }

    /// The token for a producer's next append.
    pub(crate) fn token_of(&self, producer: u64) -> u64 {
        self.tokens.as_ref().map_or(0, |it| it.of(producer))
    }

    /// An append was refused as fenced.
    pub(crate) fn on_stale(&mut self, identity: Identity, sequence: u64) {
        let sent = self
            .appends
            .get_mut(&identity)
            .and_then(|it| it.get_mut(&sequence))
            .expect("it was sent");
        assert!(
            self.tokens.as_ref().is_some_and(|it| sent.token < it.newest()),
            "an append with the newest token is fenced"
        );
        sent.is_stale = true;
    }

    /// Checks and records an acknowledgement. Returns true if it is a duplicate.
    pub(crate) fn on_acked(
        &mut self,
        group: usize,
        identity: Identity,
        sequence: u64,
        offset: u64,
        committed: &[Committed],
    ) -> bool {
        let sent = self.appends.get_mut(&identity).and_then(|sent| sent.get_mut(&sequence));
        let sent = sent.expect("an append that was never sent is acknowledged");
        let (before, count) = (sent.offset.replace(offset), sent.record_count.into());
        self.on_committed(group, offset, count, committed);
        if let Some(before) = before {
            assert!(
                before == offset,
                "append {identity:?} {sequence} is acknowledged at both {before} and {offset}"
            );
        }
        before.is_some()
    }

    /// The lowest end offset that a linearizable read starting now may return.
    pub(crate) fn known_end(&self, group: usize) -> u64 {
        self.known_ends[group]
    }

    /// The lowest offset from which a linearizable read starting now may return records.
    pub(crate) fn known_start(&self, group: usize) -> u64 {
        self.known_starts[group]
    }

    /// Records an acknowledged trim.
    pub(crate) fn on_trimmed(&mut self, group: usize, start: u64) {
        self.known_starts[group] = self.known_starts[group].max(start);
    }

    /// Checks and records the end offset that any read returned.
    pub(crate) fn on_end_seen(&mut self, group: usize, end: u64, committed: &[Committed]) {
        let committed_end = committed.last().map_or(0, |last| last.end_offset);
        assert!(
            end <= committed_end,
            "a read returns end {end} beyond the committed end {committed_end}"
        );
        self.known_ends[group] = self.known_ends[group].max(end);
        if let Some(last) = end.checked_sub(1) {
            let replied_at = self.tick();
            self.linear[group].on_reply(last, 1, replied_at);
        }
    }

    /// Records the end offset that a linearizable read returned.
    pub(crate) fn on_end(&mut self, group: usize, end: u64, requested_at: u64) {
        let replied_at = self.tick();
        self.linear[group].on_end(end, requested_at, replied_at);
    }
}

/// Checks that the blocks read at offset `from` are contiguous and committed. Returns their end offset.
pub(crate) fn check_blocks(group: u32, from: u64, payload: &[u8], committed: &[Committed]) -> u64 {
    let mut next: Option<(u64, u64)> = None;
    let mut at = 0;
    while at < payload.len() {
        let block = Block::check(&payload[at..]).expect("a read returns an invalid block");
        let header = block.header();
        assert!(header.group.0 == group, "a read returns a block of another log");
        if let Some((index, offset)) = next {
            assert!(header.index.0 == index, "block indexes have a gap");
            assert!(header.first_offset.0 == offset, "block offsets have a gap");
        } else {
            assert!(
                header.first_offset.0 <= from,
                "the first block starts after the requested offset"
            );
        }
        let known = committed.get(header.index.0 as usize - 1);
        let is_valid = known.is_some_and(|known| known.sum == header.sum);
        assert!(is_valid, "a read returns uncommitted block {}", header.index);
        next = Some((header.index.0 + 1, header.next_offset().0));
        at += block.bytes().len();
    }
    let end = next.map_or(from, |(_, offset)| offset);
    assert!(at == 0 || end > from, "the blocks end before the requested offset");
    end
}

/// Verifies one replica's whole log against the history.
#[derive(Debug)]
pub(crate) struct Audit {
    group: usize,
    next_index: u64,
    next_offset: u64,
    /// The start offset that the replica reported.
    start: u64,
    /// Each producer's epoch and next sequence number at this point of the log.
    producers: BTreeMap<u64, (u32, u64)>,
    ends: BTreeMap<Identity, u64>,
    /// The highest fencing token so far.
    token: u64,
    /// For each append in the log: its offset, record count and request time.
    requests: Vec<(u64, u32, u64)>,
    /// By the producer id of each real client: the number and offset of its records in the log.
    submitted: BTreeMap<u64, Vec<(u64, u64)>>,
    /// A reusable buffer for the expected record.
    expected: Vec<u8>,
}

impl Audit {
    pub(crate) fn new(group: usize) -> Self {
        Self {
            group,
            next_index: 1,
            next_offset: 0,
            start: 0,
            producers: BTreeMap::new(),
            ends: BTreeMap::new(),
            token: 0,
            requests: Vec::new(),
            submitted: BTreeMap::new(),
            expected: Vec::new(),
        }
    }

    /// Offset of the first record that is neither read nor trimmed.
    pub(crate) fn next_offset(&self) -> u64 {
        self.next_offset.max(self.start)
    }

    /// Records a new start offset, which may leave the log empty.
    pub(crate) fn on_start(&mut self, start: u64, oracle: &Oracle, history: &History) {
        assert!(start > self.next_offset(), "a read above the start offset is answered as trimmed");
        self.start = start;
        if start == oracle.end_offset(self.group) {
            self.skip_to(start, oracle, history);
        }
    }

    /// Skips the trimmed records below `offset`, checking their appends from the oracle's record instead.
    fn skip_to(&mut self, offset: u64, oracle: &Oracle, history: &History) {
        for (first, append) in oracle.trim_history(self.group).between(self.next_offset, offset) {
            let identity = (append.producer, append.epoch);
            self.on_append(identity, append.sequence, append.record_count, *first, history);
        }
        self.next_offset = offset;
    }

    /// Checks the next blocks.
    pub(crate) fn on_blocks(&mut self, payload: &[u8], oracle: &Oracle, history: &History) {
        let committed = oracle.committed(self.group);
        let mut at = 0;
        let mut follower = None;
        while at < payload.len() {
            let block = Block::check(&payload[at..]).expect("a read returns an invalid block");
            at += block.bytes().len();
            let header = block.header();
            let is_next = follower.replace(header.index.next());
            assert!(is_next.is_none_or(|index| header.index == index), "block indexes have a gap");
            // No-op blocks have no offset to request, so they may be skipped between replies.
            assert!(header.index.0 >= self.next_index, "block indexes decrease");
            let begin = header.first_offset.0;
            if (self.next_offset + 1..=self.start).contains(&begin) {
                self.skip_to(begin, oracle, history);
            }
            assert!(header.first_offset.0 == self.next_offset, "record offsets have a gap");
            let sum = committed.get(header.index.0 as usize - 1).map(|known| known.sum);
            assert!(
                sum == Some(header.sum),
                "a replica's block {} differs from the committed one",
                header.index
            );
            let records = block.appends().filter(|_| header.kind == BlockKind::Records);
            for append in records {
                let identity = (append.header.producer.0, append.header.epoch.0);
                let sequence = append.header.sequence.0;
                let (count, offset) = (append.header.record_count, append.first_offset.0);
                let sent = self.on_append(identity, sequence, count, offset, history);
                self.check_records(&append, sent.version, sent.first_record);
                if let Some(offset) = sent.offset {
                    assert!(
                        offset == append.first_offset.0,
                        "append {identity:?} {sequence} is not at its acknowledged offset"
                    );
                }
            }
            self.next_index = header.index.0 + 1;
        }
    }

    /// Checks that an append was sent, is not fenced, and is next in its producer's sequence.
    fn on_append(
        &mut self,
        identity: Identity,
        sequence: u64,
        record_count: u32,
        offset: u64,
        history: &History,
    ) -> Sent {
        let sent = history.appends.get(&identity).and_then(|sent| sent.get(&sequence));
        let Some(sent) = sent else {
            panic!("stored append {identity:?} {sequence} was never sent")
        };
        assert!(sent.record_count == record_count, "an append's record count changed");
        assert!(sent.token >= self.token, "an append with a stale token is committed");
        assert!(!sent.is_stale, "an append that was refused as stale is stored");
        self.token = sent.token;
        let (epoch, next) = self.producers.entry(identity.0).or_insert((identity.1, 0));
        assert!(identity.1 >= *epoch, "fenced producer epoch {identity:?} has appended");
        if identity.1 > *epoch {
            (*epoch, *next) = (identity.1, 0);
        }
        assert!(
            sequence == *next,
            "producer {identity:?} has sequence {sequence} instead of {next}"
        );
        *next += u64::from(record_count);
        self.ends.insert(identity, *next);
        self.requests.push((offset, record_count, sent.requested_at));
        if let Some(first) = sent.first_record {
            let records = (first..).zip(offset..).take(record_count as usize);
            self.submitted.entry(identity.0).or_default().extend(records);
        }
        *sent
    }

    fn check_records(&mut self, append: &Append<'_>, version: u32, first_record: Option<u64>) {
        let AppendHeader { producer, epoch, sequence, record_count, .. } = append.header;
        let identity = (producer.0, epoch.0);
        assert!(append.first_offset.0 == self.next_offset, "record offsets have a gap");
        let found = records(append.payload, record_count).expect("the block is valid");
        for (skip, bytes) in (0..).zip(found) {
            let (sequence, expected) = (sequence.0 + skip, &mut self.expected);
            match first_record {
                Some(first) => {
                    put_submitted_record(expected, producer.0, first + skip, bytes.len())
                }
                None => put_record(expected, identity, version, sequence, bytes.len()),
            }
            assert!(
                bytes == self.expected,
                "record {identity:?} {sequence} differs from what was sent"
            );
            self.next_offset += 1;
        }
    }

    /// After the whole log is read, asserts that no acknowledged append is missing and that the history is
    /// linearizable.
    pub(crate) fn finish(&self, history: &History, group_of: impl Fn(u64) -> usize) {
        for (producer, outcomes) in &history.outcomes {
            if group_of(*producer) == self.group {
                outcomes.check(self.submitted.get(producer).map_or(&[], Vec::as_slice));
            }
        }
        let mut linear = history.linear[self.group].clone();
        for (offset, count, requested_at) in &self.requests {
            linear.on_request(*offset, u64::from(*count), *requested_at);
        }
        if let Err(contradiction) = linear.check(self.next_offset) {
            panic!("the history is not linearizable: {contradiction:?}");
        }
        for (identity, sent) in &history.appends {
            if group_of(identity.0) != self.group {
                continue;
            }
            let end = self.ends.get(identity).copied().unwrap_or(0);
            let acked = sent.iter().rev().find(|(_, sent)| sent.offset.is_some());
            if let Some((sequence, _)) = acked {
                assert!(*sequence < end, "acknowledged append {identity:?} {sequence} is lost");
            }
        }
    }
}

#[cfg(test)]
mod tests;
