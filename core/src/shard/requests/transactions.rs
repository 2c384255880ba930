//! Begins and ends transactions, and admits the appends that belong to them.

use super::Requests;
use super::append::AppendRefusal;
use super::retries::Ack;
use crate::frame::code::NotCommittedReason;
use crate::frame::extension::append::{Conditions, Operation, Reason};
use crate::id::Index;
use crate::limits::LOG_TRANSACTION_COUNT_MAX;
use crate::log::block::{AppendHeader, BlockKind};
use crate::log::transactions::{Marker, OpenTransaction, Step, Ticket};
use crate::shard::common::Slot;

impl Requests<'_> {
    /// Handles a step. It always commits a block, so its answer is current. A repeat has the same
    /// ticket, and finds nothing left to do.
    pub(super) fn transact(
        &mut self,
        slot: Slot,
        header: &AppendHeader,
        conditions: &Conditions,
        ack: Ack,
    ) -> Result<(), AppendRefusal> {
        self.replicas().close_block();
        let group = &self.replicas.groups[slot];
        let (state, end) = (&group.producers().state().transactions, group.tail().next_offset());
        let (operation, epoch) = (conditions.operation, header.epoch.0);
        let mut open = state.of(header.producer.0);
        let mut ticket = Ticket { token: conditions.token, counter: header.sequence.0 };
        if operation == Operation::ForceAbort {
            open = open.filter(|it| (it.epoch, it.first_offset) == (epoch, header.sequence.0));
            ticket = state.ticket;
        } else if ticket.counter == 0 {
            return Err(AppendRefusal::of(NotCommittedReason::Malformed));
        } else if ticket < state.ticket {
            return Err(AppendRefusal::extended(Reason::StaleTicket, state.ticket.token));
        }
        let is_begin = operation == Operation::Begin;
        let step = match open {
            Some(open) if open.epoch > epoch || is_begin && open.epoch < epoch => {
                return Err(AppendRefusal::stale_epoch(open.epoch));
            }
            Some(open) if !is_begin => {
                Step::End(state.marker(open, operation == Operation::Commit, ticket, end))
            }
            None if is_begin && state.open.len() == LOG_TRANSACTION_COUNT_MAX => {
                return Err(AppendRefusal::extended(Reason::TooManyTransactions, 0));
            }
            None if is_begin => {
                let transaction =
                    OpenTransaction { producer: header.producer.0, epoch, first_offset: end.0 };
                Step::Begin(ticket, transaction)
            }
            _ => Step::Ticket(ticket),
        };
        // Steps are held back like records, so several may be in flight without using up the
        // followers' reserve.
        self.check_followers(group)?;
        let index = match step {
            Step::End(marker) => self.put_marker(slot, marker)?,
            _ => self.put_change(slot, step.into())?,
        };
        self.requests.logs[slot].acks.push_back(Ack { index, offset: end, ..ack });
        Ok(())
    }

    pub(super) fn put_marker(
        &mut self,
        slot: Slot,
        marker: Marker,
    ) -> Result<Index, AppendRefusal> {
        let (header, payload) = marker.append();
        if self.storage().is_backed_up(slot) {
            return Err(self.journal_full());
        }
        self.replicas()
            .open_block(slot, BlockKind::Records, payload.len())
            .ok_or(self.journal_full())?;
        let (journal, group) = (&mut self.replicas.journal, &mut self.replicas.groups[slot]);
        let block = journal.open_block_mut().expect("opened just now");
        (block.time_mark, block.allows_attributes) = (group.producers().state().time, true);
        let pushed = journal.push_append(&header, [&payload[..]].into_iter());
        pushed.expect("a marker is a valid record");
        let index = group.tail().last_index().next();
        group.on_state_changed(index, Step::End(marker).into());
        self.replicas().close_block();
        Ok(index)
    }

    /// Why a new append is refused. A producer's records are in a transaction exactly while it has one
    /// open, so none is left without a marker, and readers can tell them by producer and offset.
    pub(super) fn transaction_conflict(
        &self,
        slot: Slot,
        header: &AppendHeader,
        conditions: &Conditions,
    ) -> Option<Reason> {
        let state = self.replicas.groups[slot].producers().state();
        let open = state.transactions.of(header.producer.0);
        match conditions.is_transactional {
            true if open.is_some_and(|it| it.epoch == header.epoch.0) => None,
            true => Some(Reason::NoTransaction),
            false => open.map(|_| Reason::InTransaction),
        }
    }
}
