//! Raises the feature level: by itself to [`Level::OLDEST`], and on the operator's command to [`Level::LATEST`].
//!
//! Both first mark the nodes' directories, so that older releases refuse them, and then commit the level. Each step may be
//! repeated, by any node.

use std::collections::BTreeSet;
use std::time::Duration;

use ringwood_core::catalog::call::{Accepted, CallError, Local};
use ringwood_core::catalog::request::Guard;
use ringwood_core::catalog::{Change, Health};
use ringwood_core::id::NodeId;
use ringwood_core::shard::observe::INFO_LABEL;
use ringwood_core::topology::{AWAITS_LEVEL, Level};
use tokio::time::{Instant, timeout};

use super::Control;
use super::writes::Author;
use crate::{clock, config};

/// The pause between two attempts to raise the level. The catalog's first entry ends it early.
const RAISE_PAUSE: Duration = Duration::from_millis(500);

/// The server log gives the cause of a wait that lasts this long. It exceeds the longest election and the raise's round trips.
const REPORT_AFTER: Duration = Duration::from_secs(10);

impl Control {
    /// Returns once the shards use a topology that takes writes. It needs only the catalog's majority: an absent node marks
    /// its directory when it starts.
    pub(super) async fn raise_level(&self) {
        let level = || self.catalog().topology().level;
        let mut report_at = Some(Instant::now() + REPORT_AFTER);
        while !self.catalog().topology().takes_writes() {
            if report_at.take_if(|at| *at <= Instant::now()).is_some() {
                let is_founded = self.catalog().topology().is_founded();
                let hint =
                    if is_founded { "" } else { "; 'ringwood status' names missing founders" };
                self.setup.notices.report(format!("{AWAITS_LEVEL}{hint}"));
            }
            let before = level();
            self.mark_running_nodes().await;
            // The catalog's leader writes the first entry.
            if self.catalog().topology().is_founded() && self.catch_up().await.is_ok() {
                self.propose_raise().await;
            }
            let _ = timeout(RAISE_PAUSE, self.until(|| level() != before)).await;
        }
        self.until(|| self.published().takes_writes()).await;
    }

    async fn propose_raise(&self) {
        let Some(action) = self.catalog().raise() else {
            return;
        };
        if self.propose(clock::random_u64(), action).await.is_ok() {
            let text =
                format!("{INFO_LABEL}raised the cluster's feature level to {}", Level::OLDEST.0);
            self.setup.notices.report(text);
        }
    }

    /// Prepares the running nodes of release 0.1.7, which migrate nothing when they start. Returns the highest level for
    /// which this node and all that answer are marked.
    pub(super) async fn mark_running_nodes(&self) -> Level {
        if !self.catalog().topology().is_founded() {
            self.ask_all::<()>(self.all_nodes(), Local::EnableCatalog).await;
        }
        let answers =
            self.ask_all::<Level>(self.all_nodes(), Local::MarkLevel(Level::OLDEST)).await;
        let own = self.mark_level(Level::OLDEST).await.unwrap_or(Level::OLDEST);
        answers.into_values().flatten().map(|(_, level)| level).fold(own, Level::min)
    }

    /// Executes [`Change::Upgrade`], which needs every node.
    pub(super) async fn upgrade(
        &self,
        author: &Author<'_>,
        id: u64,
        guard: Guard,
    ) -> Result<Accepted, CallError> {
        let plan = self.plan(&Change::Upgrade).await?;
        guard.check_deadline(clock::now())?;
        (author.authorise)()?;
        // The entry is planned for this state, so it is refused if another node registers meanwhile.
        let catalog = self.catalog().clone();
        let mut health = Health::default();
        if catalog.topology().level < Level::LATEST {
            health.down = self.below_latest(Local::MarkLevel(Level::LATEST)).await;
        }
        if let (_, Some(action)) = catalog.plan(&Change::Upgrade, &health)?
            && let Err(refusal) = self.commit(author.name.clone(), id, action).await?
            && self.catalog().topology().level < Level::LATEST
        {
            return Err(refusal.into());
        }
        Ok(Accepted::new(plan, None, self.revision()))
    }

    /// Returns the nodes that do not answer with the latest level.
    pub(super) async fn below_latest(&self, request: Local) -> BTreeSet<NodeId> {
        let mut answers = self.ask_all::<Level>(self.all_nodes(), request).await;
        answers
            .retain(|_, answer| !answer.as_ref().is_ok_and(|(_, level)| *level >= Level::LATEST));
        answers.into_keys().collect()
    }

    /// See [`Local::MarkLevel`].
    pub(super) async fn mark_level(&self, level: Level) -> Result<Level, CallError> {
        // Two requests must not write the files at once.
        let _planning = self.planning.lock().await;
        let level = level.min(Level::LATEST);
        let marked = self.on_disk(move |dir, _| {
            config::raise_format(dir, level).map_err(|error| error.to_string())
        });
        marked.await.map_err(CallError::Unavailable)
    }
}
