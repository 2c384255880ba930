//! Reads partitions from their leaders, without a consumer group.
//!
//! As the Java client does, it keeps one fetch in flight to each leader. A reader of several partitions
//! uses fetch sessions, so that a request names only those whose position has changed.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;

use bytes::BufMut;
use futures_util::future::try_join_all;
use tokio::time::timeout;

use super::batch::{self, Fetched};
use super::cluster::{Cluster, Partition};
use super::wire::{self, FETCH, LIST_OFFSETS, Reply, Stream, put_string};
use crate::reading::ReadFrom;

/// The Java client's defaults.
const WAIT_MS: i32 = 500;
const PARTITION_SIZE: i32 = 1 << 20;
const PARTITIONS_PER_FETCH: usize = 50;
const OFFSET_OUT_OF_RANGE: i16 = 1;
/// The broker has dropped the session, or expects another epoch.
const SESSION_ERRORS: [i16; 2] = [70, 71];
pub(super) const LATEST: i64 = -1;
const EARLIEST: i64 = -2;

#[derive(Debug)]
pub(crate) struct Reader {
    cluster: Cluster,
    from: ReadFrom,
    /// The next offset of each partition that it reads, by the position in the cluster's list.
    offsets: BTreeMap<usize, Cell<Option<u64>>>,
}

/// The connection to one leader.
struct Link<'a> {
    stream: Stream,
    from: ReadFrom,
    /// By topic and index.
    partitions: BTreeMap<&'a str, BTreeMap<i32, Position<'a>>>,
    /// Its id and next epoch. The epoch 0 asks for a session, and -1 for none.
    session: (i32, i32),
}

struct Position<'a> {
    partition: &'a Partition,
    next: &'a Cell<Option<u64>>,
    /// The offset that the session has.
    told: Option<u64>,
}

impl Reader {
    pub(crate) fn new(cluster: &Cluster, positions: Vec<usize>, from: ReadFrom) -> Self {
        Self {
            cluster: cluster.clone(),
            from,
            offsets: positions.into_iter().map(|it| (it, None.into())).collect(),
        }
    }

    /// Finds the offsets at which it begins.
    pub(crate) async fn seek(&self) -> io::Result<()> {
        let silent = |_| Err(io::Error::other("a leader does not answer"));
        let links = timeout(self.cluster.timeout, self.connect()).await;
        links.unwrap_or_else(silent).map(drop)
    }

    /// Reads until an error. The next call continues from there.
    pub(crate) async fn read(&self, on_records: impl Fn(Fetched)) -> io::Result<()> {
        let links = self.connect().await?.into_iter();
        let links = links.map(|link| link.read(&on_records));
        try_join_all(links).await.map(drop)
    }

    async fn connect(&self) -> io::Result<Vec<Link<'_>>> {
        let leaders = self.cluster.leaders().await?;
        let mut led: BTreeMap<&str, BTreeMap<&str, BTreeMap<_, _>>> = BTreeMap::new();
        for (at, next) in &self.offsets {
            let (partition, told) = (&self.cluster.partitions()[*at], None);
            let topic = led.entry(&leaders[*at]).or_default().entry(&partition.topic);
            topic.or_default().insert(partition.index, Position { partition, next, told });
        }
        let mut links = Vec::new();
        for (leader, topics) in led {
            let mut link = Link {
                stream: self.cluster.connect(leader).await?,
                from: self.from,
                partitions: topics,
                session: (0, if self.offsets.len() > 1 { 0 } else { -1 }),
            };
            link.seek().await?;
            links.push(link);
        }
        Ok(links)
    }
}

impl Link<'_> {
    async fn read(mut self, on_records: &impl Fn(Fetched)) -> io::Result<()> {
        loop {
            let request = self.request();
            let reply = wire::call(&mut self.stream, request).await?;
            self.on_reply(reply, on_records)?;
            self.seek().await?;
        }
    }

    /// Gives an offset to each partition that has none.
    async fn seek(&mut self) -> io::Result<()> {
        let time = match self.from {
            ReadFrom::Start => EARLIEST,
            ReadFrom::End => LATEST,
        };
        for it in self.partitions.values().flat_map(BTreeMap::values) {
            if it.next.get().is_none() {
                let offset = find_offset(&mut self.stream, it.partition, time).await?;
                it.next.set(Some(offset));
            }
        }
        Ok(())
    }

    fn request(&mut self) -> Vec<u8> {
        let (mut request, (id, epoch)) = (wire::request(FETCH), self.session);
        let count: usize = self.partitions.values().map(BTreeMap::len).sum();
        let size = PARTITION_SIZE * count.min(PARTITIONS_PER_FETCH) as i32;
        // A consumer, which waits for one byte and reads uncommitted transactions too.
        for field in [-1, WAIT_MS, 1, size] {
            request.put_i32(field);
        }
        request.put_i8(0);
        request.put_i32(id);
        request.put_i32(epoch);
        let all = self.partitions.values_mut().flat_map(BTreeMap::values_mut);
        let changed = all.filter_map(|it| {
            let told = std::mem::replace(&mut it.told, it.next.get());
            (id == 0 || told != it.told).then_some((it.partition, it.told?))
        });
        let changed = Vec::from_iter(changed);
        let topics = changed.chunk_by(|a, b| a.0.topic == b.0.topic);
        request.put_u32(topics.clone().count() as u32);
        for partitions in topics {
            put_string(&mut request, &partitions[0].0.topic);
            request.put_u32(partitions.len() as u32);
            for (partition, offset) in partitions {
                request.put_i32(partition.index);
                // No leader epoch before the offset, and no follower's log start after it.
                request.put_i32(-1);
                request.put_u64(*offset);
                request.put_i64(-1);
                request.put_i32(PARTITION_SIZE);
            }
        }
        // No topics to forget.
        request.put_i32(0);
        request
    }

    fn on_reply(&mut self, mut reply: Reply, on_records: &impl Fn(Fetched)) -> io::Result<()> {
        let _throttle_time = reply.i32()?;
        if SESSION_ERRORS.iter().any(|it| reply.skip_code(*it)) {
            self.session = (0, 0);
            return Ok(());
        }
        reply.success("fetch")?;
        self.session = match (reply.i32()?, self.session.1) {
            (0, epoch) => (0, epoch.min(0)),
            (id, epoch) => (id, epoch.checked_add(1).unwrap_or(1)),
        };
        let topics = reply.array(|it| {
            let topic = self.partitions.get(it.string()?.as_str());
            it.array(|it| {
                let index = it.i32()?;
                let position = topic.and_then(|all| all.get(&index));
                let offset = position.ok_or_else(wire::malformed)?.next;
                let is_out_of_range = it.skip_code(OFFSET_OUT_OF_RANGE);
                if !is_out_of_range {
                    it.success("fetch")?;
                }
                let (end, _stable_end, _start) = (it.i64()?, it.i64()?, it.i64()?);
                let (_aborted, size) = (it.array(|it| it.take(16))?, it.i32()?);
                let mut next = offset.get().ok_or_else(wire::malformed)?;
                on_records(batch::read(it.take(size)?, &mut next)?);
                let is_at_end = size > 0 && next >= end.cast_unsigned();
                let restarts = is_out_of_range || self.from == ReadFrom::Start && is_at_end;
                offset.set((!restarts).then_some(next));
                Ok(())
            })
        });
        topics.map(drop)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_in_a_session_names_only_the_partitions_that_moved() {
        let all: [(Partition, _); 3] =
            ["t-0", "t-1", "t-2"].map(|it| (it.parse().unwrap(), Cell::new(Some(0))));
        let told = None;
        let positions = all
            .iter()
            .map(|(partition, next)| (partition.index, Position { partition, next, told }));
        let mut link = Link {
            stream: Box::new(tokio::io::empty()),
            from: ReadFrom::End,
            partitions: [("t", positions.collect())].into(),
            session: (0, 0),
        };
        let full_size = link.request().len();
        // Replies without records, each with an error code and a session id.
        for (code, id, session, omitted) in
            [(0, 0, (0, 0), 0), (0, 7, (7, 1), 2), (0, 7, (7, 2), 2), (70, 0, (0, 0), 0)]
        {
            let reply = vec![0, 0, 0, 0, 0, code, 0, 0, 0, id, 0, 0, 0, 0];
            link.on_reply(Reply(reply.into()), &drop).unwrap();
            all[1].1.update(|offset| offset.map(|it| it + 1));
            assert_eq!((link.session, link.request().len()), (session, full_size - 28 * omitted));
        }
    }
}
