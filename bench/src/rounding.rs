//! Formats numbers to three significant digits, which is more than a benchmark can reproduce.

/// `1234567.8` becomes `1,230,000`, and `0.5678` becomes `0.57`.
pub(crate) fn figure(value: f64) -> String {
    let rounded: f64 = format!("{value:.2e}").parse().unwrap_or(value);
    match rounded.abs() {
        ..10.0 => format!("{rounded:.2}"),
        ..100.0 => format!("{rounded:.1}"),
        _ => {
            let mut text = format!("{rounded:.0}");
            let first = usize::from(rounded < 0.0) + 1;
            for at in (first..text.len().saturating_sub(2)).rev().step_by(3) {
                text.insert(at, ',');
            }
            text
        }
    }
}

/// Formats a latency in us, ms or s, according to its magnitude.
pub(crate) fn latency(us: f64) -> String {
    match us {
        ..999.5 => format!("{} us", figure(us)),
        ..999_500.0 => format!("{} ms", figure(us / 1e3)),
        _ => format!("{} s", figure(us / 1e6)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_digits_are_kept() {
        for (value, text) in [
            (0.5678, "0.57"),
            (9.996, "10.0"),
            (340.4, "340"),
            (999.6, "1,000"),
            (-123_456.0, "-123,000"),
            (1_234_567.8, "1,230,000"),
        ] {
            assert_eq!(figure(value), text);
        }
        assert_eq!(latency(500.2), "500 us");
        assert_eq!(latency(999.7), "1.00 ms");
        assert_eq!(latency(2_345_678.0), "2.35 s");
    }
}
