//! The shard threads of a node. They start together, and when one fails, all stop.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crossbeam::channel::{Receiver, RecvTimeoutError, bounded};
use ringwood_core::topology::Topology;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

use super::launch::Plan;
use super::{Running, Shards};
use crate::event_loop::mesh::Mesh;
use crate::event_loop::{STOP_TIME_MAX, ShardEvent};
use crate::failure::{NodeFailure, StartError};
use crate::ring::Socket;
use crate::threading::lock;

/// How long a stop may take. A stalled disk does not delay it further.
const STOP_TIMEOUT: Duration = STOP_TIME_MAX.saturating_add(Duration::from_secs(1));

/// The running threads. Dropping them stops them and waits.
#[derive(Debug)]
pub(crate) struct Threads {
    handles: Arc<Mutex<Vec<JoinHandle<()>>>>,
    pub(crate) shards: Shards,
    pub(crate) stopping: Arc<AtomicBool>,
    /// Disconnects when all threads have ended.
    failures: Receiver<NodeFailure>,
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
        });
        let mut threads = Self {
            handles: Arc::clone(&running.handles),
            shards: Shards(Arc::downgrade(&running)),
            stopping: Arc::clone(&running.stopping),
            failures,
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
    pub(crate) fn wait(&self) -> NodeFailure {
        self.failures
            .iter()
            .reduce(|first, _| first)
            .unwrap_or(NodeFailure::Vanished)
    }

    pub(crate) fn stop(&mut self) -> Result<(), NodeFailure> {
        let handles = std::mem::take(&mut *lock(&self.handles));
        if handles.is_empty() {
            return Ok(());
        }
        if let Some(running) = self.shards.0.upgrade() {
            running.stop();
        }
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
