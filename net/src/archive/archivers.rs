//! Runs the archivers and sweepers of the tiered logs that this node leads.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use ringwood_core::archive::{Archiver, Error, OBJECT_SIZE, Sweeper, Tier, Want};
use ringwood_core::id::GroupId;
use ringwood_core::limits::LARGE_BODY_SIZE_MAX;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::health::Subject;
use super::leader::{Leader, seconds_since_boot};
use super::{Description, Service};

/// The steps of each kind that run at a time, and the memory of their objects.
const STEP_COUNT_MAX: usize = 16;
const UPLOADS_SIZE_MAX: u64 = 100 << 20;
/// The shards are asked this often, and shortly after each step, when its offer is probably committed.
const PAUSE: Duration = Duration::from_millis(200);
const PAUSE_MIN: Duration = Duration::from_millis(3);
const PAUSE_PER_LOG: Duration = Duration::from_micros(50);
const FAILURE_PAUSE: Duration = Duration::from_secs(1);
/// A log whose start keeps moving is described this often.
const DESCRIPTION_PAUSE: Duration = Duration::from_secs(60);

/// An archiver, and the description that it has stored.
struct Uploader {
    archiver: Archiver,
    described: Option<Description>,
    /// The store may have kept an earlier one, because of a grace period.
    is_provisional: bool,
    /// A new start alone waits until then.
    describe_at: Instant,
}

/// The workers of one kind, by the log and the id of its archive.
struct Workers<T> {
    /// Each with the time of its next step.
    idle: BTreeMap<Key, (T, Instant)>,
    /// Each with the memory of its step.
    running: BTreeMap<Key, u64>,
    steps: JoinSet<(Key, T, bool)>,
}

type Key = (GroupId, u64);

fn key(tier: &Tier) -> Key {
    (tier.group, tier.archive)
}

impl<T: 'static> Workers<T> {
    fn new() -> Self {
        Self { idle: BTreeMap::new(), running: BTreeMap::new(), steps: JoinSet::new() }
    }

    /// Starts the steps for which `due` returns their memory, and drops the idle workers of other logs. The
    /// log that has waited longest goes first, and smaller ones do not overtake it.
    fn start<F: Future<Output = (T, bool)> + 'static>(
        &mut self,
        tiers: &[Tier],
        new: impl Fn() -> T,
        mut due: impl FnMut(&mut T, &Tier) -> Option<u64>,
        step: impl Fn(T, &Tier) -> F,
    ) {
        let mut tiers =
            Vec::from_iter(tiers.iter().filter(|it| !self.running.contains_key(&key(it))));
        tiers.sort_by_cached_key(|it| self.idle.get(&key(it)).map(|(_, at)| *at));
        let (mut earlier, now, mut has_room) =
            (std::mem::take(&mut self.idle), Instant::now(), true);
        for tier in tiers {
            let key = key(tier);
            let (mut worker, at) = earlier.remove(&key).unwrap_or_else(|| (new(), now));
            let size = due(&mut worker, tier).filter(|_| at <= now);
            has_room &= size.is_none_or(|size| {
                self.running.len() < STEP_COUNT_MAX
                    && self.running.values().sum::<u64>() + size <= UPLOADS_SIZE_MAX
            });
            if let Some(size) = size.filter(|_| has_room) {
                let step = step(worker, tier);
                self.steps.spawn_local(async move {
                    let (worker, has_failed) = step.await;
                    (key, worker, has_failed)
                });
                self.running.insert(key, size);
            } else {
                self.idle.insert(key, (worker, at));
            }
        }
    }

    /// Waits for a step, and takes all that have ended.
    async fn finish(&mut self) -> Option<()> {
        let first = self.steps.join_next().await?;
        let others = std::iter::from_fn(|| self.steps.try_join_next());
        for done in [first].into_iter().chain(others) {
            let (key, worker, has_failed) = done.expect("a step does not panic");
            self.running.remove(&key);
            let next = Instant::now() + FAILURE_PAUSE * u32::from(has_failed);
            self.idle.insert(key, (worker, next));
        }
        Some(())
    }
}

impl Uploader {
    fn new() -> Self {
        Self {
            archiver: Archiver::new(OBJECT_SIZE),
            described: None,
            is_provisional: false,
            describe_at: Instant::now(),
        }
    }

    fn wants_description(&self, tier: &Tier) -> bool {
        let is_outdated = |it: &Description| {
            it.log != tier.log
                || self.is_provisional && tier.permit.end == u64::MAX
                || it.start != tier.start() && Instant::now() >= self.describe_at
        };
        self.described.as_ref().is_none_or(is_outdated)
    }

    async fn step(mut self, host: Leader) -> (Self, bool) {
        let (tier, mut result) = (&host.tier, Ok(()));
        if self.wants_description(tier) {
            let (log, start) = (Arc::clone(&tier.log), tier.start());
            let topology = host.service.topology();
            let archive = topology.archive.as_ref();
            let own = host.service.claim_number.get();
            let claim = archive.and_then(|it| Some(it.claims.last()?.number.max(own)));
            let new = Description { log, start, claim };
            result = host.describe(&new).await.map_err(Error::Request);
            self.is_provisional = tier.permit.end < u64::MAX || result.is_err();
            if result.is_ok() && self.described.replace(new).is_some_and(|it| it.start != start) {
                self.describe_at = Instant::now() + DESCRIPTION_PAUSE;
            }
        }
        let result = self.archiver.step(&host, tier).await.and(result);
        if let Err(Error::Damaged(link)) = &result
            && let Some(want) = self.archiver.damage_in(link)
            && link.end <= tier.pending.start
        {
            host.service.suspect(tier.group, want);
        }
        (self, host.report(Subject::Upload(tier.group), result))
    }
}

impl Leader {
    /// Returns whether the step has failed.
    fn report(&self, subject: Subject, result: Result<(), Error<String>>) -> bool {
        let has_failed = result.is_err();
        let cause = result.err().and_then(|error| match error {
            Error::Request(cause) => Some(cause),
            Error::Damaged(link) if link.end > self.tier.pending.start => Some(format!(
                "an object of log {} is missing or corrupt after its upload",
                self.tier.log.name
            )),
            Error::Damaged(link) => {
                self.service.suspect(self.tier.group, Want::Offset(link.end - 1));
                None
            }
        });
        self.service.note(subject, cause);
        has_failed
    }
}

impl Service {
    /// Never ends.
    pub(super) async fn run_archivers(self: &Rc<Self>) {
        let client = loop {
            match self.setup.client.clone().connect().await {
                Ok(client) => break client,
                Err(_) => sleep(PAUSE).await,
            }
        };
        let host = |tier: &Tier| Leader {
            service: Rc::clone(self),
            client: client.clone(),
            tier: tier.clone(),
        };
        let (mut uploaders, mut sweepers) = (Workers::<Uploader>::new(), Workers::<Sweeper>::new());
        let mut folder = None;
        loop {
            let mut tiers = self.setup.shards.tiers().await;
            let waiting = tiers.iter().filter(|it| it.log.tiering.is_on());
            self.count(|it| {
                it.pending_bytes = waiting.map(|it| it.pending_size).sum();
                let archived = tiers.iter().flat_map(|it| it.archived);
                it.archived_bytes = archived.map(|it| it.size()).sum();
            });
            if !self.has_folder(folder.as_ref()) {
                // It may lack objects and descriptions that the earlier one had.
                (folder, sweepers) = (self.folder.borrow().clone(), Workers::new());
                uploaders.idle.values_mut().for_each(|it| it.0.described = None);
            }
            let uptime =
                self.topology_of_run().and_then(|it| Some(it.archive.as_ref()?.grace.uptime));
            tiers.retain(|it| {
                self.claimed.get() == Some(it.archive) && uptime == Some(it.permit.uptime)
            });
            let now = seconds_since_boot();
            let due = |it: &mut Uploader, tier: &Tier| {
                let is_due = it.archiver.is_due(tier, now) || it.wants_description(tier);
                if let Some((sweeper, _)) = sweepers.idle.get_mut(&key(tier)) {
                    sweeper.follow(&mut it.archiver, now);
                }
                let verified = tier.archived.filter(|_| !tier.unconfirmed.is_empty());
                let size = tier.pending_size.max(verified.map_or(0, |it| it.size()));
                is_due.then_some(size.min(LARGE_BODY_SIZE_MAX as u64))
            };
            uploaders.start(&tiers, Uploader::new, due, |it, tier| it.step(host(tier)));
            let due = |it: &mut Sweeper, tier: &Tier| {
                self.held.borrow_mut().extend(it.held.map(|held| (tier.group, held)));
                it.is_due(tier, now).then_some(0)
            };
            sweepers.start(&tiers, Sweeper::default, due, |mut it, tier| {
                let host = host(tier);
                async move {
                    let result = it.step(&host, &host.tier).await;
                    (it, host.report(Subject::Sweep(host.tier.group), result))
                }
            });
            let led = BTreeSet::from_iter(tiers.iter().map(|it| it.group));
            self.forget_sweeps(|group| !led.contains(&group));
            tokio::select! {
                Some(()) = uploaders.finish() => {}
                Some(()) = sweepers.finish() => {}
                () = sleep(PAUSE) => {}
            }
            sleep(PAUSE_MIN + PAUSE_PER_LOG * tiers.len() as u32).await;
        }
    }
}
