//! Starts the thread of tiered storage, lets it use the catalog, and checks a new archive.

use std::sync::Arc;

use ringwood_core::catalog::call::Local;
use ringwood_core::catalog::{Check, Refusal};
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::{Control, TIMEOUT};
use crate::archive::{self, Setup};
use crate::client::loopback;
use crate::clock;
use crate::threading::TaskThread;

impl Control {
    /// Never ends.
    pub(super) async fn archive(&self) {
        let mut topology = self.shared.published.subscribe();
        let _ = topology.wait_for(|it| it.archive.is_some()).await.map(drop);
        let (catalog, mut calls) = mpsc::unbounded_channel();
        let _thread = loop {
            let setup = Setup {
                shards: self.setup.shards.clone(),
                topology: topology.clone(),
                catalog: catalog.clone(),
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

    /// Creates the cluster's folder at a location unless it should be there, and has every node use it.
    pub(super) async fn probe_archive(&self, location: &str, new_id: u64) -> Result<(), Refusal> {
        let id = self.catalog().archive_id(location, new_id)?;
        let refusal = |node, cause: &str| {
            let reason = format!(
                "node {} cannot use the archive: {cause}",
                self.published().name_of(node)
            );
            let fix = "start all nodes, and give each the same directory, or the AWS_* variables for the bucket";
            Refusal::new(Check::Unreachable, reason, fix)
        };
        if id == new_id {
            let created = archive::probe(location, id, true, self.me()).await;
            created.map_err(|cause| refusal(self.me(), &cause))?;
        }
        let request = Local::ProbeArchive(location.into(), id);
        for (node, answer) in self
            .ask_all::<Option<String>>(self.all_nodes(), request)
            .await
        {
            match answer {
                Ok((_, None)) => {}
                Ok((_, Some(cause))) => return Err(refusal(node, &cause)),
                Err(_) => return Err(refusal(node, "the node does not answer")),
            }
        }
        let old = self.catalog().topology().archive.clone();
        let Some(old) = old.filter(|it| it.id == id && it.location != location) else {
            return Ok(());
        };
        let fix = format!("copy all contents of {} first", old.location);
        let copied = archive::check_copy(&old.location, location, id).await;
        copied.map_err(|reason| Refusal::new(Check::Conflict, reason, fix))
    }
}
