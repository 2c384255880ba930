//! A sample run with subscribers.

use ringwood_core::id::Nanos;

use super::*;
use crate::annotated::Annotated;
use crate::report::tests::{OPEN, measured, report};

/// A run whose appends take 500 us, and whose records reach two subscribers after `ms`.
pub(crate) fn subscribed(ms: u64, missing_count: u64) -> Annotated<Report> {
    let mut received = Received::default();
    (received.reading.readers, received.missing_count) = (2, missing_count);
    received.latencies.record_many(Nanos::from_millis(ms), 20_000);
    let mut run = Annotated::new(report(OPEN, &measured(0)));
    run.add_latencies(&measured(0).tally, None, Some(&received), None);
    run
}
