//! Reads the environment variables that scale the tests. Each test supplies its own default.

use std::ops::Range;

/// Parses the environment variable `name` as a number, if it is set.
pub(crate) fn number(name: &str) -> Option<u64> {
    let value = std::env::var(name).ok()?;
    let number = value.parse();
    Some(number.unwrap_or_else(|_| panic!("{name} is a number")))
}

/// `RINGWOOD_SEEDS` seeds, or `count`, from `RINGWOOD_SEED` on.
pub(crate) fn seeds(count: u64) -> Range<u64> {
    let first = number("RINGWOOD_SEED").unwrap_or(0);
    first..first + number("RINGWOOD_SEEDS").unwrap_or(count)
}
