//! The duties of the node that leads the catalog. None is unsafe if two nodes do it at once.

use std::sync::atomic::Ordering;
use std::time::Duration;

use ringwood_core::catalog::call::{CallError, Local};
use ringwood_core::catalog::request::Guard;
use ringwood_core::catalog::{Action, Change, Check, Healer, Health, Refusal};
use ringwood_core::id::Nanos;
use ringwood_core::lease::{Command, Expiries};
use ringwood_core::topology::{CATALOG, CATALOG_NAME, Level};
use tokio::time::{Instant, sleep};

use super::writes::Author;
use super::{Control, LAST_BACKUP_LEASE, RETRY_PAUSE, TIMEOUT};
use crate::clock;
use crate::gossip::MemberState;
use crate::security::{Principal, Tls};
use crate::threading::lock;

const EXPIRY_INTERVAL: Duration = Duration::from_millis(20);
/// With many leases, the pause between two scans is this many times as long as a scan.
const EXPIRY_PAUSE_FACTOR: u32 = 100;
const DEAD_NODE_INTERVAL: Duration = Duration::from_millis(500);
/// How often healing asks the nodes while nothing seems wrong.
const SURVEY_INTERVAL: Duration = Duration::from_secs(10);
/// Enough to survey the nodes. After a longer pause, the dead ones may have returned.
const REPLACE_TIMEOUT: Nanos = Nanos::from_millis(30_000);

/// Turns an expiry of that lease into its renewal. The next scan finds the other leases again.
fn keep_last_backup(command: Command) -> Command {
    if let Command::Expire(due) = &command
        && let Some((name, claim, _)) = due.iter().find(|it| it.0 == LAST_BACKUP_LEASE)
    {
        return Command::RenewAll(vec![(name.clone(), *claim)]);
    }
    command
}

impl Control {
    pub(super) async fn lead(&self) {
        loop {
            self.until(|| self.leading.get().is_some()).await;
            let term = self.leading.get();
            let duties = async {
                self.found().await;
                self.until(|| self.catalog().topology().takes_writes()).await;
                // A debug build copies this large future into each caller's frame, which overflows the stack.
                let healing = Box::pin(self.heal());
                tokio::join!(self.write_snapshots(), self.expire_leases(), healing)
            };
            tokio::select! {
                () = self.until(|| self.leading.get() != term) => {}
                _ = duties => {}
            }
            lock(&self.shared.healing).clear();
        }
    }

    /// Writes the first entry, once all running founders are prepared for it.
    async fn found(&self) {
        while !self.catalog().topology().is_founded() {
            let level = self.mark_running_nodes().await;
            let action = self.catalog().found_at(level, &self.published());
            if level < Level::OLDEST || self.propose(clock::random_u64(), action).await.is_err() {
                sleep(4 * RETRY_PAUSE).await;
            }
        }
        // Any entry gives a restored cluster its epoch and its identity.
        while self.catalog().topology().awaits_epoch() {
            let (node, applied, settled) = (self.me(), 0, Vec::new());
            let action = Action::Progress { node, applied, settled };
            if self.propose(clock::random_u64(), action).await.is_err() {
                sleep(RETRY_PAUSE).await;
            }
        }
    }

    async fn write_snapshots(&self) {
        loop {
            self.until(|| self.follower.borrow().is_snapshot_due()).await;
            let client = self.client().await;
            let (offset, records) = (self.catalog().offset(), self.catalog().snapshot_records());
            let mut is_complete = true;
            for record in records {
                is_complete =
                    is_complete && client.append(CATALOG_NAME, record).await.offset().is_some();
            }
            if is_complete {
                // If this fails, the next snapshot trims more.
                let _ = client.trim(CATALOG_NAME, offset).await;
            }
            sleep(TIMEOUT).await;
        }
    }

    async fn expire_leases(&self) {
        let mut expiries = Expiries::default();
        loop {
            self.until(|| !self.catalog().leases().is_empty()).await;
            let started = Instant::now();
            let due = expiries.poll(clock::now(), self.catalog().leases());
            let pause = (started.elapsed() * EXPIRY_PAUSE_FACTOR)
                .clamp(EXPIRY_INTERVAL, DEAD_NODE_INTERVAL);
            match due.map(keep_last_backup) {
                Some(command)
                    if self
                        .propose(clock::random_u64(), Action::Lease(command.clone()))
                        .await
                        .is_ok() => {}
                _ => sleep(pause).await,
            }
        }
    }

    async fn heal(&self) {
        let (mut healer, mut next_attempt) = (Healer::default(), Instant::now());
        let (mut health, mut next_survey, mut refusal) = (Health::default(), Instant::now(), None);
        loop {
            sleep(DEAD_NODE_INTERVAL).await;
            let states = self.gossip_states();
            let is_calm = lock(&self.shared.healing).is_empty()
                && self.catalog().is_settled()
                && self.all_nodes().iter().all(|it| states.get(it) == Some(&MemberState::Alive));
            if self.is_healing() && (!is_calm || Instant::now() >= next_survey) {
                health = self.recent_health().await;
                health.down = std::mem::take(&mut health.suspect);
                // Gossip does not know a node that died before the others started.
                let is_unseen = |it: &_| !states.contains_key(it) && !health.disks.contains_key(it);
                health.down.extend(self.all_nodes().into_iter().filter(is_unseen));
                health.gossiping = self.gossiping();
                health.uncopyable = self.uncopyable().await;
                next_survey = Instant::now() + SURVEY_INTERVAL;
            }
            let changes = healer.poll(clock::now(), &self.catalog(), &health, &states);
            let is_rebuild = |it: &Change| matches!(it, Change::ReplaceDead(_));
            refusal = refusal.filter(|_| changes.iter().any(is_rebuild));
            *lock(&self.shared.healing) = healer.waits.iter().chain(&refusal).cloned().collect();
            let is_timed = |it: &Change| matches!(it, Change::Heal(_));
            let is_paused = Instant::now() < next_attempt;
            for change in changes.into_iter().filter(|it| !is_paused || is_timed(it)) {
                let Err(error) = Box::pin(self.start_by_itself(&healer, &change)).await else {
                    healer.on_changed(&self.catalog());
                    refusal = None;
                    break;
                };
                if !is_timed(&change) {
                    // Each attempt asks all nodes, and a log without a quorum stays on its dead node.
                    next_attempt = Instant::now() + 2 * TIMEOUT;
                }
                if let (true, CallError::Refused(it)) = (is_rebuild(&change), error) {
                    // The running operation shows its own waits.
                    let is_news = !matches!(it.check, Check::NotFound | Check::Conflict);
                    refusal = is_news.then(|| format!("healing waits: {it}"));
                }
            }
        }
    }

    fn is_healing(&self) -> bool {
        self.catalog().rebuild_delay().is_some() || self.catalog().running().is_some()
    }

    /// What healing waits for. Only the catalog's leader knows, so this asks the voters.
    pub(super) async fn healing(&self) -> Vec<String> {
        let (topology, mut waits) = (self.published(), Vec::new());
        if self.is_healing() {
            let voters = topology.logs[&CATALOG].voters.clone();
            let asking = self.ask_each::<Vec<String>, _>(voters, Local::Healing, |_, answer| {
                waits.extend(answer.into_iter().flat_map(|it| it.1));
            });
            self.wait_briefly(asking).await;
        }
        waits
    }

    async fn start_by_itself(&self, healer: &Healer, change: &Change) -> Result<(), CallError> {
        // Mostly there is nothing to do, and a refused change would still be written to the catalog.
        self.plan(change).await?;
        let me = self.setup.security.dialling().map_or(Principal::Anonymous, Tls::principal);
        let author = Author {
            name: me.author(),
            actor: None,
            // An operator may cancel an operation while the nodes are being asked.
            authorise: &|| match healer.is_overruled(&self.catalog()) {
                true => Err(Refusal::outdated()),
                false => Ok(()),
            },
        };
        let stamp = self.catalog().stamp(clock::now());
        let guard = Guard { seen: stamp.seen, deadline: stamp.now.after(REPLACE_TIMEOUT) };
        let changing = self.change(&author, clock::random_u64(), guard, change, None);
        let accepted = changing.await?;
        self.shared.repair_count.fetch_add(1, Ordering::Relaxed);
        let notices = &self.setup.notices;
        notices.report(format!("started to {}", accepted.plan.summary));
        Ok(())
    }
}
