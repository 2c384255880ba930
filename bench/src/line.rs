//! `Line`: the load generator's in-flight appends, queued per lane, and the tally of completed
//! ones.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Wake, Waker};

use ringwood_core::id::Nanos;
use ringwood_net::client::Outcome;
use ringwood_net::clock;

use crate::schedule::Window;
use crate::tally::{Instants, Tally};

#[derive(Debug)]
struct Flight<P> {
    offered: Offered,
    pending: P,
}

/// An append that the target has accepted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Offered {
    /// Identifies a (producer, log) pair. The appends of one lane complete in order.
    pub(crate) lane: usize,
    /// Bytes of its record.
    pub(crate) size: usize,
    pub(crate) planned: Nanos,
    pub(crate) sent: Nanos,
    /// The part of the delay from `planned` to `sent` that the generator caused.
    pub(crate) slip: Nanos,
}

/// The lanes whose oldest append may have ended. Polling all of ten thousand lanes would cost more
/// than the appends do.
#[derive(Debug, Default)]
struct Woken(Mutex<(Vec<usize>, Option<Waker>)>);

impl Woken {
    /// The lanes, and the task to wake for the next one.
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
pub(crate) struct Line<P> {
    /// One queue per lane. A lane's log is `lane % log_count`.
    flights: Vec<VecDeque<Flight<P>>>,
    /// By lane; created at its first append.
    wakers: Vec<Option<Waker>>,
    woken: Arc<Woken>,
    /// Lanes to poll in the next `collect`, besides the woken ones.
    due: Vec<usize>,
    log_count: usize,
    in_flight_count: usize,
    sent_count: u64,
    /// Counts every send and completion, so that the caller can detect progress.
    moved_count: u64,
    window: Window,
    tally: Tally,
}

impl<P: Future<Output = Outcome> + Unpin> Line<P> {
    pub(crate) fn new(window: Window, log_count: usize, lane_count: usize) -> Self {
        Self {
            flights: (0..lane_count).map(|_| VecDeque::new()).collect(),
            wakers: vec![None; lane_count],
            woken: Arc::default(),
            due: Vec::new(),
            log_count,
            in_flight_count: 0,
            sent_count: 0,
            moved_count: 0,
            window,
            tally: Tally::new(window, log_count),
        }
    }

    pub(crate) fn in_flight_count(&self) -> usize {
        self.in_flight_count
    }

    /// Number of appends sent that belong to the measurement window.
    pub(crate) fn sent_count(&self) -> u64 {
        self.sent_count
    }

    pub(crate) fn moved_count(&self) -> u64 {
        self.moved_count
    }

    /// Adds an append that the target has accepted.
    pub(crate) fn push(&mut self, offered: Offered, pending: P) {
        let Offered { planned, slip, .. } = offered;
        if self.flights[offered.lane].is_empty() {
            self.due.push(offered.lane);
        }
        self.flights[offered.lane].push_back(Flight { offered, pending });
        self.in_flight_count += 1;
        self.moved_count += 1;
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
            let (context, flights) = (&mut Context::from_waker(waker), &mut self.flights[lane]);
            while let Some(oldest) = flights.front_mut() {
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
                flights.pop_front();
                self.in_flight_count -= 1;
                self.moved_count += 1;
            }
        }
    }

    /// Counts all remaining appends as unknown, and returns the final tally.
    pub(crate) fn give_up(mut self, now: Nanos) -> Tally {
        for flight in self.flights.iter().flatten() {
            self.tally.on_given_up(flight.offered.planned);
        }
        self.tally.on_over(now);
        self.tally
    }
}
