//! Formats a simulation trace as text, with a column per node, or as JSON lines. Fields of
//! `ringwood.trace/v1` are only ever added.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, BufWriter, Write};

use ringwood_core::sim::{Lane, Record, Sink, Swarm};
use ringwood_ops::cli::exit::{Exit, Failure};
use ringwood_ops::cli::output::{self, Output, Wide};
use ringwood_ops::cli::panics;
use serde::Serialize;

/// The run being traced.
#[derive(Clone, Copy, Debug)]
pub(super) enum Subject<'s> {
    Seed(&'s Swarm),
    Scenario(&'s str),
}

/// Prints the trace of `play` as it runs, followed by the text from `end` if it passes.
pub(super) fn print<T, E: fmt::Display>(
    subject: Subject<'_>,
    output: Output,
    play: impl FnOnce(Sink<'_>) -> Result<T, E>,
    end: impl FnOnce(&T) -> String,
) -> Result<Exit, Failure> {
    let mut out = BufWriter::new(io::stdout().lock());
    let (played, result) = match output {
        Output::Table => {
            let (mut trace, mut result) = match subject {
                Subject::Seed(swarm) => (
                    TextTrace::new(swarm.node_count),
                    write!(out, "seed {}\n{swarm}\n", swarm.seed),
                ),
                Subject::Scenario(_) => (TextTrace::new(0), Ok(())),
            };
            let mut sink = |record: &Record<'_>| {
                let line = trace.line(record);
                if result.is_ok() {
                    result = writeln!(out, "{line}");
                }
            };
            (panics::expected(|| play(&mut sink)), result)
        }
        Output::Json => {
            let mut lines = JsonLines::begin(&mut out, subject);
            let mut sink = |record: &Record<'_>| lines.add(record);
            (panics::expected(|| play(&mut sink)), lines.end())
        }
    };
    let ended = result.and_then(|()| match (&played, output) {
        (Ok(played), Output::Table) => write!(out, "{}", end(played)),
        (Err(failure), Output::Table) => writeln!(out, "\nfailed: {failure}"),
        (_, Output::Json) => Ok(()),
    });
    let _ = output::written(ended.and_then(|()| out.flush()))?;
    Ok(match played {
        Ok(_) => Exit::Ok,
        Err(_) => Exit::Internal,
    })
}

/// A node's role, shown as one letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Down,
    Follower,
    Candidate,
    Leader,
}

impl Role {
    fn letter(self) -> char {
        match self {
            Self::Down => '.',
            Self::Follower => 'f',
            Self::Candidate => 'c',
            Self::Leader => 'L',
        }
    }
}

/// The text format. Each node's column shows its role in the first group that it reported.
#[derive(Debug)]
pub(super) struct TextTrace {
    nodes: Vec<Role>,
}

impl TextTrace {
    pub(super) fn new(node_count: usize) -> Self {
        Self { nodes: vec![Role::Down; node_count] }
    }

    /// Formats an event: time, roles with the acting node in brackets, and description.
    pub(super) fn line(&mut self, record: &Record<'_>) -> String {
        let text = record.text.to_string();
        if let Lane::Node(node) = record.lane {
            let lane_count = self.nodes.len().max(node + 1);
            self.nodes.resize(lane_count, Role::Down);
            self.nodes[node] = match (record.kind, text.as_str()) {
                ("start", _) => Role::Follower,
                ("crash" | "left", _) => Role::Down,
                ("role", "leads") => Role::Leader,
                ("role", "follows") => Role::Follower,
                ("role", _) => Role::Candidate,
                _ => self.nodes[node],
            };
        }
        let mut lanes = String::with_capacity(3 * self.nodes.len());
        for (node, mark) in self.nodes.iter().enumerate() {
            let (open, close) =
                if record.lane == Lane::Node(node) { ('[', ']') } else { (' ', ' ') };
            lanes.extend([open, mark.letter(), close]);
        }
        let micros = record.at.0 / 1_000;
        let standing = record.standing.map_or(String::new(), |standing| {
            format!(
                "log {} term {} commit {}/{}  ",
                standing.group, standing.term, standing.commit, standing.last
            )
        });
        format!(
            "{:>7}.{:03} ms {lanes} {:<9} {:<8} {standing}{text}",
            micros / 1_000,
            micros % 1_000,
            record.lane,
            record.kind
        )
        .trim_end()
        .to_string()
    }
}

/// A run's options by name.
pub(super) fn options(swarm: &Swarm) -> BTreeMap<&'static str, String> {
    let choices = swarm.options().into_iter();
    choices.map(|choice| (choice.name, choice.value)).collect()
}

#[derive(Serialize)]
struct Head<'s> {
    schema: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    scenario: Option<&'s str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    seed: Option<Wide>,
    #[serde(skip_serializing_if = "Option::is_none")]
    options: Option<BTreeMap<&'static str, String>>,
}

#[derive(Serialize)]
struct Line {
    at_ns: Wide,
    event: Wide,
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    client: Option<usize>,
    kind: &'static str,
    #[serde(flatten, skip_serializing_if = "Option::is_none")]
    standing: Option<StandingFields>,
    text: String,
}

#[derive(Serialize)]
struct StandingFields {
    group: u32,
    term: Wide,
    commit: Wide,
    last: Wide,
}

/// The JSON format. Keeps the first write error for `end`.
pub(super) struct JsonLines<'w> {
    out: &'w mut dyn Write,
    result: io::Result<()>,
}

impl<'w> JsonLines<'w> {
    /// Writes the head: the schema, and the seed with its options, or the scenario's name.
    pub(super) fn begin(out: &'w mut dyn Write, subject: Subject<'_>) -> Self {
        let mut lines = Self { out, result: Ok(()) };
        let (scenario, swarm) = match subject {
            Subject::Seed(swarm) => (None, Some(swarm)),
            Subject::Scenario(name) => (Some(name), None),
        };
        lines.write(&Head {
            schema: "ringwood.trace/v1",
            scenario,
            seed: swarm.map(|swarm| Wide(swarm.seed)),
            options: swarm.map(options),
        });
        lines
    }

    pub(super) fn add(&mut self, record: &Record<'_>) {
        let (node, client) = match record.lane {
            Lane::World => (None, None),
            Lane::Node(node) => (Some(node), None),
            Lane::Client(client) => (None, Some(client)),
        };
        self.write(&Line {
            at_ns: Wide(record.at.0),
            event: Wide(record.event),
            node,
            client,
            kind: record.kind,
            standing: record.standing.map(|standing| StandingFields {
                group: standing.group.0,
                term: Wide(standing.term.0),
                commit: Wide(standing.commit.0),
                last: Wide(standing.last.0),
            }),
            text: record.text.to_string(),
        });
    }

    fn write(&mut self, line: &impl Serialize) {
        if self.result.is_ok() {
            self.result = serde_json::to_writer(&mut *self.out, line)
                .map_err(io::Error::from)
                .and_then(|()| self.out.write_all(b"\n"));
        }
    }

    /// Returns the first write error, if any.
    pub(super) fn end(self) -> io::Result<()> {
        self.result
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringwood_core::id::{GroupId, Index, Nanos, Term};
    use ringwood_core::sim::Standing;

    fn with_record<T>(
        lane: Lane,
        kind: &'static str,
        text: &str,
        sink: impl FnOnce(&Record<'_>) -> T,
    ) -> T {
        sink(&Record {
            at: Nanos(12_345_678),
            event: 9,
            lane,
            kind,
            standing: (kind == "role").then_some(Standing {
                group: GroupId(1),
                term: Term(3),
                commit: Index(4),
                last: Index(5),
            }),
            text: format_args!("{text}"),
        })
    }

    #[test]
    fn acting_node_is_in_brackets_and_roles_persist() {
        let mut trace = TextTrace::new(3);
        for node in 0..3 {
            with_record(Lane::Node(node), "start", "life 1", |r| trace.line(r));
        }
        let line = with_record(Lane::Node(1), "role", "leads", |r| trace.line(r));
        assert_eq!(
            line,
            "     12.345 ms  f [L] f  node 1    role     log 1 term 3 commit 4/5  leads"
        );
        let line = with_record(Lane::Node(0), "crash", "ends", |r| trace.line(r));
        assert!(line.contains("[.] L  f "), "{line}");
        let line = with_record(Lane::World, "calm", "faults end", |r| trace.line(r));
        assert!(line.contains(" .  L  f "), "{line}");
    }

    #[test]
    fn json_lines_start_with_a_header_and_omit_absent_fields() {
        let mut bytes = Vec::new();
        let mut lines = JsonLines::begin(&mut bytes, Subject::Seed(&Swarm::new(17)));
        with_record(Lane::Node(2), "role", "leads", |r| lines.add(r));
        with_record(Lane::World, "calm", "faults end", |r| lines.add(r));
        lines.end().expect("writing to a Vec succeeds");
        let text = String::from_utf8(bytes).expect("JSON is text");
        let mut lines = text.lines();
        let head: serde_json::Value =
            serde_json::from_str(lines.next().expect("a head")).expect("JSON");
        assert_eq!(head["schema"], "ringwood.trace/v1");
        assert_eq!(head["seed"], "17");
        assert!(head["options"]["crash"].is_string());
        assert_eq!(
            lines.next().expect("a record"),
            r#"{"at_ns":"12345678","event":"9","node":2,"kind":"role","group":1,"term":"3","commit":"4","last":"5","text":"leads"}"#
        );
        assert_eq!(
            lines.next().expect("a record"),
            r#"{"at_ns":"12345678","event":"9","kind":"calm","text":"faults end"}"#
        );
    }
}
