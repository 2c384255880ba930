//! `InFlight`: the load generator's pending appends, queued per lane, and the tally of completed
//! ones.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Wake, Waker};

use ringwood_core::id::Nanos;
use ringwood_net::client::Outcome;
use ringwood_net::clock;

use crate::ledger::Ledger;
use crate::schedule::Window;
use crate::stamp::STAMP_SIZE;
use crate::tally::{Instants, Tally};

#[derive(Debug)]
struct Append<P> {
    offered: Offered,
    pending: P,
}

/// An append that the target has accepted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Offered {
    /// Identifies a (producer, log) pair. The appends of one lane complete in order.
    pub(crate) lane: usize,
    /// Size of its record, in bytes.
    pub(crate) size: usize,
    pub(crate) planned: Nanos,
    pub(crate) sent: Nanos,
    /// The part of the delay from `planned` to `sent` that the generator caused.
    pub(crate) slip: Nanos,
}

/// The lanes whose oldest append may have completed. With thousands of lanes, polling all of them
/// would cost more than the appends do.
#[derive(Debug, Default)]
struct Woken(Mutex<(Vec<usize>, Option<Waker>)>);

impl Woken {
    /// Locks the woken lanes, and the task to wake when one is added.
    fn lock(&self) -> MutexGuard<'_, (Vec<usize>, Option<Waker>)> {
        self.0.lock().expect("nothing panics under this lock")
    }
}

struct LaneWaker {
    lane: usize,
    woken: Arc<Woken>,
}

impl Wake for LaneWaker {
    fn wake(self: Arc<Self>) {
        let (lanes, task) = &mut *self.woken.lock();
        lanes.push(self.lane);
        if let Some(task) = task.take() {
            task.wake();
        }
    }
}

/// ```text
///   lane 0   [oldest] [ ] [ ] [ ] [newest]      only the oldest is polled
///   lane 1   [oldest] [ ] [newest]
/// ```
#[derive(Debug)]
pub(crate) struct InFlight<P> {
    /// One queue per lane. A lane's log is `lane % log_count`.
    queues: Vec<VecDeque<Append<P>>>,
    /// One waker per lane, created at its first append.
    wakers: Vec<Option<Waker>>,
    woken: Arc<Woken>,
    /// Lanes to poll in the next `collect`, besides the woken ones.
    due: Vec<usize>,
    log_count: usize,
    in_flight_count: usize,
    sent_count: u64,
    /// Counts every send and completion, so that the caller can detect progress.
    progress_count: u64,
    window: Window,
    tally: Tally,
    ledgers: Vec<Arc<Ledger>>,
}

impl<P: Future<Output = Outcome> + Unpin> InFlight<P> {
    pub(crate) fn new(
        window: Window,
        log_count: usize,
        lane_count: usize,
        ledgers: &[Arc<Ledger>],
    ) -> Self {
        Self {
            queues: (0..lane_count).map(|_| VecDeque::new()).collect(),
            wakers: vec![None; lane_count],
            woken: Arc::default(),
            due: Vec::new(),
            log_count,
            in_flight_count: 0,
            sent_count: 0,
            progress_count: 0,
            window,
            tally: Tally::new(window, log_count),
            ledgers: ledgers.to_vec(),
        }
    }

    pub(crate) fn in_flight_count(&self) -> usize {
        self.in_flight_count
    }

    /// Number of appends sent that belong to the measurement window.
    pub(crate) fn sent_count(&self) -> u64 {
        self.sent_count
    }

    pub(crate) fn tally(&self) -> &Tally {
        &self.tally
    }

    pub(crate) fn cut_short(&mut self, window: Window) {
        (self.window, self.tally.window) = (window, window);
    }

    pub(crate) fn progress_count(&self) -> u64 {
        self.progress_count
    }

    /// Adds an append that the target has accepted.
    pub(crate) fn push(&mut self, offered: Offered, pending: P) {
        let Offered { planned, slip, .. } = offered;
        if self.queues[offered.lane].is_empty() {
            self.due.push(offered.lane);
        }
        self.queues[offered.lane].push_back(Append { offered, pending });
        self.in_flight_count += 1;
        self.progress_count += 1;
        self.sent_count += u64::from(self.window.measures(planned));
        self.tally.on_sent(planned, slip);
    }

    /// Tallies all completed appends, and registers a waker for the oldest pending one of each
    /// lane.
    pub(crate) fn collect(&mut self, context: &mut Context<'_>) {
        // Read the clock only once for the whole batch.
        let mut now = None;
        {
            let (lanes, task) = &mut *self.woken.lock();
            self.due.append(lanes);
            *task = Some(context.waker().clone());
        }
        for lane in self.due.drain(..) {
            let waker = self.wakers[lane].get_or_insert_with(|| {
                let woken = Arc::clone(&self.woken);
                Arc::new(LaneWaker { lane, woken }).into()
            });
            let (context, queues) = (&mut Context::from_waker(waker), &mut self.queues[lane]);
            while let Some(oldest) = queues.front_mut() {
                let Poll::Ready(outcome) = Pin::new(&mut oldest.pending).poll(context) else {
                    break;
                };
                let at = Instants {
                    planned: oldest.offered.planned,
                    sent: oldest.offered.sent,
                    ended: *now.get_or_insert_with(clock::now),
                };
                let (log, size) = (lane % self.log_count, oldest.offered.size);
                self.tally.on_end(log, size, at, outcome);
                if size >= STAMP_SIZE && matches!(outcome, Outcome::Committed { .. }) {
                    self.ledgers.iter().for_each(|it| it.on_acked(log, at.planned));
                }
                queues.pop_front();
                self.in_flight_count -= 1;
                self.progress_count += 1;
            }
        }
    }

    /// Counts all remaining appends as unknown, and returns the final tally.
    pub(crate) fn give_up(mut self, now: Nanos) -> Tally {
        for append in self.queues.iter().flatten() {
            self.tally.on_given_up(append.offered.planned);
        }
        self.tally.on_over(now);
        self.tally
    }
}
