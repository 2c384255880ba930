//! `Tally`: accumulates the counts and histograms of a run.
//!
//! An append counts only if it was scheduled within the measurement window. Gaps and leader changes
//! do not belong to any one append, so they count from the start of the window.

use std::collections::BTreeMap;

use ringwood_core::id::Nanos;
use ringwood_net::client::Outcome;

use crate::histogram::Latencies;
use crate::intervals::Intervals;
use crate::schedule::Window;

/// The timestamps of one append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Instants {
    /// When it was due. In a closed loop: when it was sent.
    pub planned: Nanos,
    /// When it was offered to the target.
    pub sent: Nanos,
    /// When the generator saw its outcome.
    pub ended: Nanos,
}

/// The longest time without an acknowledgement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Gap {
    /// The gap's length.
    pub span: Nanos,
    /// The gap's start, relative to the start of the measurement window.
    pub began_after: Nanos,
}

/// Counts and histograms of a run.
#[derive(Clone, Debug)]
pub struct Tally {
    pub(crate) window: Window,
    /// Response time, from the scheduled time to the acknowledgement: what a user would have
    /// waited.
    pub response: Latencies,
    /// The part of `response` that was planned before the middle of the window.
    pub first_half: Latencies,
    /// `response`, split into intervals by completion time.
    pub intervals: Intervals,
    /// Service time, from the actual send to the acknowledgement: the time in the client and the
    /// cluster.
    pub service: Latencies,
    /// The generator's own delay: from the scheduled time to the send, without waits for
    /// backpressure.
    pub slip: Latencies,
    /// Measured appends that were acknowledged.
    pub acked_count: u64,
    /// Total size of their records.
    pub acked_bytes: u64,
    /// The time of the last measured acknowledgement, if any.
    pub last_acked: Option<Nanos>,
    /// Measured appends with an unknown outcome, including those that the generator gave up on.
    pub unknown_count: u64,
    /// Measured appends that are not in the log, by reason.
    pub not_committed: BTreeMap<&'static str, u64>,
    /// Changes of term between acknowledgements of one log.
    pub leader_change_count: u64,
    /// The longest time without any acknowledgement.
    pub longest_gap: Gap,
    /// The lowest response time among the appends of the window's last quarter.
    pub(crate) final_response_min: Option<Nanos>,
    /// Highest term seen, by log; 0 before the first.
    terms: Vec<u64>,
    /// The time of the latest acknowledgement, whether its append is measured or not.
    acked_before: Nanos,
}

impl Tally {
    /// Creates an empty tally for a run over `log_count` logs.
    #[must_use]
    pub fn new(window: Window, log_count: usize) -> Self {
        assert!(log_count > 0, "a run needs at least one log");
        Self {
            window,
            response: Latencies::default(),
            first_half: Latencies::default(),
            intervals: Intervals::new(window),
            service: Latencies::default(),
            slip: Latencies::default(),
            acked_count: 0,
            acked_bytes: 0,
            last_acked: None,
            unknown_count: 0,
            not_committed: BTreeMap::new(),
            leader_change_count: 0,
            longest_gap: Gap::default(),
            final_response_min: None,
            terms: vec![0; log_count],
            acked_before: window.measured_from,
        }
    }

    /// Number of measured appends that failed or have an unknown outcome.
    #[must_use]
    pub fn error_count(&self) -> u64 {
        self.unknown_count + self.not_committed.values().sum::<u64>()
    }

    /// Records a send that the generator delayed by `slip`.
    pub fn on_sent(&mut self, planned: Nanos, slip: Nanos) {
        if self.window.measures(planned) {
            self.slip.record(slip);
        }
    }

    /// Records the outcome of an append of `size` bytes to `log`.
    pub fn on_end(&mut self, log: usize, size: usize, at: Instants, outcome: Outcome) {
        let measured = self.window.measures(at.planned);
        match outcome {
            Outcome::Committed { term, .. } => {
                self.on_term(log, term, at.ended);
                self.note_gap(at.ended);
                if measured {
                    let response = at.ended.since(at.planned);
                    self.response.record(response);
                    if at.planned < self.window.middle() {
                        self.first_half.record(response);
                    } else if at.planned.0 >= self.window.middle().0.midpoint(self.window.until.0) {
                        let lowest = self.final_response_min.get_or_insert(response);
                        *lowest = response.min(*lowest);
                    }
                    self.service.record(at.ended.since(at.sent));
                    self.intervals.record(at.ended, response);
                    self.acked_count += 1;
                    self.acked_bytes += size as u64;
                    self.last_acked = Some(at.ended);
                }
            }
            Outcome::NotCommitted(reason) if measured => {
                *self.not_committed.entry(reason.word()).or_default() += 1;
            }
            Outcome::Unknown if measured => self.unknown_count += 1,
            Outcome::NotCommitted(_) | Outcome::Unknown => {}
        }
    }

    /// Records an append that the generator stopped waiting for.
    pub fn on_given_up(&mut self, planned: Nanos) {
        if self.window.measures(planned) {
            self.unknown_count += 1;
        }
    }

    /// Ends the run. The time after the last acknowledgement is also a gap: up to `now` if any
    /// outcome is unknown, otherwise up to the end of the window.
    pub fn on_over(&mut self, now: Nanos) {
        self.intervals.finish(now.max(self.window.until));
        let given_up = self.unknown_count > 0;
        self.note_gap(if given_up { now } else { self.window.until });
    }

    fn on_term(&mut self, log: usize, term: u64, ended: Nanos) {
        let before = self.terms[log];
        // Completions of one log may be seen out of order, so an older term is not a leader change.
        self.terms[log] = before.max(term);
        if before != 0 && before < term && ended >= self.window.measured_from {
            self.leader_change_count += 1;
        }
    }

    fn note_gap(&mut self, acked: Nanos) {
        let from = self.window.measured_from;
        if acked <= self.acked_before {
            return;
        }
        let span = acked.since(self.acked_before);
        if span > self.longest_gap.span {
            self.longest_gap = Gap { span, began_after: self.acked_before.since(from) };
        }
        self.acked_before = acked;
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ringwood_net::client::{Durability, NotCommittedReason};

    use super::*;

    fn tally() -> Tally {
        let warmup = Duration::from_nanos(100);
        Tally::new(Window::new(Nanos(0), warmup, Duration::from_nanos(1_000)), 2)
    }

    fn committed(term: u64) -> Outcome {
        Outcome::Committed { offset: 0, term, durability: Durability::Quorum }
    }

    fn end(tally: &mut Tally, planned: u64, ended: u64, outcome: Outcome) {
        let (planned, sent, ended) = (Nanos(planned), Nanos(planned + 1), Nanos(ended));
        let at = Instants { planned, sent, ended };
        tally.on_sent(planned, Nanos(1));
        tally.on_end(0, 7, at, outcome);
    }

    #[test]
    fn only_appends_scheduled_in_the_window_count() {
        let mut tally = tally();
        let outcomes =
            [committed(1), Outcome::NotCommitted(NotCommittedReason::Overloaded), Outcome::Unknown];
        for outcome in outcomes {
            for planned in [99, 100, 1_099, 1_100] {
                end(&mut tally, planned, 1_200, outcome);
            }
        }
        tally.on_given_up(Nanos(1_100));
        assert_eq!((tally.acked_count, tally.unknown_count), (2, 2));
        assert_eq!(tally.not_committed, [("overloaded", 2)].into());
        assert_eq!((tally.error_count(), tally.slip.count()), (4, 6));
        assert_eq!((tally.response.count(), tally.service.count()), (2, 2));
        assert_eq!(tally.response.max(), Nanos(1_100));
        assert_eq!((tally.first_half.count(), tally.acked_bytes), (1, 14));
        assert_eq!(tally.service.max(), Nanos(1_099));
        assert_eq!(tally.last_acked, Some(Nanos(1_200)));
    }

    #[test]
    fn a_leader_change_is_a_higher_term_of_the_same_log() {
        let mut tally = tally();
        let mut ack = |log, ended, term| {
            let ended = Nanos(ended);
            let at = Instants { planned: ended, sent: ended, ended };
            tally.on_end(log, 7, at, committed(term));
            tally.leader_change_count
        };
        assert_eq!(ack(0, 10, 3), 0);
        assert_eq!(ack(0, 20, 4), 0, "a change during warm-up");
        assert_eq!(ack(1, 200, 9), 0, "another log's first term");
        assert_eq!(ack(0, 300, 5), 1);
        assert_eq!(ack(0, 310, 4), 1, "a late acknowledgement from the previous term");
        assert_eq!(ack(0, 320, 5), 1);
        assert_eq!(ack(1, 330, 11), 2);
    }

    #[test]
    fn the_longest_gap_is_found_wherever_it_lies() {
        let acks_at = |acks: &[u64], given_up: bool| {
            let mut tally = tally();
            for at in acks {
                end(&mut tally, at - 2, *at, committed(1));
            }
            if given_up {
                tally.on_given_up(Nanos(500));
            }
            tally.on_over(Nanos(3_000));
            (tally.longest_gap.span.0, tally.longest_gap.began_after.0)
        };
        assert_eq!(acks_at(&[200, 300, 900, 1_000], false), (600, 200));
        assert_eq!(acks_at(&[50, 90, 800, 1_050], false), (700, 0), "at the beginning");
        assert_eq!(acks_at(&[200, 300, 400, 500], false), (600, 400), "at the end");
        assert_eq!(acks_at(&[200, 800, 1_900], false), (1_100, 700), "beyond the end");
        assert_eq!(
            acks_at(&[200, 800], true),
            (2_200, 700),
            "an unanswered append extends the gap"
        );
        assert_eq!(acks_at(&[], false), (1_000, 0), "no acknowledgement at all");
    }
}
