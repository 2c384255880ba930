//! Standard streams that cannot block or fail a running node.
//!
//! A write to a full pipe or a paused terminal blocks, and the main thread would then never act on
//! SIGTERM. So `serve` and `dev` hand their output to one thread per stream. Write errors are ignored,
//! and messages are dropped while the queue is full.

use std::io::{self, Write};
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Condvar, Mutex, OnceLock};
use std::time::Duration;

use crate::cli::output::Blocking;

/// Messages that may wait for a blocked stream.
const QUEUE_SIZE: usize = 1024;

/// How long a caller waits for a stream before treating it as blocked.
const WRITE_TIMEOUT: Duration = Duration::from_millis(500);

pub(crate) static STDOUT: Stream = Stream::new();
pub(crate) static STDERR: Stream = Stream::new();

/// Moves all further writes of `output` to background threads.
pub fn detach() {
    STDOUT.start(Blocking(io::stdout()));
    STDERR.start(Blocking(io::stderr()));
}

/// Writes to stderr, or to its queue if it is detached. Ignores write errors.
pub(super) fn write_stderr(text: &str) {
    if !STDERR.offer(text) {
        let _ = io::stderr().write_all(text.as_bytes());
    }
}

/// Waits briefly for queued messages to be written before the process exits.
pub fn flush() {
    STDOUT.wait();
    STDERR.wait();
}

/// The queue of one standard stream.
#[derive(Debug)]
pub(crate) struct Stream {
    queue: OnceLock<SyncSender<String>>,
    /// Messages queued or being written.
    pending: Mutex<usize>,
    written: Condvar,
}

impl Stream {
    const fn new() -> Self {
        Self { queue: OnceLock::new(), pending: Mutex::new(0), written: Condvar::new() }
    }

    fn start(&'static self, mut stream: impl Write + Send + 'static) {
        let (sender, receiver) = sync_channel::<String>(QUEUE_SIZE);
        let writer = std::thread::Builder::new().name("output".into()).spawn(move || {
            for text in receiver {
                let _ = stream.write_all(text.as_bytes()).and_then(|()| stream.flush());
                *self.pending.lock().expect("a panic aborts") -= 1;
                self.written.notify_all();
            }
        });
        if writer.is_ok() {
            let _ = self.queue.set(sender);
        }
    }

    /// Takes `text` if the stream is detached. Otherwise returns false, and the caller writes it.
    pub(crate) fn offer(&self, text: &str) -> bool {
        let Some(queue) = self.queue.get() else {
            return false;
        };
        let mut pending = self.pending.lock().expect("a panic aborts");
        let is_blocked = *pending > 0;
        *pending += usize::from(queue.try_send(text.to_owned()).is_ok());
        drop(pending);
        // Waiting keeps stdout and stderr in order as long as both are read.
        if !is_blocked {
            self.wait();
        }
        true
    }

    fn wait(&self) {
        let pending = self.pending.lock().expect("a panic aborts");
        drop(self.written.wait_timeout_while(pending, WRITE_TIMEOUT, |count| *count > 0));
    }
}
