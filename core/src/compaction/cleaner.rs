//! Decides when a log is cleaned, and applies retention to its kept records.
//!
//! A record's age counts from when a cleaner first saw it, whatever its timestamp says. Sizes are
//! stored bytes, which the cleaner counts by reading.

use std::ops::Range;

use super::manifest::{History, Manifest, Witness};
use super::marks::Marks;
use super::run::{Goal, Run, Sizes};
use super::snapshot::Snapshot;
use super::{Append, Error, Host, Logs, Offsets};
use crate::limits::FETCH_SIZE_MAX;
use crate::topology::{Compaction, Log, Retention};

/// New records are left alone until they have this many bytes, or this age.
const BATCH_SIZE: u64 = 4 << 20;
const BATCH_AGE_MS: u64 = 3_600_000;
/// Ages are stored this often per time limit, so that a new leader's cleaner need not start again.
const STORE_COUNT: u64 = 8;
/// Ages that only delay cleaning are stored once the new records have this many times the manifest's
/// bytes, not counting as many of those as any small write takes.
const STORE_WEIGHT: u64 = 4;
const SMALL_WRITE_SIZE: u64 = 256;
/// Expired tombstones alone cause at most this many runs per retention period.
const PURGE_COUNT: u64 = 4;
/// A run that did not fit is tried again once there is room, or after this time: it may have shrunk.
const NO_ROOM_PAUSE_MS: u64 = 60_000;

/// The settings of a log that concern its cleaner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
    /// The main log's records that a run would take, and all of them.
    cleanable: Tally,
    uncleaned: Tally,
    /// Those whose ages are not stored.
    undated: Tally,
    shortage: Option<Shortage>,
}

/// The bytes of the main log's blocks that start at these offsets.
#[derive(Debug, Default)]
struct Tally {
    offsets: Range<u64>,
    size: u64,
}

/// A run that did not fit.
#[derive(Clone, Copy, Debug)]
struct Shortage {
    needed: u64,
    policy: Policy,
    since: u64,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Work {
    /// Retention raises the start to this offset.
    start: Option<u64>,
    run: Option<Goal>,
    stores_ages: bool,
}

/// What one step works with.
struct Step<'a, L, H> {
    logs: &'a L,
    host: &'a H,
    policy: &'a Policy,
    offsets: &'a Offsets,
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
            cleanable: Tally::default(),
            uncleaned: Tally::default(),
            undated: Tally::default(),
            shortage: None,
        }
    }

    /// Does the work that is due. Call it about once a second.
    pub async fn step<L: Logs>(
        &mut self,
        logs: &L,
        host: &impl Host,
        policy: &Policy,
    ) -> Result<(), Error<L::Cause>> {
        let step = |offsets| Step { logs, host, policy, offsets };
        let recent;
        self.appended.correct(host.dates());
        if let Some(mut manifest) = self.manifest.take().filter(|it| it.era >= logs.era())
            && !manifest.correct_times(host.dates())
        {
            recent = logs.offsets(false).await?;
            self.appended.add(recent.stable_end, host.dates().latest());
            if recent.stored.start <= manifest.end
                && self.plan(&step(&recent), &manifest, false).await? == Work::default()
            {
                self.manifest = Some(manifest);
                return Ok(());
            }
        }
        let (mut kept, offsets) = Snapshot::load_checked(logs).await?;
        let era = kept.manifest.era.max(logs.era());
        if kept.needs_salvage(logs, offsets.stored.start) {
            let run = Run { logs, host, sizes: self.sizes, kept: &kept };
            kept.manifest = run.salvage(offsets.stored.start).await?;
            kept.end = kept.end.max(kept.manifest.chunks_end());
            kept.commit(logs).await?;
        }
        let is_new_era = std::mem::replace(&mut kept.manifest.era, era) < era;
        let step = step(&offsets);
        let has_changed = self.update(&step, &mut kept).await?;
        // Without older chunks before them, those of an unfinished run are freed at once.
        if is_new_era || kept.manifest.chunk_count == 0 && kept.has_unfinished_run() {
            return self.commit(&step, &mut kept).await;
        }
        let work = self.plan(&step, &kept.manifest, kept.has_unfinished_run()).await?;
        if work == Work::default() && !has_changed {
            self.manifest = Some(kept.manifest);
            return Ok(());
        }
        kept.manifest.raise_start(work.start.unwrap_or(0));
        let result = match work.run {
            Some(goal) => self.run(&step, &mut kept, goal).await,
            None => Ok(()),
        };
        match result {
            Ok(()) => {}
            // Retention may free the room.
            Err(Error::NoRoom(_)) if work.start.is_some() || has_changed => {}
            Err(error) => return Err(error),
        }
        self.commit(&step, &mut kept).await?;
        result
    }

    /// Finishes what the last writer has left, and merges its ages with this cleaner's. Returns whether
    /// the manifest should be stored.
    async fn update<L: Logs>(
        &mut self,
        step: &Step<'_, L, impl Host>,
        kept: &mut Snapshot,
    ) -> Result<bool, Error<L::Cause>> {
        let (logs, stored) = (step.logs, &step.offsets.stored);
        let (start, was_measured) = (kept.manifest.start, kept.manifest.is_measured);
        kept.manifest.follow_trim(stored.start);
        kept.manifest.release(logs).await?;
        if !kept.manifest.is_measured {
            kept.measure(logs, step.host, self.sizes.read).await?;
        }
        let it = &mut kept.manifest;
        let has_changed = it.correct_times(step.host.dates())
            || start != it.start
            || !was_measured
            || it.first_tombstone.is_some() && it.cleaned.last().0 < it.end;
        it.cleaned.add(it.end, step.host.dates().latest());
        let own = std::mem::take(&mut self.appended);
        for (offset, time) in it.appended.0.iter().chain(&own.0) {
            if *offset <= stored.end {
                self.appended.add(*offset, *time);
            }
        }
        self.appended.add(step.offsets.stable_end, step.host.dates().latest());
        Ok(has_changed)
    }

    /// Puts the run's manifest in `kept`.
    async fn run<L: Logs>(
        &mut self,
        step: &Step<'_, L, impl Host>,
        kept: &mut Snapshot,
        goal: Goal,
    ) -> Result<(), Error<L::Cause>> {
        let (logs, host, sizes) = (step.logs, step.host, self.sizes);
        if let Some(it) = self.shortage
            && it.policy == *step.policy
            && host.dates().earliest().abs_diff(it.since) < NO_ROOM_PAUSE_MS
            && it.needed > host.room().await
        {
            return Err(Error::NoRoom(it.needed));
        }
        let run = Run { logs, host, sizes, kept };
        let result = run.run(goal, self.seed).await;
        self.shortage = match result {
            Err(Error::NoRoom(needed)) => {
                Some(Shortage { needed, policy: *step.policy, since: host.dates().earliest() })
            }
            _ => None,
        };
        let mut manifest = result?;
        // A trim of the main log during the run has also trimmed the kept records.
        let first = logs.offsets(true).await?.stored.start;
        kept.end = manifest.chunks_end();
        if first > kept.manifest.end {
            manifest.raise_start(first);
        }
        kept.manifest = manifest;
        Ok(())
    }

    async fn commit<L: Logs>(
        &mut self,
        step: &Step<'_, L, impl Host>,
        kept: &mut Snapshot,
    ) -> Result<(), Error<L::Cause>> {
        let (logs, it) = (step.logs, &mut kept.manifest);
        let first = logs.offsets(true).await?.stored.start;
        let witness = Witness::of(logs, first, self.appended.last().0.max(it.end)).await?;
        (it.appended, it.history) = (self.appended.clone(), History::Known(witness));
        kept.commit(logs).await?;
        kept.manifest.release(logs).await
    }

    async fn plan<L: Logs>(
        &mut self,
        step: &Step<'_, L, impl Host>,
        manifest: &Manifest,
        has_unfinished_run: bool,
    ) -> Result<Work, Error<L::Cause>> {
        let settings = &step.policy.compaction;
        let start = self.retained_from(step, manifest).await?;
        let mut work =
            Work { start: Some(start).filter(|it| *it > manifest.start), ..Work::default() };
        let must_copy =
            has_unfinished_run || manifest.waste > self.sizes.waste.max(manifest.size / 2);
        if settings.is_on() {
            let goal = self.goal(step, manifest);
            if must_copy || self.is_due(step, manifest, &goal).await? {
                work.run = Some(goal);
            }
            work.stores_ages = self.are_ages_due(step, manifest).await?;
        } else if must_copy {
            // This run removes no record.
            work.run = Some(Goal {
                replacing_end: manifest.end,
                end: manifest.end,
                tombstone_end: 0,
                lag_min_ms: u64::MAX,
                tombstone_ms: u64::MAX,
            });
        }
        Ok(work)
    }

    /// A deadline ends with a run or a trim, which frees the manifests that were written for it. The minimum
    /// lag has no such end, so on a quiet log its manifests would pile up.
    async fn are_ages_due<L: Logs>(
        &mut self,
        step: &Step<'_, L, impl Host>,
        manifest: &Manifest,
    ) -> Result<bool, Error<L::Cause>> {
        let (settings, (stored_end, stored_at)) =
            (&step.policy.compaction, manifest.appended.last());
        let age = step.host.dates().latest().saturating_sub(stored_at);
        let is_due = |limit: Option<u64>| limit.is_some_and(|it| it > 0 && age >= it / STORE_COUNT);
        let new = stored_end.max(manifest.end)..self.appended.last().0;
        if new.end <= stored_end {
            return Ok(false);
        } else if is_due(settings.lag_max_ms) || is_due(step.policy.age_max()) {
            return Ok(true);
        } else if !is_due(settings.lag_min_ms) {
            return Ok(false);
        }
        let cost = Append::plain(manifest.encode()).size().saturating_sub(SMALL_WRITE_SIZE);
        let is_enough = |size| size >= STORE_WEIGHT * cost;
        let new = new.start..new.end.min(step.offsets.stored.end);
        Ok(is_enough(self.undated.count(step, new, is_enough).await?))
    }

    /// The start that retention demands among the kept records. The shard applies it to the main log.
    async fn retained_from<L: Logs>(
        &mut self,
        step: &Step<'_, L, impl Host>,
        it: &Manifest,
    ) -> Result<u64, Error<L::Cause>> {
        let by_age = step
            .policy
            .age_max()
            .map(|age| self.appended.older_than(age, step.host.dates().earliest()));
        let mut start = by_age.unwrap_or(0);
        if let Some(limit) = step.policy.retention.bytes.filter(|_| it.chunk_count > 0) {
            let (offsets, is_enough) = (it.end..step.offsets.stored.end, |size| size >= limit);
            let mut size = it.size + self.uncleaned.count(step, offsets, is_enough).await?;
            // A span goes only if the later records alone reach the limit.
            let first_kept = it.index.iter().position(|span| {
                size -= span.size;
                size < limit
            });
            start = start.max(match first_kept {
                Some(0) => 0,
                Some(number) => it.index[number].first_offset,
                None => it.end,
            });
        }
        Ok(start.min(it.end))
    }

    fn goal<L>(&self, step: &Step<'_, L, impl Host>, manifest: &Manifest) -> Goal {
        let (settings, now) = (&step.policy.compaction, step.host.dates().earliest());
        let (lag_min_ms, tombstone_ms) =
            (settings.lag_min_ms.unwrap_or(0), settings.tombstone_millis());
        let stable_end = step.offsets.stable_end;
        let replacing_end = self.appended.older_than(lag_min_ms, now).min(stable_end);
        // The last replacing record stays in the main log. A consumer reaches the log's end only by reading a
        // record, and each later record then makes another run due.
        let end = replacing_end.saturating_sub(1);
        Goal {
            replacing_end: replacing_end.max(manifest.end),
            end: end.max(manifest.end),
            tombstone_end: manifest.cleaned.older_than(tombstone_ms, now),
            lag_min_ms,
            tombstone_ms,
        }
    }

    async fn is_due<L: Logs>(
        &mut self,
        step: &Step<'_, L, impl Host>,
        manifest: &Manifest,
        goal: &Goal,
    ) -> Result<bool, Error<L::Cause>> {
        let (policy, now) = (step.policy, step.host.dates().earliest());
        if manifest.first_tombstone.is_some_and(|it| it < goal.tombstone_end)
            && now.saturating_sub(manifest.cleaned.last().1) >= goal.tombstone_ms / PURGE_COUNT
        {
            return Ok(true);
        } else if goal.end == manifest.end {
            return Ok(false);
        }
        let has_waited = |age| self.appended.older_than(age, now) > manifest.end + 1;
        if policy.compaction.lag_max_ms.is_some_and(has_waited) {
            return Ok(true);
        }
        let size_min = match has_waited(policy.batch_age) {
            true => 0,
            false => policy.batch_size,
        };
        let ratio = policy.compaction.dirty_ratio();
        let is_enough =
            |size: u64| size >= size_min && size as f64 >= ratio * (size + manifest.size) as f64;
        let size = self.cleanable.count(step, manifest.end..goal.end, is_enough).await?;
        Ok(is_enough(size))
    }
}

impl Tally {
    /// Counts the blocks that start at `offsets`, or stops once there are enough. It reads only those
    /// that it has not counted before.
    async fn count<L: Logs>(
        &mut self,
        step: &Step<'_, L, impl Host>,
        offsets: Range<u64>,
        is_enough: impl Fn(u64) -> bool,
    ) -> Result<u64, Error<L::Cause>> {
        if self.offsets.start != offsets.start || self.offsets.end > offsets.end {
            (self.offsets, self.size) = (offsets.start..offsets.start, 0);
        }
        while self.offsets.end < offsets.end && !is_enough(self.size) {
            let rest = self.offsets.end..offsets.end;
            let extents = step.logs.extents(rest.start, FETCH_SIZE_MAX).await?;
            let end = extents.last().ok_or(Error::Overtaken)?.offsets.end;
            let counted = extents.iter().filter(|it| rest.contains(&it.offsets.start));
            self.size += counted.map(|it| it.size).sum::<u64>();
            self.offsets.end = end.min(rest.end);
            step.host.pause().await;
        }
        Ok(self.size)
    }
}
