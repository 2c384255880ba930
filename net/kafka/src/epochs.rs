//! Leader epochs (KIP-320). Readers see only committed records, so an election takes none away from them.
//! A restore does, and so only a restore starts an epoch. A consumer that finds a new one asks where its
//! own ended, and goes back there.

use kafka_protocol::messages::OffsetForLeaderEpochResponse;
use kafka_protocol::messages::offset_for_leader_epoch_response::{
    EpochEndOffset, OffsetForLeaderTopicResult,
};
use ringwood_core::id::GroupId;
use ringwood_core::topology::{Log, RestorePoint, Topology};
use ringwood_net::security::Right;

use crate::Broker;
use crate::access::User;
use crate::partition::Partition;
use crate::wire::request::ByPartition;
use crate::wire::{Code, code, code_of, text};

pub(crate) fn current(restores: &[RestorePoint]) -> i32 {
    restores.last().map_or(0, |it| it.epoch)
}

/// Returns the current epoch, unless the client knows another. That of a cluster which was restored from a
/// later backup is higher, and just as outdated.
pub(crate) fn check(restores: &[RestorePoint], known: i32) -> Result<i32, Code> {
    let is_current = known < 0 || restores.is_empty() || known == current(restores);
    is_current
        .then(|| current(restores))
        .ok_or(Code::FencedLeaderEpoch)
}

/// The latest epoch up to `epoch`, and the offset from which its readers may know other records. `None` if
/// they are up to date.
pub(crate) fn end_of(restores: &[RestorePoint], epoch: i32) -> Option<(i32, u64)> {
    let (earlier, later) = restores.split_at(restores.partition_point(|it| it.epoch <= epoch));
    let known = current(earlier);
    if known == epoch || restores.is_empty() {
        return later.first().map(|it| (known, it.offset));
    }
    // The reader comes from a restore of another backup, which may have ended anywhere in that epoch.
    Some((known, earlier.last().map_or(0, |it| it.offset)))
}

/// A log that was created in a restored cluster starts in that cluster's epoch: the lost cluster may have
/// had a log of the same name. The oldest log has been through all restores.
pub(crate) fn restores(topology: &Topology, log: &Log) -> Vec<RestorePoint> {
    let oldest = topology.logs.range(GroupId(1)..).next();
    let all = oldest.map_or(&[][..], |(_, it)| &it.restores);
    let first = log.restores.first().map_or(i32::MAX, |it| it.epoch);
    let creation = all.iter().rfind(|it| it.epoch < first);
    let creation = creation.map(|it| RestorePoint { offset: 0, ..*it });
    creation.iter().chain(&log.restores).copied().collect()
}

impl Broker {
    pub(crate) fn restores(&self, log: &str) -> Vec<RestorePoint> {
        let (topology, group) = (self.topology(), self.client.log_id(log));
        let log = group.and_then(|it| topology.logs.get(&it));
        log.map_or(Vec::new(), |it| restores(&topology, it))
    }

    pub(crate) async fn epoch_ends(
        &self,
        user: &User,
        topics: ByPartition<(i32, i32)>,
    ) -> OffsetForLeaderEpochResponse {
        let find = async |log: &str, (known, epoch)| {
            let restores = self.restores(log);
            let current = check(&restores, known)?;
            let partition = Partition::find(&self.client, log).map_err(code_of)?;
            let end = partition.end().await.map_err(code_of)?;
            let found = match end_of(&restores, epoch) {
                // Below the start, a consumer would reset its position, by default to the end.
                Some((epoch, offset)) => {
                    let start = partition.start().await.map_err(code_of)?;
                    (epoch, offset.max(start))
                }
                None => (current, end),
            };
            Ok(Some(found).filter(|_| epoch >= 0))
        };
        let mut response = OffsetForLeaderEpochResponse::default();
        for (name, partitions) in topics {
            let allowed = user.check_topic(Right::Read, &name);
            let results = self.on_partitions(allowed, &name, partitions, find).await;
            let partitions = results.into_iter().map(|(index, found)| {
                let mut it = EpochEndOffset::default().with_error_code(code(&found));
                if let Ok(Some((epoch, end))) = found {
                    (it.leader_epoch, it.end_offset) = (epoch, end.cast_signed());
                }
                it.with_partition(index)
            });
            let topic = OffsetForLeaderTopicResult::default().with_topic(text(&name));
            (response.topics).push(topic.with_partitions(partitions.collect()));
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_goes_back_to_the_first_restore_that_it_has_missed() {
        let restores = [(10, 100), (20, 200)].map(|(epoch, offset)| RestorePoint { epoch, offset });
        assert_eq!(
            [0, 10, 15, 20, 25].map(|epoch| end_of(&restores, epoch)),
            [
                Some((0, 100)),
                Some((10, 200)),
                Some((10, 100)),
                None,
                Some((20, 200))
            ]
        );
        assert_eq!(end_of(&restores, 5), Some((0, 0)));
        assert_eq!([0, 5].map(|epoch| end_of(&[], epoch)), [None; 2]);
    }
}
