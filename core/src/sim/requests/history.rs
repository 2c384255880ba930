//! Checks that the requests about one log name or one lease are linearizable.
//!
//! The model is independent of the catalog: a register that is empty or has an owner. A request with an
//! unknown outcome may take effect once or never, but not after a later request about the same subject.

use std::collections::BTreeSet;

use crate::id::Nanos;

/// Creating a log or acquiring a lease takes the register; deleting or releasing frees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verb {
    CreateLog,
    DeleteLog,
    Acquire(usize),
    Release(usize),
    /// A read of the owner. An existing log has owner 0.
    Saw(Option<usize>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    Accepted,
    /// Refused because of the register's state.
    Refused,
    /// Refused for another reason.
    Declined,
    Unknown,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Operation {
    pub(super) verb: Verb,
    pub(super) started_at: Nanos,
    pub(super) ended_at: Nanos,
    pub(super) ending: Ending,
}

type State = Option<usize>;

impl Verb {
    fn subject(self) -> Option<usize> {
        match self {
            Self::CreateLog | Self::DeleteLog => Some(0),
            Self::Acquire(holder) | Self::Release(holder) => Some(holder),
            Self::Saw(_) => None,
        }
    }

    /// The next state, or `None` if the request is refused.
    fn apply(self, state: State) -> Option<State> {
        match self {
            Self::CreateLog => state.is_none().then_some(Some(0)),
            Self::DeleteLog => state.is_some().then_some(None),
            Self::Acquire(holder) => state.is_none_or(|it| it == holder).then_some(Some(holder)),
            Self::Release(holder) => (state == Some(holder)).then_some(None),
            Self::Saw(seen) => (state == seen).then_some(state),
        }
    }
}

impl Operation {
    fn precedes(&self, other: &Self) -> bool {
        let is_ordered = self.ending != Ending::Unknown
            || other.ending != Ending::Unknown && self.verb.subject() == other.verb.subject();
        is_ordered && self.ended_at < other.started_at
    }

    /// The state after this operation, if it can be the next one.
    fn step(&self, state: State) -> Option<State> {
        match self.ending {
            Ending::Accepted | Ending::Unknown => self.verb.apply(state),
            Ending::Refused => self.verb.apply(state).is_none().then_some(state),
            Ending::Declined => Some(state),
        }
    }
}

/// Searches for an order of at most 128 operations that explains their results.
pub(super) fn is_linearizable(history: &[Operation]) -> bool {
    let set_of = |is_member: &dyn Fn(&Operation) -> bool| -> u128 {
        (0..).zip(history).map(|(at, it)| u128::from(is_member(it)) << at).sum()
    };
    let required = set_of(&|it| it.ending != Ending::Unknown);
    let before: Vec<u128> = history.iter().map(|it| set_of(&|other| other.precedes(it))).collect();
    let (mut stack, mut visited) = (vec![(0, None)], BTreeSet::new());
    while let Some((done, state)) = stack.pop() {
        if required & !done == 0 {
            return true;
        }
        for (at, operation) in history.iter().enumerate() {
            let is_ready = done & 1 << at == 0 && before[at] & required & !done == 0;
            // Predecessors that are not done yet had an unknown outcome, and can no longer take effect.
            if is_ready && let Some(state) = operation.step(state) {
                let next = (done | before[at] | 1 << at, state);
                stack.extend(visited.insert(next).then_some(next));
            }
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::Ending::{Accepted, Refused, Unknown};
    use super::Verb::{Acquire, CreateLog, DeleteLog, Release, Saw};
    use super::*;

    fn holds(sequence: &[(Verb, Ending)]) -> bool {
        let operation = |(at, &(verb, ending)): (u64, &(Verb, Ending))| Operation {
            verb,
            started_at: Nanos(at),
            ended_at: Nanos(at),
            ending,
        };
        is_linearizable(&(0..).zip(sequence).map(operation).collect::<Vec<_>>())
    }

    #[test]
    fn an_unknown_request_may_be_late_but_not_later_than_the_next_about_its_subject() {
        let (free, held) = ((Saw(None), Accepted), (Saw(Some(0)), Accepted));
        assert!(holds(&[(Acquire(0), Unknown), free, (Release(1), Refused), held]));
        assert!(holds(&[(Acquire(0), Unknown), free, free]));
        assert!(!holds(&[(Acquire(0), Unknown), (Release(0), Refused), held]));
        assert!(!holds(&[
            (CreateLog, Accepted),
            (DeleteLog, Accepted),
            (CreateLog, Accepted),
            free
        ]));
        assert!(!holds(&[(Acquire(0), Accepted), (Acquire(1), Accepted)]));
    }
}
