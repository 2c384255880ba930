//! Checks that the history of one log is linearizable (Herlihy and Wing 1990): each operation takes effect at
//! one instant between its request and its reply, in log order.
//!
//! An append-only log makes this cheap, because its final contents give the order of the appends. Each record
//! has a lower bound (`low`) and an upper bound (`high`) on its linearization point, in logical time. The
//! history is linearizable if and only if each record's `low` is below the `high` of that record and all
//! later ones. Time and space are linear in records and operations.
//!
//! ```text
//! append at o, sent at a, reply at b: low[o] >= a, high[o] <= b
//! read of end e, sent at a, reply at b: high[e-1] <= b (it existed), low[e] >= a (it did not)
//! ```

/// Evidence that a history is not linearizable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Contradiction {
    /// The record whose bounds conflict.
    pub(crate) offset: u64,
    /// A reply shows that the record existed by this time.
    pub(crate) high: u64,
    /// A request shows that it, or an earlier record, did not exist before this time.
    pub(crate) low: u64,
}

/// The bounds on each record's linearization point, by offset.
#[derive(Clone, Debug, Default)]
pub(crate) struct Linear {
    low: Vec<u64>,
    high: Vec<u64>,
}

impl Linear {
    pub(crate) fn new() -> Self {
        Self::default()
    }

    fn reach(&mut self, offset: u64) -> usize {
        let at = usize::try_from(offset).expect("logs fit the memory");
        if self.low.len() <= at {
            self.low.resize(at + 1, 0);
            self.high.resize(at + 1, u64::MAX);
        }
        at
    }

    fn not_before(&mut self, offset: u64, time: u64) {
        let at = self.reach(offset);
        self.low[at] = self.low[at].max(time);
    }

    fn not_after(&mut self, offset: u64, time: u64) {
        let at = self.reach(offset);
        self.high[at] = self.high[at].min(time);
    }

    /// Notes when the append of `count` records, later found at `offset`, was requested.
    pub(crate) fn on_request(&mut self, offset: u64, count: u64, requested_at: u64) {
        for offset in offset..offset + count {
            self.not_before(offset, requested_at);
        }
    }

    /// Notes when a reply showed these records to be in the log.
    pub(crate) fn on_reply(&mut self, offset: u64, count: u64, replied_at: u64) {
        for offset in offset..offset + count {
            self.not_after(offset, replied_at);
        }
    }

    /// Notes a linearizable read that returned the end offset `end`.
    pub(crate) fn on_end(&mut self, end: u64, requested_at: u64, replied_at: u64) {
        assert!(requested_at < replied_at, "a reply precedes its request");
        if let Some(last) = end.checked_sub(1) {
            self.not_after(last, replied_at);
        }
        self.not_before(end, requested_at);
    }

    /// Checks the history against a log that ends at `end`.
    ///
    /// # Errors
    /// Returns the first record that has no valid linearization point.
    pub(crate) fn check(&self, end: u64) -> Result<(), Contradiction> {
        let end = usize::try_from(end).expect("logs fit the memory");
        let known = end.min(self.low.len());
        // No client may have seen a record beyond the final end.
        if let Some(at) = (known..self.high.len()).find(|at| self.high[*at] < u64::MAX) {
            return Err(Contradiction { offset: at as u64, high: self.high[at], low: u64::MAX });
        }
        let mut highs = self.high[..known].to_vec();
        for at in (1..known).rev() {
            highs[at - 1] = highs[at - 1].min(highs[at]);
        }
        let mut low = 0;
        for (at, high) in highs.into_iter().enumerate() {
            low = low.max(self.low[at]);
            if low >= high {
                return Err(Contradiction { offset: at as u64, high, low });
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::check::fixtures::assert_violates;
    use crate::sim::rng::Rng;

    #[derive(Clone, Copy, Debug)]
    enum Act {
        /// Appends one record. `at` is its offset, or `None` if it was never stored.
        Append {
            at: Option<u64>,
        },
        End {
            end: u64,
        },
    }

    #[derive(Clone, Copy, Debug)]
    struct Operation {
        act: Act,
        requested_at: u64,
        /// `None` if there was no reply.
        replied_at: Option<u64>,
    }

    /// The reference check: searches all orders of the operations for a valid one.
    fn can_be_ordered(operations: &[Operation], done: u32, length: u64, final_length: u64) -> bool {
        if done.count_ones() as usize == operations.len() {
            return length == final_length;
        }
        let left = |number: usize| done & 1 << number == 0;
        let first_reply = (0..operations.len())
            .filter(|number| left(*number))
            .filter_map(|number| operations[number].replied_at)
            .min()
            .unwrap_or(u64::MAX);
        (0..operations.len()).any(|number| {
            // An operation that completed before another began must precede it.
            if !left(number) || operations[number].requested_at > first_reply {
                return false;
            }
            let longer = match operations[number].act {
                Act::Append { at: Some(at) } if at == length => length + 1,
                Act::Append { at: None } => length,
                Act::End { end } if end == length => length,
                _ => return false,
            };
            can_be_ordered(operations, done | 1 << number, longer, final_length)
        })
    }

    fn is_linear(operations: &[Operation], final_length: u64) -> bool {
        let mut linear = Linear::new();
        for operation in operations {
            let Operation { act, requested_at, replied_at } = *operation;
            match (act, replied_at) {
                (Act::Append { at: Some(at) }, replied_at) => {
                    linear.on_request(at, 1, requested_at);
                    if let Some(replied_at) = replied_at {
                        linear.on_reply(at, 1, replied_at);
                    }
                }
                (Act::Append { at: None }, _) => {}
                (Act::End { end }, Some(replied_at)) => {
                    linear.on_end(end, requested_at, replied_at)
                }
                (Act::End { .. }, None) => panic!("reads always have a reply"),
            }
        }
        linear.check(final_length).is_ok()
    }

    /// A random history, valid or not, with up to four stored records and four reads.
    fn history(rng: &mut Rng) -> (Vec<Operation>, u64) {
        let length = rng.below(5);
        let span = |rng: &mut Rng, operations: usize| {
            // Keep the times of different operations distinct.
            let number = operations as u64;
            let requested_at = rng.below(12) * 16 + number;
            let replied_at = requested_at + (1 + rng.below(6)) * 16;
            (requested_at, replied_at)
        };
        let mut operations = Vec::new();
        for at in 0..length {
            let (requested_at, replied_at) = span(rng, operations.len());
            operations.push(Operation {
                act: Act::Append { at: Some(at) },
                requested_at,
                replied_at: (!rng.one_in(4)).then_some(replied_at),
            });
        }
        if rng.one_in(3) {
            let (requested_at, _) = span(rng, operations.len());
            operations.push(Operation {
                act: Act::Append { at: None },
                requested_at,
                replied_at: None,
            });
        }
        for _ in 0..rng.below(5) {
            let (requested_at, replied_at) = span(rng, operations.len());
            operations.push(Operation {
                act: Act::End { end: rng.below(length + 2) },
                requested_at,
                replied_at: Some(replied_at),
            });
        }
        (operations, length)
    }

    #[test]
    fn the_check_agrees_with_an_exhaustive_search() {
        let mut rng = Rng::new(105);
        let mut counts = [0; 2];
        for _ in 0..150_000 {
            let (operations, length) = history(&mut rng);
            let expected = can_be_ordered(&operations, 0, 0, length);
            let found = is_linear(&operations, length);
            assert_eq!(found, expected, "{operations:#?} of a log of {length}");
            counts[usize::from(found)] += 1;
        }
        // The test is only meaningful if both verdicts are common.
        assert!(counts.iter().all(|count| *count > 20_000), "{counts:?}");
    }

    #[test]
    fn a_stale_read_is_not_linearizable() {
        let mut linear = Linear::new();
        linear.on_request(0, 1, 10);
        linear.on_reply(0, 1, 20);
        linear.on_end(0, 30, 40);
        let contradiction = Contradiction { offset: 0, high: 20, low: 30 };
        assert_eq!(linear.check(1), Err(contradiction));
    }

    #[test]
    fn a_reply_must_follow_its_request() {
        let message = "a reply precedes its request";
        assert_violates(message, || Linear::new().on_end(0, 2, 2));
    }
}
