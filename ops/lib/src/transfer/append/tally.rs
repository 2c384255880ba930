//! Counts and reports the outcomes of one `append` run.

use std::time::Duration;

use ringwood_net::client::Receipt;
use ringwood_net::client::{Durability, NotCommittedReason, Outcome};
use serde::Serialize;

use crate::cli::exit::{Exit, Failure};
use crate::cli::output::Wide;
use crate::cli::units::show_duration;

#[derive(Debug, Default)]
pub struct Tally {
    first: Option<u64>,
    last: Option<u64>,
    term: Option<u64>,
    durability: Option<Durability>,
    count: u64,
    refused: u64,
    unknown: u64,
    /// Records at the start of the input that `--skip` left out.
    skipped: u64,
    /// Length of the input prefix that is skipped or known to be stored.
    stored: u64,
    /// Covers a prefix of the unknown records.
    receipt: Option<Receipt>,
}

impl Tally {
    /// A tally for input whose first `skipped` records are left out.
    pub fn new(skipped: u64) -> Self {
        Self { skipped, stored: skipped, ..Self::default() }
    }

    /// Whether the record was committed at or below the offset of the one before it.
    pub(crate) fn is_behind(&self, outcome: Outcome) -> bool {
        outcome.offset().is_some_and(|offset| Some(offset) <= self.last)
    }

    /// How to append the rest of the input.
    pub fn resume(&self) -> String {
        format!(
            "to resume at input record {}, run again with --skip {}",
            self.stored.saturating_add(1),
            self.stored
        )
    }

    /// Counts an outcome. Call in input order.
    pub(crate) fn record_outcome(&mut self, outcome: Outcome) {
        match outcome {
            Outcome::Committed { offset, term, durability } => {
                self.first.get_or_insert(offset);
                self.last = Some(offset);
                self.term = Some(term);
                self.durability = Some(durability);
                self.count += 1;
                // The log holds a prefix, so earlier records without a reply are stored too.
                self.stored = self.skipped + self.count + self.unknown;
            }
            Outcome::NotCommitted(_) => self.refused += 1,
            Outcome::Unknown => self.unknown += 1,
        }
    }

    /// Counts abandoned records as unknown.
    pub(crate) fn give_up(&mut self, count: usize) {
        self.unknown += count as u64;
    }

    pub(crate) fn record_receipt(&mut self, next: Option<Receipt>) {
        self.receipt = self
            .receipt
            .zip(next)
            .and_then(|(known, next)| known.join(next))
            .or(self.receipt)
            .or(next);
    }

    /// The receipt for all unknown records, if they directly follow the stored ones.
    fn receipt(&self) -> Option<Receipt> {
        self.receipt
            .filter(|it| it.count() == self.unknown && self.stored == self.skipped + self.count)
    }

    pub fn refused_prefix(&self) -> String {
        match self.stored {
            0 => "nothing was appended".into(),
            stored => format!("nothing was appended after input record {stored}"),
        }
    }

    pub fn has_unknown(&self) -> bool {
        self.unknown > 0
    }

    pub fn summary<'a>(&self, log: &'a str) -> Summary<'a> {
        Summary {
            schema: "ringwood.append/v1",
            log,
            first: self.first.map(Wide),
            last: self.last.map(Wide),
            count: Wide(self.count),
            term: self.term.map(Wide),
            durability: self.durability.map(Durability::word),
            unknown: Wide(self.unknown),
            refused: Wide(self.refused),
            resume_skip: Wide(self.stored),
            receipt: self.receipt().map(|it| it.to_string()),
        }
    }

    /// Tells the user to check the log before retrying.
    pub fn unknown_failure(&self, log: &str, why: &str) -> Failure {
        let cause = format!("{} may or may not be stored in {log}: {why}", records(self.unknown));
        if let Some(receipt) = self.receipt() {
            return Failure::new(Exit::Unknown, cause).fix(format!("'ringwood log resolve {log} {receipt}' says how many are; to resume, add that number to --skip {}", self.stored));
        }
        let place = match self.last.map(|last| last + 1) {
            Some(next) => format!("from offset {next} on ('ringwood read {log} --from {next}')"),
            None => format!("at the log's end ('ringwood read {log}')"),
        };
        Failure::new(Exit::Unknown, cause).fix(format!(
            "count this run's records {place}; to resume, add that number to --skip {}",
            self.stored
        ))
    }

    /// The failure for refused records. `is_reached` says whether any node is reachable.
    pub fn refused_failure(
        &self,
        reason: NotCommittedReason,
        waited: Duration,
        is_reached: bool,
    ) -> Failure {
        let refused = records(self.refused);
        let waited = show_duration(waited);
        let (exit, why, fix) = match reason {
            NotCommittedReason::NotLeader if !is_reached => {
                (Exit::Unreachable, format!("no node answered for {waited}"), "start the nodes")
            }
            NotCommittedReason::NotLeader => (
                Exit::NoLeader,
                format!("the log had no leader for {waited}"),
                "run 'ringwood status' to check that a majority of nodes is up",
            ),
            NotCommittedReason::UnknownLog => {
                (Exit::Refused, "there is no such log".into(), "'ringwood status' lists the logs")
            }
            NotCommittedReason::RecordTooLarge => (
                Exit::Refused,
                "a record is too large".into(),
                "split the record, or raise the limit with 'ringwood log alter --max-record-size'",
            ),
            NotCommittedReason::DiskFull => (
                Exit::Refused,
                "a disk is full, on the leader or on a follower that it needs".into(),
                "free disk space or trim a log",
            ),
            NotCommittedReason::Overloaded => (
                Exit::Refused,
                format!("the leader was overloaded for {waited}"),
                "wait, or use a longer --timeout",
            ),
            NotCommittedReason::Stopping | NotCommittedReason::Transferring => {
                (Exit::Refused, "leadership is being transferred".into(), "wait for the new leader")
            }
            NotCommittedReason::SequenceGap
            | NotCommittedReason::Fenced
            | NotCommittedReason::WindowPassed
            | NotCommittedReason::Forgotten
            | NotCommittedReason::Malformed => (
                Exit::Refused,
                format!("the log has lost track of this producer ({reason})"),
                "if the log was restored from a backup, check which records it has",
            ),
        };
        Failure::new(exit, format!("{refused} not appended: {why}"))
            .fix(format!("{fix}; {}", self.resume()))
    }
}

/// The log lost records that this run had appended.
pub fn rewound_failure(log: &str) -> Failure {
    let cause = format!("{log} has gone backwards: acknowledged records of this run are missing");
    Failure::new(Exit::Unknown, cause)
        .fix("it may have been restored from a backup; read it before you append again")
}

/// The document of `append -o json`. Fields are only ever added.
#[derive(Debug, Serialize)]
pub struct Summary<'a> {
    schema: &'static str,
    log: &'a str,
    /// Offset of the first record that is in the log; null if none is.
    first: Option<Wide>,
    last: Option<Wide>,
    /// Records that are in the log.
    count: Wide,
    /// Term of the leader that acknowledged the last record.
    term: Option<Wide>,
    durability: Option<&'static str>,
    /// Records that may or may not be stored.
    unknown: Wide,
    /// Records that were read but not stored.
    refused: Wide,
    /// The `--skip` value that resumes after the last acknowledged record.
    resume_skip: Wide,
    /// For `log resolve`, if records are unknown.
    #[serde(skip_serializing_if = "Option::is_none")]
    receipt: Option<String>,
}

impl Summary<'_> {
    /// The one-line text summary.
    pub fn text(&self) -> String {
        let mut text = format!("appended {} to {}", records(self.count.0), self.log);
        if let (Some(first), Some(last), Some(term)) = (self.first, self.last, self.term) {
            let (first, last, term) = (first.0, last.0, term.0);
            text.push_str(&format!(": first {first}, last {last}, term {term}"));
        }
        if let Some(durability) = self.durability {
            text.push_str(&format!(", durable on a {durability}"));
        }
        if self.unknown.0 > 0 {
            text.push_str(&format!("; {} unknown", self.unknown.0));
        }
        text.push('\n');
        text
    }
}

fn records(count: u64) -> String {
    if count == 1 { "1 record".to_string() } else { format!("{count} records") }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn committed(offset: u64) -> Outcome {
        Outcome::Committed { offset, term: 3, durability: Durability::Quorum }
    }

    #[test]
    fn summary_counts_every_outcome() {
        let mut tally = Tally::default();
        for outcome in [committed(5), committed(6), committed(9)] {
            tally.record_outcome(outcome);
        }
        tally.record_outcome(Outcome::Unknown);
        tally.record_outcome(Outcome::NotCommitted(NotCommittedReason::SequenceGap));
        let summary = tally.summary("log-0");
        assert_eq!(
            summary.text(),
            "appended 3 records to log-0: first 5, last 9, term 3, durable on a quorum; 1 unknown\n"
        );
        let json = serde_json::to_value(&summary).expect("plain data");
        let expected = serde_json::json!({
            "schema": "ringwood.append/v1", "log": "log-0", "first": "5", "last": "9", "count": "3",
            "term": "3", "durability": "quorum", "unknown": "1", "refused": "1",
            "resume_skip": "3",
        });
        assert_eq!(json, expected);
        assert!(
            tally.unknown_failure("log-0", "interrupted").to_string().contains("from offset 10 on")
        );
    }

    #[test]
    fn the_resume_point_follows_the_last_acknowledged_record() {
        let mut tally = Tally::new(10);
        for outcome in [committed(0), Outcome::Unknown, committed(2), Outcome::Unknown] {
            assert!(!tally.is_behind(outcome));
            tally.record_outcome(outcome);
        }
        assert_eq!(tally.resume(), "to resume at input record 14, run again with --skip 13");
        assert!(tally.is_behind(committed(2)));
    }

    #[test]
    fn empty_run_reports_zero_records() {
        assert_eq!(Tally::default().summary("l").text(), "appended 0 records to l\n");
        let json = serde_json::to_value(Tally::default().summary("l")).expect("plain data");
        assert_eq!(json["first"], serde_json::Value::Null);
    }

    #[test]
    fn a_missing_leader_and_a_missing_cluster_exit_differently() {
        let failure = |reason, reached| {
            Tally::default().refused_failure(reason, Duration::from_secs(30), reached).exit()
        };
        assert_eq!(failure(NotCommittedReason::NotLeader, true), Exit::NoLeader);
        assert_eq!(failure(NotCommittedReason::NotLeader, false), Exit::Unreachable);
        assert_eq!(failure(NotCommittedReason::DiskFull, true), Exit::Refused);
    }
}
