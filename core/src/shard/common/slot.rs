//! Slots, the handles by which a shard refers to its groups, and collections keyed by them.

/// The handle of a group. It stays valid when other groups are added or removed, and its generation
/// keeps it from reaching a later group at the same index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Slot {
    index: u32,
    generation: u32,
}

#[cfg(test)]
impl Slot {
    pub(crate) const fn at(index: u32) -> Self {
        Self { index, generation: 0 }
    }
}

/// One value per slot. Indexing with a stale slot panics.
#[derive(Debug)]
pub(crate) struct SlotMap<T> {
    entries: Vec<Option<(Slot, T)>>,
    len: usize,
    /// All entries before this one are in use.
    first_free: usize,
    generation: u32,
}

impl<T> Default for SlotMap<T> {
    fn default() -> Self {
        Self { entries: Vec::new(), len: 0, first_free: 0, generation: 0 }
    }
}

impl<T> SlotMap<T> {
    /// Stores a value under a new slot.
    pub(crate) fn allocate(&mut self, value: T) -> Slot {
        let used = self.entries[self.first_free..].iter().take_while(|it| it.is_some());
        let index = self.first_free + used.count();
        self.first_free = index + 1;
        self.generation = self.generation.wrapping_add(1);
        let slot = Slot { index: index as u32, generation: self.generation };
        self.insert(slot, value);
        slot
    }

    /// Stores a value under a slot that another map has allocated.
    pub(crate) fn insert(&mut self, slot: Slot, value: T) {
        let index = slot.index as usize;
        if index >= self.entries.len() {
            self.entries.resize_with(index + 1, || None);
        }
        assert!(self.entries[index].is_none(), "the slot is in use");
        self.entries[index] = Some((slot, value));
        self.len += 1;
    }

    pub(crate) fn remove(&mut self, slot: Slot) -> Option<T> {
        let entry = self.entries.get_mut(slot.index as usize)?;
        let (_, value) = entry.take_if(|(key, _)| *key == slot)?;
        self.len -= 1;
        self.first_free = self.first_free.min(slot.index as usize);
        Some(value)
    }

    /// `None` if the slot was removed.
    #[inline]
    pub(crate) fn get(&self, slot: Slot) -> Option<&T> {
        match self.entries.get(slot.index as usize) {
            Some(Some((key, value))) if key.generation == slot.generation => Some(value),
            _ => None,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (Slot, &T)> + Clone {
        let entries = self.entries.iter().flatten();
        entries.map(|(slot, value)| (*slot, value))
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = (Slot, &mut T)> {
        let entries = self.entries.iter_mut().flatten();
        entries.map(|(slot, value)| (*slot, value))
    }

    /// The next slot in use after `previous`, or the first one.
    pub(crate) fn after(&self, previous: Option<Slot>) -> Option<Slot> {
        let from = previous.map_or(0, |slot| slot.index as usize + 1);
        Some(self.entries[from..].iter().flatten().next()?.0)
    }
}

impl<T> std::ops::Index<Slot> for SlotMap<T> {
    type Output = T;

    #[inline]
    fn index(&self, slot: Slot) -> &T {
        self.get(slot).expect("stale slot")
    }
}

impl<T> std::ops::IndexMut<Slot> for SlotMap<T> {
    #[inline]
    fn index_mut(&mut self, slot: Slot) -> &mut T {
        match self.entries.get_mut(slot.index as usize) {
            Some(Some((key, value))) if key.generation == slot.generation => value,
            _ => panic!("stale slot"),
        }
    }
}

/// A bit set of slots. A walk skips 4,096 absent slots in one step, so it costs little in a set of few.
#[derive(Debug, Default)]
pub(crate) struct SlotSet {
    bits: Vec<u64>,
    /// Has a bit for each word of `bits` that is not zero.
    used_words: Vec<u64>,
    generations: Vec<u32>,
    len: u64,
}

/// The position of the first set bit at or after `from`.
#[inline]
fn next_bit(words: &[u64], from: usize) -> Option<usize> {
    let mut at = from / 64;
    let mut mask = words.get(at)? & (u64::MAX << (from % 64));
    while mask == 0 {
        at += 1;
        mask = *words.get(at)?;
    }
    Some(at * 64 + mask.trailing_zeros() as usize)
}

/// A position in a [`SlotSet`]. The set may change between two steps.
#[derive(Debug, Default)]
pub(crate) struct Cursor(usize);

impl SlotSet {
    pub(crate) fn len(&self) -> u64 {
        self.len
    }

    #[inline]
    pub(crate) fn contains(&self, slot: Slot) -> bool {
        let word = self.bits.get(slot.index as usize / 64);
        word.is_some_and(|word| word >> (slot.index % 64) & 1 == 1)
    }

    #[inline]
    pub(crate) fn insert(&mut self, slot: Slot) {
        let index = slot.index as usize;
        if index >= self.generations.len() {
            self.grow(index);
        }
        let (at, bit) = (index / 64, 1 << (index % 64));
        if self.bits[at] & bit == 0 {
            self.bits[at] |= bit;
            self.used_words[at / 64] |= 1 << (at % 64);
            self.len += 1;
        }
        self.generations[index] = slot.generation;
    }

    #[cold]
    fn grow(&mut self, index: usize) {
        self.bits.resize(index / 64 + 1, 0);
        self.used_words.resize(index / 64 / 64 + 1, 0);
        self.generations.resize(index + 1, 0);
    }

    /// Returns whether the slot was in the set.
    #[inline]
    pub(crate) fn remove(&mut self, slot: Slot) -> bool {
        let (at, bit) = (slot.index as usize / 64, 1 << (slot.index % 64));
        let Some(word) = self.bits.get_mut(at).filter(|it| **it & bit != 0) else {
            return false;
        };
        *word &= !bit;
        if *word == 0 {
            self.used_words[at / 64] &= !(1 << (at % 64));
        }
        self.len -= 1;
        true
    }

    #[inline]
    pub(crate) fn next(&self, cursor: &mut Cursor) -> Option<Slot> {
        if self.len == 0 { None } else { self.search(cursor) }
    }

    fn search(&self, cursor: &mut Cursor) -> Option<Slot> {
        let mut at = cursor.0 / 64;
        let mut mask = self.bits.get(at)? & (u64::MAX << (cursor.0 % 64));
        if mask == 0 {
            at = next_bit(&self.used_words, at + 1)?;
            mask = self.bits[at];
        }
        let index = at * 64 + mask.trailing_zeros() as usize;
        cursor.0 = index + 1;
        Some(Slot { index: index as u32, generation: self.generations[index] })
    }
}

/// A priority queue of slots, keyed by a time or an LSN: a binary heap that knows each slot's position.
#[derive(Debug, Default)]
pub(crate) struct SlotQueue {
    heap: Vec<(u64, Slot)>,
    /// By slot index. A slot must leave the queue before its index is reused.
    positions: Vec<Option<u32>>,
}

impl SlotQueue {
    /// The key that removes a slot from the queue.
    pub(crate) const NEVER: u64 = u64::MAX;

    pub(crate) fn set(&mut self, slot: Slot, key: u64) {
        let index = slot.index as usize;
        if index >= self.positions.len() {
            self.positions.resize(index + 1, None);
        }
        if self.positions[index].is_some_and(|at| self.heap[at as usize] == (key, slot)) {
            return;
        }
        match (self.positions[index].take(), key) {
            (None, Self::NEVER) => {}
            (Some(at), Self::NEVER) => {
                let last = self.heap.pop().expect("the slot is in the heap");
                if last.1 != slot {
                    self.sift(at as usize, last);
                }
            }
            (Some(at), _) => self.sift(at as usize, (key, slot)),
            (None, _) => {
                self.heap.push((key, slot));
                self.sift(self.heap.len() - 1, (key, slot));
            }
        }
    }

    /// Stores an entry in place of the one at `at`, and restores the order.
    fn sift(&mut self, mut at: usize, entry: (u64, Slot)) {
        loop {
            let parent = at.checked_sub(1).map(|at| at / 2);
            let children = 2 * at + 1..self.heap.len().min(2 * at + 3);
            let child = || children.min_by_key(|child| self.heap[*child]);
            let next = parent
                .filter(|parent| entry < self.heap[*parent])
                .or_else(|| child().filter(|child| self.heap[*child] < entry));
            let moved = next.map_or(entry, |next| self.heap[next]);
            self.heap[at] = moved;
            self.positions[moved.1.index as usize] = Some(at as u32);
            let Some(next) = next else { return };
            at = next;
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.heap.len()
    }

    pub(crate) fn first(&self) -> Option<(u64, Slot)> {
        self.heap.first().copied()
    }

    /// The first slot, if its key is at most `key`.
    pub(crate) fn due(&self, key: u64) -> Option<Slot> {
        let first = self.first().filter(|(first, _)| *first <= key);
        first.map(|(_, slot)| slot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reused_index_is_not_reachable_through_the_old_slot() {
        let mut map = SlotMap::default();
        let [a, b, c] = ['a', 'b', 'c'].map(|value| map.allocate(value));
        assert_eq!(map.remove(b), Some('b'));
        assert_eq!((map.after(Some(a)), map[c]), (Some(c), 'c'));
        let d = map.allocate('d');
        assert_eq!((d.index, map.remove(b), map[d]), (b.index, None, 'd'));
        assert!(std::panic::catch_unwind(|| map[b]).is_err());
    }

    #[test]
    fn a_set_yields_its_slots_in_order() {
        let (mut set, mut cursor) = (SlotSet::default(), Cursor::default());
        assert_eq!(set.next(&mut cursor), None);
        for index in [700, 0, 63, 64, 5, 127, 300, 9_000] {
            set.insert(Slot::at(index));
        }
        set.remove(Slot::at(5));
        set.remove(Slot::at(300));
        set.remove(Slot::at(9999));
        let slots = std::iter::from_fn(|| set.next(&mut cursor));
        assert!(slots.eq([0, 63, 64, 127, 700, 9_000].map(Slot::at)));
    }

    #[test]
    fn the_queue_agrees_with_a_scan() {
        let (mut queue, mut keys) = (SlotQueue::default(), [SlotQueue::NEVER; 40]);
        let mut rng = crate::log::test_rng::Rng::new(1);
        for _ in 0..20_000 {
            let index = rng.below(40) as usize;
            keys[index] = [rng.below(50), SlotQueue::NEVER][rng.below(2) as usize];
            queue.set(Slot::at(index as u32), keys[index]);
            let first = keys.into_iter().zip((0..).map(Slot::at)).min();
            assert_eq!(queue.first(), first.filter(|it| it.0 < SlotQueue::NEVER));
        }
    }

    #[test]
    fn the_lowest_key_is_due_first() {
        let mut queue = SlotQueue::default();
        assert_eq!(queue.due(u64::MAX), None);
        for (index, key) in [(3, 50), (0, 70), (9, 50), (3, 60), (9, SlotQueue::NEVER)] {
            queue.set(Slot::at(index), key);
        }
        assert_eq!(queue.first(), Some((60, Slot::at(3))));
        assert_eq!((queue.due(59), queue.due(60)), (None, Some(Slot::at(3))));
        queue.set(Slot::at(3), SlotQueue::NEVER);
        assert_eq!(queue.due(100), Some(Slot::at(0)));
    }
}
