//! `Delivery`: how long records took to reach a group of readers, and what that means for a run.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::histogram::{Latencies, Quantile, Summary};
use crate::reading::Reading;
use crate::report::{BUSY_SHARE_MAX, Report, UNDELIVERED};

/// What a group of readers has measured.
#[derive(Debug, Default)]
pub struct Received {
    pub(crate) reading: Reading,
    /// From a record's scheduled time until a reader had it, or until the wait for it ended.
    pub(crate) latencies: Latencies,
    pub(crate) missing_count: u64,
    /// The CPU time of the readers' thread, as a share of the time for which they read.
    pub(crate) busy_share: f64,
}

impl Received {
    /// Tells how many records never reached the readers, which are called `name`.
    pub(crate) fn shortfall(&self, name: &str) -> Option<String> {
        let (missing, all) = (self.missing_count, self.latencies.count());
        let error = self.reading.first_error.as_ref();
        let cause = error.map_or(String::new(), |it| format!(" ({it})"));
        (missing > 0).then(|| format!("{missing} of {all} {UNDELIVERED} the {name}{cause}"))
    }

    /// Makes the run invalid if these subscribers have missed records, or have limited the result.
    pub(crate) fn validate(&self, run: &mut Report) {
        let percent = self.busy_share * 100.0;
        let busy = (self.busy_share > BUSY_SHARE_MAX)
            .then(|| format!("the subscribers ran out of CPU: busy {percent:.0} % of the time"));
        let causes = [run.invalid.take(), self.shortfall("subscribers"), busy];
        run.invalid = causes.into_iter().flatten().reduce(|all, it| format!("{all}; {it}"));
    }
}

/// The subscribers' results in a report. Each subscriber gives one sample for each record.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Delivery {
    pub(crate) subscribers: usize,
    #[serde(flatten)]
    pub(crate) summary: Summary,
    /// The samples whose record never arrived.
    pub(crate) missing: u64,
    /// Reads that failed and were tried again.
    errors: u64,
    first_error: Option<String>,
    pub(crate) distribution: Vec<Quantile>,
}

impl From<&Received> for Delivery {
    fn from(received: &Received) -> Self {
        Self {
            subscribers: received.reading.readers,
            summary: received.latencies.summary(),
            missing: received.missing_count,
            errors: received.reading.errors,
            first_error: received.reading.first_error.clone(),
            distribution: received.latencies.distribution(),
        }
    }
}

impl Delivery {
    /// Such as "4 subscribers".
    pub(crate) fn audience(&self) -> String {
        let plural = if self.subscribers == 1 { "" } else { "s" };
        format!("{} subscriber{plural}", self.subscribers)
    }
}

impl fmt::Display for Delivery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (missing, errors, audience) = (self.missing, self.errors, self.audience());
        let count = self.summary.count.saturating_sub(missing);
        write!(f, "delivered  {count} records to {audience}, ")?;
        write!(f, "{missing} missing, {errors} errors")?;
        self.first_error.iter().try_for_each(|error| write!(f, ", the first: {error}"))
    }
}

#[cfg(test)]
pub(crate) mod tests;
