//! Reads the offsets up to which a backup copies each log.
//!
//! The cleaner and the Kafka coordinator write a replacement and then trim. A start that is read before
//! the end therefore never lacks its replacement. If they trim before the copy is made, it is cut again.

use std::time::{Duration, Instant};

use ringwood_core::id::GroupId;
use ringwood_core::log::transactions::OpenTransaction;
use ringwood_core::topology::Log;
use ringwood_net::client::{AppendError, Client, FetchError, NotCommittedReason};

/// How long a backup waits for open transactions, which may have been committed in other logs.
pub(super) const TRANSACTION_WAIT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The part of one log that belongs to a backup.
#[derive(Debug)]
pub(super) struct Cut {
    pub(super) group: GroupId,
    pub(super) start: u64,
    pub(super) end: u64,
    pub(super) fence: u64,
    pub(super) open: Vec<OpenTransaction>,
}

/// Cuts a log and its kept log, if it has one. Until `deadline`, it waits for the end of the transactions
/// that it finds open.
pub(super) async fn cut(
    client: &Client,
    group: GroupId,
    log: &Log,
    deadline: Instant,
) -> Result<Vec<Cut>, FetchError> {
    let (mut start, mut cuts) = (client.stored_start(group).await?, Vec::new());
    while let Some(kept) = log.kept {
        cuts = vec![Cut {
            group: kept,
            start: client.stored_start(kept).await?,
            end: client.transactions(kept).await?.end_offset,
            fence: 0,
            open: Vec::new(),
        }];
        // A trim of the main log is followed by one of the kept log, which only the new start explains.
        let later = client.stored_start(group).await?;
        if std::mem::replace(&mut start, later) == later {
            break;
        }
    }
    let mut state = client.transactions(group).await?;
    let awaited = state.open.clone();
    while state.open.iter().any(|it| awaited.contains(it)) && Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
        state = client.transactions(group).await?;
    }
    let fence = match client.fence(&log.name, 0).await {
        Ok(()) => 0,
        Err(AppendError::StaleToken { current }) => current,
        Err(AppendError::Denied) => return Err(FetchError::Denied),
        Err(AppendError::NotCommitted(NotCommittedReason::UnknownLog)) => {
            return Err(FetchError::UnknownLog);
        }
        Err(_) => return Err(FetchError::TimedOut),
    };
    cuts.push(Cut {
        group,
        start,
        end: state.end_offset,
        fence,
        open: state.open,
    });
    Ok(cuts)
}
