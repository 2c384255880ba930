//! Answers an append whose sequence is already stored.
//!
//! As in Kafka, the sequence identifies a batch: a retry can have other bytes, because it is stamped, compressed or
//! encrypted again. There is one exception, because librdkafka uses a sequence again after an abort.
//!
//! | the stored batch                     | the answer                                  |
//! | ------------------------------------ | ------------------------------------------- |
//! | belongs to a transaction that ended  | refused: no batch joins a later transaction |
//! | any other                            | its offset                                  |
//!
//! After the refusal, the listener may send the batch again as one that [reuses](Conditions::reuses) the sequence.
//!
//! All of this is in the producer table, so it outlasts restarts, elections and snapshots.

use super::Requests;
use super::append::AppendRefusal;
use super::conditions::Confirmed;
use super::retries::Ack;
use crate::bugs::{self, Bug};
use crate::frame::client::AppendReply;
use crate::frame::code::{Durability, Outcome};
use crate::frame::extension::append::{Conditions, Reason};
use crate::log::block::AppendHeader;
use crate::shard::common::Slot;

impl Requests<'_> {
    /// Answers a Kafka batch. `ack` has the index and the offset of the stored batch.
    pub(super) fn on_repeated_sequence(
        &mut self,
        slot: Slot,
        header: &AppendHeader,
        conditions: &Conditions,
        ack: Ack,
    ) -> Result<(), AppendRefusal> {
        let group = &self.replicas.groups[slot];
        let has_same_bytes = group.producers().has_same_payload(header);
        if has_same_bytes && !conditions.is_transactional
            || bugs::is_on(Bug::ReusedSequenceAcknowledged)
        {
            return self.on_retry(slot, ack);
        }
        let open = group.producers().state().transactions.of(header.producer.0);
        let has_ended = match open {
            Some(open) => ack.offset.0 < open.first_offset,
            None => conditions.is_transactional,
        };
        let reply = if has_ended {
            let reason = self.transaction_conflict(slot, header, conditions);
            Confirmed::Refusal(reason.unwrap_or(Reason::SequenceConflict))
        } else if has_same_bytes {
            Confirmed::Retry
        } else if ack.index <= group.raft().commit() {
            Confirmed::OtherBytes
        } else {
            // The listener can read only a committed batch's timestamp.
            return Err(AppendRefusal::uncommitted());
        };
        // A deposed leader does not know that the producer has begun another transaction.
        self.reply_if_leader(slot, ack, reply);
        Ok(())
    }

    /// A retry gets the original offset, once that is committed.
    pub(super) fn on_retry(&mut self, slot: Slot, ack: Ack) -> Result<(), AppendRefusal> {
        let raft = self.replicas.groups[slot].raft();
        if ack.index <= raft.commit() {
            self.reply_committed(ack, raft.term());
        } else if !self.requests.logs[slot].retried.push(ack) {
            return Err(AppendRefusal::overloaded());
        }
        Ok(())
    }

    /// The reason tells the listener that the stored batch may have another timestamp than this attempt.
    pub(super) fn reply_other_bytes(&mut self, slot: Slot, ack: Ack) {
        let raft = self.replicas.groups[slot].raft();
        assert!(ack.index <= raft.commit(), "the stored batch is committed");
        let reply = AppendReply {
            request: ack.request.0,
            offset: ack.offset.0,
            term: raft.term().0,
            leader: self.cx.config.me.0,
            outcome: Outcome::Committed.code(),
            reason: Reason::OtherBytes.code(),
            durability: Durability::Quorum.code(),
            retry_after_us: 0,
        };
        self.cx.reply(ack.connection, &reply);
    }
}
