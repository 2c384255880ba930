//! One connection to a node: dials it, assembles received frames and writes queued slices.
//!
//! Without TLS, large payloads are written without being copied. Through a pipe, they are also read so.

use std::collections::VecDeque;
use std::future::Future;
use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use ringwood_core::client::LinkFault;
use ringwood_core::frame::assembler::{Assembler, TagPolicy};
use ringwood_core::frame::extension::batch::Packer;
use ringwood_core::id::Nanos;
use tokio::io::{AsyncReadExt, AsyncWrite};

use super::dial::{self, Greeted};
use super::progress::Progress;
use super::stream::{Stream, Upload};
use crate::security::{Session, Tls};

/// The size of a read buffer. Frames refer to it in place, so it lives until they are consumed.
const READ_SIZE: usize = 64 << 10;

/// A read buffer with less free space than this is replaced.
const READ_SIZE_MIN: usize = 4 << 10;

/// Slices per vectored write.
const SLICE_COUNT: usize = 64;

/// Bytes encrypted at a time: few enough to be sent while they are in the cache.
const ENCRYPT_SIZE: usize = 256 << 10;

type Dial = Pin<Box<dyn Future<Output = io::Result<Greeted>> + Send>>;

enum Stage {
    /// Reports itself open to get the hello, which is needed to choose among a name's addresses.
    New {
        address: String,
        policy: TagPolicy,
        tls: Option<Tls>,
        is_reported: bool,
    },
    Dialling(Dial),
    Open(Stream),
}

/// Wakes the task for one socket's input, so that it need not poll the others.
struct Readable {
    is_set: AtomicBool,
    task: Waker,
}

impl Wake for Readable {
    fn wake(self: Arc<Self>) {
        self.is_set.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

/// One connection.
pub(super) struct Link {
    stage: Stage,
    /// Always set, unless the stage is an open socket that holds `waker`.
    readable: Arc<Readable>,
    waker: Waker,
    pub(super) has_output: bool,
    pub(super) assembler: Assembler<Bytes>,
    /// The slices from a pipe since the last complete frame.
    pub(super) piped: Vec<Bytes>,
    read: BytesMut,
    unsent: VecDeque<Bytes>,
    upload: Upload,
    pub(super) progress: Progress,
    tls: Option<Session>,
    /// Frames that wait to be encrypted into `unsent`.
    unencrypted: VecDeque<Bytes>,
    /// The appends since the last write, once the node is known to read batch frames.
    pub(super) packer: Option<Packer>,
    /// What the node has last announced.
    pub(super) access_revision: u64,
}

/// The result of polling a connection for input.
pub(super) enum Read {
    /// The link is ready for the hello.
    Opened,
    /// The assembler or the pipe has new bytes.
    Bytes,
    /// The dial goes on, and has last made progress at this time.
    Dialling(Nanos),
    /// No input. The task is woken when there is some.
    Nothing,
    /// The connection has ended.
    Ended(LinkFault),
}

impl Link {
    /// Creates a link to `host:port`. Dialling starts with the hello, and tries all addresses of the name.
    pub(super) fn dial(
        address: String,
        policy: TagPolicy,
        tls: Option<Tls>,
        task: Waker,
        progress: Progress,
    ) -> Self {
        let is_set = AtomicBool::new(true);
        let readable = Arc::new(Readable { is_set, task });
        Self {
            waker: Arc::clone(&readable).into(),
            readable,
            has_output: false,
            stage: Stage::New { address, policy, tls, is_reported: false },
            assembler: Assembler::new(policy),
            piped: Vec::new(),
            read: BytesMut::new(),
            unsent: VecDeque::new(),
            upload: Upload::default(),
            progress,
            tls: None,
            unencrypted: VecDeque::new(),
            packer: None,
            access_revision: 0,
        }
    }

    /// Queues a frame.
    pub(super) fn push(&mut self, head: Bytes, payload: impl Iterator<Item = Bytes>) {
        self.has_output = true;
        let queue = match self.tls {
            Some(_) => &mut self.unencrypted,
            None => &mut self.unsent,
        };
        match &mut self.packer {
            Some(packer) => packer.push(head, payload, queue),
            None => queue.extend(std::iter::once(head).chain(payload)),
        }
    }

    /// If not, the task is woken when there is input.
    pub(super) fn may_have_input(&self) -> bool {
        self.readable.is_set.load(Ordering::Acquire)
    }

    /// Advances the dial, or reads from the socket.
    pub(super) fn poll_read(&mut self, cx: &mut Context<'_>) -> Read {
        let stream = match &mut self.stage {
            Stage::New { address, policy, tls, is_reported } => {
                if !std::mem::replace(is_reported, true) {
                    return Read::Opened;
                }
                let hello = self.unsent.drain(..).flatten().collect();
                let dial = dial::connect(
                    std::mem::take(address),
                    hello,
                    *policy,
                    tls.take(),
                    Duration::MAX,
                    self.progress.clone(),
                );
                self.stage = Stage::Dialling(Box::pin(dial));
                return self.poll_read(cx);
            }
            Stage::Dialling(dial) => match dial.as_mut().poll(cx) {
                Poll::Pending => return Read::Dialling(self.progress.last_at()),
                Poll::Ready(Err(error)) => return Read::Ended(fault(&error)),
                Poll::Ready(Ok(greeted)) => {
                    self.stage = Stage::Open(greeted.stream);
                    self.tls = greeted.tls;
                    if self.tls.is_some() {
                        self.unencrypted.append(&mut self.unsent);
                    }
                    self.assembler.push(greeted.received.into());
                    return Read::Bytes;
                }
            },
            Stage::Open(Stream::Tcp(stream)) => stream,
            Stage::Open(Stream::Pipe(pipe)) => {
                return match pipe.poll_readable(cx) {
                    Poll::Pending => Read::Nothing,
                    Poll::Ready(true) => Read::Bytes,
                    Poll::Ready(false) => self.end(),
                };
            }
        };
        if self.read.capacity() < READ_SIZE_MIN {
            self.read = BytesMut::with_capacity(READ_SIZE);
        }
        self.readable.is_set.swap(false, Ordering::AcqRel);
        let cx = &mut Context::from_waker(&self.waker);
        // Unlike `try_read_buf`, this clears the readiness after a short read, which saves a system call.
        let Poll::Ready(read) = pin!(stream.read_buf(&mut self.read)).poll(cx) else {
            return Read::Nothing;
        };
        if stream.poll_read_ready(cx).is_ready() {
            self.readable.is_set.store(true, Ordering::Release);
        }
        if matches!(read, Ok(0)) {
            return self.end();
        }
        match read.and_then(|_| dial::decrypt(&mut self.tls, &mut self.read)) {
            Ok(plaintext) => self.assembler.push(plaintext),
            Err(error) => return Read::Ended(fault(&error)),
        }
        Read::Bytes
    }

    fn end(&self) -> Read {
        let end = self.assembler.finish();
        Read::Ended(end.err().map_or(LinkFault::Closed, LinkFault::Garbled))
    }

    /// Gives the assembler a pipe's next slice, and returns whether there was one. Call it when the assembler
    /// has no complete frame.
    pub(super) fn pull(&mut self) -> bool {
        let Stage::Open(Stream::Pipe(pipe)) = &mut self.stage else {
            return false;
        };
        if !self.assembler.is_within_frame() {
            self.piped.clear();
        }
        let Some(slice) = pipe.receive() else {
            return false;
        };
        self.piped.push(slice.clone());
        self.assembler.hold(slice);
        true
    }

    /// Closes it, and drops the requests that the node has not received.
    pub(super) fn discard(self) {
        if let Stage::Open(stream) = self.stage {
            stream.discard();
        }
    }

    /// How long the shard at the other end of a pipe polls after load; otherwise zero.
    pub(super) fn linger(&self) -> Nanos {
        match &self.stage {
            Stage::Open(Stream::Pipe(pipe)) => pipe.linger(),
            _ => Nanos(0),
        }
    }

    /// Whether the link is busy with what was written, and has delivered some of it since the last call.
    pub(super) fn is_uploading(&mut self) -> bool {
        matches!(&self.stage, Stage::Open(stream) if self.upload.advances(stream))
    }

    /// Writes queued bytes until the socket would block.
    pub(super) fn poll_write(&mut self, cx: &mut Context<'_>) -> Result<(), LinkFault> {
        let Stage::Open(stream) = &mut self.stage else {
            return Ok(());
        };
        if let Some(packer) = &mut self.packer {
            packer.finish(match self.tls {
                Some(_) => &mut self.unencrypted,
                None => &mut self.unsent,
            });
        }
        let stream = match stream {
            Stream::Tcp(stream) => stream,
            // Reading reports the end of a pipe.
            Stream::Pipe(pipe) => {
                pipe.send(&mut self.unsent, cx);
                self.has_output = !self.unsent.is_empty();
                return Ok(());
            }
        };
        while !self.unsent.is_empty() || !self.unencrypted.is_empty() {
            if let Some(tls) = self.tls.as_mut().filter(|_| self.unsent.is_empty()) {
                let mut size = 0;
                let is_last = |slice: &Bytes| {
                    size += slice.len();
                    size >= ENCRYPT_SIZE
                };
                let count = self
                    .unencrypted
                    .iter()
                    .position(is_last)
                    .map_or(self.unencrypted.len(), |at| at + 1);
                let plaintext: Vec<_> = self.unencrypted.drain(..count).collect();
                self.unsent.push_back(tls.encrypt(&plaintext));
            }
            let mut slices = [IoSlice::new(&[]); SLICE_COUNT];
            let count = slices.len().min(self.unsent.len());
            for (slice, bytes) in slices.iter_mut().zip(&self.unsent) {
                *slice = IoSlice::new(bytes);
            }
            match Pin::new(&mut *stream).poll_write_vectored(cx, &slices[..count]) {
                Poll::Ready(Ok(sent)) => {
                    self.upload.size = self.upload.size.saturating_add(sent);
                    advance(&mut self.unsent, sent);
                }
                Poll::Ready(Err(error)) => return Err(fault(&error)),
                Poll::Pending => return Ok(()),
            }
        }
        self.has_output = false;
        Ok(())
    }
}

/// Drops the first `sent` bytes.
fn advance(unsent: &mut VecDeque<Bytes>, mut sent: usize) {
    while let Some(first) = unsent.front_mut() {
        if sent < first.len() {
            first.advance(sent);
            return;
        }
        sent -= first.len();
        unsent.pop_front();
    }
    assert_eq!(sent, 0, "more was sent than was queued");
}

fn fault(error: &io::Error) -> LinkFault {
    LinkFault::Unreachable(error.to_string())
}
