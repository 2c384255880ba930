//! Points in time, as milliseconds since 1970.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::output;
use super::units::{check_minutes, multiply, parse_age, read_duration};

/// The first millisecond of the year 10000, which RFC 3339 cannot write.
const END: i64 = 253_402_300_800_000;

/// Clocks that differ by more than this disagree.
pub const SKEW_MAX_MS: u64 = 60_000;

pub fn now() -> i64 {
    millis(SystemTime::now())
}

fn millis(time: SystemTime) -> i64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as i64)
}

/// Parses an RFC 3339 time, a date, an age such as `15m`, `@SECONDS` or milliseconds. Text with
/// two likely meanings is refused, and the error spells them out.
pub fn parse_time(text: &str) -> Result<i64, String> {
    read(text, now())
}

/// A time before which records are deleted.
#[derive(Clone, Copy, Debug)]
pub struct Cutoff {
    time: i64,
    /// This host's time, if the text was an age.
    now: Option<i64>,
}

impl Cutoff {
    pub fn parse(text: &str) -> Result<Self, String> {
        let now = now();
        let time = read(text, now)?;
        let age = without_ago(text);
        if read_duration(age).is_ok() {
            parse_age(age)?;
        }
        let is_age = time != read(text, now + 1)?;
        let now = is_age.then_some(now);
        Ok(Self { time, now })
    }

    /// If this host's clock is ahead of the cluster's, which is in seconds, an age counts from the cluster's.
    pub fn time(self, cluster: Option<u64>) -> i64 {
        let lead = self.now.zip(cluster).map(|(host, it)| host - it.cast_signed() * 1000);
        let Some(lead) = lead.filter(|it| *it > SKEW_MAX_MS as i64) else {
            return self.time;
        };
        output::message(format!(
            "warning: a clock is wrong, so the age counts from the earliest clock, and ends at {}",
            show(self.time - lead)
        ));
        self.time - lead
    }
}

fn read(text: &str, now: i64) -> Result<i64, String> {
    let text = text.trim();
    if let Ok(number) = text.parse() {
        return read_number(number);
    }
    if let Some(epoch) = text.strip_prefix('@') {
        return read_epoch(epoch);
    }
    if text.eq_ignore_ascii_case("now") {
        return Ok(now);
    }
    read_date(text).or_else(|| read_age(text, now)).unwrap_or_else(|| {
        Err("expected a time such as 2025-01-31T12:00:00Z, an age such as 15m, @SECONDS since 1970, or milliseconds since 1970".into())
    })
}

/// Milliseconds have 13 digits from 2001 to 2286. Other numbers are probably something else.
fn read_number(number: i64) -> Result<i64, String> {
    let digits = number.to_string();
    let other = match (digits.len(), read_compact_date(&digits)) {
        _ if number <= 0 => return Ok(number),
        (13, _) => return Ok(number),
        (_, Some(date)) => format!("{} for the date", show(date)),
        (9 | 10, _) => format!("@{number} for seconds"),
        (16, _) => format!("@{number}us for microseconds"),
        (19, _) => format!("@{number}ns for nanoseconds"),
        _ => "a unit for an age, as in 15min".into(),
    };
    Err(format!(
        "'{number}' is ambiguous: write {other}, or @{number}ms for milliseconds since 1970"
    ))
}

/// Reads what `date +%Y%m%d` prints, with or without `%H%M` and `%S`.
fn read_compact_date(digits: &str) -> Option<i64> {
    if ![8, 12, 14].contains(&digits.len()) {
        return None;
    }
    let full = format!("{digits:0<14}");
    let [month, day, hour, minute, second] = [4, 6, 8, 10, 12].map(|at| full.get(at..at + 2));
    let year = full.get(..4)?;
    utc(&format!("{year}-{}-{}T{}:{}:{}", month?, day?, hour?, minute?, second?))
}

/// Reads seconds since 1970, or another unit if one is given.
fn read_epoch(text: &str) -> Result<i64, String> {
    let units = [("ms", 1_000_000), ("us", 1_000), ("ns", 1), ("s", 1_000_000_000)];
    let (number, nanos) = units
        .into_iter()
        .find_map(|(unit, nanos)| Some((text.strip_suffix(unit)?, nanos)))
        .unwrap_or((text, 1_000_000_000));
    let time = match nanos / 1_000_000 {
        0 => multiply(number, 1).map(|count| count / (1_000_000 / nanos)),
        millis => multiply(number, millis),
    };
    match time.and_then(|time| i64::try_from(time).ok()) {
        Some(time) if time < END || text.ends_with("ms") => Ok(time),
        Some(_) => Err(format!("that is after the year 9999; write @{number}ms for milliseconds")),
        None => Err("expected seconds since 1970, as in @1738324800, or add ms, us or ns".into()),
    }
}

/// Reads a date with an optional time of day, and a zone. `None` if the text is no date.
fn read_date(text: &str) -> Option<Result<i64, String>> {
    let upper = text.to_ascii_uppercase().replace(',', ".");
    let (date, rest) = upper.split_at_checked("2025-01-31".len())?;
    let rest = rest.strip_prefix(['T', ' ']).unwrap_or(rest);
    let is_clock = |c: char| c.is_ascii_digit() || ":.".contains(c);
    let (clock, zone) = rest.split_at(rest.find(|c| !is_clock(c)).unwrap_or(rest.len()));
    let padding = "00:00:00".get(clock.len()..).unwrap_or_default();
    if ![0, 3, 8].contains(&padding.len()) {
        return None;
    }
    let local = utc(&format!("{date}T{clock}{padding}"))?;
    let offset = match zone.trim() {
        "" => {
            let (exact, clock) = (show(local), format!("{clock}{padding}"));
            return Some(Err(format!(
                "'{text}' has no time zone: write {exact} for UTC, or an offset as in {date}T{clock}+01:00"
            )));
        }
        "Z" | "UTC" | "GMT" => 0,
        zone => read_offset(zone)?,
    };
    Some(Ok(local - offset))
}

/// Reads `+01:00`, `-0500` or `+01`.
fn read_offset(zone: &str) -> Option<i64> {
    let (hours, minutes) = zone.strip_prefix(['+', '-'])?.split_at_checked(2)?;
    let minutes = match minutes {
        "" => "00",
        _ => minutes.strip_prefix(':').unwrap_or(minutes),
    };
    let offset = utc(&format!("1970-01-01T{hours}:{minutes}:00"))?;
    Some(if zone.starts_with('-') { -offset } else { offset })
}

fn without_ago(text: &str) -> &str {
    text.trim().trim_end_matches(" ago")
}

/// `None` if the text is no age.
fn read_age(text: &str, now: i64) -> Option<Result<i64, String>> {
    let age = without_ago(text);
    let time = now.checked_sub(read_duration(age).ok()?.as_millis().try_into().ok()?)?;
    // An age of decades in seconds or less is a time since 1970 with a unit.
    if time < now / 2 && read_epoch(age).is_ok() {
        return Some(Err(format!(
            "'{text}' is ambiguous: write @{age} for a time since 1970, or the age in days"
        )));
    }
    Some(check_minutes(age).map(|()| time))
}

fn utc(text: &str) -> Option<i64> {
    humantime::parse_rfc3339_weak(text).ok().map(millis)
}

/// Shows a time that is not negative.
pub(crate) fn show(time: i64) -> String {
    let at = UNIX_EPOCH + Duration::from_millis(time.unsigned_abs());
    match time {
        END.. => "after the year 9999".into(),
        _ if time % 1_000 == 0 => humantime::format_rfc3339_seconds(at).to_string(),
        _ => humantime::format_rfc3339_millis(at).to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_738_324_800_000;

    #[test]
    fn a_host_whose_clock_is_ahead_counts_an_age_from_the_clusters_time() {
        let (host, day) = (now(), 86_400_000);
        let cutoff = |text, lead: i64| {
            let cluster = (host - lead).unsigned_abs() / 1000;
            Cutoff::parse(text).unwrap().time(Some(cluster))
        };
        let days_ago = |time: i64| (host - time + day / 2) / day;
        let ages = [0, 60 * day, -60 * day].map(|lead| days_ago(cutoff("7d", lead)));
        assert_eq!(ages, [7, 67, 7]);
        assert_eq!(cutoff("2025-01-31T12:00:00Z", 60 * day), NOW);
    }

    #[test]
    fn all_exact_forms_name_the_same_time() {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..500 {
            let time = random.i64(17_000_000..160_000_000) * 60_000;
            let (hours, minutes) = (random.i64(0..15), random.i64(0..60));
            let offset = (hours * 60 + minutes) * 60_000;
            let local = |offset| show(time + offset)[..19].to_owned();
            for text in [
                time.to_string(),
                format!("@{}", time / 1_000),
                format!("@{}.000s", time / 1_000),
                format!("@{time}ms"),
                format!("@{time}999us"),
                format!("@{time}000000ns"),
                show(time).to_lowercase(),
                format!("{}Z", &local(0)[..16]),
                format!("{} UTC", local(0).replace('T', " ")),
                format!("{},000000000+{hours:02}:{minutes:02}", local(offset)),
                format!("{} -{hours:02}{minutes:02}", local(-offset)),
                format!("{}.0+{hours:02}", local(hours * 3_600_000)),
            ] {
                assert_eq!(read(&text, NOW), Ok(time), "{text}");
                let at = random.usize(..text.len());
                let damaged = [&text[..at], "é", &text[at + 1..]].concat();
                assert!(read(&damaged, NOW).is_err(), "{damaged}");
            }
        }
        for (text, age) in [("now", 0), ("1m", 60_000), ("2 hours ago", 7_200_000)] {
            assert_eq!(read(text, NOW), Ok(NOW - age));
        }
    }

    #[test]
    fn ambiguous_forms_are_refused_with_an_exact_spelling() {
        for (text, spelling) in [
            ("1738324800", "@1738324800 "),
            ("1738324800000000", "@1738324800000000us"),
            ("20990101", "2099-01-01T00:00:00Z"),
            ("202501311200", "2025-01-31T12:00:00Z"),
            ("15", "@15ms"),
            ("1M", "1month"),
            ("1y6m ago", "6month"),
            ("1738324800s", "@1738324800s"),
            ("1970-01-02", "1970-01-02T00:00:00Z"),
            ("2025-01-31 12:00:00.000", "2025-01-31T12:00:00Z"),
        ] {
            assert!(read(text, NOW).expect_err(text).contains(spelling), "{text}");
        }
        assert_eq!(read("0", NOW), Ok(0));
    }

    #[test]
    fn a_cutoff_that_may_be_in_months_is_refused() {
        for text in ["6m", "6m ago"] {
            assert!(Cutoff::parse(text).expect_err(text).contains("6month"));
        }
        Cutoff::parse("6min ago").unwrap();
    }

    #[test]
    fn forms_with_no_single_meaning_are_refused() {
        let refused = "|@|@1738324800000|01/02/2025|2025-02-30|2025-01-31T1|12:00|1738324800.5|\
                       2025-01-31 12:00 CST|2025-01-31 01:00 PM|2025-01-31T12:00+25:00|2025-01-31T12:00+1";
        for text in refused.split('|') {
            assert!(read(text, NOW).is_err(), "{text:?} was accepted");
        }
    }
}
