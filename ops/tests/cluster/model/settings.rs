//! The settings of a topic that decide which records may disappear.

use std::time::{Duration, Instant};

use fastrand::Rng;

use super::data::pick;

/// Times are in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Settings {
    pub(super) compacts: bool,
    /// Without it, the limits do not apply.
    deletes: bool,
    age: Option<u64>,
    size: Option<u64>,
    pub(super) lag_min: u64,
    /// `None` leaves the start of a run to the ratio.
    pub(super) lag_max: Option<u64>,
    pub(super) tombstone_age: u64,
    dirty_percent: u8,
    /// The local limits of a tiered topic, in bytes and milliseconds, and whether its uploads are paused.
    pub(super) tiering: Option<(i64, i64, bool)>,
}

/// Settings, and the time until which a node may have acted on them.
#[derive(Clone, Copy, Debug)]
pub(super) struct Period {
    pub(super) settings: Settings,
    /// A restore restarts all ages.
    pub(super) ages_from: Instant,
    pub(super) until: Option<Instant>,
}

impl Settings {
    pub(super) fn draw(rng: &mut Rng) -> Self {
        let (compacts, lag_min) = (rng.u8(..4) > 0, pick(rng, &[0, 0, 3000]));
        Self {
            compacts,
            deletes: !compacts || rng.u8(..4) > 0,
            age: pick(rng, &[None, None, Some(4000), Some(9000)]),
            size: pick(rng, &[None, Some(300_000), Some(4 << 20), Some(50 << 20)]),
            lag_min,
            lag_max: pick(rng, &[None, Some(lag_min + 1)]),
            tombstone_age: pick(rng, &[0, 5000, 3_600_000]),
            dirty_percent: pick(rng, &[1, 50]),
            tiering: None,
        }
    }

    /// Nothing removes a record.
    pub(super) fn whole(mut self) -> Self {
        (self.compacts, self.deletes, self.age, self.size) = (false, true, None, None);
        self
    }

    /// Only compaction removes records.
    pub(super) fn compacted(mut self) -> Self {
        (self.compacts, self.deletes) = (true, false);
        self
    }

    /// Tiering removes no record, and rules out compaction.
    pub(super) fn tiered(mut self, rng: &mut Rng) -> Self {
        let (bytes, millis) = pick(rng, &[(0, -2), (200_000, -2), (-2, 0), (200_000, 2000)]);
        self.tiering = Some((bytes, millis, self.tiering.is_some() && rng.u8(..5) == 0));
        (self.compacts, self.deletes) = (false, true);
        self
    }

    /// Draws one aspect again.
    pub(super) fn changed(mut self, rng: &mut Rng) -> Self {
        let new = Self::draw(rng);
        match rng.u8(..5) {
            0 => (self.compacts, self.deletes) = (!self.compacts, true),
            1 => (self.age, self.deletes) = (new.age, true),
            2 => (self.size, self.deletes) = (new.size, true),
            3 => (self.lag_min, self.lag_max) = (new.lag_min, new.lag_max),
            _ => self.tombstone_age = new.tombstone_age,
        }
        self.tiering.map_or(self, |_| self.tiered(rng))
    }

    pub(super) fn age_limit(&self) -> Option<u64> {
        self.age.filter(|_| self.deletes)
    }

    pub(super) fn size_limit(&self) -> Option<u64> {
        self.size.filter(|_| self.deletes)
    }

    /// For `topic create` and `topic alter`.
    pub(super) fn flags(&self) -> String {
        let policy = [(self.compacts, "compact"), (self.deletes, "delete")];
        let policy = Vec::from_iter(policy.iter().filter(|it| it.0).map(|it| it.1));
        let limit = |it: Option<u64>| it.map_or(-1, u64::cast_signed);
        let tiering = self.tiering.map_or(String::new(), |(bytes, millis, is_paused)| {
            format!(
                "-c remote.storage.enable=true -c local.retention.bytes={bytes} -c local.retention.ms={millis} \
                 -c remote.log.copy.disable={is_paused}"
            )
        });
        format!(
            "{tiering} -c cleanup.policy={} -c retention.ms={} -c retention.bytes={} -c min.compaction.lag.ms={} \
             -c max.compaction.lag.ms={} -c delete.retention.ms={} -c min.cleanable.dirty.ratio={}",
            policy.join(","),
            limit(self.age),
            limit(self.size),
            self.lag_min,
            self.lag_max.unwrap_or(3_600_000),
            self.tombstone_age,
            f64::from(self.dirty_percent) / 100.0,
        )
    }
}

impl Period {
    pub(super) fn new(settings: Settings, ages_from: Instant) -> Self {
        Self { settings, ages_from, until: None }
    }

    /// The last moment so far at which it applied.
    pub(super) fn end(&self) -> Instant {
        self.until.unwrap_or_else(Instant::now).min(Instant::now())
    }

    /// Whether a record that was sent at this time has reached the age within the period.
    pub(super) fn has_aged(&self, sent_at: Instant, millis: u64) -> bool {
        // Nodes count whole milliseconds.
        let age = Duration::from_millis(millis.saturating_sub(2));
        sent_at.max(self.ages_from) + age <= self.end()
    }
}
