//! A worker thread for one kind of blocking call. Its queues are bounded, and the event loop never
//! blocks on them.

use std::cell::Cell;
use std::sync::Arc;
use std::thread::JoinHandle;

use crossbeam::channel::{Receiver, Sender, TryRecvError, bounded};

use crate::ring::{Bell, Waker};

/// The event loop's handle to a worker. Dropping it waits for pending work.
#[derive(Debug)]
pub(crate) struct Worker<Request, Response> {
    requests: Option<Sender<Request>>,
    responses: Receiver<Response>,
    bell: Arc<Bell>,
    waker: Waker,
    /// Requests whose responses have not been taken. Avoids polling an empty queue.
    pending_count: Cell<usize>,
    thread: Option<JoinHandle<()>>,
}

impl<Request, Response> Worker<Request, Response>
where
    Request: Send + 'static,
    Response: Send + 'static,
{
    /// Spawns a thread that runs `work` on each request and then wakes the event loop. At most
    /// `count_max` requests may be pending.
    pub(crate) fn start(
        name: &str,
        count_max: usize,
        waker: Waker,
        work: impl Fn(Request) -> Response + Send + 'static,
    ) -> std::io::Result<Self> {
        let (requests, queued) = bounded::<Request>(count_max);
        let (finished, responses) = bounded(count_max);
        let bell = Arc::new(Bell::default());
        let (own_bell, own_waker) = (Arc::clone(&bell), waker.clone());
        let thread = std::thread::Builder::new().name(name.into()).spawn(move || {
            loop {
                let request = match queued.try_recv() {
                    Ok(request) => request,
                    Err(TryRecvError::Empty) => {
                        own_bell.wait();
                        continue;
                    }
                    Err(TryRecvError::Disconnected) => return,
                };
                // The event loop has exited.
                if finished.send(work(request)).is_err() {
                    return;
                }
                own_waker.wake();
            }
        })?;
        Ok(Self {
            requests: Some(requests),
            responses,
            bell,
            waker,
            pending_count: Cell::new(0),
            thread: Some(thread),
        })
    }

    pub(crate) fn submit(&self, request: Request) {
        let requests = self.requests.as_ref().expect("present until drop");
        let queued = requests.try_send(request);
        assert!(queued.is_ok(), "the worker is running and has queue space");
        self.waker.ring_bell(&self.bell);
        self.pending_count.update(|count| count + 1);
    }

    pub(crate) fn pending_count(&self) -> usize {
        self.pending_count.get()
    }

    pub(crate) fn take(&self) -> Option<Response> {
        if self.pending_count.get() == 0 {
            return None;
        }
        let response = self.responses.try_recv().ok()?;
        self.pending_count.update(|count| count - 1);
        Some(response)
    }

    /// Drops the handle without waiting for the thread.
    pub(crate) fn detach(mut self) {
        self.thread = None;
    }
}

impl<Request, Response> Drop for Worker<Request, Response> {
    fn drop(&mut self) {
        self.requests = None;
        self.bell.ring_now();
        if let Some(thread) = self.thread.take() {
            let joined = thread.join();
            assert!(joined.is_ok() || std::thread::panicking(), "the worker thread panicked");
        }
    }
}
