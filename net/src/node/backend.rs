//! Chooses a node's I/O backend, and reads it from the node's status.

use crate::ring::{IoBackend, PollReport, Probe, Ring, RingError, RingOptions};
use crate::shards::launch::{EPOLL_LABEL, POLLED_LABEL};

/// Sets up a trial ring, and returns the backend for the others. `Auto` stays if io_uring works, because
/// locked memory may run out at any later ring. Accepted sockets can move between the backends.
pub(super) fn choose(
    requested: IoBackend,
    options: &RingOptions,
) -> Result<(IoBackend, Probe), RingError> {
    let probe = Ring::with_backend(options, requested)?.probe().clone();
    let fallback = probe.fallback_cause().map(|_| IoBackend::Epoll);
    Ok((fallback.unwrap_or(requested), probe))
}

/// What to append to the `storage` text.
pub(super) fn status_suffix(probe: &Probe) -> String {
    match (probe.backend(), probe.fallback_cause()) {
        (_, Some(cause)) => format!("{EPOLL_LABEL}because {cause}"),
        (IoBackend::Epoll, None) => format!("{EPOLL_LABEL}as requested"),
        _ => String::new(),
    }
}

/// The parts of polled mode in a status's `storage` text, if the node was started in that mode.
#[must_use]
pub fn poll_report(text: &str) -> Option<PollReport> {
    let (_, report) = text.split_once(POLLED_LABEL)?;
    Some(PollReport::parse(report))
}

/// Splits a status's `storage` text into the description of the disk and, if the node uses epoll,
/// the reason.
#[must_use]
pub fn split_storage_text(text: &str) -> (&str, Option<&str>) {
    let text = text.split_once(POLLED_LABEL).map_or(text, |(text, _)| text);
    match text.split_once(EPOLL_LABEL) {
        Some((storage, reason)) => (storage, Some(reason)),
        None => (text, None),
    }
}
