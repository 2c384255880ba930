//! The changes that are not in the log yet.
//!
//! It lists which parts of which groups have changed, and not their values. Repeated changes
//! therefore take no more memory, and each record has the latest value. The records of transactions
//! are queued whole, because they must not overtake the changes before them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::offsets::Partition;
use super::record::{self, CHUNK_COUNT};
use super::table::Group;

/// A batch of records ends once it has this many bytes.
pub(super) const BATCH_SIZE: usize = 1 << 20;
/// The memory of a group's entry and of each partition in it, without their names.
const ENTRY_OVERHEAD: usize = 640;
const PARTITION_OVERHEAD: usize = 96;

#[derive(Debug, Default)]
pub(super) struct Backlog {
    waiting: BTreeMap<String, Changes>,
    /// Oldest first.
    order: VecDeque<Entry>,
    /// The entry that the last batch has cut short. It takes no further changes, so it will end.
    started: Option<(String, Changes)>,
    /// The entries that have been taken completely.
    taken_count: u64,
    size: usize,
}

#[derive(Debug)]
enum Entry {
    /// A key of `waiting`.
    Group(String),
    Record(Vec<u8>),
    Probe,
    /// Ends a batch that has records.
    Cut,
}

/// They are written in the order of the fields.
#[derive(Debug, Default)]
struct Changes {
    /// The offsets that the deletion removes.
    dropped: BTreeSet<Partition>,
    is_deleted: bool,
    partitions: BTreeSet<Partition>,
    has_members: bool,
    /// Only some members of a group with the `consumer` protocol, which itself knows which.
    has_consumers: bool,
}

fn entry_size(name: &str) -> usize {
    ENTRY_OVERHEAD + 2 * name.len()
}

fn partition_size(partition: &Partition) -> usize {
    PARTITION_OVERHEAD + partition.topic.len()
}

impl Backlog {
    /// Its memory.
    pub(super) fn size(&self) -> usize {
        self.size
    }

    pub(super) fn is_empty(&self) -> bool {
        self.taken_count == self.added_count()
    }

    /// All changes so far are in batches once [`Self::taken_count`] has reached this.
    pub(super) fn added_count(&self) -> u64 {
        self.taken_count + (self.order.len() + usize::from(self.started.is_some())) as u64
    }

    pub(super) fn taken_count(&self) -> u64 {
        self.taken_count
    }

    fn entry(&mut self, name: &str) -> &mut Changes {
        self.waiting.entry(name.into()).or_insert_with(|| {
            self.order.push_back(Entry::Group(name.into()));
            self.size += entry_size(name);
            Changes::default()
        })
    }

    pub(super) fn add_record(&mut self, record: Vec<u8>) {
        self.size += record.len();
        self.order.push_back(Entry::Record(record));
    }

    /// Makes sure that a batch is taken after this call, if only an empty one. Its success proves that no
    /// other coordinator had taken over.
    pub(super) fn add_probe(&mut self) {
        if self.is_empty() {
            self.order.push_back(Entry::Probe);
        }
    }

    /// The next change starts a batch, so that as much of it as possible is stored atomically.
    pub(super) fn add_cut(&mut self) {
        self.order.push_back(Entry::Cut);
    }

    /// The group had offsets for these partitions.
    pub(super) fn add_deletion<'a>(
        &mut self,
        name: &str,
        partitions: impl IntoIterator<Item = &'a Partition>,
    ) {
        self.add_offsets(name, partitions);
        let changes = self.entry(name);
        (changes.is_deleted, changes.has_members) = (true, false);
        let changed = std::mem::take(&mut changes.partitions).into_iter();
        let repeated = changed.filter_map(|it| changes.dropped.replace(it));
        let freed: usize = repeated.map(|it| partition_size(&it)).sum();
        self.size -= freed;
    }

    pub(super) fn add_members(&mut self, name: &str) {
        self.entry(name).has_members = true;
    }

    pub(super) fn add_consumers(&mut self, name: &str) {
        self.entry(name).has_consumers = true;
    }

    pub(super) fn add_offsets<'a>(
        &mut self,
        name: &str,
        partitions: impl IntoIterator<Item = &'a Partition>,
    ) {
        for partition in partitions {
            if self.entry(name).partitions.insert(partition.clone()) {
                self.size += partition_size(partition);
            }
        }
    }

    /// The records for the oldest changes.
    pub(super) fn take_batch(&mut self, groups: &BTreeMap<String, Group>) -> Vec<Vec<u8>> {
        let (mut batch, mut size) = (Vec::new(), 0);
        while size < BATCH_SIZE {
            let (name, mut changes) = match self.started.take() {
                Some(started) => started,
                None => match self.order.pop_front() {
                    Some(Entry::Group(name)) => self.waiting.remove_entry(&name).expect("it waits"),
                    Some(Entry::Record(record)) => {
                        (size, self.size) = (size + record.len(), self.size - record.len());
                        self.taken_count += 1;
                        batch.push(record);
                        continue;
                    }
                    Some(entry @ (Entry::Probe | Entry::Cut)) => {
                        self.taken_count += 1;
                        match entry {
                            Entry::Cut if size > 0 => break,
                            _ => continue,
                        }
                    }
                    None => break,
                },
            };
            let records = self.take_records(&name, &mut changes, groups.get(&name));
            size += records.iter().map(Vec::len).sum::<usize>();
            batch.extend(records);
            let has_members = changes.has_members || changes.has_consumers;
            if changes.is_deleted || has_members || !changes.partitions.is_empty() {
                self.started = Some((name, changes));
            } else {
                self.taken_count += 1;
                self.size -= entry_size(&name);
            }
        }
        batch
    }

    /// Removes the next part of `changes`. If the group is missing, its deletion is in a later entry.
    fn take_records(
        &mut self,
        name: &str,
        changes: &mut Changes,
        group: Option<&Group>,
    ) -> Vec<Vec<u8>> {
        if !changes.dropped.is_empty() {
            return vec![record::dropped(name, self.take_chunk(&mut changes.dropped))];
        }
        if std::mem::take(&mut changes.is_deleted) {
            return vec![record::deletion(name)];
        }
        let chunk = self.take_chunk(&mut changes.partitions);
        let records = if chunk.is_empty() {
            changes.has_consumers = false;
            match std::mem::take(&mut changes.has_members) {
                true => group.map(|it| record::members(name, it)),
                false => group.map(|it| record::consumers(name, it)),
            }
        } else {
            group.map(|it| vec![record::offsets(name, chunk, &it.offsets)])
        };
        records.unwrap_or_default()
    }

    fn take_chunk(&mut self, partitions: &mut BTreeSet<Partition>) -> Vec<Partition> {
        let chunk = Vec::from_iter(std::iter::from_fn(|| partitions.pop_first()).take(CHUNK_COUNT));
        self.size -= chunk.iter().map(partition_size).sum::<usize>();
        chunk
    }
}
