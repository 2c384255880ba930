//! `PollReport`: which parts of polled mode are active.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

const NOTHING: &str = "off";
const WITHOUT: &str = "; without ";

/// The parts of polled mode, by name. A node's status carries it as text.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct PollReport {
    /// The parts in use.
    pub active: Vec<String>,
    /// The other parts, each with the reason.
    pub inactive: BTreeMap<String, String>,
}

impl PollReport {
    pub(super) fn note(&mut self, part: &str, state: Result<(), String>) {
        match state {
            Ok(()) => self.active.push(part.into()),
            Err(why) => drop(self.inactive.insert(part.into(), why)),
        }
    }

    pub(crate) fn uses(&self, part: &str) -> bool {
        self.active.iter().any(|active| active == part)
    }

    /// Reads what `Display` writes, and skips what it cannot read.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        let mut report = Self::default();
        let mut clauses = text.split(WITHOUT);
        let active = clauses.next().filter(|list| *list != NOTHING);
        for part in active.into_iter().flat_map(|list| list.split(", ")) {
            report.note(part, Ok(()));
        }
        for (list, why) in clauses.filter_map(|clause| clause.split_once(": ")) {
            for part in list.split(", ") {
                report.note(part, Err(why.into()));
            }
        }
        report
    }
}

impl fmt::Display for PollReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.active.is_empty() {
            true => f.write_str(NOTHING)?,
            false => f.write_str(&self.active.join(", "))?,
        }
        let mut by_reason: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (part, why) in &self.inactive {
            by_reason.entry(why).or_default().push(part);
        }
        for (why, parts) in by_reason {
            write!(f, "{WITHOUT}{}: {why}", parts.join(", "))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::polled::PARTS;

    #[test]
    fn every_report_survives_its_text_and_any_prefix_can_be_read() {
        let states = [None, Some("it needs Linux 6.9"), Some("a: b, c; d")];
        for number in 0..states.len().pow(PARTS.len() as u32) {
            let mut report = PollReport::default();
            for (place, part) in (0..).zip(PARTS) {
                let why = states[number / states.len().pow(place) % states.len()];
                report.note(part, why.map_or(Ok(()), |why| Err(why.into())));
            }
            let text = report.to_string();
            assert_eq!(PollReport::parse(&text), report, "{text}");
            let cut = PollReport::parse(&text[..number % text.len()]);
            assert!(cut.inactive.len() <= report.inactive.len(), "{text}");
        }
    }
}
