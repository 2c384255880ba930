//! Runs the archivers of the tiered logs that this node leads.

use std::collections::BTreeMap;
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use ringwood_core::archive::{
    Archiver, Builder, Error, Host, Link, OBJECT_SIZE, Objects, Offer, Tier, Want,
};
use ringwood_core::client::Isolation;
use ringwood_core::id::GroupId;
use ringwood_core::limits::LARGE_BODY_SIZE_MAX;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::Service;
use super::health::Subject;
use crate::client::{Client, FetchError};
use crate::clock;
use crate::event_loop::Command;

/// The steps that run at a time, and the memory of their objects.
const STEP_COUNT_MAX: usize = 16;
const UPLOADS_SIZE_MAX: u64 = 100 << 20;
/// The shards are asked this often, and shortly after each step, when its offer is probably committed.
const PAUSE: Duration = Duration::from_millis(200);
const PAUSE_MIN: Duration = Duration::from_millis(3);
const PAUSE_PER_LOG: Duration = Duration::from_micros(50);
const FAILURE_PAUSE: Duration = Duration::from_secs(1);

struct Leader {
    service: Rc<Service>,
    client: Client,
    tier: Tier,
}

fn seconds_since_boot() -> u64 {
    clock::now().0 / 1_000_000_000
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
        // An idle archiver with the time of its next step, and the memory of a running one.
        let mut idle = BTreeMap::<GroupId, (Archiver, Instant)>::new();
        let (mut running, mut steps) = (BTreeMap::<GroupId, u64>::new(), JoinSet::new());
        loop {
            let mut tiers = self.setup.shards.tiers().await;
            let waiting = tiers.iter().filter(|it| it.log.tiering.is_on());
            self.count(|it| {
                it.pending_bytes = waiting.map(|it| it.pending_size).sum();
                it.archived_bytes = tiers
                    .iter()
                    .flat_map(|it| it.archived)
                    .map(|it| it.size())
                    .sum();
            });
            // The log that has waited longest goes first, and smaller ones do not overtake it.
            tiers.sort_by_cached_key(|it| idle.get(&it.group).map(|(_, at)| *at));
            let (mut earlier, now) = (std::mem::take(&mut idle), Instant::now());
            let (mut has_room, seconds) = (self.claimed.get().is_some(), seconds_since_boot());
            tiers.retain(|it| !running.contains_key(&it.group));
            for tier in tiers {
                let (group, new) = (tier.group, || (Archiver::new(OBJECT_SIZE), now));
                let (mut archiver, at) = earlier.remove(&group).unwrap_or_else(new);
                let size = tier.pending_size.min(LARGE_BODY_SIZE_MAX as u64);
                let is_due = archiver.is_due(&tier, seconds) && at <= now;
                has_room &= !is_due
                    || running.len() < STEP_COUNT_MAX
                        && running.values().sum::<u64>() + size <= UPLOADS_SIZE_MAX;
                if is_due && has_room {
                    let (service, client) = (Rc::clone(self), client.clone());
                    steps.spawn_local(
                        Leader {
                            service,
                            client,
                            tier,
                        }
                        .step(archiver),
                    );
                    running.insert(group, size);
                } else {
                    idle.insert(group, (archiver, at));
                }
            }
            let first = tokio::select! {
                Some(done) = steps.join_next() => Some(done),
                () = sleep(PAUSE) => None,
            };
            sleep(PAUSE_MIN + PAUSE_PER_LOG * idle.len() as u32).await;
            for done in first
                .into_iter()
                .chain(std::iter::from_fn(|| steps.try_join_next()))
            {
                let (group, archiver, at) = done.expect("a step does not panic");
                running.remove(&group);
                idle.insert(group, (archiver, at));
            }
        }
    }
}

impl Leader {
    async fn step(self, mut archiver: Archiver) -> (GroupId, Archiver, Instant) {
        let (result, group) = (archiver.step(&self, &self.tier).await, self.tier.group);
        let next = Instant::now() + FAILURE_PAUSE * u32::from(result.is_err());
        match result {
            Ok(()) => self.service.note(Subject::Log(group), None),
            Err(Error::Request(cause)) => self.service.note(Subject::Log(group), Some(cause)),
            Err(Error::Damaged(link)) => self.service.suspect(group, Want::Offset(link.end - 1)),
        }
        (group, archiver, next)
    }
}

impl Objects for Leader {
    type Cause = String;

    async fn read(&self, object: &Link, range: Range<u64>) -> Result<Bytes, String> {
        self.service.download(self.tier.group, object, range).await
    }
}

impl Host for Leader {
    fn now(&self) -> u64 {
        seconds_since_boot()
    }

    fn random(&self) -> u64 {
        clock::random_u64()
    }

    async fn fill(&self, builder: &mut Builder, end: u64) -> Result<bool, String> {
        match (self
            .client
            .fill_object(self.tier.group, builder, end, Isolation::Archiver))
        .await
        {
            Ok(()) => Ok(true),
            Err(FetchError::Trimmed { .. } | FetchError::UnknownLog) => Ok(false),
            Err(error) => Err(format!(
                "cannot read log {} at offset {}: {error}",
                self.tier.log.name,
                builder.end()
            )),
        }
    }

    async fn put(&self, name: &str, bytes: Vec<u8>) -> Result<(), String> {
        let (folder, size) = (self.service.folder().await?, bytes.len() as u64);
        folder
            .store
            .put(folder.object(self.tier.group, name), bytes)
            .await?;
        self.service.count(|it| it.uploaded_bytes += size);
        Ok(())
    }

    async fn list(&self) -> Result<Vec<String>, String> {
        let folder = self.service.folder().await?;
        folder.store.list(folder.log(self.tier.group)).await
    }

    async fn delete(&self, name: &str) -> Result<(), String> {
        let folder = self.service.folder().await?;
        folder
            .store
            .delete(folder.object(self.tier.group, name))
            .await?;
        self.service.count(|it| it.deleted_objects += 1);
        Ok(())
    }

    async fn check_claim(&self) -> Result<(), String> {
        self.service.check_claim().await
    }

    fn offer(&self, offer: Offer) {
        let command = Command::Offer(self.tier.group, Box::new(offer));
        self.service
            .setup
            .shards
            .command(self.tier.log.shard, command);
    }
}
