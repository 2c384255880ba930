//! The client's side of one catalog request: which node to ask, when, and what a failure means.
//!
//! A slow node is not waited for. After `hedge`, the next one is asked too, and the first answer counts.
//! A write first gets a [`Stamp`] from the node, and is then sent with a [`Guard`].

use std::collections::BTreeSet;

use super::call::CallError;
use super::request::{Guard, Stale, Stamp};
use super::{Check, Refusal};
use crate::id::Nanos;

/// The pause after a failed attempt.
const RETRY_PAUSE: Nanos = Nanos::from_millis(20);

/// What the driver does next.
#[derive(Debug, PartialEq, Eq)]
pub enum Next {
    /// Start an attempt at the node with this position.
    Ask(usize),
    /// Wait for an attempt to end, at most until this time.
    Wait(Nanos),
    /// Abandon all attempts, because the write continues under a new id.
    Restart,
    Fail(Failure),
}

/// How an attempt ended without an answer.
#[derive(Debug)]
pub enum Fault {
    Reply(CallError),
    /// The node refused the connection's credentials.
    Denied(String),
    /// The connection failed.
    Io(String),
}

/// Why a request failed. Only after `Unknown` can it have had an effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    Refused(Refusal),
    Unavailable(String),
    Unreachable(String),
    Unknown,
}

/// One request in progress.
#[derive(Debug, Default)]
pub struct Caller {
    node_count: usize,
    hedge: Nanos,
    deadline: Nanos,
    next_node: usize,
    ask_at: Nanos,
    /// The nodes with an attempt in progress.
    busy: BTreeSet<usize>,
    /// The first stamp's count of decisions.
    seen: Option<u64>,
    /// Copies of the write that may have an effect.
    in_doubt_count: usize,
    /// A `Restart` or `Fail` that `poll` has yet to return.
    decided: Option<Next>,
    denying: BTreeSet<usize>,
    denial: Option<String>,
    unavailable: Option<String>,
    io_error: Option<String>,
}

impl Caller {
    /// Attempts start during `timeout`, and the last one gets another `hedge` to end.
    #[must_use]
    pub fn new(now: Nanos, node_count: usize, timeout: Nanos, hedge: Nanos) -> Self {
        Self { node_count, hedge, deadline: now.after(timeout).after(hedge), ..Self::default() }
    }

    /// Takes the time at which each node last carried a part of a slow request or reply. While that goes on, no further
    /// node is asked, and the request does not fail.
    pub fn on_progress(&mut self, progress_at: impl Fn(usize) -> Nanos) {
        if let Some(at) = self.busy.iter().map(|node| progress_at(*node)).max() {
            self.ask_at = self.ask_at.max(at.after(self.hedge));
            self.deadline = self.deadline.max(at.after(self.hedge));
        }
    }

    pub fn poll(&mut self, now: Nanos) -> Next {
        if let Some(next) = self.decided.take() {
            return next;
        }
        let may_ask = now.after(self.hedge) < self.deadline;
        if now >= self.deadline || !may_ask && self.busy.is_empty() {
            return Next::Fail(self.failure());
        }
        if !may_ask || self.busy.len() == self.node_count {
            return Next::Wait(self.deadline);
        }
        if now < self.ask_at {
            return Next::Wait(self.ask_at);
        }
        while !self.busy.insert(self.next_node % self.node_count) {
            self.next_node += 1;
        }
        let node = self.next_node % self.node_count;
        (self.next_node, self.ask_at) = (node + 1, now.after(self.hedge));
        Next::Ask(node)
    }

    /// The guard for a copy of the write that is about to be sent.
    pub fn on_stamp(&mut self, now: Nanos, stamp: Stamp) -> Guard {
        self.in_doubt_count += 1;
        // The node read its clock before `now`, so its deadline does not come after the caller's.
        Guard {
            seen: *self.seen.get_or_insert(stamp.seen),
            deadline: stamp.now.after(self.deadline.since(now)),
        }
    }

    /// An attempt has ended. `was_stamped` says whether it got as far as [`on_stamp`](Self::on_stamp).
    pub fn on_fault(&mut self, now: Nanos, node: usize, was_stamped: bool, fault: Fault) {
        self.busy.remove(&node);
        self.ask_at = now.after(RETRY_PAUSE);
        if was_stamped && matches!(&fault, Fault::Reply(error) if *error != CallError::Unknown) {
            self.in_doubt_count -= 1;
        }
        match fault {
            // A denial is not committed, so it says nothing about the other copies.
            Fault::Reply(CallError::Refused(it))
                if it.check == Check::Denied && self.in_doubt_count > 0 => {}
            Fault::Reply(CallError::Refused(it)) => {
                self.decided = Some(Next::Fail(Failure::Refused(it)))
            }
            Fault::Reply(CallError::Stale(Stale::Expired)) if self.in_doubt_count > 0 => {
                self.decided = Some(Next::Fail(Failure::Unknown))
            }
            Fault::Reply(CallError::Stale(_)) => {
                self.busy.clear();
                (self.seen, self.in_doubt_count) = (None, 0);
                (self.next_node, self.ask_at) = (node, now);
                self.unavailable =
                    Some("other requests to the catalog kept overtaking this one".into());
                self.decided = Some(Next::Restart);
            }
            Fault::Reply(CallError::Unavailable(reason)) => self.unavailable = Some(reason),
            Fault::Reply(CallError::Unknown) => {}
            Fault::Denied(denial) => {
                self.denial = Some(denial);
                // Another node may have newer grants or another certificate.
                if self.denying.insert(node) && self.denying.len() == self.node_count {
                    self.decided = Some(Next::Fail(self.failure()));
                }
            }
            Fault::Io(error) => self.io_error = Some(error),
        }
    }

    fn failure(&self) -> Failure {
        match (&self.unavailable, &self.denial) {
            _ if self.in_doubt_count > 0 => Failure::Unknown,
            (Some(reason), _) => Failure::Unavailable(reason.clone()),
            (None, Some(denial)) => {
                let (reason, fix) =
                    denial.split_once("; ").unwrap_or((denial, "check the certificate"));
                Failure::Refused(Refusal::new(Check::Denied, reason, fix))
            }
            (None, None) => {
                Failure::Unreachable(self.io_error.as_deref().unwrap_or("timed out").into())
            }
        }
    }
}

#[cfg(test)]
#[test]
fn nothing_is_asked_for_again_while_its_reply_arrives() {
    let second = |count: u64| Nanos::from_millis(1_000 * count);
    let mut caller = Caller::new(second(1), 2, second(5), second(3));
    assert_eq!(caller.poll(second(1)), Next::Ask(0));
    for now in (2..30).map(second) {
        caller.on_progress(|_| now);
        assert!(matches!(caller.poll(now), Next::Wait(_)), "{now:?}");
    }
    caller.on_progress(|_| second(29));
    assert!(matches!(caller.poll(second(32)), Next::Fail(_)));
}
