//! Requests to the test cluster.

use bytes::BytesMut;
use ringwood_core::frame::client::{Append, AppendReply, Fetch, FetchReply, TrimRequest};
use ringwood_core::frame::code::{FetchOutcome, Outcome, ReadMode};
use ringwood_core::frame::header::ClusterTag;
use ringwood_core::frame::message::{Body, Message};
use ringwood_core::frame::sum::crc32c;
use ringwood_core::frame::v2::Received;
use ringwood_core::frame::writer::{FrameWriter, PayloadClaim, padding};
use ringwood_core::id::GroupId;
use ringwood_core::log::block::{blocks, write_record};

use super::{CLIENT, CLUSTER, Cluster, assemble};

/// The record that `fill` stores at an offset. Twenty make a segment.
fn record(offset: u64) -> Vec<u8> {
    offset.to_le_bytes().repeat(500)
}

impl Cluster {
    pub(crate) fn send<B: Body>(&mut self, node: usize, body: &B, payload: &[u8]) {
        let claim = PayloadClaim {
            size: payload.len() as u32,
            sum: crc32c(payload),
        };
        let mut out = BytesMut::new();
        FrameWriter::new(ClusterTag::of(CLUSTER)).write_with_payload(body, claim, &mut out);
        out.extend_from_slice(payload);
        out.extend_from_slice(padding(payload.len()));
        self.nodes[node].inbox.push((CLIENT, out.freeze()));
    }

    fn reply<T>(&mut self, take: impl Fn(Message<'_>, &[u8]) -> Option<T>) -> T {
        let mut found = None;
        self.until("a reply", |it| {
            found = it
                .replies
                .drain(..)
                .find_map(|bytes| match assemble(bytes).next_any() {
                    Ok(Some(Received::V1(frame))) => take(
                        frame.message().expect("a valid body"),
                        &frame.payload().contiguous(),
                    ),
                    _ => None,
                });
            found.is_some()
        });
        found.expect("it has arrived")
    }

    pub(crate) fn send_append(
        &mut self,
        node: usize,
        group: GroupId,
        (producer, sequence): (u64, u64),
        value: &[u8],
    ) {
        self.last_request += 1;
        let mut payload = Vec::new();
        write_record(&mut payload, value);
        let append = Append {
            request: self.last_request,
            producer,
            sequence,
            offset_min: 0,
            group: group.0,
            record_count: 1,
            epoch: 1,
        };
        self.send(node, &append, &payload);
    }

    /// The reply to the last append.
    pub(crate) fn append_reply(&mut self) -> AppendReply {
        let request = self.last_request;
        self.reply(|message, _| match message {
            Message::AppendReply(body) if body.request == request => AppendReply::owned(body).ok(),
            _ => None,
        })
    }

    /// Retries an append for some turns. The error is the last reason, or 0 if it got no refusal.
    pub(crate) fn try_append(
        &mut self,
        group: GroupId,
        offset: u64,
        value: &[u8],
        turn_count: usize,
    ) -> Result<(), u8> {
        let mut reason = 0;
        for turn in 0..turn_count {
            if turn % 20 == 0 {
                let leader = self.leader(group);
                self.replies.clear();
                self.send_append(leader, group, (1, offset), value);
            }
            self.run(1);
            for bytes in std::mem::take(&mut self.replies) {
                if let Ok(Some(Received::V1(frame))) = assemble(bytes).next_any()
                    && let Ok(Message::AppendReply(reply)) = frame.message()
                    && reply.request == self.last_request
                {
                    if reply.outcome == Outcome::Committed.code() {
                        assert_eq!(reply.offset, offset);
                        return Ok(());
                    }
                    reason = reply.reason;
                }
            }
        }
        Err(reason)
    }

    /// Appends the records of these offsets, with retries.
    pub(crate) fn fill(&mut self, group: GroupId, offsets: std::ops::Range<u64>) {
        for offset in offsets {
            self.until("a commit", |it| {
                let leader = it.leader(group);
                it.send_append(leader, group, (1, offset), &record(offset));
                let reply = it.append_reply();
                (reply.outcome, reply.offset) == (Outcome::Committed.code(), offset)
            });
        }
    }

    pub(crate) fn send_fetch(&mut self, node: usize, group: GroupId, from: u64, wait_us: u32) {
        self.last_request += 1;
        let fetch = Fetch {
            request: self.last_request,
            from,
            group: group.0,
            size_max: 1 << 20,
            wait_us,
            mode: ReadMode::AnyReplica.code(),
        };
        self.send(node, &fetch, &[]);
    }

    /// The reply to the last fetch, and its blocks.
    pub(crate) fn fetch_reply(&mut self) -> (FetchReply, Vec<u8>) {
        let request = self.last_request;
        self.reply(|message, payload| match message {
            Message::FetchReply(body) if body.request == request => {
                Some((FetchReply::owned(body).ok()?, payload.to_vec()))
            }
            _ => None,
        })
    }

    /// Waits until a node has served the records that `fill` wrote.
    pub(crate) fn assert_holds(
        &mut self,
        node: usize,
        group: GroupId,
        mut offsets: std::ops::Range<u64>,
    ) {
        self.until("the records", |it| {
            it.send_fetch(node, group, offsets.start, 0);
            for (offset, value) in blocks(&it.fetch_reply().1)
                .flat_map(|block| block.expect("a valid block").records())
            {
                assert!(
                    offset.0 <= offsets.start && value == record(offset.0),
                    "record {offset} is wrong"
                );
                offsets.start = offset.0 + 1;
            }
            offsets.is_empty()
        });
    }

    pub(crate) fn trim(&mut self, group: GroupId, before: u64) {
        self.until("the trim", |it| {
            let leader = it.leader(group);
            it.send(
                leader,
                &TrimRequest {
                    request: 0,
                    before,
                    group: group.0,
                },
                &[],
            );
            it.send_fetch(leader, group, before - 1, 0);
            it.fetch_reply().0.outcome == FetchOutcome::Trimmed.code()
        });
    }
}
