//! Ports, threads and connections. It owns the other components, and passes each request to its handler.

mod connection;
mod dispatch;
mod relay;
mod route;
mod stalls;
mod stop;
mod threads;

use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use ringwood_net::client::Client;
use ringwood_net::{LeadershipWatch, Node};
use tokio::sync::{Semaphore, mpsc};

use self::stop::Stopping;
pub(crate) use self::threads::Threads;
use crate::CONNECTION_COUNT_MAX;
use crate::api::produce::gaps::Gaps;
use crate::budget::Budget;
use crate::budget::throttle::Throttle;
use crate::cluster::{self, Cluster};
use crate::coordinator::Coordinator;
use crate::metrics::Counters;
use crate::options::Options;
use crate::port::Port;
use crate::security::Gate;
use crate::security::login::Tokens;
use crate::server_log::ServerLog;

/// The components that all threads share.
pub(crate) struct Common {
    /// The default port is the first.
    ports: Vec<Arc<Port>>,
    options: Options,
    node: Arc<cluster::Shared>,
    gate: Gate,
    budget: Budget,
    throttle: Throttle,
    gaps: Gaps,
    stalls: stalls::Stalls,
    /// Each open connection holds one permit.
    slots: Arc<Semaphore>,
    /// The numbers that connections have taken as senders of batches.
    sender_count: AtomicU64,
    counters: Arc<Counters>,
    log: Arc<ServerLog>,
}

impl Common {
    pub(crate) fn new(
        node: &Node,
        ports: Vec<Arc<Port>>,
        options: Options,
        tokens: Option<Arc<dyn Tokens>>,
        budget: Budget,
    ) -> io::Result<Self> {
        let counters = Arc::new(Counters {
            memory: budget.gauges(),
            connections: ports.iter().map(|it| (it.name.clone(), 0.into())).collect(),
            ..Counters::default()
        });
        let log = Arc::new(ServerLog::new(node.notifier()));
        Ok(Self {
            node: Arc::new(cluster::Shared::new(node, &ports[0])?),
            ports,
            options,
            gate: Gate::new(node.security(), tokens, Arc::clone(&counters)),
            budget,
            throttle: Throttle::new(Arc::clone(&counters.throttling), Arc::clone(&log)),
            gaps: Gaps::default(),
            stalls: stalls::Stalls::default(),
            slots: Arc::new(Semaphore::new(CONNECTION_COUNT_MAX)),
            sender_count: AtomicU64::new(0),
            counters,
            log,
        })
    }

    pub(crate) fn counters(&self) -> Arc<Counters> {
        Arc::clone(&self.counters)
    }
}

/// The components of one thread.
struct Broker {
    common: Arc<Common>,
    cluster: Rc<Cluster>,
    coordinator: Coordinator,
    parts: relay::Parts,
    stopping: Stopping,
    /// `None` on that thread itself.
    first_thread: Option<mpsc::UnboundedSender<route::Job>>,
}

impl std::ops::Deref for Broker {
    type Target = Common;

    fn deref(&self) -> &Common {
        &self.common
    }
}

impl Broker {
    fn new(
        common: Arc<Common>,
        client: Client,
        leadership: LeadershipWatch,
        stopping: Stopping,
        first_thread: Option<mpsc::UnboundedSender<route::Job>>,
    ) -> Self {
        let pages = Arc::clone(&common.budget.pages);
        let cluster = Cluster::new(Arc::clone(&common.node), client, common.counters(), pages);
        let cluster = Rc::new(cluster);
        let coordinator = Coordinator::new(
            Rc::clone(&cluster),
            common.options,
            common.counters(),
            Arc::clone(&common.log),
            leadership,
        );
        Self { common, cluster, coordinator, parts: Rc::default(), stopping, first_thread }
    }
}
