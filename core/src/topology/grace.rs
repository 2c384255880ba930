//! Delays deletions in the archive after a start of all nodes, because every copy of a cluster begins so.
//!
//! An *uptime* lasts from one such start to the next, and begins with a grace period. A period is named by the
//! time at which it began, in seconds since 1970. Those times ascend, whatever the clocks do. Only running time
//! ends a period, because the wall clocks of a copy may all be wrong.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::id::GroupId;

const DEFAULT_SECONDS: u64 = 3 * 86_400;
/// While deletions wait, the uptime's age is committed when it has grown by a quarter, or by this many seconds.
const AGE_STEP_MAX: u64 = 60;
/// With deletions from more periods, the latest of a log wait for the present period.
const PERIOD_COUNT_MAX: usize = 256;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grace {
    /// The length of a period, if it is not the default.
    pub(crate) seconds: Option<u64>,
    /// Random. It is the upper half of the id of each object that is uploaded in this uptime.
    #[serde(rename = "run")]
    pub uptime: u32,
    /// The period of this uptime, and the last that has ended.
    pub began: u64,
    pub ended: u64,
    /// The seconds that each uptime is known to have lasted, until its period ends.
    pub(crate) ages: BTreeMap<u64, u64>,
    /// The bytes that wait, and the [`Held::end`] that was reached in each period.
    pub logs: BTreeMap<GroupId, (u64, BTreeMap<u64, u64>)>,
}

/// The objects that a log does not need, and may not delete yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    pub bytes: u64,
    /// The log's start is at least this. It is `u64::MAX` for a deleted log.
    pub end: u64,
}

/// A log may delete the objects of this uptime, and those that end by this offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Permit {
    pub uptime: u32,
    pub end: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GraceChange {
    /// Begins an uptime, unless another node has done so since the period `after`.
    Begin {
        after: u64,
        time: u64,
    },
    /// The period of an uptime, and the seconds that the uptime has lasted. Which periods have thereby ended is decided when
    /// the entry is applied, because its author may know an outdated length.
    Age(u64, u64),
    Hold(Vec<(GroupId, Held)>),
}

impl Grace {
    #[must_use]
    pub fn seconds(&self) -> u64 {
        self.seconds.unwrap_or(DEFAULT_SECONDS)
    }

    /// About when the present period ends, and the bytes that wait. `None` once it has ended.
    #[must_use]
    pub fn waiting(&self) -> Option<(u64, u64)> {
        let bytes = self.logs.values().map(|it| it.0);
        (self.ended < self.began).then(|| (self.began.saturating_add(self.seconds()), bytes.sum()))
    }

    #[must_use]
    pub fn permit(&self, group: GroupId) -> Permit {
        let end = match self.ended < self.began {
            true => self.end_in(group, self.ended),
            false => u64::MAX,
        };
        Permit { uptime: self.uptime, end }
    }

    fn end_in(&self, group: GroupId, period: u64) -> u64 {
        let ends = self.logs.get(&group).map(|it| it.1.range(..=period));
        ends.and_then(Iterator::last).map_or(0, |it| *it.1)
    }

    /// What to commit at this age of the uptime, in seconds.
    #[must_use]
    pub fn due(&self, age: u64) -> Option<GraceChange> {
        self.waiting()?;
        let known = self.known_age();
        let has_grown = age >= known + (known / 4).clamp(1, AGE_STEP_MAX);
        let is_due = has_grown && !self.logs.is_empty() || self.ended_at(age) > self.ended;
        is_due.then_some(GraceChange::Age(self.began, age))
    }

    fn known_age(&self) -> u64 {
        self.ages.get(&self.began).copied().unwrap_or(0)
    }

    /// The last period that has ended at this age of the uptime.
    fn ended_at(&self, age: u64) -> u64 {
        let (earlier, mut sum) = (self.ages.range(..self.began).rev(), 0);
        for (period, age) in [(&self.began, &age)].into_iter().chain(earlier) {
            sum += age;
            if sum >= self.seconds() {
                return self.ended.max(*period);
            }
        }
        self.ended
    }

    pub(crate) fn record_age(&mut self, period: u64, age: u64) {
        self.ages.insert(period, age);
        self.ended = self.ended_at(self.known_age());
    }

    #[must_use]
    pub fn needs_report(&self, group: GroupId, held: Held) -> bool {
        held.bytes != self.logs.get(&group).map_or(0, |it| it.0)
            || held.bytes > 0 && held.end > self.end_in(group, self.began)
    }

    pub(crate) fn hold(&mut self, group: GroupId, held: Held) {
        let is_further = held.end > self.end_in(group, self.began);
        let (_, mut ends) = self.logs.remove(&group).unwrap_or_default();
        while ends.range(..=self.ended).count() > 1 {
            ends.pop_first();
        }
        if is_further {
            if ends.len() == PERIOD_COUNT_MAX {
                ends.pop_last();
            }
            ends.insert(self.began, held.end);
        }
        if held.bytes > 0 {
            self.logs.insert(group, (held.bytes, ends));
        }
    }
}
