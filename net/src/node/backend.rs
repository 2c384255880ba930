//! Chooses one I/O backend for all shards of a node, and reports it in the node's status.

use crate::ring::{IoBackend, PollReport, Probe, Ring, RingError, RingOptions};
use crate::shards::launch::POLLED_LABEL;

/// Precedes the cause in the `storage` text of a status. The status frame has no field for it.
const EPOLL_LABEL: &str = "; I/O backend: epoll, ";

/// Sets up a trial ring. Sockets move between shards, so all must use the same backend.
pub(super) fn choose(requested: IoBackend, options: &RingOptions) -> Result<Probe, RingError> {
    Ok(Ring::with_backend(options, requested)?.probe().clone())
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
