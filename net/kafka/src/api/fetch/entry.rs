//! What a consumer is told about one partition; no I/O.

use std::collections::BTreeSet;

use kafka_protocol::messages::fetch_response::{AbortedTransaction, PartitionData};
use ringwood_core::client::Isolation;
use ringwood_core::id::{GroupId, NodeId};

use crate::cluster::racks::Replica;
use crate::cluster::survey::broker_id;
use crate::cluster::tails::{Offsets, Source};
use crate::wire::request::Position;
use crate::wire::slices::Slices;
use crate::wire::{Code, batch};

/// Where the last response has left a consumer in a partition.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Lag {
    #[default]
    Unknown,
    AtEnd,
    Behind,
}

/// One partition of a response.
#[derive(Default)]
pub(super) struct Entry {
    pub(super) log: String,
    pub(super) group: GroupId,
    /// The consumer has read records that the log has lost: the epoch and offset to go back to.
    pub(super) divergence: Option<(i32, u64)>,
    /// The leader and its epoch, for a consumer that knows an older one.
    pub(super) leader: Option<(NodeId, i32)>,
    pub(super) replica: Replica,
    pub(super) next: u64,
    pub(super) lag: Lag,
    pub(super) size_max: usize,
    pub(super) format: batch::Format,
    pub(super) records: Slices,
    /// The first offset and producer of each aborted transaction among the records.
    pub(super) aborted: BTreeSet<(u64, u64)>,
    pub(super) offsets: Option<Offsets>,
    pub(super) error: Option<Code>,
    /// Its next records have yet to come from the archive, or from a busy node. Other partitions do not wait for them.
    pub(super) is_slow: bool,
}

impl Entry {
    pub(super) fn failed(code: Code) -> Self {
        Self { error: Some(code), ..Self::default() }
    }

    /// Decides where the consumer continues. `leader` is another node that it could be sent to, and `cut`
    /// the result of [`Cluster::check_epochs`](crate::cluster::Cluster::check_epochs).
    pub(super) fn at(
        position: Position,
        leader: Option<(NodeId, i32)>,
        cut: Result<Option<(i32, u64)>, Code>,
    ) -> Self {
        let known = position.leader_epoch;
        let leader = leader.filter(|it| (0..it.1).contains(&known));
        match (cut, u64::try_from(position.offset)) {
            _ if leader.is_some() => Self { leader, ..Self::failed(Code::FencedLeaderEpoch) },
            (Err(code), _) => Self::failed(code),
            (_, Err(_)) => Self::failed(Code::OffsetOutOfRange),
            (Ok(cut), Ok(next)) => Self {
                next,
                size_max: position.size_max,
                divergence: cut.filter(|(_, end)| next > *end),
                ..Self::default()
            },
        }
    }

    /// Records that were added earlier are still delivered. A replica would only send the consumer back.
    pub(super) fn on_failure(&mut self, code: Code) {
        self.replica = Replica::Leader;
        self.error = Some(code).filter(|_| self.records.is_empty());
    }

    pub(super) fn is_redirected(&self) -> bool {
        matches!(self.replica, Replica::Other(_))
    }

    pub(super) fn is_readable(&self) -> bool {
        self.error.is_none() && self.divergence.is_none()
    }

    /// Whether it is known to have records after those in the response.
    pub(super) fn has_more(&self, isolation: Isolation) -> bool {
        let end = self.offsets.map(|it| it.readable_end(isolation));
        self.is_readable() && !self.is_redirected() && end > Some(self.next)
    }

    pub(super) fn source(&self, isolation: Isolation) -> Source {
        Source { log: self.group, isolation, is_local: self.replica == Replica::Own }
    }

    /// A new leader may report an earlier end than the consumer has reached.
    pub(super) fn set_offsets(&mut self, mut offsets: Offsets) {
        if offsets.end < self.next && offsets.stable_end == offsets.end {
            offsets.stable_end = self.next;
        }
        offsets.end = offsets.end.max(self.next);
        offsets.first = offsets.first.or(self.offsets.and_then(|it| it.first));
        self.offsets = Some(offsets);
    }

    pub(super) fn into_data(self) -> PartitionData {
        // Consumers take their lag from a successful reply, so a partition whose end is unknown must retry.
        let lacks_ends = self.is_readable() && self.offsets.is_none();
        let error = self.error.or(lacks_ends.then_some(Code::NotLeaderOrFollower));
        let offset = |offset: Option<u64>| offset.map_or(-1, u64::cast_signed);
        let aborted = self.aborted.into_iter().map(|(first_offset, producer)| {
            AbortedTransaction::default()
                .with_producer_id(producer.cast_signed().into())
                .with_first_offset(first_offset.cast_signed())
        });
        let mut data = PartitionData::default();
        if let Some((epoch, end)) = self.divergence {
            let it = &mut data.diverging_epoch;
            (it.epoch, it.end_offset) = (epoch, end.cast_signed());
        }
        if let Some((node, epoch)) = self.leader {
            let it = &mut data.current_leader;
            (it.leader_id, it.leader_epoch) = (broker_id(node), epoch);
        }
        if let Replica::Other(node) = self.replica {
            data.preferred_read_replica = broker_id(node);
        }
        // The protocol crate is not optimised, so each of its setters would copy the whole value.
        data.error_code = error.map_or(0, |it| it.code());
        data.high_watermark = offset(self.offsets.map(|it| it.end));
        data.last_stable_offset = offset(self.offsets.map(|it| it.stable_end));
        data.log_start_offset = offset(self.offsets.and_then(|it| it.first));
        data.aborted_transactions = Some(aborted.collect());
        data
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The consumer knows the leader epoch 3.
    fn at(offset: i64, leader_epoch: Option<i32>, cut: Result<Option<(i32, u64)>, Code>) -> Entry {
        let position = Position { offset, size_max: 1, leader_epoch: 3, fetched_epoch: 0 };
        Entry::at(position, leader_epoch.map(|it| (NodeId(2), it)), cut)
    }

    fn read(mut entry: Entry, result: Result<u64, Code>) -> Entry {
        match result {
            Ok(end) => entry.set_offsets(Offsets { first: None, stable_end: end, end }),
            Err(code) => entry.on_failure(code),
        }
        entry
    }

    fn told(entry: Entry) -> String {
        let it = entry.into_data();
        let numbers = [
            ("end", it.high_watermark),
            ("leader", it.current_leader.leader_id.0.into()),
            ("replica", it.preferred_read_replica.0.into()),
            ("back to", it.diverging_epoch.end_offset),
        ];
        let numbers =
            numbers.iter().filter(|it| it.1 >= 0).map(|(name, it)| format!("{name} {it}"));
        let error = Code::try_from_code(it.error_code).map(|it| format!("{it:?}"));
        Vec::from_iter(error.into_iter().chain(numbers)).join(", ")
    }

    #[test]
    fn a_consumer_is_told_its_end_or_where_to_go() {
        let plain = || at(10, None, Ok(None));
        let near = || Entry { replica: Replica::Other(NodeId(7)), ..plain() };
        let served = Entry { records: vec![0].into(), ..read(plain(), Ok(20)) };
        for (entry, expected) in [
            (read(plain(), Ok(20)), "end 20"),
            // A new leader may not know the end yet.
            (read(plain(), Ok(8)), "end 10"),
            // It waits for the archive, and its end is unknown.
            (plain(), "NotLeaderOrFollower"),
            (at(-5, None, Ok(None)), "OffsetOutOfRange"),
            (read(served, Err(Code::KafkaStorageError)), "end 20"),
            (read(at(10, Some(3), Ok(None)), Ok(20)), "end 20"),
            (at(10, Some(4), Err(Code::UnknownLeaderEpoch)), "FencedLeaderEpoch, leader 2"),
            (at(10, None, Err(Code::UnknownLeaderEpoch)), "UnknownLeaderEpoch"),
            (at(10, None, Ok(Some((0, 9)))), "back to 9"),
            (read(at(10, None, Ok(Some((0, 10)))), Ok(20)), "end 20"),
            (read(near(), Ok(20)), "end 20, replica 7"),
            (read(near(), Err(Code::OffsetOutOfRange)), "OffsetOutOfRange"),
        ] {
            assert_eq!(told(entry), expected);
        }
    }
}
