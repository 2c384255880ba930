//! A connection through memory between a client and a shard of the same process.
//!
//! Each direction is a bounded queue of slices, which are passed on without a copy. Like a socket, it
//! delivers them in order, and reports the other end's close after the last of them. A side is woken with a
//! system call only if it sleeps.

use std::collections::VecDeque;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Context, Poll};

use bytes::Bytes;
use crossbeam::queue::SegQueue;
use ringwood_core::id::Nanos;
use tokio::io::unix::AsyncFd;

use crate::ring::{Bell, Ring, Socket, Waker};
use crate::threading::lock;

/// A sender waits while its queue holds this many bytes, as it would for a socket's buffer.
const QUEUE_SIZE_MAX: usize = 2 << 20;

/// What carries an accepted connection.
#[derive(Debug)]
pub(crate) enum Carrier {
    Socket(Socket),
    Pipe(ShardEnd),
}

impl Carrier {
    pub(crate) fn pipe(&self) -> Option<&ShardEnd> {
        match self {
            Self::Socket(_) => None,
            Self::Pipe(pipe) => Some(pipe),
        }
    }

    /// Whether bytes have arrived that the shard has not read.
    pub(crate) fn has_unread(&self) -> bool {
        match self {
            Self::Socket(socket) => socket.has_unread(),
            Self::Pipe(pipe) => pipe.unread_count() > 0,
        }
    }
}

/// One direction.
#[derive(Debug, Default)]
struct Queue {
    slices: SegQueue<Bytes>,
    size: AtomicUsize,
    /// The sender has been dropped.
    is_closed: AtomicBool,
}

impl Queue {
    fn is_full(&self) -> bool {
        self.size.load(Ordering::SeqCst) >= QUEUE_SIZE_MAX
    }

    fn push(&self, slice: Bytes) {
        self.size.fetch_add(slice.len(), Ordering::SeqCst);
        self.slices.push(slice);
    }

    /// Calls `on_room` if the queue stops being full.
    fn pop(&self, on_room: impl FnOnce()) -> Option<Bytes> {
        let slice = self.slices.pop()?;
        let before = self.size.fetch_sub(slice.len(), Ordering::SeqCst);
        if before >= QUEUE_SIZE_MAX && before - slice.len() < QUEUE_SIZE_MAX {
            on_room();
        }
        Some(slice)
    }

    fn has_ended(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst) && self.slices.is_empty()
    }
}

#[derive(Debug)]
struct Pipe {
    requests: Queue,
    replies: Queue,
    /// Replies were waiting when the shard last looked, and the client has taken none since. Whoever takes slices from
    /// `replies` holds this lock. The shard never waits for it.
    is_stalled: Mutex<bool>,
    client: Arc<Bell>,
    /// The shard that has answered the hello, and how long it polls after load.
    shard: OnceLock<(Waker, Nanos)>,
}

impl Pipe {
    fn wake_shard(&self) {
        if let Some((waker, _)) = self.shard.get() {
            waker.wake();
        }
    }
}

/// Creates a pipe whose client runs on the current tokio runtime.
pub(crate) fn open() -> io::Result<(ClientEnd, ShardEnd)> {
    let (bell, eventfd) = Bell::for_task()?;
    let pipe = Arc::new(Pipe {
        requests: Queue::default(),
        replies: Queue::default(),
        is_stalled: Mutex::new(false),
        client: Arc::new(bell),
        shard: OnceLock::new(),
    });
    let client =
        ClientEnd { pipe: Arc::clone(&pipe), eventfd, unread: None, waits_for_room: false };
    Ok((client, ShardEnd(pipe)))
}

/// The node's end. Dropping it closes the pipe.
#[derive(Debug)]
pub(crate) struct ShardEnd(Arc<Pipe>);

impl ShardEnd {
    pub(crate) fn unread_count(&self) -> usize {
        self.0.requests.slices.len()
    }

    /// Whether the client has closed the pipe, and all its slices have been received.
    pub(crate) fn has_ended(&self) -> bool {
        self.0.requests.has_ended()
    }

    pub(crate) fn receive(&self, ring: &Ring) -> Option<Bytes> {
        let wake_client = || ring.waker().ring_bell(&self.0.client);
        self.0.requests.pop(wake_client)
    }

    /// Whether the last send is complete. If not, the client wakes the shard once it has made room or left.
    pub(crate) fn has_room(&self) -> bool {
        !self.0.replies.is_full() || self.0.requests.is_closed.load(Ordering::SeqCst)
    }

    /// Queues slices for the client. From the first call on, the client wakes this ring.
    pub(crate) fn send(&self, slices: impl Iterator<Item = Bytes>, ring: &Ring) {
        let is_first = self.0.shard.get().is_none();
        let (waker, _) = self.0.shard.get_or_init(|| (ring.waker(), ring.linger()));
        if is_first {
            // The client may have sent or left before it could wake a shard.
            std::sync::atomic::fence(Ordering::SeqCst);
            waker.wake();
        }
        slices.for_each(|slice| self.0.replies.push(slice));
        waker.ring_bell(&self.0.client);
    }

    /// Replaces the queued slices by copies, if the client has taken none since the last call.
    pub(crate) fn copy_stalled_replies(&self, ring: &Ring) {
        let Ok(mut is_stalled) = self.0.is_stalled.try_lock() else {
            return;
        };
        let slices = &self.0.replies.slices;
        if *is_stalled {
            for _ in 0..slices.len() {
                let slice = slices.pop().expect("the lock keeps the client from taking a slice");
                slices.push(if slice.is_unique() { slice } else { Bytes::copy_from_slice(&slice) });
            }
            // The client may have seen an empty queue meanwhile.
            ring.waker().ring_bell(&self.0.client);
        }
        *is_stalled = !slices.is_empty();
    }
}

impl Drop for ShardEnd {
    fn drop(&mut self) {
        self.0.replies.is_closed.store(true, Ordering::SeqCst);
        self.0.client.ring_now();
    }
}

/// The client's end, for one task. Dropping it closes the pipe.
#[derive(Debug)]
pub(crate) struct ClientEnd {
    pipe: Arc<Pipe>,
    eventfd: AsyncFd<Arc<OwnedFd>>,
    /// What [`put_back`](Self::put_back) has returned.
    unread: Option<Bytes>,
    waits_for_room: bool,
}

impl ClientEnd {
    /// Waits for a slice. Returns false at the end of the stream.
    pub(crate) fn poll_readable(&mut self, cx: &mut Context<'_>) -> Poll<bool> {
        loop {
            if self.unread.is_some() || !self.pipe.replies.slices.is_empty() {
                return Poll::Ready(true);
            }
            if self.pipe.replies.has_ended() {
                return Poll::Ready(false);
            }
            if !self.arm(cx) {
                return Poll::Pending;
            }
        }
    }

    pub(crate) fn receive(&mut self) -> Option<Bytes> {
        if self.unread.is_some() {
            return self.unread.take();
        }
        let mut is_stalled = lock(&self.pipe.is_stalled);
        *is_stalled = false;
        self.pipe.replies.pop(|| self.pipe.wake_shard())
    }

    /// Makes this the next slice that is received, unless it is empty.
    pub(crate) fn put_back(&mut self, rest: Bytes) {
        self.unread = Some(rest).filter(|it| !it.is_empty());
    }

    /// Takes slices while there is room. If any are left, the task is woken once there is more.
    pub(crate) fn send(&mut self, slices: &mut VecDeque<Bytes>, cx: &mut Context<'_>) {
        let (requests, count) = (&self.pipe.requests, slices.len());
        while let Some(slice) = slices.pop_front_if(|_| !requests.is_full()) {
            requests.push(slice);
        }
        if slices.len() < count {
            self.pipe.wake_shard();
        }
        self.waits_for_room = !slices.is_empty();
        if self.waits_for_room {
            self.arm(cx);
        }
    }

    /// Whether the shard has closed the pipe. Its last slices may still be unread.
    pub(crate) fn is_closed(&self) -> bool {
        self.pipe.replies.is_closed.load(Ordering::SeqCst)
    }

    /// How long the shard polls after load; zero if it is not polled.
    pub(crate) fn linger(&self) -> Nanos {
        self.pipe.shard.get().map_or(Nanos(0), |it| it.1)
    }

    /// Has the shard's next ring wake the task. Returns whether it has rung since the last call.
    fn arm(&self, cx: &mut Context<'_>) -> bool {
        let mut has_rung = self.pipe.client.arm();
        // Each write to an eventfd is a new edge, so it need not be read.
        while let Poll::Ready(Ok(mut ready)) = self.eventfd.poll_read_ready(cx) {
            ready.clear_ready();
            has_rung = true;
        }
        // Both directions share the bell, and the other one may have been polled already.
        if has_rung && self.waits_for_room {
            cx.waker().wake_by_ref();
        }
        has_rung
    }
}

impl Drop for ClientEnd {
    fn drop(&mut self) {
        self.pipe.requests.is_closed.store(true, Ordering::SeqCst);
        std::sync::atomic::fence(Ordering::SeqCst);
        self.pipe.wake_shard();
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;
    use std::time::Duration;

    use super::*;
    use crate::ring::{IoBackend, RingOptions};

    const SLICE_COUNT: usize = 20_000;

    /// Sizes that fill a queue now and then. The length identifies the slice.
    fn slice(all: &Bytes, number: usize) -> Bytes {
        all.slice(..1 + number * 7919 % all.len())
    }

    #[tokio::test]
    async fn only_the_replies_of_a_stalled_client_are_copied() {
        let ring = Ring::with_backend(&RingOptions::default(), IoBackend::Auto).unwrap();
        let (mut client, shard) = open().unwrap();
        let slab = Bytes::from(Vec::from_iter(0..5));
        shard.send((0..5).map(|at| slab.slice(at..=at)), &ring);
        for at in 0..2 {
            shard.copy_stalled_replies(&ring);
            assert_eq!(client.receive().unwrap().as_ptr(), slab[at..].as_ptr());
        }
        shard.copy_stalled_replies(&ring);
        assert!(!slab.is_unique());
        shard.copy_stalled_replies(&ring);
        assert!(slab.is_unique());
        assert_eq!(Vec::from_iter(std::iter::from_fn(|| client.receive())).concat(), [2, 3, 4]);
    }

    /// Sends back what it receives, one slice at a time, until the client leaves. It sleeps without a timeout
    /// that could hide a lost wake-up.
    fn echo(pipe: &ShardEnd) {
        let mut ring = Ring::with_backend(&RingOptions::default(), IoBackend::Auto).unwrap();
        pipe.send(std::iter::empty(), &ring);
        while !pipe.has_ended() {
            let limit = Some(Duration::from_secs(120));
            assert!(ring.submit_and_wait(limit, &mut Vec::new()).unwrap() > 0);
            while pipe.has_room()
                && let Some(slice) = pipe.receive(&ring)
            {
                pipe.send([slice].into_iter(), &ring);
            }
        }
    }

    #[tokio::test]
    async fn slices_pass_in_order_without_a_copy_through_bounded_queues() {
        let (mut client, shard) = open().unwrap();
        let thread = std::thread::spawn(move || echo(&shard));
        let all = Bytes::from(vec![0; 300_000]);
        let mut unsent: VecDeque<_> = (0..SLICE_COUNT).map(|it| slice(&all, it)).collect();
        let mut count = 0;
        let exchange = poll_fn(|cx| {
            while count < SLICE_COUNT {
                client.send(&mut unsent, cx);
                for queue in [&client.pipe.requests, &client.pipe.replies] {
                    assert!(queue.size.load(Ordering::SeqCst) < QUEUE_SIZE_MAX + all.len());
                }
                assert!(std::task::ready!(client.poll_readable(cx)));
                let (found, wanted) = (client.receive().unwrap(), slice(&all, count));
                assert_eq!(found.as_ptr_range(), wanted.as_ptr_range());
                count += 1;
            }
            Poll::Ready(())
        });
        let limit = Duration::from_secs(120);
        tokio::time::timeout(limit, exchange).await.unwrap();
        drop(client);
        thread.join().unwrap();
    }

    #[tokio::test]
    async fn the_end_follows_the_last_slice() {
        let (mut client, shard) = open().unwrap();
        shard.0.replies.push("last".into());
        drop(shard);
        assert!(poll_fn(|cx| client.poll_readable(cx)).await);
        assert_eq!(client.receive().unwrap(), "last");
        assert!(!poll_fn(|cx| client.poll_readable(cx)).await);
    }
}
