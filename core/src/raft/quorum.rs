//! Majority arithmetic for a single set of voters.

use crate::id::Index;
use crate::limits::VOTER_COUNT_MAX;

/// The state of an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// A majority granted its vote.
    Won,
    /// Too many voters refused for a majority to be possible.
    Lost,
    /// The result depends on voters that have not replied.
    Open,
}

/// The size of a majority of `voter_count` voters.
#[must_use]
pub fn size(voter_count: usize) -> usize {
    assert!(voter_count > 0, "a group has voters");
    assert!(voter_count <= VOTER_COUNT_MAX, "too many voters");
    voter_count / 2 + 1
}

/// The largest value that a majority has reached; one value per voter.
#[must_use]
pub fn reached<T: Copy + Ord>(values: &[T]) -> T {
    let quorum = size(values.len());
    let mut sorted = [values[0]; VOTER_COUNT_MAX];
    sorted[..values.len()].copy_from_slice(values);
    let sorted = &mut sorted[..values.len()];
    sorted.sort_unstable();
    sorted[values.len() - quorum]
}

/// The highest index that a majority has stored, given each voter's match index. The leader may
/// commit it only if that block is from its own term (thesis 3.6.2).
#[must_use]
pub fn committed(acks: &[Index]) -> Index {
    reached(acks)
}

/// The state of an election, given each voter's reply; `None` for a voter that has not replied.
#[must_use]
pub fn outcome(votes: &[Option<bool>]) -> Outcome {
    let quorum = size(votes.len());
    let granted = votes.iter().filter(|vote| **vote == Some(true)).count();
    let refused = votes.iter().filter(|vote| **vote == Some(false)).count();
    if granted >= quorum {
        return Outcome::Won;
    }
    // With an even number of voters, refusals from half of them are enough to lose.
    if votes.len() - refused < quorum { Outcome::Lost } else { Outcome::Open }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Calls `check` with every list of `count` digits below `base`.
    fn each(count: usize, base: usize, mut check: impl FnMut(&[usize])) {
        let mut digits = vec![0; count];
        loop {
            check(&digits);
            let Some(place) = digits.iter().position(|digit| *digit + 1 < base) else {
                return;
            };
            digits[..place].fill(0);
            digits[place] += 1;
        }
    }

    /// Computes the commit index by brute force, over every majority.
    fn committed_by_brute_force(acks: &[Index]) -> Index {
        let count = acks.len();
        let majorities = (0u32..1 << count).filter(|set| 2 * set.count_ones() as usize > count);
        let lowest = |set: u32| (0..count).filter(|i| set >> i & 1 == 1).map(|i| acks[i]).min();
        majorities.filter_map(lowest).max().unwrap()
    }

    #[test]
    fn the_commit_index_matches_brute_force() {
        for count in 1..=VOTER_COUNT_MAX {
            // Only the order of the indexes matters, so `count` distinct values cover all cases.
            each(count, count, |digits| {
                let acks: Vec<_> = digits.iter().map(|digit| Index(*digit as u64)).collect();
                assert_eq!(committed(&acks), committed_by_brute_force(&acks), "{acks:?}");
            });
        }
    }

    /// Computes the outcome by brute force, over every way the remaining voters could vote.
    fn outcome_by_brute_force(votes: &[Option<bool>]) -> Outcome {
        let open: Vec<_> = (0..votes.len()).filter(|i| votes[*i].is_none()).collect();
        let mut seen = [false; 2];
        for future in 0u32..1 << open.len() {
            let mut all = votes.to_vec();
            for (bit, voter) in open.iter().enumerate() {
                all[*voter] = Some(future >> bit & 1 == 1);
            }
            let granted = all.iter().filter(|vote| **vote == Some(true)).count();
            seen[usize::from(2 * granted > votes.len())] = true;
        }
        match seen {
            [false, true] => Outcome::Won,
            [true, false] => Outcome::Lost,
            _ => Outcome::Open,
        }
    }

    #[test]
    fn the_election_outcome_matches_brute_force() {
        for count in 1..=VOTER_COUNT_MAX {
            each(count, 3, |digits| {
                let votes: Vec<_> =
                    digits.iter().map(|digit| [None, Some(true), Some(false)][*digit]).collect();
                assert_eq!(outcome(&votes), outcome_by_brute_force(&votes), "{votes:?}");
            });
        }
    }

    #[test]
    fn two_majorities_always_share_a_voter() {
        for count in 1..=VOTER_COUNT_MAX {
            assert!(2 * size(count) > count);
            assert!(2 * (size(count) - 1) <= count);
        }
    }
}
