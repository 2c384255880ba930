//! The start offsets that Produce responses report.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ringwood_core::id::GroupId;
use ringwood_core::limits::GROUP_COUNT_MAX;
use tokio::time::timeout;

use super::Cluster;
use super::partition::Partition;
use crate::lock;

/// How long a start offset is reported to producers before it is read again.
const START_CACHE_TIME: Duration = Duration::from_secs(1);
/// How long that read may delay an acknowledgement, if an older start is known and if none is.
const START_TIMEOUT: Duration = Duration::from_millis(50);
const FIRST_START_TIMEOUT: Duration = Duration::from_millis(500);

/// The start offsets of the logs that were written recently, and when each was read.
pub(super) type Starts = BTreeMap<GroupId, (Option<u64>, Instant)>;

impl Cluster {
    /// The start offset for a Produce response, from a cache. `end` is a recent end of the log.
    pub(crate) async fn start_offset(&self, log: &str, group: GroupId, end: u64) -> Option<u64> {
        let partition = Partition::new(&self.client, log, group);
        let cached = lock(&self.shared.starts).get(&group).copied();
        if let Some((start, _)) = cached.filter(|(_, at)| at.elapsed() < START_CACHE_TIME) {
            return start;
        }
        let limit = cached.map_or(FIRST_START_TIMEOUT, |_| START_TIMEOUT);
        let start =
            timeout(limit, Box::pin(partition.recent_start(end))).await.ok().and_then(Result::ok);
        let (start, mut starts) = (start.or(cached.and_then(|it| it.0)), lock(&self.shared.starts));
        if starts.len() > GROUP_COUNT_MAX {
            starts.clear();
        }
        starts.insert(group, (start, Instant::now()));
        start
    }

    pub(crate) fn forget_start(&self, log: GroupId) {
        lock(&self.shared.starts).remove(&log);
    }
}
