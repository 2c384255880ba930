//! Starts the thread of tiered storage, lets it use the catalog, and reports this node's use of the archive.

use std::cell::{Cell, OnceCell};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use ringwood_core::catalog::Action;
use ringwood_core::catalog::call::{CallError, Local};
use ringwood_core::frame::sum::crc32c;
use ringwood_core::topology::{Archive, CATALOG, GraceChange};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};

use super::{Control, TIMEOUT};
use crate::archive::{self, PeerCall, Search, Setup, Standing};
use crate::client::loopback;
use crate::clock;
use crate::threading::{TaskThread, lock};

const REPORT_PAUSE: Duration = Duration::from_millis(100);
/// While the store fails, the pause between its probes doubles from the first to the second.
const PROBE_PAUSE_MIN: Duration = Duration::from_secs(1);
const PROBE_PAUSE_MAX: Duration = Duration::from_secs(32);
const GRACE_PAUSE: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct State {
    standing: Arc<Mutex<Standing>>,
    searches: OnceCell<mpsc::UnboundedSender<Search>>,
    /// When this process joined the [run](ringwood_core::topology::Grace), and the run's age then. It is only
    /// in memory, so no copy of the disks has it.
    joined: Cell<Option<(Instant, Duration)>>,
}

impl State {
    pub(super) fn run_age(&self) -> Option<Duration> {
        self.joined.get().map(|(at, age)| age.saturating_add(at.elapsed()))
    }

    pub(super) async fn find(&self, location: String, path: String, size: u64) -> Option<bool> {
        let (reply, answer) = oneshot::channel();
        self.searches.get()?.send((location, path, size, reply)).ok()?;
        answer.await.ok()?
    }
}

/// See [`ArchiveUse::home`](ringwood_core::topology::ArchiveUse::home). No tool copies an inode's number or birth time.
fn home_of(dir: &Path, address: &str) -> std::io::Result<u32> {
    let dir = dir.metadata()?;
    let born = dir.created().ok().and_then(|it| it.duration_since(std::time::UNIX_EPOCH).ok());
    let host = std::fs::read_to_string("/etc/machine-id").unwrap_or_default();
    let (inode, born, host) = (dir.ino(), born.unwrap_or_default().as_nanos(), host.trim());
    Ok(crc32c(format!("{inode} {born} {host} {address}").as_bytes()))
}

impl Control {
    /// Never ends.
    pub(super) async fn archive(&self) {
        let mut topology = self.shared.published.subscribe();
        let known =
            topology.wait_for(|it| it.archive.is_some() && it.nodes.contains_key(&self.me()));
        let address =
            known.await.map(|it| it.nodes[&self.me()].address.clone()).unwrap_or_default();
        let (home, (peers, calls)) = (self.home_at(&address).await, mpsc::unbounded_channel());
        lock(&self.archive.standing).home = home;
        tokio::join!(
            self.serve_archive_thread(peers),
            self.relay(calls),
            self.keep_grace(),
            self.report_archive_use(address, home)
        );
    }

    async fn home_at(&self, address: &str) -> u32 {
        loop {
            let address = address.to_owned();
            let home =
                self.on_disk(move |dir, _| home_of(dir, &address).map_err(|it| it.to_string()));
            match home.await {
                Ok(home) => return home,
                Err(_) => sleep(TIMEOUT).await,
            }
        }
    }

    async fn relay(&self, mut calls: mpsc::UnboundedReceiver<PeerCall>) {
        while let Some((node, request, reply)) = calls.recv().await {
            let mut reply = Some(reply);
            tokio::task::spawn_local(self.ask_each(vec![node], request, move |_, answer| {
                let _ = reply.take().map(|it| it.send(answer.map(|it| it.1)));
            }));
        }
    }

    /// Learns the run's age from the catalog's voters. If none knows it, all have started, and a run begins.
    pub(super) async fn join_run(&self) -> Result<(), CallError> {
        if self.archive.run_age().is_some() {
            return Ok(());
        }
        self.catch_up().await?;
        let after = self.catalog().require_archive()?.grace.began;
        let voters = self.catalog().topology().logs[&CATALOG].voters.to_vec();
        let ages = self.ask_all::<Option<Duration>>(voters.clone(), Local::RunAge).await;
        let age = ages.into_values().filter_map(|it| it.ok()?.1).min();
        if age.is_none() {
            // A node that is no voter may have only its own clock. A sole voter has no other to wait for.
            let latest = match self.setup.security.clocks().log_bounds(&voters) {
                Some(bounds) if voters.contains(&self.me()) => bounds.latest(),
                None if voters == [self.me()] => clock::date_millis(),
                _ => return Err(CallError::Unavailable("the cluster is starting".into())),
            };
            let time = latest.div_ceil(1000);
            let action = Action::Grace(GraceChange::Begin { after, time });
            self.propose(clock::random_u64(), action).await?;
        }
        self.catch_up().await?;
        self.archive.joined.set(Some((Instant::now(), age.unwrap_or_default())));
        lock(&self.archive.standing).run_revision = Some(self.catalog().topology().revision);
        Ok(())
    }

    /// Joins the run, and as the catalog's leader ends the grace periods.
    async fn keep_grace(&self) {
        let due = || {
            let age = self.leading.get().and(self.archive.run_age())?.as_secs();
            self.catalog().require_archive().ok()?.grace.due(age)
        };
        loop {
            let _ = self.join_run().await;
            if let Some(change) = due() {
                let _ = self.propose(clock::random_u64(), Action::Grace(change)).await;
            }
            sleep(GRACE_PAUSE).await;
        }
    }

    async fn serve_archive_thread(&self, peers: mpsc::UnboundedSender<PeerCall>) {
        let (catalog, mut calls) = mpsc::unbounded_channel();
        let _thread = loop {
            let setup = Setup {
                me: self.me(),
                standing: Arc::clone(&self.archive.standing),
                shards: self.setup.shards.clone(),
                topology: self.shared.published.subscribe(),
                catalog: catalog.clone(),
                peers: peers.clone(),
                links: self.links.clone(),
                client: loopback::own_client(self.setup.listening, &self.setup.security),
                notices: self.setup.notices.clone(),
                metrics: Arc::clone(&self.shared.archive_metrics),
            };
            let (sender, reads) = mpsc::unbounded_channel();
            let (searcher, searches) = mpsc::unbounded_channel();
            match TaskThread::start("archive", || archive::run(setup, reads, searches)) {
                Ok(thread) => {
                    break (
                        thread,
                        self.cold_reads.set(sender),
                        self.archive.searches.set(searcher),
                    );
                }
                Err(error) => {
                    self.setup
                        .notices
                        .report(format!("cannot start the thread of tiered storage: {error}"));
                    sleep(10 * TIMEOUT).await;
                }
            }
        };
        while let Some((action, reply)) = calls.recv().await {
            let is_current = match action {
                Some(action) => self.propose(clock::random_u64(), action).await.is_ok(),
                None => self.catch_up().await.is_ok(),
            };
            if let Some(archive) = self.catalog().topology().archive.clone().filter(|_| is_current)
            {
                let _ = reply.send((archive, self.leading.get().is_some()));
            }
        }
    }

    async fn report_archive_use(&self, mut address: String, mut home: u32) {
        let (node, mut pause, mut due) = (self.me(), PROBE_PAUSE_MIN, Instant::now());
        loop {
            sleep(REPORT_PAUSE).await;
            let topology = self.published();
            let Some(archive) = topology.archive.as_ref() else {
                continue;
            };
            let mut is_cut_off = archive.lacks_archive(node);
            if !is_cut_off && !lock(&self.shared.archive_metrics).is_failing {
                (pause, due) = (PROBE_PAUSE_MIN, Instant::now());
            } else if Instant::now() >= due && archive.confirms(node, home) {
                let has_copy = lock(&self.archive.standing).difference.is_some();
                is_cut_off = has_copy || self.lacks_archive(archive).await;
                (pause, due) = (PROBE_PAUSE_MAX.min(2 * pause), Instant::now() + pause);
            }
            let own = self.catalog().topology().nodes.get(&node).cloned();
            // Only `member set-address` keeps the home. A flag or a file may give a clone its address.
            let keeps_home = self.catalog().has_set_address(node)
                && !self.setup.addresses.flags.contains_key(&node);
            if let Some(own) = own.filter(|it| keeps_home && it.address != address) {
                let (from, to) = (home, self.home_at(&own.address).await);
                let action = Action::MoveHome { node, from, to };
                if self.propose(clock::random_u64(), action).await.is_ok() {
                    (address, home) = (own.address.clone(), to);
                    lock(&self.archive.standing).home = to;
                }
                continue;
            }
            let needs_report = |it: &Archive| it.needs_report(node, home, is_cut_off);
            if self.catalog().topology().archive.as_ref().is_some_and(needs_report) {
                let action = Action::UseArchive { node, home, is_cut_off };
                if self.propose(clock::random_u64(), action).await.is_err() {
                    sleep(TIMEOUT).await;
                }
            }
        }
    }

    /// An outage for all nodes cuts off none, because no other leader would do better.
    async fn lacks_archive(&self, archive: &Archive) -> bool {
        let (location, me) = (&archive.location, self.me());
        let newest = archive::probe(location, archive.id, me).await;
        if newest.is_ok_and(|it| !archive.has_outgrown(it)) {
            return false;
        } else if archive.lacks_archive(me) {
            return true;
        }
        let others =
            self.all_nodes().into_iter().filter(|it| *it != me && !archive.lacks_archive(*it));
        let request = Local::ProbeArchive(location.clone(), archive.id);
        let answers = self.ask_all::<Option<String>>(others.collect(), request).await;
        answers.values().any(|it| matches!(it, Ok((_, None))))
    }
}
