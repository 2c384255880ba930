//! A connection's partitions, without I/O.
//!
//! Every connection has one session. An incremental request (KIP-227) names only what has changed. A request without
//! a session names all its partitions, and so is a change too. Either way, a partition is then a number.
//!
//! A response looks only at the *active* partitions. Any other one is watched, is at its log's end, and has offsets
//! that its consumer knows.

use std::any::Any;
use std::collections::{BTreeMap, VecDeque};
use std::ops::{Index, IndexMut};
use std::rc::Rc;

use ringwood_core::bugs::{self, Bug};
use ringwood_core::id::NodeId;

use super::Target;
use crate::cluster::found::{Found, Offsets};
use crate::wire::Code;
use crate::wire::request::{Fetch, Position, TopicRef};

/// The id of a session that its consumer has not asked for. A response without a session has it too.
pub(super) const IMPLICIT: i32 = 0;
/// The epochs of the requests that name all their partitions.
pub(super) const OPENING_EPOCH: i32 = 0;
pub(super) const CLOSING_EPOCH: i32 = -1;
/// The memory of a partition, without its topic's name.
const PARTITION_SIZE: usize = 400;

/// What the cluster's metadata says about a partition.
#[derive(Clone, Debug)]
pub(super) enum Resolution {
    Log {
        target: Rc<Target>,
        /// A consumer beyond this epoch's end has read records that the log has lost.
        cut: Option<(i32, u64)>,
        /// It stays true until the topology changes or the partition's watch ends.
        is_lasting: bool,
    },
    /// The consumer knows an older epoch than that of this leader.
    Moved(NodeId, i32),
    Failed(Code),
}

/// One partition of a session.
#[derive(Debug)]
pub(super) struct Partition {
    pub(super) topic: Rc<TopicRef>,
    pub(super) index: i32,
    /// Where the consumer has last asked.
    pub(super) position: Position,
    /// The offset after the records of the latest response.
    pub(super) next: u64,
    pub(super) resolution: Option<Resolution>,
    /// False once the resolution may be outdated.
    pub(super) is_resolved: bool,
    /// Without a watch, they are current only during the response that has read them.
    pub(super) offsets: Option<Offsets>,
    /// The offsets in the latest response, unless that told the consumer to do something.
    pub(super) reported: Option<Offsets>,
    /// While it is set, every change of the offsets arrives as news.
    pub(super) watch: Option<Rc<dyn Any>>,
    /// The pages that continue at `next`, without a gap.
    pub(super) pages: VecDeque<Rc<Found>>,
    /// The first of the latest responses that have left out all its records. Such partitions go first.
    pub(super) starved_since: Option<u64>,
    /// The others go in this order.
    pub(super) rank: u64,
    /// The number of the latest request that has named it.
    named_in: u64,
    is_active: bool,
}

impl Partition {
    pub(super) fn target(&self) -> Option<&Rc<Target>> {
        match &self.resolution {
            Some(Resolution::Log { target, .. }) => Some(target),
            _ => None,
        }
    }

    /// The offset after its pages.
    pub(super) fn held_end(&self) -> u64 {
        self.pages.back().map_or(self.next, |page| page.end)
    }

    /// About the bytes in its pages from `next` on.
    pub(super) fn held_size(&self) -> usize {
        let size = |page: &Rc<Found>| {
            let unread_count = u128::from(page.end - page.from.max(self.next));
            (page.stored_size as u128 * unread_count).div_ceil(u128::from(page.end - page.from))
        };
        self.pages.iter().map(size).sum::<u128>() as usize
    }

    /// The end at which its consumer waits.
    pub(super) fn readable_end(&self) -> Option<u64> {
        Some(self.offsets?.readable_end(self.target()?.source.isolation))
    }

    /// The offsets that are known to lie between its pages and that end.
    pub(super) fn unread_count(&self) -> u64 {
        self.readable_end().map_or(0, |end| end.saturating_sub(self.held_end()))
    }

    /// Keeps a page if it continues the others.
    pub(super) fn hold(&mut self, page: Rc<Found>) {
        if (page.from..page.end).contains(&self.held_end()) {
            self.pages.push_back(page);
        }
    }

    /// Starts a response at the consumer's position. The pages are of use only if that continues the last response.
    pub(super) fn seek(&mut self) {
        let next = self.position.offset.cast_unsigned();
        if next != self.next && !bugs::is_on(Bug::FetchKeepsPagesAfterSeek) {
            self.pages.clear();
        }
        self.next = next;
    }

    /// The response has the records below this offset.
    pub(super) fn advance(&mut self, next: u64) {
        assert!(
            (self.next..=self.held_end()).contains(&next),
            "records come from its pages, in order"
        );
        self.next = next;
        self.pages.pop_front_if(|page| page.end == next);
    }

    /// Forgets all that it knows of its log.
    pub(super) fn reset(&mut self) {
        self.offsets = None;
        self.watch = None;
        self.pages.clear();
    }
}

#[derive(Debug, Default)]
pub(super) struct Session {
    id: i32,
    /// The epoch that the next incremental request must have.
    epoch: i32,
    has_topic_ids: bool,
    /// By number.
    partitions: Vec<Option<Partition>>,
    free_numbers: Vec<usize>,
    numbers: BTreeMap<Rc<TopicRef>, BTreeMap<i32, usize>>,
    /// The partitions of the latest request in its order, unless it was incremental.
    listed: Option<Vec<usize>>,
    active: Vec<usize>,
    request_count: u64,
    rank_count: u64,
    memory_size: usize,
}

impl Index<usize> for Session {
    type Output = Partition;

    fn index(&self, number: usize) -> &Partition {
        self.partitions[number].as_ref().expect("a partition leaves only between responses")
    }
}

impl IndexMut<usize> for Session {
    fn index_mut(&mut self, number: usize) -> &mut Partition {
        self.partitions[number].as_mut().expect("a partition leaves only between responses")
    }
}

fn memory_size(topic: &TopicRef) -> usize {
    PARTITION_SIZE + 2 * topic.fields().0.len()
}

impl Session {
    pub(super) fn id(&self) -> i32 {
        self.id
    }

    /// A partition that has left keeps its place for the next one.
    pub(super) fn memory_size(&self) -> usize {
        self.memory_size + self.free_numbers.len() * size_of::<Option<Partition>>()
    }

    pub(super) fn request_count(&self) -> u64 {
        self.request_count
    }

    /// The consumer is told that it has no session.
    pub(super) fn close(&mut self) {
        self.id = IMPLICIT;
    }

    /// The partitions that the response must list; `None` if it lists only those with news.
    pub(super) fn listed(&self) -> Option<&[usize]> {
        self.listed.as_deref()
    }

    /// Takes a request. One that opens a session gives it `new_id`. After an error, the consumer opens another session.
    pub(super) fn apply(&mut self, request: &Fetch, new_id: i32) -> Result<(), Code> {
        let is_full = matches!(request.session_epoch, OPENING_EPOCH | CLOSING_EPOCH);
        if is_full {
            self.id = if request.session_epoch == OPENING_EPOCH { new_id } else { IMPLICIT };
            self.epoch = 1;
            self.has_topic_ids = request.has_topic_ids;
        } else {
            self.check_increment(request)?;
            self.epoch = self.epoch.checked_add(1).unwrap_or(1);
        }
        self.request_count += 1;
        let mut named = self.listed.take().unwrap_or_default();
        named.clear();
        for (topic, positions) in &request.topics {
            self.name(topic, positions, &mut named);
        }
        if is_full {
            for &number in &named {
                self[number].rank = self.next_rank();
            }
            if named.len() < self.partitions.len() - self.free_numbers.len() {
                self.remove_unnamed();
            }
            self.listed = Some(named);
        } else {
            for (topic, indexes) in &request.forgotten {
                indexes.iter().for_each(|index| self.remove(topic, *index));
            }
        }
        let partitions = &self.partitions;
        self.active.retain(|number| partitions[*number].is_some());
        Ok(())
    }

    fn check_increment(&self, request: &Fetch) -> Result<(), Code> {
        if self.id == IMPLICIT || request.session_id != self.id {
            Err(Code::FetchSessionIdNotFound)
        } else if request.session_epoch != self.epoch {
            Err(Code::InvalidFetchSessionEpoch)
        } else if request.has_topic_ids != self.has_topic_ids {
            Err(Code::FetchSessionTopicIdError)
        } else {
            Ok(())
        }
    }

    /// Adds or moves a topic's partitions. As in Kafka, one that is named twice keeps its first place and its last
    /// position.
    fn name(&mut self, topic: &TopicRef, positions: &[(i32, Position)], named: &mut Vec<usize>) {
        let known = self.numbers.remove_entry(topic);
        let (topic, mut numbers) =
            known.unwrap_or_else(|| (Rc::new(topic.clone()), BTreeMap::new()));
        for &(index, position) in positions {
            let number = *numbers.entry(index).or_insert_with(|| self.add(&topic, index, position));
            let request_count = self.request_count;
            let partition = &mut self[number];
            if std::mem::replace(&mut partition.named_in, request_count) != request_count {
                named.push(number);
            }
            let before = std::mem::replace(&mut partition.position, position);
            let epochs = |position: Position| (position.leader_epoch, position.fetched_epoch);
            partition.is_resolved &= epochs(before) == epochs(position);
            if before != position && !bugs::is_on(Bug::FetchIgnoresPosition) {
                self.activate(number);
            }
        }
        if !numbers.is_empty() {
            self.numbers.insert(topic, numbers);
        }
    }

    fn add(&mut self, topic: &Rc<TopicRef>, index: i32, position: Position) -> usize {
        let partition = Partition {
            topic: Rc::clone(topic),
            index,
            position,
            next: 0,
            resolution: None,
            is_resolved: false,
            offsets: None,
            reported: None,
            watch: None,
            pages: VecDeque::new(),
            starved_since: None,
            rank: self.next_rank(),
            named_in: 0,
            is_active: false,
        };
        let number = self.free_numbers.pop().unwrap_or_else(|| {
            self.partitions.push(None);
            self.partitions.len() - 1
        });
        assert!(self.partitions[number].replace(partition).is_none(), "a number is used once");
        self.memory_size += memory_size(topic);
        self.activate(number);
        number
    }

    fn remove(&mut self, topic: &TopicRef, index: i32) {
        let Some(numbers) = self.numbers.get_mut(topic) else { return };
        let Some(number) = numbers.remove(&index) else { return };
        if numbers.is_empty() {
            self.numbers.remove(topic);
        }
        self.partitions[number] = None;
        self.free_numbers.push(number);
        self.memory_size -= memory_size(topic);
    }

    fn remove_unnamed(&mut self) {
        for number in 0..self.partitions.len() {
            if let Some(partition) = &self.partitions[number]
                && partition.named_in != self.request_count
            {
                let topic = Rc::clone(&partition.topic);
                self.remove(&topic, partition.index);
            }
        }
    }

    /// A rank behind all others.
    pub(super) fn next_rank(&mut self) -> u64 {
        self.rank_count += 1;
        self.rank_count
    }

    pub(super) fn activate(&mut self, number: usize) {
        if !std::mem::replace(&mut self[number].is_active, true) {
            self.active.push(number);
        }
    }

    /// Activates the partitions for which `visit` returns true.
    pub(super) fn activate_where(&mut self, mut visit: impl FnMut(&mut Partition) -> bool) {
        for number in 0..self.partitions.len() {
            if self.partitions[number].as_mut().is_some_and(&mut visit) {
                self.activate(number);
            }
        }
    }

    pub(super) fn active(&self) -> &[usize] {
        &self.active
    }

    /// Returns the active partitions in the order in which they get records. None is active afterwards.
    pub(super) fn take_active(&mut self) -> Vec<usize> {
        let mut active = std::mem::take(&mut self.active);
        active.iter().for_each(|number| self[*number].is_active = false);
        active.sort_unstable_by_key(|number| {
            let partition = &self[*number];
            (partition.starved_since.unwrap_or(u64::MAX), partition.rank)
        });
        active
    }
}
