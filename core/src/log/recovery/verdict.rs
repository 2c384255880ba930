//! The decision table for a position where recovery expects a flush.
//!
//! - *header*: a header with the right checksum, LSN and node tag is there;
//! - *chained*: its sequence, previous checksum and generation follow the previous flush;
//! - *items*: all items are valid (the votes' backup copy may supply items and header);
//! - *obsolete*: a later header shows that this file was released;
//! - *durable*: a later header or the durable-LSN marker shows that the position was durable, a
//!   later generation synced it, or it is unreadable, which a torn write does not cause;
//! - *followed*: a later header can continue the journal.
//!
//! Stale headers give no false evidence. When the journal was truncated at X, no header claimed
//! durability beyond X, or X would have been a gap. Headers added since describe the current
//! journal. The marker is equally safe, because durable data is never truncated.
//!
//! ```text
//!  header chained items obsolete durable  followed
//!    1      1      1      -        -        -      accept   valid and chained
//!    1      1      0      1        -        -      skip     a partly overwritten file
//!    1      1      0      0        1        -      salvage  corrupted after it was durable
//!    1      1      0      0        0        -      end      a torn write
//!    1      0      -      1        -        -      skip     a partly overwritten file
//!    1      0      -      0        1        1      gap      a completed write is missing
//!    1      0      -      0        1        0      unsure   the same, with no later flush
//!    1      0      -      0        0        -      end      stale flush of an older generation
//!    0      -      -      1        -        -      skip     a partly overwritten file
//!    0      -      -      0        1        1      gap      corrupted after it was durable
//!    0      -      -      0        1        0      unsure   the same, with no later flush
//!    0      -      -      0        0        -      end      never written, or torn in its first sector
//! ```
//!
//! *Skip* restarts at the first needed file. *Salvage* keeps the flush's valid items, and *gap*
//! resumes at the next header; both need repair from peers. *Unsure* ends the journal after a loss
//! of unknown size. *End* starts the next generation here; nothing later was acknowledged.

/// The table's inputs for one position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Observation {
    pub(crate) header: bool,
    pub(crate) chained: bool,
    pub(crate) items: bool,
    pub(crate) obsolete: bool,
    pub(crate) durable: bool,
    pub(crate) followed: bool,
}

/// The table's output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Accept,
    Skip,
    Salvage,
    Gap,
    Unsure,
    End,
}

struct Row {
    /// In column order; `None` matches either value.
    observed: [Option<bool>; 6],
    verdict: Verdict,
}

const YES: Option<bool> = Some(true);
const NO: Option<bool> = Some(false);
const ANY: Option<bool> = None;

const TABLE: [Row; 12] = [
    Row { observed: [YES, YES, YES, ANY, ANY, ANY], verdict: Verdict::Accept },
    Row { observed: [YES, YES, NO, YES, ANY, ANY], verdict: Verdict::Skip },
    Row { observed: [YES, YES, NO, NO, YES, ANY], verdict: Verdict::Salvage },
    Row { observed: [YES, YES, NO, NO, NO, ANY], verdict: Verdict::End },
    Row { observed: [YES, NO, ANY, YES, ANY, ANY], verdict: Verdict::Skip },
    Row { observed: [YES, NO, ANY, NO, YES, YES], verdict: Verdict::Gap },
    Row { observed: [YES, NO, ANY, NO, YES, NO], verdict: Verdict::Unsure },
    Row { observed: [YES, NO, ANY, NO, NO, ANY], verdict: Verdict::End },
    Row { observed: [NO, ANY, ANY, YES, ANY, ANY], verdict: Verdict::Skip },
    Row { observed: [NO, ANY, ANY, NO, YES, YES], verdict: Verdict::Gap },
    Row { observed: [NO, ANY, ANY, NO, YES, NO], verdict: Verdict::Unsure },
    Row { observed: [NO, ANY, ANY, NO, NO, ANY], verdict: Verdict::End },
];

impl Row {
    fn matches(&self, observed: &Observation) -> bool {
        let Observation { header, chained, items, obsolete, durable, followed } = *observed;
        let actual = [header, chained, items, obsolete, durable, followed];
        self.observed
            .iter()
            .zip(actual)
            .all(|(want, actual)| want.is_none_or(|want| want == actual))
    }
}

/// Looks up the verdict.
pub(crate) fn verdict(observed: &Observation) -> Verdict {
    let row = TABLE.iter().find(|row| row.matches(observed));
    row.expect("the table is exhaustive").verdict
}

#[cfg(test)]
mod tests {
    use super::*;

    fn observations() -> impl Iterator<Item = Observation> {
        (0..64_u32).map(|bits| Observation {
            header: bits & 1 != 0,
            chained: bits & 2 != 0,
            items: bits & 4 != 0,
            obsolete: bits & 8 != 0,
            durable: bits & 16 != 0,
            followed: bits & 32 != 0,
        })
    }

    #[test]
    fn exactly_one_row_matches_each_observation() {
        for observed in observations() {
            let count = TABLE.iter().filter(|row| row.matches(&observed)).count();
            assert_eq!(count, 1, "{observed:?}");
        }
    }

    #[test]
    fn the_documented_table_matches_the_code() {
        let mut drawn = include_str!("verdict.rs")
            .lines()
            .filter_map(|line| line.strip_prefix("//!    "))
            .filter(|line| line.starts_with(['0', '1']));
        for row in &TABLE {
            let line = drawn.next().expect("the documented table has a line for each row");
            let mut words = line.split_whitespace();
            for cell in row.observed {
                let word = cell.map_or("-", |yes| if yes { "1" } else { "0" });
                assert_eq!(words.next(), Some(word), "{line}");
            }
            let verdict = format!("{:?}", row.verdict).to_lowercase();
            assert_eq!(words.next(), Some(verdict.as_str()), "{line}");
        }
        assert_eq!(drawn.next(), None);
    }

    /// The same decision as plain conditionals.
    fn reference_verdict(observed: &Observation) -> Verdict {
        if observed.header && observed.chained && observed.items {
            return Verdict::Accept; // It is whole and the next link: nothing else matters.
        }
        // The flush is invalid. Is it needed?
        if observed.obsolete {
            return Verdict::Skip;
        }
        if !observed.durable {
            return Verdict::End;
        }
        // It is needed. How much of it survives?
        match (observed.header && observed.chained, observed.followed) {
            (true, _) => Verdict::Salvage,
            (false, true) => Verdict::Gap,
            (false, false) => Verdict::Unsure,
        }
    }

    #[test]
    fn the_table_matches_the_reference() {
        for observed in observations() {
            assert_eq!(verdict(&observed), reference_verdict(&observed), "{observed:?}");
        }
    }

    #[test]
    fn only_valid_flushes_are_accepted_and_durable_data_is_never_dropped() {
        for observed in observations() {
            let whole = observed.header && observed.chained && observed.items;
            assert_eq!(verdict(&observed) == Verdict::Accept, whole, "{observed:?}");
            if observed.durable && !observed.obsolete {
                assert_ne!(verdict(&observed), Verdict::End, "{observed:?}");
            }
        }
    }
}
