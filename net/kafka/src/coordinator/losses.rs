//! Notices when retention or a trim has deleted records that a group had not read.

use std::time::Duration;

use ringwood_core::id::GroupId;
use tokio::time::sleep;

use super::Coordinator;
use super::table::Groups;

/// A consumer that has skipped deleted records soon commits, which hides its loss.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The pause after a line in the server log.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// The offsets from a group's committed one up to its partition's start. A single one counts as none, because a
/// group that has read everything can stop before a transaction's marker.
pub(super) fn lost_count(committed: u64, start: u64) -> u64 {
    match start.saturating_sub(committed) {
        1 => 0,
        count => count,
    }
}

/// What all groups have lost.
#[derive(Debug, Default)]
struct Losses {
    count: u64,
    group_count: usize,
    /// The group that has lost most.
    worst: (u64, String),
}

impl Losses {
    fn of(groups: &Groups, start_of: impl Fn(GroupId) -> Option<u64>) -> Self {
        let mut losses = Self::default();
        for (name, group) in &groups.by_name {
            let counts = group.offsets.all().values().filter_map(|committed| {
                Some(lost_count(committed.offset.try_into().ok()?, start_of(committed.log)?))
            });
            let count = counts.fold(0, u64::saturating_add);
            losses.count = losses.count.saturating_add(count);
            losses.group_count += usize::from(count > 0);
            if count > losses.worst.0 {
                losses.worst = (count, name.clone());
            }
        }
        losses
    }
}

impl Coordinator {
    /// Adds a line to the server log whenever the groups' losses have grown.
    pub(super) async fn report_losses(&self) {
        let mut known_count = 0;
        loop {
            sleep(CHECK_INTERVAL).await;
            if self.groups.borrow().by_name.is_empty() {
                continue;
            }
            let status = self.cluster.survey().recent_status().await;
            let start_of = |log| Some(status.logs.get(&log)?.first_offset);
            let losses = Losses::of(&self.groups.borrow(), start_of);
            if losses.count > std::mem::replace(&mut known_count, losses.count) {
                let (count, name) = losses.worst;
                let others = match losses.group_count - 1 {
                    0 => String::new(),
                    more => format!(", and {more} other groups have lost fewer"),
                };
                self.log.warn(format_args!(
                    "consumer group {name:?} has lost {count} records that were deleted before it \
                     read them{others}; see 'ringwood consumer describe', and raise the retention \
                     or delete unused groups"
                ));
                sleep(REPORT_INTERVAL).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_offsets_below_the_start_are_lost_and_a_last_marker_is_not() {
        for (committed, start, expected) in
            [(10, 100, 90), (98, 100, 2), (99, 100, 0), (150, 100, 0)]
        {
            assert_eq!(lost_count(committed, start), expected, "{committed} of {start}");
        }
    }
}
