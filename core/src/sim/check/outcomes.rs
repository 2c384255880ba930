//! Checks the outcomes that a real client reported against the final log.

use std::ops::Range;

use crate::client::Outcome;

/// The outcome of each record of one client. Records are numbered in the order of their submission.
#[derive(Debug, Default)]
pub(super) struct Outcomes(Vec<(u64, Outcome)>);

impl Outcomes {
    pub(super) fn add(&mut self, records: Range<u64>, outcome: Outcome) {
        self.0.extend(records.zip(0..).map(|(record, skip)| (record, outcome.further(skip))));
    }

    /// `stored` has the number and offset of each of the client's records in the log, in log order.
    pub(super) fn check(&self, stored: &[(u64, u64)]) {
        for pair in stored.windows(2) {
            assert!(
                pair[0].0 < pair[1].0,
                "a client's record is stored twice or out of order: {pair:?}"
            );
        }
        for (record, outcome) in &self.0 {
            let found = stored.binary_search_by_key(record, |(record, _)| *record);
            let found = found.ok().map(|at| stored[at].1);
            match outcome {
                Outcome::Committed { offset, .. } => assert!(
                    found == Some(*offset),
                    "an acknowledged record is not at its offset: record {record} is at {found:?}, not {offset}"
                ),
                Outcome::NotCommitted(reason) => assert!(
                    found.is_none(),
                    "a record reported as not committed is stored: record {record}, {reason}"
                ),
                Outcome::Unknown => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::code::{Durability, NotCommittedReason};
    use crate::sim::check::fixtures::assert_violates;

    #[test]
    fn outcomes_that_contradict_the_log_are_detected() {
        let mut outcomes = Outcomes::default();
        outcomes
            .add(0..2, Outcome::Committed { offset: 5, term: 1, durability: Durability::Quorum });
        outcomes.add(2..3, Outcome::Unknown);
        outcomes.add(3..4, Outcome::NotCommitted(NotCommittedReason::NotLeader));
        outcomes.check(&[(0, 5), (1, 6)]);
        outcomes.check(&[(0, 5), (1, 6), (2, 9)]);
        let cases: [(&str, &[(u64, u64)]); 5] = [
            ("an acknowledged record is not at", &[(0, 5)]),
            ("an acknowledged record is not at", &[(0, 5), (1, 7)]),
            ("a client's record is stored twice", &[(0, 5), (1, 6), (1, 7)]),
            ("a client's record is stored twice", &[(2, 4), (0, 5), (1, 6)]),
            ("a record reported as not committed", &[(0, 5), (1, 6), (3, 7)]),
        ];
        for (message, stored) in cases {
            assert_violates(message, || outcomes.check(stored));
        }
    }
}
