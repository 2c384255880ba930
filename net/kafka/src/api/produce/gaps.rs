//! The batches that have arrived out of sequence.
//!
//! After a leader change, another listener may still store the batch before such a one. Clients retry a
//! batch only once the earlier ones are answered, so its first gap may close, and its second is final.
//! All connections share this record, because a client may reconnect before each retry.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use super::StreamId;
use crate::lock;

const COUNT_MAX: usize = 4096;
/// Longer than a client takes to retry.
const KEEP_TIME_MIN: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct Gaps(Mutex<BTreeMap<(StreamId, u64), Instant>>);

impl Gaps {
    /// Returns whether the client should retry. A gap that finds no room is final, so that retries always end.
    pub(crate) fn insert(&self, stream: StreamId, sequence: u64, now: Instant) -> bool {
        let mut gaps = lock(&self.0);
        if gaps.len() == COUNT_MAX {
            gaps.retain(|_, at| now - *at < KEEP_TIME_MIN);
        }
        gaps.len() < COUNT_MAX && gaps.insert((stream, sequence), now).is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_batch_is_retried_twice_however_many_have_gaps() {
        let (gaps, now) = (Gaps::default(), Instant::now());
        let retried = [now, now, now + KEEP_TIME_MIN].map(|now| {
            let streams = (0..2 * COUNT_MAX as u64).map(|id| ((1, 0), id, 0));
            streams.filter(|it| gaps.insert(*it, 5, now)).count()
        });
        assert_eq!(retried, [COUNT_MAX, 0, COUNT_MAX]);
    }
}
