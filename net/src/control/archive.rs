//! Starts the thread of tiered storage, lets it use the catalog, and reports this node's use of the archive.

use std::cell::Cell;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ringwood_core::catalog::Action;
use ringwood_core::catalog::call::Local;
use ringwood_core::frame::sum::crc32c;
use ringwood_core::topology::{Archive, Claim, Level};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::{Control, TIMEOUT};
use crate::archive::{self, MarkerCall, Setup};
use crate::client::loopback;
use crate::clock;
use crate::threading::{TaskThread, lock};

const REPORT_PAUSE: Duration = Duration::from_millis(100);
/// While the store fails, the pause between its probes doubles from the first to the second.
const PROBE_PAUSE_MIN: Duration = Duration::from_secs(1);
const PROBE_PAUSE_MAX: Duration = Duration::from_secs(32);
/// The nodes that are asked whether they find a marker.
const WITNESS_COUNT_MAX: usize = 6;

/// See [`ArchiveUse::home`](ringwood_core::topology::ArchiveUse::home). No tool copies an inode's number or birth time.
fn home_of(dir: &Path, address: &str) -> std::io::Result<u32> {
    let dir = dir.metadata()?;
    let born = dir
        .created()
        .ok()
        .and_then(|it| it.duration_since(std::time::UNIX_EPOCH).ok());
    let host = std::fs::read_to_string("/etc/machine-id").unwrap_or_default();
    let (inode, born, host) = (dir.ino(), born.unwrap_or_default().as_nanos(), host.trim());
    Ok(crc32c(
        format!("{inode} {born} {host} {address}").as_bytes(),
    ))
}

impl Control {
    /// Never ends.
    pub(super) async fn archive(&self) {
        let mut topology = self.shared.published.subscribe();
        let known =
            topology.wait_for(|it| it.archive.is_some() && it.nodes.contains_key(&self.me()));
        let address = known
            .await
            .map(|it| it.nodes[&self.me()].address.clone())
            .unwrap_or_default();
        let home = loop {
            let address = address.clone();
            match self
                .on_disk(move |dir, _| home_of(dir, &address).map_err(|it| it.to_string()))
                .await
            {
                Ok(home) => break home,
                Err(_) => sleep(TIMEOUT).await,
            }
        };
        let ((markers, calls), has_copy) = (mpsc::unbounded_channel(), Cell::new(false));
        tokio::join!(
            self.serve_archive_thread(home, markers),
            self.search_for_markers(calls, &has_copy),
            self.report_archive_use(home, &has_copy)
        );
    }

    /// Asks a few nodes for each marker, and keeps the latest result in `has_copy`.
    async fn search_for_markers(
        &self,
        mut calls: mpsc::UnboundedReceiver<MarkerCall>,
        has_copy: &Cell<bool>,
    ) {
        while let Some((number, reply)) = calls.recv().await {
            let Some(archive) = self.published().archive.clone() else {
                continue;
            };
            let (mut nodes, _) = self.alive_and_suspect();
            nodes.retain(|it| *it != self.me());
            // Different nodes ask different others.
            nodes.sort_by_key(|it| it.0.wrapping_sub(self.me().0));
            nodes.truncate(WITNESS_COUNT_MAX);
            let request = Local::FindMarker(archive.location.clone(), archive.id, number);
            let answers = self.ask_all::<Option<(Claim, bool)>>(nodes, request).await;
            has_copy.set(archive.is_outvoted(answers.into_values().filter_map(|it| it.ok()?.1)));
            let _ = reply.send(has_copy.get());
        }
    }

    async fn serve_archive_thread(&self, home: u32, markers: mpsc::UnboundedSender<MarkerCall>) {
        let (catalog, mut calls) = mpsc::unbounded_channel();
        let _thread = loop {
            let setup = Setup {
                me: self.me(),
                home,
                shards: self.setup.shards.clone(),
                topology: self.shared.published.subscribe(),
                catalog: catalog.clone(),
                markers: markers.clone(),
                client: loopback::own_client(self.setup.listening, &self.setup.security),
                notices: self.setup.notices.clone(),
                metrics: Arc::clone(&self.shared.archive_metrics),
            };
            let (sender, reads) = mpsc::unbounded_channel();
            match TaskThread::start("archive", || archive::run(setup, reads)) {
                Ok(thread) => break (thread, self.cold_reads.set(sender)),
                Err(error) => {
                    (self.setup.notices).report(format!(
                        "cannot start the thread of tiered storage: {error}"
                    ));
                    sleep(10 * TIMEOUT).await;
                }
            }
        };
        while let Some((action, reply)) = calls.recv().await {
            let is_current = match action {
                Some(action) => self.propose(clock::random_u64(), action).await.is_ok(),
                None => self.catch_up().await.is_ok(),
            };
            if let Some(archive) = self
                .catalog()
                .topology()
                .archive
                .clone()
                .filter(|_| is_current)
            {
                let _ = reply.send((archive, self.leading.get().is_some()));
            }
        }
    }

    async fn report_archive_use(&self, home: u32, has_copy: &Cell<bool>) {
        let (node, mut pause, mut due) = (self.me(), PROBE_PAUSE_MIN, Instant::now());
        loop {
            sleep(REPORT_PAUSE).await;
            let topology = self.published();
            let Some(archive) = topology
                .archive
                .as_ref()
                .filter(|_| topology.level >= Level::V4)
            else {
                continue;
            };
            let mut is_cut_off = archive.is_cut_off(node);
            if !is_cut_off && !lock(&self.shared.archive_metrics).is_failing {
                (pause, due) = (PROBE_PAUSE_MIN, Instant::now());
            } else if Instant::now() >= due && archive.confirms(node, home) {
                is_cut_off = has_copy.get() || self.is_cut_off(archive).await;
                (pause, due) = (PROBE_PAUSE_MAX.min(2 * pause), Instant::now() + pause);
            }
            let needs_report = |it: &Archive| it.needs_report(node, home, is_cut_off);
            if self
                .catalog()
                .topology()
                .archive
                .as_ref()
                .is_some_and(needs_report)
            {
                let action = Action::UseArchive {
                    node,
                    home,
                    is_cut_off,
                };
                if self.propose(clock::random_u64(), action).await.is_err() {
                    sleep(TIMEOUT).await;
                }
            }
        }
    }

    /// An outage for all nodes cuts off none, because no other leader would do better.
    async fn is_cut_off(&self, archive: &Archive) -> bool {
        let (location, me) = (&archive.location, self.me());
        let newest = archive::probe(location, archive.id, me).await;
        if newest.is_ok_and(|it| !archive.has_outgrown(it)) {
            return false;
        } else if archive.is_cut_off(me) {
            return true;
        }
        let others = self
            .all_nodes()
            .into_iter()
            .filter(|it| *it != me && !archive.is_cut_off(*it));
        let request = Local::ProbeArchive(location.clone(), archive.id);
        let answers = self
            .ask_all::<Option<String>>(others.collect(), request)
            .await;
        answers.values().any(|it| matches!(it, Ok((_, None))))
    }
}
