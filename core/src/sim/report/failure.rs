//! Turns a failed assertion into a [`Failure`].
//!
//! Both the checkers and the product assert invariants. This is the only place that catches their panics.
//! With `panic = "abort"`, the program instead exits with the assertion's message.

use std::any::Any;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::marks::Marks;
use crate::id::Nanos;

/// The invariant that a run violated, and when.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The seed of the run.
    pub seed: u64,
    /// The violated invariant: the first line of the assertion's message.
    pub invariant: String,
    /// The rest of the assertion's message, if any.
    pub detail: String,
    /// Virtual time of the failure.
    pub at: Nanos,
    /// The number of the failing event, counted from 1.
    pub event: u64,
    /// Digest of the trace up to the failure.
    pub trace_sum: u128,
    /// Coverage counters at the failure.
    pub marks: Marks,
}

impl Failure {
    /// The invariant up to its first colon, with each number replaced by `#`.
    #[must_use]
    pub fn kind(&self) -> String {
        let message = self.invariant.split(": ").next().unwrap_or_default();
        let mut kind = String::with_capacity(message.len());
        for letter in message.chars() {
            let letter = if letter.is_ascii_digit() { '#' } else { letter };
            if letter != '#' || !kind.ends_with('#') {
                kind.push(letter);
            }
        }
        kind
    }

    /// Whether both failures are of the same kind.
    #[must_use]
    pub fn is_like(&self, other: &Self) -> bool {
        self.kind() == other.kind()
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, invariant, at, event, .. } = self;
        let millis = at.0 / 1_000_000;
        write!(f, "seed {seed}: {invariant} (at {millis} ms, event {event})")?;
        if self.detail.is_empty() { Ok(()) } else { write!(f, "\n{}", self.detail) }
    }
}

impl std::error::Error for Failure {}

/// An assertion's message, split into its first line and the rest.
pub(crate) struct Violation {
    pub(crate) invariant: String,
    pub(crate) detail: String,
}

/// Runs `act` and catches a failed assertion.
pub(crate) fn caught<T>(act: impl FnOnce() -> T) -> Result<T, Violation> {
    // After a panic, only the world's time, trace and counters are used.
    catch_unwind(AssertUnwindSafe(act)).map_err(|cause| Violation::of(&*cause))
}

impl Violation {
    fn of(cause: &(dyn Any + Send)) -> Self {
        let text = cause.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| cause.downcast_ref::<&str>().copied());
        let text = text.unwrap_or("a panic without a message");
        // `assert_eq!` puts a prefix before the message, and the values after it.
        let (text, values) = match text.strip_prefix("assertion `") {
            Some(rest) => match rest.split_once("failed: ") {
                Some((_, rest)) => rest.split_once('\n').unwrap_or((rest, "")),
                None => (text, ""),
            },
            None => (text, ""),
        };
        let (invariant, detail) = text.split_once('\n').unwrap_or((text, values));
        Self { invariant: invariant.to_owned(), detail: detail.trim_end().to_owned() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn violation(text: &str) -> Violation {
        Violation::of(&text.to_owned())
    }

    fn failure(invariant: &str) -> Failure {
        Failure {
            seed: 1,
            invariant: invariant.to_owned(),
            detail: String::new(),
            at: Nanos(0),
            event: 0,
            trace_sum: 0,
            marks: Marks::default(),
        }
    }

    #[test]
    fn an_assertion_is_split_into_invariant_and_detail() {
        let plain = violation("two leaders of term 3: 0 and 2");
        assert_eq!(plain.invariant, "two leaders of term 3: 0 and 2");
        assert_eq!(plain.detail, "");
        let values =
            violation("assertion `left == right` failed: all hold the same\n  left: 1\n right: 2");
        assert_eq!(values.invariant, "all hold the same");
        assert_eq!(values.detail, "  left: 1\n right: 2");
        let lines = violation("recovery timed out\n  node 0 follows");
        assert_eq!(lines.invariant, "recovery timed out");
        assert_eq!(lines.detail, "  node 0 follows");
    }

    #[test]
    fn a_failure_kind_ignores_numbers() {
        let first = failure("two leaders of term 3: 0 and 2");
        assert!(first.is_like(&failure("two leaders of term 1234: 1 and 0")));
        assert!(!first.is_like(&failure("two blocks of term 3: 0 and 2")));
    }
}
