//! Compares two responses to one request. Each difference is either [accepted](Accepted) or a fault.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::ResponseError;

use super::accepted::Accepted;
use super::consumers::{Exchange, Kind, Position};
use super::limits;
use super::response::{Aborted, Answer, Batch, Bounds};
use super::systems::{AbortedSpan, Both, Log, Partition, Systems};

#[derive(Default)]
pub(super) struct Verdict {
    pub(super) accepted: BTreeSet<Accepted>,
    /// With the first place that shows each.
    pub(super) faults: BTreeMap<&'static str, String>,
}

impl Verdict {
    pub(super) fn accept(&mut self, difference: Accepted) {
        self.accepted.insert(difference);
    }

    pub(super) fn fail(&mut self, fault: &'static str, place: impl std::fmt::Debug) {
        self.faults.entry(fault).or_insert_with(|| format!("{place:?}"));
    }
}

pub(super) fn judge(exchange: &Exchange, systems: &Systems) -> Verdict {
    let mut verdict = Verdict::default();
    let Both { ringwood, kafka } = &exchange.responses;
    let kind = exchange.request.kind;
    let is_not_found = ringwood.error == ResponseError::FetchSessionIdNotFound.code();
    if exchange.request.is_displaced && is_not_found && kafka.error != ringwood.error {
        verdict.accept(Accepted::DisplacedSession);
        return verdict;
    }
    if ringwood.error != kafka.error {
        verdict.fail("the response's error differs", kind);
        return verdict;
    }
    let is_continued = kind == Kind::Incremental && kafka.session_id != 0;
    let wants_session = matches!(kind, Kind::Opening | Kind::Incremental) && kafka.error == 0;
    let has_one_session = (ringwood.session_id == 0) != (kafka.session_id == 0);
    if has_one_session && wants_session && exchange.positions.is_empty() {
        verdict.accept(Accepted::EmptySession);
    } else if has_one_session {
        verdict.fail("only one response has a session", kind);
    } else if is_continued && ringwood.session_id != exchange.request.session_ids.ringwood {
        verdict.fail("the session's id has changed", kind);
    }
    let listed = BTreeSet::from_iter(ringwood.answers.iter().map(|it| it.partition));
    if listed.len() < ringwood.answers.len() {
        verdict.fail("a partition is listed twice", kind);
        return verdict;
    }
    if listed.iter().any(|listed| exchange.positions.iter().all(|it| it.partition != *listed)) {
        verdict.fail("a partition is listed that was not requested", kind);
    }
    compare_order(exchange, systems, &mut verdict);
    for position in &exchange.positions {
        compare_partition(exchange, position, systems.logs.get(&position.partition), &mut verdict);
    }
    if kafka.error == 0 {
        limits::compare_batches(exchange, systems, &mut verdict);
    }
    verdict
}

fn compare_order(exchange: &Exchange, systems: &Systems, verdict: &mut Verdict) {
    let Both { ringwood, kafka } = &exchange.responses;
    let is_in_both = |it: &Partition| ringwood.answer(*it).is_some() && kafka.answer(*it).is_some();
    let mut orders = exchange.responses.map(|response| {
        Vec::from_iter(response.answers.iter().map(|it| it.partition).filter(is_in_both))
    });
    if orders.ringwood == orders.kafka {
        return;
    }
    orders.map_mut(|order| order.retain(|it| systems.logs.contains_key(it)));
    if orders.ringwood == orders.kafka {
        return verdict.accept(Accepted::UnknownInPlace);
    }
    if exchange.request.kind != Kind::Incremental {
        return verdict.fail("the order of a full response differs", orders.ringwood);
    }
    orders.map_mut(|order| order.retain(|it| !exchange.left_out.contains(it)));
    let rotated = exchange.rotation.iter().filter(|it| orders.ringwood.contains(it));
    if orders.ringwood == orders.kafka {
        verdict.accept(Accepted::LeftOutGoFirst);
    } else if rotated.eq(&orders.ringwood) {
        verdict.accept(Accepted::OtherRotation);
    } else {
        verdict.fail("the order of an incremental response differs", orders.ringwood);
    }
}

fn compare_partition(
    exchange: &Exchange,
    position: &Position,
    log: Option<&Log>,
    verdict: &mut Verdict,
) {
    let partition = position.partition;
    let responses = &exchange.responses;
    let answers = (responses.ringwood.answer(partition), responses.kafka.answer(partition));
    let is_incremental = exchange.request.kind == Kind::Incremental;
    match answers {
        (None, None) => {}
        (Some(ringwood), Some(kafka)) => {
            if ringwood.error != kafka.error {
                return verdict.fail("a partition's error differs", partition);
            }
            compare_bounds(&Both { ringwood, kafka }, log, verdict);
            if ringwood.redirects != kafka.redirects {
                verdict.fail("only one system redirects the consumer", partition);
            }
            if ringwood.has_null_records != kafka.has_null_records {
                verdict.fail("only one system has null for records", partition);
            }
            compare_aborted(&Both { ringwood, kafka }, log, verdict);
        }
        // Records alone make a session list a partition, and `limits` compares those.
        (Some(only), None) | (None, Some(only)) if is_incremental && !only.batches.is_empty() => {}
        (Some(_), None) => verdict.fail("only Ringwood lists a partition", partition),
        (None, Some(_)) => verdict.fail("only Kafka lists a partition", partition),
    }
    if let (Some(answer), Some(log)) = (answers.0, log) {
        check_aborted(exchange, position, answer, log, verdict);
    }
}

fn compare_bounds(answers: &Both<&Answer>, log: Option<&Log>, verdict: &mut Verdict) {
    let Both { ringwood, kafka } = answers;
    if ringwood.bounds == kafka.bounds {
        return;
    }
    // Version 4 does not report the start.
    let start = log.map_or(-1, |it| it.start);
    let at_start = Bounds { last_stable: start, ..kafka.bounds };
    if (0..start).contains(&kafka.bounds.last_stable) && ringwood.bounds == at_start {
        verdict.accept(Accepted::StableAtStart);
    } else {
        verdict.fail("the bounds differ", ringwood.partition);
    }
}

/// Whether one of the batches has records of the transaction.
fn has_records(batches: &[Batch], span: &AbortedSpan) -> bool {
    let is_within = |batch: &Batch| (span.first..span.marker).contains(&batch.base_offset);
    batches.iter().any(|it| it.producer == Some(span.producer) && is_within(it))
}

/// [`check_aborted`] covers the entries that the batches of only one response need.
fn compare_aborted(answers: &Both<&Answer>, log: Option<&Log>, verdict: &mut Verdict) {
    let Both { ringwood, kafka } = answers;
    if ringwood.aborted == kafka.aborted {
        return;
    }
    let mut lists = answers.map(|it| it.aborted.clone().unwrap_or_default());
    if ringwood.aborted.is_none() {
        return verdict.fail("only Ringwood has null for aborted transactions", ringwood.partition);
    }
    if lists.ringwood == lists.kafka {
        return verdict.accept(Accepted::EmptyAbortedList);
    }
    let count = lists.ringwood.len() + lists.kafka.len();
    let in_both =
        Vec::from_iter(lists.ringwood.iter().copied().filter(|it| lists.kafka.contains(it)));
    let common_batches = &ringwood.batches[..ringwood.batches.len().min(kafka.batches.len())];
    let spans = log.map_or(&[][..], |it| &it.aborted);
    let is_needed = |entry: &Aborted| {
        spans.iter().any(|it| it.first == entry.first && has_records(common_batches, it))
    };
    lists.map_mut(|list| list.retain(|it| in_both.contains(it) || is_needed(it)));
    if lists.ringwood.len() + lists.kafka.len() < count {
        verdict.accept(Accepted::AbortsWithoutRecords);
    }
    if lists.ringwood == lists.kafka {
        return;
    }
    lists.kafka.sort_unstable();
    if lists.ringwood == lists.kafka {
        return verdict.accept(Accepted::AbortsByFirstOffset);
    }
    lists.ringwood.sort_unstable();
    if lists.ringwood == lists.kafka {
        verdict.fail("the order of the aborted transactions differs", ringwood.partition);
    } else {
        verdict.fail("the aborted transactions differ", ringwood.partition);
    }
}

/// Checks Ringwood's list against the transactions that the seed has aborted.
fn check_aborted(
    exchange: &Exchange,
    position: &Position,
    answer: &Answer,
    log: &Log,
    verdict: &mut Verdict,
) {
    let listed = answer.aborted.as_deref().unwrap_or_default();
    let mut allowed = Vec::new();
    for span in &log.aborted {
        if !exchange.request.is_committed_only || span.marker < position.offset {
            continue;
        }
        let entry = Aborted { first: span.first, producer: Some(span.producer) };
        if has_records(&answer.batches, span) && !listed.contains(&entry) {
            verdict.fail("an aborted transaction is missing", (answer.partition, entry));
        }
        allowed.push(entry);
    }
    if let Some(entry) = listed.iter().find(|it| !allowed.contains(it)) {
        verdict.fail("a listed transaction is not aborted there", (answer.partition, entry));
    }
}
