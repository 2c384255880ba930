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

    fn not_before(&mut self, offset: u64, moment: u64) {
        let at = self.reach(offset);
        self.low[at] = self.low[at].max(moment);
    }

    fn not_after(&mut self, offset: u64, moment: u64) {
        let at = self.reach(offset);
        self.high[at] = self.high[at].min(moment);
    }

    /// Notes when the append of `count` records, later found at `offset`, was requested.
    pub(crate) fn on_asked(&mut self, offset: u64, count: u64, asked_at: u64) {
        for offset in offset..offset + count {
            self.not_before(offset, asked_at);
        }
    }

    /// Notes when a reply showed these records to be in the log.
    pub(crate) fn on_told(&mut self, offset: u64, count: u64, told_at: u64) {
        for offset in offset..offset + count {
            self.not_after(offset, told_at);
        }
    }

    /// Notes a linearizable read that returned the end offset `end`.
    pub(crate) fn on_end(&mut self, end: u64, asked_at: u64, told_at: u64) {
        assert!(asked_at < told_at, "an answer comes after its question");
        if let Some(last) = end.checked_sub(1) {
            self.not_after(last, told_at);
        }
        self.not_before(end, asked_at);
    }

    /// Checks the history against a log that ends at `end`.
    ///
    /// # Errors
    /// Returns the first record that has no valid linearization point.
    pub(crate) fn judge(&self, end: u64) -> Result<(), Contradiction> {
        let end = usize::try_from(end).expect("logs fit the memory");
        let known = end.min(self.low.len());
        // No client may have seen a record beyond the final end.
        if let Some(at) = (known..self.high.len()).find(|at| self.high[*at] < u64::MAX) {
            return Err(Contradiction {
                offset: at as u64,
                high: self.high[at],
                low: u64::MAX,
            });
        }
        let mut highs = self.high[..known].to_vec();
        for at in (1..known).rev() {
            highs[at - 1] = highs[at - 1].min(highs[at]);
        }
        let mut low = 0;
        for (at, high) in highs.into_iter().enumerate() {
            low = low.max(self.low[at]);
            if low >= high {
                return Err(Contradiction {
                    offset: at as u64,
                    high,
                    low,
                });
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::check::fixtures::assert_breaks;
    use crate::sim::rng::Chance;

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
        asked_at: u64,
        /// `None` if there was no reply.
        told_at: Option<u64>,
    }

    /// The reference check: searches all orders of the operations for a valid one.
    fn can_be_ordered(operations: &[Operation], done: u32, length: u64, final_length: u64) -> bool {
        if done.count_ones() as usize == operations.len() {
            return length == final_length;
        }
        let left = |number: usize| done & 1 << number == 0;
        let first_told = (0..operations.len())
            .filter(|number| left(*number))
            .filter_map(|number| operations[number].told_at)
            .min()
            .unwrap_or(u64::MAX);
        (0..operations.len()).any(|number| {
            // An operation that completed before another began must precede it.
            if !left(number) || operations[number].asked_at > first_told {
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
            let Operation {
                act,
                asked_at,
                told_at,
            } = *operation;
            match (act, told_at) {
                (Act::Append { at: Some(at) }, told_at) => {
                    linear.on_asked(at, 1, asked_at);
                    if let Some(told_at) = told_at {
                        linear.on_told(at, 1, told_at);
                    }
                }
                (Act::Append { at: None }, _) => {}
                (Act::End { end }, Some(told_at)) => linear.on_end(end, asked_at, told_at),
                (Act::End { .. }, None) => panic!("a question without answer says nothing"),
            }
        }
        linear.judge(final_length).is_ok()
    }

    /// A random history, valid or not, with up to four stored records and four reads.
    fn history(chance: &mut Chance) -> (Vec<Operation>, u64) {
        let length = chance.below(5);
        let span = |chance: &mut Chance, operations: usize| {
            // Keep the times of different operations distinct.
            let number = operations as u64;
            let asked_at = chance.below(12) * 16 + number;
            let told_at = asked_at + (1 + chance.below(6)) * 16;
            (asked_at, told_at)
        };
        let mut operations = Vec::new();
        for at in 0..length {
            let (asked_at, told_at) = span(chance, operations.len());
            operations.push(Operation {
                act: Act::Append { at: Some(at) },
                asked_at,
                told_at: (!chance.one_in(4)).then_some(told_at),
            });
        }
        if chance.one_in(3) {
            let (asked_at, _) = span(chance, operations.len());
            operations.push(Operation {
                act: Act::Append { at: None },
                asked_at,
                told_at: None,
            });
        }
        for _ in 0..chance.below(5) {
            let (asked_at, told_at) = span(chance, operations.len());
            operations.push(Operation {
                act: Act::End {
                    end: chance.below(length + 2),
                },
                asked_at,
                told_at: Some(told_at),
            });
        }
        (operations, length)
    }

    #[test]
    fn the_quick_check_agrees_with_the_search_of_all_orders() {
        let mut chance = Chance::new(105);
        let mut counts = [0; 2];
        for _ in 0..150_000 {
            let (operations, length) = history(&mut chance);
            let expected = can_be_ordered(&operations, 0, 0, length);
            let found = is_linear(&operations, length);
            assert_eq!(found, expected, "{operations:#?} of a log of {length}");
            counts[usize::from(found)] += 1;
        }
        // The test is only meaningful if both verdicts are common.
        assert!(counts.iter().all(|count| *count > 20_000), "{counts:?}");
    }

    #[test]
    fn a_read_that_misses_what_was_acknowledged_is_a_contradiction() {
        let mut linear = Linear::new();
        linear.on_asked(0, 1, 10);
        linear.on_told(0, 1, 20);
        linear.on_end(0, 30, 40);
        let contradiction = Contradiction {
            offset: 0,
            high: 20,
            low: 30,
        };
        assert_eq!(linear.judge(1), Err(contradiction));
    }

    #[test]
    fn an_answer_comes_after_its_question() {
        let sentence = "an answer comes after its question";
        assert_breaks(sentence, || Linear::new().on_end(0, 2, 2));
    }
}
