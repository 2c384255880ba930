//! The table of in-flight operations. It owns each operation until its last completion, even if the
//! caller drops the socket or file meanwhile.
//!
//! An operation's `user_data` holds its slot and the slot's generation. The generation grows with
//! each reuse (and wraps after 2^32), so a stale id does not match a live operation.

use super::Token;
use super::op::Operation;

/// Limit on in-flight operations. It only catches bugs: connections cannot come close to it.
const FLIGHT_COUNT_MAX: usize = 1 << 20;

/// Identifies an operation of one ring, for `Ring::cancel`. After the operation's last completion
/// has been delivered, the id matches nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct OperationId {
    slot: u32,
    generation: u32,
}

impl OperationId {
    pub(super) fn user_data(self) -> u64 {
        u64::from(self.generation) << 32 | u64::from(self.slot)
    }

    pub(super) fn of(user_data: u64) -> Self {
        let [slot, generation] = [user_data & 0xffff_ffff, user_data >> 32]
            .map(|half| u32::try_from(half).expect("32 bits of the user data"));
        Self { slot, generation }
    }
}

/// Whether a send continues from a copy of its buffers. It is cancelled for that, and the cancellation may take effect
/// even after the copy.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SendCopy {
    Unwanted,
    Wanted,
    Made,
}

/// An operation that the kernel may be working on.
pub(super) struct Flight {
    pub(super) token: Token,
    pub(super) operation: Operation,
    /// Cancellation was requested, so the operation must not be resubmitted.
    pub(super) cancelled: bool,
    pub(super) copy: SendCopy,
    /// The caller has its last completion, but the kernel still owes a notification.
    pub(super) is_delivered: bool,
    /// How often a file's read or write was repeated after EAGAIN.
    pub(super) retry_count: u8,
}

struct Slot {
    generation: u32,
    flight: Option<Flight>,
}

/// A slab of in-flight operations.
#[derive(Default)]
pub(super) struct Flights {
    slots: Vec<Slot>,
    free: Vec<u32>,
    callers: usize,
}

impl Flights {
    pub(super) fn insert(&mut self, token: Token, operation: Operation) -> OperationId {
        self.callers += usize::from(operation.is_callers());
        let flight = Some(Flight {
            token,
            operation,
            cancelled: false,
            copy: SendCopy::Unwanted,
            is_delivered: false,
            retry_count: 0,
        });
        if let Some(slot) = self.free.pop() {
            let at = &mut self.slots[slot as usize];
            assert!(at.flight.is_none(), "a slot on the free list is empty");
            at.flight = flight;
            return OperationId { slot, generation: at.generation };
        }
        assert!(self.slots.len() < FLIGHT_COUNT_MAX, "too many operations in flight");
        let slot = u32::try_from(self.slots.len()).expect("bounded by FLIGHT_COUNT_MAX");
        self.slots.push(Slot { generation: 0, flight });
        OperationId { slot, generation: 0 }
    }

    pub(super) fn find(&mut self, id: OperationId) -> Option<&mut Flight> {
        let slot = self.slots.get_mut(id.slot as usize)?;
        slot.flight.as_mut().filter(|_| slot.generation == id.generation)
    }

    /// Removes an operation after its last completion, when the kernel no longer uses its memory.
    pub(super) fn remove(&mut self, id: OperationId) -> Flight {
        let slot = &mut self.slots[id.slot as usize];
        assert_eq!(slot.generation, id.generation, "an operation ends once");
        let flight = slot.flight.take().expect("an operation ends once");
        slot.generation = slot.generation.wrapping_add(1);
        self.free.push(id.slot);
        self.callers -= usize::from(flight.operation.is_callers() && !flight.is_delivered);
        flight
    }

    /// Keeps a caller's operation after its last completion has been delivered.
    pub(super) fn hide(&mut self, id: OperationId) {
        self.find(id).expect("it is in flight").is_delivered = true;
        self.callers -= 1;
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = (OperationId, &Flight)> {
        self.slots.iter().zip(0..).filter_map(|(at, slot)| {
            let id = OperationId { slot, generation: at.generation };
            Some((id, at.flight.as_ref()?))
        })
    }

    /// Number of in-flight operations started by callers, without the ring's internal ones.
    pub(super) fn caller_count(&self) -> usize {
        self.callers
    }

    /// Number of in-flight operations, including the ring's internal ones.
    pub(super) fn count(&self) -> usize {
        self.slots.len() - self.free.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::op::Cancelled;

    fn operation() -> Operation {
        Operation::Cancel { what: Cancelled::One(0) }
    }

    #[test]
    fn a_reused_slot_gets_a_new_id() {
        let mut flights = Flights::default();
        let first = flights.insert(Token(1), operation());
        assert_eq!(OperationId::of(first.user_data()), first);
        flights.remove(first);
        let second = flights.insert(Token(2), operation());
        assert_ne!(first, second);
        assert!(flights.find(first).is_none());
        assert_eq!(flights.find(second).unwrap().token, Token(2));
        assert_eq!(flights.count(), 1);
    }

    #[test]
    #[should_panic(expected = "an operation ends once")]
    fn an_operation_does_not_end_twice() {
        let mut flights = Flights::default();
        let id = flights.insert(Token(1), operation());
        flights.remove(id);
        flights.remove(id);
    }
}
