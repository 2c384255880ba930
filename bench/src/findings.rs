//! `Findings`: the measurements for one report page, and the headline figures derived from them.
//!
//! It holds the documents that `ringwood bench -o json` prints, in the order of measurement. They
//! can be read back, so a page can combine runs from different days.

use std::fmt;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, from_value};

use crate::annotated::Annotated;
use crate::causes::{Causes, Split};
use crate::comparison::Comparison;
use crate::delivery::Delivery;
use crate::environment::Environment;
use crate::floor_report::FloorReport;
use crate::hiccups::Hiccups;
use crate::histogram::{Estimates, Share, Summary, estimated};
use crate::objective::ObjectiveReport;
use crate::repeats::{Repeats, Spread};
use crate::report::Report;
use crate::rounding;
use crate::sweep::Sweep;

const SCHEMA: &str = "ringwood.bench.findings/v1";

/// A list of measurements, oldest first.
#[derive(Clone, Debug, Serialize)]
pub struct Findings {
    schema: &'static str,
    documents: Vec<Annotated<Document>>,
}

impl Default for Findings {
    fn default() -> Self {
        Self { schema: SCHEMA, documents: Vec::new() }
    }
}

/// One measurement. Each variant has its own JSON schema.
#[derive(Clone, Debug, Serialize)]
#[serde(untagged)]
pub enum Document {
    /// The machine's latency floor.
    Floor(Box<FloorReport>),
    /// A single run.
    Run(Box<Report>),
    /// Runs at ascending rates.
    Sweep(Box<Sweep>),
    /// A comparison with other systems.
    Comparison(Box<Comparison>),
}

/// Why a text could not be read as a document.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The text is not valid JSON.
    #[error("invalid JSON: {0}")]
    Json(serde_json::Error),
    /// The `schema` field is missing.
    #[error("the JSON document has no schema field")]
    NoSchema,
    /// The schema is unknown, or cannot be shown on a page.
    #[error("unsupported schema {0}")]
    Schema(String),
    /// A field is missing or has the wrong type, for example after manual editing or from an older
    /// version.
    #[error("invalid document for schema {schema}: {error}")]
    Field {
        /// The schema that it claims.
        schema: String,
        /// What is wrong.
        error: serde_json::Error,
    },
}

impl Document {
    /// Parses the output of `ringwood bench -o json`. An SLO search becomes one sweep. Repeated
    /// runs and findings become one document per entry.
    ///
    /// # Errors
    /// `ReadError`.
    pub fn read(text: &str) -> Result<Vec<Annotated<Self>>, ReadError> {
        Self::from_json(serde_json::from_str(text).map_err(ReadError::Json)?)
    }

    fn from_json(value: Value) -> Result<Vec<Annotated<Self>>, ReadError> {
        let schema = value["schema"].as_str();
        let schema = schema.ok_or(ReadError::NoSchema)?.to_owned();
        let mut annotations = Annotated::new(());
        if let Some(list) = value.get("hiccups") {
            annotations.hiccups = fields(&schema, list.clone())?;
        }
        if let Some(list) = value.get("append_to_reader") {
            annotations.append_to_reader = fields(&schema, list.clone())?;
        }
        if let Some(list) = value.get("delivery") {
            annotations.delivery = fields(&schema, list.clone())?;
        }
        if let Some(list) = value.get("causes") {
            annotations.causes = fields(&schema, list.clone())?;
        }
        if let Some(list) = value.get("estimates") {
            annotations.estimates = fields(&schema, list.clone())?;
        }
        let document = match schema.as_str() {
            "ringwood.floor/v1" => Self::Floor(fields(&schema, value)?),
            "ringwood.bench/v1" => Self::Run(fields(&schema, value)?),
            "ringwood.bench.sweep/v1" => Self::Sweep(fields(&schema, value)?),
            "ringwood.compare/v1" => Self::Comparison(fields(&schema, value)?),
            "ringwood.bench.repeats/v1" => {
                let repeats: Repeats = fields(&schema, value)?;
                let runs = annotations.map(|()| repeats.runs).into_runs();
                return Ok(runs.map(|run| run.map(Box::new).map(Self::Run)).collect());
            }
            "ringwood.bench.slo/v1" => {
                let search: ObjectiveReport = fields(&schema, value)?;
                let mut runs: Vec<_> = annotations.map(|()| search.runs).into_runs().collect();
                runs.sort_by_key(|run| run.document.rate_per_s);
                let mut sorted = Annotated::new(Vec::new());
                runs.into_iter().for_each(|run| sorted.push(run));
                return Ok(vec![sorted.map(|runs| Self::Sweep(Sweep::new(runs).into()))]);
            }
            SCHEMA => {
                let documents: Vec<Value> = fields(&schema, value["documents"].clone())?;
                let read: Result<Vec<_>, _> = documents.into_iter().map(Self::from_json).collect();
                return Ok(read?.into_iter().flatten().collect());
            }
            _ => return Err(ReadError::Schema(schema)),
        };
        Ok(vec![annotations.map(|()| document)])
    }
}

fn fields<T: DeserializeOwned>(schema: &str, value: Value) -> Result<T, ReadError> {
    from_value(value).map_err(|error| ReadError::Field { schema: schema.to_owned(), error })
}

/// A run with its annotations. A run with one append in flight also has the latest floor measured
/// before it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RunWithFloor<'a> {
    pub(crate) run: &'a Report,
    pub(crate) floor: Option<&'a FloorReport>,
    pub(crate) hiccups: Option<&'a Hiccups>,
    pub(crate) append_to_reader: Option<&'a Summary>,
    pub(crate) delivery: Option<&'a Delivery>,
    pub(crate) causes: Option<&'a Causes>,
    pub(crate) estimates: Option<&'a Estimates>,
}

impl RunWithFloor<'_> {
    fn load_name(self) -> String {
        match self.delivery {
            Some(it) => format!("{}, {}", self.run.load_name(), it.audience()),
            None => self.run.load_name(),
        }
    }

    /// The parts of the mean latency.
    pub(crate) fn split(self) -> Option<Split> {
        let older = || self.run.breakdown.as_ref().map(Split::from);
        self.causes.map(|it| it.all.clone()).or_else(older)
    }

    pub(crate) fn p50_ratio(self) -> Option<f64> {
        Some(self.run.response.p50_us? / self.floor?.floor_us)
    }

    pub(crate) fn p99_ratio(self) -> Option<f64> {
        Some(self.run.response.p99_us? / self.floor?.floor_p99_us?)
    }
}

/// The repeated runs of one load.
#[derive(Clone, Debug)]
pub(crate) struct Load<'a> {
    pub(crate) name: String,
    pub(crate) runs: Vec<RunWithFloor<'a>>,
}

impl<'a> Load<'a> {
    /// The name for plots. It marks an invalid run, because plots have no verdict column.
    pub(crate) fn label(&self) -> String {
        match self.median_run().run.invalid {
            Some(_) => format!("{}, INVALID", self.name),
            None => self.name.clone(),
        }
    }

    /// The representative run: the one with the median ratio to the floor or, without a floor, the
    /// median p50.
    pub(crate) fn median_run(&self) -> RunWithFloor<'a> {
        let mut runs = self.runs.clone();
        let rank = |run: &RunWithFloor<'_>| run.p50_ratio().or(run.run.p50_us).unwrap_or(f64::MAX);
        runs.sort_by(|a, b| rank(a).total_cmp(&rank(b)));
        runs[(runs.len() - 1) / 2]
    }
}

/// A key figure for the top of the report.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Headline {
    pub(crate) what: String,
    pub(crate) figure: String,
    pub(crate) detail: String,
    /// Whether the figure comes from an invalid run.
    pub(crate) is_invalid: bool,
}

impl Findings {
    /// Appends a document.
    pub fn add(&mut self, document: impl Into<Annotated<Document>>) {
        self.documents.push(document.into());
    }

    pub(crate) fn floors(&self) -> impl Iterator<Item = &FloorReport> {
        self.documents.iter().filter_map(|it| match &it.document {
            Document::Floor(floor) => Some(&**floor),
            _ => None,
        })
    }

    pub(crate) fn sweeps(&self) -> impl Iterator<Item = (&Sweep, &Annotated<Document>)> {
        self.documents.iter().filter_map(|it| match &it.document {
            Document::Sweep(sweep) => Some((&**sweep, it)),
            _ => None,
        })
    }

    pub(crate) fn comparisons(&self) -> impl Iterator<Item = &Comparison> {
        self.documents.iter().filter_map(|it| match &it.document {
            Document::Comparison(comparison) => Some(&**comparison),
            _ => None,
        })
    }

    /// The environment of each document, with those of comparisons last.
    pub(crate) fn environments(&self) -> impl Iterator<Item = &Environment> {
        let own = self.documents.iter().filter_map(|it| match &it.document {
            Document::Floor(floor) => Some(&floor.environment),
            Document::Run(run) => Some(&run.environment),
            Document::Sweep(sweep) => sweep.runs.first().map(|run| &run.environment),
            Document::Comparison(_) => None,
        });
        let rivals = self.comparisons();
        own.chain(rivals.map(|comparison| &comparison.environment))
    }

    /// The commands that reproduce the measurements, each with a label.
    pub(crate) fn commands(&self) -> Vec<(String, &str)> {
        let floor = self.floors().next();
        let floor = floor.map(|floor| ("floor".to_owned(), &*floor.command));
        let loads = self.loads().into_iter();
        let loads = loads.map(|load| (load.name, &*load.runs[0].run.command));
        let sweeps = self.sweeps().filter_map(|(sweep, _)| sweep.runs.first());
        let sweeps = sweeps.map(|run| ("rate sweep".to_owned(), &*run.command));
        let rivals = self.comparisons();
        let rivals = rivals.map(|rivals| ("other systems".to_owned(), &*rivals.command));
        let all = floor.into_iter().chain(loads).chain(sweeps).chain(rivals);
        all.collect()
    }

    /// All runs outside sweeps, grouped by load and environment.
    pub(crate) fn loads(&self) -> Vec<Load<'_>> {
        let mut loads: Vec<Load<'_>> = Vec::new();
        let mut floor = self.floors().next();
        for annotated in &self.documents {
            let run = match &annotated.document {
                Document::Floor(found) => {
                    floor = Some(found);
                    continue;
                }
                Document::Run(run) => run,
                Document::Sweep(_) | Document::Comparison(_) => continue,
            };
            let floor = floor.filter(|floor| {
                run.concurrency == Some(1) && run.environment.is_same_machine(&floor.environment)
            });
            let paired = RunWithFloor {
                run,
                floor,
                hiccups: annotated.hiccups.first(),
                append_to_reader: annotated.append_to_reader.first(),
                delivery: annotated.delivery.first(),
                causes: annotated.causes.iter().flatten().next(),
                estimates: annotated.estimates.first(),
            };
            let is_equal = |load: &&mut Load<'_>| {
                let first = load.runs[0].run;
                load.runs[0].load_name() == paired.load_name()
                    && first.load() == run.load()
                    && first.environment == run.environment
            };
            match loads.iter_mut().find(is_equal) {
                Some(load) => load.runs.push(paired),
                None => {
                    let load_name = paired.load_name();
                    let same = loads.iter().filter(|load| load.runs[0].load_name() == load_name);
                    let name = match same.count() {
                        0 => load_name,
                        before => format!("{load_name} ({})", before + 1),
                    };
                    let runs = vec![paired];
                    loads.push(Load { name, runs });
                }
            }
        }
        loads
    }

    pub(crate) fn headlines(&self) -> Vec<Headline> {
        let loads = self.loads();
        let of_loads = loads
            .iter()
            .flat_map(|load| headlines_of(load).into_iter().chain(delivery_headline(load)));
        of_loads.chain(self.sweeps().map(|(sweep, _)| headline_of(sweep))).collect()
    }
}

/// With a floor, reports ratios to it, because they vary less between days. Otherwise reports
/// absolute values.
fn headlines_of<'a>(load: &Load<'a>) -> Vec<Headline> {
    let median_run = load.median_run();
    let RunWithFloor { run, floor, .. } = median_run;
    let headline = |what: &str, figure, detail| Headline {
        what: format!("{}{what}", load.name),
        figure,
        detail,
        is_invalid: run.invalid.is_some(),
    };
    let Some(floor) = floor else {
        let p50 = format!("p50 {}", shown(run, Share::P50));
        let p99 = format!("p99 {}", shown(run, Share::P99));
        return vec![match run.rate_per_s {
            Some(_) => headline("", p99, format!("{p50}, p99.9 {}", shown(run, Share::P999))),
            None => headline(
                "",
                format!("{}/s", rounding::figure(run.acked_per_s)),
                format!("{p50}, {p99}"),
            ),
        }];
    };
    let against =
        |share: Share, floor_us: Option<f64>, ratio: fn(RunWithFloor<'a>) -> Option<f64>| {
            let figure = match ratio(median_run) {
                Some(ratio) => format!("{ratio:.2}x the floor"),
                None => "n/a".into(),
            };
            let floor_us = floor_us.map_or("n/a".into(), rounding::latency);
            let mut detail = format!("{}, floor {floor_us}", shown(run, share));
            let ratios: Vec<f64> = load.runs.iter().filter_map(|run| ratio(*run)).collect();
            if let (2.., Some(spread)) = (ratios.len(), Spread::of(ratios.iter().copied())) {
                let (min, max) = (spread.min, spread.max);
                detail.push_str(&format!("; {min:.2}x to {max:.2}x in {} pairs", ratios.len()));
            }
            headline(&format!(", {share}"), figure, detail)
        };
    vec![
        against(Share::P50, Some(floor.floor_us), RunWithFloor::p50_ratio),
        against(Share::P99, floor.floor_p99_us, RunWithFloor::p99_ratio),
    ]
}

fn delivery_headline(load: &Load<'_>) -> Option<Headline> {
    let run = load.median_run();
    let row = estimated(run.estimates, "delivery", run.delivery?.summary);
    let shown = |share| format!("{share} {}", row.figure(share).show(rounding::latency));
    Some(Headline {
        what: format!("{}, delivery", load.name),
        figure: shown(Share::P99),
        detail: format!("{}, {}", shown(Share::P50), shown(Share::P999)),
        is_invalid: run.run.invalid.is_some(),
    })
}

fn headline_of(sweep: &Sweep) -> Headline {
    let is_knee = |run: &&Report| run.rate_per_s == sweep.knee_per_s;
    let knee = sweep.runs.iter().find(is_knee);
    let at_least = match sweep.knee_is_inside {
        true => "",
        false => "at least ",
    };
    Headline {
        what: "knee, where rate / p99 is greatest".into(),
        figure: match sweep.knee_per_s {
            Some(rate) => format!("{at_least}{}/s", rounding::figure(rate as f64)),
            None => "n/a".into(),
        },
        detail: match knee {
            Some(run) => format!("p50 {}, p99 {}", shown(run, Share::P50), shown(run, Share::P99)),
            None => "no run is valid".into(),
        },
        is_invalid: knee.is_none(),
    }
}

fn shown(run: &Report, share: Share) -> String {
    let figure = run.response_estimates().figure(share);
    figure.show(rounding::latency)
}

impl fmt::Display for Findings {
    /// Prints the headlines, one per line.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Headline { what, figure, detail, is_invalid } in self.headlines() {
            let invalid = if is_invalid { "  INVALID" } else { "" };
            writeln!(f, "{what:<39} {figure:<18}  {detail}{invalid}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::json;

    use super::*;
    use crate::report::tests::{OPEN, measured, report};
    use crate::workload::Mode;
    use crate::{breakdown, environment, floor_report};

    fn floor(floor_us: f64) -> Document {
        let floor = floor_report::tests::report();
        Document::Floor(Box::new(FloorReport { floor_us, ..floor }))
    }

    fn run(mode: Mode) -> Report {
        report(mode, &measured(0)).with_breakdown(Some(breakdown::tests::sample()))
    }

    /// One document of each kind, with `text` in every free-text field.
    pub(crate) fn sample(text: &str) -> Findings {
        let mut findings = Findings::default();
        let mut floor = floor_report::tests::report();
        floor.environment.cpu = text.into();
        floor.dir = text.into();
        floor.command = text.into();
        findings.add(Document::Floor(Box::new(floor)));
        for mode in [Mode::closed(1), OPEN] {
            let mut run = run(mode);
            run.logs = vec![text.into()];
            run.command = text.into();
            run.environment.cpu = text.into();
            run.arrivals = run.arrivals.and(Some(text.into()));
            run.invalid = Some(text.into());
            run.cautions = vec![text.into()];
            let mut run = Annotated::new(Document::Run(Box::new(run)));
            run.hiccups.push(crate::hiccups::tests::sample());
            let mut causes = crate::causes::tests::sample();
            causes.all.parts[0].node = Some(text.into());
            run.causes.push((mode == OPEN).then_some(causes));
            findings.add(run);
        }
        let at = |rate| Report { rate_per_s: Some(rate), acked_per_s: rate as f64, ..run(OPEN) };
        let sweep = Sweep::new(vec![at(10_000), at(20_000)]);
        findings.add(Document::Sweep(Box::new(sweep)));
        let row = json!({
            "load": text, "unit": text, "figure": 700.0, "ringwood": 350.0,
            "ratio": 2.0, "ratio_min": 1.5, "ratio_max": 2.5,
        });
        let rival = json!({
            "system": text, "version": text, "durability": text, "settings": text, "rows": [row],
            "rounds": [{"doubt": null, "floor_us": [300.0, 300.0]}, {"doubt": text}],
        });
        let rivals = json!({
            "schema": "ringwood.compare/v1", "record_bytes": 256, "window": 64,
            "comparisons": [rival], "skipped": [{"system": text, "reason": text, "install": text}],
            "cautions": [text], "command": text, "environment": environment::tests::sample(),
        });
        let rivals = Document::read(&rivals.to_string()).expect("a comparison");
        rivals.into_iter().for_each(|rivals| findings.add(rivals));
        findings
    }

    #[test]
    fn json_output_round_trips() {
        let printed = serde_json::to_string(&sample("log-0")).unwrap();
        let mut again = Findings::default();
        for document in Document::read(&printed).unwrap() {
            again.add(document);
        }
        assert_eq!(serde_json::to_string(&again).unwrap(), printed);
    }

    #[test]
    fn repeats_are_read_as_separate_runs() {
        let read = |report: Value| Document::read(&report.to_string()).unwrap();
        let runs = vec![run(OPEN), run(OPEN)];
        let repeats = read(serde_json::to_value(Repeats::new(runs)).unwrap());
        let documents = Vec::from_iter(repeats.into_iter().map(|it| it.document));
        assert!(matches!(documents[..], [Document::Run(_), Document::Run(_)]));
    }

    #[test]
    fn invalid_documents_are_refused_with_a_cause() {
        let refused = |text: &str| Document::read(text).unwrap_err().to_string();
        assert!(refused("ready").starts_with("invalid JSON: "));
        assert_eq!(refused("[1]"), "the JSON document has no schema field");
        assert!(refused(r#"{"schema": "x/v1"}"#).starts_with("unsupported schema x/v1"));
        let error = refused(r#"{"schema": "ringwood.bench/v1"}"#);
        assert!(error.contains("ringwood.bench/v1: missing field"), "{error}");
    }

    #[test]
    fn single_append_runs_are_paired_with_the_preceding_floor() {
        let mut findings = Findings::default();
        for floor_us in [250.0, 400.0, 500.0] {
            findings.add(floor(floor_us));
            let run = run(Mode::closed(1));
            findings.add(Document::Run(Box::new(run)));
        }
        findings.add(Document::Run(Box::new(run(OPEN))));
        let loads = findings.loads();
        let floors = |load: &Load<'_>| -> Vec<Option<f64>> {
            let floors = load.runs.iter().map(|run| run.floor);
            floors.map(|floor| Some(floor?.floor_us)).collect()
        };
        assert_eq!(floors(&loads[0]), [250.0, 400.0, 500.0].map(Some));
        assert_eq!(floors(&loads[1]), [None]);
        // p50 is 500.2 us.
        let headlines = findings.headlines();
        assert_eq!(headlines[0].figure, "1.25x the floor");
        let detail = "500 us, floor 400 us; 1.00x to 2.00x in 3 pairs";
        assert_eq!(headlines[0].detail, detail);
        // The floor's p99 has too few samples.
        assert_eq!(headlines[1].figure, "n/a");
        assert_eq!(headlines[2].figure, "p99 500 us");
    }
}
