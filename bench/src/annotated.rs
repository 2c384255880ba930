//! Hiccups, delivery times and causes. The JSON output has them beside a report, as lists with one entry for each run.

use std::fmt::{self, Display};

use serde::Serialize;

use crate::causes::Causes;
use crate::delivery::{Delivery, Received};
use crate::hiccups::Hiccups;
use crate::histogram::{Estimates, Summary, estimated};
use crate::objective::{Objective, ObjectiveReport, Search};
use crate::repeats::Repeats;
use crate::report::Report;
use crate::sweep::Sweep;
use crate::tally::Tally;
use crate::text::{write_heading, write_row};

/// A document, with lists that have one entry per run or are empty.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Annotated<T> {
    /// The report.
    #[serde(flatten)]
    pub document: T,
    /// The host's scheduling stalls, measured by `hiccups::Meter`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub hiccups: Vec<Hiccups>,
    /// The time from an append's scheduled time until a reader had its record.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub append_to_reader: Vec<Summary>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) delivery: Vec<Delivery>,
    /// Where the time went; `None` if the nodes timed too few appends.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub causes: Vec<Option<Causes>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) estimates: Vec<Estimates>,
}

impl<T> From<T> for Annotated<T> {
    fn from(document: T) -> Self {
        Self::new(document)
    }
}

impl<T> Annotated<T> {
    /// A document without annotations.
    pub fn new(document: T) -> Self {
        Self {
            document,
            hiccups: Vec::new(),
            append_to_reader: Vec::new(),
            delivery: Vec::new(),
            causes: Vec::new(),
            estimates: Vec::new(),
        }
    }

    /// Converts the document, and keeps its annotations.
    pub fn map<U>(self, convert: impl FnOnce(T) -> U) -> Annotated<U> {
        Annotated {
            document: convert(self.document),
            hiccups: self.hiccups,
            append_to_reader: self.append_to_reader,
            delivery: self.delivery,
            causes: self.causes,
            estimates: self.estimates,
        }
    }

    fn rows(&self) -> impl Iterator<Item = (&str, usize, &Summary)> {
        let hiccups = self.hiccups.iter().map(|it| &it.summary).zip(1..);
        let readers = self.append_to_reader.iter().zip(1..);
        let readers = readers.map(|(row, run)| ("reader", run, row));
        let delivery = self.delivery.iter().zip(1..);
        let delivery = delivery.map(|(it, run)| ("delivery", run, &it.summary));
        delivery.chain(readers).chain(hiccups.map(|(row, run)| ("hiccup", run, row)))
    }
}

impl Annotated<Report> {
    /// Adds what the readers, the subscribers and the hiccup meter have measured, and the estimates of all rows.
    pub fn add_latencies(
        &mut self,
        tally: &Tally,
        readers: Option<&Received>,
        subscribers: Option<&Received>,
        hiccups: Option<Hiccups>,
    ) {
        if let Some(readers) = readers {
            self.document.readers = Some(readers.reading.clone());
            self.document.cautions.extend(readers.shortfall("readers"));
        }
        if let Some(subscribers) = subscribers {
            subscribers.validate(&mut self.document);
            self.delivery.push(subscribers.into());
        }
        let reader = readers.map(|it| &it.latencies).filter(|it| it.count() > 0);
        let rows = [
            ("response", Some(tally.response.estimates())),
            ("service", Some(tally.service.estimates())),
            ("slip", Some(tally.slip.estimates())),
            ("delivery", subscribers.map(|it| it.latencies.estimates())),
            ("reader", reader.map(|it| it.estimates())),
            ("hiccup", hiccups.as_ref().and_then(|it| it.estimates)),
        ];
        let rows = rows.map(|(name, row)| Some((name.into(), row?)));
        self.estimates.push(rows.into_iter().flatten().collect());
        self.append_to_reader.extend(reader.map(|it| it.summary()));
        self.hiccups.extend(hiccups);
    }
}

impl Annotated<Vec<Report>> {
    /// Adds a run.
    pub fn push(&mut self, run: Annotated<Report>) {
        self.document.push(run.document);
        self.hiccups.extend(run.hiccups);
        self.append_to_reader.extend(run.append_to_reader);
        self.delivery.extend(run.delivery);
        self.causes.extend(run.causes);
        self.estimates.extend(run.estimates);
    }

    /// Splits the list into its runs.
    pub fn into_runs(self) -> impl Iterator<Item = Annotated<Report>> {
        let mut hiccups = self.hiccups.into_iter();
        let mut readers = self.append_to_reader.into_iter();
        let mut delivery = self.delivery.into_iter();
        let mut causes = self.causes.into_iter();
        let mut estimates = self.estimates.into_iter();
        self.document.into_iter().map(move |document| Annotated {
            document,
            hiccups: hiccups.next().into_iter().collect(),
            append_to_reader: readers.next().into_iter().collect(),
            delivery: delivery.next().into_iter().collect(),
            causes: causes.next().into_iter().collect(),
            estimates: estimates.next().into_iter().collect(),
        })
    }
}

impl Objective {
    /// Like `missed_by`, and also judges the delivery to subscribers.
    #[must_use]
    pub fn missed_by_annotated(&self, run: &Annotated<Report>) -> Option<String> {
        self.missed_with(&run.document, run.delivery.first())
    }

    /// The report of a search that has used `missed_by_annotated`.
    #[must_use]
    pub fn report(
        self,
        search: Search,
        runs: Annotated<Vec<Report>>,
    ) -> Annotated<ObjectiveReport> {
        let all = runs.document.iter().enumerate();
        let missed_by = all.map(|(at, run)| self.missed_with(run, runs.delivery.get(at))).collect();
        runs.map(|runs| ObjectiveReport { missed_by, ..ObjectiveReport::new(self, search, runs) })
    }
}

impl Display for Annotated<Report> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rows = self.rows().map(|(name, _, row)| (name, *row));
        self.document.write_with(
            f,
            rows,
            self.estimates.first(),
            self.delivery.first(),
            self.causes.iter().flatten().next(),
        )
    }
}

/// A report of several runs.
trait Series: Display {}
impl Series for Repeats {}
impl Series for Sweep {}
impl Series for ObjectiveReport {}

impl<T: Series> Display for Annotated<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.rows().next().is_some() {
            write_heading(f)?;
            for (name, run, row) in self.rows() {
                let row = estimated(self.estimates.get(run - 1), name, *row);
                write_row(f, &format!("{name} {run}"), &row)?;
            }
        }
        for (delivery, run) in self.delivery.iter().zip(1..) {
            writeln!(f, "run {run}: {delivery}")?;
        }
        for (causes, run) in self.causes.iter().zip(1..) {
            if let Some(causes) = causes {
                let (all, slowest) = (causes.all.longest(), causes.slowest.longest());
                writeln!(f, "run {run}, longest: {all}; in the slowest 1 %: {slowest}")?;
            }
        }
        self.document.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::tests::{OPEN, measured, report};

    #[test]
    fn text_marks_a_percentile_with_few_samples() {
        let mut run = Annotated::new(report(OPEN, &measured(0)));
        run.add_latencies(&measured(0).tally, None, None, None);
        let text = run.to_string();
        assert!(!text.contains("n/a"), "{text}");
        let line = text.lines().find(|line| line.starts_with("response")).unwrap();
        let words: Vec<_> = line.split_whitespace().collect();
        assert_eq!(words, ["response", "500.2", "500.2", "500.2", "~500.2", "~500.2", "500.2"]);
    }
}
