//! Produce. A producer's id, epoch and sequence go to the log unchanged, so a retry
//! is recognised by any listener and under any leader.

mod check;
mod commit;
pub(crate) mod gaps;
mod stream;

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::ops::Range;
use std::pin::pin;
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::future::{Either, join_all};
use kafka_protocol::messages::ProduceResponse;
use kafka_protocol::messages::produce_response::{PartitionProduceResponse, TopicProduceResponse};
use ringwood_core::client::relay::{OwnLeadership, RefusedReuse, Relay};
use ringwood_core::log::block::batch::{self as kafka, TRANSACTIONAL};
use ringwood_net::client::{AppendError, PendingBatch};
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::{JoinHandle, spawn_local};
use tokio::time::sleep;

use self::check::check;
use self::commit::{Failure, Stored, Target};
use self::gaps::Gaps;
use self::stream::{Destination, STREAM_SIZE, Stream, StreamId, error_of};
use crate::APPEND_TIMEOUT;
use crate::budget::{Budget, Owner};
use crate::cluster::Cluster;
use crate::cluster::partition::Partition;
use crate::security::access::{Operation, User};
use crate::topic::names::log_name;
use crate::topic::settings::Rules;
use crate::wire::request::{ByPartition, Produce, TopicRef};
use crate::wire::{Code, Error, batch, code_of, status, text};

/// The most that a request can ask for, because its batches hold memory until then.
const TIMEOUT_MAX: Duration = Duration::from_secs(300);

/// The connection on which a request has arrived.
pub(crate) trait Origin {
    /// Decides where a batch may be sent now. `leadership` is that of its log. This can take a round trip to the
    /// producer.
    async fn relay(&self, expects_reply: bool, leadership: Option<OwnLeadership>) -> Relay;
}

/// The state of one connection.
pub(crate) struct Producer<'a, O> {
    budget: &'a Budget,
    origin: O,
    /// The latest request gets a reply.
    expects_reply: bool,
    /// The user of that request.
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
    /// How long each of its batches may wait for its admission, and then for its commit.
    timeout: Duration,
    /// The connection's allowance covers it until its reply.
    is_covered: bool,
    streams: BTreeMap<StreamId, Rc<Stream>>,
}

/// A batch that is on its way.
struct InFlight {
    target: Target,
    relay: Relay,
    /// For an idempotent producer: its stream, and the batch's full sequence.
    sequenced: Option<(Rc<Stream>, u64)>,
    count: u64,
    is_transactional: bool,
    /// The batch belongs to a transaction whose sequences start at 0.
    must_start_at_0: bool,
    commit: Either<PendingBatch, JoinHandle<Result<Stored, Failure>>>,
}

/// A batch of a request.
struct Entry {
    result: Result<InFlight, Error>,
    /// Set if its producer is idempotent, unless the batch is refused for good.
    place: Option<Place>,
}

/// A batch's stream, and its full sequences.
struct Place {
    stream: Rc<Stream>,
    sequences: Range<u64>,
}

/// A request whose batches are on their way.
pub(crate) struct Submitted {
    pub(crate) wants_reply: bool,
    follows_leaders: bool,
    /// To be held until the reply is sent.
    pub(crate) window: Vec<OwnedSemaphorePermit>,
    topics: ByPartition<Entry, TopicRef>,
}

impl<'a, O: Origin> Producer<'a, O> {
    pub(crate) fn new(budget: &'a Budget, origin: O) -> Self {
        Self {
            budget,
            origin,
            expects_reply: true,
            owner: Owner::Anonymous,
            may_transact: false,
            renews_epochs: false,
            added: Ok(()),
            allows_zstd: false,
            follows_leaders: false,
            timeout: APPEND_TIMEOUT,
            is_covered: false,
            streams: BTreeMap::new(),
        }
    }

    /// No retry could arrive while a quota held the connection, so that time does not age a failure.
    pub(crate) fn on_held(&self, waited: Duration) {
        self.streams.values().for_each(|it| it.on_held(waited));
    }

    pub(crate) async fn submit(
        &mut self,
        cluster: &Rc<Cluster>,
        user: &User,
        request: Produce,
        added: Result<(), Code>,
        is_covered: bool,
    ) -> Submitted {
        (self.added, self.is_covered) = (added, is_covered);
        self.timeout = request.timeout.clamp(APPEND_TIMEOUT, TIMEOUT_MAX);
        self.renews_epochs = request.adds_partitions;
        self.owner.clone_from(&user.owner);
        self.expects_reply = request.acks != 0;
        self.allows_zstd = request.allows_zstd;
        self.follows_leaders = request.follows_leaders;
        let names_id = request.transactional_id.is_some();
        self.may_transact = request
            .transactional_id
            .is_some_and(|id| user.check_transactional_id(Operation::Write, &id).is_ok());
        let mut submitted = Submitted {
            wants_reply: self.expects_reply,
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
                cluster.expect_named(partitions.iter().map(|it| log_name(&name, it.0))).await;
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
                            (log, rules),
                            may_write,
                            records.clone(),
                            window,
                        )
                        .await
                    }
                    Err(code) => Err((*code).into()),
                };
                let place = match &result {
                    Ok(batch) => batch.place(),
                    Err(error) if error.0.is_retriable() => self.expect_retry(to, records),
                    Err(_) => None,
                };
                results.push((index, Entry { result, place }));
                tokio::task::coop::consume_budget().await;
            }
            submitted.topics.push((topic, results));
        }
        submitted
    }

    /// Keeps later batches behind a refused one. librdkafka takes their success for that of all earlier ones.
    fn expect_retry(&mut self, to: Destination, records: Bytes) -> Option<Place> {
        let batch = kafka::Batch::parse(records)?;
        let producer = batch.producer()?;
        let stream = self.stream(to, producer.id, producer.epoch);
        let sequence = stream.on_refusal(producer);
        Some(Place { stream, sequences: sequence..sequence + u64::from(batch.count()) })
    }

    async fn submit_batch(
        &mut self,
        cluster: &Rc<Cluster>,
        to: Destination,
        (log, rules): (String, &Rules),
        may_write: impl Fn() -> Result<(), Code>,
        records: Bytes,
        window: &mut Vec<OwnedSemaphorePermit>,
    ) -> Result<InFlight, Error> {
        let partition = Partition::find(cluster.client(), &log).map_err(code_of)?;
        let group = partition.id;
        let (size, batch) = (records.len(), batch::check(records, self.allows_zstd)?);
        let is_transactional = batch.attributes() & TRANSACTIONAL != 0;
        if is_transactional && !self.may_transact {
            return Err(Code::TransactionalIdAuthorizationFailed.into());
        }
        let stream = batch.producer().map(|it| (self.stream(to, it.id, it.epoch), it));
        let (owner, pool) = (Owner::Log(group), &self.budget.appends);
        // Everything that can wait comes before the records are decompressed.
        let admit = async {
            if is_transactional {
                self.added?;
            }
            // A wait would hold up the producer's other partitions.
            if cluster.topology().logs.get(&group).is_some_and(|it| it.restoring.is_some()) {
                let cause = "the partition is being restored";
                return Err(Error::new(Code::NotLeaderOrFollower, cause));
            }
            // Only an idempotent producer is sure to send the batch again, and in order.
            let hint = stream.as_ref().and_then(|it| it.0.hint.as_ref());
            if self.follows_leaders && hint.is_some_and(|it| cluster.redirects(group, it)) {
                let cause = "another broker leads the partition";
                return Err(Error::new(Code::NotLeaderOrFollower, cause));
            }
            let position = match &stream {
                Some((stream, producer)) => Some(stream.admit(partition, *producer, window).await?),
                None => None,
            };
            pool.admit(&owner).await;
            let leadership = cluster.own_leadership(group);
            let relay = self.origin.relay(self.expects_reply, leadership).await;
            // The grant may have been revoked during the wait.
            may_write()?;
            Ok((position, relay))
        };
        let admitted = {
            let admit = pin!(admit);
            tokio::select! {
                biased;
                admitted = cluster.unless_leaderless(&log, admit) => match admitted {
                    Some(admitted) if !cluster.is_leaderless(&log) => admitted,
                    _ => Err(Error::new(Code::NotLeaderOrFollower, "this broker reaches no leader of the partition")),
                },
                // Most batches are admitted at once, and then need no timer.
                () = async { sleep(self.timeout).await } => Err(Code::RequestTimedOut.into()),
            }
        };
        if let (Err(_), Some((stream, producer))) = (&admitted, &stream) {
            stream.on_refusal(*producer);
        }
        let (position, relay) = admitted?;

        rules.check_size(size)?;
        let now = cluster.clocks().timestamp().cast_signed();
        let covered_size = if self.is_covered { size } else { 0 };
        let mut charge = pool.charge(&owner, size - covered_size);
        let (mut append, size) = check(self.budget, &batch, *rules, now, &mut charge).await?;
        charge.set(size.saturating_sub(covered_size));
        append = append.with_extra_time(self.timeout - APPEND_TIMEOUT);
        append = append.relayed(relay);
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
            if let Some((stream, _)) = &stream
                && let Some(offset_max) = stream.reusable_offset_max(position.sequence)
            {
                append = append.reusing(offset_max);
            }
        }
        let append = partition.append(append).await;
        let target = Target {
            log,
            group,
            sender: relay.sender,
            append_time: rules.has_append_times.then_some(now),
        };
        let commit = match size <= covered_size {
            true => Either::Left(append),
            // A task of its own frees the memory at the commit, also if the client reads no replies.
            false => {
                let (cluster, target) = (Rc::clone(cluster), target.clone());
                Either::Right(spawn_local(async move {
                    let _charge = charge;
                    target.commit(&cluster, append).await
                }))
            }
        };
        Ok(InFlight {
            target,
            relay,
            sequenced: stream.zip(position).map(|((stream, _), it)| (stream, it.sequence)),
            count: batch.count().into(),
            is_transactional,
            must_start_at_0,
            commit,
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
        let hint = older.last().map(|(_, it)| it.hint.clone().unwrap_or_default());
        if self.budget.producers.free(&self.owner) == 0 {
            self.streams.clear();
        }
        let has_room = self.budget.producers.free(&self.owner) > 0;
        let (follows_epoch, hint) = (hint.is_some(), has_room.then(|| hint.unwrap_or_default()));
        let memory = self.budget.producers.charge(&self.owner, STREAM_SIZE);
        let stream = Rc::new(Stream::new(key, follows_epoch, hint, memory));
        if has_room {
            self.streams.insert(key, Rc::clone(&stream));
        }
        stream
    }
}

impl InFlight {
    fn place(&self) -> Option<Place> {
        let (stream, sequence) = self.sequenced.as_ref()?;
        Some(Place { stream: Rc::clone(stream), sequences: *sequence..sequence + self.count })
    }

    async fn finish(
        self,
        cluster: &Cluster,
        gaps: &Gaps,
    ) -> Result<PartitionProduceResponse, Error> {
        let result = match self.commit {
            Either::Left(append) => self.target.commit(cluster, append).await,
            Either::Right(task) => {
                task.await.unwrap_or(Err(Failure::Append(AppendError::Unknown(None))))
            }
        };
        let result = match result {
            Ok(stored) => Ok(stored),
            // With this code, clients abort and start a new epoch. A gap would be fatal to librdkafka.
            Err(Failure::Append(error @ AppendError::SequenceConflict))
                if self.is_transactional =>
            {
                if let Some((stream, sequence)) = &self.sequenced
                    && let Ok(ends) = Box::pin(cluster.client().ends(self.target.group)).await
                {
                    stream.on_refused_reuse(RefusedReuse { sequence: *sequence, end: ends.end });
                }
                return Err(Error::new(Code::UnknownProducerId, error));
            }
            // Its earlier batches are lost, as with a deleted topic, so a retry could never succeed.
            Err(Failure::Append(AppendError::UnknownProducer)) if self.must_start_at_0 => {
                Err(error_of(AppendError::SequenceGap { expected: 0 }))
            }
            Err(failure) => Err(explain(failure, cluster.is_leaderless(&self.target.log))),
        };
        let Stored { offset, append_time } = match (result, &self.sequenced) {
            (result, None) => result?,
            (Ok(stored), Some((stream, sequence))) => {
                stream.on_success(*sequence);
                stored
            }
            (Err(error), Some((stream, sequence))) => {
                let has_peers = cluster.topology().nodes.len() > 1;
                let may_close = || has_peers && gaps.insert(stream.id, *sequence, Instant::now());
                let is_restored = !cluster.restores(&self.target.log).is_empty();
                return Err(stream.settle(*sequence, error, may_close, is_restored));
            }
        };
        let start =
            cluster.start_offset(&self.target.log, self.target.group, offset + self.count).await;
        let mut it = PartitionProduceResponse::default();
        it.base_offset = offset.cast_signed();
        it.log_append_time_ms = append_time.unwrap_or(-1);
        it.log_start_offset = start.map_or(-1, u64::cast_signed);
        Ok(it)
    }
}

/// What the producer is told about a failure.
fn explain(failure: Failure, is_leaderless: bool) -> Error {
    if let Failure::Append(error) = failure {
        let error = error_of(error);
        let lacks_leader = matches!(error.0, Code::RequestTimedOut | Code::NotLeaderOrFollower);
        if !(lacks_leader && is_leaderless) {
            return error;
        }
    }
    let cause = "the partition has lost its quorum; the batch may still be stored";
    Error::new(Code::NotEnoughReplicasAfterAppend, cause)
}

impl Entry {
    async fn finish(
        self,
        cluster: &Cluster,
        gaps: &Gaps,
    ) -> Result<PartitionProduceResponse, Error> {
        let result = match self.result {
            Ok(batch) => batch.finish(cluster, gaps).await,
            Err(error) => Err(error),
        };
        match self.place {
            Some(Place { stream, sequences }) => stream.order_reply(sequences, result),
            None => result,
        }
    }
}

impl Submitted {
    /// The relay of its first batch, which has the oldest evidence of the producer.
    pub(crate) fn first_relay(&self) -> Option<Relay> {
        let mut entries = self.topics.iter().flat_map(|(_, partitions)| partitions);
        entries.find_map(|(_, entry)| Some(entry.result.as_ref().ok()?.relay))
    }

    pub(crate) async fn finish(self, cluster: &Cluster, gaps: &Gaps) -> ProduceResponse {
        let partition = async |(index, entry): (i32, Entry)| {
            let result = entry.finish(cluster, gaps).await;
            let (error_code, error_message) = status(&result);
            let mut it = result.unwrap_or_else(|error| refusal(error.0));
            (it.index, it.error_code, it.error_message) = (index, error_code, error_message);
            it
        };
        let (mut response, mut batches) = (ProduceResponse::default(), Vec::new());
        let mut counts = Vec::new();
        for (topic, partitions) in self.topics {
            let (mut it, (name, id)) = (TopicProduceResponse::default(), topic.fields());
            (it.name, it.topic_id) = (text(name), id);
            response.responses.push(it);
            counts.push(partitions.len());
            batches.extend(partitions);
        }
        // Most small requests have one batch, and joining it would cost more than its reply.
        let mut results = match batches.len() {
            1 => vec![partition(batches.remove(0)).await],
            _ => join_all(batches.into_iter().map(partition)).await,
        };
        let is_refused = |it: &PartitionProduceResponse| it.error_code != 0;
        let names_leaders = self.follows_leaders && results.iter().any(is_refused);
        for (topic, count) in response.responses.iter_mut().zip(counts).rev() {
            topic.partition_responses = results.split_off(results.len() - count);
        }
        if names_leaders {
            Box::pin(cluster.name_leaders(&mut response)).await;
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

#[cfg(test)]
mod tests {
    use super::*;

    struct Unconnected;

    impl Origin for Unconnected {
        async fn relay(&self, _: bool, _: Option<OwnLeadership>) -> Relay {
            unreachable!("the tests submit no batch")
        }
    }

    #[test]
    fn connections_remember_only_as_many_producers_as_the_budget_holds() {
        let mut budget = Budget::new(0);
        budget.producers = crate::budget::Pool::new(10 * STREAM_SIZE, 10 * STREAM_SIZE);
        let mut connections = [(); 5].map(|()| Producer::new(&budget, Unconnected));
        for connection in &mut connections {
            (0..10).for_each(|id| drop(connection.stream((0, 1), id, 0)));
        }
        assert_eq!(connections.each_ref().map(|it| it.streams.len()), [10, 0, 0, 0, 0]);
        connections[0].stream((0, 1), 10, 0);
        assert_eq!(budget.producers.free(&Owner::Anonymous), 9 * STREAM_SIZE);
    }

    #[test]
    fn a_new_epoch_replaces_the_stream_of_the_one_before() {
        let budget = Budget::new(0);
        let mut connection = Producer::new(&budget, Unconnected);
        for (log, epoch) in [(1, 0), (2, 0), (1, 1), (1, 2)] {
            connection.stream((0, log), 7, epoch);
        }
        let keys = Vec::from_iter(connection.streams.keys().map(|it| (it.0.1, it.2)));
        assert_eq!(keys, [(1, 2), (2, 0)]);
    }
}
