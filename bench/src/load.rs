//! `Load`: the runs of a saved result that have the same load, and how two loads differ.

use crate::annotated::Annotated;
use crate::report::Report;

pub(crate) type Run = Annotated<Report>;

/// Flags that change the load, and that a report has only in its command.
const FLAGS: [&str; 6] = ["--batch-size", "--spin", "--fence", "--sasl", "--tls-ca", "--tls-cert"];

/// The runs of one load; at least one.
pub(crate) struct Load<'a> {
    /// Runs of two results are paired by it.
    pub(crate) name: String,
    pub(crate) runs: Vec<&'a Run>,
}

impl<'a> Load<'a> {
    pub(crate) fn all(runs: &'a [Run]) -> Vec<Self> {
        let mut loads: Vec<Self> = Vec::new();
        for run in runs {
            let name = name(run);
            match loads.iter_mut().find(|it| it.name == name) {
                Some(load) => load.runs.push(run),
                None => loads.push(Self { name, runs: vec![run] }),
            }
        }
        loads
    }

    /// Each setting in which `other` differs, such as "producers 1, then 2".
    pub(crate) fn differences(&self, other: &Self) -> Vec<String> {
        let [old, new] =
            [self, other].map(|load| Vec::from_iter(load.runs.iter().map(|it| settings(it))));
        let differences = old[0].iter().enumerate().filter_map(|(at, (name, _))| {
            let [old, new] = [&old, &new].map(|runs| {
                let mut values = Vec::from_iter(runs.iter().map(|it| it[at].1.as_str()));
                values.sort_unstable();
                values.dedup();
                values.join(" or ")
            });
            (old != new).then(|| format!("{name} {old}, then {new}"))
        });
        differences.collect()
    }
}

fn name(run: &Run) -> String {
    let Report { payload, producers, durability, logs, .. } = &run.document;
    let (pace, logs) = (run.document.load_name(), logs.len());
    let all = format!("{pace}: {payload}, producers: {producers}, logs: {logs}, {durability}");
    let readers = readers(run).map(|it| format!(", readers: {it}"));
    let subscribers = run.delivery.iter().map(|it| format!(", subscribers: {}", it.subscribers));
    [all].into_iter().chain(readers).chain(subscribers).collect()
}

fn readers(run: &Run) -> Option<String> {
    let readers = run.document.readers.as_ref();
    readers.map(|it| format!("{} from the {}", it.readers, it.from))
}

fn settings(run: &Run) -> Vec<(&'static str, String)> {
    let (report, subscribers) = (&run.document, run.delivery.first());
    let fields = [
        ("schedule", report.load_name()),
        ("payload", report.payload.clone()),
        ("producers", report.producers.to_string()),
        ("logs", report.logs.len().to_string()),
        ("durability", report.durability.clone()),
        ("readers", readers(run).unwrap_or("0".into())),
        ("subscribers", subscribers.map_or(0, |it| it.subscribers).to_string()),
        ("duration", format!("{} s", report.duration_s)),
        ("warm-up", format!("{} s", report.warmup_s)),
        ("seed", report.seed.to_string()),
    ];
    let flags = FLAGS.map(|flag| {
        let mut words = report.command.split([' ', '=']).skip_while(|it| *it != flag);
        (flag, words.nth(1).unwrap_or("not given").to_owned())
    });
    fields.into_iter().chain(flags).collect()
}
