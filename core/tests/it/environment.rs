//! Reads the environment variables that scale the tests. Each test supplies its own default.

/// Parses the environment variable `name` as a number, if it is set.
pub(crate) fn number(name: &str) -> Option<u64> {
    let value = std::env::var(name).ok()?;
    let number = value.parse();
    Some(number.unwrap_or_else(|_| panic!("{name} is a number")))
}
