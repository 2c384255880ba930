//! Kafka's requests, and the TCP connections that carry them.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::{BufMut, Bytes};
use ringwood_core::client::relay::{Presence, RefusedReuse, ReplyOrder};
use ringwood_core::client::{AppendError, Message, Records, RecordsBuilder};
use ringwood_core::id::Nanos;
use ringwood_core::log::block::batch::{self, TRANSACTIONAL};

/// A record's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Value {
    pub(super) producer: u8,
    pub(super) number: u32,
    /// Tells apart the copies that a producer without idempotence sends. It is 0 for other producers.
    pub(super) attempt: u32,
}

impl Value {
    /// Long enough to fill the journal, so that restarts begin at checkpoints.
    const SIZE: usize = 57;

    fn encode(self) -> Vec<u8> {
        let mut bytes = vec![self.producer];
        bytes.put_u32(self.number);
        bytes.put_u32(self.attempt);
        bytes.resize(Self::SIZE, 0);
        bytes
    }

    /// `None` for a transaction's marker.
    pub(super) fn of(message: &Message) -> Option<Self> {
        let bytes = message.value.as_ref().filter(|bytes| bytes.len() == Self::SIZE)?;
        let field = |at: usize| u32::from_be_bytes(*bytes[at..].first_chunk().unwrap());
        Some(Self { producer: bytes[0], number: field(1), attempt: field(5) })
    }
}

/// A Produce request with one batch.
#[derive(Clone, Debug)]
pub(super) struct Produce {
    pub(super) values: Vec<Value>,
    pub(super) timestamp: i64,
    /// `None` without idempotence. Otherwise the batch is transactional.
    pub(super) epoch: Option<u32>,
    pub(super) sequence: u64,
    pub(super) sent_at: Nanos,
}

impl Produce {
    pub(super) fn sequences(&self) -> Range<u64> {
        self.sequence..self.sequence + self.values.len() as u64
    }

    pub(super) fn records(&self) -> Records {
        let count = self.values.len() as u32;
        let attributes = if self.epoch.is_some() { TRANSACTIONAL } else { 0 };
        let mut bytes = vec![0; batch::ATTRIBUTES_AT];
        bytes.put_u16(attributes);
        bytes.put_u32(count - 1);
        bytes.put_i64(self.timestamp);
        bytes.put_i64(self.timestamp);
        bytes.put_i64(self.epoch.map_or(-1, |_| self.values[0].producer.into()));
        bytes.put_u16(self.epoch.unwrap_or(0) as u16);
        bytes.put_u32(self.sequence as u32);
        bytes.put_u32(count);
        for (position, value) in (0_u8..).zip(&self.values) {
            // Zigzag varints: the length, attributes, time, offset, a null key and the value's length.
            let size = Value::SIZE as u8;
            bytes.extend([2 * (size + 6), 0, 0, 2 * position, 1, 2 * size]);
            bytes.extend(value.encode());
            bytes.put_u8(0);
        }
        batch::seal(0, &mut bytes);
        let batch = batch::Batch::parse(Bytes::from(bytes)).expect("a valid header");
        let mut builder = RecordsBuilder::new();
        builder.push_batch(batch.to_payload(attributes, self.timestamp), count);
        builder.finish()
    }
}

/// What a producer is told about a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reply {
    Stored,
    Retry,
    /// The transaction must abort, and its producer needs a new epoch.
    Refused,
}

/// A request that a listener has read.
pub(super) struct Accepted {
    pub(super) request: Produce,
    pub(super) token: u64,
    pub(super) result: Option<Result<u64, AppendError>>,
}

pub(super) struct Connection {
    pub(super) node: usize,
    /// The requests that the listener has not read. The producer's kernel delivers them also after a close.
    pub(super) unread: VecDeque<Produce>,
    /// After a loss, nothing is delivered before the next retransmission.
    pub(super) stalled_until: Nanos,
    pub(super) is_closed_by_producer: bool,
    /// The listener has seen the end of the stream, or a reset.
    pub(super) is_closed: bool,
    pub(super) presence: Presence,
    pub(super) accepted: VecDeque<Accepted>,
    pub(super) order: ReplyOrder,
    /// With the producer's epoch.
    pub(super) refused_reuse: Option<(u32, RefusedReuse)>,
    pub(super) replies: VecDeque<Reply>,
}

impl Connection {
    pub(super) fn new(node: usize, now: Nanos) -> Self {
        Self {
            node,
            unread: VecDeque::new(),
            stalled_until: now,
            is_closed_by_producer: false,
            is_closed: false,
            presence: Presence::new(now),
            accepted: VecDeque::new(),
            order: ReplyOrder::default(),
            refused_reuse: None,
            replies: VecDeque::new(),
        }
    }
}
