//! A thread that runs one future.

use std::thread::JoinHandle;

use tokio::sync::oneshot;
use tokio::task::LocalSet;

use super::AbortOnPanic;

/// Dropping it cancels the future, and waits for the thread.
pub(crate) struct TaskThread(Option<(oneshot::Sender<()>, JoinHandle<()>)>);

impl TaskThread {
    /// The future may spawn local tasks.
    pub(crate) fn start<F: Future<Output = ()>>(
        name: &str,
        task: impl FnOnce() -> F + Send + 'static,
    ) -> std::io::Result<Self> {
        let (stop, stopped) = oneshot::channel();
        let (started, result) = std::sync::mpsc::channel();
        let thread = std::thread::Builder::new().name(name.into()).spawn(move || {
            let _abort = AbortOnPanic;
            // A runtime cannot be dropped on the caller's thread, so it is built here.
            let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => runtime,
                Err(error) => return drop(started.send(error)),
            };
            drop(started);
            LocalSet::new().block_on(&runtime, async {
                tokio::select! {
                    _ = stopped => {}
                    () = task() => {}
                }
            });
            runtime.shutdown_background();
        })?;
        let running = Self(Some((stop, thread)));
        result.recv().map_or(Ok(running), Err)
    }
}

impl Drop for TaskThread {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.0.take() {
            drop(stop);
            let _ = thread.join();
        }
    }
}
