//! The listener's threads, one per shard. Each has its own client of the cluster, and serves the records
//! of its connections. The first also accepts connections, coordinates, and answers all other requests.

use std::cell::Cell;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, TcpListener};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use futures_util::future::join_all;
use ringwood_net::client::ClientBuilder;
use ringwood_net::{LeadershipWatch, Node};
use serde_json::Value;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::task::{AbortHandle, JoinSet, LocalSet, spawn_local, yield_now};
use tokio::time::{sleep, timeout};

use super::route::Job;
use super::stop::{DRAIN_TIME_MAX, Stopping};
use super::{Broker, Common, connection};
use crate::security::login::turns::source;
use crate::{CONNECTION_COUNT_MAX, Counted, RETRY_PAUSE, THREAD_NAME};

/// Connections of one port that have not authenticated, on all threads. Beyond its part, a thread closes one.
const PENDING_COUNT_MAX: usize = 512;
/// How long a stop waits to hand over the coordination of groups.
const STOP_TIMEOUT: Duration = Duration::from_millis(500);

type Calls = mpsc::UnboundedReceiver<(Value, oneshot::Sender<Value>)>;

/// Dropping it [stops](super::stop) the threads.
#[derive(Debug)]
pub(crate) struct Threads {
    stop: watch::Sender<bool>,
    handles: Vec<JoinHandle<()>>,
}

impl Threads {
    pub(crate) fn start(
        node: &Node,
        mut sockets: Vec<TcpListener>,
        common: Common,
        client: &ClientBuilder,
    ) -> io::Result<Self> {
        let (queues, inboxes): (Vec<_>, Vec<_>) =
            (0..node.shard_count()).map(|_| mpsc::unbounded_channel()).unzip();
        let common = Arc::new(common);
        let mut threads = Self { stop: watch::Sender::new(false), handles: Vec::new() };
        for inbox in inboxes {
            let thread = Thread {
                common: Arc::clone(&common),
                client: client.clone(),
                queues: queues.clone(),
                inbox,
                calls: (!sockets.is_empty()).then(|| node.listener_calls()),
                leadership: node.watch_leadership(),
                coordination: node.watch_leadership(),
                stopping: Stopping(threads.stop.subscribe()),
            };
            let sockets = std::mem::take(&mut sockets);
            let (report, started) = std::sync::mpsc::channel();
            // The runtime is built and dropped on its thread, because the caller may be in another.
            let run = move || {
                let _ = thread
                    .run(sockets, || report.send(Ok(())))
                    .map_err(|error| report.send(Err(error)));
            };
            let builder = std::thread::Builder::new().name(THREAD_NAME.into());
            threads.handles.push(builder.spawn(run)?);
            started.recv().map_err(io::Error::other)??;
        }
        Ok(threads)
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        self.stop.send_replace(true);
        for handle in self.handles.drain(..) {
            let _ = handle.join();
        }
    }
}

struct Thread {
    common: Arc<Common>,
    client: ClientBuilder,
    /// Those of all threads, in order.
    queues: Vec<mpsc::UnboundedSender<Job>>,
    inbox: mpsc::UnboundedReceiver<Job>,
    /// Only the first thread gets these.
    calls: Option<Calls>,
    leadership: LeadershipWatch,
    /// The coordinator's own watch.
    coordination: LeadershipWatch,
    stopping: Stopping,
}

impl Thread {
    /// The first thread has the sockets.
    fn run<T>(self, sockets: Vec<TcpListener>, on_start: impl FnOnce() -> T) -> io::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .thread_name("kafka-login")
            .build()?;
        let sockets = sockets.into_iter().map(tokio::net::TcpListener::from_std);
        let sockets = runtime.block_on(async { sockets.collect::<Result<_, _>>() })?;
        on_start();
        // A set polls its main future whenever any of its tasks wakes, so that future only waits.
        let tasks = LocalSet::new();
        let ended = tasks.block_on(&runtime, tasks.spawn_local(self.serve(sockets)));
        drop(tasks);
        runtime.shutdown_background();
        Ok(ended?)
    }

    async fn serve(self, sockets: Vec<tokio::net::TcpListener>) {
        let client = loop {
            tokio::select! {
                () = self.stopping.begun() => return,
                connected = self.client.clone().connect() => match connected {
                    Ok(client) => break client,
                    Err(_) => sleep(RETRY_PAUSE).await,
                },
            }
        };
        let first = sockets.is_empty().then(|| self.queues[0].clone());
        let broker = Rc::new(Broker::new(
            self.common,
            client.clone(),
            self.coordination,
            self.stopping,
            first,
        ));
        let tails = Rc::clone(broker.cluster.tails());
        spawn_local(async move { tails.run().await });
        let lead = async {
            let mut calls = self.calls?;
            let sockets = sockets.into_iter().enumerate();
            let refused = &broker.counters.refused_connections;
            let pass_calls = async {
                while let Some((call, reply)) = calls.recv().await {
                    let _ = self.queues[0].send(Job::Call(call, reply));
                }
            };
            let accept_all = async {
                let all = sockets
                    .map(|(port, it)| accept(it, port, &broker.slots, &self.queues, refused));
                tokio::select! {
                                    _ = async {
                // Until then, topics and leader epochs may still change their form. Clients wait in the backlog.
                let _ = broker.cluster.watch_topology().wait_for(|topology| topology.takes_writes()).await;
                join_all(all).await
                } => {}
                                    () = broker.stopping.begun() => {}
                                }
            };
            tokio::join!(
                pass_calls,
                broker.cluster.watch_majority(),
                accept_all,
                join_all(broker.ports.iter().map(|it| broker.cluster.register(it))),
                broker.coordinator.coordinate()
            );
            Some(())
        };
        // The first thread answers requests for all, so each waits for the connections of all.
        let drain = async {
            broker.stopping.begun().await;
            let all_closed = broker.slots.acquire_many(CONNECTION_COUNT_MAX as u32);
            drop(timeout(DRAIN_TIME_MAX, all_closed).await);
        };
        tokio::select! {
            () = drain => {}
            () = run_jobs(&broker, self.inbox, PENDING_COUNT_MAX / self.queues.len()) => {}
            () = broker.cluster.run_surveys() => {}
            () = broker.cluster.watch_leaders(self.leadership) => {}
            Some(()) = lead => {}
        }
        let _ = timeout(STOP_TIMEOUT, client.close()).await;
    }
}

/// Gives connections to the threads in turn.
async fn accept(
    socket: tokio::net::TcpListener,
    port: usize,
    slots: &Arc<Semaphore>,
    queues: &[mpsc::UnboundedSender<Job>],
    refused: &AtomicU64,
) {
    for queue in queues.iter().cycle() {
        let Ok((stream, peer)) = socket.accept().await else {
            // Such as for lack of file descriptors.
            sleep(RETRY_PAUSE).await;
            continue;
        };
        if let (Ok(stream), Ok(slot)) = (stream.into_std(), Arc::clone(slots).try_acquire_owned()) {
            let _ = queue.send(Job::Connection(stream, peer.ip(), port, slot));
        } else {
            refused.fetch_add(1, Ordering::Relaxed);
        }
        yield_now().await;
    }
}

/// A connection that may not have authenticated.
struct Pending {
    source: IpAddr,
    task: AbortHandle,
    is_pending: Rc<Cell<bool>>,
}

/// The position of the oldest connection of the source that has the most.
fn least_deserving(sources: impl Iterator<Item = IpAddr>) -> Option<usize> {
    let mut counts = BTreeMap::new();
    for (at, source) in sources.enumerate() {
        counts.entry(source).or_insert((0, at)).0 += 1;
    }
    let largest = counts.into_values().max_by_key(|(count, first)| (*count, Reverse(*first)));
    largest.map(|it| it.1)
}

async fn run_jobs(
    broker: &Rc<Broker>,
    mut inbox: mpsc::UnboundedReceiver<Job>,
    pending_max: usize,
) {
    let mut tasks = JoinSet::new();
    let mut pending = Vec::from_iter(broker.ports.iter().map(|_| Vec::<Pending>::new()));
    while let Some(job) = inbox.recv().await {
        while tasks.try_join_next().is_some() {}
        let broker = Rc::clone(broker);
        match job {
            Job::Connection(stream, peer, port, slot) => {
                let Ok(stream) = tokio::net::TcpStream::from_std(stream) else {
                    continue;
                };
                let (pending, port) = (&mut pending[port], Arc::clone(&broker.ports[port]));
                pending.retain(|it| it.is_pending.get() && !it.task.is_finished());
                if pending.len() == pending_max
                    && let Some(at) = least_deserving(pending.iter().map(|it| it.source))
                {
                    pending.remove(at).task.abort();
                }
                let is_pending = Rc::new(Cell::new(true));
                let flag = Rc::clone(&is_pending);
                let task = tasks.spawn_local(async move {
                    let _open = Counted::new(&broker.counters.connections[&port.name]);
                    connection::serve(&broker, stream, peer, port, flag).await;
                    drop(slot);
                });
                pending.push(Pending {
                    source: source(peer),
                    task,
                    is_pending,
                });
                yield_now().await;
            }
            Job::Call(call, reply) => drop(tasks.spawn_local(async move {
                let _ = reply.send(broker.answer_call(call).await);
            })),
            Job::Query(mut it) => drop(tasks.spawn_local(async move {
                tokio::select! {
                    biased;
                    () = it.reply.closed() => {}
                    frame = broker.answer(&it.header, it.peer, it.query, &it.user) => drop(it.reply.send(frame)),
                }
            })),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_displaces_only_its_own_connections() {
        let closed = |all: &[u8]| least_deserving(all.iter().map(|it| [10, 0, 0, *it].into()));
        assert_eq!(closed(&[1, 2, 3, 2, 1, 2]), Some(1));
        assert_eq!(closed(&[2, 1, 3]), Some(0));
    }
}
