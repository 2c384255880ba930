//! Fetch sessions (KIP-227), without I/O. A consumer names only the partitions whose position has changed, and is
//! told only of those that have news.
//!
//! A session belongs to its connection. A partition without news is *parked*, and costs nothing until it rings the
//! alarm. Once a second, a *sweep* reads all partitions.
//!
//! A consumer without sessions names all its partitions each time, and is told of all. An *implicit* session finds
//! the changes in its requests, and completes its responses.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::rc::Rc;
use std::time::Duration;

use kafka_protocol::messages::fetch_response::{FetchableTopicResponse, PartitionData};
use tokio::time::Instant;

use super::Fetched;
use crate::cluster::tails::{Alarm, Source};
use crate::wire::fetch::Quiet;
use crate::wire::request::{ByPartition, Fetch, Position, TopicRef};
use crate::wire::{Code, text};

/// The longest time for which a parked partition's leader, rights, start and high watermark are not checked.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// The memory of a partition, without its topic's name.
const PARTITION_SIZE: usize = 160;

/// The index is first, because it is quicker to compare.
type Key = (i32, Rc<TopicRef>);

/// The start, stable end and end that the consumer has been told.
pub(crate) type Told = Option<[i64; 3]>;

struct Cached {
    position: Position,
    told: Told,
    /// Partitions are read in this order. One that gets records goes last, so that a size limit starves none.
    rank: u64,
}

#[derive(Default)]
pub(crate) struct Session {
    id: i32,
    /// That of the next request.
    epoch: i32,
    has_topic_ids: bool,
    partitions: BTreeMap<Key, Cached>,
    memory_size: usize,
    next_rank: u64,
    /// The partitions that each request reads.
    active: BTreeSet<Key>,
    /// By their number in the alarm.
    parked: Vec<Key>,
    alarm: Rc<Alarm>,
    swept_at: Option<Instant>,
    /// The present request waits, and so may park partitions.
    may_park: bool,
}

fn memory_size(topic: &TopicRef) -> usize {
    PARTITION_SIZE + topic.fields().0.len()
}

fn name_of(topic: &FetchableTopicResponse, has_topic_ids: bool) -> TopicRef {
    match has_topic_ids {
        true => TopicRef::Id(topic.topic_id),
        false => TopicRef::Name(topic.topic.to_string()),
    }
}

impl Session {
    pub(crate) fn open(id: i32, request: &Fetch) -> Self {
        let mut session = Self { id, has_topic_ids: request.has_topic_ids, ..Self::default() };
        session.apply(request);
        session
    }

    pub(crate) fn id(&self) -> i32 {
        self.id
    }

    pub(crate) fn memory_size(&self) -> usize {
        self.memory_size
    }

    /// `None` unless a partition is parked.
    pub(crate) fn alarm(&self) -> Option<&Alarm> {
        (!self.parked.is_empty()).then_some(&self.alarm)
    }

    /// Takes a request that has no session. Returns what the consumer has been told of each partition, or `None` unless
    /// the request names exactly those of this session.
    pub(crate) fn compare(&mut self, request: &Fetch) -> Option<Vec<Told>> {
        let (mut told, first_rank) = (Vec::with_capacity(self.partitions.len()), self.next_rank);
        for (topic, positions) in &request.topics {
            let mut key = (0, Rc::new(topic.clone()));
            for &(index, position) in positions {
                key.0 = index;
                let cached = self.partitions.get_mut(&key);
                let cached = cached.filter(|it| it.rank <= first_rank)?;
                self.next_rank += 1;
                cached.rank = self.next_rank;
                if std::mem::replace(&mut cached.position, position) != position {
                    self.active.insert(key.clone());
                }
                told.push(cached.told);
            }
        }
        (told.len() == self.partitions.len()).then_some(told)
    }

    /// Takes the changes of an incremental request. After an error, the consumer opens another session.
    pub(crate) fn update(&mut self, request: &Fetch) -> Result<(), Code> {
        if request.session_epoch != self.epoch {
            return Err(Code::InvalidFetchSessionEpoch);
        } else if request.has_topic_ids != self.has_topic_ids {
            return Err(Code::FetchSessionTopicIdError);
        }
        self.apply(request);
        Ok(())
    }

    fn apply(&mut self, request: &Fetch) {
        self.epoch = self.epoch.checked_add(1).unwrap_or(1);
        for (topic, positions) in &request.topics {
            let topic = Rc::new(topic.clone());
            for &(index, position) in positions {
                let key = (index, Rc::clone(&topic));
                let cached = self.partitions.entry(key.clone()).or_insert_with(|| {
                    self.memory_size += memory_size(&topic);
                    self.next_rank += 1;
                    Cached { position, told: None, rank: self.next_rank }
                });
                cached.position = position;
                self.active.insert(key);
            }
        }
        for (topic, indexes) in &request.forgotten {
            let topic = Rc::new(topic.clone());
            for key in indexes.iter().map(|index| (*index, Rc::clone(&topic))) {
                self.active.remove(&key);
                if self.partitions.remove(&key).is_some() {
                    self.memory_size -= memory_size(&topic);
                }
            }
        }
    }

    /// Makes the next read a sweep, which no alarm interrupts.
    pub(crate) fn wake_all(&mut self) {
        self.swept_at = None;
    }

    /// The partitions to read now. Parking needs a request that waits.
    pub(crate) fn due(&mut self, request: &Fetch, now: Instant) -> ByPartition<Position, TopicRef> {
        let allows_parking = request.size_min > 0 && !request.wait.is_zero();
        let is_sweep = !allows_parking || self.swept_at.is_none_or(|at| now >= at + SWEEP_INTERVAL);
        self.may_park = allows_parking;
        if is_sweep {
            self.active = self.partitions.keys().cloned().collect();
            (self.parked, self.alarm, self.swept_at) = (Vec::new(), Rc::default(), Some(now));
        }
        for key in self.alarm.take().into_iter().map(|at| &self.parked[at]) {
            if self.partitions.contains_key(key) {
                self.active.insert(key.clone());
            }
        }
        let mut due = Vec::from_iter(self.active.iter().map(|it| (it, &self.partitions[it])));
        due.sort_unstable_by_key(|(_, cached)| cached.rank);
        let topics = due.chunk_by(|a, b| a.0.1 == b.0.1).map(|run| {
            let positions = run.iter().map(|(key, cached)| (key.0, cached.position));
            (TopicRef::clone(&run[0].0.1), positions.collect())
        });
        topics.collect()
    }

    /// Removes the partitions without news from the response to [`due`](Self::due). `park` is given a partition's
    /// source, position, alarm and number. It returns false if no poll would see the partition's next record.
    pub(crate) fn filter(
        &mut self,
        fetched: &mut Fetched,
        mut park: impl FnMut(Source, u64, &Rc<Alarm>, usize) -> bool,
    ) {
        let mut all_records = take(&mut fetched.records).into_iter();
        let mut sources = take(&mut fetched.sources).into_iter();
        fetched.response.session_id = self.id;
        fetched.response.responses.retain_mut(|topic| {
            let name = Rc::new(name_of(topic, self.has_topic_ids));
            topic.partitions.retain(|data| {
                let (records, source) = (all_records.next().unwrap_or_default(), sources.next());
                let key = (data.partition_index, Rc::clone(&name));
                let cached = self.partitions.get_mut(&key).expect("it was due");
                let told = std::mem::replace(&mut cached.told, offsets_of(data));
                let has_news = !records.is_empty() || told.is_none() || told != cached.told;
                if !records.is_empty() {
                    self.next_rank += 1;
                    cached.rank = self.next_rank;
                }
                let next = cached.position.offset.cast_unsigned();
                if has_news {
                    fetched.records.push(records);
                } else if let Some(source) = source.filter(|_| self.may_park)
                    && park(source, next, &self.alarm, self.parked.len())
                {
                    self.parked.extend(self.active.take(&key));
                }
                has_news
            });
            !topic.partitions.is_empty()
        });
    }
}

/// Adds the partitions without news to a [filtered](Session::filter) response, in the order of the request. `told` is
/// the result of [`Session::compare`].
pub(crate) fn complete(fetched: &mut Fetched, request: &Fetch, told: Vec<Told>) {
    let (mut news, mut all_records) = (BTreeMap::new(), take(&mut fetched.records).into_iter());
    for topic in take(&mut fetched.response.responses) {
        let name = name_of(&topic, request.has_topic_ids);
        let news: &mut BTreeMap<_, _> = news.entry(name).or_default();
        let partitions = topic.partitions.into_iter().zip(&mut all_records);
        news.extend(partitions.map(|it| (it.0.partition_index, it)));
    }
    fetched.quiet.reserve(told.len());
    let mut told = told.into_iter();
    for (topic_at, (topic, positions)) in request.topics.iter().enumerate() {
        let (mut news, (name, id)) = (news.get_mut(topic), topic.fields());
        let mut response = FetchableTopicResponse::default();
        (response.topic, response.topic_id) = (text(name), id);
        for (&(index, _), told) in positions.iter().zip(&mut told) {
            match news.as_mut().and_then(|it| it.remove(&index)) {
                Some((it, records)) => {
                    response.partitions.push(it);
                    fetched.records.push(records);
                }
                None => fetched.quiet.push(Quiet {
                    place: (topic_at, response.partitions.len()),
                    index,
                    offsets: told,
                }),
            }
        }
        fetched.response.responses.push(response);
    }
}

/// `None` if the consumer is told to do something. Every response repeats that.
fn offsets_of(it: &PartitionData) -> Told {
    let is_plain =
        it.error_code == 0 && it.preferred_read_replica.0 < 0 && it.diverging_epoch.end_offset < 0;
    is_plain.then_some([it.log_start_offset, it.last_stable_offset, it.high_watermark])
}

#[cfg(test)]
mod tests;
