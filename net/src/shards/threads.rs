//! The shard threads of a node. They start together, and when one fails, all stop.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam::channel::{Receiver, RecvTimeoutError, bounded};
use ringwood_core::topology::Topology;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::sync::watch;
use tokio::time::timeout_at;

use super::launch::Plan;
use super::{Running, Shards};
use crate::event_loop::mesh::Mesh;
use crate::event_loop::{STOP_TIME_MAX, ShardEvent};
use crate::failure::{NodeFailure, StartError};
use crate::ring::Socket;
use crate::threading::lock;

/// How long a stop may take. A stalled disk does not delay it further.
const STOP_TIMEOUT: Duration = STOP_TIME_MAX.saturating_add(Duration::from_secs(1));

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Ending {
    /// Set when the threads are told to stop.
    deadline: Option<Instant>,
    pub(super) has_failed: bool,
}

impl Ending {
    pub(super) fn begin(&mut self) {
        self.deadline.get_or_insert(Instant::now() + STOP_TIMEOUT);
    }
}

/// The running threads. Dropping them stops them and waits.
#[derive(Debug)]
pub(crate) struct Threads {
    handles: Arc<Mutex<Vec<JoinHandle<()>>>>,
    pub(crate) shards: Shards,
    pub(crate) stopping: Arc<AtomicBool>,
    /// Disconnects when all threads have ended.
    failures: Receiver<NodeFailure>,
    ending: watch::Receiver<Ending>,
    /// The io_uring features in use.
    pub(crate) uring: String,
}

impl Threads {
    /// Starts all shards. Their events end when the last of them has stopped.
    pub(crate) fn start(
        node_name: &str,
        plan: Plan,
        topology: &Arc<Topology>,
        listener: Option<Socket>,
    ) -> Result<(Self, UnboundedReceiver<ShardEvent>), StartError> {
        plan.check_journals()?;
        plan.timing.record_lease(&plan.root)?;
        plan.board.set_topology(Arc::clone(topology));
        let ((fail, failures), (events, received)) = (bounded(1), unbounded_channel());
        let running = Arc::new(Running {
            plan,
            node_name: node_name.to_owned(),
            mesh: Mesh::new(),
            stopping: Arc::default(),
            handles: Arc::default(),
            events,
            failures: fail,
            ending: watch::Sender::default(),
        });
        let mut threads = Self {
            handles: Arc::clone(&running.handles),
            shards: Shards(Arc::downgrade(&running)),
            stopping: Arc::clone(&running.stopping),
            failures,
            ending: running.ending.subscribe(),
            uring: String::new(),
        };
        let started = running.start_shards(topology, listener);
        // After an error, `threads` waits until this is gone.
        drop(running);
        threads.uring = started?;
        Ok((threads, received))
    }

    pub(crate) fn count(&self) -> usize {
        lock(&self.handles).len()
    }

    pub(crate) fn are_running(&self) -> bool {
        !lock(&self.handles).iter().any(JoinHandle::is_finished)
    }

    /// Blocks until all threads have ended, and returns the first failure.
    pub(crate) fn wait(&self) -> Result<(), NodeFailure> {
        self.result(self.failures.iter().reduce(|first, _| first))
    }

    /// Like `wait`, but it gives up on threads that are stuck.
    pub(crate) async fn ended(&self) -> Result<(), NodeFailure> {
        let mut ending = self.ending.clone();
        let _ = ending.wait_for(|it| it.deadline.is_some()).await;
        let deadline = ending.borrow().deadline.unwrap_or_else(Instant::now);
        let is_stuck = timeout_at(deadline.into(), ending.wait_for(|_| false)).await.is_err();
        let failure = self.failures.try_recv().ok();
        self.result(failure.or(is_stuck.then_some(NodeFailure::Stuck)))
    }

    fn result(&self, failure: Option<NodeFailure>) -> Result<(), NodeFailure> {
        let ending = *self.ending.borrow();
        match failure {
            None if ending.deadline.is_some() && !ending.has_failed => Ok(()),
            failure => Err(failure.unwrap_or(NodeFailure::Vanished)),
        }
    }

    pub(crate) fn begin_stop(&self) {
        if let Some(running) = self.shards.0.upgrade() {
            running.stop();
        }
    }

    pub(crate) fn stop(&mut self) -> Result<(), NodeFailure> {
        let handles = std::mem::take(&mut *lock(&self.handles));
        if handles.is_empty() {
            return Ok(());
        }
        self.begin_stop();
        let deadline = Instant::now() + STOP_TIMEOUT;
        let mut result = Ok(());
        loop {
            match self.failures.recv_deadline(deadline) {
                Ok(failure) => result = result.and(Err(failure)),
                // A thread that is blocked in the kernel cannot be ended.
                Err(RecvTimeoutError::Timeout) => return result.and(Err(NodeFailure::Stuck)),
                Err(RecvTimeoutError::Disconnected) => break,
            }
        }
        // The kernel holds an exiting thread until the operations of its ring have completed.
        let (joined, has_joined) = bounded(1);
        let join = move || {
            handles.into_iter().for_each(|it| drop(it.join()));
            let _ = joined.send(());
        };
        if std::thread::Builder::new().spawn(join).is_ok()
            && has_joined.recv_deadline(deadline).is_err()
        {
            return result.and(Err(NodeFailure::Stuck));
        }
        result
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        // A caller that wants the result calls `stop` or `wait`.
        let _ = self.stop();
    }
}
