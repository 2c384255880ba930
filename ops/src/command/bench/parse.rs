//! Value parsers for the flags of `bench`.

use std::time::Duration;

use ringwood_bench::histogram::Share;
use ringwood_bench::objective::Objective;
use ringwood_bench::payload::{Choice, Payload};
use ringwood_bench::readers::ReadFrom;
use ringwood_bench::schedule::BURST_SIZE_MAX;
use ringwood_bench::sweep::{Ladder, Rung};
use ringwood_core::id::Nanos;
use ringwood_ops::cli::flags::lists;
use ringwood_ops::cli::units::{parse_bytes, parse_count, parse_duration};

/// The percentiles that an objective may name.
const PERCENTILES: [(&str, Share); 5] = [
    ("p50", Share::P50),
    ("p90", Share::P90),
    ("p99", Share::P99),
    ("p99.9", Share::P999),
    ("p99.99", Share::P9999),
];

/// `Arrivals` before the seed is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ArrivalPattern {
    Even,
    Poisson,
    Bursts(u64),
}

pub(crate) fn parse_arrivals(text: &str) -> Result<ArrivalPattern, String> {
    match (text, text.strip_prefix("bursts:").map(parse_count)) {
        ("even", _) => Ok(ArrivalPattern::Even),
        ("poisson", _) => Ok(ArrivalPattern::Poisson),
        (_, Some(Ok(size))) if (1..=BURST_SIZE_MAX).contains(&size) => {
            Ok(ArrivalPattern::Bursts(size))
        }
        _ => Err(format!("expected even, poisson, or bursts:N with N from 1 to {BURST_SIZE_MAX}")),
    }
}

pub(crate) fn parse_read_from(text: &str) -> Result<ReadFrom, String> {
    match text {
        "start" => Ok(ReadFrom::Start),
        "end" => Ok(ReadFrom::End),
        _ => Err("expected start or end".into()),
    }
}

/// Reads `rate=10k..1M:x1.5` or `rate=10k..100k:+10k`.
pub(crate) fn parse_ladder(text: &str) -> Result<Ladder, String> {
    let invalid =
        || "expected rate=FIRST..LAST:xFACTOR or :+STEP, such as rate=10k..1M:x1.5".to_string();
    let (range, step) =
        text.strip_prefix("rate=").and_then(|rest| rest.split_once(':')).ok_or_else(invalid)?;
    let (first, last) = range.split_once("..").ok_or_else(invalid)?;
    let rung = match (step.strip_prefix('x'), step.strip_prefix('+')) {
        (Some(factor), _) => thousandths(factor).map(Rung::Times),
        (_, Some(step)) => parse_count(step).ok().map(Rung::Plus),
        _ => None,
    };
    let (Ok(first), Ok(last), Some(rung)) = (parse_count(first), parse_count(last), rung) else {
        return Err(invalid());
    };
    Ladder::new(first, last, rung).map_err(|error| error.to_string())
}

/// Reads `p99=1ms`.
pub(crate) fn parse_objective(text: &str) -> Result<Objective, String> {
    let names = PERCENTILES.map(|(name, _)| name).join(", ");
    let invalid =
        || format!("expected PERCENTILE=DURATION, such as p99=1ms; percentiles are {names}");
    let (name, limit) = text.split_once('=').ok_or_else(invalid)?;
    let (_, share) = PERCENTILES.iter().find(|(known, _)| *known == name).ok_or_else(invalid)?;
    match parse_duration(limit)? {
        Duration::ZERO => Err("the latency limit must be greater than zero".into()),
        limit => Ok(Objective {
            share: *share,
            limit: Nanos(u64::try_from(limit.as_nanos()).map_err(|_| invalid())?),
        }),
    }
}

/// Reads `256`, `64..4KiB`, `64..4KiB:lognormal` or `64=9,4KiB=1`.
pub(crate) fn parse_payload(text: &str) -> Result<Payload, String> {
    let payload = if text.contains('=') {
        let text = lists::normalise(text);
        let choices: Result<Vec<Choice>, String> = text.split(',').map(parse_choice).collect();
        Payload::choices(choices?)
    } else if let Some((min, rest)) = text.split_once("..") {
        let (max, shape) = rest.split_once(':').unwrap_or((rest, "uniform"));
        let (min, max) = (parse_record_size(min)?, parse_record_size(max)?);
        match shape {
            "uniform" => Payload::uniform(min, max),
            "lognormal" => Payload::log_normal(min, max),
            _ => {
                return Err(format!(
                    "unknown distribution '{shape}'; expected uniform or lognormal"
                ));
            }
        }
    } else {
        Payload::fixed(parse_record_size(text)?)
    };
    payload.map_err(|error| error.to_string())
}

fn parse_choice(text: &str) -> Result<Choice, String> {
    let invalid = || format!("'{text}' is not SIZE=WEIGHT, such as 64=9");
    let (size, weight) = text.split_once('=').ok_or_else(invalid)?;
    Ok(Choice {
        size: parse_record_size(size)?,
        weight: parse_count(weight).map_err(|_| invalid())?,
    })
}

fn parse_record_size(text: &str) -> Result<usize, String> {
    // Saturates; `Payload` then rejects the size.
    parse_bytes(text).map(|size| usize::try_from(size).unwrap_or(usize::MAX))
}

/// Parses a number with up to three decimals into thousandths.
fn thousandths(text: &str) -> Option<u64> {
    let (whole, part) = text.split_once('.').unwrap_or((text, "0"));
    if part.is_empty() || part.len() > 3 || !part.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    let whole: u64 = whole.parse().ok()?;
    let part: u64 = format!("{part:0<3}").parse().ok()?;
    whole.checked_mul(1_000)?.checked_add(part)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sweep_needs_a_range_and_a_step() {
        let same = Ladder::new(10_000, 1_000_000, Rung::Times(1_500)).expect("a ladder");
        assert_eq!(parse_ladder("rate=10k..1M:x1.5"), Ok(same));
        let same = Ladder::new(1, 5, Rung::Plus(2)).expect("a ladder");
        assert_eq!(parse_ladder("rate=1..5:+2"), Ok(same));
        for text in [
            "",
            "10k..1M:x2",
            "rate=1..2",
            "rate=1:x2",
            "rate=1..2:2",
            "rate=2..1:x2",
            "rate=1..2:x1",
        ] {
            assert!(parse_ladder(text).is_err(), "{text:?} was accepted");
        }
    }

    #[test]
    fn objective_needs_a_percentile_and_a_limit() {
        let objective = parse_objective("p99.9=250us").expect("an objective");
        assert_eq!((objective.share, objective.limit), (Share::P999, Nanos(250_000)));
        for text in ["", "p99", "p98=1ms", "p99=1", "p99=0ms", "max=1ms"] {
            assert!(parse_objective(text).is_err(), "{text:?} was accepted");
        }
    }

    #[test]
    fn payload_is_a_size_or_a_distribution() {
        for (text, same) in [
            ("1KiB", Payload::fixed(1_024)),
            ("64..4KiB", Payload::uniform(64, 4_096)),
            ("64..4KiB:uniform", Payload::uniform(64, 4_096)),
            ("64..4KiB:lognormal", Payload::log_normal(64, 4_096)),
            ("64=9", Payload::choices(vec![Choice { size: 64, weight: 9 }])),
        ] {
            assert_eq!(parse_payload(text), same.map_err(|error| error.to_string()), "{text}");
        }
        for text in
            ["", "2MiB", "4..2", "0..9:lognormal", "1..2:pareto", "1..", "64=,1=1", "1=0", "1,2"]
        {
            assert!(parse_payload(text).is_err(), "{text:?} was accepted");
        }
    }

    #[test]
    fn arrival_patterns_parse_by_name() {
        assert_eq!(parse_arrivals("bursts:64"), Ok(ArrivalPattern::Bursts(64)));
        for text in ["", "bursts", "bursts:", "bursts:0", "Even", "poisson:1"] {
            assert!(parse_arrivals(text).is_err(), "{text:?} was accepted");
        }
    }
}
