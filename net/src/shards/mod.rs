//! A node's shard threads, and the handle by which other threads reach them.

pub(crate) mod cores;
pub(crate) mod launch;
pub(crate) mod threads;
pub(crate) mod timing;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use crossbeam::channel::{Receiver, RecvTimeoutError, Sender, bounded};
use ringwood_core::archive::Tier;
use ringwood_core::frame::extension;
use ringwood_core::frame::header::ClusterTag;
use ringwood_core::id::ShardId;
use ringwood_core::shard::observe::{Election, INFO_LABEL, Timings};
use ringwood_core::topology::{ReplicaSummary, Topology};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use self::launch::{Plan, ShardPlan};
use crate::config::catalog_file;
use crate::event_loop::mesh::Mesh;
use crate::event_loop::{Caller, Command, ControlLink, ShardEvent, ShardObservation};
use crate::failure::{NodeFailure, StartError};
use crate::gossip::Member;
use crate::ring::Socket;
use crate::security::acceptor::Handover;
use crate::threading::{AbortOnPanic, lock};

/// A shard that has ended never pauses.
const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// Shared by the shard threads, and dropped with the last of them. That unlocks the directory and
/// disconnects the channels.
#[derive(Debug)]
pub(crate) struct Running {
    pub(crate) plan: Plan,
    node_name: String,
    mesh: Mesh,
    stopping: Arc<AtomicBool>,
    handles: Arc<Mutex<Vec<JoinHandle<()>>>>,
    pub(crate) events: UnboundedSender<ShardEvent>,
    failures: Sender<NodeFailure>,
    /// The last field, so that it disconnects after the directory is unlocked.
    ending: tokio::sync::watch::Sender<threads::Ending>,
}

impl Running {
    /// Opens the topology's missing shards in parallel. None runs unless all have opened. Returns the
    /// io_uring features in use.
    fn start_shards(
        self: &Arc<Self>,
        topology: &Arc<Topology>,
        mut listener: Option<Socket>,
    ) -> Result<String, StartError> {
        let mut starting = Vec::new();
        for id in (self.mesh.shard_count() as u16..topology.shard_count).map(ShardId) {
            let own = ShardPlan {
                id,
                topology: Arc::clone(topology),
                listener: listener.take(),
                mesh: self.mesh.of_shard(id),
                control: ControlLink::new(id, self.events.clone()),
            };
            let ((report, opened), (release, released)) = (bounded(1), bounded(1));
            let running = Arc::clone(self);
            let run = move || {
                let _abort = AbortOnPanic;
                let mut event_loop = match running.plan.open(own) {
                    Ok(event_loop) => event_loop,
                    Err(error) => return drop(report.send(Err(error))),
                };
                let ring = &event_loop.ring;
                let mut features = ring.probe().to_string();
                if let Some(polled) = ring.poll_report() {
                    features += &format!("  polled mode: {polled}\n");
                }
                let _ = report.send(Ok((ring.waker(), features)));
                if released.recv().is_ok()
                    && let Err(failure) =
                        event_loop.run(|| running.stopping.load(Ordering::Acquire))
                {
                    running.fail(failure);
                }
            };
            let handle = std::thread::Builder::new()
                .name(format!("shard-{id} {}", self.node_name))
                .spawn(run)
                .map_err(StartError::Thread)?;
            lock(&self.handles).push(handle);
            starting.push((id, opened, release));
        }
        let reports: Vec<_> = starting
            .iter()
            .map(|(_, opened, _)| opened.recv().expect("a thread reports, or aborts the process"))
            .collect();
        let (wakers, mut features): (Vec<_>, Vec<_>) =
            reports.into_iter().collect::<Result<_, _>>()?;
        self.plan.record_created(topology.shard_count)?;
        for ((id, ..), waker) in starting.iter().zip(wakers) {
            self.mesh.of_shard(*id).attach(waker);
        }
        for (.., release) in starting {
            release.send(()).expect("the thread waits for it");
        }
        Ok(features.pop().unwrap_or_default())
    }

    fn fail(&self, failure: NodeFailure) {
        // Only the first failure is reported.
        let _ = self.failures.try_send(failure);
        self.ending.send_modify(|it| it.has_failed = true);
        self.stop();
    }

    fn stop(&self) {
        self.ending.send_modify(threads::Ending::begin);
        self.stopping.store(true, Ordering::Release);
        self.mesh.wake_all();
    }
}

/// The shards do nothing until it is dropped.
#[derive(Debug)]
pub(crate) struct Pause {
    /// Disconnects once all shards wait.
    running: Receiver<()>,
    _resume: Sender<()>,
}

/// Does not keep the node alive. Once the shards have stopped, its methods do nothing.
#[derive(Clone, Debug)]
pub(crate) struct Shards(pub(crate) Weak<Running>);

impl Shards {
    /// Passes a durable topology to the shards and to gossip. Blocks while it creates new shards.
    pub(crate) fn set_topology(&self, topology: Arc<Topology>) -> Result<(), StartError> {
        let Some(running) = self.0.upgrade() else {
            return Ok(());
        };
        if running.mesh.shard_count() < topology.shard_count.into() {
            running.start_shards(&topology, None)?;
        }
        running.mesh.command_all(|| Command::Topology(Arc::clone(&topology)));
        running.plan.board.set_topology(topology);
        Ok(())
    }

    /// Stops each shard after its current turn.
    pub(crate) fn pause(&self) -> Pause {
        let ((is_running, running), (resume, resumed)) = (bounded(0), bounded(0));
        self.command_all(|| Command::Pause(is_running.clone(), resumed.clone()));
        Pause { running, _resume: resume }
    }

    /// Pauses the shards, and sets the node's state aside. It blocks.
    pub(crate) fn set_aside(&self) -> Result<Pause, String> {
        const STOPPING: &str = "the node is stopping";
        let running = self.0.upgrade().ok_or(STOPPING)?;
        let plan = &running.plan;
        // A node without room tries again and again, so it neither pauses its shards nor fills its disk for that.
        let home = plan.root.plan_set_aside(&plan.set_aside_place, &plan.node_name);
        let home = home.map_err(|it| it.to_string())?;
        let pause = self.pause();
        while pause.running.recv_timeout(STOP_CHECK_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            if running.stopping.load(Ordering::Acquire) {
                return Err(STOPPING.into());
            }
        }
        let text = match home {
            Some(home) => {
                let entry = catalog_file::set_aside(&plan.root, &home);
                let entry = entry.map_err(|it| it.to_string())?;
                format!("{INFO_LABEL}this node's state is set aside in {}", entry.display())
            }
            None => "this node's state is not set aside, because of --no-set-aside".to_owned(),
        };
        plan.notices.report(text);
        Ok(pause)
    }

    pub(crate) fn reply(&self, to: Caller, message: extension::Message) {
        if let Some(running) = self.0.upgrade() {
            let frame = message.frame(ClusterTag::of(running.plan.config.cluster));
            let is_last =
                matches!(message, extension::Message::CallReply(reply) if reply.is_last != 0);
            running.mesh.command(to.shard, Command::Reply { to, frame, is_last });
        }
    }

    /// Gives a new connection to shard 0. Returns false if the node has stopped.
    pub(crate) fn hand_over(&self, handover: Handover) -> bool {
        let running = self.0.upgrade();
        running.map(|it| it.mesh.hand_over(ShardId(0), handover)).is_some()
    }

    /// Tells the shards to take the node's current grants.
    pub(crate) fn update_access(&self) {
        let (unheard, _) = unbounded_channel();
        self.command_all(|| Command::Access(unheard.clone()));
    }

    /// The same, and waits until they have.
    pub(crate) async fn await_access(&self) {
        self.collect(Command::Access).await;
    }

    /// Lets retention run once the shards have this revision.
    pub(crate) fn confirm_settings(&self, revision: u64) {
        self.command_all(|| Command::CatalogRead(revision));
    }

    /// The state of every replica on this node.
    pub(crate) async fn summaries(&self) -> Vec<ReplicaSummary> {
        self.collect(Command::Summarize).await.concat()
    }

    /// The state of every shard.
    pub(crate) async fn observations(&self) -> Vec<ShardObservation> {
        self.collect(Command::Observe).await
    }

    /// The elections that this node has won recently.
    pub(crate) async fn elections(&self) -> Vec<Election> {
        self.collect(Command::Elections).await.concat()
    }

    /// Where the time of this node's appends has gone.
    pub(crate) async fn timings(&self) -> Timings {
        let mut sum = Timings::default();
        self.collect(Command::Timings).await.iter().for_each(|it| sum.add(it));
        sum
    }

    /// The tiered logs that this node leads.
    pub(crate) async fn tiers(&self) -> Vec<Tier> {
        self.collect(Command::Tiers).await.concat()
    }

    /// The shard must be one of the published topology.
    pub(crate) fn command(&self, shard: ShardId, command: Command) {
        if let Some(running) = self.0.upgrade() {
            running.mesh.command(shard, command);
        }
    }

    /// Sends a command to all shards, and gathers the replies.
    async fn collect<T>(&self, command: impl Fn(UnboundedSender<T>) -> Command) -> Vec<T> {
        let (sender, mut replies) = unbounded_channel();
        self.command_all(move || command(sender.clone()));
        let mut all = Vec::new();
        while let Some(reply) = replies.recv().await {
            all.push(reply);
        }
        all
    }

    /// Makes the shards hand over their logs, and waits until no transfer is under way.
    pub(crate) async fn hand_over_logs(&self) {
        const CHECK_INTERVAL: Duration = Duration::from_millis(5);
        while self.collect(Command::HandOver).await.contains(&true) {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Balances the leaders of this node's logs at once.
    pub(crate) fn rebalance(&self) {
        self.command_all(|| Command::Rebalance);
    }

    fn command_all(&self, command: impl Fn() -> Command) {
        if let Some(running) = self.0.upgrade() {
            running.mesh.command_all(command);
        }
    }

    /// Stops the node with this failure.
    pub(crate) fn fail(&self, failure: NodeFailure) {
        if let Some(running) = self.0.upgrade() {
            running.fail(failure);
        }
    }

    /// The members that gossip knows.
    pub(crate) fn members(&self) -> Vec<Member> {
        self.0.upgrade().map(|running| running.plan.board.members()).unwrap_or_default()
    }

    /// Keeps the directory locked while the result lives. `None` if the node has stopped.
    pub(crate) fn hold(&self) -> Option<impl Sized + use<>> {
        self.0.upgrade()
    }
}
