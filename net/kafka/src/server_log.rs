//! The listener's lines in the server log.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use ringwood_core::shard::observe::INFO_LABEL;
use ringwood_net::node::Notifier;

use crate::lock;

/// Each cause is logged once in this time, and only so many causes are.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);
const REPORT_COUNT_MAX: usize = 32;

pub(crate) struct ServerLog {
    notifier: Notifier,
    /// The causes that were logged recently, and when.
    reported: Mutex<BTreeMap<String, Instant>>,
}

impl ServerLog {
    pub(crate) fn new(notifier: Notifier) -> Self {
        let reported = Mutex::default();
        Self { notifier, reported }
    }

    pub(crate) fn warn(&self, line: impl std::fmt::Display) {
        self.notifier.notify(format!("kafka: {line}"));
    }

    /// Adds a line that reports a planned event, and so is not a warning.
    pub(crate) fn inform(&self, line: impl std::fmt::Display) {
        self.notifier.notify(format!("{INFO_LABEL}kafka: {line}"));
    }

    /// Logs what a client did not get, unless that was logged recently.
    pub(crate) fn report(&self, peer: IpAddr, cause: &str) {
        let mut reported = lock(&self.reported);
        reported.retain(|_, at| at.elapsed() < REPORT_INTERVAL);
        if reported.len() < REPORT_COUNT_MAX && !reported.contains_key(cause) {
            reported.insert(cause.into(), Instant::now());
            self.warn(format_args!("client {peer}: {cause}"));
        }
    }
}
