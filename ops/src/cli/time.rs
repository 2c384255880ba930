//! Points in time, as milliseconds since 1970.

use std::time::{SystemTime, UNIX_EPOCH};

use super::units::parse_duration;

pub(crate) fn now() -> i64 {
    millis(SystemTime::now())
}

fn millis(time: SystemTime) -> i64 {
    time.duration_since(UNIX_EPOCH)
        .map_or(0, |since| since.as_millis() as i64)
}

/// Parses milliseconds, an RFC 3339 time, a date in UTC, or an age such as `15m`.
pub(crate) fn parse_time(text: &str) -> Result<i64, String> {
    let age = || now().checked_sub(parse_duration(text).ok()?.as_millis().try_into().ok()?);
    let time = text.parse().ok().or_else(|| parse_date(text)).or_else(age);
    time.ok_or_else(|| "expected a time such as 2025-01-31T12:00:00Z, an age such as 15m, or milliseconds since 1970".into())
}

fn parse_date(text: &str) -> Option<i64> {
    let utc = |text: &str| humantime::parse_rfc3339_weak(text).ok().map(millis);
    if text.len() == "2025-01-31".len() {
        return utc(&format!("{text}T00:00:00"));
    }
    let (local, zone) = text.split_at_checked(text.len().checked_sub("+01:00".len())?)?;
    let sign = match zone.as_bytes()[0] {
        b'+' => 1,
        b'-' => -1,
        _ => return utc(text),
    };
    Some(utc(local)? - sign * utc(&format!("1970-01-01T{}:00", &zone[1..]))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_forms_name_the_same_time() {
        for text in [
            "86400000",
            "1970-01-02",
            "1970-01-02T00:00:00Z",
            "1970-01-02 00:00:00.000",
            "1970-01-02T01:30:00+01:30",
            "1970-01-01T19:00:00-05:00",
        ] {
            assert_eq!(parse_time(text), Ok(86_400_000), "{text}");
            for at in 0..text.len() {
                assert!(parse_time(&[&text[..at], "é", &text[at + 1..]].concat()).is_err());
            }
        }
        assert!((60_000..120_000).contains(&-(parse_time("1m").expect("an age") - now())));
    }
}
