//! Writes the scheduled time into records, so that readers in this process can time their delivery.

use std::sync::LazyLock;

use bytes::{Bytes, BytesMut};
use ringwood_core::id::Nanos;
use ringwood_net::clock;

/// A record's first bytes, which `stamp` overwrites. A shorter record is not timed.
pub const STAMP_SIZE: usize = 16;

/// Marks this process's records. Another writer's clock would not be comparable.
static TAG: LazyLock<[u8; 8]> = LazyLock::new(|| clock::random_u64().to_le_bytes());

pub(crate) fn stamp(record: Bytes, planned: Nanos) -> Bytes {
    if record.len() < STAMP_SIZE {
        return record;
    }
    let mut record = BytesMut::from(record);
    record[..8].copy_from_slice(&*TAG);
    record[8..STAMP_SIZE].copy_from_slice(&planned.0.to_le_bytes());
    record.freeze()
}

/// When the record was due, if this process sent it.
pub(crate) fn planned_at(record: &[u8]) -> Option<Nanos> {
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
            assert_eq!(planned_at(&plain), None);
            let stamped = stamp(plain, Nanos(5));
            assert_eq!(stamped.len(), size);
            assert_eq!(planned_at(&stamped), (size >= 16).then_some(Nanos(5)));
        }
    }
}
