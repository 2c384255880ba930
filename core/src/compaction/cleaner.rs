//! Decides when a log is cleaned, and applies retention to its kept records.
//!
//! A record's age counts from when a cleaner first saw it, whatever its timestamp says.

use super::manifest::{Manifest, Snapshot};
use super::marks::Marks;
use super::run::{Goal, Sizes, run};
use super::{Error, Host, Logs, Offsets};
use crate::topology::{Compaction, Log, Retention};

/// New records are left alone until they have this many bytes, or this age.
const BATCH_SIZE: u64 = 4 << 20;
const BATCH_AGE_MS: u64 = 3_600_000;
/// The newest records that are read to estimate the size of the others.
const SAMPLE_COUNT: u64 = 16;
/// Ages are stored this often per time limit, so that a new leader's cleaner need not start again.
const STORE_COUNT: u64 = 8;
/// Expired tombstones alone cause at most this many runs per retention period.
const PURGE_COUNT: u64 = 4;

/// The settings of a log that concern its cleaner.
#[derive(Clone, Copy, Debug)]
pub struct Policy {
    compaction: Compaction,
    retention: Retention,
    batch_size: u64,
    batch_age: u64,
}

impl Policy {
    #[must_use]
    pub fn of(log: &Log) -> Self {
        Self {
            compaction: log.compaction,
            retention: log.retention.unwrap_or_default(),
            batch_size: log.granularity.bytes.unwrap_or(u64::MAX).min(BATCH_SIZE),
            batch_age: log.granularity.millis.unwrap_or(BATCH_AGE_MS),
        }
    }

    fn age_max(&self) -> Option<u64> {
        self.retention.seconds.map(|it| it.saturating_mul(1000))
    }
}

/// The cleaner of one log. Dropping it, or a step in progress, loses nothing.
#[derive(Debug)]
pub struct Cleaner {
    pub(super) sizes: Sizes,
    seed: u64,
    /// The manifest, if the last step found nothing to do.
    manifest: Option<Manifest>,
    appended: Marks,
    /// The estimated mean size of the main log's records below `sampled_end`.
    record_size: u64,
    sampled_end: u64,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Work {
    /// Retention raises the start to this offset.
    start: Option<u64>,
    run: Option<Goal>,
    stores_ages: bool,
}

impl Cleaner {
    /// `seed` must be random.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        Self {
            sizes: Sizes::DEFAULT,
            seed,
            manifest: None,
            appended: Marks::default(),
            record_size: 0,
            sampled_end: 0,
        }
    }

    /// Does the work that is due. Call it about once a second.
    pub async fn step<L: Logs>(
        &mut self,
        logs: &L,
        host: &impl Host,
        policy: &Policy,
    ) -> Result<(), Error<L::Cause>> {
        if let Some(manifest) = self.manifest.take() {
            let offsets = logs.offsets(false).await?;
            self.observe(logs, host, &offsets).await?;
            if offsets.stored.start <= manifest.end
                && self.plan(&manifest, &offsets, policy, host.now()) == Work::default()
            {
                self.manifest = Some(manifest);
                return Ok(());
            }
        }
        let mut kept = Snapshot::load(logs).await?;
        let offsets = logs.offsets(true).await?;
        let before = (kept.manifest.start, kept.manifest.end);
        if kept.manifest.end > offsets.stored.end {
            // The main log has lost records in a recovery, and will use their offsets again.
            let (it, first) = (&mut kept.manifest, offsets.stored.start);
            (it.start, it.end) = (it.start.min(first), first);
            it.cleaned.0.retain(|(offset, _)| *offset <= first);
            it.appended.0.retain(|(offset, _)| *offset <= first);
            self.appended = Marks::default();
        }
        kept.manifest.follow_trim(offsets.stored.start);
        kept.manifest.release(logs).await?;
        let it = &mut kept.manifest;
        let has_changed = before != (it.start, it.end)
            || it.first_tombstone.is_some() && it.cleaned.last().0 < it.end;
        it.cleaned.add(it.end, host.now());
        let own = std::mem::replace(&mut self.appended, kept.manifest.appended.clone());
        for (offset, time) in own.0 {
            self.appended.add(offset, time);
        }
        self.observe(logs, host, &offsets).await?;

        let work = self.plan(&kept.manifest, &offsets, policy, host.now());
        if work == Work::default() && !has_changed {
            self.manifest = Some(kept.manifest);
            return Ok(());
        }
        kept.manifest.appended = self.appended.clone();
        kept.manifest.raise_start(work.start.unwrap_or(0));
        if let Some(goal) = work.run {
            run(logs, host, &mut kept, goal, self.sizes, self.seed).await?;
        }
        kept.commit(logs).await?;
        kept.manifest.release(logs).await
    }

    /// Notes the time and the size of the records that are new.
    async fn observe<L: Logs>(
        &mut self,
        logs: &L,
        host: &impl Host,
        it: &Offsets,
    ) -> Result<(), Error<L::Cause>> {
        let (first, end) = (it.stored.start, it.stable_end);
        self.appended.add(end, host.now());
        let known_end = self.sampled_end.max(first);
        if known_end < end {
            let from = known_end.max(end.saturating_sub(SAMPLE_COUNT));
            let sample = logs.read(from, 1).await?.messages;
            let size: usize = sample.iter().map(|it| it.message.size() + 4).sum();
            let size = (size.checked_div(sample.len())).map_or(self.record_size, |it| it as u64);
            let total = u128::from(self.record_size) * u128::from(known_end - first)
                + u128::from(size) * u128::from(end - known_end);
            self.record_size = total.div_ceil(u128::from(end - first)) as u64;
            self.sampled_end = end;
        }
        Ok(())
    }

    fn plan(&self, manifest: &Manifest, offsets: &Offsets, policy: &Policy, now: u64) -> Work {
        let settings = &policy.compaction;
        let start = self.retained_from(manifest, offsets, policy, now);
        let mut work = Work {
            start: Some(start).filter(|it| *it > manifest.start),
            ..Work::default()
        };
        if settings.is_on() {
            work.run = self.goal(manifest, offsets.stable_end, policy, now);
            let limits = [settings.lag_min_ms, settings.lag_max_ms, policy.age_max()];
            let shortest = limits.into_iter().flatten().filter(|it| *it > 0).min();
            let (stored_end, stored_at) = manifest.appended.last();
            work.stores_ages = self.appended.last().0 > stored_end
                && shortest.is_some_and(|it| now.saturating_sub(stored_at) >= it / STORE_COUNT);
        }
        work
    }

    /// The start that retention demands among the kept records. The shard applies it to the main log.
    fn retained_from(&self, it: &Manifest, offsets: &Offsets, policy: &Policy, now: u64) -> u64 {
        let by_age = policy
            .age_max()
            .map(|age| self.appended.older_than(age, now));
        let by_size = policy.retention.bytes.map(|limit| {
            let new_size = self.size_between(it.end, offsets.stored.end);
            let excess = it.size.saturating_sub(limit.saturating_sub(new_size));
            let span_count = excess / it.size_of(it.stride).max(1);
            match it.index.get(span_count as usize) {
                _ if excess == 0 => 0,
                Some(span) if excess < it.size => span.first_offset,
                _ => it.end,
            }
        });
        by_age.max(by_size).unwrap_or(0).min(it.end)
    }

    fn goal(
        &self,
        manifest: &Manifest,
        stable_end: u64,
        policy: &Policy,
        now: u64,
    ) -> Option<Goal> {
        let settings = &policy.compaction;
        let older_than = |age| self.appended.older_than(age, now).min(stable_end);
        let replacing_end = older_than(settings.lag_min_ms.unwrap_or(0)).max(manifest.end);
        // The last record stays in the main log. A consumer reaches the end only by reading it.
        let end = (replacing_end.min(stable_end.saturating_sub(1))).max(manifest.end);
        let has_waited = |age| older_than(age) > manifest.end + 1;
        let size = self.size_between(manifest.end, end);
        let is_worthwhile = (size >= policy.batch_size || has_waited(policy.batch_age))
            && size as f64 >= settings.dirty_ratio() * (size as f64 + manifest.size as f64);
        let is_due =
            end > manifest.end && (is_worthwhile || settings.lag_max_ms.is_some_and(has_waited));

        let period = settings.tombstone_millis();
        let tombstone_end = manifest.cleaned.older_than(period, now);
        let must_purge = manifest
            .first_tombstone
            .is_some_and(|it| it < tombstone_end)
            && now.saturating_sub(manifest.cleaned.last().1) >= period / PURGE_COUNT;
        (is_due || must_purge).then_some(Goal {
            replacing_end,
            end,
            tombstone_end,
            record_size: self.record_size,
        })
    }

    fn size_between(&self, from: u64, end: u64) -> u64 {
        end.saturating_sub(from).saturating_mul(self.record_size)
    }
}
