//! Three model servers that give only the protocol's guarantees. One leads, and its uncommitted entries may
//! be truncated when another takes over.

use super::*;
use crate::limits::PRODUCER_WINDOW;

/// An append in a node's log.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Entry {
    term: u64,
    epoch: u32,
    sequence: u64,
    /// The tokens that its records carry.
    pub(super) tokens: Vec<u64>,
}

impl Entry {
    fn next(&self) -> u64 {
        self.sequence + self.tokens.len() as u64
    }
}

#[derive(Debug, PartialEq)]
enum Verdict {
    Accept,
    /// A retry of the entry at this index.
    Duplicate(usize),
    Refuse(Reason),
}

/// The server's deduplication rules. All evicted entries lie below the offset `forgotten`.
fn deduplicate(log: &[Entry], forgotten: u64, append: &Append) -> Verdict {
    let Some(epoch) = log.iter().map(|entry| entry.epoch).max() else {
        return match append.sequence {
            0 if append.offset_min < forgotten => Verdict::Refuse(Reason::Forgotten),
            0 => Verdict::Accept,
            _ => Verdict::Refuse(Reason::SequenceGap),
        };
    };
    if append.epoch < epoch {
        return Verdict::Refuse(Reason::Fenced);
    }
    let own = log.iter().enumerate().rev();
    let own: Vec<_> = own.filter(|(_, e)| e.epoch == append.epoch).take(PRODUCER_WINDOW).collect();
    let next = own.first().map_or(0, |(_, entry)| entry.next());
    if append.sequence > next {
        return Verdict::Refuse(Reason::SequenceGap);
    }
    if append.sequence == next {
        return Verdict::Accept;
    }
    match own.iter().find(|(_, entry)| entry.sequence == append.sequence) {
        Some((index, _)) => Verdict::Duplicate(*index),
        None => Verdict::Refuse(Reason::WindowPassed),
    }
}

/// An append that waits for its commit, with the request to answer.
#[derive(Clone, Debug)]
pub(super) struct Held {
    pub(super) connection: ConnectionId,
    request: u64,
    index: usize,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Node {
    pub(super) log: Vec<Entry>,
    pub(super) term: u64,
    /// Thinks that it leads in `term`.
    pub(super) leads: bool,
    /// The node that it considers the leader.
    pub(super) leader: u64,
    pub(super) held: Vec<Held>,
    /// The node sends nothing.
    pub(super) frozen: bool,
}

fn record_count(log: &[Entry]) -> u64 {
    log.iter().map(|entry| entry.tokens.len() as u64).sum()
}

impl World {
    fn node(&mut self, node: NodeId) -> &mut Node {
        &mut self.nodes[node.0 as usize - 1]
    }

    pub(super) fn on_request(&mut self, connection: ConnectionId, sent: Sent) {
        let Some(to) = self.links.get(&connection).copied() else {
            return;
        };
        match sent {
            Sent::Hello(_) => self.soon(200, Event::Welcome(connection, to)),
            Sent::Append(append, payload) => self.on_append(connection, to, &append, &payload),
            Sent::Fetch(fetch) => {
                let node = self.node(to);
                let outcome =
                    if node.leads { FetchOutcome::BeyondEnd } else { FetchOutcome::NotLeader };
                let reply = FetchReply {
                    request: fetch.request,
                    term: node.term,
                    leader: node.leader,
                    outcome: outcome.code(),
                    ..FetchReply::default()
                };
                if !node.frozen {
                    self.soon(400, Event::FetchReply(connection, reply));
                }
            }
            other => panic!("unexpected: {other:?}"),
        }
    }

    fn on_append(&mut self, connection: ConnectionId, to: NodeId, append: &Append, payload: &[u8]) {
        let request = append.request;
        let forgotten = self.forgotten;
        let refuse = self.chance(self.faults.refuse);
        let temporary =
            [Reason::Overloaded, Reason::Transferring, Reason::Stopping, Reason::DiskFull];
        let temporary = temporary[self.random.next() as usize % 4];
        let node = self.node(to);
        if !node.leads {
            return self.refuse(connection, to, request, Reason::NotLeader);
        }
        if refuse {
            return self.refuse(connection, to, request, temporary);
        }
        let from = forgotten.min(node.log.len());
        let forgotten = record_count(&node.log[..from]);
        let index = match deduplicate(&node.log[from..], forgotten, append) {
            Verdict::Refuse(reason) => return self.refuse(connection, to, request, reason),
            Verdict::Duplicate(index) => from + index,
            Verdict::Accept => {
                node.log.push(Entry {
                    term: node.term,
                    epoch: append.epoch,
                    sequence: append.sequence,
                    tokens: tokens(payload, append.record_count),
                });
                node.log.len() - 1
            }
        };
        let held = Held { connection, request, index };
        node.held.push(held);
        self.answer_held();
    }

    fn refuse(&mut self, connection: ConnectionId, from: NodeId, request: u64, reason: Reason) {
        // A partitioned node may report an inflated term.
        let inflated = reason == Reason::NotLeader && self.chance(self.faults.refuse / 4);
        let committed = self.committed;
        let node = self.node(from);
        let reply = AppendReply {
            request,
            offset: match reason {
                Reason::Forgotten => record_count(&node.log[..committed.min(node.log.len())]),
                _ => 0,
            },
            term: node.term + 50 * u64::from(inflated),
            leader: node.leader,
            retry_after_us: 300,
            outcome: code::Outcome::NotCommitted.code(),
            reason: reason.code(),
            ..AppendReply::default()
        };
        self.reply(connection, from, reply);
    }

    fn reply(&mut self, connection: ConnectionId, from: NodeId, reply: AppendReply) {
        if self.node(from).frozen || self.chance(self.faults.lose_reply) {
            return;
        }
        if self.chance(self.faults.double_reply) {
            self.soon(3_000, Event::AppendReply(connection, reply));
        }
        self.soon(800, Event::AppendReply(connection, reply));
    }

    /// Only the leader of the highest term commits; it answers what is committed.
    fn answer_held(&mut self) {
        let leader = self.leader();
        let (committed, node) = (self.committed, self.node(leader));
        let (done, held) = node.held.drain(..).partition(|held| held.index < committed);
        node.held = held;
        let done: Vec<Held> = done;
        for held in done {
            let log = &self.node(leader).log;
            let offset = record_count(&log[..held.index]);
            let reply = AppendReply {
                request: held.request,
                offset,
                term: log[held.index].term,
                outcome: code::Outcome::Committed.code(),
                durability: Durability::Quorum.code(),
                ..AppendReply::default()
            };
            self.reply(held.connection, leader, reply);
        }
    }

    pub(super) fn leader(&self) -> NodeId {
        let leads = |node: &&NodeId| self.nodes[node.0 as usize - 1].leads;
        let leading = [A, B, C];
        let leading = leading.iter().filter(leads);
        *leading
            .max_by_key(|node| self.nodes[node.0 as usize - 1].term)
            .expect("the newest leader is never deposed without a successor")
    }

    pub(super) fn commit(&mut self) {
        let leader = self.leader();
        let log = self.node(leader).log.clone();
        // A leader commits only through an entry of its own term (Raft paper, section 5.4.2).
        let term = self.node(leader).term;
        let open = log.len() - self.committed;
        if open > 0 {
            let through = self.committed + 1 + self.random.next() as usize % open;
            if log[through - 1].term == term {
                self.committed = through;
            }
        }
        for node in &mut self.nodes {
            if !node.leads && !node.frozen {
                node.log.truncate(self.committed);
                let have = node.log.len();
                node.log.extend_from_slice(&log[have..self.committed]);
            }
        }
        self.answer_held();
    }

    /// Another node takes over, with any part of what the leader had not committed.
    fn elect(&mut self) {
        let old = self.leader();
        let log = self.node(old).log.clone();
        let term = self.node(old).term + 1;
        let kept = self.committed + self.random.next() as usize % (log.len() - self.committed + 1);
        let new = NodeId(1 + (old.0 + self.random.next() % 2) % 3);
        assert_ne!(new, old);
        self.notice(new);
        let frozen = self.chance(300);
        let unaware = self.chance(500);
        *self.node(new) = Node {
            log: log[..kept].to_vec(),
            term,
            leads: true,
            leader: new.0,
            held: Vec::new(),
            frozen: false,
        };
        let third = NodeId(6 - old.0 - new.0);
        if self.chance(700) && !self.node(third).leads {
            let third = self.node(third);
            (third.term, third.leader) = (term, new.0);
        }
        self.node(old).frozen = frozen;
        if !frozen && !unaware {
            self.notice(old);
        }
    }

    /// A deposed leader steps down, and its waiting appends end as unknown.
    pub(super) fn notice(&mut self, node: NodeId) {
        let newest = self.leader();
        let (term, leader) = (self.node(newest).term, newest.0);
        if newest == node {
            return;
        }
        let told = self.node(node);
        told.frozen = false;
        let held = std::mem::take(&mut told.held);
        (told.leads, told.term, told.leader) = (false, term, leader);
        let log = self.node(newest).log.clone();
        let committed = self.committed;
        self.node(node).log = log[..committed].to_vec();
        for held in held {
            let reply = AppendReply {
                request: held.request,
                term,
                leader,
                outcome: code::Outcome::Unknown.code(),
                ..AppendReply::default()
            };
            self.reply(held.connection, node, reply);
        }
    }

    pub(super) fn start_outage(&mut self) {
        match self.random.next() % 8 {
            0 | 1 => self.elect(),
            2 | 3 => [A, B, C].into_iter().for_each(|node| self.notice(node)),
            4 => {
                let count = self.links.len().max(1);
                let which = self.random.next() as usize % count;
                if let Some(connection) = self.links.keys().nth(which).copied() {
                    self.break_link(connection);
                }
            }
            5 => {
                // Evict the producer, as appends from many others would. This happens only once all its
                // entries are committed.
                let leader = self.leader();
                if self.node(leader).log.len() == self.committed {
                    self.forgotten = self.committed;
                }
            }
            6 => {
                let span = self.micros(120_000);
                self.unreachable_until = self.now.after(span);
                let links: Vec<_> = self.links.keys().copied().collect();
                links.into_iter().for_each(|link| self.break_link(link));
            }
            _ => {}
        }
    }

    fn break_link(&mut self, connection: ConnectionId) {
        self.unlink(connection);
        // The client sees the break after a delay.
        self.soon(1_000, Event::Break(connection));
    }
}

fn tokens(mut payload: &[u8], record_count: u32) -> Vec<u64> {
    let mut tokens = Vec::new();
    while let Some((size, rest)) = payload.split_first_chunk::<4>() {
        assert_eq!(u32::from_le_bytes(*size), 8);
        let (token, rest) = rest.split_first_chunk::<8>().expect("a whole record");
        tokens.push(u64::from_le_bytes(*token));
        payload = rest;
    }
    assert_eq!(tokens.len(), record_count as usize);
    tokens
}
