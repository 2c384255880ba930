//! A client that performs operations on demand and records their results.
//!
//! A caller with a home node stays there and accepts the first reply as final. Without one, it follows leader
//! hints and retries until the operation succeeds.

use std::collections::BTreeMap;
use std::fmt;

use super::model::{Connection, Context};
use crate::frame::client::{
    Append, ArchivedAppendReply, ArchivedFetchReply, ArchivedTransferReply, Fetch, Transfer,
};
use crate::frame::code::{FetchOutcome, NotCommittedReason, Outcome, ReadMode, TransferOutcome};
use crate::frame::extension::append::Reason;
use crate::frame::sum::crc32c;
use crate::id::{GroupId, Nanos, NodeId};
use crate::log::block::{Block, write_record};
use crate::sim::check::history::check_blocks;
use crate::sim::world::network::Party;
use crate::sim::world::node::{node_id, party_of};

/// Each append uses a new producer, with this epoch and sequence number 0.
const EPOCH: u32 = 1;

/// Pause before retrying a refused operation.
const PAUSE: Nanos = Nanos::from_millis(2);

/// An operation for a caller to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    /// Appends one text record.
    Append(String),
    /// Reads the whole log.
    Read(ReadMode),
    /// Transfers leadership to a node.
    Transfer(Party),
}

/// The result of an operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    Committed {
        offset: u64,
    },
    NotCommitted {
        reason: NotCommittedReason,
        leader: Option<Party>,
    },
    /// The log has committed a higher fencing token.
    Fenced,
    /// The append may be in the log or not.
    Unknown,
    /// The records, in order.
    Read(Vec<String>),
    ReadRefused(FetchOutcome),
    Transfer(TransferOutcome),
    /// The connection closed before a read or transfer was answered.
    Lost,
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Committed { offset } => write!(f, "committed at {offset}"),
            Self::NotCommitted { reason, leader } => {
                write!(f, "not committed, {}", spaced(reason.word()))?;
                leader.map_or(Ok(()), |leader| write!(f, ", {} leads", leader + 1))
            }
            Self::Fenced => write!(f, "fenced"),
            Self::Unknown => write!(f, "unknown"),
            Self::Read(texts) if texts.is_empty() => write!(f, "nothing"),
            Self::Read(texts) => write!(f, "{}", texts.join(" ")),
            Self::ReadRefused(outcome) => write!(f, "refused, {}", spaced(outcome.word())),
            Self::Transfer(outcome) => write!(f, "{outcome}"),
            Self::Lost => write!(f, "no answer, the connection ended"),
        }
    }
}

fn spaced(word: &str) -> String {
    word.replace('_', " ")
}

#[derive(Debug)]
struct Pending {
    operation: Operation,
    /// The request id on the current connection; `None` if it still has to be sent.
    request: Option<u64>,
    sent_at: Nanos,
    token: u64,
    /// The known committed end offset when the operation was first sent.
    known_end: Option<u64>,
    /// The records read so far. A read may need several replies.
    texts: Vec<String>,
}

#[derive(Debug)]
pub(crate) struct Caller {
    group: GroupId,
    home: Option<Party>,
    /// The producer id of every appended text.
    producers: BTreeMap<String, u64>,
    next_producer: u64,
    /// The fencing token of the appends that are submitted from now on; 0 for none.
    pub(crate) token: u64,
    pending: Vec<Pending>,
    /// Completed operations, in order of completion.
    results: Vec<(Operation, Answer)>,
    send_at: Nanos,
}

impl Caller {
    /// Creates a caller that allocates producer ids from `first_producer` upwards.
    pub(crate) fn new(group: GroupId, home: Option<Party>, first_producer: u64) -> Self {
        Self {
            group,
            home,
            producers: BTreeMap::new(),
            next_producer: first_producer,
            token: 0,
            pending: Vec::new(),
            results: Vec::new(),
            send_at: Nanos(0),
        }
    }

    /// The node that the caller is bound to, if any.
    pub(crate) fn home(&self) -> Option<Party> {
        self.home
    }

    /// Binds or unbinds the caller. Call `Connection::redirect` to move its connection.
    pub(crate) fn set_home(&mut self, home: Option<Party>) {
        self.home = home;
    }

    /// Queues an operation. Appending the same text again is a retry, with the same producer and sequence
    /// number.
    pub(crate) fn submit(&mut self, operation: Operation) {
        self.pending.push(Pending {
            operation,
            request: None,
            sent_at: Nanos(0),
            token: self.token,
            known_end: None,
            texts: Vec::new(),
        });
    }

    /// Takes the operations completed since the last call.
    pub(crate) fn take_results(&mut self) -> Vec<(Operation, Answer)> {
        std::mem::take(&mut self.results)
    }

    /// The operations that have no result yet.
    pub(crate) fn pending(&self) -> impl Iterator<Item = &Operation> {
        self.pending.iter().map(|pending| &pending.operation)
    }

    pub(crate) fn on_disconnect(&mut self, now: Nanos) {
        self.send_at = now;
        if self.home.is_none() {
            self.pending.iter_mut().for_each(|at| at.request = None);
            return;
        }
        let was_sent = |pending: &mut Pending| pending.request.is_some();
        for pending in self.pending.extract_if(.., was_sent) {
            let answer = match &pending.operation {
                Operation::Append(_) => Answer::Unknown,
                Operation::Read(_) | Operation::Transfer(_) => Answer::Lost,
            };
            self.results.push((pending.operation, answer));
        }
    }

    pub(crate) fn on_time(
        &mut self,
        connection: &mut Connection,
        context: &mut Context<'_>,
    ) -> Nanos {
        let (now, timeout) = (context.now, context.swarm.client_patience);
        let is_free = self.home.is_none();
        let is_overdue = |pending: &Pending| {
            is_free && pending.request.is_some() && pending.sent_at.after(timeout) <= now
        };
        if self.pending.iter().any(is_overdue) {
            connection.redirect(0);
            return now.after(timeout);
        }
        if self.send_at <= now {
            self.send_all(connection, context);
        }
        let is_waiting = self.pending.iter().any(|at| at.request.is_none());
        let sent = self.pending.iter().filter(|at| at.request.is_some());
        let overdue_at = sent.map(|at| at.sent_at.after(timeout)).min();
        let overdue_at = overdue_at.filter(|_| is_free);
        let wake_at = is_waiting.then_some(self.send_at);
        let wake_at = wake_at.into_iter().chain(overdue_at).min();
        wake_at.unwrap_or(now.after(timeout)).max(now.after(Nanos(1)))
    }

    fn send_all(&mut self, connection: &mut Connection, context: &mut Context<'_>) {
        let group = self.group.0;
        for pending in self.pending.iter_mut().filter(|at| at.request.is_none()) {
            pending.sent_at = context.now;
            let known_end = context.history.known_end(0);
            pending.known_end.get_or_insert(known_end);
            let request = match &pending.operation {
                Operation::Append(text) => {
                    let mut payload = Vec::new();
                    write_record(&mut payload, text.as_bytes());
                    let next = self.next_producer;
                    let producer = *self.producers.entry(text.clone()).or_insert(next);
                    if producer == next {
                        self.next_producer += 1;
                        context.history.on_append((producer, EPOCH), 0, 1, 0);
                    }
                    let body = |request| Append {
                        request,
                        producer,
                        sequence: 0,
                        offset_min: 0,
                        group,
                        record_count: 1,
                        epoch: EPOCH,
                    };
                    connection.send_append(body, pending.token, crc32c(&payload), &payload)
                }
                Operation::Read(mode) => {
                    let (mode, from) = (mode.code(), pending.texts.len() as u64);
                    connection.send_request(|request| Fetch {
                        request,
                        from,
                        group,
                        size_max: 1 << 20,
                        wait_us: 0,
                        mode,
                    })
                }
                Operation::Transfer(to) => {
                    let to = node_id(*to).0;
                    connection.send_request(|request| Transfer { request, to, group })
                }
            };
            pending.request = Some(request);
        }
    }

    /// Finds the pending operation for a request id. A duplicated reply has none.
    fn find(&self, request: u64) -> Option<usize> {
        self.pending.iter().position(|pending| pending.request == Some(request))
    }

    fn end(&mut self, at: usize, answer: Answer) {
        let operation = self.pending.remove(at).operation;
        self.results.push((operation, answer));
    }

    /// Handles a refusal: it is final for a bound caller, and others retry at the hinted leader.
    fn refuse(
        &mut self,
        at: usize,
        answer: Answer,
        leader: u64,
        connection: &mut Connection,
        context: &Context<'_>,
    ) {
        if self.home.is_some() {
            return self.end(at, answer);
        }
        self.pending[at].request = None;
        self.send_at = context.now.after(PAUSE);
        connection.redirect(leader);
    }

    pub(crate) fn on_append_reply(
        &mut self,
        reply: &ArchivedAppendReply,
        connection: &mut Connection,
        context: &mut Context<'_>,
    ) {
        let Some(at) = self.find(reply.request.to_native()) else {
            return;
        };
        let hint = reply.leader.to_native();
        match Outcome::from_code(reply.outcome).expect("a known outcome") {
            Outcome::Committed => {
                let Operation::Append(text) = &self.pending[at].operation else {
                    panic!("an append reply answers another kind of request");
                };
                let (identity, offset) = ((self.producers[text], EPOCH), reply.offset.to_native());
                let committed = context.oracle.committed(0);
                let history = &mut *context.history;
                history.on_acked(0, identity, 0, offset, committed);
                context.marks.acked += 1;
                self.end(at, Answer::Committed { offset });
            }
            Outcome::Unknown => {
                context.marks.unknown += 1;
                self.refuse(at, Answer::Unknown, hint, connection, context);
            }
            // No node would accept a retry.
            Outcome::NotCommitted if reply.reason == Reason::StaleToken.code() => {
                self.end(at, Answer::Fenced);
            }
            Outcome::NotCommitted => {
                context.marks.refused += 1;
                let reason = NotCommittedReason::from_code(reply.reason);
                let answer = Answer::NotCommitted {
                    reason: reason.expect("a known reason"),
                    leader: (hint != 0).then(|| party_of(NodeId(hint))),
                };
                self.refuse(at, answer, hint, connection, context);
            }
        }
    }

    pub(crate) fn on_fetch_reply(
        &mut self,
        reply: &ArchivedFetchReply,
        payload: &[u8],
        connection: &mut Connection,
        context: &mut Context<'_>,
    ) {
        let Some(at) = self.find(reply.request.to_native()) else {
            return;
        };
        let outcome = FetchOutcome::from_code(reply.outcome).expect("a known outcome");
        if outcome != FetchOutcome::Ok {
            let hint = reply.leader.to_native();
            return self.refuse(at, Answer::ReadRefused(outcome), hint, connection, context);
        }
        let end = reply.end_offset.to_native();
        let committed = context.oracle.committed(0);
        let pending = &mut self.pending[at];
        let from = pending.texts.len() as u64;
        check_blocks(self.group.0, from, payload, committed);
        context.history.on_end_seen(0, end, committed);
        let known_end = pending.known_end.expect("it was sent");
        assert!(
            pending.operation != Operation::Read(ReadMode::Linearizable) || end >= known_end,
            "a linearizable read returns end {end} after {known_end} was known"
        );
        pending.texts.extend(texts(payload, from));
        if (pending.texts.len() as u64) < end {
            assert!(!payload.is_empty(), "a read below the end returns no blocks");
            pending.request = None;
            return;
        }
        context.marks.reads += 1;
        let texts = std::mem::take(&mut pending.texts);
        self.end(at, Answer::Read(texts));
    }

    pub(crate) fn on_transfer_reply(
        &mut self,
        reply: &ArchivedTransferReply,
        connection: &mut Connection,
        context: &mut Context<'_>,
    ) {
        let Some(at) = self.find(reply.request.to_native()) else {
            return;
        };
        let outcome = TransferOutcome::from_code(reply.outcome).expect("a known outcome");
        if outcome == TransferOutcome::NotLeader {
            let hint = reply.leader.to_native();
            return self.refuse(at, Answer::Transfer(outcome), hint, connection, context);
        }
        self.end(at, Answer::Transfer(outcome));
    }
}

/// The records in `payload` from offset `from` on, as text.
fn texts(payload: &[u8], from: u64) -> Vec<String> {
    let mut texts = Vec::new();
    let mut at = 0;
    while at < payload.len() {
        let block = Block::check(&payload[at..]).expect("checked before");
        at += block.bytes().len();
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).expect("scripts append text");
        let records = block.records().filter(|(offset, _)| offset.0 >= from);
        texts.extend(records.map(|(_, bytes)| text(bytes)));
    }
    texts
}
