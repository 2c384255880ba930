//! Limits the time of requests to a directory. A system call on a mount that hangs cannot be cancelled, so
//! the request keeps its thread and its memory, and such requests must not pile up.

use std::io::{Error, Result};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

/// A sync on a busy disk can take this long.
const SECONDS_MIN: u64 = 5;

/// The requests that have timed out, and still run.
static HUNG: Mutex<Vec<Weak<(PathBuf, Access)>>> = Mutex::new(Vec::new());

/// With this many hung requests of its kind in a directory, a request fails at once.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::backup) enum Access {
    Read = 64,
    Write = 1,
}

/// The seconds since a request has made progress. A pause of the process counts as one.
#[derive(Clone, Default)]
pub(in crate::backup) struct Idle(Arc<AtomicU64>);

impl Idle {
    pub(super) fn reset(&self) {
        self.0.store(0, Ordering::Relaxed);
    }
}

pub(super) async fn run<F>(
    root: &Path,
    access: Access,
    limit: Duration,
    request: impl FnOnce(Idle) -> F,
) -> Result<F::Output>
where
    F: Future<Output: Send> + Send + 'static,
{
    let hung = || HUNG.lock().expect("a panic aborts the process");
    let (key, seconds) = (Arc::new((root.to_owned(), access)), limit.as_secs().max(SECONDS_MIN));
    hung().retain(|it| it.strong_count() > 0);
    let is_alike = |it: &&Weak<_>| it.upgrade().as_ref() == Some(&key);
    if hung().iter().filter(is_alike).count() >= access as usize {
        return Err(Error::other("no answer to an earlier request; check the mount"));
    }
    let (idle, (reply, answer)) = (Idle::default(), tokio::sync::oneshot::channel());
    let mut request = Box::pin(request(idle.clone()));
    tokio::spawn(async move {
        while idle.0.fetch_add(1, Ordering::Relaxed) < seconds {
            if let Ok(result) = tokio::time::timeout(Duration::from_secs(1), &mut request).await {
                return drop(reply.send(result));
            }
        }
        hung().push(Arc::downgrade(&key));
        drop(reply);
        request.await;
    });
    answer.await.map_err(|_| Error::other(format!("no answer within {seconds}s; check the mount")))
}

pub(in crate::backup) async fn blocking<T: Send + 'static>(
    root: &Path,
    access: Access,
    limit: Duration,
    work: impl FnOnce(&Idle) -> T + Send + 'static,
) -> Result<T> {
    let spawn = |idle| tokio::task::spawn_blocking(move || work(&idle));
    Ok(run(root, access, limit, spawn).await??)
}
