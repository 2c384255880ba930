//! Produce. A producer's id, epoch and sequence go to the log unchanged, so a retry
//! is recognised by any listener and under any leader.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use futures_util::future::join_all;
use kafka_protocol::messages::ProduceResponse;
use kafka_protocol::messages::produce_response::{PartitionProduceResponse, TopicProduceResponse};
use ringwood_core::limits::{LARGE_PLAIN_SIZE_MAX, PRODUCER_WINDOW};
use ringwood_core::log::block::batch::{
    self as kafka, APPEND_TIME, CODEC_MASK, NO_TIMESTAMP, TRANSACTIONAL,
};
use ringwood_core::topology::Level;
use ringwood_net::client::{AppendError, Batch, Message, NotCommittedReason};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::{JoinHandle, spawn_blocking, spawn_local};
use tokio::time::timeout;

use self::gaps::Gaps;
use crate::APPEND_TIMEOUT;
use crate::budget::{Budget, Charge, LARGE_CHECK_COUNT, Owner};
use crate::cluster::Cluster;
use crate::cluster::leaders::Hint;
use crate::cluster::partition::Partition;
use crate::security::access::{Operation, User};
use crate::topic::names::log_name;
use crate::topic::settings::Rules;
use crate::wire::request::{ByPartition, Produce, TopicRef};
use crate::wire::{Code, Error, batch, code_of, status, text};

pub(crate) mod gaps;

/// Kafka's sequences wrap here, and the log's do not.
const SEQUENCE_PERIOD: u64 = 1 << 31;
/// No producer advances half a period within this time.
const SEQUENCE_CACHE_TIME: Duration = Duration::from_secs(30);
/// After this time, a client has sent a failed batch again, perhaps to another listener.
const RETRY_TIME_MAX: Duration = Duration::from_secs(5);
/// The memory of a [`Stream`], with its window and its entry in the map.
const STREAM_SIZE: usize = 288;

/// The hash of a topic as requests name it, and a partition. Its log may not exist yet.
type Destination = (u64, i32);
/// Adds a producer's id and epoch.
pub(crate) type StreamId = (Destination, u64, u32);

/// The state of one connection.
pub(crate) struct Producer<'a> {
    budget: &'a Budget,
    /// The user of the latest request.
    owner: Owner,
    /// That request names a transactional id that the user may use.
    may_transact: bool,
    /// Each of its transactions has its own epoch, and starts at sequence 0 (KIP-890).
    renews_epochs: bool,
    /// Whether its partitions could be added to its transaction, if that was needed.
    added: Result<(), Code>,
    /// That request's version has the codec.
    allows_zstd: bool,
    /// Its reply can name another leader.
    follows_leaders: bool,
    streams: BTreeMap<StreamId, Rc<Stream>>,
}

/// The batches that an idempotent producer sends to one partition.
struct Stream {
    id: StreamId,
    /// A recent full sequence, and when the log reported it.
    near: Cell<Option<(u64, Instant)>>,
    /// One permit per append whose reply is unsent. The log recognises a retry of only so many.
    window: Arc<Semaphore>,
    /// The lowest sequence that has failed and that the client will send again, and when it failed.
    failed: Cell<Option<(u64, Instant)>>,
    /// `None` if the stream lasts for only one batch.
    hint: Option<Cell<Hint>>,
    _memory: Charge,
}

/// A batch's place in its stream.
#[derive(Clone, Copy)]
struct Position {
    sequence: u64,
    /// All earlier batches that this connection has seen are committed.
    is_oldest: bool,
}

/// A batch that is on its way.
struct InFlight {
    log: String,
    /// For an idempotent producer: its stream, and the batch's sequence.
    sequenced: Option<(Rc<Stream>, u64)>,
    count: u64,
    append_time: Option<i64>,
    offset: JoinHandle<Result<u64, AppendError>>,
}

/// A request whose batches are on their way.
pub(crate) struct Submitted {
    pub(crate) wants_reply: bool,
    follows_leaders: bool,
    /// To be held until the reply is sent.
    pub(crate) window: Vec<OwnedSemaphorePermit>,
    topics: ByPartition<Result<InFlight, Error>, TopicRef>,
}

/// The full sequence that is nearest to a known one.
fn widen(sequence: u32, near: u64) -> u64 {
    let periods = near
        .saturating_add(SEQUENCE_PERIOD / 2)
        .saturating_sub(sequence.into())
        / SEQUENCE_PERIOD;
    periods * SEQUENCE_PERIOD + u64::from(sequence)
}

/// Checks every record of a batch. Returns its append, and the memory that this holds. A large batch
/// would hold up the thread's other connections, so another thread checks it.
async fn check(
    budget: &Budget,
    level: Level,
    batch: &kafka::Batch,
    rules: Rules,
    now: i64,
    charge: &mut Charge,
) -> Result<(Batch, usize), Error> {
    if batch.bytes().len() <= kafka::SIZE_MAX {
        match batch.strict_plain(kafka::PLAIN_SIZE_MAX) {
            Err(kafka::BatchError::TooLarge) => {}
            plain => return to_append(batch, &plain?, &rules, level, now),
        }
    }
    let (slot_count, plain_size) = match batch.attributes() & CODEC_MASK {
        0 => (1, 0),
        _ => (LARGE_CHECK_COUNT, LARGE_PLAIN_SIZE_MAX),
    };
    let _slots = budget.large_checks.acquire_many(slot_count).await;
    charge.set(batch.bytes().len() + plain_size);
    let batch = batch.clone();
    let checked = spawn_blocking(move || {
        let plain = batch.strict_plain(LARGE_PLAIN_SIZE_MAX)?;
        to_append(&batch, &plain, &rules, level, now)
    });
    checked.await.map_err(|_| Code::RequestTimedOut)?
}

fn to_append(
    batch: &kafka::Batch,
    plain: &[u8],
    rules: &Rules,
    level: Level,
    now: i64,
) -> Result<(Batch, usize), Error> {
    let (mut max_time, mut count, mut is_numbered, mut checked) = (NO_TIMESTAMP, 0, true, Ok(()));
    let totals = batch.visit(plain, |record| {
        max_time = max_time.max(record.timestamp.unwrap_or(NO_TIMESTAMP));
        is_numbered &= record.offset_delta == count;
        count += 1;
        if let Err(error) = rules.check_record(record.key.is_some(), record.timestamp, now) {
            checked = Err(error);
        } else if record.has_overlong_field {
            let cause = "a record has a 32-bit varint of more than five bytes";
            checked = Err(Error::new(Code::InvalidRecord, cause));
        }
    })?;
    checked?;
    if totals.size > LARGE_PLAIN_SIZE_MAX {
        return Err(kafka::BatchError::TooLarge.into());
    }
    if totals.is_large && level < Level::V3 {
        let cause = "until `ringwood cluster upgrade`, a batch holds 1 MiB as it is sent and 8 MiB after \
            decompression, and a record 1 MiB with a key and headers of 64 KiB each";
        return Err(Error::new(Code::MessageTooLarge, cause));
    }
    // Kafka lets the flag pass only where it checks the producer's timestamps.
    if batch.attributes() & APPEND_TIME != 0 && (rules.has_append_times || max_time == NO_TIMESTAMP)
    {
        let cause = "only brokers set the timestamp type LogAppendTime";
        return Err(Error::new(Code::InvalidTimestamp, cause));
    }
    if level >= Level::V2 && is_numbered {
        let attributes = batch.attributes() & (CODEC_MASK | APPEND_TIME | TRANSACTIONAL);
        let payload = match rules.has_append_times {
            true => batch.to_payload(attributes | APPEND_TIME, now),
            false => batch.to_payload(attributes, max_time),
        };
        let append = Batch::encoded(payload, batch.count()).large(totals.is_large);
        return Ok((append, batch.bytes().len()));
    }
    if !is_numbered && batch.attributes() & CODEC_MASK != 0 {
        let cause = "the offset deltas of a compressed batch must count from 0";
        return Err(Error::new(Code::InvalidRecord, cause));
    }
    if batch.attributes() & TRANSACTIONAL != 0 {
        return Err(kafka::BatchError::Malformed.into());
    }
    // Release 0.1.1 reads only native records, and it accepted any offset deltas.
    let mut messages = batch.try_messages()?;
    if rules.has_append_times {
        messages.iter_mut().for_each(|it| it.timestamp = Some(now));
    }
    let size = messages.iter().map(Message::size).sum();
    Ok((Batch::new(messages), size))
}

impl<'a> Producer<'a> {
    pub(crate) fn new(budget: &'a Budget) -> Self {
        Self {
            budget,
            owner: Owner::Anonymous,
            may_transact: false,
            renews_epochs: false,
            added: Ok(()),
            allows_zstd: false,
            follows_leaders: false,
            streams: BTreeMap::new(),
        }
    }

    /// No retry could arrive while a quota held the connection, so that time does not age a failure.
    pub(crate) fn on_held(&self, waited: Duration) {
        for stream in self.streams.values() {
            (stream.failed).update(|it| it.map(|(sequence, at)| (sequence, at + waited)));
        }
    }

    pub(crate) async fn submit(
        &mut self,
        cluster: &Cluster,
        user: &User,
        request: Produce,
        added: Result<(), Code>,
    ) -> Submitted {
        self.added = added;
        self.renews_epochs = request.adds_partitions && cluster.topology().level >= Level::V3;
        self.owner.clone_from(&user.owner);
        self.allows_zstd = request.allows_zstd;
        self.follows_leaders = request.follows_leaders;
        let names_id = request.transactional_id.is_some();
        self.may_transact = (request.transactional_id)
            .is_some_and(|id| user.check_transactional_id(Operation::Write, &id).is_ok());
        let mut submitted = Submitted {
            wants_reply: request.acks != 0,
            follows_leaders: request.follows_leaders,
            window: Vec::new(),
            topics: Vec::new(),
        };
        for (topic, partitions) in request.topics {
            let target = async {
                let name = cluster.resolve(&topic).await?;
                match user.check_topic(Operation::Write, &name) {
                    Err(_) if names_id && !self.may_transact => {
                        return Err(Code::TransactionalIdAuthorizationFailed);
                    }
                    checked => checked?,
                }
                if !(-1..=1).contains(&request.acks) {
                    return Err(Code::InvalidRequiredAcks);
                }
                cluster
                    .expect_named(partitions.iter().map(|it| log_name(&name, it.0)))
                    .await;
                Ok((cluster.rules(&name).await?, name))
            };
            let (target, mut results) = (target.await, Vec::new());
            let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(&topic);
            for (index, records) in partitions {
                let to = (hash, index);
                let result = match &target {
                    Ok((rules, name)) => {
                        let (log, window) = (log_name(name, index), &mut submitted.window);
                        let may_write = || user.check_topic(Operation::Write, name);
                        self.submit_batch(
                            cluster,
                            to,
                            (&log, rules),
                            may_write,
                            records.clone(),
                            window,
                        )
                        .await
                    }
                    Err(code) => Err((*code).into()),
                };
                if result.as_ref().is_err_and(|it| it.0.is_retriable()) {
                    self.expect_retry(to, records);
                }
                results.push((index, result));
                tokio::task::coop::consume_budget().await;
            }
            submitted.topics.push((topic, results));
        }
        submitted
    }

    /// Keeps later batches behind a refused one. librdkafka takes their success for that of all earlier ones.
    fn expect_retry(&mut self, to: Destination, records: Bytes) {
        if let Some(producer) = kafka::Batch::parse(records).and_then(|it| it.producer()) {
            self.stream(to, producer.id, producer.epoch)
                .on_refusal(producer);
        }
    }

    async fn submit_batch(
        &mut self,
        cluster: &Cluster,
        to: Destination,
        (log, rules): (&str, &Rules),
        may_write: impl Fn() -> Result<(), Code>,
        records: Bytes,
        window: &mut Vec<OwnedSemaphorePermit>,
    ) -> Result<InFlight, Error> {
        let partition = Partition::find(cluster.client(), log).map_err(code_of)?;
        let group = partition.id;
        let (size, batch) = (records.len(), batch::check(records, self.allows_zstd)?);
        let is_transactional = batch.attributes() & TRANSACTIONAL != 0;
        if is_transactional && !self.may_transact {
            return Err(Code::TransactionalIdAuthorizationFailed.into());
        }
        let stream = batch
            .producer()
            .map(|it| (self.stream(to, it.id, it.epoch), it));
        let (owner, pool) = (Owner::Log(group), &self.budget.appends);
        // Everything that can wait comes before the records are decompressed.
        let admit = timeout(APPEND_TIMEOUT, async {
            if is_transactional {
                self.added?;
            }
            // A wait would hold up the producer's other partitions.
            if (cluster.topology().logs.get(&group)).is_some_and(|it| it.restoring.is_some()) {
                let cause = "the partition is being restored";
                return Err(Error::new(Code::NotLeaderOrFollower, cause));
            }
            // Only an idempotent producer is sure to send the batch again, and in order.
            let hint = stream.as_ref().and_then(|it| it.0.hint.as_ref());
            if self.follows_leaders && hint.is_some_and(|it| cluster.redirects(log, it)) {
                let cause = "another broker leads the partition";
                return Err(Error::new(Code::NotLeaderOrFollower, cause));
            }
            let position = match &stream {
                Some((stream, producer)) => Some(stream.admit(partition, *producer, window).await?),
                None => None,
            };
            pool.admit(&owner).await;
            // The grant may have been revoked during the wait.
            may_write()?;
            Ok(position)
        });
        let admitted = match cluster.unless_leaderless(log, admit).await {
            Some(Ok(admitted)) if !cluster.is_leaderless(log) => admitted,
            Some(Err(_)) => Err(Code::RequestTimedOut.into()),
            _ => Err(Error::new(
                Code::NotLeaderOrFollower,
                "the partition has no quorum",
            )),
        };
        if let (Err(_), Some((stream, producer))) = (&admitted, &stream) {
            stream.on_refusal(*producer);
        }
        let position = admitted?;

        rules.check_size(size)?;
        let now = SystemTime::UNIX_EPOCH
            .elapsed()
            .map_or(0, |it| it.as_millis() as i64);
        let mut charge = pool.charge(&owner, size);
        let (mut append, size) = check(
            self.budget,
            cluster.topology().level,
            &batch,
            *rules,
            now,
            &mut charge,
        )
        .await?;
        charge.set(size);
        let must_start_at_0 = is_transactional && self.renews_epochs;
        if let Some((producer, position)) = batch.producer().zip(position) {
            append = append.sequenced(producer.id, producer.epoch, position.sequence);
            // A producer that the log does not know may start at any sequence, as in Kafka. So may one whose
            // last batches a restore has lost. Only its oldest batch may, or a later one could overtake it.
            if position.is_oldest && position.sequence > 0 && !must_start_at_0 {
                append = append.start_anywhere();
            }
            if is_transactional {
                append = append.transactional();
            }
        }
        let pending = partition.append(append).await;
        // A task of its own frees the memory at the commit, also if the client reads no replies.
        let offset = spawn_local(async move {
            let _charge = charge;
            match pending.await {
                // Its earlier batches are lost, as with a deleted topic, so a retry could never succeed.
                Err(AppendError::UnknownProducer) if must_start_at_0 => {
                    Err(AppendError::SequenceGap { expected: 0 })
                }
                result => Ok(result?.offset),
            }
        });
        Ok(InFlight {
            log: log.into(),
            sequenced: stream
                .zip(position)
                .map(|((stream, _), it)| (stream, it.sequence)),
            count: batch.count().into(),
            append_time: rules.has_append_times.then_some(now),
            offset,
        })
    }

    /// Without memory, a stream lasts for only one batch, which then has to ask the log for its sequence.
    fn stream(&mut self, to: Destination, id: u64, epoch: u32) -> Rc<Stream> {
        let key = (to, id, epoch);
        if let Some(stream) = self.streams.get(&key) {
            return Rc::clone(stream);
        }
        // With KIP-890, each transaction has a new epoch. Its sequences start at 0.
        let older = self.streams.extract_if((to, id, 0)..key, |_, _| true);
        let hint = older
            .last()
            .map(|(_, it)| it.hint.clone().unwrap_or_default());
        if self.budget.producers.free(&self.owner) == 0 {
            self.streams.clear();
        }
        let has_room = self.budget.producers.free(&self.owner) > 0;
        let stream = Rc::new(Stream {
            id: key,
            near: Cell::new(hint.is_some().then(|| (0, Instant::now()))),
            window: Arc::new(Semaphore::new(PRODUCER_WINDOW)),
            failed: Cell::new(None),
            hint: has_room.then(|| hint.unwrap_or_default()),
            _memory: self.budget.producers.charge(&self.owner, STREAM_SIZE),
        });
        if has_room {
            self.streams.insert(key, Rc::clone(&stream));
        }
        stream
    }
}

impl Stream {
    /// Waits until the window has room, and adds its permit to `permits`.
    async fn admit(
        &self,
        partition: Partition<'_>,
        producer: kafka::Producer,
        permits: &mut Vec<OwnedSemaphorePermit>,
    ) -> Result<Position, Error> {
        let sequence = self.full_sequence(partition, producer).await?;
        let is_oldest =
            self.window.available_permits() == PRODUCER_WINDOW && !self.follows_failure(sequence);
        permits.extend(Arc::clone(&self.window).acquire_owned().await);
        Ok(Position {
            sequence,
            is_oldest,
        })
    }

    async fn full_sequence(
        &self,
        partition: Partition<'_>,
        producer: kafka::Producer,
    ) -> Result<u64, Error> {
        if let Some((near, at)) = self.near.get()
            && at.elapsed() < SEQUENCE_CACHE_TIME
        {
            return Ok(widen(producer.sequence, near));
        }
        let next = partition.next_sequence(producer).await.map_err(error_of)?;
        let next = next.unwrap_or(producer.sequence.into());
        self.near.set(Some((next, Instant::now())));
        Ok(widen(producer.sequence, next))
    }

    fn follows_failure(&self, sequence: u64) -> bool {
        let failed = self.failed.get();
        failed.is_some_and(|(failed, at)| failed < sequence && at.elapsed() < RETRY_TIME_MAX)
    }

    fn on_refusal(&self, producer: kafka::Producer) {
        self.on_failure(widen(
            producer.sequence,
            self.near.get().map_or(0, |it| it.0),
        ));
    }

    fn on_failure(&self, sequence: u64) {
        if !self.follows_failure(sequence) {
            self.failed.set(Some((sequence, Instant::now())));
        }
    }

    /// Whether another listener may still store the batch before this one.
    fn may_have_overtaken(&self, cluster: &Cluster, gaps: &Gaps, sequence: u64) -> bool {
        cluster.topology().nodes.len() > 1 && gaps.insert(self.id, sequence, Instant::now())
    }

    /// A gap behind a failed batch closes when the client retries both. Clients treat a gap as fatal
    /// or start a new epoch, so it is reported as a failure that they retry.
    fn settle<T>(
        &self,
        cluster: &Cluster,
        gaps: &Gaps,
        sequence: u64,
        result: Result<T, Error>,
    ) -> Result<T, Error> {
        let Err(error) = result else {
            self.failed
                .set(self.failed.get().filter(|(failed, _)| *failed > sequence));
            return result;
        };
        let error = match error.0 {
            Code::OutOfOrderSequenceNumber
                if !self.follows_failure(sequence)
                    && !self.may_have_overtaken(cluster, gaps, sequence) =>
            {
                error
            }
            Code::OutOfOrderSequenceNumber | Code::UnknownProducerId => Error::new(
                Code::NotEnoughReplicas,
                "an earlier batch has to be sent again first",
            ),
            _ => error,
        };
        if error.0.is_retriable() {
            self.on_failure(sequence);
        }
        Err(error)
    }
}

impl InFlight {
    async fn finish(
        self,
        cluster: &Cluster,
        gaps: &Gaps,
    ) -> Result<PartitionProduceResponse, Error> {
        let result = match cluster.unless_leaderless(&self.log, self.offset).await {
            Some(Ok(result)) => result.map_err(error_of),
            _ => Err(Error::new(
                Code::NotEnoughReplicasAfterAppend,
                "the partition has lost its quorum; the batch may still be stored",
            )),
        };
        let offset = match &self.sequenced {
            // The log has not let the producer skip its lost batches. With this code, clients start a new epoch.
            Some((stream, sequence)) => match stream.settle(cluster, gaps, *sequence, result) {
                Err(Error(Code::OutOfOrderSequenceNumber, _))
                    if !cluster.restores(&self.log).is_empty() =>
                {
                    let cause = "the partition was restored or recovered without the producer's last batches";
                    return Err(Error::new(Code::UnknownProducerId, cause));
                }
                result => result?,
            },
            None => result?,
        };
        let start = cluster.start_offset(&self.log, offset + self.count).await;
        Ok(PartitionProduceResponse::default()
            .with_base_offset(offset.cast_signed())
            .with_log_append_time_ms(self.append_time.unwrap_or(-1))
            .with_log_start_offset(start.map_or(-1, u64::cast_signed)))
    }
}

impl Submitted {
    pub(crate) async fn finish(self, cluster: &Cluster, gaps: &Gaps) -> ProduceResponse {
        let partition = async |(index, batch): (i32, Result<InFlight, Error>)| {
            let result = async { batch?.finish(cluster, gaps).await }.await;
            let (error_code, error_message) = status(&result);
            result
                .unwrap_or_else(|error| refusal(error.0))
                .with_index(index)
                .with_error_code(error_code)
                .with_error_message(error_message)
        };
        let topics = self.topics.into_iter().map(async |(topic, batches)| {
            let (name, id) = topic.fields();
            let response = TopicProduceResponse::default()
                .with_name(text(name))
                .with_topic_id(id);
            response.with_partition_responses(join_all(batches.into_iter().map(partition)).await)
        });
        let mut response = ProduceResponse::default().with_responses(join_all(topics).await);
        if self.follows_leaders {
            cluster.name_leaders(&mut response).await;
        }
        response
    }
}

fn refusal(code: Code) -> PartitionProduceResponse {
    let response = PartitionProduceResponse::default().with_base_offset(-1);
    match code {
        // Without a start, the Java client retries until it times out. With one above its last offset, it
        // assumes that retention has removed its batches, and continues its transaction.
        Code::UnknownProducerId => response.with_log_start_offset(0),
        _ => response,
    }
}

fn error_of(error: AppendError) -> Error {
    let code = match error {
        // A batch that is too old may never have been stored, so it is not reported as a duplicate.
        AppendError::SequenceGap { .. }
        | AppendError::SequenceConflict
        | AppendError::SequenceTooOld => Code::OutOfOrderSequenceNumber,
        AppendError::BatchTooLarge => {
            let cause =
                "until `ringwood cluster upgrade`, a batch holds at most 1 MiB after decompression";
            return Error::new(Code::MessageTooLarge, cause);
        }
        AppendError::KeyTooLarge
        | AppendError::HeadersTooLarge
        | AppendError::NotCommitted(NotCommittedReason::RecordTooLarge) => Code::MessageTooLarge,
        // The log cannot tell a fenced producer from one that has not added the partition.
        AppendError::StaleEpoch { .. } | AppendError::NoTransaction => Code::InvalidProducerEpoch,
        AppendError::InTransaction => Code::InvalidTxnState,
        AppendError::UnknownProducer => Code::UnknownProducerId,
        AppendError::StaleToken { .. } | AppendError::NotUpgraded => Code::PolicyViolation,
        AppendError::NotCommitted(NotCommittedReason::UnknownLog) => Code::UnknownTopicOrPartition,
        AppendError::NotCommitted(NotCommittedReason::Malformed) => Code::InvalidRecord,
        AppendError::NotCommitted(NotCommittedReason::DiskFull) => Code::KafkaStorageError,
        _ => Code::RequestTimedOut,
    };
    Error::new(code, error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_remember_only_as_many_producers_as_the_budget_holds() {
        let mut budget = Budget::new(0);
        budget.producers = crate::budget::Pool::new(10 * STREAM_SIZE, 10 * STREAM_SIZE);
        let mut connections = [(); 5].map(|()| Producer::new(&budget));
        for connection in &mut connections {
            (0..10).for_each(|id| drop(connection.stream((0, 1), id, 0)));
        }
        assert_eq!(
            connections.each_ref().map(|it| it.streams.len()),
            [10, 0, 0, 0, 0]
        );
        connections[0].stream((0, 1), 10, 0);
        assert_eq!(budget.producers.free(&Owner::Anonymous), 9 * STREAM_SIZE);
    }

    #[test]
    fn a_new_epoch_replaces_the_stream_of_the_one_before() {
        let budget = Budget::new(0);
        let mut connection = Producer::new(&budget);
        for (log, epoch) in [(1, 0), (2, 0), (1, 1), (1, 2)] {
            connection.stream((0, log), 7, epoch);
        }
        let keys = Vec::from_iter(connection.streams.keys().map(|it| (it.0.1, it.2)));
        assert_eq!(keys, [(1, 2), (2, 0)]);
    }

    #[test]
    fn sequences_are_widened_across_the_wrap_in_both_directions() {
        for near in [
            0,
            5,
            SEQUENCE_PERIOD - 1,
            SEQUENCE_PERIOD,
            7 * SEQUENCE_PERIOD + 3,
        ] {
            for full in [near.saturating_sub(50_000), near, near + 50_000] {
                assert_eq!(widen((full % SEQUENCE_PERIOD) as u32, near), full);
            }
        }
    }
}
