//! The outcome of a queued record. A batch shares one slot, so a record needs no channel of its
//! own.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Context, Poll, Waker};

use ringwood_core::InlineVec;
use ringwood_core::client::AppendError;
use ringwood_core::client::Outcome;

/// A batch's outcome, set once.
#[derive(Debug, Default)]
pub(super) struct SharedOutcome {
    /// The outcome of the first record; the others have consecutive offsets.
    outcome: OnceLock<Outcome>,
    /// The details of a failure, set before the outcome.
    pub(super) error: OnceLock<AppendError>,
    wakers: Mutex<InlineVec<Waker>>,
}

impl SharedOutcome {
    /// Sets the outcome and wakes all waiters.
    pub(super) fn settle(&self, outcome: Outcome) {
        assert!(self.outcome.set(outcome).is_ok(), "a batch has one outcome");
        // Set before taking the lock: a poll has either registered its waker or will see the
        // outcome.
        let wakers = std::mem::take(&mut *self.wakers());
        wakers.into_iter().for_each(Waker::wake);
    }

    pub(super) fn reset(&mut self) {
        (self.outcome, self.error) = Default::default();
    }

    fn wakers(&self) -> MutexGuard<'_, InlineVec<Waker>> {
        self.wakers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Lower level: a future for one record's [`Outcome`]. Dropping it does not cancel the append.
#[derive(Debug)]
#[must_use = "the outcome says whether the record is in the log"]
pub struct Pending {
    state: State,
}

#[derive(Debug)]
enum State {
    Refused(Box<AppendError>),
    Waiting {
        shared_outcome: Arc<SharedOutcome>,
        /// The record's index in its batch.
        index: u64,
        /// The index of this future's waker, once registered.
        waker: Option<usize>,
    },
}

impl Pending {
    pub(super) fn refused(error: AppendError) -> Self {
        Self { state: State::Refused(Box::new(error)) }
    }

    pub(super) fn waiting(shared_outcome: Arc<SharedOutcome>, index: u64) -> Self {
        Self { state: State::Waiting { shared_outcome, index, waker: None } }
    }

    /// The outcome, if it is known by now.
    #[must_use]
    pub fn outcome(&self) -> Option<Outcome> {
        match &self.state {
            State::Refused(error) => Some(error.outcome()),
            State::Waiting { shared_outcome, index, .. } => {
                let first = shared_outcome.outcome.get();
                first.map(|first| first.further(*index))
            }
        }
    }

    /// The details of an outcome other than `Committed`, such as the receipt for an unknown one. Await
    /// `&mut pending` first.
    #[must_use]
    pub fn error(&self) -> Option<AppendError> {
        self.error_for(1)
    }

    /// The same for `count` records from this one on.
    pub(super) fn error_for(&self, count: u64) -> Option<AppendError> {
        let (shared_outcome, index) = match &self.state {
            State::Refused(error) => return Some(**error),
            State::Waiting { shared_outcome, index, .. } => (shared_outcome, *index),
        };
        Some(match (*shared_outcome.outcome.get()?, shared_outcome.error.get()) {
            (Outcome::Committed { .. }, _) => return None,
            (_, Some(AppendError::Unknown(receipt))) => {
                AppendError::Unknown(receipt.map(|it| it.part(index, count)))
            }
            (_, Some(error)) => *error,
            (Outcome::NotCommitted(reason), None) => AppendError::NotCommitted(reason),
            (Outcome::Unknown, None) => AppendError::Unknown(None),
        })
    }
}

impl Future for Pending {
    type Output = Outcome;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Outcome> {
        if let Some(outcome) = self.outcome() {
            return Poll::Ready(outcome);
        }
        let this = &mut *self;
        if let State::Waiting { shared_outcome, waker, .. } = &mut this.state {
            let mut wakers = shared_outcome.wakers();
            if shared_outcome.outcome.get().is_none() {
                match *waker {
                    Some(at) => wakers[at].clone_from(cx.waker()),
                    None => {
                        *waker = Some(wakers.len());
                        wakers.push(cx.waker().clone());
                    }
                }
                return Poll::Pending;
            }
        }
        this.outcome().map_or(Poll::Pending, Poll::Ready)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Wake;

    use ringwood_core::frame::code::Durability;

    use super::*;

    #[derive(Default)]
    struct Count(AtomicUsize);

    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn each_waiter_is_woken_once_and_gets_its_own_offset() {
        let shared_outcome = Arc::new(SharedOutcome::default());
        let mut pending = [0, 1].map(|index| Pending::waiting(Arc::clone(&shared_outcome), index));
        let counts = [Arc::new(Count::default()), Arc::new(Count::default())];
        for _ in 0..3 {
            for (pending, count) in pending.iter_mut().zip(&counts) {
                let waker = Waker::from(Arc::clone(count));
                let mut cx = Context::from_waker(&waker);
                assert!(Pin::new(pending).poll(&mut cx).is_pending());
            }
        }
        shared_outcome.settle(Outcome::Committed {
            offset: 40,
            term: 1,
            durability: Durability::Quorum,
        });
        for (index, count) in counts.iter().enumerate() {
            assert_eq!(count.0.load(Ordering::Relaxed), 1);
            let offset = pending[index].outcome().and_then(|o| o.offset());
            assert_eq!(offset, Some(40 + index as u64));
        }
    }
}
