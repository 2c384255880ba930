//! The one rule by which readers share a node: fair queueing by bytes.
//!
//! Each reader has a virtual time, which advances by the bytes that it asks for. The read that would finish first in
//! virtual time goes first. A reader therefore gains nothing from asking for many logs at once, or for large replies.
//! A reader that returns after a pause starts at the present virtual time, so it cannot save up turns.

use std::collections::BTreeMap;

/// A read at the end of a log costs this part of its bytes. It goes ahead of replays, but cannot starve them.
const AT_END_PART: u64 = 16;
/// A smaller read costs as much as one of this size.
const SIZE_MIN: usize = 4 << 10;

/// What a read asks for.
#[derive(Clone, Copy, Debug)]
pub struct Claim<R> {
    pub reader: R,
    /// The expected bytes of its reply.
    pub size: usize,
    /// Its reply will reach the end of its log.
    pub is_at_end: bool,
}

impl<R: Copy> Claim<R> {
    /// A reader's reads at the end do not wait behind its own replays.
    fn account(&self) -> (R, bool) {
        (self.reader, self.is_at_end)
    }

    fn cost(&self) -> u64 {
        self.size.max(SIZE_MIN) as u64 / if self.is_at_end { AT_END_PART } else { 1 }
    }
}

/// The reads that wait for their turn.
#[derive(Debug)]
pub struct Line<R, T> {
    /// By the virtual time at which they finish, and then by arrival.
    waiting: BTreeMap<(u64, u64), (Claim<R>, T)>,
    /// When the reads of each account finish. An absent account is at `now`.
    finishes: BTreeMap<(R, bool), u64>,
    now: u64,
    arrival_count: u64,
    /// Accounts that `now` has passed are dropped once there are this many accounts.
    prune_count: usize,
}

impl<R, T> Default for Line<R, T> {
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

impl<R: Copy + Ord, T> Line<R, T> {
    #[must_use]
    pub fn len(&self) -> usize {
        self.waiting.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub fn push(&mut self, claim: Claim<R>, read: T) {
        if self.finishes.len() >= self.prune_count {
            self.finishes.retain(|_, finish| *finish > self.now);
            self.prune_count = 2 * self.finishes.len() + 64;
        }
        let finish = self.finishes.entry(claim.account()).or_default();
        *finish = self.now.max(*finish) + claim.cost();
        self.arrival_count += 1;
        let key = (*finish, self.arrival_count);
        self.waiting.insert(key, (claim, read));
    }

    /// Takes the first read that can be served. The others keep their places.
    pub fn pop(&mut self, can_serve: impl Fn(&Claim<R>, &T) -> bool) -> Option<(Claim<R>, T)> {
        let mut all = self.waiting.extract_if(.., |_, (claim, read)| can_serve(claim, read));
        let ((finish, _), (claim, read)) = all.next()?;
        drop(all);
        self.now = self.now.max(finish - claim.cost());
        if self.waiting.is_empty() {
            // Nobody has been passed over, so nobody owes anything.
            self.finishes.clear();
        }
        Some((claim, read))
    }

    /// Charges a served read's real size in place of the expected one.
    pub fn correct(&mut self, claim: Claim<R>, size: usize) {
        if let Some(finish) = self.finishes.get_mut(&claim.account()) {
            *finish = (*finish + Claim { size, ..claim }.cost()).saturating_sub(claim.cost());
        }
    }

    /// Takes out reads without serving them. A reader that asks again gets its place back.
    pub fn remove(&mut self, selects: impl Fn(&T) -> bool) -> Vec<(Claim<R>, T)> {
        let removed = self.waiting.extract_if(.., |_, it| selects(&it.1));
        let removed = Vec::from_iter(removed.map(|it| it.1));
        for (claim, _) in &removed {
            if let Some(finish) = self.finishes.get_mut(&claim.account()) {
                *finish = finish.saturating_sub(claim.cost());
            }
        }
        removed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The reads that a reader keeps in line, the KiB that each claims and takes, and whether it is at the end.
    type Habit = (usize, usize, usize, bool);

    const REPLAY: Habit = (1, 1024, 1024, false);

    fn claim(reader: usize, (_, size, _, is_at_end): Habit) -> Claim<usize> {
        let size = size << 10;
        Claim { reader, size, is_at_end }
    }

    /// Each reader's percentage of the bytes, if all ask again at once.
    fn shares(habits: &[Habit]) -> Vec<usize> {
        let (mut line, mut sizes) = (Line::default(), vec![0; habits.len()]);
        for (reader, habit) in habits.iter().enumerate() {
            (0..habit.0).for_each(|_| line.push(claim(reader, *habit), ()));
        }
        for _ in 0..20_000 {
            let (claim, ()) = line.pop(|_, ()| true).unwrap();
            let size = habits[claim.reader].2 << 10;
            sizes[claim.reader] += size;
            line.correct(claim, size);
            line.push(claim, ());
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
            // Its records are larger, or smaller, than it has claimed.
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
        let mut line = Line::default();
        assert!(line.is_empty());
        // The reads of this reader keep the line from becoming empty, and advance the virtual time.
        (0..2).for_each(|_| line.push(claim(0, REPLAY), ()));
        for reader in 1..1_000 {
            line.push(claim(0, REPLAY), ());
            line.push(claim(reader, REPLAY), ());
            (0..2).for_each(|_| _ = line.pop(|_, ()| true));
            assert_eq!((line.len(), line.is_empty()), (2, false));
            assert!(line.finishes.len() <= 80, "{} accounts", line.finishes.len());
        }
    }

    /// 256 replays, of which the first 100 have had one more turn.
    fn busy_line() -> Line<usize, usize> {
        let mut line = Line::default();
        (0..256).for_each(|reader| line.push(claim(reader, REPLAY), reader));
        for _ in 0..256 + 100 {
            let (claim, reader) = line.pop(|_, _| true).unwrap();
            line.push(claim, reader);
        }
        line
    }

    /// The other reads that are served before this reader's last one.
    fn passed_by(mut line: Line<usize, usize>, reader: usize) -> usize {
        let order = Vec::from_iter(std::iter::from_fn(|| Some(line.pop(|_, _| true)?.1)));
        let last = order.iter().rposition(|it| *it == reader).unwrap();
        order[..last].iter().filter(|it| **it != reader).count()
    }

    #[test]
    fn a_new_read_waits_for_at_most_one_round_and_at_the_end_for_none() {
        for (habit, expected) in [(REPLAY, 156), ((1, 1024, 0, true), 0), ((200, 64, 0, true), 0)] {
            // The first of these readers also replays.
            for reader in [0, 999].into_iter().skip(usize::from(!habit.3)) {
                let mut line = busy_line();
                (0..habit.0).for_each(|_| line.push(claim(reader, habit), 999));
                assert_eq!(passed_by(line, 999), expected, "{habit:?}");
            }
        }
    }

    #[test]
    fn a_read_that_is_put_off_stays_in_its_round() {
        let mut line = busy_line();
        let (claim, reader) = line.remove(|it| *it == 200).remove(0);
        line.push(claim, reader);
        assert_eq!(passed_by(line, 200), 155);

        let mut line = busy_line();
        assert_eq!(line.pop(|_, it| *it != 100).unwrap().1, 101);
        assert_eq!(passed_by(line, 100), 0);
    }
}
