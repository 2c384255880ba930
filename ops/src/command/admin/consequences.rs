//! What a change deletes, from the offsets and sizes that the logs have now.
//!
//! Nodes know a log's size, but not that of each record, so a part of a log is counted by its share of the offsets.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use ringwood_net::client::admin::{Change, LogOptions, LogView, Plan};
use ringwood_net::client::{Client, FetchError};
use ringwood_ops::cli::time;
use ringwood_ops::cli::units::show_size;
use ringwood_ops::remote::survey::Capacity;
use ringwood_ops::remote::topic::PARALLEL_COUNT;

/// A change must also work on logs that cannot be read.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);

/// The offsets and bytes of a log.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Extent {
    pub(crate) start: u64,
    pub(crate) end: u64,
    /// The first offset on the disks, and the bytes from there on.
    local: (u64, u64),
    /// The end of the archived records, and their bytes.
    archived: (u64, u64),
}

/// Records, and their bytes on one replica and in the archive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Amount {
    pub(crate) records: u64,
    local: u64,
    archived: u64,
}

impl Extent {
    pub(crate) async fn of(client: &Client, log: &LogView) -> Result<Self, FetchError> {
        let (start, end) =
            (client.start_offset(&log.name).await?, client.end_offset(&log.name).await?);
        let part = log.archived;
        Ok(Self {
            start,
            end,
            local: (part.map_or(start, |it| it.local_start.max(start)), log.size.unwrap_or(0)),
            archived: part.map_or((start, 0), |it| (it.end, it.bytes)),
        })
    }

    pub(crate) fn below(self, offset: u64) -> Amount {
        let share = |bytes: u64, from: u64, to: u64| {
            let part = u128::from(offset.min(to).saturating_sub(from));
            (u128::from(bytes) * part / u128::from(to.saturating_sub(from).max(1))) as u64
        };
        Amount {
            records: offset.min(self.end).saturating_sub(self.start),
            local: share(self.local.1, self.local.0, self.end),
            archived: share(self.archived.1, self.start, self.archived.0),
        }
    }

    /// The first offset within the last `bytes`. Archived records that are also on the disks count once.
    fn first_within(self, bytes: u64) -> u64 {
        let total = self.archived.1 + self.local.1 - self.below(self.archived.0).local;
        let count = u128::from(self.end.saturating_sub(self.start));
        self.start
            + (count * u128::from(total.saturating_sub(bytes)) / u128::from(total.max(1))) as u64
    }
}

impl Amount {
    pub(crate) fn add(&mut self, other: Self) {
        self.records += other.records;
        self.local += other.local;
        self.archived += other.archived;
    }

    pub(crate) async fn bytes_text(self, client: &Client) -> String {
        let local = format!("about {} on one replica", show_size(self.local));
        if self.archived == 0 {
            return local;
        }
        let wait = grace(client).await.map(|(end, _)| {
            format!(", of which those from before the cluster's start wait until {end}")
        });
        let (size, wait) = (show_size(self.archived), wait.unwrap_or_default());
        format!("{local} and {size} in the archive{wait}")
    }
}

async fn grace(client: &Client) -> Option<(String, u64)> {
    let overview = client.unless_silent(LOOKUP_TIMEOUT, client.overview()).await;
    Capacity::archive_waiting(&overview.ok()?.ok()?)
}

/// The limits that a change sets: seconds and bytes. The options show them only as they are sent.
fn limits(options: &LogOptions) -> [Option<u64>; 2] {
    let sent = serde_json::json!(options);
    ["retain_seconds", "retain_bytes"].map(|it| sent[it].as_u64().filter(|it| *it != u64::MAX))
}

/// Names the offsets that are only in the archive.
async fn add_abandoned(client: &Client, plan: &mut Plan) {
    let (Ok(overview), Ok(parts), Ok(sizes)) =
        tokio::join!(client.overview(), client.archived_parts(), client.log_sizes())
    else {
        return plan
            .warnings
            .push("the logs could not be read, so the lost offsets are unknown".into());
    };
    let tiered = overview.logs.iter().filter(|it| it.tiering.has_been_on());
    let starts = stream::iter(tiered).map(async |log| (log, client.start_offset(&log.name).await));
    let mut starts = pin!(starts.buffered(PARALLEL_COUNT));
    while let Some((log, start)) = starts.next().await {
        let name = &log.name;
        let Some(start) = start.ok().filter(|_| sizes.contains_key(name)) else {
            plan.warnings
                .push(format!("{name} could not be read, so its lost offsets are unknown"));
            continue;
        };
        let Some(part) = parts.get(name) else {
            continue;
        };
        if start < part.local_start {
            plan.steps.push(format!("lose offsets {start} to {} of {name}", part.local_start - 1));
        }
        let has_limit = log.tiering.local().is_some_and(|it| it != <_>::default());
        if has_limit && part.local_start < part.end {
            plan.warnings.push(format!(
                "{name} also loses those of offsets {} to {} that its local limit removes before the change; --tier=off stops that",
                part.local_start,
                part.end - 1
            ));
        }
    }
}

/// Adds what the catalog's plan does not know.
pub(super) async fn add(client: &Client, change: &Change, plan: &mut Plan) {
    let (names, limits) = match change {
        Change::DeleteLogs(names) => (names, None),
        Change::AlterLogs(names, options) | Change::AlterTopic(names, options, _)
            if limits(options) != [None; 2] =>
        {
            (names, Some(limits(options)))
        }
        Change::AbandonArchive(..) => return add_abandoned(client, plan).await,
        Change::TakeOverArchive | Change::ArchiveGrace(_) => {
            let when = match change {
                Change::TakeOverArchive => "now",
                _ => "after the new time",
            };
            let size = grace(client).await.map(|it| show_size(it.1));
            let step = |it| format!("end the grace period {when}, and delete the {it} that wait");
            return plan.steps.extend(size.map(step));
        }
        Change::SetShards(_) => {
            return plan.warnings.push(
                "a node with too few --cpus for them leaves the new shards unpinned, and one with too little \
                 --memory exceeds it"
                    .into(),
            );
        }
        _ => return,
    };
    let [seconds, bytes] = limits.unwrap_or_default();
    let age = seconds.map(|it| humantime::format_duration(Duration::from_secs(it)));
    plan.steps.extend(age.map(|it| format!("keep each record for {it}")));
    plan.steps
        .extend(bytes.map(|it| format!("keep {} of each log, in whole segments", show_size(it))));

    // What a log loses and what it has, and whether the ages of its records are unknown.
    let examine = async |log: &LogView| -> Result<_, FetchError> {
        let extent = Extent::of(client, log).await?;
        let by_age = match seconds {
            Some(seconds) => {
                let millis = i64::try_from(seconds.saturating_mul(1000)).unwrap_or(i64::MAX);
                client.offset_at_time(&log.name, time::now().saturating_sub(millis).max(0)).await?
            }
            None => limits.map(|_| 0),
        };
        let by_size = bytes.map_or(0, |it| extent.first_within(it));
        let cut = by_age.unwrap_or(extent.end).max(by_size);
        let is_bound = seconds.is_some() && by_age.is_none() && extent.start < extent.end;
        Ok((extent.below(cut), extent.below(extent.end), is_bound))
    };
    let names = BTreeSet::from_iter(names);
    let (mut lost, mut all, mut is_bound, mut unknown_count) =
        (Amount::default(), Amount::default(), false, names.len());
    let lookup = async {
        let logs = client.overview_with_sizes().await.map_or(Vec::new(), |it| it.logs);
        let logs = logs.iter().filter(|it| names.contains(&it.name) && it.size.is_some());
        let mut results = pin!(stream::iter(logs).map(&examine).buffer_unordered(PARALLEL_COUNT));
        while let Some(result) = results.next().await {
            if let Ok(it) = result {
                lost.add(it.0);
                all.add(it.1);
                is_bound |= it.2;
                unknown_count -= 1;
            }
        }
    };
    let _ = client.unless_silent(LOOKUP_TIMEOUT, lookup).await;
    let (count, size) = (lost.records, lost.bytes_text(client).await);
    if unknown_count < names.len() {
        plan.steps.push(match limits {
            None => format!("delete up to {count} records: {size}"),
            Some(_) if count == 0 => format!("delete none of the {} records now", all.records),
            Some(_) if is_bound => format!(
                "delete up to {count} of the {} records now, since none has a later timestamp: {size}",
                all.records
            ),
            Some(_) => format!("delete about {count} of the {} records now: {size}", all.records),
        });
    }
    if unknown_count > 0 {
        plan.warnings.push(format!(
            "{unknown_count} of {} logs could not be read, so their records are not counted",
            names.len()
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_count_wherever_they_are_stored() {
        // 10 bytes each. Offsets 100 to 799 are archived, and those from 600 on are on the disks.
        let log = Extent { start: 100, end: 1100, local: (600, 5000), archived: (800, 7000) };
        let amount = |records, local, archived| Amount { records, local, archived };
        assert_eq!(log.below(0), Amount::default());
        assert_eq!(log.below(700), amount(600, 1000, 6000));
        assert_eq!(log.below(u64::MAX), amount(1000, 5000, 7000));
        assert_eq!([10, 4000, u64::MAX].map(|it| log.first_within(it)), [1099, 700, 100]);
        assert_eq!(Extent::default().first_within(1), 0);
    }

    #[test]
    fn only_a_limit_that_is_set_counts() {
        let options = LogOptions::default().retain_size(Some(10));
        assert_eq!(limits(&options.retain_for(None)), [None, Some(10)]);
        assert_eq!(limits(&options.retain_for(Some(Duration::from_secs(3)))), [Some(3), Some(10)]);
    }
}
