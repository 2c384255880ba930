//! Reads one partition from its leader, without a consumer group.

use std::io;

use bytes::BufMut;

use super::batch::{self, Fetched};
use super::cluster::{Cluster, Partition};
use super::wire::{self, FETCH, LIST_OFFSETS, Stream};
use crate::reading::ReadFrom;

/// The Java client's defaults.
const WAIT_MS: i32 = 500;
const FETCH_SIZE: i32 = 1 << 20;
const OFFSET_OUT_OF_RANGE: i16 = 1;
pub(super) const LATEST: i64 = -1;
const EARLIEST: i64 = -2;

#[derive(Debug)]
pub(crate) struct Reader {
    cluster: Cluster,
    /// The partition's position in the cluster's list.
    position: usize,
    next: Option<u64>,
}

impl Reader {
    /// Readers take the partitions round-robin, by their `number`.
    pub(crate) fn new(cluster: &Cluster, number: usize) -> Self {
        Self {
            position: number % cluster.partitions().len(),
            cluster: cluster.clone(),
            next: None,
        }
    }

    /// Reads until an error. The next call continues from there.
    pub(crate) async fn read(
        &mut self,
        from: ReadFrom,
        mut on_records: impl FnMut(Fetched),
    ) -> io::Result<()> {
        let partition = &self.cluster.partitions()[self.position];
        let leader = &self.cluster.leaders().await?[self.position];
        let stream = &mut self.cluster.connect(leader).await?;
        loop {
            let start = if from == ReadFrom::Start {
                EARLIEST
            } else {
                LATEST
            };
            let next = match &mut self.next {
                Some(next) => next,
                None => self
                    .next
                    .insert(find_offset(stream, partition, start).await?),
            };
            let mut request = wire::request(FETCH);
            // A consumer, which waits for one byte and reads uncommitted transactions too.
            [-1, WAIT_MS, 1, FETCH_SIZE]
                .into_iter()
                .for_each(|it| request.put_i32(it));
            request.put_i8(0);
            // No fetch session.
            request.put_i32(0);
            request.put_i32(-1);
            partition.put_alone(&mut request);
            // No leader epoch before the offset, and no follower's log start after it.
            request.put_i32(-1);
            request.put_u64(*next);
            request.put_i64(-1);
            request.put_i32(FETCH_SIZE);
            // No topics to forget.
            request.put_i32(0);
            let mut reply = wire::call(stream, request).await?;
            let _throttle_time = reply.i32()?;
            reply.success("fetch")?;
            let _session = reply.i32()?;
            reply.first_partition()?;
            if reply.0.starts_with(&OFFSET_OUT_OF_RANGE.to_be_bytes()) {
                self.next = None;
                continue;
            }
            reply.success("fetch")?;
            let (end, _stable_end, _start) = (reply.i64()?, reply.i64()?, reply.i64()?);
            let (_aborted, size) = (reply.array(|it| it.take(16))?, reply.i32()?);
            on_records(batch::read(reply.take(size)?, next)?);
            if from == ReadFrom::Start && size > 0 && *next >= end.cast_unsigned() {
                self.next = None;
            }
        }
    }
}

pub(super) async fn find_offset(
    stream: &mut Stream,
    partition: &Partition,
    time: i64,
) -> io::Result<u64> {
    let mut request = wire::request(LIST_OFFSETS);
    // A consumer.
    request.put_i32(-1);
    partition.put_alone(&mut request);
    request.put_i64(time);
    let mut reply = wire::call(stream, request).await?;
    reply.first_partition()?;
    reply.success("find an offset")?;
    let (_time, offset) = (reply.i64()?, reply.i64()?);
    Ok(offset.cast_unsigned())
}
