//! Runs the costly part of logins off the listener's threads.
//!
//! One check runs at a time, so failed logins take at most one core. The clients' addresses take turns, so
//! a flood from one address delays a login from another by one check.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex, Weak};

use tokio::sync::Semaphore;

use crate::lock;

pub(crate) struct Turns {
    worker: Arc<Semaphore>,
    /// Only the first login of each source waits for the worker.
    sources: Mutex<BTreeMap<IpAddr, Weak<Semaphore>>>,
}

/// One machine may have a whole /64 network.
pub(crate) fn source(peer: IpAddr) -> IpAddr {
    match peer.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}

impl Default for Turns {
    fn default() -> Self {
        Self { worker: Arc::new(Semaphore::new(1)), sources: Mutex::default() }
    }
}

impl Turns {
    fn queue_of(&self, peer: IpAddr) -> Arc<Semaphore> {
        let mut sources = lock(&self.sources);
        sources.retain(|_, it| it.strong_count() > 0);
        let known = sources.entry(source(peer)).or_default();
        let queue = known.upgrade().unwrap_or_else(|| Arc::new(Semaphore::new(1)));
        *known = Arc::downgrade(&queue);
        queue
    }

    /// Dropping the future before its turn skips the check. `None` if the thread is stopping.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        peer: IpAddr,
        check: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        let first = self.queue_of(peer).acquire_owned().await.ok()?;
        let turn = Arc::clone(&self.worker).acquire_owned().await.ok()?;
        let run = move || {
            let _held = (first, turn);
            check()
        };
        tokio::task::spawn_blocking(run).await.ok()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::thread;

    use futures_util::future::join_all;

    use super::*;

    #[tokio::test]
    async fn checks_run_one_at_a_time_on_another_thread_and_sources_take_turns() {
        let (turns, listener) = (Turns::default(), thread::current().id());
        let (events, seen) = mpsc::channel();
        // The first check lasts until all have queued.
        let (open, gate) = mpsc::channel::<()>();
        let mut gate = Some(gate);
        let flood = (0..50).map(|it| format!("2001:db8::{it}"));
        let logins = flood.chain(["10.0.0.1".into()]).enumerate();
        let logins = Vec::from_iter(logins.map(|(number, peer)| {
            let (events, gate) = (events.clone(), gate.take());
            turns.run(peer.parse().unwrap(), move || {
                assert_ne!(thread::current().id(), listener);
                events.send(number).unwrap();
                gate.map(|it| it.recv());
                events.send(number).unwrap();
            })
        }));
        let release = async {
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
            drop(open);
        };
        let (results, ()) = tokio::join!(join_all(logins), release);
        assert!(results.iter().all(Option::is_some));
        let order = [0, 50].into_iter().chain(1..50).flat_map(|it| [it, it]);
        assert_eq!(Vec::from_iter(seen.try_iter()), Vec::from_iter(order));
        turns.queue_of([10, 0, 0, 2].into());
        assert_eq!(lock(&turns.sources).len(), 1);
    }
}
