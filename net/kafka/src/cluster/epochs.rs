//! Leader epochs (KIP-320). Readers see only committed records, so an election takes none away from them.
//! A restore, a recovery, an accepted loss or a deletion does, and so only those change the epoch in batches.
//!
//! A partition's leader epoch is that epoch plus its elections since. A consumer that finds a new one asks where
//! the epoch of its last record ended, and goes back there.

use std::time::Instant;

use ringwood_core::id::GroupId;
use ringwood_core::topology::{CATALOG, Log, RestorePoint, Topology};

use super::Cluster;
use crate::wire::Code;

/// The epoch in batches and offsets.
fn of_records(restores: &[RestorePoint]) -> i32 {
    restores.last().map_or(0, |it| it.epoch)
}

/// The leader epoch in this term. `None` until the catalog knows the epoch and offset of a restore or recovery.
pub(crate) fn leader_epoch(topology: &Topology, log: &Log, term: u64) -> Option<i32> {
    let is_open = topology.awaits_epoch() || log.is_forced && !log.restores.is_empty();
    (!is_open).then(|| log.leader_epoch(term))
}

/// Where the log has been cut. To a reader of a deleted log with its name, it was cut at 0.
fn cuts(log: &Log) -> Vec<RestorePoint> {
    let first = (log.first_epoch > 0).then(|| RestorePoint::new(log.first_epoch, 0));
    first.into_iter().chain(log.restores.iter().copied()).collect()
}

/// The latest epoch up to `epoch`, and the offset from which its readers may know other records. `None` if
/// they are up to date.
fn end_of(restores: &[RestorePoint], current: i32, epoch: i32) -> Option<(i32, u64)> {
    if epoch < 0 || restores.is_empty() || (of_records(restores)..=current).contains(&epoch) {
        return None;
    }
    let count = restores.partition_point(|it| it.epoch <= epoch);
    let known = of_records(&restores[..count]);
    let end = restores[count..].iter().map(|it| it.offset).min();
    // A reader of an unknown epoch comes from another restore or creation, which may share no record with this log.
    Some((known, end.filter(|_| known == epoch).unwrap_or(0)))
}

/// Where a reader of this epoch has to go back to, if that is known and below its offset.
pub(crate) fn cut_below(log: &Log, epoch: i32, offset: i64) -> Option<i64> {
    let end = end_of(&cuts(log), i32::MAX, epoch)?.1.cast_signed();
    (!log.is_forced && end < offset).then_some(end)
}

impl Cluster {
    /// The epoch of the last restore or recovery of the cluster, or of one of these logs.
    pub(crate) fn restore_epoch<'a>(&self, logs: impl IntoIterator<Item = &'a GroupId>) -> i32 {
        let topology = self.topology();
        let logs = logs.into_iter().chain([&CATALOG]).filter_map(|it| topology.logs.get(it));
        logs.map(|it| of_records(&it.restores)).max().unwrap_or(0)
    }

    /// The epoch in a log's batches.
    pub(crate) fn record_epoch(&self, log: &str) -> i32 {
        let (topology, group) = (self.topology(), self.client.log_id(log));
        group.and_then(|it| topology.logs.get(&it)).map_or(0, |it| it.record_epoch())
    }

    pub(crate) fn restores(&self, log: &str) -> Vec<RestorePoint> {
        let (topology, group) = (self.topology(), self.client.log_id(log));
        let log = group.and_then(|it| topology.logs.get(&it));
        log.map_or(Vec::new(), |it| it.restores.clone())
    }

    /// Checks the leader epoch that a client knows, and then finds where `epoch` has ended, as [`end_of`] does.
    ///
    /// Only a log that has been cut refuses another leader epoch: the client may come from before the cut. It
    /// first waits for a survey that is as new as the request, which began at `asked_at`.
    pub(crate) async fn check_epochs(
        &self,
        (id, log): (GroupId, &Log),
        (known, epoch): (i32, i32),
        asked_at: Instant,
    ) -> Result<Option<(i32, u64)>, Code> {
        if log.restoring.is_some() {
            return Err(Code::NotLeaderOrFollower);
        } else if log.record_epoch() == 0 || known < 0 && epoch < 0 {
            return Ok(None);
        }
        let in_term = |term| leader_epoch(&self.topology(), log, term);
        let mut current = self.survey.leader(id).and_then(|(_, term)| in_term(term));
        if current.is_none_or(|it| known >= 0 && known != it) {
            current = in_term(self.survey.term_since(id, asked_at).await);
        }
        match current.ok_or(Code::NotLeaderOrFollower)? {
            current if known > current => Err(Code::UnknownLeaderEpoch),
            current if (0..current).contains(&known) => Err(Code::FencedLeaderEpoch),
            current => Ok(end_of(&cuts(log), current, epoch)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn points<const N: usize>(points: [(i32, u64); N]) -> [RestorePoint; N] {
        points.map(|(epoch, offset)| RestorePoint::new(epoch, offset))
    }

    #[test]
    fn a_reader_goes_back_to_the_first_restore_that_it_has_missed() {
        let restores = points([(10, 100), (20, 200)]);
        for (epoch, end) in [
            (0, Some((0, 100))),
            (5, Some((0, 0))),
            (10, Some((10, 200))),
            (15, Some((10, 0))),
            (20, None),
            (22, None),
            (25, Some((20, 0))),
        ] {
            assert_eq!(end_of(&restores, 22, epoch), end, "{epoch}");
        }
        assert_eq!([0, 5].map(|epoch| end_of(&[], 0, epoch)), [None; 2]);
    }

    #[test]
    fn a_recovery_can_cut_below_an_earlier_one() {
        assert_eq!(end_of(&points([(10, 100), (20, 50)]), 20, 0), Some((0, 50)));
    }
}
