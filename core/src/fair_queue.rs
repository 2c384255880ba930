//! The one rule by which readers share a node: fair queueing by bytes.
//!
//! Each reader has a virtual time, which advances by the bytes that it asks for. The read that would finish first in
//! virtual time goes first. A reader therefore gains nothing from asking for many logs at once, or for large replies.
//! A reader that returns after a pause starts at the present virtual time, so it cannot save up credit.

use std::collections::BTreeMap;

/// A read at the end of a log costs this part of its bytes. It goes ahead of replays, but cannot starve them.
const AT_END_PART: u64 = 16;
/// A smaller read costs as much as one of this size.
const SIZE_MIN: usize = 4 << 10;

/// What a read asks for.
#[derive(Clone, Copy, Debug)]
pub struct Demand<R> {
    pub reader: R,
    /// The expected bytes of its reply.
    pub size: usize,
    /// Its reply will reach the end of its log.
    pub is_at_end: bool,
}

impl<R: Copy> Demand<R> {
    /// A reader's reads at the end do not wait behind its own replays.
    fn account(&self) -> (R, bool) {
        (self.reader, self.is_at_end)
    }

    fn cost(&self) -> u64 {
        self.size.max(SIZE_MIN) as u64 / if self.is_at_end { AT_END_PART } else { 1 }
    }
}

/// The reads that wait for their admission.
#[derive(Debug)]
pub struct FairQueue<R, T> {
    /// By the virtual time at which they finish, and then by arrival.
    waiting: BTreeMap<(u64, u64), (Demand<R>, T)>,
    /// When the reads of each account finish. An absent account is at `now`.
    finishes: BTreeMap<(R, bool), u64>,
    now: u64,
    arrival_count: u64,
    /// Accounts that `now` has passed are dropped once there are this many accounts.
    prune_count: usize,
}

impl<R, T> Default for FairQueue<R, T> {
    fn default() -> Self {
        Self {
            waiting: BTreeMap::new(),
            finishes: BTreeMap::new(),
            now: 0,
            arrival_count: 0,
            prune_count: 0,
        }
    }
}

impl<R: Copy + Ord, T> FairQueue<R, T> {
    #[must_use]
    pub fn len(&self) -> usize {
        self.waiting.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub fn push(&mut self, demand: Demand<R>, read: T) {
        if self.finishes.len() >= self.prune_count {
            self.finishes.retain(|_, finish| *finish > self.now);
            self.prune_count = 2 * self.finishes.len() + 64;
        }
        let finish = self.finishes.entry(demand.account()).or_default();
        *finish = self.now.max(*finish) + demand.cost();
        self.arrival_count += 1;
        let key = (*finish, self.arrival_count);
        self.waiting.insert(key, (demand, read));
    }

    /// Takes the first read that can be served. The others keep their places.
    pub fn pop(&mut self, can_serve: impl Fn(&Demand<R>, &T) -> bool) -> Option<(Demand<R>, T)> {
        let mut all = self.waiting.extract_if(.., |_, (demand, read)| can_serve(demand, read));
        let ((finish, _), (demand, read)) = all.next()?;
        drop(all);
        self.now = self.now.max(finish - demand.cost());
        if self.waiting.is_empty() {
            // Nobody has been passed over, so nobody owes anything.
            self.finishes.clear();
        }
        Some((demand, read))
    }

    /// Charges a served read's real size in place of the expected one.
    pub fn correct(&mut self, demand: Demand<R>, size: usize) {
        if let Some(finish) = self.finishes.get_mut(&demand.account()) {
            *finish = (*finish + Demand { size, ..demand }.cost()).saturating_sub(demand.cost());
        }
    }

    /// Takes out reads without serving them. A reader that asks again gets its place back.
    pub fn remove(&mut self, selects: impl Fn(&T) -> bool) -> Vec<(Demand<R>, T)> {
        let removed = self.waiting.extract_if(.., |_, it| selects(&it.1));
        let removed = Vec::from_iter(removed.map(|it| it.1));
        for (demand, _) in &removed {
            if let Some(finish) = self.finishes.get_mut(&demand.account()) {
                *finish = finish.saturating_sub(demand.cost());
            }
        }
        removed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The reads that a reader keeps in the queue, the KiB that each demands and takes, and whether it is at the end.
    type Habit = (usize, usize, usize, bool);

    const REPLAY: Habit = (1, 1024, 1024, false);

    fn demand(reader: usize, (_, size, _, is_at_end): Habit) -> Demand<usize> {
        let size = size << 10;
        Demand { reader, size, is_at_end }
    }

    /// Each reader's percentage of the bytes, if all ask again at once.
    fn shares(habits: &[Habit]) -> Vec<usize> {
        let (mut queue, mut sizes) = (FairQueue::default(), vec![0; habits.len()]);
        for (reader, habit) in habits.iter().enumerate() {
            (0..habit.0).for_each(|_| queue.push(demand(reader, *habit), ()));
        }
        for _ in 0..20_000 {
            let (demand, ()) = queue.pop(|_, ()| true).unwrap();
            let size = habits[demand.reader].2 << 10;
            sizes[demand.reader] += size;
            queue.correct(demand, size);
            queue.push(demand, ());
        }
        let total: usize = sizes.iter().sum();
        Vec::from_iter(sizes.iter().map(|it| (100 * it + total / 2) / total))
    }

    #[test]
    fn readers_get_equal_bytes_however_they_ask() {
        for (other, expected) in [
            (REPLAY, [33, 33, 33]),
            // It follows 200 logs.
            ((200, 1024, 1024, false), [33, 33, 33]),
            ((1, 64, 64, false), [33, 33, 33]),
            // Its records are larger, or smaller, than it has demanded.
            ((1, 4, 1024, false), [33, 33, 33]),
            ((1, 1024, 256, false), [33, 33, 33]),
            // However much arrives at the end, the replays advance.
            ((200, 1024, 1024, true), [6, 6, 89]),
        ] {
            assert_eq!(shares(&[REPLAY, REPLAY, other]), expected, "{other:?}");
        }
    }

    #[test]
    fn a_tiny_read_costs_as_much_as_one_of_the_least_size() {
        assert_eq!(shares(&[(1, 1, 1, false), (1, 4, 4, false)]), [20, 80]);
    }

    #[test]
    fn the_accounts_of_readers_that_have_left_are_dropped() {
        let mut queue = FairQueue::default();
        assert!(queue.is_empty());
        // The reads of this reader keep the queue from becoming empty, and advance the virtual time.
        (0..2).for_each(|_| queue.push(demand(0, REPLAY), ()));
        for reader in 1..1_000 {
            queue.push(demand(0, REPLAY), ());
            queue.push(demand(reader, REPLAY), ());
            (0..2).for_each(|_| _ = queue.pop(|_, ()| true));
            assert_eq!((queue.len(), queue.is_empty()), (2, false));
            assert!(queue.finishes.len() <= 80, "{} accounts", queue.finishes.len());
        }
    }

    /// 256 replays, of which the first 100 have had one more turn.
    fn busy_line() -> FairQueue<usize, usize> {
        let mut queue = FairQueue::default();
        (0..256).for_each(|reader| queue.push(demand(reader, REPLAY), reader));
        for _ in 0..256 + 100 {
            let (demand, reader) = queue.pop(|_, _| true).unwrap();
            queue.push(demand, reader);
        }
        queue
    }

    /// The other reads that are served before this reader's last one.
    fn passed_by(mut queue: FairQueue<usize, usize>, reader: usize) -> usize {
        let order = Vec::from_iter(std::iter::from_fn(|| Some(queue.pop(|_, _| true)?.1)));
        let last = order.iter().rposition(|it| *it == reader).unwrap();
        order[..last].iter().filter(|it| **it != reader).count()
    }

    #[test]
    fn a_new_read_waits_for_at_most_one_round_and_at_the_end_for_none() {
        for (habit, expected) in [(REPLAY, 156), ((1, 1024, 0, true), 0), ((200, 64, 0, true), 0)] {
            // The first of these readers also replays.
            for reader in [0, 999].into_iter().skip(usize::from(!habit.3)) {
                let mut queue = busy_line();
                (0..habit.0).for_each(|_| queue.push(demand(reader, habit), 999));
                assert_eq!(passed_by(queue, 999), expected, "{habit:?}");
            }
        }
    }

    #[test]
    fn a_read_that_is_put_off_stays_in_its_round() {
        let mut queue = busy_line();
        let (demand, reader) = queue.remove(|it| *it == 200).remove(0);
        queue.push(demand, reader);
        assert_eq!(passed_by(queue, 200), 155);

        let mut queue = busy_line();
        assert_eq!(queue.pop(|_, it| *it != 100).unwrap().1, 101);
        assert_eq!(passed_by(queue, 100), 0);
    }
}
