//! Parses and formats durations, sizes and counts, such as `250ms`, `64KiB` and `10k`. Formatted
//! values parse back to the precision shown.

use std::fmt::Debug;
use std::ops::RangeBounds;
use std::time::Duration;

use bytesize::ByteSize;

/// Units that durations are shown in, longest first, in nanoseconds.
const TIME_UNITS: [(&str, u64); 4] =
    [("s", 1_000_000_000), ("ms", 1_000_000), ("us", 1_000), ("ns", 1)];

/// Units that sizes are shown in, largest first, in bytes.
const SIZE_UNITS: [(&str, u64); 5] =
    [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10), ("B", 1)];

/// Reads a duration such as `250ms`, `1.5s`, `1m30s` or `7 days`. Units are humantime's, in any
/// case. A minute that looks like a month is refused.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let duration = read_duration(text)?;
    check_minutes(text)?;
    Ok(duration)
}

pub(super) fn read_duration(text: &str) -> Result<Duration, String> {
    let nanos = terms(text).map(|(number, unit)| {
        let unit = humantime::parse_duration(&format!("1{}", unit.to_ascii_lowercase())).ok()?;
        multiply(number, unit.as_nanos().try_into().ok()?)
    });
    nanos
        .reduce(|sum, term| sum?.checked_add(term?))
        .flatten()
        .map(Duration::from_nanos)
        .ok_or_else(|| {
            "expected a number and a unit: 250ms, 10s, 1m30s, 7d (up to 584 years)".into()
        })
}

/// Refuses a term that counts minutes but looks like months: `1M`, or the `m` in `1y6m` and `1m15d`.
pub(super) fn check_minutes(text: &str) -> Result<(), String> {
    let terms: Vec<_> = terms(text).collect();
    let at = (0..terms.len()).find(|&at| {
        let follows_years = at > 0 && terms[at - 1].1.starts_with(['y', 'Y']);
        let next = terms.get(at + 1).map_or("", |(_, unit)| unit);
        let is_month_position = follows_years || next.starts_with(['w', 'W', 'd', 'D']);
        terms[at].1 == "M" || terms[at].1 == "m" && is_month_position
    });
    at.map_or(Ok(()), |at| Err(minute_or_month(terms[at])))
}

fn minute_or_month((number, unit): (&str, &str)) -> String {
    format!("'{number}{unit}' is ambiguous: write {number}min or {number}month")
}

/// Reads the age at which data is deleted. Months are plausible here, so `6m` is refused too.
pub fn parse_age(text: &str) -> Result<Duration, String> {
    let age = parse_duration(text)?;
    match terms(text).collect::<Vec<_>>()[..] {
        [term @ (_, "m")] => Err(minute_or_month(term)),
        _ => Ok(age),
    }
}

/// Reads a count or an offset, such as `500`, `10k`, `1.5M`, `2G` or `1_000_000`.
pub fn parse_count<T: TryFrom<u64>>(text: &str) -> Result<T, String> {
    let invalid = || "expected a whole number, such as 500, 10k or 1.5M".to_owned();
    let text = text.trim();
    let text = text.strip_prefix('+').unwrap_or(text).replace('_', "");
    let [(number, unit)] = terms(&text).collect::<Vec<_>>()[..] else {
        return Err(invalid());
    };
    let zeros = match unit {
        "" => 0,
        "k" | "K" => 3,
        "M" => 6,
        "G" => 9,
        _ => return Err(invalid()),
    };
    // A longer fraction is not whole, and `1.000` may mean a thousand.
    let decimals = number.split_once('.').map_or(0, |(_, part)| part.len());
    if decimals > zeros as usize {
        return Err(invalid());
    }
    let count = multiply(number, 10u64.pow(zeros)).ok_or_else(invalid)?;
    T::try_from(count).map_err(|_| format!("{count} is too large"))
}

/// A parser for counts within `range`.
pub fn count_in<T: TryFrom<u64>>(
    range: impl RangeBounds<u64> + Debug + Clone,
) -> impl Fn(&str) -> Result<T, String> + Clone {
    move |text| match parse_count(text)? {
        count if range.contains(&count) => parse_count(text),
        count => Err(format!("{count} is not in {range:?}")),
    }
}

/// Reads a size such as `256B`, `64KiB` or `10GB`. Units are bytesize's, in any case: `G` and `GB`
/// are powers of 1000, `Gi` and `GiB` powers of 1024.
pub fn parse_size(text: &str) -> Result<u64, String> {
    let size = parse_bytes(text)?;
    let number = text.trim();
    if size > 0 && !number.ends_with(char::is_alphabetic) {
        return Err(format!("'{number}' has no unit: write {number}B, {number}MB or {number}GB"));
    }
    Ok(size)
}

/// As [`parse_size`], where a bare number can only mean bytes, as for the size of a generated record.
pub fn parse_bytes(text: &str) -> Result<u64, String> {
    let size = match terms(text).collect::<Vec<_>>()[..] {
        [(number, unit)] => {
            let unit = format!("1{unit}").parse::<ByteSize>().ok();
            unit.and_then(|unit| multiply(number, unit.as_u64()))
        }
        _ => None,
    };
    size.ok_or_else(|| "expected a number and a unit: 256B, 4KiB, 10GB".into())
}

/// Reads bytes per second: a size with an optional period, such as `50MB/s`, `50M` or `1TiB/h`, or bits
/// such as `400Mbit/s` and `400Mbps`.
pub fn parse_rate(text: &str) -> Result<u64, String> {
    let text = text.trim().replace(" per ", "/");
    let (amount, period) = text.split_once('/').unwrap_or((&text, "s"));
    let amount = amount.trim_end();
    if let Some(number) = amount.strip_suffix('b').filter(|it| it.ends_with(['K', 'M', 'G', 'T'])) {
        return Err(format!(
            "'{amount}' is ambiguous: write {number}B for bytes or {number}bit for bits"
        ));
    }
    let lower = amount.replace("Bps", "B").to_ascii_lowercase();
    let bits = ["bits", "bit", "bps"].iter().find_map(|unit| lower.strip_suffix(unit));
    let rate = || {
        let size = match bits {
            Some(bits) => parse_bytes(bits).ok()? / 8,
            None => parse_size(&lower).ok()?,
        };
        let period = period.trim();
        let period = parse_duration(period).or_else(|_| parse_duration(&format!("1{period}")));
        let rate = (u128::from(size) * 1_000_000_000).checked_div(period.ok()?.as_nanos())?;
        rate.try_into().ok()
    };
    rate().ok_or_else(|| "expected a rate: 50MB/s, 1.5GiB/min, 400Mbit/s".into())
}

/// Shows a duration with three significant digits or more: `41us`, `1.30ms`, `12.0s`.
pub fn show_duration(duration: Duration) -> String {
    // Measured durations are short, so seconds are the largest unit.
    show(duration.as_nanos().try_into().unwrap_or(u64::MAX), &TIME_UNITS)
}

/// Shows a size with three significant digits or more: `512B`, `64KiB`, `1.50MiB`.
pub fn show_size(size: u64) -> String {
    show(size, &SIZE_UNITS)
}

/// Splits text into pairs of number and unit. Numbers are read here, because humantime takes `1 5s`
/// for 15 s and refuses `0.333h`, and bytesize saturates on overflow.
fn terms(text: &str) -> impl Iterator<Item = (&str, &str)> {
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let mut rest = text.trim();
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let (number, after) = rest.split_at(rest.find(|c| !is_numeric(c)).unwrap_or(rest.len()));
        let (unit, after) = after.split_at(after.find(is_numeric).unwrap_or(after.len()));
        rest = after;
        Some((number, unit.trim()))
    })
}

/// A decimal number times `scale`, rounded down. `None` if it is malformed or overflows.
pub(super) fn multiply(number: &str, scale: u64) -> Option<u64> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, "0"));
    let whole: u64 = whole.parse().ok()?;
    // Rejects fractions with more digits than a u64 holds.
    let fraction_scale = 10u64.checked_pow(fraction.len().try_into().ok()?)?;
    let fraction: u64 = fraction.parse().ok()?;
    let fraction = u128::from(fraction) * u128::from(scale) / u128::from(fraction_scale);
    whole.checked_mul(scale)?.checked_add(fraction.try_into().ok()?)
}

fn show(amount: u64, units: &[(&str, u64)]) -> String {
    let (name, scale) =
        units.iter().find(|(_, scale)| amount >= *scale).or(units.last()).expect("units exist");
    if amount.is_multiple_of(*scale) {
        return format!("{}{name}", amount / scale);
    }
    let value = amount as f64 / *scale as f64;
    // The thresholds allow for rounding: 99.96 is "100", not "100.0".
    let digits = match value {
        v if v < 9.995 => 2,
        v if v < 99.95 => 1,
        _ => 0,
    };
    format!("{value:.digits$}{name}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_with_their_unit() {
        let good = [
            ("10s", Duration::from_secs(10)),
            ("250ms", Duration::from_millis(250)),
            ("1.5s", Duration::from_millis(1500)),
            ("2m", Duration::from_secs(120)),
            ("7us", Duration::from_micros(7)),
            ("7d", Duration::from_secs(604_800)),
            ("1W", Duration::from_secs(604_800)),
            ("1m30s", Duration::from_secs(90)),
            (" 1 hour 30 MIN ", Duration::from_secs(5_400)),
            ("0.333h", Duration::from_millis(1_198_800)),
            ("10 s", Duration::from_secs(10)),
        ];
        for (text, duration) in good {
            assert_eq!(parse_duration(text), Ok(duration), "{text}");
        }
        for text in [
            "",
            "s",
            "10",
            "-1s",
            "1..5s",
            ".s",
            "10 parsecs",
            "99999999999h",
            "1.s",
            "0",
            "1 5s",
            "1,5s",
            "1m30",
            "500y500y",
            "∞s",
        ] {
            assert!(parse_duration(text).is_err(), "{text:?} was accepted");
        }
    }

    #[test]
    fn an_age_that_may_be_in_months_is_refused() {
        for text in ["1M", "1 M", "1y6M", "1.5M2d", "6m", " 6 m", "1y6m"] {
            assert!(parse_age(text).expect_err(text).contains("ambiguous"));
        }
        for (text, seconds) in [("1m1s", 61), ("1h1m", 3_660), ("1Min", 60), ("1Month", 2_630_016)]
        {
            assert_eq!(parse_age(text), Ok(Duration::from_secs(seconds)));
        }
    }

    #[test]
    fn minutes_that_look_like_months_are_refused() {
        for text in ["1M", "1h 30M", "1y6m", "1m15d", "2m 1week"] {
            assert!(parse_duration(text).expect_err(text).contains("month"));
        }
        for text in ["1m", "1m30s", "1d30m", "1Min", "5MS", "1y6month"] {
            parse_duration(text).expect(text);
        }
    }

    #[test]
    fn counts_are_exact_or_refused() {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..5_000 {
            let count = random.u64(..) >> random.u32(..64);
            let (unit, zeros) = [("k", 3), ("K", 3), (" M", 6), ("G", 9)][random.usize(..4)];
            let scale = 10u64.pow(zeros as u32);
            let number = format!("{}.{:0zeros$}", count / scale, count % scale);
            for text in [format!("+{count}"), format!("{number}{unit}")] {
                assert_eq!(parse_count(&text), Ok(count), "{text}");
                assert_eq!(parse_count::<u16>(&text).ok(), count.try_into().ok());
            }
            assert!(parse_count::<u64>(&format!("{number}1{unit}")).is_err());
        }
        assert_eq!(count_in(1..=1_000)(" 1_000"), Ok(1_000u16));
        assert!(count_in::<u16>(1..=1_000)("1.1k").is_err());
        for text in "|k|1.|1.000|1,000|1 000|-1|1e3|5m|1KiB|1k1|99999999999G".split('|') {
            assert!(parse_count::<u64>(text).is_err(), "{text:?} was accepted");
        }
    }

    #[test]
    fn random_input_agrees_with_the_libraries() {
        let mut random = fastrand::Rng::with_seed(1);
        let pieces = ["1", "25", "0", " ", ".", "m", "s", "d", "gb", "ki", "µ", "-"];
        for _ in 0..10_000 {
            let duration = Duration::from_nanos(random.u64(..) >> random.u32(..64));
            let text = humantime::format_duration(duration).to_string();
            assert_eq!(read_duration(&text), Ok(duration), "{text}");
            let text: String =
                (0..random.usize(..5)).filter_map(|_| random.choice(pieces)).collect();
            if let Ok(duration) = parse_duration(&text) {
                assert_eq!(humantime::parse_duration(&text), Ok(duration), "{text:?}");
            }
            if let Ok(size) = parse_size(&text)
                && !text.contains('.')
            {
                assert_eq!(text.trim().parse(), Ok(ByteSize(size)), "{text:?}");
            }
        }
    }

    #[test]
    fn sizes_need_a_unit() {
        for text in ["10", " 1.5 ", "1073741824"] {
            assert!(parse_size(text).expect_err(text).contains("no unit"));
        }
        assert_eq!(parse_bytes("256"), Ok(256));
        for (text, size) in [
            ("256B", 256),
            ("64KiB", 65_536),
            ("1.5mib", 1_572_864),
            ("0", 0),
            ("10GB", 10_000_000_000),
            ("10G", 10_000_000_000),
            (" 10 gi ", 10 << 30),
        ] {
            assert_eq!(parse_size(text), Ok(size), "{text}");
        }
        for text in
            ["", "KiB", "1,5GB", "1 5GB", "-1", "1e3", "18446744073709551616", "99999999TiB"]
        {
            assert!(parse_size(text).is_err(), "{text:?} was accepted");
        }
    }

    #[test]
    fn rates_are_read_as_bytes_or_bits() {
        let same = "50MB/s,50mb/s,50M,50000000B,400000000bps, 50 MB / sec ,50MBps,50 MB per second,3GB/min,0.5GB/10s,\
                    400Mbit/s,400 Mbits/s,400mbit,400Mbps,0.4gbps";
        for text in same.split(',') {
            assert_eq!(parse_rate(text), Ok(50_000_000), "{text}");
        }
        assert_eq!(parse_rate("1.5MiB/s"), Ok(3 << 19));
        assert!(parse_rate("400Mb/s").expect_err("bits?").contains("400Mbit"));
        for text in
            ["", "50", "/s", "fast", "-5MB/s", "5MB/", "5MB/0s", "5MB/s/s", "1,5MB/s", "1000TB/ns"]
        {
            assert!(parse_rate(text).is_err(), "{text:?} was accepted");
        }
        let mut random = fastrand::Rng::with_seed(1);
        let pieces = ["1", "25", " ", ".", "M", "b", "Bps", "bit", "ki", "µ", "/", "s"];
        for _ in 0..10_000 {
            let text: String =
                (0..random.usize(..6)).filter_map(|_| random.choice(pieces)).collect();
            if let (Ok(rate), Ok(size)) = (parse_rate(&text), parse_size(&text)) {
                assert_eq!(rate, size, "{text:?}");
            }
        }
    }

    #[test]
    fn formatted_values_parse_back() {
        for (nanos, shown) in [
            (0, "0ns"),
            (41_000, "41us"),
            (41_234, "41.2us"),
            (1_304_000, "1.30ms"),
            (99_951_000, "100ms"),
            (150_000_000, "150ms"),
            (12_000_000_000, "12s"),
            (4_000_000_000_000, "4000s"),
        ] {
            assert_eq!(show_duration(Duration::from_nanos(nanos)), shown);
            let back = parse_duration(shown).expect("own notation").as_nanos() as u64;
            assert!(back.abs_diff(nanos) <= nanos / 100, "{shown} came back as {back}ns");
        }
        for (size, shown) in [(0, "0B"), (512, "512B"), (65_536, "64KiB"), (1_572_864, "1.50MiB")] {
            assert_eq!(show_size(size), shown);
            assert_eq!(parse_size(shown), Ok(size));
        }
    }
}
