//! Reads the offsets up to which a backup copies each log.
//!
//! The cleaner and the Kafka coordinator write a replacement and then trim. A start that is read before
//! the end therefore never lacks its replacement. If they trim before the copy is made, it is cut again.
//! Kept logs are cut before the log of groups, so that they reflect no later commit.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::{StreamExt, stream};
use ringwood_core::catalog::Catalog;
use ringwood_core::catalog::access::KAFKA_GROUPS_LOG;
use ringwood_core::id::GroupId;
use ringwood_core::log::transactions::OpenTransaction;
use ringwood_core::topology::Log;
use ringwood_net::client::{
    AppendError, Client, Ends, FetchError, NotCommittedReason, ReadRequest,
};

use super::exclude::{Excluded, read_failure};
use super::transactions::{Coordinator, Window};
use crate::cli::exit::Failure;
use crate::remote::connect;

const FETCH_SIZE: u32 = 1 << 20;
/// Logs that are asked at once.
const PARALLEL_COUNT_MAX: usize = 256;

type Logs = BTreeMap<GroupId, Arc<Log>>;

/// The part of one stored log that belongs to a backup.
#[derive(Debug, Default)]
pub(super) struct Part {
    pub(super) group: GroupId,
    pub(super) start: u64,
    pub(super) end: u64,
    pub(super) fence: u64,
    pub(super) open: Vec<OpenTransaction>,
    /// The producers in `open` whose transaction has committed.
    pub(super) committed: Vec<u64>,
}

/// The parts of a log's kept log, if it has one, and of the log itself.
#[derive(Debug)]
pub(super) struct Cut {
    pub(super) parts: Vec<Part>,
    pub(super) has_transactions: bool,
    /// See [`Window::is_uncertain`].
    pub(super) is_uncertain: bool,
}

/// The cuts of all logs, which agree on each transaction.
pub(super) struct Cuts {
    pub(super) catalog: Catalog,
    /// `None` if the log was trimmed meanwhile.
    pub(super) logs: Vec<(GroupId, Option<Cut>)>,
}

/// What is read of a log before the log of groups. The default suits one that did not exist then.
#[derive(Clone, Debug, Default)]
struct Early {
    start: u64,
    end: u64,
    /// Its kept log, with the start and end.
    kept: Option<(GroupId, u64, u64)>,
    open: Vec<OpenTransaction>,
}

/// `None` if the log of groups was created, deleted or trimmed meanwhile.
pub(super) async fn cut_all(client: &Client, excluded: &Excluded) -> Result<Option<Cuts>, Failure> {
    let select = |catalog: &Catalog| {
        let logs = catalog.topology().logs.range(GroupId(1)..);
        let logs = logs.filter(|(_, log)| excluded.admits(log));
        let logs = Logs::from_iter(logs.map(|(group, log)| (*group, Arc::clone(log))));
        let groups = logs.iter().find(|(_, log)| log.name == KAFKA_GROUPS_LOG);
        (groups.map(|(group, _)| *group), logs)
    };
    let (groups, logs) = select(&client.catalog().await.map_err(connect::catalog_failure)?);
    let mut early = ask(client, &logs, async |group, log| begin(client, group, log).await).await?;
    let mut coordinator = Coordinator::default();
    if let Some(groups) = groups {
        let early_end = client.ends(groups).await;
        let ends = ask(client, &logs, async |it, _| client.ends(it).await).await?;
        for (group, Ends { open, .. }) in ends {
            early.entry(group).or_default().open = open.unwrap_or_default();
        }
        let read = async {
            let start = early.get(&groups).ok_or(FetchError::UnknownLog)?.start;
            Ok(Coordinator {
                early_end: early_end?.end,
                decided: ringwood_kafka::decided(client, groups, start).await?,
            })
        };
        coordinator = match read.await {
            Ok(coordinator) => coordinator,
            Err(FetchError::Trimmed { .. } | FetchError::UnknownLog) => return Ok(None),
            Err(error) => return Err(read_failure(client, KAFKA_GROUPS_LOG, error).await),
        };
    }
    // A decided transaction may have written to a log that is newer than the first catalog.
    let catalog = client.catalog().await.map_err(connect::catalog_failure)?;
    let (latest_groups, logs) = select(&catalog);
    if latest_groups != groups {
        return Ok(None);
    }
    let coordinator = (!excluded.has(KAFKA_GROUPS_LOG)).then_some(&coordinator);
    let cuts = ask(client, &logs, async |group, log| {
        let early = early.get(&group).cloned().unwrap_or_default();
        match finish(client, group, log, early, coordinator).await {
            Err(FetchError::Trimmed { .. }) => Ok(None),
            cut => cut.map(Some),
        }
    });
    let mut cuts = Vec::from_iter(cuts.await?);
    // Those that are trimmed soonest are copied first.
    cuts.sort_by_key(|(it, _)| (Some(*it) != groups, logs[it].kept.is_none()));
    Ok(Some(Cuts { catalog, logs: cuts }))
}

/// Cuts one log, without regard to the others.
pub(super) async fn cut_one(client: &Client, group: GroupId, log: &Log) -> Result<Cut, FetchError> {
    let early = begin(client, group, log).await?;
    finish(client, group, log, early, None).await
}

/// Reads something of each log that has not been deleted.
async fn ask<T>(
    client: &Client,
    logs: &Logs,
    read: impl AsyncFn(GroupId, &Log) -> Result<T, FetchError>,
) -> Result<BTreeMap<GroupId, T>, Failure> {
    let results = stream::iter(logs).map(|(group, log)| read(*group, log));
    let (mut results, mut all) = (results.buffered(PARALLEL_COUNT_MAX), BTreeMap::new());
    for (group, log) in logs {
        match results.next().await.expect("one for each log") {
            Ok(result) => drop(all.insert(*group, result)),
            Err(FetchError::UnknownLog) => {}
            Err(error) => return Err(read_failure(client, &log.name, error).await),
        }
    }
    Ok(all)
}

async fn begin(client: &Client, group: GroupId, log: &Log) -> Result<Early, FetchError> {
    let (mut main, mut early) = (client.stored_bounds(group).await?, Early::default());
    while let Some(kept) = log.kept {
        let offsets = client.stored_bounds(kept).await?;
        early.kept = Some((kept, offsets.start, offsets.end));
        // A trim of the main log is followed by one of the kept log, which only the new start explains.
        let later = client.stored_bounds(group).await?;
        if std::mem::replace(&mut main, later).start == main.start {
            break;
        }
    }
    (early.start, early.end) = (main.start, main.end);
    Ok(early)
}

async fn finish(
    client: &Client,
    group: GroupId,
    log: &Log,
    early: Early,
    coordinator: Option<&Coordinator>,
) -> Result<Cut, FetchError> {
    let Ends { end, open, .. } = client.ends(group).await?;
    let (has_transactions, mut committed) = (open.is_some(), Vec::new());
    let mut window = Window {
        start: early.end,
        open_early: early.open,
        markers: Vec::new(),
        end,
        open: open.unwrap_or_default(),
    };
    match coordinator {
        Some(it) if log.name == KAFKA_GROUPS_LOG => window.end = it.decided.end,
        Some(it) if has_transactions => {
            read_markers(client, group, &mut window).await?;
            committed = window.cut(group, it);
        }
        _ => {}
    }
    let is_uncertain = window.is_uncertain() || has_transactions && coordinator.is_none();
    let kept = log.kept.map(|group| {
        let (_, start, end) = early.kept.filter(|it| it.0 == group).unwrap_or_default();
        Part { group, start, end, ..Part::default() }
    });
    let main = Part {
        group,
        start: early.start,
        end: window.end,
        fence: fence(client, log).await?,
        open: window.open,
        committed,
    };
    Ok(Cut { parts: kept.into_iter().chain([main]).collect(), has_transactions, is_uncertain })
}

async fn read_markers(client: &Client, log: GroupId, it: &mut Window) -> Result<(), FetchError> {
    let mut from = it.start;
    while from < it.end {
        let request = ReadRequest::new(from, FETCH_SIZE);
        let page = client.read_stored(log, request).await?;
        let blocks = page.blocks()?;
        let last = blocks.last().ok_or(FetchError::Rewound { offset: from })?;
        from = last.header().next_offset().0;
        for block in &blocks {
            let first = block.header().first_offset.0;
            let markers = block.appends().filter_map(|append| append.marker());
            let markers = markers.filter(|marker| marker.offset < it.end);
            it.markers.extend(markers.map(|marker| (first, marker)));
        }
    }
    Ok(())
}

async fn fence(client: &Client, log: &Log) -> Result<u64, FetchError> {
    match client.fence(&log.name, 0).await {
        Ok(()) => Ok(0),
        Err(AppendError::StaleToken { current }) => Ok(current),
        Err(AppendError::Denied) => Err(FetchError::Denied),
        Err(AppendError::NotCommitted(NotCommittedReason::UnknownLog)) => {
            Err(FetchError::UnknownLog)
        }
        Err(_) => Err(FetchError::TimedOut),
    }
}
