//! Writes the send time into records, so that readers in this process can time their delivery.

use std::io;
use std::sync::LazyLock;

use bytes::{Bytes, BytesMut};
use ringwood_core::id::Nanos;
use ringwood_net::clock;

use crate::control::Control;
use crate::offer::Target;
use crate::workload::{self, Measured, Plan, STAMP_SIZE};

/// Marks this process's records. Another writer's clock would not be comparable.
static TAG: LazyLock<[u8; 8]> = LazyLock::new(|| clock::random_u64().to_le_bytes());

/// A target whose records carry their send time.
#[derive(Debug)]
pub struct Stamped<'a, T>(pub &'a T);

impl<T: Target> Target for Stamped<'_, T> {
    type Pending = T::Pending;

    fn offer(&self, lane: usize, record: Bytes) -> impl Future<Output = T::Pending> {
        self.0.offer(lane, stamp(record, clock::now()))
    }
}

/// Runs a plan. With `stamps`, its records carry their send time.
pub(crate) async fn run(
    target: &impl Target,
    plan: &Plan,
    stamps: bool,
    control: &Control,
) -> io::Result<Measured> {
    match stamps {
        true => workload::run_under(&Stamped(target), plan, control).await,
        false => workload::run_under(target, plan, control).await,
    }
}

fn stamp(record: Bytes, now: Nanos) -> Bytes {
    if record.len() < STAMP_SIZE {
        return record;
    }
    let mut record = BytesMut::from(record);
    record[..8].copy_from_slice(&*TAG);
    record[8..STAMP_SIZE].copy_from_slice(&now.0.to_le_bytes());
    record.freeze()
}

/// When this process sent the record, if it did.
pub(crate) fn sent_at(record: &[u8]) -> Option<Nanos> {
    let time = record.strip_prefix(&*TAG)?.first_chunk()?;
    Some(Nanos(u64::from_le_bytes(*time)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_stamped_records_have_a_time_and_all_keep_their_size() {
        for size in 0..40 {
            let plain = Bytes::from(vec![7; size]);
            assert_eq!(sent_at(&plain), None);
            let stamped = stamp(plain, Nanos(5));
            assert_eq!(stamped.len(), size);
            assert_eq!(sent_at(&stamped), (size >= 16).then_some(Nanos(5)));
        }
    }
}
