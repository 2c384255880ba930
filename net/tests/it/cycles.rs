//! The number of cycles that a test runs: from an environment variable, or a small default.

pub(crate) fn cycle_count(variable: &str, quick_count: usize) -> usize {
    match std::env::var(variable) {
        Ok(count) => count
            .parse()
            .unwrap_or_else(|_| panic!("{variable} is a number")),
        Err(_) => quick_count,
    }
}
